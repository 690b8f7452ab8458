//! Tests recovery with `convene init`, where no convene process is running when the agent applies
//! `peers.json`.

use super::{
    BOTH_PEERS_LOST, lose_two_disks_and_recover_by_hand, recover_with, scale, secure_cluster,
};
use reqwest::Method;
use serde_json::json;
use std::collections::BTreeSet;
use std::fs;
use support::namespace::TestNamespace;
use support::namespace::doc_commands::block;
use support::whole_state::{Acls, WholeState};

const COMPONENTS: &[&str] = &["secure", "init-container"];

#[test]
fn recovery_keeps_config_entries_or_the_runbook_restores_them() {
    // `convene recover` takes its snapshot only if Consul reports 1.22 or later. That image may
    // hold an older Consul, so the tested one creates the Secrets.
    let (mut servers, before, state) = secure_cluster(COMPONENTS);
    servers.consul_image = "CONSUL_1_22_IMAGE";
    servers.apply("server", json!([]));
    servers.wait_for_cluster(3);
    lose_two_disks_and_recover_by_hand(&servers, &before, "");
    servers.assert_whole_state(&state);

    // Consul drops only entries that are not yet in a snapshot.
    let state = store_again(&servers);
    scale(&servers, 0);
    let recovered = recover_with(
        &servers,
        &["consul-for-recovery"],
        &[BOTH_PEERS_LOST, "--yes"],
    );
    assert_eq!(recovered, (0, vec![]));
    scale(&servers, 3);
    servers.wait_for_cluster(3);
    servers.assert_whole_state(&state);
    let warnings = || servers.get("events --field-selector=reason=RecoveryDropsEntries");
    assert_eq!(warnings().len(), 0);

    let state = store_again(&servers);
    scale(&servers, 0);
    assert_eq!(
        recover_with(&servers, &[], &[BOTH_PEERS_LOST, "--yes"]),
        (0, vec![])
    );
    scale(&servers, 3);
    servers.wait_for_cluster(3);
    assert_eq!(warnings().len(), 1);
    servers.sh("kubectl exec consul-server-0 -c consul -- \
         sh -c 'tar cz -C /consul/data/convene/archive/* raft' >old.tar.gz");
    servers.run_block(
        "recovery.md",
        "Use saved data",
        "ARCHIVE",
        &[("ARCHIVE", "old.tar.gz")],
    );
    // Consul 1.22 and later has already dropped them.
    delete_entries(&servers);
    let heading = "Intentions are missing after a recovery";
    servers.run_commands("recovery.md", heading).unwrap();
    servers.assert_whole_state(&state);
}

/// Deletes an intention and a resolver.
fn delete_entries(servers: &TestNamespace) {
    for entry in ["service-intentions/db", "service-resolver/web"] {
        servers.request_any(Method::DELETE, &format!("/v1/config/{entry}"), "");
    }
}

/// Deletes and recreates the entries that Consul can drop.
fn store_again(servers: &TestNamespace) -> WholeState {
    delete_entries(servers);
    let state = servers.store_whole_state(Acls::On);
    servers.assert_whole_state(&state);
    state
}

#[test]
fn split_brain_is_resolved_with_the_data_of_either_cluster() {
    let (servers, _, _) = secure_cluster(COMPONENTS);
    let token = servers.secret("consul-management-acl", "token").unwrap();
    let save = block("recovery.md", "The servers have different data", "SERVERS");
    let all = ("SERVERS", "consul-server-0 consul-server-1 consul-server-2");
    let checksums = || -> Result<BTreeSet<String>, String> {
        let script = format!("{{ {save} }} 2>&1");
        let printed = servers.run_script(&script, &[all, ("CONSUL_HTTP_TOKEN", &token)])?;
        let lines = printed.lines().filter(|line| line.starts_with("sum of "));
        Ok(lines
            .map(|line| line.split_once(": ").unwrap().1.to_owned())
            .collect())
    };

    // With no token or with the Pod's own token, the script must fail rather than accept an empty
    // response.
    let own = servers.secret("consul-server-acl", "token").unwrap();
    for token in ["", &own] {
        servers
            .run_script(&save, &[all, ("CONSUL_HTTP_TOKEN", token)])
            .unwrap_err();
        assert!(
            !servers
                .directory
                .path()
                .join("consul-server-0.snap")
                .exists()
        );
    }
    let same = servers.until("equal sums", || {
        checksums().ok().filter(|checksums| checksums.len() == 1)
    });
    servers.request_any(Method::PUT, "/v1/kv/first", "x");
    servers.until("another sum", || {
        checksums()
            .ok()
            .filter(|checksums| checksums.len() == 1 && *checksums != same)
    });

    let state = split_off_the_last_server(&servers);
    assert_eq!(servers.retry("both sums", checksums).len(), 2);
    let snapshot = fs::metadata(servers.directory.path().join("consul-server-2.snap"));
    assert!(snapshot.unwrap().len() > 0);
    let variables = [("LOST", "consul-server-2"), ("CONSUL_HTTP_TOKEN", &token)];
    servers.run_block("recovery.md", "Two clusters", "delete pvc", &variables);
    servers.wait_for_cluster(3);
    servers.request_any(Method::GET, "/v1/kv/first", "");
    servers.sh("mv consul-server-2.snap saved.snap");
    servers.run_block("recovery.md", "Use saved data", "--restore", &variables);
    servers.wait_for_cluster(3);
    servers.assert_whole_state(&state);
}

/// Makes `consul-server-2` leave and bootstrap its own cluster. Returns the state stored there.
fn split_off_the_last_server(servers: &TestNamespace) -> WholeState {
    // A restart of the container does not run `convene init`.
    let script = r#"cd /consul/data && mkdir old && mv raft serf node-id convene/state.json old &&
        jq '.bootstrap_expect = 1 | .retry_join = []' convene/agent.json >new.json &&
        mv new.json convene/agent.json && consul leave"#;
    // The container exits while the command is running.
    let _ = servers.exec("consul-server-2", script);
    let ip = servers.addresses()[2];
    servers.until("a second cluster with the whole state", || {
        let agent = servers.agent(ip);
        agent.local_voters().filter(|voters| voters.len() == 1)?;
        WholeState::store(Acls::On, &agent)
    })
}
