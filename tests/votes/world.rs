//! The servers and the network between them. An [`Event`] that is impossible at the moment changes
//! nothing.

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

/// Something that happens in the model. The numbers are ordinals of servers, unless a comment says
/// otherwise.
#[derive(Debug, Clone, PartialEq)]
pub enum Event {
    /// A voter begins a new term as a candidate.
    Stand(usize),
    /// A candidate asks these servers to vote for it.
    Ask(usize, Vec<usize>),
    /// A candidate that has the votes of a majority becomes the leader.
    Win(usize),
    /// A leader that reaches no majority of the voters becomes a follower.
    StepDown(usize),
    Write(usize),
    /// A leader sends a server the entries that the server lacks, up to this number.
    Send(usize, usize, usize),
    /// A leader commits the entries that a majority has, and acknowledges their writes.
    Commit(usize),
    /// A leader removes a server from the Raft peers.
    Remove(usize, usize),
    /// Autopilot removes a server that does not run, and nobody records that in the marker. This
    /// happens where convene cannot remove Raft peers itself.
    CleanUp(usize, usize),
    /// A leader adds a server to the Raft peers, without a vote.
    Add(usize, usize),
    /// A leader gives a Raft peer a vote, if the peer has caught up.
    Promote(usize, usize),
    /// The network between two servers fails.
    Cut(usize, usize),
    Heal(usize, usize),
    /// A server stops, and keeps its disk.
    Kill(usize),
    /// A server stops and loses its disk, but keeps its PersistentVolumeClaim. Nothing happens if
    /// the schedule may not lose another server.
    Wipe(usize),
    /// These servers stop, and their PersistentVolumeClaims are deleted. Nothing happens to those
    /// that the schedule may not lose.
    Lose(Vec<usize>),
    /// A server stops. From now on, its directory is empty, since its disk is not mounted. Nothing
    /// happens if the server has never started on its claim.
    Unmount(usize),
    /// A server stops, and its disk is mounted again.
    Mount(usize),
    /// Somebody copies a server's disk.
    Copy(usize),
    /// A server stops, and one of its earlier copies replaces its disk. With `true`, the server
    /// also gets a new PersistentVolumeClaim.
    Restore(usize, usize, bool),
    /// A server stops, and its disk moves to a new PersistentVolumeClaim.
    Move(usize),
    /// Somebody copies all disks at the same moment.
    Backup,
    /// All servers stop, and the last backup replaces all disks. With `true`, all servers also get
    /// new PersistentVolumeClaims.
    RestoreAll(bool),
    /// The Kubernetes API fails from now on, or works again.
    Api(bool),
    /// The StatefulSet gets this number of replicas.
    Scale(usize),
    /// A ready server records that in the marker and on its volume.
    Ready(usize),
    /// The marker records that a server is removed while it does not run.
    RecordRemoval(usize),
    /// A server asks to leave the cluster, if the others keep a quorum without it.
    Leave(usize),
    /// A server stops that was asked to leave, whether it has left or not.
    Stop(usize),
    /// Somebody deletes the marker, and the leader creates it again.
    DeleteMarker,
    /// The StatefulSet is deleted and created again. The claims of these servers are deleted too,
    /// except those that the schedule may not lose.
    Reinstall(Vec<usize>),
    /// Somebody runs `convene recover` on this server, and declares the data of all stopped servers
    /// lost. With `true`, the agent runs, so that the recovery counts from the next start.
    Recover(usize, bool),
    /// A stopped server asks these servers about the cluster. It skips those that have answered
    /// since it stopped.
    Discover(usize, Vec<usize>),
    /// A server that is down starts if the rules allow it.
    Start(usize),
    /// The next server that records something is killed between its two writes.
    Interrupt,
    /// While convene is away, a server gets a new disk and a new claim under plain Consul.
    Replace(usize),
}

/// The highest number of servers in a schedule.
pub const MOST: usize = 5;

#[derive(Debug, Clone, Default)]
pub struct Disk {
    pub raft: Raft,
    /// What convene knows of this data.
    pub volume: Volume,
}

