//! Detects environment variables that have no effect, because only the entrypoint script of
//! Consul's image reads them and the container's command bypasses that script.
//!
//! convene never applies these variables itself, because that could, for example, enable ACLs in
//! the middle of a rollout. It never prints their values, which may contain secrets.

use std::ffi::OsStr;
use std::path::Path;

/// The entrypoint script of Consul's image, which adds flags to the agent's command
/// (<https://github.com/hashicorp/consul/blob/v1.22.6/.release/docker/docker-entrypoint.sh>).
pub const ENTRYPOINT: &str = "docker-entrypoint.sh";
/// Where the script writes `local.json`, unless `CONSUL_CONFIG_DIR` is set.
pub const CONFIG_DIR: &str = "/consul/config";
/// The environment variable whose value the script writes to `local.json`.
pub const LOCAL_CONFIG: &str = "CONSUL_LOCAL_CONFIG";

/// What the script uses an environment variable for.
#[derive(Clone, Copy)]
enum Purpose {
    /// Writing `local.json`, regardless of the script's arguments.
    File,
    /// Adding a flag, if the first argument is `agent`.
    Flag,
    /// Setting up the Unix user that runs the agent, if the first argument is `agent` or `consul`.
    User,
}

/// The environment variables that the script reads. `CONSUL_DISABLE_PERM_MGMT` is not listed: it
/// turns off the script's `chown` of Consul's directories, so bypassing the script has the same
/// effect.
const VARIABLES: [(&str, Purpose); 10] = [
    (LOCAL_CONFIG, Purpose::File),
    ("CONSUL_BIND", Purpose::Flag),
    ("CONSUL_BIND_INTERFACE", Purpose::Flag),
    ("CONSUL_CLIENT", Purpose::Flag),
    ("CONSUL_CLIENT_INTERFACE", Purpose::Flag),
    ("CONSUL_CONFIG_DIR", Purpose::Flag),
    ("CONSUL_DATA_DIR", Purpose::Flag),
    ("CONSUL_UID", Purpose::User),
    ("CONSUL_GID", Purpose::User),
    ("CONSUL_ALLOW_PRIVILEGED_PORTS", Purpose::User),
];

/// The value of an environment variable that is set.
pub enum EnvValue {
    Literal(String),
    /// The value comes from a Secret or ConfigMap.
    Unknown,
}

/// Returns the script's environment variables that are set but have no effect on the agent started
/// by `command`, which may be a shell script. Returns nothing if `command` does not visibly start
/// an agent.
pub fn ignored_variables(
    command: &str,
    value_of: impl Fn(&str) -> Option<EnvValue>,
) -> Vec<&'static str> {
    let words: Vec<_> = tokenize(command).collect();
    let Some(agent_at) = words.windows(2).position(starts_agent) else {
        return Vec::new();
    };
    // The script's first argument, or `None` if the command bypasses the script.
    let script_argument = words
        .iter()
        .take(agent_at + 1)
        .rposition(is_entrypoint)
        .and_then(|at| words.get(at + 1).copied());
    // The agent is assumed to read `local.json` if its command contains this text, which is
    // normally the directory of that file.
    let search_text = match value_of("CONSUL_CONFIG_DIR") {
        Some(EnvValue::Literal(directory)) if !directory.is_empty() => directory,
        // The directory is unknown, so any `-config-dir` or `-config-file` flag might refer to it.
        Some(EnvValue::Unknown) => "-config-".to_owned(),
        _ => CONFIG_DIR.to_owned(),
    };
    let reads_local_json =
        command.contains(search_text.trim_end_matches('/')) || words.contains(&"CONSUL_CONFIG_DIR");

    VARIABLES
        .into_iter()
        .filter(|(_, purpose)| match (script_argument, purpose) {
            (Some("agent"), _) | (Some("consul"), Purpose::User) => false,
            (Some(_), Purpose::File) => !reads_local_json,
            _ => true,
        })
        .filter(|(name, _)| value_of(name).is_some_and(|value| !is_forwarded(&words, name, value)))
        .map(|(name, _)| name)
        .collect()
}

/// Whether the command itself passes the variable to the agent, by name or as a literal value.
fn is_forwarded(words: &[&str], name: &str, value: EnvValue) -> bool {
    words.contains(&name)
        || matches!(value, EnvValue::Literal(text) if tokenize(&text).all(|part| words.contains(&part)))
}

