//! Parses HCL version 1 (<https://github.com/hashicorp/hcl/tree/hcl1>), Consul's config language,
//! into JSON values.
//!
//! The existing Rust crates only support HCL 2, hence this parser. It accepts everything that
//! Consul accepts, and also some invalid input, such as a list without commas, which is left for
//! Consul to report.

use serde_json::{Map, Value, json};
use std::str::Chars;

/// The maximum nesting depth of objects, lists and labels, which prevents a stack overflow.
/// Consul's config needs five levels.
const MAX_DEPTH: usize = 64;

/// Parses HCL or JSON, skipping the top-level keys for which `is_wanted_key` returns false. Errors
/// include the line number but never quote the input, which may contain secrets.
pub fn read(content: &[u8], is_wanted_key: fn(&str) -> bool) -> Result<Map<String, Value>, String> {
    let text = std::str::from_utf8(content).map_err(|_| "invalid UTF-8")?;
    let text = &text.replace("\r\n", "\n");
    let mut parser = Parser {
        rest: text.trim_start(),
        is_json: false,
        depth: 0,
        is_wanted_key,
    };
    parser.is_json = parser.eat("{");
    parser.object().map_err(|message| {
        let line = 1 + text.matches('\n').count() - parser.rest.matches('\n').count();
        format!("line {line}: {message}")
    })
}

/// Merges a value into `map` as Consul does: `null` is ignored, keys are case-insensitive, objects
/// are merged, lists are appended, and anything else is replaced.
pub fn merge_value(map: &mut Map<String, Value>, key: &str, value: Value) {
    if value.is_null() {
        return;
    }
    match (map.entry(key.to_lowercase()).or_insert(Value::Null), value) {
        // Each `watches` block is a watch of its own.
        (_, watch @ Value::Object(_)) if key.eq_ignore_ascii_case("watches") => {
            merge_value(map, key, json!([watch]));
        }
        (Value::Array(old), Value::Array(mut new)) => old.append(&mut new),
        // A block is a list of one object, to which an empty list adds nothing.
        (Value::Object(_), Value::Array(new)) if new.is_empty() => {}
        (old, Value::Object(new)) => {
            if !old.is_object() {
                *old = Map::new().into();
            }
            let Value::Object(old) = old else { return };
            new.into_iter()
                .for_each(|(key, value)| merge_value(old, &key, value));
        }
        (old, new) => *old = new,
    }
}

/// A recursive descent parser. Errors are static strings, to which [`read`] adds the line number.
struct Parser<'a> {
    rest: &'a str,
    is_json: bool,
    depth: usize,
    is_wanted_key: fn(&str) -> bool,
}

type ParseResult<T> = Result<T, &'static str>;

impl<'a> Parser<'a> {
    /// Consumes `text` if the remaining input starts with it, and returns whether it did.
    fn eat(&mut self, text: &str) -> bool {
        let rest = self.rest.strip_prefix(text);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    /// Consumes and returns the next `length` bytes.
    fn advance(&mut self, length: usize) -> &'a str {
        let (text, rest) = self.rest.split_at(length);
        self.rest = rest;
        text
    }

    /// Skips whitespace, commas and comments.
    fn skip_trivia(&mut self) -> ParseResult<()> {
        loop {
            self.rest = self.rest.trim_start_matches([' ', '\t', '\r', '\n', ',']);
            if self.eat("#") || self.eat("//") {
                self.advance(self.rest.find('\n').unwrap_or(self.rest.len()));
            } else if self.eat("/*") {
                let length = self.rest.find("*/").ok_or("unterminated comment")?;
                self.advance(length + 2);
            } else {
                return Ok(());
            }
        }
    }

    /// Parses the items of an object after its `{`. The top-level object needs no closing `}`.
    fn object(&mut self) -> ParseResult<Map<String, Value>> {
        let mut map = Map::new();
        loop {
            self.skip_trivia()?;
            if self.eat("}") || self.depth == 0 && self.rest.is_empty() {
                return Ok(map);
            }
            let key = self.key()?;
            if self.depth > 0 || (self.is_wanted_key)(&key) {
                merge_value(&mut map, &key, self.value_after_key()?);
            } else {
                self.skip_value_after_key()?;
            }
        }
    }

    /// Parses `= value`, `{ … }` or `"label" { … }`.
    fn value_after_key(&mut self) -> ParseResult<Value> {
        self.skip_trivia()?;
        if self.eat("=") || self.eat(":") || self.rest.starts_with('{') {
            return self.value();
        }
        let label = self.key()?;
        Ok(json!({ label: self.nested(Self::value_after_key)? }))
    }

