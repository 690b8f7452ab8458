//! PersistentVolumes that tests can freeze or fill up. Requires root, and nodes that run on this
//! host.

use super::TestNamespace;
use crate::command::run;
use crate::disk::LoopDisk;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::process::Command;
use std::sync::{Arc, Mutex};
use tempfile::TempDir;

/// The size of each volume in bytes. The images are sparse.
const SIZE: u64 = 1 << 30;

/// The PersistentVolumes of one namespace, each on its own loop device. The namespace's name serves
/// as their StorageClass, and as the value of a label named `of` that selects them.
pub struct Volumes {
    selector: String,
    disks: Mutex<BTreeMap<String, Arc<LoopDisk>>>,
    directory: TempDir,
}

impl TestNamespace {
    /// Sets up this namespace for loop-mounted volumes, and returns a JSON patch operation that
    /// makes a StatefulSet use them. [`Self::provide_volumes`] creates the volumes.
    pub fn use_loop_disks(&mut self) -> Value {
        self.volumes = Some(Volumes {
            selector: format!("--selector=of={}", self.namespace),
            disks: Mutex::default(),
            directory: tempfile::tempdir().unwrap(),
        });
        let path = "/spec/volumeClaimTemplates/0/spec/storageClassName";
        json!({"op": "add", "path": path, "value": self.namespace})
    }

    /// Creates volumes until `count` of them are available.
    pub fn provide_volumes(&self, count: usize) {
        let volumes = self.volumes.as_ref().unwrap();
        let phases = self.kubectl(&format!(
            "get pv {} --output=jsonpath={{.items[*].status.phase}}",
            volumes.selector
        ));
        let mut disks = volumes.disks.lock().unwrap();
        for _ in phases.matches("Available").count()..count {
            let name = format!("{}-{}", self.namespace, disks.len());
            let path = volumes.directory.path().join(&name);
            std::fs::create_dir(&path).unwrap();
            let volume = json!({
                "apiVersion": "v1",
                "kind": "PersistentVolume",
                "metadata": {"name": name, "labels": {"of": self.namespace}},
                "spec": {
                    "capacity": {"storage": SIZE},
                    "accessModes": ["ReadWriteOnce"],
                    "storageClassName": self.namespace,
                    "hostPath": {"path": path},
                },
            });
            disks.insert(name, Arc::new(LoopDisk::mount(&path, SIZE).unwrap()));
            self.apply_manifest(&volume.to_string());
        }
    }

    /// Returns the disk of a server.
    pub fn disk(&self, ordinal: usize) -> Arc<LoopDisk> {
        let volume = self.kubectl(&format!(
            "get pvc data-{} --output=jsonpath={{.spec.volumeName}}",
            self.pod(ordinal)
        ));
        self.volumes.as_ref().unwrap().disks.lock().unwrap()[&volume].clone()
    }
}

impl Drop for Volumes {
    fn drop(&mut self) {
        let _ = run(Command::new("kubectl").args(["delete", "pv", "--wait=false", &self.selector]));
    }
}
