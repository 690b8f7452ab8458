//! Reads HCL version 1, the language of Consul's configuration
//! (<https://github.com/hashicorp/hcl/tree/hcl1>), into JSON.
//!
//! This reader is written by hand, since all Rust crates for HCL read only version 2. It reads
//! every text that Consul accepts. It also reads some texts that Consul refuses, such as one
//! without commas in a list. Then Consul itself reports the mistake.

use serde_json::{Map, Value, json};
use std::str::Chars;

/// How deep objects, lists and labels can nest. Without a limit, a text could exhaust the stack.
/// Consul's configuration needs five levels.
const MAX_DEPTH: usize = 64;

/// Reads a text, which may be JSON too, and skips the outermost settings that are not `needed`. An
/// error names the line, but quotes nothing, since the text may hold secrets.
pub fn read(content: &[u8], needed: fn(&str) -> bool) -> Result<Map<String, Value>, String> {
    let text = std::str::from_utf8(content).map_err(|_| "the text is not UTF-8")?;
    let text = &text.replace("\r\n", "\n");
    let mut reader = Reader {
        rest: text.trim_start(),
        is_json: false,
        depth: 0,
        needed,
    };
    reader.is_json = reader.take("{");
    reader.object().map_err(|what| {
        let line = 1 + text.matches('\n').count() - reader.rest.matches('\n').count();
        format!("line {line}: {what}")
    })
}

/// Adds a setting as Consul does: ignores `null` and the key's case, merges objects, appends to
/// lists, and replaces anything else.
pub fn put(map: &mut Map<String, Value>, key: &str, value: Value) {
    if value.is_null() {
        return;
    }
    match (map.entry(key.to_lowercase()).or_insert(Value::Null), value) {
        (Value::Array(old), Value::Array(mut new)) => old.append(&mut new),
        (old, Value::Object(new)) => {
            if !old.is_object() {
                *old = Map::new().into();
            }
            let Value::Object(old) = old else { return };
            new.into_iter()
                .for_each(|(key, value)| put(old, &key, value));
        }
        (old, new) => *old = new,
    }
}

/// Reads a text from its beginning to its end. Each error is a fixed sentence, and [`read`] adds
/// the line number.
struct Reader<'a> {
    rest: &'a str,
    is_json: bool,
    depth: usize,
    needed: fn(&str) -> bool,
}

type Read<T> = Result<T, &'static str>;

impl<'a> Reader<'a> {
    /// If the rest of the text begins with `text`, skips that and returns true.
    fn take(&mut self, text: &str) -> bool {
        let rest = self.rest.strip_prefix(text);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    /// Skips and returns the next `length` bytes.
    fn cut(&mut self, length: usize) -> &'a str {
        let (text, rest) = self.rest.split_at(length);
        self.rest = rest;
        text
    }

    /// Skips white space, commas and comments.
    fn blank(&mut self) -> Read<()> {
        loop {
            self.rest = self.rest.trim_start_matches([' ', '\t', '\r', '\n', ',']);
            if self.take("#") || self.take("//") {
                self.cut(self.rest.find('\n').unwrap_or(self.rest.len()));
            } else if self.take("/*") {
                let length = self.rest.find("*/").ok_or("a comment does not end")?;
                self.cut(length + 2);
            } else {
                return Ok(());
            }
        }
    }

    /// Reads the items of an object after its `{`. The outermost object may end with the text
    /// instead of a `}`.
    fn object(&mut self) -> Read<Map<String, Value>> {
        let mut map = Map::new();
        loop {
            self.blank()?;
            if self.take("}") || self.depth == 0 && self.rest.is_empty() {
                return Ok(map);
            }
            let key = self.key()?;
            if self.depth > 0 || (self.needed)(&key) {
                put(&mut map, &key, self.after_key()?);
            } else {
                self.skip_after_key()?;
            }
        }
    }

    /// Reads `= value`, `{ … }` or `"label" { … }`.
    fn after_key(&mut self) -> Read<Value> {
        self.blank()?;
        if self.take("=") || self.take(":") || self.rest.starts_with('{') {
            return self.value();
        }
        let label = self.key()?;
        Ok(json!({ label: self.nested(Self::after_key)? }))
    }

    /// Skips what [`Self::after_key`] would read. Checks only the syntax, and converts no value.
    fn skip_after_key(&mut self) -> Read<()> {
        let mut depth = 0;
        let mut has_value = false;
        loop {
            self.blank()?;
            if self.take("=") || self.take(":") {
                has_value = true;
                continue;
            } else if self.take("{") || self.take("[") {
                (depth, has_value) = (depth + 1, true);
            } else if depth > 0 && (self.take("}") || self.take("]")) {
                depth -= 1;
            } else if self.take("<<") {
                self.heredoc()?;
            } else if self.rest.starts_with('"') {
                self.string()?;
            } else if self.word().is_empty() {
                return Err("a value is expected");
            }
            if depth == 0 && has_value {
                return Ok(());
            }
        }
    }

