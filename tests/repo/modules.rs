//! Checks the layering of `src/`: the rules are pure, and each kind of I/O has one owner.

use crate::common::files::find;
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

#[test]
fn rule_modules_use_no_io_or_clock() {
    let sources = sources();
    for file in [
        "lifecycle/view",
        "lifecycle/quorum",
        "lifecycle/monitor/rules",
        "lifecycle/monitor/polling",
        "lifecycle/monitor/state",
        "lifecycle/monitor/state/address",
        "lifecycle/monitor/state/agent",
        "lifecycle/monitor/state/disk",
        "lifecycle/monitor/state/probes",
        "lifecycle/monitor/state/replication",
        "lifecycle/monitor/state/restart",
        "lifecycle/monitor/state/serving",
        "lifecycle/monitor/state/voter",
        "lifecycle/monitor/schedule",
        "lifecycle/monitor/failover",
        "lifecycle/start/decide",
        "lifecycle/stop/rules",
        "lifecycle/stop/progress",
    ] {
        for word in ["tokio", "Context", "async", "Instant", "AgentClient"] {
            assert!(!sources[file].contains(word), "{file}: {word}");
        }
    }
}

#[test]
fn reference_includes_the_monitor_rule_table() {
    let table: Vec<_> = include_str!("../../src/lifecycle/monitor/rules.rs")
        .lines()
        .filter_map(|line| line.strip_prefix("//! "))
        .filter(|line| line.starts_with('|'))
        .collect();
    let reference = include_str!("../../docs/reference/servers.md");
    assert_eq!(reference.matches(&table.join("\n")).count(), 1);
}

#[test]
fn rpc_connections_and_quorum_math_stay_in_their_modules() {
    let using = |word: &str| {
        let mut sources = sources();
        sources.retain(|file, code| file.starts_with("lifecycle/") && code.contains(word));
        Vec::from_iter(sources.into_keys())
    };
    assert_eq!(
        using("Connection::"),
        ["lifecycle/observe/port", "lifecycle/observe/query"]
    );
    assert_eq!(
        using("TcpStream::connect"),
        ["lifecycle/gossip", "lifecycle/observe/port"]
    );
    for count in ["is_majority(", "quorum_size("] {
        assert_eq!(using(count), ["lifecycle/quorum"]);
    }
}

/// Returns the code of each file in `src/`, without comments and tests.
fn sources() -> BTreeMap<String, String> {
    let (root, mut files) = (
        Path::new(env!("CARGO_MANIFEST_DIR")).join("src"),
        Vec::new(),
    );
    find(&root, &[".rs"], &mut files);
    let mut sources = BTreeMap::new();
    for path in files {
        let file = path.strip_prefix(&root).unwrap().with_extension("");
        let text = fs::read_to_string(&path).unwrap();
        let code: Vec<_> = text
            .lines()
            .take_while(|line| !line.ends_with("mod tests {"))
            .filter(|line| !line.trim_start().starts_with("//"))
            .collect();
        if !file.iter().any(|part| part == "tests") {
            sources.insert(file.display().to_string(), code.join("\n"));
        }
    }
    sources
}
