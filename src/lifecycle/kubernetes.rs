//! A server's optional Kubernetes API client. Without a service account token, or outside
//! Kubernetes, every request fails as forbidden, so the code that handles a missing Role covers
//! these cases too.

use convene_kubernetes::{Error, Kube, Object, has_credentials};
use convene_report::{Failure, Reason};
use tracing::warn;

/// The Kubernetes client, or the reason why there is none.
#[derive(Clone)]
pub struct KubeApi(pub Result<Kube, Error>);

impl KubeApi {
    /// Creates the client of a Pod in `namespace`. Warns if its credentials are unusable.
    pub async fn new(namespace: Option<&str>) -> Self {
        if namespace.is_none() {
            return Self::without_credentials();
        }
        let this = Self(Kube::new(namespace, true).await);
        match this.credentials_problem() {
            Some(problem) => warn!(reason = %problem.reason, "{problem}"),
            None if this.0.is_err() => return Self::without_credentials(),
            None => {}
        }
        this
    }

    /// Explains why there is no client although the Pod has credentials. Running without any is a
    /// supported setup.
    pub fn credentials_problem(&self) -> Option<Failure> {
        let error = self.0.as_ref().err()?;
        has_credentials().then(|| {
            let message = format!(
                "this Pod's Kubernetes credentials are unusable, so convene runs without the \
                 cluster marker and the restart lock: {error}. Let the container's user read the \
                 ServiceAccount token, for example with fsGroup, and restart the Pod"
            );
            Failure::new(Reason::KubernetesUnavailable, message)
        })
    }

    /// Returns the client of a Pod that has no credentials.
    pub fn without_credentials() -> Self {
        Self(Err(Error::NoAccess(
            "mount the service account's token".to_owned(),
        )))
    }

    pub fn client(&self) -> Result<&Kube, Error> {
        self.0.as_ref().map_err(Clone::clone)
    }

    pub async fn get<K: Object>(&self, name: &str) -> Result<Option<K>, Error> {
        self.client()?.get(name).await
    }
}

/// Maps a "forbidden" error to `Ok(None)`. Missing RBAC permissions are not a failure: the caller
/// continues without the object, and repeats the request the next time it needs the object.
pub fn if_allowed<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(error) if error.is_forbidden() => Ok(None),
        result => result.map(Some),
    }
}
