//! Decides whether a server starts, waits or refuses to start. These functions do no I/O.
//!
//! An *empty* server has no Raft data. Its *predecessor* is the Raft peer that it was before it
//! lost its data. The *marker* is the [cluster marker](crate::cluster::marker).
//!
//! Raft is safe for any server that still has its log and its votes. Only a server that has lost
//! them is held back, and only while another server still has data. [`decide`] evaluates the rules
//! below in order, and the first match wins. The [`Rule`] is logged.
//!
//! | rule | the server's volume | decision |
//! |---|---|---|
//! | `Client` | belongs to a client | join the servers |
//! | `OtherVolume` | belongs to another server | refuse, unless the operator adopted the volume |
//! | | has a damaged state file, so it may belong to another server | refuse, unless the operator adopted the volume |
//! | | is empty or possibly stale, and the marker is unreadable | wait |
//! | `OldData` | has stale data: the cluster continued without it | wait for a leader, then join as an empty server |
//! | | was [reverted] to an older copy | the same, but start if no other Pod can have the lost writes |
//! | | has the data of [another cluster](other_cluster), according to a discovered leader | wait for a leader of its own cluster, or for the operator |
//! | | was unused for a week, and a peer accepts connections without responding | wait up to a minute, for that comparison |
//! | `Data` | has any other data | start |
//! | `Join` | is empty, and a cluster with a leader exists | wait until the cluster can no longer request this server's previous vote, then join |
//! | `Vote` | is empty, and neither the voters with data nor the empty ones are a quorum | vote for the servers with data |
//! | | is empty, and the marker records a cluster | wait for a server with data |
//! | `Bootstrap` | is empty, and no cluster exists | once the server count is known, wait for the [first Pod](first_pod) and other peers that may have data, then bootstrap |
//!
//! A server that has [lost only its log](missing_log) counts as empty, but never bootstraps over
//! the data that it has left. It waits, or as a single server starts on its snapshot (`Snapshot`).
//!
//! A server that joins empty at its predecessor's address may then have to wait for a [cooldown].
//!
//! Under any rule, an empty server waits if a flag would make its agent form a second cluster. A
//! server that keeps its data refuses to start if it cannot work without its [lost ID](node_id).
//!
//! The operator can override most waits by creating a file on the volume: see [`start_now`].
//!
//! A peer's response or the cluster marker can prove that a cluster exists. A failed query never
//! proves that none does.
//!
//! If a quorum of the voters is empty, they wait for the operator, where plain Consul would stay
//! without a leader or lose writes. With ACLs and without a marker, a server also waits in these
//! cases although plain Consul would recover:
//!
//! - convene has no token, and a voter loses its disk while another server has data but is not a
//!   voter yet. `convene rescue` with a token repairs this.
//! - The servers have no TLS, one returns empty at its old address, and `autopilot.min_quorum` is
//!   set. Neither autopilot nor convene can remove its predecessor, so the operator must.

mod bootstrap;
pub mod commit;
pub mod cooldown;
pub mod first_pod;
mod join;
pub mod missing_log;
pub mod node_id;
pub mod old_address;
pub mod other_cluster;
pub mod promotion;
pub mod read_limit;
pub mod reverted;
pub mod snapshot;
pub mod state_file;
mod vote;

use crate::cluster::ledger::VolumeRecord;
use crate::cluster::marker::MarkerStatus;
use crate::discovery::{Discovery, Peer};
use crate::volume::{PersistedState, STATE};
use bootstrap::{bootstrap, must_defer_to_first_pod};
use clap::ValueEnum;
use convene_consul::quorum::bootstrap_expect;
use convene_consul::raft_files::Leftovers;
use convene_consul::{LogPosition, RaftPeer};
use convene_kubernetes::stateful_set::{Ordinal, marker_name};
use convene_report::{Failure, Reason};
use join::join;
use node_id::{NodeIdFile, NodeIdSetting};
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// How long a server with data waits for the cluster marker if a peer reports a leader, in which
/// case the marker may show the data to be stale. The API server can be unavailable for this long
/// while it starts.
const MARKER_TIMEOUT_WITH_LEADER: Duration = Duration::from_secs(30);
/// How long a server with data waits for the cluster marker if no peer reports a leader, in which
/// case the cluster may need this server for quorum.
const MARKER_TIMEOUT_WITHOUT_LEADER: Duration = Duration::from_secs(5);
/// How long the servers of a new cluster wait for an unreadable cluster marker, even though all of
/// them are empty.
const MARKER_TIMEOUT_IF_ALL_EMPTY: Duration = Duration::from_secs(60);

