//! Prepares the agent for startup: discovers the peers, decides how to start, persists that
//! decision, and renders the agent's config.
//!
//! `prepare_server` runs these steps:
//!
//! 1. `advertise` chooses the server's address.
//! 2. `facts` reads the volume and the cluster marker, and queries the peers. `reverted` reads
//!    where the data ends, and `other_cluster` compares the volume's Raft peers with a leader's.
//! 3. `decide` applies the rules, and `cooldown` delays an empty server at its predecessor's
//!    address. If the server must wait, it goes back to step 2.
//! 4. `commit` records the start before the agent can act on it. If the server starts on its
//!    snapshot, `missing_log` first gives it an empty log.
//! 5. `snapshot` removes the snapshot of an abandoned recovery or an interrupted restore.
//! 6. `old_address` makes the peers' gossip accept a new address.
//! 7. `promotion` records whether the server joins as a non-voter.
//! 8. `delete_one_shot_files` deletes the `START_NOW` file, with which the operator forces a start,
//!    and Consul's `server_metadata.json`. The records of another cluster and of the predecessor
//!    are deleted too.
//! 9. `render` writes the agent's config, with the backend that `log_store` selects.
//! 10. [`read_limit`] removes what the previous limit has left behind, and sets a new one.
//!
//! The steps are idempotent: a second run with the same inputs writes the same files, apart from the
//! limit's temporary token.

mod advertise;
mod agent_user;
mod commit;
mod cooldown;
mod facts;
mod log_store;
mod missing_log;
mod node_id;
pub mod old_address;
mod other_cluster;
mod overrides;
mod progress;
pub mod read_limit;
mod render;
mod reverted;
mod snapshot;
mod state_file;

use crate::lifecycle::cluster::claims::deleted_claim;
use crate::lifecycle::cluster::pending_recovery;
use crate::lifecycle::cluster::record::{read_marker, record_from_marker};
use crate::lifecycle::cluster::remove::remove_predecessor;
use crate::lifecycle::context::Context;
use crate::lifecycle::observe::promotion;
use crate::lifecycle::peers::find_for_client;
use crate::lifecycle::{gossip, wiring};
use crate::settings::{Config, Container};
use crate::volume::{OTHER_CLUSTER, PREDECESSOR, START_NOW};
use advertise::Advertised;
use commit::{record_client_start, record_start};
use convene_consul::rpc::diagnose_certificate;
use convene_report::log::DecisionLog;
use convene_report::{Failure, Reason};
use convene_rules::cluster::marker::MarkerStatus;
use convene_rules::cluster::pending_recovery::cancellation_reason;
use convene_rules::explain;
use convene_rules::start::promotion::joins_as_non_voter;
use convene_rules::start::reverted::warning as reverted_warning;
use convene_rules::start::{
    Decision, Rule, StartFacts, StartPlan, decide, destructive_repair, start_now,
    suggested_start_now, supplies_forced_vote,
};
use cooldown::Cooldown;
use facts::FactFinder;
use nix::sys::signal::Signal;
use other_cluster::ClusterComparison;
use progress::{LastResorts, WaitReporter};
use read_limit::{LimitOptions, WrittenLimit};
use render::{RenderedConfig, write_config};
use std::fs::{self, File};
use tracing::warn;

/// The file in which Consul records when the server last ran.
const SERVER_METADATA_FILE: &str = "server_metadata.json";
const UNWRITABLE_VOLUME_FIX: &str =
    "free space on the volume, or let the Pod's user write to it (runAsUser, fsGroup)";

/// What the caller needs to launch the agent.
#[derive(Debug)]
pub struct Prepared {
    pub config: RenderedConfig,
    /// `None` if the agent needs no read limit, or cannot have one.
    pub read_limit: Option<WrittenLimit>,
    /// The data directory lock, held until the agent has exited.
    pub _lock: Option<File>,
}

