//! Reads and writes Secrets and ConfigMaps. A label identifies the ones that convene created.

use convene_kubernetes::{Error, Kube};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use tracing::info;

/// The label on objects that convene manages. Its value is the controller's Deployment name.
const MANAGED_BY_LABEL: (&str, &str) = ("app.kubernetes.io/managed-by", "consul-secure");
/// The data key of the private key in a `kubernetes.io/tls` Secret.
const TLS_KEY: &str = "tls.key";

/// The `data` of a Secret or ConfigMap, decoded as strings.
pub type ObjectData = BTreeMap<String, String>;

/// An existing Secret or ConfigMap. Does not implement `Debug`, so that its data cannot be logged.
#[derive(Default)]
pub struct StoredObject {
    pub data: ObjectData,
    /// Whether convene created the object, as opposed to the user.
    pub is_managed: bool,
    pub resource_version: Option<String>,
}

pub struct ObjectStore(pub Kube);

impl StoredObject {
    fn new(metadata: ObjectMeta, data: ObjectData) -> Self {
        let labels = metadata.labels.unwrap_or_default();
        Self {
            data,
            is_managed: labels
                .get(MANAGED_BY_LABEL.0)
                .is_some_and(|owner| owner == MANAGED_BY_LABEL.1),
            resource_version: metadata.resource_version,
        }
    }

    /// Returns the trimmed value of `key`, or `None` if it is missing or blank.
    pub fn text(&self, key: &str) -> Option<&str> {
        let text = self.data.get(key)?.trim();
        Some(text).filter(|text| !text.is_empty())
    }
}

impl ObjectStore {
    pub async fn secret(&self, name: &str) -> Result<Option<StoredObject>, Error> {
        let secret = self.0.get::<Secret>(name).await?;
        Ok(secret.map(|secret| {
            let data = secret.data.unwrap_or_default().into_iter();
            let data = data.map(|(key, ByteString(value))| {
                (key, String::from_utf8_lossy(&value).into_owned())
            });
            StoredObject::new(secret.metadata, data.collect())
        }))
    }

    pub async fn config_map(&self, name: &str) -> Result<Option<StoredObject>, Error> {
        let config_map = self.0.get::<ConfigMap>(name).await?;
        Ok(config_map.map(|map| StoredObject::new(map.metadata, map.data.unwrap_or_default())))
    }

    /// Creates a Secret. Fails with [`Error::Conflict`] if it was created concurrently.
    pub async fn create_secret(&self, name: &str, data: &ObjectData) -> Result<(), Error> {
        let is_certificate = data.contains_key(TLS_KEY);
        let secret = Secret {
            metadata: metadata(name),
            data: Some(encoded(data)),
            type_: is_certificate.then(|| "kubernetes.io/tls".to_owned()),
            ..Secret::default()
        };
        check_created("Secret", name, self.0.write(&secret).await?)
    }

    pub async fn create_config_map(&self, name: &str, data: &ObjectData) -> Result<(), Error> {
        let map = ConfigMap {
            metadata: metadata(name),
            data: Some(data.clone()),
            ..ConfigMap::default()
        };
        check_created("ConfigMap", name, self.0.write(&map).await?)
    }

    /// Merges `new` into a Secret's data. Fails with [`Error::Conflict`] if the Secret has changed
    /// since `old` was read.
    pub async fn update_secret(
        &self,
        name: &str,
        old: &StoredObject,
        new: &ObjectData,
    ) -> Result<(), Error> {
        let patch = data_patch(old, json!(encoded(new)));
        self.0.patch::<Secret>(name, &patch).await
    }

    pub async fn update_config_map(
        &self,
        name: &str,
        old: &StoredObject,
        new: &ObjectData,
    ) -> Result<(), Error> {
        let patch = data_patch(old, json!(new));
        self.0.patch::<ConfigMap>(name, &patch).await
    }
}

fn metadata(name: &str) -> ObjectMeta {
    let label = (MANAGED_BY_LABEL.0.to_owned(), MANAGED_BY_LABEL.1.to_owned());
    ObjectMeta {
        name: Some(name.to_owned()),
        labels: Some(BTreeMap::from([label])),
        ..ObjectMeta::default()
    }
}

fn encoded(data: &ObjectData) -> BTreeMap<String, ByteString> {
    data.iter()
        .map(|(key, text)| (key.clone(), ByteString(text.clone().into_bytes())))
        .collect()
}

/// Builds a merge patch that only applies if the object is still at the version of `old`.
fn data_patch(old: &StoredObject, data: Value) -> Value {
    json!({"metadata": {"resourceVersion": old.resource_version}, "data": data})
}

/// Logs a successful create. Returns a conflict if the object already existed.
fn check_created(kind: &str, name: &str, was_created: bool) -> Result<(), Error> {
    if was_created {
        info!("created the {kind} {name}");
        return Ok(());
    }
    Err(Error::Conflict {
        name: name.to_owned(),
    })
}
