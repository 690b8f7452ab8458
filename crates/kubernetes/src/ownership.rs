//! Decides whether an object that has the name of the cluster marker or of the restart lock is
//! convene's. Both names derive from the StatefulSet's, so a user may have chosen them too.
//!
//! The objects are recognized by their content, because stored ones may have no label.
//!
//! Also reads what the marker records about PVCs, which the tools need without the servers' rules.

use crate::stateful_set::Ordinal;
use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::api::core::v1::ConfigMap;
use kube::ResourceExt;
use std::collections::{BTreeMap, BTreeSet};

/// The cluster marker's current format.
pub const MARKER_FORMAT: &str = "3";

/// The keys in the cluster marker's `data`, in any of its formats.
pub mod marker_key {
    /// The only key that every format has.
    pub const FORMED: &str = "formed";
    pub const FORMAT: &str = "format";
    pub const ID: &str = "id";
    pub const NODE_IDS: &str = "node_ids";
    pub const CLAIMS: &str = "claims";
    pub const ADDRESSES: &str = "addresses";
    pub const LEAVING: &str = "leaving";
    pub const LEFT_OUT: &str = "left_out";
    pub const LOGS: &str = "convene.dev_logs";
    pub const REVERTED: &str = "convene.dev_reverted";

    /// The prefix of every key that is added from now on. After a rollback, this version must not
    /// mistake such a key for the user's.
    pub const RESERVED_PREFIX: &str = "convene.dev_";

    pub(super) fn is_ours(key: &str) -> bool {
        UNPREFIXED.contains(&key) || key.starts_with(RESERVED_PREFIX)
    }

    const UNPREFIXED: [&str; 10] = [
        FORMED,
        FORMAT,
        ID,
        NODE_IDS,
        CLAIMS,
        ADDRESSES,
        LEAVING,
        LEFT_OUT,
        // Nothing reads these, but a stored marker may have them, and they are not the user's.
        "bootstrap_expect",
        "generations",
    ];
}

/// Whose data a ConfigMap with the cluster marker's name holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MarkerOwnership {
    /// Only convene's, or none at all.
    Ours,
    /// Both convene's and the user's. It must never be deleted, but remains in use as the marker,
    /// because a marker that is no longer updated would make valid data look stale.
    Mixed,
    /// Only the user's. It must never be written or deleted, so the servers have no marker.
    Foreign,
}

/// A warning about an object of the user's that has the name of one of convene's.
#[derive(Debug, thiserror::Error)]
#[error("{problem}: {fix}")]
pub struct Collision {
    pub problem: String,
    pub fix: &'static str,
}

impl MarkerOwnership {
    pub fn of(config_map: &ConfigMap) -> Self {
        let text_keys = config_map.data.iter().flat_map(|data| data.keys());
        let binary_keys = config_map.binary_data.iter().flat_map(|data| data.keys());
        Self::from_keys(text_keys.chain(binary_keys).map(String::as_str))
    }

    /// Classifies a ConfigMap by the keys of its `data` and `binaryData`.
    pub fn from_keys<'a>(keys: impl IntoIterator<Item = &'a str>) -> Self {
        let keys = Vec::from_iter(keys);
        if !keys.is_empty() && !keys.contains(&marker_key::FORMED) {
            Self::Foreign
        } else if keys.iter().all(|key| marker_key::is_ours(key)) {
            Self::Ours
        } else {
            Self::Mixed
        }
    }

    /// Describes the collision with the ConfigMap `name`, if there is one.
    pub fn collision(self, name: &str) -> Option<Collision> {
        match self {
            Self::Ours => None,
            Self::Mixed => Some(Collision {
                problem: format!(
                    "the ConfigMap {name} is convene's cluster marker, but also holds your own \
                     keys, which Kubernetes deletes with the servers' last PVC"
                ),
                fix: "move your keys to another ConfigMap, and keep this one",
            }),
            Self::Foreign => Some(Collision {
                problem: format!(
                    "your ConfigMap {name} has the name of convene's cluster marker, so the \
                     servers run without a marker and cannot detect stale data"
                ),
                fix: "rename your ConfigMap",
            }),
        }
    }
}

/// Returns the UIDs of the PVCs whose servers have left the cluster, and have not started since.
///
/// The marker still lists such a PVC under `claims`, as `POD=NAME/UID`, but is no longer owned by
/// it. Every version that writes the current format removes an owner only after a confirmed removal
/// or loss, and adds it again when its server starts or is ready.
pub fn released_claims(marker: &ConfigMap) -> BTreeSet<String> {
    let text = |key: &str| Some(marker.data.as_ref()?.get(key)?.as_str());
    let owners = marker.owner_references();
    // convene always keeps the last owner, so a marker without any was edited or copied.
    if text(marker_key::FORMAT) != Some(MARKER_FORMAT) || owners.is_empty() {
        return BTreeSet::new();
    }
    text(marker_key::CLAIMS)
        .unwrap_or_default()
        .split_whitespace()
        .filter_map(|entry| entry.split('/').nth(1))
        .filter(|uid| owners.iter().all(|owner| owner.uid != *uid))
        .map(str::to_owned)
        .collect()
}

