//! Tests real servers whose Raft log was deleted, but which still have their snapshots.

use super::pods::{node_id, rules};
use std::fs;
use std::path::Path;
use support::backup::Backup;
use support::command::consul_binary;
use support::fake_agent::{SINGLE_SERVER, write_file};
use support::files::read_tree;
use support::kubernetes::Kubernetes;
use support::local_cluster::{put_on_all, start_with, three_servers, until_all_ready};
use support::server::LocalServer;
use support::stateful_set::{MARKER, installed, start};
use support::subcommands::recover;

const BOLT_DB: &str = r#"-hcl=raft_logstore { backend = "boltdb" }"#;
const WAL: &str = r#"-hcl=raft_logstore { backend = "wal" }"#;
/// Makes each snapshot compact the log, as 10,000 writes would.
const SHORT_LOG: &str = "-hcl=raft_trailing_logs = 1";

/// Kills a server, and deletes its log as public advice suggests.
fn delete_log(server: &mut LocalServer) {
    server.kill();
    fs::remove_file(server.data.join("raft/raft.db"))
        .or_else(|_| fs::remove_dir_all(server.data.join("raft/wal")))
        .unwrap();
}

fn snapshots(server: &LocalServer) -> Vec<String> {
    let entries = fs::read_dir(server.data.join("raft/snapshots")).unwrap();
    let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut names: Vec<_> = names.collect();
    names.sort();
    names
}

/// Deletes the log of a single server and starts it again. The server then stores the KV entry
/// `later`, compacts its log and restarts.
fn delete_log_then_compact_and_restart(server: &mut LocalServer, start: impl Fn(&mut LocalServer)) {
    // Each start raises Raft's term.
    for key in ["first", "second"] {
        server.kill();
        start(server);
        server.put(key, "x");
        Backup::save(server);
    }
    delete_log(server);
    start(server);
    server.until_key("second");
    for _ in 0..3 {
        server.put("later", "x");
    }
    // Plain Consul compacts its log, but fails the request, because it deletes the new snapshot.
    server.agent().status("/v1/snapshot?stale");
    server.kill();
    start(server);
}

/// This is why convene gives such a server a log with the snapshot's term.
#[test]
#[ignore = "needs consul"]
fn plain_consul_starts_on_its_snapshot_but_cannot_restart() {
    let consul = consul_binary();
    let mut server = LocalServer::new("consul-server-0");
    delete_log_then_compact_and_restart(&mut server, |server| {
        server.run_plain(&consul, &["-server", "-bootstrap", SHORT_LOG]);
    });
    assert_ne!(server.wait_for_exit(), 0);
    assert!(server.output_since_start().contains("log not found"));
}

fn assert_single_server_survives(server: &mut LocalServer, options: &[&str], store: &str) {
    let consul = consul_binary();
    delete_log_then_compact_and_restart(server, |server| {
        let command = server.consul(&consul, &["-server", SHORT_LOG, store]);
        server.run(options, &command);
        server.until_logged("Ready");
    });
    for key in ["first", "second", "later"] {
        server.until_key(key);
    }
    assert_eq!(server.count("DataLost"), 1);
    assert_eq!(server.count("DataArchived"), 0);
}

#[test]
#[ignore = "needs consul"]
fn single_server_starts_on_its_snapshot_and_keeps_later_writes() {
    let mut server = LocalServer::new("consul-server-0");
    assert_single_server_survives(&mut server, &SINGLE_SERVER, BOLT_DB);
}

#[test]
#[ignore = "needs consul"]
fn single_server_with_a_marker_starts_on_its_snapshot_and_keeps_later_writes() {
    let (kubernetes, [mut server]) = installed::<1>("60s");
    assert_single_server_survives(&mut server, &[], WAL);
    assert!(kubernetes.events().contains(&"DataLost".to_owned()));
}

/// Three servers that have lost their logs and wait. Only the snapshot of the last one has the KV
/// entry `newest`.
struct Outage {
    servers: [LocalServer; 3],
    kubernetes: Option<Kubernetes>,
}

impl Outage {
    fn without_marker(consul: &Path) -> Self {
        let (servers, options) = three_servers();
        Self::cause(consul, servers, &options, BOLT_DB, None)
    }

    fn with_marker(consul: &Path) -> Self {
        let (kubernetes, servers) = installed("60s");
        Self::cause(consul, servers, &[], WAL, Some(kubernetes))
    }

