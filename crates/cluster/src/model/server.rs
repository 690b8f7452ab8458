//! The state of one server: its Pod, its disk and its agent.

use super::diagnosis::Diagnosis;
use super::known::Known;
use crate::agent::AgentState;
use crate::agent::data_counts::DataCounts;
use crate::agent::settings::{KeyId, Settings};
use convene_consul::LogPosition;
use convene_consul::log::LogPattern;
use convene_consul::raft_files::MovedSnapshot;
use convene_consul::recovery::WAL_SEGMENT_SIZE;
use convene_consul::recovery::memory::ContainerMemory;
use convene_consul::serf_snapshot::KnownMembers;
use convene_kubernetes::LogLine;
use convene_kubernetes::pod::{addresses, is_terminating};
use convene_network::certificate::Unsupported;
use convene_pod::discovery::addresses_of_service;
use k8s_openapi::api::core::v1::{Event, Pod, PodSpec, Service};
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use std::net::IpAddr;

/// A disk is considered hung once a write has been pending for this many seconds.
const HUNG_DISK_SECONDS: u64 = 10;

/// One server: an ordinal of the StatefulSet, whether or not it has a Pod.
#[derive(Debug, Clone, Default)]
pub struct Server {
    /// The name of the server's Pod.
    pub name: String,
    pub ordinal: u32,
    /// The server's name in Consul.
    pub node_name: String,
    pub node_id: Option<String>,
    /// The advertised address first, followed by the Pod IPs and the per-Pod Service's IPs.
    pub addresses: Vec<IpAddr>,

    pub state: PodState,
    pub is_ready: bool,
    /// The Kubernetes node that the Pod is scheduled on.
    pub node: Option<String>,
    /// Whether that node is known to be Ready.
    pub is_node_ready: bool,
    pub zone: Option<String>,
    /// The StatefulSet revision that the Pod was created from.
    pub revision: Option<String>,
    /// When the Pod was created.
    pub created: Option<Timestamp>,
    /// When the Consul container started, if it is running.
    pub started: Option<Timestamp>,
    /// How many times the Consul container has started in this Pod.
    pub start_count: i32,
    pub storage: Storage,

    /// Read from the running container, or else from the manifest.
    pub settings: Settings,
    /// Whether the container is known to be running without an agent, as while convene waits to
    /// start it.
    pub lacks_agent: bool,
    /// Whether the agent is PID 1, which ignores SIGSTOP and SIGKILL from inside its container.
    pub is_pid_1: bool,
    pub disk: Known<DiskState>,
    pub agent: Known<AgentState>,
    /// Counts of the user data in this server's cluster. Collected only from leaders, and only if
    /// there are several clusters.
    pub data_counts: Option<DataCounts>,
    /// The last ten minutes of the Consul container's log.
    pub log: Known<Vec<LogLine>>,
    /// The init container that is blocking the Pod.
    pub init: Option<InitContainer>,
    /// The body of convene's response to a failing readiness probe. `None` if the server is ready,
    /// or if convene did not respond.
    pub probe_failure: Option<String>,
    /// The problems that `convene discover` reports in the Pod. `None` if it could not be run.
    pub diagnoses: Option<Vec<Diagnosis>>,
    /// The objects that the server is known to be denied, each as `RESOURCE/NAME`.
    pub denied_reads: Vec<String>,
    /// The version and commit of convene in the Pod, if `convene discover` has reported them.
    pub convene_version: Option<String>,
    /// Why `convene discover` failed in a Pod that should be able to run it.
    pub diagnosis_error: Option<String>,
    /// Whether convene could not read the agent's configuration, and therefore started its command
    /// unchanged. Taken from convene's metrics.
    pub is_unprotected: Option<bool>,
    /// How many seconds the current disk write has been pending, according to convene's metrics.
    pub disk_wait_seconds: Option<u64>,
    /// Whether the Raft log is stalled behind the leader's. Only `doctor` checks this.
    pub is_stalled: bool,
    /// Whether the Pod [`Self::rescue_helper`] mounts this server's volume. Only `rescue` checks
    /// this.
    pub has_rescue_helper: bool,

    // These objects are used for checks and commands, never for deciding whether data is lost.
    pub pod: Option<Pod>,
    /// The per-Pod Service.
    pub service: Known<Option<Service>>,
    /// The Pod's warning Events, oldest first.
    pub warning_events: Known<Vec<Event>>,
    /// The Pod's normal Events.
    pub normal_events: Vec<Event>,
}

/// A Consul server's Pod outside the StatefulSet that has the address or the name of a voter.
#[derive(Debug, Clone, Default)]
pub struct ExternalServer {
    pub namespace: String,
    pub server: Server,
    /// The addresses of the Services that select the Pod.
    pub service_addresses: Vec<IpAddr>,
    /// Whether its readiness probe is convene's, which needs a leader.
    pub has_convene_probe: bool,
}

