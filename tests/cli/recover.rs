//! Tests `convene recover` against mock agents and a mock Kubernetes API.

mod failures;
mod fencing;

use serde_json::{Value, json};
use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::thread::{sleep, spawn};
use std::time::Duration;
use support::deadline::BoundedOutput;
use support::fake_agent::{agent, write_file};
use support::http::serve;
use support::kubernetes::{Kubernetes, NAMESPACE};
use support::mock_agent::serve_agent;
use support::rpc::serve_peer;
use support::server::{LocalServer, new_ip};
use support::subcommands::{recover, refused};

const MARKER: &str = "configmaps/consul-server-cluster";

/// Returns three stopped servers of one StatefulSet. Their volumes hold the data of one cluster,
/// with the node IDs "0", "1" and "2".
pub fn three_stopped_servers() -> (Kubernetes, [LocalServer; 3]) {
    let kubernetes = Kubernetes::start(SocketAddr::new(new_ip(), 6443));
    let mut servers = [0, 1, 2].map(|number| LocalServer::new(&format!("consul-server-{number}")));
    let ips = servers.each_ref().map(|server| server.ip);
    kubernetes.create_stateful_set("consul-server", &ips);
    for (number, server) in servers.iter_mut().enumerate() {
        let address = format!("{}:8500", server.ip);
        server
            .in_kubernetes(&kubernetes)
            .fake_agent("exit 7")
            .set("CONSUL_HTTP_ADDR", &address);
        let claim = format!("data-{}", server.name);
        kubernetes.create_pvc(&server.name, &server.data);
        kubernetes.apply(
            &format!("persistentvolumeclaims/{claim}"),
            json!({"metadata": {"uid": claim}}),
        );
        fs::create_dir_all(server.data.join("raft")).unwrap();
        fs::write(server.data.join("raft/raft.db"), "data").unwrap();
        fs::write(server.data.join("node-id"), number.to_string()).unwrap();
        let peer = |(number, ip)| json!({"id": format!("{number}"), "address": format!("{ip}:8300"), "voter": true});
        write_state(
            server,
            json!({"raft_peers": ips.iter().enumerate().map(peer).collect::<Vec<_>>()}),
        );
    }
    (kubernetes, servers)
}

/// Writes the state file of a server that was in a cluster. `change` replaces or adds fields.
pub fn write_state(server: &LocalServer, change: Value) {
    let mut state = json!({
        "node_name": server.name, "namespace": NAMESPACE, "stateful_set": "consul-server", "server": true,
        "claim_uid": format!("data-{}", server.name), "in_cluster": true, "outlives_pod": true, "server_port": 8300,
    });
    state
        .as_object_mut()
        .unwrap()
        .extend(change.as_object().unwrap().clone());
    fs::create_dir_all(server.data.join("convene")).unwrap();
    fs::write(server.data.join("convene/state.json"), state.to_string()).unwrap();
}

/// Returns the responses of an agent that has data but no leader, keyed by HTTP API path.
pub fn leaderless(server: &LocalServer, last_log_index: u32) -> Value {
    json!({
        "/v1/status/leader": "",
        "/v1/status/peers": [format!("{}:8300", server.ip)],
        "/v1/agent/self": {
            "Config": {"NodeName": server.name, "NodeID": "9", "Server": true},
            "Stats": {"raft": {"last_log_term": "2", "last_log_index": last_log_index.to_string()}},
        },
    })
}

/// Serves `responses` as the agent of `server`, whose Raft configuration lists itself and `other`.
pub fn serve_with_two_voters(server: &LocalServer, other: &LocalServer, mut responses: Value) {
    responses["/v1/agent/self"]["Stats"]["raft"]["latest_configuration"] = json!(format!(
        "[{{Suffrage:Voter ID:0 Address:{}:8300}} {{Suffrage:Voter ID:1 Address:{}:8300}}]",
        server.ip, other.ip
    ));
    serve_agent(SocketAddr::new(server.ip, 8500), responses);
}

pub const BOTH_PEERS_STOPPED: &str = "--stopped=consul-server-1,consul-server-2";

