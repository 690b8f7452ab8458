//! Tests a rescue whose connection drops during a step, and when it releases its lock.

use super::{MockCluster, stdout_with_exit_code};
use serde_json::json;
use std::fs;

const DROPPED: &str = "Unable to connect to the server: dial tcp: network is unreachable";
const START: &str = "/consul-1.json";

impl MockCluster {
    /// Makes each `kubectl` command that contains `text` fail with `error`.
    fn fail_on(&self, text: &str, error: &str) {
        fs::write(self.path("fail-on"), text).unwrap();
        fs::write(self.path("error"), error).unwrap();
    }

    /// Returns a cluster whose second server has a volume, but no Pod. The fake `kubectl` interrupts
    /// the rescue that creates that Pod.
    fn with_stopped_server() -> Self {
        let cluster = Self::without_majority();
        let api = &cluster.kubernetes;
        api.delete("pods/consul-1");
        api.apply("statefulsets/consul", json!({"metadata": {"uid": "set"}}));
        api.apply(
            "persistentvolumeclaims/data-consul-1",
            json!({"spec": {"volumeName": "pv"}}),
        );
        cluster.touch("pasted");
        cluster
    }

    #[track_caller]
    fn rescue_as_colleague(&self, code: i32) {
        let mut rescue = self.convene(&["rescue", "--yes"]);
        stdout_with_exit_code(rescue.env("USER", "colleague"), code);
    }
}

#[test]
fn server_starts_unsaved_only_if_kubernetes_cannot_mount_its_volume() {
    for (error, code, starts) in [
        (DROPPED, 69, false),
        ("error: You must be logged in to the server", 78, false),
        ("error: timed out waiting for the condition", 75, true),
    ] {
        let cluster = MockCluster::with_stopped_server();
        cluster.fail_on("wait pod rescue-consul-1", error);
        cluster.rescue(&["--yes"], code);
        assert_eq!(cluster.read("calls").contains(START), starts, "{error}");
    }
}

#[test]
fn only_a_helper_pod_of_the_stateful_set_counts_as_left_over() {
    for (uid, is_left_over) in [("set", true), ("other", false)] {
        let cluster = MockCluster::with_stopped_server();
        let owner =
            json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "consul", "uid": uid});
        cluster.kubernetes.apply(
            "pods/rescue-consul-1",
            json!({"metadata": {"ownerReferences": [owner]}}),
        );
        // With this policy, the plan has no save that would replace the helper.
        cluster.kubernetes.apply(
            "statefulsets/consul",
            json!({"spec": {"podManagementPolicy": "Parallel"}}),
        );
        let plan = cluster.rescue(&[], 1);
        assert_eq!(plan.contains("rescue-consul-1"), is_left_over, "{plan}");
    }
}

#[test]
fn drop_while_the_log_is_copied_is_no_failed_recovery() {
    let cluster = MockCluster::without_majority();
    cluster.touch("pasted");
    cluster.fail_on("raft.copy", DROPPED);
    cluster.rescue(&["--yes"], 69);
    assert!(!cluster.path("led").exists());
    fs::remove_file(cluster.path("fail-on")).unwrap();
    cluster.rescue(&["--yes"], 0);
}

#[test]
fn colleague_resumes_an_interrupted_rescue() {
    let cluster = MockCluster::without_majority();
    cluster.touch("pasted");
    cluster.touch("interrupt-change");
    cluster.rescue(&["--yes"], 75);
    let record = cluster.annotation();
    assert_eq!(record["done"], json!(["Lead"]));

    // The colleague takes the lock, and keeps it after a drop.
    fs::remove_file(cluster.path("led")).unwrap();
    cluster.fail_on("raft/peers.new", DROPPED);
    cluster.rescue_as_colleague(69);
    assert_ne!(cluster.annotation()["by"], record["by"]);
    fs::remove_file(cluster.path("fail-on")).unwrap();
    cluster.rescue(&["--yes"], 75);
    assert!(!cluster.path("led").exists());

    fs::remove_file(cluster.path("interrupt-change")).unwrap();
    cluster.rescue_as_colleague(0);
}
