//! The model's servers, disks and network. A [`DiskEvent`] whose preconditions do not hold is a
//! no-op.

mod consul;
mod disks;
mod leave;
mod records;
mod recover;

use crate::facts::name;
use crate::rules::{StartRules, status};
use convene_rules::cluster::ledger::VolumeRecord;
use convene_rules::cluster::marker::{LatestData, Marker, MarkerStatus};
use convene_rules::discovery::PeerStatus;
use convene_rules::volume::PersistedState;
use leave::ModelLeave;
use raft::{ConfigPeer, Entry, Raft, RaftCluster, RaftNode};
use records::{is_stale, owner};
use std::collections::{BTreeMap, BTreeSet};

/// A step in a schedule. Numbers are server ordinals unless noted otherwise.
#[derive(Debug, Clone, PartialEq)]
pub enum DiskEvent {
    /// A voter becomes a candidate in a new term.
    Campaign(usize),
    /// A candidate requests the votes of these servers.
    RequestVotes(usize, Vec<usize>),
    /// A candidate that has the votes of a majority becomes the leader.
    Win(usize),
    /// A leader that cannot reach a majority of the voters steps down.
    StepDown(usize),
    Write(usize),
    /// A leader sends a server at most this many of its missing entries.
    Send(usize, usize, usize),
    /// A leader commits the entries that a majority has, and acknowledges their writes.
    Commit(usize),
    /// A leader removes a server from the Raft peers.
    Remove(usize, usize),
    /// Autopilot removes a stopped server, which is not recorded in the marker. This happens in
    /// setups where convene cannot remove Raft peers itself.
    CleanUp(usize, usize),
    /// A leader adds a server as a non-voter.
    Add(usize, usize),
    /// A leader promotes a peer to voter if it has caught up.
    Promote(usize, usize),
    /// Two servers are partitioned from each other.
    Cut(usize, usize),
    Heal(usize, usize),
    /// A server stops, and keeps its disk.
    Kill(usize),
    /// A server stops and loses its disk, but keeps its PVC. A no-op if that would exceed the
    /// schedule's loss limit.
    Wipe(usize),
    /// These servers stop and their PVCs are deleted, as far as the loss limit allows.
    Lose(Vec<usize>),
    /// A server stops and its disk is unmounted, leaving an empty data directory. A no-op if the
    /// server has never started on its PVC.
    Unmount(usize),
    /// A server stops, and its disk is mounted again.
    Mount(usize),
    /// The operator copies a server's disk.
    Copy(usize),
    /// A server stops and its disk is replaced by the copy with this index. With `true`, the server
    /// also gets a new PVC.
    Restore(usize, usize, bool),
    /// A server stops and its disk moves to a new PVC.
    Move(usize),
    /// The operator takes a simultaneous copy of all disks.
    Backup,
    /// All servers stop and their disks are restored from the last backup. With `true`, they also
    /// get new PVCs.
    RestoreAll(bool),
    /// A Kubernetes API outage starts (`true`) or ends (`false`).
    Api(bool),
    /// The StatefulSet is scaled to this many replicas.
    Scale(usize),
    /// A ready server records its readiness in the marker and on its volume.
    Ready(usize),
    /// The removal of a stopped server is recorded in the marker.
    RecordRemoval(usize),
    /// A server requests a leave, if the others keep quorum without it.
    Leave(usize),
    /// A leaving server queries its peers, and not yet its own agent.
    QueryPeers(usize),
    /// A leaving server completes a round of queries, and takes the next step of its leave.
    Poll(usize),
    /// The agent of a leaving server exits, and convene keeps running.
    Exit(usize),
    /// A server completes its shutdown, whether or not its leave succeeded.
    Stop(usize),
    /// The operator deletes the marker, and the leader recreates it.
    DeleteMarker,
    /// The StatefulSet is deleted and recreated. The PVCs of these servers are deleted too, as far
    /// as the loss limit allows.
    Reinstall(Vec<usize>),
    /// The operator runs `convene recover` on this server and declares the data of all stopped
    /// servers lost. If the agent is running, the recovery takes effect at its next start.
    Recover(usize),
    /// A stopped server queries these peers, skipping those that have responded since it stopped.
    Discover(usize, Vec<usize>),
    /// A stopped server reads the marker for its next decision.
    ReadMarker(usize),
    /// A server that is down starts if the rules allow it.
    Start(usize),
    /// The next ledger update is interrupted by a kill between its marker and volume writes.
    Interrupt,
    /// With convene temporarily removed, a server gets a new disk and PVC under plain Consul.
    Replace(usize),
}

