//! Tests rollouts and evictions when replacement Pods are slow to be scheduled, as they are while a
//! cloud provider adds a node.

use serde_json::{Value, json};
use std::thread::sleep;
use std::time::Duration;
use support::namespace::{SERVERS, TestNamespace};

/// How long each new Pod stays unscheduled. This exceeds the 60 s after which another server may
/// take over the restart lock.
const SCHEDULING_DELAY: Duration = Duration::from_secs(90);

fn is_gated(pod: &Value) -> bool {
    pod["spec"]["schedulingGates"].is_array()
}

/// Waits for the next Pod that is held by a scheduling gate, and returns its name.
fn next_gated(servers: &TestNamespace) -> String {
    let pod = servers.until("a new Pod", || {
        servers.pods(SERVERS).into_iter().find(is_gated)
    });
    pod["metadata"]["name"].as_str().unwrap().to_owned()
}

/// Removes a Pod's scheduling gate after [`SCHEDULING_DELAY`].
fn ungate_after_delay(servers: &TestNamespace, name: &str) {
    sleep(SCHEDULING_DELAY);
    let open = json!({"spec": {"schedulingGates": null}}).to_string();
    servers.retry("the removal of the scheduling gate", || {
        servers.try_kubectl(&["patch", "pod", name, "--type=merge", "--patch", &open])
    });
}

#[test]
fn writes_continue_while_pods_stay_down_past_the_lock_timeout() {
    let (servers, before) = TestNamespace::with_running_cluster(&[]);
    let gate = json!({"template": {"spec": {"schedulingGates": [{"name": "node"}]}}});
    let (writes, after) = servers.disturb(3, || {
        servers.patch(gate);
        for _ in 0..3 {
            ungate_after_delay(&servers, &next_gated(&servers));
        }
        servers.wait_for_cluster(3);
        for evicted in [0, 1] {
            servers.wait_for("an eviction", || servers.evict(evicted).is_ok());
            assert_eq!(next_gated(&servers), servers.pod(evicted));
            let refused = servers.evict(evicted + 1).unwrap_err();
            assert!(refused.contains("disruption budget"), "{refused}");
            ungate_after_delay(&servers, &servers.pod(evicted));
        }
    });
    assert_eq!(after, before);
    writes.assert_steady();
}
