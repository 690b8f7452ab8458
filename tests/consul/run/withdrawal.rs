//! Tests that a restarting server withdraws from plain clients, and keeps its sessions.

mod pruned;

use super::new_address::{NEW_KEY, OLD_KEY};
use super::pods::{FAILED, TOKEN, status};
use crate::consul::contract::gossip_entry;
use convene_consul::gossip::{Encryption, MemberState};
use convene_consul::serf_snapshot::SERF_SNAPSHOT_FILE;
use reqwest::Method;
use serde_json::{Value, json};
use std::iter::zip;
use support::command::consul_binary;
use support::local_cluster::{
    NO_DEAD_SERVER_CLEANUP, SLOW_ELECTIONS, create_certificates, sort_leader_first, start_with,
    three_servers, until_all_ready, until_voters,
};
use support::server::{LocalServer, new_ip};

const ALIVE: u8 = 1;
const LAST: &str = "consul-server-2";
/// The longest suspicion that allows a withdrawal, so that a slow machine cannot cost a session.
/// The clients' timeout still applies to a server that has not withdrawn.
const PATIENT: &str = "-hcl=gossip_lan { suspicion_mult = 300 }";

/// As in a large pool, the leader does not probe the server that it suspects.
const QUIET_GOSSIP: &str = r#"-hcl=gossip_lan { probe_interval = "1h" }"#;

struct Cluster {
    servers: [LocalServer; 3],
    clients: [LocalServer; 2],
    options: [String; 2],
    flags: Vec<String>,
    /// Further agent flags for the server [`LAST`].
    last_flags: &'static [&'static str],
}

impl Cluster {
    /// Starts three servers and two plain clients, all with these agent flags.
    fn form(flags: &[&str]) -> Self {
        Self::form_with(flags, &[])
    }

    fn form_with(flags: &[&str], last_flags: &'static [&'static str]) -> Self {
        let (servers, options) = three_servers();
        let mut cluster = Self {
            servers,
            clients: ["client-0", "client-1"].map(LocalServer::new),
            options,
            flags: flags.iter().map(ToString::to_string).collect(),
            last_flags,
        };
        for number in 0..3 {
            cluster.servers[number]
                .set("CONVENE_WITHDRAW", "true")
                .set("CONSUL_HTTP_TOKEN", TOKEN)
                .token = TOKEN;
            cluster.start(number);
        }
        until_all_ready(&cluster.servers);
        let join = format!("-retry-join={}", cluster.servers[0].ip);
        for client in &mut cluster.clients {
            let node = format!("-node={}", client.name);
            client.token = TOKEN;
            client.run_plain(&consul_binary(), &[&[&*node, &join], flags].concat());
        }
        cluster.until_all_alive();
        cluster
    }

    fn start(&mut self, number: usize) {
        let flags = self.flags.iter().map(String::as_str);
        let mut flags: Vec<_> = flags
            .chain([SLOW_ELECTIONS, NO_DEAD_SERVER_CLEANUP, PATIENT])
            .collect();
        if self.servers[number].name == LAST {
            flags.extend(self.last_flags);
        }
        start_with(
            &mut self.servers[number],
            &consul_binary(),
            &self.options,
            &flags,
        );
    }

    /// Returns the current number of the server `name`.
    fn number(&self, name: &str) -> usize {
        self.servers.iter().position(|it| it.name == name).unwrap()
    }

    /// Waits until every agent lists all five as alive, and sorts the leader first.
    fn until_all_alive(&mut self) {
        for agent in self.servers.iter().chain(&self.clients) {
            agent.until("five live members", || {
                let members = agent.get("/v1/agent/members");
                let alive = members
                    .as_array()?
                    .iter()
                    .filter(|it| it["Status"] == ALIVE);
                (alive.count() == 5).then_some(())
            });
        }
        self.servers.iter().for_each(|it| until_voters(it, 3));
        sort_leader_first(&mut self.servers);
    }

    fn restart(&mut self, number: usize) {
        self.start(number);
        self.servers[number].until_logged("Ready");
        self.until_all_alive();
    }

    /// Stops a server that has a session and a connection from each client. Returns the path of the
    /// session, and why the server did not withdraw.
    fn stop(&mut self, number: usize) -> (String, Option<Value>) {
        loop {
            let server = &mut self.servers[number];
            let path = create_session(server);
            for client in &self.clients {
                on_each_server(client, || client.agent().has("key"));
            }
            assert_eq!(server.stop(), 0);
            let mut log = server.log_since_start().into_iter();
            let why = log
                .find(|line| line["reason"] == "NotWithdrawn")
                .map(|line| line["why"].clone());
            // On a busy machine, the withdrawal's short timeouts can expire.
            if why
                .as_ref()
                .is_none_or(|why| why.as_str().unwrap().starts_with("Obstacle"))
            {
                return (path, why);
            }
            self.restart(number);
        }
    }

    /// Stops a server, which must fail in gossip and lose its session, as with plain Consul.
    fn assert_fails(&mut self, number: usize, expected: Option<&str>) {
        let (session, why) = self.stop(number);
        assert_eq!(why, expected.map(Value::from));
        assert_eq!(
            self.final_state(number, &Encryption::default()),
            MemberState::Dead
        );
        self.clients[0].until("the session's end", || {
            (!self.has_session(&session)).then_some(())
        });
    }

    fn has_session(&self, path: &str) -> bool {
        let client = &self.clients[0];
        client.until("the session's state", || client.agent().get(path)) != json!([])
    }

    /// Waits until the first client has given up on a stopped server, and returns its entry's state.
    fn final_state(&self, number: usize, encryption: &Encryption) -> MemberState {
        let (client, name) = (&self.clients[0], &self.servers[number].name);
        client.until("the failure", || {
            (status(client, name) == FAILED).then_some(())
        });
        gossip_entry(client, name, encryption).state
    }
}

