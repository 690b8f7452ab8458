//! Formats command-line usage errors.

use clap::builder::StyledStr;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use std::ffi::OsString;

/// The error context entries in which clap echoes user input.
const ECHOED_INPUT: [ContextKind; 3] = [
    ContextKind::InvalidArg,
    ContextKind::InvalidSubcommand,
    ContextKind::InvalidValue,
];

/// A clap usage error with secrets redacted.
#[derive(Debug)]
pub struct UsageError {
    /// The styled clap message, without the trailing `--help` hint.
    message: String,
    /// The command that prints the help, such as `convene run --help`.
    help_command: String,
}

impl UsageError {
    pub fn new(mut error: clap::Error, arguments: &[OsString]) -> Self {
        let program = super::display_name(arguments);
        let subcommand = super::subcommand_name(arguments);
        if let Some(name @ ("run" | "init")) = subcommand.as_deref()
            && let Some(tip) = tip(&error, arguments, &format!("{program} {name}"))
        {
            let tips = ContextValue::StyledStrs(vec![tip.into()]);
            error.insert(ContextKind::Suggested, tips);
            error.remove(ContextKind::SuggestedArg);
        }

        let rendered = error.render().ansi().to_string();
        let (message, _) = rendered
            .split_once("\n\nFor more information")
            .unwrap_or((&rendered, ""));
        let mut message = message.trim_end().to_owned();
        for kind in ECHOED_INPUT {
            if let Some(ContextValue::String(word)) = error.get(kind) {
                message = message.replace(word, &redact_secret(word));
            }
        }
        let help_command = match subcommand {
            Some(name) => format!("{program} {name} --help"),
            None => format!("{program} --help"),
        };
        Self {
            message,
            help_command,
        }
    }

    /// Returns the styled multi-line message for a terminal.
    pub fn text(&self) -> String {
        let Self {
            message,
            help_command,
        } = self;
        format!("{message}\n\nFor more information, try '{help_command}'.")
    }

    /// Returns the message as one unstyled line for a log.
    pub fn one_line(&self) -> String {
        let plain = StyledStr::from(&self.message).to_string();
        let lines: Vec<&str> = plain
            .trim_start_matches("error: ")
            .lines()
            .map(str::trim)
            .filter(|line| !line.is_empty() && !line.starts_with("Usage:"))
            .collect();
        format!("{}; see {}", lines.join(" "), self.help_command)
    }
}

/// Suggests a fix if part of the agent's command was passed as an argument to convene. `command`
/// is the program and its subcommand, such as `convene run`.
fn tip(error: &clap::Error, arguments: &[OsString], command: &str) -> Option<String> {
    let (ErrorKind::UnknownArgument, Some(ContextValue::String(word))) =
        (error.kind(), error.get(ContextKind::InvalidArg))
    else {
        return None;
    };
    let convene_flag = match word.split('=').next()? {
        "--bootstrap-expect" => "--expect=3",
        "--retry-join" => "--discover=dns:NAME",
        _ if word.starts_with('-') || arguments.iter().any(|word| word == "--") => return None,
        _ => {
            return Some(format!(
                "put '--' before the agent's command: {command} -- consul agent …"
            ));
        }
    };
    Some(format!(
        "convene's own flag is {convene_flag}. Consul's flags go after '--'"
    ))
}

/// Redacts everything after `=`, as in `provider=aws secret_access_key=…`. The part before `=` is
/// kept only if it looks like a name, because it can be a secret too: a Base64 gossip key ends with
/// `=`.
fn redact_secret(word: &str) -> String {
    let Some((name, _)) = word.split_once('=') else {
        return word.to_owned();
    };
    if name
        .chars()
        .all(|c| c.is_ascii_lowercase() || "-_.".contains(c))
    {
        format!("{name}=…")
    } else {
        "…".to_owned()
    }
}
