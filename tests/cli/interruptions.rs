//! Kills convene before each system call that changes its volume, and fails its reads of each file.
//! `strace` injects both faults, so the binary needs no hooks, and new steps are covered as they
//! are added.

use super::recover::{
    BOTH_PEERS_STOPPED, REAL_LOG, leaderless, recovered, serve_leader, serve_with_two_voters,
    three_stopped_servers, write_snapshot, write_state,
};
use convene_consul::raft_files::empty_log;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use support::deadline::BoundedOutput;
use support::fake_agent::{agent, write_file};
use support::files::{Tree, read_tree};
use support::kubernetes::Kubernetes;
use support::server::LocalServer;
use support::stateful_set::{MARKER, STATEFUL_SET};

/// The system calls that change the content of a volume, apart from `openat` with `O_CREAT`.
const CHANGES: &str = "write ftruncate fsync rename renameat renameat2 mkdir mkdirat unlink \
                       unlinkat rmdir copy_file_range sendfile";
/// The groups of system calls that read a file or a directory. Each group fails in one run.
const READS: [&str; 3] = ["openat", "statx", "read,pread64,getdents64"];
/// A Consul 1.22 that applies `peers.json` to the copy of the log.
const RECOVERING_AGENT: &str = r#"[ "$1" != version ] || exec echo Consul v1.22.6
    cd "$CONVENE_DATA_DIR/convene/log-copy/raft" && mkdir -p snapshots/2-9-5 &&
    echo all >snapshots/2-9-5/state.bin && rm peers.json"#;

/// A command, and the volume and the cluster marker on which it starts.
struct Operation {
    kubernetes: Kubernetes,
    server: LocalServer,
    arguments: Vec<String>,
    volume: Tree,
    marker: Value,
    /// The directories that must not depend on a fault.
    compared: &'static [&'static str],
}

/// What a server's next start depends on. New IDs are replaced by numbers.
#[derive(Debug, PartialEq)]
struct Outcome {
    /// The files in the directories that [`Operation::compared`] names.
    files: Tree,
    config_and_marker: String,
}

impl Operation {
    fn init(kubernetes: Kubernetes, server: LocalServer, options: &[&str]) -> Self {
        let agent = agent(&server);
        let agent: Vec<_> = agent.iter().map(String::as_str).collect();
        let arguments = [&["init"], options, &["--"], &agent].concat();
        Self::new(kubernetes, server, &arguments)
    }

    fn new(kubernetes: Kubernetes, server: LocalServer, arguments: &[&str]) -> Self {
        Self {
            arguments: arguments.iter().map(ToString::to_string).collect(),
            volume: read_tree(&server.data),
            marker: kubernetes.get(MARKER),
            compared: &["raft"],
            kubernetes,
            server,
        }
    }

    fn reset(&self) {
        self.server.wipe();
        for (name, content) in &self.volume {
            write_file(&self.server, name.to_str().unwrap(), content);
        }
        self.kubernetes.delete(MARKER);
        if !self.marker.is_null() {
            self.kubernetes.apply(MARKER, self.marker.clone());
        }
    }

    fn run(&self) -> Output {
        let mut command = self.server.convene(&self.arguments);
        command.bounded_output().unwrap()
    }

    /// Resets the volume, and runs the command under `strace`. Returns the trace too.
    fn trace(&self, options: &[String]) -> (Output, String) {
        self.reset();
        let (convene, file) = (
            self.server.convene(&self.arguments),
            self.server.file("trace"),
        );
        let variables = convene.get_envs();
        let output = Command::new("strace")
            .env_clear()
            .envs(variables.filter_map(|(name, value)| Some((name, value?))))
            .args(["--decode-fds=path", "--string-limit=0", "--output"])
            .arg(&file)
            .args(options)
            .arg(convene.get_program())
            .args(convene.get_args())
            .bounded_output();
        (output.unwrap(), fs::read_to_string(file).unwrap())
    }

    /// Runs the command while these system calls fail for a path on the volume.
    fn with_read_error(&self, name: &str, calls: &str) -> Output {
        let filter = format!("--trace-path={}", self.server.data.join(name).display());
        self.trace(&[filter, format!("--inject={calls}:error=EIO")])
            .0
    }

    /// Returns the options that restrict `strace` to the paths that the command uses on the volume.
    /// An archive's name differs between runs, so only the moves into it are traced.
    fn volume_filter(&self) -> Vec<String> {
        let (_, trace) = self.trace(&["--trace=%file,%desc".to_owned()]);
        let paths: BTreeSet<_> = trace
            .split(['<', '>', '"'])
            .filter(|word| word.starts_with(self.server.data.to_str().unwrap()))
            .filter(|path| !path.contains("/archive/"))
            .collect();
        let paths = paths.into_iter();
        paths.map(|path| format!("--trace-path={path}")).collect()
    }

