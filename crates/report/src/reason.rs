//! The reasons that appear in logs, Events and exit messages, and their exit codes. Each reason is
//! a stable CamelCase word.
//!
//! `docs/reference/reasons.md` is generated from the doc comments here.

use std::fmt;
use std::process::ExitCode;

/// The meaning of convene's exit codes. They follow sysexits.h where possible. The code 128 + n
/// means that signal n terminated the process. Every other code is the agent's own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Code {
    /// The command succeeded.
    Success = 0,
    /// The result is negative: for example, the server is not ready, or `convene doctor` found
    /// problems.
    Negative = 1,
    /// Invalid usage or configuration.
    Usage = 64,
    /// Something that convene needs is not available.
    Unavailable = 69,
    /// The data directory or a snapshot file cannot be written.
    CannotWrite = 73,
    /// Temporary failure. The same command can succeed later.
    TryAgain = 75,
    /// Manual action is needed.
    NeedsOperator = 78,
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
        /// Why something happened. The reason of a failure determines the exit code.
        ///
        /// The variant names are a frozen public interface, because alerts and scripts match on
        /// them. Where a name is ambiguous, its description gives the meaning.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Reason { $($(#[$doc])+ $name,)+ }

        impl Reason {
            /// The exit code of a command that fails for this reason.
            pub const fn exit_code(self) -> Code {
                match self { $(Self::$name => Code::$code,)+ }
            }
        }
    };
}