/// The attributes that identify a server as the owner of a volume.
#[derive(Debug, Clone, Copy, Default)]
pub struct Identity<'a> {
    /// The Pod name, if it is also the Consul node name.
    pub pod: Option<&'a str>,
    pub namespace: Option<&'a str>,
    pub stateful_set: Option<&'a str>,
}

/// The value of `--adopt-volume`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum AdoptVolume {
    /// Archive the volume's data, and join as an empty server.
    Fresh,
}

/// The inputs of the start decision.
#[derive(Debug, Clone)]
pub struct StartFacts<'a> {
    /// The server's name in the cluster marker.
    pub pod_name: &'a str,
    /// The server's name in Consul.
    pub node_name: &'a str,
    pub identity: Identity<'a>,
    /// This server's addresses, including the one at which Consul lists it.
    pub own_addresses: BTreeSet<IpAddr>,
    /// Whether the server advertises its per-Pod Service, and so has its predecessor's address.
    pub has_own_service: bool,
    /// Whether the agent may have config that convene cannot read, such as its TLS settings.
    pub may_lack_config: bool,
    /// Whether `retry_join` has an entry that only Consul can resolve.
    pub has_unresolved_joins: bool,
    /// The effective server count, derived from `user_expect` and the StatefulSet's replicas.
    pub expect: Expect,
    /// The user-configured `bootstrap_expect`.
    pub user_expect: Option<u32>,
    pub adopt_volume: Option<AdoptVolume>,
    /// Whether an agent flag makes an empty server bootstrap alone, regardless of the decision.
    pub forces_bootstrap: bool,
    pub volume: VolumeRecord,
    /// The UID of the PVC that the server mounts. `None` unless there is a marker.
    pub claim_uid: Option<&'a String>,
    /// Where the volume's log and snapshots end. `None` if that is unreadable, or was not
    /// [needed](reverted::recorded_position).
    pub last_position: Option<LogPosition>,
    /// When an agent last ran on this volume, if Consul has recorded that. It does so at the
    /// agent's start, and then every hour.
    pub last_run_unix: Option<u64>,
    pub now_unix: u64,
    /// The data on a volume that has no Raft log. Always `None` if it has one.
    pub leftovers: Option<Leftovers>,
    pub node_id_file: NodeIdFile,
    pub node_id_setting: NodeIdSetting,
    /// The node ID stored with the data, if the user has configured a different one.
    pub overridden_node_id: Option<String>,
    /// The parse error, if convene's state file on the volume ([`STATE`]) is damaged.
    pub state_file_error: Option<String>,
    /// A peer that is still on its original PVC while this volume is on a new one, which means that
    /// this volume may be a stale copy.
    pub peer_on_old_claim: Option<String>,
    pub marker: MarkerStatus,
    /// The volume's record that its data belongs to [another cluster](other_cluster).
    pub other_cluster_record: Option<String>,
    /// The Raft configuration in the volume's Raft files. Empty if it is unreadable, or was not
    /// [needed](other_cluster::needs_stored_peers).
    pub stored_peers: Vec<RaftPeer>,
    pub discovery: Discovery,
    /// The StatefulSet's other Pods, if `--discover` has replaced that source and this server
    /// [counts them](counts_siblings). They are never joined.
    pub siblings: Discovery,
    /// The time since discovery started, or since the wait for the [first Pod](first_pod) ended.
    pub waited: Duration,
}

/// How many servers are needed to bootstrap a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Expect {
    Servers(u32),
    /// This server only joins, like a Consul server without `bootstrap_expect`.
    ToJoin,
    /// The StatefulSet's replica count could not be read.
    Unknown,
}

