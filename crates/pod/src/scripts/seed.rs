//! Finds a *seed script:* one that reads a KV entry and then writes it, as in `consul kv get K ||
//! consul kv put K DEFAULT`. A server with the [read limit](crate::read_limit) refuses the read but
//! accepts the write, so that script would overwrite the live value.
//!
//! A script does not count if it only reads, only writes, writes another key, writes with a
//! check-and-set or a lock, or first waits in a loop for a read that the limit refuses.

use super::{is_name_character, mentions};
use crate::agent::{Agent, Form};
use crate::shell::active_text;
use k8s_openapi::api::core::v1::Container;
use std::collections::BTreeSet;

const KV_PATH: &str = "/v1/kv";
/// Endpoints other than [`KV_PATH`] that the limit refuses. `/v1/status` and `/v1/agent` stay open.
const LIMITED_PATHS: [&str; 3] = ["/v1/catalog/", "/v1/health/", "/v1/config/"];
/// Stands in for the key of all config entries, because `consul config write` names only a file.
const CONFIG_ENTRIES: &str = "/v1/config";
/// The options of the CLI and of the API with which a write does not replace a live value.
const WRITE_CONDITIONS: [&str; 3] = ["cas", "acquire", "release"];
/// The flags of `consul kv` whose value may be the next word.
const VALUE_FLAGS: [&str; 9] = [
    "ca-file",
    "client-cert",
    "client-key",
    "datacenter",
    "flags",
    "http-addr",
    "tls-server-name",
    "token",
    "token-file",
];

/// Returns the name of a container that has a seed script once the Pod has this `form`.
pub fn container_with_seed_script<'a>(agent: &Agent<'a>, form: Form) -> Option<&'a str> {
    let container = agent.all_containers().find(|container| {
        let mut commands = agent.scripts(container, form).into_iter();
        commands.any(|scripts| {
            let mut reader = Reader::new(container);
            scripts.into_iter().any(|script| reader.finds_seed(script))
        })
    })?;
    Some(&container.name)
}

/// What a simple command does with Consul's data.
enum Access {
    Read(String),
    ReadPrefix(String),
    /// A read of something that no seed script writes.
    OtherRead,
    Write(String),
    /// An import or a restore.
    WriteAll,
}

/// What the scripts of one command have done so far.
#[derive(Default)]
struct Reader {
    /// The variables that hold a URL of the KV store.
    url_variables: BTreeSet<String>,
    read_keys: BTreeSet<String>,
    read_prefixes: BTreeSet<String>,
    /// The enclosing loops, the innermost last.
    loops: Vec<Loop>,
    /// Whether a loop has waited until the server accepts reads.
    has_waited: bool,
}

#[derive(Default)]
struct Loop {
    is_in_body: bool,
    /// Whether the condition has a read that fails while the limit is set.
    condition_reads: bool,
    /// The same for the body, where it takes a `break` to end the loop.
    body_reads: bool,
    has_break: bool,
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

    /// Reads a script in the order of its text, including substitutions and functions.
    fn finds_seed(&mut self, script: &str) -> bool {
        let script = active_text(script)
            .replace("\\\n", " ")
            .replace("|\n", "| ")
            .replace("&&", ";")
            .replace("||", ";")
            .replace(['"', '\'', '{', '}'], "");
        script.split(['\n', ';']).any(|statement| {
            let tests_output = ["grep", "jq -e", "http_code"]
                .iter()
                .any(|it| statement.contains(it));
            statement.split(['|', '(', ')', '`']).any(|command| {
                let words = Vec::from_iter(command.split_whitespace());
                self.follow_loops(&words);
                for (name, value) in words.iter().filter_map(|word| word.split_once('=')) {
                    self.record_variable(name, value);
                }
                self.access(&words).is_some_and(|access| {
                    self.record(access, tests_output || fails_if_refused(&words))
                })
            })
        })
    }

    fn record_variable(&mut self, name: &str, value: &str) {
        if name.chars().all(is_name_character) && self.is_kv_url(value) {
            self.url_variables.insert(name.to_owned());
        }
    }

    fn is_kv_url(&self, word: &str) -> bool {
        word.contains(KV_PATH) || word.contains('$') && mentions(word, &self.url_variables)
    }

    fn follow_loops(&mut self, mut words: &[&str]) {
        while let [first, rest @ ..] = words {
            match (*first, self.loops.last_mut()) {
                ("until" | "while" | "for", _) => {
                    // An endless loop outlives the agent that an earlier loop has waited for.
                    self.has_waited &= !matches!(words, ["while", "true" | ":" | "sleep", ..]);
                    return self.loops.push(Loop::default());
                }
                ("do", Some(current)) => current.is_in_body = true,
                ("break" | "return", Some(current)) => current.has_break = true,
                ("done", Some(current)) => {
                    self.has_waited |=
                        current.condition_reads || current.body_reads && current.has_break;
                    self.loops.pop();
                }
                ("then" | "else", _) => {}
                _ => return,
            }
            words = rest;
        }
    }