/// The maximum number of servers in a schedule.
pub const MAX_SERVERS: usize = 5;

#[derive(Debug, Clone, Default)]
pub struct ModelDisk {
    pub raft: Raft,
    /// convene's records on this disk.
    pub volume: VolumeRecord,
}

#[derive(Debug, Clone, Default)]
pub struct ModelServer {
    pub disk: ModelDisk,
    /// The UID of the PVC that the server mounts.
    pub claim: usize,
    /// The marker that the server has read before its next decision, which may have changed since.
    pub earlier_marker: Option<MarkerStatus>,
    /// The agent, if it is running.
    node: Option<RaftNode>,
    /// Whether convene is running and preparing the agent's start.
    is_prepared: bool,
    /// The leave that the server has requested.
    leave: Option<ModelLeave>,
    /// The peers' responses since this server stopped.
    pub discovered: BTreeMap<usize, PeerStatus>,
    /// Earlier copies of the server's disk.
    copies: Vec<ModelDisk>,
    /// The server's disk while it is not mounted.
    unmounted: Option<ModelDisk>,
}

/// All servers and the network between them.
#[derive(Debug, Clone)]
pub struct DiskWorld {
    rules: StartRules,
    /// The cluster marker. It is owned by the servers' PVCs, so Kubernetes garbage-collects it with
    /// the last one.
    pub marker: Option<Marker>,
    /// A counter for generating unique PVC UIDs and node IDs.
    name_counter: usize,
    /// The node ID that each server last started with. The Raft configuration lists it even while
    /// the disk is missing.
    node_ids: Vec<String>,
    /// The ID of the last recovery that took effect.
    last_recovery: Option<String>,
    /// The loss limit: how many servers a schedule may have lost at the same time.
    losses: usize,
    pub servers: Vec<ModelServer>,
    /// The pairs of servers that are partitioned from each other, lower ordinal first.
    cut: BTreeSet<(usize, usize)>,
    /// The servers that lost their disk or were removed. Each stays in the set until it is a voter
    /// again and has every committed entry.
    lost: BTreeSet<usize>,
    /// Whether too many voters were lost at once for the cluster to recover.
    pub has_lost_majority: bool,
    /// The voters at the last commit.
    voters: BTreeSet<usize>,
    pub replicas: usize,
    api_fails: bool,
    /// Whether the next ledger update is interrupted between its two writes.
    interrupts_next_update: bool,
    /// Whether a leader may lack acknowledged writes, as with plain Consul.
    pub allows_lost_writes: bool,
    /// Every acknowledged write, with its term.
    acknowledged: BTreeMap<usize, u64>,
    writes: usize,
    /// How many leaves convene has confirmed.
    pub confirmed_leaves: usize,
    backup: Option<Backup>,
}

/// A simultaneous copy of all disks, with the writes acknowledged at that time.
#[derive(Debug, Clone)]
struct Backup {
    disks: Vec<ModelDisk>,
    acknowledged: BTreeMap<usize, u64>,
}

impl ModelDisk {
    pub fn is_empty(&self) -> bool {
        !self.volume.has_data
    }

    /// Whether the state file records that this data is on PVC `claim`.
    fn is_on(&self, claim: usize) -> bool {
        let state = self.volume.state.as_ref();
        state.is_some_and(|state| state.claim_uid == Some(claim.to_string()))
    }
}

