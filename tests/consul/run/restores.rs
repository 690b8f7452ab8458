//! Tests real servers that stop during a restore, with both of Consul's log stores.

use super::other_cluster::run_printed_command;
use super::pods::{make_leader, node_id};
use crate::consul::contract::write_peers_json;
use serde_json::json;
use std::fs;
use support::backup::Backup;
use support::command::consul_binary;
use support::fake_agent::{SINGLE_SERVER, write_file};
use support::local_cluster::{
    NO_DEAD_SERVER_CLEANUP, SLOW_ELECTIONS, put_on_all, start_with, three_servers, until_all_ready,
};
use support::server::LocalServer;
use support::subcommands::{init, recover, spawn_init};

const WAL: &str = r#"-hcl=raft_logstore { backend = "wal" }"#;
const BOLT: &str = r#"-hcl=raft_logstore { backend = "boltdb" }"#;
const MOVED: &str = "SnapshotMovedAside";

/// Servers whose KV entry `data` is "live", and a backup in which it is "backup".
struct Cluster {
    servers: Vec<LocalServer>,
    options: Vec<String>,
    flags: Vec<&'static str>,
}

impl Cluster {
    fn single(store: &'static str) -> (Self, Backup) {
        let servers = vec![LocalServer::new("consul-server-0")];
        Self::form(
            servers,
            SINGLE_SERVER.map(str::to_owned).into(),
            vec![store],
        )
    }

    fn three(store: &'static str) -> (Self, Backup) {
        let (servers, options) = three_servers();
        let flags = vec![store, NO_DEAD_SERVER_CLEANUP, SLOW_ELECTIONS];
        Self::form(servers.into(), options.into(), flags)
    }

    fn form(
        servers: Vec<LocalServer>,
        options: Vec<String>,
        flags: Vec<&'static str>,
    ) -> (Self, Backup) {
        let mut cluster = Self {
            servers,
            options,
            flags,
        };
        (0..cluster.servers.len()).for_each(|number| cluster.start(number));
        until_all_ready(&cluster.servers);
        put_on_all(&cluster.servers, "data", "backup");
        let backup = Backup::save(&cluster.servers[0]);
        put_on_all(&cluster.servers, "data", "live");
        (cluster, backup)
    }

    fn start(&mut self, number: usize) {
        let server = &mut self.servers[number];
        start_with(server, &consul_binary(), &self.options, &self.flags);
    }

    fn restart_all(&mut self) {
        self.servers.iter_mut().for_each(LocalServer::kill);
        (0..self.servers.len()).for_each(|number| self.start(number));
    }

    /// Makes the first server the leader, and interrupts its restore.
    fn interrupt(&mut self, backup: &Backup) {
        make_leader(&self.servers[0]);
        backup.interrupt_restore(&mut self.servers[0]);
    }

    /// Waits until the first server has stored an entry of a later term than its snapshot's.
    fn until_first_has_a_later_term(&self) {
        let first = &self.servers[0];
        let (term, _) = Backup::newest(first).position();
        first.until("an entry of a later term", || {
            let stats = first.get("/v1/agent/self");
            let last_term = stats["Stats"]["raft"]["last_log_term"].as_str()?;
            (last_term.parse::<u64>().unwrap() > term).then_some(())
        });
    }

    /// Asserts that all servers accept writes and have the same value of `data`, and returns it.
    fn data(&self) -> &'static str {
        for server in &self.servers {
            server.agent().catch_up();
        }
        let value_of = |server: &LocalServer| {
            server.until("the data", || {
                ["backup", "live"]
                    .into_iter()
                    .find(|value| server.agent().has_value("data", value))
            })
        };
        let values: Vec<_> = self.servers.iter().map(value_of).collect();
        assert!(values.iter().all(|it| *it == values[0]), "{values:?}");
        values[0]
    }

    /// Returns how many snapshots each server has moved aside.
    fn moved(&self) -> Vec<usize> {
        self.servers.iter().map(|it| it.count(MOVED)).collect()
    }
}

fn single_server_continues_with_its_live_data(store: &'static str) {
    let (mut cluster, backup) = Cluster::single(store);
    let state = cluster.servers[0].store_whole_state();
    cluster.interrupt(&backup);
    let snapshot = Backup::newest(&cluster.servers[0]);
    cluster.start(0);
    cluster.servers[0].until_logged("Ready");
    assert_eq!((cluster.moved(), cluster.data()), (vec![1], "live"));
    cluster.servers[0].assert_has(&state);
    let kept = cluster.servers[0].json("convene/moved-snapshot/meta.json");
    assert_eq!(kept, snapshot.meta);

    backup.restore(&cluster.servers[0]);
    cluster.restart_all();
    assert_eq!((cluster.data(), cluster.moved()), ("backup", vec![1]));
}

