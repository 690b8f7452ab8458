//! Fits the output of the operator's tools to the terminal. Output that goes to a pipe or a
//! file does not depend on the terminal.

use anstream::adapter::strip_str;
use clap::builder::styling::{AnsiColor, Style};
use std::fmt::Display;
use std::io::{IsTerminal, Write, stderr};
use std::os::fd::AsFd;
use std::sync::OnceLock;
use terminal_size::{Width, terminal_size_of};

/// The longest line of prose, also on a wider terminal.
pub const MAX_COLUMNS: usize = 100;
/// Moves the cursor to the start of the line and clears it.
const CLEAR_LINE: &str = "\r\x1b[K";
const HEADING_STYLE: Style = AnsiColor::Yellow.on_default().bold();
/// What separates the parts of a headline.
const PART_GAP: &str = "   ";

/// Unset unless the output goes to a terminal.
static TERMINAL_COLUMNS: OnceLock<usize> = OnceLock::new();

/// Like `println!`, but strips colors unless stdout is a terminal, and ignores a closed pipe (as
/// with `| head`).
pub fn print(line: impl Display) {
    let _ = writeln!(anstream::stdout(), "{line}");
}

/// Makes this module wrap text for `output`, if that is a terminal.
pub fn wrap_for(output: impl AsFd) {
    if output.as_fd().is_terminal() {
        TERMINAL_COLUMNS.get_or_init(|| width_of(output));
    }
}

fn width_of(terminal: impl AsFd) -> usize {
    terminal_size_of(terminal).map_or(MAX_COLUMNS, |(Width(width), _)| {
        MAX_COLUMNS.min(width.into())
    })
}

/// Returns the terminal's width. `None` if the output does not go to a terminal.
pub fn terminal_columns() -> Option<usize> {
    TERMINAL_COLUMNS.get().copied()
}

/// Returns the width at which text is wrapped.
pub fn columns() -> usize {
    terminal_columns().unwrap_or(MAX_COLUMNS)
}

/// Wraps prose at [`columns`], also for a pipe. Continuation lines start with `indent`.
pub fn wrapped(text: &str, indent: &str) -> String {
    let keeps_code = TERMINAL_COLUMNS.get().is_some();
    map_lines(text, |line| wrap(line, indent, columns(), keeps_code))
}

/// Highlights the line that introduces what the user must do.
pub fn heading(text: &str) -> String {
    format!("{HEADING_STYLE}{}{HEADING_STYLE:#}", fitted(text))
}

/// Joins the parts of a headline. On a terminal, a line breaks only between them.
pub fn headline(parts: &[String], columns: Option<usize>) -> String {
    let parts = parts.iter().map(|part| format!("{part}{PART_GAP}"));
    fill(parts, "  ", columns.unwrap_or(usize::MAX))
}

/// Wraps prose only for a terminal. A command belongs in backticks or in an
/// [`Advice`](crate::Advice), where it stays whole.
pub fn fitted(text: &str) -> String {
    match TERMINAL_COLUMNS.get() {
        Some(columns) => map_lines(text, |line| fit(line, *columns)),
        None => text.to_owned(),
    }
}

fn map_lines(text: &str, change: impl Fn(&str) -> String) -> String {
    Vec::from_iter(text.split('\n').map(change)).join("\n")
}

fn fit(line: &str, columns: usize) -> String {
    let indent = " ".repeat(line.len() - line.trim_start().len() + 2);
    wrap(line, &indent, columns, true)
}

/// Wraps one line. With `keeps_code`, it never breaks between backticks.
pub(crate) fn wrap(line: &str, indent: &str, columns: usize, keeps_code: bool) -> String {
    let (mut words, mut word) = (Vec::new(), String::new());
    let mut pieces = line.split_inclusive(' ').peekable();
    // A stray backtick would keep the rest of the line together.
    let keeps_code = keeps_code && line.matches('`').count().is_multiple_of(2);
    while let Some(piece) = pieces.next() {
        word += piece;
        let is_in_code = keeps_code && !word.matches('`').count().is_multiple_of(2);
        if !is_in_code && pieces.peek() != Some(&" ") {
            words.push(std::mem::take(&mut word));
        }
    }
    fill(words, indent, columns)
}

/// Distributes words, each with its trailing spaces, over lines.
fn fill(words: impl IntoIterator<Item = String>, indent: &str, columns: usize) -> String {
    let width = |text: &str| strip_str(text).flat_map(str::chars).count();
    let (mut lines, mut current) = (Vec::new(), String::new());
    for word in words {
        // A line keeps its first word, even after an indent or a comment sign.
        if width(&current) + width(word.trim_end()) > columns && current.len() > indent.len() {
            lines.push(current.trim_end().to_owned());
            indent.clone_into(&mut current);
        }
        current += &word;
    }
    lines.push(current.trim_end().to_owned());
    lines.join("\n")
}

/// A line on stderr that says what the command is waiting for, until it is dropped. It appears only
/// on a terminal.
#[must_use]
pub struct StatusLine {
    is_shown: bool,
}

impl StatusLine {
    pub fn show(text: &str) -> Self {
        let is_dumb = std::env::var_os("TERM").is_some_and(|name| name == "dumb");
        let is_shown = stderr().is_terminal() && !is_dumb;
        if is_shown {
            // Only the last row of a wrapped line could be cleared.
            let text: String = text.chars().take(width_of(stderr()) - 1).collect();
            let _ = write!(stderr(), "{CLEAR_LINE}{text}");
        }
        Self { is_shown }
    }

    pub fn is_shown(&self) -> bool {
        self.is_shown
    }
}

impl Drop for StatusLine {
    fn drop(&mut self) {
        if self.is_shown {
            let _ = write!(stderr(), "{CLEAR_LINE}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headline_breaks_between_its_parts() {
        let parts = ["a b", "c d", "e f g"].map(str::to_owned);
        assert_eq!(headline(&parts, Some(14)), "a b   c d\n  e f g");
        assert_eq!(headline(&parts, None), "a b   c d   e f g");
    }

    #[test]
    fn prose_is_wrapped_and_code_stays_whole() {
        #[rustfmt::skip]
        let cases = [
            ("  - one two three four", "  - one two\n    three\n    four"),
            ("\x1b[1mone\x1b[0m two three", "\x1b[1mone\x1b[0m two\n  three"),
            ("padded   cell   next", "padded\n  cell\n  next"),
            ("run `kubectl get pods` now", "run\n  `kubectl get pods`\n  now"),
            ("one ` two three four", "one ` two\n  three four"),
            ("kubectl timed out", "kubectl\n  timed out"),
        ];
        for (line, expected) in cases {
            assert_eq!(fit(line, 12), expected);
        }
    }
}
