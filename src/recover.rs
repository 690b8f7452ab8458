//! Recovers a cluster that has permanently lost quorum. This server restarts as the only voter,
//! using `peers.json`, and the other servers then rejoin it. [`adopt`] does the same with a
//! restored copy of another server's volume.

mod adopt;
mod agent_snapshot;
mod facts;
mod fencing;
mod log_snapshot;
mod others;
mod replay;
mod restart_agent;
mod this_server;

pub use adopt::adopt;

use crate::lifecycle::cluster::marker::{self, new_id};
use crate::lifecycle::cluster::peers_json;
use crate::lifecycle::cluster::pending_recovery::moved_snapshot_blocker;
use crate::lifecycle::cluster::record::{
    read_marker, read_volume, record, record_from_marker, update_volume,
};
use crate::lifecycle::context::Context;
use crate::lifecycle::kubernetes::if_allowed;
use crate::volume::RecoverySpace;
use convene_consul::raft_files::DAMAGED_LOG_PROBLEM;
use convene_report::terminal::print;
use convene_report::{Failure, Reason};
use convene_rules::cluster::marker::MarkerStatus;
use convene_rules::recover::facts::{RecoveryFacts, ThisServer};
use convene_rules::recover::{all_met, describe, preconditions};
use facts::gather_facts;
use log_snapshot::{LogSnapshot, ReplayProtection};
use replay::ReplayBlocker;
use restart_agent::{restart_agent, survives_restart};

/// Recovers the cluster if all preconditions are met and `yes` is set. Returns false if a
/// precondition fails. `declared_lost` lists the servers whose data the user has declared
/// permanently lost with `--lost`.
pub async fn recover(
    context: &Context,
    declared_lost: &[String],
    yes: bool,
) -> Result<bool, Failure> {
    if let Some(warning) = fencing::check(context).await? {
        print(warning);
    }
    let facts = gather_facts(context, declared_lost).await?;
    if let Some(leader) = facts.leader {
        print(format!(
            "AlreadyLed: this server reports leader {leader}, so there is nothing to recover. If \
             that leader has just failed, try again in 10 s"
        ));
        return Ok(true);
    }
    if let Some(blocker) = moved_snapshot_blocker(&context.data, facts.this_server.last_log) {
        return Err(blocker);
    }
    if is_already_prepared(context, &facts).await? {
        print(
            "AlreadyPrepared: raft/peers.json exists, so this server becomes the only voter at \
             its next start",
        );
        return Ok(true);
    }
    let mut results = preconditions(&facts);
    results.push(("DataOnVolume", survives_restart(&context.config)));
    print(describe(&results));
    if !all_met(&results) {
        return Ok(false);
    }
    for warning in fencing::outside_warnings(&context.config, &facts.others) {
        print(warning);
    }
    if facts.this_server.is_running
        && let Some(warning) = fencing::forbidden_marker_warning(context).await
    {
        print(warning);
    }
    if let Some(warning) = RecoverySpace::of(&context.data)
        .as_ref()
        .and_then(RecoverySpace::warning)
    {
        print(warning);
    }
    let protection = ReplayProtection::of(context, context.data.state()?.as_ref());
    if let Some(warning) = protection.warning() {
        print(warning);
    }
    let this_server = &facts.this_server;
    let replay_log = replay::read(context)?;
    if replay_log.is_damaged {
        print(format!(
            "{}: this server {DAMAGED_LOG_PROBLEM}",
            Reason::RaftLogDamaged
        ));
    }
    let blocker = ReplayBlocker::of(&replay_log, &protection);
    if let Some(blocker) = blocker {
        if !this_server.is_running {
            return Err(blocker.refusal("No agent is running that could take a snapshot"));
        }
        print(blocker.describe_resolution());
    }
    if !yes {
        print(
            "nothing was changed. With --yes, this server restarts as the only voter, and the \
             other servers then rejoin it",
        );
        return Ok(true);
    }
    let replay_log = match blocker {
        Some(blocker) => blocker.resolve(context, this_server, &protection).await?,
        None => {
            print(agent_snapshot::save_backup(context, this_server, &replay_log).await);
            replay_log
        }
    };
    let snapshot = LogSnapshot::stage(
        context,
        &protection,
        &replay_log,
        &this_server.node_id,
        &this_server.raft_peers,
    )
    .await?;
    // Check again: peers may have come back while the snapshots were being taken.
    let fresh_facts = gather_facts(context, declared_lost).await?;
    let results = preconditions(&fresh_facts);
    if !all_met(&results) {
        print(describe(&results));
        return Ok(false);
    }
    // Refuse if the log has changed since it was read, and either the staged snapshot now misses
    // entries or a new entry would crash the replay.
    let needs_snapshot = matches!(protection, ReplayProtection::SnapshotBy(_));
    if fresh_facts.this_server.last_log != this_server.last_log
        && (needs_snapshot || replay::read(context)?.would_crash())
    {
        print(
            "nothing was changed, because this server's Raft log advanced during the checks: try \
             again",
        );
        return Ok(false);
    }
    become_only_voter(context, this_server, snapshot)
        .await
        .map_err(|failure| mention_peers_json(context, failure))?;
    Ok(true)
}

