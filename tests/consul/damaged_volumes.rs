//! Gives `convene init` real volumes in which files were deleted, emptied or truncated. It must
//! delete no Raft data, and never let a server bootstrap after it has moved such data aside.

use std::fs;
use std::path::{Path, PathBuf};
use support::backup::Backup;
use support::command::consul_binary;
use support::fake_agent::{SINGLE_SERVER, agent, fake, write_file};
use support::files::{Tree, read_tree};
use support::server::LocalServer;
use support::subcommands::spawn_init;

const SEED: u64 = 1;
/// The number of cases that damage several files, in addition to those that damage one.
const COMBINED_CASES: usize = 40;

#[derive(Debug, Clone, Copy)]
enum Damage {
    Deleted,
    TruncatedTo(usize),
}

/// Returns the volume of a killed single server that has written entries after its last snapshot.
fn real_volume(store: &str, snapshots: usize) -> Tree {
    let mut server = LocalServer::new("consul-server-0");
    let store =
        format!(r#"-hcl=raft_logstore {{ backend = "{store}", wal {{ segment_size_mb = 1 }} }}"#);
    let command = server.consul(&consul_binary(), &["-server", &store]);
    server.run(&SINGLE_SERVER, &command);
    server.until_logged("Ready");
    for _ in 0..snapshots {
        server.put("before", "x");
        Backup::save(&server);
    }
    // These fill a WAL segment.
    for _ in 0..3 {
        server.put("large", &"x".repeat(400_000));
    }
    server.put("after", "x");
    server.kill();
    read_tree(&server.data)
}

fn damages(content: &[u8], random: &mut fastrand::Rng) -> [Damage; 3] {
    let length = random.usize(..content.len().max(1));
    [
        Damage::Deleted,
        Damage::TruncatedTo(0),
        Damage::TruncatedTo(length),
    ]
}

fn cases(volume: &Tree) -> Vec<Vec<(&PathBuf, Damage)>> {
    let mut random = fastrand::Rng::with_seed(SEED);
    let mut cases = Vec::new();
    for (name, content) in volume {
        cases.extend(damages(content, &mut random).map(|damage| vec![(name, damage)]));
    }
    for _ in 0..COMBINED_CASES {
        let mut case = Vec::new();
        for (name, content) in volume {
            // Without damage to the log's database, the server just starts.
            if name.extension().is_some_and(|it| it == "db") || random.u8(..4) == 0 {
                let damages = damages(content, &mut random);
                case.push((name, random.choice(damages).unwrap()));
            }
        }
        cases.push(case);
    }
    cases
}

/// Returns the files of the complete snapshots, and the undamaged WAL segments with entries.
fn data_files<'a>(damaged: &'a Tree, intact: &Tree) -> Vec<&'a PathBuf> {
    let is_intact = |name: &Path| damaged.get(name) == intact.get(name);
    let is_data = |name: &&PathBuf| {
        if name.starts_with("raft/snapshots") {
            let files = ["meta.json", "state.bin"];
            return files.iter().all(|it| is_intact(&name.with_file_name(it)));
        }
        is_segment(name) && is_intact(name) && damaged[*name].iter().any(|byte| *byte != 0)
    };
    damaged.keys().filter(is_data).collect()
}

fn is_segment(name: &Path) -> bool {
    name.starts_with("raft/wal") && name.extension().is_some_and(|it| it == "wal")
}

/// Starts `convene init`, and creates `start-now` if it waits. Returns whether it waited.
fn prepare(server: &mut LocalServer, before: &Tree) -> bool {
    let command = agent(server);
    spawn_init(server, &SINGLE_SERVER, &command);
    let waits = server.until("an exit or a wait", || {
        let waits = server.logged("RaftLogMissing").is_some();
        (waits || !server.is_running()).then_some(waits)
    });
    if waits {
        for (name, content) in before.iter().filter(|(name, _)| name.starts_with("raft")) {
            assert!(fs::read(server.data.join(name)).unwrap() == *content);
        }
        write_file(server, "convene/start-now", "");
    }
    waits
}

/// Returns whether convene waited.
fn assert_data_is_safe(intact: &Tree, case: &[(&PathBuf, Damage)]) -> bool {
    let mut before = intact.clone();
    for (name, damage) in case {
        match damage {
            Damage::Deleted => drop(before.remove(*name)),
            Damage::TruncatedTo(length) => before.get_mut(*name).unwrap().truncate(*length),
        }
    }
    let mut server = fake("");
    for (name, content) in &before {
        write_file(&server, name.to_str().unwrap(), content);
    }
    let waited = prepare(&mut server, &before);
    let code = server.wait_for_exit();
    let was_refused = server.logged("NodeIdEmpty").or(server.logged("NodeIdLost"));
    assert!(code == 0 || was_refused.is_some(), "{case:?}");

    let after = read_tree(&server.data);
    for (name, content) in before.iter().filter(|(name, _)| name.starts_with("raft")) {
        let is_kept = content.is_empty() || after.values().any(|other| other == content);
        assert!(is_kept, "{name:?} was deleted: {case:?}");
    }
    if code != 0 {
        return waited;
    }
    let bootstraps = server.rendered_config()["bootstrap_expect"] != 0;
    let has_wal_database = after
        .get(Path::new("raft/wal/wal-meta.db"))
        .is_some_and(|content| !content.is_empty());
    for name in data_files(&before, intact) {
        if after.contains_key(name) {
            let is_deleted_by_consul = is_segment(name) && !has_wal_database;
            assert!(!is_deleted_by_consul, "{name:?} was left: {case:?}");
        } else {
            assert!(is_segment(name) && !bootstraps, "{name:?} moved: {case:?}");
        }
    }
    waited
}

fn assert_all_cases_are_safe(store: &str, snapshots: usize) {
    let intact = real_volume(store, snapshots);
    let cases = cases(&intact);
    let waits = cases.iter().filter(|it| assert_data_is_safe(&intact, it));
    assert!((1..cases.len()).contains(&waits.count()));
}

#[test]
#[ignore = "needs consul"]
fn damage_to_a_bolt_volume_loses_no_more_data() {
    assert_all_cases_are_safe("boltdb", 2);
}

#[test]
#[ignore = "needs consul"]
fn damage_to_a_wal_volume_loses_no_more_data() {
    assert_all_cases_are_safe("wal", 2);
}

#[test]
#[ignore = "needs consul"]
fn damage_to_a_wal_volume_without_a_snapshot_loses_no_more_data() {
    assert_all_cases_are_safe("wal", 0);
}
