//! Tests `convene snapshot` with real agents, behind a mock Kubernetes API.

use super::doctor::create_token;
use crate::cli::rescue::{MockCluster, outcome};
use std::fs;
use std::iter::repeat_with;
use std::process::Command;
use support::command::{consul_binary, run};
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
    assert_eq!(outcome(&mut cluster.snapshot(&RESTORE)), "0");
    assert!(!server.agent().has("later"));
    server.assert_has(&state);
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
    for arguments in [&SAVE[..], &RESTORE] {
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
    other.put("key", "x");
    fs::rename(
        cluster.path("backup.snap"),
        other_cluster.path("backup.snap"),
    )
    .unwrap();
    assert_eq!(outcome(&mut other_cluster.snapshot(&RESTORE)), "0");
    assert!(other.agent().has("late"));
}
