//! Detects how a StatefulSet uses convene, and checks that setup.

use super::check::Finding;
use super::fixes::commented_out;
use crate::cluster::command_line::{arguments, calls_convene, init_container, split};
use crate::cluster::objects::{Objects, image, joined_command};
use crate::cluster::{Server, Settings, View};
use convene_consul::config::entrypoint::ignored_container_variables;
use convene_consul::config::parse_bool;
use convene_kubernetes::pod::{REACHABLE, addresses};
use k8s_openapi::api::core::v1::{Container, Service};
use kube::ResourceExt;
use serde_json::{Map, json};

/// The environment variables from which convene reads its ACL token.
const TOKEN_VARIABLES: [&str; 2] = ["CONSUL_HTTP_TOKEN", "CONSUL_HTTP_TOKEN_FILE"];
/// The name that the suggested fix uses for the token's Secret and volume.
const TOKEN_SECRET: &str = "convene-token";
/// The default of `--grace-period`, in seconds. It is long enough for a server to leave the
/// cluster.
const DEFAULT_GRACE_PERIOD_S: u64 = 30;

/// How convene starts the servers, as inferred from the manifest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LaunchMode {
    /// The servers run without convene.
    Plain,
    /// `convene run`, which also stops the agent.
    Run,
    /// `convene run --exec`.
    Exec,
    /// `convene init`.
    Init,
}

impl LaunchMode {
    pub fn of(objects: &Objects) -> Self {
        let container = &objects.container;
        let arguments = arguments(container);
        if calls_convene(&arguments, "run") {
            let is_exec = arguments.iter().any(|word| word == "--exec")
                || env_value(container, "CONVENE_EXEC").and_then(parse_bool) == Some(true);
            return if is_exec { Self::Exec } else { Self::Run };
        }
        if init_container(objects).is_some() {
            return Self::Init;
        }
        // The manifest need not mention convene if it uses the consul-convene image, whose
        // entrypoint is convene.
        let uses_entrypoint = container.command.is_none()
            || joined_command(container).contains("docker-entrypoint.sh");
        if image(container).0 == "consul-convene" && uses_entrypoint {
            return Self::Run;
        }
        Self::Plain
    }

    /// Whether convene exits before the agent starts. If so, convene cannot serve HTTP probes, and
    /// can handle the shutdown only from a preStop hook.
    pub fn exits_before_agent(self) -> bool {
        matches!(self, Self::Exec | Self::Init)
    }
}

/// Returns the value of a container's environment variable.
fn env_value<'a>(container: &'a Container, name: &str) -> Option<&'a str> {
    let mut variables = container.env.iter().flatten();
    let variable = variables.rfind(|variable| variable.name == name)?;
    // Represent `valueFrom` as a shell variable, so that callers treat the value as unknown.
    let placeholder = variable.value_from.as_ref().map(|_| "$VALUE");
    variable.value.as_deref().or(placeholder)
}

/// Returns the values of a flag, such as `retry-join`.
fn flag_values(container: &Container, flag: &str) -> Vec<String> {
    flag_values_in(&arguments(container), flag)
}

fn flag_values_in(words: &[String], flag: &str) -> Vec<String> {
    let mut values = Vec::new();
    for (index, word) in words
        .iter()
        .enumerate()
        .filter(|(_, word)| word.starts_with('-'))
    {
        match word.trim_start_matches('-').split_once('=') {
            Some((name, value)) if name == flag => values.push(value.to_owned()),
            None if word.trim_start_matches('-') == flag => {
                values.extend(words.get(index + 1).cloned());
            }
            _ => {}
        }
    }
    values
}

/// Returns the values of a convene flag, or else of its environment variable.
pub fn convene_option(objects: &Objects, flag: &str) -> Vec<String> {
    let container = init_container(objects).unwrap_or(&objects.container);
    let from_flags = flag_values(container, flag);
    if !from_flags.is_empty() {
        return from_flags;
    }
    let name = format!("CONVENE_{}", flag.to_uppercase().replace('-', "_"));
    let from_variable = env_value(container, &name).unwrap_or_default().split(';');
    from_variable
        .filter(|value| !value.is_empty())
        .map(str::to_owned)
        .collect()
}

/// Returns the discovery sources in the manifest. Empty if they come only from a config file or a
/// default.
pub fn sources(objects: &Objects) -> Vec<String> {
    let mut sources = convene_option(objects, "discover");
    if sources.is_empty() {
        sources.extend(flag_values(&objects.container, "retry-join"));
        sources.extend(flag_values(&objects.container, "join"));
    }
    sources
}

/// Whether convene handles the server's shutdown.
pub fn convene_handles_shutdown(objects: &Objects) -> bool {
    match LaunchMode::of(objects) {
        LaunchMode::Plain => false,
        LaunchMode::Run => true,
        // Assume that a hook that runs a script file calls `convene leave`.
        LaunchMode::Exec | LaunchMode::Init => pre_stop(objects)
            .is_some_and(|hook| calls_convene(&split(&hook), "leave") || hook.ends_with(".sh")),
    }
}

