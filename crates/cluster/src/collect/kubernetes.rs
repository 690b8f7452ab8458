//! Reads a Consul cluster's Kubernetes objects into a [`View`].
//!
//! A missing Pod or PVC can count as evidence that a disk is lost. These objects are therefore read
//! by name, because a list can be truncated.

use super::pod;
use super::redact::{read_log, redact_kubelet_message};
use crate::model::objects::{Objects, find_named, storage_class};
use crate::model::other_pods::keep_if_relevant;
use crate::model::{Claim, Known, RescueRecord, Rollout, Server, Storage, View};
use convene_kubernetes::ownership::{
    MarkerOwnership, is_restart_lock, log_claims, released_claims,
};
use convene_kubernetes::pod::{has_terminated, is_terminating};
use convene_kubernetes::stateful_set::{lock_name, marker_name, ordinals};
use convene_kubernetes::{Error, Kube};
use futures_util::future::{OptionFuture, join_all, try_join_all};
use k8s_openapi::api::apps::v1::{ControllerRevision, StatefulSet};
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{
    ConfigMap, Event, LimitRange, Node, PersistentVolume, PersistentVolumeClaim, Pod, PodSpec,
};
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use std::collections::BTreeSet;
use std::ops::ControlFlow;

/// The label selector of the CronJob of deploy/components/backup.
const BACKUP_SELECTOR: &str = "app.kubernetes.io/name=consul,app.kubernetes.io/component=backup";
/// The label selector and the container name of the Pod from deploy/components/secure.
const SECURE_SELECTOR: &str = "app.kubernetes.io/component=secure";
const SECURE_CONTAINER: &str = "secure";
/// The provisioner of a StorageClass with statically provisioned volumes.
const NO_PROVISIONER: &str = "kubernetes.io/no-provisioner";

/// Builds a view from the StatefulSet alone.
pub fn view_of(object: StatefulSet) -> View {
    let (name, ordinals) = (object.name_any(), ordinals(&object));
    let status = object.status.clone().unwrap_or_default();
    let objects = Objects::of(object);
    let strategy = objects.stateful_set().update_strategy.clone();
    let strategy = strategy.unwrap_or_default();
    let has_claim_templates = objects.claim_templates().next().is_some();
    View {
        now: Timestamp::now(),
        first_ordinal: ordinals.start,
        servers: ordinals.map(|ordinal| new_server(&name, ordinal)).collect(),
        has_claim_templates,
        rollout: Rollout {
            current: status.current_revision,
            newest: status.update_revision,
            is_on_delete: strategy.type_.as_deref() == Some("OnDelete"),
            has_partition: strategy.rolling_update.and_then(|update| update.partition) > Some(0),
            ..Rollout::default()
        },
        rescue_record: objects
            .label_or_annotation(RescueRecord::ANNOTATION)
            .and_then(|record| serde_json::from_str(record).ok()),
        name,
        objects,
        ..View::default()
    }
}

fn new_server(stateful_set: &str, ordinal: u32) -> Server {
    let name = format!("{stateful_set}-{ordinal}");
    Server {
        node_name: name.clone(),
        name,
        ordinal,
        ..Server::default()
    }
}

