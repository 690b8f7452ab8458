//! Checks the layering of `src/`: the rules are pure, and each kind of I/O has one owner.

use crate::common::files::find;
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

#[test]
fn the_rules_only_compute() {
    let sources = sources();
    for file in [
        "server/view",
        "server/quorum",
        "server/monitor/rules",
        "server/monitor/polling",
        "server/monitor/state",
        "server/monitor/state/address",
        "server/monitor/state/agent",
        "server/monitor/state/disk",
        "server/monitor/state/probes",
        "server/monitor/state/replication",
        "server/monitor/state/restart",
        "server/monitor/state/serving",
        "server/monitor/state/voter",
        "server/monitor/schedule",
        "server/monitor/failover",
        "server/start/decide",
        "server/stop/rules",
        "server/stop/progress",
    ] {
        for word in ["tokio", "Context", "async", "Instant", "AgentClient"] {
            assert!(!sources[file].contains(word), "{file}: {word}");
        }
    }
}

#[test]
fn the_reference_has_the_table_of_the_monitors_rules() {
    let table: Vec<_> = include_str!("../../src/server/monitor/rules.rs")
        .lines()
        .filter_map(|line| line.strip_prefix("//! "))
        .filter(|line| line.starts_with('|'))
        .collect();
    let reference = include_str!("../../docs/reference/servers.md");
    assert_eq!(reference.matches(&table.join("\n")).count(), 1);
}

#[test]
fn one_module_asks_server_ports_and_one_counts_majorities() {
    let using = |word: &str| {
        let mut sources = sources();
        sources.retain(|file, code| file.starts_with("server/") && code.contains(word));
        Vec::from_iter(sources.into_keys())
    };
    assert_eq!(
        using("Connection::"),
        ["server/observe/port", "server/observe/query"]
    );
    assert_eq!(
        using("TcpStream::connect"),
        ["server/gossip", "server/observe/port"]
    );
    for count in ["is_majority(", "needed("] {
        assert_eq!(using(count), ["server/quorum"]);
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
