//! Tests real servers whose disks hang or fill up.

use super::degraded::{PROBE_PORT, probe, with_probes};
use super::new_address::STAYS_ALIVE;
use super::pods::{Pods, TOKEN, make_leader};
use nix::sys::signal::Signal;
use std::fs::{self, File};
use std::net::SocketAddr;
use std::thread::{scope, sleep};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use support::command::consul_binary;
use support::deadline::BoundedOutput;
use support::disk::LoopDisk;
use support::http::request;
use support::local_cluster::{NO_DEAD_SERVER_CLEANUP, SLOW_ELECTIONS};
use support::server::{LocalServer, has_exited};
use support::wait::within;

/// WAL segments so small that a few writes fill one.
const SMALL_SEGMENTS: &str =
    r#"-hcl=raft_logstore { backend = "wal", wal { segment_size_mb = 1 } }"#;

/// Makes Raft log when it starts or aborts a replication pipeline.
const LOG_PIPELINE_EVENTS: &str = "-log-level=info";

/// An amount of free space that is too small for a new WAL segment.
const TOO_FEW_BYTES: u64 = 600_000;

/// Servers with a disk each. Server 0 is the leader. ACLs are enabled, and convene has no token.
struct DiskCluster {
    disks: Vec<LoopDisk>,
    pods: Pods,
}

impl DiskCluster {
    fn formed(size: usize, disk_timeout: &str) -> Self {
        Self::formed_with(size, ("CONVENE_DISK_TIMEOUT", disk_timeout))
    }

    /// Forms the cluster with this environment variable set on each server.
    fn formed_with(size: usize, (name, value): (&str, &str)) -> Self {
        let consul = consul_binary();
        let acls = format!(
            r#"-hcl=acl {{
                enabled = true, default_policy = "deny"
                tokens {{ initial_management = "{TOKEN}", agent = "{TOKEN}" }}
            }}"#
        );
        let flags = [
            SLOW_ELECTIONS,
            SMALL_SEGMENTS,
            NO_DEAD_SERVER_CLEANUP,
            STAYS_ALIVE,
            LOG_PIPELINE_EVENTS,
            &acls,
        ];
        let mut disks = Vec::new();
        let pods = Pods::formed_with(consul, size, &flags, |server| {
            disks.push(LoopDisk::mount(&server.data, 200 << 20).unwrap());
            with_probes(server);
            server
                .set(name, value)
                .set("CONVENE_LEAVE", "never")
                .set("CONVENE_GRACE_PERIOD", "1h");
        });
        let cluster = Self { disks, pods };
        cluster.pods.servers[0].put("before", "value");
        cluster.until_healthy("before");
        make_leader(&cluster.pods.servers[0]);
        cluster
    }

    /// Waits until each server is ready, accepts a write, and has `key` in its local state.
    fn until_healthy(&self, key: &str) {
        for server in &self.pods.servers {
            server.until("readiness", || {
                (probe(server, "/ready")?.0 == 200 && probe(server, "/serving")?.0 == 200)
                    .then_some(())
            });
            server.put("accepted", "value");
            server.until_key(key);
        }
    }

    /// Fills the disks of these followers under concurrent writes, then frees the space. Returns
    /// whether replication to one of them is stuck.
    fn fill_under_load(&self, followers: &[usize]) -> bool {
        let servers = &self.pods.servers;
        for follower in followers {
            self.disks[*follower].fill(TOO_FEW_BYTES).unwrap();
            servers[*follower].until_logged("VolumeNotWritable");
        }
        let api = SocketAddr::new(servers[0].ip, 8500);
        let (path, value) = (format!("/v1/kv/load?token={TOKEN}"), "x".repeat(4_000));
        let write = || request(api, "PUT", &path, &value).is_some_and(|(status, _)| status == 200);
        // Together, these writes fill two WAL segments.
        scope(|scope| {
            for _ in 0..16 {
                scope.spawn(|| (0..32).all(|_| write()));
            }
        });
        for follower in followers {
            until_sealed(&servers[*follower], &servers[0]);
        }
        let is_stuck = self.is_replication_stuck(followers);
        // If the agents restarted together, the leader would lose quorum and step down.
        for follower in followers {
            self.disks[*follower].make_space().unwrap();
            servers[*follower].until_logged("AgentRestarted");
        }
        is_stuck
    }

    /// Whether the leader has failed to abort its replication pipeline to one of these followers,
    /// whose logs are sealed. This is a race in Raft, which a test can make likely but cannot
    /// force.
    fn is_replication_stuck(&self, followers: &[usize]) -> bool {
        // The leader aborts a pipeline either at the first rejection or never.
        sleep(Duration::from_secs(2));
        let log = self.pods.servers[0].output();
        followers.iter().any(|follower| {
            let peer = format!(" {}:8300}}", self.pods.servers[*follower].ip);
            log.lines()
                .rfind(|line| line.contains(&peer) && line.contains("pipelin"))
                .is_some_and(|line| line.contains("pipelining replication"))
        })
    }

    /// Asserts the agent restart counts. If replication `is_stuck`, the leader may restart once,
    /// but need not, since any other election also clears the fault.
    fn assert_restarts(&self, is_stuck: bool, followers: [usize; 2]) {
        let restarts = self.restarts();
        assert!(restarts[0] <= usize::from(is_stuck), "{restarts:?}");
        assert_eq!(restarts[1..], followers);
    }

    fn restarts(&self) -> Vec<usize> {
        let servers = self.pods.servers.iter();
        servers.map(|it| it.count("AgentRestarted")).collect()
    }
}