/// The rule that allowed a start; see the table in the module docs. The variant names are logged
/// through `Debug`, so they must not change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rule {
    Client,
    OtherVolume,
    OldData,
    Data,
    Join,
    Vote,
    Bootstrap,
    Snapshot,
    /// The operator forced the start.
    StartNow,
}

/// What a starting server does next. Each `Failure` explains why it cannot start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    Start(StartPlan),
    /// Wait briefly, then decide again.
    Wait(Failure),
    /// Like `Wait`, but `leader` can now safely remove this server's previous Raft peer.
    RemovePredecessor {
        leader: IpAddr,
        blocker: Failure,
    },
    /// Fail, because waiting cannot help.
    Refuse(Failure),
}

/// How the agent is to be started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StartPlan {
    pub rule: Rule,
    /// How many servers are needed to bootstrap a cluster. `None` if this server only joins one.
    pub bootstrap_expect: Option<u32>,
    /// Whether to archive the data on the volume first, so that the server starts empty.
    pub archive: bool,
}

impl StartFacts<'_> {
    /// The volume's state file.
    pub fn state(&self) -> Option<&PersistedState> {
        self.volume.state.as_ref()
    }

    /// Whether the agent may join servers that convene cannot find.
    fn may_miss_servers(&self) -> bool {
        self.has_unresolved_joins || self.may_lack_config
    }

    /// Whether the agent may find a cluster that convene cannot find, or cannot query.
    fn may_miss_cluster(&self) -> bool {
        self.may_miss_servers() || self.discovery.peer_with_tls_failure().is_some()
    }

    /// Whether a Raft peer has one of this server's addresses.
    fn is_own_address(&self, peer: &SocketAddr) -> bool {
        self.own_addresses.contains(&peer.ip())
    }
}

impl Decision {
    /// Whether the decision replaces this server's previous Raft peer, either by removing that peer
    /// or by joining the cluster as an empty server.
    pub fn replaces_predecessor(&self) -> bool {
        match self {
            Self::RemovePredecessor { .. } => true,
            Self::Start(start) => start.joins_empty(),
            Self::Wait(_) | Self::Refuse(_) => false,
        }
    }
}

impl StartPlan {
    /// Whether the server joins a cluster without data, as a new Raft peer.
    fn joins_empty(self) -> bool {
        self.rule == Rule::Join || self.archive
    }
}

impl Expect {
    /// Derives the server count with [`bootstrap_expect`]. If the user set no count and
    /// `retry_join` points outside the StatefulSet, the server is meant to join an existing
    /// cluster.
    pub fn new(
        user_expect: Option<u32>,
        ordinal: Option<&Ordinal>,
        has_unresolved_joins: bool,
        discovery: &Discovery,
    ) -> Self {
        let joins_outside = has_unresolved_joins || discovery.has_external_server;
        match bootstrap_expect(user_expect, discovery.replicas) {
            _ if user_expect.is_none() && joins_outside => Self::ToJoin,
            Some(servers) => Self::Servers(servers),
            None if ordinal.is_some() && !discovery.failures.is_empty() => Self::Unknown,
            None => Self::ToJoin,
        }
    }

    fn servers(self) -> Option<u32> {
        if let Self::Servers(servers) = self {
            Some(servers)
        } else {
            None
        }
    }
}

impl Rule {
    /// Returns a plan under this rule that neither bootstraps nor archives data.
    pub const fn start(self) -> StartPlan {
        StartPlan {
            rule: self,
            bootstrap_expect: None,
            archive: false,
        }
    }
}

/// Returns what a starting server does next.
pub fn decide(facts: &StartFacts<'_>) -> Decision {
    let decision = match (apply_rules(facts), &facts.leftovers) {
        (Decision::Start(start), Some(leftovers)) if missing_log::replaces(start, facts) => {
            missing_log::decide(facts, leftovers)
        }
        (decision, _) => decision,
    };
    let Decision::Start(start) = decision else {
        return decision;
    };
    if let Some(refusal) = node_id::refusal(facts, start) {
        return Decision::Refuse(refusal);
    }
    if would_lead_second_cluster(facts, start) {
        return wait(
            Reason::BootstrapForced,
            "remove the flag -bootstrap or -bootstrap-expect=1 from the commands of both \
             containers, and pass the number of servers to convene, as in --expect=3. Then delete \
             this Pod. This server waits, because it has no data, and that flag would make it \
             lead a cluster of its own",
        );
    }
    decision
}