#[test]
fn server_that_joined_during_the_downtime_may_have_newer_data() {
    let (_kubernetes, servers) = three_stopped_servers();
    let [first, _, last] = &servers;
    let peers: Vec<Value> = first.json("convene/state.json")["raft_peers"]
        .as_array()
        .unwrap()[..2]
        .to_vec();
    write_state(first, json!({"raft_peers": peers}));
    serve_peer(last.ip, leaderless(last, 9));
    assert_eq!(
        recover(first, &["--stopped=consul-server-1"]),
        refused(&["LatestData"])
    );
}

/// The agent's own snapshot would cover any intentions that the damage hides, although the agent
/// may have dropped them at its start.
#[test]
fn damaged_log_causes_a_warning_and_prevents_only_the_backup() {
    let header = [&0x58eb_6b0d_u64.to_le_bytes()[..], &[0; 24]].concat();
    let entry = [1, 0, 0, 0, 5, 0, 0, 0, 1, 1, 0, 0, 0, 0, 0, 0];
    let wrong_commit = [3, 0, 0, 0, 0, 0, 0, 0];
    // A single wrong checksum is a torn tail.
    for (wrong_commits, is_damaged) in [(1, false), (2, true)] {
        let (_kubernetes, [first, second, _]) = three_stopped_servers();
        fs::remove_file(first.data.join("raft/raft.db")).unwrap();
        write_file(&first, "raft/wal/wal-meta.db", "data");
        let segment = [&header[..], &entry, &wrong_commit.repeat(wrong_commits)].concat();
        write_file(&first, "raft/wal/1.wal", segment);
        let mut responses = leaderless(&first, 9);
        responses["/v1/snapshot"] = json!("backup");
        serve_with_two_voters(&first, &second, responses);
        let mut command = first.convene(["recover", "--yes", BOTH_PEERS_STOPPED]);
        let output = String::from_utf8(command.bounded_output().unwrap().stdout).unwrap();
        assert!(first.data.join("raft/peers.json").exists(), "{output}");
        assert_eq!(output.contains("RaftLogDamaged"), is_damaged);
        assert_eq!(first.data.join("recovery-2-9.snap").exists(), !is_damaged);
    }
}

/// A server that has a snapshot and an empty log reports the index 0, however new its data is.
#[test]
fn server_with_an_empty_log_may_have_newer_data() {
    for (other_index, expected) in [(8, (0, vec![])), (0, refused(&["LatestData"]))] {
        let (_kubernetes, [first, second, last]) = three_stopped_servers();
        serve_with_two_voters(&first, &second, leaderless(&first, 9));
        serve_peer(last.ip, leaderless(&last, other_index));
        assert_eq!(recover(&first, &["--stopped=consul-server-1"]), expected);
    }
}

#[test]
fn server_that_joined_during_the_downtime_must_be_declared_stopped() {
    let (kubernetes, servers) = three_stopped_servers();
    let peers: Vec<Value> = servers[0].json("convene/state.json")["raft_peers"]
        .as_array()
        .unwrap()[..2]
        .to_vec();
    write_state(&servers[0], json!({"raft_peers": peers}));
    let owner = |number| {
        let claim = format!("data-consul-server-{number}");
        json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "name": claim, "uid": claim})
    };
    let metadata =
        json!({"name": "consul-server-cluster", "ownerReferences": [owner(0), owner(1), owner(2)]});
    kubernetes.apply(
        MARKER,
        json!({"metadata": metadata, "data": {"formed": "true"}}),
    );
    // Scale to 0 replicas, as users must before they apply `deploy/recover`.
    kubernetes.apply(
        "statefulsets/consul-server",
        json!({"spec": {"replicas": 0}}),
    );
    assert_eq!(
        recover(&servers[0], &["--stopped=consul-server-1"]),
        refused(&["OthersKnown"])
    );
    assert_eq!(recover(&servers[0], &[BOTH_PEERS_STOPPED]), (0, vec![]));
}

#[test]
fn waiting_server_may_become_leader_before_the_marker_records_the_recovery() {
    let (kubernetes, [first, ..]) = three_stopped_servers();
    let (peers, address) = (
        first.data.join("raft/peers.json"),
        SocketAddr::new(first.ip, 8500),
    );
    // The responses of the agent once it has become the leader.
    let mut leads = leaderless(&first, 9);
    leads["/v1/status/leader"] = leads["/v1/status/peers"][0].clone();
    leads["/v1/agent/self"]["Config"]["NodeID"] = json!("0");
    let agent = spawn(move || {
        while !peers.exists() {
            sleep(Duration::from_millis(1));
        }
        serve_agent(address, leads);
    });
    assert_eq!(recover(&first, &["--yes", BOTH_PEERS_STOPPED]), (0, vec![]));
    agent.join().unwrap();
    assert_eq!(
        kubernetes.get(MARKER)["data"]["id"],
        first.json("convene/state.json")["recovery"]["id"]
    );
}