/// Attempts one large write. Three of them fill a WAL segment.
fn try_large_write(server: &LocalServer) -> bool {
    server.agent().put("large", &"x".repeat(400_000))
}

fn until_probe_fails(server: &LocalServer, path: &str, reason: &str) {
    server.until(&format!("{path}: {reason}"), || {
        (probe(server, path)? == (503, reason.to_owned())).then_some(())
    });
}

fn until_metric(server: &LocalServer, name: &str, minimum: u64) {
    server.until(name, || {
        let (_, text) = request(
            SocketAddr::new(server.ip, PROBE_PORT),
            "GET",
            "/metrics",
            "",
        )?;
        let value = text.lines().find_map(|line| line.strip_prefix(name))?;
        (value.trim().parse::<u64>().unwrap() >= minimum).then_some(())
    });
}

/// Waits until a server has failed to create its next WAL segment.
fn until_sealed(server: &LocalServer, leader: &LocalServer) {
    server.until("a sealed log", || {
        try_large_write(leader);
        server.output().contains("segment is sealed").then_some(())
    });
}

#[test]
#[ignore = "needs consul, root, loop devices"]
fn leader_with_a_hung_disk_is_replaced_and_rejoins() {
    let cluster = DiskCluster::formed(3, "10s");
    let (leader, follower) = (&cluster.pods.servers[0], &cluster.pods.servers[1]);
    // A disk that takes a second per write is slow, not hung.
    for _ in 0..12 {
        let _frozen = cluster.disks[0].freeze().unwrap();
        sleep(Duration::from_secs(1));
    }
    assert_eq!(cluster.restarts(), [0, 0, 0]);

    make_leader(leader);
    let frozen = cluster.disks[0].freeze().unwrap();
    follower.put("meanwhile", "value");
    until_probe_fails(leader, "/serving", "DiskHangs");
    // The killed agent's ports are still open. Probe repeatedly, since the first results are
    // cached.
    for _ in 0..5 {
        assert_eq!(probe(leader, "/live").unwrap().0, 200);
        sleep(Duration::from_secs(1));
    }
    until_metric(leader, "convene_disk_wait_seconds", 10);
    drop(frozen);
    cluster.until_healthy("meanwhile");
    assert_eq!(cluster.restarts(), [1, 0, 0]);
}

/// Creates the files of a snapshot restore that Raft started at `started` and is still fsyncing.
fn simulate_restore(server: &LocalServer, megabytes: u64, started: SystemTime) {
    let term = server.until("its term", || {
        let agent = server.get("/v1/agent/self");
        agent["Stats"]["raft"]["term"].as_str().map(str::to_owned)
    });
    let started = started.duration_since(UNIX_EPOCH).unwrap().as_millis();
    let directory = server
        .data
        .join(format!("raft/snapshots/{term}-1000000-{started}.tmp"));
    fs::create_dir(&directory).unwrap();
    File::create(directory.join("state.bin"))
        .unwrap()
        .set_len(megabytes * 1_000_000)
        .unwrap();
}

#[test]
#[ignore = "needs consul, root, loop devices"]
fn restore_in_progress_delays_the_kill_but_a_leftover_does_not() {
    let before_start = SystemTime::now();
    let cluster = DiskCluster::formed(3, "5s");
    let (leader, follower) = (&cluster.pods.servers[0], &cluster.pods.servers[1]);
    // If this leftover were taken into account, the test would time out before the kill.
    simulate_restore(leader, 900, before_start);
    simulate_restore(leader, 25, SystemTime::now());
    let frozen = cluster.disks[0].freeze().unwrap();
    until_metric(leader, "convene_disk_wait_seconds", 18);
    assert_eq!(
        (leader.count("AgentRestarted"), leader.count("DiskSlow")),
        (0, 0)
    );
    leader.until_logged("AgentRestarted");
    follower.put("meanwhile", "value");
    drop(frozen);
    cluster.until_healthy("meanwhile");
}

