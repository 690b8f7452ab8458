//! The warnings about what the changes take away, and the steps for applying them. The output
//! alone shows neither.

use super::loses_default_token;
use crate::ports::has_new_udp_port;
use crate::read::Servers;
use crate::read::address::fixed_address;
use crate::read::config::{
    discovery_texts, has_unknown_discovery, possible_configs, unseen_config_maps,
};
use crate::read::placement::Placement;
use crate::read::rbac::custom_account;
use crate::steps::{Step, StepOrder};
use crate::values::{items, name, uses_entrypoint};
use convene_pod::{Image, starts_in_parallel};
use convene_report::{Advice, advice, quoted};

/// Registries whose images rarely need a pull secret.
const PUBLIC_REGISTRIES: [&str; 7] = [
    "docker.io",
    "docker.mirror.hashicorp.services",
    "index.docker.io",
    "mirror.gcr.io",
    "public.ecr.aws",
    "quay.io",
    "registry.k8s.io",
];

pub(super) fn warnings(servers: &Servers, placement: &Placement, account: &str) -> Vec<String> {
    let mut warnings = Vec::from_iter(lost_entrypoint_warning(servers, placement));
    if placement.disables_exit_trap(servers.container()) {
        warnings.push(
            "the added `exec` replaces the shell, so the script's `trap … EXIT` no longer runs \
             when the agent exits: if you need that cleanup, run it at the start of the script"
                .to_owned(),
        );
    }
    warnings.extend(lost_pull_secrets_warning(servers, account));
    if !servers.is_single_server() {
        warnings.extend(lost_permissions_warning(servers, account));
    }
    warnings
}

/// Warns that setting `command` discards an ENTRYPOINT that the manifest does not show.
fn lost_entrypoint_warning(servers: &Servers, placement: &Placement) -> Option<String> {
    let is_discarded =
        matches!(placement, Placement::Command(_)) && uses_entrypoint(servers.container());
    (is_discarded && !servers.agent.has_consul_defaults()).then(|| {
        format!(
            "the new `command` replaces the ENTRYPOINT of the image {}: unless that is Consul's \
             docker-entrypoint.sh, add it to `command`, after `--`",
            Image::of(servers.agent.container).repository
        )
    })
}

/// Warns that the image may no longer be pullable: Pods without `imagePullSecrets` inherit
/// those of their ServiceAccount, which has just changed.
fn lost_pull_secrets_warning(servers: &Servers, account: &str) -> Option<String> {
    if custom_account(servers).is_some() || !servers.pod()["imagePullSecrets"].is_null() {
        return None;
    }
    let default_account = servers.sibling("ServiceAccount", "default");
    let image = items(&servers.pod()["containers"])
        .filter_map(|container| container["image"].as_str())
        .find(|image| match default_account {
            Some(account) => !account["imagePullSecrets"].is_null(),
            None => may_be_private(image),
        })?;
    Some(format!(
        "the Pods now use the ServiceAccount {account}: if {image} needs the imagePullSecrets \
         of the ServiceAccount default, add them to {account}"
    ))
}

/// Warns about discovery that may depend on a permission which the new ServiceAccount lacks.
fn lost_permissions_warning(servers: &Servers, account: &str) -> Option<String> {
    if !loses_default_token(servers) {
        return None;
    }
    if let Some(namespace) = foreign_discovery_namespace(servers) {
        return Some(format!(
            "discovery lists the Pods in the namespace {namespace}, and the servers now use \
             the ServiceAccount {account}: unless they run in that namespace, make sure that \
             {account} may `list` Pods there"
        ));
    }
    // A missing ConfigMap has its own warning.
    (has_unknown_discovery(servers) && unseen_config_maps(servers).is_empty()).then(|| {
        format!(
            "the servers now use the ServiceAccount {account}, and their retry_join is not in \
             this manifest: if it has provider=k8s, allow {account} to `list` Pods"
        )
    })
}

