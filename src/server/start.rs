//! Prepares the agent's start: finds the other servers, decides what to do, saves that decision,
//! and writes the agent's configuration.
//!
//! Each decision is saved before it is carried out. A second run in the same situation writes the
//! same files.

mod advertise;
pub mod decide;
mod found;
mod moved;
pub mod overrides;
pub mod progress;
mod render;
mod state_file;

use crate::server::cluster::claims::deleted_claim;
use crate::server::cluster::ledger::{NodeId, Starting};
use crate::server::cluster::marker::{MarkerStatus, new_id};
use crate::server::cluster::record::{self, Recorded, Records, archive, record_on, remember};
use crate::server::cluster::recovery;
use crate::server::cluster::remove::remove_predecessor;
use crate::server::context::Context;
use crate::server::peers::{Discovery, find_for_client};
use crate::settings::{Config, Role};
use crate::volume::{RENDERED_CONFIG, START_NOW, State};
use advertise::Address;
use convene_report::{Failure, Reason};
use decide::{
    Decision, Rule, Start, decide, inherited_node_id, servers_with_data, start_now, wait,
};
use found::{Found, Stored, find_out, read_stored};
use progress::{Progress, set_obstacle};
use std::ffi::OsString;
use std::fs::{self, File};
use tokio::time::Instant;
use tracing::{info, warn};

/// The file in which Consul saves when the server last ran.
const LAST_SEEN: &str = "server_metadata.json";

#[derive(Debug)]
pub struct Prepared {
    /// The last flag of the agent's command: `-hcl=…`, which overrides all other flags and files.
    pub config_argument: OsString,
    /// The lock of the data directory, held until the agent has ended.
    pub lock: Option<File>,
}

/// Waits until the agent can start safely, and writes the agent's configuration. Fails if manual
/// action is needed.
pub async fn prepare(context: &Context) -> Result<Prepared, Failure> {
    if context.config.role == Role::Client {
        return prepare_client(context).await;
    }
    let mut progress = Progress::new(context);
    let lock = lock_data_dir(context, &mut progress).await?;
    // Until the agent starts, convene answers at the server port in its place.
    let greeting = advertise::greet(&context.config, context.data.has_raft_data()?);
    let config_argument = tokio::select! {
        argument = prepare_server(context, &mut progress) => argument?,
        never = greeting => match never {},
    };
    Ok(Prepared {
        config_argument,
        lock,
    })
}

/// Takes the lock of the data directory. After a Pod was deleted by force, its agent may still run
/// and hold the lock. Returns `None` if the volume cannot be written.
async fn lock_data_dir(
    context: &Context,
    progress: &mut Progress<'_>,
) -> Result<Option<File>, Failure> {
    let lock = loop {
        match context.data.try_lock() {
            Ok(Some(lock)) => break Some(lock),
            Ok(None) => {
                let message = "another convene process still uses the data directory";
                progress
                    .wait(Failure::new(Reason::VolumeInUse, message))
                    .await;
            }
            Err(error) => {
                not_writable(context, error)?;
                break None;
            }
        }
    };
    set_obstacle(None);
    Ok(lock)
}

async fn prepare_server(
    context: &Context,
    progress: &mut Progress<'_>,
) -> Result<OsString, Failure> {
    context.add_to_service().await;
    warn_of_missing_token(&context.config);
    let address = wait_for_address(context, progress).await?;
    let mut own = context.config.own_addresses();
    own.extend(address.ip.iter().chain(&address.service));
    let begun = Instant::now();
    let (start, found) = loop {
        let mut stored = read_stored(context).await?;
        record_own_loss(context, &mut stored).await;
        let mut found = find_out(context, stored, &own, begun).await;
        state_file::replace_if_safe(context, &mut found).await?;
        cancel_void_recovery(context, &mut found)?;
        let mut decision = decide_start(context, &found, begun).await?;
        if let Decision::Start(start) = decision {
            decision = record_start(context, start, &found, &address, begun).await?;
        }
        match decision {
            Decision::Start(start) => break (start, found),
            Decision::Wait(obstacle) => progress.wait(obstacle.into()).await,
            Decision::Refuse(obstacle) => return Err(obstacle.into()),
        }
    };
    if start.rule == Rule::Vote {
        report_loss(context, &found).await;
    }
    set_obstacle(None);
    if let Some(advertise) = address.ip
        && start.rule != Rule::Bootstrap
    {
        let keeps_data = found.volume.has_data && !start.archive;
        let node_id = found.volume.node_id.as_deref().filter(|_| keeps_data);
        moved::announce(context, &found, node_id, advertise, &own).await;
    }
    write_start_files(context, start, &address, &found.discovery)
}

