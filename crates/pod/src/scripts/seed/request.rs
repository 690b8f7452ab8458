//! Recognizes a request to Consul in a simple command: a call of its CLI, or a URL of its API.

use super::effect::Effect;
use crate::shell::Command;

/// Endpoints outside the KV store that the limit refuses. `/v1/status` and `/v1/agent` stay open.
const LIMITED_PATHS: [&str; 3] = ["/v1/catalog/", "/v1/health/", "/v1/config/"];
/// The options of the CLI and of the API with which a write does not replace a live value.
const WRITE_CONDITIONS: [&str; 3] = ["cas", "acquire", "release"];
/// How curl and wget are told to write.
const PUT_WORDS: [&str; 6] = [
    "PUT",
    "-XPUT",
    "--request=PUT",
    "--method=PUT",
    "-T",
    "--upload-file",
];

enum Request {
    /// A read of a KV entry or a config entry.
    Read,
    OtherRead,
    Write,
}

/// `next` is the command that follows, which may test the output.
pub fn effect(words: &[&str], next: Option<&Command>, is_kv_url: impl Fn(&str) -> bool) -> Effect {
    let (request, notices_refusal) = match cli_request(words) {
        Some(request) => (Some(request), true),
        None => (http_request(words, is_kv_url), tests_status(words, next)),
    };
    match request {
        Some(Request::Write) => Effect {
            writes: !has_write_condition(words),
            ..Effect::default()
        },
        Some(read) => {
            let effect = Effect {
                reads: matches!(read, Request::Read),
                notices_refusal,
                ..Effect::default()
            };
            if notices_refusal && is_awaited(words, effect.reads) {
                effect.in_loop(true, false)
            } else {
                effect
            }
        }
        None => Effect {
            breaks: matches!(words, ["break" | "return", ..]),
            ..Effect::default()
        },
    }
}

/// Goes by the subcommands, because a variable may stand for the program.
fn cli_request(words: &[&str]) -> Option<Request> {
    words.windows(2).find_map(|pair| match pair {
        ["kv", "get"] | ["config", "read"] => Some(Request::Read),
        ["kv", "put" | "import"] | ["config", "write"] | ["snapshot", "restore"] => {
            Some(Request::Write)
        }
        ["kv", "export"]
        | ["catalog", "datacenters" | "nodes" | "services"]
        | ["token" | "policy", "read" | "list"] => Some(Request::OtherRead),
        _ => None,
    })
}

fn http_request(words: &[&str], is_kv_url: impl Fn(&str) -> bool) -> Option<Request> {
    let is_put = words.iter().any(|word| PUT_WORDS.contains(word));
    if words.iter().any(|word| is_kv_url(word)) {
        return Some(if is_put {
            Request::Write
        } else {
            Request::Read
        });
    }
    let is_limited = |word: &&str| LIMITED_PATHS.iter().any(|path| word.contains(path));
    (!is_put && words.iter().any(is_limited)).then_some(Request::OtherRead)
}

fn has_write_condition(words: &[&str]) -> bool {
    words.iter().any(|word| {
        let query = word.split_once('?').map_or("", |(_, query)| query);
        let flag = word.strip_prefix('-').map(|it| it.trim_start_matches('-'));
        let mut options = query.split('&').chain(flag);
        options.any(|option| {
            option
                .split('=')
                .next()
                .is_some_and(|it| WRITE_CONDITIONS.contains(&it))
        })
    })
}

/// Whether the script can tell a 429 from a success. curl's exit code shows that only with `--fail`.
fn tests_status(words: &[&str], next: Option<&Command>) -> bool {
    let shows_status = |word: &&str| match word.strip_prefix("--") {
        Some(name) => name.starts_with("fail"),
        None if word.starts_with('-') => word.contains('f'),
        None => word.ends_with("wget") || word.contains("http_code"),
    };
    words.iter().any(shows_status) || next.is_some_and(|it| ["grep", "jq"].contains(&it.program()))
}

/// Whether a helper such as `wait_for`, or curl itself, repeats a read until it succeeds. The retries
/// for a KV entry don't count, because they must give up if it does not exist.
fn is_awaited(words: &[&str], reads_entry: bool) -> bool {
    let program = words.first().copied().unwrap_or_default();
    let is_retried = program.contains("retry") || words.contains(&"--retry");
    program.contains("wait") || is_retried && !reads_entry
}
