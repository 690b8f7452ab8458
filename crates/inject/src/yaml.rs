//! Splits YAML text into documents, parses them the way kubectl does, and prints them.

use convene_report::{Failure, Reason};
use serde_json::Value;
use serde_saphyr::budget::{Budget, EnforcingPolicy, check_yaml_budget};
use serde_saphyr::granit_parser::{self, Event, Parser, ScalarStyle};
use serde_saphyr::{DuplicateKeyPolicy, Error, UserMessageFormatter, budget, options, ser_options};

/// How many bytes a manifest may have once its aliases are expanded. A small file can otherwise
/// exhaust the memory.
pub const MAX_EXPANDED_SIZE: usize = 256_000_000;
/// How many levels a document may have. The parser recurses into each.
const MAX_DEPTH: usize = 255;
/// How many keys and values a document may have. Each takes far more memory than its text.
const MAX_VALUES: usize = 1_000_000;

pub fn is_separator(line: &str) -> bool {
    line.strip_prefix("---")
        .is_some_and(|rest| rest.is_empty() || rest.starts_with(char::is_whitespace))
}

/// Whether a line is anything other than blank, a separator, a directive or a comment.
pub fn has_content(line: &str) -> bool {
    let line = line.trim_start_matches('\u{feff}');
    let rest = if is_separator(line) {
        line.trim_start_matches('-')
    } else {
        line
    };
    !(rest.trim().is_empty() || rest.trim_start().starts_with('#') || line.starts_with('%'))
}

/// Splits YAML into documents, each including its leading separator.
pub fn split_documents(text: &str) -> Vec<&str> {
    let (mut parts, mut start, mut offset) = (Vec::new(), 0, 0);
    let mut is_in_document = false;
    for line in text.split_inclusive('\n') {
        if is_separator(line) && is_in_document {
            parts.extend(text.get(start..offset));
            (start, is_in_document) = (offset, false);
        }
        is_in_document |= is_separator(line) || has_content(line);
        offset += line.len();
    }
    parts.extend(text.get(start..));
    parts
}

/// Parses a document that starts after `preceding_lines` lines of the input. As in kubectl, `0644`
/// is octal, `yes` is a boolean, and the last of several duplicate keys wins.
pub fn parse(text: &str, preceding_lines: usize) -> Result<Value, Failure> {
    if !text.lines().any(has_content) {
        return Ok(Value::Null);
    }
    let options = options! {
        budget: limits(),
        duplicate_keys: DuplicateKeyPolicy::LastWins,
        emit_comments: false,
        legacy_octal_numbers: true,
    };
    let mut text = text.to_owned();
    let result = loop {
        let result = serde_saphyr::from_str_with_options(&text, options.clone());
        match result
            .as_ref()
            .err()
            .and_then(|error| respell(&text, error))
        {
            Some(quoted) => text = quoted,
            None => break result,
        }
    };
    result.map_err(|error| {
        if is_over_budget(&error) {
            return too_large();
        }
        let line = error
            .location()
            .map_or(0, |location| location.line() as usize);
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
        let message = format!(
            "line {} is not valid YAML: {problem}{hint}",
            preceding_lines + line
        );
        Failure::new(Reason::InvalidConfiguration, message)
    })
}

/// Returns the parser's limits. Its defaults would reject large manifests that kubectl accepts.
fn limits() -> Option<Budget> {
    budget! {
        max_total_scalar_bytes: MAX_EXPANDED_SIZE,
        enforce_alias_anchor_ratio: false,
        max_aliases: usize::MAX,
        max_anchors: usize::MAX,
        max_depth: MAX_DEPTH,
        max_events: usize::MAX,
        max_merge_keys: usize::MAX,
        max_nodes: MAX_VALUES,
        max_recorded_anchor_bytes: MAX_EXPANDED_SIZE,
        max_recorded_anchor_events: usize::MAX,
        max_total_comment_bytes: usize::MAX,
    }
}

