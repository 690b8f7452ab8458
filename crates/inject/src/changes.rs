//! Diffs the objects that `inject` modifies, and summarizes the changes for the user.

use super::values::name;
use serde_json::Value;

/// The fields whose new entries are summarized by the name of the field.
const COLLECTIONS: [&str; 7] = [
    "annotations",
    "env",
    "initContainers",
    "labels",
    "ports",
    "volumeMounts",
    "volumes",
];

#[derive(Debug, Default)]
pub struct Changes {
    /// The names of the fields that are new or have new entries.
    added_fields: Vec<String>,
    /// The kind of each new object.
    created_kinds: Vec<String>,
    /// One description for each change to something that existed.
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
                        None => self.record_added(path),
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
                    // An environment variable may hold a secret.
                    .filter(|_| !path.contains(".env."))
                    .map(|(before, after)| format!(": {before} -> {after}"));
                self.record("changed", path, &values.unwrap_or_default());
            }
        }
    }

    /// Records a new field, or a new entry of a collection such as `env`.
    fn record_added(&mut self, path: String) {
        let collection = path.split('.').find(|key| COLLECTIONS.contains(key));
        let field = collection.or(path.rsplit('.').next()).unwrap_or_default();
        if !self.added_fields.iter().any(|other| other == field) {
            self.added_fields.push(field.to_owned());
        }
        self.paths.push(path);
    }

    fn record(&mut self, verb: &str, path: &str, details: &str) {
        self.lines.push(format!("{verb} {path}{details}"));
        self.paths.push(path.to_owned());
    }

    pub fn record_created(&mut self, object: &Value) {
        self.created_kinds
            .extend(object["kind"].as_str().map(str::to_owned));
    }

    /// Records that an object other than the StatefulSet was updated.
    pub fn record_updated(&mut self, object: &Value, details: &str) {
        let kind = object["kind"].as_str().unwrap_or_default().to_lowercase();
        self.lines
            .push(format!("updated {kind}/{}{details}", name(object)));
    }

    /// Whether the StatefulSet's field at `path` was added, changed or removed.
    pub fn includes_field(&self, path: &str) -> bool {
        self.paths.iter().any(|changed| changed == path)
    }

    /// Returns the summary: a line for the new objects, one for the new fields, and one for each
    /// change to something that existed.
    pub fn list(&self) -> Vec<String> {
        let objects: Vec<String> = self
            .created_kinds
            .chunk_by(String::eq)
            .map(|same_kind| match same_kind.len() {
                1 => same_kind[0].clone(),
                count => format!("{count} {}s", same_kind[0]),
            })
            .collect();
        let mut lines: Vec<String> = [("created", &objects), ("added", &self.added_fields)]
            .into_iter()
            .filter(|(_, names)| !names.is_empty())
            .map(|(verb, names)| format!("- {verb} {}", names.join(", ")))
            .chain(self.lines.iter().map(|line| format!("- {line}")))
            .collect();
        if lines.is_empty() {
            lines.push("- unchanged, since it already has convene".to_owned());
        }
        lines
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