    /// Skips what [`Self::value_after_key`] would parse, without converting or validating values.
    fn skip_value_after_key(&mut self) -> ParseResult<()> {
        let mut depth = 0;
        let mut has_value = false;
        loop {
            self.skip_trivia()?;
            if self.eat("=") || self.eat(":") {
                has_value = true;
                continue;
            } else if self.eat("{") || self.eat("[") {
                (depth, has_value) = (depth + 1, true);
            } else if depth > 0 && (self.eat("}") || self.eat("]")) {
                depth -= 1;
            } else if self.eat("<<") {
                self.heredoc()?;
            } else if self.rest.starts_with('"') {
                self.string()?;
            } else if self.word().is_empty() {
                return Err("expected a value");
            }
            if depth == 0 && has_value {
                return Ok(());
            }
        }
    }

    fn key(&mut self) -> ParseResult<String> {
        if self.rest.starts_with('"') {
            return unescape(self.string()?);
        }
        match self.word() {
            "" => Err("expected a key"),
            word => Ok(word.to_owned()),
        }
    }

    fn value(&mut self) -> ParseResult<Value> {
        self.skip_trivia()?;
        if self.eat("{") {
            self.nested(Self::object).map(Value::Object)
        } else if self.eat("[") {
            self.nested(Self::list).map(Value::Array)
        } else if self.eat("<<") {
            self.heredoc().map(Value::from)
        } else if self.rest.starts_with('"') {
            unescape(self.string()?).map(Value::from)
        } else {
            match self.word() {
                "true" => Ok(true.into()),
                "false" => Ok(false.into()),
                "null" => Ok(Value::Null),
                word => number(word).ok_or("expected a value (strings must be quoted)"),
            }
        }
    }

    /// Runs `read` one nesting level deeper. Fails beyond [`MAX_DEPTH`].
    fn nested<T>(&mut self, read: impl FnOnce(&mut Self) -> ParseResult<T>) -> ParseResult<T> {
        if self.depth >= MAX_DEPTH {
            return Err("nesting is too deep");
        }
        self.depth += 1;
        let result = read(self);
        self.depth -= 1;
        result
    }

    fn list(&mut self) -> ParseResult<Vec<Value>> {
        let mut list = Vec::new();
        loop {
            self.skip_trivia()?;
            if self.eat("]") {
                return Ok(list);
            }
            list.push(self.value()?);
        }
    }

    /// Consumes an identifier, a number, `true` or `false`.
    fn word(&mut self) -> &'a str {
        let end = self
            .rest
            .find(|next: char| !next.is_alphanumeric() && !"_-.+".contains(next));
        self.advance(end.unwrap_or(self.rest.len()))
    }

    /// Consumes a quoted string, and returns its raw contents. In HCL, but not in JSON, a `${…}`
    /// interpolation may contain quotes and newlines.
    fn string(&mut self) -> ParseResult<&'a str> {
        let mut open_braces = 0;
        let mut chars = self.rest.char_indices().skip(1);
        while let Some((at, next)) = chars.next() {
            match next {
                '"' if open_braces == 0 => {
                    return Ok(self.advance(at + 1).get(1..at).unwrap_or_default());
                }
                '\n' if open_braces == 0 => break,
                '\\' => _ = chars.next(),
                '{' if open_braces > 0 => open_braces += 1,
                '{' if !self.is_json && self.rest.split_at(at).0.ends_with('$') => open_braces += 1,
                '}' if open_braces > 0 => open_braces -= 1,
                _ => {}
            }
        }
        Err("unterminated string")
    }

    /// Parses the lines after `<<NAME`, up to the line with that name. Indentation is kept even for
    /// `<<-`, because no value that convene uses depends on it.
    fn heredoc(&mut self) -> ParseResult<&'a str> {
        const UNTERMINATED: &str = "unterminated heredoc";
        let (name, lines) = self.rest.split_once('\n').ok_or(UNTERMINATED)?;
        let name = name.trim_start_matches('-').trim_end();
        let body_lines = lines
            .split_inclusive('\n')
            .take_while(|line| line.trim_start().trim_end_matches(['\r', '\n']) != name);
        let (text, after_body) = lines.split_at(body_lines.map(str::len).sum());
        if after_body.is_empty() {
            return Err(UNTERMINATED);
        }
        self.rest = after_body.split_once('\n').map_or("", |(_, rest)| rest);
        Ok(text)
    }
}