/// Applies the limits of a YAML document to JSON, without building its values.
pub fn check_json_limits(text: &str) -> Result<(), Failure> {
    let limits = limits().unwrap_or_default();
    match check_yaml_budget(text, limits, EnforcingPolicy::PerDocument) {
        Ok(report) if report.breached.is_some() => Err(too_large()),
        _ => Ok(()),
    }
}

fn is_over_budget(error: &Error) -> bool {
    match error.without_snippet() {
        Error::Budget { .. } => true,
        Error::AliasError { error, .. } => is_over_budget(error),
        _ => false,
    }
}

pub fn too_large() -> Failure {
    let message = format!(
        "the manifest is larger than {} MB with its YAML aliases expanded, or a document has more \
         than {MAX_DEPTH} levels or {MAX_VALUES} values: pass only the servers' StatefulSet and \
         its related objects",
        MAX_EXPANDED_SIZE / 1_000_000
    );
    Failure::new(Reason::InvalidConfiguration, message)
}

/// Returns about as many bytes as the value would have in JSON.
pub fn expanded_size(value: &Value) -> usize {
    const PUNCTUATION: usize = 4;
    PUNCTUATION
        + match value {
            Value::String(text) => text.len(),
            Value::Array(items) => items.iter().map(expanded_size).sum(),
            Value::Object(fields) => fields
                .iter()
                .map(|(key, value)| key.len() + expanded_size(value))
                .sum(),
            Value::Null | Value::Bool(_) | Value::Number(_) => 0,
        }
}

/// Rewrites what may have caused `error`, if kubectl accepts it although the parser does not.
fn respell(text: &str, error: &Error) -> Option<String> {
    if is_over_budget(error) {
        return None;
    }
    (error.location())
        .and_then(|at| quote_dash_at(text, at.line(), at.column()))
        .or_else(|| respell_large_numbers(text))
}

/// Rewrites every number that is [too large](respell_large_number). `None` if there is none.
fn respell_large_numbers(text: &str) -> Option<String> {
    let (mut respelled, mut end) = (String::new(), 0);
    let options = granit_parser::options! { emit_comments: false };
    for (event, span) in Parser::new_from_str_with_options(text, options).map_while(Result::ok) {
        if let Event::Scalar {
            value: scalar,
            style: ScalarStyle::Plain { .. },
            tag: None,
            ..
        } = event
            && let Some(replacement) = respell_large_number(&scalar)
        {
            let range = span.byte_range()?;
            respelled.extend([text.get(end..range.start)?, &replacement]);
            end = range.end;
        }
    }
    let rest = text.get(end..)?;
    (end > 0).then(|| respelled + rest)
}

/// Returns what kubectl makes of a number that overflows 64 bits. A decimal integer becomes a float.
/// Anything else becomes a string, such as the commit hash `12e4567`.
fn respell_large_number(scalar: &str) -> Option<String> {
    if scalar.parse().is_ok_and(f64::is_infinite) {
        return Some(format!("\"{scalar}\""));
    }
    let unsigned = scalar.strip_prefix(['+', '-']).unwrap_or(scalar);
    let (radix, digits, is_float) = match unsigned.split_at_checked(2)? {
        ("0x", digits) => (16, digits, false),
        ("0o", digits) => (8, digits, false),
        ("0b", digits) => (2, digits, false),
        _ if unsigned.starts_with('0') => (8, unsigned, true),
        _ if unsigned.starts_with(|it: char| it.is_ascii_digit()) => (10, unsigned, true),
        _ => return None,
    };
    let magnitude = u128::from_str_radix(&digits.replace('_', ""), radix).ok()?;
    let limit = if scalar.starts_with('-') {
        i64::MIN.unsigned_abs()
    } else {
        u64::MAX
    };
    if magnitude <= limit.into() {
        None
    } else if is_float {
        Some(format!("{}.0", scalar.replace('_', "")))
    } else {
        Some(format!("\"{scalar}\""))
    }
}

