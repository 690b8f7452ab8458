//! Advice for the user, as a list of steps, and its only renderer.

use crate::terminal::wrap;
use clap::builder::styling::{AnsiColor, Style};
use std::fmt;

const COMMAND_STYLE: Style = Style::new().bold();
const DESTRUCTIVE_STYLE: Style = AnsiColor::Red.on_default();

/// Concatenates pieces of [`Advice`]. A string is prose.
#[macro_export]
macro_rules! advice {
    ($($piece:expr),* $(,)?) => {
        $crate::Advice::from_iter([$($crate::Advice::from($piece)),*])
    };
}

/// What the user should do. It is displayed as a shell script that is safe to paste, because only
/// its [commands](Step::Command) are not comments.
///
/// Interactive zsh does not recognize comments by default. So no other step may contain backticks,
/// unbalanced quotes or shell operators.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Advice(Vec<Step>);

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// The only kind of step that is wrapped.
    Prose(String),
    /// A command that is safe to run without reading it.
    Command(String),
    /// A setting to copy, or a command whose placeholders the user must replace.
    Example(String),
    /// A command that can do harm unless the condition before it holds: see [`Advice::only_if`].
    Destructive(String),
}

/// How [`Advice::render`] arranges the steps.
#[derive(Debug, Clone, Copy)]
pub enum Layout<'a> {
    /// A shell script after this label.
    Script(&'a str),
    /// An item of a numbered list, with its commands indented below the prose.
    Item(usize),
}

impl Advice {
    pub fn command(command: impl Into<String>) -> Self {
        Self(vec![Step::Command(command.into())])
    }

    pub fn example(text: impl Into<String>) -> Self {
        Self(vec![Step::Example(text.into())])
    }

    /// Puts `condition` first, and marks all commands as destructive.
    pub fn only_if(self, condition: impl Into<String>) -> Self {
        let steps = self.0.into_iter().map(|step| match step {
            Step::Command(command) => Step::Destructive(command),
            other => other,
        });
        advice![condition.into(), Self(steps.collect())]
    }

    /// Appends the steps of `other` that this advice does not have yet.
    pub fn merge(&mut self, mut other: Self) {
        other.0.retain(|step| !self.0.contains(step));
        self.0.extend(other.0);
    }

    pub fn steps(&self) -> &[Step] {
        &self.0
    }

    /// Formats the steps. For a terminal, pass its `columns` to get wrapped prose and colors.
    pub fn render(&self, layout: Layout, columns: Option<usize>) -> String {
        let (mut lead, comment, command_indent) = match layout {
            Layout::Script(label) => (label.to_owned(), "# ", ""),
            Layout::Item(number) => (format!("  {number}. "), "", "  "),
        };
        let indent = " ".repeat(lead.len());
        let mut lines = Vec::new();
        for step in &self.0 {
            let (text, prefix, style) = match step {
                Step::Prose(text) => (text, comment, None),
                Step::Command(text) => (text, command_indent, Some(COMMAND_STYLE)),
                Step::Example(text) => (text, "#   ", Some(Style::new())),
                Step::Destructive(text) => (text, "# ", Some(DESTRUCTIVE_STYLE)),
            };
            for line in text.lines() {
                let start = std::mem::replace(&mut lead, indent.clone()) + prefix;
                lines.push(match (columns, style) {
                    (None, _) => start + line,
                    (Some(_), Some(style)) => format!("{start}{style}{line}{style:#}"),
                    (Some(columns), None) => {
                        wrap(&(start + line), &format!("{indent}{prefix}"), columns, true)
                    }
                });
            }
        }
        lines.join("\n")
    }
}

impl fmt::Display for Advice {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str(&self.render(Layout::Script(""), None))
    }
}

impl From<String> for Advice {
    fn from(prose: String) -> Self {
        Self(vec![Step::Prose(prose)])
    }
}

impl From<&str> for Advice {
    fn from(prose: &str) -> Self {
        prose.to_owned().into()
    }
}

impl FromIterator<Self> for Advice {
    fn from_iter<I: IntoIterator<Item = Self>>(pieces: I) -> Self {
        Self(pieces.into_iter().flat_map(|piece| piece.0).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_prose_is_wrapped_and_only_commands_run() {
        let advice = advice![
            "run kubectl now",
            Advice::command("one two three &&\nfour"),
            Advice::command("rm one &&\nrm two three").only_if("lost\nrm"),
        ];
        let screen = advice.render(Layout::Script("> "), Some(12));
        assert_eq!(
            anstream::adapter::strip_str(&screen).to_string(),
            "> # run\n  # kubectl\n  # now\n  one two three &&\n  four\n  # lost\n  # rm\n  \
             # rm one &&\n  # rm two three"
        );
    }
}
