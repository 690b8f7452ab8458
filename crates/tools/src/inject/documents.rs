//! Parses a manifest the way kubectl does, and prints it again. Unmodified documents are preserved
//! byte for byte.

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
    /// The source text, including the preceding `---` separator.
    text: String,
    /// The value as parsed. The document is only rendered again if `value` differs from it.
    original: Value,
    value: Value,
}

/// The index of an object's document, and its index within that document if that is a `List`.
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

    /// Returns the positions of all objects, including the items of each `List`.
    pub fn positions(&self) -> Vec<Position> {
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

    /// Returns the object with the same kind, name and namespace as `object`.
    pub fn find(&mut self, object: &Value) -> Option<&mut Value> {
        let positions = self.positions().into_iter();
        let mut same = positions.filter(|position| {
            self.get(*position)
                .is_some_and(|other| is_same(other, object))
        });
        let position = same.next()?;
        self.get_mut(position)
    }

    /// Inserts objects before the given position, so that `kubectl apply` creates them first.
    pub fn insert(&mut self, (document, item): Position, objects: Vec<Value>) {
        let Some(Document { value, .. }) = self.documents.get_mut(document) else {
            return;
        };
        // A JSON file holds a single value, so wrap it in a `List`.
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

    /// Removes server-generated fields from the objects of each modified document, since the API
    /// server would otherwise refuse to recreate them. Returns whether there were any.
    pub fn remove_server_fields(&mut self) -> bool {
        let mut found = false;
        for position in self.positions() {
            if !self
                .documents
                .get(position.0)
                .is_some_and(|document| document.value != document.original)
            {
                continue;
            }
            let Some(object) = self.get_mut(position).and_then(Value::as_object_mut) else {
                continue;
            };
            let Some(Value::Object(metadata)) = object.get_mut("metadata") else {
                continue;
            };
            // A `uid` shows that the object was exported from a cluster.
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

    /// Returns the manifest's text, and the input line numbers of the comments that were dropped.
    pub fn print(&self) -> Result<(String, Vec<usize>), Failure> {
        let (mut text, mut dropped, mut line) = (String::new(), Vec::new(), 0);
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
                dropped.extend(
                    comments
                        .into_iter()
                        .filter(|number| *number > header.lines().count())
                        .map(|number| line + number),
                );
            }
            line += document.text.lines().count();
        }
        // Keep CRLF line endings if the input used them throughout.
        let input = || {
            self.documents
                .iter()
                .flat_map(|document| document.text.split_inclusive('\n'))
        };
        if input().any(|line| line.ends_with("\r\n"))
            && !input().any(|line| line.ends_with('\n') && !line.ends_with("\r\n"))
        {
            text = text.replace("\r\n", "\n").replace('\n', "\r\n");
        }
        Ok((text, dropped))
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

    /// Returns the separator and comments that precede the document's content.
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

/// Whether a value is a `List` or a typed list such as `StatefulSetList`.
fn is_list(value: &Value) -> bool {
    let kind = value.get("kind").and_then(Value::as_str);
    kind.is_some_and(|kind| kind.ends_with("List")) && value["items"].is_array()
}

/// Appends the newline and separator, if any, that the next document needs.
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

/// Whether a line is anything other than blank, a separator, a directive or a comment.
fn has_content(line: &str) -> bool {
    let line = line.trim_start_matches('\u{feff}');
    let rest = if is_separator(line) {
        line.trim_start_matches('-')
    } else {
        line
    };
    !(rest.trim().is_empty() || rest.trim_start().starts_with('#') || line.starts_with('%'))
}

/// Splits YAML into documents, each including its leading separator.
fn split(text: &str) -> Vec<&str> {
    let (mut parts, mut start, mut at) = (Vec::new(), 0, 0);
    let mut has_started = false;
    for line in text.split_inclusive('\n') {
        if is_separator(line) && has_started {
            parts.extend(text.get(start..at));
            (start, has_started) = (at, false);
        }
        has_started |= is_separator(line) || has_content(line);
        at += line.len();
    }
    parts.extend(text.get(start..));
    parts
}

/// Parses a document that starts after `line` lines of the input. As in kubectl, `0644` is octal,
/// `yes` is a boolean, and the last of several duplicate keys wins.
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
        // Omit the source snippet, which may contain secrets.
        let problem = error
            .without_snippet()
            .render_with_formatter(&UserMessageFormatter);
        let problem = problem.split(" at line ").next().unwrap_or_default();
        let hint = if text.contains("{{") {
            ". If this is a Helm template, use the output of `helm template` instead"
        } else {
            ""
        };
        let message = format!("line {} is not valid YAML: {problem}{hint}", line + at);
        Failure::new(Reason::InvalidConfiguration, message)
    })
}

/// Returns the line numbers of all comments.
fn comments(text: &str) -> Vec<usize> {
    let options = granit_parser::options! { max_buffered_comment_events: usize::MAX };
    Parser::new_from_str_with_options(text, options)
        .filter_map(Result::ok)
        .filter(|(event, _)| matches!(event, Event::Comment(..)))
        .map(|(_, span)| span.start.line())
        .collect()
}
