//! The notes, warnings and next steps that `inject` prints. A warning appears only if something in
//! the input calls for it.

use super::agent_config::port_settings;
use super::{AgentRole, GRACE_PERIOD_S, ServerSet};
use crate::changes::Changes;
use crate::ports::has_new_udp_port;
use crate::typed::TypedObjects;
use crate::values::{is_superset, name};
use convene_report::quoted;
use serde_json::Value;

/// The LAN gossip port, which an agent connects to in order to join.
const GOSSIP_PORT: u16 = 8301;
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

impl ServerSet<'_> {
    /// Returns the notes, warnings and next steps, one per line.
    pub fn notes(&self, changes: &Changes, output: &TypedObjects) -> Vec<String> {
        let warnings = [
            self.missing_separator_warning(),
            self.deadlock_warning(output),
            self.frozen_image_warning(),
            self.init_user_warning(),
            self.new_volume_warning(),
            self.unseen_config_warning(),
            self.assumed_server_warning(),
            self.marker_collision_warning(),
            self.sigint_warning(),
            self.lost_pull_secrets_warning(changes),
            self.blocked_api_warning(),
            self.unverified_pre_stop_warning(),
            self.uncovered_replicas_warning(),
            self.other_datacenters_warning(),
            self.external_agents_warning(),
            self.explicit_node_id_warning(),
        ];
        let notes = [
            self.list_permission_note(),
            self.namesake_note(),
            self.dropped_intentions_note(),
            Some(self.coverage_note()),
        ];
        labeled("note", notes.into_iter().flatten())
            .chain(labeled("warning", warnings.into_iter().flatten()))
            .chain(labeled("warning", self.coordination_warnings()))
            .chain(labeled("warning", self.doctor_warnings(output)))
            .chain(labeled("next", self.next_steps(changes)))
            .collect()
    }

    /// Returns the warnings that matter only if a server has peers.
    fn coordination_warnings(&self) -> Vec<String> {
        if self.is_single_server() {
            return Vec::new();
        }
        [
            self.selector_warning(),
            self.advertise_flag_warning(),
            self.lock_collision_warning(),
            self.missing_token_warning(),
            self.lost_permissions_warning(),
            self.blocked_probe_port_warning(),
            self.stale_grace_period_flag_warning(),
            self.slow_sidecars_warning(),
        ]
        .into_iter()
        .flatten()
        .collect()
    }

    fn list_permission_note(&self) -> Option<String> {
        self.grants_pod_list().then(|| {
            "the Role may `list` all Pods in the namespace, because discovery uses a label selector"
                .to_owned()
        })
    }

    fn namesake_note(&self) -> Option<String> {
        Some(format!(
            "the Role may `get` all StatefulSets in the namespace, because kustomize would rewrite \
             the StatefulSet's name in that rule if it generates the {} {}",
            self.generated_namesake()?,
            name(self.set)
        ))
    }

    /// States the maximum number of replicas that the Role and the Services cover, and how to scale
    /// further.
    fn coverage_note(&self) -> String {
        let (replicas, custom_role) = self.covered_replicas();
        let objects = if self.needs_services() {
            "the Role and the per-Pod Services cover"
        } else {
            "the Role covers"
        };
        let extra_step = custom_role
            .map(|role| format!("add the new Pods and PVCs to the Role {}, ", name(role)))
            .unwrap_or_default();
        format!(
            "{objects} up to {replicas} replicas. For more, {extra_step}raise `replicas` in the \
             manifest and run `convene inject` again"
        )
    }

    fn uncovered_replicas_warning(&self) -> Option<String> {
        let (covered_count, custom_role) = self.covered_replicas();
        let role = custom_role.filter(|_| covered_count < self.replicas())?;
        Some(format!(
            "the Role {} names only {covered_count} of the {} servers: add the other Pods and \
             their PVCs to its resourceNames",
            name(role),
            self.replicas()
        ))
    }

    /// Warns about a preStop hook that runs a script file, whose contents `inject` cannot check.
    fn unverified_pre_stop_warning(&self) -> Option<String> {
        let script = self.pre_stop_script()?;
        Some(format!(
            "the preStop hook runs {script}: make sure that it calls `{} leave`, and not `consul \
             leave`",
            self.binary_path()
        ))
    }

    /// Warns about a `--grace-period` that differs from `terminationGracePeriodSeconds`. The flag
    /// overrides `CONVENE_GRACE_PERIOD`, which `inject` sets to the correct value.
    fn stale_grace_period_flag_warning(&self) -> Option<String> {
        let command = if self.agent.form.exits_before_agent() {
            &self.agent.pre_stop()
        } else {
            &self.agent.command
        };
        let value = command.option("grace-period").pop()?;
        let seconds = humantime::parse_duration(value)
            .map(|duration| duration.as_secs())
            .or_else(|_| value.parse())
            .ok()?;
        (seconds != self.grace_period()).then(|| {
            format!(
                "--grace-period={value} differs from terminationGracePeriodSeconds, which is {}: \
                 remove the flag",
                self.grace_period()
            )
        })
    }

    fn assumed_server_warning(&self) -> Option<String> {
        (self.agent_role() == AgentRole::AssumedServer).then(|| {
            "assuming that these are servers, since this manifest does not show all of their \
             configuration: if they are clients, add the flag -server=false to Consul's command"
                .to_owned()
        })
    }

    fn explicit_node_id_warning(&self) -> Option<String> {
        let node_id = self.agent.flag("node-id")?;
        (node_id.contains('$') || !self.is_single_server()).then(|| {
            "-node-id must be unique per server and stable across restarts. If it is not, remove \
             the flag after this rollout: convene persists the node ID on the volume"
                .to_owned()
        })
    }

    /// Warns that the image may no longer be pullable: Pods without `imagePullSecrets` inherit
    /// those of their ServiceAccount, which has just changed.
    fn lost_pull_secrets_warning(&self, changes: &Changes) -> Option<String> {
        if !changes.includes_field("serviceAccountName")
            || !self.pod()["imagePullSecrets"].is_null()
        {
            return None;
        }
        let default_account = self.sibling("ServiceAccount", "default");
        let image = self
            .containers()
            .filter_map(|container| container["image"].as_str())
            .find(|image| match default_account {
                Some(account) => !account["imagePullSecrets"].is_null(),
                None => may_be_private(image),
            })?;
        let account = self.account();
        Some(format!(
            "the Pods now use the ServiceAccount {account}: if {image} needs the imagePullSecrets \
             of the ServiceAccount default, add them to {account}"
        ))
    }

    /// Warns about WAN federation, because other datacenters cannot reach a ClusterIP.
    fn other_datacenters_warning(&self) -> Option<String> {
        if !self.may_advertise_lan_address_to_wan()
            || self.uses_host_network()
            || self.declines_services()
        {
            return None;
        }
        let Some(service) = self.existing_per_pod_service() else {
            return Some(
                "the servers may join other datacenters (retry_join_wan), which cannot reach a \
                 ClusterIP. So no per-Pod Services were added, and each server leaves the cluster \
                 when it restarts: to get the Services, set advertise_addr_wan, or remove every \
                 mention of retry_join_wan"
                    .to_owned(),
            );
        };
        (service["spec"]["type"] != "LoadBalancer").then(|| {
            format!(
                "with retry_join_wan, the server advertises the ClusterIP of the Service {} to \
                 other datacenters, which cannot reach it: set advertise_addr_wan",
                name(service)
            )
        })
    }

    /// Warns if there may be agents outside Kubernetes, which cannot reach the ClusterIPs that the
    /// servers will advertise.
    fn external_agents_warning(&self) -> Option<String> {
        if !self.needs_services() || self.existing_per_pod_service().is_some() {
            return None;
        }
        let labels = &self.set["spec"]["template"]["metadata"]["labels"];
        let exposing_service = self.input.iter().find(|object| {
            exposes_gossip(object) && is_superset(labels, &object["spec"]["selector"])
        });
        let reason = match exposing_service {
            Some(service) => format!("the Service {} exposes port {GOSSIP_PORT}", name(service)),
            None if self.uses_cloud_auto_join() => "retry_join uses cloud auto-join".to_owned(),
            None => return None,
        };
        Some(format!(
            "{reason}, but agents outside of Kubernetes cannot reach the servers' new ClusterIPs: \
             if you have such agents, pass --pod-services=false"
        ))
    }

    /// Warns about a sidecar that keeps `inject` from raising the grace period.
    fn slow_sidecars_warning(&self) -> Option<String> {
        let container = self.sidecar_ignoring_sigterm()?;
        let original_s = self.original_grace_period();
        (original_s < GRACE_PERIOD_S).then(|| {
            format!(
                "the container {container} ignores SIGTERM, so terminationGracePeriodSeconds \
                 stays at {original_s}, which may be too short to wait for another server's \
                 restart: make the container exit on SIGTERM, and run `convene inject` again"
            )
        })
    }

    /// Advises recreating the StatefulSet if the output cannot be applied in place.
    fn recreation_step(&self, changes: &Changes) -> Option<String> {
        let metadata = &self.set["metadata"];
        let advice = if changes.includes_field("podManagementPolicy") {
            "if the StatefulSet exists, first set podManagementPolicy: Parallel in a separate \
             change that you never revert. That field is immutable, so before you apply that change"
        } else if !metadata["uid"].is_null() {
            // `kubectl apply` does not remove the fields that another tool has set.
            "if another tool, such as Helm, created this exported StatefulSet"
        } else {
            return None;
        };
        let namespace = metadata["namespace"]
            .as_str()
            .map(|name| format!(" -n {}", quoted(name)))
            .unwrap_or_default();
        Some(format!(
            "{advice}, delete the StatefulSet without its Pods: kubectl delete statefulset {} \
             --cascade=orphan{namespace}",
            quoted(name(self.set))
        ))
    }

    fn next_steps(&self, changes: &Changes) -> Vec<String> {
        let mut steps = Vec::from_iter(self.recreation_step(changes));
        // A client-side apply merges a Service's ports by number, regardless of their protocol.
        if self.needs_services() && has_new_udp_port(&port_settings(&self.agent)) {
            steps.push(
                "if the per-Pod Services exist with other gossip ports, apply with --server-side \
                 --force-conflicts, or they get only the UDP half of the new port"
                    .to_owned(),
            );
        }
        if self.set["spec"]["updateStrategy"]["type"] == "OnDelete" {
            steps.push(
                "the updateStrategy is OnDelete: after `kubectl apply`, delete the Pods yourself, \
                 one at a time"
                    .to_owned(),
            );
        }
        steps
    }
}

fn labeled(label: &str, lines: impl IntoIterator<Item = String>) -> impl Iterator<Item = String> {
    lines
        .into_iter()
        .map(move |line| format!("{label}: {line}"))
}

/// Whether an image comes from a registry other than the well-known public ones.
fn may_be_private(image: &str) -> bool {
    image
        .split_once('/')
        .is_some_and(|(host, _)| host.contains(['.', ':']) && !PUBLIC_REGISTRIES.contains(&host))
}

/// Whether `object` is a Service that exposes the gossip port outside the Kubernetes cluster.
fn exposes_gossip(object: &Value) -> bool {
    let spec = &object["spec"];
    let mut ports = spec["ports"].as_array().into_iter().flatten();
    object["kind"] == "Service"
        && (spec["type"] == "LoadBalancer" || spec["type"] == "NodePort")
        && ports.any(|port| port["port"] == GOSSIP_PORT || port["targetPort"] == GOSSIP_PORT)
}
