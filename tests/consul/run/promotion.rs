//! Tests when a server becomes ready if convene has no token to read its voter status.

use super::pods::{Pods, TOKEN};
use std::fs;
use support::command::consul_binary;
use support::deadline::BoundedOutput;
use support::local_cluster::until_ready;
use support::server::new_ip;

const PROMOTION: &str = "convene/promotion";

#[test]
#[ignore = "needs consul"]
fn only_a_server_that_left_waits_for_its_promotion() {
    let acls = format!(
        r#"-hcl=acl {{ enabled = true, default_policy = "deny", tokens {{ initial_management = "{TOKEN}" }} }}"#
    );
    let mut pods = Pods::formed(consul_binary(), 3, &[&acls]);
    assert!(
        pods.servers
            .iter()
            .all(|it| !it.data.join(PROMOTION).exists())
    );

    let server = &mut pods.servers[2];
    assert_eq!((server.stop(), server.count("Left")), (0, 1));
    server.ip = new_ip();
    pods.start(2);
    let server = &pods.servers[2];
    let file = server.data.join(PROMOTION);
    let peer_since: u64 = server.until("its Raft peer", || {
        fs::read_to_string(&file).ok()?.parse().ok()
    });
    let probe = server.convene(["check", "ready"]).bounded_output().unwrap();
    assert_eq!(probe.status.code(), Some(1), "{probe:?}");
    assert_eq!(server.count("Ready"), 1, "only its first start was ready");

    fs::write(&file, (peer_since - 30).to_string()).unwrap();
    until_ready(server);
    server.until_logged("Ready");
}

/// A file that stayed would start the wait whenever the token is revoked.
#[test]
#[ignore = "needs consul"]
fn confirmed_vote_ends_the_wait() {
    let pods = Pods::formed(consul_binary(), 1, &[]);
    let server = &pods.servers[0];
    let file = server.data.join(PROMOTION);
    fs::write(&file, "").unwrap();
    until_ready(server);
    assert!(!file.exists());
}
