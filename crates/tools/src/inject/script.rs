//! Puts convene in front of the `consul agent` at the end of a shell script.

use super::programs::{CONVENE, is_consul};

#[derive(Debug, PartialEq, Eq)]
pub enum Script {
    NoAgent,
    /// The script already calls convene.
    Present,
    /// The script with convene.
    Changed(String),
    /// The script starts more than one agent, or continues after the start.
    Unclear,
}

/// Changes only a script in which the agent is the last command. convene then replaces the shell,
/// and receives SIGTERM.
pub fn edit(script: &str) -> Script {
    if script.contains("convene run ") {
        return Script::Present;
    }
    let agents: Vec<usize> = script
        .match_indices("agent")
        .filter(|(at, _)| starts_agent(script, *at))
        .map(|(at, _)| at)
        .collect();
    let at = match agents[..] {
        [] => return Script::NoAgent,
        [at] => at,
        _ => return Script::Unclear,
    };
    let (before, after) = script.split_at(at);
    // After a backslash, the command continues in the next line.
    let begin = before
        .char_indices()
        .rev()
        .find(|(at, letter)| match letter {
            '\n' => !before[..*at].ends_with('\\'),
            ';' | '&' | '|' | '(' | ')' | '{' | '}' => true,
            _ => false,
        });
    let (other, command) = before.split_at(begin.map_or(0, |(at, _)| at + 1));
    // `exec` and assignments stay in front.
    let (mut program, mut exec) = (command.trim_start(), "exec ");
    while let Some((word, rest)) = program.split_once(char::is_whitespace)
        && (["exec", "then", "do", "else"].contains(&word) || word.contains('='))
    {
        exec = if word == "exec" { "" } else { exec };
        program = rest.trim_start();
    }
    // With a quote here, the command may have begun earlier.
    if command.contains(['"', '\'', '`']) || !is_last(after) {
        return Script::Unclear;
    }
    let kept = &command[..command.len() - program.len()];
    Script::Changed(format!(
        "{other}{kept}{exec}{CONVENE} run -- {program}{after}"
    ))
}

/// Whether the word `agent` at this place belongs to `consul agent`, and not to a comment.
fn starts_agent(script: &str, at: usize) -> bool {
    let (before, after) = script.split_at(at);
    let line = before.rsplit('\n').next().unwrap_or_default();
    let program = before.split_whitespace().next_back();
    before.ends_with(char::is_whitespace)
        && after["agent".len()..]
            .chars()
            .next()
            .is_none_or(char::is_whitespace)
        && program.is_some_and(is_consul)
        && !line.trim_start().starts_with('#')
}

/// Whether no other command follows after the one that begins with this text.
fn is_last(text: &str) -> bool {
    let (mut quote, mut substitutions, mut previous) = (None, 0, ' ');
    let mut letters = text.char_indices();
    while let Some((at, letter)) = letters.next() {
        match (quote, letter) {
            (None | Some('"'), '\\') => _ = letters.next(),
            (Some(open), _) => quote = Some(open).filter(|open| *open != letter),
            (None, '"' | '\'') => quote = Some(letter),
            // The commands in `$(…)` are a part of this one.
            (None, '(') => substitutions += 1,
            (None, ')') => substitutions -= 1,
            _ if substitutions > 0 => {}
            // `2>&1` and `&>file` do not end the command.
            (None, '&') if previous == '>' || text[at..].starts_with("&>") => {}
            (None, '&' | '|') => return false,
            (None, '\n' | ';') => {
                let mut lines = text[at + 1..].lines().map(str::trim);
                return lines.all(|line| line.is_empty() || line.starts_with('#'));
            }
            _ => {}
        }
        previous = letter;
    }
    quote.is_none()
}