/// Whether this server starts with its data unless that belongs to [another cluster](other_cluster),
/// so that only the discovered peers matter. `facts` must have no peers yet, and `facts.waited` must
/// be zero, so that no timeout has expired. False during a pending recovery, because a peer's
/// response can cancel the recovery.
pub fn resumes_with_data(facts: &StartFacts<'_>) -> bool {
    facts.state().is_some_and(|state| state.in_cluster)
        && !facts.volume.has_peers_json
        && decide(facts) == Decision::Start(Rule::Data.start())
}

/// Whether this server [resumes with its data](resumes_with_data) whatever its peers respond, so
/// that it need not wait for slow ones.
pub fn starts_regardless_of_peers(facts: &StartFacts<'_>) -> bool {
    resumes_with_data(facts) && !other_cluster::may_apply(facts)
}

/// Whether the decision depends on the StatefulSet's other Pods. That is so for [reverted] data, and
/// while this server waits to find out whether a cluster exists. Its siblings cannot answer that if
/// discovery excludes this server, because it then names other servers to join.
pub fn counts_siblings(facts: &StartFacts<'_>) -> bool {
    reverted::is_reverted(facts)
        || facts.discovery.includes_self
            && !facts.discovery.has_cluster()
            && !facts.volume.has_data
            && matches!(decide(facts), Decision::Wait(it) if it.reason == Reason::PeerUnknown)
}

/// Whether a flag makes the agent form a cluster alone, although this start is meant to join one.
fn would_lead_second_cluster(facts: &StartFacts<'_>, start: StartPlan) -> bool {
    let has_log = facts.volume.has_data || missing_log::kept_leftovers(facts, start).is_some();
    let is_empty = !has_log || start.archive;
    facts.forces_bootstrap && is_empty && start.bootstrap_expect != Some(1)
}

fn apply_rules(facts: &StartFacts<'_>) -> Decision {
    if let Some(damage) = &facts.state_file_error {
        return with_damaged_state_file(facts, damage);
    }
    // Outside Kubernetes, a server's name can change, as in a container without a fixed hostname.
    let is_in_kubernetes = facts.identity.namespace.is_some();
    if let Some(state) = &facts.volume.state
        && (state.adopted || is_in_kubernetes && is_another_server(state, facts.identity))
    {
        return other_volume(facts, state);
    }
    if let MarkerStatus::Unreadable(reason) = &facts.marker
        && !has_marker_wait_timed_out(facts)
    {
        return with_unreadable_marker(facts, reason);
    }
    let peer_has_cluster = facts.discovery.has_cluster();
    match (facts.volume.has_data, peer_has_cluster) {
        (true, _) if is_stale(facts) => with_stale_data(facts),
        (true, _) if let Some(decision) = reverted::decide(facts) => decision,
        (true, _) if let Some(blocker) = other_cluster::blocker(facts) => Decision::Wait(blocker),
        (true, _) if let Some(decision) = other_cluster::wait_for_response(facts) => decision,
        (true, _) => Decision::Start(with_data(facts, peer_has_cluster)),
        (false, true) => join(facts),
        (false, false) if facts.marker.has_cluster() => wait_for_data(facts),
        (false, false) => bootstrap::decide(facts),
    }
}

/// Decides for an empty server whose cluster is known only from the marker.
fn wait_for_data(facts: &StartFacts<'_>) -> Decision {
    match &facts.leftovers {
        Some(leftovers) => missing_log::decide(facts, leftovers),
        None => wait(
            Reason::ClusterMarkerExists,
            "waiting for another server to start with the cluster's data. This volume is empty, \
             but the cluster marker shows that a cluster exists",
        ),
    }
}

