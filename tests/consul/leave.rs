//! Tests real servers that advertise their Pod IPs and shut down concurrently, without the restart
//! lock.

use super::run::pods::{FAILED, Pods, TOKEN, make_leader, status};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Output, Stdio};
use support::command::{consul_binary, run};
use support::deadline::BoundedOutput;
use support::fake_agent::until_printed;
use support::http::request;
use support::local_cluster::{
    SLOW_ELECTIONS, start, start_with, three_servers, until_all_ready, until_ready, until_voters,
};
use support::server::{LocalServer, descendants, has_exited};
use support::stateful_set::stop_all;
use support::subcommands::{init, start_agent};

const ACLS: &str = r#"-hcl=acl { enabled = true, default_policy = "deny" }"#;

/// Enables the WAN pool, as Consul does by default. The agent leaves it first, which takes 5 s.
const WAN: &str = "-hcl=ports { serf_wan = 8302 }";

fn raft_peers(server: &LocalServer) -> Value {
    server.get("/v1/status/peers")
}

#[test]
#[ignore = "needs consul"]
fn scale_down_after_a_rollout_keeps_a_leader() {
    let consul = consul_binary();
    let mut pods = Pods::formed(consul, 3, &[]);
    // After a rollout, server 0 can be last in the Raft configuration, so Consul picks another
    // server as the next leader.
    make_leader(&pods.servers[1]);
    run(&mut pods.servers[0].convene(["leave", "--leave=always"])).unwrap();
    pods.servers[0].wait_for_exit();
    pods.start(0);
    pods.until_healthy(&[]);
    let [first, others @ ..] = &mut pods.servers[..] else {
        unreachable!()
    };
    make_leader(&others[1]);
    stop_all(others);
    assert!(others.iter().all(|server| server.count("Left") == 1));
    assert_eq!(raft_peers(first)[0], format!("{}:8300", first.ip));
    until_voters(first, 1);
    first.put("key", "value");
}

/// With `--leave=always`, the first ordinal is not exempt from leaving.
#[test]
#[ignore = "needs consul"]
fn first_server_keeps_the_cluster_when_all_must_leave() {
    let consul = consul_binary();
    let (mut servers, options) = three_servers();
    for server in &mut servers {
        server
            .in_namespace("demo")
            .set("CONVENE_GRACE_PERIOD", "120s")
            .set("CONVENE_LEAVE", "always");
        start_with(server, &consul, &options, &[SLOW_ELECTIONS]);
    }
    until_all_ready(&servers);
    servers[0].put("key", "value");
    let [followers @ .., leader] = &mut servers;
    make_leader(leader);
    // A follower leaves 2 s after its signal. On a busy machine, the transfer can take longer.
    leader.signal(Signal::SIGTERM);
    let first = &followers[0];
    first.until("leadership", || first.leader().filter(|ip| *ip == first.ip));
    stop_all(followers);
    assert_eq!(leader.wait_for_exit(), 0);
    assert_eq!(
        servers.each_ref().map(|server| server.count("Left")),
        [0, 1, 1]
    );
    let [first, ..] = &mut servers;
    start(first, &consul, &options);
    until_voters(first, 1);
    first.until_key("key");
}

/// With two servers, leaving the WAN pool takes longer than convene waits for the Raft removal.
#[test]
#[ignore = "needs consul"]
fn leave_completes_only_after_gossip_has_propagated_it() {
    let consul = consul_binary();
    const LEFT: u8 = 3;
    let slow_wan = r#"-hcl=gossip_wan { gossip_interval = "2s" }"#;
    let mut pods = Pods::formed(consul, 2, &[WAN, slow_wan]);
    let [first, second] = &mut pods.servers[..] else {
        unreachable!()
    };
    assert_eq!((second.stop(), second.count("Left")), (0, 1));
    assert_eq!(status(first, &second.name), LEFT);
}

