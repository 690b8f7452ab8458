//! Tests the steps in `docs/recovery.md` on secure servers, for lost volumes and for servers that
//! come back with stale data.

mod after_init;
mod copies;
mod own_stateful_set;

use reqwest::Method;
use serde_json::json;
use std::net::SocketAddr;
use support::agent::{ListedVoter, ids};
use support::namespace::{SERVERS, TestNamespace};
use support::whole_state::{Acls, WholeState};

const BOTH_PEERS_LOST: &str = "--lost=consul-server-1,consul-server-2";

/// Creates three servers with ACLs and TLS, and waits until each has the complete test state.
fn secure_cluster(
    components: &'static [&'static str],
) -> (TestNamespace, Vec<ListedVoter>, WholeState) {
    let (servers, voters) = TestNamespace::with_running_cluster(components);
    servers.wait_for_rollout("deployment/consul-secure");
    let state = servers.store_whole_state(Acls::On);
    servers.assert_whole_state(&state);
    (servers, voters, state)
}

/// Applies `deploy/recover` for the first server. Returns the exit code and the failed
/// preconditions.
fn recover(servers: &TestNamespace, arguments: &[&str]) -> (i64, Vec<String>) {
    recover_with(servers, &[], arguments)
}

fn recover_with(
    servers: &TestNamespace,
    components: &[&str],
    arguments: &[&str],
) -> (i64, Vec<String>) {
    let arguments = [&["recover"], arguments].concat();
    let patch = json!([{"op": "replace", "path": "/spec/containers/0/args", "value": arguments}]);
    let patches = json!([{"target": {"kind": "Pod"}, "patch": patch.to_string()}]);
    servers.customize("recover", components, patches);
    servers.sh("kubectl apply --warnings-as-errors -k .");
    let mut code = None;
    servers.wait_for("the recovery", || {
        let pod = servers.get("pod convene-recover").remove(0);
        code = pod["status"]["containerStatuses"][0]["state"]["terminated"]["exitCode"].as_i64();
        code.is_some()
    });
    let log = servers.kubectl("logs convene-recover");
    servers.kubectl("delete pod convene-recover");
    println!("{arguments:?}\n{log}");
    let refused = log
        .lines()
        .filter_map(|line| line.split_once(": NO, ")?.0.split_once(". "));
    (
        code.unwrap(),
        refused.map(|(_, name)| name.to_owned()).collect(),
    )
}

fn scale(servers: &TestNamespace, replicas: usize) {
    servers.scale(replicas);
    servers.wait_for("the Pods", || servers.pods(SERVERS).len() == replicas);
}

/// Wipes two disks while keeping their PVCs, and follows "Recover by hand".
fn lose_two_disks_and_recover_by_hand(
    servers: &TestNamespace,
    before: &[ListedVoter],
    token: &str,
) {
    for server in &before[1..] {
        servers.wipe(&server.name);
    }
    servers.kill(&[1, 2]);
    // Quorum is lost permanently, so polling cannot miss the leaderless state. Check the Raft
    // state, because a candidate may still report its previous leader.
    servers.wait_for("the loss of the leader", || {
        let agent = servers.agent(before[0].ip).get("/v1/agent/self");
        agent.is_some_and(|agent| agent["Stats"]["raft"]["state"] == "Candidate")
    });
    // The last command may fail, because the container restart closes its connection.
    servers.wait_for("the last command", || {
        let result = servers.run_commands_with(
            "recovery.md",
            "Recover by hand",
            &[("CONSUL_HTTP_TOKEN", token)],
        );
        println!("{result:?}");
        result.map_or_else(|error| error.contains("exit code 137"), |()| true)
    });
    let after = servers.wait_for_cluster(3);
    assert_eq!(after[0], before[0]);
    assert!(
        ids(&after)[1..].iter().all(|id| !ids(before).contains(id)),
        "{after:?}"
    );
}

/// First the PVCs of two servers are deleted, and the operator recovers by election. Then the same
/// data is lost while the PVCs still exist, and the operator recovers by hand.
#[test]
fn surviving_server_becomes_leader_after_the_others_lose_their_data() {
    let (servers, before, state) = secure_cluster(&["secure"]);
    let state = state.with_large_value(&servers.agent(before[0].ip));
    servers.assert_whole_state(&state);
    servers.kubectl("delete pvc data-consul-server-1 data-consul-server-2 --wait=false");
    servers.kill(&[1, 2]);
    servers.force_vote(&before[1].name);
    let after = servers.wait_for_cluster(3);
    assert_eq!(after[0], before[0]);
    servers.assert_whole_state(&state);
    let events = servers.get("events --field-selector=reason=DataLost");
    assert!(!events.is_empty());

    let token = servers.secret("consul-management-acl", "token").unwrap();
    lose_two_disks_and_recover_by_hand(&servers, &after, &token);
    servers.assert_whole_state(&state);
}

#[test]
fn excluded_servers_rejoin_empty_and_a_late_recovery_is_cancelled() {
    let (servers, before, state) = secure_cluster(&["secure"]);
    servers.customize("recover", &[], json!([]));
    // The recovery is refused because it lists no lost servers. The servers must still come back.
    let refused = servers.run_commands("recovery.md", "The server's own container does not run");
    assert!(refused.unwrap_err().contains("kubectl logs"));
    assert_eq!(servers.wait_for_cluster(3), before);
    scale(&servers, 0);
    assert_eq!(
        recover(&servers, &["--yes"]),
        (1, vec!["OthersKnown".to_owned()])
    );
    let stopped = format!("--stopped={},{}", before[1].name, before[2].name);
    assert_eq!(recover(&servers, &[&stopped, "--yes"]), (0, vec![]));
    scale(&servers, 1);
    servers.wait_for_cluster(1);
    servers.request_any(Method::PUT, "/v1/kv/after", "x");
    // The two returning servers were a majority of the previous cluster, so with their stale data
    // they could elect their own leader.
    scale(&servers, 3);
    let after = servers.wait_for_cluster(3);
    assert_eq!(after[0], before[0]);
    assert!(
        after[1..]
            .iter()
            .zip(&before[1..])
            .all(|(new, old)| new.id != old.id),
        "{after:?}"
    );
    servers.request_any(Method::GET, "/v1/kv/after?consistent", "");
    servers.assert_whole_state(&state);

    let single_peer = json!([{"id": after[2].id, "address": SocketAddr::new(after[2].ip, 8300)}]);
    let write = format!("echo '{single_peer}' >/consul/data/raft/peers.json");
    servers.exec("consul-server-2", &write).unwrap();
    servers.kubectl("delete pod consul-server-2");
    assert_eq!(servers.wait_for_cluster(3), after);
    servers.kubectl("exec consul-server-2 -c consul -- ls /consul/data/raft/peers.json.void");
}
