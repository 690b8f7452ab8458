//! Checks the layering of `src/`: each kind of I/O has one owner, and majorities are left to the
//! rules.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use support::files::find;

#[test]
fn reference_includes_the_monitor_rule_table() {
    let table: Vec<_> = include_str!("../../crates/rules/src/monitor.rs")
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
        ["lifecycle/observe/port", "lifecycle/peers/query"]
    );
    assert_eq!(
        using("TcpStream::connect"),
        ["lifecycle/gossip", "lifecycle/observe/port"]
    );
    for count in ["is_majority(", "quorum_size("] {
        assert_eq!(using(count), [""; 0]);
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
