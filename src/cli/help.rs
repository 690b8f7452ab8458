//! The parts of `--help` that clap cannot derive: subcommand groups and usage examples.

use clap::Command;
use clap::builder::StyledStr;

/// The subcommands and their examples, grouped by where they run.
const GROUPS: [(&str, &[(&str, &str)]); 3] = [
    (
        "In the Pod",
        &[
            (
                "run",
                "convene run -- consul agent -server -data-dir=/consul/data",
            ),
            (
                "init",
                "convene init --install=/shared -- consul agent -server -data-dir=/consul/data",
            ),
            ("leave", "convene leave --grace-period=120s"),
            ("check", "convene check ready"),
            ("discover", "convene discover --discover=k8s:app=consul"),
            (
                "recover",
                "convene recover --lost=consul-server-1,consul-server-2",
            ),
        ],
    ),
    (
        "On your machine",
        &[
            ("doctor", "convene doctor -n consul"),
            ("rescue", "convene rescue -n consul"),
            ("snapshot", "convene snapshot save backup.snap -n consul"),
            ("backup", "convene backup now -n consul"),
            (
                "replace-disk",
                "convene replace-disk consul-server-2 -n consul",
            ),
            ("rotate", "convene rotate gossip-key -n consul"),
            (
                "inject",
                "convene inject -f consul.yaml --image=REGISTRY/convene:0.1.0 >consul.new",
            ),
            ("completions", "source <(convene completions bash)"),
            ("version", "convene version"),
        ],
    ),
    (
        "Used by the manifests",
        &[
            ("install", "convene install /shared"),
            ("secrets", "convene secrets --config-dir=/config"),
            ("sync", "convene sync --namespaces=shop,billing"),
        ],
    ),
];

/// Groups the subcommand list, and appends an example to each subcommand's help.
pub(super) fn customize(command: Command) -> Command {
    let template = template(&command);
    command.help_template(template).mut_subcommands(add_example)
}

/// Returns clap's default help template, with the flat subcommand list replaced by groups.
fn template(command: &Command) -> String {
    let header = command.get_styles().get_header();
    let literal = command.get_styles().get_literal();
    let mut text = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (title, commands) in GROUPS {
        text += &format!("\n{header}{title}:{header:#}\n");
        for (name, _) in commands {
            if let Some(about) = command.find_subcommand(name).and_then(Command::get_about) {
                text += &format!("  {literal}{name:<12}{literal:#} {about}\n");
            }
        }
    }
    format!("{text}\n{header}Options:{header:#}\n{{options}}{{after-help}}")
}

fn add_example(command: Command) -> Command {
    let Some(example) = example(command.get_name()) else {
        return command;
    };
    let header = command.get_styles().get_header();
    let short_help = StyledStr::from(format!("{header}Example:{header:#}\n  {example}"));
    let long_help = match command.get_after_long_help() {
        Some(text) => format!("{}\n\n{}", text.ansi(), short_help.ansi()).into(),
        None => short_help.clone(),
    };
    command.after_help(short_help).after_long_help(long_help)
}

/// Returns the example shell command for a subcommand.
pub fn example(command: &str) -> Option<&'static str> {
    GROUPS
        .iter()
        .flat_map(|(_, commands)| *commands)
        .find(|(name, _)| *name == command)
        .map(|(_, example)| *example)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli;

    /// The reference shows only the help text, so that text lists the values, and clap must not.
    #[test]
    fn help_lists_the_values_of_each_enum_once() {
        let mut root_command = cli::command();
        root_command.build();
        let commands = root_command.get_subcommands();
        for argument in commands.flat_map(Command::get_arguments) {
            let values = argument.get_possible_values();
            if values.is_empty() || !argument.get_action().takes_values() {
                continue;
            }
            let help = argument
                .get_long_help()
                .or(argument.get_help())
                .unwrap()
                .to_string();
            let is_in_help = values.iter().all(|value| help.contains(value.get_name()));
            assert_eq!(
                argument.is_hide_possible_values_set(),
                is_in_help,
                "{argument}"
            );
        }
    }

    #[test]
    fn short_help_has_one_short_sentence_for_each_flag() {
        let mut root_command = cli::command();
        root_command.build();
        for argument in root_command
            .get_subcommands()
            .flat_map(Command::get_arguments)
        {
            let help = argument.get_help().unwrap().to_string();
            assert!(help.len() <= 60 && !help.contains(". "), "{help}");
        }
    }

    #[test]
    fn every_subcommand_has_a_short_summary_and_a_valid_example() {
        let mut root_command = cli::command();
        let root_help = root_command.render_help().to_string();
        for command in cli::command().get_subcommands_mut() {
            let name = command.get_name().to_owned();
            let line = root_help
                .lines()
                .find(|line| line.starts_with(&format!("  {name} ")));
            assert!(
                line.is_some_and(|line| line.len() <= 80),
                "{name}: {root_help}"
            );

            let example = example(&name).unwrap();
            for help in [command.render_help(), command.render_long_help()] {
                assert!(help.to_string().trim_end().ends_with(example), "{help}");
            }
            let words = example
                .trim_start_matches("source <(")
                .trim_end_matches(')')
                .split(' ')
                .filter(|word| !word.starts_with('>'));
            cli::parse(words.map(Into::into)).unwrap();
        }
    }
}
