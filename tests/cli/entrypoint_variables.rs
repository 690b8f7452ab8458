//! Tests the warnings about environment variables that only the Consul image's entrypoint reads.

use serde_json::json;
use std::fs;
use std::net::SocketAddr;
use support::fake_agent::{SINGLE_SERVER, agent, fake};
use support::kubernetes::Kubernetes;
use support::server::{LocalServer, new_ip};
use support::subcommands::init;

const LOCAL_CONFIG: &str = "CONSUL_LOCAL_CONFIG";

const BIND_INTERFACE: &str = "CONSUL_BIND_INTERFACE";

const SETTINGS: &str = r#"{"datacenter": "s3cret"}"#;

fn with_variables() -> LocalServer {
    let mut server = fake("exit 0");
    server.set(LOCAL_CONFIG, SETTINGS).set(BIND_INTERFACE, "lo");
    server
}

fn warned_variables(server: &LocalServer) -> Vec<String> {
    assert!(!server.output().contains("s3cret"));
    let lines = server.log().into_iter();
    lines
        .filter(|line| line["reason"] == "VariableIgnored")
        .map(|line| line["variable"].as_str().unwrap().to_owned())
        .collect()
}

#[test]
fn run_warns_about_each_variable_and_applies_none() {
    for options in [
        &SINGLE_SERVER[..],
        &[SINGLE_SERVER[0], SINGLE_SERVER[1], "--exec"],
    ] {
        let mut server = with_variables();
        assert_eq!(server.run_to_exit(options, &agent(&server)), 0);
        assert_eq!(warned_variables(&server), [LOCAL_CONFIG, BIND_INTERFACE]);
        let written = [server.rendered_config(), server.json("convene/state.json")];
        assert!(!json!(written).to_string().contains("s3cret"));
    }
}

#[test]
fn run_does_not_warn_about_a_variable_that_takes_effect() {
    let mut server = with_variables();
    let directory = server.file("config");
    fs::create_dir(&directory).unwrap();
    let mut command = agent(&server);
    // A script wrote the file before it started convene.
    fs::write(directory.join("local.json"), format!("{SETTINGS}\n")).unwrap();
    command.push(format!("-config-dir={}", directory.display()));
    assert_eq!(server.run_to_exit(&SINGLE_SERVER, &command), 0);
    assert_eq!(warned_variables(&server), [BIND_INTERFACE]);

    let mut server = with_variables();
    server.set("CONSUL_CONFIG_DIR", directory.to_str().unwrap());
    server.run_to_exit(&SINGLE_SERVER, &agent(&server)[1..]);
    assert_eq!(warned_variables(&server), [""; 0]);
}

#[test]
fn init_warns_about_its_own_variables_unless_the_command_uses_the_entrypoint() {
    for (first_word, expected) in [(0, &[LOCAL_CONFIG, BIND_INTERFACE][..]), (1, &[])] {
        let mut server = with_variables();
        // convene's own image has no entrypoint script.
        server.set("PATH", "/usr/bin:/bin");
        let command = agent(&server);
        assert_eq!(init(&mut server, &SINGLE_SERVER, &command[first_word..]), 0);
        assert_eq!(warned_variables(&server), expected);
    }
}

#[test]
fn init_warns_about_variables_of_the_agent_container() {
    for (key, expected) in [("command", &[LOCAL_CONFIG][..]), ("args", &[])] {
        let mut server = fake("");
        let kubernetes = Kubernetes::start(SocketAddr::new(new_ip(), 6443));
        kubernetes.create_or_replace_pod(&server.name, server.ip);
        let container = json!({
            "name": "consul",
            key: ["consul", "agent", "-config-dir=/consul/config"],
            "env": [{"name": LOCAL_CONFIG, "value": SETTINGS}],
        });
        let spec = json!({"spec": {"containers": [container]}});
        kubernetes.apply(&format!("pods/{}", server.name), spec);
        server.in_kubernetes(&kubernetes);
        let command = agent(&server);
        assert_eq!(init(&mut server, &SINGLE_SERVER, &command), 0);
        assert_eq!(warned_variables(&server), expected, "{key}");
    }
}
