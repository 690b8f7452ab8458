//! Scans the syntax of a POSIX shell, and the common extensions of bash.

use super::{Command, Flow};
use std::mem::take;
use std::ops::Range;

/// The deepest nesting of substitutions that is scanned. It bounds the recursion.
const MAX_DEPTH: usize = 32;
/// The deepest nesting of compound commands that is scanned. Closing one revisits its commands.
const MAX_GROUPS: usize = 255;
/// The operators that end a command, each before its prefixes.
const OPERATORS: [&str; 10] = ["&&", "||", "|&", "()", "\n", ";", "&", "|", "(", ")"];
const REDIRECTIONS: [&str; 9] = ["<<<", "<<-", "<<", "&>", ">&", "<&", ">|", "<", ">"];

/// What a [`Scanner`] has found in a script.
pub struct Scan {
    pub commands: Vec<Command>,
    /// The position of each comment.
    pub comments: Vec<Range<usize>>,
    /// The position of each here-document's lines, and of each here-string.
    pub documents: Vec<Range<usize>>,
    /// The position of the text within each outermost `$(…)`, `${…}`, `<(…)` or pair of backticks.
    pub substitutions: Vec<Range<usize>>,
    /// Whether a quote or a substitution is still open at the end, or the nesting is too deep.
    pub is_unterminated: bool,
}

#[derive(Default)]
pub struct Scanner<'a> {
    script: &'a str,
    /// The part of `script` that has not been scanned yet.
    rest: &'a str,
    /// The number of enclosing substitutions.
    depth: usize,
    /// Whether this is the `word` of a `"${NAME:-word}"`, in which an apostrophe is literal.
    is_quoted_default: bool,
    is_unterminated: bool,
    commands: Vec<Command>,
    current: Command,
    /// The index of the first command of each compound command that is still open.
    groups: Vec<usize>,
    /// The index at which the latest simple or compound command starts.
    latest: usize,
    /// The delimiters of the here-documents that start on the next line.
    here_documents: Vec<String>,
    documents: Vec<Range<usize>>,
    substitutions: Vec<Range<usize>>,
    comments: Vec<Range<usize>>,
}

impl<'a> Scanner<'a> {
    pub fn new(script: &'a str) -> Self {
        Self {
            script,
            rest: script,
            ..Self::default()
        }
    }

    pub fn finish(mut self) -> Scan {
        self.scan();
        if let Some(last) = self.commands.last_mut()
            && last.flow == Flow::Followed
            && !self.is_unterminated
        {
            last.flow = Flow::Last;
        }
        Scan {
            commands: self.commands,
            comments: self.comments,
            documents: self.documents,
            substitutions: self.substitutions,
            is_unterminated: self.is_unterminated,
        }
    }

    fn offset(&self) -> usize {
        self.script.len() - self.rest.len()
    }

    /// Scans to the end of the script, or through the `)` that ends a substitution.
    fn scan(&mut self) {
        while !self.rest.is_empty() {
            if self.groups.len() > MAX_GROUPS {
                (self.rest, self.is_unterminated) = ("", true);
                break;
            }
            if self.eat(&[" ", "\t", "\\\n"]).is_some() {
                continue;
            }
            let start = self.offset();
            if self.rest.starts_with('#') {
                self.rest = self.rest.trim_start_matches(|next| next != '\n');
                self.comments.push(start..self.offset());
            } else if self.eat(&["<(", ">("]).is_some() {
                self.skip_substitution("(", false);
            } else if let Some(redirection) = self.eat(&REDIRECTIONS) {
                // Without a word before it, the redirection may belong to a compound command.
                if self.current.words.is_empty() {
                    self.redirect_latest();
                }
                self.current.is_redirected = true;
                self.rest = self.rest.trim_start_matches([' ', '\t']);
                let target_start = self.offset();
                let target = self.word();
                match redirection {
                    "<<" | "<<-" => self.here_documents.push(target),
                    "<<<" => self.documents.push(target_start..self.offset()),
                    _ => {}
                }
            } else if let Some(operator) = self.eat(&OPERATORS) {
                if operator == ")" && self.depth > 0 && self.groups.is_empty() {
                    return;
                }
                self.apply_operator(operator);
            } else {
                let word = self.word();
                let is_descriptor = word.parse::<u8>().is_ok() && self.rest.starts_with(['<', '>']);
                if !is_descriptor {
                    self.push_word(&word, start);
                }
            }
        }
        self.is_unterminated |= self.depth > 0;
        self.end_command();
    }

    fn apply_operator(&mut self, operator: &'static str) {
        self.current.defines_function = operator == "()";
        if matches!(operator, "&&" | "||") && !self.current.words.is_empty() {
            self.current.list_operator = Some(operator);
        }
        self.end_command();
        match operator {
            "(" => {
                self.current.flow = Flow::Forked;
                self.push_word("(", self.offset() - 1);
            }
            ")" => self.close_group(&["("]),
            "&" => self.fork_latest(),
            "|" | "|&" => {
                self.fork_latest();
                self.current.flow = Flow::Forked;
            }
            "\n" => self.skip_here_documents(),
            _ => {}
        }
    }