/// Waits until the agent can start safely, and renders its config. Fails if manual intervention is
/// needed. `convene init` passes no `limit`, because it does not launch the agent.
pub async fn prepare(context: &Context, limit: Option<&LimitOptions>) -> Result<Prepared, Failure> {
    if context.config.is_client() {
        return prepare_client(context).await;
    }
    let lock = lock_data_dir(context).await?;
    // This comes first, because the steps below may need the space.
    context.data.delete_partial_snapshots();
    // Until the agent starts, respond on the server RPC port with a greeting, so that peers can see
    // that this server is starting and whether it has data.
    let greeting = advertise::greet(&context.config, context.data.has_raft_log()?);
    tokio::select! {
        prepared = prepare_server(context, lock, limit) => prepared,
        never = greeting => match never {},
    }
}

/// Locks the data directory, waiting while another process holds the lock, such as the agent of a
/// force-deleted Pod. Returns `None` if the volume is not writable.
async fn lock_data_dir(context: &Context) -> Result<Option<File>, Failure> {
    let mut progress = WaitReporter::new(context);
    loop {
        match context.data.try_lock() {
            Ok(Some(lock)) => return Ok(Some(lock)),
            Ok(None) => {
                let message = "another convene process still uses the data directory";
                progress
                    .wait(Failure::new(Reason::VolumeInUse, message))
                    .await;
            }
            Err(error) => return handle_unwritable_volume(context, error).map(|()| None),
        }
    }
}

/// Runs the steps listed in the module docs.
async fn prepare_server(
    context: &Context,
    lock: Option<File>,
    limit: Option<&LimitOptions>,
) -> Result<Prepared, Failure> {
    context.add_to_service().await;
    if let Some(tls) = &context.consul.rpc_tls
        && let Some(problem) = diagnose_certificate(tls, &context.consul.rpc_server_name)
    {
        context.events.warn(problem.reason, &problem.message).await;
    }
    warn_if_token_missing(context);
    gossip::warn_if_keyring_lacks_configured_key(context);
    warn_if_shutdown_is_bypassed(&context.config);
    let address = wait_for_address(context).await?;
    let (start, facts) = wait_for_start(context, &address).await?;
    snapshot::remove_conflicting(context).await;
    node_id::warn_if_lost_or_overridden(&facts, start);
    // Skip the check if it cannot find anything, or if an API outage would delay the start.
    if facts.discovery.replicas.is_none()
        && !matches!(facts.marker, MarkerStatus::Unreadable(_))
        && let Some(problem) = wiring::role_incomplete(context).await
    {
        context.events.warn(problem.reason, &problem.message).await;
    }
    if supplies_forced_vote(&facts, start) {
        warn_about_data_loss(context, &facts).await;
    }
    if let Some(loss) = reverted_warning(&facts, start) {
        context.events.warn(loss.reason, &loss.message).await;
    }
    let last_address = context.data.last_gossip_address(facts.node_name);
    if let Some(advertise) = address.ip
        && start.rule != Rule::Bootstrap
        && old_address::has_changed(&facts, advertise, last_address)
    {
        let keeps_data = facts.volume.has_data && !start.archive;
        let node_id = if keeps_data {
            facts.volume.node_id.as_deref()
        } else {
            None
        };
        old_address::announce(context, &facts, node_id, advertise).await;
    }
    promotion::record_start(
        &context.data,
        joins_as_non_voter(&facts, start, last_address),
    );
    node_id::delete_unused_file(context)?;
    delete_one_shot_files(context)?;
    delete_file(context, OTHER_CLUSTER)?;
    delete_file(context, PREDECESSOR)?;
    let config = write_config(context, start, &address, &facts.discovery).await?;
    read_limit::remove_leftovers(context);
    let read_limit = match limit {
        Some(options) => read_limit::set(context, options, &facts, start).await,
        None => None,
    };
    Ok(Prepared {
        config,
        read_limit,
        _lock: lock,
    })
}

