//! Draws conclusions from the agent's configuration. Where the manifest does not show all of it,
//! they also rest on what its scripts and templates mention.

use super::Servers;
use crate::values::{items, references};
use convene_consul::config::entrypoint::LOCAL_CONFIG;
use convene_consul::config::{AgentConfig, Format};
use convene_pod::values::ProbePort;
use convene_pod::volumes::mounts;
use convene_pod::{Agent, Form};
use serde_json::json;
use std::collections::BTreeSet;
use std::path::Path;

/// The default port of convene's probes, as in `deploy/server`.
const DEFAULT_PROBE_PORT: u16 = 8510;

/// The evidence that the servers join the WAN pool, and advertise their LAN address there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WanJoin {
    No,
    /// A script or a template mentions the setting.
    Possible,
    Configured,
}

pub fn wan_join(agent: &Agent) -> WanJoin {
    let is_set = |key: &str| agent.config.get(key).is_some_and(|it| *it != json!([]));
    if is_set("advertise_addr_wan")
        || agent.may_contain("advertise_wan")
        || agent.may_contain("advertise_addr_wan")
    {
        WanJoin::No
    } else if is_set("retry_join_wan") {
        WanJoin::Configured
    } else if agent.may_contain("join_wan") && !agent.may_contain("join_wan=[]") {
        WanJoin::Possible
    } else {
        WanJoin::No
    }
}

/// Returns the port of convene's HTTP probes in this `form`. `None` if the kubelet and the peers
/// cannot reach it, because convene either exits before the agent starts or listens on loopback.
pub fn probe_port(agent: &Agent, form: Form) -> Option<u16> {
    match agent.convene().probe_port.get() {
        _ if form.exits_before_agent() => None,
        Some(ProbePort { ip: Some(ip), .. }) if ip.is_loopback() => None,
        Some(ProbePort { port, .. }) => Some(port),
        None => Some(DEFAULT_PROBE_PORT),
    }
}

/// Returns every text that may tell Consul or convene where to find other agents.
pub fn discovery_texts(servers: &Servers) -> Vec<String> {
    let mut texts = servers.agent.convene().discover;
    for agent in servers.agent.init().iter().chain([&servers.agent]) {
        texts.extend(agent.config.joins().into_iter().map(str::to_owned));
        texts.extend(agent.config.get("retry_join_wan").map(ToString::to_string));
        texts.extend(agent.possible_sources.iter().map(ToString::to_string));
    }
    texts
}

/// Whether Consul or convene may find the peers by listing Pods.
pub fn discovers_by_selector(servers: &Servers) -> bool {
    (discovery_texts(servers).iter())
        .any(|text| text.contains("provider=k8s") || text.contains("k8s:"))
}

/// Whether the way in which the servers find each other is configured outside the manifest.
pub fn has_unknown_discovery(servers: &Servers) -> bool {
    // A generated init container has the agent's config, even if a mount makes it look unknown.
    let init = if servers.generates_init_container() {
        None
    } else {
        servers.agent.init()
    };
    let agent = init.as_ref().unwrap_or(&servers.agent);
    !agent.has_all_config && servers.agent.sources().is_empty() && !agent.may_contain("retry_join")
}

/// Whether ACLs deny requests without a token, or may do so.
pub fn may_need_token(servers: &Servers) -> bool {
    let config = &servers.agent.config;
    (config.denies_by_default() || servers.agent.may_contain("default_policy=deny"))
        && config.acls_enabled() != Some(false)
        && !config.has_default_token()
}

/// Whether `retry_join` may use cloud auto-join, which suggests agents on VMs.
pub fn uses_cloud_auto_join(servers: &Servers) -> bool {
    let texts = discovery_texts(servers).concat();
    ["aws", "azure", "gce"]
        .iter()
        .any(|cloud| texts.contains(&format!("provider={cloud}")))
}

pub fn unseen_config_maps<'a>(servers: &'a Servers) -> BTreeSet<&'a str> {
    if servers.agent.has_all_config {
        return BTreeSet::new();
    }
    let container = servers.container();
    items(&servers.pod()["volumes"])
        .filter(|volume| {
            mounts(servers.agent.container).iter().any(|mount| {
                volume["name"] == *mount.name && may_load_from(servers, mount.mount_path.as_ref())
            })
        })
        .chain(items(&container["envFrom"]))
        .chain(items(&container["env"]).filter(|variable| variable["name"] == LOCAL_CONFIG))
        .flat_map(|source| references(source, "configMap"))
        .filter(|name| servers.sibling("ConfigMap", name).is_none())
        .collect()
}

/// Whether the agent may load config files from a mount, as opposed to a CA bundle, say.
fn may_load_from(servers: &Servers, mount_path: &Path) -> bool {
    !servers.agent.has_all_flags
        || (servers.agent.config_paths().iter())
            .any(|path| path.starts_with(mount_path) || mount_path.parent() == Some(path))
}

/// Returns the agent's configuration, and whatever else in the manifest may add to it.
pub fn possible_configs(agent: &Agent) -> Vec<AgentConfig> {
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
