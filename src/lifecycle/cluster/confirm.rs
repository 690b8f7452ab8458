//! Records that a server has become ready. From then on the cluster marker shows that a cluster
//! exists, and the next server may restart.
//!
//! `convene run` records readiness while it supervises the agent. For an unsupervised agent,
//! `convene check ready` does it instead.

use super::autopilot::disable_cleanup;
use super::marker::new_id;
use super::record::{Error, record, record_from_marker};
use super::remove::remove_scaled_down_peers;
use super::{pending_recovery, restart_lock};
use crate::lifecycle::context::Context;
use crate::lifecycle::kubernetes::if_allowed;
use crate::lifecycle::observe::LocalAgent;
use crate::volume::unix_time;
use convene_consul::{AgentClient, LogPosition, RaftPeer};
use convene_report::metrics::METRICS;
use convene_report::{Reason, error_chain};
use convene_rules::cluster::committed::{RaftSample, committed_peers};
use convene_rules::cluster::ledger::ReadyView;
use convene_rules::cluster::marker::MarkerStatus;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tracing::warn;

/// How long to wait for proof that the Raft configuration is committed.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(1);
const COMMIT_POLL_INTERVAL: Duration = Duration::from_millis(25);

/// Releases the restart lock, and records that this server is part of a cluster.
pub async fn confirm_ready(context: &Context) -> Result<(), Error> {
    if let Some(lock) = restart_lock(context) {
        if_allowed(lock.release().await).map_err(|error| Error::Kubernetes(error.to_string()))?;
    }
    save_cluster(context).await
}

/// Persists this server's view of the cluster to its volume and to the cluster marker. Also cancels
/// an obsolete recovery, disables autopilot's dead server cleanup, and removes scaled-down servers.
/// Runs periodically while the server is ready, and only writes what has changed.
pub async fn save_cluster(context: &Context) -> Result<(), Error> {
    pending_recovery::cancel_if_leader_exists(context).await?;
    let state = context.state();
    let agent_client = &context.agent_client().await;
    let _ = disable_cleanup(context, agent_client).await;
    remove_scaled_down_peers(context, agent_client).await;
    report_pvc_deletion(context).await;
    let agent = agent_client.agent_self().await.ok();
    let local = LocalAgent::new(&context.config, &context.consul, state.advertise);
    let last_log = match &agent {
        Some(agent) => agent.last_log_position(),
        // The server port needs no ACL token.
        None => local.server_status().await.and_then(|it| it.last_log),
    };
    let ready = ReadyView {
        raft_peers: agent.map(|agent| agent.raft_peers()),
        // Leadership only matters while the marker has not yet recorded a `convene recover` on this
        // volume, so skip the query otherwise.
        is_leader: state.recovery.is_some_and(|recovery| recovery.unrecorded)
            && local.own_view().await.is_leader(),
        cluster_id: new_id(),
    };
    let marker = record(context, |ledger| ledger.ready(&ready)).await?;
    if let Some(position) = last_log {
        record_position(context, marker.clone(), position).await;
    }
    confirm_removals(context, agent_client, marker).await
}

/// Records how far the log has reached. A failure only weakens the check for a reverted volume, so
/// it must not keep the caller from recording readiness.
async fn record_position(context: &Context, marker: MarkerStatus, position: LogPosition) {
    let now_unix = unix_time();
    let result = record_from_marker(context, marker, |it| it.reached(position, now_unix)).await;
    if let Err(error) = result
        && context.may_log()
    {
        warn!(
            reason = %Reason::ClusterMarkerRefused,
            "could not record this server's log position in the cluster marker, so a reverted \
             volume may go unnoticed: {}", error_chain(&error)
        );
    }
}

/// Records which of the other servers that `marker` lists as leaving have been removed. Does
/// nothing unless the agent's Raft configuration proves to be committed, so a later call may have
/// to confirm them.
pub async fn confirm_removals(
    context: &Context,
    agent_client: &AgentClient,
    marker: MarkerStatus,
) -> Result<(), Error> {
    let mut leaving = marker.marker().into_iter().flat_map(|it| it.leaving.keys());
    if leaving.any(|server| *server != context.config.pod_name())
        && let Some(peers) = poll_committed_peers(agent_client).await
    {
        record_from_marker(context, marker, |ledger| ledger.confirm_removals(&peers)).await?;
    }
    Ok(())
}

/// Waits until the agent's Raft configuration is committed. `None` if a query fails, if the agent's
/// log is empty, or after [`COMMIT_TIMEOUT`].
async fn poll_committed_peers(agent_client: &AgentClient) -> Option<Vec<RaftPeer>> {
    let started = Instant::now();
    let mut samples = Vec::new();
    // The proof takes two samples, however slowly the agent responds.
    while samples.len() < 2 || started.elapsed() < COMMIT_TIMEOUT {
        samples.push(RaftSample::of(&agent_client.agent_self().await.ok()?)?);
        if let Some(peers) = committed_peers(&samples) {
            return Some(peers.to_vec());
        }
        sleep(COMMIT_POLL_INTERVAL).await;
    }
    None
}

/// Exports whether this server's PVC is being deleted, and warns once if it is. Kubernetes only
/// removes the PVC and its data once the Pod stops. A deletion cannot be undone, so the PVC is not
/// read again after that.
async fn report_pvc_deletion(context: &Context) {
    static HAS_WARNED: AtomicBool = AtomicBool::new(false);
    if HAS_WARNED.load(Relaxed) {
        return;
    }
    let Some(claim) = context.pvc().await else {
        return;
    };
    let pvc = context.kube.get::<PersistentVolumeClaim>(&claim.name).await;
    let Ok(Some(pvc)) = pvc else { return };
    let is_terminating = pvc.metadata.deletion_timestamp.is_some();
    METRICS.set_pvc_terminating(is_terminating);
    if !is_terminating || HAS_WARNED.swap(true, Relaxed) {
        return;
    }
    let volume = pvc.spec.and_then(|spec| spec.volume_name);
    let message = format!(
        "PersistentVolumeClaim {} is being deleted, so this server will lose its data when its \
         Pod stops. To keep the volume, run: kubectl patch pv {} --patch='{{\"spec\": \
         {{\"persistentVolumeReclaimPolicy\": \"Retain\"}}}}'",
        claim.name,
        volume.unwrap_or_default()
    );
    context
        .events
        .warn(Reason::ClaimTerminating, &message)
        .await;
}