/// Returns the command of the preStop hook, in one line.
pub fn pre_stop(objects: &Objects) -> Option<String> {
    let hook = objects.container.lifecycle.as_ref()?.pre_stop.as_ref()?;
    Some(hook.exec.as_ref()?.command.as_ref()?.join(" "))
}

/// Returns the names of the `CONSUL_` environment variables that `envFrom` may have set, as read
/// from a running container. `None` if they are unknown.
fn env_from_variable_names(view: &View) -> Option<&[String]> {
    if view.objects.container.env_from.iter().flatten().count() == 0 {
        return Some(&[]);
    }
    let disk = view.servers.iter().find_map(|server| server.disk.get())?;
    Some(&disk.container_env_names)
}

/// Returns a server's per-Pod Service, if the server uses it. The Service is unused if it selects
/// convene's `REACHABLE` label and the Pod lacks that label, or if a server without convene
/// advertises its Pod IP.
pub fn per_pod_service<'a>(view: &View, server: &'a Server) -> Option<&'a Service> {
    let service = server.service.get()?.as_ref()?;
    let Some(pod) = &server.pod else {
        return Some(service);
    };
    let mut selector = service.spec.iter().flat_map(|spec| &spec.selector);
    let is_unused = if selector.any(|labels| labels.contains_key(REACHABLE)) {
        !pod.labels().contains_key(REACHABLE)
    } else {
        let advertised = server.addresses.first();
        LaunchMode::of(&view.objects) == LaunchMode::Plain
            && server.agent.get().is_some()
            && advertised.is_some_and(|address| addresses(pod).contains(address))
    };
    (!is_unused).then_some(service)
}

/// Whether every server keeps its address across restarts.
pub fn has_stable_addresses(view: &View) -> bool {
    view.servers
        .iter()
        .all(|server| per_pod_service(view, server).is_some())
}

/// Finds environment variables that have no effect, because the container bypasses the image's
/// entrypoint.
pub fn variable_ignored(view: &View) -> Option<Finding> {
    let ignored = ignored_container_variables(
        &view.objects.container,
        env_from_variable_names(view).unwrap_or_default(),
    );
    // Offer no command, because a rollout with different settings can split the cluster.
    let fix = "remove these environment variables, or move their settings to flags or a config \
               file. These settings are not in effect yet: changing the datacenter or data \
               directory would break the cluster, and enabling ACLs, TLS or gossip encryption \
               takes several steps";
    (!ignored.is_empty()).then(|| view.finding(ignored.join(", "), fix))
}

/// Finds an agent flag that makes each server bootstrap alone, which `convene init` cannot
/// override.
pub fn bootstrap_forced(view: &View) -> Option<Finding> {
    let replicas = view.servers.len();
    if LaunchMode::of(&view.objects) != LaunchMode::Init || replicas < 2 {
        return None;
    }
    // Parse the command twice: as the manifest lists it, which keeps an `-hcl` value with spaces
    // intact, and split as a shell would, which finds the flags inside an `sh -c` script.
    let container = &view.objects.container;
    let raw_words = container.command.iter().chain(&container.args).flatten();
    let shell_words = arguments(container);
    let bootstraps_alone = Settings::read(raw_words.map(String::as_str), []).bootstraps_alone
        || Settings::read(shell_words.iter().map(String::as_str), []).bootstraps_alone;
    let fix = format!(
        "# remove -bootstrap and -bootstrap-expect=1 from both containers, in the live StatefulSet \
         and in your manifest. Give convene init --expect={replicas} instead\n{}",
        view.kubectl(&format!("edit {}", view.stateful_set_ref()))
    );
    bootstraps_alone.then(|| view.finding("", fix))
}

/// Finds a termination grace period that is shorter than `--grace-period`, which convene uses if it
/// cannot read its own Pod.
pub fn grace_period(view: &View) -> Option<Finding> {
    let objects = &view.objects;
    let actual_secs = u64::try_from(objects.pod_spec.termination_grace_period_seconds?).ok()?;
    let assumed_secs = assumed_grace_period(objects)?;
    let is_short = actual_secs < assumed_secs.min(DEFAULT_GRACE_PERIOD_S);
    if !is_short
        || convene_can_read_pods(view)
        || !convene_handles_shutdown(objects)
        || view.servers.len() < 2
    {
        return None;
    }
    let fix = format!(
        "# extend the grace period with this command. To keep it instead, give convene \
         --grace-period={actual_secs}s\n{}",
        view.patch_template_commands(
            &json!({"spec": {"terminationGracePeriodSeconds": assumed_secs}})
        )
    );
    Some(view.finding(format!("{actual_secs} s instead of {assumed_secs} s"), fix))
}

