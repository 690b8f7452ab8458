//! Tests that real clients leave and rejoin the cluster.

use nix::sys::signal::Signal;
use std::time::Duration;
use support::command::consul_binary;
use support::fake_agent::{SINGLE_SERVER, until_printed};
use support::local_cluster::{start, start_with};
use support::server::LocalServer;

/// Serf's status of a member that is alive.
const ALIVE: u64 = 1;

/// Serf's status of a member that has announced its leave but has not finished it.
const LEAVING: u64 = 2;

/// Serf's status of a member that has left.
const LEFT: u64 = 3;

/// Returns the Serf status of the member `client`, as reported by `server`.
fn status(server: &LocalServer) -> Option<u64> {
    let members = server.get("/v1/agent/members");
    let mut members = members.as_array()?.iter();
    members.find(|member| member["Name"] == "client")?["Status"].as_u64()
}

/// An agent gets SIGPIPE when it writes to a TLS connection whose server has restarted.
#[test]
#[ignore = "needs consul"]
fn client_leaves_despite_a_second_signal() {
    let consul = consul_binary();
    let (mut server, mut client) = (
        LocalServer::new("consul-server-0"),
        LocalServer::new("client"),
    );
    start(&mut server, &consul, &SINGLE_SERVER.map(str::to_owned));
    client.in_namespace("demo");
    let command = client.consul(&consul, &[&format!("-retry-join={}", server.ip)]);
    client.run(&[], &command);
    server.until("the client", || status(&server));
    // The client can announce its leave only to a server that is in its member list.
    client.until("the server", || {
        let members = client.get("/v1/agent/members");
        (members.as_array()?.len() == 2).then_some(())
    });
    client.signal(Signal::SIGTERM);
    until_printed(&client, "starting leave");
    client.signal_all(Signal::SIGPIPE);
    assert_eq!(client.wait_for_exit(), 0);
    // The leave may reach the server after the client has exited.
    let last = server.until("the client's final status", || {
        status(&server).filter(|status| ![ALIVE, LEAVING].contains(status))
    });
    assert_eq!(last, LEFT);
}

/// The servers treat the new client as a name conflict, so the new agent shuts down its gossip
/// layer. It can still reach the leader over RPC.
#[test]
#[ignore = "needs consul"]
fn client_rejoins_after_its_predecessor_failed_to_leave() {
    let consul = consul_binary();
    let mut server = LocalServer::new("consul-server-0");
    let (mut old, mut new) = (LocalServer::new("client"), LocalServer::new("client"));
    start(&mut server, &consul, &SINGLE_SERVER.map(str::to_owned));
    server.until_logged("Ready");
    for client in [&mut old, &mut new] {
        client.in_namespace("demo");
        let command = client.consul(&consul, &[&format!("-retry-join={}", server.ip)]);
        client.run(&[], &command);
        client.until_leader();
    }
    until_printed(&new, "minority in name conflict");
    old.kill();
    // convene queries the servers once a minute.
    std::thread::sleep(Duration::from_secs(60));
    new.until_logged("AgentRestarted");
    server.until("the new client", || {
        (status(&server) == Some(ALIVE)).then_some(())
    });
}

/// A failed query would move the client to another server.
#[test]
#[ignore = "needs consul"]
fn open_query_needs_no_valid_token() {
    const ACLS: &str = r#"-hcl=acl { enabled = true, default_policy = "deny",
        tokens { initial_management = "root", agent = "root", default = "invalid" } }"#;
    let consul = consul_binary();
    let mut server = LocalServer::new("consul-server-0");
    server.token = "root";
    start_with(
        &mut server,
        &consul,
        &SINGLE_SERVER.map(str::to_owned),
        &[ACLS],
    );
    server.put("key", "x");
    let mut client = LocalServer::new("client");
    client.set("CONSUL_HTTP_TOKEN", "invalid");
    let command = client.consul(
        &consul,
        &[
            &format!("-retry-join={}", server.ip),
            ACLS,
            "-log-level=debug",
        ],
    );
    client.run(&[], &command);
    client.until("a query that has succeeded", || {
        let output = client.output();
        let count = |text: &str| {
            let lines = output.lines().filter(|line| line.contains("/v1/query"));
            lines.filter(|line| line.contains(text)).count()
        };
        (count("Request finished") > count("Request error")).then_some(())
    });
}