    fn push_word(&mut self, word: &str, start: usize) {
        self.current.words.push(word.to_owned());
        self.current.spans.push(start..self.offset());
        if self.current.words.len() > 1 {
            return;
        }
        match word {
            "(" | "{" | "if" | "case" | "for" | "while" | "until" => {
                self.groups.push(self.commands.len());
                self.end_command();
            }
            "then" | "elif" | "else" | "do" | "!" => self.end_command(),
            "}" => self.close_group(&["{"]),
            "fi" => self.close_group(&["if"]),
            "esac" => self.close_group(&["case"]),
            "done" => self.close_group(&["for", "while", "until"]),
            _ => {}
        }
    }

    fn end_command(&mut self) {
        if !self.current.words.is_empty() {
            self.latest = self.commands.len();
            self.commands.push(take(&mut self.current));
        }
    }

    /// Ends the innermost compound command if it starts with one of `openers`. The `)` after a
    /// `case` pattern ends none.
    fn close_group(&mut self, openers: &[&str]) {
        self.end_command();
        if let Some(&start) = self.groups.last()
            && let Some(opener) = self.commands.get(start)
            && openers.contains(&opener.program())
        {
            self.groups.pop();
            self.latest = start;
            if opener.flow == Flow::Forked {
                self.fork_latest();
            }
            // Any call of a function may redirect its output.
            let header = start.checked_sub(1).and_then(|it| self.commands.get(it));
            if header.is_some_and(|header| header.defines_function) {
                self.redirect_latest();
            }
        }
    }

    fn redirect_latest(&mut self) {
        for command in self.commands.iter_mut().skip(self.latest) {
            command.is_redirected = true;
        }
    }

    fn fork_latest(&mut self) {
        for command in self.commands.iter_mut().skip(self.latest) {
            command.flow = Flow::Forked;
        }
    }

    fn word(&mut self) -> String {
        self.text_until(" \t\n;&|()<>")
    }

    /// Reads up to the next unquoted character of `delimiters`, and removes the quotes.
    fn text_until(&mut self, delimiters: &str) -> String {
        let (mut text, mut quote) = (String::new(), None);
        while let Some(next) = self.next_if(|next| quote.is_some() || !delimiters.contains(next)) {
            match (quote, next) {
                (Some(open), _) if open == next => quote = None,
                (Some('\''), _) => text.push(next),
                (None, '\'') if self.is_quoted_default => text.push(next),
                (None, '"' | '\'') => quote = Some(next),
                (_, '\\') => text.extend(self.next_if(|_| true).filter(|next| *next != '\n')),
                (_, '`') => text.extend(["$`", self.skip_substitution("`", false)]),
                (_, '$') => {
                    text.push(next);
                    if let Some(opener) = self.eat(&["(", "{"]) {
                        let is_quoted = quote.is_some() || self.is_quoted_default;
                        text.extend([opener, self.skip_substitution(opener, is_quoted)]);
                    }
                }
                _ => text.push(next),
            }
        }
        self.is_unterminated |= quote.is_some();
        text
    }

    /// Skips what follows the `opener` of a substitution, through its end, and returns that text.
    fn skip_substitution(&mut self, opener: &str, is_quoted: bool) -> &'a str {
        let mut inner = Self::new(self.rest);
        inner.is_quoted_default = is_quoted && opener == "{" && has_default(self.rest);
        inner.depth = self.depth + 1;
        if inner.depth > MAX_DEPTH {
            inner.rest = "";
        }
        if opener == "(" {
            inner.scan();
        } else {
            let closer = if opener == "{" { "}" } else { "`" };
            inner.text_until(closer);
            inner.is_unterminated |= inner.eat(&[closer]).is_none();
        }
        self.is_unterminated |= inner.is_unterminated;
        let start = self.offset();
        let comments = inner.comments.iter();
        self.comments
            .extend(comments.map(|it| start + it.start..start + it.end));
        let (skipped, rest) = self.rest.split_at(self.rest.len() - inner.rest.len());
        self.rest = rest;
        let content = skipped.strip_suffix([')', '}', '`']).unwrap_or(skipped);
        self.substitutions.push(start..start + content.len());
        skipped
    }

    fn skip_here_documents(&mut self) {
        for delimiter in take(&mut self.here_documents) {
            let start = self.offset();
            while !self.rest.is_empty() {
                let (line, rest) = self.rest.split_once('\n').unwrap_or((self.rest, ""));
                self.rest = rest;
                if line.trim_start_matches('\t') == delimiter {
                    break;
                }
            }
            self.documents.push(start..self.offset());
        }
    }

    /// Consumes the first of `tokens` that comes next.
    fn eat(&mut self, tokens: &[&'static str]) -> Option<&'static str> {
        let token = tokens.iter().find(|token| self.rest.starts_with(**token))?;
        self.rest = self.rest.strip_prefix(token)?;
        Some(token)
    }

    fn next_if(&mut self, is_wanted: impl Fn(char) -> bool) -> Option<char> {
        let next = self.rest.chars().next()?;
        self.rest = self.rest.strip_prefix(is_wanted)?;
        Some(next)
    }
}

/// Whether the text after a `${` has the form `NAME:-word` or `NAME+word`. In a pattern, as in
/// `NAME#'*'`, an apostrophe is always a quote.
fn has_default(expansion: &str) -> bool {
    expansion
        .trim_start_matches(|next: char| next.is_ascii_alphanumeric() || "_:".contains(next))
        .starts_with(['-', '=', '?', '+'])
}
