//! The variables that only the entrypoint script of Consul's image reads, and when they have no
//! effect.
//!
//! convene never applies such a variable itself: that could turn on ACLs in the middle of a
//! rollout. It never shows a value, which may have secrets.

use k8s_openapi::api::core::v1::Container;
use std::path::Path;

/// The entrypoint script of Consul's image, which adds flags to the agent's command
/// (<https://github.com/hashicorp/consul/blob/v1.22.6/.release/docker/docker-entrypoint.sh>).
pub const ENTRYPOINT: &str = "docker-entrypoint.sh";
/// Where the script writes `local.json`, unless `CONSUL_CONFIG_DIR` is set.
pub const CONFIG_DIR: &str = "/consul/config";
pub const LOCAL_CONFIG: &str = "CONSUL_LOCAL_CONFIG";

/// What the script does with a variable.
#[derive(Clone, Copy)]
enum Use {
    /// It writes `local.json`, whatever its arguments are.
    File,
    /// It adds a flag, if its first argument is `agent`.
    Flag,
    /// It prepares the agent's user, if its first argument is `agent` or `consul`.
    User,
}

/// `CONSUL_DISABLE_PERM_MGMT` is not among them: it only turns off a part of the script.
const VARIABLES: [(&str, Use); 10] = [
    (LOCAL_CONFIG, Use::File),
    ("CONSUL_BIND", Use::Flag),
    ("CONSUL_BIND_INTERFACE", Use::Flag),
    ("CONSUL_CLIENT", Use::Flag),
    ("CONSUL_CLIENT_INTERFACE", Use::Flag),
    ("CONSUL_CONFIG_DIR", Use::Flag),
    ("CONSUL_DATA_DIR", Use::Flag),
    ("CONSUL_UID", Use::User),
    ("CONSUL_GID", Use::User),
    ("CONSUL_ALLOW_PRIVILEGED_PORTS", Use::User),
];

/// The value of a variable that is set.
pub enum Value {
    Is(String),
    /// It comes from a Secret or a ConfigMap.
    Unknown,
}

/// Returns the variables that are set, but have no effect on the agent that `command` starts.
/// `command` may be a script. If it does not show the agent's start, nothing is known.
pub fn ignored(command: &str, value_of: impl Fn(&str) -> Option<Value>) -> Vec<&'static str> {
    let words: Vec<_> = parts(command).collect();
    let Some(agent_at) = words.windows(2).position(starts_agent) else {
        return Vec::new();
    };
    let first_argument = words
        .iter()
        .take(agent_at + 1)
        .rposition(is_entrypoint)
        .and_then(|at| words.get(at + 1).copied());
    let directory = match value_of("CONSUL_CONFIG_DIR") {
        Some(Value::Is(directory)) if !directory.is_empty() => directory,
        // Then any `-config-dir` or `-config-file` may mean this directory.
        Some(Value::Unknown) => "-config-".to_owned(),
        _ => CONFIG_DIR.to_owned(),
    };
    let reads_file =
        command.contains(directory.trim_end_matches('/')) || words.contains(&"CONSUL_CONFIG_DIR");

    VARIABLES
        .into_iter()
        .filter(|(_, usage)| match (first_argument, usage) {
            (Some("agent"), _) | (Some("consul"), Use::User) => false,
            (Some(_), Use::File) => !reads_file,
            _ => true,
        })
        .filter(|(name, _)| value_of(name).is_some_and(|value| !is_passed_on(&words, name, value)))
        .map(|(name, _)| name)
        .collect()
}

/// Whether the command passes a variable on by itself: by its name, or with its value in place.
fn is_passed_on(words: &[&str], name: &str, value: Value) -> bool {
    words.contains(&name)
        || matches!(value, Value::Is(text) if parts(&text).all(|part| words.contains(&part)))
}

/// Works like [`ignored`] for a container of a manifest. `inherited` has the names of the
/// variables that its `envFrom` sets.
pub fn ignored_in(container: &Container, inherited: &[String]) -> Vec<&'static str> {
    // Without a command, Kubernetes runs the image's entrypoint.
    let program = container.command.clone();
    let mut words = program.unwrap_or_else(|| vec![ENTRYPOINT.to_owned()]);
    words.extend(container.args.iter().flatten().cloned());
    ignored(&words.join(" "), |name| {
        let mut variables = container.env.iter().flatten();
        match variables.rfind(|variable| variable.name == name) {
            Some(variable) if variable.value_from.is_some() => Some(Value::Unknown),
            Some(variable) => variable.value.clone().map(Value::Is),
            None => inherited
                .iter()
                .any(|other| other == name)
                .then_some(Value::Unknown),
        }
    })
}