/// Adds the StatefulSet's related objects to its view, without querying any agent.
pub async fn read(kube: &Kube, mut view: View) -> Result<View, Error> {
    let (name, objects) = (&view.name, &mut view.objects);
    let (selector, marker, warnings_selector) = (
        objects.selector(),
        marker_name(name),
        format!("involvedObject.name={name},type=Warning"),
    );
    let (pods, claims, revisions, marker, consul_secure_pods, events, headless, policies, classes) = tokio::join!(
        kube.list::<Pod>(&selector, ""),
        kube.list::<PersistentVolumeClaim>("", ""),
        kube.list::<ControllerRevision>(&selector, ""),
        kube.get::<ConfigMap>(&marker),
        kube.list::<Pod>(SECURE_SELECTOR, ""),
        events(kube, &warnings_selector),
        kube.get(objects.stateful_set().service_name.as_ref().unwrap_or(name)),
        kube.list("", ""),
        kube.list_all_namespaces(Some),
    );
    // Without the lists of Pods and PVCs, a server removed by a scale-down would look as if it
    // never existed, so fail on any error except missing permissions.
    for error in [pods.as_ref().err(), claims.as_ref().err()]
        .into_iter()
        .flatten()
    {
        if !error.is_forbidden() {
            return Err(error.clone());
        }
    }
    (objects.claims, objects.warning_events, objects.headless) =
        (claims.into(), events.into(), headless.into());
    (objects.policies, objects.storage_classes) = (policies.into(), classes.into());
    objects.consul_secure_pod = consul_secure_pods.unwrap_or_default().pop();
    let limit_ranges = kube.list::<LimitRange>("", "").await;
    objects.has_limit_range = limit_ranges.ok().map(|ranges| !ranges.is_empty());
    if let Some(pod) = &objects.consul_secure_pod {
        match read_log(kube, &pod.name_any(), SECURE_CONTAINER).await {
            Ok(log) => objects.consul_secure_log = log,
            // A container that has not started has no log.
            Err(_) if !pod::is_running(pod) => {}
            Err(error) => objects.consul_secure_log_error = Some(error.to_string()),
        }
    }
    if let Ok(Some(marker)) = &marker {
        objects.released_claims = released_claims(marker);
        objects.log_claims = log_claims(marker);
    }
    let ownership = marker
        .ok()
        .map(|marker| marker.as_ref().map(MarkerOwnership::of));
    objects.marker_ownership = ownership.flatten();
    view.has_marker =
        ownership.map(|ownership| ownership.is_some_and(|it| it != MarkerOwnership::Foreign));
    view.rollout.numbers = revisions
        .into_iter()
        .flatten()
        .filter(|revision| {
            revision
                .owner_references()
                .iter()
                .any(|owner| owner.name == *name)
        })
        .map(|revision| (revision.name_any(), revision.revision))
        .collect();
    view.outside_replica_range = out_of_range_servers(&view, &pods.unwrap_or_default());
    let servers = view
        .servers
        .iter_mut()
        .chain(&mut view.outside_replica_range);
    try_join_all(servers.map(|server| read_server(kube, server, &view.objects, view.now))).await?;
    if let Some(rescue) = &view.rescue_record {
        for server in &mut view.servers {
            pod::attribute_exit_to_rescue(server, &view.objects.container().name, rescue.at);
        }
    }
    Ok(view)
}

/// Returns the servers outside the replica range that have a Pod or a PVC.
fn out_of_range_servers(view: &View, pods: &[Pod]) -> Vec<Server> {
    let mut names: Vec<String> = pods.iter().map(ResourceExt::name_any).collect();
    for template in view.objects.claim_templates() {
        names.extend(
            view.objects
                .claims
                .items_or_empty()
                .iter()
                .filter_map(|claim| {
                    Some(
                        claim
                            .name_any()
                            .strip_prefix(&format!("{template}-"))?
                            .to_owned(),
                    )
                }),
        );
    }
    let ordinals: BTreeSet<u32> = names
        .iter()
        .filter(|name| view.server(name).is_none())
        .filter_map(|name| name.strip_prefix(&format!("{}-", view.name))?.parse().ok())
        .collect();
    ordinals
        .into_iter()
        .map(|ordinal| new_server(&view.name, ordinal))
        .collect()
}

async fn read_server(
    kube: &Kube,
    server: &mut Server,
    objects: &Objects,
    now: Timestamp,
) -> Result<(), Error> {
    let (pod, service) = tokio::join!(kube.get::<Pod>(&server.name), kube.get(&server.name));
    (server.pod, server.service) = (pod?, service.into());
    let Some(pod) = &server.pod else {
        server.warning_events = Known::Is(Vec::new());
        return Ok(());
    };
    // Select by UID, because earlier Pods had the same name.
    let uid_selector = format!("involvedObject.uid={}", pod.uid().unwrap_or_default());
    let node = pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref());
    let node = OptionFuture::from(node.map(|name| kube.get_cluster_scoped::<Node>(name)));
    let (events, node) = tokio::join!(events(kube, &uid_selector), node);
    server.warning_events = events.into();
    if let Known::Is(events) = &mut server.warning_events {
        let is_normal = |event: &mut Event| event.type_.as_deref() == Some("Normal");
        server.normal_events = events.extract_if(.., is_normal).collect();
    }
    pod::read(
        server,
        &objects.container().name,
        node.and_then(Result::ok).as_ref(),
        now,
    );
    Ok(())
}

/// Marks the servers whose volume is held by a helper Pod that a rescue has left behind. A Pod of
/// that name that the StatefulSet does not own is someone else's.
pub async fn find_rescue_helpers(kube: &Kube, view: &mut View) -> Result<(), Error> {
    let owner_uid = &view.objects.metadata.uid.clone().unwrap_or_default();
    try_join_all(view.all_servers_mut().map(async |server| {
        let helper = match kube.get::<Pod>(&server.rescue_helper()).await {
            Err(error) if error.is_forbidden() => None,
            helper => helper?,
        };
        server.has_rescue_helper = helper.is_some_and(|pod| {
            pod.owner_references().iter().any(|it| it.uid == *owner_uid)
                && !is_terminating(&pod)
                && !has_terminated(&pod)
        });
        Ok(())
    }))
    .await
    .map(drop)
}