/// Waits for an unreadable marker, unless it is certain that no cluster exists. A server with data
/// never bootstraps here, because its wait times out before [`MARKER_TIMEOUT_IF_ALL_EMPTY`].
fn with_unreadable_marker(facts: &StartFacts<'_>, reason: &str) -> Decision {
    if are_all_servers_empty(facts) {
        let bootstrap_expect = if must_defer_to_first_pod(facts) {
            None
        } else {
            facts.user_expect
        };
        return Decision::Start(StartPlan {
            bootstrap_expect,
            ..Rule::Bootstrap.start()
        });
    }
    let advice = match (facts.volume.has_data, facts.user_expect) {
        (true, _) => &format!(
            "The server has data, so it waits up to {} s, or only {} s if no other server reports \
             a leader",
            MARKER_TIMEOUT_WITH_LEADER.as_secs(),
            MARKER_TIMEOUT_WITHOUT_LEADER.as_secs()
        ),
        (false, None) => {
            "If this is a new cluster, set bootstrap_expect in Consul's configuration: the \
             servers then need no Kubernetes API. Or let the Pods reach the API, which a \
             NetworkPolicy may prevent"
        }
        (false, Some(_)) if !found_expected_servers(facts) => &format!(
            "This wait lasts until the API responds, because convene cannot find all servers \
             without it{}. Let the Pods reach the API, or discover the servers through a headless \
             Service, with --discover=dns:NAME",
            facts
                .discovery
                .failures
                .iter()
                .map(|failure| format!(" ({failure})"))
                .collect::<String>()
        ),
        (false, Some(_)) => &format!(
            "A new cluster forms without the Kubernetes API after {} s, if all servers respond and \
             are empty",
            MARKER_TIMEOUT_IF_ALL_EMPTY.as_secs()
        ),
    };
    wait(
        Reason::ClusterMarkerUnreadable,
        format!("waiting for the cluster marker, which cannot be read: {reason}. {advice}"),
    )
}

/// Whether the wait for an unreadable marker has timed out. It never does for an empty server.
fn has_marker_wait_timed_out(facts: &StartFacts<'_>) -> bool {
    let has_leader = facts
        .discovery
        .peers_with_cluster()
        .any(|(_, view)| view.leader.is_some());
    let timeout = if has_leader {
        MARKER_TIMEOUT_WITH_LEADER
    } else {
        MARKER_TIMEOUT_WITHOUT_LEADER
    };
    facts.volume.has_data && facts.waited >= timeout
}

/// Returns the plan to use if the operator overrides the wait for `blocker`, or `None` if that wait
/// cannot be overridden. An empty server may take over its predecessor's vote this way, but
/// bootstraps only if it waits for the [first Pod](first_pod). The volume of another server or
/// cluster is never started, and neither is stale data, unless it is merely [reverted].
pub fn start_now(facts: &StartFacts<'_>, blocker: &Failure) -> Option<StartPlan> {
    let may_start = match blocker.reason {
        reason if !facts.volume.has_data => reason.can_be_overridden(),
        Reason::ClusterMarkerUnreadable => other_cluster::blocker(facts).is_none(),
        Reason::VolumeOutdated => reverted::is_reverted(facts) && !is_stale(facts),
        _ => false,
    };
    let start = first_pod::forced_start(facts)
        .filter(|_| blocker.reason == Reason::PeerUnknown)
        .unwrap_or(Rule::StartNow.start());
    let is_safe =
        node_id::refusal(facts, start).is_none() && !would_lead_second_cluster(facts, start);
    (may_start && is_safe).then_some(start)
}

/// Returns the plan of [`start_now`] if it is worth suggesting to the operator. Without a leader, an
/// empty server helps only if it completes a majority in its predecessor's place.
pub fn suggested_start_now(facts: &StartFacts<'_>, blocker: &Failure) -> Option<StartPlan> {
    let start = start_now(facts, blocker)?;
    let would_help = match blocker.reason {
        _ if start.bootstrap_expect.is_some() => first_pod::can_form_without(facts),
        Reason::ClusterMarkerExists => false,
        Reason::RaftLogMissing => facts
            .leftovers
            .as_ref()
            .is_some_and(|it| it.snapshot.is_some()),
        Reason::PeerUnknown | Reason::DiscoveryFailed => {
            facts.marker.has_cluster() || facts.discovery.has_cluster()
        }
        Reason::NoLeader | Reason::QuorumLost => {
            inherits_vote(facts) && vote::completes_majority(facts)
        }
        _ => true,
    };
    would_help.then_some(start)
}

