//! Edits an inline shell script so that SIGTERM reaches convene or the agent.
//!
//! The kubelet signals only the container's main process, and a shell does not forward signals. The
//! script must therefore `exec` the command, outside of any pipeline, subshell or background job.

use super::programs::{CONVENE, is_consul};
use convene_pod::is_convene;

/// The result of trying to edit a script.
#[derive(Debug, PartialEq, Eq)]
pub enum ScriptRewrite {
    /// The script does not call the command that was searched for: `consul agent` or `convene run`.
    NoCall,
    /// The script needs no change.
    Unchanged,
    Changed(String),
    /// The command runs in a pipeline, a subshell or the background, or other commands follow it.
    NoSigterm,
    /// The script starts several agents, or the start of the command cannot be located.
    Unclear,
}

/// Puts `exec convene run --` in front of the agent, which must be the script's last command.
pub fn wrap_agent(script: &str) -> ScriptRewrite {
    match &find_calls(script, is_consul, "agent")[..] {
        [] => ScriptRewrite::NoCall,
        [call] => call.prepend(script, &format!("{CONVENE} run -- ")),
        _ => ScriptRewrite::Unclear,
    }
}

/// Ensures that `convene run` receives SIGTERM, in a script that already calls it.
pub fn exec_convene(script: &str) -> ScriptRewrite {
    ensure_exec(script, &find_calls(script, is_convene, "run"))
}

/// Ensures that the agent receives SIGTERM, in a script that starts it after `convene init`.
pub fn exec_agent(script: &str) -> ScriptRewrite {
    ensure_exec(script, &find_calls(script, is_consul, "agent"))
}

fn ensure_exec(script: &str, calls: &[Invocation]) -> ScriptRewrite {
    // A script that traps SIGTERM (signal 15) and waits is assumed to forward the signal itself.
    let forwards_sigterm = script.contains("trap ")
        && script.contains("wait")
        && (script.contains("TERM") || script.contains(" 15"));
    match calls {
        [] => ScriptRewrite::NoCall,
        _ if forwards_sigterm || calls.iter().all(Invocation::replaces_shell) => {
            ScriptRewrite::Unchanged
        }
        [call] => call.prepend(script, ""),
        _ => ScriptRewrite::NoSigterm,
    }
}

/// One invocation of a program in a script.
struct Invocation {
    /// The byte offset of the command, after `exec`, keywords and variable assignments. `None` if
    /// quoting makes that uncertain.
    start: Option<usize>,
    has_exec: bool,
    flow: Flow,
}

/// How a command relates to the rest of its script.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Flow {
    Last,
    /// Other commands follow, even if only the `fi` of a conditional.
    Followed,
    /// The command runs in a pipeline, a subshell or the background, so even `exec` does not
    /// replace the main shell.
    Forked,
}

impl Invocation {
    /// Parses the command whose subcommand starts at byte offset `at`.
    fn parse(script: &str, at: usize) -> Self {
        let (before, after) = script.split_at(at);
        let (earlier_commands, command) = before.split_at(command_start(before));
        let mut program = command.trim_start();
        while let Some((word, rest)) = program.split_once(char::is_whitespace)
            && (["exec", "then", "do", "else", "\\"].contains(&word) || word.contains('='))
        {
            program = rest.trim_start();
        }
        // In a command with quotes, the separator that was found may be inside a string, in which
        // case the command really starts earlier.
        let is_start_certain = !program.is_empty() && !command.contains(['"', '\'', '`']);
        Self {
            start: is_start_certain.then_some(at - program.len()),
            has_exec: command.split_whitespace().any(|word| word == "exec"),
            flow: if ends_with_pipe(earlier_commands) {
                Flow::Forked
            } else {
                flow_from_remaining_arguments(after)
            },
        }
    }

    fn replaces_shell(&self) -> bool {
        self.has_exec && self.flow != Flow::Forked
    }

    /// Inserts `prefix` in front of the command, along with `exec` if that is missing.
    fn prepend(&self, script: &str, prefix: &str) -> ScriptRewrite {
        match (self.flow, self.start) {
            (Flow::Last, Some(start)) => {
                let (before, command) = script.split_at(start);
                let exec = if self.has_exec { "" } else { "exec " };
                ScriptRewrite::Changed(format!("{before}{exec}{prefix}{command}"))
            }
            // SIGTERM could reach the command, but the edit is not known to be safe.
            _ if self.flow == Flow::Last || self.replaces_shell() => ScriptRewrite::Unclear,
            _ => ScriptRewrite::NoSigterm,
        }
    }
}

