//! Volumes that can hang and fill. This needs root, and nodes that run on this machine.

use super::disk::Disk;
use super::{Result, run};
use serde_json::{Value, json};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use tempfile::TempDir;

/// The size of each volume in bytes. Only what is written takes space.
const SIZE: u64 = 1 << 30;

/// The PersistentVolumes of one namespace, each on a disk of its own. Their StorageClass and their
/// label `of` have the namespace's name.
pub struct Volumes {
    namespace: String,
    disks: RefCell<BTreeMap<String, Rc<Disk>>>,
    directory: TempDir,
}

impl Volumes {
    /// Returns the operation of a JSON patch that makes a StatefulSet use the volumes of a namespace.
    pub fn patch(namespace: &str) -> Value {
        let path = "/spec/volumeClaimTemplates/0/spec/storageClassName";
        json!({"op": "add", "path": path, "value": namespace})
    }

    /// Deletes the volumes that an earlier run has left. The namespace must be empty.
    pub async fn new(namespace: &str) -> Result<Self> {
        let this = Self {
            namespace: namespace.to_owned(),
            disks: RefCell::default(),
            directory: tempfile::tempdir()?,
        };
        this.remove().await?;
        Ok(this)
    }

    /// Deletes all volumes. Their claims must be gone.
    pub async fn remove(&self) -> Result<()> {
        let selector = format!("--selector=of={}", self.namespace);
        run("kubectl", &["delete", "pv", &selector], "")
            .await
            .map(drop)
    }

    /// Adds volumes until `count` new claims can get one.
    pub async fn provide(&self, count: usize) -> Result<()> {
        let selector = format!("--selector=of={}", self.namespace);
        let phases = "--output=jsonpath={.items[*].status.phase}";
        let phases = run("kubectl", &["get", "pv", &selector, phases], "").await?;
        for _ in phases.matches("Available").count()..count {
            let name = format!("{}-{}", self.namespace, self.disks.borrow().len());
            let path = self.directory.path().join(&name);
            std::fs::create_dir(&path)?;
            let disk = Rc::new(Disk::mount(&path, SIZE)?);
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
            self.disks.borrow_mut().insert(name, disk);
            run("kubectl", &["create", "-f", "-"], &volume.to_string()).await?;
        }
        Ok(())
    }

    /// Returns the disk of the server with this number.
    pub async fn disk(&self, stateful_set: &str, ordinal: usize) -> Result<Rc<Disk>> {
        let claim = format!("pvc/data-{stateful_set}-{ordinal}");
        let volume = "--output=jsonpath={.spec.volumeName}";
        let name = run(
            "kubectl",
            &["-n", &self.namespace, "get", &claim, volume],
            "",
        )
        .await?;
        let disk = self.disks.borrow().get(&name).cloned();
        disk.ok_or_else(|| format!("{claim} has the unknown volume {name:?}").into())
    }
}
