//! Tests that real clients leave the cluster, and return to it.

use crate::common::cluster::start;
use crate::common::fake_agent::{ALONE, until_printed};
use nix::sys::signal::Signal;
use std::time::Duration;
use support::command::consul_binary;
use support::server::Server;

/// Serf's status of a member that is alive.
const ALIVE: u64 = 1;

/// Serf's status of a member that has announced its leave, but is still there.
const LEAVING: u64 = 2;

/// Serf's status of a member that has left.
const LEFT: u64 = 3;

/// Returns Serf's status of the member `client`, as a server sees it.
fn status(server: &Server) -> Option<u64> {
    let members = server.get("/v1/agent/members");
    let mut members = members.as_array()?.iter();
    members.find(|member| member["Name"] == "client")?["Status"].as_u64()
}

/// An agent gets SIGPIPE if its TLS connection leads to a server that has restarted.
#[test]
#[ignore = "needs consul"]
fn a_client_leaves_although_another_signal_arrives() {
    let consul = consul_binary();
    let (mut server, mut client) = (Server::new("consul-server-0"), Server::new("client"));
    start(&mut server, &consul, &ALONE.map(str::to_owned));
    client.in_namespace("demo");
    let command = client.consul(&consul, &[&format!("-retry-join={}", server.ip)]);
    client.run(&[], &command);
    server.until("the client", || status(&server));
    // A client that does not know the server yet cannot tell it that it leaves.
    client.until("the server", || {
        let members = client.get("/v1/agent/members");
        (members.as_array()?.len() == 2).then_some(())
    });
    client.signal(Signal::SIGTERM);
    until_printed(&client, "starting leave");
    client.signal_all(Signal::SIGPIPE);
    assert_eq!(client.end(), 0);
    // The server may learn of the leave after the client has ended.
    let last = server.until("the client's end", || {
        status(&server).filter(|status| ![ALIVE, LEAVING].contains(status))
    });
    assert_eq!(last, LEFT);
}

/// The servers take the new client for a second agent with the same name, so the new agent ends its
/// gossip. But it still reaches the leader.
#[test]
#[ignore = "needs consul"]
fn a_client_returns_after_one_that_could_not_leave() {
    let consul = consul_binary();
    let mut server = Server::new("consul-server-0");
    let (mut old, mut new) = (Server::new("client"), Server::new("client"));
    start(&mut server, &consul, &ALONE.map(str::to_owned));
    server.until_logged("Ready");
    for client in [&mut old, &mut new] {
        client.in_namespace("demo");
        let command = client.consul(&consul, &[&format!("-retry-join={}", server.ip)]);
        client.run(&[], &command);
        client.until("a leader", || client.leader());
    }
    until_printed(&new, "minority in name conflict");
    old.kill();
    // convene asks the servers once a minute.
    std::thread::sleep(Duration::from_secs(60));
    new.until_logged("AgentRestarted");
    server.until("the new client", || {
        (status(&server) == Some(ALIVE)).then_some(())
    });
}
