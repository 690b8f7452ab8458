//! The Pod in which convene runs, and the label that adds it to its per-Pod Service.
//!
//! The name alone does not identify this Pod: the containers of a force-deleted Pod keep running
//! while the StatefulSet creates a replacement with the same name.

use crate::lifecycle::kubernetes::{KubeApi, if_allowed};
use convene_kubernetes::Error;
use convene_kubernetes::pod::{REACHABLE, is_terminating};
use k8s_openapi::api::core::v1::{Pod, PodSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::ResourceExt;
use serde_json::json;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// How many times to try setting the label. The kubelet updates a starting Pod several times, and
/// each update can cause a conflict.
const MAX_LABEL_ATTEMPTS: usize = 5;

/// A handle to this process's Pod.
pub struct OwnPod {
    kube: KubeApi,
    name: String,
    /// The UID that the first successful read returned. `None` inside if the Pod was already gone.
    uid: OnceLock<Option<String>>,
    /// The spec that the first successful read returned.
    spec: OnceLock<Option<PodSpec>>,
    /// Whether the label needs no attention, as far as this process has seen.
    is_label_settled: AtomicBool,
}

/// The result of reading this process's Pod.
pub enum PodStatus {
    Present(Box<Pod>),
    Gone,
    /// The Pod is gone, and another Pod has its name.
    Replaced,
}

impl OwnPod {
    pub fn new(kube: KubeApi, name: &str) -> Self {
        Self {
            kube,
            name: name.to_owned(),
            uid: OnceLock::new(),
            spec: OnceLock::new(),
            is_label_settled: AtomicBool::new(false),
        }
    }

    /// Reads the Pod. If it is outside its Service, the next [`Self::add_to_service`] repairs that.
    pub async fn read(&self) -> Result<PodStatus, Error> {
        let pod = self.kube.get::<Pod>(&self.name).await?;
        let own_uid = self.uid.get_or_init(|| pod.as_ref()?.uid());
        let Some(pod) = pod else {
            return Ok(PodStatus::Gone);
        };
        if pod.uid() != *own_uid {
            return Ok(PodStatus::Replaced);
        }
        self.spec.get_or_init(|| pod.spec.clone());
        // Ignore a missing label, which stays missing if convene may not set it.
        if pod.labels().contains_key(REACHABLE) && needs_label(&pod) {
            self.is_label_settled.store(false, Relaxed);
        }
        Ok(PodStatus::Present(pod.into()))
    }

    /// Returns the Pod's spec, if an earlier read has succeeded.
    pub fn spec(&self) -> Option<&PodSpec> {
        self.spec.get()?.as_ref()
    }

    /// Adds this Pod to its Service when the agent starts, or after a read has found it outside.
    /// Without permission to read the Pod, sets the label unconditionally, so this must not run
    /// concurrently with a shutdown.
    pub async fn add_to_service(&self) -> Result<(), Error> {
        if self.is_label_settled.load(Relaxed) {
            return Ok(());
        }
        let result = match self.read().await {
            Ok(status) => self.label_if_needed(status).await,
            Err(error) if error.is_forbidden() => self.set_label(true, None).await,
            Err(error) => Err(error),
        };
        if_allowed(result)?;
        self.is_label_settled.store(true, Relaxed);
        Ok(())
    }

    /// Adds this Pod to its Service if it is known to be outside. Safe to call from a probe while
    /// another process shuts the server down.
    pub async fn repair_label(&self) -> Result<(), Error> {
        self.label_if_needed(self.read().await?).await
    }

    /// Removes this Pod from its Service. Fails if the Pod is known to be gone.
    pub async fn remove_from_service(&self) -> Result<(), Error> {
        self.is_label_settled.store(false, Relaxed);
        self.set_label(false, None).await
    }

    /// Sets the label, provided that the Pod has not changed since it was read. A shutdown that
    /// starts in between therefore keeps its label.
    async fn label_if_needed(&self, mut status: PodStatus) -> Result<(), Error> {
        for _ in 0..MAX_LABEL_ATTEMPTS {
            let version = match status {
                PodStatus::Present(pod) if needs_label(&pod) => pod.resource_version(),
                _ => return Ok(()),
            };
            match self.set_label(true, version).await {
                Err(Error::Conflict { .. }) => status = self.read().await?,
                result => return result,
            }
        }
        let name = self.name.clone();
        Err(Error::Conflict { name })
    }

    /// Patches the label. The API server rejects the patch if the Pod has another UID, or another
    /// `resourceVersion` than `version`.
    async fn set_label(&self, is_reachable: bool, version: Option<String>) -> Result<(), Error> {
        let uid = self.uid.get();
        if uid == Some(&None) {
            let name = self.name.clone();
            return Err(Error::Missing { name });
        }
        let metadata = ObjectMeta {
            uid: uid.cloned().flatten(),
            resource_version: version,
            labels: Some([(REACHABLE.to_owned(), is_reachable.to_string())].into()),
            ..ObjectMeta::default()
        };
        let change = json!({ "metadata": metadata });
        self.kube.client()?.patch::<Pod>(&self.name, &change).await
    }
}

/// Whether a Pod belongs in its Service but is outside. Never true for a terminating Pod, whose
/// shutdown sets the label to `false`.
fn needs_label(pod: &Pod) -> bool {
    !is_terminating(pod)
        && pod
            .labels()
            .get(REACHABLE)
            .is_none_or(|value| value != "true")
}
