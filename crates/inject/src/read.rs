//! The first stage: finds the Consul servers in a StatefulSet, and reads facts about them. The
//! [check](crate::check) reads the output in the same way.

pub mod address;
pub mod config;
pub mod joins;
pub mod leader_script;
pub mod placement;
pub mod rbac;
pub mod role;

use crate::typed::{ConfigMaps, TypedObjects, typed};
use crate::values::{items, may_share_namespace, name, refers_to_config_map, remove};
use convene_kubernetes::pod::REACHABLE;
use convene_pod::budget::selects_pod;
use convene_pod::discovery::{pod_labels, selects};
use convene_pod::signals::ignores_sigterm;
use convene_pod::volumes::{claim_template_names, mounts};
use convene_pod::{Agent, running_containers};
use convene_report::{Failure, Reason};
use k8s_openapi::api::core::v1::ConfigMap;
use placement::Placement;
use role::{AgentRole, agent_role};
use serde_json::{Value, json};

/// The annotation that records `--pod-services=false`.
pub const POD_SERVICES: &str = "convene.dev/pod-services";
/// The annotation that records `--init-container`. Without it, the user maintains that container.
pub const INIT_CONTAINER: &str = "convene.dev/init-container";
/// The annotation that records all flags in effect, for the upgrade script of HashiCorp's chart.
pub const INJECT_FLAGS: &str = "convene.dev/inject-flags";
/// Kubernetes' default `terminationGracePeriodSeconds`.
const DEFAULT_GRACE_PERIOD_S: u64 = 30;

/// A StatefulSet of Consul servers in a manifest.
pub struct Servers<'a> {
    pub set: &'a Value,
    /// Every object in the manifest.
    pub manifest: &'a [Value],
    /// The index of the agent's container.
    pub container_index: usize,
    pub objects: &'a TypedObjects,
    pub agent: Agent<'a>,
    pub placement: Placement,
}

/// Whether a workload runs Consul servers, or is too unclear to rule that out.
pub fn may_run_servers(workload: &Value, manifest: &[Value], config_maps: &ConfigMaps) -> bool {
    let objects = TypedObjects::read(workload, config_maps);
    !matches!(Servers::find(workload, manifest, &objects), Ok(None))
}

impl<'a> Servers<'a> {
    /// Returns `None` if the StatefulSet runs no Consul servers.
    pub fn find(
        set: &'a Value,
        manifest: &'a [Value],
        objects: &'a TypedObjects,
    ) -> Result<Option<Self>, Failure> {
        let pod = &set["spec"]["template"]["spec"];
        let mut servers: Vec<Self> = items(&pod["containers"])
            .enumerate()
            .filter_map(|(container_index, container)| {
                let agent = objects.agent(container_index)?;
                let placement = Placement::find(container, &agent)?;
                Some(Self {
                    set,
                    manifest,
                    container_index,
                    objects,
                    agent,
                    placement,
                })
            })
            .collect();
        for server in &servers {
            if let Placement::Unterminated { line } = server.placement {
                return Err(server.rejection(
                    Reason::CommandUnclear,
                    &format!(
                        "cannot tell whether the container {} runs a Consul server, because a \
                         quote or a substitution on line {line} of its script has no end, or is \
                         nested too deeply: correct or simplify that command",
                        server.container()["name"]
                    ),
                ));
            }
        }
        // Next to a container that runs a server, one whose role is less clear is a sidecar.
        let clearest_role = servers.iter().map(agent_role).min();
        servers.retain(|server| Some(agent_role(server)) == clearest_role);
        if clearest_role == Some(AgentRole::Client) {
            return Ok(None);
        }
        let Some(server) = servers.pop() else {
            return Ok(None);
        };
        if clearest_role == Some(AgentRole::Unclear) {
            return Err(server.rejection(
                Reason::CommandUnclear,
                &format!(
                    "the container {} may run a Consul server, but this manifest does not show \
                     all of its configuration: add the flag -server or -server=false to its command",
                    server.container()["name"]
                ),
            ));
        }
        if !servers.is_empty() {
            return Err(server.rejection(
                Reason::CommandUnclear,
                "two containers run a Consul server: give each its own StatefulSet",
            ));
        }
        Ok(Some(server))
    }

    /// Builds the error with which `inject` rejects this StatefulSet.
    pub fn rejection(&self, reason: Reason, problem: &str) -> Failure {
        Failure::new(reason, format!("statefulset/{}: {problem}", name(self.set)))
    }

