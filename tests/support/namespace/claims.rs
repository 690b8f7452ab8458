//! Creates and fills the servers' PVCs.
//!
//! On kind, a volume is tied to the node of the first Pod that uses it. If that is the node of
//! another server's volume, the servers' anti-affinity keeps one of them Pending forever.

use super::TestNamespace;
use crate::command::variable;
use serde_json::json;

impl TestNamespace {
    /// Returns the node of a server's Pod.
    pub fn node_of(&self, ordinal: usize) -> String {
        let pod = self.pod(ordinal);
        self.kubectl(&format!("get pod {pod} -o jsonpath={{.spec.nodeName}}"))
    }

    /// Returns the name of a PVC's PersistentVolume.
    pub fn volume_of(&self, claim: &str) -> String {
        self.kubectl(&format!("get pvc {claim} -o jsonpath={{.spec.volumeName}}"))
    }

    /// Sets the reclaim policy of a bound PVC's volume, whose default depends on the test cluster.
    pub fn set_reclaim_policy(&self, claim: &str, policy: &str) {
        let change = json!({"spec": {"persistentVolumeReclaimPolicy": policy}});
        self.kubectl(&format!("patch pv {} -p {change}", self.volume_of(claim)));
    }

    /// Creates a server's PVC on `node`, and runs `command` as in [`Self::run_on_pvc`].
    pub fn create_pvc(&self, ordinal: usize, node: &str, command: &str) {
        let claim = json!({
            "apiVersion": "v1", "kind": "PersistentVolumeClaim",
            "metadata": {"name": format!("data-{}", self.pod(ordinal))},
            "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}},
        });
        self.apply_manifest(&claim.to_string());
        self.run_on_pvc(ordinal, node, command);
    }

    /// Runs a command in a Pod on `node` that mounts a server's PVC at `/data`.
    pub fn run_on_pvc(&self, ordinal: usize, node: &str, command: &str) {
        let claim = json!({"claimName": format!("data-{}", self.pod(ordinal))});
        let pod = json!({
            "apiVersion": "v1", "kind": "Pod", "metadata": {"name": "copy"},
            "spec": {
                // `nodeName` would bypass the scheduler, which binds the PVC.
                "nodeSelector": {"kubernetes.io/hostname": node},
                "terminationGracePeriodSeconds": 1,
                "securityContext": {
                    "runAsNonRoot": true, "runAsUser": 100, "runAsGroup": 1000, "fsGroup": 1000,
                    "seccompProfile": {"type": "RuntimeDefault"},
                },
                "containers": [{
                    "name": "copy", "image": variable("CONSUL_IMAGE"),
                    "command": ["sleep", "600"],
                    "securityContext": {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}},
                    "volumeMounts": [{"name": "data", "mountPath": "/data"}],
                }],
                "volumes": [{"name": "data", "persistentVolumeClaim": claim}],
            },
        });
        self.apply_manifest(&pod.to_string());
        self.sh(&format!(
            "kubectl wait pod/copy --for=condition=Ready --timeout=5m
             kubectl exec -i copy -- {command}
             kubectl delete pod copy --force --grace-period=0"
        ));
    }
}
