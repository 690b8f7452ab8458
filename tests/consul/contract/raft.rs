//! What a server reports about Raft.

use super::{
    begin_put, client, error, eventually, node_id, ok, rpc, rpc_address, start, started,
    write_peers_json,
};
use convene_cluster::model::AgentState;
use convene_consul::Error;
use convene_consul::raft_files::{LogStore, RaftFiles, Snapshot};
use nix::sys::signal::Signal;
use reqwest::Method;
use serde_json::json;
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use support::backup::Backup;
use support::command::consul_binary;
use support::server::{LocalServer, new_ip};

/// The node ID of a Raft peer that never runs.
const ABSENT_ID: &str = "11111111-1111-1111-1111-111111111111";

#[test]
#[ignore = "needs consul"]
fn server_reports_its_raft_state() {
    let mut server = started("server", &["-server", "-datacenter=other"]);
    assert_empty(&server);

    server.kill();
    start(&mut server, &["-server", "-bootstrap"]);
    let cluster_id = assert_leads(&server);
    assert_indexes_follow_writes(&server);
    let agent = client(&server, None);
    eventually("the cleanup to be enabled", async || {
        let state = AgentState::query(&client(&server, None), true).await?;
        Ok(
            state.cleanup_dead_servers == Some(true)
                && state.cluster_id == Some(cluster_id.clone()),
        )
    });
    // This also keeps autopilot from removing the absent peer below.
    eventually("the cleanup to be disabled", async || {
        Ok(!agent.set_dead_server_cleanup(false).await?)
    });

    let absent = SocketAddr::new(new_ip(), 8300);
    let recover_with_absent_peer = |server: &mut LocalServer, votes: bool| {
        server.kill();
        let peer = json!({"id": ABSENT_ID, "address": absent, "non_voter": !votes});
        write_peers_json(server, &[peer]);
        start(server, &["-server"]);
        let peers = ok(async || agent.agent_self().await).raft_peers();
        assert_eq!(
            Vec::from_iter(peers.iter().map(|it| (&*it.id, it.address, it.voter))),
            [
                (&*node_id(server), rpc_address(server), true),
                (ABSENT_ID, absent, votes)
            ]
        );
    };
    recover_with_absent_peer(&mut server, false);
    assert_removes_nameless_non_voter(&server);
    recover_with_absent_peer(&mut server, true);
    assert_has_data_but_no_quorum(&server);

    server.kill();
    let files = RaftFiles::read(&server.data).unwrap();
    assert_eq!((files.cluster_id, files.peers.len()), (Some(cluster_id), 2));
}

fn assert_empty(server: &LocalServer) {
    let agent = client(server, None);
    assert_eq!(ok(async || agent.raft_peers().await), []);
    assert_eq!(ok(async || rpc(server).await?.raft_peers().await), []);
    let agent_self = ok(async || agent.agent_self().await);
    assert!(!agent_self.is_leader() && !agent_self.is_candidate());
    assert_eq!(agent_self.raft_peers(), []);
    assert_eq!(agent_self.numeric_raft_stat("applied_index"), Some(0));
    let datacenter = ok(async || rpc(server).await?.datacenter().await);
    assert_eq!(datacenter.as_deref(), Some("other"));
    assert_no_leader_and_no_log(server);
}

fn assert_no_leader_and_no_log(server: &LocalServer) {
    let agent = client(server, None);
    assert_eq!(ok(async || agent.leader().await), None);
    assert_eq!(ok(async || rpc(server).await?.leader().await), None);
    let not_forwarded = error(async || agent.reach_leader().await);
    assert!(matches!(not_forwarded, Error::Status { status: 500, .. }));
    let stats = ok(async || rpc(server).await?.stats().await);
    assert!(stats.has_had_no_contact() && !stats.has_fresh_contact());
    assert_eq!(stats.last_log_position(), None);
    let agent_self = ok(async || agent.agent_self().await);
    for stat in ["commit_index", "last_log_index", "last_log_term"] {
        assert_eq!(agent_self.numeric_raft_stat(stat), Some(0), "{stat}");
    }
}

