//! `convene recover --adopt`: starts a new cluster from a restored copy of a volume, without
//! contacting the original cluster.

use super::facts::discover_peers;
use super::fencing;
use super::log_snapshot::{LogSnapshot, ReplayProtection};
use super::replay::{self, ReplayBlocker};
use crate::lifecycle::cluster::marker::new_id;
use crate::lifecycle::cluster::pending_recovery::moved_snapshot_blocker;
use crate::lifecycle::cluster::record::{RecordOutcome, read_marker, try_record};
use crate::lifecycle::context::Context;
use convene_report::terminal::print;
use convene_report::{Failure, Reason};
use convene_rules::cluster::marker::{Marker, MarkerStatus};
use convene_rules::recover::{
    PreconditionResult, all_met, describe, no_leader_if_discovery_succeeded,
};
use convene_rules::start::is_another_server;
use convene_rules::volume::PersistedState;

/// Prepares the copied volume to start a new cluster, if all preconditions are met and `yes` is
/// set. Returns false if a precondition fails.
pub async fn adopt(context: &Context, yes: bool) -> Result<bool, Failure> {
    let Context { config, data, .. } = context;
    if let Some(warning) = fencing::check(context).await? {
        print(warning);
    }
    let state = data.state()?;
    let claim_uid = context.pvc().await.map(|claim| &claim.uid);
    if let Some(state) = &state
        && !is_another_server(state, config.identity())
        && !has_new_claim(state, claim_uid)
    {
        print(
            "AlreadyOwn: this volume already belongs to this server, so there is nothing to adopt",
        );
        return Ok(true);
    }
    let has_raft_log = data.has_raft_log()?;
    let stored_id = data.node_id()?;
    let node_id = if has_raft_log { stored_id } else { None };
    // Require data from a cluster member: if the server never joined a cluster, Consul 1.22.6
    // rejects `peers.json` on every start.
    let was_in_cluster = state.as_ref().is_none_or(|state| state.in_cluster);
    let cluster_data = if node_id.is_some() && was_in_cluster {
        PreconditionResult::Met("this volume contains Consul server data".to_owned())
    } else {
        PreconditionResult::Unmet(
            "this volume contains no data from a cluster member: mount the restored volume of a \
             server that was part of a cluster"
                .to_owned(),
        )
    };
    let discovery = discover_peers(context, &[]).await;
    let reported_leader = discovery
        .peers_with_cluster()
        .find_map(|(_, view)| view.leader);
    let no_leader = match reported_leader {
        None => no_leader_if_discovery_succeeded(&discovery),
        Some(leader) => PreconditionResult::Unmet(format!(
            "a cluster with leader {leader} already exists. To join it, start this server with \
             --adopt-volume=fresh, which archives the data on this volume"
        )),
    };

    let marker = read_marker(context).await;
    if let MarkerStatus::Unreadable(why) = marker {
        return Err(Failure::new(Reason::ClusterMarkerUnreadable, why));
    }
    let results = [
        ("ClusterData", cluster_data),
        ("NoLeader", no_leader),
        ("OnlyCopy", check_only_copy(context, marker.marker()).await),
    ];
    print(describe(&results));
    if !all_met(&results) {
        return Ok(false);
    }
    if let Some(blocker) = moved_snapshot_blocker(data, None) {
        return Err(blocker);
    }
    let protection = ReplayProtection::of(context, state.as_ref());
    if let Some(warning) = protection.warning() {
        print(warning);
    }
    let replay_log = replay::read(context)?;
    if let Some(blocker) = ReplayBlocker::of(&replay_log, &protection) {
        return Err(blocker.refusal("Take a snapshot of this copy on your machine instead"));
    }
    if yes {
        let node_id = node_id.unwrap_or_default();
        let snapshot = LogSnapshot::stage(context, &protection, &replay_log, &node_id, &[]).await?;
        // Drop the gossip state first, so that the agent cannot rejoin the original cluster.
        data.delete_directory("serf")?;
        let cluster_id = new_id();
        let record_adoption = try_record(context, marker, |ledger| ledger.adopt(&cluster_id));
        if let RecordOutcome::Retry(_) | RecordOutcome::Forbidden(_) =
            snapshot.install_with(record_adoption).await??
        {
            return Err(Failure::new(
                Reason::ClusterMarkerExists,
                "another server modified the cluster marker concurrently: try again",
            ));
        }
    }
    let prefix = if yes {
        ""
    } else {
        "nothing was changed. With --yes, "
    };
    print(format!(
        "{prefix}this server will lead a new cluster with this data when its agent starts, and \
         empty servers can join that cluster"
    ));
    Ok(true)
}

/// Uses the cluster marker to check that no other volume of this StatefulSet holds cluster data, so
/// that at most one copy is adopted.
async fn check_only_copy(context: &Context, marker: Option<&Marker>) -> PreconditionResult {
    let Some(marker) = marker else {
        return PreconditionResult::Met(
            "unless you already adopted another copy, which convene cannot check without the \
                 Kubernetes API"
                .to_owned(),
        );
    };
    let claim = context.pvc().await;
    let other_claim = marker
        .owners
        .iter()
        .find(|owner| marker.formed && claim.is_none_or(|claim| claim.uid != owner.uid));
    match other_claim {
        None => PreconditionResult::Met(
            "no other volume of this StatefulSet holds cluster data".to_owned(),
        ),
        Some(other_claim) => PreconditionResult::Unmet(format!(
            "PersistentVolumeClaim {0} already holds cluster data. To join that cluster, start \
             this server with --adopt-volume=fresh, which archives the data on this volume. Only \
             if you do not need the data on {0}, delete that PVC and run this command again",
            other_claim.name
        )),
    }
}

/// Whether the volume is known to be bound to a different PVC than at its last start.
fn has_new_claim(state: &PersistedState, claim_uid: Option<&String>) -> bool {
    state
        .claim_uid
        .as_ref()
        .zip(claim_uid)
        .is_some_and(|(previous_uid, current_uid)| previous_uid != current_uid)
}
