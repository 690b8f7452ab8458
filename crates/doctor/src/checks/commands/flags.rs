//! Changes one of the agent's flags without repeating the others, which may contain secrets.

use super::rollout::with_rollout;
use super::{kubectl, quoted_json};
use convene_cluster::model::View;
use convene_pod::arguments;
use convene_report::{Advice, advice};
use serde_json::{Value, json};

/// Returns the commands that replace one of the agent's flags with the flags in `replacement`.
/// Only describes the edit if the flag is not a whole argument, as in a script.
pub fn replace_flag(view: &View, flag: &str, replacement: &[&str]) -> Advice {
    let object = view.stateful_set_ref();
    let name = flag.split('=').next().unwrap_or(flag);
    let edit = match replacement {
        [] => format!("remove {name}"),
        _ => format!("replace {name} with {}", replacement.join(" ")),
    };
    let command = match flag_patch(view, flag, replacement) {
        Some(patch) => format!("patch {object} --type=json -p {}", quoted_json(&patch)),
        None => format!("edit {object}"),
    };
    with_rollout(
        view,
        advice![
            format!("{edit}, here and in your manifest"),
            kubectl(view, &command)
        ],
    )
}

/// Returns a JSON patch for the StatefulSet, which fails if the flag has moved in the meantime.
fn flag_patch(view: &View, flag: &str, replacement: &[&str]) -> Option<Value> {
    let container = view.objects.container();
    let mut containers = view.objects.pod_spec().containers.iter().enumerate();
    let (index, declared) = containers.find(|(_, other)| other.name == container.name)?;
    let (field, position) = [("args", &container.args), ("command", &container.command)]
        .into_iter()
        .find_map(|(field, words)| {
            Some((
                field,
                words.as_ref()?.iter().rposition(|word| word == flag)?,
            ))
        })?;
    let list = format!("/spec/template/spec/containers/{index}/{field}");
    let mut operations = Vec::new();
    if arguments(declared).is_empty() {
        // These are the image's default arguments, which the manifest does not have yet.
        operations.push(json!({"op": "add", "path": list, "value": container.args}));
    }
    let path = format!("{list}/{position}");
    operations.push(json!({"op": "test", "path": path, "value": flag}));
    operations.push(json!({"op": "remove", "path": path}));
    for (position, word) in (position..).zip(replacement) {
        let path = format!("{list}/{position}");
        operations.push(json!({"op": "add", "path": path, "value": word}));
    }
    Some(operations.into())
}

#[cfg(test)]
mod tests {
    use crate::checks::fixtures::*;

    fn stateful_set(mut container: Value) -> Value {
        merge(
            &mut container,
            &json!({"name": "consul", "image": "hashicorp/consul"}),
        );
        let pod = json!({"containers": [{"name": "exporter"}, container]});
        json!({"spec": {"selector": {}, "template": {"spec": pod}}})
    }

    #[test]
    fn patch_changes_only_the_flag() {
        for (before, after) in [
            (
                json!({"args": ["agent", "-dev", "-encrypt", SECRET]}),
                json!({"args": ["agent", "-server", "-ui", "-encrypt", SECRET]}),
            ),
            (
                json!({"command": ["consul", "agent", "-dev"], "args": [SECRET]}),
                json!({"command": ["consul", "agent", "-server", "-ui"], "args": [SECRET]}),
            ),
            (
                json!({}),
                json!({"args": ["agent", "-server", "-ui", "-client", "0.0.0.0"]}),
            ),
        ] {
            let mut object = stateful_set(before);
            let view = view_of(typed(object.clone()));
            let fix = super::replace_flag(&view, "-dev", &["-server", "-ui"]).to_string();
            assert_no_secret(&fix);
            let patch: json_patch::Patch =
                serde_json::from_str(fix.split('\'').nth(1).unwrap()).unwrap();
            json_patch::patch(&mut object, &patch).unwrap();
            assert_eq!(object, stateful_set(after));
        }
    }
}
