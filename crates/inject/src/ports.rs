//! Lists the ports of a per-Pod Service: Consul's defaults, plus any that the manifest configures.
//!
//! Ports are only ever added. The manifest may not show which setting takes precedence, and an
//! unused port on a ClusterIP Service is harmless, whereas a missing one cuts a server off.

use crate::template::{TEMPLATE_SERVICE, template};
use crate::values::items;
use convene_consul::config::{AgentConfig, ports};
use serde_json::{Value, json};

/// Returns the default ports, followed by any others that `configs` set.
pub fn service_ports(configs: &[AgentConfig]) -> Vec<Value> {
    let defaults = &template("Service", TEMPLATE_SERVICE)["spec"]["ports"];
    let mut ports: Vec<Value> = items(defaults).cloned().collect();
    for config in configs {
        for default in items(defaults) {
            if let Some(number) = config.port(&config_key(default)) {
                let mut port = default.clone();
                port["port"] = json!(number);
                add_port(&mut ports, port);
            }
        }
    }
    ports
}

/// Returns the key of a Service port in Consul's config, such as `ports.serf_lan` for
/// `serf-lan-udp`.
fn config_key(port: &Value) -> String {
    let name = port["name"].as_str().unwrap_or_default();
    format!("ports.{}", name.trim_end_matches("-udp").replace('-', "_"))
}

/// Whether `configs` move a gossip port, which a Service lists for both TCP and UDP.
pub fn has_new_udp_port(configs: &[AgentConfig]) -> bool {
    let defaults = [ports::SERF_LAN, ports::SERF_WAN];
    configs.iter().any(|config| {
        (defaults.iter())
            .any(|(key, default)| config.port(key).is_some_and(|port| port != *default))
    })
}

/// Appends a port unless the list already has one with the same number and protocol. Port names
/// must be unique within a Service, so a name that is taken gets the number as a suffix.
pub fn add_port(ports: &mut Vec<Value>, mut new_port: Value) {
    let protocol = |port: &Value| port["protocol"].as_str().unwrap_or("TCP").to_owned();
    let is_same =
        |port: &Value| port["port"] == new_port["port"] && protocol(port) == protocol(&new_port);
    if !new_port.is_object() || ports.iter().any(is_same) {
        return;
    }
    if new_port["name"].is_null() || ports.iter().any(|port| port["name"] == new_port["name"]) {
        let name = new_port["name"].as_str().unwrap_or("port");
        new_port["name"] = format!("{name}-{}", new_port["port"]).into();
    }
    ports.push(new_port);
}
