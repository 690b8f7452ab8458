//! Builds the commands that fixes consist of.
//!
//! A shell comment must be on its own line and contain no quotes. Interactive zsh does not
//! recognize comments by default, and would pass a trailing one to the command as arguments.
//!
//! Users share this output, so a fix never repeats an argument, a script or an environment value
//! that it does not change. Quote any value that Kubernetes has not validated as a name.

use super::check::Finding;
use super::log_search::{SETTLE_TIME, merge_shared};
use crate::cluster::objects::dedicated_claim;
use crate::cluster::slow::SLOW_POD_TIMEOUT;
use crate::cluster::{Server, View, WriteAvailability};
use crate::kubectl::quoted;
use convene_consul::quorum::is_majority;
use convene_kubernetes::this_pod::is_in_pod;
use serde_json::{Value, json};
use std::path::Path;

/// The comment that precedes every patch command.
pub const UPDATE_MANIFEST_HINT: &str =
    "change your manifest too, or the next kubectl apply may undo this";

/// Comments out each line. Use this for destructive commands, so that pasting a whole fix is safe.
pub fn commented_out(commands: &str) -> String {
    commands
        .lines()
        .map(|line| format!("# {}", line.trim_start_matches("# ")))
        .collect::<Vec<_>>()
        .join("\n")
}

/// Formats JSON as one shell word.
pub fn quoted_json(value: &Value) -> String {
    // A single quote would end the shell quoting, so use its JSON escape.
    format!("'{}'", value.to_string().replace('\'', "\\u0027"))
}

/// Doubles a Kubernetes quantity, such as `1.5Gi`.
pub fn doubled(quantity: &str) -> Option<String> {
    let unit = quantity
        .trim_start_matches(|character: char| character.is_ascii_digit() || character == '.');
    let number: f64 = quantity.strip_suffix(unit)?.parse().ok()?;
    Some(format!("{}{unit}", 2.0 * number))
}

/// Returns the command that the user invokes convene with. Inside a Pod this is plain `convene`:
/// the container has no `kubectl`, so the command must be run on the user's workstation.
fn convene_invocation() -> String {
    let argv0 = std::env::args().next().unwrap_or_default();
    if Path::new(&argv0).ends_with("kubectl-convene") {
        "kubectl convene".to_owned()
    } else if Path::new(&argv0).ends_with("convene") && !is_in_pod() {
        quoted(&argv0)
    } else {
        "convene".to_owned()
    }
}

impl View {
    /// Returns a finding about the StatefulSet as a whole.
    pub(super) fn finding(&self, details: impl Into<String>, fix: impl Into<String>) -> Finding {
        Finding::new(self.stateful_set_ref(), details, fix)
    }

    /// Runs `find_problem` for each server, and merges the `(details, fix)` pairs that it returns
    /// into one finding. The finding's objects are `{kind}/{server name}`, such as
    /// `pod/consul-server-0`.
    pub(super) fn per_server_finding(
        &self,
        kind: &str,
        find_problem: impl Fn(&Server) -> Option<(String, String)>,
    ) -> Option<Finding> {
        let (mut objects, mut details, mut fixes) = (Vec::new(), Vec::new(), Vec::<String>::new());
        for server in &self.servers {
            let Some((detail, fix)) = find_problem(server) else {
                continue;
            };
            objects.push(format!("{kind}/{}", server.name));
            details.push((server, detail));
            // The fixes of several servers often have lines in common. Print those only once.
            let earlier_lines = fixes.clone();
            fixes.extend(
                fix.lines()
                    .map(str::to_owned)
                    .filter(|line| !earlier_lines.contains(line)),
            );
        }
        objects.first()?;
        Some(Finding::new(
            objects.join(" "),
            merge_shared(details).join("\n"),
            fixes.join("\n"),
        ))
    }

    /// Returns the StatefulSet in `kubectl` notation.
    pub(super) fn stateful_set_ref(&self) -> String {
        format!("statefulset/{}", self.name)
    }

    /// Returns a `kubectl` command for the servers' cluster and namespace.
    pub(super) fn kubectl(&self, arguments: &str) -> String {
        format!(
            "{} -n {} {arguments}",
            self.plain_kubectl(),
            self.kubectl.namespace
        )
    }

    /// Returns `kubectl` for this cluster, without a namespace.
    pub(super) fn plain_kubectl(&self) -> String {
        let flags = if self.kubectl.has_cluster_flags {
            self.cluster_flags()
        } else {
            String::new()
        };
        format!("kubectl{flags}")
    }

    fn cluster_flags(&self) -> String {
        self.kubectl
            .cluster_flags()
            .iter()
            .map(|flag| format!(" {}", quoted(flag)))
            .collect()
    }