    fn key(&mut self) -> Read<String> {
        if self.rest.starts_with('"') {
            return unescape(self.string()?);
        }
        match self.word() {
            "" => Err("a key is expected"),
            word => Ok(word.to_owned()),
        }
    }

    fn value(&mut self) -> Read<Value> {
        self.blank()?;
        if self.take("{") {
            self.nested(Self::object).map(Value::Object)
        } else if self.take("[") {
            self.nested(Self::list).map(Value::Array)
        } else if self.take("<<") {
            self.heredoc().map(Value::from)
        } else if self.rest.starts_with('"') {
            unescape(self.string()?).map(Value::from)
        } else {
            match self.word() {
                "true" => Ok(true.into()),
                "false" => Ok(false.into()),
                "null" => Ok(Value::Null),
                word => number(word).ok_or("a value is expected, and a text needs quotes"),
            }
        }
    }

    fn nested<T>(&mut self, read: impl FnOnce(&mut Self) -> Read<T>) -> Read<T> {
        if self.depth >= MAX_DEPTH {
            return Err("the text is nested too deeply");
        }
        self.depth += 1;
        let result = read(self);
        self.depth -= 1;
        result
    }

    fn list(&mut self) -> Read<Vec<Value>> {
        let mut list = Vec::new();
        loop {
            self.blank()?;
            if self.take("]") {
                return Ok(list);
            }
            list.push(self.value()?);
        }
    }

    /// Skips and returns a name, a number, `true` or `false`.
    fn word(&mut self) -> &'a str {
        let end = self
            .rest
            .find(|next: char| !next.is_alphanumeric() && !"_-.+".contains(next));
        self.cut(end.unwrap_or(self.rest.len()))
    }

    /// Skips a quoted string, and returns the text between the quotes. Between `${` and its `}`,
    /// quotes have no meaning, and line breaks are allowed, but not in JSON.
    fn string(&mut self) -> Read<&'a str> {
        let mut braces = 0;
        let mut chars = self.rest.char_indices().skip(1);
        while let Some((at, next)) = chars.next() {
            match next {
                '"' if braces == 0 => {
                    return Ok(self.cut(at + 1).get(1..at).unwrap_or_default());
                }
                '\n' if braces == 0 => break,
                '\\' => _ = chars.next(),
                '{' if braces > 0 => braces += 1,
                '{' if !self.is_json && self.rest.split_at(at).0.ends_with('$') => braces += 1,
                '}' if braces > 0 => braces -= 1,
                _ => {}
            }
        }
        Err("a string does not end")
    }

    /// Reads the lines after `<<NAME`, up to a line with that name. Keeps the indentation even
    /// after `<<-`, since convene needs no such text.
    fn heredoc(&mut self) -> Read<&'a str> {
        const OPEN: &str = "a heredoc does not end";
        let (name, lines) = self.rest.split_once('\n').ok_or(OPEN)?;
        let name = name.trim_start_matches('-').trim_end();
        let text = lines
            .split_inclusive('\n')
            .take_while(|line| line.trim_start().trim_end_matches(['\r', '\n']) != name);
        let (text, end) = lines.split_at(text.map(str::len).sum());
        if end.is_empty() {
            return Err(OPEN);
        }
        self.rest = end.split_once('\n').map_or("", |(_, rest)| rest);
        Ok(text)
    }
}

/// Reads a number as Go does: `0x1f` is hexadecimal, `017` octal, and `.5`, `5.` and `1e3` are
/// valid too.
fn number(word: &str) -> Option<Value> {
    let (sign, digits) = word
        .strip_prefix('-')
        .map_or((1, word), |digits| (-1, digits));
    let hexadecimal = digits
        .strip_prefix("0x")
        .or_else(|| digits.strip_prefix("0X"));
    let is_octal = digits.len() > 1 && digits.starts_with('0');
    let whole = match hexadecimal {
        Some(digits) => i64::from_str_radix(digits, 16),
        None => i64::from_str_radix(digits, if is_octal { 8 } else { 10 }),
    };
    let is_number = digits.starts_with(|first: char| first.is_ascii_digit() || first == '.');
    match whole {
        _ if !is_number => None,
        Ok(whole) => Some((sign * whole).into()),
        Err(_) => word.parse::<f64>().ok().map(Value::from),
    }
}

