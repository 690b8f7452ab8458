//! Tests real servers set up as in `deploy/examples`: without RBAC permissions, and with Pod IPs
//! that change.

use super::new_address::STAYS_SUSPECT;
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use support::command::consul_binary;
use support::http::request;
use support::local_cluster::{
    NO_DEAD_SERVER_CLEANUP, put_on_all, until_all_ready, until_ready, until_voters,
};
use support::server::{LocalServer, new_ip};
use support::subcommands::init;

/// The management token for tests that enable ACLs. It is not passed to convene.
pub const TOKEN: &str = "5d1f4c0a-93b7-4e26-8c11-0a6b7f2e9d34";

/// A cluster of local servers that run as if they were Pods without access to the Kubernetes API.
pub struct Pods {
    pub consul: PathBuf,
    pub flags: Vec<String>,
    pub servers: Vec<LocalServer>,
}

impl Pods {
    /// Forms a cluster with these extra agent flags.
    pub fn formed(consul: PathBuf, size: usize, flags: &[&str]) -> Self {
        Self::formed_with(consul, size, flags, |_| {})
    }

    /// Like `formed`, but calls `prepare` on each server before it starts.
    pub fn formed_with(
        consul: PathBuf,
        size: usize,
        flags: &[&str],
        mut prepare: impl FnMut(&mut LocalServer),
    ) -> Self {
        let server = |number| {
            let mut server = LocalServer::new(&format!("consul-server-{number}"));
            // On a busy machine, a leave can outlast the default grace period.
            server
                .in_namespace("demo")
                .set("CONVENE_GRACE_PERIOD", "120s");
            server.token = TOKEN;
            prepare(&mut server);
            server
        };
        let mut pods = Self {
            consul,
            flags: ["-server"]
                .iter()
                .chain(flags)
                .map(|it| it.to_string())
                .collect(),
            servers: (0..size).map(server).collect(),
        };
        (0..size).for_each(|number| pods.start(number));
        until_all_ready(&pods.servers);
        pods
    }

    pub fn command(&self, server: &LocalServer) -> Vec<String> {
        [server.consul(&self.consul, &[]), self.flags.clone()].concat()
    }

    /// Starts a server that discovers the current addresses of all its peers.
    pub fn start(&mut self, number: usize) {
        let ips: Vec<String> = self.servers.iter().map(|it| it.ip.to_string()).collect();
        let expect = format!("--expect={}", ips.len());
        let discover = format!("--discover=static:{}", ips.join(","));
        let command = self.command(&self.servers[number]);
        self.servers[number].run(&[&expect, &discover], &command);
    }

    /// Kills servers, and gives them these addresses.
    fn kill_and_move(&mut self, moves: &[(usize, IpAddr)]) {
        for (number, ip) in moves {
            self.servers[*number].kill();
            self.servers[*number].ip = *ip;
        }
    }

    /// Waits until every server is a voter, accepts a write, and has these keys in its local state.
    pub fn until_healthy(&self, keys: &[&str]) {
        for server in &self.servers {
            until_ready(server);
            until_voters(server, self.servers.len());
            server.put("accepted", "value");
            keys.iter().for_each(|key| server.until_key(key));
        }
    }
}

pub fn node_id(server: &LocalServer) -> String {
    fs::read_to_string(server.data.join("node-id")).unwrap()
}

/// Transfers leadership to `server`, and waits until it is the leader.
pub fn make_leader(server: &LocalServer) {
    let id = node_id(server);
    let path = format!("/v1/operator/raft/transfer-leader?id={id}&token={TOKEN}");
    server.until("leadership", || {
        if server.leader()? == server.ip {
            return Some(());
        }
        request(SocketAddr::new(server.ip, 8500), "POST", &path, "");
        None
    });
}

/// The [`status`] of a member that gossip has declared dead.
pub const FAILED: u8 = 4;

/// Returns the Serf status of a member, as reported by `server`.
pub fn status(server: &LocalServer, name: &str) -> Value {
    let members = server.until("its members", || {
        server.get("/v1/agent/members").as_array().cloned()
    });
    let member = members.iter().find(|member| member["Name"] == name);
    member.unwrap()["Status"].clone()
}

