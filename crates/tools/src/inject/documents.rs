//! The documents of a manifest. They are read as kubectl reads them. A document that does not
//! change is printed byte by byte.

use super::values::is_same;
use convene_report::{Failure, Reason};
use serde_json::{Value, json};
use serde_saphyr::granit_parser::{self, Event, Parser};
use serde_saphyr::{DuplicateKeyPolicy, UserMessageFormatter, options, ser_options};

/// A manifest: YAML with one or more documents, or one JSON object.
pub struct Manifest {
    documents: Vec<Document>,
    is_json: bool,
}

#[derive(Default)]
struct Document {
    /// The document as it was read, with the separator above it.
    text: String,
    original: Value,
    value: Value,
}

/// The place of an object: the number of the document, and the number in the document's `List`.
pub type Position = (usize, usize);

impl Manifest {
    pub fn read(text: &str) -> Result<Self, Failure> {
        if let Ok(value) = serde_json::from_str::<Value>(text) {
            let documents = vec![Document::new(text, value)];
            return Ok(Self {
                documents,
                is_json: true,
            });
        }
        let mut documents = Vec::new();
        let mut line = 0;
        for text in split(text) {
            documents.push(Document::new(text, parse(text, line)?));
            line += text.lines().count();
        }
        Ok(Self {
            documents,
            is_json: false,
        })
    }

    /// Returns the places of all objects, with those in a `List`.
    pub fn places(&self) -> Vec<Position> {
        let documents = self.documents.iter().enumerate();
        documents
            .flat_map(|(at, document)| (0..document.objects().len()).map(move |item| (at, item)))
            .collect()
    }

    pub fn objects(&self) -> impl Iterator<Item = &Value> {
        self.documents.iter().flat_map(Document::objects)
    }

    fn get(&self, (document, item): Position) -> Option<&Value> {
        self.documents.get(document)?.objects().get(item)
    }

    pub fn get_mut(&mut self, (document, item): Position) -> Option<&mut Value> {
        let value = &mut self.documents.get_mut(document)?.value;
        if is_list(value) {
            value.get_mut("items")?.get_mut(item)
        } else {
            Some(value)
        }
    }

    /// Returns the object that is the same one in Kubernetes as `object`.
    pub fn find(&mut self, object: &Value) -> Option<&mut Value> {
        let places = self.places().into_iter();
        let mut same =
            places.filter(|place| self.get(*place).is_some_and(|other| is_same(other, object)));
        let place = same.next()?;
        self.get_mut(place)
    }

    /// Puts objects in front of another one, so that they exist first.
    pub fn insert(&mut self, (document, item): Position, objects: Vec<Value>) {
        let Some(Document { value, .. }) = self.documents.get_mut(document) else {
            return;
        };
        // A JSON file has only one object.
        if self.is_json && !is_list(value) && !objects.is_empty() {
            *value = json!({"apiVersion": "v1", "kind": "List", "items": [value.take()]});
        }
        if is_list(value) {
            if let Some(Value::Array(items)) = value.get_mut("items") {
                items.splice(item..item, objects);
            }
            return;
        }
        let new = objects.into_iter().map(|value| Document {
            value,
            ..Document::default()
        });
        self.documents.splice(document..document, new);
    }

    /// Removes what the API server has set, from all objects of each changed document. Otherwise
    /// Kubernetes would refuse to create these objects again. Returns whether there was any.
    pub fn remove_server_fields(&mut self) -> bool {
        let mut found = false;
        for place in self.places() {
            if !self
                .documents
                .get(place.0)
                .is_some_and(|document| document.value != document.original)
            {
                continue;
            }
            let Some(object) = self.get_mut(place).and_then(Value::as_object_mut) else {
                continue;
            };
            let Some(Value::Object(metadata)) = object.get_mut("metadata") else {
                continue;
            };
            // Only the API server sets this field.
            if metadata.shift_remove("uid").is_some() {
                for field in [
                    "creationTimestamp",
                    "generation",
                    "managedFields",
                    "resourceVersion",
                    "selfLink",
                ] {
                    metadata.shift_remove(field);
                }
                object.shift_remove("status");
                found = true;
            }
        }
        found
    }

