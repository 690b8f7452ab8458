//! Derives from a server's Pod and PVCs how far the replacement of its disk has come.

use crate::operation::REPEAT_PERIOD;
use convene_cluster::model::{Server, View};
use convene_kubernetes::pod::{is_ready, is_terminating, unmet_condition};
use convene_kubernetes::{Error, Kube};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The StatefulSet annotation of an unfinished replacement. It keeps a repeated command from
/// deleting the new disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The UIDs of the PVCs to delete.
    pub old_claims: BTreeSet<String>,
    /// When the command last ran.
    pub at: Timestamp,
}

/// A server's Pod, and the PVCs that hold its data. `None` means that the object does not exist.
pub struct Disk {
    pod: Option<Pod>,
    claims: Vec<Option<PersistentVolumeClaim>>,
}

/// The objects that have yet to be deleted.
pub struct Deletions<'a> {
    pub claims: Vec<&'a PersistentVolumeClaim>,
    pub pod: Option<&'a Pod>,
}

impl Record {
    pub fn annotation(server: &Server) -> String {
        format!("convene.dev/replace-disk-{}", server.ordinal)
    }

    pub fn of(view: &View, server: &Server) -> Option<Self> {
        let text = view
            .objects
            .label_or_annotation(&Self::annotation(server))?;
        let record: Self = serde_json::from_str(text).ok()?;
        view.is_within(REPEAT_PERIOD, record.at).then_some(record)
    }

    pub fn new(disk: &Disk) -> Self {
        Self {
            old_claims: disk
                .claims
                .iter()
                .flatten()
                .filter_map(ResourceExt::uid)
                .collect(),
            at: Timestamp::now(),
        }
    }
}

impl Deletions<'_> {
    pub fn is_empty(&self) -> bool {
        self.claims.is_empty() && self.pod.is_none()
    }
}

impl Disk {
    pub async fn read(
        kube: &Kube,
        pod: &str,
        claim_names: &BTreeSet<String>,
    ) -> Result<Self, Error> {
        // Kubernetes creates the PVCs before the Pod. In the other order, a new Pod could seem to
        // lack them.
        let (pod, mut claims) = (kube.get(pod).await?, Vec::new());
        for name in claim_names {
            claims.push(kube.get(name).await?);
        }
        Ok(Self { pod, claims })
    }

    fn old_claims(&self, record: &Record) -> impl Iterator<Item = &PersistentVolumeClaim> {
        let claims = self.claims.iter().flatten();
        claims.filter(|claim| {
            claim
                .uid()
                .is_some_and(|uid| record.old_claims.contains(&uid))
        })
    }

    fn has_new_claims(&self, record: &Record) -> bool {
        self.old_claims(record).next().is_none() && self.claims.iter().all(Option::is_some)
    }

    /// Whether someone has deleted a PVC that the recorded replacement created.
    pub fn has_lost_new_claim(&self, record: &Record) -> bool {
        self.claims.iter().flatten().any(|claim| {
            claim.metadata.deletion_timestamp.is_some()
                && !self.old_claims(record).any(|old| old == claim)
        })
    }

    pub fn deletions(&self, record: &Record) -> Deletions<'_> {
        let claims = self.old_claims(record);
        Deletions {
            claims: claims
                .filter(|it| it.metadata.deletion_timestamp.is_none())
                .collect(),
            pod: (self.pod.as_ref())
                .filter(|pod| !is_terminating(pod) && !self.has_new_claims(record)),
        }
    }

    pub fn is_pod_unscheduled(&self) -> bool {
        (self.pod.as_ref()).is_some_and(|pod| unmet_condition(pod, "PodScheduled").is_some())
    }

    /// Returns what has to happen next, as a phrase that follows "waiting for". `None` once the Pod
    /// is Ready on its new disk.
    pub fn unfinished_step(&self, name: &str, record: &Record) -> Option<String> {
        Some(match &self.pod {
            Some(pod) if is_terminating(pod) => format!("{name} to stop"),
            Some(pod) if self.has_new_claims(record) => {
                match unmet_condition(pod, "PodScheduled") {
                    _ if is_ready(pod) => return None,
                    Some(condition) => {
                        let why = condition.message.as_deref().unwrap_or_default();
                        format!("a node and a volume for {name}: {why}")
                    }
                    None => format!("{name} to become Ready"),
                }
            }
            _ => format!("Kubernetes to replace the PVC and the Pod of {name}"),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{ago, healthy, typed};
    use serde_json::{Value, json};

    fn record(age: i64) -> Record {
        Record {
            old_claims: ["old".to_owned()].into(),
            at: ago(age),
        }
    }

    #[test]
    fn each_phase_is_resumed_and_the_new_disk_is_kept() {
        let (old, new) = (
            json!({"metadata": {"uid": "old"}}),
            json!({"metadata": {"uid": "new"}}),
        );
        let deleted = json!({"metadata": {"uid": "old", "deletionTimestamp": ago(1)}});
        let ready = json!({"status": {"conditions": [{"type": "Ready", "status": "True"}]}});
        let starting = json!({});
        // The PVC and the Pod, how many of each to delete, and whether the replacement is complete.
        for (claim, pod, expected) in [
            (&old, &ready, (1, true, false)),
            (&old, &Value::Null, (1, false, false)),
            (&deleted, &ready, (0, true, false)),
            (&deleted, &deleted, (0, false, false)),
            (&Value::Null, &Value::Null, (0, false, false)),
            (&Value::Null, &starting, (0, true, false)),
            (&Value::Null, &ready, (0, true, false)),
            (&new, &starting, (0, false, false)),
            (&new, &ready, (0, false, true)),
        ] {
            let disk = Disk {
                pod: typed(pod.clone()),
                claims: vec![typed(claim.clone())],
            };
            let deletions = disk.deletions(&record(0));
            let is_complete = disk.unfinished_step("a", &record(0)).is_none();
            let actual = (deletions.claims.len(), deletions.pod.is_some(), is_complete);
            assert_eq!(actual, expected, "{claim} {pod}");
        }
    }

    #[test]
    fn record_does_not_cover_a_deleted_new_pvc() {
        for (uid, deleted_at, expected) in [
            ("new", Some(ago(1)), true),
            ("new", None, false),
            ("old", Some(ago(1)), false),
        ] {
            let claim = typed(json!({"metadata": {"uid": uid, "deletionTimestamp": deleted_at}}));
            let disk = Disk {
                pod: None,
                claims: vec![claim],
            };
            assert_eq!(disk.has_lost_new_claim(&record(0)), expected);
        }
    }

    #[test]
    fn record_applies_to_one_server_for_an_hour() {
        for (ordinal, age, is_resumed) in [(1, 3599, true), (1, 3600, false), (2, 0, false)] {
            let mut view = healthy(3);
            let annotation = (
                Record::annotation(&view.servers[1]),
                json!(record(age)).to_string(),
            );
            view.objects.metadata.annotations = Some([annotation].into());
            assert_eq!(
                Record::of(&view, &view.servers[ordinal]).is_some(),
                is_resumed
            );
        }
    }
}
