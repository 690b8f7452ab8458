//! Warns of variables that only the entrypoint of Consul's image reads, if they have no effect.

use convene_consul::agent_command::AgentCommand;
use convene_consul::entrypoint::ignored_in;
use convene_report::Reason;
use k8s_openapi::api::core::v1::Pod;
use tracing::warn;

/// For `run`, which starts the agent with its own variables.
pub(super) fn warn_of_own(command: &AgentCommand) {
    command.ignored_variables().into_iter().for_each(ignored);
}

/// For `init`, which knows the agent's command, but not whether an entrypoint comes before it.
pub(super) fn warn_of_init_container(command: &AgentCommand) {
    // In the agent's container, such a command is for the entrypoint.
    if command.began_with_agent {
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

/// For `init`, which sees the variables of the agent's container only in its Pod. Without the right
/// to read the Pod, only `convene doctor` can warn.
pub(super) fn warn_of_pod(pod: &Pod) {
    for container in pod.spec.iter().flat_map(|spec| &spec.containers) {
        ignored_in(container, &[]).into_iter().for_each(ignored);
    }
}

fn ignored(variable: &str) {
    warn!(
        reason = %Reason::VariableIgnored,
        variable,
        "the agent ignores this variable, since only the entrypoint of Consul's image reads it: \
         remove it, or use a flag or a configuration file"
    );
}
