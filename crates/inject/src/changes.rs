//! Diffs the objects that `inject` modifies, and lists the changes for the user.

use super::values::name;
use serde_json::Value;

#[derive(Debug, Default)]
pub struct Changes {
    /// One description per change.
    lines: Vec<String>,
    /// The paths of the StatefulSet's fields that were added, changed or removed.
    paths: Vec<String>,
}

impl Changes {
    /// Records the differences between two versions of the StatefulSet.
    pub fn between(before: &Value, after: &Value) -> Self {
        let mut changes = Self::default();
        changes.compare("", before, after);
        changes
    }

    fn compare(&mut self, path: &str, before: &Value, after: &Value) {
        if before == after {
            return;
        }
        // Probes and hooks are replaced as a whole, so report each as one change.
        let is_atomic = path.ends_with("Probe") || path.ends_with("preStop");
        match (children(before), children(after)) {
            (Some(old), Some(new)) if !is_atomic => {
                for (key, value) in &new {
                    let path = join(path, key);
                    match old.iter().find(|(other, _)| other == key) {
                        Some((_, before)) => self.compare(&path, before, value),
                        None => self.record_added(&path, value),
                    }
                }
                for (key, _) in &old {
                    if new.iter().all(|(other, _)| other != key) {
                        self.record("removed", &join(path, key), "");
                    }
                }
            }
            _ => {
                let values = format_scalar(before)
                    .zip(format_scalar(after))
                    .map(|(before, after)| format!(": {before} -> {after}"));
                self.record("changed", path, &values.unwrap_or_default());
            }
        }
    }

    /// Records a new field. A new collection, such as `env`, is listed entry by entry.
    fn record_added(&mut self, path: &str, value: &Value) {
        let is_collection = value.is_array()
            || ["metadata", "labels", "annotations", "lifecycle"]
                .iter()
                .any(|field| path.ends_with(field));
        match children(value) {
            Some(entries) if is_collection => {
                for (key, value) in entries {
                    self.record_added(&join(path, key), value);
                }
            }
            _ => {
                // An environment variable is an object with its value in the field `value`.
                let printed_value = format_scalar(value).or_else(|| format_scalar(&value["value"]));
                let details = printed_value.map(|value| format!(": {value}"));
                self.record("added", path, &details.unwrap_or_default());
            }
        }
    }

    fn record(&mut self, verb: &str, path: &str, details: &str) {
        self.lines.push(format!("{verb} {path}{details}"));
        self.paths.push(path.to_owned());
    }

    /// Records that an object other than the StatefulSet was added or updated.
    pub fn record_object(&mut self, verb: &str, object: &Value, details: &str) {
        let kind = object["kind"].as_str().unwrap_or_default().to_lowercase();
        self.lines
            .push(format!("{verb} {kind}/{}{details}", name(object)));
    }

    /// Whether the StatefulSet's field at `path` was added, changed or removed.
    pub fn includes_field(&self, path: &str) -> bool {
        self.paths.iter().any(|changed| changed == path)
    }

    /// Returns one line per change.
    pub fn list(&self) -> Vec<String> {
        if self.lines.is_empty() {
            return vec!["- unchanged, since it already has convene".to_owned()];
        }
        self.lines.iter().map(|line| format!("- {line}")).collect()
    }
}

/// Appends a key to a path. The leading `spec.template.spec` is omitted for brevity.
fn join(path: &str, key: &str) -> String {
    match path {
        "" | "spec" | "template" => key.to_owned(),
        _ => format!("{path}.{key}"),
    }
}

/// Returns the fields of an object, or the items of a list keyed by their `mountPath` or `name`.
/// `None` for scalars and for lists without such keys.
fn children(value: &Value) -> Option<Vec<(&str, &Value)>> {
    match value {
        Value::Object(fields) => Some(
            fields
                .iter()
                .map(|(key, value)| (key.as_str(), value))
                .collect(),
        ),
        Value::Array(items) => items
            .iter()
            .map(|item| Some((item["mountPath"].as_str().or(item["name"].as_str())?, item)))
            .collect(),
        _ => None,
    }
}

/// Formats a scalar. Lists and objects are never printed, because a command may contain secrets.
fn format_scalar(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Bool(_) | Value::Number(_) => Some(value.to_string()),
        Value::Null | Value::Array(_) | Value::Object(_) => None,
    }
}