impl DiskWorld {
    /// Returns a newly formed cluster in which all servers are voters and nothing has been written.
    pub fn formed(size: usize, rules: StartRules, losses: usize) -> Self {
        let owners: Vec<_> = (0..size).map(|server| owner(server, server)).collect();
        let node_id = |server: usize| format!("id-{server}");
        let marker = Marker {
            formed: true,
            ids: BTreeSet::from(["first".to_owned()]),
            node_ids: (0..size)
                .map(|server| (name(server), node_id(server)))
                .collect(),
            latest_data: (0..size)
                .map(|server| {
                    (
                        name(server),
                        LatestData::On((&owner(server, server)).into()),
                    )
                })
                .collect(),
            owners,
            ..Marker::default()
        };
        let mut raft = Raft::default();
        raft.bootstrap((0..size).map(ConfigPeer::voter));
        let server = |number: usize| {
            let state = PersistedState {
                in_cluster: true,
                claim_uid: Some(number.to_string()),
                marker_id: Some("first".to_owned()),
                claims: marker.owner_uids(),
                ..PersistedState::default()
            };
            let disk = ModelDisk {
                raft: raft.clone(),
                volume: VolumeRecord {
                    has_data: true,
                    node_id: Some(node_id(number)),
                    has_peers_json: false,
                    state: Some(state),
                },
            };
            ModelServer {
                disk,
                claim: number,
                node: Some(RaftNode::new(number)),
                ..ModelServer::default()
            }
        };
        let servers = (0..size).map(server).collect();
        Self {
            rules,
            marker: rules.uses_marker().then_some(marker),
            name_counter: size,
            node_ids: (0..size).map(node_id).collect(),
            last_recovery: None,
            losses,
            servers,
            cut: BTreeSet::new(),
            lost: BTreeSet::new(),
            has_lost_majority: false,
            voters: (0..size).collect(),
            replicas: size,
            api_fails: false,
            interrupts_next_update: false,
            allows_lost_writes: false,
            acknowledged: BTreeMap::new(),
            writes: 0,
            confirmed_leaves: 0,
            backup: None,
        }
    }

    /// Applies events in order, stopping at the first error.
    pub fn play(&mut self, events: &[DiskEvent]) -> Result<(), String> {
        events.iter().try_for_each(|event| self.apply(event))
    }

    /// Applies an event. Returns an error if a leader or a recovery lacks an acknowledged write, or
    /// if a leave is confirmed wrongly.
    pub fn apply(&mut self, event: &DiskEvent) -> Result<(), String> {
        if !self.allows(event) {
            return Ok(());
        }
        match event {
            DiskEvent::Campaign(server) => self.campaign(*server),
            DiskEvent::RequestVotes(server, voters) => voters
                .iter()
                .for_each(|voter| self.solicit_vote(*server, *voter)),
            DiskEvent::Win(server) if self.win(*server) => return self.check_writes(*server),
            DiskEvent::StepDown(at) => self.step_down(*at),
            DiskEvent::Write(at) if self.leads(*at) => {
                self.writes += 1;
                self.append(*at, Entry::Write(self.writes));
            }
            DiskEvent::Send(from, to, max_entries) => self.replicate(*from, *to, *max_entries),
            DiskEvent::Commit(at) => self.acknowledge(*at),
            DiskEvent::Remove(at, server) | DiskEvent::CleanUp(at, server) => {
                self.remove(*at, *server)
            }
            DiskEvent::Add(at, server) => self.admit(*at, *server, false),
            DiskEvent::Promote(at, server) => self.admit(*at, *server, true),
            DiskEvent::Cut(a, b) => _ = self.cut.insert((*a.min(b), *a.max(b))),
            DiskEvent::Heal(a, b) => _ = self.cut.remove(&(*a.min(b), *a.max(b))),
            DiskEvent::Kill(server) => self.kill(*server),
            DiskEvent::Wipe(server) => self.wipe(*server),
            DiskEvent::Copy(server) => {
                let copy = self.servers[*server].disk.clone();
                // Only a server that has been ready has recorded the cluster's PVCs.
                let volume = &copy.volume;
                let state = volume.state.as_ref();
                if !volume.has_peers_json && state.is_some_and(|state| !state.claims.is_empty()) {
                    self.servers[*server].copies.push(copy);
                }
            }
            DiskEvent::Restore(server, copy, replaces_claim) => {
                let copies = &self.servers[*server].copies;
                let is_detectable = |copy: &&ModelDisk| {
                    *replaces_claim
                        || is_stale(self.marker.as_ref(), *server, copy)
                        || self.ends_before_recorded_log(*server, copy)
                };
                let copy = copies.get(copy % copies.len().max(1));
                if let Some(copy) = copy.filter(is_detectable).cloned() {
                    self.lose(*server, copy);
                    if *replaces_claim {
                        self.replace_claim(*server);
                    }
                }
            }
            // An unmounted disk cannot be moved.
            DiskEvent::Move(server) if self.servers[*server].unmounted.is_none() => {
                let disk = self.servers[*server].disk.clone();
                self.lose(*server, disk);
                self.replace_claim(*server);
            }
            DiskEvent::Backup => self.back_up(),
            DiskEvent::RestoreAll(replaces_claims) => self.restore_all(*replaces_claims),
            DiskEvent::Api(fails) => self.api_fails = *fails,
            DiskEvent::Scale(replicas) => self.replicas = *replicas,
            DiskEvent::Ready(server) => self.record_ready(*server),
            // A server can be removed only after it has become a voter.
            DiskEvent::RecordRemoval(server)
                if !self.api_fails
                    && self
                        .leader()
                        .is_some_and(|leader| self.raft(leader).has_voter(*server)) =>
            {
                self.record_removal(*server);
                self.lost.insert(*server);
            }
            DiskEvent::Leave(server) => self.request_leave(*server),
            DiskEvent::QueryPeers(server) => self.query_peers(*server),
            DiskEvent::Poll(server) => return self.poll_leave(*server),
            DiskEvent::Exit(server) => self.exit_agent(*server),
            DiskEvent::Stop(server) => return self.stop(*server),
            DiskEvent::Interrupt => self.interrupts_next_update = true,
            DiskEvent::Replace(server) => self.replace_without_convene(*server),
            DiskEvent::DeleteMarker => self.delete_marker(),
            DiskEvent::Reinstall(lost) => {
                (0..self.servers.len()).for_each(|server| self.kill(server));
                self.lose_claims(lost);
            }
            DiskEvent::Lose(lost) => self.lose_claims(lost),
            DiskEvent::Unmount(server) if self.has_recorded_claim(*server) => {
                let disk = std::mem::take(&mut self.servers[*server].disk);
                self.lose(*server, ModelDisk::default());
                self.servers[*server].unmounted.get_or_insert(disk);
            }
            DiskEvent::Mount(server) => {
                if let Some(disk) = self.servers[*server].unmounted.take() {
                    self.lose(*server, disk);
                }
            }
            DiskEvent::Recover(server) => return self.recover(*server),
            DiskEvent::Discover(server, others) if !self.runs(*server) => {
                // The next container has started, so the previous convene is gone.
                self.servers[*server].leave = None;
                self.servers[*server].is_prepared = true;
                for other in others.iter().filter(|other| *other != server) {
                    let status = self.status(*server, *other);
                    self.servers[*server]
                        .discovered
                        .entry(*other)
                        .or_insert(status);
                }
            }
            DiskEvent::ReadMarker(server) if !self.runs(*server) => {
                self.servers[*server].earlier_marker = Some(self.marker_status());
            }
            DiskEvent::Start(server) => self.start(*server),
            _ => {}
        }
        Ok(())
    }

