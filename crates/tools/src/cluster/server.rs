//! One server: its Pod, its disk, and what its agent says.

use super::diagnosis::Diagnosis;
use super::known::Known;
use crate::agent::Agent;
use crate::agent::settings::{KeyId, Settings};
use crate::agent::stored::Stored;
use convene_consul::log::Logged;
use convene_consul::rpc::LogEnd;
use convene_consul::survivors::{Memory, Remembered, SEGMENT};
use convene_kubernetes::LogLine;
use k8s_openapi::api::core::v1::{Event, Pod, Service};
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use std::net::IpAddr;

/// After how many seconds a write to a disk hangs.
const DISK_HANGS_AFTER: u64 = 10;

#[derive(Debug, Clone, Default)]
pub struct Server {
    /// The name of the server's Pod.
    pub name: String,
    pub ordinal: u32,
    /// The server's name in Consul.
    pub node_name: String,
    pub node_id: Option<String>,
    /// The address that the server advertises, and then those of its Pod and of its own Service.
    pub addresses: Vec<IpAddr>,

    pub state: PodState,
    pub is_ready: bool,
    pub node: Option<String>,
    pub zone: Option<String>,
    /// The revision of the StatefulSet from which the Pod was made.
    pub revision: Option<String>,
    /// When the Pod was created.
    pub created: Option<Timestamp>,
    /// When Consul's container started, if it runs.
    pub started: Option<Timestamp>,
    /// How often Consul's container has started in this Pod.
    pub starts: i32,
    pub storage: Storage,

    /// What the container says, or else the manifest.
    pub settings: Settings,
    /// Whether the container is known to run without an agent, as while convene waits.
    pub lacks_agent: bool,
    /// Whether the agent is the container's first process, which ignores SIGSTOP and SIGKILL from
    /// inside of its container.
    pub is_first_process: bool,
    pub disk: Known<Disk>,
    pub agent: Known<Agent>,
    /// What this server's cluster has stored. Only leaders are asked, and only while there are
    /// several clusters.
    pub stored: Option<Stored>,
    /// What Consul's container logged in the last ten minutes.
    pub log: Known<Vec<LogLine>>,
    /// The init container for which the Pod waits.
    pub init: Option<InitContainer>,
    /// What convene answers to the readiness probe, if the server is not ready.
    pub probe: Option<String>,
    /// The problems that `convene discover` reports in the Pod. `None` if it could not be run.
    pub diagnoses: Option<Vec<Diagnosis>>,
    /// Whether convene started the agent's command unchanged, according to convene's metrics.
    pub is_unprotected: Option<bool>,
    /// For how many seconds a write to the volume has been waiting, according to the same metrics.
    pub disk_wait: Option<u64>,
    /// Whether the log was seen to stand still behind the leader's. Only `doctor` looks for that.
    pub is_stalled: bool,

    // Checks and commands read these objects. No decision about data does.
    pub pod: Option<Pod>,
    /// The Service with the Pod's name.
    pub service: Known<Option<Service>>,
    /// The warning Events of the Pod, the oldest first.
    pub events: Known<Vec<Event>>,
    /// Its other Events.
    pub notices: Vec<Event>,
}

/// Whether Consul's container runs. The texts say why not.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum PodState {
    #[default]
    Missing,
    /// No node takes the Pod.
    Unscheduled(String),
    /// The Pod starts or stops. This changes without help.
    Changing(String),
    Running,
    /// The container crashes, or cannot be created.
    Down(String),
    /// The Pod's node does not respond. The container may still run.
    OutOfReach,
}

/// Where a server's data is.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Storage {
    Claim(Claim),
    /// The server's own claim does not exist.
    ClaimGone,
    /// Another volume that outlives the Pod, such as a directory of the node.
    Volume,
    /// A volume that ends with the Pod, such as an emptyDir.
    Pod,
    /// The container's own files, which end with it.
    Container,
    #[default]
    Unknown,
}

/// A server's own PersistentVolumeClaim.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Claim {
    pub name: String,
    pub created: Timestamp,
    /// Whether the claim was filled from a snapshot or from another claim.
    pub has_source: bool,
    /// The PersistentVolume, if the claim is bound.
    pub volume: Option<String>,
    /// The nodes that can mount the volume, as a selector. `None` if all can.
    pub nodes: Known<Option<String>>,
    /// Whether a new claim of this StorageClass is known to get a volume.
    pub is_replaceable: bool,
}

/// What a server's container shows of its files.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Disk {
    pub has_raft: bool,
    /// The size of the directory `raft`, in bytes.
    pub raft_size: Option<u64>,
    /// The size of each snapshot in that directory.
    pub snapshot_sizes: Vec<u64>,
    /// The index at which the newest of them ends.
    pub snapshot_index: Option<u64>,
    /// What the files of the container's cgroup say.
    pub memory: Option<Memory>,
    /// The keys that gossip has stored. The agent encrypts with the first one, whatever the setting
    /// `encrypt` says.
    pub keyring: Vec<KeyId>,
    /// Whether a rescue has moved earlier data aside.
    pub has_set_aside: bool,
    pub has_peers_json: bool,
    /// Whether convene starts this server.
    pub has_convene: bool,
    pub node_id: Option<String>,
    /// When the file `node-id` was written, at the first start on this disk.
    pub first_start: Option<Timestamp>,
    pub members: Remembered,
    /// How full the disk is, in per cent.
    pub used: Option<u8>,
    /// How many more bytes fit onto the disk.
    pub free: Option<u64>,
    /// When the server's certificate for calls between servers ends, and its last authority.
    pub certificate_end: Option<Timestamp>,
    pub authority_end: Option<Timestamp>,
    /// The time from that certificate's start to its end.
    pub certificate_lifetime: Option<SignedDuration>,
    /// The names of the container's variables that begin with `CONSUL_`.
    pub variables: Vec<String>,
}