/// Parses a Go number literal: `0x1f` is hexadecimal, `017` is octal, and `.5`, `5.` and `1e3` are
/// floats.
fn number(word: &str) -> Option<Value> {
    let (sign, digits) = word
        .strip_prefix('-')
        .map_or((1, word), |digits| (-1, digits));
    let hexadecimal = digits
        .strip_prefix("0x")
        .or_else(|| digits.strip_prefix("0X"));
    let is_octal = digits.len() > 1 && digits.starts_with('0');
    let integer = match hexadecimal {
        Some(digits) => i64::from_str_radix(digits, 16),
        None => i64::from_str_radix(digits, if is_octal { 8 } else { 10 }),
    };
    let starts_like_number =
        digits.starts_with(|first: char| first.is_ascii_digit() || first == '.');
    match integer {
        _ if !starts_like_number => None,
        Ok(integer) => Some((sign * integer).into()),
        Err(_) => word.parse::<f64>().ok().map(Value::from),
    }
}

/// Resolves Go escape sequences in a string. Backslashes inside `${…}` are literal.
fn unescape(text: &str) -> ParseResult<String> {
    if !text.contains('\\') {
        return Ok(text.to_owned());
    }
    let (mut bytes, mut open_braces, mut previous) = (Vec::new(), 0, ' ');
    let mut chars = text.chars();
    while let Some(next) = chars.next() {
        if next == '\\' && open_braces == 0 {
            bytes.extend(parse_escape(&mut chars).ok_or("invalid escape sequence in string")?);
        } else {
            match next {
                '{' if open_braces > 0 || previous == '$' => open_braces += 1,
                '}' if open_braces > 0 => open_braces -= 1,
                _ => {}
            }
            bytes.extend(next.to_string().bytes());
        }
        previous = next;
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Parses an escape sequence after its backslash. `\xNN` and `\NNN` (octal) each encode a byte.
/// `\uNNNN` and `\UNNNNNNNN` each encode a Unicode character.
fn parse_escape(chars: &mut Chars) -> Option<Vec<u8>> {
    const ESCAPE_LETTERS: &str = "abfnrtv\\\"";
    const ESCAPED_BYTES: &[u8] = b"\x07\x08\x0c\n\r\t\x0b\\\"";
    let rest = chars.as_str();
    let kind = chars.next()?;
    if let Some(at) = ESCAPE_LETTERS.find(kind) {
        return ESCAPED_BYTES.get(at..=at).map(Vec::from);
    }
    let (start, end, radix) = match kind {
        'x' => (1, 3, 16),
        'u' => (1, 5, 16),
        'U' => (1, 9, 16),
        _ => (0, 3, 8),
    };
    let code = u32::from_str_radix(rest.get(start..end)?, radix).ok()?;
    *chars = rest.get(end..)?.chars();
    match kind {
        'u' | 'U' => Some(char::from_u32(code)?.to_string().into_bytes()),
        _ => Some(vec![code.try_into().ok()?]),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    const NO_VALUE: &str = "expected a value (strings must be quoted)";

    fn all_keys(_: &str) -> bool {
        true
    }

    #[track_caller]
    fn assert_parses(text: &str, expected: Value) {
        assert_eq!(
            read(text.as_bytes(), all_keys).map(Value::Object),
            Ok(expected),
            "{text}"
        );
    }

    #[track_caller]
    fn assert_error(text: &str, line: usize, message: &str) {
        assert_eq!(
            read(text.as_bytes(), all_keys),
            Err(format!("line {line}: {message}")),
            "{text}"
        );
    }

    #[test]
    fn skips_all_comment_styles() {
        assert_parses(
            "# a\nserver = true // b\n/* c\n } */ ports { /* d */ http = 1 # e\n}",
            json!({"server": true, "ports": {"http": 1}}),
        );
        assert_parses("# the end", json!({}));
    }

    #[test]
    fn objects_allow_optional_equals_sign_and_quoted_keys() {
        let expected = json!({"ports": {"http": 8500, "https": -1}});
        assert_parses("ports { http = 8500, https = -1 }", expected.clone());
        assert_parses(
            "ports = {\n  \"http\" = 8500\n  https = -1,\n}",
            expected.clone(),
        );
        assert_parses(
            "\"ports\" {\n  http = 8500\n}\nports { https = -1 }",
            expected,
        );
    }

    #[test]
    fn labels_become_nested_objects() {
        assert_parses(
            r#"service "web" "v1" { port = 80 }"#,
            json!({"service": {"web": {"v1": {"port": 80}}}}),
        );
    }

    #[test]
    fn lists_allow_trailing_commas_comments_and_nesting() {
        assert_parses(
            "a = [1, \"b\", # c\n [true,], {d = 2},\n]",
            json!({"a": [1, "b", [true], {"d": 2}]}),
        );
        assert_parses("a = []", json!({"a": []}));
    }

    #[test]
    fn duplicate_keys_replace_scalars_and_append_lists() {
        assert_parses(
            "a = 1\na = 2\nb = [1]\nb = [2]",
            json!({"a": 2, "b": [1, 2]}),
        );
    }

    #[test]
    fn parses_go_number_literals() {
        assert_parses(
            "a = -3\nb = 1.5\nc = 2e3\nd = 1E-2\ne = 0",
            json!({"a": -3, "b": 1.5, "c": 2000.0, "d": 0.01, "e": 0}),
        );
        assert_parses(
            "a = 0x1F\nb = -0X1f\nc = 010\nd = .5\ne = 5.\nf = 09.5",
            json!({"a": 31, "b": -31, "c": 8, "d": 0.5, "e": 5.0, "f": 9.5}),
        );
        for number in ["1x", "-", "inf", "nan", "0x", "+1"] {
            assert_error(&format!("a = {number}"), 1, NO_VALUE);
        }
    }

    #[test]
    fn unescapes_strings_except_in_interpolations() {
        assert_parses(r#"a = "x\ty\"z\\ \u00e9""#, json!({"a": "x\ty\"z\\ é"}));
        assert_parses("a = \"x\ty\"", json!({"a": "x\ty"}));
        assert_parses(
            r#"a = "${ f("x", "{}") } and ${y}""#,
            json!({"a": r#"${ f("x", "{}") } and ${y}"#}),
        );
        assert_parses(
            r#"a = "{{ GetInterfaceIP \"eth0\" }}""#,
            json!({"a": "{{ GetInterfaceIP \"eth0\" }}"}),
        );
        assert_error("a = \"x\nb = 1", 1, "unterminated string");
        assert_parses(
            r#"a = "\x41\102\U00000043\xc3\xa9\a" b = "${"\x41"}\x41""#,
            json!({"a": "ABCé\u{7}", "b": r#"${"\x41"}A"#}),
        );
        for invalid in [r"\x4", r"\q", r"\400", r"\ud800", r"\/"] {
            assert_error(
                &format!("a = \"{invalid}\""),
                1,
                "invalid escape sequence in string",
            );
        }
    }

    #[test]
    fn skipped_values_are_not_validated() {
        for skipped in [
            "= 0b1",
            "= yes",
            "{ a = 0x }",
            r#""web" "v1" { port = 080, check { args = ["\q", "${"x"}"] } }"#,
            "= [<<A\n} ]\nA\n, /* ] */ 1]",
        ] {
            let text = format!("x {skipped}\na = 1");
            let result = read(text.as_bytes(), |key| key == "a");
            assert_eq!(result.map(Value::Object), Ok(json!({"a": 1})), "{text}");
        }
        let deep = format!("x = {}{}\na = 1", "[".repeat(100_000), "]".repeat(100_000));
        assert!(read(deep.as_bytes(), |key| key == "a").is_ok());
        assert!(read(b"x = [", |key| key == "a").is_err());
    }

    #[test]
    fn parses_heredocs() {
        assert_parses(
            "a = <<EOF\n x\n\ny\nEOF\nb = 1",
            json!({"a": " x\n\ny\n", "b": 1}),
        );
        assert_parses("a = <<-EOF\n  x\n  EOF", json!({"a": "  x\n"}));
        assert_parses("a = [<<A\nA\n, <<B\nb\nB\n]", json!({"a": ["", "b\n"]}));
        assert_error("a = <<EOF\nx\n", 1, "unterminated heredoc");
    }

    #[test]
    fn accepts_crlf_line_endings() {
        assert_parses(
            "a = <<EOF\r\nx\r\nEOF\r\nb = 1\r\n",
            json!({"a": "x\n", "b": 1}),
        );
    }

    #[test]
    fn parses_json_with_trailing_commas() {
        assert_parses(r#" {"a": {"b": [1]}}"#, json!({"a": {"b": [1]}}));
        assert_parses(
            r#"{"a": {"b": [1, 2,],}, "c": true,}"#,
            json!({"a": {"b": [1, 2]}, "c": true}),
        );
        assert_parses(r#"{"a": null} the rest"#, json!({}));
    }

    #[test]
    fn rejects_invalid_utf8_and_bom() {
        assert!(read(b"a = 1\nb = \"\xfc\"", all_keys).is_err());
        assert_error("\u{feff}a = 1", 1, "expected a key");
    }

    #[test]
    fn errors_include_line_number_but_no_input() {
        assert_error("encrypt = \"k\"\nserver [", 2, "expected a key");
        assert_error("server = yes", 1, NO_VALUE);
        assert_error("a {\nb = 1\n", 3, "expected a key");
        assert_error("a = [1", 1, NO_VALUE);
        assert_error("= 1", 1, "expected a key");
        assert_error("a = ", 1, NO_VALUE);
        assert_error("/* x", 1, "unterminated comment");
    }

    #[test]
    fn rejects_deep_nesting_without_stack_overflow() {
        assert_error(
            &format!("a = {}", "[".repeat(100_000)),
            1,
            "nesting is too deep",
        );
        assert_error(&"a {".repeat(100_000), 1, "nesting is too deep");
        assert_error(
            &format!("a{}", " b".repeat(100_000)),
            1,
            "nesting is too deep",
        );
        let labels = |count: usize| format!("a{} {{}}", " b".repeat(count));
        assert!(read(labels(10).as_bytes(), all_keys).is_ok());
    }

    fn trees() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![
            any::<bool>().prop_map(Value::from),
            any::<i64>().prop_map(Value::from),
            "\\PC{0,12}".prop_map(Value::from),
            // Only multiples of 0.25, because serde_json does not round-trip every float.
            any::<i32>().prop_map(|quarters| Value::from(f64::from(quarters) / 4.0)),
        ];
        let tree = leaf.prop_recursive(4, 32, 5, |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..5).prop_map(Value::from),
                prop::collection::btree_map("[a-z_][a-z0-9_.-]{0,8}", inner, 0..5)
                    .prop_map(|map| Value::Object(map.into_iter().collect())),
            ]
        });
        let key = "\\PC{1,8}".prop_map(|key| key.to_lowercase());
        prop::collection::btree_map(key, tree, 0..6)
            .prop_map(|map| Value::Object(map.into_iter().collect()))
    }

    /// Serializes a value as HCL, with objects as blocks.
    fn to_hcl(value: &Value, is_top_level: bool) -> String {
        match value {
            Value::Object(map) => {
                let items: String = map
                    .iter()
                    .map(|(key, value)| {
                        let sign = if value.is_object() { "" } else { "=" };
                        format!("{} {sign} {}\n", quoted(key), to_hcl(value, false))
                    })
                    .collect();
                if is_top_level {
                    items
                } else {
                    format!("{{\n{items}}}")
                }
            }
            Value::Array(list) => {
                format!(
                    "[{}]",
                    list.iter()
                        .map(|value| to_hcl(value, false) + ", ")
                        .collect::<String>()
                )
            }
            Value::String(text) => quoted(text),
            Value::Number(number) if number.is_f64() => format!("{:?}", number.as_f64().unwrap()),
            other => other.to_string(),
        }
    }

    fn quoted(text: &str) -> String {
        let inner: String = text
            .chars()
            .map(|next| match next {
                '"' | '\\' => format!("\\{next}"),
                '$' => "\\u0024".to_owned(),
                other => other.to_string(),
            })
            .collect();
        format!("\"{inner}\"")
    }

    proptest! {
        #[test]
        fn invariant_values_round_trip(tree in trees()) {
            prop_assert_eq!(read(to_hcl(&tree, true).as_bytes(), all_keys).map(Value::Object), Ok(tree));
        }

        #[test]
        fn invariant_arbitrary_input_never_panics(text in any::<Vec<u8>>()) {
            let _ = read(&text, all_keys);
        }

        #[test]
        fn invariant_error_line_is_within_input(
            tokens in prop::collection::vec(prop::sample::select(vec![
                "a", " ", "=", "{", "}", "[", "]", ",", "\"", "\\", "$", "${", "<<", "<<-", "EOF", "\n", "\r\n", "0x", "1", "-", ".", "e",
                ":", "#", "//", "/*", "*/", "true", "é", "\u{0}", "\u{feff}",
            ]), 0..60),
        ) {
            let text = tokens.concat();
            if let Err(failure) = read(text.as_bytes(), all_keys) {
                let line: usize = failure.split([' ', ':']).nth(1).unwrap().parse().unwrap();
                prop_assert!(line >= 1 && line <= 1 + text.matches('\n').count(), "{failure} in {text:?}");
            }
        }
    }
}
