//! Records that a server is ready. From then on, the cluster marker says that a cluster exists, and
//! the next server can restart.
//!
//! `convene run` does this while the agent runs. If the agent runs without `convene run`, `convene
//! check ready` does this instead.

use super::ledger::ReadyView;
use super::marker::new_id;
use super::record::{Error, record};
use super::remove::{can_remove_peers, remove_scaled_away};
use super::{pending_recovery, restart_lock};
use crate::server::context::Context;
use crate::server::kubernetes::if_allowed;
use crate::server::observe::Local;
use convene_consul::{self as consul, AgentClient, AgentSelf};
use convene_report::Reason;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use tracing::info;

/// Releases the restart lock, and records that this server is part of a cluster.
pub async fn confirm_ready(context: &Context) -> Result<(), Error> {
    if let Some(lock) = restart_lock(context) {
        if_allowed(lock.release().await).map_err(|error| Error::Kubernetes(error.to_string()))?;
    }
    save_cluster(context).await
}

/// Saves what this server knows of its cluster, on the volume and in the cluster marker. Also
/// cancels a recovery that was forgotten, makes autopilot keep the votes of servers that do not
/// run, and removes servers that were scaled down. convene repeats this while the server is ready,
/// but writes only what has changed.
pub async fn save_cluster(context: &Context) -> Result<(), Error> {
    pending_recovery::cancel_if_led(context).await?;
    let state = context.data.state()?.unwrap_or_default();
    let agent_client = &context.agent_client().await;
    let _ = keep_votes(context, agent_client).await;
    remove_scaled_away(context, agent_client).await;
    warn_of_deletion(context).await;
    let described = agent_client.describe().await.ok();
    let ready = ReadyView {
        is_committed: described.as_ref().is_some_and(has_committed_peers),
        raft_peers: described.map(|described| described.raft_peers()),
        leads: state.recovery.is_some_and(|recovery| recovery.unrecorded)
            && Local::new(&context.config, state.advertise)
                .own_view()
                .await
                .leads(),
        cluster_id: new_id(),
    };
    record(context, |ledger| ledger.ready(&ready)).await?;
    Ok(())
}

/// Makes autopilot keep the votes of servers that do not run. But if convene cannot remove the old
/// Raft peer of a server that lost its volume, autopilot must do that. So callers may ignore a
/// failure, for example because the token lacks the right.
pub async fn keep_votes(
    context: &Context,
    agent_client: &AgentClient,
) -> Result<(), consul::Error> {
    if !context.state().keeps_dead_servers {
        return Ok(());
    }
    let described = agent_client.describe().await;
    if can_remove_peers(agent_client, described.as_ref().ok())
        && agent_client.keep_dead_servers().await?
    {
        info!("disabled autopilot's cleanup_dead_servers");
    }
    Ok(())
}

/// Whether a majority of the voters has the Raft peers that this server knows.
pub fn has_committed_peers(agent: &AgentSelf) -> bool {
    let latest = agent.raft("latest_configuration_index");
    latest.is_some() && latest <= agent.raft("commit_index")
}

/// Warns once if somebody has deleted this server's PersistentVolumeClaim. Kubernetes deletes the
/// claim and its data only when the Pod stops.
async fn warn_of_deletion(context: &Context) {
    static TOLD: AtomicBool = AtomicBool::new(false);
    let Some(claim) = context.claim().await.filter(|_| !TOLD.load(Relaxed)) else {
        return;
    };
    let found = context.kube.get::<PersistentVolumeClaim>(&claim.name).await;
    let Ok(Some(found)) = found else { return };
    if found.metadata.deletion_timestamp.is_none() || TOLD.swap(true, Relaxed) {
        return;
    }
    let volume = found.spec.and_then(|spec| spec.volume_name);
    let message = format!(
        "PersistentVolumeClaim {} is being deleted, so this server loses its data when its Pod \
         stops. To keep the volume, run: kubectl patch pv {} --patch='{{\"spec\": \
         {{\"persistentVolumeReclaimPolicy\": \"Retain\"}}}}'",
        claim.name,
        volume.unwrap_or_default()
    );
    context
        .events
        .warn(Reason::ClaimTerminating, &message)
        .await;
}