#[test]
#[ignore = "needs consul, root, loop devices"]
fn leader_with_a_slow_disk_transfers_leadership() {
    let cluster = DiskCluster::formed_with(3, ("CONSUL_HTTP_TOKEN", TOKEN));
    let (leader, follower) = (&cluster.pods.servers[0], &cluster.pods.servers[1]);
    leader.until("DiskSlow", || {
        let _frozen = cluster.disks[0].freeze().unwrap();
        within(Duration::from_secs(9), Duration::from_millis(50), || {
            leader.logged("DiskSlow")
        })
    });
    follower.until("another leader", || {
        follower.leader().filter(|ip| *ip != leader.ip)
    });
    cluster.until_healthy("before");
    assert_eq!(cluster.restarts(), [0, 0, 0]);
}

#[test]
#[ignore = "needs consul, root, loop devices"]
fn follower_delays_its_restart_while_the_leaders_disk_hangs() {
    let mut cluster = DiskCluster::formed(3, "0");
    let frozen = cluster.disks[0].freeze().unwrap();
    assert!(!try_large_write(&cluster.pods.servers[0]));
    let stopping = &mut cluster.pods.servers[1];
    stopping.signal(Signal::SIGTERM);
    sleep(Duration::from_secs(8));
    assert_eq!(stopping.count("Restarting"), 0);
    drop(frozen);
    assert_eq!(
        (stopping.wait_for_exit(), stopping.count("Restarting")),
        (0, 1)
    );
}

#[test]
#[ignore = "needs consul, root, loop devices"]
fn follower_with_a_hung_disk_does_not_count_toward_quorum() {
    let mut cluster = DiskCluster::formed(3, "0");
    let [leader, stopping, hung] = &mut cluster.pods.servers[..] else {
        unreachable!()
    };
    let frozen = cluster.disks[2].freeze().unwrap();
    leader.put("meanwhile", "value");
    stopping.signal(Signal::SIGTERM);
    until_probe_fails(hung, "/serving", "NotStoring");
    until_probe_fails(hung, "/ready", "NotStoring");
    until_metric(hung, "convene_log_stalled_seconds", 30);
    hung.until("an exec probe that fails", || {
        let output = hung.convene(["check", "ready"]).bounded_output().unwrap();
        output.stdout.starts_with(b"NotStoring").then_some(())
    });
    assert!(!has_exited(stopping.pid()));
    leader.put("later", "value");

    drop(frozen);
    assert_eq!(
        (stopping.wait_for_exit(), stopping.count("Restarting")),
        (0, 1)
    );
    cluster.pods.start(1);
    cluster.until_healthy("later");
    assert_eq!(cluster.restarts(), [0, 0, 0]);
}

/// The logs of all followers also stall after `consul snapshot restore`.
#[test]
#[ignore = "needs consul, root, loop devices"]
fn servers_stay_ready_and_running_when_all_disks_hang() {
    let cluster = DiskCluster::formed(3, "10s");
    let servers = &cluster.pods.servers;
    let followers = [1, 2].map(|number| cluster.disks[number].freeze().unwrap());
    assert!(!try_large_write(&servers[0]));
    let leader = cluster.disks[0].freeze().unwrap();
    until_metric(&servers[0], "convene_disk_wait_seconds", 25);
    for follower in &servers[1..] {
        until_metric(follower, "convene_log_stalled_seconds", 33);
    }
    for server in servers {
        assert_eq!(server.count("NotStoring"), 0);
        assert_eq!(probe(server, "/serving").unwrap().0, 200);
        server.until_logged("DiskHangs");
        server.until_key("before");
    }
    drop(leader);
    drop(followers);
    cluster.until_healthy("before");
    assert_eq!(cluster.restarts(), [0, 0, 0]);
}

#[test]
#[ignore = "needs consul, root, loop devices"]
fn single_server_with_a_hung_disk_runs_until_sigterm() {
    let mut cluster = DiskCluster::formed(1, "2s");
    let server = &mut cluster.pods.servers[0];
    let frozen = cluster.disks[0].freeze().unwrap();
    until_metric(server, "convene_disk_wait_seconds", 8);
    server.until_key("before");
    // A restart normally writes to the volume, which would block here.
    server.signal(Signal::SIGTERM);
    server.until("the agent to exit", || {
        server.leader().is_none().then_some(())
    });
    drop(frozen);
    assert_eq!(
        (server.wait_for_exit(), server.count("AgentRestarted")),
        (0, 0)
    );
}

