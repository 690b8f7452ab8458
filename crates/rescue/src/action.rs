//! The vocabulary of a plan: actions, the data that they can lose, and the blockers that prevent
//! them.

use super::token::token_advice;
use convene_cluster::model::slow::SLOW_POD_TIMEOUT;
use convene_cluster::model::{Server, View};
use convene_report::Code;
use k8s_openapi::jiff::SignedDuration;
use std::net::IpAddr;

/// The operator's permission for one kind of loss, given by a flag.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Consent {
    /// Allows losing writes that only some of the servers have stored.
    LoseWrites,
    /// Allows discarding the smaller side of a split cluster. The discarded side must have fewer
    /// objects of at least one kind (such as KV entries, services or tokens) than the side that is
    /// kept, and no more of any other kind.
    LoseSmallerCluster,
    /// Allows creating a new management token by resetting the ACL bootstrap.
    ResetAcl,
}

/// An operation that a rescue can perform. Strings are server names unless noted otherwise.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Copies the servers' Raft data to the operator's machine.
    Save(Vec<String>),
    /// Like [`Self::Save`], for a server without a running container. A helper Pod mounts its PVC.
    SaveStopped(String),
    /// Deletes the helper Pod that an earlier [`Self::SaveStopped`] of this server left behind.
    DeleteHelper(String),
    /// Terminates the agents, so that their containers restart.
    Restart(Vec<String>),
    /// Merges a split cluster: moves the data of `servers` aside, and replaces it with the data
    /// saved from `source`. The agents in `to_suspend` are suspended first, so that their old
    /// leader cannot append to the new data.
    MergeSplit {
        servers: Vec<String>,
        to_suspend: Vec<String>,
        source: String,
    },
    /// Removes a file that holds no Consul data but prevents the agent from starting.
    RemoveFile { server: String, file: &'static str },
    /// Creates a Pod as the StatefulSet controller would.
    CreatePod(String),
    /// Binds a Pod to a node, bypassing the scheduler.
    BindPod { server: String, node: String },
    /// Sets the StatefulSet's replica count.
    Scale(u32),
    /// Joins the servers to the agent at `to`.
    Join { servers: Vec<String>, to: IpAddr },
    /// Exchanges gossip keys between each of the servers and `with`.
    ShareKeys { servers: Vec<String>, with: String },
    /// Renames the server's keyring files and restarts it.
    MoveKeyringAside(String),
    /// Rolls the StatefulSet back from revision number `from` to `revision`, and recreates the
    /// servers' Pods.
    RollBack {
        from: i64,
        revision: i64,
        servers: Vec<String>,
    },
    /// Renames the Raft directory and restarts the server without data.
    MoveDataAside(String),
    /// Gives a server a new PVC and Pod. The old volume is retained but no longer mounted.
    ReplaceDisk(String),
    /// Dry-runs `convene recover`, to check that it would accept [`Self::ForceLeader`].
    CheckRecovery { server: String, lost: Vec<String> },
    /// Takes a snapshot from a copy of the server's log, so that [`Self::ForceLeader`] drops no
    /// entries.
    SnapshotLog(String),
    /// Has the running agent take a snapshot of its applied state. Consul does this periodically
    /// anyway, so nothing needs undoing if the rescue is aborted.
    SnapshotAgent(String),
    /// Makes a server the only member of its cluster, using `peers.json`. `lost` lists the servers
    /// whose data is lost.
    ForceLeader {
        server: String,
        lost: Vec<String>,
        /// Whether the server starts from the snapshot taken by [`Self::SnapshotLog`].
        uses_snapshot: bool,
    },
    /// Deletes the cluster marker, so that empty servers can bootstrap a new cluster.
    RemoveMarker,
    /// Pauses rollouts and corrects `bootstrap_expect=1` in the StatefulSet.
    FixBootstrapExpect,
    /// Deletes a Pod, so that it is recreated from the latest template.
    RecreatePod(String),
    /// Restores the StatefulSet's original update strategy.
    ResumeRollouts,
    /// Removes a leftover `peers.json`, which would reconfigure the cluster at the server's next
    /// start.
    RemovePeersJson(String),
    /// Removes the Raft peer with this node ID.
    RemovePeer(String),
    /// Replaces a server's catalog entry, which still has the node ID of the lost server that it
    /// replaced.
    ReplaceCatalogEntry(String),
    /// Removes a failed node from gossip.
    Prune(String),
    /// Creates a management token to replace a lost one.
    NewToken,
    /// Makes the operator's token the first management token of a new cluster, so that it can
    /// authorize [`Self::Restore`].
    BootstrapAcls,
    /// Replaces all data with the snapshot given by `--restore`.
    Restore,
}

/// The kinds of action that a rescue records in an annotation on the StatefulSet, so that a later
/// run can resume. Do not change a stored name: that run may use another version of convene.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Milestone {
    /// Merging a split cluster.
    MergeSplit,
    /// Creating or binding a Pod, or scaling the StatefulSet.
    Start,
    /// Exchanging gossip keys.
    Keyring,
    RollBack,
    ForceLeader,
    /// Correcting `bootstrap_expect=1`.
    BootstrapExpect,
}

