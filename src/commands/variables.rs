//! Warns about environment variables that have no effect because only the entrypoint of Consul's
//! image reads them.

use convene_consul::config::command::AgentCommand;
use convene_pod::Agent;
use convene_report::Reason;
use tracing::warn;

/// Warns for `convene run`, whose environment the agent inherits.
pub(super) fn warn_for_own_environment(command: &AgentCommand) {
    command
        .ignored_variables()
        .into_iter()
        .for_each(warn_ignored);
}

/// Warns for `convene init`, which has the agent's command but cannot tell whether the image's
/// entrypoint wraps it in the agent's container.
pub(super) fn warn_for_init_container(command: &AgentCommand) {
    // A command that starts with `agent` is passed to the entrypoint in the agent's container, so
    // the variables do take effect.
    if command.starts_with_agent {
        return;
    }
    for variable in command.ignored_variables() {
        warn!(
            reason = %Reason::VariableIgnored,
            variable,
            "convene ignores this variable, and so does the agent, unless the entrypoint of \
             Consul's image starts it: use a flag or a configuration file, in both containers"
        );
    }
}

/// Warns about the variables of the agent's container, which `convene init` can find only in the
/// Pod spec. Without permission to read the Pod, only `convene doctor` reports them.
pub(super) fn warn_for_agent_container(agent: &Agent) {
    agent
        .ignored_variables(&[])
        .into_iter()
        .for_each(warn_ignored);
}

fn warn_ignored(variable: &str) {
    warn!(
        reason = %Reason::VariableIgnored,
        variable,
        "the agent ignores this variable, since only the entrypoint of Consul's image reads it: \
         remove it, or use a flag or a configuration file"
    );
}