    /// Returns the command that runs `command` in the Consul container of a server.
    pub(super) fn exec(&self, server: &str, command: &str) -> String {
        self.kubectl(&format!(
            "exec {server} -c {} -- {command}",
            self.objects.container.name
        ))
    }

    /// Like [`Self::exec`], but passes the management token if `consul-secure` keeps it in a
    /// Secret.
    pub(super) fn exec_with_token(&self, server: &str, command: &str) -> String {
        if self.objects.consul_secure_pod.is_none() {
            return self.exec(server, command);
        }
        let read_token = "get secret consul-management-acl -o jsonpath='{.data.token}'";
        let with_token = format!("env CONSUL_HTTP_TOKEN_FILE=/dev/stdin {command}");
        format!(
            "{} | base64 -d | {}",
            self.kubectl(read_token),
            self.exec(&format!("-i {server}"), &with_token)
        )
    }

    /// Returns the command that runs the Consul CLI in the Pod of a reachable server.
    pub(super) fn consul_cli(&self, arguments: &str) -> String {
        self.exec_with_token(self.reachable_server(), &format!("consul {arguments}"))
    }

    /// Returns the name of the most up-to-date server, or else of any reachable one, or else the
    /// placeholder `POD`.
    pub(super) fn reachable_server(&self) -> &str {
        let server = self.most_current_server().or(self.agents().next());
        server.map_or("POD", |(server, _)| &server.name)
    }

    /// Returns the `convene rescue` command that prints a recovery plan.
    pub fn rescue_command(&self) -> String {
        let (flags, namespace) = (self.cluster_flags(), &self.kubectl.namespace);
        format!(
            "{} rescue{flags} --namespace={namespace} {}",
            convene_invocation(),
            self.name
        )
    }

    /// Returns the fix for Pods that Kubernetes is still starting.
    pub(super) fn wait_for_pods_fix(&self, slow: &[&Server]) -> String {
        let pods: Vec<_> = slow.iter().map(|server| server.name.as_str()).collect();
        format!(
            "# wait: provisioning a node, attaching a disk or pulling an image can take {} \
             minutes. If the Pod is still pending after that, run this check again\n{}",
            SLOW_POD_TIMEOUT.as_mins(),
            self.kubectl(&format!("describe pod {}", pods.join(" ")))
        )
    }

    /// Returns the fix for servers that have no leader.
    pub(super) fn wait_or_rescue_fix(&self) -> String {
        // Advise only waiting if the running servers need the slow ones to reach a majority.
        let slow = self.slow_servers();
        let possibly_running = self.servers.iter().filter(|server| !server.is_down());
        if !slow.is_empty() && !is_majority(possibly_running.count(), self.servers.len()) {
            return self.wait_for_pods_fix(&slow);
        }
        if self.settling_servers().is_empty() {
            return self.rescue_command();
        }
        format!(
            "# some servers have just started, so first wait {} s\n{}",
            SETTLE_TIME.as_secs(),
            self.rescue_command()
        )
    }

    /// Returns the command that prints the last log lines of the `consul-secure` Deployment.
    pub(super) fn consul_secure_log_command(&self) -> String {
        self.kubectl("logs deployment/consul-secure --tail=3")
    }

    pub(super) fn logs_command(&self, pod: &str) -> String {
        // Include all containers, because convene may be waiting in an init container.
        self.kubectl(&format!(
            "logs {pod} --all-containers --ignore-errors --tail=20"
        ))
    }

    /// Returns the command that scales the StatefulSet, preceded by one that retains the PVCs if
    /// the scale-down would delete them.
    pub(super) fn scale_command(&self, replicas: usize) -> String {
        let scale = self.kubectl(&format!(
            "scale {} --replicas={replicas}",
            self.stateful_set_ref()
        ));
        let policy = &self
            .objects
            .stateful_set
            .persistent_volume_claim_retention_policy;
        let when_scaled = policy
            .as_ref()
            .and_then(|policy| policy.when_scaled.as_deref());
        if replicas < self.servers.len() && when_scaled == Some("Delete") {
            return format!("{}\n{scale}", self.retain_claims_command());
        }
        scale
    }

    /// Returns the command that sets the StatefulSet's PVC retention policy to `Retain`.
    pub(super) fn retain_claims_command(&self) -> String {
        let policy = json!({"whenScaled": "Retain", "whenDeleted": "Retain"});
        let change = json!({"spec": {"persistentVolumeClaimRetentionPolicy": policy}});
        self.patch(&self.stateful_set_ref(), &change)
    }

    /// Returns a `kubectl patch` command, preceded by a reminder to update the manifest.
    pub(super) fn patch(&self, object: &str, change: &Value) -> String {
        let patch = self.kubectl(&format!("patch {object} -p {}", quoted_json(change)));
        format!("# {UPDATE_MANIFEST_HINT}\n{patch}")
    }

