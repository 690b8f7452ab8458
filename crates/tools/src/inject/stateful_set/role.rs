//! What a manifest says about the configuration of Consul's agents.

use super::Servers;
use crate::inject::start::{PROBE_PORT, Placement};
use crate::inject::values::name;
use crate::inject::version;
use serde_json::Value;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AgentRole {
    Server,
    /// The configuration is not in the manifest. But Consul is the Pod's main program, and has a
    /// volume of its own.
    AssumedServer,
    Client,
    /// Only a person can say whether this is a server.
    Unclear,
}

impl Servers<'_> {
    pub fn role(&self) -> AgentRole {
        if self.flags().any(|flag| flag == "server=false") {
            return AgentRole::Client;
        }
        if self.flags().any(makes_a_server)
            || matches!(self.start, Placement::Bitnami | Placement::NoArguments)
        {
            return AgentRole::Server;
        }
        let known = self.known_settings();
        let has = |setting: &str| known.contains(setting);
        if has("bootstrap_expect") || has("server=true") {
            return AgentRole::Server;
        }
        let container = self.container().to_string();
        let is_hidden = self.config_maps().next().is_none()
            && ["config", "CONFIG", PROBE_PORT]
                .iter()
                .any(|word| container.contains(word));
        // Only servers have a volume of their own, except beside another program.
        if !is_hidden || self.claim_templates().is_empty() {
            AgentRole::Client
        } else if self.is_main_program() {
            AgentRole::AssumedServer
        } else if has("retry-join") || has("retry_join") {
            AgentRole::Client
        } else {
            AgentRole::Unclear
        }
    }

    /// Whether the agent needs a token that the manifest does not show.
    pub fn lacks_token(&self) -> bool {
        let known = self.known_settings();
        known.contains("default_policy=deny") && !known.contains("consul_http_token")
    }

    /// Whether the servers join other datacenters, and tell them the address that they have in
    /// their own.
    pub fn shares_address_with_wan(&self) -> bool {
        let known = self.known_settings().replace('-', "_");
        known.replace("join_wan=[]", "").contains("join_wan")
            && !known.contains("advertise_wan")
            && !known.contains("advertise_addr_wan")
    }

    /// Whether the servers look for agents on the machines of a cloud.
    pub fn joins_cloud(&self) -> bool {
        let known = self.known_settings();
        ["aws", "azure", "gce"]
            .iter()
            .any(|cloud| known.contains(&format!("provider={cloud}")))
    }

    /// Whether the other containers serve Consul, and not the other way round. The main program is
    /// the one after which the StatefulSet is named, or else that of the first container.
    fn is_main_program(&self) -> bool {
        let containers = self.set["spec"]["template"]["spec"]["containers"].as_array();
        let named = containers.and_then(|all| {
            all.iter()
                .position(|container| is_named_after(self.set, container))
        });
        named.unwrap_or(0) == self.container
    }

    /// The container and its ConfigMaps as one text, in which each setting looks like
    /// `server=true`.
    fn known_settings(&self) -> String {
        let maps = self.config_maps().map(|map| map["data"].to_string());
        let text: String = maps.chain([self.container().to_string()]).collect();
        let text = text.replace([' ', '\\', '"'], "").replace(':', "=");
        text.to_lowercase()
    }

    /// The ConfigMaps in the manifest that the container or a volume of its Pod names.
    fn config_maps(&self) -> impl Iterator<Item = &Value> {
        let volumes = &self.set["spec"]["template"]["spec"]["volumes"];
        let users = format!("{}{volumes}", self.container());
        self.all.iter().filter(move |object| {
            let name = format!("\"name\":{}", object["metadata"]["name"]);
            object["kind"] == "ConfigMap" && users.contains(&name)
        })
    }
}

/// Whether a flag of Consul, without its dashes, makes the agent a server.
fn makes_a_server(flag: &str) -> bool {
    ["dev", "server", "server=true"].contains(&flag) || flag.starts_with("bootstrap")
}

/// Whether a StatefulSet's name contains that of a container, or of its image.
fn is_named_after(set: &Value, container: &Value) -> bool {
    let text = |field: &str| container[field].as_str().unwrap_or_default();
    let mut names = [text("name"), version::name(text("image"))].into_iter();
    names.any(|program| !program.is_empty() && name(set).contains(program))
}
