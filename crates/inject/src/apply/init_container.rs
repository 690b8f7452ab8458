//! Generates the init container for `--init-container`.
//!
//! `convene init` must see what the agent will see, so every run copies the agent's arguments,
//! mounts, environment and user again. The init container's other fields and convene's own flags
//! are written once, and the user may change them.

use super::{GRACE_PERIOD_VAR, convene_inits};
use crate::plan::init_container::InitContainer;
use crate::values::{copy_field, items, object_at, push, remove, strings, uses_entrypoint};
use convene_consul::config::command::RENDERED_CONFIG;
use convene_consul::config::entrypoint::ENTRYPOINT;
use serde_json::{Value, json};

/// Adds or updates the init container, and makes the agent load the file that it writes.
pub(super) fn wire(plan: &InitContainer, pod: &mut Value, container_index: usize) {
    let agent = &mut pod["containers"][container_index];
    let variables = agent["env"].clone();
    take_flag(agent, "config-file", |path| path.ends_with(RENDERED_CONFIG));
    take_flag(agent, "advertise", |address| is_pod_ip(&variables, address));
    let expect = take_flag(agent, "bootstrap-expect", |_| true).filter(|count| count != "0");
    let last_field = if agent["args"].is_array() {
        "args"
    } else {
        "command"
    };
    // Consul would reject the flags that follow a final `--`.
    if let Some(Value::Array(words)) = agent.get_mut(last_field) {
        words.pop_if(|word| word == "--");
    }
    // The removed flag may have been the only visible sign of a server.
    if expect.is_some() && !plan.has_server_setting {
        push(agent, last_field, json!("-server"));
    }
    let source = agent.clone();
    let flag = format!("-config-file={}", plan.config_file.display());
    push(agent, last_field, json!(flag));

    if let Some(container) = &plan.new {
        push(pod, "initContainers", container.clone());
    }
    for init in convene_inits(pod) {
        if let Some(count) = &expect {
            take_flag(init, "expect", |_| true);
            if let Some(Value::Array(args)) = init.get_mut("args") {
                args.insert(args.len().min(1), json!(format!("--expect={count}")));
            }
        }
        copy_agent(init, &source);
        init["volumeMounts"] = json!(plan.mounts);
    }
}

/// Whether a flag's value is a variable that holds the Pod's IP.
fn is_pod_ip(variables: &Value, value: &str) -> bool {
    let name = value
        .strip_prefix("$(")
        .and_then(|rest| rest.strip_suffix(')'));
    items(variables).any(|variable| {
        variable["name"].as_str() == name
            && variable["valueFrom"]["fieldRef"]["fieldPath"] == "status.podIP"
    })
}

/// Copies the agent's command, environment and user into the init container.
fn copy_agent(init: &mut Value, agent: &Value) {
    // `convene init` never runs this command. The entrypoint's name makes it add the same flags.
    init["args"] = strings(&init["args"])
        .take_while(|word| *word != "--")
        .chain(["--"])
        .chain(uses_entrypoint(agent).then_some(ENTRYPOINT))
        .chain(strings(&agent["command"]))
        .chain(strings(&agent["args"]))
        .collect();
    init["env"] = items(&agent["env"])
        .filter(|variable| variable["name"] != GRACE_PERIOD_VAR)
        .cloned()
        .collect();
    if init["env"] == json!([]) {
        remove(init, "env");
    }
    copy_field(init, agent, "envFrom");
    copy_field(init, agent, "workingDir");
    for field in ["runAsUser", "runAsGroup"] {
        if let Some(id) = agent["securityContext"].get(field) {
            object_at(init, &["securityContext"])[field] = id.clone();
        }
    }
}

/// Removes each `-NAME=VALUE` or `-NAME VALUE` with a matching value from a container's command.
/// Returns the last of these values, which is the one that takes effect.
fn take_flag(container: &mut Value, name: &str, matches: impl Fn(&str) -> bool) -> Option<String> {
    let mut last_value = None;
    for field in ["command", "args"] {
        let Some(Value::Array(words)) = container.get_mut(field) else {
            continue;
        };
        let mut index = 0;
        while index < words.len() {
            match leading_flag(&words[index..], name).filter(|(value, _)| matches(value)) {
                Some((value, word_count)) => {
                    last_value = Some(value.to_owned());
                    words.drain(index..index + word_count);
                }
                None => index += 1,
            }
        }
    }
    last_value
}

/// If `words` start with this flag, returns its value and the number of words that both occupy.
fn leading_flag<'a>(words: &'a [Value], name: &str) -> Option<(&'a str, usize)> {
    let flag = words.first()?.as_str()?.strip_prefix('-')?;
    match flag.trim_start_matches('-').strip_prefix(name)? {
        "" => Some((words.get(1)?.as_str()?, 2)),
        rest => Some((rest.strip_prefix('=')?, 1)),
    }
}
