//! What a rescue can do, what that can lose, and what can stand in its way.

use crate::cluster::Server;
use crate::cluster::slow::SLOW_POD_TIMEOUT;
use convene_report::Code;
use k8s_openapi::jiff::SignedDuration;
use std::net::IpAddr;

/// A kind of loss that a person allows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Consent {
    LoseWrites,
    /// The person gives up a cluster that is smaller in every kind of data.
    LoseSmallerCluster,
    ResetAcl,
}

/// One thing that a rescue does. The texts are names of servers, unless a field says otherwise.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Copies the servers' Raft data to the person's machine.
    Save(Vec<String>),
    /// Does the same for a server without a Pod, by a Pod that only mounts its claim.
    SaveStopped(String),
    /// Ends the agents, so that their containers start again.
    Restart(Vec<String>),
    /// Gives servers of another cluster the saved data of `source`. Their own moves aside. Before
    /// that, the agents of `stopped` stop, so that no old leader appends to the new data.
    Adopt {
        servers: Vec<String>,
        stopped: Vec<String>,
        source: String,
    },
    /// Removes a file without data that keeps the agent from starting.
    RemoveFile { server: String, file: &'static str },
    /// Creates a Pod as the StatefulSet would.
    CreatePod(String),
    /// Binds a Pod to a node.
    Place { server: String, node: String },
    /// Sets the StatefulSet's replicas.
    Scale(u32),
    /// Tells servers the address of another one.
    Join { servers: Vec<String>, to: IpAddr },
    /// Lets each of the servers and `with` learn each other's gossip keys.
    ShareKeys { servers: Vec<String>, with: String },
    /// Renames the files with the gossip keys, and restarts the server.
    SetKeyAside(String),
    /// Returns the StatefulSet from one revision to another one, by their numbers, and replaces the
    /// servers' Pods.
    Undo {
        from: i64,
        revision: i64,
        servers: Vec<String>,
    },
    /// Moves the data aside on its disk, and restarts the server as an empty one.
    SetAside(String),
    /// Gives a server a new claim and a new Pod. The old volume stays, but no Pod mounts it.
    ReplaceDisk(String),
    /// Asks `convene recover` whether it would carry out [`Self::Lead`].
    CheckLead { server: String, lost: Vec<String> },
    /// Makes a snapshot of a copy of the server's log, so that [`Self::Lead`] drops no entry.
    SnapshotLog(String),
    /// Lets the running agent make a snapshot of what it has applied. Consul does the same from time
    /// to time, so that snapshot stays if the rescue ends.
    SnapshotState(String),
    /// Makes a server the only member of its cluster. `lost` names the others.
    Lead {
        server: String,
        lost: Vec<String>,
        /// Whether the server starts with the snapshot of [`Self::SnapshotLog`].
        uses_snapshot: bool,
    },
    /// Deletes convene's cluster marker, so that empty servers form a new cluster.
    RemoveMarker,
    /// Pauses rollouts, and corrects `bootstrap_expect=1` in the StatefulSet.
    CorrectExpect,
    /// Deletes a Pod, so that it returns with the newest settings.
    Renew(String),
    /// Sets the update strategy back.
    Resume,
    /// Removes a `peers.json` that would change the cluster at the server's next start.
    RemovePeersJson(String),
    /// Removes the Raft peer with this node ID.
    RemovePeer(String),
    /// Replaces what the catalog says of a server's predecessor.
    Register(String),
    /// Removes a failed node from gossip.
    Prune(String),
    /// Creates a management token in place of a lost one.
    NewToken,
    /// Replaces all data by the person's snapshot.
    Restore,
}

/// The kinds of actions that a later run must know of. The annotation has these names, and earlier
/// versions refuse any others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Noted {
    Adopt,
    Start,
    Keyring,
    Undo,
    Lead,
    Expect,
}

/// What a step can lose. The person must have seen it before it happens.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Loss {
    Nothing,
    /// Writes that only the disks of these servers have.
    Writes(Vec<String>),
    /// The same, and the entries that Consul drops when it applies its log for a `peers.json`.
    WritesAndIntentions(Vec<String>),
    /// Entries that a server has dropped at its last start, and still has in its log.
    DroppedAtStart,
    /// Entries that only a minority of the logs has. The text names them.
    Entries(String),
    /// Nothing in a cluster whose disks are as Consul left them. The text says why that is unknown.
    Unknown(String),
    /// The data of the cluster of these servers.
    Cluster(Vec<String>),
    /// All data that Consul has now.
    Present,
    /// The control over who may create management tokens.
    Acl,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Step {
    pub action: Action,
    pub reason: String,
    pub loss: Loss,
}

