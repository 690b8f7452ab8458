//! Reads a manifest, and prints it again. Unmodified documents are preserved byte for byte.

use super::edit::edit;
use super::values::{is_same_object, remove};
use super::yaml::{self, Layout, has_content, is_separator, parse, split_documents};
use convene_report::Failure;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// A manifest: YAML with one or more documents, or JSON.
pub struct Manifest {
    documents: Vec<Document>,
    is_json: bool,
}

#[derive(Default)]
struct Document {
    /// The source text, including the preceding `---` separator.
    text: String,
    /// The value as parsed. The document is only edited if `value` differs from it.
    original: Value,
    value: Value,
}

/// The index of an object's document, and its index within that document if that is a `List`.
pub type Position = (usize, usize);

impl Manifest {
    pub fn read(text: &str) -> Result<Self, Failure> {
        // YAML also allows a lone CR as the line ending.
        if text.contains('\r') && !text.contains('\n') {
            return Self::read(&text.replace('\r', "\n"));
        }
        if text.trim_start().starts_with(['{', '[']) {
            yaml::check_json_limits(text)?;
        }
        if let Some(value) = parse_json(text) {
            let documents = vec![Document::new(text, value)];
            return Ok(Self {
                documents,
                is_json: true,
            });
        }
        let mut documents = Vec::new();
        let (mut preceding_lines, mut total_size) = (0, 0);
        for text in split_documents(text) {
            let value = parse(text, preceding_lines)?;
            total_size += yaml::expanded_size(&value);
            if total_size > yaml::MAX_EXPANDED_SIZE {
                return Err(yaml::too_large());
            }
            documents.push(Document::new(text, value));
            preceding_lines += text.lines().count();
        }
        Ok(Self {
            documents,
            is_json: false,
        })
    }

    /// Returns the positions of all objects, including the items of each `List`.
    pub fn positions(&self) -> Vec<Position> {
        let documents = self.documents.iter().enumerate();
        documents
            .flat_map(|(index, document)| {
                (0..document.objects().len()).map(move |item| (index, item))
            })
            .collect()
    }

    pub fn objects(&self) -> impl Iterator<Item = &Value> {
        self.documents.iter().flat_map(Document::objects)
    }

    pub fn objects_mut(&mut self) -> impl Iterator<Item = &mut Value> {
        self.documents.iter_mut().flat_map(Document::objects_mut)
    }

    pub fn get_mut(&mut self, (document, item): Position) -> Option<&mut Value> {
        self.documents
            .get_mut(document)?
            .objects_mut()
            .get_mut(item)
    }

    /// Returns the object with the same kind, name and namespace as `object`.
    pub fn find(&mut self, object: &Value) -> Option<&mut Value> {
        self.objects_mut()
            .find(|other| is_same_object(other, object))
    }

    /// Removes and returns the object that [`Self::find`] finds. It leaves a null until the
    /// manifest is printed, so that other objects keep their positions.
    pub fn remove(&mut self, object: &Value) -> Option<Value> {
        self.find(object).map(Value::take)
    }

    /// Inserts objects before the given position, so that `kubectl apply` creates them first.
    pub fn insert(&mut self, (document, item): Position, objects: Vec<Value>) {
        let Some(Document { value, .. }) = self.documents.get_mut(document) else {
            return;
        };
        // A JSON file holds a single value, so wrap that value in a `List` to make room for more.
        if self.is_json && !is_list(value) && !objects.is_empty() {
            *value = list(vec![value.take()]);
        }
        if is_list(value) {
            if let Some(Value::Array(items)) = value.get_mut("items") {
                items.splice(item..item, objects);
            }
            return;
        }
        let new_documents = objects.into_iter().map(|value| Document {
            value,
            ..Document::default()
        });
        self.documents.splice(document..document, new_documents);
    }

    /// Removes the fields that the API server generates from the objects of each modified document.
    /// With these fields, the objects could not be created again. Returns the removed fields.
    pub fn remove_api_server_fields(&mut self) -> BTreeSet<&'static str> {
        let mut removed = BTreeSet::new();
        for document in &mut self.documents {
            if document.value != document.original {
                for object in document.objects_mut() {
                    remove_api_server_fields(object, &mut removed);
                }
            }
        }
        removed
    }

    /// Returns the manifest's text, and the input line numbers of the comments that were dropped.
    pub fn print(mut self) -> Result<(String, Vec<usize>), Failure> {
        let (mut text, mut dropped_comment_lines) = (String::new(), Vec::new());
        let mut preceding_lines = 0;
        for document in &mut self.documents {
            if document.value == document.original {
                append_document(&mut text, &document.text);
            } else if self.is_json {
                document.drop_removed_items();
                text += &format!("{:#}\n", document.value);
            } else {
                document.drop_removed_items();
                let edited = document.edited_text()?;
                append_document(&mut text, &edited);
                dropped_comment_lines.extend(
                    yaml::dropped_comment_lines(&document.text, &edited)
                        .into_iter()
                        .map(|number| preceding_lines + number),
                );
            }
            preceding_lines += document.text.lines().count();
        }
        let input: String = self.documents.iter().map(|it| it.text.as_str()).collect();
        if uses_crlf(&input) {
            text = text.replace("\r\n", "\n").replace('\n', "\r\n");
        }
        Ok((text, dropped_comment_lines))
    }
}

