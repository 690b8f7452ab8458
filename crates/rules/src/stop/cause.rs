//! The reasons for which a server shuts down, and the shutdown mode that each selects.
//!
//! With the default `--leave=auto`, the [`Cause`] determines the [`ShutdownMode`]:
//!
//! | cause | mode |
//! |---|---|
//! | A scale-down removes this server. | Leave |
//! | The whole StatefulSet shuts down, and external voters keep the cluster running. | Leave |
//! | The whole StatefulSet shuts down, and the cluster with it. | Stop |
//! | The Pod is deleted, and the server advertises its Pod IP. | Leave |
//! | The Pod is deleted, and the server has a stable address, such as a per-Pod Service. | Restart |
//! | The Pod is deleted, and its replacement will run without convene. | Leave |
//! | Only the container restarts. | Stop |
//! | The Pod was force-deleted, and its replacement already exists. | Stop |
//! | The per-Pod Service has a new address. | Restart |
//! | The Kubernetes API is unavailable. | Restart |
//!
//! Stop and Restart both keep the vote, but only Restart waits for the other servers.
//!
//! If convene lacks permission to read its Pod or StatefulSet, a scale-down looks like a deleted
//! Pod, and a server with a stable address keeps its vote. `--leave=always` selects Leave for every
//! cause except a new Service address or a replaced Pod. `--leave=never` never selects Leave.

use super::revert::is_convene_removed;
use convene_kubernetes::stateful_set::ordinals;
use convene_pod::Leave;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::Pod;
use std::fmt;

/// Why a server is shutting down. The variant names are logged as `cause`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// The StatefulSet was scaled down and no longer includes this server.
    ScaledDown,
    /// A rollout, a drain or the operator deleted the Pod. A new Pod will replace it.
    PodDeleted,
    /// Like `PodDeleted`, but the new Pod will run without convene, and so will not advertise the
    /// per-Pod Service.
    ConveneRemoved,
    /// The Pod was force-deleted, and a new Pod already has its name. That name is also the
    /// server's identity in the restart lock and in gossip, so this process must not use either.
    PodReplaced,
    /// The StatefulSet or its namespace is being deleted, or it has no replicas. Also used if both
    /// the ServiceAccount and the per-Pod Service are gone, as after `kubectl delete -k`.
    TornDown,
    /// Like `TornDown`, but **external voters**, those outside this StatefulSet, keep the cluster
    /// running, for example after a migration to another StatefulSet.
    Replaced,
    /// The Pod was not deleted: its container is restarting, its node is shutting down, or the
    /// operator ran `convene leave`.
    ContainerRestarted,
    /// The per-Pod Service no longer has the address that the server advertises.
    AddressChanged,
    /// The Kubernetes API is unavailable, or rejects this server's token.
    Unknown,
    /// convene has no permission to read its Pod, or runs outside Kubernetes.
    NoAccess,
}

impl Cause {
    /// Determines from its StatefulSet why the Pod with this ordinal is being deleted.
    pub fn of_deletion(pod: &Pod, ordinal: u32, set: &StatefulSet) -> Self {
        if is_torn_down(set) {
            Self::TornDown
        } else if !ordinals(set).contains(&ordinal) {
            Self::ScaledDown
        } else if is_convene_removed(pod, ordinal, set) {
            Self::ConveneRemoved
        } else {
            Self::PodDeleted
        }
    }

    /// Whether the server will not return.
    pub fn is_permanent_removal(self) -> bool {
        matches!(self, Self::ScaledDown | Self::Replaced | Self::TornDown)
    }
}

/// Whether the StatefulSet is being deleted or has no replicas.
pub fn is_torn_down(set: &StatefulSet) -> bool {
    set.metadata.deletion_timestamp.is_some() || ordinals(set).is_empty()
}

/// How a server shuts down. The variant names are logged as `plan`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ShutdownMode {
    /// Keep the vote, and stop without waiting for the other servers. Transfer leadership only if
    /// that is quick.
    Stop,
    /// Keep the vote, and stop as soon as the other servers have a quorum without this server.
    #[default]
    Restart,
    /// Try to leave the cluster. [The rules](super) can still make the server keep its vote.
    Leave,
}

