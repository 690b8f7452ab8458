//! Tests that the cluster stays available through every way that Kubernetes can stop a server.

use serde_json::Value;
use support::namespace::{SERVERS, TestNamespace, is_ready};
use support::wait::in_parallel;

/// Evicts two servers. Kubernetes allows the second eviction only after the first server is back.
fn drain(servers: &TestNamespace) {
    let first = || servers.get("pod consul-server-0").remove(0);
    let before = first();
    // The disruption budget takes a moment to count the last server that became ready.
    servers.wait_for("the first eviction", || servers.evict(0).is_ok());
    // On a slow machine, the first server may be back already.
    if let Err(refused) = servers.evict(1) {
        assert!(refused.contains("disruption budget"), "{refused}");
        servers.wait_for("the second eviction", || servers.evict(1).is_ok());
    }
    let after = first();
    assert_ne!(after["metadata"]["uid"], before["metadata"]["uid"]);
    assert!(is_ready(&after), "{after}");
}

/// Kills all agents simultaneously, and waits until Kubernetes has restarted their containers.
fn kill_agents(servers: &TestNamespace) {
    // The command may fail, because the container exits while it is running.
    in_parallel(0..3, |ordinal| {
        servers
            .exec(&servers.pod(ordinal), "killall -9 consul")
            .ok()
    });
    servers.wait_for("restarted containers", || {
        let pods = servers.pods(SERVERS);
        pods.iter()
            .all(|pod| pod["status"]["containerStatuses"][0]["restartCount"] == 1)
    });
}

/// A planned shutdown must not disrupt writes, and a crash must not lose any.
#[test]
fn cluster_survives_every_kind_of_shutdown() {
    let (servers, before) = TestNamespace::with_running_cluster(&[]);
    let disturb = |what: &str, disturb: &dyn Fn()| {
        eprintln!("{what}");
        let (writes, after) = servers.disturb(3, disturb);
        assert_eq!(after, before, "{what}");
        writes
    };
    disturb("a rollout", &|| servers.restart()).assert_steady();
    disturb("all Pods deleted", &|| servers.delete(&[0, 1, 2])).assert_steady();
    disturb("a drain", &|| drain(&servers)).assert_steady();
    disturb("all agents killed", &|| kill_agents(&servers)).assert_none_lost();
    disturb("all Pods deleted by force", &|| servers.kill(&[0, 1, 2])).assert_none_lost();
}

#[test]
fn changing_replicas_scales_the_cluster() {
    // Five servers run on three nodes here, so they need the component `one-node`.
    let (servers, three) = TestNamespace::with_running_cluster(&["one-node"]);
    let writes = servers.under_write_load(|| {
        for count in [5, 3, 1, 3] {
            servers.scale(count);
            let voters = servers.wait_for_cluster(count);
            let same = count.min(3);
            assert_eq!(voters[..same], three[..same]);
            let pods = servers.pods(SERVERS);
            let on_node = |node: &Value| {
                pods.iter()
                    .filter(|pod| pod["spec"]["nodeName"] == *node)
                    .count()
            };
            assert!(
                count < 5
                    || pods
                        .iter()
                        .all(|pod| on_node(&pod["spec"]["nodeName"]) <= 2)
            );
        }
    });
    writes.assert_none_lost();
    let events = servers.get("events --field-selector reason=Left");
    let mut left: Vec<&str> = events
        .iter()
        .filter_map(|event| event["involvedObject"]["name"].as_str())
        .collect();
    left.sort_unstable();
    assert_eq!(
        left,
        [
            "consul-server-1",
            "consul-server-2",
            "consul-server-3",
            "consul-server-4"
        ]
    );
}
