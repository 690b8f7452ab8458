//! Remembers which credential a rotation replaces, from its first call to its last.
//!
//! Consul cannot tell that: a restore brings earlier tokens back, and a rotation by hand can leave
//! a key behind. The records have a ConfigMap of their own, because users recreate the StatefulSet
//! and their own Secrets.

use super::Rotation;
use aws_lc_rs::digest::{SHA256, digest};
use convene_controllers::secrets::objects::ObjectData;
use convene_report::{Failure, Reason};
use data_encoding::HEXLOWER;
use k8s_openapi::api::core::v1::ConfigMap;
use k8s_openapi::jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::json;

/// Has one entry for each unfinished rotation, named after the object that holds the credential.
const CONFIG_MAP: &str = "consul-rotations";
/// The length of a fingerprint in hexadecimal digits.
const FINGERPRINT_LENGTH: usize = 16;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Record {
    /// The [`fingerprint`] of the credential to retire.
    pub old: String,
    /// For a CA, the fingerprint of the bundle before the new CA was added.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub old_bundle: Option<String>,
    /// When the rotation started.
    pub at: Timestamp,
}

/// Identifies a credential without revealing it.
pub fn fingerprint(credential: &str) -> String {
    let mut hash = HEXLOWER.encode(digest(&SHA256, credential.as_bytes()).as_ref());
    hash.truncate(FINGERPRINT_LENGTH);
    hash
}

impl Record {
    pub fn new(old: &str) -> Self {
        Self {
            old: fingerprint(old),
            old_bundle: None,
            at: Timestamp::now(),
        }
    }

    pub fn is_old(&self, credential: &str) -> bool {
        fingerprint(credential) == self.old
    }

    pub async fn read(rotation: &Rotation, name: &str) -> Result<Option<Self>, Failure> {
        let records = rotation
            .objects
            .config_map(CONFIG_MAP)
            .await?
            .unwrap_or_default();
        records
            .text(name)
            .map(serde_json::from_str)
            .transpose()
            .map_err(|error| {
                let message = format!(
                    "the entry {name} of the ConfigMap {CONFIG_MAP} is invalid: {error}. Delete it"
                );
                Failure::new(Reason::InvalidConfiguration, message)
            })
    }

    /// Stores the record, unless another operator has just begun the same rotation.
    pub async fn begin(self, rotation: &Rotation, name: &str) -> Result<Self, Failure> {
        rotation.require_ready()?;
        let objects = &rotation.objects;
        let data = ObjectData::from([(name.to_owned(), json!(self).to_string())]);
        match objects.config_map(CONFIG_MAP).await? {
            None => objects.create_config_map(CONFIG_MAP, &data).await?,
            Some(records) if records.text(name).is_none() => {
                objects
                    .update_config_map(CONFIG_MAP, &records, &data)
                    .await?;
            }
            Some(_) => return Ok(Self::read(rotation, name).await?.unwrap_or(self)),
        }
        Ok(self)
    }

    pub async fn end(self, rotation: &Rotation, name: &str) -> Result<(), Failure> {
        let patch = json!({"data": {name: null}});
        Ok(rotation
            .operation
            .kube
            .patch::<ConfigMap>(CONFIG_MAP, &patch)
            .await?)
    }
}
