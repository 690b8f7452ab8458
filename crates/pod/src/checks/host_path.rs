//! Checks for servers that keep their data in a `hostPath` volume.

use super::{ADD_VOLUMES_GUIDE, Mistake, Problem};
use crate::agent::Agent;
use crate::data::DataVolumes;
use k8s_openapi::api::apps::v1::StatefulSetSpec;

/// The downward API's fields that differ between the servers, and that a new Pod keeps.
const IDENTITY_FIELDS: [&str; 3] = ["metadata.name", "/pod-name", "/pod-index"];

/// Finds servers that use the same directory on whichever node they run, so that they can return
/// on each other's data.
///
/// Does not fire for one replica, as with a StatefulSet for each node, or if the directory may
/// depend on the Pod's name.
pub fn shared_host_path(
    agent: &Agent,
    stateful_set: &StatefulSetSpec,
    replicas: usize,
) -> Option<Mistake> {
    let data = DataVolumes::of(agent, stateful_set).directory?;
    let path = &data.volume?.host_path.as_ref()?.path;
    let sub_path = data.mount.sub_path_expr.as_deref().unwrap_or_default();
    let may_be_own =
        names_the_pod(agent, sub_path) || agent.flag("data-dir").is_some_and(|it| it.contains('$'));
    (replicas > 1 && !may_be_own).then(|| {
        Mistake::new(
            Problem::HostPath,
            &format!(
                "the data is in the hostPath {path}, so servers that return on each other's nodes \
                 find each other's data. convene refuses to start them, which can cost the quorum"
            ),
            &format!(
                "give each server a local PersistentVolume, which keeps it on its node: \
                 {ADD_VOLUMES_GUIDE}"
            ),
        )
    })
}

/// Whether `text` refers to an environment variable that holds the Pod's name or ordinal.
fn names_the_pod(agent: &Agent, text: &str) -> bool {
    let text = agent.environment.expand(text);
    agent
        .container
        .env
        .iter()
        .flatten()
        .filter(|variable| text.contains(&format!("$({})", variable.name)))
        .filter_map(|variable| variable.value_from.as_ref()?.field_ref.as_ref())
        .any(|field| {
            IDENTITY_FIELDS
                .iter()
                .any(|it| field.field_path.contains(it))
        })
}
