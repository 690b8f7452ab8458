//! The reasons that convene gives in logs, Events and exit messages, and their exit codes. Each
//! reason is one CamelCase word that never changes.
//!
//! `docs/reference/reasons.md` is made of the comments here.

use std::fmt;
use std::process::ExitCode;

/// The meaning of convene's exit codes. They follow sysexits.h where possible. The code 128 + n
/// means that signal n ended the process. Every other code is the agent's own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Code {
    /// The command succeeded.
    Done = 0,
    /// The answer is negative: for example, the server is not ready, or `convene doctor` found
    /// problems.
    No = 1,
    /// Wrong usage or configuration.
    Usage = 64,
    /// Something that convene needs is not available.
    Unavailable = 69,
    /// The data directory cannot be written.
    CannotWrite = 73,
    /// This is not possible now. The same command can succeed later.
    TryAgain = 75,
    /// Manual action is needed.
    NeedsPerson = 78,
    /// The command is not executable.
    NotExecutable = 126,
    /// The command does not exist.
    NotFound = 127,
}

impl From<Code> for ExitCode {
    fn from(code: Code) -> Self {
        Self::from(code as u8)
    }
}

macro_rules! reasons {
    ($($(#[$doc:meta])+ $name:ident => $code:ident,)+) => {
        /// Why something happened. The reason of a failure decides the exit code.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Reason { $($(#[$doc])+ $name,)+ }

        impl Reason {
            /// The exit code of a command that ends for this reason.
            pub const fn exit_code(self) -> Code {
                match self { $(Self::$name => Code::$code,)+ }
            }
        }
    };
}

reasons! {
    // Reasons that report normal events.
    /// The server is a healthy voter.
    Ready => Done,
    /// The server restarts, while the other servers keep running. As a warning: they had no
    /// majority without this server when its wait ran out.
    Restarting => Done,
    /// The server left the cluster.
    Left => Done,
    /// The server stops without leaving the cluster.
    Stopping => Done,
    /// This server waits with its restart, since another server is restarting. To do: Wait. If this
    /// takes several minutes, see the log of the server that the message names.
    RestartLockHeld => Done,
    /// The server has lost its volume and starts again without data. So the leader removed the
    /// server's old Raft peer.
    PredecessorRemoved => Done,
    /// The server returns at a new address, and its last agent did not leave. convene told the other
    /// servers that the old address has left, so they accept the new one at once.
    OldAddressLeft => Done,
    /// The server returns at a new address, but convene could not tell the other servers that the
    /// old one has left. The agent starts anyway. To do: Wait a minute. If the server still does not
    /// vote, look for a second agent with its name, such as one with a copy of its volume.
    OldAddressKept => Done,
    /// convene moved old data to `convene/archive` on the volume. To do: Delete the archived data
    /// when you no longer need it, since convene never does.
    DataArchived => Done,
    /// The agent starts although convene would have waited, since a person created the file
    /// `convene/start-now` on the volume. To do: If writes are missing, they were on the servers
    /// that do not run.
    WaitOverridden => Done,
    /// `convene recover` was cancelled, since a cluster has a leader, or since the recovery was
    /// interrupted.
    RecoveryVoid => Done,
    /// Consul 1.22 and later can drop intentions when this server starts. To do: If you use Consul's
    /// service mesh, [take `convene run`](../limits.md#entries-that-consul-drops-at-a-start).
    StartCanDropEntries => Done,
    /// The service account may not do what the message says. Servers then use DNS. To do: Apply the
    /// Role in `deploy/server/access.yaml`, or that of `convene sync`, unless you left it out on
    /// purpose: see [permissions](permissions.md).
    KubernetesForbidden => Done,

    // Reasons for which a start waits.
    /// This server cannot start safely yet, since another server does not answer, is still starting
    /// with its data, or does not see the leader. To do: Wait, or start the other server. If its
    /// disk is gone for ever, [replace it](../runbook.md#a-disk-or-node-is-gone-for-ever), or
    /// remove the server's Raft peer as the message says.
    PeerUnknown => TryAgain,
    /// convene could not find the other servers, since DNS, the Kubernetes API or another source
    /// did not answer. To do: Repair what the message names.
    DiscoveryFailed => TryAgain,
    /// The agent sees no leader, and convene finds no server that the agent could join.
    /// To do: Correct `retry_join` or `--discover`, or start a server.
    NoServerFound => TryAgain,
    /// The volume is empty, but the cluster marker says that a cluster exists. So this server does
    /// not form a new one. To do: Start a server that has the cluster's data. If all data is
    /// permanently lost, see [no volume has data](../runbook.md#no-volume-has-data).
    ClusterMarkerExists => TryAgain,
    /// convene cannot read or write the cluster marker, the ConfigMap that says whether a cluster
    /// exists. To do: Repair the Kubernetes API, or apply the Role in `deploy/server/access.yaml`.
    ClusterMarkerUnreadable => TryAgain,
    /// Kubernetes refuses to write the cluster marker. To do: Change the quota, policy or Role that
    /// the message names.
    ClusterMarkerRefused => TryAgain,
    /// The volume is empty, but the cluster still lists this server as a Raft peer. To do: Wait
    /// until the leader removes that peer. After a minute, see [servers that do not
    /// run](servers.md#servers-that-do-not-run).
    PredecessorListed => TryAgain,
    /// The servers see different leaders. To do: If the servers still disagree after a minute,
    /// repair the network between them.
    LeadersDiffer => TryAgain,
    /// The data on the volume is old. A start with this data could undo acknowledged writes. To do:
    /// Wait for a leader, and see [old data](../runbook.md#old-data).
    VolumeOutdated => TryAgain,
    /// `-node-id` differs from the ID of the volume's data. To do: Remove that flag.
    NodeIdChanged => TryAgain,
    /// Another server has this server's `-node-id`. To do: Remove that flag.
    SameNodeId => TryAgain,
    /// Another server has this server's `-node`. To do: Remove that flag.
    SameNodeName => TryAgain,
    /// The volume is empty, and the agent's command has `-bootstrap` or `-bootstrap-expect=1`. So
    /// the agent would form a second cluster. `convene init` cannot override a flag. To do: Remove
    /// the flag from the commands of both containers, and delete the Pods that wait.
    BootstrapForced => TryAgain,
    /// The load balancer of the server's own Service has no address yet. To do: Wait some minutes,
    /// and then see the Events of the Service. A cluster without a load balancer controller never
    /// assigns an address.
    LoadBalancerPending => TryAgain,
    /// Another process uses the data directory.
    /// To do: Wait: after a forced deletion, the old Pod keeps running until its grace period ends.
    VolumeInUse => TryAgain,

    // Reasons that a probe reports.
    /// No leader is known. To do: Wait 10 s for an election. If there is still no leader, see [no
    /// leader](../runbook.md#no-leader).
    NoLeader => No,
    /// The server does not vote, or the leader lists the server with another address.
    /// To do: Wait: a server votes 10 to 25 s after it has joined. A read replica never votes.
    NotAVoter => No,
    /// The server has not applied the leader's log yet, so its own answers lack data.
    /// To do: Wait. With 1 GB of data, this takes seconds.
    NotCaughtUp => No,
    /// The server's log has stood still for 30 s, while a majority stores writes without it. To do:
    /// See whether its disk [hangs](../runbook.md#a-disk-hangs) or [is
    /// full](../runbook.md#the-disk-is-full).
    NotStoring => No,
    /// A write to the volume has not returned within `--disk-timeout`. To do: Repair [the
    /// disk](../runbook.md#a-disk-hangs). The server then returns by itself.
    DiskHangs => Unavailable,
    /// The client's member list has no live server. To do: Check whether the servers are ready. If
    /// only their addresses have changed, wait: convene finds the new addresses by itself.
    NoServerAlive => No,
    /// The client reaches the leader, but the servers do not list the client as alive. So Consul's
    /// clients find no service of its node. To do: Wait two minutes: convene makes the agent join
    /// again, or restarts it. Otherwise let the servers reach the client's gossip port 8301, and
    /// give no other agent the same name.
    NotAMember => No,
    /// The agent could not join a server, since the two have different gossip keys. To do: A new
    /// Secret does not change the key: see [a new gossip key](../security.md#a-new-gossip-key). If
    /// only one of the two has a key, see [a gossip key on some
    /// servers](../runbook.md#a-gossip-key-on-some-servers).
    GossipKeyDiffers => TryAgain,
    /// The agent accepts connections, but does not answer.
    /// To do: Nothing: the liveness probe restarts it.
    AgentHangs => No,
    /// The agent does not answer. To do: See the agent's log. If Consul's API uses another port or
    /// TLS, set `CONSUL_HTTP_ADDR`. If it demands a client certificate, set `CONSUL_CLIENT_CERT` and
    /// `CONSUL_CLIENT_KEY`.
    AgentUnavailable => Unavailable,

    // Reasons that `convene sync` reports about an application's Pod.
    /// An annotation of the Pod is wrong, or Consul's DNS cannot resolve the name of the service.
    /// To do: Correct the annotation as the message says: see
    /// [annotations](labels.md#pods-of-applications), or for a server
    /// [stop](servers.md#stop).
    AnnotationInvalid => Usage,
    /// The agent refuses to register the Pod's service, or to say whether Consul has it. To do: If
    /// Consul uses ACLs, give the token of `convene sync` its [policy](../security.md#tokens).
    /// Otherwise correct the service as the message says.
    ServiceRefused => Unavailable,
    /// A health check of the node is critical in Consul, so Consul's clients find no service of the
    /// node. The Pod's readiness gate stays closed. To do: Repair what the check reports. If it is
    /// `Serf Health Status`, wait until the node's agent has joined again.
    NodeCritical => Unavailable,

    // Reasons that `convene secrets` reports.
    /// The private key of the certificate authority was lost, so there is a new authority. Agents
    /// trust both. To do: Give the ConfigMap `consul-ca` to applications and to clients in other
    /// namespaces again.
    AuthorityReplaced => Done,
    /// The certificate authority ends within 90 days. Then the servers refuse each other. To do:
    /// [Replace it](../security.md#a-new-certificate-authority).
    AuthorityEnds => Done,
    /// Somebody has replaced the management token. The running servers still have the old one in
    /// memory. To do: Restart the servers, then [delete the old
    /// token](../security.md#a-lost-or-stolen-management-token).
    ManagementTokenReplaced => Done,
    /// Consul does not know the token in the Secret `consul-management-acl`. To do: Restart the
    /// servers: the next leader creates the token.
    ManagementTokenUnknown => TryAgain,
    /// Consul refuses to create or to read a policy or a token. To do: Correct what Consul's answer
    /// in the message names.
    AclRefused => Unavailable,
    /// A Secret or ConfigMap lacks something, or convene cannot use its content. convene never
    /// replaces such an object. Or TLS between `convene secrets` and the servers fails. To do:
    /// Correct the object as the message says. To get a new one, delete it.
    SecretUnusable => NeedsPerson,

    // Reasons for which `convene inject` prints no manifest.
    /// `convene inject` finds no safe place for convene in the container's command, or cannot tell
    /// whether the agent is a server. To do: Change the command as the message says.
    CommandUnclear => No,
    /// The manifest has a version of Consul that does not work with convene. To do: First upgrade
    /// Consul to the version in the message.
    ConsulTooOld => No,
    /// The manifest runs `consul agent -dev`, which keeps no data. To do: Run a server with a data
    /// directory, such as `consul agent -server -data-dir=/consul/data`.
    ConsulWithoutData => No,
    /// A Service already has the name that convene needs for a server's own Service. To do: Rename
    /// the Service in the message.
    ServiceExists => No,

    // Reasons that a person should look at.
    /// convene cannot read a part of the configuration, or does not know a setting. To do: Correct
    /// what the message names. Until then, convene ignores that part. If it cannot do without, it
    /// [starts the command unchanged](agent.md#the-agents-configuration).
    ConfigurationUnclear => Usage,
    /// A flag of the agent overrides a setting of convene, since `convene init` can only write a
    /// file. To do: Remove the flag from the commands of both containers.
    SettingOverridden => Usage,
    /// Consul has ACLs, and convene has no token. The message says what convene cannot do. To do:
    /// Give convene [a token](../security.md#tokens).
    TokenMissing => Usage,
    /// A variable such as `CONSUL_LOCAL_CONFIG` has no effect, since only the entrypoint of Consul's
    /// image reads it. To do: Remove the variable, or use a flag or a configuration file. In a
    /// running cluster, first check that servers with and without these settings work together.
    VariableIgnored => Usage,
    /// A flag, a variable or the agent's command is wrong.
    /// To do: Correct the value: the message says what is allowed.
    InvalidConfiguration => Usage,
    /// No cluster exists yet, and this server does not know how many servers must form one. So it
    /// only tries to join other servers. To do: Set `bootstrap_expect` or `--expect=N`. This is not
    /// needed if another server has `bootstrap_expect`.
    ExpectUnknown => Usage,
    /// `CONSUL_HTTP_ADDR` is the address of another server's agent.
    /// To do: Remove this variable, or set it to the address of this Pod's agent.
    AgentNotLocal => Usage,
    /// The files of the certificates are missing or do not work. convene uses the last certificate
    /// that worked, or none. To do: Repair the files before the agent restarts.
    CertificateUnusable => Unavailable,
    /// The Kubernetes API does not answer.
    /// To do: Repair the API. A server with data starts anyway.
    KubernetesUnavailable => Unavailable,
    /// convene could not find out whether the server has its own Service.
    /// To do: Repair the Kubernetes API or DNS. Until then, the server keeps its last address.
    ServiceUnknown => Unavailable,
    /// The server cannot be reached through its own Service. To do: Compare the Service with
    /// `deploy/server/services.yaml`: ports, selector, `publishNotReadyAddresses`, `ipFamilyPolicy`.
    ServiceUnreachable => Unavailable,
    /// Nothing has answered at a server's address for three seconds. So the leader marked the server
    /// as not ready: see [a node dies](servers.md#a-node-dies). To do: Repair the server's
    /// node, or the network.
    ServerSilent => Unavailable,
    /// The server could not leave the cluster. To do: Repair the other servers. If this server does
    /// not return, remove its Raft peer: `consul operator raft remove-peer -id=ID`.
    NotLeft => TryAgain,
    /// The agent did not stop in time, so it was killed.
    /// To do: Nothing: Consul sometimes hangs when it stops. Killing the agent then loses no data.
    AgentKilled => TryAgain,
    /// Only a restart of the agent helps: it has lost the cluster, its volume was full, it leads
    /// while its disk hangs or its replication is stuck, or its leave broke off.
    /// To do: If convene restarts the agent again and again, see the agent's log.
    AgentRestarted => TryAgain,
    /// The leader has stopped sending its log to a server whose volume was full. So it transfers
    /// leadership, or restarts its agent.
    /// To do: Nothing.
    ReplicationStuck => TryAgain,
    /// The leader's disk is very slow, and those of a majority are fast. So the leader transfers
    /// leadership. To do: Repair the disk. Without `operator:write`, transfer leadership yourself.
    DiskSlow => Unavailable,
    /// The leader's entries have reached no majority for 30 s, although its heartbeats arrive. To
    /// do: Check the MTU between the servers. If only the leader's node is affected, delete its Pod.
    NotReplicated => Unavailable,
    /// A bug has ended a part of convene, which starts again. The agent keeps running. To do: Report
    /// the lines before this one.
    InternalError => Unavailable,
    /// The server's own Service was created again, and has another address. So the agent restarts
    /// with the new address, as soon as the other servers have a majority without this server.
    /// To do: Nothing.
    AddressChanged => TryAgain,
    /// The StatefulSet was scaled before a cluster had formed, so the agent restarts with a new
    /// `bootstrap_expect`. To do: Nothing: Kubernetes restarts the container.
    ExpectChanged => TryAgain,
    /// The load balancer of the server's own Service has a host name instead of an address. To do:
    /// Use a load balancer that reports an IP address, or set `advertise_addr` for each server.
    LoadBalancerNamed => NeedsPerson,
    /// Another process uses the port of `--probe-port`.
    /// To do: Choose a free port. With `hostNetwork`, each Pod of a node needs a port of its own.
    ProbePortUnavailable => Unavailable,
    /// The data directory does not exist or cannot be read. To do: Mount the volume at the data
    /// directory, and give the agent's user the right to read and write there.
    DataDirUnusable => NeedsPerson,
    /// The data is not on the Pod's volume, so it is lost with the Pod. To do: Mount the volume at
    /// the data directory. To keep existing data, run `consul snapshot save` before that, and
    /// `consul snapshot restore` afterwards.
    DataNotPersistent => NeedsPerson,
    /// Somebody has deleted the PersistentVolumeClaim of a running server. Kubernetes deletes the claim
    /// and its data when the Pod stops. To do: If the other servers are ready, nothing: this server
    /// then joins as an empty one. Otherwise keep the volume with the command in the message.
    ClaimTerminating => NeedsPerson,
    /// Too few servers have data to elect a leader, and the data of the others is lost. So the empty
    /// servers vote, and the cluster continues without the writes that only the lost volumes had. To
    /// do: Check whether your applications miss a write.
    DataLost => NeedsPerson,
    /// In a recovery, Consul 1.22 and later drops the newest intentions, proxies and configuration
    /// entries, and convene cannot prevent that here. To do: Follow the message. After the recovery,
    /// [get the entries back](../runbook.md#intentions-are-missing-after-a-recovery).
    RecoveryDropsEntries => NeedsPerson,
    /// Consul would crash at each start with `peers.json`, since a large value is not in a snapshot
    /// yet. To do: Follow the message, or hold [an election](../recovery.md#an-election-instead).
    RecoveryWouldCrash => NeedsPerson,
    /// The volume is full or read-only. To do: Free space, or give the agent's user the right to
    /// write there. A server with data starts anyway.
    VolumeNotWritable => CannotWrite,
    /// convene's state file on the volume is damaged. Consul's data is not. To do: If the server
    /// does not start, see [a damaged state file](../runbook.md#a-damaged-state-file).
    StateFileDamaged => NeedsPerson,
    /// The volume belongs to another server. To do: Mount this server's volume, or see [restored
    /// volumes](../runbook.md#restored-volumes).
    VolumeOfAnotherServer => NeedsPerson,
    /// The command does not exist.
    /// To do: Correct the command after `--`.
    CommandNotFound => NotFound,
    /// The command cannot be executed.
    /// To do: Make the file executable, or use a program for this CPU architecture.
    CommandNotExecutable => NotExecutable,
    /// The system could not start a process.
    /// To do: Check the limits for processes and memory.
    CommandNotStarted => Unavailable,
}

impl Reason {
    /// Whether a person can end this wait with the file `convene/start-now`. Data that is old or in
    /// use never starts.
    pub const fn can_be_overridden(self) -> bool {
        matches!(
            self,
            Self::ClusterMarkerExists
                | Self::ClusterMarkerUnreadable
                | Self::DiscoveryFailed
                | Self::LeadersDiffer
                | Self::LoadBalancerPending
                | Self::NoLeader
                | Self::PeerUnknown
                | Self::PredecessorListed
        )
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}