/// Consul gets SIGPIPE when an HTTP client aborts a request.
#[test]
#[ignore = "needs consul"]
fn run_completes_an_interrupted_leave() {
    let consul = consul_binary();
    let token = format!(r#"-hcl=acl {{ tokens {{ initial_management = "{TOKEN}" }} }}"#);
    let mut pods = Pods::formed(consul, 3, &[ACLS, &token, WAN]);
    let [remaining_server, others @ ..] = &mut pods.servers[..] else {
        unreachable!()
    };
    remaining_server.put("kept", "value");
    make_leader(remaining_server);
    for server in others.iter() {
        server.signal(Signal::SIGTERM);
    }
    let interrupted = &others[1];
    until_printed(interrupted, "starting leave");
    kill(descendants(interrupted.pid())[1], Signal::SIGPIPE).unwrap();
    for server in others.iter_mut() {
        assert_eq!((server.wait_for_exit(), server.count("Left")), (0, 1));
    }
    assert!(others[1].count("AgentRestarted") > 0);
    assert_eq!(
        raft_peers(remaining_server),
        json!([format!("{}:8300", remaining_server.ip)])
    );
    remaining_server.until_key("kept");
    remaining_server.put("kept", "another");
}

/// Makes the last of three servers leave, and suspends its convene until the agent has exited and
/// the leader has removed it. Calls `disturb` with the agent's PID before the removal. Returns how
/// often convene reports `Left`, `NotLeft` and `AgentRestarted`.
fn leave_unobserved(disturb: impl FnOnce(Pid)) -> [usize; 3] {
    let mut pods = Pods::formed(consul_binary(), 3, &[WAN, SLOW_ELECTIONS]);
    let [leader, _, leaving] = &mut pods.servers[..] else {
        unreachable!()
    };
    make_leader(leader);
    let agent = descendants(leaving.pid())[1];
    leaving.signal(Signal::SIGTERM);
    until_printed(leaving, "starting leave");
    leaving.signal(Signal::SIGSTOP);
    disturb(agent);
    // A suspended convene cannot make up for a lost gossip message, so do that here.
    let force_leave = format!("/v1/agent/force-leave/{}", leaving.name);
    leader.until("the removal", || {
        if status(leader, &leaving.name) == FAILED {
            request(SocketAddr::new(leader.ip, 8500), "PUT", &force_leave, "");
        }
        (raft_peers(leader).as_array()?.len() == 2).then_some(())
    });
    leader.until("the agent to exit", || has_exited(agent).then_some(()));
    leaving.signal(Signal::SIGCONT);
    leaving.wait_for_exit();
    ["Left", "NotLeft", "AgentRestarted"].map(|reason| leaving.count(reason))
}

#[test]
#[ignore = "needs consul"]
fn leave_is_confirmed_after_the_agent_has_exited() {
    assert_eq!(leave_unobserved(|_| {}), [1, 0, 0]);
}

/// This server's log still lists it as a voter, so its data must stay marked as possibly stale.
#[test]
#[ignore = "needs consul"]
fn leave_is_not_confirmed_if_the_servers_log_lacks_the_removal() {
    let kill_agent = |agent| kill(agent, Signal::SIGKILL).unwrap();
    assert_eq!(leave_unobserved(kill_agent), [0, 1, 0]);
}

/// Starts three agents with ACLs enabled, each after a `convene init` that has no token.
fn three_without_token(consul: &Path, extra_flags: &[&str]) -> [LocalServer; 3] {
    let (mut servers, options) = three_servers();
    let options = options.each_ref().map(String::as_str);
    let prepare = |server: &mut LocalServer| {
        server
            .in_namespace("demo")
            .set("CONVENE_GRACE_PERIOD", "120s");
        let command = server.consul(consul, &[&["-server", ACLS], extra_flags].concat());
        assert_eq!(init(server, &options, &command), 0);
        assert_eq!(server.count("TokenMissing"), 1);
        start_agent(server, &command);
    };
    std::thread::scope(|scope| {
        for server in &mut servers {
            scope.spawn(|| prepare(server));
        }
    });
    servers.iter().for_each(until_ready);
    servers
}

/// Runs the preStop hooks of these servers concurrently.
fn run_hooks(servers: &[LocalServer]) -> Vec<Output> {
    let hooks: Vec<_> = servers
        .iter()
        .map(|server| {
            server
                .convene(["leave"])
                .stdout(Stdio::piped())
                .stderr(Stdio::piped())
                .spawn()
                .unwrap()
        })
        .collect();
    hooks
        .into_iter()
        .map(|hook| hook.bounded_output().unwrap())
        .collect()
}

#[test]
#[ignore = "needs consul"]
fn hooks_without_a_token_leave_by_signal_with_the_leader_last() {
    let consul = consul_binary();
    let servers = three_without_token(&consul, &[]);
    let [remaining_server, others @ ..] = &servers;
    for hook in run_hooks(others) {
        assert_eq!(hook.status.code(), Some(0), "{hook:?}");
    }
    // At this point the kubelet would terminate the agents.
    assert_eq!(
        raft_peers(remaining_server),
        json!([format!("{}:8300", remaining_server.ip)])
    );
    remaining_server.until("leadership", || {
        remaining_server
            .leader()
            .filter(|leader| *leader == remaining_server.ip)
    });
}

#[test]
#[ignore = "needs consul"]
fn agent_that_skips_leave_on_interrupt_is_not_signalled() {
    let consul = consul_binary();
    let mut servers = three_without_token(
        &consul,
        &["-hcl=skip_leave_on_interrupt = true", SLOW_ELECTIONS],
    );
    let leader = servers[0].until_leader();
    // The first ordinal would not leave anyway.
    servers[1..].sort_by_key(|server| server.ip == leader);
    let follower = &servers[1];
    let warning = follower.logged("SettingOverridden").unwrap();
    assert_eq!(warning["setting"], "skip_leave_on_interrupt");
    assert_eq!(run_hooks(&servers[1..2])[0].status.code(), Some(75));
    until_ready(follower);
}
