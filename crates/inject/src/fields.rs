//! Names the user's fields and flags that `inject` has changed or removed. They are found by
//! comparing the input with the output, so no change can be left out. Values are never named,
//! because they may be secret.

use crate::apply::Applied;
use crate::values::{strings, title};
use convene_consul::config::command::takes_value;
use serde_json::Value;

/// The fields that are named as a whole, because `inject` replaces them as a whole.
const WHOLE_FIELDS: [&str; 4] = ["livenessProbe", "preStop", "readinessProbe", "startupProbe"];

/// Distinct names, in the order in which they were found.
#[derive(Default)]
pub struct Names(Vec<String>);

#[derive(Default)]
pub struct TouchedFields {
    pub changed: Names,
    pub removed: Names,
}

impl Names {
    fn add(&mut self, name: &str) {
        // The Pod spec's fields are unambiguous without their long path.
        let name = name.trim_start_matches("spec.template.spec.");
        if !self.0.iter().any(|known| known == name) {
            self.0.push(name.to_owned());
        }
    }

    /// Returns the comma-separated names, unless there are none.
    pub fn line(&self) -> Option<String> {
        (!self.0.is_empty()).then(|| self.0.join(", "))
    }
}

/// Compares the StatefulSet `before`, and the other updated objects, with what they are now.
pub fn touched(before: &Value, applied: &Applied) -> TouchedFields {
    let mut fields = TouchedFields::default();
    fields.compare_objects("", before, &applied.set);
    for update in &applied.updated {
        fields.compare_objects(
            &format!("{} ", title(&update.after)),
            &update.before,
            &update.after,
        );
    }
    for object in &applied.removed {
        fields.removed.add(&title(object));
    }
    fields
}

impl TouchedFields {
    fn compare_objects(&mut self, prefix: &str, before: &Value, after: &Value) {
        for (key, old) in before.as_object().into_iter().flatten() {
            self.compare(&format!("{prefix}{key}"), key, old, &after[key]);
        }
    }

    fn compare(&mut self, path: &str, key: &str, before: &Value, after: &Value) {
        match (before, after) {
            _ if before == after => {}
            (Value::Null, _) => {}
            // The summary is about the hook, not about the map that held only the hook.
            (Value::Object(fields), Value::Null) if key == "lifecycle" && !fields.is_empty() => {
                self.compare_objects(&format!("{path}."), before, after);
            }
            (_, Value::Null) => self.removed.add(path),
            _ if WHOLE_FIELDS.contains(&key) => self.changed.add(path),
            (Value::Object(_), Value::Object(_)) => {
                self.compare_objects(&format!("{path}."), before, after);
            }
            (Value::Array(_), Value::Array(_)) if key == "command" || key == "args" => {
                self.compare_words(path, before, after);
            }
            (Value::Array(old), Value::Array(new)) => {
                for item in old.iter().filter(|item| !new.contains(item)) {
                    match item["name"].as_str() {
                        Some(name) => {
                            let namesake = new.iter().find(|other| other["name"] == name);
                            let path = format!("{path}[{name}]");
                            self.compare(&path, "", item, namesake.unwrap_or(&Value::Null));
                        }
                        None => self.changed.add(path),
                    }
                }
            }
            _ => self.changed.add(path),
        }
    }

    fn compare_words(&mut self, path: &str, before: &Value, after: &Value) {
        let kept = arguments(after);
        for (flag, words) in arguments(before) {
            if kept.iter().any(|(_, other)| *other == words) {
                continue;
            }
            match flag {
                Some(flag) if kept.iter().any(|(other, _)| *other == Some(flag)) => {
                    self.changed.add(&format!("{path}[{flag}]"));
                }
                Some(flag) => self.removed.add(&format!("{path}[{flag}]")),
                None => self.changed.add(path),
            }
        }
    }
}

/// Splits a command into flags, each with its name and its words, and other words.
fn arguments(command: &Value) -> Vec<(Option<&str>, Vec<&str>)> {
    let (mut words, mut arguments) = (strings(command), Vec::new());
    while let Some(word) = words.next() {
        let flag = word.split('=').next().filter(|flag| is_flag_name(flag));
        let mut flag_words = vec![word];
        if flag == Some(word) && takes_value(word.trim_start_matches('-')) {
            flag_words.extend(words.next());
        }
        arguments.push((flag, flag_words));
    }
    arguments
}

fn is_flag_name(word: &str) -> bool {
    word.starts_with('-') && word.chars().all(|it| it == '-' || it.is_ascii_lowercase())
}