#[test]
#[ignore = "needs consul"]
fn single_server_with_a_wal_continues_with_its_live_data() {
    single_server_continues_with_its_live_data(WAL);
}

#[test]
#[ignore = "needs consul"]
fn single_server_with_bolt_continues_with_its_live_data() {
    single_server_continues_with_its_live_data(BOLT);
}

fn leader_returns_with_the_live_data_and_its_vote(store: &'static str) {
    let (mut cluster, mut backup) = Cluster::three(store);
    let id = node_id(&cluster.servers[0]);
    cluster.interrupt(&backup);
    cluster.start(0);
    assert_eq!((cluster.data(), cluster.moved()), ("live", vec![1, 0, 0]));

    // As in new servers, the backup's index is far beyond the log. This time the leader returns
    // late, and the quorum needs its vote.
    backup.meta["Index"] = json!(1_000_000);
    cluster.interrupt(&backup);
    put_on_all(&cluster.servers[1..], "meanwhile", "x");
    cluster.servers[2].kill();
    cluster.start(0);
    cluster.servers[0].put("with-two-servers", "x");
    cluster.start(2);
    assert_eq!((cluster.data(), cluster.moved()), ("live", vec![2, 0, 0]));
    assert!(
        cluster.servers[0]
            .agent()
            .read("/v1/kv/meanwhile?stale")
            .is_some()
    );
    assert_eq!(node_id(&cluster.servers[0]), id);
}

#[test]
#[ignore = "needs consul"]
fn leader_with_a_wal_returns_with_the_live_data_and_its_vote() {
    leader_returns_with_the_live_data_and_its_vote(WAL);
}

#[test]
#[ignore = "needs consul"]
fn leader_with_bolt_returns_with_the_live_data_and_its_vote() {
    leader_returns_with_the_live_data_and_its_vote(BOLT);
}

/// As in the init container form, whose container restarts without `convene init`.
#[test]
#[ignore = "needs consul"]
fn leader_with_bolt_that_has_returned_without_convene_is_repaired_at_its_next_start() {
    let (mut cluster, mut backup) = Cluster::three(BOLT);
    for (round, index) in [backup.position().1, 1_000_000].into_iter().enumerate() {
        backup.meta["Index"] = json!(index);
        cluster.interrupt(&backup);
        put_on_all(&cluster.servers[1..], "meanwhile", &index.to_string());
        let flags = [&["-server", "-node=consul-server-0"], &cluster.flags[..]].concat();
        cluster.servers[0].run_plain(&consul_binary(), &flags);
        cluster.until_first_has_a_later_term();
        cluster.servers[0].kill();
        cluster.start(0);
        assert_eq!(cluster.data(), "live");
        assert_eq!(cluster.moved(), [round + 1, 0, 0]);
    }
}

/// Also stops a follower while it installs the restored snapshot.
fn completed_restores_are_kept(store: &'static str) {
    let (mut cluster, backup) = Cluster::three(store);
    for _ in 0..2 {
        put_on_all(&cluster.servers, "data", "live");
        backup.restore(&cluster.servers[0]);
        assert_eq!(cluster.data(), "backup");
    }
    cluster.restart_all();
    assert_eq!((cluster.data(), cluster.moved()), ("backup", vec![0; 3]));

    put_on_all(&cluster.servers, "data", "live");
    make_leader(&cluster.servers[0]);
    cluster.servers[2].kill();
    backup.restore(&cluster.servers[0]);
    Backup::newest(&cluster.servers[0]).copy_to(&cluster.servers[2]);
    cluster.start(2);
    assert_eq!(cluster.data(), "backup");
    assert_eq!(cluster.moved(), [0, 0, 1]);
}

#[test]
#[ignore = "needs consul"]
fn completed_restores_are_kept_with_a_wal() {
    completed_restores_are_kept(WAL);
}

#[test]
#[ignore = "needs consul"]
fn completed_restores_are_kept_with_bolt() {
    completed_restores_are_kept(BOLT);
}

#[test]
#[ignore = "needs consul"]
fn snapshot_of_a_recovery_is_kept() {
    for store in [WAL, BOLT] {
        let (mut cluster, _) = Cluster::single(store);
        let server = &mut cluster.servers[0];
        server.kill();
        write_peers_json(server, &[]);
        for _ in 0..2 {
            cluster.restart_all();
            assert_eq!((cluster.data(), cluster.moved()), ("live", vec![0]));
        }
    }
}