    fn outcome(&self) -> Outcome {
        let mut files = read_tree(&self.server.data);
        files.retain(|name, _| {
            let is_temporary = name.to_str().unwrap().ends_with(".new");
            self.compared.iter().any(|it| name.starts_with(it)) && !is_temporary
        });
        let marker = self.kubernetes.get(MARKER);
        let owners = &marker["metadata"]["ownerReferences"];
        let text = json!([self.server.rendered_config(), marker["data"], owners]).to_string();
        let (mut ids, mut config_and_marker) = (BTreeMap::new(), text.clone());
        for word in text.split(|it: char| !it.is_ascii_hexdigit() && it != '-') {
            if word.len() == 36 {
                let next = ids.len();
                let number = *ids.entry(word).or_insert(next);
                config_and_marker = config_and_marker.replace(word, &format!("new-{number}"));
            }
        }
        Outcome {
            files,
            config_and_marker,
        }
    }

    /// Returns the log and the snapshots, without the files that belong to a recovery.
    fn raft_files(&self) -> impl Iterator<Item = (&PathBuf, &Vec<u8>)> {
        self.volume.iter().filter(|(name, _)| {
            let is_for_recovery = name.ends_with("peers.json")
                || self
                    .volume
                    .contains_key(&name.with_file_name("for-recovery"));
            name.starts_with("raft") && !is_for_recovery
        })
    }

    fn assert_no_file_is_lost(&self, fault: &str) {
        let now = read_tree(&self.server.data);
        for (name, content) in self.raft_files() {
            let is_kept = now.values().any(|other| other == content);
            assert!(is_kept, "{name:?} is lost after {fault}");
        }
    }

    /// Whether the command has archived a Raft file, and whether it lets the agent bootstrap.
    fn drastic_steps(&self) -> [bool; 2] {
        let mut files = self.raft_files();
        let has_archived = files.any(|(name, _)| !self.server.data.join(name).exists());
        let expect = self.server.rendered_config()["bootstrap_expect"].as_u64();
        [has_archived, expect > Some(0)]
    }

    /// Runs all faults, and returns the outcome of an uninterrupted run.
    fn assert_survives_every_fault(&self) -> Outcome {
        let filter = self.volume_filter();
        let (output, trace) = self.trace(&filter);
        assert!(output.status.success(), "{output:?}");
        let (expected, allowed_steps) = (self.outcome(), self.drastic_steps());

        let (mut counts, mut kills) = (BTreeMap::new(), 0);
        for (call, line) in trace
            .lines()
            .filter_map(|it| Some((it.split_once('(')?.0, it)))
        {
            let count = *counts.entry(call).and_modify(|it| *it += 1).or_insert(1);
            if !CHANGES.split(' ').any(|it| it == call) && !line.contains("O_CREAT") {
                continue;
            }
            let (kill, fault) = (format!("--inject={call}:signal=KILL:when={count}"), line);
            let (output, _) = self.trace(&[&filter[..], &[kill]].concat());
            assert_eq!(output.status.code(), None, "no kill before {fault}");
            self.assert_no_file_is_lost(fault);
            let output = self.run();
            assert!(
                output.status.success(),
                "after a kill before {fault}: {output:?}"
            );
            self.assert_no_file_is_lost(fault);
            assert_eq!(self.outcome(), expected, "after a kill before {fault}");
            kills += 1;
        }
        assert!(kills > 10, "{trace}");

        let paths = self.volume.keys().flat_map(|name| name.ancestors());
        let paths: BTreeSet<_> = paths.filter_map(|path| path.to_str()).collect();
        for name in paths.into_iter().filter(|name| !name.is_empty()) {
            for calls in READS {
                let fault = format!("EIO from {calls} on {name}");
                let output = self.with_read_error(name, calls);
                assert_ne!(output.status.code(), Some(101), "{fault}: {output:?}");
                self.assert_no_file_is_lost(&fault);
                for (is_taken, is_allowed) in self.drastic_steps().into_iter().zip(allowed_steps) {
                    assert!(!is_taken || is_allowed, "{fault}: {output:?}");
                }
            }
        }
        expected
    }
}

/// Returns the first of three stopped servers, with a snapshot and gossip state, and the second.
fn member(state: Value) -> (Kubernetes, LocalServer, LocalServer) {
    let (kubernetes, [first, second, _]) = three_stopped_servers();
    let peers = first.json("convene/state.json")["raft_peers"].clone();
    let mut fields = json!({"raft_peers": peers, "marker_id": "first", "by_init": true});
    let changes = state.as_object().unwrap().clone();
    fields.as_object_mut().unwrap().extend(changes);
    write_state(&first, fields);
    write_snapshot(&first, "2-5-1", false);
    write_file(
        &first,
        "serf/local.snapshot",
        "alive: other 192.0.2.1:8301\n",
    );
    kubernetes.apply(MARKER, json!({"data": {"formed": "true", "id": "first"}}));
    (kubernetes, first, second)
}