    /// Whether an event stays within the loss limit, and convene accepts it.
    fn allows(&self, event: &DiskEvent) -> bool {
        match event {
            DiskEvent::Wipe(server)
            | DiskEvent::Remove(_, server)
            | DiskEvent::Restore(server, ..)
            | DiskEvent::Move(server)
            | DiskEvent::RecordRemoval(server)
            | DiskEvent::Unmount(server)
            | DiskEvent::Mount(server) => self.may_lose(*server),
            DiskEvent::CleanUp(at, server) => self.may_clean_up(*at, *server),
            DiskEvent::Recover(server) => self.may_recover(*server),
            _ => true,
        }
    }

    /// Returns the part of an event that stays within the loss limit, so that another world can
    /// replay it.
    pub fn allowed(&self, event: &DiskEvent) -> Option<DiskEvent> {
        match event {
            DiskEvent::Lose(servers) => Some(DiskEvent::Lose(self.may_lose_claims(servers))),
            DiskEvent::Reinstall(servers) => {
                Some(DiskEvent::Reinstall(self.may_lose_claims(servers)))
            }
            _ => self.allows(event).then(|| event.clone()),
        }
    }

    /// Returns the `servers` whose PVCs can be deleted, in order, within the loss limit.
    fn may_lose_claims(&self, servers: &[usize]) -> Vec<usize> {
        let mut after = self.clone();
        after.lose_claims(servers);
        let has_new_claim =
            |server: &usize| after.servers[*server].claim != self.servers[*server].claim;
        servers.iter().copied().filter(has_new_claim).collect()
    }

    pub fn runs(&self, server: usize) -> bool {
        self.node(server).is_some()
    }

    /// Whether all servers are voters and have the leader's log, including every acknowledged
    /// write.
    pub fn is_healthy(&self, leader: usize) -> bool {
        let raft = self.raft(leader);
        (0..self.size()).all(|at| self.raft(at).log == raft.log && raft.has_voter(at))
            && self.acknowledged.keys().all(|write| raft.has(*write))
    }