/// The second server failed while transferring leadership to the first one.
#[test]
fn agent_that_reports_a_leader_is_recovered_only_as_a_candidate() {
    for (state, recovers) in [("Follower", false), ("Candidate", true)] {
        let (_kubernetes, [first, second, _]) = three_stopped_servers();
        let mut responses = leaderless(&first, 9);
        responses["/v1/status/leader"] = json!(format!("{}:8300", second.ip));
        responses["/v1/agent/self"]["Stats"]["raft"]["state"] = json!(state);
        serve_with_two_voters(&first, &second, responses);
        assert_eq!(
            recover(&first, &["--yes", BOTH_PEERS_STOPPED]),
            (0, vec![]),
            "{state}"
        );
        let has_peers_json = first.data.join("raft/peers.json").exists();
        assert_eq!(has_peers_json, recovers, "{state}");
    }
}

#[test]
fn recovery_is_skipped_if_the_candidate_wins_during_the_checks() {
    let (_kubernetes, [first, ..]) = three_stopped_servers();
    let mut responses = leaderless(&first, 9);
    responses["/v1/status/leader"] = responses["/v1/status/peers"][0].clone();
    let has_won = AtomicBool::new(false);
    serve(SocketAddr::new(first.ip, 8500), move |request| {
        let mut response = responses[&request.path].clone();
        if request.path == "/v1/agent/self" {
            let leads = has_won.swap(true, SeqCst);
            response["Stats"]["raft"]["state"] = json!(if leads { "Leader" } else { "Candidate" });
        }
        Some((200, response))
    });
    assert_eq!(recover(&first, &["--yes", BOTH_PEERS_STOPPED]), (0, vec![]));
    assert!(!first.data.join("raft/peers.json").exists());
}

#[test]
fn unresponsive_server_with_a_ready_pod_is_not_considered_stopped() {
    let (kubernetes, [first, second, _]) = three_stopped_servers();
    let ready = |status: &str| {
        let condition = json!([{"type": "Ready", "status": status}]);
        kubernetes.apply(
            &format!("pods/{}", second.name),
            json!({"status": {"conditions": condition}}),
        );
    };
    ready("True");
    assert_eq!(
        recover(&first, &[BOTH_PEERS_STOPPED]),
        refused(&["OthersKnown"])
    );
    ready("False");
    assert_eq!(recover(&first, &[BOTH_PEERS_STOPPED]), (0, vec![]));
    // Without permission to read Pods, the server's state is unknown.
    kubernetes.fail("GET", "pods", 403);
    assert_eq!(
        recover(&first, &[BOTH_PEERS_STOPPED]),
        refused(&["NoLeader", "OthersKnown"])
    );
}

/// A Pod without a per-Pod Service gets a new address on each restart.
#[test]
fn servers_with_new_addresses_are_matched_by_name() {
    let (_kubernetes, servers) = three_stopped_servers();
    let [first, second, _] = &servers;
    let earlier = [0, 1, 2].map(|_| format!("{}:8300", new_ip()));
    let peer = |(number, address): (usize, &String)| json!({"id": number.to_string(), "address": address, "voter": true});
    let peers: Vec<Value> = earlier.iter().enumerate().map(peer).collect();
    write_state(first, json!({ "raft_peers": peers }));
    assert_eq!(recover(first, &[BOTH_PEERS_STOPPED]), (0, vec![]));
    let mut responses = leaderless(second, 9);
    responses["/v1/status/peers"] = json!(earlier);
    serve_peer(second.ip, responses);
    // Two of three voters still have their data.
    assert_eq!(
        recover(first, &[BOTH_PEERS_STOPPED]),
        refused(&["QuorumLost", "LatestData"])
    );
}

