//! Recognizes a StatefulSet of Consul servers, and applies convene's changes to it.

mod agent_config;
mod binary;
mod choices;
mod companions;
mod dns;
mod hazards;
mod init_container;
mod lifecycle;
mod liveness;
mod network_policy;
mod notes;
mod permissions;
mod special_cases;
mod unseen;
mod volumes;
mod wiring;
mod zones;

use super::objects::shared_name;
use super::placement::{PROBE_PORT_VAR, Placement};
use super::typed::{TypedObjects, typed};
use super::values::{
    add_if_missing, command_line, items, items_mut, name, object_at, remove, upsert,
};
use super::version;
use agent_config::AgentRole;
use binary::BINARY_VOLUME;
use convene_kubernetes::pod::REACHABLE;
use convene_pod::discovery::{pod_labels, selects};
use convene_pod::{Agent, Form};
use convene_report::{Failure, Reason};
use serde_json::{Value, json};
use zones::spread_across_zones;

/// The minimum grace period. A restart takes seconds, but may first have to wait for the restart
/// lock, the Lease that lets only one server restart at a time.
const GRACE_PERIOD_S: u64 = 120;
/// The environment variable with the grace period, which convene falls back on if the Kubernetes
/// API is unavailable.
const GRACE_PERIOD_VAR: &str = "CONVENE_GRACE_PERIOD";
/// Without this annotation, convene's `emptyDir` volume would stop the cluster autoscaler from
/// removing the node.
const SAFE_TO_EVICT: &str = "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes";

/// A StatefulSet of Consul servers in the input manifest. Its methods never modify the input.
pub struct ServerSet<'a> {
    set: &'a Value,
    /// Every object in the input manifest.
    input: &'a [Value],
    /// The index of the agent's container.
    container_index: usize,
    objects: &'a TypedObjects,
    agent: Agent<'a>,
    placement: Placement,
}