/// Whether the Consul container is running. The strings describe why it is not.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum PodState {
    #[default]
    Missing,
    /// The Pod cannot be scheduled.
    Unscheduled(String),
    /// The Pod is starting or terminating, which needs no intervention.
    Transitioning(String),
    Running,
    /// The container is crashing or cannot be created.
    Down(String),
    /// The Pod's node is unreachable, or the Pod is stuck in Terminating. The container may still
    /// be running.
    NodeUnreachable,
}

/// Where a server's data is stored.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Storage {
    Claim(Claim),
    /// The server's PVC does not exist.
    ClaimGone,
    /// Another volume that outlives the Pod, such as a hostPath.
    Volume,
    /// The Raft log is on a volume that outlives the Pod, but the node ID is not.
    RaftLogOnly,
    /// A volume that is deleted with the Pod, such as an emptyDir.
    Pod,
    /// The container's writable layer, which is lost on restart.
    Container,
    #[default]
    Unknown,
}

/// A server's own PersistentVolumeClaim.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Claim {
    pub name: String,
    pub created: Timestamp,
    /// Whether the PVC was populated from a snapshot or cloned from another PVC.
    pub has_source: bool,
    /// The PersistentVolume, if the claim is bound.
    pub volume: Option<String>,
    /// The volume's node affinity, as a selector. `None` if any node can mount it.
    pub nodes: Known<Option<String>>,
    /// Whether a new PVC of this StorageClass is known to get a volume.
    pub is_replaceable: bool,
}

/// The state read from the file system of a server's container.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DiskState {
    pub has_raft_dir: bool,
    /// The size of the directory `raft`, in bytes.
    pub raft_size: Option<u64>,
    /// The size of each snapshot in `raft/snapshots`, in bytes.
    pub snapshot_sizes: Vec<u64>,
    /// The position of the last log entry in the newest snapshot.
    pub newest_snapshot: Option<LogPosition>,
    pub moved_snapshot: Option<MovedSnapshot>,
    /// The memory statistics of the container's cgroup.
    pub memory: Option<ContainerMemory>,
    /// The persisted gossip keyring. The agent encrypts with the first key, regardless of the
    /// `encrypt` setting.
    pub keyring: Vec<KeyId>,
    /// Whether a rescue has moved earlier Raft data aside, to a directory `raft.before-rescue-*`.
    pub has_pre_rescue_raft_dir: bool,
    pub has_peers_json: bool,
    /// Whether convene starts this server.
    pub has_convene: bool,
    /// Whether convene last started this server at the address of its per-Pod Service.
    pub advertises_service: bool,
    pub node_id: Option<String>,
    /// When the file `node-id` was written, at the first start on this disk.
    pub first_start: Option<Timestamp>,
    /// The gossip members that the agent has persisted in its Serf snapshot.
    pub members: KnownMembers,
    /// Disk usage in percent.
    pub used_percent: Option<u8>,
    /// Free space in bytes.
    pub free: Option<u64>,
    /// The expiry of the server's RPC certificate.
    pub certificate_expiry: Option<Timestamp>,
    /// When the CA that issued the RPC certificate expires.
    pub ca_expiry: Option<Timestamp>,
    /// Why convene cannot use the RPC certificate.
    pub unsupported_certificate: Option<Unsupported>,
    /// The total validity period of the RPC certificate.
    pub certificate_lifetime: Option<SignedDuration>,
    /// The names of the container's environment variables that start with `CONSUL_`.
    pub container_env_names: Vec<String>,
}

/// An init container that has not completed.
#[derive(Debug, Clone, Default)]
pub struct InitContainer {
    pub name: String,
    /// Whether it runs `convene init`.
    pub runs_convene: bool,
    /// The last ten minutes of its log. Empty if the log cannot be read.
    pub log: Vec<LogLine>,
}

impl DiskState {
    /// Whether there is enough free space for the next Raft log segment.
    pub fn has_room(&self) -> Option<bool> {
        Some(self.free? > WAL_SEGMENT_SIZE)
    }
}

impl PodState {
    /// Describes the state as a phrase that follows the server's name.
    pub fn text(&self) -> &str {
        match self {
            Self::Missing => "has no Pod",
            Self::Running => "is running",
            Self::NodeUnreachable => "is on an unreachable node",
            Self::Unscheduled(why) | Self::Transitioning(why) | Self::Down(why) => why,
        }
    }
}

impl Server {
    pub fn pod_spec(&self) -> Option<&PodSpec> {
        self.pod.as_ref()?.spec.as_ref()
    }

    /// The Consul version from the agent's gossip tags.
    pub fn version(&self) -> Option<&str> {
        self.tag("build")?.split(':').next()
    }

    /// Whether the agent is reachable and has been part of a cluster.
    pub fn has_data(&self) -> bool {
        self.agent.get().is_some_and(AgentState::has_data)
    }

    /// Whether the data directory was observed to have no Raft state. The disk may just be
    /// unmounted.
    pub fn is_empty(&self) -> bool {
        match &self.agent {
            Known::Is(agent) => !agent.has_data(),
            // Without a response from the agent, the inspected directory may be the wrong one.
            // Trust it only if it contains files from convene or from a rescue.
            Known::Unknown(_) => self.disk.get().is_some_and(|disk| {
                !disk.has_raft_dir && (disk.has_convene || disk.has_pre_rescue_raft_dir)
            }),
        }
    }

