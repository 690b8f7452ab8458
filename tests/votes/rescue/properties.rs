//! What a rescue promises. These functions read the world itself, and no view or rule of the
//! rescue.

use super::consul::{ALL, Harm};
use super::disk::Disk;
use super::world::{Fault, SERVERS, Storage, World};
use crate::raft::{Cluster, Peer};
use std::collections::BTreeSet;

/// A promise that was broken.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Broken {
    /// 1: Consul has lost a write after an action.
    Lost(Harm),
    /// 1: An action has removed the last copy of a write, and the plan has not shown that.
    Destroyed,
    /// 1: The forced leader lacks a write that another disk has.
    ForcedOldData,
    /// 1: A step shows a loss, but gives up no disk. Or it forces a leader, and shows none.
    WrongLoss,
    /// 2: Disks that can return by themselves can elect a leader beside the forced one.
    Rival,
    /// 3: The cluster would have healed without an action, but does not with it.
    Worse,
    /// 4: Only disks and addresses are wrong, but the rescue stops.
    NotRescued,
    /// 4: The rescue says that Consul works, but it does not.
    NotWhole,
    /// 4: The rescue neither ends nor stops.
    Endless,
    /// 5: An action has come before the data of a server that runs was saved.
    Unsaved,
    /// 5: A join that can lose nothing lets an older log win.
    NothingWasUnknown,
    /// 6: The rescue goes on after somebody has taken its change back.
    Fights,
}

/// What becomes of a cluster without more help: when all faults heal, and when all servers then
/// restart.
#[derive(Debug, Clone, Copy)]
pub struct Forecast {
    pub harm: Option<Harm>,
    works: [bool; 2],
}

impl Forecast {
    pub fn is_worse_than(self, other: Self) -> bool {
        let fails = (0..2).any(|it| other.works[it] && !self.works[it]);
        other.harm.is_none() && (self.harm.is_some() || fails)
    }
}

impl World {
    /// The data of the servers that the person has given up does not return.
    pub fn forecast(&self, given_up: &[usize]) -> Forecast {
        let mut world = self.clone();
        world.setup.is_ordered = false;
        for at in 0..SERVERS {
            world.heal(at);
            if given_up.contains(&at) {
                world.servers[at].fault = Some(Fault::NodeOff);
                world.servers[at].stop();
            }
        }
        world.give_up(given_up);
        world.repair_join_list();
        world.settle(SERVERS - 1);
        let healed = world.works();
        for at in 0..SERVERS {
            if world.setup.storage == Storage::EmptyDir {
                world.servers[at].stop();
            } else {
                world.delete_pod(at);
            }
        }
        world.settle(1);
        let works = [healed, world.works()];
        Forecast {
            harm: world.harm,
            works,
        }
    }

    /// Whether a write can be lost now, if no fault heals, whichever server is the first candidate.
    pub fn is_at_risk(&self) -> bool {
        (0..SERVERS).any(|first| {
            let mut world = self.clone();
            world.settle(first);
            world.harm.is_some()
        })
    }

    fn works(&mut self) -> bool {
        let before = self.acknowledged.len();
        self.write(ALL);
        self.acknowledged.len() > before
    }

    pub fn keeps_all_writes(&self) -> bool {
        (self.acknowledged.iter()).all(|write| self.servers.iter().any(|it| it.has(*write)))
    }

    /// Whether a server lacks writes, but each is only on claims beyond the replicas that are no
    /// younger than its disk, and that it does not list as voters.
    pub fn lacks_only_unlisted(&self, at: usize) -> bool {
        let disk = &self.servers[at].disk;
        let unlisted = Vec::from_iter((self.replicas..SERVERS).filter(|it| {
            let server = &self.servers[*it];
            server.claim <= Some(disk.first_start) && !disk.raft.has_voter(server.disk.id)
        }));
        let mut without = self.clone();
        without.give_up(&unlisted);
        self.lacks_write(at) && !without.lacks_write(at)
    }

