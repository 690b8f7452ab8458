//! Finds a *seed script:* one that reads a KV entry and then writes, as in `consul kv get K ||
//! consul kv put K DEFAULT`. A server with the [read limit](crate::read_limit) refuses the read but
//! accepts the write, so that script would overwrite the live value. The keys need not match, because
//! one key often stands for all defaults.
//!
//! A script does not count if it only reads, only writes, writes with a check-and-set or a lock, or
//! first waits for a read that the limit refuses.

mod effect;
mod request;

use super::{is_name_character, mentions};
use crate::agent::{Agent, Form};
use crate::shell::{self, Command};
use effect::Effect;
use k8s_openapi::api::core::v1::Container;
use std::collections::{BTreeMap, BTreeSet};

/// How deeply substitutions and inline scripts are followed. Each level scans its text again.
const MAX_DEPTH: usize = 4;

/// Returns the name of a container that has a seed script once the Pod has this `form`.
pub fn container_with_seed_script<'a>(agent: &Agent<'a>, form: Form) -> Option<&'a str> {
    let container = agent.all_containers().find(|container| {
        let mut commands = agent.scripts(container, form).into_iter();
        commands.any(|scripts| Reader::new(container).read_all(scripts, 0).is_seed())
    })?;
    Some(&container.name)
}

/// The names that the scripts of one command have defined so far.
#[derive(Default)]
struct Reader {
    /// The variables that hold a URL of the KV store.
    url_variables: BTreeSet<String>,
    functions: BTreeMap<String, Effect>,
}

/// A compound command that is still open.
enum Block {
    /// A `{ … }`, with its name if it is the body of a function.
    Group(Option<String>),
    Loop(Loop),
}

struct Loop {
    /// Whether a condition that succeeds can end the loop.
    ends_on_success: bool,
    is_endless: bool,
    condition: Effect,
}

impl Reader {
    fn new(container: &Container) -> Self {
        let mut reader = Self::default();
        for variable in container.env.iter().flatten() {
            let value = variable.value.as_deref().unwrap_or_default();
            reader.record_variable(&variable.name, value);
        }
        reader
    }

    fn read_all<'a>(&mut self, scripts: impl IntoIterator<Item = &'a str>, depth: usize) -> Effect {
        if depth > MAX_DEPTH {
            return Effect::default();
        }
        let effects = scripts.into_iter().map(|script| self.read(script, depth));
        effects.fold(Effect::default(), Effect::then)
    }

    fn read(&mut self, script: &str, depth: usize) -> Effect {
        let commands = shell::split(script);
        // Each open block, with the effect of what precedes it.
        let mut blocks: Vec<(Block, Effect)> = Vec::new();
        let (mut effect, mut function) = (Effect::default(), None);
        for (index, command) in commands.iter().enumerate() {
            let next = commands.get(index + 1);
            match (command.program(), blocks.last_mut()) {
                _ if command.defines_function => function = command.words.last().cloned(),
                ("function", _) => {
                    blocks.push((Block::Group(command.words.get(1).cloned()), effect.take()))
                }
                ("{", _) => blocks.push((Block::Group(function.take()), effect.take())),
                ("until" | "while" | "for", _) => {
                    blocks.push((Block::Loop(Loop::new(command, next)), effect.take()));
                }
                ("do", Some((Block::Loop(open), _))) => open.condition = effect.take(),
                ("}", Some((Block::Group(_), _))) | ("done", Some((Block::Loop(_), _))) => {
                    effect = blocks.pop().map_or(effect, |open| self.close(open, effect));
                }
                _ => effect = effect.then(self.run(command, next, depth)),
            }
        }
        while let Some(open) = blocks.pop() {
            effect = self.close(open, effect);
        }
        // A here-document may be a script that this one saves or runs.
        effect.then(self.read_all(shell::here_documents(script), depth + 1))
    }

    fn close(&mut self, (block, before): (Block, Effect), body: Effect) -> Effect {
        before.then(match block {
            Block::Group(None) => body,
            Block::Group(Some(name)) => {
                self.functions.insert(name, body);
                Effect::default()
            }
            Block::Loop(open) => open.close(body),
        })
    }

    /// Returns the effect of a simple command, including its substitutions and any inline script.
    fn run(&mut self, command: &Command, next: Option<&Command>, depth: usize) -> Effect {
        let words = Vec::from_iter(command.active_words());
        let script_index = shell::script_index(&words);
        let (mut effect, mut arguments) = (Effect::default(), Vec::new());
        for (index, word) in words.into_iter().enumerate() {
            let (literal, nested) = if Some(index) == script_index {
                (String::new(), Some(word))
            } else {
                split_substitution(word)
            };
            effect = effect.then(self.read_all(nested, depth + 1));
            match literal.split_once('=') {
                Some((name, value)) if name.chars().all(is_name_character) => {
                    self.record_variable(name, value);
                }
                _ => arguments.push(literal),
            }
        }
        let arguments = Vec::from_iter(arguments.iter().map(String::as_str));
        let call = arguments.iter().find_map(|word| self.functions.get(*word));
        effect
            .then(call.copied().unwrap_or_default())
            .then(request::effect(&arguments, next, |word| {
                self.is_kv_url(word)
            }))
    }

    fn record_variable(&mut self, name: &str, value: &str) {
        if self.is_kv_url(value) {
            self.url_variables.insert(name.to_owned());
        }
    }

    fn is_kv_url(&self, word: &str) -> bool {
        word.contains("/v1/kv")
            || word.starts_with('$')
                && (word.contains("/kv/") || mentions(word, &self.url_variables))
    }
}

impl Loop {
    /// `first` is the first command of the condition.
    fn new(keyword: &Command, first: Option<&Command>) -> Self {
        let (keyword, first) = (keyword.program(), first.map_or("", Command::program));
        Self {
            ends_on_success: keyword == "until"
                || keyword == "while" && ["!", "[", "[[", "test"].contains(&first),
            is_endless: keyword == "while" && ["true", ":", "sleep"].contains(&first),
            condition: Effect::default(),
        }
    }

    fn close(self, body: Effect) -> Effect {
        let is_wait = self.ends_on_success && self.condition.notices_refusal
            || body.notices_refusal && body.breaks;
        self.condition.then(body).in_loop(is_wait, self.is_endless)
    }
}

/// Returns a word without its command substitutions, and the script that starts at the first one.
fn split_substitution(word: &str) -> (String, Option<&str>) {
    let Some((head, rest)) = word.split_once("$(").or_else(|| word.split_once("$`")) else {
        return (word.to_owned(), None);
    };
    let (script, tail) = rest.rsplit_once([')', '`']).unwrap_or((rest, ""));
    (format!("{head}${tail}"), Some(script))
}

#[cfg(test)]
mod tests;
