//! Detects how a container starts the Consul agent, and wraps that command in `convene run`.

use crate::values::{items, strings};
use convene_consul::config::command::RENDERED_CONFIG;
use convene_consul::config::entrypoint::ENTRYPOINT;
use convene_pod::shell::{Script, ScriptRewrite};
use convene_pod::{
    Agent, Form, Image, Role, agent_container, arguments, is_wrapped_in_convene, runs_consul,
    runs_other_agent, shell,
};
use serde_json::{Value, json};

/// The default path of convene in the agent's container.
pub const CONVENE: &str = "/convene/convene";
/// The environment variable that enables convene's HTTP probes. If the agent is started by a script
/// that `inject` cannot read, users also set this variable to declare that the script calls
/// convene.
pub const PROBE_PORT_VAR: &str = "CONVENE_PROBE_PORT";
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
#[derive(Debug, Clone, PartialEq, Eq)]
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
    /// The agent is started by a script that `inject` cannot edit, so the user has to edit it.
    /// Holds the script's path or a description, for the error message.
    Unclear(String),
    /// The inline script would not pass SIGTERM on.
    NoSigterm { line: usize },
    /// In the inline script, this `&&` or `||` follows the `exec` of the agent.
    OperatorAfterExec { line: usize, operator: &'static str },
    /// The inline script has a quote without an end, after which it may start any agent.
    Unterminated { line: usize },
}

/// The new text of an inline script, and its position in `command` or `args`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScriptEdit {
    field: &'static str,
    index: usize,
    text: String,
}

impl Placement {
    /// Returns `None` if the container starts no agent.
    pub fn find(container: &Value, agent: &Agent) -> Option<Self> {
        if runs_other_agent(agent.container) {
            return None;
        }
        if is_wrapped_in_convene(agent.container) {
            return Some(Self::AlreadyUsesConvene);
        }
        if let Some(placement) = Self::in_script(container, |it| it.exec_convene(), Self::AddExec) {
            return Some(placement);
        }
        if agent.form == Form::Init {
            return Self::find_in_init_form(container, agent);
        }
        if agent.variable(PROBE_PORT_VAR).is_some() && agent.form == Form::Run {
            return Some(Self::AlreadyUsesConvene);
        }
        let placement = if let Some((.., text)) = inline_script(container) {
            if let Some(line) = Script::parse(text).line_that_may_hide_agent()
                && is_consul_container(agent)
            {
                return Some(Self::Unterminated { line });
            }
            let wrap = |script: &Script| script.wrap_agent(&format!("{CONVENE} run -- "));
            Self::in_script(container, wrap, Self::Script)
        } else {
            Self::in_command(agent)
        };
        placement.or_else(|| Self::find_indirect(container, agent))
    }

    /// Recognizes a server whose command cannot be located, as in `exec $BINARY agent -server`, so
    /// that it is refused instead of skipped.
    fn find_indirect(container: &Value, agent: &Agent) -> Option<Self> {
        if !is_consul_container(agent) {
            return None;
        }
        let script = inline_script(container).map(|(.., text)| Script::parse(text));
        if let Some(line) = script.and_then(|script| script.line_with(" -server")) {
            return Some(Self::unclear_line(line));
        }
        let is_server = agent.role() == Role::Server && !agent.flags.is_empty();
        let place = (agent.command.script_file()).or(is_server.then_some("its command"))?;
        Some(Self::Unclear(place.to_owned()))
    }

    fn unclear_line(line: usize) -> Self {
        Self::Unclear(format!(
            "the script in its command (see line {line} of the script)"
        ))
    }

    /// Like [`Self::find`], for a Pod whose init container runs `convene init`. The agent's command
    /// then needs no `convene run`, so at most a missing `exec` is added.
    fn find_in_init_form(container: &Value, agent: &Agent) -> Option<Self> {
        if let Some(placement) = Self::in_script(container, |it| it.exec_agent(), Self::AddExec) {
            return Some(placement);
        }
        // Even if the command is not recognized, a `convene leave` hook or a reference to convene's
        // config file shows that the container runs an agent.
        let runs_agent = agent.pre_stop().calls_convene("leave")
            || agent
                .command
                .words()
                .any(|word| word.contains(RENDERED_CONFIG))
            || Self::in_command(agent).is_some();
        runs_agent.then_some(Self::AlreadyUsesConvene)
    }