/// Says what convene cannot do without an ACL token.
fn warn_of_missing_token(config: &Config) {
    if !config.lacks_token() {
        return;
    }
    let fix = if config.in_init_container {
        "Unless the agent's container has a token, set CONSUL_HTTP_TOKEN_FILE in both containers"
    } else {
        "Set CONSUL_HTTP_TOKEN_FILE"
    };
    warn!(
        reason = %Reason::TokenMissing,
        "Consul has ACLs, and convene has no token. So it cannot choose the next leader, join \
         servers again, or remove the Raft peer of a lost disk. This server is ready before it \
         votes, so a rollout needs minReadySeconds: 30 in the StatefulSet's spec. A leave can \
         break off, and only `convene run` without --exec completes it. {fix}"
    );
}

/// Finds the address that this server advertises. Waits while its load balancer has no address,
/// unless a person ends the wait.
async fn wait_for_address(
    context: &Context,
    progress: &mut Progress<'_>,
) -> Result<Address, Failure> {
    let Context { config, data, .. } = context;
    let address = loop {
        let state = data.state()?;
        let pending = match advertise::find(config, context.kube.as_ref(), state.as_ref()).await {
            Ok(address) => break address,
            Err(failure) if failure.reason == Reason::LoadBalancerPending => failure,
            Err(failure) => return Err(failure),
        };
        if data.read(START_NOW)?.is_some() {
            override_wait(context, pending.reason, &pending.message).await;
            break advertise::of_pod(config, Vec::new());
        }
        progress.wait(pending).await;
    };
    set_obstacle(None);
    Ok(address)
}

/// Records in the marker if this server's data is lost permanently. A failure does no harm: the
/// marker then still says that the data can return.
async fn record_own_loss(context: &Context, stored: &mut Stored) {
    let Some(cluster) = context.cluster().await else {
        return;
    };
    let MarkerStatus::Present(marker) = &stored.marker else {
        return;
    };
    if stored.volume.has_data || !marker.formed {
        return;
    }
    let Ok(deleted) = deleted_claim(cluster, marker, cluster.server).await else {
        return;
    };
    let deleted = deleted.map(|claim| claim.uid);
    let recorded = record_on(context, stored.marker.clone(), |ledger| {
        ledger.find_empty(deleted.as_deref())
    });
    if let Ok(marker) = recorded.await {
        stored.marker = marker;
    }
}

/// Cancels a `convene recover` on this volume if this server would lead a second cluster.
fn cancel_void_recovery(context: &Context, found: &mut Found) -> Result<(), Failure> {
    let state = found.volume.state.as_ref();
    let node_id = found.volume.node_id.as_deref();
    if found.volume.has_peers_json
        && let Some(why) =
            recovery::why_void(state, node_id, found.marker.content(), &found.discovery)
    {
        recovery::cancel(context, &why)?;
        found.volume.has_peers_json = false;
    }
    Ok(())
}

/// Decides how to start. If the server has to wait for its own removal, asks the leader for it.
async fn decide_start(
    context: &Context,
    found: &Found,
    begun: Instant,
) -> Result<Decision, Failure> {
    let marker = found.add_losses(&found.marker);
    let facts = found.facts(context, &marker, begun);
    let obstacle = match decide(&facts) {
        Decision::Wait(obstacle) => obstacle,
        decision => return Ok(decision),
    };
    if let Some(start) = start_now(&facts, &obstacle)
        && context.data.read(START_NOW)?.is_some()
    {
        override_wait(context, obstacle.reason, &obstacle.message).await;
        return Ok(Decision::Start(start));
    }
    if let Some(leader) = obstacle.remove_predecessor_at {
        remove_predecessor(context, &found.own, leader).await;
    }
    Ok(Decision::Wait(obstacle))
}

/// Reports that a person ended a wait.
async fn override_wait(context: &Context, reason: Reason, message: &str) {
    let message = format!("starting although a start would wait ({reason}: {message})");
    context.events.warn(Reason::WaitOverridden, &message).await;
}