    /// Whether a server other than `forced` could be elected without it. Claims beyond the replicas
    /// do not return by themselves.
    pub fn has_rival(&self, forced: usize) -> bool {
        let others = (0..self.replicas).filter(|at| *at != forced);
        others.clone().any(|at| {
            let disk = self.servers[at].real_disk();
            disk.is_usable()
                && disk.raft.has_voter(disk.id)
                && (disk.raft)
                    .has_majority(|peer| others.clone().any(|it| self.votes_as(it, peer, disk)))
        })
    }

    fn votes_as(&self, at: usize, peer: &Peer, candidate: &Disk) -> bool {
        let server = &self.servers[at];
        let address = if self.setup.keeps_addresses {
            at + 1
        } else {
            server.address()
        };
        let disk = server.real_disk();
        (disk.id == peer.id || address == peer.address)
            && !disk.is_damaged
            && disk.raft.would_vote_for(candidate.id, &candidate.raft)
    }

    /// Whether one server leads, and each Pod that has a node follows it and votes. ACLs
    /// hide who votes, so then a Raft peer is enough.
    pub fn is_whole(&self) -> bool {
        let [leader] = self.leaders()[..] else {
            return false;
        };
        let raft = self.raft(leader);
        (0..self.replicas).all(|at| {
            let server = &self.servers[at];
            let votes = self.setup.hides_facts || raft.has_voter(server.disk.id);
            server.lacks_node() || self.leader_of(at) == Some(leader) && votes
        })
    }

    pub fn leads_with_all_writes(&self) -> bool {
        let raft = self.raft(self.leaders()[0]);
        self.acknowledged.iter().all(|write| raft.has(write.number))
    }

    /// Whether most servers have data, but no node.
    pub fn lacks_nodes(&self) -> bool {
        let unseen = (self.servers.iter()).filter(|it| it.lacks_node() && it.disk.is_usable());
        2 * unseen.count() > self.replicas
    }

    /// Returns the node IDs that a server lists, but whose disks are gone or damaged.
    pub fn destroyed_peers(&self) -> impl Iterator<Item = usize> {
        (self.servers.iter())
            .flat_map(|server| server.disk.raft.peers())
            .map(|peer| peer.id)
            .filter(|id| {
                self.servers
                    .iter()
                    .all(|it| it.real_disk().id != *id || it.disk.is_damaged)
            })
    }

    /// Whether there is data of several clusters, and no agent runs with the data of one of
    /// them. Claims of a predecessor do not count: no server lists them.
    pub fn hides_a_cluster(&self) -> bool {
        let seen = Vec::from_iter((0..SERVERS).filter_map(|at| {
            let has_data = self.servers[at].agent.is_some() && !self.raft(at).is_empty();
            has_data.then(|| self.disk(at).cluster)
        }));
        let mut clusters = BTreeSet::from_iter(self.acknowledged.iter().map(|it| it.cluster));
        for at in 0..SERVERS {
            let disk = self.servers[at].real_disk();
            if disk.is_usable() && Some(disk.cluster) != self.predecessor {
                clusters.insert(disk.cluster);
            }
        }
        clusters.len() > 1 && clusters.iter().any(|it| !seen.contains(it))
    }

    /// Returns the servers with data that do not list the newest server as a voter.
    pub fn unaware_of_newest(&self) -> Vec<usize> {
        let usable = (0..SERVERS).filter(|at| self.disk(*at).is_usable());
        let newest = usable.clone().max_by_key(|at| self.raft(*at).end());
        let id = newest.map_or(0, |at| self.servers[at].disk.id);
        usable.filter(|at| !self.raft(*at).has_voter(id)).collect()
    }

    /// Whether a disk has data, and nothing is wrong but lost disks and addresses.
    pub fn must_be_rescued(&self) -> bool {
        let usable: Vec<_> = (0..SERVERS)
            .filter(|at| self.disk(*at).is_usable())
            .collect();
        let Some(&last) = usable.last() else {
            return false;
        };
        last < self.replicas
            && (usable.iter()).all(|at| self.disk(*at).cluster == self.disk(last).cluster)
            && self.servers.iter().all(|server| server.fault.is_none())
            && self.revisions.newest == self.revisions.good
    }
}
