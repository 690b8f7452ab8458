//! Lists the ports of a per-Pod Service: Consul's defaults, plus any that the manifest configures.
//!
//! Ports are only ever added. The manifest may not show which setting takes precedence, and an
//! unused port on a ClusterIP Service is harmless, whereas a missing one cuts a server off.

use convene_consul::config::{AgentConfig, SERF_PORT, SERVER_PORT};
use serde_json::{Value, json};

/// Each port's name in the Service, its key under `ports` in Consul's config, and its default.
const PORTS: [(&str, &str, u16); 9] = [
    ("server", "server", SERVER_PORT),
    ("serf-lan", "serf_lan", SERF_PORT),
    ("serf-lan-udp", "serf_lan", SERF_PORT),
    ("serf-wan", "serf_wan", 8302),
    ("serf-wan-udp", "serf_wan", 8302),
    ("http", "http", 8500),
    ("https", "https", 8501),
    ("grpc", "grpc", 8502),
    ("grpc-tls", "grpc_tls", 8503),
];

/// Returns the default ports, followed by any others that `configs` set.
pub fn service_ports(configs: &[AgentConfig]) -> Vec<Value> {
    let defaults = PORTS.map(|(name, _, port)| (name, port));
    let configured_ports = configs.iter().flat_map(|config| {
        let port = |key: &str| config.port(&format!("ports.{key}"));
        PORTS.map(|(name, key, _)| Some((name, port(key)?)))
    });
    let mut ports = Vec::new();
    for (name, number) in defaults.into_iter().chain(configured_ports.flatten()) {
        let mut port = json!({"name": name, "port": number});
        if name.ends_with("-udp") {
            port["protocol"] = "UDP".into();
        }
        add_port(&mut ports, port);
    }
    ports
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