    /// Applies `edit` to the container's inline script, and wraps a changed script in the variant
    /// `if_changed`. `None` if there is no script, or if `edit` finds nothing in it.
    fn in_script(
        container: &Value,
        edit: fn(&Script) -> ScriptRewrite,
        if_changed: fn(ScriptEdit) -> Self,
    ) -> Option<Self> {
        let (field, index, text) = inline_script(container)?;
        match edit(&Script::parse(text)) {
            ScriptRewrite::NoCall => None,
            ScriptRewrite::Unchanged => Some(Self::AlreadyUsesConvene),
            ScriptRewrite::Changed(text) => Some(if_changed(ScriptEdit { field, index, text })),
            ScriptRewrite::NoSigterm { line } => Some(Self::NoSigterm { line }),
            ScriptRewrite::OperatorAfterExec { line, operator } => {
                Some(Self::OperatorAfterExec { line, operator })
            }
            ScriptRewrite::Unclear { line } => Some(Self::unclear_line(line)),
        }
    }

    /// Finds the placement for a command that is a plain argument list, without an inline script.
    fn in_command(agent: &Agent) -> Option<Self> {
        let command = arguments(agent.container);
        let uses_entrypoint = agent.container.command.iter().all(Vec::is_empty);
        let has_consul_image = Image::of(agent.container).is_named_consul();
        if agent.command.names_consul_agent() && command.contains(&"agent") {
            // Setting `command` overrides the image's entrypoint, so call the entrypoint
            // explicitly.
            let entrypoint = (uses_entrypoint && has_consul_image).then_some(ENTRYPOINT);
            return Some(Self::Command(
                RUN_PREFIX.into_iter().chain(entrypoint).collect(),
            ));
        }
        match command[..] {
            ["agent", ..] if uses_entrypoint => Some(Self::Command(RUN_PREFIX.to_vec())),
            [] | [.., BITNAMI_DEFAULT_COMMAND] if agent.is_bitnami() => Some(Self::Bitnami),
            [] if has_consul_image => Some(Self::Unclear(
                "the entrypoint of its image, which this manifest does not show".to_owned(),
            )),
            _ if has_consul_image => Some(Self::Unclear(agent.command.script_file()?.to_owned())),
            _ => None,
        }
    }

    /// Whether the change adds an `exec` that disables the script's `trap … EXIT`.
    pub fn disables_exit_trap(&self, container: &Value) -> bool {
        matches!(self, Self::Script(_) | Self::AddExec(_))
            && inline_script(container).is_some_and(|(.., it)| Script::parse(it).runs_exit_trap())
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
            Self::AlreadyUsesConvene
            | Self::Unclear(_)
            | Self::NoSigterm { .. }
            | Self::OperatorAfterExec { .. }
            | Self::Unterminated { .. } => {}
        }
    }
}

/// Whether this container runs the Pod's Consul, and is not just a sidecar with Consul's image.
fn is_consul_container(agent: &Agent) -> bool {
    runs_consul(agent.container)
        && agent_container(agent.pod, &[]).is_some_and(|it| it.name == agent.container.name)
}

/// Returns the script of a command such as `sh -c SCRIPT`, with its field and index.
fn inline_script(container: &Value) -> Option<(&'static str, usize, &str)> {
    let words: Vec<_> = items(&container["command"])
        .chain(items(&container["args"]))
        .map(|word| word.as_str().unwrap_or_default())
        .collect();
    let index = shell::script_index(&words)?;
    Some(
        match index.checked_sub(items(&container["command"]).count()) {
            Some(index_in_args) => ("args", index_in_args, words[index]),
            None => ("command", index, words[index]),
        },
    )
}