    /// Returns the status that server `querier` gets when it queries server `target`.
    fn status(&self, querier: usize, target: usize) -> PeerStatus {
        let server = &self.servers[target];
        if self.is_cut(querier, target) {
            return PeerStatus::Unknown("is unresponsive".to_owned());
        }
        if !self.runs(target) && server.is_prepared && server.disk.is_empty() {
            return PeerStatus::Empty;
        }
        if !self.runs(target) {
            return PeerStatus::NotRunning("refuses the server port".to_owned());
        }
        status(self.leader_of(target), self.raft(target))
    }

    pub fn may_lose(&self, server: usize) -> bool {
        let is_lost = |other: &usize| *other == server || self.lost.contains(other);
        let mut others = (0..self.servers.len()).filter(|other| !is_lost(other));
        // Check the majority against each server's own configuration, because a recovery shrinks
        // it.
        self.losses == self.servers.len()
            || (self.lost.len() < self.losses || self.lost.contains(&server))
                && others.all(|other| self.raft(other).has_majority(|voter| !is_lost(&voter.id)))
    }

    /// Autopilot removes only a minority of the voters, and only while a majority is running.
    fn may_clean_up(&self, leader: usize, server: usize) -> bool {
        !self.runs(server)
            && self.raft(leader).has_majority(|voter| self.runs(voter.id))
            && self.may_lose(server)
    }

    fn is_cut(&self, a: usize, b: usize) -> bool {
        self.cut.contains(&(a.min(b), a.max(b)))
    }

    /// Whether `target` responds to convene on server `querier`, whose own agent need not run.
    fn responds(&self, querier: usize, target: usize) -> bool {
        self.runs(target) && !self.is_cut(querier, target)
    }

    fn reaches(&self, a: usize, b: usize) -> bool {
        self.runs(a) && self.responds(a, b)
    }

    fn kill(&mut self, server: usize) {
        // A server that stops before recording the last recovery comes back without its data.
        let disk = &self.servers[server].disk;
        if self.runs(server)
            && is_stale(self.marker.as_ref(), server, disk)
            && !self.may_lose(server)
        {
            self.has_lost_majority = true;
        }
        let ModelServer {
            disk,
            claim,
            copies,
            unmounted,
            ..
        } = std::mem::take(&mut self.servers[server]);
        self.servers[server] = ModelServer {
            disk,
            claim,
            copies,
            unmounted,
            ..ModelServer::default()
        };
    }

    fn lose(&mut self, server: usize, disk: ModelDisk) {
        self.kill(server);
        self.servers[server].disk = disk;
        self.lost.insert(server);
    }

    fn start(&mut self, number: usize) {
        let server = &self.servers[number];
        let has_queried_all = server.discovered.len() + 1 == self.servers.len();
        if self.runs(number)
            || number >= self.replicas
            || server.disk.volume.has_peers_json && !has_queried_all
        {
            return;
        }
        self.cancel_recovery_if_void(number);
        self.record_loss(number);
        let is_copy_among_originals = self.is_copy_among_originals(number);
        let (server, marker) = (&self.servers[number], self.marker_status());
        let outcome = self.rules.start(
            number,
            self.replicas,
            server,
            marker,
            is_copy_among_originals,
        );
        // Discard the responses, so that the server queries its peers again before the next
        // decision.
        if has_queried_all {
            self.servers[number].discovered.clear();
        }
        self.servers[number].earlier_marker = None;
        if outcome.must_announce {
            self.record(number, |ledger| ledger.found_reverted());
        }
        let Some(start) = outcome.start else { return };
        if outcome.accepts_loss {
            let kept = &self.servers[number].disk.raft;
            self.acknowledged.retain(|write, _| kept.has(*write));
        }
        if !self.record_start(number, start) {
            return;
        }
        let server = &mut self.servers[number];
        let disk = &mut server.disk;
        if std::mem::take(&mut disk.volume.has_peers_json) {
            disk.raft.recover(ConfigPeer::voter(number));
        }
        disk.volume.has_data = true;
        server.node = Some(RaftNode::new(number));
        server.leave = None;
        self.node_ids[number] = disk.volume.node_id.clone().unwrap_or_default();
        self.bootstrap();
    }
}
