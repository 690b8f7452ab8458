//! Tests how the config is derived from the agent's command and from the state file.

use super::address::advertise;
use super::args::StartArgs;
use super::environment::DataDirFacts;
use super::*;
use convene_consul::config::command::AgentCommand;
use convene_rules::volume::{PersistedState, SavedAccess};
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::sync::LazyLock;

fn command(flags: &str) -> AgentCommand {
    let words = ["consul", "agent"]
        .into_iter()
        .chain(flags.split_whitespace());
    AgentCommand::read(words.map(OsString::from).collect()).unwrap()
}

pub(super) fn agent_with_flags(flags: &str) -> AgentConfig {
    command(flags).config
}

/// A host outside Kubernetes with two networks.
pub(super) fn host() -> Environment {
    let interfaces = || {
        [
            ("lo", "127.0.0.1"),
            ("eth0", "10.0.0.1"),
            ("net1", "192.168.0.1"),
        ]
        .map(|(name, ip)| (name.to_owned(), ip.parse().unwrap()))
        .into()
    };
    Environment {
        interfaces: LazyLock::new(interfaces),
        ..Environment::default()
    }
}

fn pod(name: &str) -> Environment {
    Environment {
        hostname: name.to_owned(),
        namespace: Some("demo".to_owned()),
        ..host()
    }
}

fn resolve(flags: &str, env: &Environment) -> Resolved {
    Resolved::for_run(&StartArgs::default(), &command(flags), env)
}

fn started(command: Option<AgentCommand>, state: &PersistedState) -> Resolved {
    let agent = StartedAgent {
        command,
        state: Some(state.clone()),
        ..StartedAgent::default()
    };
    agent.resolve(&pod("consul-server-0"))
}

/// Returns the config of an agent with these flags in the Pod `consul-0`.
pub fn config_in_pod(args: &StartArgs, flags: &str) -> Config {
    Resolved::for_run(args, &command(flags), &pod("consul-0")).config
}

#[test]
fn bind_address_excludes_other_host_addresses() {
    for (flags, expected) in [
        ("-bind=127.0.0.1", &["127.0.0.1"][..]),
        (
            "-bind=127.0.0.1 -advertise=127.0.0.2",
            &["127.0.0.1", "127.0.0.2"],
        ),
        ("-bind=0.0.0.0", &["10.0.0.1", "192.168.0.1"]),
    ] {
        let expected = BTreeSet::from_iter(expected.iter().map(|ip| ip.parse().unwrap()));
        assert_eq!(
            resolve(flags, &host()).config.own_addresses(),
            expected,
            "{flags}"
        );
    }
}

#[test]
fn only_an_unnamed_agent_outside_a_stateful_set_reuses_its_stored_name() {
    for (env, flags, expected) in [
        (pod("client-x"), "", "stored"),
        (pod("client-x"), "-node=given", "given"),
        (pod("consul-0"), "", "consul-0"),
        (
            Environment {
                namespace: None,
                ..pod("vm")
            },
            "",
            "vm",
        ),
    ] {
        let data_dir = DataDirFacts {
            node_name: Some("stored".to_owned()),
            ..DataDirFacts::default()
        };
        let env = Environment { data_dir, ..env };
        assert_eq!(resolve(flags, &env).config.node_name, expected);
    }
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
            advertise(&agent_with_flags(words), &pod_ips, &host(), &mut warnings),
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
        let config = resolve(words, &pod("consul-server-0")).config;
        let has_stable_address = true;
        assert_eq!(
            config.keeps_dead_servers(has_stable_address),
            expected,
            "{words}"
        );
        assert!(!config.keeps_dead_servers(!has_stable_address));
    }
}

#[test]
fn own_rpc_addresses_exclude_other_ports_on_the_same_ip() {
    let config = resolve("-bind=127.0.0.2 -server-port=8310", &host()).config;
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
        let Resolved { config, consul, .. } = started(None, &state);
        assert_eq!(
            config.bootstrap_token_secret(&consul).is_some(),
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
    let config = started(running_command(), &state).config;
    assert_eq!((config.node_name.as_str(), config.server_port), ("a", 8310));
    let config = started(None, &state).config;
    assert_eq!((config.role, config.server_port), (Role::Server, 8300));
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
        let config = started(running_command(), &state).config;
        assert_eq!(config.agent.text("bind_addr"), Some(expected));
    }
}

#[test]
fn previous_pod_ip_is_never_queried() {
    // The first address is not on this host, so it stands for a previous Pod's IP.
    for (client_addr, expected) in [
        ("203.0.113.1", "http://127.0.0.1:8500"),
        ("127.0.0.9", "http://127.0.0.9:8500"),
    ] {
        let agent_client = access::agent_client(
            &agent_with_flags(&format!("-client={client_addr}")),
            &host(),
        );
        let state = PersistedState {
            access: Some(SavedAccess::of(&agent_client)),
            ..PersistedState::default()
        };
        assert_eq!(started(None, &state).consul.endpoint.to_string(), expected);
    }
}

/// Consul would reject a client that returns from an upgrade with another ID.
#[test]
fn derived_node_id_of_a_client_never_changes() {
    let config = resolve("-node=node1", &pod("client")).config;
    assert_eq!(
        config.client_node_id("dc1").unwrap(),
        "6a07307f-cdb0-db2c-6fbf-05efcc7235d1"
    );
}
