//! Finds the agent's container, and reads how it runs Consul and convene.

mod config;
mod convene;

pub use convene::{Convene, Setting};

use crate::command::{CommandLine, arguments, joined_command};
use crate::environment::Environment;
use crate::image::Image;
use crate::probes::ProbeKind;
use crate::volumes::mounts;
use convene_consul::config::command::Flag;
use convene_consul::config::entrypoint::{self, ENTRYPOINT, EnvValue, is_entrypoint};
use convene_consul::config::{AgentConfig, DEFAULT_DATA_DIR, SERVER_PORT, parse_bool};
use k8s_openapi::api::core::v1::{ConfigMap, Container, PodSpec};
use std::cmp::Reverse;

/// The user `consul` in Consul's image, and the user of convene's image.
pub const IMAGE_USER: i64 = 100;
/// The environment variables from which convene reads its ACL token.
const TOKEN_VARIABLES: [&str; 2] = ["CONSUL_HTTP_TOKEN", "CONSUL_HTTP_TOKEN_FILE"];

/// The way in which a Pod uses convene.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Form {
    /// The agent runs without convene.
    Plain,
    /// `convene run` supervises the agent and serves HTTP probes.
    Run,
    /// `convene run --exec` replaces itself with the agent.
    Exec,
    /// `convene init` prepares the start, usually in an init container.
    Init,
}

impl Form {
    /// Whether convene exits before the agent starts. If so, it serves no HTTP probes, and can
    /// handle the shutdown only from a preStop hook.
    pub fn exits_before_agent(self) -> bool {
        matches!(self, Self::Exec | Self::Init)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Server,
    Client,
    Unknown,
}

/// The agent that a container runs, as far as the manifest shows it. The command after `convene
/// init --` is read in the same way.
pub struct Agent<'a> {
    pub pod: &'a PodSpec,
    pub container: &'a Container,
    pub command: CommandLine,
    pub form: Form,
    /// The visible flags, including those that the image's entrypoint adds.
    pub flags: Vec<Flag>,
    /// Whether `flags` are all of the agent's flags.
    pub has_all_flags: bool,
    /// The settings from `flags`, which no file can override.
    pub overrides: AgentConfig,
    /// The settings from `flags`, and from the visible files that the agent loads.
    pub config: AgentConfig,
    /// Whether `config` is all of the agent's configuration.
    pub has_all_config: bool,
    /// The data directory, if it is known.
    pub data_dir: Option<String>,
    /// The texts from which the unknown part of the configuration may come: scripts, environment
    /// variables and templates, without their comments. Empty if `has_all_config`.
    pub possible_sources: Vec<String>,
    pub(crate) environment: Environment,
    pub(crate) config_maps: &'a [ConfigMap],
}

impl<'a> Agent<'a> {
    /// Reads `container`. `config_maps` are the ConfigMaps at hand, from the Pod's namespace.
    pub fn read(pod: &'a PodSpec, container: &'a Container, config_maps: &'a [ConfigMap]) -> Self {
        let environment = Environment::of(container, config_maps);
        let expanded: Vec<_> = arguments(container)
            .into_iter()
            .map(|argument| environment.expand(argument))
            .collect();
        let mut agent = Self {
            pod,
            container,
            command: CommandLine::parse(&Vec::from_iter(expanded.iter().map(String::as_str))),
            form: Form::Plain,
            flags: Vec::new(),
            has_all_flags: false,
            overrides: AgentConfig::default(),
            config: AgentConfig::default(),
            has_all_config: false,
            data_dir: None,
            possible_sources: Vec::new(),
            environment,
            config_maps,
        };
        agent.form = agent.detect_form();
        agent.read_config();
        agent
    }

    fn detect_form(&self) -> Form {
        if self.command.calls_convene("run") {
            return if self.switch("exec") == Setting::Is(true) {
                Form::Exec
            } else {
                Form::Run
            };
        }
        // In the consul-convene image, convene is the entrypoint.
        let has_convene_entrypoint =
            Image::of(self.container).name == "consul-convene" && self.runs_entrypoint();
        // A script file may call convene. A hook or the probe port then shows the form.
        let may_hide_run = self.command.agent_calls().is_empty()
            || self.command.script_file().is_some()
            || self.command.has_word("run");
        let declares_run = may_hide_run && self.variable("CONVENE_PROBE_PORT").is_some();
        if init_container(self.pod).is_some() || self.pre_stop().calls_convene("leave") {
            Form::Init
        } else if has_convene_entrypoint || declares_run {
            Form::Run
        } else {
            Form::Plain
        }
    }

    /// Returns the agent as the Pod's `convene init` container describes it.
    pub fn init(&self) -> Option<Self> {
        if self.form != Form::Init {
            return None;
        }
        let container = init_container(self.pod)?;
        Some(Self::read(self.pod, container, self.config_maps))
    }

    /// Returns the command of the preStop hook, which is empty if there is none.
    pub fn pre_stop(&self) -> CommandLine {
        let lifecycle = self.container.lifecycle.as_ref();
        CommandLine::of_exec(lifecycle.and_then(|it| it.pre_stop.as_ref()?.exec.as_ref()))
    }

