//! The model's servers, disks and network. An [`Event`] whose preconditions do not hold is a no-op.

mod consul;
mod disks;
mod records;

use crate::facts::name;
use crate::raft::{Cluster, Entry, Node, Peer, Raft};
use crate::rules::{Rules, status};
use convene::server::cluster::ledger::Volume;
use convene::server::cluster::marker::{LatestData, Marker};
use convene::server::peers::Status;
use convene::volume::State;
use records::{is_old, owner};
use std::collections::{BTreeMap, BTreeSet};

/// A step in a schedule. Numbers are server ordinals unless noted otherwise.
#[derive(Debug, Clone, PartialEq)]
pub enum Event {
    /// A voter becomes a candidate in a new term.
    Stand(usize),
    /// A candidate requests the votes of these servers.
    Ask(usize, Vec<usize>),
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
    /// A server completes its shutdown, whether or not its leave succeeded.
    Stop(usize),
    /// The operator deletes the marker, and the leader recreates it.
    DeleteMarker,
    /// The StatefulSet is deleted and recreated. The PVCs of these servers are deleted too, as far
    /// as the loss limit allows.
    Reinstall(Vec<usize>),
    /// The operator runs `convene recover` on this server and declares the data of all stopped
    /// servers lost. With `true`, the agent is running, so the recovery takes effect at its next
    /// start.
    Recover(usize, bool),
    /// A stopped server queries these peers, skipping those that have responded since it stopped.
    Discover(usize, Vec<usize>),
    /// A server that is down starts if the rules allow it.
    Start(usize),
    /// The next ledger update is interrupted by a kill between its marker and volume writes.
    Interrupt,
    /// With convene temporarily removed, a server gets a new disk and PVC under plain Consul.
    Replace(usize),
}

/// The maximum number of servers in a schedule.
pub const MOST: usize = 5;

#[derive(Debug, Clone, Default)]
pub struct Disk {
    pub raft: Raft,
    /// convene's records on this disk.
    pub volume: Volume,
}

#[derive(Debug, Clone, Default)]
pub struct Server {
    pub disk: Disk,
    /// The UID of the PVC that the server mounts.
    claim: usize,
    /// The agent, if it is running.
    node: Option<Node>,
    /// Whether convene is running and preparing the agent's start.
    is_prepared: bool,
    /// Whether the server has requested a leave.
    has_asked: bool,
    /// The peers' responses since this server stopped.
    pub discovered: BTreeMap<usize, Status>,
    /// Earlier copies of the server's disk.
    copies: Vec<Disk>,
    /// The server's disk while it is not mounted.
    unmounted: Option<Disk>,
}

/// All servers and the network between them.
#[derive(Debug, Clone)]
pub struct World {
    rules: Rules,
    /// The cluster marker. It is owned by the servers' PVCs, so Kubernetes garbage-collects it with
    /// the last one.
    pub marker: Option<Marker>,
    /// A counter for generating unique PVC UIDs and node IDs.
    names: usize,
    /// The node ID that each server last started with. The Raft configuration lists it even while
    /// the disk is missing.
    node_ids: Vec<String>,
    /// The ID of the last recovery that took effect.
    last_recovery: Option<String>,
    /// The loss limit: how many servers a schedule may have lost at the same time.
    losses: usize,
    pub servers: Vec<Server>,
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
    interrupts: bool,
    /// Whether a leader may lack acknowledged writes, as with plain Consul.
    pub forgives: bool,
    /// Every acknowledged write, with its term.
    acknowledged: BTreeMap<usize, u64>,
    writes: usize,
    backup: Option<Backup>,
}

/// A simultaneous copy of all disks, with the writes acknowledged at that time.
#[derive(Debug, Clone)]
struct Backup {
    disks: Vec<Disk>,
    acknowledged: BTreeMap<usize, u64>,
}

impl Disk {
    pub fn is_empty(&self) -> bool {
        !self.volume.has_data
    }

    /// Whether the state file records that this data is on PVC `claim`.
    fn is_on(&self, claim: usize) -> bool {
        let state = self.volume.state.as_ref();
        state.is_some_and(|state| state.claim_uid == Some(claim.to_string()))
    }
}