/// Returns the UIDs of the PVCs on which the marker last saw a server's log, each with that server.
///
/// An entry is `POD=CLUSTER_ID/NODE_ID/PVC_UID/…`, and lasts until the server's next start. It is
/// skipped if its data is stale: it has another cluster ID, as after a recovery, or the server has
/// been removed or replaced.
pub fn log_claims(marker: &ConfigMap) -> BTreeMap<String, String> {
    let words = |key: &str| {
        let text = marker.data.as_ref().and_then(|data| data.get(key));
        text.map_or("", String::as_str).split_whitespace()
    };
    let node_ids: BTreeMap<_, _> = words(marker_key::NODE_IDS)
        .filter_map(|entry| entry.split_once('='))
        .collect();
    words(marker_key::LOGS)
        .filter_map(|entry| {
            let (server, log) = entry.split_once('=')?;
            let [cluster_id, node_id, uid, ..] = Vec::from_iter(log.split('/'))[..] else {
                return None;
            };
            let is_current = words(marker_key::ID).any(|id| id == cluster_id)
                && node_ids.get(server).is_none_or(|id| *id == node_id);
            is_current.then(|| (uid.to_owned(), server.to_owned()))
        })
        .collect()
}

/// Whether a Lease with the name of the restart lock of `stateful_set` is that lock. convene sets
/// only the holder, which is one of the StatefulSet's Pods, and the number of transitions. A Lease
/// for leader election also has a duration and timestamps.
pub fn is_restart_lock(lease: &Lease, stateful_set: &str) -> bool {
    let spec = lease.spec.clone().unwrap_or_default();
    let holder = spec.holder_identity.as_deref().unwrap_or_default();
    let is_held_by_other_program = !holder.is_empty()
        && Ordinal::of_pod(holder).is_none_or(|pod| pod.stateful_set != stateful_set);
    let other_fields = LeaseSpec {
        holder_identity: None,
        lease_transitions: None,
        ..spec
    };
    !is_held_by_other_program && other_fields == LeaseSpec::default()
}

/// Describes the collision with another program's Lease `name`.
pub fn lock_collision(name: &str) -> Collision {
    Collision {
        problem: format!(
            "another program's Lease {name} has the name of convene's restart lock, so two servers \
             can restart at once"
        ),
        fix: "configure that program to use another name, and delete the Lease",
    }
}

#[cfg(test)]
mod tests {
    use super::MarkerOwnership::{Foreign, Mixed, Ours};
    use super::*;
    use serde_json::{from_str, from_value, json};

    #[test]
    fn config_map_is_classified_by_its_keys() {
        for (object, expected) in [
            (json!({}), Ours),
            (json!({"data": {}}), Ours),
            (json!({"data": {"formed": "false", "id": "a"}}), Ours),
            (json!({"data": {"formed": "true", "a.hcl": ""}}), Mixed),
            (
                json!({"data": {"formed": ""}, "binaryData": {"a": ""}}),
                Mixed,
            ),
            (json!({"data": {"formed": "", "convene.dev_a": ""}}), Ours),
            (json!({"data": {"formed": "", "convene.hcl": ""}}), Mixed),
            (json!({"data": {"a.hcl": ""}}), Foreign),
            (json!({"data": {"bootstrap_expect": "3"}}), Foreign),
            (json!({"binaryData": {"a": ""}}), Foreign),
        ] {
            let config_map = from_str(&object.to_string()).unwrap();
            assert_eq!(MarkerOwnership::of(&config_map), expected, "{object}");
        }
    }

    #[test]
    fn only_logs_with_current_data_name_a_pvc() {
        for (ids, node_ids, logs, is_named) in [
            ("a", "s-1=n", "s-1=a/n/uid/2/50/0", true),
            ("b a", "s-0=m s-1=n", "junk s-1=a/n/uid/2/50/0", true),
            ("a", "", "s-1=a/n/uid/2/50/0", true),
            // A recovery has replaced the cluster ID.
            ("b", "s-1=n", "s-1=a/n/uid/2/50/0", false),
            ("", "s-1=n", "s-1=a/n/uid/2/50/0", false),
            // The server was scaled down, or has started on a new disk.
            ("a", "s-1=removed", "s-1=a/n/uid/2/50/0", false),
            ("a", "s-1=new", "s-1=a/n/uid/2/50/0", false),
            ("a", "s-1=n", "s-1=a/n", false),
            ("a", "s-1=n", "", false),
        ] {
            let data = json!({"id": ids, "node_ids": node_ids, "convene.dev_logs": logs});
            let marker = from_value(json!({ "data": data })).unwrap();
            let expected = is_named.then(|| ("uid".to_owned(), "s-1".to_owned()));
            assert_eq!(log_claims(&marker), BTreeMap::from_iter(expected), "{data}");
        }
    }

    #[test]
    fn lease_is_the_lock_only_if_convene_could_have_written_it() {
        for (spec, expected) in [
            (json!({}), true),
            (json!({"holderIdentity": "", "leaseTransitions": 2}), true),
            (json!({"holderIdentity": "consul-7"}), true),
            (json!({"holderIdentity": "operator-0"}), false),
            (json!({"holderIdentity": "operator"}), false),
            (json!({"leaseDurationSeconds": 15}), false),
            (
                json!({"holderIdentity": "consul-0", "leaseDurationSeconds": 15}),
                false,
            ),
        ] {
            let lease = from_value(json!({ "spec": spec })).unwrap();
            assert_eq!(is_restart_lock(&lease, "consul"), expected, "{spec}");
        }
    }
}
