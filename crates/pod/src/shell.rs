//! Splits a shell script into commands and words, without evaluating anything.

mod scanner;

use scanner::Scanner;
use std::path::Path;

const SHELLS: [&str; 4] = ["sh", "bash", "ash", "dash"];

/// A simple command without its redirections, or a reserved word such as `fi`.
#[derive(Default)]
pub struct Command {
    /// The words without their quotes. Variables and command substitutions contain a `$`.
    pub words: Vec<String>,
    /// The byte offset of each word in the script.
    pub offsets: Vec<usize>,
    pub flow: Flow,
    /// Whether this is the `name()` that starts the definition of a function.
    pub defines_function: bool,
}

/// How a command relates to the rest of its script.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub enum Flow {
    Last,
    /// Other commands follow, even if only the `fi` of a conditional.
    #[default]
    Followed,
    /// The command runs in a pipeline, a subshell or the background, so even `exec` does not
    /// replace the main shell.
    Forked,
}

impl Command {
    /// Returns the index of the first word after any variable assignments and `exec`.
    pub fn program_index(&self) -> usize {
        let words = self.words.iter();
        words
            .take_while(|word| *word == "exec" || is_assignment(word))
            .count()
    }

    pub fn program(&self) -> &str {
        let word = self.words.get(self.program_index());
        word.map_or("", String::as_str)
    }

    pub fn has_exec(&self) -> bool {
        let mut prefix = self.words.iter().take(self.program_index());
        prefix.any(|word| word == "exec")
    }

    /// Returns the program that gets this subcommand, and the arguments that follow. A wrapper such
    /// as `env` may precede the program. The program is `None` if the command leaves it to the
    /// image's entrypoint, as in `args: [agent, …]`.
    pub fn call(&self, subcommand: &str) -> Option<(Option<&str>, &[String])> {
        if matches!(self.program(), "echo" | "printf" | ":") {
            return None;
        }
        let index = self.words.iter().position(|word| word == subcommand)?;
        let (before, call) = self.words.split_at(index);
        let program = before.last().map(String::as_str).filter(|it| *it != "--");
        if program.is_some_and(|word| word.starts_with('-') || is_assignment(word)) {
            return None;
        }
        Some((program, call.get(1..)?))
    }
}

/// Returns a script's commands, except for those in substitutions and here-documents. No command is
/// [`Flow::Last`] if a quote or a substitution is unterminated.
pub fn split(script: &str) -> Vec<Command> {
    Scanner::new(script).into_commands()
}

/// Returns the index of the inline script in a command such as `sh -c SCRIPT`.
pub fn script_index(arguments: &[&str]) -> Option<usize> {
    let mut rest = (arguments.iter().enumerate())
        .skip_while(|(_, word)| !SHELLS.iter().any(|shell| Path::new(word).ends_with(shell)))
        .skip(1);
    let mut has_script = false;
    while let Some((index, word)) = rest.next() {
        if !word.starts_with(['-', '+']) {
            return has_script.then_some(index);
        }
        if !word.starts_with("--") {
            has_script |= word.contains('c');
            // These options take a value, as in `-o pipefail`.
            if word.contains(['o', 'O']) {
                rest.next();
            }
        }
    }
    None
}

fn is_assignment(word: &str) -> bool {
    word.split_once('=').is_some_and(|(name, _)| {
        let mut characters = name.trim_end_matches('+').chars();
        characters.all(|next| next.is_ascii_alphanumeric() || next == '_')
    })
}