impl World {
    /// Returns a newly formed cluster in which all servers are voters and nothing has been written.
    pub fn formed(size: usize, rules: Rules, losses: usize) -> Self {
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
        raft.bootstrap((0..size).map(Peer::voter));
        let server = |number: usize| {
            let state = State {
                in_cluster: true,
                claim_uid: Some(number.to_string()),
                marker_id: Some("first".to_owned()),
                claims: marker.owner_uids(),
                ..State::default()
            };
            let disk = Disk {
                raft: raft.clone(),
                volume: Volume {
                    has_data: true,
                    node_id: Some(node_id(number)),
                    has_peers_json: false,
                    state: Some(state),
                },
            };
            Server {
                disk,
                claim: number,
                node: Some(Node::new(number)),
                ..Server::default()
            }
        };
        let servers = (0..size).map(server).collect();
        Self {
            rules,
            marker: Some(marker).filter(|_| rules.have_marker()),
            names: size,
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
            interrupts: false,
            forgives: false,
            acknowledged: BTreeMap::new(),
            writes: 0,
            backup: None,
        }
    }

    /// Applies events in order, stopping at the first error.
    pub fn play(&mut self, events: &[Event]) -> Result<(), String> {
        events.iter().try_for_each(|event| self.apply(event))
    }

    /// Applies an event. Returns an error if a leader lacks an acknowledged write.
    pub fn apply(&mut self, event: &Event) -> Result<(), String> {
        if !self.allows(event) {
            return Ok(());
        }
        match event {
            Event::Stand(server) => self.stand(*server),
            Event::Ask(server, voters) => voters.iter().for_each(|voter| self.ask(*server, *voter)),
            Event::Win(server) if self.win(*server) => return self.check_writes(*server),
            Event::StepDown(at) => self.step_down(*at),
            Event::Write(at) if self.leads(*at) => {
                self.writes += 1;
                self.append(*at, Entry::Write(self.writes));
            }
            Event::Send(from, to, most) => self.replicate(*from, *to, *most),
            Event::Commit(at) => self.acknowledge(*at),
            Event::Remove(at, server) | Event::CleanUp(at, server) => self.remove(*at, *server),
            Event::Add(at, server) => self.admit(*at, *server, false),
            Event::Promote(at, server) => self.admit(*at, *server, true),
            Event::Cut(a, b) => _ = self.cut.insert((*a.min(b), *a.max(b))),
            Event::Heal(a, b) => _ = self.cut.remove(&(*a.min(b), *a.max(b))),
            Event::Kill(server) => self.kill(*server),
            Event::Wipe(server) => self.wipe(*server),
            Event::Copy(server) => {
                let copy = self.servers[*server].disk.clone();
                // Only a server that has been ready has recorded the cluster's PVCs.
                let volume = &copy.volume;
                let state = volume.state.as_ref();
                if !volume.has_peers_json && state.is_some_and(|state| !state.claims.is_empty()) {
                    self.servers[*server].copies.push(copy);
                }
            }
            Event::Restore(server, copy, replaces_claim) => {
                let copies = &self.servers[*server].copies;
                // A copy of the current disk on the same PVC is undetectable.
                let is_noticed =
                    |copy: &&Disk| *replaces_claim || is_old(self.marker.as_ref(), *server, copy);
                let copy = copies.get(copy % copies.len().max(1));
                if let Some(copy) = copy.filter(is_noticed).cloned() {
                    self.lose(*server, copy);
                    if *replaces_claim {
                        self.replace_claim(*server);
                    }
                }
            }
            // An unmounted disk cannot be moved.
            Event::Move(server) if self.servers[*server].unmounted.is_none() => {
                let disk = self.servers[*server].disk.clone();
                self.lose(*server, disk);
                self.replace_claim(*server);
            }
            Event::Backup => self.back_up(),
            Event::RestoreAll(replaces_claims) => self.restore_all(*replaces_claims),
            Event::Api(fails) => self.api_fails = *fails,
            Event::Scale(replicas) => self.replicas = *replicas,
            Event::Ready(server) => self.record_ready(*server),
            // A server can be removed only after it has become a voter.
            Event::RecordRemoval(server)
                if !self.api_fails
                    && self
                        .leader()
                        .is_some_and(|leader| self.raft(leader).has_voter(*server)) =>
            {
                self.record_removal(*server);
                self.lost.insert(*server);
            }
            Event::Leave(server) => self.ask_to_leave(*server),
            Event::Stop(server) => self.stop(*server),
            Event::Interrupt => self.interrupts = true,
            Event::Replace(server) => self.replace_without_convene(*server),
            Event::DeleteMarker => self.delete_marker(),
            Event::Reinstall(lost) => {
                (0..self.servers.len()).for_each(|server| self.kill(server));
                self.lose_claims(lost);
            }
            Event::Lose(lost) => self.lose_claims(lost),
            Event::Unmount(server) if self.knows_claim(*server) => {
                let disk = std::mem::take(&mut self.servers[*server].disk);
                self.lose(*server, Disk::default());
                self.servers[*server].unmounted.get_or_insert(disk);
            }
            Event::Mount(server) => {
                if let Some(disk) = self.servers[*server].unmounted.take() {
                    self.lose(*server, disk);
                }
            }
            Event::Recover(server, runs) => self.recover(*server, *runs),
            Event::Discover(server, others) if !self.runs(*server) => {
                self.servers[*server].is_prepared = true;
                for other in others.iter().filter(|other| *other != server) {
                    let status = self.status(*server, *other);
                    self.servers[*server]
                        .discovered
                        .entry(*other)
                        .or_insert(status);
                }
            }
            Event::Start(server) => self.start(*server),
            _ => {}
        }
        Ok(())
    }

