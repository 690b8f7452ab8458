//! The Secrets and ConfigMaps in Kubernetes. convene creates those that are missing, and marks them
//! as its own by a label.

use convene_kubernetes::{Error, Kube};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use tracing::info;

/// The label of convene's own objects. Its value is the Deployment's name.
const OWNER: (&str, &str) = ("app.kubernetes.io/managed-by", "consul-secure");
/// The key of a certificate's private key, in a Secret of the type `kubernetes.io/tls`.
const TLS_KEY: &str = "tls.key";

/// What a Secret or a ConfigMap contains, by its keys.
pub type Entries = BTreeMap<String, String>;

/// A Secret or ConfigMap that exists. It has no `Debug`, since no message may show its content.
#[derive(Default)]
pub struct StoredObject {
    pub data: Entries,
    /// Whether convene has created the object. Anything else stays as it is.
    pub is_own: bool,
    pub version: Option<String>,
}

pub struct Store(pub Kube);

impl StoredObject {
    fn new(metadata: ObjectMeta, data: Entries) -> Self {
        let labels = metadata.labels.unwrap_or_default();
        Self {
            data,
            is_own: labels.get(OWNER.0).is_some_and(|owner| owner == OWNER.1),
            version: metadata.resource_version,
        }
    }

    /// The text under a key, unless it is empty.
    pub fn text(&self, key: &str) -> Option<&str> {
        let text = self.data.get(key)?.trim();
        Some(text).filter(|text| !text.is_empty())
    }
}

impl Store {
    pub async fn secret(&self, name: &str) -> Result<Option<StoredObject>, Error> {
        let found = self.0.get::<Secret>(name).await?;
        Ok(found.map(|secret| {
            let data = secret.data.unwrap_or_default().into_iter();
            let data = data.map(|(key, ByteString(value))| {
                (key, String::from_utf8_lossy(&value).into_owned())
            });
            StoredObject::new(secret.metadata, data.collect())
        }))
    }

    pub async fn config_map(&self, name: &str) -> Result<Option<StoredObject>, Error> {
        let found = self.0.get::<ConfigMap>(name).await?;
        Ok(found.map(|map| StoredObject::new(map.metadata, map.data.unwrap_or_default())))
    }

    /// Fails with [`Error::Conflict`] if somebody else has just created the Secret.
    pub async fn create_secret(&self, name: &str, data: &Entries) -> Result<(), Error> {
        let is_certificate = data.contains_key(TLS_KEY);
        let secret = Secret {
            metadata: metadata(name),
            data: Some(encoded(data)),
            type_: is_certificate.then(|| "kubernetes.io/tls".to_owned()),
            ..Secret::default()
        };
        created("Secret", name, self.0.write(&secret).await?)
    }

    pub async fn create_config_map(&self, name: &str, data: &Entries) -> Result<(), Error> {
        let map = ConfigMap {
            metadata: metadata(name),
            data: Some(data.clone()),
            ..ConfigMap::default()
        };
        created("ConfigMap", name, self.0.write(&map).await?)
    }

    /// Replaces some values of a Secret. Fails with [`Error::Conflict`] if somebody else has
    /// changed the Secret since it was read.
    pub async fn update_secret(
        &self,
        name: &str,
        old: &StoredObject,
        new: &Entries,
    ) -> Result<(), Error> {
        let change = change(old, json!(encoded(new)));
        self.0.patch::<Secret>(name, &change).await
    }

    pub async fn update_config_map(
        &self,
        name: &str,
        old: &StoredObject,
        new: &Entries,
    ) -> Result<(), Error> {
        let change = change(old, json!(new));
        self.0.patch::<ConfigMap>(name, &change).await
    }
}

fn metadata(name: &str) -> ObjectMeta {
    let label = (OWNER.0.to_owned(), OWNER.1.to_owned());
    ObjectMeta {
        name: Some(name.to_owned()),
        labels: Some(BTreeMap::from([label])),
        ..ObjectMeta::default()
    }
}

fn encoded(data: &Entries) -> BTreeMap<String, ByteString> {
    data.iter()
        .map(|(key, text)| (key.clone(), ByteString(text.clone().into_bytes())))
        .collect()
}

fn change(old: &StoredObject, data: Value) -> Value {
    json!({"metadata": {"resourceVersion": old.version}, "data": data})
}

fn created(kind: &str, name: &str, is_new: bool) -> Result<(), Error> {
    if is_new {
        info!("created the {kind} {name}");
        return Ok(());
    }
    Err(Error::Conflict {
        name: name.to_owned(),
    })
}
