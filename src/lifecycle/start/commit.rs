//! Records a start in the cluster marker and on the volume before the agent is launched.

use super::advertise::Advertised;
use super::{handle_unwritable_volume, node_id};
use crate::lifecycle::cluster::marker::new_id;
use crate::lifecycle::cluster::record::{
    self, RecordOutcome, archive, record_from_marker, try_record_archiving, update_volume,
};
use crate::lifecycle::context::Context;
use crate::settings::Container;
use crate::volume::{self, ALL_STATE, DataDir, MOVED_SNAPSHOT, RAFT_STATE, StateFile};
use convene_report::{Failure, Reason};
use convene_rules::cluster::ledger::AgentStart;
use convene_rules::cluster::marker::MarkerStatus;
use convene_rules::start::commit::{
    abandons_node_id, keeps_agent_state, recheck, requires_marker_write, votes,
};
use convene_rules::start::node_id::lost_id;
use convene_rules::start::reverted::{is_reverted, recorded_position};
use convene_rules::start::{Decision, StartFacts, StartPlan, wait};
use convene_rules::volume::{PersistedState, SavedAccess};
use std::time::Duration;
use tokio::time::timeout;
use tracing::warn;

/// How long an ordinary restart waits for the marker, in which it only deletes its log position. An
/// admission webhook that is down delays every write, and a position that remains is ignored.
const ROUTINE_WRITE_TIMEOUT: Duration = Duration::from_secs(1);