#[derive(Debug, Clone, Default)]
pub struct Server {
    pub disk: Disk,
    /// The PersistentVolumeClaim that the server mounts.
    claim: usize,
    /// The agent, while it runs.
    node: Option<Node>,
    /// Whether convene prepares the server's start.
    is_prepared: bool,
    /// Whether the server has asked to leave the cluster.
    has_asked: bool,
    /// What the other servers have answered since this server stopped.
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
    /// The cluster marker. The servers' claims own the marker, so Kubernetes deletes it together
    /// with the last claim.
    pub marker: Option<Marker>,
    /// How many claims and node IDs have been used, so that new ones get new names.
    names: usize,
    /// The node ID with which each server last started. The Raft peers list it, also if the disk is
    /// away.
    node_ids: Vec<String>,
    /// The ID of the last recovery that counts.
    last_recovery: Option<String>,
    /// How many servers a schedule may lose at a time.
    losses: usize,
    pub servers: Vec<Server>,
    cut: BTreeSet<(usize, usize)>,
    /// The servers that lost their disk or were removed. Each stays here until it votes again and
    /// has every committed entry.
    lost: BTreeSet<usize>,
    /// Whether too many voters were lost at a time for the cluster to return.
    pub has_lost_majority: bool,
    /// The voters at the last commit.
    voters: BTreeSet<usize>,
    pub replicas: usize,
    api_fails: bool,
    /// Whether the next server that records something is killed between its two writes.
    interrupts: bool,
    /// Whether a leader may lack acknowledged writes, as with plain Consul.
    pub forgives: bool,
    /// Every acknowledged write, with its term.
    acknowledged: BTreeMap<usize, u64>,
    writes: usize,
    backup: Option<Backup>,
}

/// All disks at one moment, and the writes that were acknowledged then.
#[derive(Debug, Clone)]
struct Backup {
    disks: Vec<Disk>,
    acknowledged: BTreeMap<usize, u64>,
}

impl Disk {
    pub fn is_empty(&self) -> bool {
        !self.volume.has_data
    }

    /// Whether convene has recorded that this data is on this claim.
    fn is_on(&self, claim: usize) -> bool {
        let state = self.volume.state.as_ref();
        state.is_some_and(|state| state.claim_uid == Some(claim.to_string()))
    }
}

impl World {
    /// Returns a cluster that has formed. All servers vote, and nothing was written yet.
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

    /// Applies events up to the first error.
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
                // Kubernetes lists the claims only of servers that were ready.
                let volume = &copy.volume;
                let state = volume.state.as_ref();
                if !volume.has_peers_json && state.is_some_and(|state| !state.claims.is_empty()) {
                    self.servers[*server].copies.push(copy);
                }
            }
            Event::Restore(server, copy, replaces_claim) => {
                let copies = &self.servers[*server].copies;
                // On the same claim, nobody notices a copy of the latest disk.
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
            // Nobody moves a disk that is not there.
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

    /// Whether the schedule may lose what an event loses.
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

    /// Returns the part of an event that is allowed here, so that another world can repeat it.
    pub fn allowed(&self, event: &Event) -> Option<Event> {
        match event {
            Event::Lose(servers) => Some(Event::Lose(self.may_lose_claims(servers))),
            Event::Reinstall(servers) => Some(Event::Reinstall(self.may_lose_claims(servers))),
            _ => self.allows(event).then(|| event.clone()),
        }
    }

    /// Returns those of these servers whose claims the schedule may lose one after the other.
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

    /// Returns whether all servers vote and have the same log as the leader, with every
    /// acknowledged write.
    pub fn is_healthy(&self, leader: usize) -> bool {
        let raft = self.raft(leader);
        (0..self.size()).all(|at| self.raft(at).log == raft.log && raft.has_voter(at))
            && self.acknowledged.keys().all(|write| raft.has(*write))
    }

    /// Returns what the server `asking` finds out about the server `asked`.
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
        // Check the majority in each server's own list of voters, since a recovery makes that list
        // shorter.
        self.losses == self.servers.len()
            || (self.lost.len() < self.losses || self.lost.contains(&server))
                && others.all(|other| self.raft(other).has_majority(|voter| !is_lost(&voter.id)))
    }

    /// Autopilot removes less than half of the voters, and only while a majority runs.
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
        // A server that stops before it has recorded the last recovery returns without its data.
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
        // Forget the answers, so that the server asks again before its next decision.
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
