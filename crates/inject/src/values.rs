//! Helpers that read and edit JSON values without assuming their type, since a manifest may be
//! malformed.

use convene_pod::CommandLine;
use serde_json::{Map, Value};

/// Returns an object's `metadata.name`.
pub fn name(object: &Value) -> &str {
    object["metadata"]["name"].as_str().unwrap_or_default()
}

/// Returns the name of an object as kubectl prints it, such as `service/consul`.
pub fn title(object: &Value) -> String {
    let kind = object["kind"].as_str().unwrap_or_default().to_lowercase();
    format!("{kind}/{}", name(object))
}

/// Returns the items of a list, or nothing if the value is not a list.
pub fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

pub fn strings(list: &Value) -> impl Iterator<Item = &str> {
    items(list).filter_map(Value::as_str)
}

/// Returns the command of a container or of an `exec` action.
pub fn command_line(container: &Value) -> CommandLine {
    let arguments = strings(&container["command"]).chain(strings(&container["args"]));
    CommandLine::parse(&Vec::from_iter(arguments))
}

/// Whether a part of a Pod spec mounts this ConfigMap, or reads environment variables from it.
pub fn refers_to_config_map(value: &Value, config_map: &str) -> bool {
    references(value, "configMap").contains(&config_map)
}

/// Returns the names of the objects that a part of a Pod spec mounts, or reads environment
/// variables from. `prefix` is `configMap` or `secret`.
pub fn references<'a>(value: &'a Value, prefix: &str) -> Vec<&'a str> {
    let Value::Object(fields) = value else {
        return items(value)
            .flat_map(|item| references(item, prefix))
            .collect();
    };
    fields
        .iter()
        .flat_map(|(field, value)| {
            if field.starts_with(prefix) {
                Vec::from_iter(value["name"].as_str().or(value["secretName"].as_str()))
            } else {
                references(value, prefix)
            }
        })
        .collect()
}

/// Returns the items of a list field. Unlike a mutable index, this does not insert a missing key.
pub fn items_mut<'a>(object: &'a mut Value, list_key: &str) -> impl Iterator<Item = &'a mut Value> {
    let list = object.get_mut(list_key).and_then(Value::as_array_mut);
    list.into_iter().flatten()
}

/// Whether two objects have the same kind, name and namespace.
pub fn is_same_object(one: &Value, other: &Value) -> bool {
    one["kind"] == other["kind"] && name(one) == name(other) && may_share_namespace(one, other)
}

/// Whether two objects may end up in the same namespace. One without a namespace matches any.
pub fn may_share_namespace(one: &Value, other: &Value) -> bool {
    let one = &one["metadata"]["namespace"];
    let other = &other["metadata"]["namespace"];
    one.is_null() || other.is_null() || one == other
}

/// Whether `value` has everything in `wanted`. Extra fields, such as defaults that the API server
/// added, are ignored.
pub fn is_superset(value: &Value, wanted: &Value) -> bool {
    match (value, wanted) {
        (Value::Object(value), Value::Object(wanted)) => {
            let mut wanted = wanted.iter();
            wanted.all(|(key, wanted)| {
                value
                    .get(key)
                    .is_some_and(|value| is_superset(value, wanted))
            })
        }
        (Value::Array(value), Value::Array(wanted)) => {
            let mut pairs = value.iter().zip(wanted);
            value.len() == wanted.len() && pairs.all(|(value, wanted)| is_superset(value, wanted))
        }
        _ => value == wanted,
    }
}

/// Returns the object at `path`, creating any missing objects along the way.
pub fn object_at<'a>(mut value: &'a mut Value, path: &[&str]) -> &'a mut Value {
    for key in path {
        value = &mut value[*key];
        if !value.is_object() {
            *value = Value::Object(Map::new());
        }
    }
    value
}

/// Appends an item to a list unless one with the same name exists.
pub fn add_if_missing(object: &mut Value, list_key: &str, new_item: Value) {
    if !items(&object[list_key]).any(|item| item["name"] == new_item["name"]) {
        push(object, list_key, new_item);
    }
}

/// Appends an item to a list, which is created if necessary.
pub fn push(object: &mut Value, list_key: &str, new_item: Value) {
    match &mut object[list_key] {
        Value::Array(items) => items.push(new_item),
        other => *other = Value::Array(vec![new_item]),
    }
}

/// Replaces the item with the same name, or appends the item if there is none.
pub fn upsert(object: &mut Value, list_key: &str, new_item: Value) {
    let existing = items_mut(object, list_key).find(|item| item["name"] == new_item["name"]);
    match existing {
        Some(item) => *item = new_item,
        None => push(object, list_key, new_item),
    }
}

pub fn remove(object: &mut Value, key: &str) {
    if let Value::Object(fields) = object {
        fields.shift_remove(key);
    }
}

/// Copies a field, or removes it from `target` if `source` lacks it.
pub fn copy_field(target: &mut Value, source: &Value, field: &str) {
    match &source[field] {
        Value::Null => remove(target, field),
        value => target[field] = value.clone(),
    }
}

/// Whether a container leaves its program to the image's ENTRYPOINT.
pub fn uses_entrypoint(container: &Value) -> bool {
    items(&container["command"]).next().is_none()
}