/// Returns the Events that match the field selector, oldest first.
async fn events(kube: &Kube, fields: &str) -> Result<Vec<Event>, Error> {
    let mut events = kube.list::<Event>("", fields).await?;
    events.sort_by_key(|event| event.last_timestamp.as_ref().map(|time| time.0));
    for event in &mut events {
        event.message = event.message.as_deref().map(redact_kubelet_message);
    }
    Ok(events)
}

/// Determines where each server's data is stored. Call this after querying the agents, because
/// their config provides the data directory.
pub async fn read_storage(kube: &Kube, view: &mut View) {
    let servers = view
        .servers
        .iter_mut()
        .chain(&mut view.outside_replica_range);
    join_all(
        servers.map(async |server| server.storage = storage(kube, server, &view.objects).await),
    )
    .await;
    determine_replaceable_claims(kube, view).await;
}

/// Determines, for each server without Raft state, whether a replacement PVC would get a volume.
async fn determine_replaceable_claims(kube: &Kube, view: &mut View) {
    let mut empty_servers: Vec<_> = view
        .servers
        .iter_mut()
        .filter(|server| server.is_empty())
        .collect();
    let needed_count = empty_servers.len();
    for server in &mut empty_servers {
        if let Storage::Claim(claim) = &mut server.storage {
            let has_volumes = offers_volumes(kube, &view.objects, &claim.name, needed_count).await;
            claim.is_replaceable = has_volumes == Some(true);
        }
    }
}

/// Whether a PVC's StorageClass provisions volumes dynamically, or has at least `needed_count`
/// unbound volumes. `None` if that cannot be determined.
async fn offers_volumes(
    kube: &Kube,
    objects: &Objects,
    claim_name: &str,
    needed_count: usize,
) -> Option<bool> {
    let class_name = storage_class(objects.claim(claim_name)?)?;
    if find_named(&objects.storage_classes, class_name)?.provisioner != NO_PROVISIONER {
        return Some(true);
    }
    let volumes: Vec<PersistentVolume> = kube.list_all_namespaces(Some).await.ok()?;
    let available = volumes
        .into_iter()
        .filter_map(|volume| volume.spec)
        .filter(|spec| {
            spec.claim_ref.is_none() && spec.storage_class_name.as_deref() == Some(class_name)
        });
    Some(available.count() >= needed_count)
}

/// Returns the name of the server's own PVC that holds its Raft log, or else the kind of storage.
fn raft_claim(objects: &Objects, pod: &PodSpec, server: &str) -> ControlFlow<Storage, String> {
    let volumes = objects.data_volumes_of(pod);
    ControlFlow::Break(match volumes.raft {
        None => Storage::Container,
        Some(_) if !volumes.keeps_raft_log() => Storage::Pod,
        Some(_) if !volumes.keeps_node_id() => Storage::RaftLogOnly,
        Some(volume) => match objects.own_claim(volume, server) {
            Some(name) => return ControlFlow::Continue(name),
            None => Storage::Volume,
        },
    })
}

async fn storage(kube: &Kube, server: &Server, objects: &Objects) -> Storage {
    let spec = server.pod_spec().cloned();
    let spec = spec.unwrap_or_else(|| objects.pod_spec_of(&server.name));
    let name = match raft_claim(objects, &spec, &server.name) {
        ControlFlow::Continue(name) => name,
        ControlFlow::Break(storage) => return storage,
    };
    let claim: PersistentVolumeClaim = match kube.get(&name).await {
        Ok(Some(claim)) => claim,
        Ok(None) => return Storage::ClaimGone,
        Err(_) => return Storage::Unknown,
    };
    let created = claim.creation_timestamp().map(|time| time.0);
    let spec = claim.spec.unwrap_or_default();
    Storage::Claim(Claim {
        name,
        created: created.unwrap_or_default(),
        has_source: spec.data_source.is_some() || spec.data_source_ref.is_some(),
        nodes: match &spec.volume_name {
            Some(volume) => kube
                .get_cluster_scoped(volume)
                .await
                .map(node_affinity)
                .into(),
            None => Known::Is(None),
        },
        volume: spec.volume_name,
        is_replaceable: false,
    })
}

/// Formats a volume's required node affinity as a label selector.
fn node_affinity(volume: PersistentVolume) -> Option<String> {
    let rules: Vec<_> = (volume.spec?.node_affinity?.required?.node_selector_terms)
        .into_iter()
        .flat_map(|term| term.match_expressions.unwrap_or_default())
        .map(|rule| {
            let values = rule.values.unwrap_or_default().join(",");
            format!("{} {} ({values})", rule.key, rule.operator.to_lowercase())
        })
        .collect();
    Some(rules.join(", "))
}