    /// Returns the command that sets `publishNotReadyAddresses` on a Service.
    pub(super) fn publish_not_ready_command(&self, service: &str) -> String {
        self.patch(
            &format!("service/{service}"),
            &json!({"spec": {"publishNotReadyAddresses": true}}),
        )
    }

    /// Returns the commands that take a snapshot on a server and download it. They use `-stale`,
    /// because the request would otherwise go to the leader, which may belong to another cluster.
    pub(super) fn snapshot_commands(&self, server: &str) -> String {
        let (file, container) = (format!("{server}.snap"), &self.objects.container.name);
        format!(
            "{} &&\n{}",
            self.exec_with_token(server, &format!("consul snapshot save -stale /tmp/{file}")),
            self.kubectl(&format!("cp -c {container} {server}:/tmp/{file} {file}"))
        )
    }

    /// Returns the commands that patch the Pod template and get the change rolled out.
    pub(super) fn patch_template_commands(&self, change: &Value) -> String {
        self.with_rollout(self.patch(
            &self.stateful_set_ref(),
            &json!({"spec": {"template": change}}),
        ))
    }

    /// Completes a command that changes the Pod template. It is commented out if replacing the Pods
    /// would lose the data. During an outage, the Pods are deleted too, because the rollout would
    /// block.
    pub(super) fn with_rollout(&self, patch: String) -> String {
        if !self.objects.keeps_data() {
            return commented_out(&format!(
                "# save a snapshot first: the servers lose their data when their Pods are \
                 replaced\n\
                 {patch}"
            ));
        }
        let is_available = self.writes() != WriteAvailability::Refused
            && self.servers.iter().any(|server| server.is_ready);
        if is_available || !self.has_claim_templates || self.servers.is_empty() {
            return patch;
        }
        format!(
            "{patch}\n\
             # restart all servers: a rollout would block on the first one, which cannot become \
             ready without the others\n{}",
            self.delete_all_pods_command()
        )
    }

    /// Like [`Self::delete_pods_command`], for all servers.
    pub(super) fn delete_all_pods_command(&self) -> String {
        self.delete_pods_command(&Vec::from_iter(&self.servers))
    }

    /// Returns the command that deletes these Pods. Unless Consul is known to be down, it deletes
    /// only one, preferring a follower. Returns only a comment if the data would be lost with the
    /// Pods.
    pub(super) fn delete_pods_command(&self, servers: &[&Server]) -> String {
        if !self.objects.keeps_data() {
            return "# restart the agents inside their containers. Do not delete the Pods, because \
                    the data would be lost"
                .to_owned();
        }
        let mut names: Vec<_> = servers.iter().map(|server| server.name.as_str()).collect();
        if names.len() < 2 || self.writes() == WriteAvailability::Refused {
            return self.kubectl(&format!("delete pod {}", names.join(" ")));
        }
        let leader = self.leader().map(|leader| leader.name.as_str());
        names.sort_by_key(|name| Some(*name) == leader);
        format!(
            "# one at a time, waiting until the previous one is a voter again: {}\n{}",
            names.join(", "),
            self.kubectl(&format!("delete pod {}", names.first().unwrap_or(&"POD")))
        )
    }

    /// Like [`Self::patch_template_commands`], for one field of the Consul container.
    pub(super) fn patch_container_commands(&self, key: &str, value: &Value) -> String {
        self.patch_template_commands(
            &json!({"spec": {"containers": [{"name": self.objects.container.name, key: value}]}}),
        )
    }

    /// Returns the command that deletes a server's PVC and Pod, so that it rejoins with an empty
    /// disk.
    pub(super) fn wipe_server_command(&self, server: &str) -> String {
        let volume = self.objects.data_volume(&self.objects.pod_spec_of(server));
        let claim = volume.and_then(|(_, volume)| dedicated_claim(&volume, server));
        let claim = claim.map(|name| format!("pvc/{name} ")).unwrap_or_default();
        self.kubectl(&format!("delete --ignore-not-found {claim}pod/{server}"))
    }

    pub(super) fn is_hashicorps_chart(&self) -> bool {
        self.objects.label_or_annotation("chart") == Some("consul-helm")
    }

    /// Returns the fix as a Helm value if HashiCorp's chart installed the servers, because `helm
    /// upgrade` would undo a patch. Returns `otherwise` for any other installation.
    pub(super) fn helm_fix_or(&self, value: &str, otherwise: String) -> String {
        let release = self.objects.label_or_annotation("release");
        match release.filter(|_| self.is_hashicorps_chart()) {
            Some(release) => format!("change the values of the Helm release {release}: {value}"),
            None => otherwise,
        }
    }
}