/// Returns the start of a server that has only a snapshot, and no cluster marker.
fn start_on_snapshot(replicas: u32) -> (Operation, LocalServer) {
    let (kubernetes, server, second) = member(json!({"raft_peers": [], "claim_uid": null}));
    let spec = json!({"replicas": replicas, "volumeClaimTemplates": []});
    kubernetes.apply(STATEFUL_SET, json!({"spec": spec}));
    fs::remove_file(server.data.join("raft/raft.db")).unwrap();
    (Operation::init(kubernetes, server, &[]), second)
}

#[test]
#[ignore = "needs strace"]
fn archiving_before_a_join() {
    let (kubernetes, server, leader) = member(json!({"marker_id": "earlier"}));
    serve_leader(&leader);
    let outcome = Operation::init(kubernetes, server, &[]).assert_survives_every_fault();
    assert_eq!(outcome.files, Tree::new());
}

#[test]
#[ignore = "needs strace"]
fn fresh_adoption() {
    let (kubernetes, server, leader) = member(json!({"namespace": "production"}));
    serve_leader(&leader);
    let operation = Operation {
        compared: &["raft", "serf"],
        ..Operation::init(kubernetes, server, &["--adopt-volume=fresh"])
    };
    assert_eq!(operation.assert_survives_every_fault().files, Tree::new());
}

#[test]
#[ignore = "needs strace"]
fn recovery() {
    let (kubernetes, mut server, _) = member(json!({}));
    // The snapshot lists only one server.
    fs::remove_dir_all(server.data.join("raft/snapshots")).unwrap();
    server.fake_agent(RECOVERING_AGENT);
    let operation = Operation::new(
        kubernetes,
        server,
        &["recover", "--yes", BOTH_PEERS_STOPPED],
    );
    let raft = operation.assert_survives_every_fault().files;
    for name in ["raft/peers.json", "raft/snapshots/2-9-5/for-recovery"] {
        assert!(raft.contains_key(Path::new(name)), "{name}");
    }
}

#[test]
#[ignore = "needs strace"]
fn cancelled_recovery() {
    let (kubernetes, [server, leader, _]) = recovered();
    write_file(&server, "raft/raft.db", REAL_LOG);
    write_snapshot(&server, "2-9-5", true);
    serve_leader(&leader);
    let outcome = Operation::init(kubernetes, server, &[]).assert_survives_every_fault();
    let names = Vec::from_iter(outcome.files.keys().filter_map(|name| name.to_str()));
    assert_eq!(
        names,
        ["raft/peers.info", "raft/peers.json.void", "raft/raft.db"]
    );
}

#[test]
#[ignore = "needs strace"]
fn single_server_on_its_snapshot() {
    let (operation, _) = start_on_snapshot(1);
    // The snapshot, and a new log.
    assert_eq!(operation.assert_survives_every_fault().files.len(), 3);
}

#[test]
#[ignore = "needs strace"]
fn unreadable_snapshot_fails_the_start_unless_there_is_a_leader() {
    let (operation, second) = start_on_snapshot(3);
    let start = || operation.with_read_error("raft/snapshots/2-5-1/meta.json", "read");
    assert_eq!(start().status.code(), Some(78));
    serve_leader(&second);
    assert_eq!(start().status.code(), Some(0));
    operation.assert_no_file_is_lost("the join");
}

#[test]
#[ignore = "needs strace"]
fn skipped_check_of_the_snapshots_is_logged() {
    let (kubernetes, server, _) = member(json!({}));
    write_file(&server, "raft/raft.db", REAL_LOG);
    let operation = Operation::init(kubernetes, server, &[]);
    for (name, calls, is_skipped) in [
        ("no such file", "read", false),
        ("raft/raft.db", "pread64", true),
        ("raft/snapshots/2-5-1/meta.json", "read", true),
        ("raft/snapshots/2-5-1/for-recovery", "statx", true),
    ] {
        let output = operation.with_read_error(name, calls);
        assert!(output.status.success(), "{name}: {output:?}");
        let log = String::from_utf8(output.stderr).unwrap();
        assert_eq!(log.contains("SnapshotNotChecked"), is_skipped, "{name}");
    }
}

#[test]
#[ignore = "needs strace"]
fn backup_is_synced_before_peers_json_is_written() {
    let (kubernetes, server, second) = member(json!({"by_init": false}));
    write_file(&server, "raft/raft.db", empty_log(2));
    let mut responses = leaderless(&server, 9);
    responses["/v1/snapshot"] = json!("backup");
    serve_with_two_voters(&server, &second, responses);
    let operation = Operation::new(
        kubernetes,
        server,
        &["recover", "--yes", BOTH_PEERS_STOPPED],
    );
    let (output, trace) = operation.trace(&["--trace=fsync".to_owned()]);
    let data = operation.server.data.to_str().unwrap();
    let paths = trace.split(['<', '>']);
    let synced: Vec<_> = paths.filter_map(|path| path.strip_prefix(data)).collect();
    assert_eq!(
        synced[..2],
        ["/recovery-2-9.snap.incomplete", ""],
        "{output:?}"
    );
    assert!(synced.contains(&"/raft/peers.json.new"));
}
