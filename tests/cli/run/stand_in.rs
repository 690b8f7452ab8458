//! Tests when convene points the agent's `CONSUL_HTTP_ADDR` at its stand-in API, a temporary
//! substitute for the agent's HTTP API during startup.

use serde_json::{Value, json};
use std::fs;
use std::net::SocketAddr;
use support::fake_agent::{SINGLE_SERVER, agent, agent_with, fake, write_file};
use support::http::request;
use support::server::LocalServer;

/// A fake agent that prints the address that Consul 1.22 would query, and keeps running.
const PRINT_API: &str = r#"echo "API $CONSUL_HTTP_ADDR ${CONSUL_HTTP_SSL:-false}"; exec sleep 600"#;

/// Waits until `count` agents have started, and returns the last one's line.
fn until_api(server: &LocalServer, count: usize) -> String {
    server.until("the agent", || {
        let output = server.output();
        let mut lines = output.lines().filter_map(|line| line.strip_prefix("API "));
        lines.nth(count - 1).map(str::to_owned)
    })
}

/// Returns the address in a line of [`PRINT_API`], which must be one without TLS.
fn plain_address(line: &str) -> SocketAddr {
    let address = line.strip_prefix("http://").expect(line);
    address.strip_suffix(" false").expect(line).parse().unwrap()
}

/// Makes the request of Consul 1.22, and returns the field that it reads.
fn bind_addr(api: SocketAddr) -> Value {
    let (status, body) = request(api, "GET", "/v1/agent/self", "").unwrap();
    assert_eq!(status, 200);
    serde_json::from_str::<Value>(&body).unwrap()["Config"]["BindAddr"].clone()
}

#[test]
fn stand_in_reports_the_ip_family_and_refuses_other_requests() {
    for (flags, expected) in [(&[][..], "0.0.0.0"), (&["-bind=[::]"], "::")] {
        let mut server = fake(PRINT_API);
        server.set("CONSUL_HTTP_SSL", "true");
        server.run(&SINGLE_SERVER, &agent_with(&server, flags));
        let api = plain_address(&until_api(&server, 1));
        assert!(api.ip().is_loopback());
        assert_eq!(bind_addr(api), expected);
        let (status, _) = request(api, "PUT", "/v1/kv/a", "x").unwrap();
        assert_eq!(status, 421);
    }
}

/// These agents get no stand-in at an ordinary start.
#[test]
fn recovery_always_gets_a_stand_in_and_the_real_agent_the_users_address() {
    let wrapper = r#"export CONSUL_HTTP_ADDR=user:8501 CONSUL_HTTP_SSL=true; exec "$@""#;
    for (option, wrapper, expected) in [
        (Some("--exec"), &[][..], "127.0.0.1:1 false"),
        (None, &["sh", "-c", wrapper, "sh"], "user:8501 true"),
    ] {
        let mut server = fake(PRINT_API);
        server.set("CONSUL_HTTP_ADDR", "127.0.0.1:1");
        let id = "6b1e3c2a-0000-4000-8000-00000000000a";
        let peers = json!([{"id": id, "address": format!("{}:8300", server.ip)}]);
        write_file(&server, "node-id", id);
        write_file(&server, "raft/raft.db", "log");
        write_file(&server, "raft/peers.json", peers.to_string());
        let wrapper = wrapper.iter().map(ToString::to_string);
        let command: Vec<String> = wrapper.chain(agent(&server)).collect();
        server.run(&[&SINGLE_SERVER, option.as_slice()].concat(), &command);
        assert_eq!(bind_addr(plain_address(&until_api(&server, 1))), "0.0.0.0");

        // Consul deletes the file once the recovery is complete.
        fs::remove_file(server.data.join("raft/peers.json")).unwrap();
        assert_eq!(until_api(&server, 2), expected);
    }
}

#[test]
fn user_programs_do_not_inherit_the_stand_in_address() {
    const USER_ADDRESS: &str = "http://127.0.0.1:1";
    for (wrapper, flag, keeps_variable) in [
        (None, None, false),
        (Some("docker-entrypoint.sh"), None, false),
        (Some("env"), None, true),
        (None, Some("-enable-script-checks"), true),
        (None, Some("-enable-local-script-checks"), true),
        (None, Some("-hcl=disable_remote_exec = false"), true),
        (
            None,
            Some(r#"-hcl=watches = [{type = "nodes", args = ["true"]}]"#),
            true,
        ),
        (None, Some("-config-file=/missing.hcl"), true),
    ] {
        let mut server = fake(r#"echo "API $CONSUL_HTTP_ADDR""#);
        server.set("CONSUL_HTTP_ADDR", USER_ADDRESS);
        let mut command = agent(&server);
        command.splice(..0, wrapper.map(str::to_owned));
        command.extend(flag.map(str::to_owned));
        assert_eq!(server.run_to_exit(&SINGLE_SERVER, &command), 0);
        let output = server.output();
        let api = output.lines().find_map(|line| line.strip_prefix("API "));
        assert_eq!(
            api.unwrap() == USER_ADDRESS,
            keeps_variable,
            "{wrapper:?} {flag:?}"
        );
    }
}
