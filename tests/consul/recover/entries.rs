//! Tests that a recovery keeps every kind of data, however the server is started.
//!
//! Only Consul 1.22 and later drops entries. With an older one, these tests run a copy that reports
//! 1.22.6, and check the steps that convene takes against that loss. `cli::run::stand_in` makes the
//! request that Consul would.

use super::write_peers_json;
use convene_consul::raft_files::Replay;
use reqwest::Method;
use serde_json::json;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use support::backup::Backup;
use support::command::{consul_binary, consul_reporting_1_22};
use support::deadline::BoundedOutput;
use support::fake_agent::SINGLE_SERVER;
use support::local_cluster::{three_servers, until_ready, until_voters};
use support::server::{LocalServer, descendants};
use support::subcommands::{init, recover, start_agent};
use support::whole_state::WholeState;

/// How convene starts an agent.
#[derive(Debug, Clone, Copy)]
enum StartMode {
    Run,
    Exec,
    Init,
}

/// Three servers, of which the first survives and is recovered.
struct RecoveryCluster {
    servers: [LocalServer; 3],
    options: [String; 2],
    consul: PathBuf,
    start_mode: StartMode,
    state: Option<WholeState>,
}

impl RecoveryCluster {
    fn without_quorum(start_mode: StartMode) -> Self {
        let mut this = Self::formed(start_mode);
        this.lose_quorum();
        this
    }

    fn formed(start_mode: StartMode) -> Self {
        let (servers, options) = three_servers();
        let consul = consul_reporting_1_22(&servers[0].file(""));
        let mut this = Self {
            servers,
            options,
            consul,
            start_mode,
            state: None,
        };
        (0..3).for_each(|number| this.start(number));
        this.servers.iter().for_each(until_ready);
        this
    }

    /// Writes every kind of data to the three servers, then kills two of them.
    fn lose_quorum(&mut self) {
        let [first, others @ ..] = &mut self.servers;
        self.state = Some(first.store_without_large_value());
        others.iter_mut().for_each(LocalServer::kill);
        first.until_no_leader();
    }

    fn start(&mut self, number: usize) {
        let server = &mut self.servers[number];
        let command = server.consul(&self.consul, &["-server"]);
        let [expect, discover] = self.options.each_ref().map(String::as_str);
        match self.start_mode {
            StartMode::Run => server.run(&[expect, discover], &command),
            StartMode::Exec => server.run(&[expect, discover, "--exec"], &command),
            StartMode::Init => {
                assert_eq!(init(server, &[expect, discover], &command), 0);
                start_agent(server, &command);
            }
        }
    }

    #[track_caller]
    fn recover(&self) {
        let [first, second, third] = &self.servers;
        let lost = format!("--lost={},{}", second.ip, third.ip);
        assert_eq!(recover(first, &["--yes", &lost]), (0, vec![]));
    }

    /// Starts the lost servers with empty volumes, and asserts that every server has all the data.
    #[track_caller]
    fn assert_no_data_lost(&mut self) {
        until_voters(&self.servers[0], 1);
        for number in 1..3 {
            self.servers[number].wipe();
            self.start(number);
        }
        until_voters(&self.servers[0], 3);
        for server in &self.servers {
            server.assert_has(self.state.as_ref().unwrap());
        }
    }

    /// Recovers the stopped first server, and asserts that a snapshot of its log kept all data.
    #[track_caller]
    fn assert_recovers_through_a_snapshot(&mut self) {
        self.recover();
        assert!(self.has_recovery_snapshot());
        self.start(0);
        self.assert_no_data_lost();
        assert_eq!(self.servers[0].count("RecoveryDropsEntries"), 0);
    }

