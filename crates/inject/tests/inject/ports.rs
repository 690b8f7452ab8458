//! Tests the ports of the per-Pod Services that `convene inject` generates.

use super::{find, objects, plain, stateful_set, with_config_map};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// Returns the ports of the first per-Pod Service as `NUMBER/PROTOCOL`. Asserts that they and their
/// names are unique, as Kubernetes requires.
#[track_caller]
fn ports(manifest: &[Value]) -> BTreeSet<String> {
    let objects = objects(&json!({"kind": "List", "items": manifest}).to_string());
    let ports = &find(&objects, "Service", "consul-0")["spec"]["ports"];
    let ports = ports.as_array().unwrap();
    let names: BTreeSet<_> = ports.iter().map(|port| port["name"].as_str()).collect();
    let describe = |port: &Value| {
        let protocol = port["protocol"].as_str().unwrap_or("TCP");
        format!("{}/{protocol}", port["port"])
    };
    let numbers: BTreeSet<_> = ports.iter().map(describe).collect();
    assert_eq!((names.len(), numbers.len()), (ports.len(), ports.len()));
    numbers
}

/// Returns the ports in addition to the defaults, all of which must still be there.
#[track_caller]
fn extra_ports(manifest: &[Value]) -> Vec<String> {
    let (all, defaults) = (ports(manifest), ports(&[plain()]));
    assert!(all.is_superset(&defaults), "{all:?}");
    all.difference(&defaults).cloned().collect()
}

#[test]
fn services_include_ports_set_by_flags_or_the_environment() {
    let args = |flags: &[&str]| json!({"args": ([&["agent", "-server"], flags].concat())});
    let script = "exec consul agent -server \\\n  -serf-lan-port 9301 -http-port='9500'";
    let variable = json!({"name": "CONSUL_LOCAL_CONFIG", "value": r#"{"ports": {"https": 443}}"#});
    for (container, expected) in [
        (args(&["-server-port=9300"]), &["9300/TCP"][..]),
        (args(&["-hcl=ports { server = 9300 }"]), &["9300/TCP"]),
        (args(&["--grpc-tls-port", "9503"]), &["9503/TCP"]),
        (
            json!({"command": ["sh", "-c", script]}),
            &["9301/TCP", "9301/UDP", "9500/TCP"],
        ),
        (
            json!({"args": ["agent", "-server"], "env": [variable]}),
            &["443/TCP"],
        ),
        (args(&["-http-port=-1", "-https-port=8500"]), &[]),
        (args(&["-server-port=$(PORT)", "-dns-port=53"]), &[]),
    ] {
        let extra = extra_ports(&[stateful_set(&container)]);
        assert_eq!(extra, expected, "{container}");
    }
}

#[test]
fn services_include_ports_set_in_a_mounted_config_map() {
    let set = with_config_map(plain(), "mounted", "/consul/config");
    for (name, file, expected) in [
        ("mounted", "ports {\n server = 9300\n}", &["9300/TCP"][..]),
        ("mounted", r#"{"ports": {"server": 9300}}"#, &["9300/TCP"]),
        ("mounted", "ports { grpc = -1, grpc_tls = 8502 }", &[]),
        ("mounted", "# ports { server = 9300 }", &[]),
        ("mounted", "#!/bin/sh\nexit 0", &[]),
        ("unrelated", "ports { server = 9300 }", &[]),
    ] {
        let map = json!({"kind": "ConfigMap", "metadata": {"name": name}, "data": {"a.hcl": file}});
        assert_eq!(extra_ports(&[map, set.clone()]), expected, "{file}");
    }
}

#[test]
fn second_run_keeps_a_port_that_the_user_changed() {
    let mut manifest = objects(&plain().to_string());
    for service in manifest.iter_mut().filter(|it| it["kind"] == "Service") {
        service["spec"]["ports"][0]["port"] = 9300.into();
    }
    assert_eq!(extra_ports(&manifest), ["9300/TCP"]);
}