/// What a step can lose. It must be shown to the operator before the step runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Loss {
    Nothing,
    /// Writes stored only on these servers' disks.
    Writes(Vec<String>),
    /// Like [`Self::Writes`], plus the log entries, such as intentions, that Consul drops when it
    /// replays its log to recover from `peers.json`.
    WritesAndIntentions(Vec<String>),
    /// Log entries that Consul dropped at the server's last start. They are missing from the
    /// server's state, but are still in its log.
    DroppedAtStart,
    /// Raft entries that only a minority of the logs contain. Holds a description for the operator.
    MinorityEntries(String),
    /// Newer writes, but only if a disk was restored from an older copy. Holds the reason why such
    /// a restore cannot be ruled out.
    Unverified(String),
    /// All data of the cluster formed by these servers.
    Cluster(Vec<String>),
    /// All data currently in Consul.
    CurrentData,
    /// No data, but the ACL bootstrap is reset, which gives the operator a new management token.
    Acl,
}

/// An action in a plan, with its justification and its potential loss.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RescueStep {
    pub action: Action,
    pub reason: String,
    pub loss: Loss,
}

/// The reason why the rescue cannot take a step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Blocker {
    /// What is wrong. Printed both while the rescue waits and when it gives up.
    pub problem: String,
    /// What the operator can do. Lines that start with a space are commands.
    pub advice: String,
    pub needs: Needs,
    /// How long to wait for the problem to clear on its own.
    pub timeout: SignedDuration,
    /// The remaining steps, for the operator to run manually.
    pub manual_steps: Vec<RescueStep>,
}

/// What it would take to get past a [`Blocker`]. Determines the exit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Needs {
    /// The remaining unhealthy servers have to recover. Consul already accepts writes.
    AllServers,
    /// The problem may clear on its own, so a retry can help.
    Time,
    /// The servers or the Kubernetes API could not be queried.
    Connectivity,
    /// The operator has to decide or fix something.
    Operator,
}

impl Action {
    /// Wraps the action in a step that loses nothing.
    pub(super) fn because(self, reason: impl Into<String>) -> RescueStep {
        RescueStep {
            action: self,
            reason: reason.into(),
            loss: Loss::Nothing,
        }
    }

    /// How long the action may need to take effect. During that time the rescue neither retries the
    /// action nor gives up.
    pub fn settle_time(&self) -> SignedDuration {
        SignedDuration::from_secs(match self {
            _ if self.is_read_only() => 0,
            Self::ShareKeys { .. }
            | Self::NewToken
            | Self::BootstrapAcls
            | Self::FixBootstrapExpect
            | Self::DeleteHelper(_) => 0,
            Self::RemovePeersJson(_)
            | Self::RemovePeer(_)
            | Self::ReplaceCatalogEntry(_)
            | Self::Prune(_) => 5,
            Self::Join { .. } | Self::Restore | Self::ResumeRollouts => 20,
            _ => 60,
        })
    }

    /// Whether the action leaves Consul's data and servers unchanged.
    pub fn is_read_only(&self) -> bool {
        matches!(
            self,
            Self::Save(_)
                | Self::SaveStopped(_)
                | Self::CheckRecovery { .. }
                | Self::SnapshotLog(_)
                | Self::SnapshotAgent(_)
        )
    }

    /// Whether the action can change the leader or a disk's contents, so that the data must be
    /// saved first.
    pub fn needs_save(&self) -> bool {
        !self.is_read_only()
            && !matches!(
                self,
                Self::RemovePeersJson(_)
                    | Self::ReplaceCatalogEntry(_)
                    | Self::Prune(_)
                    | Self::NewToken
                    | Self::DeleteHelper(_)
            )
    }

    /// Whether the action replaces data or Pods. If such an action keeps failing or does not take
    /// effect, the rescue stops instead of skipping it.
    pub fn is_destructive(&self) -> bool {
        matches!(
            self,
            Self::MergeSplit { .. }
                | Self::RollBack { .. }
                | Self::MoveDataAside(_)
                | Self::ReplaceDisk(_)
                | Self::ForceLeader { .. }
                | Self::RemoveMarker
                | Self::FixBootstrapExpect
                | Self::RecreatePod(_)
                | Self::Restore
        )
    }

    /// Returns what to record in the StatefulSet's rescue annotation for this action, if anything.
    pub fn milestone(&self) -> Option<Milestone> {
        match self {
            Self::MergeSplit { .. } => Some(Milestone::MergeSplit),
            Self::CreatePod(_) | Self::BindPod { .. } | Self::Scale(_) => Some(Milestone::Start),
            Self::ShareKeys { .. } => Some(Milestone::Keyring),
            Self::RollBack { .. } => Some(Milestone::RollBack),
            Self::ForceLeader { .. } => Some(Milestone::ForceLeader),
            Self::FixBootstrapExpect => Some(Milestone::BootstrapExpect),
            _ => None,
        }
    }
}

