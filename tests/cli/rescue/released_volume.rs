//! Tests that `doctor` and `rescue` name a retained volume, and do not depend on seeing it.

use super::MockCluster;
use serde_json::json;
use support::kubernetes::NAMESPACE;

const VOLUME: &str = "pv-retained";

/// Returns a cluster without a leader, in which [`VOLUME`] has the data of `consul-1`.
fn with_released_volume() -> MockCluster {
    let cluster = MockCluster::without_majority();
    let marker = json!({
        "format": "3", "formed": "true", "id": "cluster",
        "convene.dev_logs": "consul-1=cluster/node/old-uid/2/50/0",
    });
    let claim = json!({"namespace": NAMESPACE, "name": "data-consul-1", "uid": "old-uid"});
    let api = &cluster.kubernetes;
    api.apply("configmaps/consul-cluster", json!({ "data": marker }));
    api.apply(
        &format!("persistentvolumes/{VOLUME}"),
        json!({"spec": {"claimRef": claim}, "status": {"phase": "Released"}}),
    );
    cluster
}

fn released_objects(cluster: &MockCluster) -> Vec<String> {
    let report = cluster.doctor();
    let findings = report["findings"].as_array().unwrap().iter();
    findings
        .filter(|finding| finding["reason"] == "VolumeReleased")
        .map(|finding| finding["object"].as_str().unwrap().to_owned())
        .collect()
}

#[test]
fn released_volume_is_named_and_a_confirmed_rescue_proceeds() {
    let cluster = with_released_volume();
    let volume = || {
        cluster
            .kubernetes
            .get(&format!("persistentvolumes/{VOLUME}"))
    };
    let before = volume();
    assert_eq!(released_objects(&cluster), [format!("pv/{VOLUME}")]);
    assert!(cluster.rescue(&[], 1).contains(VOLUME));
    assert!(cluster.rescue(&["--yes"], 0).contains(VOLUME));
    assert_eq!(volume(), before);
    assert!(!cluster.read("all-calls").contains(VOLUME));
}

#[test]
fn tools_work_without_permission_to_list_volumes() {
    let cluster = with_released_volume();
    let not_checked = cluster.doctor()["not_checked"].clone();
    cluster.kubernetes.fail("GET", "persistentvolumes", 403);
    assert_eq!(released_objects(&cluster), [""; 0]);
    assert!(cluster.kubernetes.failed_request_count() > 0);
    assert_eq!(cluster.doctor()["not_checked"], not_checked);
    assert!(!cluster.rescue(&[], 1).contains(VOLUME));
    cluster.rescue(&["--yes"], 0);
}

#[test]
fn volumes_are_not_listed_while_there_is_a_leader() {
    let cluster = with_released_volume();
    cluster.touch("led");
    cluster.kubernetes.fail("GET", "persistentvolumes", 500);
    cluster.doctor();
    cluster.rescue(&[], 0);
    assert_eq!(cluster.kubernetes.failed_request_count(), 0);
}
