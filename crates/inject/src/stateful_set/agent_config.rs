//! Infers the agent's configuration from the manifest, by matching text in its command, environment
//! and ConfigMaps.

use super::ServerSet;
use crate::placement::{PROBE_PORT_VAR, Placement};
use crate::values::{items, name, strings};
use crate::version;
use convene_consul::config::{AgentConfig, Format};
use serde_json::Value;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AgentRole {
    Server,
    /// The configuration is not in the manifest, but Consul is the Pod's main container and has a
    /// PVC.
    AssumedServer,
    Client,
    /// The user must state whether this is a server.
    Unclear,
}

impl ServerSet<'_> {
    pub fn agent_role(&self) -> AgentRole {
        if self.flags().any(|flag| flag == "server=false") {
            return AgentRole::Client;
        }
        if self.flags().any(implies_server)
            || matches!(self.placement, Placement::Bitnami | Placement::NoArguments)
        {
            return AgentRole::Server;
        }
        let config = self.normalized_config();
        let config_has = |setting: &str| config.contains(setting);
        if config_has("bootstrap_expect") || config_has("server=true") {
            return AgentRole::Server;
        }
        // If the manifest has no ConfigMap for the agent, `PROBE_PORT_VAR` suggests that a script
        // file starts and configures the agent: `inject` tells users of such a script to set that
        // variable.
        let is_config_hidden = self.has_hidden_config()
            || self.config_maps().next().is_none()
                && self.container().to_string().contains(PROBE_PORT_VAR);
        // A PVC suggests a server, unless the agent is a sidecar of another application.
        if !is_config_hidden || self.claim_templates().is_empty() {
            AgentRole::Client
        } else if self.is_main_container() {
            AgentRole::AssumedServer
        } else if config_has("retry-join") || config_has("retry_join") {
            AgentRole::Client
        } else {
            AgentRole::Unclear
        }
    }

    /// Whether the agent appears to load configuration that is not in the manifest.
    pub(super) fn has_hidden_config(&self) -> bool {
        // After `convene init`, the agent's own command always loads a generated config file, so
        // examine the init container instead.
        let container = self.init_container().unwrap_or(self.container());
        let text = container.to_string();
        self.config_maps().next().is_none() && (text.contains("config") || text.contains("CONFIG"))
    }

    /// Whether Consul or convene finds the peers by listing Pods.
    pub fn discovers_by_selector(&self) -> bool {
        let config = self.normalized_config();
        config.contains("provider=k8s") || config.contains("discover") && config.contains("k8s=")
    }

    /// Whether the way in which the servers find each other is configured outside the manifest.
    pub fn has_unknown_discovery(&self) -> bool {
        let config = self.normalized_config().replace('-', "_");
        // `__discover` is the flag `--discover`, after the replacement above.
        let is_visible = ["retry_join", "__discover", "convene_discover"]
            .iter()
            .any(|setting| config.contains(setting));
        !is_visible && self.has_hidden_config()
    }

    /// Whether ACLs deny by default while the manifest gives convene no ACL token.
    pub fn lacks_token(&self) -> bool {
        let config = self.normalized_config();
        // `convene init` and the preStop hook run in different containers, and both need the token.
        // A container with `envFrom` may get the token from there, so it is not reported.
        let has_token = |container: &Value| container.to_string().contains("CONSUL_HTTP_TOKEN");
        let only_one_has_token = self.init_container().is_some_and(|init| {
            [(init, self.container()), (self.container(), init)]
                .iter()
                .any(|(one, other)| {
                    has_token(one) && !has_token(other) && other["envFrom"].is_null()
                })
        });
        config.contains("default_policy=deny")
            && (only_one_has_token || !config.contains("consul_http_token"))
    }

    /// Whether the servers join the WAN pool and advertise their LAN address there.
    pub fn advertises_lan_address_to_wan(&self) -> bool {
        let config = self.normalized_config().replace('-', "_");
        config.replace("join_wan=[]", "").contains("join_wan")
            && !config.contains("advertise_wan")
            && !config.contains("advertise_addr_wan")
    }

    /// Whether `retry_join` uses cloud auto-join, which suggests agents on VMs.
    pub fn uses_cloud_auto_join(&self) -> bool {
        let config = self.normalized_config();
        ["aws", "azure", "gce"]
            .iter()
            .any(|cloud| config.contains(&format!("provider={cloud}")))
    }

    /// Whether the agent is the Pod's main container and not a sidecar. The main container is the
    /// one that the StatefulSet is named after, or else the first one.
    pub(super) fn is_main_container(&self) -> bool {
        let containers = self.set["spec"]["template"]["spec"]["containers"].as_array();
        let main_index = containers.and_then(|containers| {
            containers
                .iter()
                .position(|container| is_named_after(self.set, container))
        });
        main_index.unwrap_or(0) == self.container_index
    }

    /// Returns the parts of the agent's config that `inject` can parse: each ConfigMap entry,
    /// each environment variable such as `CONSUL_LOCAL_CONFIG`, and each `-NAME-port` flag.
    pub(super) fn visible_settings(&self) -> Vec<AgentConfig> {
        let files = self.config_maps().filter_map(|map| map["data"].as_object());
        let variables = items(&self.container()["env"]).map(|variable| &variable["value"]);
        let texts = files.flat_map(|data| data.values()).chain(variables);
        let parsed_configs = texts.filter_map(Value::as_str).filter_map(|text| {
            let mut config = AgentConfig::default();
            config.merge(text.as_bytes(), Format::Hcl).ok()?;
            Some(config)
        });
        let words: Vec<&str> = ["command", "args"]
            .iter()
            .flat_map(|field| strings(&self.container()[field]))
            .flat_map(|text| text.split([' ', '\t', '\n', '=', ';', '"', '\'']))
            .filter(|word| !word.is_empty())
            .collect();
        let flag_configs = words.windows(2).filter_map(|pair| {
            let name = pair[0].strip_prefix('-')?.strip_suffix("-port")?;
            let setting = format!("ports.{}", name.trim_start_matches('-').replace('-', "_"));
            let mut config = AgentConfig::default();
            config.put(&setting, pair[1].into());
            Some(config)
        });
        parsed_configs.chain(flag_configs).collect()
    }

    /// Returns all agent configuration in the manifests as one string, normalized so that a setting
    /// reads like `server=true` in both JSON and HCL.
    fn normalized_config(&self) -> String {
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

    /// Returns the ConfigMaps in the manifest that the containers or the Pod's volumes reference.
    pub(super) fn config_maps(&self) -> impl Iterator<Item = &Value> {
        let volumes = &self.set["spec"]["template"]["spec"]["volumes"];
        let init = self.init_container().unwrap_or(&Value::Null);
        let references = format!("{}{init}{volumes}", self.container());
        self.input.iter().filter(move |object| {
            let name_field = format!("\"name\":{}", object["metadata"]["name"]);
            object["kind"] == "ConfigMap" && references.contains(&name_field)
        })
    }
}

/// Whether a Consul flag, without its leading hyphens, implies server mode.
fn implies_server(flag: &str) -> bool {
    ["dev", "server", "server=true"].contains(&flag) || flag.starts_with("bootstrap")
}

/// Whether the StatefulSet's name contains the name of the container or of its image.
fn is_named_after(set: &Value, container: &Value) -> bool {
    let text = |field: &str| container[field].as_str().unwrap_or_default();
    let mut names = [text("name"), version::image_name(text("image"))].into_iter();
    names.any(|candidate| !candidate.is_empty() && name(set).contains(candidate))
}
