//! Recognizes commands that ignore SIGTERM, or turn it into SIGINT.

use crate::command::CommandLine;
use crate::shell::{self, Command};
use k8s_openapi::api::core::v1::Container;

/// Whether a container's command evidently ignores SIGTERM. PID 1 receives only signals for which
/// it has a handler, and `sleep`, `tail` and shell loops install none.
pub fn ignores_sigterm(container: &Container) -> bool {
    let line = CommandLine::of(container);
    let last_program = line.commands().last().map_or("", Command::program);
    let lifecycle = container.lifecycle.as_ref();
    // `done` closes a shell loop. A container with a preStop hook is exempt, because the hook may
    // stop the process by other means.
    matches!(
        last_program.rsplit('/').next(),
        Some("done" | "sleep" | "tail")
    ) && line.commands().all(|command| command.program() != "trap")
        && lifecycle.is_none_or(|it| it.pre_stop.is_none())
}

/// Whether a command line sends SIGINT with `kill`, or has `dumb-init` rewrite SIGTERM to it.
pub fn sends_sigint(line: &CommandLine) -> bool {
    line.commands().any(|command| match &command.words[..] {
        [trap, action, ..] if trap == "trap" => shell::split(action).iter().any(is_sigint_command),
        _ => is_sigint_command(command),
    })
}

fn is_sigint_command(command: &Command) -> bool {
    let words: Vec<_> = command
        .active_words()
        .flat_map(|word| word.split('='))
        .filter(|word| *word != "-s")
        .collect();
    words.windows(2).any(|pair| match pair {
        ["--rewrite" | "-r", "15:2"] => true,
        [program, "-2" | "-INT" | "-SIGINT" | "INT" | "SIGINT"] => program.contains("kill"),
        _ => false,
    })
}