/// Returns the cluster ID.
fn assert_leads(server: &LocalServer) -> String {
    let (agent, address) = (client(server, None), rpc_address(server));
    ok(async || agent.reach_leader().await);
    ok(async || rpc(server).await?.read_consistently().await);
    assert_eq!(ok(async || agent.leader().await), Some(address));
    assert_eq!(
        ok(async || rpc(server).await?.leader().await),
        Some(address)
    );
    assert_eq!(ok(async || agent.raft_peers().await), [address]);
    assert_eq!(
        ok(async || rpc(server).await?.raft_peers().await),
        [address]
    );

    let stats = ok(async || rpc(server).await?.stats().await);
    assert!(!stats.has_had_no_contact() && !stats.has_fresh_contact());
    let (term, index) = stats.last_log_position().unwrap();
    eventually("the log to be applied", async || {
        let agent_self = agent.agent_self().await?;
        let stat = |name| agent_self.numeric_raft_stat(name);
        assert!(agent_self.is_leader() && !agent_self.is_candidate());
        assert_eq!(["term", "last_log_term"].map(stat), [Some(term); 2]);
        let indexes = ["last_log_index", "commit_index", "applied_index"].map(stat);
        Ok(indexes.iter().all(|it| *it >= Some(index)) && stat("fsm_pending") == Some(0))
    });
    eventually("the server's name in the catalog", async || {
        let names = rpc(server).await?.server_names().await?;
        Ok(names.get(&node_id(server)) == Some(&server.name))
    });
    ok(async || rpc(server).await?.cluster_id().await)
}

fn assert_indexes_follow_writes(server: &LocalServer) {
    let indexes = || ok(async || rpc(server).await?.data_indexes().await);
    let [keys_before, checks_before] = indexes();
    server.put("key", "value");
    let node = json!({"Node": "other", "Address": new_ip(), "Check": {"Name": "check"}});
    server.until("a health check", || {
        (server.agent()).request_json(Method::PUT, "/v1/catalog/register", &node.to_string())
    });
    let [keys, checks] = indexes();
    assert!(keys > keys_before && checks > checks_before);
}

fn assert_removes_nameless_non_voter(server: &LocalServer) {
    let agent = client(server, None);
    let servers = ok(async || agent.raft_configuration().await);
    assert_eq!(
        Vec::from_iter(
            servers
                .iter()
                .map(|it| (it.leader, it.voter, it.is_nameless()))
        ),
        [(true, true, false), (false, false, true)]
    );
    assert_eq!(ok(async || agent.stale_raft_configuration().await), servers);
    assert_eq!(
        ok(async || rpc(server).await?.raft_configuration().await),
        servers
    );
    eventually("the removal", async || {
        let _ = rpc(server).await?.remove_raft_peer(ABSENT_ID).await;
        Ok(agent.raft_peers().await? == [rpc_address(server)])
    });
}

/// The recovery has replaced the log with a snapshot, and no leader has appended to it since.
fn assert_has_data_but_no_quorum(server: &LocalServer) {
    let agent = client(server, None);
    eventually("an election", async || {
        Ok(agent.agent_self().await?.is_candidate())
    });
    assert_no_leader_and_no_log(server);
    let agent_self = ok(async || agent.agent_self().await);
    assert!(agent_self.numeric_raft_stat("applied_index") > Some(0));
    // Until its first contact, a server does not even serve stale reads.
    error(async || agent.stale_raft_configuration().await);
    let state = ok(async || AgentState::query(&client(server, None), true).await);
    assert!(state.has_data());
    assert_eq!((state.commits_writes, state.last_log), (Some(false), None));
}