    /// Lists a directory on the first server's volume.
    fn files(&self, directory: &str) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.servers[0].data.join(directory));
        let entries = entries.into_iter().flatten().flatten();
        entries.map(|entry| entry.path()).collect()
    }

    /// Whether the first server has a snapshot that a recovery built from a copy of its log.
    fn has_recovery_snapshot(&self) -> bool {
        let snapshots = self.files("raft/snapshots");
        snapshots.iter().any(|it| it.join("for-recovery").exists())
    }

    /// Gives the first server's snapshots a time in the future.
    fn postdate_snapshots(&self) {
        for snapshot in self.files("raft/snapshots") {
            let mut meta: serde_json::Value =
                serde_json::from_slice(&fs::read(snapshot.join("meta.json")).unwrap()).unwrap();
            let name = format!("{}0", meta["ID"].as_str().unwrap());
            meta["ID"] = json!(name);
            fs::write(snapshot.join("meta.json"), meta.to_string()).unwrap();
            fs::rename(&snapshot, snapshot.with_file_name(name)).unwrap();
        }
    }

    /// Sets the first server's PATH to a directory that holds only `program`, named `consul`.
    fn set_consul_on_path(&mut self, program: Option<&Path>) {
        let directory = self.servers[0].file("bin");
        fs::create_dir_all(&directory).unwrap();
        if let Some(program) = program {
            std::os::unix::fs::symlink(program, directory.join("consul")).unwrap();
        }
        self.servers[0].set("PATH", directory.to_str().unwrap());
    }
}

#[test]
#[ignore = "needs consul"]
fn run_keeps_all_entries_and_restores_the_users_environment() {
    for start_mode in [StartMode::Run, StartMode::Exec] {
        let mut cluster = RecoveryCluster::without_quorum(start_mode);
        let notices = cluster.servers[0].count("StartCanDropEntries");
        assert_eq!(notices, usize::from(matches!(start_mode, StartMode::Exec)));
        cluster.servers[0].kill();
        cluster.recover();
        // This environment variable makes Consul's own API client fail before it sends a request.
        cluster.servers[0].set("CONSUL_CAPATH", "/missing");
        cluster.start(0);
        cluster.assert_no_data_lost();
        let environments: String = descendants(cluster.servers[0].pid())
            .iter()
            .filter_map(|pid| fs::read_to_string(format!("/proc/{pid}/environ")).ok())
            .collect();
        assert!(environments.contains("CONSUL_CAPATH"), "{start_mode:?}");
        assert!(!environments.contains("CONSUL_HTTP_ADDR"), "{start_mode:?}");
    }
}

#[test]
#[ignore = "needs consul"]
fn container_restart_after_init_keeps_all_entries() {
    let mut cluster = RecoveryCluster::without_quorum(StartMode::Init);
    // An agent that starts without a leader does not apply its log, so its own snapshot would lack
    // those entries.
    cluster.servers[0].kill();
    cluster.start(0);
    let first = &cluster.servers[0];
    first.until("the agent's HTTP API", || {
        first.get("/v1/agent/self").as_object().map(drop)
    });
    cluster.recover();
    assert!(cluster.has_recovery_snapshot());
    assert!(!cluster.servers[0].data.join("convene/log-copy").exists());
    // Kubernetes does not run the init container again.
    let first = &mut cluster.servers[0];
    first.kill();
    start_agent(first, &first.consul(&cluster.consul, &["-server"]));
    cluster.assert_no_data_lost();
}

#[test]
#[ignore = "needs consul"]
fn offline_recovery_after_init_keeps_all_entries() {
    let mut cluster = RecoveryCluster::without_quorum(StartMode::Init);
    cluster.servers[0].kill();
    cluster.set_consul_on_path(Some(&cluster.consul.clone()));
    // The probe saves the Raft peers only every five minutes. The log has the current ones.
    let first = &cluster.servers[0];
    let mut state = first.json("convene/state.json");
    let id = fs::read_to_string(first.data.join("node-id")).unwrap();
    state["raft_peers"] =
        json!([{"id": id, "address": format!("{}:8300", first.ip), "voter": true}]);
    fs::write(first.data.join("convene/state.json"), state.to_string()).unwrap();
    cluster.assert_recovers_through_a_snapshot();
}

