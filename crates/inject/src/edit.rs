//! Applies the difference between two values to the text of a YAML document, so that the comments,
//! quotes and indentation of everything else stay.

use crate::yaml::{Layout, parse};
use serde_json::{Map, Value, json};
use yaml_edit::{Mapping, Scalar, Sequence, YamlFile, YamlNode};

/// Edits `text`, whose value is `old`, so that its value is `new`. Returns `None` unless the result
/// parses as exactly that. For example, an edit under an anchor also changes the anchor's aliases.
pub fn edit(text: &str, old: &Value, new: &Value) -> Option<String> {
    let layout = Layout::of(text);
    edit_list_items(text, old, new, layout)
        .and_then(|(text, value)| edit_document(&text, &value, new, layout))
        .or_else(|| edit_document(text, old, new, layout))
}

/// Edits each changed item of a `List` as a document of its own, and returns the resulting text and
/// value. An edit in place takes time proportional to the whole list, and all items of an exported
/// list change. Returns `None` if that is impossible, as for an item with an alias to another one.
fn edit_list_items(
    text: &str,
    old: &Value,
    new: &Value,
    layout: Layout,
) -> Option<(String, Value)> {
    let (old_items, mut new_items) = (old["items"].as_array()?, new["items"].as_array()?.iter());
    let file: YamlFile = text.parse().ok()?;
    let list = file.document()?.as_mapping()?.get_sequence("items")?;
    let (mut edited, mut copied, mut items) = (String::new(), 0, Vec::new());
    for (node, old_item) in list.values().zip(old_items) {
        let new_item = new_items.find(|item| is_same_item(old_item, item))?;
        items.push(new_item.clone());
        if new_item == old_item {
            continue;
        }
        let range = node.byte_range();
        let (start, end) = (range.start as usize, range.end as usize);
        // The item may end with the next line's indentation.
        let source = text.get(start..end)?.trim_end_matches(' ');
        let line_start = text.get(..start)?.rfind('\n').map_or(0, |at| at + 1);
        let indent = " ".repeat(start - line_start);
        let item = edit_document(&format!("{indent}{source}"), old_item, new_item, layout)?;
        edited += text.get(copied..start)?;
        edited += item.strip_prefix(&indent)?;
        copied = start + source.len();
    }
    edited += text.get(copied..)?;
    let mut value = old.clone();
    value["items"] = items.into();
    Some((edited, value))
}

fn edit_document(text: &str, old: &Value, new: &Value, layout: Layout) -> Option<String> {
    let file: YamlFile = text.parse().ok()?;
    let root = file.document()?.as_mapping()?;
    let mut editor = Editor {
        layout,
        strings: Vec::new(),
    };
    editor.edit_mapping(&root, old.as_object()?, new.as_object()?)?;
    let mut edited = file.to_string();
    editor
        .strings
        .sort_by_key(|(node, _)| node.byte_range().start);
    for (node, source) in editor.strings.iter().rev() {
        // A block scalar includes the blank lines after it, which other edits may have moved.
        let start = node.byte_range().start as usize;
        let end = start + node.value().trim_end().len();
        edited = [edited.get(..start)?, source.trim_end(), edited.get(end..)?].concat();
    }
    (parse(&edited, 0).ok()? == *new).then_some(edited)
}

struct Editor {
    layout: Layout,
    /// The strings to replace in the printed document, each with its new source. yaml-edit's
    /// `set_value` takes cubic time in the number of a string's lines.
    strings: Vec<(Scalar, String)>,
}

impl Editor {
    /// Edits a node in place. Returns `None` if the node must be replaced instead.
    fn edit_node(&mut self, node: YamlNode, old: &Value, new: &Value) -> Option<()> {
        let string_count = self.strings.len();
        let edited = match (node, old, new) {
            // `{}` and `[]` are the only spelling of an empty collection, not a choice of flow
            // style.
            _ if is_empty(old) || is_empty(new) => None,
            (YamlNode::Mapping(node), Value::Object(old), Value::Object(new)) => {
                self.edit_mapping(&node, old, new)
            }
            (YamlNode::Sequence(node), Value::Array(old), Value::Array(new)) => {
                self.edit_sequence(&node, old, new)
            }
            (YamlNode::Scalar(node), Value::String(old), Value::String(new)) => {
                edit_string(&node.value(), old, new).map(|source| self.strings.push((node, source)))
            }
            _ => None,
        };
        if edited.is_none() {
            self.strings.truncate(string_count);
        }
        edited
    }

    fn edit_mapping(
        &mut self,
        node: &Mapping,
        old: &Map<String, Value>,
        new: &Map<String, Value>,
    ) -> Option<()> {
        for (key, value) in new {
            let edited = match old.get(key) {
                Some(old) if old == value => continue,
                Some(old) => node
                    .get(key)
                    .and_then(|child| self.edit_node(child, old, value)),
                None => None,
            };
            if edited.is_none() {
                node.set(key, new_node(value, self.layout)?);
            }
        }
        for key in old.keys().filter(|key| !new.contains_key(*key)) {
            node.remove(key)?;
        }
        Some(())
    }

    fn edit_sequence(&mut self, node: &Sequence, mut old: &[Value], new: &[Value]) -> Option<()> {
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
                // `get` walks the list, so an unchanged item is not looked up.
                [first, rest @ ..] if first == item => old = rest,
                [first, rest @ ..]
                    if is_same_item(first, item) || !has_item(&new[index..], first) =>
                {
                    let child = node.get(index);
                    if child
                        .and_then(|child| self.edit_node(child, first, item))
                        .is_none()
                    {
                        node.set(index, new_node(item, self.layout)?);
                    }
                    old = rest;
                }
                _ => node.insert(index, new_node(item, self.layout)?),
            }
        }
        for _ in old {
            node.remove(new.len());
        }
        Some(())
    }
}

/// Replaces only the part of a string's source that differs, which keeps its style and its line
/// breaks.
fn edit_string(source: &str, old: &str, new: &str) -> Option<String> {
    let prefix = common_length(old.chars().zip(new.chars()));
    let (old_rest, new_rest) = (&old[prefix..], &new[prefix..]);
    let suffix = common_length(old_rest.chars().rev().zip(new_rest.chars().rev()));
    let (removed, following) = old_rest.split_at(old_rest.len() - suffix);
    let added = &new_rest[..new_rest.len() - suffix];
    // Escapes, folding and indentation shift the offsets in the source, so try each likely place.
    let context = following.split([' ', '\t', '\n', '"', '\'', '\\']).next()?;
    source
        .rmatch_indices(&format!("{removed}{context}"))
        .map(|(at, _)| [&source[..at], added, &source[at + removed.len()..]].concat())
        .find(|edited| parse(&format!("- {edited}"), 0).is_ok_and(|value| value[0] == new))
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