/// Why there is no step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Obstacle {
    /// What is wrong. A rescue prints this while it waits.
    pub what: String,
    /// What the person can do. Commands are lines that begin with spaces.
    pub advice: String,
    pub needs: Needs,
    /// How long to wait, since this may still change without help.
    pub timeout: SignedDuration,
    /// The steps that the person can still take by hand.
    pub by_hand: Vec<Step>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Needs {
    /// Consul accepts writes, but not all servers work.
    AllServers,
    Time,
    /// The servers or the Kubernetes API could not be asked.
    Access,
    Person,
}

impl Action {
    /// Makes a step that can lose nothing.
    pub(super) fn because(self, reason: impl Into<String>) -> Step {
        Step {
            action: self,
            reason: reason.into(),
            loss: Loss::Nothing,
        }
    }

    /// How long the effect may take. Until then, the action is not repeated, and the rescue does
    /// not give up.
    pub fn takes(&self) -> SignedDuration {
        SignedDuration::from_secs(match self {
            Self::Save(_)
            | Self::SaveStopped(_)
            | Self::CheckLead { .. }
            | Self::SnapshotLog(_)
            | Self::SnapshotState(_)
            | Self::ShareKeys { .. }
            | Self::NewToken
            | Self::CorrectExpect => 0,
            Self::RemovePeersJson(_) | Self::RemovePeer(_) | Self::Register(_) | Self::Prune(_) => {
                5
            }
            Self::Join { .. } | Self::Restore | Self::Resume => 20,
            _ => 60,
        })
    }

    /// Whether the action changes nothing of Consul or its servers.
    pub fn only_reads(&self) -> bool {
        matches!(
            self,
            Self::Save(_)
                | Self::SaveStopped(_)
                | Self::CheckLead { .. }
                | Self::SnapshotLog(_)
                | Self::SnapshotState(_)
        )
    }

    /// Whether the action can change who leads, or what a disk has. Then the data is saved first.
    pub fn needs_save(&self) -> bool {
        !self.only_reads()
            && !matches!(
                self,
                Self::RemovePeersJson(_) | Self::Register(_) | Self::Prune(_) | Self::NewToken
            )
    }

    /// Whether the action replaces data or Pods. If it has no effect, nothing may follow.
    pub fn is_destructive(&self) -> bool {
        matches!(
            self,
            Self::Adopt { .. }
                | Self::Undo { .. }
                | Self::SetAside(_)
                | Self::ReplaceDisk(_)
                | Self::Lead { .. }
                | Self::RemoveMarker
                | Self::CorrectExpect
                | Self::Renew(_)
                | Self::Restore
        )
    }

    /// What the annotation tells a later run of this action.
    pub fn noted(&self) -> Option<Noted> {
        match self {
            Self::Adopt { .. } => Some(Noted::Adopt),
            Self::CreatePod(_) | Self::Place { .. } | Self::Scale(_) => Some(Noted::Start),
            Self::ShareKeys { .. } => Some(Noted::Keyring),
            Self::Undo { .. } => Some(Noted::Undo),
            Self::Lead { .. } => Some(Noted::Lead),
            Self::CorrectExpect => Some(Noted::Expect),
            _ => None,
        }
    }
}

impl Noted {
    pub fn word(self) -> String {
        let word = match self {
            Self::Adopt => "Adopt",
            Self::Start => "Start",
            Self::Keyring => "Keyring",
            Self::Undo => "Undo",
            Self::Lead => "Lead",
            Self::Expect => "Expect",
        };
        word.to_owned()
    }
}