/// Observes and decides in a loop until a start is allowed and recorded.
async fn wait_for_start<'a>(
    context: &'a Context,
    address: &Advertised,
) -> Result<(StartPlan, StartFacts<'a>), Failure> {
    let (mut progress, mut finder) = (WaitReporter::new(context), FactFinder::new());
    let recovery_crash_blocker = pending_recovery::recovery_crash_blocker(context).await;
    let mut decisions = DecisionLog::new("start");
    let mut has_announced_predecessor = false;
    let mut comparison = ClusterComparison::default();
    let mut cooldown = Cooldown::resume(context, address.own_ips(&context.config));
    loop {
        let mut marker = read_marker(context).await;
        if !context.data.has_raft_log()? {
            marker = record_own_loss(context, &marker).await.unwrap_or(marker);
        }
        let mut facts = finder.observe(context, marker, address).await?;
        state_file::replace_if_safe(context, &mut facts).await?;
        cancel_obsolete_recovery(context, &mut facts)?;
        comparison.update(&context.data, &mut facts);
        if facts.volume.has_peers_json
            && let Some(blocker) = pending_recovery::moved_snapshot_blocker(&context.data, None)
                .or_else(|| recovery_crash_blocker.clone())
        {
            progress.wait(blocker).await;
            continue;
        }
        let decision = decide(&facts);
        cooldown.observe(&facts, &decision);
        // Announcing in gossip that the predecessor (this server's previous Raft peer) has left can
        // put it back into the Raft configuration, so observe again before acting on a decision.
        if !has_announced_predecessor
            && decision.replaces_predecessor()
            && let Some(advertise) = address.ip
            && old_address::announce_dead_predecessor(context, &facts, advertise).await
        {
            has_announced_predecessor = true;
            continue;
        }
        let mut decision = apply_start_now(context, &facts, decision).await?;
        if let Decision::Start(start) = decision
            && let Some(blocker) = cooldown.blocker(start, &facts)
            && !is_start_forced(context, &blocker).await?
        {
            decision = Decision::Wait(blocker);
        }
        if let Decision::Start(start) = decision {
            missing_log::replace_if_kept(context, start, &mut facts).await?;
            decision = record_or_force_start(context, start, &facts, address).await?;
        }
        decisions.record(|| explain::start(&facts, &decision));
        let blocker = match decision {
            Decision::Start(start) => return Ok((start, facts)),
            Decision::Refuse(blocker) => return Err(blocker),
            Decision::Wait(blocker) => blocker,
            Decision::RemovePredecessor {
                leader,
                mut blocker,
            } => {
                if remove_predecessor(context, &facts, leader).await {
                    cooldown.record_removal();
                    "waiting for the other servers to replicate the removal of the old Raft peer"
                        .clone_into(&mut blocker.message);
                }
                blocker
            }
        };
        reverted::announce(context, &facts).await;
        let blocker = node_id::explain_wait(blocker, &context.config, &facts);
        progress.set_cause(find_cause(context, &facts, blocker.reason).await);
        let last_resorts = LastResorts {
            repair: destructive_repair(&facts, &blocker),
            start_now: suggested_start_now(&facts, &blocker),
        };
        progress.wait_with(blocker, last_resorts).await;
    }
}

/// Looks for a misconfiguration that explains why the server is waiting for `reason`.
async fn find_cause(context: &Context, facts: &StartFacts<'_>, reason: Reason) -> Option<Failure> {
    let config = &context.config;
    match reason {
        Reason::ClusterMarkerUnreadable => wiring::api_problem(context).await.map(Failure::from),
        Reason::PeerUnknown => wiring::diagnose_discovery(config, &facts.discovery, false),
        // These waits end only when discovery finds a server of the existing cluster.
        Reason::ClusterMarkerExists
        | Reason::NoLeader
        | Reason::RaftLogMissing
        | Reason::VolumeOutdated => wiring::diagnose_discovery(config, &facts.discovery, true),
        _ => None,
    }
}