    /// Returns whether this is a write that depends on a read that the limit may have refused.
    fn record(&mut self, access: Access, notices_refusal: bool) -> bool {
        match access {
            Access::Write(key) => return !self.has_waited && self.has_read(&key),
            Access::WriteAll => {
                return !self.has_waited && self.read_keys.len() + self.read_prefixes.len() > 0;
            }
            Access::Read(key) => drop(self.read_keys.insert(key)),
            Access::ReadPrefix(prefix) => drop(self.read_prefixes.insert(prefix)),
            Access::OtherRead => {}
        }
        match self.loops.last_mut() {
            Some(current) if current.is_in_body => current.body_reads |= notices_refusal,
            Some(current) => current.condition_reads |= notices_refusal,
            None => {}
        }
        false
    }

    fn has_read(&self, key: &str) -> bool {
        let nearest_prefix = self.read_prefixes.range(..=key.to_owned()).next_back();
        self.read_keys.contains(key) || nearest_prefix.is_some_and(|it| key.starts_with(it))
    }

    fn access(&self, words: &[&str]) -> Option<Access> {
        if words.iter().any(|word| is_http_client(word)) {
            self.http_access(words)
        } else {
            cli_access(words)
        }
    }

    fn http_access(&self, words: &[&str]) -> Option<Access> {
        let is_write = words.iter().any(|word| {
            word.to_uppercase().ends_with("PUT") && !word.starts_with("--out")
                || ["-T", "--upload-file"].contains(word)
        });
        let Some(url) = words.iter().find(|word| self.is_kv_url(word)) else {
            let is_limited = |word: &&str| LIMITED_PATHS.iter().any(|path| word.contains(path));
            return (!is_write && words.iter().any(is_limited)).then_some(Access::OtherRead);
        };
        let path = url.split_once(KV_PATH).map_or(*url, |(_, path)| path);
        let (key, query) = path.split_once('?').unwrap_or((path, ""));
        kv_access(is_write, key, &Vec::from_iter(query.split('&')))
    }
}

/// Recognizes Consul's CLI by its subcommands, because a variable may stand for the program.
fn cli_access(words: &[&str]) -> Option<Access> {
    let is_group = |word: &&str| ["kv", "config", "snapshot", "catalog"].contains(word);
    let [group, verb, arguments @ ..] = words.get(words.iter().position(is_group)?..)? else {
        return None;
    };
    let (mut options, mut key) = (Vec::new(), "");
    let mut arguments = arguments.iter();
    while let Some(word) = arguments.next() {
        if !word.starts_with('-') {
            key = word;
            break;
        }
        let option = word.trim_start_matches('-');
        if VALUE_FLAGS.contains(&option) {
            arguments.next();
        }
        options.push(option);
    }
    match (*group, *verb) {
        ("kv", "get" | "put") => kv_access(*verb == "put", key, &options),
        ("config", "read" | "write") => kv_access(*verb == "write", CONFIG_ENTRIES, &options),
        ("kv", "import") | ("snapshot", "restore") => Some(Access::WriteAll),
        ("kv", "export") | ("catalog", "datacenters" | "nodes" | "services") => {
            Some(Access::OtherRead)
        }
        _ => None,
    }
}

/// `options` are the CLI's flags without their dashes, or the parameters of a URL.
fn kv_access(is_write: bool, key: &str, options: &[&str]) -> Option<Access> {
    let has_option = |names: &[&str]| {
        let mut given = options.iter().filter_map(|option| option.split('=').next());
        given.any(|name| names.contains(&name))
    };
    let key = key.trim_start_matches('/').to_owned();
    if is_write {
        (!has_option(&WRITE_CONDITIONS)).then_some(Access::Write(key))
    } else if has_option(&["recurse", "keys"]) {
        Some(Access::ReadPrefix(key))
    } else {
        Some(Access::Read(key))
    }
}

fn is_http_client(word: &str) -> bool {
    matches!(word.rsplit('/').next(), Some("curl" | "wget"))
}

/// Whether a command's exit code shows a 429. That of curl does so only with `--fail`.
fn fails_if_refused(words: &[&str]) -> bool {
    let is_fail_flag = |word: &&str| match word.strip_prefix("--") {
        Some(name) => name.starts_with("fail"),
        None => word.starts_with('-') && word.contains('f'),
    };
    !words.iter().any(|word| word.ends_with("curl")) || words.iter().any(is_fail_flag)
}

#[cfg(test)]
mod tests;