/// Records a start in the marker and on the volume. Returns `Decision::Start(start)`, unless the
/// start requires a marker update, and either that update is forbidden or a concurrent change to
/// the marker has invalidated the start.
pub(super) async fn record_start(
    context: &Context,
    start: StartPlan,
    facts: &StartFacts<'_>,
    address: &Advertised,
) -> Result<Decision, Failure> {
    let remains = remains_to_archive(&context.data, start, facts)?;
    if !remains.is_empty() {
        archive(&context.data, &remains)?;
    }
    let agent_start = AgentStart {
        archive: start.archive,
        votes: votes(start, facts),
        is_reverted: is_reverted(facts),
        node_id: node_id::source(&context.config, start, facts),
        lost_node_id: lost_id(facts, start).map(str::to_owned),
        cluster_id: new_id(),
        settings: state_to_persist(context, address, start.bootstrap_expect),
    };
    context.set_start_settings(agent_start.settings.clone());
    let was_marker_read = !matches!(facts.marker, MarkerStatus::Unreadable(_));
    match try_record_start(context, start, &agent_start, facts).await {
        Ok(decision) => return Ok(decision),
        Err(record::Error::Volume(error)) if !start.archive => {
            handle_unwritable_volume(context, error)?
        }
        // Start anyway if the marker update is optional, or if the decision was already made
        // without a readable marker.
        Err(record::Error::Kubernetes(failure))
            if !(requires_marker_write(start, facts) && was_marker_read) =>
        {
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

/// Returns what a volume without a log must archive, so that the server really starts empty. The
/// rules allow no bootstrap if its Raft files include data. Another server's volume is dangerous
/// even without those, because the agent would rejoin the members that `serf` lists.
fn remains_to_archive(
    data: &DataDir,
    start: StartPlan,
    facts: &StartFacts<'_>,
) -> Result<Vec<&'static str>, volume::Error> {
    data.existing(if facts.volume.has_data {
        &[]
    } else if start.archive || abandons_node_id(start, facts) || data.has_nonempty_raft_dir()? {
        state_to_archive(start, facts)
    } else {
        &[MOVED_SNAPSHOT]
    })
}

fn state_to_archive(start: StartPlan, facts: &StartFacts<'_>) -> &'static [&'static str] {
    if keeps_agent_state(start, facts) {
        &RAFT_STATE
    } else {
        &ALL_STATE
    }
}

/// Records the start, and retries on write conflicts for as long as the start remains valid.
async fn try_record_start(
    context: &Context,
    start: StartPlan,
    agent_start: &AgentStart,
    facts: &StartFacts<'_>,
) -> Result<Decision, record::Error> {
    let mut facts = facts.clone();
    if !requires_marker_write(start, &facts) {
        let record = |marker| record_from_marker(context, marker, |it| it.start(agent_start));
        let is_routine = recorded_position(&facts).is_some() && !agent_start.is_reverted;
        let limit = if is_routine {
            ROUTINE_WRITE_TIMEOUT
        } else {
            Duration::MAX
        };
        match timeout(limit, record(facts.marker)).await {
            Ok(result) => result?,
            Err(elapsed) => record(MarkerStatus::Unreadable(elapsed.to_string())).await?,
        };
        return Ok(Decision::Start(start));
    }
    loop {
        let entries = state_to_archive(start, &facts);
        facts.marker = match try_record_archiving(context, facts.marker, entries, |it| {
            it.start(agent_start)
        })
        .await?
        {
            RecordOutcome::Done(_) => return Ok(Decision::Start(start)),
            RecordOutcome::Forbidden(why) => {
                let message = format!(
                    "change the quota, admission policy or Role that this error names. The server \
                     waits, because convene {why}"
                );
                return Ok(wait(Reason::ClusterMarkerRefused, message));
            }
            RecordOutcome::Retry(marker) => marker,
        };
        let decision = recheck(start, &facts);
        if decision != Decision::Start(start) {
            return Ok(decision);
        }
    }
}

/// Records a client's start on the volume.
///
/// A volume with Raft data is a server's, which may lack `-server` by mistake. It keeps everything
/// that decides whether that server can start again: its node ID, its owner and its cluster, or
/// else its damaged state file.
pub(super) fn record_client_start(
    context: &Context,
    address: &Advertised,
) -> Result<(), record::Error> {
    let config = &context.config;
    let settings = state_to_persist(context, address, None);
    let is_state_damaged = matches!(context.data.state_file()?, StateFile::Damaged(_));
    update_volume(context, |volume| {
        if !volume.has_data {
            // Prefer the configured node ID, then the stored one, then one derived from the node
            // name. With none of these, Consul chooses its own.
            let stored_id = volume.node_id.take();
            let fallback_id =
                stored_id.or_else(|| config.client_node_id(context.consul.datacenter()));
            volume.node_id = config.agent().node_id().or(fallback_id);
            volume.state = Some(settings);
        } else if let Some(state) = &mut volume.state {
            // The probes need these settings if the server has become a client on purpose.
            state.server = settings.server;
            state.is_prepared_by_init = settings.is_prepared_by_init;
            state.access = settings.access;
            state.agent = settings.agent;
            state.discovery = settings.discovery;
        } else if !is_state_damaged {
            volume.state = Some(settings);
        }
    })
}

/// Builds the contents of the state file for this start.
fn state_to_persist(
    context: &Context,
    address: &Advertised,
    bootstrap_expect: Option<u32>,
) -> PersistedState {
    let config = &context.config;
    // An unreadable config file may override any default, so don't persist settings that rely on a
    // default in that case.
    let is_config_complete = !config.has_unread_files();
    let is_port_known = is_config_complete || config.agent().get("ports.server").is_some();
    PersistedState {
        node_name: Some(config.node_name().to_owned()),
        namespace: config.namespace().map(str::to_owned),
        stateful_set: config.ordinal().map(|ordinal| ordinal.stateful_set.clone()),
        server: config.is_server(),
        advertise: address.ip,
        has_stable_address: address.has_stable_address,
        keeps_dead_servers: config.keeps_dead_servers(address.has_stable_address),
        bootstrap_expect,
        restarting: config.is_server(),
        is_prepared_by_init: config.container() == Container::Init,
        server_port: is_port_known.then_some(config.server_port()),
        access: is_config_complete.then(|| SavedAccess::of(&context.consul)),
        agent: is_config_complete.then(|| config.agent().without_secrets()),
        discovery: Some(config.saved_discovery()),
        ..PersistedState::default()
    }
}