/// Returns the destructive repair that ends the wait for `blocker` if another server's data is
/// permanently lost. Blockers never contain one, because most waits are routine.
pub fn destructive_repair(facts: &StartFacts<'_>, blocker: &Failure) -> Option<String> {
    let discovery = &facts.discovery;
    match blocker.reason {
        Reason::ClusterMarkerExists => Some(format!(
            "If you scaled the StatefulSet down, scale it back up, because the PVC of a stopped \
             server may have the data. Only if the data of all servers is permanently lost, save \
             any keys of your own from the marker, and delete it: kubectl delete configmap {}",
            marker_name(facts.identity.stateful_set?)
        )),
        Reason::PredecessorListed => Some(format!(
            "If the leader does not remove that peer, as with autopilot's min_quorum, remove it \
             yourself: consul operator raft remove-peer -id={}",
            discovery
                .listed_id(facts.node_name)
                .map_or("ID, with the ID from list-peers", String::as_str)
        )),
        Reason::LeadersDiffer | Reason::PeerUnknown => Some(format!(
            "If that server is permanently lost, remove it: consul operator raft remove-peer \
             -address={}",
            join::dissenting_voter(discovery)?
        )),
        _ => None,
    }
}

/// Whether a server forced into a leaderless cluster by [`start_now`] keeps its predecessor's node
/// ID, and with it the predecessor's vote. Keeping the ID is preferable: with a new ID, the next
/// leader removes the predecessor from Raft, and may lose quorum as a result. But if the
/// predecessor's data can still come back, a new ID is required, because nothing else marks that
/// data as stale.
pub fn inherits_vote(facts: &StartFacts<'_>) -> bool {
    let discovery = &facts.discovery;
    let can_reuse_node_id = match &facts.marker {
        MarkerStatus::Present(marker) => marker.has_lost(facts.pod_name),
        MarkerStatus::Unused => discovery.listed_id(facts.node_name).is_some(),
        MarkerStatus::Unreadable(_) => false,
    };
    can_reuse_node_id && discovery.has_cluster() && discovery.leader().is_none()
}

/// Whether a forced start lets a leaderless cluster count this empty server's vote. Raft finds a
/// voter by its node ID, or else by its address.
pub fn supplies_forced_vote(facts: &StartFacts<'_>, start: StartPlan) -> bool {
    let mut voters =
        (facts.discovery.peers_with_cluster()).flat_map(|(_, it)| it.possible_voters());
    start.rule == Rule::StartNow
        && !facts.volume.has_data
        && facts.discovery.leader().is_none()
        && (inherits_vote(facts) || voters.any(|voter| facts.is_own_address(&voter)))
}

/// Returns the node ID that an empty server inherits from its predecessor when there is no marker
/// to record it. With that ID, the server is a voter immediately.
pub fn inherited_node_id(start: StartPlan, facts: &StartFacts<'_>) -> Option<String> {
    match start.rule {
        Rule::Vote | Rule::StartNow => {
            let listed_by_peers = facts.discovery.listed_id(facts.node_name);
            listed_by_peers
                .or_else(|| missing_log::node_id_in_snapshot(facts))
                .cloned()
        }
        _ => None,
    }
}

/// Whether at least as many servers as the user's `bootstrap_expect` respond and all are empty, so
/// that no cluster exists. False until a timeout has passed, because `bootstrap_expect` may predate
/// a scale-up and volumes may be mounted late.
fn are_all_servers_empty(facts: &StartFacts<'_>) -> bool {
    facts.waited >= MARKER_TIMEOUT_IF_ALL_EMPTY
        && found_expected_servers(facts)
        && facts.discovery.peers.iter().all(Peer::is_empty)
}

/// Whether discovery found at least as many servers as the user's `bootstrap_expect`.
fn found_expected_servers(facts: &StartFacts<'_>) -> bool {
    let server_count = u32::try_from(1 + facts.discovery.peers.len()).ok();
    facts.user_expect.is_some() && facts.user_expect <= server_count
}