/// The two other servers have left, so they are no longer Raft peers.
#[test]
fn only_voter_is_matched_by_its_name_in_the_serf_snapshot() {
    let (_kubernetes, [first, ..]) = three_stopped_servers();
    let earlier = new_ip();
    let voter = json!({"id": "lost", "address": format!("{earlier}:8300"), "voter": true});
    write_state(&first, json!({"raft_peers": [voter]}));
    let stopped = ["--stopped=consul-server-1"];
    assert_eq!(recover(&first, &stopped), refused(&["OthersKnown"]));
    fs::create_dir(first.data.join("serf")).unwrap();
    let line = format!("alive: consul-server-1 {earlier}:8301\n");
    fs::write(first.data.join("serf/local.snapshot"), line).unwrap();
    assert_eq!(recover(&first, &stopped), (0, vec![]));
}

/// Terms of different clusters are not comparable, and the other cluster's leader would take over
/// this server.
#[test]
fn data_of_another_cluster_does_not_count_as_newer() {
    const IDS: [&str; 2] = [
        "68af913c-e0bd-dbaf-b45e-1706f3382a61",
        "68af913c-e0bd-dbaf-b45e-1706f3382a62",
    ];
    let (_kubernetes, servers) = three_stopped_servers();
    let [first, second, _] = &servers;
    let snapshot = first.data.join("raft/snapshots/1-1");
    fs::create_dir_all(&snapshot).unwrap();
    let meta = json!({"Term": 1, "Index": 1, "Configuration": {"Servers": []}});
    fs::write(snapshot.join("meta.json"), meta.to_string()).unwrap();
    // An empty header, followed by the record type of the Connect CA configuration.
    let settings = rmp_serde::to_vec(&json!({"ClusterID": IDS[0]})).unwrap();
    fs::write(
        snapshot.join("state.bin"),
        [vec![0x80, 15], settings].concat(),
    )
    .unwrap();
    let mut responses = leaderless(second, 9);
    responses["/v1/connect/ca/roots"] = json!({"TrustDomain": format!("{}.consul", IDS[1])});
    serve_peer(second.ip, responses);
    let others = "--stopped=consul-server-2";
    assert_eq!(recover(first, &[others]), refused(&["OthersKnown"]));
}

/// Data that is not on a volume is lost when the container restarts.
#[test]
#[ignore = "needs TMPDIR on the root file system"]
fn refuses_if_the_data_is_in_the_container_file_system() {
    let (_kubernetes, [mut first, ..]) = three_stopped_servers();
    let device = |path: &Path| fs::metadata(path).unwrap().dev();
    assert_eq!(
        device(&first.data),
        device(Path::new("/")),
        "TMPDIR is not on the root file system"
    );
    first.set("KUBERNETES_SERVICE_HOST", "127.0.0.1");
    assert_eq!(
        recover(&first, &[BOTH_PEERS_STOPPED, "--yes"]),
        refused(&["DataOnVolume"])
    );
    assert!(!first.data.join("raft/peers.json").exists());
}

/// Returns three servers of the cluster "first". `convene recover` has run on the first server, but
/// its agent has not started since.
pub fn recovered() -> (Kubernetes, [LocalServer; 3]) {
    let (kubernetes, servers) = three_stopped_servers();
    for server in &servers {
        let peers = server.json("convene/state.json")["raft_peers"].clone();
        write_state(server, json!({"raft_peers": peers, "marker_id": "first"}));
    }
    kubernetes.apply(MARKER, json!({"data": {"formed": "true", "id": "first"}}));
    assert_eq!(
        recover(&servers[0], &["--yes", BOTH_PEERS_STOPPED]),
        (0, vec![])
    );
    assert_ne!(kubernetes.get(MARKER)["data"]["id"], "first");
    (kubernetes, servers)
}

/// Makes a server report itself as the leader of a cluster of one.
pub fn serve_leader(server: &LocalServer) {
    let mut leads = leaderless(server, 9);
    leads["/v1/status/leader"] = leads["/v1/status/peers"][0].clone();
    serve_peer(server.ip, leads);
}

/// A real BoltDB log whose entries start at the index 1 and end in the term 2.
pub const REAL_LOG: &[u8] = include_bytes!("../fixtures/format-3/volume/raft/raft.db");