reasons! {
    // Reasons that report normal events.
    /// The server is a healthy voter.
    Ready => Success,
    /// The server is restarting while its peers keep running. This reason is logged as a warning if
    /// convene timed out waiting for the peers to have quorum without this server, or could not
    /// rule out a scale-down.
    Restarting => Success,
    /// The server left the cluster.
    Left => Success,
    /// The server is stopping without leaving the cluster.
    Stopping => Success,
    /// This server's restart is waiting, because another server holds the restart lock. To do:
    /// Wait. If this takes several minutes, read the log of the server named in the message.
    RestartLockHeld => Success,
    /// The server has delayed its shutdown for 5 s or more. This is a warning, and an Event, if the
    /// other servers have no quorum without it. To do: Bring back the servers that the message
    /// names, and [don't force-delete the Pod](../errors.md#a-pod-stays-terminating).
    ShutdownDelayed => Success,
    /// The server lost its volume and is starting without data, so the leader removed the Raft peer
    /// with this server's previous node ID.
    PredecessorRemoved => Success,
    /// convene marked an unreachable gossip member as `left`, because that server has lost its data
    /// or was scaled down. Its Raft peer can now be removed without waiting for gossip's timeout.
    SuspicionEnded => Success,
    /// A restarting server did not withdraw from the client agents' server lists, or not completely.
    /// The message has the cause. As with plain Consul, clients keep using it until gossip reports
    /// it as failed after about 6 s, which also ends its sessions.
    NotWithdrawn => Success,
    /// convene marked the gossip member at this server's old address as `left`, because the
    /// previous agent had stopped without leaving the cluster. The peers now accept the new address
    /// immediately.
    OldAddressLeft => Success,
    /// `consul force-leave -prune` had erased this running server from the leader's members, so the
    /// leader ignored its joins. convene marked it as `left` there, so that it can join again.
    PrunedMemberLeft => Success,
    /// The gossip member at this server's old address is still listed, because convene could not
    /// mark it as `left`. The agent starts at its new address anyway. To do: Wait a minute. If the
    /// server is still not a voter, look for a second agent with the same name, such as one that
    /// runs on a copy of this server's volume.
    OldAddressKept => Success,
    /// convene moved stale data to `convene/archive` on the volume, or to `raft/convene-archive`
    /// if `raft` is a mount point. To do: Delete the archived data when you no longer need it.
    /// convene never deletes it.
    DataArchived => Success,
    /// The server had stopped while it was loading a restored snapshot or one from the leader.
    /// convene moved that snapshot to `convene/moved-snapshot`, and the server starts with its Raft
    /// log. To do: If a restore failed, [run it again](../backups.md#if-a-restore-is-interrupted).
    SnapshotMovedAside => Success,
    /// convene skipped the check for an interrupted recovery or [an interrupted
    /// restore](../backups.md#if-a-restore-is-interrupted), because a Raft file was unreadable or
    /// damaged, or the log was locked for 5 s. To do: Stop any other agent that uses this volume. If
    /// a restore or a recovery was interrupted, delete this server's Pod.
    SnapshotNotChecked => Success,
    /// Your config selects BoltDB, but the volume has its Raft log in a WAL, which Consul would then
    /// ignore. convene keeps the server on the WAL. To do: To switch to BoltDB, [replace one disk at
    /// a time](../runbook.md#a-disk-or-node-is-permanently-lost).
    RaftLogIgnored => Success,
    /// convene cannot read all of this server's Raft log, so a `peers.json` recovery may drop
    /// entries or crash. To do: After the recovery, [check your
    /// intentions](../recovery.md#intentions-are-missing-after-a-recovery). If Consul crashes,
    /// [recover by election](../recovery.md#recover-by-election).
    RaftLogDamaged => Success,
    /// After a restart, the per-Pod Service did not route to this server within 3 s. The agent
    /// starts at that address anyway, which can cause an election before Consul 1.21. To do: If
    /// this happens at every restart, check how long kube-proxy takes to update its rules.
    ServiceSlow => Success,
    /// You created the file `convene/start-now` on the volume, so convene stopped waiting and
    /// started the agent. To do: Check for missing writes. A write can be missing if it was stored
    /// only on servers that are not running.
    WaitOverridden => Success,
    /// convene cancelled the recovery that `convene recover` had prepared on this volume, because
    /// the cluster has a leader, enough servers have returned to elect one, or a later recovery was
    /// run on another server. Or it deleted the snapshot that an interrupted recovery had left.
    RecoveryVoid => Success,
    /// This server has no leader, but did not join a peer that is a cluster of its own, because
    /// that peer could replace its data. To do: If that peer started with `-bootstrap` on an empty
    /// volume, remove the flag and empty the volume again. Otherwise see [two
    /// clusters](../recovery.md#two-clusters).
    JoinSkipped => Success,
    /// Consul 1.22 and later can drop recent intentions when this server starts. To do: If you use
    /// the service mesh, [protect them](../limits.md#entries-that-consul-drops-at-a-start).
    StartCanDropEntries => Success,
    /// The server answers reads before it has applied its log, so it can give wrong answers for
    /// some seconds. To do: Remove the cause that the message names, or [accept
    /// that](../limits.md#wrong-answers-from-a-restarted-server).
    ReadLimitSkipped => Success,
    /// The ServiceAccount lacks the RBAC permission named in the message. convene continues without
    /// the feature that needs it. If that feature is discovery by label selector, convene cannot
    /// find the servers that way. To do: Unless you omitted the permission on purpose, apply
    /// `deploy/server/access.yaml`, or `deploy/sync/access/access.yaml` for `convene sync`: see
    /// [permissions](permissions.md).
    KubernetesForbidden => Success,
    /// The server has a Role, but may not read its StatefulSet, Pod, cluster marker or restart
    /// lock. To do: Restore the Role's [rules](permissions.md) and its RoleBinding.
    RoleIncomplete => Success,
    /// Your ConfigMap `STATEFULSET-cluster` or Lease `STATEFULSET-restart` has the name of the
    /// cluster marker or the restart lock. convene leaves it unchanged and runs without that
    /// safeguard. If the ConfigMap already holds a marker, convene keeps using it, and Kubernetes
    /// deletes it with the last PVC. To do: Move your data to an object with another name.
    NameCollision => Success,

    // Reasons why convene delays the agent's start.
    /// The state of a peer is unknown, so this server cannot start safely yet. The peer is
    /// unresponsive, has data but is still starting, or does not report the leader. To do: Wait, or
    /// start the peer. If the peer's disk is permanently lost, [replace the
    /// disk](../runbook.md#a-disk-or-node-is-permanently-lost), or remove the peer from the Raft
    /// configuration with the command in the message.
    PeerUnknown => TryAgain,
    /// convene could not discover the other servers, because DNS, the Kubernetes API or another
    /// source did not respond. To do: Fix the source named in the message.
    DiscoveryFailed => TryAgain,
    /// The agent has no leader, and convene found no server for it to join. To do: Correct
    /// `retry_join` or `--discover`, or start a server.
    NoServerFound => TryAgain,
    /// Discovery works, but returns fewer servers than a new cluster or the quorum needs. To do: Set
    /// `podManagementPolicy: Parallel`, look for Pending Pods, and make `--expect` match the
    /// cluster's size. If you have scaled up a single server, start that server, because it has the
    /// data. If you have scaled down a stopped cluster, first scale it to its old size.
    TooFewServers => TryAgain,
    /// Discovery returns other servers, but none of them responds at the server port. To do: Allow
    /// TCP port 8300 between the servers in your NetworkPolicy or firewall.
    PeerUnreachable => TryAgain,
    /// The agent cannot join the other servers at their gossip port. To do: Remove the port from
    /// `--discover` or `retry_join`, or allow TCP and UDP port 8301 between the servers.
    GossipUnreachable => TryAgain,
    /// The volume is empty, but the cluster marker records an existing cluster, so this server does
    /// not bootstrap a new one. To do: Start a server that has the cluster's data. If all data is
    /// permanently lost, see [no volume has data](../runbook.md#no-volume-has-data).
    ClusterMarkerExists => TryAgain,
    /// The volume has no Raft log, but still has a snapshot or WAL segments, so this server does
    /// not bootstrap a new cluster over them. To do: Start a server that has its log. If none has,
    /// see [the Raft log is missing](../runbook.md#the-raft-log-is-missing).
    RaftLogMissing => TryAgain,
    /// convene cannot read or write the cluster marker, the ConfigMap that records whether a
    /// cluster exists. To do: Restore access to the Kubernetes API, or apply the Role in
    /// `deploy/server/access.yaml`.
    ClusterMarkerUnreadable => TryAgain,
    /// Kubernetes rejected a write to the cluster marker. To do: Change the quota, admission policy
    /// or Role named in the message.
    ClusterMarkerRefused => TryAgain,
    /// The volume is empty, but the Raft configuration still lists this server with its previous
    /// node ID. To do: Wait until the leader removes that Raft peer. If this takes more than a
    /// minute, see [Autopilot and dead servers](servers.md#autopilot-and-dead-servers).
    PredecessorListed => TryAgain,
    /// The server joins empty at the address of its old Raft peer, to which the leader may still
    /// send a snapshot. That could crash the agent. To do: Wait. [The
    /// cooldown](servers.md#the-cooldown-after-a-lost-disk) takes at most 32 s.
    PredecessorCooldown => TryAgain,
    /// The servers report different leaders. To do: If they still disagree after a minute, check
    /// the network between them.
    LeadersDiffer => TryAgain,
    /// The volume is empty, and so many voters have lost their data that the others cannot elect a
    /// leader. An empty server's vote could lose writes. To do: Mount the missing volumes again. If
    /// they are permanently lost, run [`convene rescue`](../runbook.md#rescue).
    QuorumLost => NeedsOperator,
    /// The data on the volume is stale, or the volume was reverted to an older copy. Starting with it
    /// could undo acknowledged writes. To do: Wait for a leader, and see [stale
    /// data](../recovery.md#stale-data) or [a reverted volume](../recovery.md#a-reverted-volume).
    VolumeOutdated => TryAgain,
    /// The volume has no server in common with the running cluster, as after a scale-up onto the
    /// PVCs of an earlier installation, or if all other servers were replaced while this one was
    /// down. To do: [Choose which data to keep](../recovery.md#a-volume-of-another-cluster).
    VolumeOfAnotherCluster => TryAgain,
    /// `-node-id` differs from the node ID stored on the volume. To do: Remove that flag.
    NodeIdChanged => TryAgain,
    /// Another server already uses the node ID that this server's `-node-id` flag sets. To do:
    /// Remove that flag.
    SameNodeId => TryAgain,
    /// Another server already uses the node name that this server's `-node` flag sets. To do:
    /// Remove that flag.
    SameNodeName => TryAgain,
    /// The volume is empty and the agent's command has `-bootstrap` or `-bootstrap-expect=1`, so
    /// the agent would form a second cluster. `convene init` cannot override a flag. To do: Remove
    /// the flag from the commands of both containers, and delete the waiting Pods.
    BootstrapForced => TryAgain,
    /// The load balancer of the per-Pod Service has no address yet. To do: Wait a few minutes, then
    /// check the Service's Events. A cluster without a load balancer controller never assigns an
    /// address.
    LoadBalancerPending => TryAgain,
    /// Another process is using the data directory. To do: Wait. After a forced deletion, the old
    /// Pod keeps running until its grace period expires.
    VolumeInUse => TryAgain,

    // Reasons that a probe reports.
    /// No leader is known. To do: Wait 10 s for an election. If there is still no leader, see [no
    /// leader](../runbook.md#no-leader).
    NoLeader => Negative,
    /// The server is not a voter, or the leader lists it with a different address. To do: Wait. A
    /// server becomes a voter 10 to 25 s after it joins, unless it is a read replica.
    NotAVoter => Negative,
    /// The server is a voter, but the leader no longer lists it as a member, as after `consul
    /// force-leave -prune`. To do: Wait while `convene run` rejoins it. If a job prunes failed
    /// members, make it skip the servers, or turn off [the
    /// withdrawal](servers.md#withdrawal-from-the-clients).
    ServerPruned => Negative,
    /// The server has not applied the leader's log yet, so stale reads from it would miss data. To
    /// do: Wait.
    NotCaughtUp => Negative,
    /// The server refuses reads, as it does after a start until it has applied its log. convene
    /// then reloads its config, which can take a few seconds. A leader tries once to transfer its
    /// leadership, 2 s after that request. To do: If this lasts for a minute, search the agent's log
    /// for "Reload config failed", and correct the config. Don't restart the server first, because
    /// that config also fails a start.
    ReadsRefused => Negative,
    /// The server is not persisting new writes: its Raft log has been stalled for 30 s while a
    /// majority commits writes without it. To do: Check whether its disk
    /// [hangs](../runbook.md#a-disk-hangs) or [is full](../runbook.md#the-disk-is-full). After a
    /// restore, it may be [deadlocked](../recovery.md#a-restore-deadlocks-a-server).
    NotStoring => Negative,
    /// A write to the volume has not completed within `--disk-timeout`. To do: Repair [the
    /// disk](../runbook.md#a-disk-hangs). The server then recovers automatically.
    DiskHangs => Unavailable,
    /// The client's member list has no live server. To do: Check whether the servers are ready. If
    /// only their addresses have changed, wait: convene discovers the new addresses automatically.
    NoServerAlive => Negative,
    /// The client can reach the leader, but the servers do not list it as alive, so service
    /// discovery omits its node's services. To do: Wait two minutes while convene rejoins or
    /// restarts the agent. If that does not help, make sure that the servers can reach the client's
    /// gossip port 8301, and that no other agent has the same name.
    NotAMember => Negative,
    /// The agent's gossip key differs from another server's or from the configured one. To do: If
    /// this server [missed a rotation](../recovery.md#a-server-missed-a-gossip-key-rotation), move
    /// its keyring aside. Otherwise follow the steps for [a new gossip
    /// key](../security.md#a-new-gossip-key), because updating the Secret alone does not change an
    /// agent's key. If only one of two agents has a key, see [a gossip key on some
    /// servers](../recovery.md#a-gossip-key-on-some-servers).
    GossipKeyDiffers => TryAgain,
    /// The agent accepts connections, but does not respond. To do: If the container has a liveness
    /// probe, as in the Helm chart, Kubernetes restarts it. Otherwise delete the Pod.
    AgentHangs => Negative,
    /// The agent is unreachable. To do: Read the agent's log. If Consul's API uses another port or
    /// TLS, set `CONSUL_HTTP_ADDR`. If it requires a client certificate, set `CONSUL_CLIENT_CERT`
    /// and `CONSUL_CLIENT_KEY`.
    AgentUnavailable => Unavailable,

    // Reasons that `convene sync` reports about an application's Pod.
    /// A Pod annotation is invalid, or Consul's DNS cannot resolve the service name. To do: Correct
    /// the annotation as described in the message. See the [annotations for application
    /// Pods](labels.md#annotations-for-application-pods), or [how a server
    /// stops](servers.md#shutdown) for `convene.dev/leave`.
    AnnotationInvalid => Usage,
    /// The Pod has service annotations, but `convene sync` does not register Pods of its namespace,
    /// and leaves their readiness gates alone. To do: If you trust the namespace, [add it to the
    /// list](../applications.md#register-pods-as-consul-services).
    NamespaceNotAllowed => Usage,
    /// The agent rejected a request to register or look up the Pod's service. To do: If Consul uses
    /// ACLs, attach the required [policy](../security.md#tokens) to the token of `convene sync`.
    /// Otherwise correct the service as described in the message.
    ServiceRefused => Unavailable,
    /// One of the node's health checks is critical in Consul, so service discovery omits the node's
    /// services. The Pod's readiness gate stays closed. To do: Fix what the check reports. If it is
    /// `Serf Health Status`, wait until the node's agent has rejoined.
    NodeCritical => Unavailable,

    // Reasons that `convene secrets` reports.
    /// convene created a new certificate authority (CA), because the old CA's private key was lost.
    /// Agents trust both CAs. To do: Distribute the ConfigMap `consul-ca` again to applications and
    /// to clients in other namespaces.
    AuthorityReplaced => Success,
    /// The certificate of the certificate authority (CA) has expired, or expires within 90 days.
    /// The servers then reject each other's certificates. To do: [Replace the
    /// CA](../security.md#a-new-certificate-authority).
    AuthorityEnds => Success,
    /// The management token was replaced, but the running servers still have the old one in memory.
    /// To do: Finish [the rotation](../security.md#rotate-the-management-token).
    ManagementTokenReplaced => Success,
    /// Consul is older than 1.17, so its agents have no token for DNS queries. To do: If you use
    /// Consul's DNS, [allow anonymous
    /// lookups](../applications.md#if-lookups-return-nxdomain-with-acls).
    DnsTokenUnsupported => Success,
    /// Consul does not recognize the token in the Secret `consul-management-acl`. To do: Restart
    /// the servers: the next leader creates the token.
    ManagementTokenUnknown => TryAgain,
    /// Consul rejected a request to create or read a policy or a token. To do: Fix the error from
    /// Consul that is quoted in the message.
    AclRefused => Unavailable,
    /// A Secret or ConfigMap is incomplete or invalid, and convene never overwrites such an object.
    /// This reason is also reported if TLS between `convene secrets` and the servers fails. To do:
    /// Correct the object as described in the message, or delete it so that convene creates a new
    /// one.
    SecretUnusable => NeedsOperator,

    // Reasons for which `convene inject` prints no manifest.
    /// `convene inject` cannot safely insert convene into the container's command, or cannot
    /// determine whether the agent is a server. To do: Change the command as described in the
    /// message.
    CommandUnclear => Negative,
    /// Consul is older than 1.15.4. `convene inject` refuses such an image. `convene run` only
    /// warns, but may be unable to transfer leadership. To do: [Upgrade
    /// Consul](../upgrade.md#upgrade-consul), through the versions that `convene inject` lists.
    ConsulTooOld => Negative,
    /// The manifest runs `consul agent -dev`, or a single server without a persistent volume, whose
    /// data the rollout would erase. To do: Replace `-dev` with `-server` and `-data-dir`. [Give a
    /// single server a volume](../storage.md#add-volumes-to-one-or-two-servers), or pass
    /// `--lose-data` if its data is disposable.
    ConsulWithoutData => Negative,
    /// An existing Service has the name that convene needs for a per-Pod Service. To do: Keep the
    /// Service, since a server may advertise its address, and add convene to the manifest by hand.
    ServiceExists => Negative,
    /// Another workload uses the servers' ServiceAccount, so convene's Role would let it take over
    /// the servers. To do: Give the servers a ServiceAccount of their own, as described in the
    /// message.
    ServiceAccountShared => Negative,
    /// `--init-container`, `--token-secret` or `--pod-services=false` conflicts with the manifest.
    /// To do: Change the manifest as described in the message, or omit the flag.
    FlagConflict => Negative,

    // Reasons that need the operator's attention.
    /// convene cannot read part of the configuration, or does not recognize a setting. To do:
    /// Correct the setting named in the message. Until then, convene ignores it. If convene needs
    /// that setting, it [runs the agent's command as given](agent.md#the-agents-configuration),
    /// without managing the agent's startup or shutdown.
    ConfigurationUnclear => Usage,
    /// An agent flag overrides one of convene's settings, because `convene init` can only write a
    /// config file. To do: Remove the flag from the commands of both containers.
    SettingOverridden => Usage,
    /// A server outside Kubernetes is configured to leave on a signal, which skips convene's quorum
    /// check and leadership transfer. To do: Remove the setting named in the message.
    ShutdownBypassed => Usage,
    /// The agent does not load the config file that `convene init` wrote. To do: Add
    /// `-config-file=DATA_DIR/convene/agent.json` as the last flag of the agent's command.
    ConfigNotLoaded => Usage,
    /// The init container and the agent's container disagree on the `-server` flag or on the data
    /// directory. To do: Use the same command and volume mounts in both containers.
    InitMismatch => Usage,
    /// `--expect` is set, but the agent's command starts a client. To do: Add `-server` to the
    /// agent's command, and to its copy in the init container if there is one. For a client, remove
    /// `--expect`.
    NotAServer => Usage,
    /// ACLs are enabled, and convene has no token, or one that lacks its permissions. To do: Give
    /// convene [a token](../security.md#tokens).
    TokenMissing => Usage,
    /// Consul does not know convene's ACL token. To do: Check that it is the token's SecretID, not
    /// its AccessorID. After a snapshot restore, [create the token
    /// again](../statefulset.md#the-acl-token).
    TokenUnknown => Usage,
    /// An environment variable such as `CONSUL_LOCAL_CONFIG` has no effect, because only the
    /// entrypoint of Consul's image reads it. To do: Remove the variable, or move its settings to a
    /// flag or a config file. Before you move them in a running cluster, check that servers that
    /// apply these settings can work with servers that do not apply them yet.
    VariableIgnored => Usage,
    /// A flag, an environment variable or the agent's command is invalid. To do: Correct the value.
    /// The message lists the valid ones.
    InvalidConfiguration => Usage,
    /// No cluster exists yet and the expected number of servers is unknown, so this server only
    /// tries to join others. To do: Set `bootstrap_expect` or `--expect=N`. No action is needed if
    /// another server has `bootstrap_expect`, because that server bootstraps the cluster.
    ExpectUnknown => Usage,
    /// `CONSUL_HTTP_ADDR` is the address of another server's agent.
    /// To do: Remove this variable, or set it to the address of this Pod's agent.
    AgentNotLocal => Usage,
    /// The TLS files are missing or invalid, or convene [does not
    /// support](../limits.md#certificates) the certificate. It falls back to the last one that
    /// worked, if any. To do: Fix the files or reissue the certificate before a server restarts.
    CertificateUnusable => Unavailable,
    /// The Kubernetes API is unavailable, or the Pod's ServiceAccount token is unusable. To do:
    /// Restore access to the API. A server that has data starts without it.
    KubernetesUnavailable => Unavailable,
    /// It is unknown whether the server has a per-Pod Service, because convene could not look it
    /// up. To do: Restore the Kubernetes API or DNS. Until then, the server keeps its last address.
    ServiceUnknown => Unavailable,
    /// The server is unreachable through its per-Pod Service. To do: Compare the Service with
    /// `deploy/server/services.yaml`: ports, selector, `publishNotReadyAddresses`,
    /// `ipFamilyPolicy`. Any `serf_lan_allowed_cidrs` must include its address.
    ServiceUnreachable => Unavailable,
    /// A server has been unreachable for three seconds, so the leader marked its Pod as not ready:
    /// see [a node dies](servers.md#a-node-dies). To do: Repair the server's node or the network.
    ServerSilent => Unavailable,
    /// The server could not leave the cluster. To do: Repair the other servers. If this server does
    /// not return, remove its Raft peer: `consul operator raft remove-peer -id=ID`.
    NotLeft => TryAgain,
    /// The agent did not exit in time and was killed. To do: Nothing. Consul sometimes hangs during
    /// shutdown, and killing it then loses no data.
    AgentKilled => TryAgain,
    /// convene restarted the agent. Possible causes: the agent lost contact with the cluster, its
    /// Raft log did not resume after space was freed on a full volume, it was a leader with a hung
    /// disk or stuck replication, or its attempt to leave the cluster was interrupted. To do: If
    /// this happens repeatedly, read the agent's log.
    AgentRestarted => TryAgain,
    /// Replication to a follower has been stuck since that follower's volume was full. Only an
    /// election resumes it, so convene transfers leadership or restarts the leader's agent. To do:
    /// Nothing.
    ReplicationStuck => TryAgain,
    /// The leader's disk is very slow while a majority of the servers have fast disks, so convene
    /// transfers leadership. To do: Repair the disk. If convene's token lacks `operator:write`,
    /// transfer leadership yourself.
    DiskSlow => Unavailable,
    /// Auto-repair is disabled, so convene skipped the repair that the message names. To do: Repair
    /// the agent yourself, or [enable auto-repair](servers.md#turn-auto-repair-off) again.
    RepairSkipped => Unavailable,
    /// The leader has not replicated any entry to a majority for 30 s, although its heartbeats
    /// arrive. To do: Check the MTU between the servers. If only the leader's node is affected,
    /// delete its Pod.
    NotReplicated => Unavailable,
    /// A task in convene panicked and was restarted. The agent keeps running. To do: Report the
    /// bug, with the preceding log lines.
    InternalError => Unavailable,
    /// The per-Pod Service was recreated with a different address. The agent restarts with the new
    /// address as soon as its peers have quorum without it. To do: Nothing.
    AddressChanged => TryAgain,
    /// The StatefulSet was scaled before a cluster had formed, so the agent restarts with a new
    /// `bootstrap_expect`. To do: Nothing: Kubernetes restarts the container.
    ExpectChanged => TryAgain,
    /// The load balancer of the per-Pod Service has a DNS name instead of the IP address that the
    /// server needs to advertise. To do: Use a load balancer that reports an IP address, or set
    /// `advertise_addr` for each server.
    LoadBalancerNamed => NeedsOperator,
    /// The port set by `--probe-port` is already in use. To do: Choose a free port. With
    /// `hostNetwork`, each Pod on a node needs a different port.
    ProbePortUnavailable => Unavailable,
    /// The data directory does not exist, cannot be read, or has another path in the recovery Pod.
    /// To do: Mount the volume at the data directory, and give the agent's user read and write
    /// permission.
    DataDirUnusable => NeedsOperator,
    /// The file `node-id` is empty, but the volume has data. To do: See [a lost node
    /// ID](../recovery.md#a-lost-node-id).
    NodeIdEmpty => NeedsOperator,
    /// The file `node-id` is missing or invalid, but the volume has data. A single server does not
    /// start without the file, and with an invalid one, a server waits for a leader. To do: See [a
    /// lost node ID](../recovery.md#a-lost-node-id).
    NodeIdLost => NeedsOperator,
    /// The data is not on the Pod's volume, so it is lost with the Pod. To do: Mount the volume at
    /// the data directory. To keep existing data, [save a
    /// snapshot](../backups.md#save-a-snapshot-to-a-file) before you change the mount, and restore
    /// it afterwards.
    DataNotPersistent => NeedsOperator,
    /// The PVC of a running server was deleted. Kubernetes removes the PVC and its data when the
    /// Pod stops. To do: Nothing if the other servers are ready, because this server then rejoins
    /// with an empty volume. Otherwise retain the volume with the command in the message.
    ClaimTerminating => NeedsOperator,
    /// Acknowledged writes may be lost. You let an empty server vote with `convene/start-now`, a
    /// server [without a Raft log](../runbook.md#the-raft-log-is-missing) starts on its snapshot,
    /// or a server starts on [a reverted volume](../recovery.md#a-reverted-volume). To do: Check
    /// whether your applications are missing writes.
    DataLost => NeedsOperator,
    /// This recovery [drops recent intentions](../limits.md#entries-that-consul-drops-at-a-start).
    /// To do: Follow the instructions in the message. After the recovery, [restore the dropped
    /// entries](../recovery.md#intentions-are-missing-after-a-recovery).
    RecoveryDropsEntries => NeedsOperator,
    /// A `peers.json` recovery would crash Consul on every start, because it would replay a chunked
    /// log entry (a large value) that no snapshot covers yet. To do: Follow the instructions in the
    /// message, or [recover by election](../recovery.md#recover-by-election), in which servers with
    /// empty volumes vote for the server that still has the data.
    RecoveryWouldCrash => NeedsOperator,
    /// A recovery would lose the writes in `convene/moved-snapshot`, which is newer than all data in
    /// `raft`. To do: [Move that snapshot back, or delete
    /// it](../recovery.md#a-moved-snapshot-is-newer).
    MovedSnapshotNewer => NeedsOperator,
    /// The volume is full or read-only. To do: Free up space, or give the agent's user write
    /// permission. If the volume has turned read-only, repair it and delete the Pod. A server with
    /// data starts anyway, unless `convene init` must replace the agent's config, for example
    /// because the Pod has a new address.
    VolumeNotWritable => CannotWrite,
    /// convene's state file on the volume is damaged. Consul's data is unaffected. To do: If the
    /// server does not start, see [a damaged state file](../recovery.md#a-damaged-state-file).
    StateFileDamaged => NeedsOperator,
    /// The volume belongs to another server. To do: Give each server its own volume back, as
    /// `convene doctor` shows for a `hostPath`, or see [restored
    /// volumes](../recovery.md#restored-volumes).
    VolumeOfAnotherServer => NeedsOperator,
    /// The command does not exist.
    /// To do: Correct the command after `--`.
    CommandNotFound => NotFound,
    /// The command cannot be executed. To do: Make the file executable, or use a binary for this
    /// CPU architecture.
    CommandNotExecutable => NotExecutable,
    /// The system could not start a process. To do: Check the container's PID and memory limits.
    CommandNotStarted => Unavailable,

    // Reasons of `convene backup`, `convene replace-disk` and `convene rotate`.
    /// The cluster lacks what the command needs, such as the Jobs or the Secrets of convene's
    /// chart. To do: Use the alternative in the message.
    SetupUnsupported => Usage,
    /// The command timed out, or you pressed Ctrl-C. A Job or a restart that has started keeps
    /// running. To do: Run the same command again.
    OperationUnfinished => TryAgain,
    /// A backup or restore Job failed or was deleted. To do: Follow the instructions in its log.
    JobFailed => NeedsOperator,
    /// Another restore was running, so the command only followed that one. To do: Run the command
    /// again if you still need it.
    RestoreInProgress => TryAgain,
    /// Replacing the disk could cost data or the quorum, so nothing was deleted. To do: Follow the
    /// instructions in the message.
    DiskReplacementRefused => NeedsOperator,
    /// A rotation needs all servers to be Ready. To do: Wait or repair them. For a stolen
    /// credential or an expired CA, add `--force`.
    ServersNotReady => TryAgain,
    /// An earlier step of the rotation has not finished. To do: Run the command in the message.
    RotationOutOfOrder => NeedsOperator,
    /// You have provided or extended the object that holds the credential. To do: Put the new value
    /// there, and run the command again.
    CredentialNeeded => NeedsOperator,
    /// A client or a Secret still depends on the old credential. To do: Restart that client, or
    /// change that Secret.
    CredentialInUse => NeedsOperator,

    // Reasons of `convene snapshot`.
    /// `convene snapshot save` got no snapshot from a leader, and saved one server's own data,
    /// which may lack recent writes. To do: Save another snapshot once the cluster is repaired.
    SnapshotStale => Success,
    /// No server is reachable, Consul could not take a snapshot, or the test write before a restore
    /// failed. To do: Follow the instructions in the message.
    SnapshotFailed => Unavailable,
    /// The snapshot could not be written on your machine. An earlier file is unchanged. To do: Free
    /// up space, or choose another directory.
    SnapshotNotWritten => CannotWrite,
    /// The transfer of a snapshot broke off, or you pressed Ctrl-C. An earlier file is unchanged,
    /// and nothing was restored. To do: Run the command again.
    SnapshotInterrupted => TryAgain,
    /// Consul's ACLs denied saving or restoring a snapshot. To do: Set `CONSUL_HTTP_TOKEN` or
    /// `CONSUL_HTTP_TOKEN_FILE` to a management token.
    SnapshotDenied => NeedsOperator,
    /// Consul cannot write the temporary file through which it saves or restores a snapshot. To do:
    /// Mount an `emptyDir` at `/tmp` that has room for the uncompressed data.
    SnapshotTempDirUnusable => NeedsOperator,
    /// The file to restore is damaged, is not a snapshot, or is packed in a way that Consul
    /// rejects, so nothing was changed. To do: Run the command in the message, or use another file.
    SnapshotInvalid => NeedsOperator,
    /// The cluster has no leader or several, so nothing was restored. To do: Run
    /// [`convene rescue`](../runbook.md#rescue) with `--restore`.
    RestoreNeedsLeader => NeedsOperator,
    /// No server in the snapshot is a Raft peer of this cluster, so nothing was restored. To do:
    /// Check the file, the context and the namespace. Then add `--allow-other-servers`.
    RestoreFromOtherServers => NeedsOperator,
    /// The present data could not be saved, so nothing was restored. To do: Remove the cause, or
    /// add `--skip-save`.
    RestoreSaveFailed => NeedsOperator,
    /// Consul could not read the uploaded snapshot, so nothing was restored. To do: Follow Consul's
    /// error in the message.
    RestoreRejected => NeedsOperator,
    /// A restore failed or was interrupted after the upload, so Consul may have replaced its data.
    /// To do: See [If a restore is interrupted](../backups.md#if-a-restore-is-interrupted).
    RestoreUnconfirmed => NeedsOperator,
}

impl Reason {
    /// See [`Self::needs_operator`].
    pub const OPERATOR_WAITS: [Self; 8] = [
        Self::BootstrapForced,
        Self::ClusterMarkerRefused,
        Self::MovedSnapshotNewer,
        Self::QuorumLost,
        Self::RecoveryWouldCrash,
        Self::SameNodeId,
        Self::SameNodeName,
        Self::VolumeOfAnotherCluster,
    ];

    /// Whether the file `convene/start-now` overrides a start decision with this reason, on a server
    /// whose volume has no Raft log. A wait cannot be skipped if the volume is stale or in use.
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
                | Self::QuorumLost
                | Self::RaftLogMissing
        )
    }

    /// Whether only an operator can end a wait that has this reason. Its message begins with the
    /// action.
    pub fn needs_operator(self) -> bool {
        Self::OPERATOR_WAITS.contains(&self)
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}
