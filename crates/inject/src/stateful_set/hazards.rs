//! Warns about parts of the manifest that would defeat one of convene's safeguards.

use super::ServerSet;
use crate::form::{Form, words};
use crate::values::{items, name};
use convene_consul::config::AgentConfig;
use convene_kubernetes::ownership::{MarkerOwnership, is_restart_lock, lock_collision};
use convene_kubernetes::stateful_set::{lock_name, marker_name};
use k8s_openapi::api::coordination::v1::Lease;
use serde_json::Value;

impl ServerSet<'_> {
    /// Warns about a ConfigMap of the user's that has the name of the cluster marker. A ConfigMap
    /// that the Pod refers to is assumed to be the user's if it is not in the manifest.
    pub(super) fn marker_collision_warning(&self) -> Option<String> {
        let marker = marker_name(name(self.set));
        let ownership = match self.sibling("ConfigMap", &marker) {
            Some(config_map) => {
                let maps = ["data", "binaryData"].map(|field| config_map[field].as_object());
                let keys = maps.into_iter().flatten().flat_map(|map| map.keys());
                MarkerOwnership::from_keys(keys.map(String::as_str))
            }
            None if refers_to_config_map(self.pod(), &marker) => MarkerOwnership::Foreign,
            None => return None,
        };
        Some(ownership.collision(&marker)?.to_string())
    }

    pub(super) fn lock_collision_warning(&self) -> Option<String> {
        let lock = lock_name(name(self.set));
        let lease: Lease = serde_json::from_str(&self.sibling("Lease", &lock)?.to_string()).ok()?;
        (!is_restart_lock(&lease, name(self.set))).then(|| lock_collision(&lock).to_string())
    }

    /// Warns if the agent is stopped with SIGINT, unless convene is known to disable the leave on
    /// that signal.
    pub(super) fn sigint_warning(&self) -> Option<String> {
        (self.is_stopped_with_sigint() && self.may_leave_on_sigint()).then(|| {
            "the agent appears to be stopped with SIGINT, which makes these servers leave the \
             cluster at every shutdown: let SIGTERM reach the agent unchanged"
                .to_owned()
        })
    }

    fn is_stopped_with_sigint(&self) -> bool {
        // As the entrypoint, convene receives the stop signal itself.
        let has_stop_signal = self.form != Form::Entrypoint
            && self.container()["lifecycle"]["stopSignal"] == "SIGINT";
        let mut scripts = self
            .config_maps()
            .filter_map(|map| map["data"].as_object())
            .flat_map(|data| data.values().filter_map(Value::as_str));
        has_stop_signal
            || sends_sigint(&words(self.container()).join(" "))
            || scripts.any(sends_sigint)
    }

    /// Whether the servers may lack a per-Pod Service, or may need SIGINT in order to leave. A
    /// Secret or an `-hcl` flag can hold config that `inject` does not parse.
    fn may_leave_on_sigint(&self) -> bool {
        !self.needs_services()
            || self.has_hidden_config()
            || items(&self.pod()["volumes"]).any(|volume| !volume["secret"].is_null())
            || self.flags().any(|flag| flag.starts_with("hcl"))
            || self
                .visible_settings()
                .iter()
                .any(AgentConfig::may_reject_leave_request)
    }

    /// Returns the object with this kind and name in the StatefulSet's namespace. An object without
    /// a namespace may be applied to any.
    fn sibling(&self, kind: &str, object_name: &str) -> Option<&Value> {
        let namespace = &self.set["metadata"]["namespace"];
        self.input.iter().find(|object| {
            let other = &object["metadata"]["namespace"];
            object["kind"] == kind
                && name(object) == object_name
                && (other == namespace || other.is_null() || namespace.is_null())
        })
    }
}

/// Whether a part of a Pod spec mounts this ConfigMap, or reads environment variables from it.
fn refers_to_config_map(value: &Value, config_map: &str) -> bool {
    match value {
        Value::Object(fields) => fields.iter().any(|(field, value)| {
            field.starts_with("configMap") && value["name"] == config_map
                || refers_to_config_map(value, config_map)
        }),
        _ => items(value).any(|item| refers_to_config_map(item, config_map)),
    }
}

/// Whether a command or script sends SIGINT with `kill`, or has `dumb-init` rewrite SIGTERM to it.
fn sends_sigint(script: &str) -> bool {
    let words: Vec<_> = script
        .split(|character: char| character.is_whitespace() || "=;'\"".contains(character))
        .filter(|word| !["", "-s"].contains(word))
        .collect();
    words.windows(2).any(|pair| match pair {
        ["--rewrite" | "-r", "15:2"] => true,
        [program, "-2" | "-INT" | "-SIGINT" | "INT" | "SIGINT"] => program.contains("kill"),
        _ => false,
    })
}