#[test]
#[ignore = "needs consul, root, loop devices"]
fn follower_catches_up_after_its_disk_was_full() {
    let cluster = DiskCluster::formed(3, "20s");
    let (leader, full) = (&cluster.pods.servers[0], &cluster.pods.servers[2]);
    cluster.disks[2].fill(TOO_FEW_BYTES).unwrap();
    full.until_logged("VolumeNotWritable");
    until_sealed(full, leader);
    leader.put("meanwhile", "value");
    assert_eq!(cluster.restarts(), [0, 0, 0]);
    let is_stuck = cluster.is_replication_stuck(&[2]);
    cluster.disks[2].make_space().unwrap();
    cluster.until_healthy("meanwhile");
    cluster.assert_restarts(is_stuck, [0, 1]);
}

#[test]
#[ignore = "needs consul, root, loop devices"]
fn leader_with_stuck_replication_to_one_follower_transfers_leadership() {
    let cluster = DiskCluster::formed_with(3, ("CONSUL_HTTP_TOKEN", TOKEN));
    let leader = &cluster.pods.servers[0];
    let is_stuck = cluster.fill_under_load(&[2]);
    leader.put("meanwhile", "value");
    cluster.until_healthy("meanwhile");
    assert!(leader.count("ReplicationStuck") <= usize::from(is_stuck));
    assert_eq!(cluster.restarts(), [0, 0, 1]);
}

#[test]
#[ignore = "needs consul, root, loop devices"]
fn leader_with_stuck_replication_to_all_followers_restarts() {
    let cluster = DiskCluster::formed(3, "20s");
    let is_stuck = cluster.fill_under_load(&[1, 2]);
    cluster.pods.servers[0].put("after", "value");
    cluster.until_healthy("after");
    cluster.assert_restarts(is_stuck, [1, 1]);
}

/// Servers restart after Raft has cut entries off their logs. raft-wal 0.3.0 seals such a segment
/// without an index, and then cannot reopen it. The modified Consul 1.16.3 has raft-wal 0.4.1.
#[test]
#[ignore = "needs consul, consul 1.16.3, root, loop devices"]
fn all_servers_recover_when_full_disks_are_freed_one_by_one() {
    let cluster = DiskCluster::formed(3, "20s");
    let servers = &cluster.pods.servers;
    for (disk, server) in cluster.disks.iter().zip(servers) {
        disk.fill(TOO_FEW_BYTES).unwrap();
        server.until_logged("VolumeNotWritable");
    }
    until_sealed(&servers[0], &servers[0]);
    cluster.disks[0].make_space().unwrap();
    // Free the other disks only after the first server is the leader again.
    servers[0].until_logged("AgentRestarted");
    for follower in &servers[1..] {
        until_metric(follower, "convene_log_stalled_seconds", 1);
    }
    for disk in &cluster.disks[1..] {
        disk.make_space().unwrap();
    }
    cluster.until_healthy("before");
    assert_eq!(cluster.restarts(), [1, 1, 1]);
}

#[test]
#[ignore = "needs consul, root, loop devices"]
fn almost_full_volume_without_failed_writes_causes_no_restart() {
    let mut cluster = DiskCluster::formed(3, "20s");
    let [survivor, lost @ ..] = &mut cluster.pods.servers[..] else {
        unreachable!()
    };
    cluster.disks[0].fill(30 << 20).unwrap();
    survivor.until_logged("VolumeNotWritable");
    cluster.disks[0].make_space().unwrap();
    until_metric(survivor, "convene_volume_free_bytes", 64 << 20);
    // convene samples the log index once a second, and must observe it growing.
    for _ in 0..10 {
        survivor.put("after", "value");
        sleep(Duration::from_secs(1));
    }
    lost.iter_mut().for_each(LocalServer::kill);
    until_probe_fails(survivor, "/ready", "NoLeader");
    // With a sealed log, the agent would be restarted after 15 s.
    sleep(Duration::from_secs(20));
    assert!(survivor.agent().read("/v1/kv/after?stale").is_some());
    assert_eq!(survivor.count("AgentRestarted"), 0);
}

/// A restore starts with a scratch file in `TMPDIR`, and a leadership transfer would abort it.
#[test]
#[ignore = "needs consul, root, loop devices"]
fn scratch_file_prevents_the_transfer_but_not_the_kill_of_a_hung_leader() {
    let temp_dir = tempfile::tempdir().unwrap();
    let cluster = DiskCluster::formed_with(3, ("TMPDIR", temp_dir.path().to_str().unwrap()));
    let leader = &cluster.pods.servers[0];
    // If convene could not read the block device's write counter, a file of this size would delay
    // the kill until the test times out.
    File::create(temp_dir.path().join("snapshot123"))
        .unwrap()
        .set_len(900_000_000)
        .unwrap();
    let _frozen = cluster.disks[0].freeze().unwrap();
    leader.until_logged("AgentRestarted");
    assert_eq!(leader.count("DiskSlow"), 0);
}
