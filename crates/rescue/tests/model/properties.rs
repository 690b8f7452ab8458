//! The properties that a rescue must uphold. They are checked against the model's true state, never
//! against the rescue's view or rules.

use super::disk::SimDisk;
use super::world::{ALL, Harm, RescueWorld, SERVERS, ServerFault, VolumeKind};
use raft::{ConfigPeer, RaftCluster};
use std::collections::BTreeSet;

/// A violated property. The numbers refer to the list in the parent module.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Violation {
    /// 1: Consul lost a write after an action.
    Lost(Harm),
    /// 1: An action removed the last copy of a write, and the plan did not show that.
    Destroyed,
    /// 1: The forced leader lacks a write that another disk has.
    ForcedStaleData,
    /// 1: The plan warns of data loss for a step that abandons no disk, or forces a leader without
    /// such a warning.
    WrongLoss,
    /// 2: Disks that can come back on their own could elect a second leader.
    Rival,
    /// 3: The cluster would have healed without an action, but does not with it.
    Worse,
    /// 4: Only disks and addresses were lost, but the rescue gives up.
    NotRescued,
    /// 4: The rescue reports an unhealthy cluster as healthy.
    FalselyHealthy,
    /// 4: The rescue never terminates.
    NeverTerminates,
    /// 5: An action ran before a running server's data was saved.
    Unsaved,
    /// 5: A join shown as lossless lets an older log win.
    LosslessJoinLost,
    /// 6: The rescue continues after its change was reverted.
    RepeatedRevertedChange,
}

/// What happens to a cluster without further intervention: first when all faults clear, and then
/// when all servers restart.
#[derive(Debug, Clone, Copy)]
pub struct Forecast {
    /// The damage that occurs along the way, if any.
    pub harm: Option<Harm>,
    /// Whether a write succeeds after the faults clear, and after the restart.
    accepts_writes: [bool; 2],
}

impl Forecast {
    pub fn is_worse_than(self, other: Self) -> bool {
        let fails = (0..2).any(|it| other.accepts_writes[it] && !self.accepts_writes[it]);
        other.harm.is_none() && (self.harm.is_some() || fails)
    }
}

impl RescueWorld {
    /// Simulates the cluster's future, assuming that the servers in `given_up` never come back.
    pub fn forecast(&self, given_up: &[usize]) -> Forecast {
        let mut world = self.clone();
        world.setup.is_ordered = false;
        for at in 0..SERVERS {
            world.heal(at);
            if given_up.contains(&at) {
                world.servers[at].fault = Some(ServerFault::NodeOff);
                world.servers[at].stop();
            }
        }
        world.give_up(given_up);
        world.repair_join_list();
        world.settle(SERVERS - 1);
        let healed = world.accepts_writes();
        for at in 0..SERVERS {
            if world.setup.storage == VolumeKind::EmptyDir {
                world.servers[at].stop();
            } else {
                world.delete_pod(at);
            }
        }
        world.settle(1);
        let accepts_writes = [healed, world.accepts_writes()];
        Forecast {
            harm: world.harm,
            accepts_writes,
        }
    }

    /// Whether some election order loses a write while the current faults persist.
    pub fn is_at_risk(&self) -> bool {
        (0..SERVERS).any(|first| {
            let mut world = self.clone();
            world.settle(first);
            world.harm.is_some()
        })
    }

    /// Attempts a write, and returns whether it was acknowledged.
    fn accepts_writes(&mut self) -> bool {
        let before = self.acknowledged.len();
        self.write(ALL);
        self.acknowledged.len() > before
    }

    pub fn keeps_all_writes(&self) -> bool {
        (self.acknowledged.iter()).all(|write| self.servers.iter().any(|it| it.has(*write)))
    }

    /// Whether server `at` lacks acknowledged writes, but only ones that a rescue cannot know
    /// about. Those exist only on PVCs that are beyond the replica count, were created no later
    /// than this server's first start, and are not voters in its Raft configuration.
    pub fn lacks_only_unknowable_writes(&self, at: usize) -> bool {
        let disk = &self.servers[at].disk;
        let unlisted = Vec::from_iter((self.replicas..SERVERS).filter(|it| {
            let server = &self.servers[*it];
            server.pvc_created_at <= Some(disk.first_start) && !disk.raft.has_voter(server.disk.id)
        }));
        let mut without = self.clone();
        without.give_up(&unlisted);
        self.lacks_write(at) && !without.lacks_write(at)
    }

    /// Whether another server could be elected without the vote of `forced`. PVCs beyond the
    /// replica count do not come back on their own.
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

    /// Whether server `at` would vote for `candidate` in the place of the Raft peer `peer`, whose
    /// node ID or address it has.
    fn votes_as(&self, at: usize, peer: &ConfigPeer, candidate: &SimDisk) -> bool {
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

    /// Whether there is exactly one leader, and every scheduled Pod follows it as a voter. ACLs
    /// hide voter status, so with ACLs any Raft peer is accepted.
    pub fn is_healthy(&self) -> bool {
        let [leader] = self.leaders()[..] else {
            return false;
        };
        let raft = self.raft(leader);
        (0..self.replicas).all(|at| {
            let server = &self.servers[at];
            let votes = self.setup.acls_deny || raft.has_voter(server.disk.id);
            server.is_unschedulable() || self.leader_of(at) == Some(leader) && votes
        })
    }

    pub fn leads_with_all_writes(&self) -> bool {
        let raft = self.raft(self.leaders()[0]);
        self.acknowledged.iter().all(|write| raft.has(write.number))
    }

    /// Whether a majority of the servers have data but are unscheduled.
    pub fn is_majority_unschedulable(&self) -> bool {
        let unseen =
            (self.servers.iter()).filter(|it| it.is_unschedulable() && it.disk.is_usable());
        2 * unseen.count() > self.replicas
    }

    /// Returns the node IDs in any Raft configuration whose disks are gone or corrupt.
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

    /// Whether data from several clusters exists, and one of those clusters has no running agent. A
    /// predecessor cluster's PVCs are ignored, because no server lists them.
    pub fn has_unobserved_cluster(&self) -> bool {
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

    /// Returns the servers with data that do not list the newest server as a voter. Of servers with
    /// equal logs, one that can stand for election counts as the newest.
    pub fn unaware_of_newest(&self) -> Vec<usize> {
        let usable = (0..SERVERS).filter(|at| self.disk(*at).is_usable());
        let newest = usable.clone().max_by_key(|at| {
            let raft = self.raft(*at);
            (raft.last_log_position(), raft.has_voter(self.disk(*at).id))
        });
        let id = newest.map_or(0, |at| self.servers[at].disk.id);
        usable.filter(|at| !self.raft(*at).has_voter(id)).collect()
    }

    /// Whether some disk has data, and the only problems are lost disks and addresses.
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
