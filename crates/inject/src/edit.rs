//! Applies the difference between two values to the text of a YAML document, so that the comments,
//! quotes and indentation of everything else stay.

use crate::yaml::{Layout, parse};
use serde_json::{Map, Value, json};
use yaml_edit::{Mapping, Scalar, Sequence, YamlFile, YamlNode};

/// Edits `text`, whose value is `old`, so that its value is `new`. Returns `None` unless the result
/// parses as exactly that. For example, an edit under an anchor also changes the anchor's aliases.
pub fn edit(text: &str, old: &Value, new: &Value) -> Option<String> {
    let file: YamlFile = text.parse().ok()?;
    let root = file.document()?.as_mapping()?;
    edit_mapping(&root, old.as_object()?, new.as_object()?, Layout::of(text))?;
    let edited = file.to_string();
    (parse(&edited, 0).ok()? == *new).then_some(edited)
}

/// Edits a node in place. Returns `None` if the node must be replaced instead.
fn edit_node(node: Option<YamlNode>, old: &Value, new: &Value, layout: Layout) -> Option<()> {
    match (node, old, new) {
        _ if old == new => Some(()),
        // `{}` and `[]` are the only spelling of an empty collection, not a choice of flow style.
        _ if is_empty(old) || is_empty(new) => None,
        (Some(YamlNode::Mapping(node)), Value::Object(old), Value::Object(new)) => {
            edit_mapping(&node, old, new, layout)
        }
        (Some(YamlNode::Sequence(node)), Value::Array(old), Value::Array(new)) => {
            edit_sequence(&node, old, new, layout)
        }
        (Some(YamlNode::Scalar(node)), Value::String(old), Value::String(new)) => {
            edit_string(&node, old, new)
        }
        _ => None,
    }
}

fn edit_mapping(
    node: &Mapping,
    old: &Map<String, Value>,
    new: &Map<String, Value>,
    layout: Layout,
) -> Option<()> {
    for (key, value) in new {
        let edited = old
            .get(key)
            .and_then(|old| edit_node(node.get(key), old, value, layout));
        if edited.is_none() {
            node.set(key, new_node(value, layout)?);
        }
    }
    for key in old.keys().filter(|key| !new.contains_key(*key)) {
        node.remove(key)?;
    }
    Some(())
}

fn edit_sequence(node: &Sequence, mut old: &[Value], new: &[Value], layout: Layout) -> Option<()> {
    // The node always holds `new[..index]`, followed by `old`.
    for (index, item) in new.iter().enumerate() {
        while let [first, rest @ ..] = old
            && !has_item(&new[index..], first)
            && has_item(rest, item)
        {
            node.remove(index);
            old = rest;
        }
        match old {
            [first, rest @ ..] if is_same_item(first, item) || !has_item(&new[index..], first) => {
                if edit_node(node.get(index), first, item, layout).is_none() {
                    node.set(index, new_node(item, layout)?);
                }
                old = rest;
            }
            _ => node.insert(index, new_node(item, layout)?),
        }
    }
    for _ in old {
        node.remove(new.len());
    }
    Some(())
}

/// Replaces only the part of a string that differs, which keeps its style and its line breaks.
fn edit_string(node: &Scalar, old: &str, new: &str) -> Option<()> {
    let prefix = common_length(old.chars().zip(new.chars()));
    let (old_rest, new_rest) = (&old[prefix..], &new[prefix..]);
    let suffix = common_length(old_rest.chars().rev().zip(new_rest.chars().rev()));
    let (removed, following) = old_rest.split_at(old_rest.len() - suffix);
    let added = &new_rest[..new_rest.len() - suffix];
    // Escapes, folding and indentation shift the offsets in the source, so try each likely place.
    let context = following.split([' ', '\t', '\n', '"', '\'', '\\']).next()?;
    let source = node.value();
    let edited = source
        .rmatch_indices(&format!("{removed}{context}"))
        .map(|(at, _)| [&source[..at], added, &source[at + removed.len()..]].concat())
        .find(|edited| parse(&format!("- {edited}"), 0).is_ok_and(|value| value[0] == new))?;
    node.set_value(edited.trim_end_matches(' ').trim_end_matches('\n'));
    Some(())
}

/// Builds the node for a value. yaml-edit's own quoting follows YAML 1.2, unlike kubectl.
fn new_node(value: &Value, layout: Layout) -> Option<YamlNode> {
    let key = "value".to_owned();
    let file: YamlFile = layout.render(&json!({ &key: value })).ok()?.parse().ok()?;
    file.document()?.as_mapping()?.get(&key)
}

/// Returns the length in bytes of the leading pairs of equal characters.
fn common_length(pairs: impl Iterator<Item = (char, char)>) -> usize {
    pairs
        .take_while(|(one, other)| one == other)
        .map(|(one, _)| one.len_utf8())
        .sum()
}

fn has_item(items: &[Value], item: &Value) -> bool {
    items.iter().any(|other| is_same_item(other, item))
}

/// Whether two list items are versions of the same thing, such as a container or an object.
fn is_same_item(one: &Value, other: &Value) -> bool {
    let has_same_name =
        |one: &Value, other: &Value| one["name"].is_string() && one["name"] == other["name"];
    one == other
        || has_same_name(one, other)
        || one["kind"] == other["kind"] && has_same_name(&one["metadata"], &other["metadata"])
}

fn is_empty(value: &Value) -> bool {
    *value == json!({}) || *value == json!([])
}