/// Splits a command into its flags, values and names of variables. `convene run -- agent` runs the
/// script, so this puts the script's name there.
fn parts(command: &str) -> impl Iterator<Item = &str> {
    let mut words = command
        .split(|next: char| next.is_whitespace() || "=:\"'\\$(){}".contains(next))
        .filter(|word| !word.is_empty())
        .peekable();
    std::iter::from_fn(move || match words.next()? {
        "--" if words.peek() == Some(&"agent") => Some(ENTRYPOINT),
        word => Some(word),
    })
}

fn starts_agent(pair: &[&str]) -> bool {
    matches!(pair, [program, "agent"] if is_consul(program))
}

/// Whether a program is Consul or the entrypoint of its image. The binary may be called
/// `consul-1.22`.
pub(super) fn is_consul(program: impl AsRef<Path>) -> bool {
    let name = program.as_ref().file_name().unwrap_or_default();
    name.to_string_lossy().to_lowercase().contains("consul") || is_entrypoint(program)
}

pub(super) fn is_entrypoint(program: impl AsRef<Path>) -> bool {
    program.as_ref().ends_with(ENTRYPOINT)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    const LOCAL: &str = LOCAL_CONFIG;
    const BIND: &str = "CONSUL_BIND_INTERFACE";
    const DATA: &str = "CONSUL_DATA_DIR";
    const UID: &str = "CONSUL_UID";

    #[test]
    fn a_variable_counts_only_where_the_script_or_the_command_uses_it() {
        let all = [LOCAL, BIND, DATA, UID];
        let run = Some("/convene/convene run --");
        let cases: [(Option<&str>, &str, &[&str]); 15] = [
            (run, "consul agent -data-dir=/consul/data", &all),
            (run, "consul agent -config-dir=/consul/config", &all),
            (Some("/bin/consul"), "agent", &all),
            (Some("sh -ec"), "exec consul agent \\\n -server", &all),
            (run, "agent -server", &[]),
            (None, "agent -server", &[]),
            (Some("dumb-init /bin/docker-entrypoint.sh"), "agent", &[]),
            // The script runs, but adds no flags. So nobody reads its file.
            (None, "consul agent", &[LOCAL, BIND, DATA]),
            (
                run,
                "docker-entrypoint.sh consul agent -config-dir /consul/config",
                &[BIND, DATA],
            ),
            // The script runs before convene.
            (
                None,
                "convene run -- consul agent -config-file=/consul/config/local.json",
                &[BIND, DATA, UID],
            ),
            (run, "consul agent -data-dir=/data", &[LOCAL, BIND, UID]),
            (
                run,
                "su-exec 100:1000 consul agent -hcl=$(CONSUL_LOCAL_CONFIG)",
                &[BIND, DATA],
            ),
            (
                Some("sh -c"),
                "consul agent -data-dir=\"${CONSUL_DATA_DIR}\" -bind='{{GetInterfaceIP \"eth1\"}}'",
                &[LOCAL, UID],
            ),
            // Nothing shows what these start.
            (Some("/start.sh"), "", &[]),
            (Some("vault"), "agent", &[]),
        ];
        let env = json!([
            {"name": LOCAL, "valueFrom": {"secretKeyRef": {"name": "a", "key": "b"}}},
            {"name": BIND, "value": "eth1"},
            {"name": DATA, "value": "/data"},
            {"name": UID, "value": "100"},
            {"name": "CONSUL_CLIENT", "value": ""},
            {"name": "CONSUL_DISABLE_PERM_MGMT", "value": "true"},
        ]);
        for (command, args, expected) in cases {
            let command = command.map(|command| [command]);
            let container = json!({"name": "a", "command": command, "args": [args], "env": env});
            let container = serde_json::from_value(container).unwrap();
            assert_eq!(ignored_in(&container, &[]), expected, "{command:?} {args}");
        }
    }
}
