//! Tests the blocking query that `convene run` keeps open on a client.

use nix::sys::signal::Signal;
use serde_json::Value;
use std::net::SocketAddr;
use std::sync::mpsc::{self, Receiver};
use support::fake_agent::{SINGLE_SERVER, agent_with, trapping, until_printed, until_up};
use support::http::{MockRequest, serve};
use support::mock_agent::healthy;
use support::server::LocalServer;

/// Starts an agent that ignores SIGTERM. Returns its blocking queries, which all fail.
fn start(role: &str, options: &[&str]) -> (LocalServer, Receiver<MockRequest>) {
    let mut agent = trapping("trap 'echo signal' TERM");
    let (sender, queries) = mpsc::channel();
    let responses = healthy(&agent);
    serve(SocketAddr::new(agent.ip, 8500), move |request| {
        if request.path != "/v1/query" {
            return Some((200, responses[&request.path].clone()));
        }
        sender.send(request.clone()).ok()?;
        Some((500, Value::Null))
    });
    agent.set("CONSUL_HTTP_TOKEN", "own-token");
    let command = agent_with(&agent, &[role, &format!("-client={}", agent.ip)]);
    agent.run(options, &command);
    until_up(&agent);
    (agent, queries)
}

#[test]
fn only_a_client_sends_the_query_and_only_until_its_shutdown() {
    let (_server, servers_queries) = start("-server", &SINGLE_SERVER);
    // This grace period has room for two more queries.
    let (mut client, queries) = start("-server=false", &["--grace-period=12s"]);
    for _ in 0..2 {
        let query = client.until("a query", || queries.try_recv().ok());
        assert_eq!(query.query, "stale&wait=5s&index=4611686018427387904");
        assert_eq!(query.token.as_deref(), Some("anonymous"));
    }
    client.signal(Signal::SIGTERM);
    until_printed(&client, "signal\n");
    queries.try_iter().for_each(drop);
    client.wait_for_exit();
    assert_eq!(queries.try_iter().count(), 0);
    assert_eq!(servers_queries.try_iter().count(), 0);
}
