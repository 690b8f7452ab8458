//! Tests, with real agents, how a server that returns at a new address gets its old address out of
//! its peers' gossip.

use super::pods::{FAILED, status};
use super::stale_data;
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use std::fs;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;
use support::command::consul_binary;
use support::http::request;
use support::local_cluster::{NO_DEAD_SERVER_CLEANUP, start_with, three_servers, until_all_ready};
use support::server::{LocalServer, new_ip};
use support::stateful_set::{delete, form, installed};
use support::subcommands::init;

pub const OLD_KEY: &str = "AQEBAQEBAQEBAQEBAQEBAQ==";

pub const NEW_KEY: &str = "AgICAgICAgICAgICAgICAgICAgICAgICAgICAgICAgI=";

const KEYRING: &str = "serf/local.keyring";

/// An unresponsive member quickly becomes suspect, and is never declared failed.
pub const STAYS_SUSPECT: &str = r#"-hcl=gossip_lan {
    probe_interval = "300ms", probe_timeout = "150ms", suspicion_mult = 1000
}"#;

/// Long probe timeouts, so that a busy machine does not make members suspect.
pub const STAYS_ALIVE: &str = r#"-hcl=gossip_lan { probe_interval = "4s", probe_timeout = "3s" }"#;

/// The [`status`] of a live member. Consul's API also reports a suspect member as alive.
const ALIVE: u8 = 1;

/// The flags and binary with which the servers of one cluster start.
struct ClusterLauncher {
    consul: PathBuf,
    options: [String; 2],
    flags: Vec<String>,
}

impl ClusterLauncher {
    /// Also returns three servers that are not started yet.
    fn new(consul: PathBuf, flags: &[&str]) -> (Self, [LocalServer; 3]) {
        let (servers, options) = three_servers();
        let flags = ["-server", NO_DEAD_SERVER_CLEANUP].iter().chain(flags);
        let launcher = Self {
            consul,
            options,
            flags: flags.map(ToString::to_string).collect(),
        };
        (launcher, servers)
    }

    fn command(&self, server: &LocalServer) -> Vec<String> {
        [server.consul(&self.consul, &[]), self.flags.clone()].concat()
    }

    fn options(&self) -> Vec<&str> {
        self.options.iter().map(String::as_str).collect()
    }

    fn run(&self, server: &mut LocalServer) {
        server.run(&self.options(), &self.command(server));
    }

    /// Starts a server whose gossip address passes UDP packets but refuses TCP connections.
    fn run_without_gossip_tcp(&self, server: &mut LocalServer) {
        let hidden = new_ip();
        forward_packets(server.ip, hidden);
        let mut command = self.command(server);
        command.push(format!("-serf-lan-bind={hidden}"));
        server.run(&self.options(), &command);
    }

    fn form(&self, servers: &mut [LocalServer; 3]) {
        servers.iter_mut().for_each(|server| self.run(server));
        until_all_ready(servers);
    }

    /// Runs `convene init`, and returns the reasons it logged about the old address.
    fn init(&self, server: &mut LocalServer) -> Vec<Value> {
        assert_eq!(init(server, &self.options(), &self.command(server)), 0);
        old_address_reasons(server)
    }
}

fn old_address_reasons(server: &LocalServer) -> Vec<Value> {
    let reasons = server.log().into_iter().map(|line| line["reason"].clone());
    reasons
        .filter(|reason| reason == "OldAddressLeft" || reason == "OldAddressKept")
        .collect()
}

/// Returns a server at another address, with the name of `original` and a copy of its volume.
fn copy_of(original: &LocalServer) -> LocalServer {
    let copy = LocalServer::new(&original.name);
    fs::create_dir(copy.data.join("convene")).unwrap();
    for name in ["node-id", "raft", "convene/state.json"] {
        stale_data::copy(&original.data.join(name), &copy.data.join(name));
    }
    copy
}

/// Sends a request to a server's HTTP API, retrying until it succeeds. Returns the response body.
/// The request must be idempotent.
fn call(server: &LocalServer, method: &str, path: &str, body: &Value) -> String {
    let api = SocketAddr::new(server.ip, 8500);
    server.until(path, || {
        let (status, response) = request(api, method, path, &body.to_string())?;
        (status == 200).then_some(response)
    })
}

/// Requests the removal of a Raft peer until it is gone. The response is ignored, because Consul
/// returns an error if the peer has already been removed.
fn remove_raft_peer(server: &LocalServer, id: &str) {
    let api = SocketAddr::new(server.ip, 8500);
    server.until("the removal of the Raft peer", || {
        request(
            api,
            "DELETE",
            &format!("/v1/operator/raft/peer?id={id}"),
            "",
        );
        let raft = call(
            server,
            "GET",
            "/v1/operator/raft/configuration",
            &Value::Null,
        );
        (!raft.contains(id)).then_some(())
    });
}