/// An init container that has not done its work.
#[derive(Debug, Clone, Default)]
pub struct InitContainer {
    pub name: String,
    /// Whether it runs `convene init`.
    pub runs_convene: bool,
    /// The lines of the last ten minutes. Empty if they cannot be read.
    pub log: Vec<LogLine>,
}

impl Disk {
    /// Whether the Raft log can begin its next file.
    pub fn has_room(&self) -> Option<bool> {
        Some(self.free? > SEGMENT)
    }
}

impl PodState {
    pub fn text(&self) -> &str {
        match self {
            Self::Missing => "has no Pod",
            Self::Running => "runs",
            Self::OutOfReach => "is on a node that does not respond",
            Self::Unscheduled(why) | Self::Changing(why) | Self::Down(why) => why,
        }
    }
}

impl Server {
    /// The version of Consul that the agent tells gossip.
    pub fn version(&self) -> Option<&str> {
        self.tag("build")?.split(':').next()
    }

    /// Whether the agent answers, and has been part of a cluster.
    pub fn has_data(&self) -> bool {
        self.agent.get().is_some_and(Agent::has_data)
    }

    /// Whether the data directory was seen without a cluster's data. The disk may only not be
    /// mounted.
    pub fn is_empty(&self) -> bool {
        match &self.agent {
            Known::Is(agent) => !agent.has_data(),
            // Without an agent, only convene's own files show that this is the data directory.
            Known::Unknown(_) => self
                .disk
                .get()
                .is_some_and(|disk| !disk.has_raft && (disk.has_convene || disk.has_set_aside)),
        }
    }

    /// Whether the agent certainly does not work. An agent that could not be asked may work.
    pub fn is_down(&self) -> bool {
        self.agent.get().is_none()
            && match self.state {
                // convene answers the probe even while it waits before it starts the agent.
                PodState::Running => {
                    self.lacks_agent || self.probe.is_some() || self.has_logged(Logged::OffTooLong)
                }
                _ => true,
            }
    }

    pub fn sees_leader(&self) -> bool {
        self.agent.get().is_some_and(|agent| agent.leader.is_some())
    }

    pub fn is_leader_untracked(&self) -> bool {
        (self.agent.get()).is_some_and(|agent| agent.is_leader_untracked)
    }

    pub fn disk_hangs(&self) -> bool {
        self.disk_wait >= Some(DISK_HANGS_AFTER)
    }

    /// Whether the server is known to store no writes, although it may see a leader.
    pub fn stores_nothing(&self) -> bool {
        self.is_stalled || self.disk_hangs()
    }

    pub fn log_end(&self) -> Option<LogEnd> {
        self.agent.get()?.log_end
    }

    pub fn uses_convene(&self) -> bool {
        self.disk.get().is_some_and(|disk| disk.has_convene)
    }

    /// Whether the agent encrypts its gossip. `None` if its files are unknown.
    pub fn has_gossip_key(&self) -> Option<bool> {
        Some(!self.disk.get()?.keyring.is_empty() || self.settings.gossip_key.is_some())
    }

    /// Whether the data survives a new Pod.
    pub fn keeps_data(&self) -> bool {
        matches!(self.storage, Storage::Claim(_) | Storage::Volume)
    }

    pub fn claim(&self) -> Option<&Claim> {
        match &self.storage {
            Storage::Claim(claim) => Some(claim),
            _ => None,
        }
    }

    /// Returns what the server has logged since it last worked.
    pub fn unsolved(&self) -> &[LogLine] {
        let mut parts = self
            .log
            .seen()
            .rsplit(|line| Logged::Synced.is_in(&line.text));
        parts.next().unwrap_or_default()
    }

    pub fn has_logged(&self, kind: Logged) -> bool {
        self.unsolved().iter().any(|line| kind.is_in(&line.text))
    }

    /// Whether this server sees another one alive in gossip, at its present address.
    pub fn knows(&self, other: &Self) -> Option<bool> {
        let address = other.agent.get().and(other.addresses.first())?.to_string();
        let mut members = self.agent.get()?.members.as_ref()?.iter();
        Some(members.any(|member| member.is_alive() && member.addr == address))
    }

    /// Returns a tag that the server has in gossip.
    pub fn tag(&self, name: &str) -> Option<&str> {
        let members = self.agent.get()?.members.as_ref()?;
        let own = members.iter().find(|one| one.name == self.node_name)?;
        own.tags.get(name).map(String::as_str)
    }
}

/// Names servers in a sentence.
pub fn names<'a>(servers: impl IntoIterator<Item = &'a Server>) -> String {
    servers
        .into_iter()
        .map(|server| server.name.as_str())
        .collect::<Vec<_>>()
        .join(", ")
}
