//! Splits a shell script into commands and words, without evaluating anything.

use std::iter::Peekable;
use std::mem::take;
use std::str::Chars;

type Input<'a> = Peekable<Chars<'a>>;

/// Returns the words of each simple command. Quotes, comments, redirections and here-documents are
/// removed. Variables and command substitutions stay as they are, so they contain a `$`.
pub fn split(script: &str) -> Vec<Vec<String>> {
    let mut input = script.chars().peekable();
    let (mut commands, mut words) = (Vec::new(), Vec::new());
    let mut here_document_end = None;
    while let Some(next) = input.peek().copied() {
        match next {
            '#' => while input.next_if(|next| *next != '\n').is_some() {},
            '<' | '>' => {
                let mut operator = String::new();
                while let Some(next) = input.next_if(|next| "<>&- ".contains(*next)) {
                    operator.push(next);
                }
                let target = word(&mut input);
                if operator.starts_with("<<") && !operator.starts_with("<<<") {
                    here_document_end = Some(target);
                }
            }
            '\n' | ';' | '&' | '|' | '(' | ')' => {
                input.next();
                commands.push(take(&mut words));
                if let Some(end) = here_document_end.take_if(|_| next == '\n') {
                    skip_lines_through(&mut input, &end);
                }
            }
            _ if next.is_whitespace() => _ = input.next(),
            _ => {
                let word = word(&mut input);
                let is_descriptor = word.len() == 1 && input.peek() == Some(&'>');
                if !word.is_empty() && !is_descriptor {
                    words.push(word);
                }
            }
        }
    }
    commands.push(words);
    commands
}

fn word(input: &mut Input) -> String {
    let mut word = String::new();
    let mut quote = None;
    let ends_word = |next: char| next.is_whitespace() || ";&|()<>".contains(next);
    while let Some(next) = input.next_if(|next| quote.is_some() || !ends_word(*next)) {
        match (quote, next) {
            (Some(open), _) if open == next => quote = None,
            (Some('\''), _) => word.push(next),
            (None, '"' | '\'') => quote = Some(next),
            (_, '\\') => word.extend(input.next().filter(|escaped| *escaped != '\n')),
            (_, '`') => {
                word.push('$');
                word.extend(input.by_ref().take_while(|next| *next != '`'));
            }
            (_, '$') => {
                word.push(next);
                copy_bracketed(input, &mut word);
            }
            _ => word.push(next),
        }
    }
    word
}

/// Copies the `(…)` or `{…}` that follows a `$`, if there is one.
fn copy_bracketed(input: &mut Input, word: &mut String) {
    let mut depth = 0;
    while let Some(next) = input.next_if(|next| depth > 0 || "({".contains(*next)) {
        word.push(next);
        match next {
            '(' | '{' => depth += 1,
            ')' | '}' => depth -= 1,
            _ => {}
        }
    }
}

fn skip_lines_through(input: &mut Input, last_line: &str) {
    while input.peek().is_some() {
        let line: String = input.by_ref().take_while(|next| *next != '\n').collect();
        if line.trim() == last_line {
            return;
        }
    }
}
