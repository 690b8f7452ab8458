//! Decides whether a voter outside the StatefulSet still works, as it does on the other side of a
//! partition.

use super::raft::Voter;
use super::server::ExternalServer;
use super::view::View;

impl ExternalServer {
    /// Whether the server is known to have a leader. Readiness alone proves nothing, because an
    /// empty replacement without a probe is Ready too.
    fn has_leader(&self) -> bool {
        match self.server.agent.get() {
            Some(agent) => agent.leader.is_some(),
            None => self.server.is_ready && self.has_convene_probe,
        }
    }
}

impl View {
    /// Returns the Pod outside the StatefulSet in which `voter`, or its replacement, has a leader.
    ///
    /// `None` for a voter on a VM, for a Pod that cannot be read, and for a server of another
    /// cluster that has only inherited the voter's address.
    pub fn working_pod_of(&self, voter: &Voter) -> Option<&ExternalServer> {
        self.external_servers
            .iter()
            .find(|external| external.has_leader() && self.runs_voter(external, voter))
    }

    fn runs_voter(&self, external: &ExternalServer, voter: &Voter) -> bool {
        let server = &external.server;
        let ids = voter.id.as_ref().zip(server.node_id.as_ref());
        let has_same_id = ids.map(|(voter_id, server_id)| voter_id == server_id);
        let has_same_name = voter
            .name
            .as_ref()
            .map(|name| *name == server.name || *name == server.node_name);
        // Clusters in different namespaces often use the same names.
        let is_local = external.namespace == self.kubectl.namespace;
        if has_same_id == Some(true) || is_local && has_same_name == Some(true) {
            return true;
        }
        let is_behind_service = external.service_addresses.contains(&voter.address);
        if !is_behind_service && !server.addresses.contains(&voter.address) {
            return false;
        }
        let own_cluster = self
            .agents()
            .find_map(|(_, agent)| agent.cluster_id.as_ref());
        let its_cluster = server.agent.get().and_then(|it| it.cluster_id.as_ref());
        match own_cluster.zip(its_cluster) {
            Some((own_cluster, its_cluster)) => own_cluster == its_cluster,
            // Unlike a Pod's IP, a Service's address is rarely reused.
            None => is_behind_service || has_same_id.or(has_same_name) != Some(false),
        }
    }
}