/// Replaces the escapes of a string, which are those of Go. Between `${` and its `}`, a backslash
/// has no meaning.
fn unescape(text: &str) -> Read<String> {
    if !text.contains('\\') {
        return Ok(text.to_owned());
    }
    let (mut bytes, mut braces, mut last) = (Vec::new(), 0, ' ');
    let mut chars = text.chars();
    while let Some(next) = chars.next() {
        if next == '\\' && braces == 0 {
            bytes.extend(escape(&mut chars).ok_or("a string has an unknown escape")?);
        } else {
            match next {
                '{' if braces > 0 || last == '$' => braces += 1,
                '}' if braces > 0 => braces -= 1,
                _ => {}
            }
            bytes.extend(next.to_string().bytes());
        }
        last = next;
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Reads an escape after its backslash. `\x` and three octal digits stand for a byte, `\u` and `\U`
/// for a character.
fn escape(chars: &mut Chars) -> Option<Vec<u8>> {
    const NAMES: &str = "abfnrtv\\\"";
    const BYTES: &[u8] = b"\x07\x08\x0c\n\r\t\x0b\\\"";
    let rest = chars.as_str();
    let kind = chars.next()?;
    if let Some(at) = NAMES.find(kind) {
        return BYTES.get(at..=at).map(Vec::from);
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

    const NO_VALUE: &str = "a value is expected, and a text needs quotes";

    fn all(_: &str) -> bool {
        true
    }

    #[track_caller]
    fn reads(text: &str, wanted: Value) {
        assert_eq!(
            read(text.as_bytes(), all).map(Value::Object),
            Ok(wanted),
            "{text}"
        );
    }

    #[track_caller]
    fn refuses(text: &str, line: usize, what: &str) {
        assert_eq!(
            read(text.as_bytes(), all),
            Err(format!("line {line}: {what}")),
            "{text}"
        );
    }

    #[test]
    fn comments_of_all_three_kinds_are_skipped() {
        reads(
            "# a\nserver = true // b\n/* c\n } */ ports { /* d */ http = 1 # e\n}",
            json!({"server": true, "ports": {"http": 1}}),
        );
        reads("# the end", json!({}));
    }

    #[test]
    fn an_object_may_come_with_or_without_an_equals_sign_and_with_quoted_keys() {
        let wanted = json!({"ports": {"http": 8500, "https": -1}});
        reads("ports { http = 8500, https = -1 }", wanted.clone());
        reads(
            "ports = {\n  \"http\" = 8500\n  https = -1,\n}",
            wanted.clone(),
        );
        reads(
            "\"ports\" {\n  http = 8500\n}\nports { https = -1 }",
            wanted,
        );
    }

    #[test]
    fn labels_become_nested_objects() {
        reads(
            r#"service "web" "v1" { port = 80 }"#,
            json!({"service": {"web": {"v1": {"port": 80}}}}),
        );
    }

    #[test]
    fn lists_take_trailing_commas_comments_and_nesting() {
        reads(
            "a = [1, \"b\", # c\n [true,], {d = 2},\n]",
            json!({"a": [1, "b", [true], {"d": 2}]}),
        );
        reads("a = []", json!({"a": []}));
    }

    #[test]
    fn a_key_said_twice_keeps_the_last_scalar_and_appends_lists() {
        reads(
            "a = 1\na = 2\nb = [1]\nb = [2]",
            json!({"a": 2, "b": [1, 2]}),
        );
    }

    #[test]
    fn numbers_are_those_of_go() {
        reads(
            "a = -3\nb = 1.5\nc = 2e3\nd = 1E-2\ne = 0",
            json!({"a": -3, "b": 1.5, "c": 2000.0, "d": 0.01, "e": 0}),
        );
        reads(
            "a = 0x1F\nb = -0X1f\nc = 010\nd = .5\ne = 5.\nf = 09.5",
            json!({"a": 31, "b": -31, "c": 8, "d": 0.5, "e": 5.0, "f": 9.5}),
        );
        for number in ["1x", "-", "inf", "nan", "0x", "+1"] {
            refuses(&format!("a = {number}"), 1, NO_VALUE);
        }
    }

    #[test]
    fn strings_know_escapes_and_leave_interpolations_alone() {
        reads(r#"a = "x\ty\"z\\ \u00e9""#, json!({"a": "x\ty\"z\\ é"}));
        reads("a = \"x\ty\"", json!({"a": "x\ty"}));
        reads(
            r#"a = "${ f("x", "{}") } and ${y}""#,
            json!({"a": r#"${ f("x", "{}") } and ${y}"#}),
        );
        reads(
            r#"a = "{{ GetInterfaceIP \"eth0\" }}""#,
            json!({"a": "{{ GetInterfaceIP \"eth0\" }}"}),
        );
        refuses("a = \"x\nb = 1", 1, "a string does not end");
        reads(
            r#"a = "\x41\102\U00000043\xc3\xa9\a" b = "${"\x41"}\x41""#,
            json!({"a": "ABCé\u{7}", "b": r#"${"\x41"}A"#}),
        );
        for wrong in [r"\x4", r"\q", r"\400", r"\ud800", r"\/"] {
            refuses(
                &format!("a = \"{wrong}\""),
                1,
                "a string has an unknown escape",
            );
        }
    }

    #[test]
    fn nothing_in_a_setting_that_is_not_needed_can_be_wrong() {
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
    fn heredocs_end_with_their_name() {
        reads(
            "a = <<EOF\n x\n\ny\nEOF\nb = 1",
            json!({"a": " x\n\ny\n", "b": 1}),
        );
        reads("a = <<-EOF\n  x\n  EOF", json!({"a": "  x\n"}));
        reads("a = [<<A\nA\n, <<B\nb\nB\n]", json!({"a": ["", "b\n"]}));
        refuses("a = <<EOF\nx\n", 1, "a heredoc does not end");
    }

    #[test]
    fn windows_line_ends_change_nothing() {
        reads(
            "a = <<EOF\r\nx\r\nEOF\r\nb = 1\r\n",
            json!({"a": "x\n", "b": 1}),
        );
    }

    #[test]
    fn a_text_that_starts_with_a_brace_is_json_that_forgives_a_comma() {
        reads(r#" {"a": {"b": [1]}}"#, json!({"a": {"b": [1]}}));
        reads(
            r#"{"a": {"b": [1, 2,],}, "c": true,}"#,
            json!({"a": {"b": [1, 2]}, "c": true}),
        );
        reads(r#"{"a": null} the rest"#, json!({}));
    }

    #[test]
    fn only_utf_8_is_read() {
        assert!(read(b"a = 1\nb = \"\xfc\"", all).is_err());
        refuses("\u{feff}a = 1", 1, "a key is expected");
    }

    #[test]
    fn a_failure_names_its_line_and_quotes_nothing() {
        refuses("encrypt = \"k\"\nserver [", 2, "a key is expected");
        refuses("server = yes", 1, NO_VALUE);
        refuses("a {\nb = 1\n", 3, "a key is expected");
        refuses("a = [1", 1, NO_VALUE);
        refuses("= 1", 1, "a key is expected");
        refuses("a = ", 1, NO_VALUE);
        refuses("/* x", 1, "a comment does not end");
    }

    #[test]
    fn a_very_deep_text_is_refused_instead_of_exhausting_the_stack() {
        refuses(
            &format!("a = {}", "[".repeat(100_000)),
            1,
            "the text is nested too deeply",
        );
        refuses(&"a {".repeat(100_000), 1, "the text is nested too deeply");
        refuses(
            &format!("a{}", " b".repeat(100_000)),
            1,
            "the text is nested too deeply",
        );
        let labels = |count: usize| format!("a{} {{}}", " b".repeat(count));
        assert!(read(labels(10).as_bytes(), all).is_ok());
    }

    fn trees() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![
            any::<bool>().prop_map(Value::from),
            any::<i64>().prop_map(Value::from),
            "\\PC{0,12}".prop_map(Value::from),
            // Only quarters, since serde_json does not read every fraction back exactly.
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

    /// Writes a tree as HCL, every object as a block.
    fn written(value: &Value, top: bool) -> String {
        match value {
            Value::Object(map) => {
                let items: String = map
                    .iter()
                    .map(|(key, value)| {
                        let sign = if value.is_object() { "" } else { "=" };
                        format!("{} {sign} {}\n", quoted(key), written(value, false))
                    })
                    .collect();
                if top { items } else { format!("{{\n{items}}}") }
            }
            Value::Array(list) => {
                format!(
                    "[{}]",
                    list.iter()
                        .map(|value| written(value, false) + ", ")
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
        fn invariant_a_written_tree_is_read_back(tree in trees()) {
            prop_assert_eq!(read(written(&tree, true).as_bytes(), all).map(Value::Object), Ok(tree));
        }

        #[test]
        fn invariant_any_text_is_read_or_refused(text in any::<Vec<u8>>()) {
            let _ = read(&text, all);
        }

        #[test]
        fn invariant_any_order_of_tokens_is_read_or_refused_with_a_line_of_the_text(
            tokens in prop::collection::vec(prop::sample::select(vec![
                "a", " ", "=", "{", "}", "[", "]", ",", "\"", "\\", "$", "${", "<<", "<<-", "EOF", "\n", "\r\n", "0x", "1", "-", ".", "e",
                ":", "#", "//", "/*", "*/", "true", "é", "\u{0}", "\u{feff}",
            ]), 0..60),
        ) {
            let text = tokens.concat();
            if let Err(failure) = read(text.as_bytes(), all) {
                let line: usize = failure.split([' ', ':']).nth(1).unwrap().parse().unwrap();
                prop_assert!(line >= 1 && line <= 1 + text.matches('\n').count(), "{failure} in {text:?}");
            }
        }
    }
}