/// Returns the leader's Raft configuration, including non-voters.
fn raft_peers(server: &LocalServer) -> Vec<Value> {
    server.until("the Raft peers", || {
        let mut response = server.get("/v1/operator/raft/configuration");
        response["Servers"].take().as_array().cloned()
    })
}

/// Returns the start rule that a server logged for each of its starts.
pub(super) fn rules(server: &LocalServer) -> Vec<Value> {
    let rules = server.log().into_iter().map(|line| line["rule"].clone());
    rules.filter(|rule| !rule.is_null()).collect()
}

/// A follower lags, the leader loses its disk, and the third server is down for over a minute.
#[test]
#[ignore = "needs consul"]
fn empty_server_does_not_vote_after_a_timeout() {
    let consul = consul_binary();
    let mut pods = Pods::formed(consul, 3, &[NO_DEAD_SERVER_CLEANUP]);
    let [leader, suspended, lagging] = &pods.servers[..] else {
        unreachable!()
    };
    let lost_id = node_id(leader);
    make_leader(leader);
    lagging.signal_all(Signal::SIGSTOP);
    // Small values would fit into the lagging server's socket buffer and reach it later.
    for number in 0..12 {
        leader.put(&format!("kept-{number}"), &"x".repeat(450_000));
    }
    suspended.signal_all(Signal::SIGSTOP);
    pods.kill_and_move(&[(0, new_ip())]);
    pods.servers[0].wipe();
    pods.servers[2].signal_all(Signal::SIGCONT);
    pods.start(0);

    let empty = &pods.servers[0];
    empty.until("a long wait", || {
        assert_eq!(rules(empty), ["Bootstrap"]);
        let mut log = empty.log().into_iter();
        log.find(|line| line["reason"] == "NoLeader" && line["waited_s"].as_u64() > Some(60))
    });
    pods.servers[1].signal_all(Signal::SIGCONT);
    pods.until_healthy(&["kept-0", "kept-11"]);
    assert_ne!(node_id(empty), lost_id);
    assert_eq!(empty.count("DataLost"), 0);
}

#[test]
#[ignore = "needs consul"]
fn empty_half_at_new_addresses_votes_for_the_other_half() {
    let consul = consul_binary();
    let mut pods = Pods::formed(consul, 4, &[NO_DEAD_SERVER_CLEANUP]);
    put_on_all(&pods.servers, "kept", "value");
    // With an idle leader among the survivors, both logs end at the same entry.
    make_leader(&pods.servers[0]);
    pods.kill_and_move(&[2, 3].map(|number| (number, new_ip())));
    pods.servers[2..].iter().for_each(LocalServer::wipe);
    pods.servers[0].until_no_leader();
    pods.start(2);
    pods.servers[2].until_logged("NoLeader");
    assert_eq!(rules(&pods.servers[2]), ["Bootstrap"]);
    pods.start(3);
    pods.until_healthy(&["kept"]);
    assert!(
        pods.servers
            .iter()
            .any(|it| rules(it).contains(&json!("Vote")))
    );
    assert!(pods.servers.iter().all(|it| it.count("DataLost") == 0));
}

/// Simulates `kubectl delete -f`, deleting the PVC of server 0, and `kubectl apply -f`.
#[test]
#[ignore = "needs consul"]
fn all_servers_stay_voters_when_all_stop() {
    let consul = consul_binary();
    // Autopilot removes the lost server only once the new one is a voter.
    let mut pods = Pods::formed(consul, 3, &["-hcl=autopilot { min_quorum = 3 }"]);
    pods.servers[0].put("kept", "value");
    make_leader(&pods.servers[0]);
    // Stop server 0 first. Its peers wait only briefly for it to stop, and on a busy machine its
    // shutdown could take longer than that.
    assert_eq!(pods.servers[0].stop(), 0);
    for server in &pods.servers[1..] {
        server.signal(Signal::SIGTERM);
    }
    for server in &mut pods.servers[1..] {
        assert_eq!((server.wait_for_exit(), server.count("Stopping")), (0, 1));
    }
    assert_eq!(pods.servers[0].count("Restarting"), 1);

    pods.kill_and_move(&[0, 1, 2].map(|number| (number, new_ip())));
    pods.servers[0].wipe();
    (0..3).for_each(|number| pods.start(number));
    pods.until_healthy(&["kept"]);
}

