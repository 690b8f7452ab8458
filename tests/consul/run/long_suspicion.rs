//! Tests that a high `suspicion_mult`, as in the component `locks`, keeps the sessions of a
//! restarting server, and does not delay the removal of one that will not return.

use super::new_address::{NEW_KEY, STAYS_SUSPECT, until_suspect};
use reqwest::Method;
use support::command::consul_binary;
use support::local_cluster::{put_on_all, start_with, until_voters};
use support::namespace::TOKEN;
use support::server::LocalServer;
use support::stateful_set::{form, installed, scale};

#[test]
#[ignore = "needs consul"]
fn suspicion_ends_for_a_lost_disk_or_a_scale_down_but_not_for_a_restart() {
    let consul = consul_binary();
    let (kubernetes, mut servers) = installed::<3>("80s");
    let flags = [STAYS_SUSPECT, "-encrypt", NEW_KEY];
    form(&mut servers, &consul, &flags);
    put_on_all(&servers, "before", "x");
    let [first, second, last] = &mut servers;
    let session = last.until("a session", || {
        last.agent()
            .request_json(Method::PUT, "/v1/session/create", "{}")
    });
    let path = format!(
        "/v1/session/info/{}?consistent",
        session["ID"].as_str().unwrap()
    );

    until_suspect([first, second], last, LocalServer::kill);
    start_with(last, &consul, &[], &flags);
    last.until_logged("Ready");
    assert_eq!(last.count("SuspicionEnded"), 0);
    assert_eq!(first.agent().read(&path).unwrap()[0]["ID"], session["ID"]);

    last.kill();
    last.wipe();
    start_with(last, &consul, &[], &flags);
    last.until_logged("SuspicionEnded");
    last.until_logged("Ready");
    last.until_key("before");

    last.kill();
    scale(&kubernetes, 2);
    until_voters(first, 2);
    for server in [first, second] {
        let removals = server
            .log()
            .into_iter()
            .filter(|line| line["server"] == *last.name && line["node_id"].is_string());
        assert!(removals.count() <= 1);
    }
}

/// Without a token, only autopilot can remove the old Raft peer.
#[test]
#[ignore = "needs consul"]
fn lost_disk_is_replaced_with_acls_but_no_token() {
    let consul = consul_binary();
    let (_kubernetes, mut servers) = installed::<3>("80s");
    let acls = format!(
        r#"-hcl=acl {{ enabled = true, default_policy = "deny", tokens {{ initial_management = "{TOKEN}" }} }}"#
    );
    let flags = [STAYS_SUSPECT, &acls];
    form(&mut servers, &consul, &flags);
    for server in &mut servers {
        server.token = TOKEN;
        until_voters(server, 3);
    }
    put_on_all(&servers, "before", "x");
    let last = &mut servers[2];
    last.kill();
    last.wipe();
    start_with(last, &consul, &[], &flags);
    last.until_logged("SuspicionEnded");
    until_voters(last, 3);
    last.until_key("before");
}