    /// Returns what the readiness probe tests.
    pub fn readiness(&self) -> ProbeKind {
        ProbeKind::of(self.container.readiness_probe.as_ref())
    }

    /// Returns the value of an environment variable. An unknown value starts with `$`.
    pub fn variable(&self, name: &str) -> Option<String> {
        self.environment.get(name)
    }

    /// Whether `envFrom` may set environment variables that the manifest does not show.
    pub fn has_hidden_variables(&self) -> bool {
        self.environment.is_partial
    }

    /// Returns the last value of one of the agent's flags, such as `node-id`.
    pub fn flag(&self, name: &str) -> Option<&str> {
        let flag = self.flags.iter().rfind(|flag| flag.name == name)?;
        Some(&flag.value)
    }

    /// Returns the number of the container port with this name.
    pub fn named_port(&self, name: &str) -> Option<u16> {
        let mut ports = self.container.ports.iter().flatten();
        let port = ports.find(|port| port.name.as_deref() == Some(name))?;
        port.container_port.try_into().ok()
    }

    /// Returns convene's `--discover` values, or else the agent's join addresses.
    pub fn sources(&self) -> Vec<String> {
        let mut sources = self.convene().discover;
        if sources.is_empty() {
            sources.extend(self.config.joins().into_iter().map(str::to_owned));
        }
        sources
    }

    pub fn role(&self) -> Role {
        // Consul accepts the bootstrap settings only on a server.
        let implies_server = self.is_dev()
            || self.config.boolean("bootstrap") == Some(true)
            || self.config.get("bootstrap_expect").is_some()
                && self.config.number("bootstrap_expect") != Some(0);
        match self.config.boolean("server") {
            Some(true) => Role::Server,
            Some(false) => Role::Client,
            None if implies_server => Role::Server,
            None if self.has_all_config && self.config.get("server").is_none() => Role::Client,
            None => Role::Unknown,
        }
    }

    /// Whether the agent runs with `-dev`, and so writes nothing to disk. That is the default
    /// command of HashiCorp's image.
    pub fn is_dev(&self) -> bool {
        self.flag("dev").and_then(parse_bool) == Some(true)
            || self.uses_default_command() && Image::of(self.container).is_official()
    }

    /// Whether the container runs the default command of a Consul image other than Bitnami's.
    pub fn uses_default_command(&self) -> bool {
        self.command.words().next().is_none() && self.has_consul_defaults()
    }

    /// Whether the image is Bitnami's. For a mirror, only a path in the container shows that.
    pub fn is_bitnami(&self) -> bool {
        let image = Image::of(self.container);
        let paths = mounts(self.container).iter().map(|it| &*it.mount_path);
        let mut texts = paths.chain(self.command.words()).chain([image.repository]);
        image.is_named_consul()
            && !image.is_official()
            && texts.any(|text| text.contains("bitnami"))
    }

    /// Whether the image is HashiCorp's, or is named like a mirror of it.
    pub fn has_consul_defaults(&self) -> bool {
        Image::of(self.container).is_named_consul() && !self.is_bitnami()
    }

    /// Whether the image's entrypoint runs at all. `convene run -- agent` calls it too.
    fn runs_entrypoint(&self) -> bool {
        let calls = self.command.agent_calls();
        self.container.command.is_none()
            || self.command.words().any(is_entrypoint)
            || calls.iter().any(|(program, _)| program.is_none())
    }

    /// Returns the `runAsUser` of the container, or else of the Pod.
    pub fn configured_user(&self) -> Option<i64> {
        (self.container.security_context.as_ref())
            .and_then(|context| context.run_as_user)
            .or_else(|| self.pod.security_context.as_ref()?.run_as_user)
    }

    /// Returns the ID of the user that the container's program runs as, if it is known.
    pub fn user(&self) -> Option<i64> {
        if let Some(user) = self.configured_user() {
            return Some(user);
        }
        if self.command.runs_init() && !self.command.has_inline_script() {
            return Some(IMAGE_USER);
        }
        if !Image::of(self.container).is_official() || self.command.has_word("su-exec") {
            return None;
        }
        // HashiCorp's image starts as root, and only its entrypoint switches the user.
        if !self.runs_entrypoint() || self.variable("CONSUL_DISABLE_PERM_MGMT").is_some() {
            return Some(0);
        }
        self.variable("CONSUL_UID")
            .map_or(Some(IMAGE_USER), |user| user.parse().ok())
    }

    /// Whether the manifest passes an ACL token to convene in this container. `hidden_variables`
    /// are the names that `envFrom` is known to set.
    pub fn has_token(&self, hidden_variables: &[String]) -> bool {
        let is_declared = |name: &&str| {
            self.variable(name).is_some() || hidden_variables.iter().any(|other| other == name)
        };
        TOKEN_VARIABLES.iter().any(is_declared) || self.sets_token_in_script()
    }