/// Splits a command into flags, values and variable names. `convene run -- agent` runs the
/// entrypoint script, so a `--` directly before `agent` is replaced with the script's name.
fn tokenize(command: &str) -> impl Iterator<Item = &str> {
    let mut words = command
        .split(|next: char| next.is_whitespace() || "=:\"'\\$(){}".contains(next))
        .filter(|word| !word.is_empty())
        .peekable();
    std::iter::from_fn(move || match words.next()? {
        "--" if words.peek() == Some(&"agent") => Some(ENTRYPOINT),
        word => Some(word),
    })
}

/// Whether two consecutive words of a command are `consul agent` or `docker-entrypoint.sh agent`.
pub(super) fn starts_agent(pair: &[impl AsRef<OsStr>]) -> bool {
    matches!(pair, [program, word] if word.as_ref() == "agent" && is_consul(program.as_ref()))
}

/// Whether `program` is Consul or its image's entrypoint script. Also matches renamed binaries,
/// such as `consul-1.22`.
pub fn is_consul(program: impl AsRef<Path>) -> bool {
    let name = program.as_ref().file_name().unwrap_or_default();
    name.to_string_lossy().to_lowercase().contains("consul") || is_entrypoint(program)
}

/// Whether `program` is the entrypoint script of Consul's image.
pub fn is_entrypoint(program: impl AsRef<Path>) -> bool {
    program.as_ref().ends_with(ENTRYPOINT)
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOCAL: &str = LOCAL_CONFIG;
    const BIND: &str = "CONSUL_BIND_INTERFACE";
    const DATA: &str = "CONSUL_DATA_DIR";
    const UID: &str = "CONSUL_UID";

    #[test]
    fn reports_variables_that_never_reach_the_agent() {
        let all_variables = [LOCAL, BIND, DATA, UID];
        let convene_run = Some("/convene/convene run --");
        let cases: [(Option<&str>, &str, &[&str]); 15] = [
            (
                convene_run,
                "consul agent -data-dir=/consul/data",
                &all_variables,
            ),
            (
                convene_run,
                "consul agent -config-dir=/consul/config",
                &all_variables,
            ),
            (Some("/bin/consul"), "agent", &all_variables),
            (
                Some("sh -ec"),
                "exec consul agent \\\n -server",
                &all_variables,
            ),
            (convene_run, "agent -server", &[]),
            (None, "agent -server", &[]),
            (Some("dumb-init /bin/docker-entrypoint.sh"), "agent", &[]),
            // The script runs but adds no flags, so the agent never reads `local.json`.
            (None, "consul agent", &[LOCAL, BIND, DATA]),
            (
                convene_run,
                "docker-entrypoint.sh consul agent -config-dir /consul/config",
                &[BIND, DATA],
            ),
            // The script runs before convene.
            (
                None,
                "convene run -- consul agent -config-file=/consul/config/local.json",
                &[BIND, DATA, UID],
            ),
            (
                convene_run,
                "consul agent -data-dir=/data",
                &[LOCAL, BIND, UID],
            ),
            (
                convene_run,
                "su-exec 100:1000 consul agent -hcl=$(CONSUL_LOCAL_CONFIG)",
                &[BIND, DATA],
            ),
            (
                Some("sh -c"),
                "consul agent -data-dir=\"${CONSUL_DATA_DIR}\" -bind='{{GetInterfaceIP \"eth1\"}}'",
                &[LOCAL, UID],
            ),
            // These commands do not visibly start a Consul agent.
            (Some("/start.sh"), "", &[]),
            (Some("vault"), "agent", &[]),
        ];
        let value_of = |name: &str| match name {
            LOCAL => Some(EnvValue::Unknown),
            BIND => Some(EnvValue::Literal("eth1".to_owned())),
            DATA => Some(EnvValue::Literal("/data".to_owned())),
            UID => Some(EnvValue::Literal("100".to_owned())),
            "CONSUL_CLIENT" => Some(EnvValue::Literal(String::new())),
            _ => None,
        };
        for (command, args, expected) in cases {
            let command = format!("{} {args}", command.unwrap_or(ENTRYPOINT));
            assert_eq!(ignored_variables(&command, value_of), expected, "{command}");
        }
    }
}
