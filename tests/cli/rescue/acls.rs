//! Tests a restore into a cluster whose ACLs have never been bootstrapped.

use super::{MockCluster, TOKEN, stdout_with_exit_code};
use serde_json::{Value, json};
use std::fs;
use std::path::Path;
use support::http::MockRequest;

/// While the file `new-acls` exists, denies writes and snapshots, and accepts a bootstrap.
pub fn handle_new_acls(request: &MockRequest, directory: &Path) -> Option<(u16, Vec<u8>)> {
    if !directory.join("new-acls").exists() {
        return None;
    }
    if request.path == "/v1/acl/bootstrap" {
        fs::write(directory.join("bootstrap"), &request.body).unwrap();
        fs::remove_file(directory.join("new-acls")).unwrap();
        return Some((200, br#"{"AccessorID": "id"}"#.into()));
    }
    (request.method == "DELETE" || request.path == "/v1/snapshot")
        .then(|| (403, b"ACL system must be bootstrapped".into()))
}

#[test]
fn restore_bootstraps_acls_with_the_operators_token() {
    let cluster = MockCluster::healthy();
    for flag in ["new-acls", "pasted", "restored"] {
        cluster.touch(flag);
    }
    cluster.create_snapshot(1);
    let mut rescue = cluster.convene(&["rescue", "--yes", "--restore=backup.snap"]);
    stdout_with_exit_code(&mut rescue, 78);
    assert_eq!(cluster.read("bootstrap"), "");

    let stdout = stdout_with_exit_code(rescue.env("CONSUL_HTTP_TOKEN", TOKEN), 0);
    let bootstrap: Value = serde_json::from_str(&cluster.read("bootstrap")).unwrap();
    assert_eq!(bootstrap, json!({"BootstrapSecret": TOKEN}));
    assert!(cluster.path("restoring").exists() && !stdout.contains(TOKEN));
}