impl Consent {
    pub fn flag(self) -> &'static str {
        match self {
            Self::LoseWrites => "--lose-writes",
            Self::LoseSmallerCluster => "--lose-smaller-cluster",
            Self::ResetAcl => "--reset-acl",
        }
    }

    /// Asks for this consent, after a rescue has stopped at a step that needs it.
    pub(super) fn question(self) -> String {
        let flag = self.flag();
        let question = format!(
            "The first plan did not show this loss, so this step was not taken. If you accept the \
             loss, run the same command with {flag}"
        );
        match self {
            Self::LoseWrites => {
                format!("{question}\nA later step may then lose more writes, and does not ask.")
            }
            Self::LoseSmallerCluster => question,
            Self::ResetAcl => format!(
                "If somebody has a management token, set CONSUL_HTTP_TOKEN. Otherwise add {flag}"
            ),
        }
    }
}

impl Loss {
    /// What allows this loss if the plan did not show it.
    pub fn consent(&self) -> Option<Consent> {
        match self {
            // `--restore` itself is the person's wish.
            Self::Nothing | Self::Unknown(_) | Self::DroppedAtStart | Self::Present => None,
            Self::Writes(_) | Self::WritesAndIntentions(_) | Self::Entries(_) => {
                Some(Consent::LoseWrites)
            }
            Self::Cluster(_) => Some(Consent::LoseSmallerCluster),
            Self::Acl => Some(Consent::ResetAcl),
        }
    }

    pub fn text(&self) -> String {
        match self {
            Self::Nothing => "nothing".to_owned(),
            Self::Writes(servers) => format!(
                "each write that is stored only on {}, even if Consul has confirmed it to your \
                 application",
                servers.join(", ")
            ),
            Self::WritesAndIntentions(servers) => format!(
                "{}. It also loses the intentions, proxies and configuration entries that were \
                 written since Consul's last snapshot, because no new snapshot can be made. The \
                 saved data still has them: docs/runbook.md#intentions-are-missing-after-a-recovery",
                Self::Writes(servers.clone()).text()
            ),
            Self::DroppedAtStart => {
                "nothing that this server has now. If Consul dropped intentions \
                at this server's last start, only the saved data keeps them: \
                docs/runbook.md#intentions-are-missing-after-a-recovery"
                    .to_owned()
            }
            Self::Entries(writes) => format!("{writes}. The data is saved first"),
            Self::Unknown(why) => format!(
                "nothing, unless a disk was replaced by an older copy of itself. Then newer writes \
                 can be lost. The rescue cannot rule that out: {why}"
            ),
            Self::Cluster(servers) => format!(
                "all data of the cluster of {}. That data is saved first",
                servers.join(", ")
            ),
            Self::Present => "all data that Consul has now, since your snapshot replaces it. The \
                present data is saved first. Writes that arrive during the restore are not saved"
                .to_owned(),
            Self::Acl => "no data. But you get a new token with all rights in Consul".to_owned(),
        }
    }
}

impl Step {
    pub(super) fn loses(self, loss: Loss) -> Self {
        Self { loss, ..self }
    }
}

impl Obstacle {
    /// Only a person can help. The short timeout lets a second view confirm that.
    pub(super) fn person(what: impl Into<String>, advice: impl Into<String>) -> Self {
        Self {
            what: what.into(),
            advice: advice.into(),
            needs: Needs::Person,
            timeout: SignedDuration::from_secs(2),
            by_hand: Vec::new(),
        }
    }

    pub(super) fn time(what: impl Into<String>) -> Self {
        Self::person(what, "").after(180, Needs::Time)
    }

    /// Kubernetes is still working on the Pods of these servers. `None` if there are none.
    pub(super) fn slow(servers: &[&Server]) -> Option<Self> {
        servers.first()?;
        let mut what = "Kubernetes is still working on these Pods:".to_owned();
        for server in servers {
            what += &format!("\n  {} {}", server.name, server.progress());
        }
        Some(Self {
            advice: format!(
                "A new node, a disk or an image can take {} minutes. Try again later.",
                SLOW_POD_TIMEOUT.as_mins()
            ),
            ..Self::time(what)
        })
    }

    pub(super) fn after(self, seconds: i64, needs: Needs) -> Self {
        Self {
            needs,
            timeout: SignedDuration::from_secs(seconds),
            ..self
        }
    }

    pub fn code(&self) -> Code {
        match self.needs {
            Needs::AllServers => Code::No,
            Needs::Time => Code::TryAgain,
            Needs::Access => Code::Unavailable,
            Needs::Person => Code::NeedsPerson,
        }
    }
}
