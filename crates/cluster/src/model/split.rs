//! Determines whether the servers' data belongs to one cluster or to several.

use super::server::Server;
use super::view::View;
use convene_consul::quorum::is_majority;
use convene_consul::survivors::Membership;

impl View {
    /// Groups the servers that have data by cluster. If a server's cluster cannot be determined,
    /// returns that server as the error.
    pub fn clusters(&self) -> Result<Vec<Vec<&Server>>, &Server> {
        let mut clusters: Vec<Vec<&Server>> = Vec::new();
        'servers: for server in self.servers_with_data() {
            let mut has_undecided_comparison = false;
            for cluster in &mut clusters {
                let comparisons: Vec<_> = cluster
                    .iter()
                    .map(|other| self.in_same_cluster(server, other))
                    .collect();
                if comparisons.contains(&Some(false)) {
                    continue;
                }
                if comparisons.contains(&Some(true)) {
                    cluster.push(server);
                    continue 'servers;
                }
                has_undecided_comparison = true;
            }
            if has_undecided_comparison {
                return Err(server);
            }
            clusters.push(vec![server]);
        }
        Ok(clusters)
    }

    /// Whether two servers hold data of the same cluster. `None` if that cannot be determined.
    fn in_same_cluster(&self, one: &Server, other: &Server) -> Option<bool> {
        let (one_agent, other_agent) = one.agent.get().zip(other.agent.get())?;
        let [one_membership, other_membership] = [one_agent, other_agent].map(|agent| Membership {
            cluster_id: agent.cluster_id.as_deref(),
            node_ids: agent.raft.iter().flatten().map(|peer| &*peer.id).collect(),
        });
        let verdict_from_ids = one_membership.is_same_cluster(&other_membership);
        if verdict_from_ids != Some(false)
            && one_agent.leader.is_some()
            && one_agent.leader == other_agent.leader
        {
            return Some(true);
        }
        // After a forced recovery, stale disks have the same IDs as the recovered cluster, so
        // matching IDs are not enough. Two voter sets that can each elect a leader are two
        // clusters.
        if self.voters_of(one) != self.voters_of(other)
            && self.can_elect(one)
            && self.can_elect(other)
        {
            return Some(false);
        }
        // If the IDs are inconclusive, identical lists of Raft peers indicate one cluster.
        let have_same_peers = one_agent.peers == other_agent.peers
            || self.has_left_cluster_of(one, other)
            || self.has_left_cluster_of(other, one);
        verdict_from_ids.or(have_same_peers.then_some(true))
    }

    /// Whether `server` is not among its own Raft peers, and most of those are peers of `member`,
    /// which has a leader. A server that has left keeps the peers of that moment. With ACLs they are
    /// the only evidence, because it denies every token until it has rejoined.
    fn has_left_cluster_of(&self, server: &Server, member: &Server) -> bool {
        let (former, current) = (self.voters_of(server), self.voters_of(member));
        let remaining = former
            .iter()
            .filter(|voter| current.iter().any(|other| other.address == voter.address));
        member.reports_leader()
            && !former.iter().any(|voter| voter.is(server))
            && is_majority(remaining.count(), former.len())
    }

    /// Whether the voters in `server`'s Raft configuration can elect a leader: a majority of them
    /// have exactly that voter set. Within one Raft cluster, two different sets never both have
    /// such a majority.
    fn can_elect(&self, server: &Server) -> bool {
        let voters = self.voters_of(server);
        let agreeing_voters = self.servers_with_data().filter(|other| {
            voters.iter().any(|voter| voter.is(other)) && self.voters_of(other) == voters
        });
        is_majority(agreeing_voters.count(), voters.len())
    }
}