/// Selects the shutdown mode. `leave` is the user's setting, and `has_stable_address` means that
/// the server keeps its address when its Pod is replaced.
pub fn choose_mode(cause: Cause, leave: Leave, has_stable_address: bool) -> ShutdownMode {
    match (leave, cause) {
        (_, Cause::AddressChanged) => ShutdownMode::Restart,
        (_, Cause::PodReplaced) => ShutdownMode::Stop,
        (Leave::Always, _) => ShutdownMode::Leave,
        (_, Cause::TornDown | Cause::ContainerRestarted) => ShutdownMode::Stop,
        (Leave::Never, Cause::Replaced) => ShutdownMode::Stop,
        // A restart is safe without the Kubernetes API, because the quorum check queries the other
        // servers directly.
        (Leave::Never, _) | (Leave::Auto, Cause::Unknown) => ShutdownMode::Restart,
        (Leave::Auto, Cause::ScaledDown | Cause::Replaced) => ShutdownMode::Leave,
        // A server that will return at another address should leave, or its previous address
        // remains as a dead voter. If all servers shut down together, the shutdown rules cancel
        // their leaves, and Raft later learns the new addresses from gossip.
        (Leave::Auto, Cause::PodDeleted | Cause::NoAccess) if has_stable_address => {
            ShutdownMode::Restart
        }
        (Leave::Auto, Cause::PodDeleted | Cause::NoAccess | Cause::ConveneRemoved) => {
            ShutdownMode::Leave
        }
    }
}

/// Explains to an operator who ran `convene leave` why the server did not leave.
pub fn stay_explanation(cause: Cause, leave: Leave, mode: ShutdownMode) -> &'static str {
    match (leave, cause) {
        _ if mode == ShutdownMode::Leave => "it has the first ordinal, and is expected to return",
        (Leave::Never, _) => "--leave or the annotation convene.dev/leave is set to never",
        (_, Cause::ContainerRestarted) => "its Pod is not being deleted",
        (_, Cause::PodReplaced) => "a new Pod has already replaced it",
        (_, Cause::TornDown) => "all servers are shutting down and keep their votes",
        (_, Cause::Unknown) => "the Kubernetes API is unavailable, so it may return",
        _ => "it keeps its address, and is expected to return",
    }
}