    /// Whether an event stays within the loss limit.
    fn allows(&self, event: &Event) -> bool {
        match event {
            Event::Wipe(server)
            | Event::Remove(_, server)
            | Event::Restore(server, ..)
            | Event::Move(server)
            | Event::RecordRemoval(server)
            | Event::Unmount(server)
            | Event::Mount(server) => self.may_lose(*server),
            Event::CleanUp(at, server) => self.may_clean_up(*at, *server),
            Event::Recover(server, _) => self.may_recover(*server),
            _ => true,
        }
    }

    /// Returns the part of an event that stays within the loss limit, so that another world can
    /// replay it.
    pub fn allowed(&self, event: &Event) -> Option<Event> {
        match event {
            Event::Lose(servers) => Some(Event::Lose(self.may_lose_claims(servers))),
            Event::Reinstall(servers) => Some(Event::Reinstall(self.may_lose_claims(servers))),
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

    /// Returns the status that server `asking` gets when it queries server `asked`.
    fn status(&self, asking: usize, asked: usize) -> Status {
        let server = &self.servers[asked];
        if self.is_cut(asking, asked) {
            return Status::Unknown("is silent".to_owned());
        }
        if !self.runs(asked) && server.is_prepared && server.disk.is_empty() {
            return Status::Empty;
        }
        if !self.runs(asked) {
            return Status::NotRunning("refuses the server port".to_owned());
        }
        status(self.leader_of(asked), self.raft(asked).peers())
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

    fn reaches(&self, a: usize, b: usize) -> bool {
        self.runs(a) && self.runs(b) && !self.is_cut(a, b)
    }

    fn kill(&mut self, server: usize) {
        // A server that stops before recording the last recovery comes back without its data.
        let disk = &self.servers[server].disk;
        if self.runs(server) && is_old(self.marker.as_ref(), server, disk) && !self.may_lose(server)
        {
            self.has_lost_majority = true;
        }
        let Server {
            disk,
            claim,
            copies,
            unmounted,
            ..
        } = std::mem::take(&mut self.servers[server]);
        self.servers[server] = Server {
            disk,
            claim,
            copies,
            unmounted,
            ..Server::default()
        };
    }

    fn lose(&mut self, server: usize, disk: Disk) {
        self.kill(server);
        self.servers[server].disk = disk;
        self.lost.insert(server);
    }

    fn start(&mut self, number: usize) {
        let server = &self.servers[number];
        let is_asked = server.discovered.len() + 1 == self.servers.len();
        if self.runs(number)
            || number >= self.replicas
            || server.disk.volume.has_peers_json && !is_asked
        {
            return;
        }
        self.cancel_recovery_if_void(number);
        self.record_loss(number);
        let is_lone_copy = self.is_lone_copy(number);
        let (server, marker) = (&self.servers[number], self.marker_status());
        let start = self.rules.start(
            number,
            self.replicas,
            server,
            marker,
            self.deleted_claims(number),
            is_lone_copy,
        );
        // Discard the responses, so that the server queries its peers again before the next
        // decision.
        if is_asked {
            self.servers[number].discovered.clear();
        }
        let Some(start) = start else { return };
        let needs_marker = start.archive || self.servers[number].disk.is_empty();
        let is_unreadable = self.api_fails && self.rules.have_marker();
        if needs_marker && is_unreadable && self.rules != Rules::ErrorsAreAnswers
            || !self.record_start(number, start)
        {
            return;
        }
        let server = &mut self.servers[number];
        let disk = &mut server.disk;
        if std::mem::take(&mut disk.volume.has_peers_json) {
            disk.raft.recover(Peer::voter(number));
        }
        disk.volume.has_data = true;
        server.node = Some(Node::new(number));
        self.node_ids[number] = disk.volume.node_id.clone().unwrap_or_default();
        self.bootstrap();
    }
}