    /// Whether the agent is known to be down. An agent that is merely unreachable may be running.
    pub fn is_down(&self) -> bool {
        self.agent.get().is_none()
            && match self.state {
                // convene serves the probe even while it is waiting to start the agent. A failing
                // probe therefore shows that the Pod is reachable, and that only the agent is not.
                PodState::Running => {
                    self.lacks_agent
                        || self.probe_failure.is_some()
                        || self.has_logged(LogPattern::ServerMetadataRejected)
                }
                _ => true,
            }
    }

    pub fn reports_leader(&self) -> bool {
        self.agent.get().is_some_and(|agent| agent.leader.is_some())
    }

    /// Whether the server cannot forward requests: see [`AgentState::is_leader_untracked`].
    pub fn is_leader_untracked(&self) -> bool {
        (self.agent.get()).is_some_and(|agent| agent.is_leader_untracked)
    }

    pub fn is_disk_hung(&self) -> bool {
        self.disk_wait_seconds >= Some(HUNG_DISK_SECONDS)
    }

    /// Whether the server is known not to persist writes, even if it reports a leader.
    pub fn is_not_persisting(&self) -> bool {
        self.is_stalled || self.is_disk_hung()
    }

    pub fn last_log(&self) -> Option<LogPosition> {
        self.agent.get()?.last_log
    }

    pub fn uses_convene(&self) -> bool {
        self.disk.get().is_some_and(|disk| disk.has_convene)
    }

    /// Returns the address that the running agent advertises, if its per-Pod Service no longer has
    /// it. The peers then reach the server only over connections that are still open.
    pub fn lost_service_address(&self) -> Option<IpAddr> {
        let (pod, service) = (self.pod.as_ref()?, self.service.get()?);
        let advertised = *self.addresses.first()?;
        let is_lost = self.uses_convene()
            && self.disk.get()?.advertises_service
            && self.agent.get().is_some()
            && !addresses(pod).contains(&advertised)
            && !service
                .iter()
                .any(|it| addresses_of_service(it).contains(&advertised));
        is_lost.then_some(advertised)
    }

    /// Whether the agent encrypts its gossip. `None` if its files are unknown.
    pub fn has_gossip_key(&self) -> Option<bool> {
        Some(!self.disk.get()?.keyring.is_empty() || self.settings.gossip_key.is_some())
    }

    /// Whether the node ID and the Raft log may outlive the container.
    pub fn survives_restart(&self) -> bool {
        !matches!(self.storage, Storage::Container | Storage::RaftLogOnly)
    }

    pub fn is_terminating_on_ready_node(&self) -> bool {
        self.is_node_ready && self.pod.as_ref().is_some_and(is_terminating)
    }

    /// Describes the Pod's state, without blaming a node that is Ready.
    pub fn state_text(&self) -> &str {
        match self.state {
            PodState::NodeUnreachable if self.is_terminating_on_ready_node() => "is terminating",
            _ => self.state.text(),
        }
    }

    /// The name of the Pod through which a rescue saves this server's data while it is stopped.
    pub fn rescue_helper(&self) -> String {
        format!("rescue-{}", self.name)
    }

    /// Whether the data outlives the Pod.
    pub fn keeps_data(&self) -> bool {
        matches!(self.storage, Storage::Claim(_) | Storage::Volume)
    }

    pub fn claim(&self) -> Option<&Claim> {
        match &self.storage {
            Storage::Claim(claim) => Some(claim),
            _ => None,
        }
    }

    /// Returns the log lines since the agent's last successful anti-entropy sync. Errors before
    /// that sync are resolved.
    pub fn unresolved_log(&self) -> &[LogLine] {
        let mut parts = self
            .log
            .items_or_empty()
            .rsplit(|line| LogPattern::Synced.matches(&line.text));
        parts.next().unwrap_or_default()
    }

    /// Whether [`Self::unresolved_log`] has a line of this kind.
    pub fn has_logged(&self, kind: LogPattern) -> bool {
        self.unresolved_log()
            .iter()
            .any(|line| kind.matches(&line.text))
    }

    /// Whether this server lists `other` as alive in gossip, at its current address.
    pub fn lists_as_alive(&self, other: &Self) -> Option<bool> {
        let address = other.agent.get().and(other.addresses.first())?.to_string();
        let mut members = self.agent.get()?.members.as_ref()?.iter();
        Some(members.any(|member| member.is_alive() && member.addr == address))
    }

    /// Returns one of the server's gossip tags.
    pub fn tag(&self, name: &str) -> Option<&str> {
        let members = self.agent.get()?.members.as_ref()?;
        let own_member = members
            .iter()
            .find(|member| member.name == self.node_name)?;
        own_member.tags.get(name).map(String::as_str)
    }
}

/// Joins the servers' names with commas.
pub fn names<'a>(servers: impl IntoIterator<Item = &'a Server>) -> String {
    servers
        .into_iter()
        .map(|server| server.name.as_str())
        .collect::<Vec<_>>()
        .join(", ")
}
