//! Warns about parts of the manifest that would defeat one of convene's safeguards, or that
//! `inject` cannot see.

use super::has_services;
use crate::options::Options;
use crate::plan::GRACE_PERIOD_S;
use crate::read::Servers;
use crate::read::config::{WanJoin, unseen_config_maps, wan_join};
use crate::read::role::{AgentRole, agent_role};
use crate::values::{name, refers_to_config_map};
use crate::version;
use convene_consul::Version;
use convene_kubernetes::ownership::{MarkerOwnership, is_restart_lock, lock_collision};
use convene_kubernetes::stateful_set::{lock_name, marker_name};
use convene_pod::signals::sends_sigint;
use convene_pod::{CommandLine, Image};
use k8s_openapi::api::coordination::v1::Lease;
use serde::Deserialize;

/// Warns about an image that is too old, or whose version can change in any rollout.
pub(super) fn image_warning(servers: &Servers) -> Option<String> {
    let reference = servers.agent.container.image.as_deref()?;
    let image = Image::parse(reference);
    // That image no longer changes.
    if version::is_docker_official_image(reference) {
        return None;
    }
    // `inject` has refused an old tag that is certainly Consul's version.
    if !version::upgrade_path(reference).is_empty() {
        return Some(format!(
            "the image {reference} may have a Consul that is too old: make sure that `consul \
             version` in a running server shows {} or newer",
            Version::OLDEST_SUPPORTED
        ));
    }
    // A digest pins the version, and a placeholder may.
    let is_floating =
        image.tag.is_none_or(|tag| tag == "latest") && !reference.contains(['@', '$']);
    let fix = if image.is_tagged_like_consul() {
        format!(
            "use the tag that `consul version` shows in a running server, as in {}:1.22.6",
            image.repository
        )
    } else {
        "use the tag or the digest of the image that the servers run now".to_owned()
    };
    is_floating.then(|| {
        format!(
            "the image {reference} has no fixed version, so this rollout can upgrade Consul without \
             its upgrade steps: {fix}"
        )
    })
}

/// Warns about WAN federation over existing Services, since other datacenters cannot reach a
/// ClusterIP.
pub(super) fn other_datacenters_warning(servers: &Servers, options: &Options) -> Option<String> {
    let alternative = match wan_join(&servers.agent) {
        WanJoin::No => return None,
        WanJoin::Possible if options.pod_services == Some(true) => return None,
        WanJoin::Possible => ", or pass --pod-services=true if they join none",
        WanJoin::Configured => "",
    };
    let service = servers.existing_per_pod_service()?;
    (has_services(servers) && service["spec"]["type"] != "LoadBalancer").then(|| {
        format!(
            "with retry_join_wan, the server advertises the ClusterIP of the Service {} to other \
             datacenters, which cannot reach it: set advertise_addr_wan to an address that \
             survives a restart, unlike the Pod IP{alternative}",
            name(service)
        )
    })
}

pub(super) fn unseen_config_warning(servers: &Servers) -> Option<String> {
    let names = Vec::from_iter(unseen_config_maps(servers));
    (!names.is_empty()).then(|| {
        format!(
            "this manifest lacks the ConfigMap {}, so the agent's ACLs, ports and join \
             addresses went unchecked: add it to the input",
            names.join(" and ")
        )
    })
}

pub(super) fn assumed_server_warning(servers: &Servers) -> Option<String> {
    (agent_role(servers) == AgentRole::AssumedServer).then(|| {
        "assuming that these are servers, since this manifest does not show all of their \
         configuration: if they are clients, add the flag -server=false to Consul's command"
            .to_owned()
    })
}

pub(super) fn explicit_node_id_warning(servers: &Servers) -> Option<String> {
    let node_id = servers.agent.flag("node-id")?;
    (node_id.contains('$') || !servers.is_single_server()).then(|| {
        "-node-id must be unique per server and stable across restarts. If it is not, remove \
         the flag after this rollout: convene persists the node ID on the volume"
            .to_owned()
    })
}

/// Warns about a sidecar that keeps `inject` from raising the grace period.
pub(super) fn slow_sidecars_warning(servers: &Servers) -> Option<String> {
    let container = servers.sidecar_ignoring_sigterm()?;
    let seconds = servers.grace_period_s();
    (seconds < GRACE_PERIOD_S).then(|| {
        format!(
            "the container {container} ignores SIGTERM, so terminationGracePeriodSeconds \
             stays at {seconds}, which may be too short to wait for another server's \
             restart: make the container exit on SIGTERM, and run `convene inject` again"
        )
    })
}

/// Warns about a ConfigMap of the user's that has the name of the cluster marker. A ConfigMap
/// that the Pod refers to is assumed to be the user's if it is not in the manifest.
pub(super) fn marker_collision_warning(servers: &Servers) -> Option<String> {
    let marker = marker_name(name(servers.set));
    let ownership = match servers.sibling("ConfigMap", &marker) {
        Some(config_map) => {
            let maps = ["data", "binaryData"].map(|field| config_map[field].as_object());
            let keys = maps.into_iter().flatten().flat_map(|map| map.keys());
            MarkerOwnership::from_keys(keys.map(String::as_str))
        }
        None if refers_to_config_map(servers.pod(), &marker) => MarkerOwnership::Foreign,
        None => return None,
    };
    Some(ownership.collision(&marker)?.to_string())
}

pub(super) fn lock_collision_warning(servers: &Servers) -> Option<String> {
    let lock = lock_name(name(servers.set));
    let lease = Lease::deserialize(servers.sibling("Lease", &lock)?).ok()?;
    (!is_restart_lock(&lease, name(servers.set))).then(|| lock_collision(&lock).to_string())
}

/// Warns if the agent is stopped with SIGINT, unless convene is known to disable the leave on
/// that signal.
pub(super) fn sigint_warning(servers: &Servers) -> Option<String> {
    (is_stopped_with_sigint(servers) && may_leave_on_sigint(servers)).then(|| {
        "the agent appears to be stopped with SIGINT, which makes these servers leave the \
         cluster at every shutdown: let SIGTERM reach the agent unchanged"
            .to_owned()
    })
}

fn is_stopped_with_sigint(servers: &Servers) -> bool {
    // As the entrypoint, convene receives the stop signal itself.
    let has_stop_signal = servers.agent.form.exits_before_agent()
        && servers.container()["lifecycle"]["stopSignal"] == "SIGINT";
    let mut scripts = servers
        .config_maps()
        .flat_map(|map| map.data.iter().flatten())
        .map(|(_, text)| text.as_str());
    has_stop_signal
        || sends_sigint(&servers.agent.command)
        || scripts.any(|text| sends_sigint(&CommandLine::parse(&["sh", "-c", text])))
}

/// Whether the servers may lack a per-Pod Service, or may need SIGINT in order to leave.
fn may_leave_on_sigint(servers: &Servers) -> bool {
    !has_services(servers)
        || !servers.agent.has_all_config
        || servers.agent.config.may_reject_leave_request()
}