/// Reads the objects that only `doctor` examines.
pub async fn read_doctor_objects(kube: &Kube, stateful_set: &str) -> Objects {
    let lock = lock_name(stateful_set);
    let (lock, ingresses, services, budgets, roles, backups, nodes, all_pods) = tokio::join!(
        kube.get::<Lease>(&lock),
        kube.list("", ""),
        kube.list("", ""),
        kube.list("", ""),
        kube.list("", ""),
        kube.list(BACKUP_SELECTOR, ""),
        kube.list_all_namespaces(|node| Some(trimmed(node))),
        kube.list_all_namespaces(keep_if_relevant),
    );
    Objects {
        has_foreign_lock: matches!(lock, Ok(Some(lease)) if !is_restart_lock(&lease, stateful_set)),
        ingresses: ingresses.into(),
        services: services.into(),
        budgets: budgets.into(),
        roles: roles.into(),
        backups: backups.into(),
        nodes: nodes.into(),
        all_pods: all_pods.into(),
        ..Objects::default()
    }
}

/// Drops the large parts of a Node, such as its list of images. The checks read only its labels and
/// taints.
fn trimmed(mut node: Node) -> Node {
    node.status = None;
    node.metadata.managed_fields = None;
    node
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::*;
    use convene_consul::survivors::OldVolume;
    use serde_json::{Value, json};

    /// A StatefulSet without claim templates, with these volume sources at `/data` and `/data/raft`.
    fn view_with(directory: &Value, raft: &Value) -> View {
        let (mut volumes, mut mounts) = (Vec::new(), Vec::new());
        for (name, path, source) in [("a", "/data", directory), ("b", "/data/raft", raft)] {
            if !source.is_null() {
                let mut volume = source.clone();
                volume["name"] = json!(name);
                volumes.push(volume);
                mounts.push(json!({"name": name, "mountPath": path}));
            }
        }
        let container = json!({
            "name": "consul", "image": "consul", "args": ["agent", "-data-dir=/data"],
            "volumeMounts": mounts,
        });
        let pod = json!({"containers": [container], "volumes": volumes});
        view_of(typed(json!({"spec": {"template": {"spec": pod}}})))
    }

    #[test]
    fn storage_is_that_of_the_raft_log() {
        let pvc = |name| json!({"persistentVolumeClaim": {"claimName": name}});
        let (data, raft) = (pvc("data-consul-0"), pvc("raft-consul-0"));
        let (none, empty_dir) = (Value::Null, json!({"emptyDir": {}}));
        let claim = |name: &str| ControlFlow::Continue(name.to_owned());
        for (directory, log, expected) in [
            (&data, &none, claim("data-consul-0")),
            (&data, &raft, claim("raft-consul-0")),
            (&data, &empty_dir, ControlFlow::Break(Storage::Pod)),
            (&none, &none, ControlFlow::Break(Storage::Container)),
            (&none, &raft, ControlFlow::Break(Storage::RaftLogOnly)),
            (&empty_dir, &raft, ControlFlow::Break(Storage::RaftLogOnly)),
        ] {
            let view = view_with(directory, log);
            let pod = view.objects.pod_spec_of("consul-0");
            let actual = raft_claim(&view.objects, &pod, "consul-0");
            assert_eq!(actual, expected, "{directory} {log}");
            assert_eq!(view.objects.keeps_data(), actual.is_continue());
        }
    }

    #[test]
    fn pvc_that_every_replica_mounts_is_no_servers_own() {
        for (claim, replicas, is_shared) in [
            ("data", 1, true),
            ("data-consul-0", 1, false),
            ("data-consul-0", 3, true),
        ] {
            let source = json!({"persistentVolumeClaim": {"claimName": claim}});
            let mut view = view_with(&source, &Value::Null);
            view.edit_spec(|spec| spec.replicas = Some(replicas));
            let pod = view.objects.pod_spec_of("consul-0");
            let storage = raft_claim(&view.objects, &pod, "consul-0");
            assert_eq!(storage.is_break(), is_shared, "{claim} {replicas}");
            assert_eq!(view.objects.shares_claim("consul-0"), is_shared);
        }
    }

    #[test]
    fn raft_log_on_its_own_volume_is_not_lost_with_the_pod() {
        let old_volume = |storage| {
            let server = Server {
                storage,
                ..Server::default()
            };
            View::default().old_volume(&server)
        };
        assert_eq!(old_volume(Storage::Container), OldVolume::Deleted);
        assert_eq!(old_volume(Storage::RaftLogOnly), OldVolume::Unknown);
    }
}
