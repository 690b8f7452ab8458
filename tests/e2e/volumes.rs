//! Tests what happens to a cluster when its StatefulSet, some volumes or all volumes are deleted.

use serde_json::json;
use support::namespace::TestNamespace;
use support::whole_state::Acls;

/// Deletes the StatefulSet of one cluster three times: alone, with one volume, and with all
/// volumes.
#[test]
fn cluster_survives_statefulset_deletion_while_volumes_remain() {
    let (servers, first) = TestNamespace::with_running_cluster(&[]);
    let delete = || servers.kubectl("delete statefulset consul-server --cascade=foreground");
    let state = servers.store_whole_state(Acls::Off);
    delete();
    servers.apply("server", json!([]));
    assert_eq!(servers.wait_for_cluster(3), first);
    servers.assert_whole_state(&state);

    let node = servers.node_of(0);
    delete();
    servers.kubectl("delete pvc data-consul-server-0");
    servers.create_pvc(0, &node, "true");
    let one_replica = json!([{"op": "replace", "path": "/spec/replicas", "value": 1}]);
    servers.apply(
        "server",
        json!([{"target": {"kind": "StatefulSet"}, "patch": one_replica.to_string()}]),
    );
    servers.wait_for("a server that waits", || {
        let log = servers
            .try_kubectl(&["logs", "consul-server-0"])
            .unwrap_or_default();
        log.contains("ClusterMarkerExists")
    });
    servers.kubectl("scale statefulset consul-server --replicas=3");
    let second = servers.wait_for_cluster(3);
    assert_ne!(second[0].id, first[0].id);
    assert_eq!(second[1..], first[1..]);
    servers.assert_whole_state(&state);

    delete();
    servers.kubectl("delete pvc --all");
    servers.apply("server", json!([]));
    let third = servers.wait_for_cluster(3);
    assert!(
        third.iter().zip(&second).all(|(new, old)| new.id != old.id),
        "{third:?}"
    );
    let kept = servers.agent(third[0].ip).get("/v1/kv/whole/key");
    assert_eq!(kept, None);
}

#[test]
fn wiped_disks_on_existing_pvcs_do_not_bootstrap_automatically() {
    let (servers, before) = TestNamespace::with_running_cluster(&[]);
    for server in &before {
        servers.wipe(&server.name);
    }
    servers.kubectl("delete pod --all --force --grace-period=0");
    servers.wait_for("servers that wait", || {
        let log = |server: &str| servers.try_kubectl(&["logs", server]).unwrap_or_default();
        before
            .iter()
            .all(|server| log(&server.name).contains("ClusterMarkerExists"))
    });
    servers
        .run_commands("runbook.md", "No volume has data")
        .unwrap();
    let after = servers.wait_for_cluster(3);
    assert!(
        after.iter().zip(&before).all(|(new, old)| new.id != old.id),
        "{after:?}"
    );
}

#[test]
fn servers_that_lost_their_logs_continue_with_a_snapshot() {
    let (servers, before) = TestNamespace::with_running_cluster(&[]);
    let state = servers.store_whole_state(Acls::Off);
    servers.take_raft_snapshots();
    for server in &before {
        let delete_log = "busybox rm -rf /consul/data/raft/raft.db /consul/data/raft/wal";
        servers.retry("no log", || servers.exec(&server.name, delete_log));
    }
    servers.kubectl("delete pod --all --force --grace-period=0");
    let findings = servers.wait_for_finding("RaftLogMissing", "");
    assert!(findings.iter().all(|it| it["reason"] != "VolumesEmpty"));
    servers.retry("a forced start", || {
        servers.exec(&before[1].name, "touch /consul/data/convene/start-now")
    });
    servers.force_vote(&before[2].name);
    // One vote elects the first forced server, and the third server joins under a new ID.
    assert_eq!(servers.wait_for_cluster(3)[1..], before[1..]);
    servers.assert_whole_state(&state);
}