impl Milestone {
    /// The name stored in the StatefulSet's rescue annotation.
    pub fn stored_name(self) -> String {
        let name = match self {
            Self::MergeSplit => "Adopt",
            Self::Start => "Start",
            Self::Keyring => "Keyring",
            Self::RollBack => "Undo",
            Self::ForceLeader => "Lead",
            Self::BootstrapExpect => "Expect",
        };
        name.to_owned()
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

    /// Returns the advice to print when the rescue stops at a step that needs this consent.
    pub(super) fn advice(self, view: &View) -> String {
        let flag = self.flag();
        let advice = format!(
            "This step was not run, because the initial plan did not show this loss. To accept \
             the loss, run the same command with {flag}"
        );
        match self {
            Self::LoseWrites => {
                format!(
                    "{advice}\nWith this flag, the rescue also does not stop before later steps that \
                     can lose more writes."
                )
            }
            Self::LoseSmallerCluster => advice,
            Self::ResetAcl => format!(
                "{}\nIf you have no management token, add {flag}",
                token_advice(view)
            ),
        }
    }
}

impl Loss {
    /// Returns the consent that this loss requires if the initial plan did not show it.
    pub fn consent(&self) -> Option<Consent> {
        match self {
            // Passing `--restore` is itself the consent to replace the current data.
            Self::Nothing | Self::Unverified(_) | Self::DroppedAtStart | Self::CurrentData => None,
            Self::Writes(_) | Self::WritesAndIntentions(_) | Self::MinorityEntries(_) => {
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
                "any write stored only on {}, even if Consul acknowledged it to your application",
                servers.join(", ")
            ),
            Self::WritesAndIntentions(servers) => format!(
                "{}. It also loses the intentions, proxies and configuration entries written \
                 since Consul's last snapshot, because no new snapshot can be taken. The copy \
                 that the rescue saves first still contains those entries: \
                 docs/recovery.md#intentions-are-missing-after-a-recovery",
                Self::Writes(servers.clone()).text()
            ),
            Self::DroppedAtStart => "nothing that this server currently serves. But if Consul \
                                     dropped intentions at the server's last start, only the \
                                     copy that the rescue saves first will still contain them: \
                                     docs/recovery.md#intentions-are-missing-after-a-recovery"
                .to_owned(),
            Self::MinorityEntries(description) => format!("{description}. The data is saved first"),
            Self::Unverified(why) => format!(
                "nothing, unless a disk was restored from an older copy, in which case newer \
                 writes can be lost. That cannot be ruled out: {why}"
            ),
            Self::Cluster(servers) => format!(
                "all data of the cluster formed by {}. That data is saved first",
                servers.join(", ")
            ),
            Self::CurrentData => {
                "all data currently in Consul, because your snapshot replaces it. The current \
                 data is saved first, except for writes that arrive during the restore"
                    .to_owned()
            }
            Self::Acl => {
                "no data, but you receive a new token with full access to Consul".to_owned()
            }
        }
    }
}

impl RescueStep {
    /// Sets what this step can lose.
    pub(super) fn loses(self, loss: Loss) -> Self {
        Self { loss, ..self }
    }
}

impl Blocker {
    /// A blocker that only the operator can resolve. It still has a short timeout, so that the
    /// rescue queries the cluster again to confirm the problem before it gives up.
    pub(super) fn needs_operator(problem: impl Into<String>, advice: impl Into<String>) -> Self {
        Self {
            problem: problem.into(),
            advice: advice.into(),
            needs: Needs::Operator,
            timeout: SignedDuration::from_secs(2),
            manual_steps: Vec::new(),
        }
    }

    /// A blocker that is expected to clear on its own.
    pub(super) fn transient(problem: impl Into<String>) -> Self {
        Self::needs_operator(problem, "").with_timeout(SignedDuration::from_secs(180), Needs::Time)
    }

    /// A blocker for those `servers` whose Pods Kubernetes is still starting or stopping, if any.
    pub(super) fn slow_pods(view: &View, servers: &[&Server]) -> Option<Self> {
        let pods: String = servers
            .iter()
            .filter(|server| view.is_slow_to_start(server))
            .map(|server| format!("\n  {} {}", server.name, server.progress_text()))
            .collect();
        if pods.is_empty() {
            return None;
        }
        Some(Self {
            advice: format!(
                "Provisioning a node or volume, or pulling an image, can take {} minutes. Try \
                 again later.",
                SLOW_POD_TIMEOUT.as_mins()
            ),
            ..Self::transient(format!("Kubernetes is still working on these Pods:{pods}"))
        })
    }

    /// Sets how long the rescue waits for this blocker to clear, and the [`Needs`] that determines
    /// the exit code if it does not.
    pub(super) fn with_timeout(self, timeout: SignedDuration, needs: Needs) -> Self {
        Self {
            needs,
            timeout,
            ..self
        }
    }

    pub fn code(&self) -> Code {
        match self.needs {
            Needs::AllServers => Code::Negative,
            Needs::Time => Code::TryAgain,
            Needs::Connectivity => Code::Unavailable,
            Needs::Operator => Code::NeedsOperator,
        }
    }
}
