//! Finds out how a container starts Consul's agent, and puts convene in front of that command.

use super::programs::{CONVENE, ENTRYPOINT, is_consul, is_shell};
use super::script::{self, Script};
use super::values::strings;
use super::version;
use serde_json::{Value, json};
use std::path::Path;

/// The variable that turns on convene's probes. It also says that a person has put convene into a
/// script.
pub const PROBE_PORT: &str = "CONVENE_PROBE_PORT";
/// What convene writes in front of a container's command.
const RUN: [&str; 3] = [CONVENE, "run", "--"];
/// The command of Bitnami's image. It starts Consul by its path, so the script below takes its
/// place.
const BITNAMI_RUN: &str = "/opt/bitnami/scripts/consul/run.sh";
const BITNAMI: &str = r#". /opt/bitnami/scripts/consul-env.sh
/opt/bitnami/scripts/consul/setup.sh
[ "$CONSUL_AGENT_MODE" = client ] || set -- -server
exec /convene/convene run -- "$CONSUL_BASE_DIR/bin/consul" agent "$@" -config-dir="$CONSUL_CONF_DIR" \
  -log-file="$CONSUL_LOG_FILE" -disable-host-node-id="$CONSUL_DISABLE_HOST_NODE_ID" \
  ${CONSUL_BIND_ADDR:+-bind="$CONSUL_BIND_ADDR"}
"#;

/// Where convene goes in a container that starts an agent.
#[derive(Debug, PartialEq, Eq)]
pub enum Placement {
    /// `convene run` is already there.
    Present,
    /// An init container runs `convene init`, so Consul's command needs no change.
    Prepared,
    /// These words go in front of the container's command.
    Command(Vec<&'static str>),
    /// This script replaces the one in `command` or `args`.
    Script(&'static str, usize, String),
    Bitnami,
    /// Without arguments, Consul's image starts an agent that keeps no data.
    NoArguments,
    /// Only a person can write convene there. The text says where.
    Unclear(String),
}

impl Placement {
    /// Returns `None` if the container starts no agent.
    pub fn find(container: &Value) -> Option<Self> {
        let words: Vec<(&str, usize, &str)> = ["command", "args"]
            .into_iter()
            .flat_map(|field| {
                let words = strings(&container[field]).enumerate();
                words.map(move |(number, word)| (field, number, word))
            })
            .collect();
        let command: Vec<&str> = words.iter().map(|(.., word)| *word).collect();
        let is_image = strings(&container["command"]).next().is_none();
        if container["lifecycle"].to_string().contains(CONVENE) {
            return Some(Self::Prepared);
        }
        let calls_convene = command
            .iter()
            .any(|word| Path::new(word).ends_with("convene"));
        if calls_convene || variables(container).any(|variable| variable["name"] == PROBE_PORT) {
            return Some(Self::Present);
        }
        // The script comes after `-c`, `-ec` or the like.
        let script = words
            .iter()
            .skip_while(|(.., word)| !is_shell(word))
            .skip_while(|(.., word)| !(word.starts_with('-') && word.ends_with('c')))
            .nth(1);
        if let Some((field, number, text)) = script {
            return match script::edit(text) {
                Script::NoAgent => None,
                Script::Present => Some(Self::Present),
                Script::Changed(script) => Some(Self::Script(field, *number, script)),
                Script::Unclear => Some(Self::Unclear("the script in its command".to_owned())),
            };
        }
        if command
            .windows(2)
            .any(|pair| matches!(pair, [program, "agent"] if is_consul(program)))
        {
            let entrypoint = (is_image && runs_consul_image(container)).then_some(ENTRYPOINT);
            return Some(Self::Command(RUN.into_iter().chain(entrypoint).collect()));
        }
        match command[..] {
            ["agent", ..] if is_image => Some(Self::Command(RUN.to_vec())),
            [] | [.., BITNAMI_RUN] if is_bitnami(container) => Some(Self::Bitnami),
            [] if runs_consul_image(container) => Some(Self::NoArguments),
            _ if runs_consul_image(container) => {
                let program = command.iter().find(|word| word.ends_with(".sh"))?;
                Some(Self::Unclear((*program).to_owned()))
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
            Self::Script(field, number, script) => container[*field][*number] = json!(script),
            Self::Bitnami => {
                container["command"] = json!(["/bin/bash", "-ec"]);
                container["args"] = json!([BITNAMI]);
            }
            Self::Present | Self::Prepared | Self::NoArguments | Self::Unclear(_) => {}
        }
    }
}

/// Whether the image is Consul's own, or a copy of it.
fn runs_consul_image(container: &Value) -> bool {
    let image = container["image"].as_str().unwrap_or_default();
    ["consul", "consul-enterprise"].contains(&version::name(image))
}

/// Whether the container runs a server in Bitnami's image, also if the image is a copy.
fn is_bitnami(container: &Value) -> bool {
    runs_consul_image(container)
        && container.to_string().contains("bitnami")
        && !variables(container).any(|variable| {
            variable["name"] == "CONSUL_AGENT_MODE" && variable["value"] == "client"
        })
}

fn variables(container: &Value) -> impl Iterator<Item = &Value> {
    container["env"].as_array().into_iter().flatten()
}