#[test]
#[ignore = "needs consul"]
fn earlier_snapshot_from_a_clock_that_was_ahead_is_not_mistaken_for_the_new_one() {
    let mut cluster = RecoveryCluster::formed(StartMode::Init);
    Backup::save(&cluster.servers[0]);
    cluster.lose_quorum();
    cluster.servers[0].kill();
    cluster.postdate_snapshots();
    cluster.set_consul_on_path(Some(&cluster.consul.clone()));
    cluster.assert_recovers_through_a_snapshot();
}

/// Raft would load that snapshot with its old voters, instead of the recovery's.
#[test]
#[ignore = "needs consul"]
fn recovery_changes_nothing_if_a_snapshot_from_the_future_covers_the_whole_log() {
    let mut cluster = RecoveryCluster::without_quorum(StartMode::Init);
    cluster.servers[0].kill();
    cluster.set_consul_on_path(Some(&cluster.consul.clone()));
    // A first recovery provides a snapshot of the whole log.
    cluster.recover();
    let peers_json = cluster.servers[0].data.join("raft/peers.json");
    fs::remove_file(&peers_json).unwrap();
    for snapshot in cluster.files("raft/snapshots") {
        fs::remove_file(snapshot.join("for-recovery")).unwrap();
    }
    cluster.postdate_snapshots();
    let [first, second, third] = &cluster.servers;
    let lost = format!("--lost={},{}", second.ip, third.ip);
    let code = convene_report::Reason::RecoveryDropsEntries.exit_code() as i32;
    assert_eq!(recover(first, &["--yes", &lost]), (code, vec![]));
    assert!(!peers_json.exists() && !cluster.has_recovery_snapshot());
}

#[test]
#[ignore = "needs consul"]
fn init_warns_and_archives_the_log_if_recover_has_no_consul_binary() {
    let mut cluster = RecoveryCluster::without_quorum(StartMode::Init);
    cluster.servers[0].kill();
    cluster.set_consul_on_path(None);
    cluster.recover();
    cluster.start(0);
    assert_eq!(cluster.servers[0].count("RecoveryDropsEntries"), 1);
    until_voters(&cluster.servers[0], 1);

    // The archive still has all entries.
    cluster.servers[0].kill();
    let [archive] = cluster.files("convene/archive").try_into().unwrap();
    let raft = cluster.servers[0].data.join("raft");
    fs::remove_dir_all(&raft).unwrap();
    fs::rename(archive.join("raft"), raft).unwrap();
    cluster.start_mode = StartMode::Run;
    cluster.start(0);
    cluster.assert_no_data_lost();
}

#[test]
#[ignore = "needs consul"]
fn failed_snapshot_changes_nothing() {
    let mut cluster = RecoveryCluster::without_quorum(StartMode::Init);
    cluster.servers[0].kill();
    cluster.set_consul_on_path(Some(Path::new("/bin/false")));
    let [first, second, third] = &cluster.servers;
    let before = (cluster.files("raft"), first.json("convene/state.json"));
    let lost = format!("--lost={},{}", second.ip, third.ip);
    assert_eq!(recover(first, &["--yes", &lost]), (78, vec![]));
    let after = (cluster.files("raft"), first.json("convene/state.json"));
    assert_eq!(after, before);
    assert!(!first.data.join("convene/log-copy").exists());
}

/// The snapshot can contain entries that the next leader overwrites.
#[test]
#[ignore = "needs consul"]
fn cancelled_recovery_deletes_its_snapshot() {
    let mut cluster = RecoveryCluster::without_quorum(StartMode::Init);
    cluster.recover();
    // A snapshot taken by the agent itself would be newer, and could lack entries.
    assert_eq!(cluster.files("raft/snapshots").len(), 1);
    assert!(cluster.has_recovery_snapshot());
    cluster.servers[0].kill();
    (1..3).for_each(|number| cluster.start(number));
    cluster.servers[1].until_leader();
    // Only `convene run` prevents an agent from dropping entries when it joins a leader.
    cluster.start_mode = StartMode::Run;
    cluster.start(0);
    cluster.servers[0].until_logged("RecoveryVoid");
    assert!(!cluster.has_recovery_snapshot());
    cluster.servers[0].assert_has(cluster.state.as_ref().unwrap());
}