/// Records a start, in the marker and on the volume. Returns an obstacle in its place if the start
/// needs the marker, and the marker has changed so that the start is not right any more.
async fn record_start(
    context: &Context,
    start: Start,
    found: &Found,
    address: &Address,
    begun: Instant,
) -> Result<Decision, Failure> {
    // An earlier agent may have left snapshots without a log.
    if !found.volume.has_data && context.data.path.join("raft").exists() {
        archive(&context.data)?;
    }
    let starting = Starting {
        archive: start.archive,
        votes: matches!(start.rule, Rule::Vote | Rule::Bootstrap),
        node_id: node_id(context, start, &found.discovery),
        cluster_id: new_id(),
        settings: settings(context, address, start.bootstrap_expect),
    };
    let was_read = !matches!(found.marker, MarkerStatus::Unreadable(_));
    match try_record_start(context, start, &starting, found, begun).await {
        Ok(decision) => return Ok(decision),
        Err(record::Error::Volume(error)) if !start.archive => not_writable(context, error)?,
        Err(record::Error::Kubernetes(failure)) if !(needs_marker(start, found) && was_read) => {
            warn!(
                reason = %Reason::ClusterMarkerUnreadable,
                %failure,
                "could not write the cluster marker"
            );
        }
        Err(error) => return Err(error.into()),
    }
    Ok(Decision::Start(start))
}

/// Tries again while other servers change the marker, as long as the start stays right.
async fn try_record_start(
    context: &Context,
    start: Start,
    starting: &Starting,
    found: &Found,
    begun: Instant,
) -> Result<Decision, record::Error> {
    let mut records = Records::read(context, found.marker.clone()).await?;
    let mut decision = Decision::Start(start);
    while decision == Decision::Start(start)
        && let Recorded::Changed(marker) =
            records.try_record(|ledger| ledger.start(starting)).await?
    {
        if needs_marker(start, found) {
            decision = recheck(context, start, found, &marker, begun);
        }
    }
    Ok(decision)
}

/// A server with data starts even if the marker cannot be written, and so does one that a person
/// starts.
fn needs_marker(start: Start, found: &Found) -> bool {
    (start.archive || !found.volume.has_data) && start.rule != Rule::StartNow
}

/// Checks that a start is still right with a marker that has changed since the decision. Any other
/// start needs new answers from the other servers, so it counts as an obstacle.
fn recheck(
    context: &Context,
    start: Start,
    found: &Found,
    marker: &MarkerStatus,
    begun: Instant,
) -> Decision {
    match marker {
        MarkerStatus::Present(_) => {
            let marker = found.add_losses(marker);
            match decide(&found.facts(context, &marker, begun)) {
                Decision::Start(other) if other != start => wait(
                    Reason::ClusterMarkerExists,
                    "a cluster has formed in the meantime",
                ),
                decision => decision,
            }
        }
        MarkerStatus::Unreadable(why) => wait(Reason::ClusterMarkerUnreadable, why),
        MarkerStatus::Unused => wait(
            Reason::ClusterMarkerExists,
            "convene may not write the cluster marker",
        ),
    }
}

/// Returns where this server's node ID comes from if it starts empty.
fn node_id(context: &Context, start: Start, discovery: &Discovery) -> NodeId {
    let agent = &context.config.agent;
    if let Some(id) = agent.node_id() {
        NodeId::Configured(id)
    } else if agent.boolean("disable_host_node_id") == Some(false) {
        NodeId::OfHost
    } else {
        NodeId::Chosen {
            new: new_id(),
            inherited: inherited_node_id(start, discovery, &context.config.node_name),
        }
    }
}

/// Says that the cluster continues with the data of a minority.
async fn report_loss(context: &Context, found: &Found) {
    let (with_data, why) = match found.marker.content() {
        Some(marker) => (
            servers_with_data(marker, &found.discovery),
            "its PersistentVolumeClaim was deleted",
        ),
        None => (
            found.discovery.in_cluster().collect(),
            "its volume is empty, and all other voters have answered",
        ),
    };
    let names: Vec<&str> = with_data
        .iter()
        .map(|(peer, _)| peer.node_name.as_deref().unwrap_or(&peer.name))
        .collect();
    let message = format!(
        "the data of {} counts as lost, since {why}. Too few servers have data to elect a leader, \
         so this server votes. The cluster continues with the data of {}. Writes that only lost \
         volumes had are lost",
        context.config.pod_name,
        names.join(" and "),
    );
    context.events.warn(Reason::DataLost, &message).await;
}

