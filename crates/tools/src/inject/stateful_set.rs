//! A StatefulSet of Consul servers, and what convene needs there.

mod keep;
mod liveness;
mod notes;
mod role;
mod volumes;
mod zones;

use super::objects::{Names, shared_name};
use super::start::{PROBE_PORT, Placement};
use super::values::{add, contains, is_same, items_mut, name, put, remove, strings, within};
use super::version;
use convene_kubernetes::pod::REACHABLE;
use convene_kubernetes::stateful_set::marker_name;
use convene_report::{Failure, Reason};
use role::AgentRole;
use serde_json::{Map, Value, json};
use zones::spread_over_zones;

/// The port of convene's probes, as in `deploy/server`, and its name. `convene doctor` and
/// Prometheus look for this name.
const PORT: u16 = 8510;
const PORT_NAME: &str = "convene";
/// The volume with convene, and the init container that copies convene there.
const VOLUME: &str = "convene";
/// A restart takes only seconds, but a server may first have to wait for another one.
const GRACE_PERIOD_S: u64 = 120;
/// The variable that tells convene the grace period, for when the Kubernetes API does not answer.
const GRACE_PERIOD: &str = "CONVENE_GRACE_PERIOD";
/// Without this annotation, the cluster autoscaler would never remove the node, because of the
/// volume.
const SAFE_TO_EVICT: &str = "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes";
/// How many servers get Services and rights, even if the StatefulSet has fewer.
const SERVERS: u64 = 5;

pub struct Servers<'a> {
    set: &'a Value,
    /// All objects of the manifest.
    all: &'a [Value],
    /// The number of the container that runs Consul.
    container: usize,
    start: Placement,
}

impl<'a> Servers<'a> {
    /// Returns `None` if the StatefulSet runs no Consul servers.
    pub fn find(set: &'a Value, all: &'a [Value]) -> Result<Option<Self>, Failure> {
        let containers = set["spec"]["template"]["spec"]["containers"].as_array();
        let mut servers = Vec::new();
        for (container, value) in containers.into_iter().flatten().enumerate() {
            let Some(start) = Placement::find(value) else {
                continue;
            };
            let agent = Self {
                set,
                all,
                container,
                start,
            };
            match agent.role() {
                AgentRole::Server | AgentRole::AssumedServer => servers.push(agent),
                AgentRole::Client => {}
                AgentRole::Unclear => {
                    return Err(agent.refuse(
                        Reason::CommandUnclear,
                        &format!(
                            "cannot tell whether the container {} runs a Consul server, since its \
                             configuration is not in this manifest: add the flag -server or \
                             -server=false to its command",
                            value["name"]
                        ),
                    ));
                }
            }
        }
        let Some(found) = servers.pop() else {
            return Ok(None);
        };
        if !servers.is_empty() {
            return Err(found.refuse(
                Reason::CommandUnclear,
                "two containers run a Consul server: use a StatefulSet for each",
            ));
        }
        found.check().map(|()| Some(found))
    }

    /// Fails if convene cannot run these servers.
    fn check(&self) -> Result<(), Failure> {
        let container = self.container();
        let (name, image) = (
            &container["name"],
            container["image"].as_str().unwrap_or_default(),
        );
        if self.start == Placement::NoArguments || self.flags().any(|flag| flag == "dev") {
            return Err(self.refuse(
                Reason::ConsulWithoutData,
                &format!(
                    "the container {name} runs `consul agent -dev`, which keeps no data: use \
                     -server and -data-dir instead"
                ),
            ));
        }
        if let Some(next) = version::next_upgrade(image) {
            return Err(self.refuse(
                Reason::ConsulTooOld,
                &format!(
                    "convene needs Consul 1.15.5, or 1.16.1 or newer, but the image is {image}: \
                     first upgrade to {next}"
                ),
            ));
        }
        match &self.start {
            Placement::Unclear(place) => Err(self.refuse(
                Reason::CommandUnclear,
                &format!(
                    "cannot put convene into the container {name} automatically. In {place}, \
                     write `exec /convene/convene run -- consul agent …` as the last command. Set \
                     the variable {PROBE_PORT} of the container to \"{PORT}\". Then run `convene \
                     inject` again"
                ),
            )),
            _ => Ok(()),
        }
    }

    fn refuse(&self, reason: Reason, what: &str) -> Failure {
        Failure::new(reason, format!("statefulset/{}: {what}", name(self.set)))
    }