#[test]
#[ignore = "needs consul"]
fn snapshots_appear_in_the_expected_files() {
    const GZIP_HEADER: [u8; 10] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 255];
    let mut server = LocalServer::new("server");
    let temporary = server.file("scratch");
    let arguments = server.consul(&consul_binary(), &["-server", "-bootstrap"]);
    let mut command = Command::new(&arguments[0]);
    command.args(&arguments[1..]).env("TMPDIR", &temporary);
    server.spawn(command);
    server.put("key", "value");
    let snapshots = server.data.join("raft/snapshots");
    assert!(names_in(&snapshots).is_empty() && names_in(&temporary).is_empty());

    let _stalled_restore = begin_put(&server, "/v1/snapshot", 1000, &GZIP_HEADER);
    let scratch = server.until("the scratch file", || names_in(&temporary).pop());
    let suffix = scratch.strip_prefix("snapshot").unwrap();
    assert!(suffix.parse::<u64>().is_ok(), "{scratch}");

    server.until("a snapshot", || {
        (server.agent().status("/v1/snapshot") == Some(200)).then_some(())
    });
    let mut names = names_in(&snapshots).into_iter();
    let name = names.find(|name| !name.ends_with(".tmp")).unwrap();
    let numbers = Vec::from_iter(name.split('-').map(|part| part.parse::<u64>().unwrap()));
    let [term, index, created_ms] = numbers.try_into().unwrap();
    let stats = ok(async || rpc(&server).await?.stats().await);
    let (last_term, last_index) = stats.last_log_position().unwrap();
    assert!(
        term == last_term && (1..=last_index).contains(&index),
        "{name}"
    );
    assert!(created_ms > 1_000_000_000_000, "{name}");
    assert!(snapshots.join(name).join("state.bin").is_file());
}

#[test]
#[ignore = "needs consul"]
fn restore_saves_its_snapshot_before_it_empties_the_wal() {
    const WAL: &str = r#"-hcl=raft_logstore { backend = "wal" }"#;
    const FLAGS: [&str; 3] = ["-server", "-bootstrap", WAL];
    let newest_snapshot_and_entry = |server: &LocalServer| {
        let snapshot = Snapshot::list(&server.data).unwrap().remove(0);
        assert!(snapshot.is_intact());
        let store = LogStore::open(&server.data).unwrap();
        let (_, index) = snapshot.position;
        let entry = store.last_entry_up_to(index).unwrap();
        (index, entry, store.verified_range())
    };
    let mut server = started("server", &FLAGS);
    let backup = Backup::save(&server);
    assert!(LogStore::open(&server.data).is_err(), "the agent's lock");
    backup.restore(&server);
    server.put("key", "value");
    server.kill();
    let (restored, entry, log) = newest_snapshot_and_entry(&server);
    assert_eq!((entry, *log.unwrap().start()), (None, restored + 1));

    start(&mut server, &FLAGS);
    server.put("key", "value");
    backup.interrupt_restore(&mut server);
    let (interrupted, entry, log) = newest_snapshot_and_entry(&server);
    assert_eq!(entry.unwrap().1, interrupted - 1);
    assert_eq!(log, Some(restored + 1..=interrupted - 1));

    start(&mut server, &FLAGS);
    server.until("the WAL to refuse an entry", || {
        server.output().contains("non-monotonic").then_some(())
    });
}

fn names_in(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).unwrap().flatten();
    Vec::from_iter(entries.map(|entry| entry.file_name().into_string().unwrap()))
}

#[test]
#[ignore = "needs consul"]
fn read_rate_of_zero_refuses_only_reads_until_a_reload() {
    let mut server = LocalServer::new("server");
    let directory = server.file("limit");
    fs::create_dir(&directory).unwrap();
    let limit = json!({"mode": "enforcing", "read_rate": 0, "write_rate": -1});
    let config = json!({"limits": {"request_limits": limit}});
    fs::write(directory.join("limit.json"), config.to_string()).unwrap();
    let flag = format!("-config-dir={}", directory.display());
    start(&mut server, &["-server", "-bootstrap", &flag]);
    server.until("a write", || server.agent().put("key", "x").then_some(()));

    assert_eq!(server.agent().status("/v1/kv/key?stale"), Some(429));
    assert!(error(async || rpc(&server).await?.datacenter().await).is_over_request_limit());
    let after_refusal = error(async || {
        let mut connection = rpc(&server).await?;
        connection.datacenter().await.unwrap_err();
        connection.leader().await
    });
    assert!(after_refusal.is_unresponsive(), "{after_refusal}");
    ok(async || {
        let mut connection = rpc(&server).await?;
        connection.leader().await?;
        connection.raft_peers().await?;
        connection.stats().await?;
        connection.raft_configuration().await
    });

    fs::remove_file(directory.join("limit.json")).unwrap();
    server.signal(Signal::SIGHUP);
    ok(async || rpc(&server).await?.datacenter().await);
    server.until_key("key");
}
