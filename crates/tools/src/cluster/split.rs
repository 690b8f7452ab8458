//! Determines whether the servers' data belongs to one cluster or to several.

use super::server::Server;
use super::view::ClusterState;
use convene_consul::quorum::is_majority;
use convene_consul::survivors::Membership;

impl ClusterState {
    /// Groups the servers that have data by cluster. The error is a server whose cluster is
    /// unknown.
    pub fn clusters(&self) -> Result<Vec<Vec<&Server>>, &Server> {
        let mut clusters: Vec<Vec<&Server>> = Vec::new();
        'servers: for server in self.with_data() {
            let mut is_unknown = false;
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
                is_unknown = true;
            }
            if is_unknown {
                return Err(server);
            }
            clusters.push(vec![server]);
        }
        Ok(clusters)
    }

    /// Whether two servers hold data of the same cluster. `None` if that cannot be determined.
    fn in_same_cluster(&self, one: &Server, other: &Server) -> Option<bool> {
        let (first, second) = one.agent.get().zip(other.agent.get())?;
        let [own, others] = [first, second].map(|agent| Membership {
            cluster_id: agent.cluster_id.as_deref(),
            node_ids: agent.raft.iter().flatten().map(|peer| &*peer.id).collect(),
        });
        let by_ids = own.is_same_cluster(&others);
        if by_ids != Some(false) && first.leader.is_some() && first.leader == second.leader {
            return Some(true);
        }
        // After a forced recovery, stale disks have the same IDs as the recovered cluster.
        if self.voters_of(one) != self.voters_of(other)
            && self.can_elect(one)
            && self.can_elect(other)
        {
            return Some(false);
        }
        by_ids.or((first.peers == second.peers).then_some(true))
    }

    /// Whether a majority of a server's voters have exactly the same voter set. Within one Raft
    /// cluster, this never holds for two different sets.
    fn can_elect(&self, server: &Server) -> bool {
        let voters = self.voters_of(server);
        let agree = self.with_data().filter(|other| {
            voters.iter().any(|voter| voter.is(other)) && self.voters_of(other) == voters
        });
        is_majority(agree.count(), voters.len())
    }
}