/// Whether convene evidently has RBAC permissions for Pods, because it labels Pods or uses them for
/// discovery.
fn convene_can_read_pods(view: &View) -> bool {
    let mut pods = view.servers.iter().filter_map(|server| server.pod.as_ref());
    pods.any(|pod| pod.labels().contains_key(REACHABLE))
        || sources(&view.objects)
            .iter()
            .any(|source| source.starts_with("k8s:"))
}

/// Returns the `--grace-period` that applies to shutdown, in seconds. `None` if the manifest does
/// not reveal it.
fn assumed_grace_period(objects: &Objects) -> Option<u64> {
    let command = if LaunchMode::of(objects).exits_before_agent() {
        split(&pre_stop(objects)?)
    } else {
        arguments(&objects.container)
    };
    let flag = flag_values_in(&command, "grace-period").pop();
    let configured = flag
        .as_deref()
        .or(env_value(&objects.container, "CONVENE_GRACE_PERIOD"));
    let Some(text) = configured.filter(|text| !text.is_empty()) else {
        return Some(DEFAULT_GRACE_PERIOD_S);
    };
    let with_unit = humantime::parse_duration(text).map(|duration| duration.as_secs());
    with_unit.or_else(|_| text.parse()).ok()
}

/// Whether Consul has ACLs, and convene is known to have no token.
pub fn lacks_token(view: &View) -> bool {
    let (objects, container) = (&view.objects, &view.objects.container);
    // With HashiCorp's chart, no token is missing: convene reads the chart's own token.
    if LaunchMode::of(objects) == LaunchMode::Plain || view.is_hashicorps_chart() {
        return false;
    }
    let needs_token = view.agents().any(|(server, agent)| {
        let denies_anonymous = agent
            .runtime_config
            .as_ref()
            .map_or(agent.is_write_denied, |runtime_config| {
                !runtime_config.allows_anonymous_access
            });
        denies_anonymous && !server.settings.has_default_token
    });
    let Some(env_from_names) = env_from_variable_names(view) else {
        return false;
    };
    let scripts = format!(
        "{} {}",
        joined_command(container),
        pre_stop(objects).unwrap_or_default()
    );
    let has_token = TOKEN_VARIABLES.iter().any(|name| {
        env_value(container, name).is_some_and(|value| !value.is_empty())
            || env_from_names.iter().any(|other| other == name)
            || scripts.contains(name)
    });
    needs_token && !has_token
}

pub fn token_missing(view: &View) -> Option<Finding> {
    if !lacks_token(view) || view.servers.len() < 2 {
        return None;
    }
    let mut details = "without operator:write, a terminating leader cannot transfer leadership, \
                       so it waits for the other terminating servers to leave first, and convene \
                       cannot remove a lost server from the Raft configuration\n\
                       without operator:read, convene cannot check whether a server is a voter\n\
                       without agent:write, convene cannot make a server rejoin its peers"
        .to_owned();
    let mut fix = mount_token_commands(view);
    if LaunchMode::of(&view.objects).exits_before_agent() {
        details += "\n\
                    without agent:write, convene makes a server leave by sending SIGINT to its \
                    agent. That leave can be interrupted, and with init or run --exec, no convene \
                    process remains to complete it. A scale-down can then leave the cluster \
                    without a leader";
        fix += "\n\
                # convene run can complete a leave without a token: start the agent as in \
                deploy/examples/entrypoint-dns.yaml";
    }
    Some(view.finding(details, fix))
}

/// Returns the commands that mount a token Secret into every container that runs convene.
fn mount_token_commands(view: &View) -> String {
    let token_patch_for = |container: &Container| {
        json!([{
            "name": container.name,
            "env": [{"name": "CONSUL_HTTP_TOKEN_FILE", "value": format!("/{TOKEN_SECRET}/token")}],
            "volumeMounts": [
                {"name": TOKEN_SECRET, "mountPath": format!("/{TOKEN_SECRET}"), "readOnly": true},
            ],
        }])
    };
    let mut spec = Map::new();
    spec.insert(
        "containers".into(),
        token_patch_for(&view.objects.container),
    );
    if let Some(init) = init_container(&view.objects) {
        spec.insert("initContainers".into(), token_patch_for(init));
    }
    let volume = json!({"name": TOKEN_SECRET, "secret": {"secretName": TOKEN_SECRET}});
    spec.insert("volumes".into(), json!([volume]));
    let patch = view.patch_template_commands(&json!({ "spec": spec }));
    format!(
        "# first create a token with the policy in deploy/policies/server.hcl, adapted to your \
         server names, and save it in a file named token: docs/security.md#tokens\n\
         {}\n{}",
        view.kubectl(&format!(
            "create secret generic {TOKEN_SECRET} --from-file=token"
        )),
        commented_out(&format!("# only once this Secret exists\n{patch}"))
    )
}

#[cfg(test)]
pub(super) mod tests;
