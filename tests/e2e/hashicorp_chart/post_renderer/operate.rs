//! The steps of `docs/operate-hashicorp-chart.md`, on a release that has the post-renderer.

use super::{CHART_VERSION, OPERATE, Release};
use reqwest::Method;
use serde_json::json;
use support::agent::{ListedVoter, ids};
use support::namespace::doc_commands::block;

/// Replaces the page's 20Gi, which the test cluster's volumes don't have.
const GROWN_SIZE: &str = "2Gi";

/// Also lifts the anti-affinity, so that five servers fit on the test cluster's three nodes.
pub fn change_setting(release: &Release) {
    let script = block(OPERATE, "Change a setting", "serf_wan")
        .replace("upgrade.sh", "upgrade.sh --set topologyKey=none");
    release.change_with_all_voters(&script);
    let ports = release
        .servers
        .agent_self_values("/DebugConfig/SerfPortWAN");
    assert_eq!(ports, [-1; 3]);
}

pub fn upgrade_consul(release: &Release, image: &str) -> Vec<ListedVoter> {
    let script = block(OPERATE, "Upgrade Consul", "upgrade.sh");
    let voters = release.change(3, &format!("IMAGE={image}\n{script}"));
    let images = "get pods -o jsonpath={.items[*].spec.containers[0].image}";
    assert_eq!(release.servers.kubectl(images), [image; 3].join(" "));
    voters
}

/// The chart stays the same, so a restart would mean that a value or convene was dropped.
pub fn upgrade_chart(release: &Release) {
    let script = block(OPERATE, "Upgrade the chart", "upgrade.sh");
    change_without_restart(release, &format!("VERSION={CHART_VERSION}\n{script}"));
}

pub fn scale_up_and_down(release: &Release) -> Vec<ListedVoter> {
    release.change(5, &block(OPERATE, "Scale", "replicas=5"));
    release.change(3, &block(OPERATE, "Scale", "replicas=3"))
}

pub fn move_leader(release: &Release) {
    let servers = &release.servers;
    let before = servers.leader();
    servers
        .run_commands("operate.md", "Move the leader")
        .unwrap();
    servers.wait_for("another leader", || servers.leader() != before);
}

pub fn grow_disks(release: &Release) {
    let step = |text| block(OPERATE, "Grow the disks", text).replace("20Gi", GROWN_SIZE);
    // The test cluster cannot expand a volume.
    let expand = step("kubectl patch").replace("patch", "patch --dry-run=client");
    let patched = release.servers.sh(&expand);
    assert!(patched.contains(&claim(release, 0)), "{patched}");
    change_without_restart(release, &step("--cascade=orphan"));
}

/// Follows [`grow_disks`], so the new PVC has the new size.
pub fn replace_disk(release: &Release) -> Vec<ListedVoter> {
    let servers = &release.servers;
    let before = ids(&servers.wait_for_voters(3));
    let heading = "A disk or node is permanently lost";
    let replace = block("runbook.md", heading, "replace-disk");
    let voters = release.change(3, &format!("LOST=consul-server-2\n{replace}"));
    change_without_restart(release, &block(OPERATE, "Replace a disk", "upgrade.sh"));

    let after = ids(&voters);
    assert_eq!(after[..2], before[..2]);
    assert_ne!(after[2], before[2]);
    let new_claim = &servers.get(&format!("pvc {}", claim(release, 2)))[0];
    let requests = &new_claim["spec"]["resources"]["requests"];
    assert_eq!(requests["storage"], GROWN_SIZE);
    voters
}

pub fn save_and_restore(release: &Release) {
    let servers = &release.servers;
    let run = |text| release.sh_with_token(&block(OPERATE, "Save and restore a snapshot", text));
    servers.request_any(Method::PUT, "/v1/kv/restore/before", "x");
    run("snapshot save");
    servers.request_any(Method::PUT, "/v1/kv/restore/after", "x");
    run("restore backup.snap --yes\n");
    let keys = servers.request_any(Method::GET, "/v1/kv/restore/?keys&consistent", "");
    assert_eq!(keys, json!(["restore/before"]));
    servers.wait_for_cluster(3);
}

fn change_without_restart(release: &Release, script: &str) {
    let containers = release.servers.containers();
    release.change(3, script);
    assert_eq!(release.servers.containers(), containers);
}

/// Returns the name of a server's PVC.
fn claim(release: &Release, ordinal: usize) -> String {
    let servers = &release.servers;
    format!("data-{}-{}", servers.namespace, servers.pod(ordinal))
}
