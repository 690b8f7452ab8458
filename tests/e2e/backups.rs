//! Tests the commands of `docs/backups.md`.

use reqwest::Method;
use serde_json::{Value, json};
use support::namespace::doc_commands::block;
use support::namespace::{TestNamespace, consul_upgrade};
use support::whole_state::Acls;

/// Returns the name of the latest backup.
pub fn latest(servers: &TestNamespace) -> String {
    let list = servers.sh(&block("backups.md", "Restore a backup", "backup list"));
    let mut names = list.split_whitespace();
    let latest = names.rfind(|name| name.contains("-keys_"));
    latest.unwrap().to_owned()
}

pub fn restore_latest(servers: &TestNamespace) {
    let backup = [("BACKUP", &*latest(servers))];
    servers.run_block("backups.md", "Restore a backup", "backup restore", &backup);
}

#[test]
fn backup_restores_data_after_all_volumes_are_lost() {
    let (servers, _) = TestNamespace::with_running_cluster(&["backup", "backup-volume"]);
    let run = |page: &str, heading: &str| servers.run_commands(page, heading).unwrap();
    let keys = || servers.request_any(Method::GET, "/v1/kv/?keys&separator=/&consistent", "");
    servers.request_any(Method::PUT, "/v1/kv/a", "1");
    let state = servers.store_whole_state(Acls::Off);
    servers.run_block("backups.md", "Back up", "backup now", &[]);
    run("runbook.md", "All volumes are lost");
    servers.wait_for_cluster(3);
    servers.request_any(Method::PUT, "/v1/kv/b", "2");
    restore_latest(&servers);
    servers.assert_whole_state(&state);
    assert_eq!(keys(), json!(["a", "whole/"]));
    // The snapshot restores the previous servers' catalog entries, which have the same names but
    // different IDs. Wait until the new servers have replaced them.
    let after = servers.wait_for_cluster(3);
    servers.wait_for("the new nodes in the catalog", || {
        let nodes = servers.request_any(Method::GET, "/v1/catalog/nodes", "");
        let has = |id: &str| {
            nodes
                .as_array()
                .unwrap()
                .iter()
                .any(|node| node["ID"] == id)
        };
        after.iter().all(|voter| has(&voter.id))
    });
    // Uninstalling Consul keeps its data and the backups, and deletes all other objects.
    run("remove.md", "Uninstall");
    assert_eq!(
        servers.get("statefulsets,cronjobs,services,roles,pdb"),
        [Value::Null; 0]
    );
    assert_eq!(servers.get("pvc").len(), 4);
    servers.apply("server", json!([]));
    servers.wait_for_cluster(3);
    assert_eq!(keys(), json!(["a", "whole/"]));
    servers.assert_whole_state(&state);
    // The next backup is newer than the restored one, and an older Consul could reject it.
    let (_, newest) = consul_upgrade();
    let version = [("IMAGE", newest.as_str())];
    let rehearsed = servers.run_commands_with("upgrade.md", "Upgrade Consul", &version);
    rehearsed.unwrap();
    let log = servers.kubectl("logs job/consul-backup-rehearsal");
    assert!(!log.contains("first backup"), "{log}");
    servers.kubectl("wait job/consul-backup-rehearsal --for=condition=Complete");
}