/// The first ordinal restarts instead of leaving, even though its data is deleted with its Pod, as
/// with an `emptyDir`.
#[test]
#[ignore = "needs consul"]
fn rollout_keeps_the_data_of_servers_without_pvcs() {
    let consul = consul_binary();
    let mut pods = Pods::formed(consul, 3, &[NO_DEAD_SERVER_CLEANUP]);
    let predecessor = node_id(&pods.servers[0]);
    pods.servers[0].put("kept", "value");
    for (number, reason) in [(2, "Left"), (1, "Left"), (0, "Restarting")] {
        let server = &mut pods.servers[number];
        assert_eq!((server.stop(), server.count(reason)), (0, 1));
        server.wipe();
        server.ip = new_ip();
        pods.start(number);
        pods.until_healthy(&["kept"]);
    }
    // Autopilot's cleanup is off, so only convene can have removed the predecessor.
    let peers = raft_peers(&pods.servers[0]);
    assert_eq!(peers.len(), 3);
    assert!(peers.iter().all(|peer| peer["ID"] != predecessor));
}

#[test]
#[ignore = "needs consul"]
fn server_at_a_killed_servers_address_can_become_the_leader() {
    let consul = consul_binary();
    let mut pods = Pods::formed(consul, 3, &[NO_DEAD_SERVER_CLEANUP, STAYS_SUSPECT]);
    pods.servers[0].put("kept", "value");
    pods.kill_and_move(&[(1, pods.servers[2].ip), (2, new_ip())]);
    pods.start(1);
    pods.servers[1].until("the server to start", || {
        (rules(&pods.servers[1]).len() == 2).then_some(())
    });
    pods.start(2);
    pods.until_healthy(&["kept"]);
    make_leader(&pods.servers[1]);
    pods.until_healthy(&[]);
    assert_eq!(pods.servers[0].count("AgentRestarted"), 0);
}

#[test]
#[ignore = "needs consul"]
fn returning_server_does_not_remove_the_voter_at_its_old_address() {
    let consul = consul_binary();
    let mut pods = Pods::formed(consul, 5, &[NO_DEAD_SERVER_CLEANUP]);
    pods.servers[0].put("kept", "value");
    make_leader(&pods.servers[0]);
    let (old, other_id) = (pods.servers[3].ip, node_id(&pods.servers[4]));
    pods.kill_and_move(&[(3, new_ip()), (4, old)]);
    pods.servers[0].until("a failure", || {
        (status(&pods.servers[0], &pods.servers[3].name) == FAILED).then_some(())
    });
    pods.start(4);
    let is_voter_at_old_address = |leader: &LocalServer| {
        let configuration = raft_peers(leader);
        let address = format!("{old}:8300");
        let mut peers = configuration.iter();
        peers.any(|it| it["ID"] == other_id && it["Address"] == address && it["Voter"] == true)
    };
    pods.servers[4].until("promotion to voter", || {
        is_voter_at_old_address(&pods.servers[0]).then_some(())
    });

    pods.servers[4].kill();
    pods.start(3);
    until_ready(&pods.servers[3]);
    assert!(is_voter_at_old_address(&pods.servers[0]));
    pods.start(4);
    pods.until_healthy(&["kept"]);
}

/// The address may since have been reassigned to a server of another cluster.
#[test]
#[ignore = "needs consul"]
fn address_listed_only_by_raft_is_not_joined() {
    let consul = consul_binary();
    let pods = Pods::formed(consul, 3, &[]);
    let mut new = LocalServer::new("consul-server-3");
    new.in_namespace("demo");
    let (known, command) = (pods.servers[0].ip, pods.command(&new));
    let discover = format!("--discover=static:{known}");
    assert_eq!(init(&mut new, &[&discover], &command), 0);
    assert_eq!(rules(&new), ["Join"]);
    let joins = new.rendered_config()["retry_join"].to_string();
    let is_joined = |server: &LocalServer| joins.contains(&format!("{}:8301", server.ip));
    let joined: Vec<bool> = pods.servers.iter().map(is_joined).collect();
    assert_eq!(joined, [true, false, false], "{joins}");
}