/// Explains how to force a leave. The Pod's annotation takes precedence over the flag.
pub fn force_leave_hint(leave_override: Option<Leave>) -> &'static str {
    match leave_override {
        Some(_) => "remove the annotation convene.dev/leave, and run convene leave --leave=always",
        None => "convene leave --leave=always",
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::ScaledDown => "the StatefulSet was scaled down",
            Self::PodDeleted => "the Pod was deleted",
            Self::ConveneRemoved => "convene was removed from the StatefulSet",
            Self::PodReplaced => "a new Pod has replaced this one",
            Self::TornDown => "the StatefulSet is being deleted or has no replicas",
            Self::Replaced => {
                "the StatefulSet is being deleted or has no replicas, and other servers keep the \
                 cluster running"
            }
            Self::ContainerRestarted => "the Pod is not being deleted",
            Self::AddressChanged => "this server's Service has a new address",
            Self::Unknown => "the Kubernetes API is unavailable",
            Self::NoAccess => "received a signal",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{from_value, json};

    /// The `cause` and `plan` log fields use `Debug`, and users match on their values.
    #[test]
    fn logged_names_are_stable() {
        let causes = [
            (Cause::ScaledDown, "ScaledDown"),
            (Cause::PodDeleted, "PodDeleted"),
            (Cause::ConveneRemoved, "ConveneRemoved"),
            (Cause::PodReplaced, "PodReplaced"),
            (Cause::TornDown, "TornDown"),
            (Cause::Replaced, "Replaced"),
            (Cause::ContainerRestarted, "ContainerRestarted"),
            (Cause::AddressChanged, "AddressChanged"),
            (Cause::Unknown, "Unknown"),
            (Cause::NoAccess, "NoAccess"),
        ];
        for (cause, name) in causes {
            assert_eq!(format!("{cause:?}"), name);
        }
        let modes = [
            ShutdownMode::Stop,
            ShutdownMode::Restart,
            ShutdownMode::Leave,
        ];
        assert_eq!(format!("{modes:?}"), "[Stop, Restart, Leave]");
    }

    /// The JSON pointers refer to an object with the keys `pod` and `set`. Before the changes, Pod
    /// 1 runs convene, and the rollout of a template without convene has started.
    #[test]
    fn deletion_is_a_revert_only_if_the_next_pod_lacks_convene() {
        use Cause::{ConveneRemoved, PodDeleted, ScaledDown, TornDown};
        let spec = |image: &str, command: &str| {
            let command = Vec::from_iter(command.split(' '));
            json!({"containers": [{"name": "consul", "image": image, "command": command}]})
        };
        let with_convene = spec("consul", "/convene/convene run -- consul agent -server");
        let in_image = spec("consul-convene", "docker-entrypoint.sh agent -server");
        let labels = json!({"convene.dev/reachable": "true"});
        let (partition, revision) = (
            "/set/spec/updateStrategy/rollingUpdate/partition",
            "/set/status/updateRevision",
        );
        for (changes, expected) in [
            (vec![], ConveneRemoved),
            (vec![("/set/spec/replicas", json!(1))], ScaledDown),
            (vec![("/set/spec/ordinals/start", json!(2))], ScaledDown),
            (vec![("/set/spec/replicas", json!(0))], TornDown),
            (
                vec![(
                    "/set/metadata/deletionTimestamp",
                    json!("2026-01-01T00:00:00Z"),
                )],
                TornDown,
            ),
            (vec![("/pod/spec", json!(null))], PodDeleted),
            (vec![("/pod/spec", in_image)], PodDeleted),
            (vec![("/set/spec/template/spec", json!(null))], PodDeleted),
            (
                vec![("/set/spec/template/spec", with_convene.clone())],
                PodDeleted,
            ),
            (
                vec![("/set/spec/template/metadata/labels", labels)],
                PodDeleted,
            ),
            (vec![(partition, json!(1))], ConveneRemoved),
            (vec![(partition, json!(2))], PodDeleted),
            (
                vec![
                    (partition, json!(1)),
                    ("/set/spec/ordinals/start", json!(1)),
                ],
                PodDeleted,
            ),
            (vec![(revision, json!("old"))], PodDeleted),
            (
                vec![
                    (revision, json!("old")),
                    ("/set/metadata/generation", json!(3)),
                ],
                ConveneRemoved,
            ),
        ] {
            let mut objects = json!({
                "pod": {"metadata": {"labels": {"controller-revision-hash": "old"}}, "spec": with_convene},
                "set": {
                    "metadata": {"generation": 2, "deletionTimestamp": null},
                    "spec": {
                        "replicas": 3, "ordinals": {"start": 0},
                        "updateStrategy": {"rollingUpdate": {"partition": 0}},
                        "template": {"metadata": {"labels": {}}, "spec": spec("consul", "consul agent -server")},
                    },
                    "status": {"observedGeneration": 2, "updateRevision": "new"},
                },
            });
            for (pointer, value) in &changes {
                *objects.pointer_mut(pointer).unwrap() = value.clone();
            }
            let pod = from_value(objects["pod"].take()).unwrap();
            let set = from_value(objects["set"].take()).unwrap();
            assert_eq!(Cause::of_deletion(&pod, 1, &set), expected, "{changes:?}");
        }
    }

    #[test]
    fn mode_depends_on_cause_flag_and_address() {
        use Cause::{
            ContainerRestarted, NoAccess, PodDeleted, Replaced, ScaledDown, TornDown, Unknown,
        };
        for (cause, leave, has_stable_address, expected) in [
            (ScaledDown, Leave::Auto, true, ShutdownMode::Leave),
            (ScaledDown, Leave::Never, true, ShutdownMode::Restart),
            (PodDeleted, Leave::Auto, true, ShutdownMode::Restart),
            (PodDeleted, Leave::Auto, false, ShutdownMode::Leave),
            (PodDeleted, Leave::Never, false, ShutdownMode::Restart),
            (PodDeleted, Leave::Always, true, ShutdownMode::Leave),
            (Cause::PodReplaced, Leave::Always, false, ShutdownMode::Stop),
            (NoAccess, Leave::Auto, true, ShutdownMode::Restart),
            (NoAccess, Leave::Auto, false, ShutdownMode::Leave),
            (TornDown, Leave::Auto, true, ShutdownMode::Stop),
            (TornDown, Leave::Never, true, ShutdownMode::Stop),
            (Replaced, Leave::Auto, true, ShutdownMode::Leave),
            (Replaced, Leave::Never, true, ShutdownMode::Stop),
            (ContainerRestarted, Leave::Auto, false, ShutdownMode::Stop),
            (Unknown, Leave::Auto, false, ShutdownMode::Restart),
        ] {
            assert_eq!(
                choose_mode(cause, leave, has_stable_address),
                expected,
                "{cause:?} {leave:?} {has_stable_address}"
            );
        }
    }
}
