//! Recovers a cluster that has permanently lost quorum. This server restarts as the only voter,
//! using `peers.json`, and the other servers then rejoin it. [`adopt`] does the same with a
//! restored copy of another server's volume.

mod adopt;
mod end_agent;
mod facts;
mod log_snapshot;
mod others;
mod own_snapshot;
mod preconditions;
mod replay;
mod this_server;

pub use adopt::adopt;

use crate::server::cluster::marker::{MarkerStatus, new_id};
use crate::server::cluster::record::{read_marker, read_volume, record_on, remember};
use crate::server::context::Context;
use crate::volume::Space;
use convene_report::Failure;
use end_agent::{end_agent, survives_restart};
use facts::{RecoveryFacts, ask};
use log_snapshot::{LogSnapshot, Protection};
use preconditions::{all_hold, preconditions, tell_all};
use replay::Hindrance;

/// Recovers the cluster if all preconditions are met and `yes` is set. Returns false if a
/// precondition fails. `stopped` lists the servers whose data the user has declared permanently
/// lost.
pub async fn recover(
    context: &Context,
    stopped: &[String],
    yes: bool,
    tell: impl Fn(String),
) -> Result<bool, Failure> {
    let facts = ask(context, stopped).await?;
    if let Some(leader) = facts.leader {
        tell(format!(
            "AlreadyLed: this server reports leader {leader}, so there is nothing to recover. If \
             that leader has just failed, try again in 10 s"
        ));
        return Ok(true);
    }
    if is_prepared(context, &facts).await? {
        tell(
            "AlreadyPrepared: raft/peers.json exists, so this server becomes the only voter at \
             its next start"
                .to_owned(),
        );
        return Ok(true);
    }
    let mut answers = preconditions(&facts);
    answers.push(("DataOnVolume", survives_restart(&context.config)));
    if !tell_all(&answers, &tell) {
        return Ok(false);
    }
    if let Some(warning) = Space::of(&context.data).as_ref().and_then(Space::warning) {
        tell(warning);
    }
    let protection = Protection::of(context, context.data.state()?.as_ref());
    if let Some(warning) = protection.warning() {
        tell(warning);
    }
    let this = &facts.this;
    let log = replay::read(context)?;
    let hindrance = Hindrance::of(&log, &protection);
    if let Some(hindrance) = hindrance {
        if !this.runs {
            return Err(hindrance.refusal("No agent is running that could take a snapshot"));
        }
        tell(hindrance.plan());
    }
    if !yes {
        tell(
            "nothing was changed. With --yes, this server restarts as the only voter, and the \
             other servers then rejoin it"
                .to_owned(),
        );
        return Ok(true);
    }
    let log = match hindrance {
        Some(hindrance) => hindrance.remove(context, this, &protection, &tell).await?,
        None => {
            tell(own_snapshot::save_if_harmless(context, this, &log).await);
            log
        }
    };
    let snapshot =
        LogSnapshot::make(context, &protection, &log, &this.node_id, &this.raft_peers).await?;
    // Check again: peers may have come back while the snapshots were being taken.
    let later = ask(context, stopped).await?;
    let answers = preconditions(&later);
    if !all_hold(&answers) {
        return Ok(tell_all(&answers, &tell));
    }
    let needs_snapshot = matches!(protection, Protection::SnapshotBy(_));
    if later.this.log_end != this.log_end && (needs_snapshot || replay::read(context)?.crashes()) {
        tell(
            "nothing was changed, because this server's Raft log advanced during the checks: try \
             again"
                .to_owned(),
        );
        return Ok(false);
    }
    // Updating the cluster marker makes the peers' data stale. A running agent has to restart
    // first, so in that case the update is left to its next start.
    let marker = if this.runs {
        MarkerStatus::Unused
    } else {
        read_marker(context).await
    };
    let id = new_id();
    let recorded = record_on(context, marker, |ledger| {
        ledger.recover(&id, &this.node_id, &this.raft_peers, this.runs)
    });
    snapshot.install_with(recorded).await??;
    tell(
        "wrote raft/peers.json: this server becomes the only voter at its next start, and the \
         other servers then rejoin it"
            .to_owned(),
    );
    if facts.this.runs {
        tell(end_agent(&context.config));
    }
    Ok(true)
}

/// Whether a previous run already prepared the recovery and the agent has exited. The preconditions
/// cannot be checked again, because only that agent may have known the peers' names. Always false
/// if a cluster marker is in use, since the marker may still need updating.
async fn is_prepared(context: &Context, facts: &RecoveryFacts) -> Result<bool, Failure> {
    let volume = read_volume(&context.data)?;
    let mut views = facts.discovery.in_cluster();
    Ok(!facts.this.runs
        && volume.has_peers_json
        && volume.state.is_some_and(|state| state.recovery.is_some())
        && views.all(|(_, view)| view.leader.is_none())
        && read_marker(context).await == MarkerStatus::Unused)
}

/// Records that this volume was moved to a new PVC with its latest data, and is therefore not a
/// stale copy. This unblocks the server that is waiting on the volume. Returns false if the PVC or
/// the state file is unavailable.
pub async fn accept_move(
    context: &Context,
    yes: bool,
    tell: impl Fn(String),
) -> Result<bool, Failure> {
    let (Some(claim), Some(state)) = (context.claim().await, context.data.state()?) else {
        tell(
            "NewClaim: NO, cannot determine this volume's current or previous \
             PersistentVolumeClaim"
                .to_owned(),
        );
        return Ok(false);
    };
    if state.claim_uid.as_ref() == Some(&claim.uid) {
        tell(format!(
            "AlreadyOwn: this volume already belongs to PersistentVolumeClaim {}, so there is \
             nothing to do",
            claim.name
        ));
        return Ok(true);
    }
    if yes {
        remember(context, |volume| {
            volume.state.get_or_insert_default().claim_uid = Some(claim.uid.clone());
        })?;
    }
    let begin = if yes {
        ""
    } else {
        "nothing was changed. With --yes, "
    };
    tell(format!(
        "{begin}this server starts with the data on PersistentVolumeClaim {}",
        claim.name
    ));
    Ok(true)
}

#[cfg(test)]
mod tests;