    fn cause(
        consul: &Path,
        mut servers: [LocalServer; 3],
        options: &[String],
        store: &str,
        kubernetes: Option<Kubernetes>,
    ) -> Self {
        for server in &mut servers {
            start_with(server, consul, options, &[store]);
        }
        until_all_ready(&servers);
        put_on_all(&servers, "older", "x");
        for server in &servers {
            Backup::save(server);
        }
        servers[2].put("newest", "x");
        Backup::save(&servers[2]);
        servers.iter_mut().for_each(delete_log);
        for server in &mut servers {
            let before = snapshots(server);
            start_with(server, consul, options, &[store]);
            server.until_logged("RaftLogMissing");
            assert_eq!(snapshots(server), before);
        }
        Self {
            servers,
            kubernetes,
        }
    }

    fn continue_with_the_newest_snapshot(self) {
        let newest = &self.servers[2];
        let ids = self.servers.each_ref().map(node_id);
        let index = Backup::newest(newest).meta["Index"].to_string();
        assert_ne!(newest.count_mentioning("RaftLogMissing", &index), 0);
        write_file(newest, "convene/start-now", "");
        self.servers[1].until_logged("QuorumLost");
        write_file(&self.servers[1], "convene/start-now", "");
        until_all_ready(&self.servers);
        for server in &self.servers {
            server.until_key("newest");
        }
        // One vote elects the first forced server, and the third server joins under a new ID.
        let last_rules = self.servers.each_ref().map(|it| rules(it).pop().unwrap());
        assert_eq!(last_rules, ["Join", "StartNow", "StartNow"]);
        let has_kept_id = [0, 1, 2].map(|at| node_id(&self.servers[at]) == ids[at]);
        assert_eq!(has_kept_id, [false, true, true]);
        let archives = self.servers.each_ref().map(|it| it.count("DataArchived"));
        assert_eq!(archives, [1, 1, 0]);
    }

    /// Gives the servers node IDs that their snapshots don't list, as after replaced disks.
    fn recover_a_server_that_its_snapshot_does_not_list(mut self) {
        let consul = consul_binary();
        for (number, server) in self.servers.iter_mut().enumerate() {
            server.kill();
            let (old_id, new_id) = (
                node_id(server),
                format!("{number:08}-0000-4000-8000-000000000000"),
            );
            for (name, content) in read_tree(&server.data.join("raft/snapshots")) {
                if name.ends_with("meta.json") {
                    let meta = String::from_utf8(content)
                        .unwrap()
                        .replace(&old_id, &new_id);
                    write_file(server, &format!("raft/snapshots/{}", name.display()), meta);
                }
            }
            start(server, &consul);
            let message = server.until_logged("RaftLogMissing")["message"].to_string();
            assert!(message.contains("convene recover"), "{message}");
        }
        let lost = self
            .servers
            .each_ref()
            .map(|it| it.ip.to_string())
            .join(",");
        write_file(&self.servers[2], "convene/start-now", "");
        self.servers[2].until_no_leader();
        let newest = &mut self.servers[2];
        assert_eq!(
            recover(newest, &["--yes", &format!("--lost={lost}")]),
            (0, vec![])
        );
        // As the kubelet restarts the container.
        newest.kill();
        start(newest, &consul);
        until_all_ready(&self.servers);
        for server in &self.servers {
            server.until_key("newest");
        }
    }

    fn discard_the_data(self) {
        for server in &self.servers {
            fs::rename(server.data.join("raft"), server.data.join("raft.old")).unwrap();
        }
        if let Some(kubernetes) = &self.kubernetes {
            for server in &self.servers {
                server.until_logged("ClusterMarkerExists");
            }
            kubernetes.delete(MARKER);
        }
        until_all_ready(&self.servers);
        put_on_all(&self.servers, "new", "x");
        assert!(self.servers.iter().all(|it| !it.agent().has("older")));
    }
}

#[test]
#[ignore = "needs consul"]
fn servers_without_a_marker_continue_with_the_newest_snapshot() {
    Outage::without_marker(&consul_binary()).continue_with_the_newest_snapshot();
}

#[test]
#[ignore = "needs consul"]
fn servers_with_a_marker_continue_with_the_newest_snapshot() {
    Outage::with_marker(&consul_binary()).continue_with_the_newest_snapshot();
}

#[test]
#[ignore = "needs consul"]
fn server_that_its_snapshot_does_not_list_is_forced_and_then_recovered() {
    Outage::with_marker(&consul_binary()).recover_a_server_that_its_snapshot_does_not_list();
}

#[test]
#[ignore = "needs consul"]
fn servers_without_a_marker_bootstrap_once_their_data_is_discarded() {
    Outage::without_marker(&consul_binary()).discard_the_data();
}

#[test]
#[ignore = "needs consul"]
fn servers_with_a_marker_bootstrap_once_their_data_is_discarded() {
    Outage::with_marker(&consul_binary()).discard_the_data();
}