/// Calls `make_unresponsive` on a server, and waits until a peer's gossip layer suspects it.
/// Suspicion is visible only in Consul's log.
pub fn until_suspect(
    peers: [&LocalServer; 2],
    server: &mut LocalServer,
    make_unresponsive: fn(&mut LocalServer),
) {
    let line = format!("Suspect {} has failed", server.name);
    let count = || peers.map(|peer| peer.output().matches(&line).count());
    let before = count();
    make_unresponsive(server);
    server.until("a suspicion", || (count() != before).then_some(()));
}

/// Waits until `server` is a voter at its current address, and asserts that `peer` never rejected
/// that address.
fn until_accepted(peer: &LocalServer, server: &LocalServer) {
    let address = format!("{}:8300", server.ip);
    server.until("promotion to voter", || {
        let configuration = peer.get("/v1/operator/raft/configuration");
        assert!(!peer.output().contains("Conflicting address"));
        let mut servers = configuration["Servers"].as_array()?.iter();
        servers.find(|found| found["Address"] == address && found["Voter"] == true)?;
        Some(())
    });
}

#[test]
#[ignore = "needs consul"]
fn suspect_server_moves_with_gossip_encryption_and_during_key_rotation() {
    let consul = consul_binary();
    let encrypt = format!("-encrypt={OLD_KEY}");
    let (launcher, mut servers) = ClusterLauncher::new(consul, &[STAYS_SUSPECT, &encrypt]);
    launcher.form(&mut servers);
    let [first, second, moving] = &mut servers;
    let keyring = moving.data.join(KEYRING);

    // Without a keyring file, the key comes from the flag.
    until_suspect([first, second], moving, LocalServer::kill);
    fs::remove_file(&keyring).unwrap();
    moving.ip = new_ip();
    launcher.run(moving);
    until_accepted(first, moving);

    // The server has installed the new key, but missed its promotion to primary key.
    let key = json!({"Key": NEW_KEY});
    call(first, "POST", "/v1/operator/keyring", &key);
    call(first, "PUT", "/v1/operator/keyring", &key);
    until_suspect([first, second], moving, LocalServer::kill);
    fs::write(&keyring, json!([OLD_KEY, NEW_KEY]).to_string()).unwrap();
    moving.ip = new_ip();
    launcher.run(moving);
    until_accepted(first, moving);

    assert_eq!(old_address_reasons(moving), ["OldAddressLeft"; 2]);
    let logged_and_stored = moving.output() + &moving.json("convene/state.json").to_string();
    assert!(!logged_and_stored.contains(OLD_KEY) && !logged_and_stored.contains(NEW_KEY));
}

#[test]
#[ignore = "needs consul"]
fn suspect_server_moves_with_a_24_byte_gossip_key() {
    let flags = [STAYS_SUSPECT, "-encrypt=AwMDAwMDAwMDAwMDAwMDAwMDAwMDAwMD"];
    let (launcher, mut servers) = ClusterLauncher::new(consul_binary(), &flags);
    launcher.form(&mut servers);
    let [first, second, moving] = &mut servers;
    until_suspect([first, second], moving, LocalServer::kill);
    moving.ip = new_ip();
    launcher.run(moving);
    until_accepted(first, moving);
    assert_eq!(old_address_reasons(moving), ["OldAddressLeft"]);
}

/// The old ClusterIP still routes to the Pod, so the peers never declare that member dead once the
/// new agent runs. [`STAYS_SUSPECT`] has the same effect here.
#[test]
#[ignore = "needs consul"]
fn server_moves_from_its_cluster_ip_to_its_load_balancer() {
    let consul = consul_binary();
    let (kubernetes, mut servers) = installed::<3>("30s");
    form(&mut servers, &consul, &[STAYS_SUSPECT]);
    let [peer, _, moving] = &mut servers;
    delete(&kubernetes, moving);

    moving.ip = new_ip();
    let status = json!({"loadBalancer": {"ingress": [{"ip": moving.ip}]}});
    kubernetes.apply(
        &format!("services/{}", moving.name),
        json!({"spec": {"type": "LoadBalancer"}, "status": status}),
    );
    kubernetes.create_or_replace_pod(&moving.name, moving.ip);
    start_with(moving, &consul, &[], &[STAYS_SUSPECT]);
    until_accepted(peer, moving);
    assert_eq!(old_address_reasons(moving), ["OldAddressLeft"]);
}

#[test]
#[ignore = "needs consul"]
fn two_failed_servers_move_with_init_and_with_exec() {
    let consul = consul_binary();
    let (launcher, mut servers) = ClusterLauncher::new(consul, &[]);
    launcher.form(&mut servers);
    let [staying, by_init, by_exec] = &mut servers;
    staying.put("before", "value");
    for server in [&mut *by_init, by_exec] {
        server.kill();
        server.ip = new_ip();
    }
    staying.until("two failures", || {
        let statuses = [&by_init.name, &by_exec.name].map(|name| status(staying, name));
        (statuses == [FAILED; 2]).then_some(())
    });

    assert_eq!(launcher.init(by_init), ["OldAddressLeft"]);
    let args = launcher.command(by_init);
    let mut agent = Command::new(&args[0]);
    agent.args(&args[1..]).arg("-config-file");
    agent.arg(by_init.data.join("convene/agent.json"));
    by_init.spawn(agent);
    let options = [launcher.options(), vec!["--exec"]].concat();
    by_exec.run(&options, &launcher.command(by_exec));

    for server in [&*by_init, by_exec] {
        until_accepted(staying, server);
        server.put("after", "value");
        server.until_key("before");
    }
    assert_eq!(old_address_reasons(by_exec), ["OldAddressLeft"]);
}

