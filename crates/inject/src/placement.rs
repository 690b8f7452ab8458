//! Detects how a container starts the Consul agent, and wraps that command in `convene run`.

use super::form::{Form, calls_convene, pre_stop};
use super::programs::{CONSUL_ENTRYPOINT, CONVENE, is_consul, is_convene, is_shell};
use super::script::{self, ScriptRewrite};
use super::values::{items, strings};
use super::version;
use serde_json::{Value, json};

/// The environment variable that enables convene's HTTP probes. If the agent is started by a script
/// that `inject` cannot read, users also set this variable to declare that the script calls
/// convene.
pub const PROBE_PORT_VAR: &str = "CONVENE_PROBE_PORT";
/// The config file that `convene init` writes, relative to the data directory.
pub const AGENT_CONFIG: &str = "convene/agent.json";
/// The prefix for a container's command.
const RUN_PREFIX: [&str; 3] = [CONVENE, "run", "--"];
/// The default command of Bitnami's image. `run.sh` starts Consul by absolute path and cannot be
/// wrapped, so [`BITNAMI_SCRIPT`] replaces it.
const BITNAMI_DEFAULT_COMMAND: &str = "/opt/bitnami/scripts/consul/run.sh";
const BITNAMI_SCRIPT: &str = r#". /opt/bitnami/scripts/consul-env.sh
/opt/bitnami/scripts/consul/setup.sh
[ "$CONSUL_AGENT_MODE" = client ] || set -- -server
exec /convene/convene run -- "$CONSUL_BASE_DIR/bin/consul" agent "$@" -config-dir="$CONSUL_CONF_DIR" \
  -log-file="$CONSUL_LOG_FILE" -disable-host-node-id="$CONSUL_DISABLE_HOST_NODE_ID" \
  ${CONSUL_BIND_ADDR:+-bind="$CONSUL_BIND_ADDR"}
"#;

/// Where convene goes in a container that starts an agent.
#[derive(Debug, PartialEq, Eq)]
pub enum Placement {
    /// The container already uses convene, and its command needs no change.
    AlreadyUsesConvene,
    /// The container already uses convene, but its script needs `exec` to pass SIGTERM on.
    AddExec(ScriptEdit),
    /// These arguments are prepended to the container's command.
    Command(Vec<&'static str>),
    /// convene goes in front of the agent in the inline script.
    Script(ScriptEdit),
    /// The container runs Bitnami's default command, which [`BITNAMI_SCRIPT`] replaces.
    Bitnami,
    /// Without arguments, Consul's image runs `agent -dev`, which persists nothing.
    NoArguments,
    /// The agent is started by a script that `inject` cannot edit, so the user has to edit it.
    /// Holds the script's path or a description, for the error message.
    Unclear(String),
    /// The inline script would not pass SIGTERM on.
    NoSigterm,
}

/// The new text of an inline script, and its position in `command` or `args`.
#[derive(Debug, PartialEq, Eq)]
pub struct ScriptEdit {
    field: &'static str,
    index: usize,
    text: String,
}

impl Placement {
    /// Returns `None` if the container starts no agent.
    pub fn find(container: &Value, form: Form) -> Option<Self> {
        let command: Vec<&str> = strings(&container["command"])
            .chain(strings(&container["args"]))
            .collect();
        if command.iter().any(|word| is_convene(word)) {
            return Some(Self::AlreadyUsesConvene);
        }
        if let Some(placement) = Self::in_script(container, script::exec_convene, Self::AddExec) {
            return Some(placement);
        }
        if form == Form::Init {
            return Self::find_in_init_form(container, &command);
        }
        if variables(container).any(|variable| variable["name"] == PROBE_PORT_VAR) {
            return Some(Self::AlreadyUsesConvene);
        }
        if inline_script(container).is_some() {
            return Self::in_script(container, script::wrap_agent, Self::Script);
        }
        Self::in_command(container, &command)
    }

    /// Like [`Self::find`], for a Pod whose init container runs `convene init`. The agent's command
    /// then needs no `convene run`, so at most a missing `exec` is added.
    fn find_in_init_form(container: &Value, command: &[&str]) -> Option<Self> {
        if let Some(placement) = Self::in_script(container, script::exec_agent, Self::AddExec) {
            return Some(placement);
        }
        // Even if the command is not recognized, a `convene leave` hook or a reference to convene's
        // config file shows that the container runs an agent.
        let runs_agent = calls_convene(pre_stop(container), "leave")
            || command.iter().any(|word| word.contains(AGENT_CONFIG));
        match Self::in_command(container, command) {
            Some(Self::NoArguments) => Some(Self::NoArguments),
            Some(_) => Some(Self::AlreadyUsesConvene),
            None => runs_agent.then_some(Self::AlreadyUsesConvene),
        }
    }