/// Quotes a lone `-` in a flow collection, if there is one at this position.
fn quote_dash_at(text: &str, line: u64, column: u64) -> Option<String> {
    let preceding_lines = text
        .split_inclusive('\n')
        .take(usize::try_from(line).ok()?.checked_sub(1)?);
    let line_start: usize = preceding_lines.map(str::len).sum();
    let (offset, _) = text[line_start..]
        .char_indices()
        .nth(usize::try_from(column).ok()?.checked_sub(1)?)?;
    let (before, rest) = text.split_at(line_start + offset);
    let after = rest.strip_prefix('-')?;
    after
        .starts_with([',', ']', '}'])
        .then(|| format!("{before}\"-\"{after}"))
}

/// Returns the line numbers of the comments in `before` that are missing from `after`.
pub fn dropped_comment_lines(before: &str, after: &str) -> Vec<usize> {
    let (mut dropped, mut kept) = (comments(before), comments(after));
    // Match whole lines first, since several comments may have the same text.
    for match_line in [true, false] {
        kept.retain(|comment| {
            let index = dropped.iter().position(|other| {
                other.text == comment.text && (!match_line || other.line == comment.line)
            });
            index.map(|index| dropped.remove(index)).is_none()
        });
    }
    dropped.iter().map(|comment| comment.line_number).collect()
}

struct Comment<'a> {
    text: String,
    line: &'a str,
    line_number: usize,
}

fn comments(text: &str) -> Vec<Comment<'_>> {
    let lines: Vec<_> = text.lines().collect();
    let options = granit_parser::options! { max_buffered_comment_events: usize::MAX };
    Parser::new_from_str_with_options(text, options)
        .map_while(Result::ok)
        .filter_map(|(event, span)| match event {
            Event::Comment { value: text, .. } => Some(Comment {
                text: text.trim().to_owned(),
                line: lines
                    .get(span.start.line() - 1)
                    .copied()
                    .unwrap_or_default(),
                line_number: span.start.line(),
            }),
            _ => None,
        })
        .collect()
}

/// The indentation of printed YAML. The default is kubectl's.
#[derive(Clone, Copy, Default)]
pub struct Layout {
    /// Whether the items of a list are indented further than its key.
    indents_lists: bool,
}

impl Layout {
    /// Returns the layout of the first list in `text`.
    pub fn of(text: &str) -> Self {
        let lines = text.lines().filter(|line| has_content(line));
        let indent = |line: &str| line.len() - line.trim_start().len();
        let first_list = (lines.clone().zip(lines.skip(1)))
            .find(|(_, item)| item.trim_start().starts_with("- "));
        Self {
            indents_lists: first_list.is_some_and(|(key, item)| indent(item) > indent(key)),
        }
    }

    pub fn render(self, value: &Value) -> Result<String, Failure> {
        let options = ser_options! {
            compact_list_indent: !self.indents_lists,
            // Never fold long lines, such as those of a script.
            folded_wrap_chars: usize::MAX,
        };
        serde_saphyr::to_string_with_options(value, options)
            .map_err(|error| Failure::from_error(Reason::InvalidConfiguration, &error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn large_integers_are_read_as_by_kubectl() {
        for (scalar, expected) in [
            ("18446744073709551615", json!(u64::MAX)),
            ("-9223372036854775808", json!(i64::MIN)),
            ("01777777777777777777777", json!(u64::MAX)),
            ("100000000000000000000", json!(1e20)),
            ("+100_000_000_000_000_000_000", json!(1e20)),
            ("-10000000000000000000", json!(-1e19)),
            ("010000000000000000000000", json!(1e22)),
            ("10000000000000000000000000000000000000000", json!(1e40)),
            ("0x10000000000000000", json!("0x10000000000000000")),
            ("'100000000000000000000'", json!("100000000000000000000")),
            (
                "!!str 100000000000000000000",
                json!("100000000000000000000"),
            ),
        ] {
            // The other items make the first attempt fail.
            let value = parse(&format!("[{scalar}, &a 200000000000000000000, *a]"), 0);
            assert_eq!(value.unwrap(), json!([expected, 2e20, 2e20]), "{scalar}");
        }
    }
}
