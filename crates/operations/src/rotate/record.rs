//! Remembers which credential a rotation replaces, from its first call to its last.
//!
//! Consul's state is not enough: a restore brings earlier tokens back, and a manual rotation can
//! leave a key behind. The records have a ConfigMap of their own, because users recreate the
//! StatefulSet and their own Secrets. It has no label, so that an export of the Secrets cannot
//! bring back a completed rotation.

use crate::operation::REPEAT_PERIOD;
use aws_lc_rs::digest::{SHA256, digest};
use convene_kubernetes::{Error, Kube};
use convene_report::{Failure, Reason};
use data_encoding::HEXLOWER;
use k8s_openapi::api::core::v1::ConfigMap;
use k8s_openapi::jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeSet;

/// Has one entry for each unfinished rotation, named after the object that holds the credential.
const CONFIG_MAP: &str = "consul-rotations";
/// The length of a fingerprint in hexadecimal digits.
const FINGERPRINT_LENGTH: usize = 16;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Record {
    /// The [`fingerprint`] of each credential to retire.
    old: BTreeSet<String>,
    /// When the first call succeeded. A Pod that is older may lack the new credential.
    pub added_at: Option<Timestamp>,
}

/// Identifies a credential without revealing it.
pub fn fingerprint(credential: &str) -> String {
    let mut hash = HEXLOWER.encode(digest(&SHA256, credential.as_bytes()).as_ref());
    hash.truncate(FINGERPRINT_LENGTH);
    hash
}

impl Record {
    pub fn new(old: &[impl AsRef<str>]) -> Self {
        Self {
            old: old.iter().map(|it| fingerprint(it.as_ref())).collect(),
            added_at: None,
        }
    }

    pub fn is_old(&self, credential: &str) -> bool {
        self.old.contains(&fingerprint(credential))
    }

    /// Whether the operator probably expects a new credential, and has forgotten this rotation.
    pub fn is_too_old_to_repeat(&self) -> bool {
        self.added_at
            .is_some_and(|time| Timestamp::now().duration_since(time) > REPEAT_PERIOD)
    }

    pub async fn read(kube: &Kube, name: &str) -> Result<Option<Self>, Failure> {
        let records = kube.get::<ConfigMap>(CONFIG_MAP).await?;
        let text = records.and_then(|records| records.data?.remove(name));
        text.as_deref()
            .map(serde_json::from_str)
            .transpose()
            .map_err(|error| {
                let message = format!(
                    "the entry {name} of the ConfigMap {CONFIG_MAP} is invalid: {error}. Delete it"
                );
                Failure::new(Reason::InvalidConfiguration, message)
            })
    }

    pub async fn store(&self, kube: &Kube, name: &str) -> Result<(), Error> {
        let mut records = kube.get::<ConfigMap>(CONFIG_MAP).await?.unwrap_or_default();
        records.metadata.name = Some(CONFIG_MAP.to_owned());
        let data = records.data.get_or_insert_default();
        data.insert(name.to_owned(), json!(self).to_string());
        write(kube, &records).await
    }

    /// Removes a record, and the ConfigMap with its last one.
    pub async fn remove(kube: &Kube, name: &str) -> Result<(), Error> {
        let Some(mut records) = kube.get::<ConfigMap>(CONFIG_MAP).await? else {
            return Ok(());
        };
        let data = records.data.get_or_insert_default();
        data.remove(name);
        if data.is_empty() {
            return kube.delete(&records).await;
        }
        write(kube, &records).await
    }
}

async fn write(kube: &Kube, records: &ConfigMap) -> Result<(), Error> {
    if kube.write(records).await? {
        return Ok(());
    }
    Err(Error::Conflict {
        name: CONFIG_MAP.to_owned(),
    })
}
