//! Which servers belong to the cluster, and which volume has the latest data of a server.
//!
//! Raft protects every server that remembers its log and its votes. It does not protect against a
//! server that has forgotten them: one with an empty volume, or with an older one. The cluster
//! marker ([`marker`]) recognizes such servers.
//!
//! [`ledger`] has each event that changes the marker or what a volume says about its data, and
//! [`record`] writes both. The other modules find out what has happened: whether a server is ready
//! ([`confirm`]), was removed ([`remove`]) or has lost its claim ([`claims`]), and whether a
//! recovery is still needed ([`pending_recovery`]).

pub mod claims;
pub mod ledger;
pub mod marker;
pub mod peers_json;

pub mod confirm;
pub mod pending_recovery;
pub mod record;
pub mod remove;

use crate::server::context::Context;
use convene_kubernetes::restart_lock::RestartLock;
use convene_kubernetes::{Error, Kube};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use marker::Marker;

/// What the servers of one StatefulSet share in the Kubernetes API: the cluster marker and the
/// restart lock. [`Context::cluster`] returns it.
#[derive(Clone, Copy)]
pub struct Cluster<'a> {
    pub kube: &'a Kube,
    pub stateful_set: &'a str,
    /// The name of this server's Pod, which is also its name in the marker and in the lock.
    pub server: &'a str,
    /// The PersistentVolumeClaim with this server's data. `None` if convene has no right to read
    /// it.
    pub claim: Option<&'a OwnerReference>,
}

impl Context {
    /// What this server shares with the others of its StatefulSet. `None` without access to the
    /// Kubernetes API, and for servers without a PersistentVolumeClaim: their data is deleted
    /// with their Pods.
    pub async fn cluster(&self) -> Option<Cluster<'_>> {
        let claim = match self.try_claim().await {
            Ok(Some(claim)) => Some(claim),
            Ok(None) => return None,
            Err(_) => None,
        };
        let (kube, stateful_set) = self.stateful_set_api()?;
        Some(Cluster {
            kube,
            stateful_set,
            server: &self.config.pod_name,
            claim,
        })
    }
}

impl Cluster<'_> {
    /// Reads the marker. A missing marker counts as an empty one.
    pub async fn marker(&self) -> Result<Marker, Error> {
        let marker = Marker::read(self.kube, self.stateful_set).await?;
        Ok(marker.unwrap_or_default())
    }
}

/// Returns the lock that lets only one server restart at a time. `None` without access to the
/// Kubernetes API.
pub fn restart_lock(context: &Context) -> Option<RestartLock> {
    let (kube, stateful_set) = context.stateful_set_api()?;
    let server = &context.config.pod_name;
    Some(RestartLock::new(kube.clone(), stateful_set, server))
}

/// Returns `None` if convene has no right for a call. The answer "forbidden" is no failure: convene
/// then continues without the object, and asks again when it needs the object the next time.
pub fn if_allowed<T>(answer: Result<T, Error>) -> Result<Option<T>, Error> {
    match answer {
        Err(error) if error.is_forbidden() => Ok(None),
        answer => answer.map(Some),
    }
}