/// Creates a session that depends on the health of `server`, and returns its path.
fn create_session(server: &LocalServer) -> String {
    let session = server.until("a session", || {
        server
            .agent()
            .request_json(Method::PUT, "/v1/session/create", "{}")
    });
    let id = session["ID"].as_str().unwrap();
    format!("/v1/session/info/{id}?consistent")
}

/// Calls `request` three times, and moves the client to its next server after each.
fn on_each_server(client: &LocalServer, request: impl Fn() -> bool) -> [bool; 3] {
    [(); 3].map(|()| {
        let result = request();
        client.agent().status("/v1/catalog/nodes?dc=nowhere");
        result
    })
}

#[test]
#[ignore = "needs consul"]
fn follower_and_leader_withdraw_with_acls_and_tls_during_a_key_rotation() {
    let directory = tempfile::tempdir().unwrap();
    create_certificates(&consul_binary(), directory.path());
    let files = directory.path().display();
    let security = format!(
        r#"-hcl=tls {{ internal_rpc {{ verify_incoming = true, verify_outgoing = true,
             verify_server_hostname = true, ca_file = "{files}/consul-agent-ca.pem",
             cert_file = "{files}/dc1-server-consul-0.pem",
             key_file = "{files}/dc1-server-consul-0-key.pem" }} }}
           acl {{ enabled = true, default_policy = "deny",
             tokens {{ initial_management = "{TOKEN}", agent = "{TOKEN}" }} }}"#
    );
    let mut cluster = Cluster::form(&[&security, "-encrypt", OLD_KEY]);
    let encryption = Encryption {
        keys: vec![vec![1; 16], vec![2; 32]],
        ..Encryption::default()
    };
    // The new key is installed before the follower's restart, and in use before the leader's.
    for (number, rotation_step) in zip([1, 0], [Method::POST, Method::PUT]) {
        let (first, key) = (&cluster.servers[0], json!({"Key": NEW_KEY}).to_string());
        first.until("the keyring", || {
            let response = first
                .agent()
                .send(rotation_step.clone(), "/v1/operator/keyring", &key);
            response.filter(|(status, _)| *status == 200)
        });
        let before = gossip_entry(first, &cluster.servers[number].name, &encryption);
        let (session, why) = cluster.stop(number);
        assert_eq!(why, None);
        assert_eq!(cluster.final_state(number, &encryption), MemberState::Left);
        for client in &cluster.clients {
            assert_eq!(
                on_each_server(client, || client.agent().put("key", "x")),
                [true; 3]
            );
        }
        let (stopped, leader) = (&cluster.servers[number], cluster.clients[0].until_leader());
        let leader = cluster.servers.iter().find(|it| it.ip == leader).unwrap();
        let entry = gossip_entry(leader, &stopped.name, &encryption);
        assert_eq!(entry.state, MemberState::Suspect);
        // One round before the agent's exit, and three after it.
        assert!(entry.incarnation >= before.incarnation + 4 * 5);
        assert!(stopped.json("convene/state.json")["last_restart"]["withdrawal"].is_number());
        cluster.restart(number);
        assert!(cluster.has_session(&session));
    }
}

