//! Finds Consul and convene in the command of a container, a probe or a hook.

use crate::shell::{self, Command};
use convene_consul::config::entrypoint::{is_consul, is_entrypoint};
use k8s_openapi::api::core::v1::{Container, ExecAction};

/// A command line, with any inline shell script split into its commands.
#[derive(Default)]
pub struct CommandLine {
    commands: Vec<Command>,
}

impl CommandLine {
    pub fn of(container: &Container) -> Self {
        Self::parse(&arguments(container))
    }

    /// Returns the command of a probe or a hook, which is empty if there is none.
    pub(crate) fn of_exec(action: Option<&ExecAction>) -> Self {
        let arguments = action.into_iter().flat_map(|it| &it.command).flatten();
        Self::parse(&Vec::from_iter(arguments.map(String::as_str)))
    }

    pub fn parse(arguments: &[&str]) -> Self {
        let (mut commands, mut current) = (Vec::new(), Command::default());
        let script_index = shell::script_index(arguments);
        let mut previous = "";
        for (index, argument) in arguments.iter().enumerate() {
            // The shell may also be hidden behind `su -c` or the image's entrypoint. So an argument
            // with spaces is a script too, unless it is a flag or the value of one.
            let is_value = previous.starts_with('-') && !previous.ends_with(['c', '-']);
            if script_index == Some(index)
                || argument.contains(char::is_whitespace) && !argument.starts_with('-') && !is_value
            {
                commands.push(std::mem::take(&mut current));
                commands.extend(shell::split(argument));
            } else {
                current.words.push((*argument).to_owned());
            }
            previous = argument;
        }
        commands.push(current);
        commands.retain(|command| !command.words.is_empty());
        Self { commands }
    }

    pub(crate) fn commands(&self) -> impl Iterator<Item = &Command> {
        self.commands.iter()
    }

    /// Returns the [active words](Command::active_words) of all commands.
    pub fn words(&self) -> impl Iterator<Item = &str> {
        self.commands.iter().flat_map(Command::active_words)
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
    pub(crate) fn convene_path(&self, subcommand: &str) -> Option<&str> {
        self.commands().find_map(|it| it.convene_path(subcommand))
    }

    pub fn calls_convene(&self, subcommand: &str) -> bool {
        self.convene_path(subcommand).is_some()
    }

    /// Whether one of the commands is `convene check` with this name, before or after any flags.
    pub(crate) fn runs_check(&self, name: &str) -> bool {
        self.commands()
            .filter(|command| command.convene_path("check").is_some())
            .flat_map(Command::active_words)
            .any(|word| word == name)
    }

    /// Whether this preStop hook calls `convene leave`, or runs a script file that may.
    pub fn may_call_leave(&self) -> bool {
        self.calls_convene("leave") || self.script_file().is_some()
    }

    /// Whether any command assigns or exports this environment variable.
    pub fn sets_variable(&self, name: &str) -> bool {
        self.commands().any(|it| it.sets_variable(name))
    }

    /// Whether the command is `convene init`. convene is the entrypoint of its own image, so the
    /// arguments may start with the subcommand.
    pub fn runs_init(&self) -> bool {
        self.calls_convene("init") || self.words().next() == Some("init") && self.has_word("agent")
    }

    /// Returns the values of one of convene's flags, given as `--name=VALUE` or `--name VALUE`.
    pub(crate) fn option(&self, name: &str) -> Vec<&str> {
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
            .filter_map(|command| command.call("agent"))
            .filter(|(program, _)| program.is_none_or(is_consul))
            .collect()
    }

    /// Whether the command starts an agent and names its program, as `consul agent` does.
    pub fn names_consul_agent(&self) -> bool {
        self.agent_calls()
            .iter()
            .any(|(program, _)| program.is_some())
    }
}

/// Returns a container's `command`, followed by its `args`.
pub fn arguments(container: &Container) -> Vec<&str> {
    let arguments = container.command.iter().chain(&container.args).flatten();
    arguments.map(String::as_str).collect()
}

/// Returns a container's arguments, except for the names that the user chooses freely.
pub(crate) fn active_arguments(container: &Container) -> Vec<&str> {
    let arguments = arguments(container);
    let previous = [""].iter().chain(&arguments);
    previous
        .zip(&arguments)
        .filter(|(previous, word)| !shell::is_name(previous, word))
        .map(|(_, word)| *word)
        .collect()
}

/// Returns the [active text](shell::active_text) of a container's `command` and `args`, in one
/// line.
pub fn joined_command(container: &Container) -> String {
    let arguments = active_arguments(container).into_iter();
    Vec::from_iter(arguments.map(shell::active_text)).join(" ")
}

/// Whether a container's own arguments call `convene run`, as opposed to a script among them.
pub fn is_wrapped_in_convene(container: &Container) -> bool {
    let command = Command {
        words: arguments(container)
            .into_iter()
            .map(str::to_owned)
            .collect(),
        ..Command::default()
    };
    command.convene_path("run").is_some()
}