    pub fn container(&self) -> &'a Value {
        &self.set["spec"]["template"]["spec"]["containers"][self.container_index]
    }

    /// Returns the spec of the StatefulSet's Pod template.
    pub fn pod(&self) -> &Value {
        &self.set["spec"]["template"]["spec"]
    }

    /// Whether a label selector matches the servers. A missing selector matches nothing.
    pub fn is_selected_by(&self, selector: &Value) -> bool {
        selector.is_object() && selects(&typed(selector), &pod_labels(&self.objects.spec))
    }

    /// Returns the Pod selector. Before `apps/v1`, it defaulted to the labels of the template.
    pub fn selector(&self) -> Value {
        let spec = &self.set["spec"];
        if !spec["selector"].is_null() {
            return spec["selector"].clone();
        }
        let mut labels = spec["template"]["metadata"]["labels"].clone();
        // convene flips this label during a shutdown, so it must not be part of the selector.
        remove(&mut labels, REACHABLE);
        json!({ "matchLabels": labels })
    }

    pub fn is_hashicorps_chart(&self) -> bool {
        convene_pod::is_hashicorps_chart(&typed(&self.set["metadata"]))
    }

    /// Returns `link` to a step of the usual guide, or else the guide for HashiCorp's chart, whose
    /// commands have other Pod names.
    pub fn guide(&self, link: &'static str) -> &'static str {
        if self.is_hashicorps_chart() {
            "docs/hashicorp-chart.md#add-convene-with-a-post-renderer"
        } else {
            link
        }
    }

    pub fn uses_host_network(&self) -> bool {
        self.pod()["hostNetwork"] == true
    }

    /// Returns the objects of this kind in the StatefulSet's namespace. An object without a
    /// namespace may be applied to any.
    pub fn siblings(&self, kind: &str) -> impl Iterator<Item = &'a Value> {
        self.manifest
            .iter()
            .filter(move |object| object["kind"] == kind && may_share_namespace(object, self.set))
    }

    pub fn sibling(&self, kind: &str, object_name: &str) -> Option<&'a Value> {
        self.siblings(kind)
            .find(|object| name(object) == object_name)
    }

    pub fn replicas(&self) -> usize {
        let replicas = self.set["spec"]["replicas"].as_u64().unwrap_or(1);
        usize::try_from(replicas).unwrap_or(usize::MAX)
    }

    /// Whether there is certainly only one server. `replicas` may also be a placeholder.
    pub fn is_single_server(&self) -> bool {
        let replicas = &self.set["spec"]["replicas"];
        replicas.is_null() || replicas == 1
    }

    /// Returns the endless sequence of the StatefulSet's Pod names, regardless of `replicas`.
    pub fn pod_names(&self) -> impl Iterator<Item = String> {
        let first_ordinal = self.set["spec"]["ordinals"]["start"].as_u64().unwrap_or(0);
        (first_ordinal..=u64::MAX).map(|ordinal| format!("{}-{ordinal}", name(self.set)))
    }

    /// Returns a per-Pod Service if the manifest already has one.
    pub fn existing_per_pod_service(&self) -> Option<&Value> {
        self.pod_names()
            .take(self.replicas().max(1))
            .find_map(|pod| self.sibling("Service", &pod))
    }

    /// Returns the PodDisruptionBudget that the manifest has for the servers.
    pub fn own_budget(&self) -> Option<&Value> {
        self.siblings("PodDisruptionBudget")
            .find(|budget| self.has_pod_matching(&budget["spec"]["selector"]))
    }

    /// Whether a label selector matches at least one server, perhaps by the name of its Pod.
    pub fn has_pod_matching(&self, selector: &Value) -> bool {
        let mut pods = self.pod_names().take(self.replicas().max(1));
        selector.is_object()
            && pods.any(|pod| selects_pod(&typed(selector), &self.objects.spec, &pod))
    }

    /// Whether a Service selects at least one server.
    pub fn is_behind(&self, service: &Value) -> bool {
        let labels = &service["spec"]["selector"];
        labels.as_object().is_some_and(|labels| !labels.is_empty())
            && self.has_pod_matching(&json!({ "matchLabels": labels }))
    }

    /// Returns the ConfigMaps in the manifest that the Pod refers to.
    pub fn config_maps(&self) -> impl Iterator<Item = &ConfigMap> {
        self.objects.config_maps.iter().filter(|map| {
            refers_to_config_map(self.pod(), map.metadata.name.as_deref().unwrap_or_default())
        })
    }

    /// Returns the names of the `volumeClaimTemplates` that the agent's container mounts.
    pub fn claim_templates(&self) -> Vec<String> {
        let mut names = claim_template_names(&self.objects.spec);
        names.retain(|name| {
            mounts(self.agent.container)
                .iter()
                .any(|it| it.name == *name)
        });
        names
    }

    pub fn declines_services(&self) -> bool {
        self.set["metadata"]["annotations"][POD_SERVICES] == "false"
    }

    pub fn generates_init_container(&self) -> bool {
        self.set["metadata"]["annotations"][INIT_CONTAINER] == "true"
    }

    /// Returns `terminationGracePeriodSeconds`.
    pub fn grace_period_s(&self) -> u64 {
        self.pod()["terminationGracePeriodSeconds"]
            .as_u64()
            .unwrap_or(DEFAULT_GRACE_PERIOD_S)
    }

    /// Returns the name of a sidecar that keeps running until SIGKILL.
    pub fn sidecar_ignoring_sigterm(&self) -> Option<&str> {
        // With a shared PID namespace, the pause container is PID 1, so SIGTERM terminates a
        // sidecar even if it has no handler.
        if self.agent.pod.share_process_namespace == Some(true) {
            return None;
        }
        let mut sidecars =
            running_containers(self.agent.pod).filter(|it| *it != self.agent.container);
        Some(&sidecars.find(|sidecar| ignores_sigterm(sidecar))?.name)
    }
}