/// Whether a state file belongs to another server, that is, to a different namespace, StatefulSet
/// or StatefulSet Pod. A node name that is not a StatefulSet Pod's name, as with `-node=$(POD_IP)`,
/// is allowed to change.
pub fn is_another_server(state: &PersistedState, identity: Identity<'_>) -> bool {
    let differs =
        |old: Option<&String>, new: Option<&str>| old.zip(new).is_some_and(|(old, new)| old != new);
    let old_name = state.node_name.as_ref();
    let old_pod = old_name.filter(|name| Ordinal::of_pod(name).is_some());
    differs(old_pod, identity.pod)
        || differs(state.namespace.as_ref(), identity.namespace)
        || differs(state.stateful_set.as_ref(), identity.stateful_set)
}

/// Returns how many servers the cluster had when this server last had a leader. `None` for another
/// server's volume. The count may be stale, so it only tells discovery whom to look for, and must
/// never become `bootstrap_expect`.
pub fn last_server_count(state: &PersistedState, identity: Identity<'_>) -> Option<u32> {
    if is_another_server(state, identity) {
        return None;
    }
    state.raft_peers.as_ref()?.len().try_into().ok()
}

/// `OtherVolume`: the volume belongs to another server, or is a copy chosen with `convene recover
/// --adopt`. Such a copy starts only with that recovery's `peers.json`, without which the agent
/// would contact the original cluster.
fn other_volume(facts: &StartFacts<'_>, state: &PersistedState) -> Decision {
    if state.adopted && facts.volume.has_peers_json {
        return Decision::Start(Rule::OtherVolume.start());
    }
    if facts.adopt_volume == Some(AdoptVolume::Fresh) {
        return adopt_fresh(facts);
    }
    let qualified_name = |node: &str, namespace: Option<&str>| {
        namespace.map_or_else(
            || node.to_owned(),
            |namespace| format!("{namespace}/{node}"),
        )
    };
    Decision::Refuse(Failure::new(
        Reason::VolumeOfAnotherServer,
        format!(
            "this volume belongs to server {}, or is a copy of it, but this server is {}. Give \
             each server its own volume back. If they have swapped hostPath directories, `convene \
             doctor` prints the commands that bind each to its server as a local PersistentVolume. \
             After a restore, run `convene recover --adopt --yes` on the volume whose data you \
             want to keep, and set --adopt-volume=fresh on the other servers",
            match &state.node_name {
                Some(name) => qualified_name(name, state.namespace.as_deref()),
                None => state.stateful_set.clone().unwrap_or_default(),
            },
            qualified_name(facts.pod_name, facts.identity.namespace)
        ),
    ))
}

/// Decides for a volume with a damaged state file and no other evidence of ownership.
fn with_damaged_state_file(facts: &StartFacts<'_>, damage: &str) -> Decision {
    if facts.adopt_volume == Some(AdoptVolume::Fresh) {
        return adopt_fresh(facts);
    }
    let blocker = Failure::new(
        Reason::StateFileDamaged,
        format!(
            "{STATE} is damaged ({damage}), so convene cannot verify that this volume has the \
             latest data of {}. Consul's data is not affected. If the volume was neither restored \
             nor left out of a recovery, delete that file, and the server starts with its data. \
             If the other servers have a leader, you can also set --adopt-volume=fresh: the server \
             then archives its data and replicates theirs",
            facts.pod_name
        ),
    );
    match &facts.marker {
        // Once readable, the marker may prove that this server owns the volume.
        MarkerStatus::Unreadable(_) => Decision::Wait(blocker),
        MarkerStatus::Present(_) | MarkerStatus::Unused => Decision::Refuse(blocker),
    }
}

/// `--adopt-volume=fresh`: archives the data, and joins as an empty server.
fn adopt_fresh(facts: &StartFacts<'_>) -> Decision {
    if !facts.discovery.has_cluster() {
        return wait(
            Reason::NoLeader,
            "waiting until there is a cluster that this server can join \
                 (--adopt-volume=fresh). After a restore, first run `convene recover --adopt \
                 --yes` on the volume whose data you want to keep",
        );
    }
    match join(facts) {
        Decision::Start(start) => Decision::Start(StartPlan {
            archive: true,
            ..start
        }),
        blocked => blocked,
    }
}