/// Returns a namespace that `provider=k8s` names and that is not known to be the servers' own.
fn foreign_discovery_namespace(servers: &Servers) -> Option<String> {
    discovery_texts(servers)
        .iter()
        .flat_map(|text| text.lines())
        .filter(|line| line.contains("provider=k8s"))
        .filter_map(|line| {
            // A variable such as `$NAMESPACE` yields an empty name, which is skipped below,
            // since such a variable usually holds the Pod's own namespace.
            let (_, value) = line.split_once(" namespace=")?;
            value
                .trim_start_matches(['\\', '"', '\''])
                .split(|character: char| !character.is_ascii_alphanumeric() && character != '-')
                .next()
        })
        .find(|name| !name.is_empty() && servers.set["metadata"]["namespace"] != *name)
        .map(str::to_owned)
}

pub(super) fn steps(servers: &Servers, has_services: bool) -> Vec<Step> {
    let set = name(servers.set);
    let mut steps = Vec::from_iter(recreation_step(servers));
    let is_address_new =
        servers.existing_per_pod_service().is_none() && fixed_address(&servers.agent).is_none();
    if has_services && is_address_new {
        let text = format!(
            "Agents outside Kubernetes and other datacenters cannot reach the ClusterIPs that the \
             servers of {set} will advertise. If you have any, discard this output, and inject the \
             original manifest with `--pod-services=false`"
        );
        steps.push((StepOrder::Danger, text.into()));
    }
    // A client-side apply merges a Service's ports by number, regardless of their protocol.
    if has_services && has_new_udp_port(&possible_configs(&servers.agent)) {
        let text = format!(
            "If the per-Pod Services of {set} exist with other gossip ports, apply with \
             `--server-side --force-conflicts`, or they get only the UDP half of the new port"
        );
        steps.push((StepOrder::Apply, text.into()));
    }
    if servers.set["spec"]["updateStrategy"]["type"] == "OnDelete" {
        let text = format!(
            "The updateStrategy of {set} is OnDelete: after `kubectl apply`, delete the Pods \
             yourself, one at a time"
        );
        steps.push((StepOrder::AfterApply, text.into()));
    }
    let partition = &servers.set["spec"]["updateStrategy"]["rollingUpdate"]["partition"];
    if let Some(partition @ 1..) = partition.as_u64() {
        let text = format!(
            "The updateStrategy of {set} has the partition {partition}, so `kubectl apply` leaves \
             the Pods below it unchanged: afterwards, lower the partition to 0"
        );
        steps.push((StepOrder::AfterApply, text.into()));
    }
    steps
}

/// Advises recreating the StatefulSet if the output cannot be applied in place.
fn recreation_step(servers: &Servers) -> Option<Step> {
    let metadata = &servers.set["metadata"];
    let condition = if !starts_in_parallel(&servers.objects.spec) {
        "If the StatefulSet exists, first set `podManagementPolicy: Parallel` in a separate \
         change that you never revert. That field is immutable, so before you apply that change"
    } else if !metadata["uid"].is_null() {
        // `kubectl apply` does not remove the fields that another tool has set.
        "If another tool, such as Helm, created this exported StatefulSet"
    } else {
        return None;
    };
    let set = name(servers.set);
    let text = format!("{condition}, delete the StatefulSet {set} without its Pods:");
    let delete = format!(
        "kubectl delete statefulset {} --cascade=orphan{}",
        quoted(set),
        namespace_flag(servers)
    );
    Some((StepOrder::Blocking, advice![text, Advice::command(delete)]))
}

/// Returns kubectl's `-n` flag with a leading space, if the manifest names a namespace.
pub(super) fn namespace_flag(servers: &Servers) -> String {
    servers.set["metadata"]["namespace"]
        .as_str()
        .map_or_default(|name| format!(" -n {}", quoted(name)))
}

/// Whether an image comes from a registry other than the well-known public ones.
fn may_be_private(image: &str) -> bool {
    image
        .split_once('/')
        .is_some_and(|(host, _)| host.contains(['.', ':']) && !PUBLIC_REGISTRIES.contains(&host))
}