    /// Whether the container's command sets a token, or a preStop hook that may call convene.
    pub fn sets_token_in_script(&self) -> bool {
        let hook = self.pre_stop();
        let may_call_convene = self.form.exits_before_agent() && hook.may_call_leave();
        TOKEN_VARIABLES.iter().any(|name| {
            self.command.sets_variable(name) || may_call_convene && hook.sets_variable(name)
        })
    }

    /// Returns the environment variables that have no effect, because only the entrypoint of
    /// Consul's image reads them. `hidden_variables` are the names that `envFrom` is known to set.
    pub fn ignored_variables(&self, hidden_variables: &[String]) -> Vec<&'static str> {
        // Bitnami's scripts give these variables their own meaning.
        if self.is_bitnami() {
            return Vec::new();
        }
        let mut command = joined_command(self.container);
        if self.container.command.is_none() {
            command = format!("{ENTRYPOINT} {command}");
        }
        let mut ignored = entrypoint::ignored_variables(&command, |name| {
            match self.environment.variables.get(name) {
                Some(Some(value)) => Some(EnvValue::Literal(value.clone())),
                Some(None) => Some(EnvValue::Unknown),
                None => (hidden_variables.iter().any(|other| other == name))
                    .then_some(EnvValue::Unknown),
            }
        });
        let is_data_dir = |name: &str| {
            self.variable(name)
                .is_some_and(|it| Some(it) == self.data_dir)
        };
        ignored.retain(|name| *name != "CONSUL_DATA_DIR" || !is_data_dir(name));
        ignored
    }

    /// Whether the unknown part of the configuration may contain `text`, such as `provider=k8s`.
    /// Write `text` in lower case with underscores, and with `=` also for JSON's `:`.
    pub fn may_contain(&self, text: &str) -> bool {
        self.possible_sources.iter().any(|source| {
            let source = source.replace([' ', '\\', '"'], "").to_lowercase();
            source.replace(':', "=").replace('-', "_").contains(text)
        })
    }
}

/// Returns the init container that runs `convene init`.
pub fn init_container(pod: &PodSpec) -> Option<&Container> {
    let mut containers = pod.init_containers.iter().flatten();
    containers.find(|container| CommandLine::of(container).runs_init())
}

/// Whether a container uses Consul's image or starts an agent.
pub fn runs_consul(container: &Container) -> bool {
    let image = Image::of(container);
    let command = CommandLine::of(container);
    image.is_named_consul()
        || command.names_consul_agent() && !runs_other_agent(container)
        || !command.agent_calls().is_empty()
            && image.repository.contains("consul")
            && !image.is_other_agent()
        || command.calls_convene("run")
}

/// Whether `agent` in this container is the subcommand of another program, such as Nomad. That is
/// not the case if the command names Consul's binary, which someone may have added to the image.
pub fn runs_other_agent(container: &Container) -> bool {
    Image::of(container).is_other_agent()
        && (CommandLine::of(container).agent_calls().iter())
            .all(|(program, _)| program.is_none_or(is_entrypoint))
}

/// Returns the containers that keep running: the regular ones, and then the native sidecars.
pub fn running_containers(pod: &PodSpec) -> impl Iterator<Item = &Container> {
    let init_containers = pod.init_containers.iter().flatten();
    let sidecars = init_containers.filter(|it| it.restart_policy.as_deref() == Some("Always"));
    pod.containers.iter().chain(sidecars)
}

/// Returns the container that most likely runs the agent. A sidecar can use Consul's image too, for
/// example to save snapshots. `claims` are the names of the StatefulSet's claim templates.
pub fn agent_container<'a>(pod: &'a PodSpec, claims: &[String]) -> Option<&'a Container> {
    running_containers(pod)
        .filter(|container| runs_consul(container))
        .min_by_key(|container| Reverse(agent_score(container, claims)))
        .or(pod.containers.first())
}

/// Counts the hints that a container runs the agent.
fn agent_score(container: &Container, claims: &[String]) -> usize {
    let mut ports = container.ports.iter().flatten();
    // Without a command, the image starts an agent.
    let starts_agent =
        arguments(container).is_empty() || !CommandLine::of(container).agent_calls().is_empty();
    let mounts = mounts(container);
    let has_claim = mounts.iter().any(|mount| claims.contains(&mount.name));
    let hints = [
        starts_agent,
        has_claim || mounts.iter().any(|it| it.mount_path == DEFAULT_DATA_DIR),
        // A client sidecar can match both hints above.
        starts_agent && has_claim,
        ports.any(|port| port.container_port == i32::from(SERVER_PORT)),
        container.name == "consul",
    ];
    hints.into_iter().filter(|hint| *hint).count()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn agent_with_a_claim_is_preferred_to_a_client_sidecar() {
        let container = |name, volume| {
            let mounts = json!([{"name": volume, "mountPath": "/consul/data"}]);
            json!({"name": name, "image": "consul", "args": ["agent"], "volumeMounts": mounts})
        };
        let pod =
            json!({"containers": [container("client", "scratch"), container("server", "data")]});
        let pod: PodSpec = serde_json::from_str(&pod.to_string()).unwrap();
        let claims = ["data".to_owned()];
        assert_eq!(agent_container(&pod, &claims).unwrap().name, "server");
    }
}
