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
        let is_hidden = self.has_hidden_config()
            || self.config_maps().next().is_none()
                && self.container().to_string().contains(PROBE_PORT);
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

    /// Whether the agent appears to load configuration that is not in the manifest.
    fn has_hidden_config(&self) -> bool {
        // After `convene init`, the agent's own command always loads one generated file.
        let container = self.init_container().unwrap_or(self.container());
        let text = container.to_string();
        self.config_maps().next().is_none() && (text.contains("config") || text.contains("CONFIG"))
    }

    /// Whether Consul or convene finds the peers by listing Pods.
    pub fn discovers_by_selector(&self) -> bool {
        let known = self.known_settings();
        known.contains("provider=k8s") || known.contains("discover") && known.contains("k8s=")
    }

    /// Whether the way in which the servers find each other is configured outside the manifest.
    pub fn has_unknown_discovery(&self) -> bool {
        let known = self.known_settings().replace('-', "_");
        let is_visible = ["retry_join", "__discover", "convene_discover"]
            .iter()
            .any(|setting| known.contains(setting));
        !is_visible && self.has_hidden_config()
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
    pub(super) fn is_main_program(&self) -> bool {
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
        let text: String = self.config_sources().map(Value::to_string).collect();
        let text = text.replace([' ', '\\', '"'], "").replace(':', "=");
        text.to_lowercase()
    }

    /// Returns the parts of the manifest that configure the agent or convene.
    pub(super) fn config_sources(&self) -> impl Iterator<Item = &Value> {
        self.config_maps()
            .map(|map| &map["data"])
            .chain([self.container()])
            .chain(self.init_container())
    }

    /// The ConfigMaps in the manifest that the container or a volume of its Pod names.
    fn config_maps(&self) -> impl Iterator<Item = &Value> {
        let volumes = &self.set["spec"]["template"]["spec"]["volumes"];
        let init = self.init_container().unwrap_or(&Value::Null);
        let users = format!("{}{init}{volumes}", self.container());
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
