//! Recognizes scripts that may give convene an ACL token that the manifest does not show.

use crate::agent::Agent;
use crate::command::CommandLine;

/// Whether the script that calls convene in this container may set variables from elsewhere, as
/// with Vault's injector. A preStop hook does not inherit the variables of the start script.
pub fn may_get_token_from_script(agent: &Agent) -> bool {
    if agent.form.exits_before_agent() && !agent.command.runs_init() {
        may_import_variables(&agent.pre_stop())
    } else {
        // The scripts of Bitnami's image set no token.
        !agent.is_bitnami() && may_import_variables(&agent.command)
    }
}

fn may_import_variables(command: &CommandLine) -> bool {
    command.script_file().is_some()
        || command.commands().any(|command| {
            let mut arguments = command.words.iter().skip(command.program_index() + 1);
            match command.program() {
                "." | "source" | "eval" => true,
                "export" | "env" => arguments.next().is_some_and(|it| it.starts_with('$')),
                _ => false,
            }
        })
}