impl<'a> ServerSet<'a> {
    /// Returns `None` if the StatefulSet runs no Consul servers.
    pub fn find(
        set: &'a Value,
        input: &'a [Value],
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
                    input,
                    container_index,
                    objects,
                    agent,
                    placement,
                })
            })
            .collect();
        // Next to a container that runs a server, one whose role is less clear is a sidecar.
        let clearest_role = servers.iter().map(Self::agent_role).min();
        servers.retain(|server| Some(server.agent_role()) == clearest_role);
        let Some(server) = servers
            .pop()
            .filter(|_| clearest_role != Some(AgentRole::Client))
        else {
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
        server.validate().map(|()| Some(server))
    }

    /// Rejects servers that convene cannot run safely.
    fn validate(&self) -> Result<(), Failure> {
        if name(self.set).is_empty() {
            return Err(Failure::new(
                Reason::InvalidConfiguration,
                "the StatefulSet has no metadata.name",
            ));
        }
        let container = self.container();
        let (name, image) = (
            &container["name"],
            container["image"].as_str().unwrap_or_default(),
        );
        if self.agent.is_dev() {
            return Err(self.rejection(
                Reason::ConsulWithoutData,
                &format!(
                    "the container {name} runs `consul agent -dev`, which persists no data: use \
                     -server and -data-dir instead"
                ),
            ));
        }
        if let Some(next_version) = version::next_upgrade(image) {
            return Err(self.rejection(
                Reason::ConsulTooOld,
                &format!(
                    "convene needs Consul 1.15.5, or 1.16.1 or newer, but the image is {image}: \
                     first upgrade to {next_version}"
                ),
            ));
        }
        let command = match self.agent.form {
            Form::Plain | Form::Run => "exec /convene/convene run -- consul agent …",
            Form::Exec => "exec /convene/convene run --exec -- consul agent …",
            Form::Init => "exec consul agent …",
        };
        let problem = match &self.placement {
            Placement::NoSigterm { line } => format!(
                "the agent in the container {name} would not receive SIGTERM, because line {line} \
                 of the script runs it in a pipeline, in a subshell, in the background or before \
                 other commands: end the script with `{command}`"
            ),
            Placement::Unclear(script) if !self.agent.form.exits_before_agent() => format!(
                "cannot put convene into the container {name} automatically. In {script}, write \
                 `{command}` as the last command. Set the container's environment variable \
                 {PROBE_PORT_VAR} to \"8510\". Then run `convene inject` again"
            ),
            Placement::Unclear(script) => format!(
                "cannot tell whether the agent in the container {name} receives SIGTERM: end \
                 {script} with `{command}`"
            ),
            _ => return Ok(()),
        };
        Err(self.rejection(Reason::CommandUnclear, &problem))
    }

    /// Builds the error with which `inject` rejects this StatefulSet.
    fn rejection(&self, reason: Reason, problem: &str) -> Failure {
        Failure::new(reason, format!("statefulset/{}: {problem}", name(self.set)))
    }

    fn container(&self) -> &'a Value {
        &self.set["spec"]["template"]["spec"]["containers"][self.container_index]
    }

    /// Whether a label selector matches the servers. A missing selector matches nothing.
    fn is_selected_by(&self, selector: &Value) -> bool {
        selector.is_object() && selects(&typed(selector), &pod_labels(&self.objects.spec))
    }

    /// Returns the Pod selector. Before `apps/v1`, it defaulted to the labels of the template.
    fn selector(&self) -> Value {
        let spec = &self.set["spec"];
        if !spec["selector"].is_null() {
            return spec["selector"].clone();
        }
        let mut labels = spec["template"]["metadata"]["labels"].clone();
        // convene flips this label during a shutdown, so it must not be part of the selector.
        remove(&mut labels, REACHABLE);
        json!({ "matchLabels": labels })
    }

    fn uses_host_network(&self) -> bool {
        self.set["spec"]["template"]["spec"]["hostNetwork"] == true
    }

    /// Returns a copy of the StatefulSet with convene added.
    pub fn with_convene(&self, image: &str) -> Value {
        let mut set = self.set.clone();
        // Kubernetes 1.16 removed the beta API versions, in which the selector was optional.
        set["apiVersion"] = json!("apps/v1");
        let spec = object_at(&mut set, &["spec"]);
        if spec["selector"].is_null() {
            spec["selector"] = self.selector();
        }
        spec["podManagementPolicy"] = json!("Parallel");
        let strategy = &spec["updateStrategy"];
        if strategy["type"] == "RollingUpdate" && strategy["rollingUpdate"].is_null() {
            // Without `rollingUpdate`, `kubectl rollout status` does not wait for the rollout.
            spec["updateStrategy"]["rollingUpdate"] = json!({"partition": 0});
        }
        object_at(spec, &["template", "metadata", "labels"])[REACHABLE] = json!("true");
        let pod = object_at(spec, &["template", "spec"]);
        self.patch_pod(pod, image);
        if items(&pod["volumes"]).any(|volume| volume["name"] == BINARY_VOLUME) {
            let annotation =
                &mut object_at(spec, &["template", "metadata", "annotations"])[SAFE_TO_EVICT];
            let volumes: Vec<&str> = annotation
                .as_str()
                .into_iter()
                .flat_map(|list| list.split(','))
                .collect();
            if !volumes.contains(&BINARY_VOLUME) {
                *annotation = json!([&volumes[..], &[BINARY_VOLUME]].concat().join(","));
            }
        }
        set
    }

    fn patch_pod(&self, pod: &mut Value, image: &str) {
        pod["serviceAccountName"] = json!(self.account());
        // Kubernetes copies the name into this deprecated alias, and restores it from there. So a
        // revert removes the generated account from the Pods only if the manifest had both fields.
        if self.account() == shared_name(name(self.set)) || !pod["serviceAccount"].is_null() {
            pod["serviceAccount"] = json!(self.account());
        }
        pod["automountServiceAccountToken"] = json!(true);
        pod["terminationGracePeriodSeconds"] = json!(self.grace_period());
        spread_across_zones(pod, &self.selector());
        self.install_binary(pod, image);
        let container = &mut pod["containers"][self.container_index];
        self.placement.apply(container);
        self.configure_lifecycle(container);
        upsert(
            container,
            "env",
            json!({"name": GRACE_PERIOD_VAR, "value": format!("{}s", self.grace_period())}),
        );
        // With `hostNetwork`, the hostname is the node's and no longer identifies the Pod, so pass
        // the Pod's name explicitly.
        if self.uses_host_network() {
            let pod_name = json!({
                "name": "POD_NAME",
                "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}},
            });
            add_if_missing(container, "env", pod_name.clone());
            for init in
                items_mut(pod, "initContainers").filter(|init| command_line(init).runs_init())
            {
                add_if_missing(init, "env", pod_name.clone());
            }
        }
    }
}
