//! Draws conclusions from the agent's configuration. Where the manifest does not show all of it,
//! they also rest on what its scripts and templates mention.

use super::ServerSet;
use crate::values::{name, refers_to_config_map};
use convene_consul::config::{AgentConfig, Format};
use convene_pod::{Agent, Image, Role};
use k8s_openapi::api::core::v1::{ConfigMap, Container};
use serde_json::json;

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

impl ServerSet<'_> {
    pub fn agent_role(&self) -> AgentRole {
        // `convene init` renders `server`, but only for the Pod's main container, not for a sidecar
        // with Consul's image.
        let init = self.agent.init().filter(|_| self.is_main_container());
        match (self.agent.role(), init.map(|init| init.role())) {
            _ if self.agent.overrides.boolean("server") == Some(false) => AgentRole::Client,
            (Role::Server, _) | (_, Some(Role::Server)) => AgentRole::Server,
            (Role::Client, None) | (_, Some(Role::Client)) => AgentRole::Client,
            (Role::Unknown, None) | (_, Some(Role::Unknown)) => self.guess_role(),
        }
    }

    /// Guesses a role that the manifest does not show. A sidecar is never assumed to be a server,
    /// and neither is an agent whose ConfigMap is at hand and does not mention servers.
    fn guess_role(&self) -> AgentRole {
        let agent = &self.agent;
        let mentions_server = agent.may_contain("server=true")
            || agent.may_contain("bootstrap_expect")
            || (agent.possible_sources.iter())
                .flat_map(|text| text.split([' ', '\t', '\n', '"', '\'', ';']))
                .any(|word| word == "-server");
        let has_claim_only =
            self.config_maps().next().is_none() && !self.claim_templates().is_empty();
        if self.is_main_container() {
            if mentions_server || has_claim_only || agent.uses_default_command() {
                return AgentRole::AssumedServer;
            }
        } else if mentions_server || has_claim_only && agent.sources().is_empty() {
            return AgentRole::Unclear;
        }
        AgentRole::Client
    }

    /// Returns the ConfigMaps in the manifest that the Pod refers to.
    pub(super) fn config_maps(&self) -> impl Iterator<Item = &ConfigMap> {
        self.objects.config_maps.iter().filter(|map| {
            refers_to_config_map(self.pod(), map.metadata.name.as_deref().unwrap_or_default())
        })
    }

    /// Returns every text that may tell Consul or convene where to find other agents.
    pub(super) fn discovery_texts(&self) -> Vec<String> {
        let mut texts = self.agent.option("discover");
        for agent in self.agent.init().iter().chain([&self.agent]) {
            texts.extend(agent.config.joins().into_iter().map(str::to_owned));
            texts.extend(agent.config.get("retry_join_wan").map(ToString::to_string));
            texts.extend(agent.possible_sources.iter().map(ToString::to_string));
        }
        texts
    }

    /// Whether Consul or convene may find the peers by listing Pods.
    pub fn discovers_by_selector(&self) -> bool {
        (self.discovery_texts().iter())
            .any(|text| text.contains("provider=k8s") || text.contains("k8s:"))
    }

    /// Whether the way in which the servers find each other is configured outside the manifest.
    pub fn has_unknown_discovery(&self) -> bool {
        // A generated init container has the agent's config, even if a mount makes it look unknown.
        let init = self
            .agent
            .init()
            .filter(|_| !self.generates_init_container());
        let agent = init.as_ref().unwrap_or(&self.agent);
        !agent.has_all_config && self.agent.sources().is_empty() && !agent.may_contain("retry_join")
    }

    /// Whether ACLs deny requests without a token, or may do so.
    pub fn may_need_token(&self) -> bool {
        let config = &self.agent.config;
        (config.denies_by_default() || self.agent.may_contain("default_policy=deny"))
            && config.acls_enabled() != Some(false)
            && !config.has_default_token()
    }

    /// Whether the servers may join the WAN pool and advertise their LAN address there.
    pub fn may_advertise_lan_address_to_wan(&self) -> bool {
        let agent = &self.agent;
        let is_set = |key: &str| agent.config.get(key).is_some_and(|it| *it != json!([]));
        let joins_wan = is_set("retry_join_wan")
            || agent.may_contain("join_wan") && !agent.may_contain("join_wan=[]");
        joins_wan
            && !is_set("advertise_addr_wan")
            && !agent.may_contain("advertise_wan")
            && !agent.may_contain("advertise_addr_wan")
    }

    /// Whether `retry_join` may use cloud auto-join, which suggests agents on VMs.
    pub fn uses_cloud_auto_join(&self) -> bool {
        let texts = self.discovery_texts().concat();
        ["aws", "azure", "gce"]
            .iter()
            .any(|cloud| texts.contains(&format!("provider={cloud}")))
    }

    /// Whether the agent is the Pod's main container and not a sidecar. The main container is the
    /// one that the StatefulSet is named after, or else the first one.
    fn is_main_container(&self) -> bool {
        let mut containers = self.agent.pod.containers.iter();
        let main_index = containers.position(|it| is_named_after(name(self.set), it));
        main_index.unwrap_or(0) == self.container_index
    }
}

/// Returns the agent's configuration, and whatever else in the manifest may set its ports.
pub(super) fn port_settings(agent: &Agent) -> Vec<AgentConfig> {
    let mut configs = vec![agent.config.clone()];
    for text in &agent.possible_sources {
        let mut config = AgentConfig::default();
        // A text that is not a config file sets nothing here.
        let _ = config.merge(text.as_bytes(), Format::Hcl);
        let words: Vec<&str> = text
            .split([' ', '\t', '\n', '=', ';', '"', '\''])
            .filter(|word| !word.is_empty())
            .collect();
        for pair in words.windows(2) {
            if let Some(name) = pair[0].strip_suffix("-port") {
                let setting = format!("ports.{}", name.trim_start_matches('-').replace('-', "_"));
                config.put(&setting, pair[1].into());
            }
        }
        configs.push(config);
    }
    configs
}

/// Whether the StatefulSet's name contains the name of the container or of its image.
fn is_named_after(set_name: &str, container: &Container) -> bool {
    [&container.name, Image::of(container).name]
        .into_iter()
        .any(|candidate| !candidate.is_empty() && set_name.contains(candidate))
}