#[test]
#[ignore = "needs consul"]
fn suspect_member_is_kept_if_it_accepts_connections_or_has_another_node_id() {
    let consul = consul_binary();
    let (launcher, mut servers) = ClusterLauncher::new(consul, &[STAYS_SUSPECT]);
    launcher.form(&mut servers);
    let [first, second, original] = &mut servers;
    until_suspect([first, second], original, |server| {
        server.signal_all(Signal::SIGSTOP);
    });
    assert_eq!(launcher.init(&mut copy_of(original)), ["OldAddressKept"]);

    original.kill();
    let mut other = copy_of(original);
    let id = "68af913c-e0bd-dbaf-b45e-1706f3382a69";
    fs::write(other.data.join("node-id"), id).unwrap();
    assert_eq!(launcher.init(&mut other), ["OldAddressKept"]);
    assert_eq!(status(first, &original.name), ALIVE);

    assert_eq!(launcher.init(&mut copy_of(original)), ["OldAddressLeft"]);
    first.until("the failure", || {
        (status(first, &original.name) == FAILED).then_some(())
    });
}

/// Forwards gossip's UDP packets, but not its TCP connections.
fn forward_packets(from: IpAddr, to: IpAddr) {
    let socket = UdpSocket::bind((from, 8301)).unwrap();
    std::thread::spawn(move || {
        let mut packet = [0; 65536];
        while let Ok(length) = socket.recv(&mut packet) {
            let _ = socket.send_to(&packet[..length], (to, 8301));
        }
    });
}

#[test]
#[ignore = "needs consul"]
fn volume_copy_does_not_evict_its_running_original() {
    let consul = consul_binary();
    let (launcher, mut servers) = ClusterLauncher::new(consul, &[STAYS_ALIVE]);
    let [peer, reachable, unreachable] = &mut servers;
    launcher.run(peer);
    launcher.run(reachable);
    launcher.run_without_gossip_tcp(unreachable);

    let originals = [&*reachable, unreachable];
    for original in originals {
        original.until_logged("Ready");
        call(original, "PUT", "/v1/session/create", &json!({}));
    }
    let sessions = || call(peer, "GET", "/v1/session/list?consistent", &Value::Null);
    let before = sessions();
    std::thread::scope(|scope| {
        for original in originals {
            let (launcher, mut copy) = (&launcher, copy_of(original));
            scope.spawn(move || assert_eq!(launcher.init(&mut copy), ["OldAddressKept"]));
        }
    });
    assert_eq!(sessions(), before);
    assert!(
        originals
            .iter()
            .all(|original| before.contains(&original.name))
    );
}

/// After two servers are killed, the third can take this long to suspect the second one.
const LATE_SUSPICION: Duration = Duration::from_secs(4);

#[test]
#[ignore = "needs consul"]
fn server_waits_for_a_late_suspicion() {
    let consul = consul_binary();
    let (launcher, mut servers) = ClusterLauncher::new(consul, &[STAYS_SUSPECT]);
    let [first, second, original] = &mut servers;
    launcher.run(first);
    launcher.run(second);
    launcher.run_without_gossip_tcp(original);
    original.until_logged("Ready");
    let mut copy = copy_of(original);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            std::thread::sleep(LATE_SUSPICION);
            original.kill();
        });
        assert_eq!(launcher.init(&mut copy), ["OldAddressLeft"]);
    });
}

#[test]
#[ignore = "needs consul"]
fn dead_predecessor_does_not_return_as_a_raft_peer() {
    let (launcher, mut servers) = ClusterLauncher::new(consul_binary(), &[]);
    launcher.form(&mut servers);
    let [peer, _, replaced] = &mut servers;
    for is_removed_by_operator in [false, true] {
        let old_id = fs::read_to_string(replaced.data.join("node-id")).unwrap();
        replaced.kill();
        peer.until("the failure", || {
            (status(peer, &replaced.name) == FAILED).then_some(())
        });
        if is_removed_by_operator {
            remove_raft_peer(peer, &old_id);
        }
        replaced.wipe();
        replaced.ip = new_ip();
        launcher.run(replaced);
        until_accepted(peer, replaced);
        let raft = call(peer, "GET", "/v1/operator/raft/configuration", &Value::Null);
        assert!(!raft.contains(&old_id), "{is_removed_by_operator}: {raft}");
    }
}