    fn container(&self) -> &'a Value {
        &self.set["spec"]["template"]["spec"]["containers"][self.container]
    }

    /// The agent's flags without their hyphens, as far as the manifest has them.
    fn flags(&self) -> impl Iterator<Item = &'a str> {
        let container = self.container();
        let words = ["command", "args"]
            .into_iter()
            .flat_map(|field| strings(&container[field]));
        let flags = words
            .flat_map(str::split_whitespace)
            .filter(|word| word.starts_with('-'));
        // In a script, the next character may be an operator or a quote.
        flags.map(|flag| flag.trim_matches(['-', ';', '&', ')', '"', '\'']))
    }

    /// The ServiceAccount of the Pods. Those that have none get one of their own, since other Pods
    /// use `default` too, and would get the same rights.
    fn account(&self) -> String {
        let pod = &self.set["spec"]["template"]["spec"];
        let given = pod["serviceAccountName"]
            .as_str()
            .or(pod["serviceAccount"].as_str());
        let given = given.filter(|name| !name.is_empty() && *name != "default");
        given.map_or_else(|| shared_name(name(self.set)), str::to_owned)
    }

    /// The selector of the Pods. Without one, Kubernetes used the labels of the template.
    fn selector(&self) -> Value {
        let spec = &self.set["spec"];
        if !spec["selector"].is_null() {
            return spec["selector"].clone();
        }
        let mut labels = spec["template"]["metadata"]["labels"].clone();
        // convene changes this label while a server stops.
        remove(&mut labels, REACHABLE);
        json!({ "matchLabels": labels })
    }

    /// The port at which convene answers the probes. A person may have chosen another one.
    fn port(&self) -> u16 {
        let variables = self.container()["env"].as_array().into_iter().flatten();
        let mut given = variables.filter(|variable| variable["name"] == PROBE_PORT);
        // The value may be an address and a port.
        let given = given.find_map(|variable| {
            let value = variable["value"].as_str()?;
            value.rsplit(':').next()?.parse().ok()
        });
        given.unwrap_or(PORT)
    }

    fn uses_host_network(&self) -> bool {
        self.set["spec"]["template"]["spec"]["hostNetwork"] == true
    }

    /// Returns the StatefulSet with convene.
    pub fn with_convene(&self, image: &str) -> Value {
        let mut set = self.set.clone();
        if self.start == Placement::Prepared {
            return set;
        }
        // Kubernetes 1.16 removed the older versions, in which the selector was optional.
        set["apiVersion"] = json!("apps/v1");
        let spec = within(&mut set, &["spec"]);
        if spec["selector"].is_null() {
            spec["selector"] = self.selector();
        }
        spec["podManagementPolicy"] = json!("Parallel");
        let strategy = &spec["updateStrategy"];
        if strategy["type"] == "RollingUpdate" && strategy["rollingUpdate"].is_null() {
            // Without this field, `kubectl rollout status` does not wait.
            spec["updateStrategy"]["rollingUpdate"] = json!({"partition": 0});
        }
        let metadata = within(spec, &["template", "metadata"]);
        within(metadata, &["labels"])[REACHABLE] = json!("true");
        let safe = &mut within(metadata, &["annotations"])[SAFE_TO_EVICT];
        let volumes: Vec<&str> = safe
            .as_str()
            .into_iter()
            .flat_map(|all| all.split(','))
            .collect();
        if !volumes.contains(&VOLUME) {
            *safe = json!([&volumes[..], &[VOLUME]].concat().join(","));
        }
        self.change_pod(within(spec, &["template", "spec"]), image);
        set
    }

    fn change_pod(&self, pod: &mut Value, image: &str) {
        for field in ["serviceAccountName", "serviceAccount"] {
            // The API server sets the second field, which is an old name of the first one.
            if field == "serviceAccountName" || !pod[field].is_null() {
                pod[field] = json!(self.account());
            }
        }
        pod["automountServiceAccountToken"] = json!(true);
        pod["terminationGracePeriodSeconds"] = json!(self.grace_period());
        spread_over_zones(pod, &self.selector());
        add(pod, "initContainers", self.install_container());
        let init_containers = items_mut(pod, "initContainers");
        for install in init_containers.filter(|container| container["name"] == VOLUME) {
            install["image"] = json!(image);
        }
        add(pod, "volumes", json!({"name": VOLUME, "emptyDir": {}}));
        let uses_host_network = self.uses_host_network();
        let port = self.port();
        let grace_period = format!("{}s", pod["terminationGracePeriodSeconds"]);
        let container = &mut pod["containers"][self.container];
        self.start.apply(container);
        add(
            container,
            "env",
            json!({"name": PROBE_PORT, "value": port.to_string()}),
        );
        put(
            container,
            "env",
            json!({"name": GRACE_PERIOD, "value": grace_period}),
        );
        let declared =
            items_mut(container, "ports").find(|declared| declared["containerPort"] == port);
        match declared {
            // Other objects may use the port's name.
            Some(declared) if !declared["name"].is_null() => {}
            Some(declared) => declared["name"] = json!(PORT_NAME),
            None => add(
                container,
                "ports",
                json!({"name": PORT_NAME, "containerPort": port}),
            ),
        }
        if uses_host_network {
            // Then the host name is that of the node.
            add(
                container,
                "env",
                json!({"name": "POD_NAME", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}),
            );
        }
        add(
            container,
            "volumeMounts",
            json!({"name": VOLUME, "mountPath": "/convene", "readOnly": true}),
        );
        // If the agent fails, `kubectl describe pod` shows the end of the container's log.
        container["terminationMessagePolicy"] = json!("FallbackToLogsOnError");
        if container["readinessProbe"]["httpGet"]["port"] != port {
            container["readinessProbe"] = json!({
                "httpGet": {"path": "/serving", "port": port},
                "periodSeconds": 1,
                "timeoutSeconds": 30,
                "failureThreshold": 2,
            });
        }
        if let Some(probe) = container.get_mut("livenessProbe") {
            liveness::replace(probe, &json!(port));
        }
        // A startup probe would end a server that waits for the others. convene decides whether a
        // server leaves the cluster.
        remove(container, "startupProbe");
        if let Some(lifecycle) = container.get_mut("lifecycle") {
            remove(lifecycle, "preStop");
        }
        if container["lifecycle"].as_object().is_none_or(Map::is_empty) {
            remove(container, "lifecycle");
        }
    }

    /// The init container that copies convene into the volume. It has the user and the resources of
    /// Consul's container, so that the same policies and quotas allow it.
    fn install_container(&self) -> Value {
        let consul = self.container();
        let mut install = json!({
            "name": VOLUME,
            "image": null,
            "args": ["install", "/shared"],
            "securityContext": {
                "allowPrivilegeEscalation": false,
                "readOnlyRootFilesystem": true,
                "capabilities": {"drop": ["ALL"]},
            },
            "volumeMounts": [{"name": VOLUME, "mountPath": "/shared"}],
        });
        for field in ["runAsNonRoot", "runAsUser", "runAsGroup", "seccompProfile"] {
            if let Some(value) = consul["securityContext"].get(field) {
                install["securityContext"][field] = value.clone();
            }
        }
        if let Some(resources) = consul.get("resources") {
            install["resources"] = resources.clone();
        }
        install
    }

    /// Returns the other objects that convene needs. Those of an earlier run exist already.
    pub fn other_objects(&self) -> Result<Vec<Value>, Failure> {
        if self.start == Placement::Prepared {
            return Ok(Vec::new());
        }
        let (set_name, spec) = (name(self.set), &self.set["spec"]);
        let first = spec["ordinals"]["start"].as_u64().unwrap_or(0);
        let last = first + spec["replicas"].as_u64().unwrap_or(1).max(SERVERS);
        let account = self.account();
        let servers: Vec<String> = (first..last)
            .map(|number| format!("{set_name}-{number}"))
            .collect();
        let names = Names {
            stateful_set: set_name,
            claims: self.claims(&servers),
            servers,
            account: &account,
        };
        // The Role of `deploy/server` has another name.
        let has_rights = self.all.iter().any(|object| {
            let rules = object["rules"].as_array().into_iter().flatten();
            let mut objects = rules.flat_map(|rule| strings(&rule["resourceNames"]));
            name(object) != shared_name(set_name)
                && objects.any(|name| name == marker_name(set_name))
        });
        let mut objects = names.access();
        objects.retain(|object| {
            if object["kind"] == "ServiceAccount" {
                account == shared_name(set_name)
            } else {
                !has_rights
            }
        });
        if self.needs_services() {
            objects.extend(names.services());
        }
        let labels = &spec["template"]["metadata"]["labels"];
        let mut budgets = self
            .all
            .iter()
            .filter(|object| object["kind"] == "PodDisruptionBudget");
        // With two budgets, Kubernetes could not drain a node.
        if !budgets.any(|budget| contains(labels, &budget["spec"]["selector"]["matchLabels"])) {
            objects.extend(names.budget(&self.selector()));
        }
        for object in &mut objects {
            if let Some(namespace) = self.set["metadata"].get("namespace") {
                object["metadata"]["namespace"] = namespace.clone();
            }
        }
        let foreign = self.all.iter().find(|object| {
            let is_wanted = objects.iter().any(|wanted| is_same(object, wanted));
            is_wanted
                && object["kind"] == "Service"
                && object["spec"]["selector"][REACHABLE].is_null()
        });
        match foreign {
            Some(service) => Err(self.refuse(
                Reason::ServiceExists,
                &format!(
                    "convene needs a Service {} for this server, but another Service has this \
                     name: rename that Service",
                    name(service)
                ),
            )),
            None => Ok(objects),
        }
    }
}