/// Whether the data is stale, because the cluster continued without this volume. Only the cluster
/// marker can prove that. Data chosen with `convene recover` is never stale.
fn is_stale(facts: &StartFacts<'_>) -> bool {
    is_stale_with(facts, facts.volume.node_id.as_deref())
}

/// Whether the data would be stale if the volume had this node ID.
fn is_stale_with(facts: &StartFacts<'_>, node_id: Option<&str>) -> bool {
    is_superseded_with(facts, node_id)
        || !facts.volume.has_peers_json && facts.peer_on_old_claim.is_some()
}

/// Whether the marker proves that the data is stale. A copy on a new PVC does not count, because it
/// may be current.
fn is_superseded(facts: &StartFacts<'_>) -> bool {
    is_superseded_with(facts, facts.volume.node_id.as_deref())
}

fn is_superseded_with(facts: &StartFacts<'_>, node_id: Option<&str>) -> bool {
    let marker = facts.marker.marker();
    !facts.volume.has_peers_json
        && marker.is_some_and(|marker| marker.is_stale(facts.pod_name, node_id, facts.state()))
}

/// Names the command that recovers from a lost quorum. `rescue` works only on a StatefulSet.
fn recovery_advice(facts: &StartFacts<'_>) -> &'static str {
    match facts.identity.stateful_set {
        Some(_) => "run `convene rescue` on your own machine",
        None => "run `convene recover` on the server with the newest data",
    }
}

/// `OldData`: archives stale data and joins as an empty server. Waits for a leader first, because
/// without one this volume may hold the only remaining copy of the cluster's data.
fn with_stale_data(facts: &StartFacts<'_>) -> Decision {
    if let (None, Some(peer_pod)) = (facts.discovery.leader(), &facts.peer_on_old_claim) {
        let own_pod = facts.pod_name;
        return wait(
            Reason::VolumeOutdated,
            format!(
                "waiting until the cluster has a leader. This volume is on a new \
                 PersistentVolumeClaim, but {peer_pod} still has its old one. If this volume was \
                 moved to the new PVC with its latest data, run `convene recover --moved` on \
                 {own_pod}. If it is an older copy, run `convene recover --lost={own_pod}` on \
                 {peer_pod}, and also list any other waiting servers in --lost"
            ),
        );
    }
    if facts.discovery.leader().is_none() {
        if let Some(blocker) = node_id::invalid_file_blocker(facts)
            && !is_stale_with(facts, None)
        {
            return Decision::Wait(blocker);
        }
        return wait(
            Reason::VolumeOutdated,
            format!(
                "waiting until the cluster has a leader. This volume's data is stale: the cluster \
                 was deleted, continued without this volume, or removed this server. This server \
                 will therefore join as an empty one. If no leader can be elected, {}",
                recovery_advice(facts)
            ),
        );
    }
    match join(facts) {
        Decision::Start(start) => Decision::Start(StartPlan {
            rule: Rule::OldData,
            archive: true,
            ..start
        }),
        blocked => blocked,
    }
}

/// `Data`: starts with the existing data. Consul creates a Raft log at its first start even if no
/// cluster forms, so a server with a log may still need to bootstrap. Setting `bootstrap_expect` is
/// harmless, because Consul ignores it once the log has entries.
fn with_data(facts: &StartFacts<'_>, peer_has_cluster: bool) -> StartPlan {
    let state = facts.state();
    let was_in_cluster = state.is_some_and(|state| state.in_cluster);
    let bootstrap_expect = if was_in_cluster || peer_has_cluster || facts.marker.has_cluster() {
        None
    } else if let Decision::Start(start) = bootstrap(facts) {
        start.bootstrap_expect
    } else {
        // Some peers are unresponsive, so a cluster may exist. Reuse the stored count unless it is
        // 1, with which Consul would bootstrap without querying those peers.
        state
            .and_then(|state| state.bootstrap_expect)
            .filter(|expect| *expect > 1)
    };
    StartPlan {
        bootstrap_expect,
        ..Rule::Data.start()
    }
}

pub fn wait(reason: Reason, message: impl Into<String>) -> Decision {
    Decision::Wait(Failure::new(reason, message))
}

#[cfg(test)]
mod tests;
