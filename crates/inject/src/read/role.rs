//! Decides whether an agent is a server, even if the manifest does not show all of its config.

use super::Servers;
use crate::values::name;
use convene_pod::{Image, Role};
use k8s_openapi::api::core::v1::Container;

/// Whether a container runs a server, from the clearest yes to no.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum AgentRole {
    Server,
    /// The role is unknown, but Consul is the Pod's main container, and something suggests a
    /// server.
    AssumedServer,
    /// The user must state whether this is a server.
    Unclear,
    Client,
}

pub fn agent_role(servers: &Servers) -> AgentRole {
    // `convene init` renders `server`, but only for the Pod's main container, not for a sidecar
    // with Consul's image.
    let init = if is_main_container(servers) {
        servers.agent.init()
    } else {
        None
    };
    match (servers.agent.role(), init.map(|init| init.role())) {
        _ if servers.agent.overrides.boolean("server") == Some(false) => AgentRole::Client,
        (Role::Server, _) | (_, Some(Role::Server)) => AgentRole::Server,
        (Role::Client, None) | (_, Some(Role::Client)) => AgentRole::Client,
        (Role::Unknown, None) | (_, Some(Role::Unknown)) => guess_role(servers),
    }
}

/// Guesses a role that the manifest does not show. A sidecar is never assumed to be a server,
/// and neither is an agent whose ConfigMap is at hand and does not mention servers.
fn guess_role(servers: &Servers) -> AgentRole {
    let agent = &servers.agent;
    let mentions_server = agent.may_contain("server=true")
        || agent.may_contain("bootstrap_expect")
        || (agent.possible_sources.iter())
            .flat_map(|text| text.split([' ', '\t', '\n', '"', '\'', ';']))
            .any(|word| word == "-server");
    let has_claim_only =
        servers.config_maps().next().is_none() && !servers.claim_templates().is_empty();
    if is_main_container(servers) {
        if mentions_server || has_claim_only || agent.uses_default_command() {
            return AgentRole::AssumedServer;
        }
    } else if mentions_server || has_claim_only && agent.sources().is_empty() {
        return AgentRole::Unclear;
    }
    AgentRole::Client
}

/// Whether the agent is the Pod's main container and not a sidecar. The main container is the
/// one that the StatefulSet is named after, or else the first one.
fn is_main_container(servers: &Servers) -> bool {
    let mut containers = servers.agent.pod.containers.iter();
    let main_index = containers.position(|it| is_named_after(name(servers.set), it));
    main_index.unwrap_or(0) == servers.container_index
}

/// Whether the StatefulSet's name contains the name of the container or of its image.
fn is_named_after(set_name: &str, container: &Container) -> bool {
    [&container.name, Image::of(container).name]
        .into_iter()
        .any(|candidate| !candidate.is_empty() && set_name.contains(candidate))
}