impl Document {
    fn new(text: &str, value: Value) -> Self {
        Self {
            text: text.to_owned(),
            original: value.clone(),
            value,
        }
    }

    fn objects(&self) -> &[Value] {
        match self.value.get("items") {
            Some(Value::Array(items)) if is_list(&self.value) => items,
            _ => std::slice::from_ref(&self.value),
        }
    }

    fn objects_mut(&mut self) -> &mut [Value] {
        if !is_list(&self.value) {
            return std::slice::from_mut(&mut self.value);
        }
        let items = self.value["items"].as_array_mut();
        items.map_or_default(Vec::as_mut_slice)
    }

    fn drop_removed_items(&mut self) {
        if let Some(Value::Array(items)) = self.value.get_mut("items") {
            items.retain(|item| !item.is_null());
        }
    }

    /// Returns the separator and comments that precede the document's content.
    fn header(&self) -> &str {
        let lines = self.text.split_inclusive('\n');
        let line_lengths = lines.take_while(|line| !has_content(line)).map(str::len);
        self.text.get(..line_lengths.sum()).unwrap_or_default()
    }

    /// Returns the text for the current value. A document that is new or cannot be edited is
    /// printed from scratch, which drops every comment below the header.
    fn edited_text(&self) -> Result<String, Failure> {
        if self.value.is_null() {
            // The comments above a removed object may be the file's header.
            let has_comment = self.header().contains('#');
            return Ok(if has_comment { self.header() } else { "" }.to_owned());
        }
        let text = self.text.replace("\r\n", "\n");
        match edit(&text, &self.original, &self.value) {
            Some(edited) if uses_crlf(&self.text) => Ok(edited.replace('\n', "\r\n")),
            Some(edited) => Ok(edited),
            None => Ok(self.header().to_owned() + &Layout::of(&text).render(&self.value)?),
        }
    }
}

/// Parses one JSON value, or the concatenated objects that `kubectl --local -o json` prints, which
/// become a `List`.
fn parse_json(text: &str) -> Option<Value> {
    let stream = serde_json::Deserializer::from_str(text).into_iter();
    let mut values: Vec<Value> = stream.collect::<Result<_, _>>().ok()?;
    if values.len() < 2 {
        return values.pop();
    }
    let documents = values.into_iter().map(|value| Document::new("", value));
    let objects: Vec<Value> = documents.flat_map(|it| it.objects().to_vec()).collect();
    objects.iter().all(Value::is_object).then(|| list(objects))
}

fn list(objects: Vec<Value>) -> Value {
    json!({"apiVersion": "v1", "kind": "List", "items": Value::Array(objects)})
}

fn remove_api_server_fields(object: &mut Value, removed: &mut BTreeSet<&'static str>) {
    // A `uid` shows that the object was exported from a cluster.
    if object["metadata"].get("uid").is_none() {
        return;
    }
    let mut remove_from = |parent: &mut Value, field: &'static str| {
        if parent.get(field).is_some() {
            remove(parent, field);
            removed.insert(field);
        }
    };
    for field in [
        "uid",
        "creationTimestamp",
        "generation",
        "managedFields",
        "resourceVersion",
        "selfLink",
    ] {
        remove_from(&mut object["metadata"], field);
    }
    remove_from(object, "status");
}

/// Whether a value is a `List` or a typed list such as `StatefulSetList`.
fn is_list(value: &Value) -> bool {
    let kind = value.get("kind").and_then(Value::as_str);
    kind.is_some_and(|kind| kind.ends_with("List")) && value["items"].is_array()
}

/// Whether a text has CRLF line endings throughout.
fn uses_crlf(text: &str) -> bool {
    text.contains('\n') && text.matches('\n').count() == text.matches("\r\n").count()
}

/// Appends a document, after the newline and the separator that it needs.
fn append_document(text: &mut String, document: &str) {
    if document.is_empty() {
        return;
    }
    let has_separator = document
        .lines()
        .find(|line| has_content(line) || is_separator(line))
        .is_some_and(is_separator);
    if !text.is_empty() && !text.ends_with('\n') {
        text.push('\n');
    }
    if !text.is_empty() && !has_separator {
        text.push_str("---\n");
    }
    text.push_str(document);
}