/// Warns about the features that are unavailable without an ACL token.
fn warn_if_token_missing(context: &Context) {
    let config = &context.config;
    if !config.lacks_token(&context.consul) {
        return;
    }
    let fix = if config.container() == Container::Init {
        "Unless the agent's container has a token, set CONSUL_HTTP_TOKEN_FILE in both containers"
    } else {
        "Set CONSUL_HTTP_TOKEN_FILE"
    };
    warn!(
        reason = %Reason::TokenMissing,
        "ACLs are enabled, but convene has no token, so it cannot choose the next leader, rejoin \
         servers, or remove the Raft peer of a lost disk. To leave the \
         cluster, convene must send SIGINT to the agent, and any second signal aborts that leave. \
         `convene run` without --exec restarts the agent to finish an aborted leave, but the \
         other modes cannot. {fix}"
    );
}

/// Warns if a server outside Kubernetes is configured to leave on a signal.
fn warn_if_shutdown_is_bypassed(config: &Config) {
    for (signal, setting) in [
        (Signal::SIGTERM, "leave_on_terminate = true"),
        (Signal::SIGINT, "skip_leave_on_interrupt = false"),
    ] {
        if config.leaves_on(signal) {
            warn!(
                reason = %Reason::ShutdownBypassed, %signal,
                "with {setting}, this server leaves the cluster on every {signal}, without \
                 convene's quorum check and leadership transfer. Remove that setting, and pass \
                 --leave=always to convene if the server should leave"
            );
        }
    }
}

/// Determines the address to advertise. Waits while the load balancer has no address, unless the
/// operator forces the start.
async fn wait_for_address(context: &Context) -> Result<Advertised, Failure> {
    let Context { config, data, .. } = context;
    let mut progress = WaitReporter::new(context);
    loop {
        let state = data.state()?;
        let blocker = match advertise::find(context, state.as_ref()).await {
            Err(failure) if failure.reason == Reason::LoadBalancerPending => failure,
            result => return result,
        };
        if is_start_forced(context, &blocker).await? {
            return Ok(advertise::without_service(config, Vec::new()));
        }
        let last_resorts = LastResorts {
            repair: None,
            start_now: Some(Rule::StartNow.start()),
        };
        progress.wait_with(blocker, last_resorts).await;
    }
}

/// Records whether this empty server's data is permanently lost, and returns the updated marker.
/// Returns `None` without a marker or if recording fails, which is safe, because the marker then
/// still treats the data as recoverable.
async fn record_own_loss(context: &Context, marker: &MarkerStatus) -> Option<MarkerStatus> {
    let deleted_pvc_uid = deleted_claim(context, marker.marker()?, context.config.pod_name())
        .await
        .ok()?;
    record_from_marker(context, marker.clone(), |ledger| {
        ledger.found_empty(deleted_pvc_uid.as_deref())
    })
    .await
    .ok()
}

/// Cancels a pending `convene recover` on this volume if applying its `peers.json` would make this
/// server lead a second cluster.
fn cancel_obsolete_recovery(context: &Context, facts: &mut StartFacts<'_>) -> Result<(), Failure> {
    if facts.volume.has_peers_json
        && let Some(why) =
            cancellation_reason(&facts.volume, facts.marker.marker(), &facts.discovery)
    {
        pending_recovery::cancel(context, &why)?;
        facts.volume.has_peers_json = false;
    }
    Ok(())
}

/// Turns a wait into a start if the operator has requested that.
async fn apply_start_now(
    context: &Context,
    facts: &StartFacts<'_>,
    decision: Decision,
) -> Result<Decision, Failure> {
    if let Decision::Wait(blocker) | Decision::RemovePredecessor { blocker, .. } = &decision
        && let Some(start) = start_now(facts, blocker)
        && is_start_forced(context, blocker).await?
    {
        return Ok(Decision::Start(start));
    }
    Ok(decision)
}