    /// Returns the manifest's text, and the numbers of the lines with comments that it has lost.
    pub fn print(&self) -> Result<(String, Vec<usize>), Failure> {
        let (mut text, mut lost, mut line) = (String::new(), Vec::new(), 0);
        for document in &self.documents {
            if document.value == document.original {
                let first = document
                    .text
                    .lines()
                    .find(|line| has_content(line) || is_separator(line));
                separate(&mut text, first.is_some_and(is_separator));
                text += &document.text;
            } else if self.is_json {
                text += &format!("{:#}\n", document.value);
            } else {
                let header = document.header();
                separate(&mut text, header.lines().any(is_separator));
                text += header;
                text += &document.render()?;
                let comments = comments(&document.text);
                lost.extend(
                    comments
                        .into_iter()
                        .filter(|number| *number > header.lines().count())
                        .map(|number| line + number),
                );
            }
            line += document.text.lines().count();
        }
        // Windows ends each line like this.
        let given = || {
            self.documents
                .iter()
                .flat_map(|document| document.text.split_inclusive('\n'))
        };
        if given().any(|line| line.ends_with("\r\n"))
            && !given().any(|line| line.ends_with('\n') && !line.ends_with("\r\n"))
        {
            text = text.replace("\r\n", "\n").replace('\n', "\r\n");
        }
        Ok((text, lost))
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

    /// The separator and the comments above the document's first line.
    fn header(&self) -> &str {
        let lines = self.text.split_inclusive('\n');
        let length = lines.take_while(|line| !has_content(line)).map(str::len);
        self.text.get(..length.sum()).unwrap_or_default()
    }

    fn render(&self) -> Result<String, Failure> {
        // Never fold long lines, such as those of a script.
        let options = ser_options! { folded_wrap_chars: usize::MAX };
        serde_saphyr::to_string_with_options(&self.value, options)
            .map_err(|error| Failure::from_error(Reason::InvalidConfiguration, &error))
    }
}

/// Whether a value is a `List`, or for example a `StatefulSetList`.
fn is_list(value: &Value) -> bool {
    let kind = value.get("kind").and_then(Value::as_str);
    kind.is_some_and(|kind| kind.ends_with("List")) && value["items"].is_array()
}

/// Adds what must be between the text so far and the next document.
fn separate(text: &mut String, has_separator: bool) {
    if !text.is_empty() && !text.ends_with('\n') {
        text.push('\n');
    }
    if !text.is_empty() && !has_separator {
        text.push_str("---\n");
    }
}

fn is_separator(line: &str) -> bool {
    line.strip_prefix("---")
        .is_some_and(|rest| rest.is_empty() || rest.starts_with(char::is_whitespace))
}

/// Whether a line has more than a separator, a directive or a comment.
fn has_content(line: &str) -> bool {
    let line = line.trim_start_matches('\u{feff}');
    let rest = if is_separator(line) {
        line.trim_start_matches('-')
    } else {
        line
    };
    !(rest.trim().is_empty() || rest.trim_start().starts_with('#') || line.starts_with('%'))
}

/// Splits YAML into its documents. Each begins with its separator.
fn split(text: &str) -> Vec<&str> {
    let (mut parts, mut begin, mut at) = (Vec::new(), 0, 0);
    let mut is_complete = false;
    for line in text.split_inclusive('\n') {
        if is_separator(line) && is_complete {
            parts.extend(text.get(begin..at));
            (begin, is_complete) = (at, false);
        }
        is_complete |= is_separator(line) || has_content(line);
        at += line.len();
    }
    parts.extend(text.get(begin..));
    parts
}

/// Reads a document that begins after `line` lines. As in kubectl, `0644` is 420, `yes` is a
/// boolean, and of equal keys the last one is valid.
fn parse(text: &str, line: usize) -> Result<Value, Failure> {
    if !text.lines().any(has_content) {
        return Ok(Value::Null);
    }
    let options = options! {
        budget: None,
        duplicate_keys: DuplicateKeyPolicy::LastWins,
        emit_comments: false,
        legacy_octal_numbers: true,
    };
    serde_saphyr::from_str_with_options(text, options).map_err(|error| {
        let at = error.location().map_or(0, |at| at.line() as usize);
        // Leave out the excerpt of the manifest, which may contain secrets.
        let what = error
            .without_snippet()
            .render_with_formatter(&UserMessageFormatter);
        let what = what.split(" at line ").next().unwrap_or_default();
        let hint = if text.contains("{{") {
            ". If this is a Helm template, use the output of `helm template` instead"
        } else {
            ""
        };
        let message = format!("line {} is not valid YAML: {what}{hint}", line + at);
        Failure::new(Reason::InvalidConfiguration, message)
    })
}

/// Returns the numbers of the lines that have a comment.
fn comments(text: &str) -> Vec<usize> {
    let options = granit_parser::options! { max_buffered_comment_events: usize::MAX };
    Parser::new_from_str_with_options(text, options)
        .filter_map(Result::ok)
        .filter(|(event, _)| matches!(event, Event::Comment(..)))
        .map(|(_, span)| span.start.line())
        .collect()
}
