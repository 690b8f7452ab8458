//! Tests `convene snapshot` with real agents, behind a mock Kubernetes API.

mod archives;

use super::doctor::create_token;
use crate::cli::rescue::{MockCluster, outcome};
use reqwest::Method;
use std::fs;
use std::iter::repeat_with;
use std::process::Command;
use support::command::{consul_binary, run};
use support::deadline::BoundedOutput;
use support::local_cluster::{
    put_on_all, retry_joins, sort_leader_first, start_plain, three_servers, until_voters,
};
use support::namespace::TOKEN;
use support::server::LocalServer;

const SAVE: [&str; 2] = ["save", "backup.snap"];
const RESTORE: [&str; 3] = ["restore", "backup.snap", "--yes"];
const ACLS: &str = r#"-hcl=acl { enabled = true, default_policy = "deny" }"#;

/// Starts a cluster of one server, whose temporary directory is `scratch`.
fn single_server(flags: &[&str]) -> (LocalServer, MockCluster) {
    let (mut server, consul) = (LocalServer::new("consul-0"), consul_binary());
    let mut command = Command::new(&consul);
    command.args(&server.consul(&consul, &["-server", "-bootstrap"])[1..]);
    command.args(flags).env("TMPDIR", server.file("scratch"));
    server.spawn(command);
    server.until_leader();
    let cluster = MockCluster::of_agents(&[server.ip]);
    fs::copy(
        server.data.join("node-id"),
        cluster.path("consul-0/node-id"),
    )
    .unwrap();
    (server, cluster)
}

/// Stores enough data that Consul can reject a restore before it has read the whole snapshot.
fn store_large_values(server: &LocalServer) {
    let value: String = repeat_with(fastrand::alphanumeric).take(500_000).collect();
    for number in 0..20 {
        server.put(&format!("large/{number}"), &value);
    }
}

#[test]
#[ignore = "needs consul"]
fn restore_brings_back_what_save_has_saved() {
    let (server, cluster) = single_server(&[]);
    let state = server.store_whole_state();
    let saved = run(&mut cluster.snapshot(&SAVE)).unwrap();
    let mut inspect = Command::new(consul_binary());
    inspect.args(["snapshot", "inspect", "-format=json"]);
    let report = run(inspect.arg(cluster.path("backup.snap"))).unwrap();
    let report: serde_json::Value = serde_json::from_str(&report).unwrap();
    assert!(
        saved.contains(&format!(" {})", report["Meta"]["Index"])),
        "{saved}"
    );

    server.put("later", "x");
    assert_eq!(outcome(&mut cluster.snapshot(&RESTORE[..2])), "1");
    assert!(server.agent().has("later"));
    let output = run(&mut cluster.snapshot(&RESTORE)).unwrap();
    assert!(!server.agent().has("later"));
    server.assert_has(&state);

    let undo = output.lines().find(|line| line.contains(" --yes")).unwrap();
    run(cluster.program("sh").args(["-c", undo])).unwrap();
    assert!(server.agent().has("later"));
    server.assert_has(&state);
}

/// Returns a server that lacks the key `staging`, with the snapshot of another one that has it.
fn server_with_foreign_snapshot(flags: &[&str]) -> (LocalServer, MockCluster) {
    let (staging, staging_cluster) = single_server(&[]);
    staging.put("staging", "x");
    assert_eq!(outcome(&mut staging_cluster.snapshot(&SAVE)), "0");
    let (server, cluster) = single_server(flags);
    fs::rename(
        staging_cluster.path("backup.snap"),
        cluster.path("backup.snap"),
    )
    .unwrap();
    (server, cluster)
}

#[test]
#[ignore = "needs consul"]
fn snapshot_of_another_cluster_replaces_data_only_with_the_flag() {
    let defaults = r#"{"Kind": "service-defaults", "Name": "web"}"#;
    for (path, body) in [("/v1/kv/production", "x"), ("/v1/config", defaults)] {
        let (server, cluster) = server_with_foreign_snapshot(&[]);
        server.until("the write", || {
            server.agent().request_json(Method::PUT, path, body)
        });
        let preview = cluster.snapshot(&RESTORE[..2]).bounded_output().unwrap();
        assert_eq!(preview.status.code(), Some(1));
        assert!(String::from_utf8_lossy(&preview.stdout).contains("--allow-other-servers"));
        let mut restore = cluster.snapshot(&RESTORE);
        assert_eq!(outcome(&mut restore), "78 RestoreFromOtherServers");
        assert!(!server.agent().has("staging") && cluster.copies_in("").is_empty());

        assert_eq!(outcome(restore.arg("--allow-other-servers")), "0");
        assert!(server.agent().has("staging"));
        // The undo needs no flag.
        let copy = cluster.copies_in("").remove(0);
        let mut undo = cluster.snapshot(&["restore", "--yes", copy.to_str().unwrap()]);
        assert_eq!(outcome(&mut undo), "0");
        assert!(!server.agent().has("staging"));
    }
}