#[test]
#[ignore = "needs consul"]
fn withdrawn_server_returns_after_the_leader_has_crashed() {
    let mut cluster = Cluster::form(&[]);
    assert_eq!(cluster.stop(1).1, None);
    cluster.servers[0].kill();
    cluster.start(1);
    let returned = &cluster.servers[1];
    for agent in cluster.servers[1..].iter().chain(&cluster.clients) {
        agent.until("the server that returned", || {
            (status(agent, &returned.name) == ALIVE).then_some(())
        });
    }
    cluster.clients[0].put("key", "x");
}

/// The server knows only a follower, and Consul chooses its address. It has either the flag, or the
/// record of its withdrawal.
#[test]
#[ignore = "needs consul"]
fn returning_server_ends_the_suspicion_without_having_the_leader_in_retry_join() {
    let mut cluster = Cluster::form(&[QUIET_GOSSIP]);
    for (is_moved, has_flag) in [(false, true), (true, false)] {
        assert_eq!(cluster.stop(1).1, None);
        let [leader, server, follower] = &mut cluster.servers;
        if is_moved {
            server.ip = new_ip();
        }
        if has_flag {
            let mut state = server.json("convene/state.json");
            state["last_restart"] = json!({});
            std::fs::write(server.data.join("convene/state.json"), state.to_string()).unwrap();
        }
        server.set("CONVENE_WITHDRAW", &has_flag.to_string());
        std::fs::remove_file(server.data.join(SERF_SNAPSHOT_FILE)).unwrap();
        let join = format!("-retry-join={}", follower.ip);
        server.set("POD_IP", "");
        start_with(
            server,
            &consul_binary(),
            &[],
            &[&join, SLOW_ELECTIONS, QUIET_GOSSIP],
        );
        leader.until("the refutation", || {
            let entry = gossip_entry(leader, &server.name, &Encryption::default());
            (entry.state == MemberState::Alive && entry.address()?.ip() == server.ip).then_some(())
        });
        // Gossip's periodic exchange can end the suspicion too, but often too late.
        let join = format!("lan_addresses=[\"{}:8301\"]", leader.ip);
        server.until("the join", || {
            server.output_since_start().contains(&join).then_some(())
        });
        server.until_logged("Ready");
        cluster.until_all_alive();
    }
}

#[test]
#[ignore = "needs consul"]
fn server_fails_as_without_convene_if_it_has_a_service_or_the_flag_is_unset() {
    let mut cluster = Cluster::form(&[]);
    let (server, service) = (&cluster.servers[1], r#"{"Name": "web"}"#);
    server.until("the service", || {
        let response = server
            .agent()
            .send(Method::PUT, "/v1/agent/service/register", service);
        response.filter(|(status, _)| *status == 200)
    });
    cluster.assert_fails(1, Some("Obstacle(HasServices)"));

    // With the flag on, this server would log its obstacle again.
    let name = cluster.servers[1].set("CONVENE_WITHDRAW", "").name.clone();
    cluster.restart(1);
    cluster.assert_fails(cluster.number(&name), None);
}

#[test]
#[ignore = "needs consul"]
fn server_fails_as_without_convene_if_its_suspicion_would_be_too_long() {
    let mut cluster = Cluster::form_with(&[], &["-hcl=gossip_lan { suspicion_mult = 301 }"]);
    cluster.assert_fails(cluster.number(LAST), Some("Obstacle(SuspicionTooLong)"));
}