/// Writes the agent's configuration. Returns the last argument for the agent's command.
fn write_start_files(
    context: &Context,
    start: Start,
    address: &Address,
    discovery: &Discovery,
) -> Result<OsString, Failure> {
    let Context { config, data, .. } = context;
    // The file counts for one start.
    data.delete_file(START_NOW)
        .map(drop)
        .or_else(|error| not_writable(context, error))?;
    // Delete the file in which Consul saved when the server last ran. Consul refuses to start if
    // that was more than a week ago, or if the file is damaged. convene does not need this check:
    // the cluster marker shows whether the data is old.
    if config.agent.get("server_rejoin_age_max").is_none() {
        let _ = fs::remove_file(data.path.join(LAST_SEEN));
    }
    if start.rule == Rule::Bootstrap && start.bootstrap_expect.is_none() {
        warn!(
            reason = %Reason::ExpectUnknown,
            "no cluster exists yet, and this server cannot form one without bootstrap_expect. It \
             will join when another server has formed the cluster. Set bootstrap_expect or \
             --expect=N on at least one server"
        );
    }
    for failure in &discovery.failures {
        warn!(
            reason = %Reason::DiscoveryFailed, failure,
            "the agent starts, but may not know all servers"
        );
    }
    // A server that is meant to be alone finds nobody either, and so may the first one.
    if config.role == Role::Server && config.expect != Some(1) {
        for hint in discovery.hints(config) {
            info!(reason = %Reason::NoServerFound, "{hint}");
        }
    }
    let join = discovery.join_list(config);
    info!(
        rule = ?start.rule,
        bootstrap_expect = start.bootstrap_expect,
        advertise = address.ip.map(tracing::field::display),
        join = join.join(" "),
        "the agent can start now"
    );
    let rendered = render::render(config, start.bootstrap_expect, address, &join);
    overrides::warn_of_overrides(&config.overrides, &rendered);
    data.write(RENDERED_CONFIG, &format!("{rendered:#}\n"))
        .or_else(|error| not_writable(context, error))?;
    Ok(format!("-hcl={rendered}").into())
}

/// Returns what the state file says about the agent.
fn settings(context: &Context, address: &Address, bootstrap_expect: Option<u32>) -> State {
    let config = &context.config;
    let ordinal = config.ordinal.as_ref();
    // A file that convene cannot read may change any default.
    let knows_all = !config.has_unread_files;
    let knows_port = knows_all || config.agent.get("ports.server").is_some();
    State {
        node_name: Some(config.node_name.clone()),
        namespace: config.namespace.clone(),
        stateful_set: ordinal.map(|ordinal| ordinal.stateful_set.clone()),
        server: config.role == Role::Server,
        advertise: address.ip,
        outlives_pod: address.outlives_pod,
        keeps_dead_servers: config.keeps_dead_servers(address.outlives_pod),
        bootstrap_expect,
        restarting: config.role == Role::Server,
        by_init: config.in_init_container,
        server_port: knows_port.then_some(config.server_port),
        access: knows_all.then(|| config.access.clone()),
        agent: config.saved_agent(),
        discovery: Some(config.saved_discovery()),
        ..State::default()
    }
}

/// A client starts at once, even if convene cannot write its files or find a server. That is safe,
/// since a client cannot harm the cluster.
async fn prepare_client(context: &Context) -> Result<Prepared, Failure> {
    let lock = context.data.try_lock().ok().flatten();
    let discovery = find_for_client(&context.config, context.kube.as_ref()).await;
    let address = advertise::of_client(&context.config);
    let remembered = remember(context, |volume| {
        // Without an ID, Consul chooses a random one.
        let old = volume.node_id.take();
        let new = old.or_else(|| context.config.client_node_id());
        volume.node_id = context.config.agent.node_id().or(new);
        volume.state = Some(settings(context, &address, None));
    });
    remembered.or_else(|failure| not_writable(context, failure))?;
    let start = Start {
        rule: Rule::Client,
        bootstrap_expect: None,
        archive: false,
    };
    let config_argument = write_start_files(context, start, &address, &discovery)?;
    Ok(Prepared {
        config_argument,
        lock,
    })
}

/// Handles a volume that is full or read-only: a client or a server with data starts anyway, and a
/// server without data fails.
fn not_writable(context: &Context, error: impl Into<Failure>) -> Result<(), Failure> {
    let failure = error.into();
    if context.config.role == Role::Server && !context.data.has_raft_data()? {
        let fix =
            "free space on the volume, or let the Pod's user write to it (securityContext.fsGroup)";
        return Err(Failure::new(
            Reason::VolumeNotWritable,
            format!("{failure}; {fix}"),
        ));
    }
    warn!(
        reason = %Reason::VolumeNotWritable, %failure,
        "could not write to the volume; the server has data, so it starts anyway"
    );
    Ok(())
}
