//! Tests how the config is derived from the agent's command and from the state file.

use super::address::host_ips;
use super::*;
use convene_rules::volume::PersistedState;
use std::collections::BTreeSet;
use std::ffi::OsString;

pub(super) fn agent_with_flags(words: &str) -> AgentConfig {
    let words = ["consul", "agent"]
        .into_iter()
        .chain(words.split_whitespace())
        .map(OsString::from)
        .collect();
    AgentCommand::read(words).unwrap().config
}

#[test]
fn bind_address_excludes_other_host_addresses() {
    let own_addresses = |words: &str| {
        Config::new(&DiscoveryArgs::default(), agent_with_flags(words)).own_addresses()
    };
    let (bind_ip, advertise_ip) = ("127.0.0.1", "127.0.0.2");
    assert_eq!(
        own_addresses("-server -bind=127.0.0.1"),
        BTreeSet::from([bind_ip.parse().unwrap()])
    );
    assert_eq!(
        own_addresses("-server -bind=127.0.0.1 -advertise=127.0.0.2"),
        BTreeSet::from([bind_ip, advertise_ip].map(|ip| ip.parse().unwrap()))
    );
    assert_eq!(
        own_addresses("-server -bind=0.0.0.0"),
        host_ips().into_iter().collect()
    );
}

#[test]
fn configured_pod_ip_is_treated_as_auto() {
    let pod_ips = ["10.0.0.1".parse().unwrap()];
    for (words, expected) in [
        ("-advertise=10.0.0.1 -bind=0.0.0.0", Advertise::Auto),
        ("-bind=[::]", Advertise::Auto),
        (
            "-advertise=192.168.0.1",
            Advertise::FromAgentConfig("192.168.0.1".parse().ok()),
        ),
        (
            "-bind=127.0.0.2",
            Advertise::FromAgentConfig("127.0.0.2".parse().ok()),
        ),
    ] {
        let mut warnings = Vec::new();
        assert_eq!(
            advertise(&agent_with_flags(words), &pod_ips, &mut warnings),
            expected,
            "{words}"
        );
        assert!(warnings.is_empty());
    }
}

#[test]
fn dead_servers_are_kept_unless_the_user_may_have_configured_cleanup() {
    for (words, expected) in [
        ("-server -data-dir=/tmp", true),
        (
            "-server -data-dir=/tmp -hcl=autopilot{cleanup_dead_servers=true}",
            false,
        ),
        // `convene init` may lack files that only the agent's container has.
        ("-server -data-dir=/tmp -config-file=/missing.hcl", false),
        ("-data-dir=/tmp", false),
    ] {
        let words = ["consul", "agent"]
            .into_iter()
            .chain(words.split_whitespace());
        let command = AgentCommand::read(words.map(OsString::from).collect()).unwrap();
        let mut config = Config::read(&StartArgs::default(), &command, Container::Agent);
        config.ordinal = Ordinal::of_pod("consul-server-0");
        let has_stable_address = true;
        assert_eq!(
            config.keeps_dead_servers(has_stable_address),
            expected,
            "{:?}",
            command.words
        );
        assert!(!config.keeps_dead_servers(!has_stable_address));
    }
}

#[test]
fn own_rpc_addresses_exclude_other_ports_on_the_same_ip() {
    let config = Config::new(
        &DiscoveryArgs::default(),
        agent_with_flags("-bind=127.0.0.2 -server-port=8310"),
    );
    let rpc_addresses = config.own_rpc_addresses(None);
    assert!(rpc_addresses.contains(&SocketAddr::from(([127, 0, 0, 2], 8310))));
    assert!(!rpc_addresses.contains(&SocketAddr::from(([127, 0, 0, 2], 8300))));
}

#[test]
fn bootstrap_token_secret_is_used_unless_acls_are_known_to_be_disabled() {
    let state_with_flags = |words: &str| PersistedState {
        agent: Some(agent_with_flags(words).without_secrets()),
        ..PersistedState::default()
    };
    for (state, expected) in [
        (state_with_flags("-server"), false),
        (state_with_flags("-server -hcl=acl{enabled=true}"), true),
        // The settings are not known.
        (PersistedState::default(), true),
    ] {
        let mut config = Config::for_started_agent(None, Some(&state), Path::new("/missing"));
        config.ordinal = Ordinal::of_pod("consul-server-0");
        assert_eq!(
            config.bootstrap_token_secret().is_some(),
            expected,
            "{state:?}"
        );
    }
}

/// If convene did not start the agent, `convene recover` writes a state file without agent
/// settings.
#[test]
fn state_file_without_agent_settings_overrides_nothing() {
    let file = r#"{"node_name": "", "server": false, "server_port": 0, "raft_peers": []}"#;
    let state = PersistedState::parse(file.as_bytes()).unwrap();
    let running_command = || {
        let words = ["consul", "agent", "-server", "-node=a", "-server-port=8310"];
        AgentCommand::read(words.map(OsString::from).to_vec()).ok()
    };
    let config = Config::for_started_agent(running_command(), Some(&state), Path::new("/tmp"));
    assert_eq!((config.node_name.as_str(), config.server_port), ("a", 8310));
    let config = Config::for_started_agent(None, Some(&state), Path::new("/tmp"));
    assert_eq!((config.role, config.server_port), (Role::Server, 8300));
    // Empty and zero values, which mean "unknown", are written back unchanged.
    let written: Value = serde_json::from_str(&state.to_text().unwrap()).unwrap();
    assert_eq!(
        (&written["server_port"], &written["raft_peers"]),
        (&Value::from(0), &Value::Array(Vec::new()))
    );
}

#[test]
fn settings_changed_after_startup_are_ignored() {
    let words = ["consul", "agent", "-bind=127.0.0.3", "-data-dir=/tmp"];
    let running_command = || AgentCommand::read(words.map(OsString::from).to_vec()).ok();
    let state_at_startup = PersistedState {
        agent: Some(agent_with_flags("-bind=127.0.0.2").without_secrets()),
        ..PersistedState::default()
    };
    for (state, expected) in [
        (state_at_startup, "127.0.0.2"),
        (PersistedState::default(), "127.0.0.3"),
    ] {
        let config = Config::for_started_agent(running_command(), Some(&state), Path::new("/tmp"));
        assert_eq!(config.agent.text("bind_addr"), Some(expected));
    }
}

#[test]
fn previous_pod_ip_is_never_queried() {
    let directory = tempfile::tempdir().unwrap();
    // The first address is not on this host, so it stands for a previous Pod's IP.
    for (client_addr, expected) in [
        ("203.0.113.1", "http://127.0.0.1:8500"),
        ("127.0.0.9", "http://127.0.0.9:8500"),
    ] {
        let agent_client =
            access::agent_client(&agent_with_flags(&format!("-client={client_addr}")));
        let state = PersistedState {
            agent_client: Some(agent_client),
            ..PersistedState::default()
        };
        let config = Config::for_started_agent(None, Some(&state), directory.path());
        assert_eq!(config.agent_client.endpoint.to_string(), expected);
    }
}
