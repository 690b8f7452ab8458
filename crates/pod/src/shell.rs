//! Splits a shell script into commands and words, without evaluating anything.

mod nested;
mod scanner;
mod script;

pub(crate) use nested::all_commands;
pub use script::{Script, ScriptRewrite};

use scanner::Scanner;
use std::ops::Range;
use std::path::Path;

const SHELLS: [&str; 4] = ["sh", "bash", "ash", "dash"];
/// The commands that never run their arguments.
const PRINTERS: [&str; 3] = ["echo", "printf", ":"];
/// The agent's flags whose values are names that the user chooses freely.
const NAME_FLAGS: [&str; 3] = ["data-dir", "datacenter", "node"];

/// A simple command without its redirections, or a reserved word such as `fi`.
#[derive(Default)]
pub struct Command {
    /// The words without their quotes. Variables and command substitutions contain a `$`.
    pub words: Vec<String>,
    /// The position of each word in the script.
    pub spans: Vec<Range<usize>>,
    pub flow: Flow,
    /// Whether a redirection may apply to the command.
    pub is_redirected: bool,
    /// Whether this is the `name()` that starts the definition of a function.
    pub defines_function: bool,
    /// The `&&` or `||` that follows the command.
    pub list_operator: Option<&'static str>,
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

    /// Returns the words that can show what the command does. That excludes the text that it only
    /// prints to the log, and the literal values of `-data-dir`, `-datacenter` and `-node`.
    pub fn active_words(&self) -> impl Iterator<Item = &str> {
        let words = self.words.iter().enumerate();
        words
            .filter(|(index, _)| self.is_active(*index))
            .map(|(_, word)| word.as_str())
    }

    fn is_active(&self, index: usize) -> bool {
        !self.is_printed(index) && !self.is_name(index)
    }

    /// Whether the word at `index` is only printed to the log.
    fn is_printed(&self, index: usize) -> bool {
        PRINTERS.contains(&self.program())
            && !self.is_redirected
            && self.flow != Flow::Forked
            && index > self.program_index()
            && self
                .words
                .get(index)
                .is_some_and(|it| !has_substitution(it))
    }

    fn is_name(&self, index: usize) -> bool {
        let previous = index.checked_sub(1).and_then(|it| self.words.get(it));
        let word = self.words.get(index);
        word.is_some_and(|word| is_name(previous.map_or("", String::as_str), word))
    }

    /// Returns the program that gets this subcommand, and the arguments that follow. A wrapper such
    /// as `env` may precede the program. The program is `None` if the command leaves it to the
    /// image's entrypoint, as in `args: [agent, …]`.
    pub fn call(&self, subcommand: &str) -> Option<(Option<&str>, &[String])> {
        if PRINTERS.contains(&self.program()) {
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

    /// Returns the path by which the command calls this subcommand of convene. A wrapper may
    /// precede convene, and convene's global flags may precede the subcommand.
    pub fn convene_path(&self, subcommand: &str) -> Option<&str> {
        if PRINTERS.contains(&self.program()) {
            return None;
        }
        let mut words = self.active_words().take_while(|word| *word != "agent");
        let path = words.find(|it| is_convene(it) && !it.starts_with('-') && !is_assignment(it))?;
        while let Some(word) = words.next() {
            if !word.starts_with("--") {
                return (word == subcommand).then_some(path);
            }
            // Each global flag takes a value.
            if !word.contains('=') {
                words.next();
            }
        }
        None
    }

    /// Whether the command assigns or exports this variable.
    pub fn sets_variable(&self, name: &str) -> bool {
        let takes_names = matches!(self.program(), "export" | "read");
        self.active_words().any(|word| match word.split_once('=') {
            // The word may also be a line of a file that the script writes and then sources.
            Some((before, _)) => before.rsplit(' ').next() == Some(name),
            None => takes_names && word == name,
        })
    }
}

/// Returns a script's commands, except for those in substitutions and here-documents. No command is
/// [`Flow::Last`] if a quote or a substitution is unterminated.
pub fn split(script: &str) -> Vec<Command> {
    Scanner::new(script).finish().commands
}

/// Blanks out a script's comments, and the words that are not [active](Command::active_words). Line
/// numbers and here-documents stay. This also removes the `#` comments of a config file.
pub fn active_text(script: &str) -> String {
    let scan = Scanner::new(script).finish();
    let mut spans = scan.comments;
    for command in &scan.commands {
        let words = command.spans.iter().enumerate();
        spans.extend(
            words
                .filter(|(index, _)| !command.is_active(*index))
                .map(|(_, span)| span.clone()),
        );
    }
    let mut bytes = script.as_bytes().to_vec();
    for span in spans {
        let blanks = bytes.get_mut(span).into_iter().flatten();
        blanks.filter(|it| **it != b'\n').for_each(|it| *it = b' ');
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Whether `word` gives one of [`NAME_FLAGS`] a literal value.
pub(crate) fn is_name(previous: &str, word: &str) -> bool {
    let is_flag =
        |it: &str| it.starts_with('-') && NAME_FLAGS.contains(&it.trim_start_matches('-'));
    (is_flag(previous) || word.split_once('=').is_some_and(|(flag, _)| is_flag(flag)))
        && !word.contains('$')
}

fn has_substitution(word: &str) -> bool {
    word.contains("$(") || word.contains("$`")
}

/// Whether a program's path is that of convene.
pub fn is_convene(program: &str) -> bool {
    Path::new(program).ends_with("convene")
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