#[test]
#[ignore = "needs consul"]
fn init_container_moves_the_snapshot_only_if_that_is_safe() {
    let (mut cluster, backup) = Cluster::single(WAL);
    cluster.interrupt(&backup);
    let server = &mut cluster.servers[0];
    let command = server.consul(&consul_binary(), &["-server"]);
    let moved_by_init = |server: &mut LocalServer| {
        assert_eq!(init(server, &SINGLE_SERVER, &command), 0);
        server.count(MOVED)
    };

    let mut other_agent = LocalServer::new("consul-server-0");
    other_agent.data = server.data.clone();
    other_agent.run_plain(&consul_binary(), &["-server", WAL]);
    other_agent.until("the agent", || other_agent.agent().get("/v1/agent/self"));
    assert_eq!(moved_by_init(server), 0, "another agent");
    assert_eq!(server.count("SnapshotNotChecked"), 1);
    other_agent.kill();

    let previous = backup.meta["ID"].as_str().unwrap();
    let segment = fs::read_dir(server.data.join("raft/wal"))
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .find(|path| path.extension().is_some_and(|it| it == "wal"));
    let previous_state = server
        .data
        .join(format!("raft/snapshots/{previous}/state.bin"));
    for file in [segment.unwrap(), previous_state] {
        let mut bytes = fs::read(&file).unwrap();
        for is_damaged in [true, false] {
            bytes[100] ^= 1;
            fs::write(&file, &bytes).unwrap();
            if is_damaged {
                assert_eq!(moved_by_init(server), 0, "{}", file.display());
            }
        }
    }

    write_peers_json(server, &[]);
    assert_eq!(moved_by_init(server), 0, "peers.json");
    fs::remove_file(server.data.join("raft/peers.json")).unwrap();

    assert_eq!(moved_by_init(server), 1);
}

/// Returns a stopped server with an interrupted restore.
fn interrupted_single_server() -> LocalServer {
    let (mut cluster, backup) = Cluster::single(WAL);
    cluster.interrupt(&backup);
    cluster.servers.remove(0)
}

#[test]
#[ignore = "needs consul"]
fn all_snapshots_that_one_start_moves_are_kept() {
    let mut server = interrupted_single_server();
    let older = Backup::newest(&server);
    let mut newest = Backup::newest(&server);
    let (term, index) = older.position();
    newest.meta["Index"] = json!(index + 1);
    newest.meta["ID"] = json!(format!("{term}-{}-1", index + 1));
    newest.copy_to(&server);
    write_file(
        &server,
        "convene/moved-snapshot/meta.json",
        "an earlier start's",
    );

    start_with(
        &mut server,
        &consul_binary(),
        &SINGLE_SERVER.map(str::to_owned),
        &[WAL],
    );
    server.until_logged("Ready");
    assert_eq!(server.count(MOVED), 2);
    assert_eq!(server.json("convene/moved-snapshot/meta.json"), newest.meta);
    let name = older.meta["ID"].as_str().unwrap();
    let kept = server.json(&format!("convene/moved-snapshot/{name}/meta.json"));
    assert_eq!(kept, older.meta);
}

#[test]
#[ignore = "needs consul"]
fn wal_is_checked_and_kept_although_the_config_selects_bolt() {
    let mut server = interrupted_single_server();
    let command = server.consul(&consul_binary(), &["-server", BOLT]);
    server.run(&SINGLE_SERVER, &command);
    server.until_logged("Ready");
    assert_eq!(
        (server.count(MOVED), server.count("RaftLogIgnored")),
        (1, 1)
    );
    assert!(!server.data.join("raft/raft.db").exists());
}

#[test]
#[ignore = "needs consul"]
fn start_waits_for_the_lock_of_a_killed_agent() {
    let mut server = interrupted_single_server();
    let store = fs::File::open(server.data.join("raft/wal/wal-meta.db")).unwrap();
    store.lock().unwrap();
    let command = server.consul(&consul_binary(), &["-server"]);
    spawn_init(&mut server, &SINGLE_SERVER, &command);
    server.until_logged("VolumeInUse");
    store.unlock().unwrap();
    assert_eq!(server.wait_for_exit(), 0);
    assert_eq!(server.count(MOVED), 1);
}

/// The other servers are lost before the first has continued its log beyond the moved snapshot.
#[test]
#[ignore = "needs consul"]
fn recovery_waits_until_a_newer_snapshot_is_moved_back_or_deleted() {
    for (program, expected) in [("mv", "backup"), ("rm", "live")] {
        let (mut cluster, backup) = Cluster::three(BOLT);
        cluster.interrupt(&backup);
        cluster.servers.drain(1..).for_each(|mut it| it.kill());
        cluster.start(0);
        let server = &mut cluster.servers[0];
        server.until_no_leader();
        assert_eq!(recover(server, &["--yes"]), (78, vec![]));
        server.kill();
        write_peers_json(server, &[]);
        cluster.start(0);
        run_printed_command(
            &cluster.servers[0].until_logged("MovedSnapshotNewer"),
            program,
        );
        assert_eq!(cluster.data(), expected);
    }
}