/// Finds each `PROGRAM SUBCOMMAND` outside of comments.
fn find_calls(script: &str, is_program: fn(&str) -> bool, subcommand: &str) -> Vec<Invocation> {
    script
        .match_indices(subcommand)
        .filter(|(at, _)| {
            let (before, after) = script.split_at(*at);
            let line = before.rsplit('\n').next().unwrap_or_default();
            let program = before
                .trim_end()
                .rsplit(|character: char| character.is_whitespace() || ";&|(".contains(character))
                .next();
            let next_character = after[subcommand.len()..].chars().next();
            before.ends_with(char::is_whitespace)
                && next_character.is_none_or(char::is_whitespace)
                && program.is_some_and(is_program)
                && !line.trim_start().starts_with('#')
        })
        .map(|(at, _)| Invocation::parse(script, at))
        .collect()
}

/// Returns the byte offset after the last command separator in `text`.
fn command_start(text: &str) -> usize {
    text.char_indices()
        .rfind(|(at, character)| match character {
            // A backslash continues the line.
            '\n' => !text[..*at].ends_with('\\'),
            ';' | '&' | '|' => true,
            // `$(…)` and `${…}` may be part of the program's path.
            '(' | '{' => !text[..*at].ends_with('$'),
            ')' => !text[at + 1..].starts_with('/'),
            _ => false,
        })
        .map_or(0, |(at, _)| at + 1)
}

/// Whether `text` ends with a pipe operator, which may be followed by blank lines and comments.
fn ends_with_pipe(text: &str) -> bool {
    text.lines()
        .rfind(|line| !is_blank_or_comment(line))
        .and_then(|line| line.split(" #").next())
        .map(str::trim_end)
        .is_some_and(|line| line.ends_with("|&") || line.ends_with('|') && !line.ends_with("||"))
}

fn is_blank_or_comment(line: &str) -> bool {
    line.trim().is_empty() || line.trim_start().starts_with('#')
}

/// Returns the flow of a command that ends just before `text`, which is the rest of the script.
fn flow_from_following_text(text: &str) -> Flow {
    let Some(next_line) = text
        .lines()
        .map(str::trim)
        .find(|line| !is_blank_or_comment(line))
    else {
        return Flow::Last;
    };
    // The enclosing group may itself be a subshell, part of a pipeline or a background job.
    let closes_group = matches!(
        next_line.split_whitespace().next(),
        Some("}" | "fi" | "done")
    );
    if next_line.starts_with(')')
        || closes_group && flow_from_remaining_arguments(next_line) == Flow::Forked
    {
        Flow::Forked
    } else {
        Flow::Followed
    }
}

/// Returns a command's flow by scanning for the operator that terminates the command. `text` is the
/// rest of the script, starting with the command's remaining arguments.
fn flow_from_remaining_arguments(text: &str) -> Flow {
    let (mut quote, mut depth, mut previous) = (None, 0, ' ');
    let mut characters = text.char_indices();
    while let Some((at, character)) = characters.next() {
        let rest = &text[at..];
        match (quote, character) {
            (None | Some('"'), '\\') => _ = characters.next(),
            (Some(open), _) => quote = Some(open).filter(|open| *open != character),
            (None, '"' | '\'' | '`') => quote = Some(character),
            // Operators inside `$(…)` do not terminate this command.
            (None, '(') => depth += 1,
            (None, ')') if depth == 0 => return Flow::Forked,
            (None, ')') => depth -= 1,
            _ if depth > 0 => {}
            // The `&` in the redirections `2>&1`, `<&-` and `&>file` does not terminate it either.
            (None, '&') if matches!(previous, '>' | '<') || rest.starts_with("&>") => {}
            (None, '&' | '|') if rest.starts_with("&&") || rest.starts_with("||") => {
                return Flow::Followed;
            }
            (None, '&' | '|') => return Flow::Forked,
            (None, '#') if !previous.is_whitespace() => {}
            (None, '\n' | ';' | '#') => {
                return flow_from_following_text(rest.trim_start_matches(';'));
            }
            _ => {}
        }
        previous = character;
    }
    if quote.is_none() {
        Flow::Last
    } else {
        Flow::Followed
    }
}