#[test]
#[ignore = "needs consul"]
fn new_cluster_with_tokens_needs_no_flag_if_the_token_proves_it_empty() {
    let token = format!(r#"-hcl=acl {{ tokens {{ initial_management = "{TOKEN}" }} }}"#);
    let (mut server, cluster) = server_with_foreign_snapshot(&[ACLS, &token]);
    server.token = TOKEN;
    let limited = create_token(&server, r#"acl = "write""#);
    let mut restore = cluster.snapshot(&RESTORE);
    restore.env("CONSUL_HTTP_TOKEN", limited);
    assert_eq!(outcome(&mut restore), "78 RestoreFromOtherServers");
    assert_eq!(outcome(restore.env("CONSUL_HTTP_TOKEN", TOKEN)), "0");
    assert_eq!(cluster.copies_in("").len(), 1);
}

#[test]
#[ignore = "needs consul"]
fn cluster_that_has_data_without_an_acl_bootstrap_is_not_new() {
    let acls = r#"-hcl=acl { enabled = true, default_policy = "allow" }"#;
    let (server, cluster) = server_with_foreign_snapshot(&[acls]);
    server.put("production", "x");
    let mut restore = cluster.snapshot(&RESTORE);
    restore.env("CONSUL_HTTP_TOKEN", TOKEN);
    assert_eq!(outcome(&mut restore), "78 RestoreFromOtherServers");
    assert_eq!(outcome(restore.arg("--allow-other-servers")), "0");
    assert_eq!(cluster.copies_in("").len(), 1);
}

#[test]
#[ignore = "needs consul"]
fn restore_bootstraps_the_acls_of_a_new_cluster() {
    let token = format!(r#"-hcl=acl {{ tokens {{ initial_management = "{TOKEN}" }} }}"#);
    let (mut old, old_cluster) = single_server(&[ACLS, &token]);
    old.token = TOKEN;
    store_large_values(&old);
    let mut save = old_cluster.snapshot(&SAVE);
    assert_eq!(outcome(&mut save), "78 SnapshotDenied");
    assert_eq!(outcome(save.env("CONSUL_HTTP_TOKEN", TOKEN)), "0");

    let (mut new, cluster) = single_server(&[ACLS]);
    new.until("the ACL system", || {
        new.output().contains("initializing acls").then_some(())
    });
    fs::rename(old_cluster.path("backup.snap"), cluster.path("backup.snap")).unwrap();
    for arguments in [&RESTORE[..2], &RESTORE] {
        assert_eq!(
            outcome(&mut cluster.snapshot(arguments)),
            "78 SnapshotDenied"
        );
    }
    let mut restore = cluster.snapshot(&RESTORE);
    assert_eq!(outcome(restore.env("CONSUL_HTTP_TOKEN", TOKEN)), "0");
    assert!(cluster.copies_in("").is_empty());
    new.token = TOKEN;
    assert_eq!(new.agent().keys("large/").len(), 20);
    restore.env("CONSUL_HTTP_TOKEN", TOKEN.replace('5', "6"));
    assert_eq!(outcome(&mut restore), "78 SnapshotDenied");
}

#[test]
#[ignore = "needs consul"]
fn restore_needs_acl_write_and_no_other_permission() {
    let token = format!(r#"-hcl=acl {{ tokens {{ initial_management = "{TOKEN}" }} }}"#);
    let (mut server, cluster) = single_server(&[ACLS, &token]);
    server.token = TOKEN;
    let allowed = create_token(&server, r#"acl = "write""#);
    let denied = create_token(
        &server,
        r#"acl = "read", key_prefix "" { policy = "write" }"#,
    );
    let run = |arguments: &[&str], token: &str| {
        outcome(cluster.snapshot(arguments).env("CONSUL_HTTP_TOKEN", token))
    };
    assert_eq!(run(&SAVE, &allowed), "0");
    server.put("later", "x");
    assert_eq!(run(&RESTORE[..2], &denied), "78 SnapshotDenied");
    assert_eq!(run(&RESTORE, &allowed), "0");
    assert!(!server.agent().has("later"));
}

#[test]
#[ignore = "needs consul"]
fn both_commands_report_an_unusable_temporary_directory() {
    let (server, cluster) = single_server(&[]);
    server.put("key", "x");
    assert_eq!(outcome(&mut cluster.snapshot(&SAVE)), "0");
    fs::remove_dir_all(server.file("scratch")).unwrap();
    let only_restore = [&RESTORE[..], &["--skip-save"]].concat();
    for arguments in [&SAVE[..], &RESTORE, &only_restore] {
        let outcome = outcome(&mut cluster.snapshot(arguments));
        assert_eq!(outcome, "78 SnapshotTempDirUnusable");
    }
}

#[test]
#[ignore = "needs consul"]
fn save_without_a_leader_takes_the_newest_data() {
    let (mut servers, _) = three_servers();
    let (consul, joins) = (consul_binary(), retry_joins(&servers));
    for server in &mut servers {
        start_plain(server, &consul, &joins);
    }
    until_voters(&servers[0], 3);
    put_on_all(&servers, "early", "x");
    sort_leader_first(&mut servers);
    let [leader, newest, behind] = &mut servers;
    behind.kill();
    leader.put("late", "x");
    newest.until_key("late");
    leader.kill();
    // On other ports and without its gossip state, this server stays cut off.
    fs::remove_dir_all(behind.data.join("serf")).unwrap();
    let ports = "-hcl=ports { serf_lan = 8303, server = 8304 }".to_owned();
    start_plain(behind, &consul, &[ports]);
    newest.until_no_leader();
    behind.until_no_leader();

    let cluster = MockCluster::of_agents(&[behind.ip, newest.ip, leader.ip]);
    assert_eq!(outcome(&mut cluster.snapshot(&SAVE)), "0 SnapshotStale");
    let (other, other_cluster) = single_server(&[]);
    fs::rename(
        cluster.path("backup.snap"),
        other_cluster.path("backup.snap"),
    )
    .unwrap();
    assert_eq!(outcome(&mut other_cluster.snapshot(&RESTORE)), "0");
    assert!(other.agent().has("late"));
}
