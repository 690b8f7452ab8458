//! Disrupts servers on Kubernetes. None of these functions waits for the servers to recover.
//!
//! Network partitions and node failures go through the program that manages the test cluster (see
//! [`cluster`]). Its `heal` and `up` subcommands undo them.

use super::{TestNamespace, items};
use crate::command::cluster;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use std::fs;
use std::thread::sleep;
use std::time::Duration;

/// The numbers of the test cluster's nodes, which are named `node1` and so on.
pub const NODES: [usize; 3] = [1, 2, 3];

impl TestNamespace {
    /// Returns the name of a server's Pod.
    pub fn pod(&self, ordinal: usize) -> String {
        format!("{}-{ordinal}", self.stateful_set)
    }

    /// Starts a rolling restart.
    pub fn restart(&self) {
        self.kubectl(&format!(
            "rollout restart statefulset/{}",
            self.stateful_set
        ));
    }

    /// Patches the StatefulSet's spec.
    pub fn patch(&self, spec: Value) {
        let change = json!({ "spec": spec });
        self.kubectl(&format!(
            "patch statefulset/{} -p {change}",
            self.stateful_set
        ));
    }

    pub fn scale(&self, count: usize) {
        self.patch(json!({ "replicas": count }));
    }

    /// Deletes Pods gracefully.
    pub fn delete(&self, ordinals: &[usize]) {
        self.delete_pods(ordinals, "");
    }

    /// Deletes Pods without a grace period.
    pub fn kill(&self, ordinals: &[usize]) {
        self.delete_pods(ordinals, "--force --grace-period=0");
    }

    /// Kills every process of these Pods with SIGKILL, and deletes the Pods. A forced deletion
    /// alone sends SIGTERM first. Requires root, and nodes that run on this host, because a
    /// container cannot kill its own first process.
    pub fn crash(&self, ordinals: &[usize]) {
        let pods = self.pods(&self.selector);
        let processes: Vec<_> = ordinals
            .iter()
            .flat_map(|ordinal| processes(&pods[*ordinal]))
            .collect();
        // Suspend them until the Pods are deleted, or the kubelet would restart the containers.
        processes
            .iter()
            .for_each(|pid| _ = kill(*pid, Signal::SIGSTOP));
        self.kill(ordinals);
        processes
            .iter()
            .for_each(|pid| _ = kill(*pid, Signal::SIGKILL));
    }

    fn delete_pods(&self, ordinals: &[usize], flags: &str) {
        let pods: Vec<_> = ordinals.iter().map(|ordinal| self.pod(*ordinal)).collect();
        self.kubectl(&format!(
            "delete pod {} --wait=false {flags}",
            pods.join(" ")
        ));
    }

    /// Deletes a running server's data. Retries, because the server may create files concurrently.
    #[track_caller]
    pub fn wipe(&self, pod: &str) {
        self.retry("an empty volume", || {
            self.exec(pod, "busybox rm -rf /consul/data/*")
        });
    }

    /// Creates `start-now` for an empty server, once it has found a cluster without a leader.
    pub fn force_vote(&self, pod: &str) {
        self.wait_for("a wait for a leader", || {
            let last_line = self.try_kubectl(&["logs", "--tail=1", pod]);
            last_line.is_ok_and(|line| line.contains("reason=QuorumLost"))
        });
        self.exec(pod, "touch /consul/data/convene/start-now")
            .unwrap();
    }

    /// Requests the eviction of a server, as a drain does.
    ///
    /// # Errors
    /// Returns the API server's reason for rejecting the eviction.
    pub fn evict(&self, ordinal: usize) -> Result<String, String> {
        let name = self.pod(ordinal);
        let api: Value = serde_json::from_str(&self.kubectl("get --raw /api/v1")).unwrap();
        let resource = items(&api["resources"]).find(|it| it["name"] == "pods/eviction");
        let version = format!("policy/{}", resource.unwrap()["version"].as_str().unwrap());
        let eviction =
            json!({"apiVersion": version, "kind": "Eviction", "metadata": {"name": name}});
        let file = self.write_file(&name, &eviction.to_string());
        let namespace = &self.namespace;
        let path = format!("/api/v1/namespaces/{namespace}/pods/{name}/eviction");
        self.try_kubectl(&["create", "--raw", &path, "-f", &file])
    }

    /// Drains the servers from a server's node, and uncordons it after `delay`.
    pub fn drain(&self, ordinal: usize, delay: Duration) {
        let node = self.node_of(ordinal);
        self.kubectl(&format!(
            "drain {node} --ignore-daemonsets --delete-emptydir-data --force --pod-selector={}",
            self.selector
        ));
        sleep(delay);
        self.kubectl(&format!("uncordon {node}"));
    }
}

/// Returns the processes on this host that belong to a Pod's first container.
fn processes(pod: &Value) -> Vec<Pid> {
    let url = pod["status"]["containerStatuses"][0]["containerID"]
        .as_str()
        .unwrap();
    let (_, container) = url.split_once("://").unwrap();
    let processes: Vec<_> = fs::read_dir("/proc")
        .unwrap()
        .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
        .map(Pid::from_raw)
        .filter(|pid| {
            fs::read_to_string(format!("/proc/{pid}/cgroup"))
                .is_ok_and(|groups| groups.contains(container))
        })
        .collect();
    let may_kill = processes.iter().any(|pid| kill(*pid, None).is_ok());
    assert!(
        may_kill,
        "a crash needs root, and nodes that run on this host"
    );
    processes
}

/// Drops all packets between the Pods of two nodes, until `cluster heal`.
pub fn partition_nodes(node: usize, other: usize) {
    cluster(&["cut", &node.to_string(), &other.to_string()]);
}

/// Simulates a node that loses power, until `cluster heal` and `cluster up`. The node is
/// partitioned first, so that connections to it time out. After `kill-node` alone, they would be
/// refused immediately.
pub fn power_off_node(node: usize) {
    for other in NODES.into_iter().filter(|other| *other != node) {
        partition_nodes(node, other);
    }
    cluster(&["kill-node", &node.to_string()]);
}