#[test]
#[ignore = "needs consul, root, unshare"]
fn running_agent_takes_the_snapshot_when_memory_is_low() {
    let mut cluster = RecoveryCluster::without_quorum(StartMode::Init);
    let [first, second, third] = &cluster.servers;
    assert_eq!(first.count("StartCanDropEntries"), 1);
    let lost = format!("--lost={},{}", second.ip, third.ip);
    let recover = first.convene(["recover", "--yes", &lost]);
    let in_small_container = r#"mount -t tmpfs none /sys/fs/cgroup && cd /sys/fs/cgroup &&
        echo 209715200 >memory.max && echo anon 120000000 >memory.stat && exec "$0" "$@""#;
    let recovered = Command::new("unshare")
        .args(["--mount", "sh", "-c", in_small_container])
        .arg(recover.get_program())
        .args(recover.get_args())
        .env_clear()
        .envs(
            recover
                .get_envs()
                .map(|(name, value)| (name, value.unwrap())),
        )
        .bounded_output()
        .unwrap();
    assert!(recovered.status.success(), "{recovered:?}");
    let [snapshot] = cluster.files("raft/snapshots").try_into().unwrap();
    assert!(!snapshot.join("for-recovery").exists());
    assert_eq!(cluster.files("convene/archive").len(), 1);
    cluster.servers[0].kill();
    cluster.start(0);
    cluster.servers[0].assert_has(cluster.state.as_ref().unwrap());
    assert_eq!(cluster.servers[0].count("RecoveryDropsEntries"), 0);
}

#[test]
#[ignore = "needs consul"]
fn recovery_keeps_all_entries_behind_a_wrapper() {
    let consul = consul_binary();
    for (script, warnings) in [
        (
            r#"export CONSUL_HTTP_ADDR=$POD_IP:8501 CONSUL_HTTP_SSL=true; exec "$@""#,
            0,
        ),
        (r#"[ "$2" = agent ] && exec "$@""#, 1),
    ] {
        let mut server = LocalServer::new("consul-server-0");
        let wrapper = ["sh", "-c", script, "sh"].map(str::to_owned).to_vec();
        let command = [wrapper, server.consul(&consul, &["-server"])].concat();
        server.run(&SINGLE_SERVER, &command);
        let state = server.store_without_large_value();
        assert_eq!(server.count("StartCanDropEntries"), 1);
        server.kill();
        write_peers_json(&server);
        server.run(&SINGLE_SERVER, &command);
        server.assert_has(&state);
        assert_eq!(server.count("RecoveryDropsEntries"), warnings);
    }
}

/// The last log entry is often a registration when a leader loses quorum.
#[test]
#[ignore = "needs consul"]
fn only_mesh_service_registrations_need_a_log_copy() {
    let consul = consul_binary();
    let mut server = LocalServer::new("consul-0");
    server.run_plain(&consul, &["-server", "-bootstrap"]);
    for (name, is_native) in [("plain", false), ("native", true)] {
        let service = json!({"Service": name, "Port": 80, "Connect": {"Native": is_native}});
        let body = json!({"Node": "outside", "Address": "192.0.2.1", "Service": service});
        let index = server.until("a registration", || {
            server
                .agent()
                .request_json(Method::PUT, "/v1/catalog/register", &body.to_string())?;
            server.get(&format!("/v1/catalog/service/{name}"))[0]["CreateIndex"].as_u64()
        });
        let last = Replay::read(&server.data).unwrap().last_droppable;
        // A new cluster deletes all intentions once, and that entry can follow the registration.
        assert!(if is_native {
            last >= Some(index)
        } else {
            last != Some(index)
        });
    }
}