/// Like [`record_start`], but lets the operator start a reverted server that cannot write the marker.
/// That is the only server that keeps its data and still needs that write.
async fn record_or_force_start(
    context: &Context,
    start: StartPlan,
    facts: &StartFacts<'_>,
    address: &Advertised,
) -> Result<Decision, Failure> {
    let decision = record_start(context, start, facts, address).await?;
    if let Decision::Wait(blocker) = &decision
        && start.rule == Rule::Data
        && is_start_forced(context, blocker).await?
    {
        return record_start(context, Rule::StartNow.start(), facts, address).await;
    }
    Ok(decision)
}

/// Returns whether the operator has forced the start, and publishes a warning if so.
async fn is_start_forced(context: &Context, blocker: &Failure) -> Result<bool, Failure> {
    if context.data.read(START_NOW)?.is_none() {
        return Ok(false);
    }
    let message = format!(
        "starting on the operator's request instead of waiting ({}: {blocker})",
        blocker.reason
    );
    context.events.warn(Reason::WaitOverridden, &message).await;
    Ok(true)
}

/// Warns that this server's forced vote can elect a server that lacks writes.
async fn warn_about_data_loss(context: &Context, facts: &StartFacts<'_>) {
    let names: Vec<&str> = (facts.discovery.peers_with_cluster())
        .map(|(peer, _)| peer.node_name.as_deref().unwrap_or(&peer.name))
        .collect();
    let message = format!(
        "{} votes without its data, on the operator's request. The cluster can continue with the \
         data of {}, and writes that only other volumes had are then lost",
        context.config.pod_name(),
        names.join(" or "),
    );
    context.events.warn(Reason::DataLost, &message).await;
}

/// Prepares a client, which starts immediately even if convene cannot write its state or find a
/// server. That is safe, because a client cannot harm the cluster.
async fn prepare_client(context: &Context) -> Result<Prepared, Failure> {
    let lock = context.data.try_lock().ok().flatten();
    let discovery = find_for_client(context).await;
    let address = advertise::for_client(&context.config);
    record_client_start(context, &address)
        .or_else(|failure| handle_unwritable_volume(context, failure))?;
    node_id::delete_unused_file(context)?;
    delete_one_shot_files(context)?;
    Ok(Prepared {
        config: write_config(context, Rule::Client.start(), &address, &discovery).await?,
        read_limit: None,
        _lock: lock,
    })
}

/// Deletes [`START_NOW`], which applies to a single start, and [`SERVER_METADATA_FILE`].
///
/// Consul refuses to start if [`SERVER_METADATA_FILE`] is corrupt or more than a week old, so a
/// cluster that was down for a week would never come back. Deleting the file also disables Consul's
/// protection against stale servers, and convene's own protection needs a cluster marker or a
/// leader. So the file is kept if the user opts in to Consul's protection by setting
/// `server_rejoin_age_max`.
fn delete_one_shot_files(context: &Context) -> Result<(), Failure> {
    let Context { config, data, .. } = context;
    delete_file(context, START_NOW)?;
    if config.agent().get("server_rejoin_age_max").is_none() {
        let _ = fs::remove_file(data.path.join(SERVER_METADATA_FILE));
    }
    Ok(())
}

/// Deletes a file of the volume, if it exists and the volume is writable.
fn delete_file(context: &Context, name: &str) -> Result<(), Failure> {
    match context.data.delete_file(name) {
        Ok(_) => Ok(()),
        Err(error) => handle_unwritable_volume(context, error),
    }
}

/// Handles a full or read-only volume. That is fatal for an empty server, and only a warning for a
/// client or a server with data.
fn handle_unwritable_volume(context: &Context, error: impl Into<Failure>) -> Result<(), Failure> {
    let failure = error.into();
    if context.config.is_server() && !context.data.has_raft_log()? {
        return Err(Failure::new(
            Reason::VolumeNotWritable,
            format!("{failure}; {UNWRITABLE_VOLUME_FIX}"),
        ));
    }
    warn!(
        reason = %Reason::VolumeNotWritable, %failure,
        "could not write to the volume; starting the agent anyway"
    );
    Ok(())
}