    /// Applies `edit` to the container's inline script, and wraps a changed script in the variant
    /// `if_changed`. `None` if there is no script, or if `edit` finds nothing in it.
    fn in_script(
        container: &Value,
        edit: fn(&str) -> ScriptRewrite,
        if_changed: fn(ScriptEdit) -> Self,
    ) -> Option<Self> {
        let (field, index, text) = inline_script(container)?;
        match edit(text) {
            ScriptRewrite::NoCall => None,
            ScriptRewrite::Unchanged => Some(Self::AlreadyUsesConvene),
            ScriptRewrite::Changed(text) => Some(if_changed(ScriptEdit { field, index, text })),
            ScriptRewrite::NoSigterm => Some(Self::NoSigterm),
            ScriptRewrite::Unclear => Some(Self::Unclear("the script in its command".to_owned())),
        }
    }

    /// Finds the placement for a command that is a plain argument list, without an inline script.
    fn in_command(container: &Value, command: &[&str]) -> Option<Self> {
        let uses_entrypoint = strings(&container["command"]).next().is_none();
        if command
            .windows(2)
            .any(|pair| matches!(pair, [program, "agent"] if is_consul(program)))
        {
            // Setting `command` overrides the image's entrypoint, so call the entrypoint
            // explicitly.
            let entrypoint =
                (uses_entrypoint && runs_consul_image(container)).then_some(CONSUL_ENTRYPOINT);
            return Some(Self::Command(
                RUN_PREFIX.into_iter().chain(entrypoint).collect(),
            ));
        }
        match command {
            ["agent", ..] if uses_entrypoint => Some(Self::Command(RUN_PREFIX.to_vec())),
            [] | [.., BITNAMI_DEFAULT_COMMAND] if is_bitnami(container) => Some(Self::Bitnami),
            [] if runs_consul_image(container) => Some(Self::NoArguments),
            _ if runs_consul_image(container) => {
                let script_path = command.iter().find(|word| word.ends_with(".sh"))?;
                Some(Self::Unclear((*script_path).to_owned()))
            }
            _ => None,
        }
    }

    pub fn apply(&self, container: &mut Value) {
        match self {
            Self::Command(words) => {
                let command = words.iter().copied().chain(strings(&container["command"]));
                container["command"] = command.collect();
            }
            Self::Script(edit) | Self::AddExec(edit) => {
                container[edit.field][edit.index] = json!(edit.text);
            }
            Self::Bitnami => {
                container["command"] = json!(["/bin/bash", "-ec"]);
                container["args"] = json!([BITNAMI_SCRIPT]);
            }
            Self::AlreadyUsesConvene | Self::NoArguments | Self::Unclear(_) | Self::NoSigterm => {}
        }
    }
}

/// Returns the argument after a shell's `-c`, `-ec` or similar, with its field and index.
fn inline_script(container: &Value) -> Option<(&'static str, usize, &str)> {
    ["command", "args"]
        .into_iter()
        .flat_map(|field| {
            items(&container[field])
                .enumerate()
                .filter_map(move |(index, word)| Some((field, index, word.as_str()?)))
        })
        .skip_while(|(.., word)| !is_shell(word))
        .skip_while(|(.., word)| !(word.starts_with('-') && word.ends_with('c')))
        .nth(1)
}

/// Whether the image is Consul's official one, possibly from a mirror.
fn runs_consul_image(container: &Value) -> bool {
    let image = container["image"].as_str().unwrap_or_default();
    ["consul", "consul-enterprise"].contains(&version::image_name(image))
}

/// Whether the container runs a server from Bitnami's image, possibly from a mirror.
fn is_bitnami(container: &Value) -> bool {
    runs_consul_image(container)
        && container.to_string().contains("bitnami")
        && !variables(container).any(|variable| {
            variable["name"] == "CONSUL_AGENT_MODE" && variable["value"] == "client"
        })
}

fn variables(container: &Value) -> impl Iterator<Item = &Value> {
    items(&container["env"])
}
