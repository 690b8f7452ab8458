//! Builds a view containing exactly what `tools::collect` could observe of the model.

use super::world::{self, RescueWorld, SERVERS, ServerFault};
use convene_cluster::model::{
    AgentState, Claim, DataCounts, DiskState, Known, Member, PodState, Rollout, Server, Storage,
    View,
};
use convene_kubernetes::LogLine;
use k8s_openapi::jiff::Timestamp;
use raft::{ConfigPeer, RaftCluster, ip, socket};

pub const NAMES: [&str; SERVERS] = ["consul-0", "consul-1", "consul-2", "consul-3", "consul-4"];

pub fn ordinal(name: &str) -> usize {
    NAMES.iter().position(|it| *it == name).unwrap()
}

pub fn time(seconds: i64) -> Timestamp {
    Timestamp::from_second(seconds).unwrap()
}

impl RescueWorld {
    pub fn view(&self) -> View {
        let (revisions, has_claims) = (
            self.revisions,
            self.setup.storage == world::VolumeKind::Claim,
        );
        View {
            name: "consul".to_owned(),
            now: time(self.now),
            servers: (0..self.replicas).map(|at| self.server_view(at)).collect(),
            outside_replica_range: (self.replicas..SERVERS)
                .filter(|at| has_claims && self.servers[*at].pvc_created_at.is_some())
                .map(|at| self.server_view(at))
                .collect(),
            has_claim_templates: has_claims,
            has_marker: Some(self.setup.has_convene),
            rollout: Rollout {
                current: Some(revisions.current.to_string()),
                newest: Some(revisions.newest.to_string()),
                numbers: (self.revision_numbers.iter())
                    .map(|(name, number)| (name.to_string(), *number))
                    .collect(),
                ..Rollout::default()
            },
            ..View::default()
        }
    }

    fn server_view(&self, at: usize) -> Server {
        let real = &self.servers[at];
        let mut server = Server {
            name: NAMES[at].to_owned(),
            node_name: NAMES[at].to_owned(),
            ordinal: at as u32,
            storage: self.storage(at),
            ..Server::default()
        };
        let Some(pod) = real.pod else {
            return server;
        };
        server.state = match real.fault {
            Some(ServerFault::NodeOff | ServerFault::KubeletOff) => PodState::NodeUnreachable,
            Some(ServerFault::AntiAffinity) => PodState::Unscheduled("anti-affinity".to_owned()),
            Some(ServerFault::Pending) => PodState::Unscheduled("Insufficient cpu".to_owned()),
            _ if pod.started.is_some() => PodState::Running,
            _ if pod.starts <= 1 => PodState::Transitioning("starts".to_owned()),
            _ => PodState::Down("crashes".to_owned()),
        };
        (server.created, server.started) = (Some(time(pod.created)), pod.started.map(time));
        (server.start_count, server.revision) = (pod.starts, Some(pod.revision.to_string()));
        if pod.starts > 0 || self.setup.keeps_addresses {
            server.addresses = vec![ip(pod.address)];
        }
        if real.fault == Some(ServerFault::OfflineTooLong) && pod.starts > 1 {
            let (time, text) = (time(self.now), "refusing to rejoin cluster".to_owned());
            server.log = Known::Is(vec![LogLine { time, text }]);
        }
        if server.state != PodState::Running {
            return server;
        }
        server.node = Some(format!("node-{at}"));
        server.is_ready = self.leader_of(at).is_some();
        if real.agent.is_some() && real.fault != Some(ServerFault::Slow) {
            server.agent = Known::Is(self.agent_view(at));
        }
        if !real.is_disk_hidden() || real.agent.is_some() && !self.setup.acls_deny {
            server.node_id = (real.disk.id != 0).then(|| real.disk.id.to_string());
        }
        if !real.is_disk_hidden() {
            server.lacks_agent = real.agent.is_none();
            server.disk = Known::Is(self.files(at));
        }
        server.settings.bootstraps_alone = self.bootstraps_alone;
        if self.leads(at) && server.has_data() && !self.setup.acls_deny {
            server.data_counts = Some(DataCounts {
                keys: real.disk.keys(),
                services: real.disk.raft.writes().count() - real.disk.keys(),
                ..DataCounts::default()
            });
        }
        server
    }

    fn storage(&self, at: usize) -> Storage {
        match (self.setup.storage, self.servers[at].pvc_created_at) {
            (world::VolumeKind::EmptyDir, _) => Storage::Pod,
            (world::VolumeKind::HostPath, _) => Storage::Volume,
            (world::VolumeKind::Claim, None) => Storage::ClaimGone,
            (world::VolumeKind::Claim, Some(created)) => Storage::Claim(Claim {
                name: String::new(),
                created: time(created),
                has_source: false,
                volume: Some(String::new()),
                nodes: Known::Is(None),
                is_replaceable: true,
            }),
        }
    }

    fn files(&self, at: usize) -> DiskState {
        let real = &self.servers[at].disk;
        let mut disk = DiskState {
            // An agent creates the directory on startup.
            has_raft_dir: self.servers[at].agent.is_some() || !real.raft.is_empty(),
            has_pre_rescue_raft_dir: real.has_pre_rescue_raft_dir,
            has_peers_json: real.peers_json.is_some(),
            has_convene: self.setup.has_convene,
            first_start: (real.id != 0).then(|| time(real.first_start)),
            ..DiskState::default()
        };
        for (member, address) in &real.members {
            let addresses = disk.members.entry(NAMES[*member].to_owned()).or_default();
            addresses.push(ip(*address));
        }
        disk
    }

    pub fn agent_view(&self, at: usize) -> AgentState {
        let (raft, pool) = (self.raft(at), self.pool(at));
        let leader = self.leader_of(at);
        // A server that has had no leader since it started may not report the cluster ID.
        let has_id = self.setup.has_connect && leader.is_some();
        let mut agent = AgentState {
            leader: leader.map(|it| socket(self.servers[it].address())),
            peers: raft.peers().iter().map(ConfigPeer::socket).collect(),
            commits_writes: Some(leader.is_some()),
            last_log: (raft.log.len() > raft.snapshot_length()).then(|| raft.last_log_position()),
            cluster_id: has_id.then(|| self.disk(at).cluster.to_string()),
            ..AgentState::default()
        };
        if self.setup.acls_deny {
            agent.is_write_denied = leader.is_some();
            return agent;
        }
        agent.members = Some(pool.iter().map(|it| self.member(*it)).collect());
        if raft.is_empty() {
            return agent;
        }
        agent.keys = Some(self.disk(at).keys());
        agent.raft = Some(Vec::from_iter(raft.peers().iter().map(|peer| {
            let member = (pool.iter()).find(|it| self.servers[**it].address() == peer.address);
            peer.listed_as(member.map_or("(unknown)", |it| NAMES[*it]))
        })));
        agent
    }

    fn member(&self, at: usize) -> Member {
        Member {
            port: 8301,
            name: NAMES[at].to_owned(),
            addr: ip(self.servers[at].address()).to_string(),
            status: 1,
            tags: [("id".to_owned(), self.servers[at].disk.id.to_string())].into(),
        }
    }
}
