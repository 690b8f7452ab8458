//! A server's access to the Kubernetes API. Without a token, or outside of Kubernetes, each call is
//! forbidden. So the code for a missing Role serves these cases too.

use convene_kubernetes::{Error, Kube, Object};

pub struct KubeApi(pub Option<Kube>);

impl KubeApi {
    pub fn client(&self) -> Result<&Kube, Error> {
        self.0
            .as_ref()
            .ok_or_else(|| Error::NoAccess("mount the service account's token".to_owned()))
    }

    pub async fn get<K: Object>(&self, name: &str) -> Result<Option<K>, Error> {
        self.client()?.get(name).await
    }
}

/// Returns `None` if convene has no right for a call. The answer "forbidden" is no failure: convene
/// then continues without the object, and asks again when it needs the object the next time.
pub fn if_allowed<T>(answer: Result<T, Error>) -> Result<Option<T>, Error> {
    match answer {
        Err(error) if error.is_forbidden() => Ok(None),
        answer => answer.map(Some),
    }
}
