//! Fits the output of `inject`, `doctor` and `rescue` to the terminal. Output that goes to a pipe
//! or a file does not depend on the terminal.

use std::io::{IsTerminal, Write, stderr};
use std::os::fd::AsFd;
use std::sync::OnceLock;
use terminal_size::{Width, terminal_size_of};

/// The longest line of prose, also on a wider terminal.
pub const MAX_COLUMNS: usize = 100;
/// Moves the cursor to the start of the line and clears it.
const CLEAR_LINE: &str = "\r\x1b[K";
/// A line that has one of these outside of backticks is a command.
const COMMAND_WORDS: [&str; 4] = ["kubectl ", "helm ", "openssl ", " --namespace="];

/// Unset unless the output goes to a terminal.
static TERMINAL_COLUMNS: OnceLock<usize> = OnceLock::new();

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

/// Returns the width at which text is wrapped.
pub fn columns() -> usize {
    TERMINAL_COLUMNS.get().copied().unwrap_or(MAX_COLUMNS)
}

/// Wraps prose at [`columns`], also for a pipe. Continuation lines start with `indent`.
pub fn wrapped(text: &str, indent: &str) -> String {
    let keeps_code = TERMINAL_COLUMNS.get().is_some();
    map_lines(text, |line| wrap(line, indent, columns(), keeps_code))
}

/// Wraps the prose in `text` only for a terminal. A command stays on one line, so that it can be
/// copied, and a shell comment continues as a comment.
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
    let mut outside_backticks = line.split('`').step_by(2);
    if outside_backticks.any(|text| COMMAND_WORDS.iter().any(|word| text.contains(word))) {
        return line.to_owned();
    }
    let text = line.trim_start();
    let hanging = match text.split(' ').next().unwrap_or_default() {
        "#" => "# ",
        word if word.trim_start_matches(|it: char| it.is_ascii_digit()) == "." => "   ",
        _ => "  ",
    };
    let indent = " ".repeat(line.len() - text.len()) + hanging;
    wrap(line, &indent, columns, true)
}

/// Wraps one line. With `keeps_code`, it never breaks between backticks.
fn wrap(line: &str, indent: &str, columns: usize, keeps_code: bool) -> String {
    let (mut lines, mut current, mut word) = (Vec::new(), String::new(), String::new());
    let mut pieces = line.split_inclusive(' ').peekable();
    // A stray backtick would keep the rest of the line together.
    let keeps_code = keeps_code && line.matches('`').count().is_multiple_of(2);
    while let Some(piece) = pieces.next() {
        word += piece;
        let is_in_code = keeps_code && !word.matches('`').count().is_multiple_of(2);
        if is_in_code || pieces.peek() == Some(&" ") {
            continue;
        }
        let width = current.chars().count() + word.trim_end().chars().count();
        if width > columns && !current.trim().is_empty() {
            lines.push(current.trim_end().to_owned());
            indent.clone_into(&mut current);
        }
        current += &std::mem::take(&mut word);
    }
    lines.push(current + &word);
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
    fn prose_is_wrapped_and_commands_stay_whole() {
        #[rustfmt::skip]
        let cases = [
            ("  - one two three four", "  - one two\n    three\n    four"),
            ("  1. one two three", "  1. one two\n     three"),
            (" # one two three four", " # one two\n # three\n # four"),
            ("padded   cell   next", "padded\n  cell\n  next"),
            ("run `kubectl get pods` now", "run\n  `kubectl get pods`\n  now"),
            ("one ` two three four", "one ` two\n  three four"),
            ("  kubectl -n a get pods", "  kubectl -n a get pods"),
            ("# kubectl -n a delete pvc", "# kubectl -n a delete pvc"),
            ("./convene rescue --namespace=a b", "./convene rescue --namespace=a b"),
        ];
        for (line, expected) in cases {
            assert_eq!(fit(line, 12), expected);
        }
    }
}
