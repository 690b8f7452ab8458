//! Finds Consul and convene in the command of a container, a probe or a hook.

use crate::shell;
use convene_consul::config::entrypoint::{is_consul, is_entrypoint};
use k8s_openapi::api::core::v1::Container;
use std::path::Path;

/// A command line, with any inline shell script split into its commands.
#[derive(Default)]
pub struct CommandLine {
    commands: Vec<Vec<String>>,
}

impl CommandLine {
    pub fn of(container: &Container) -> Self {
        Self::parse(&arguments(container))
    }

    pub fn parse(arguments: &[&str]) -> Self {
        let (mut commands, mut words) = (Vec::new(), Vec::new());
        let mut previous = "";
        for argument in arguments {
            // An argument with spaces is a script, unless it is a flag or the value of one. A
            // shell's flag for a script is `-c`, `-ec` or similar.
            let is_value = previous.starts_with('-') && !previous.ends_with(['c', '-']);
            if argument.contains(char::is_whitespace) && !argument.starts_with('-') && !is_value {
                commands.push(std::mem::take(&mut words));
                commands.extend(shell::split(argument));
            } else {
                words.push((*argument).to_owned());
            }
            previous = argument;
        }
        commands.push(words);
        commands.retain(|words| !words.is_empty());
        Self { commands }
    }

    pub fn words(&self) -> impl Iterator<Item = &str> {
        self.commands.iter().flatten().map(String::as_str)
    }

    pub fn has_word(&self, wanted: &str) -> bool {
        self.words().any(|word| word == wanted)
    }

    pub fn has_inline_script(&self) -> bool {
        self.commands.len() > 1
    }

    /// Returns a script file that the command runs, other than the entrypoint of Consul's image.
    pub fn script_file(&self) -> Option<&str> {
        self.words()
            .find(|word| word.ends_with(".sh") && !word.starts_with('-') && !is_entrypoint(word))
    }

    /// Returns the path by which the command calls this subcommand of convene.
    pub fn convene_path(&self, subcommand: &str) -> Option<&str> {
        self.words()
            .zip(self.words().skip(1))
            .find(|(program, word)| is_convene(program) && *word == subcommand)
            .map(|(program, _)| program)
    }

    pub fn calls_convene(&self, subcommand: &str) -> bool {
        self.convene_path(subcommand).is_some()
    }

    /// Whether the command is `convene init`. convene is the entrypoint of its own image, so the
    /// arguments may start with the subcommand.
    pub fn runs_init(&self) -> bool {
        self.calls_convene("init") || self.words().next() == Some("init") && self.has_word("agent")
    }

    /// Returns the values of one of convene's flags, given as `--name=VALUE` or `--name VALUE`.
    pub fn option(&self, name: &str) -> Vec<&str> {
        let flag = format!("--{name}");
        let next_words = self.words().skip(1).chain([""]);
        self.words()
            .zip(next_words)
            .filter_map(|(word, next)| match word.strip_prefix(&flag)? {
                "" => Some(next),
                rest => rest.strip_prefix('='),
            })
            .collect()
    }

    /// Returns each call of `consul agent`: its program and its flags. The program is `None` if the
    /// command leaves it to the image's entrypoint, as in `args: [agent, …]`.
    pub(crate) fn agent_calls(&self) -> Vec<(Option<&str>, &[String])> {
        self.commands
            .iter()
            .filter(|words| words.first().is_some_and(|program| program != "echo"))
            .filter_map(|words| {
                let (before, call) = words.split_at(words.iter().position(|it| it == "agent")?);
                let program = before.last().map(String::as_str).filter(|it| *it != "--");
                let flags = call.get(1..)?;
                program.is_none_or(is_consul).then_some((program, flags))
            })
            .collect()
    }
}

/// Returns a container's `command`, followed by its `args`.
pub fn arguments(container: &Container) -> Vec<&str> {
    let arguments = container.command.iter().chain(&container.args).flatten();
    arguments.map(String::as_str).collect()
}

/// Returns a container's `command` and `args` in one line.
pub fn joined_command(container: &Container) -> String {
    arguments(container).join(" ")
}

/// Whether a word of a command, which may be quoted, is the path of convene.
pub fn is_convene(program: &str) -> bool {
    Path::new(program.trim_matches(['"', '\''])).ends_with("convene")
}
