//! Recognizes the requests to Consul in a simple command: calls of its CLI, and URLs of its API.

/// The options of the CLI and of the API with which a write does not replace a live value.
const WRITE_CONDITIONS: [&str; 3] = ["cas", "acquire", "release"];
/// The options of curl and wget whose values are often variables, and cannot change the method.
#[rustfmt::skip]
const VALUE_OPTIONS: [&str; 16] = [
    "-H", "--header", "-o", "-O", "--output", "-d", "--data", "--cacert", "--cert", "--key",
    "-m", "--max-time", "--connect-timeout", "-u", "--user", "-w",
];
/// Programs whose argument `$VARIABLE/kv/NAME` is a file, as in a backup script.
#[rustfmt::skip]
const FILE_PROGRAMS: [&str; 11] = [
    "aws", "cat", "cp", "gsutil", "gzip", "ls", "mkdir", "mv", "rclone", "rm", "tar",
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Request {
    /// A read of KV entries or config entries.
    Read,
    /// A write without a check-and-set or a lock.
    Write,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Method {
    Get,
    Put,
    Unclear,
}

/// Returns the requests that a command may send.
pub fn requests(words: &[String]) -> Vec<Request> {
    let mut requests = Vec::from_iter(cli_requests(words));
    if (words.first()).is_some_and(|program| FILE_PROGRAMS.contains(&program.as_str())) {
        return requests;
    }
    let method = method(words);
    for url in words.iter().filter(|word| is_url(word)) {
        if method != Method::Put && is_entry_url(url) {
            requests.push(Request::Read);
        }
        if method != Method::Get && !url.split(['?', '&']).skip(1).any(is_write_condition) {
            requests.push(Request::Write);
        }
    }
    requests
}

/// Goes by the subcommands, because a variable may stand for the program.
fn cli_requests(words: &[String]) -> impl Iterator<Item = Request> {
    let has_condition = (words.iter().filter(|word| word.starts_with('-')))
        .any(|flag| is_write_condition(flag.trim_start_matches('-')));
    words.array_windows().filter_map(move |[group, action]| {
        match (group.as_str(), action.as_str()) {
            ("kv", "get" | "export") | ("config", "read") => Some(Request::Read),
            ("kv", "put" | "import") | ("config", "write") | ("snapshot", "restore") => {
                (!has_condition).then_some(Request::Write)
            }
            _ => None,
        }
    })
}

fn is_write_condition(option: &str) -> bool {
    let (name, value) = option.split_once('=').unwrap_or((option, ""));
    WRITE_CONDITIONS.contains(&name) && value != "false"
}

fn is_url(word: &str) -> bool {
    is_entry_url(word) || has_path(word, "/v1/snapshot")
}

/// Whether a word has the URL of KV entries or config entries. A variable may hold the `/v1`.
fn is_entry_url(word: &str) -> bool {
    let is_variable = word.starts_with('$') || word.contains("=$") && !word.starts_with('-');
    has_path(word, "/v1/kv") || has_path(word, "/v1/config") || is_variable && word.contains("/kv/")
}

/// Whether a word has this path, and not a longer name such as `/v1/configmaps`.
fn has_path(word: &str, path: &str) -> bool {
    (word.split(path).skip(1)).any(|rest| !rest.starts_with(char::is_alphanumeric))
}

/// Returns the HTTP method of a command. It is clear only for curl and wget, and only if no variable
/// can hold further options.
fn method(words: &[String]) -> Method {
    let is_client = |word: &String| matches!(word.rsplit('/').next(), Some("curl" | "wget"));
    let Some(start) = words.iter().position(is_client) else {
        return Method::Unclear;
    };
    let mut method = Method::Get;
    let mut arguments = words.iter().skip(start + 1).map(String::as_str);
    let is_curl = words.get(start).is_some_and(|it| it.ends_with("curl"));
    while let Some(word) = arguments.next() {
        // Short options can be combined, as in `-sXPUT`.
        let letters = (word.strip_prefix('-')).filter(|it| is_curl && !it.starts_with('-'));
        let named = (letters.and_then(|it| Some(it.split_once('X')?.1)))
            .or_else(|| word.strip_prefix("--request"))
            .or_else(|| word.strip_prefix("--method"));
        if let Some(rest) = named {
            let name = Some(rest.trim_start_matches('=')).filter(|it| !it.is_empty());
            match name.or_else(|| arguments.next()) {
                Some("GET") => {}
                Some("PUT") => method = Method::Put,
                _ => return Method::Unclear,
            }
        } else if word == "--upload-file" || letters.is_some_and(|it| it.ends_with('T')) {
            method = Method::Put;
        } else if VALUE_OPTIONS.contains(&word) {
            arguments.next();
        } else if word.starts_with('$') && !is_url(word)
            || letters.is_some_and(|it| it.contains(['T', 'K', '$']))
        {
            return Method::Unclear;
        }
    }
    method
}