/// Records the recovery in the cluster marker, writes `peers.json` and restarts a running agent.
/// This is the point of no return: everything before it only checks, or takes snapshots.
async fn become_only_voter(
    context: &Context,
    this_server: &ThisServer,
    snapshot: LogSnapshot<'_>,
) -> Result<(), Failure> {
    let marker = if this_server.is_running {
        // Updating the cluster marker declares the peers' data stale, which must not happen before
        // this agent has restarted. So only read the marker, if that is allowed, and leave the
        // update to the next start.
        if let Some(marker) = if_allowed(marker::read(context).await)?.flatten() {
            let marker = MarkerStatus::Present(marker);
            record_from_marker(context, marker, |ledger| ledger.confirm_cluster_id()).await?;
        }
        MarkerStatus::Unused
    } else {
        // The API may have been unavailable for the first check.
        fencing::check(context).await?;
        record(context, |ledger| ledger.confirm_cluster_id()).await?
    };
    // A repetition takes a new ID too, because only that fences the servers that ran in between.
    let cluster_id = new_id();
    let record_recovery = record_from_marker(context, marker, |ledger| {
        ledger.recover(&cluster_id, &this_server.node_id, &this_server.raft_peers)
    });
    snapshot.install_with(record_recovery).await??;
    print(
        "wrote raft/peers.json: this server becomes the only voter at its next start, and the \
         other servers then rejoin it",
    );
    if this_server.is_running {
        print(restart_agent(&context.config));
    }
    Ok(())
}

/// Tells the operator if the recovery takes effect at the next start despite `failure`.
fn mention_peers_json(context: &Context, mut failure: Failure) -> Failure {
    if matches!(peers_json::exists(&context.data), Ok(true)) {
        failure.message += ". But raft/peers.json was written, so this server becomes the only \
                            voter at its next start, and the other servers may not be fenced yet. \
                            Keep them stopped, and run this command again";
    }
    failure
}

/// Whether an earlier `convene recover` already prepared the recovery and the agent has exited. In
/// that case the preconditions cannot be checked again, because the peers' names may have been
/// known only to the agent that exited. Always false if a cluster marker is in use, since the
/// marker may still need updating.
async fn is_already_prepared(context: &Context, facts: &RecoveryFacts) -> Result<bool, Failure> {
    let volume = read_volume(&context.data)?;
    let mut views = facts.discovery.peers_with_cluster();
    Ok(!facts.this_server.is_running
        && volume.has_peers_json
        && volume.state.is_some_and(|state| state.recovery.is_some())
        && views.all(|(_, view)| view.leader.is_none())
        && read_marker(context).await == MarkerStatus::Unused)
}

/// Records that this volume was moved to a new PVC with its latest data, and is therefore not a
/// stale copy. A server that is waiting because its PVC has changed can then start. Returns false
/// if the PVC or convene's state file on the volume is unavailable.
pub async fn accept_move(context: &Context, yes: bool) -> Result<bool, Failure> {
    let (Some(claim), Some(state)) = (context.pvc().await, context.data.state()?) else {
        print(
            "NewClaim: NO, cannot determine this volume's current or previous \
             PersistentVolumeClaim",
        );
        return Ok(false);
    };
    if state.claim_uid.as_ref() == Some(&claim.uid) {
        print(format!(
            "AlreadyOwn: this volume already belongs to PersistentVolumeClaim {}, so there is \
             nothing to do",
            claim.name
        ));
        return Ok(true);
    }
    if yes {
        update_volume(context, |volume| {
            volume.state.get_or_insert_default().claim_uid = Some(claim.uid.clone());
        })?;
    }
    let prefix = if yes {
        ""
    } else {
        "nothing was changed. With --yes, "
    };
    print(format!(
        "{prefix}this server starts with the data on PersistentVolumeClaim {}",
        claim.name
    ));
    Ok(true)
}
