//! Finds out what `inject` has changed, and lists it for a person.

use serde_json::Value;
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub struct Changes {
    /// The paths of the StatefulSet's fields.
    added: Vec<String>,
    changed: Vec<String>,
    removed: Vec<String>,
    /// The kinds of the other objects.
    pub new_objects: Vec<String>,
    pub updated_objects: Vec<String>,
}

impl Changes {
    /// Compares the values at `path`, which is empty for a whole object.
    pub fn compare(&mut self, path: &str, before: &Value, after: &Value) {
        if before == after {
            return;
        }
        // convene replaces whole probes.
        let is_probe = path.ends_with("Probe");
        let (false, Some(old), Some(new)) = (is_probe, fields(before), fields(after)) else {
            return self.changed.push(path.to_owned());
        };
        let place = |name: &str| match path {
            // Without these words, the names are shorter and still clear.
            "" | "spec" | "template" => name.to_owned(),
            _ => format!("{path}.{name}"),
        };
        for (name, before) in &old {
            match new.get(name) {
                Some(after) => self.compare(&place(name), before, after),
                None => self.removed.push(place(name)),
            }
        }
        let added = new.keys().filter(|name| !old.contains_key(*name));
        self.added.extend(added.map(|name| place(name)));
    }

    pub fn has(&self, path: &str) -> bool {
        let mut all = [&self.added, &self.changed, &self.removed]
            .into_iter()
            .flatten();
        all.any(|changed| changed == path)
    }

    /// Returns a short list. It names only those fields that the user's manifest had.
    pub fn list(&self) -> Vec<String> {
        let added = if self.added.is_empty() {
            ""
        } else {
            "convene's settings to the Pods"
        };
        let lines: Vec<String> = [
            ("added", added.to_owned()),
            ("changed", names(&self.changed)),
            ("removed", names(&self.removed)),
            ("new objects:", counts(&self.new_objects)),
            ("updated objects:", counts(&self.updated_objects)),
        ]
        .into_iter()
        .filter(|(_, what)| !what.is_empty())
        .map(|(verb, what)| format!("- {verb} {what}"))
        .collect();
        if lines.is_empty() {
            return vec!["- unchanged, since it already has convene".to_owned()];
        }
        lines
    }
}

/// Returns the fields of an object, or the items of a list by their names.
fn fields(value: &Value) -> Option<BTreeMap<&str, &Value>> {
    match value {
        Value::Object(fields) => Some(
            fields
                .iter()
                .map(|(name, value)| (name.as_str(), value))
                .collect(),
        ),
        Value::Array(items) => items
            .iter()
            .map(|item| Some((item["name"].as_str()?, item)))
            .collect(),
        _ => None,
    }
}

/// Returns the paths without the container that they begin with.
fn names(paths: &[String]) -> String {
    let names: Vec<&str> = paths
        .iter()
        .map(|path| {
            match path
                .strip_prefix("containers.")
                .and_then(|rest| rest.split_once('.'))
            {
                Some((_, field)) => field,
                None => path,
            }
        })
        .collect();
    names.join(", ")
}

/// Returns kinds as in `Role, 5 Services`.
fn counts(kinds: &[String]) -> String {
    let counts: Vec<String> = kinds
        .chunk_by(|one, next| one == next)
        .map(|same| match same.len() {
            1 => same[0].clone(),
            count => format!("{count} {}s", same[0]),
        })
        .collect();
    counts.join(", ")
}