/// Writes a snapshot of a cluster whose only voter has the node ID "0". Its name is
/// `TERM-INDEX-TIME`.
pub fn write_snapshot(server: &LocalServer, name: &str, is_for_recovery: bool) {
    let numbers: Vec<u64> = name.split('-').map(|it| it.parse().unwrap()).collect();
    let voter = json!({"Suffrage": 0, "ID": "0", "Address": format!("{}:8300", server.ip)});
    let meta = json!({
        "Term": numbers[0], "Index": numbers[1], "Configuration": {"Servers": [voter]},
        // The check value of CRC-64/XZ.
        "Size": 9, "CRC": "mV3Ju98ZOfo=",
    });
    let directory = format!("raft/snapshots/{name}");
    write_file(server, &format!("{directory}/meta.json"), meta.to_string());
    write_file(server, &format!("{directory}/state.bin"), "123456789");
    if is_for_recovery {
        write_file(server, &format!("{directory}/for-recovery"), "");
    }
}

/// Starts a server, and returns whether it uses its data.
fn starts_with_data(server: &mut LocalServer) -> bool {
    let command = agent(server);
    server.run(&[], &command);
    let decided = || {
        let waits = server.logged("VolumeOutdated").map(|_| false);
        waits.or_else(|| {
            server
                .log()
                .iter()
                .any(|line| line["rule"] == "Data")
                .then_some(true)
        })
    };
    let starts = server.until("the start decision", decided);
    server.kill();
    starts
}

#[test]
fn only_the_recovered_server_starts_with_its_data() {
    let (_kubernetes, servers) = recovered();
    let starts = servers.map(|mut server| starts_with_data(&mut server));
    assert_eq!(starts, [true, false, false]);
}

#[test]
fn recovery_is_cancelled_if_a_peer_reports_a_leader() {
    let (_kubernetes, [mut first, second, _]) = recovered();
    serve_leader(&second);
    assert!(starts_with_data(&mut first));
    first.until_logged("RecoveryVoid");
    assert!(!first.data.join("raft/peers.json").exists());
}

#[test]
fn interrupted_recovery_discards_no_data() {
    let (kubernetes, [mut first, second, last]) = recovered();
    // Revert the last step, as if `convene recover` had been killed before it.
    kubernetes.apply(MARKER, json!({"data": {"id": "first"}}));
    let mut others = [second, last];
    let starts = others.each_mut().map(starts_with_data);
    assert_eq!(starts, [true, true]);
    // The other servers are running again and will elect a leader.
    for server in &others {
        serve_peer(server.ip, leaderless(server, 9));
    }
    assert!(starts_with_data(&mut first));
    first.until_logged("RecoveryVoid");
    assert_eq!(kubernetes.get(MARKER)["data"]["id"], "first");
}

#[test]
fn later_recovery_on_another_server_cancels_a_pending_one() {
    let (kubernetes, [mut first, ..]) = recovered();
    kubernetes.apply(MARKER, json!({"data": {"id": "later"}}));
    assert!(!starts_with_data(&mut first));
    assert!(!first.data.join("raft/peers.json").exists());
}

#[test]
fn only_one_copy_is_adopted_and_only_if_it_was_in_a_cluster() {
    let (kubernetes, mut servers) = three_stopped_servers();
    let copy = json!({"namespace": "production", "claim_uid": "original"});
    servers
        .iter()
        .for_each(|server| write_state(server, copy.clone()));
    write_state(
        &servers[0],
        json!({"namespace": "production", "in_cluster": false}),
    );
    assert_eq!(
        recover(&servers[0], &["--adopt", "--yes"]),
        refused(&["ClusterData"])
    );
    assert_eq!(recover(&servers[1], &["--adopt", "--yes"]), (0, vec![]));
    assert_eq!(
        recover(&servers[2], &["--adopt", "--yes"]),
        refused(&["OnlyCopy"])
    );
    assert_eq!(
        kubernetes.get(MARKER)["metadata"]["ownerReferences"][0]["uid"],
        "data-consul-server-1"
    );
    let command = agent(&servers[1]);
    // Without `peers.json`, the agent would contact the original cluster, so convene must not start
    // it.
    fs::rename(
        servers[1].data.join("raft/peers.json"),
        servers[1].file("peers.json"),
    )
    .unwrap();
    assert_eq!(servers[1].run_to_exit(&[], &command), 78);
    fs::rename(
        servers[1].file("peers.json"),
        servers[1].data.join("raft/peers.json"),
    )
    .unwrap();
    assert_eq!(servers[1].run_to_exit(&[], &command), 7);
}
