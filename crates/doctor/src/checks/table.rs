//! The table of all checks, and the functions that run them.

use super::check::{Check, CheckInput, CheckOutcome, Finding, OutageRelevance, Severity};
use super::{
    Problem, agents, applications, auto_repair, backups, catalog, certificates, clients, crashes,
    disks, exposure, foreign, hidden_servers, host_path, identity, liveness, logs, manifests, mesh,
    name_collision, namesake_service, pods, readiness, released_volumes, role_coverage, secrets,
    server_port, services, setup, tokens, wiring, wrong_answers, zones,
};
use convene_cluster::model::slow::SETTLE_TIME;
use convene_cluster::model::{View, WriteAvailability};
use convene_report::Advice;

macro_rules! checks {
    ($($reason:ident $severity:ident $relevance:ident [$($need:ident),*] $find:path, $description:literal $(, explained_by [$($cause:ident),+])? $(, resolved_by_inject = $is_resolved:literal)?;)+) => {
        /// All checks, most urgent first.
        pub const CHECKS: &[Check] = &[$(Check {
            problem: Problem::$reason,
            reason: stringify!($reason),
            severity: Severity::$severity,
            relevance: OutageRelevance::$relevance,
            description: $description,
            needs: &[$(CheckInput::$need),*],
            explained_by: &[$($(Problem::$cause),+)?],
            is_resolved_by_inject: false $(|| $is_resolved)?,
            find: $find,
        },)+];
    };
}

// Each row has the problem, its severity, its `OutageRelevance`, the inputs that are needed to rule
// it out, the function that looks for it, its description, any errors that explain it, and whether
// `inject` resolves it.
checks! {
    TwoClusters Error Outage [Agents] agents::two_clusters,
        "The servers belong to different clusters.";
    ForeignServers Error Related [Agents, AllPods] foreign::foreign_servers,
        "Servers of another cluster are Raft peers of this one, so either cluster can overwrite \
         the other's data.";
    DiskFull Error Cause [ContainerFiles, Logs, Agents] disks::disk_full,
        "A server's disk is full, so it can neither vote nor persist writes.";
    LogSealed Error Cause [Logs, Agents] disks::log_sealed,
        "A server's disk was full, and its Raft log rejects all writes until the agent restarts.";
    NotStoring Error Related [Agents] disks::disk_hangs,
        "A server's disk hangs, so the server does not count toward the quorum. If it is the \
         leader, Consul accepts no writes.";
    NotStoring Error Related [Agents] disks::log_stalled,
        "A server's Raft log is stalled behind the leader's, so the server does not count toward \
         the quorum.",
        explained_by [
            DiskFull, LogSealed, CertificateRejected, ServerPortClosed, DataDiverged,
            GossipKeyDiffers, WrongDatacenter, SameNodeId, SameNodeName, ServerService,
            AuthorityEnds
        ];
    WritesHang Error Outage [Agents] agents::writes_hang,
        "The leader responds, but does not complete writes, so Consul accepts none.",
        explained_by [NotStoring, DiskFull, LogSealed];
    OutOfMemory Error Cause [] crashes::out_of_memory,
        "A server ran out of memory and was killed by the kernel.";
    AuthorityEnds Error Cause [ContainerFiles] certificates::ca_expired,
        "The CA certificate has expired, so the servers reject each other's new connections.";
    CertificateRejected Error Cause [Logs, ContainerFiles] certificates::certificate_rejected,
        "The servers reject each other's TLS certificates.",
        explained_by [WrongDatacenter, AuthorityEnds];
    ServerService Error Cause [Services] services::advertised_service,
        "A server advertises a Service that routes only to ready Pods, so its peers cannot reach \
         it after a restart.";
    ServerPortClosed Error Cause [Logs, Agents] server_port::server_port_closed,
        "The servers are running, but cannot connect to each other's RPC port.",
        explained_by [ServerService];
    DataNotReadable Error Cause [Logs] disks::data_not_readable,
        "The agent cannot start, because it lacks permission to open its data directory.";
    ProbeKillsServers Error Cause [Events, Agents] liveness::probe_kills_servers,
        "Kubernetes restarts healthy servers, because their liveness probe fails.";
    VolumesOnOneNode Error Cause [VolumeNodeAffinity, Claims] disks::volumes_on_one_node,
        "The volumes of several servers are bound to the same node, but Pod anti-affinity \
         forbids the servers from sharing it.";
    VolumeOfAnotherServer Error Cause [] host_path::swapped_directories,
        "Servers have returned on each other's nodes, and refuse the data in the `hostPath` volume.";
    DataDiverged Error Cause [Agents, Token] disks::data_diverged,
        "A server has data that the leader lacks. This happens when a stale disk returns after a \
         recovery.";
    LeaderNotTracked Error Cause [Agents] agents::leader_not_tracked,
        "A server follows the leader, but fails requests with HTTP 500: \"Raft leader not found \
         in server lookup mapping\".";
    NodeIdChanged Error Cause [Events] identity::waits_with_new_id,
        "Servers are waiting to start, because `-node-id` does not match the node ID in their \
         data directory.";
    ClusterMarkerRefused Error Cause [Events] pods::marker_refused,
        "Servers are waiting to start, because the Kubernetes API rejects writes to the cluster \
         marker.";
    NotAServer Error Related [ContainerFiles] wiring::not_a_server,
        "The agents run as clients, because their command lacks `-server`.";
    ConfigNotLoaded Error Related [ContainerFiles] wiring::config_not_loaded,
        "The agents do not load the config file that `convene init` writes.";
    InitMismatch Error Related [ContainerFiles] wiring::init_mismatch,
        "The init container and the agent disagree on `-server` or on the data directory.";
    KubernetesUnavailable Error Related [Logs, ContainerFiles] wiring::api_unavailable,
        "The servers cannot reach the Kubernetes API, which delays or blocks their start.";
    OrderedStart Error Related [] wiring::ordered_start,
        "With `podManagementPolicy: OrderedReady`, Kubernetes waits for the first server to be \
         ready, but that server needs the others.";
    DiscoveryFailed Error Related [Logs, ContainerFiles] wiring::discovery_failed,
        "The servers cannot look each other up, because DNS or the Kubernetes API returns an error.";
    NoServerFound Error Related [Logs, ContainerFiles] wiring::no_server_found,
        "The DNS name or selector for discovery matches none of the servers.";
    GossipUnreachable Error Related [Logs, ContainerFiles] wiring::gossip_unreachable,
        "The servers cannot reach each other's gossip port, so they cannot join.",
        explained_by [ServerService];
    PeerUnreachable Error Related [Logs, ContainerFiles] wiring::peer_unreachable,
        "The servers discover each other, but get no response on the server RPC port.",
        explained_by [ServerPortClosed, ServerService];
    TooFewServers Error Related [Logs, ContainerFiles] wiring::too_few_servers,
        "Discovery returns fewer servers than a new cluster needs.";
    ExpectUnknown Error Related [Logs, ContainerFiles] wiring::expect_unknown,
        "No server has `--expect` or `bootstrap_expect`, so no cluster forms.";
    VolumeReleased Error Related [Agents, Marker] released_volumes::volume_released,
        "Consul has no leader, and a retained volume still has the latest data of a server whose \
         PVC was deleted.";
    QuorumLost Error Outage [Agents] agents::quorum_lost,
        "Too few voters are reachable to elect a leader.",
        explained_by [VolumeOfAnotherServer];
    NoLeader Error Outage [Agents] agents::no_leader,
        "The servers do not agree on a leader, so Consul accepts no writes. They may be \
         starting, holding an election, or unable to reach each other.",
        explained_by [
            TwoClusters, QuorumLost, NotBootstrapped, VolumesEmpty, ClusterMarkerRefused,
            NodeIdChanged, RaftLogMissing, VolumeOfAnotherCluster, VolumeOfAnotherServer
        ];
    NotBootstrapped Error Outage [Agents] agents::not_bootstrapped,
        "The servers are running, but have never bootstrapped a cluster.";
    WrongDatacenter Error Cause [Logs] logs::wrong_datacenter,
        "The servers are configured for different datacenters, so they cannot join each other.";
    GossipKeyDiffers Error Cause [ContainerFiles, Agents] secrets::stale_key_blocks_join,
        "Some servers use a stale gossip key from their volumes, and others the configured key, so \
         they cannot join each other.";
    GossipKeyDiffers Error Related [Logs] logs::gossip_key_differs,
        "The servers have different gossip keys, or only some have one, so they cannot join each \
         other.";
    SameNodeId Error Cause [Logs, ContainerFiles] identity::same_node_id,
        "Two servers have the same node ID, so they cannot join each other.";
    SameNodeName Error Cause [ContainerFiles] identity::same_node_name,
        "Two servers have the same node name, so they cannot join each other.";
    TokenUnknown Error Related [Logs] logs::token_unknown,
        "The servers use an ACL token that does not exist in Consul.";
    SecretUnusable Error Related [Logs] secrets::unusable_secret,
        "The `consul-secure` Deployment, which manages the cluster's credentials, cannot use a \
         Secret or a certificate.";
    SecretUnusable Error NotUrgent [ContainerFiles, Agents] secrets::gossip_not_encrypted,
        "Gossip is not encrypted, because the servers' Secret contains no usable key.";
    VolumesEmpty Error Outage [Events] pods::volumes_empty,
        "The volumes of the running servers are empty, although a cluster existed before. The \
         servers are waiting instead of bootstrapping a new cluster.";
    RaftLogMissing Error Cause [Events] pods::raft_log_missing,
        "A server has lost its Raft log, but still has a snapshot or WAL segments. It is waiting \
         instead of bootstrapping a new cluster over them.";
    VolumeOfAnotherCluster Error Cause [Events] pods::volume_of_another_cluster,
        "A server's volume and the other servers belong to different clusters. It is waiting, \
         because one cluster would overwrite the other.";
    PodNotRunning Error Cause [Events] pods::not_running,
        "A server's Pod is missing or fails to start.",
        explained_by [DataNotReadable, VolumesOnOneNode, OutOfMemory, VolumeOfAnotherServer];
    PodNotDeleted Error Cause [] readiness::not_deleted,
        "A server's Pod is stuck in Terminating, so Kubernetes cannot create its replacement.";
    PodNotReady Error Related [] readiness::node_unreachable,
        "A server's node is unreachable.",
        explained_by [PodNotDeleted];
    PodNotReady Error Related [] readiness::not_ready,
        "A server has not been ready for over a minute, which is longer than a normal startup.",
        explained_by [
            DiskFull, LogSealed, NotStoring, CertificateRejected, ServerPortClosed, PodNotDeleted,
            AuthorityEnds, RaftLogMissing, VolumeOfAnotherCluster, VolumeOfAnotherServer
        ];
    ProbePort Error Related [] manifests::probe_port,
        "The probes use a port that `convene run` does not listen on.";
    ServerService Error Related [Services] services::server_service,
        "A server is unreachable through its per-Pod Service.";
    ServerService Error Related [Services, ContainerFiles, Agents] services::deleted_service,
        "A server advertises an address that its per-Pod Service no longer has, so its peers cannot \
         open new connections to it. The next restart or election can end all writes.";
    BootstrapForced Error Related [] setup::bootstrap_forced,
        "The agent has `-bootstrap` or `-bootstrap-expect=1`, which `convene init` cannot \
         override. A server with an empty disk would bootstrap a second cluster, so it cannot \
         start.";
    DataNotPersistent Error Related [ContainerFiles] manifests::data_outside_volume,
        "The servers have persistent volumes, but store their data elsewhere. The data is lost \
         when their Pods are deleted.";
    OpenApi Error NotUrgent [Token, Services, Ingresses] exposure::open_api,
        "Consul's API is reachable from outside the Kubernetes cluster without an ACL token.";
    OpenApi Error NotUrgent [Token, AllPods] exposure::open_host_port,
        "A host port exposes Consul's API on a node's address, without an ACL token.";
    DiskNearlyFull Warning Related [ContainerFiles] disks::disk_nearly_full,
        "A server's disk is nearly full. The server stops working when it fills up.",
        explained_by [DiskFull];
    CertificateUnusable Warning Related [ContainerFiles] certificates::certificate_unsupported,
        "convene cannot use a server's certificate. Consul itself is not affected, but with \
         convene, each shutdown takes the whole grace period, and a server without data waits.";
    CertificateUnusable Warning Related [ContainerFiles] certificates::tls_files_unusable,
        "A running server's TLS files are missing, invalid or not trusted by the other servers, so \
         it cannot rejoin after a restart.",
        explained_by [AuthorityEnds, CertificateRejected];
    AuthorityEnds Warning NotUrgent [ContainerFiles] certificates::ca_expiring,
        "The CA certificate expires within 90 days. After that, the servers reject each other's \
         connections.";
    CertificateEnds Warning NotUrgent [ContainerFiles] certificates::certificate_expiring,
        "A server's certificate expires soon and has not been renewed.";
    NodeIdChanged Warning Related [Logs, Agents] identity::started_with_new_id,
        "`-node-id` has changed. If all node IDs change at the same time, the cluster may be \
         unable to elect a leader.";
    RescueUnfinished Warning Related [] manifests::rescue_unfinished,
        "`convene rescue` is running or was interrupted, so Consul may lack its data even if all \
         servers are Ready.";
    UpdatesPaused Warning NotUrgent [] manifests::updates_paused,
        "`convene rescue` left the update strategy set to `OnDelete`, so rollouts do not replace \
         any Pods.";
    AutoRepairDisabled Warning Related [] auto_repair::disabled,
        "Auto-repair is disabled, so convene does not replace a leader with a hung disk or restart \
         a stuck agent.";
    Unprotected Warning Related [Events] pods::unprotected,
        "convene could not read a server's configuration, so it started the agent unchanged and \
         does not protect this server during startup or shutdown.";
    ConveneRemoved Warning NotUrgent [Marker, ContainerFiles] setup::convene_removed,
        "The servers have a cluster marker, but no longer run convene, as after a `helm upgrade` \
         without the post-renderer.";
    VariableIgnored Warning Related [Variables] setup::variable_ignored,
        "Some environment variables have no effect, because only the Consul image's entrypoint \
         reads them, and the container's command bypasses it.";
    GracePeriod Warning NotUrgent [] setup::grace_period,
        "The Pods' termination grace period is shorter than `--grace-period`, which convene uses \
         if it cannot read the Pod. Kubernetes can then kill a server while it is leaving, so a \
         scale-down can leave the cluster without a leader.";
    TokenMissing Warning NotUrgent [Token, Variables, ConveneToken, ContainerFiles]
        tokens::token_missing,
        "ACLs are enabled, but convene has no token, or one that lacks its permissions. Servers \
         still start and leave, but with less protection.";
    TokenUnknown Warning NotUrgent [ContainerFiles] tokens::token_unknown,
        "convene's ACL token does not exist in Consul. Servers still start and leave, but with \
         less protection.";
    NoServerFound Warning Related [ContainerFiles, Agents] wiring::no_server_found_while_healthy,
        "Discovery matches none of the servers, so a server that loses its disk cannot find its \
         cluster again.";
    DiscoveryFailed Warning Related [ContainerFiles, Agents] wiring::discovery_failed_while_healthy,
        "Discovery fails, so a server that loses its disk cannot find its cluster again.";
    KubernetesUnavailable Warning Related [ContainerFiles, Agents]
        wiring::api_unavailable_while_healthy,
        "The servers cannot use the Kubernetes API, so they restart without the restart lock, and \
         cannot detect a scale-down.";
    HeadlessService Warning Related [Services, Marker] services::headless_service,
        "The servers cannot discover each other through their Service until they are ready.";
    HeadlessService Warning Related [Services, ContainerFiles, Agents] hidden_servers::hiding_service,
        "The servers wait for servers outside their StatefulSet, which cannot join through a \
         Service that routes only to ready Pods.";
    ReadinessProbe Warning NotUrgent [Marker] manifests::readiness_probe,
        "During a rollout, Kubernetes can restart a server before the previous one is a voter \
         again.",
        resolved_by_inject = true;
    ReadinessProbe Warning NotUrgent [Services] wrong_answers::early_readiness,
        "A restarted server keeps its vote, and passes its readiness probe before it has caught \
         up. Its Services then return errors, or deny data that exists.";
    WrongAnswers Warning NotUrgent [Services, Token, ContainerFiles] wrong_answers::no_read_limit,
        "convene cannot make a restarted server refuse reads until it has caught up. Client agents \
         can then deny data that exists, for example with NXDOMAIN.";
    MinReadySeconds Warning NotUrgent [] manifests::min_ready_seconds,
        "convene does not need `minReadySeconds`. It slows every rollout, and from Kubernetes 1.37 \
         lets a rollout replace all recently started servers at once.";
    UpdateStrategy Warning NotUrgent [] manifests::update_strategy,
        "A rollout replaces several servers at once, which can cost the quorum.";
    HostNetworkDns Warning Related [Marker] manifests::host_network_dns,
        "Servers with `hostNetwork` cannot resolve Service names.";
    OrderedStart Warning Related [] wiring::ordered_start_risk,
        "Kubernetes starts the servers one at a time, but the first one cannot become ready \
         without the others.";
    LivenessProbe Warning Related [] manifests::liveness_probe,
        "The liveness probe fails without a leader, so Kubernetes restarts the servers before \
         they can elect one.",
        resolved_by_inject = true;
    Sidecar Warning Related [] mesh::intercepted,
        "A service mesh intercepts the servers' traffic. It accepts connections for a \
         server that is down, and can cut a server off from its peers or the Kubernetes API.";
    SidecarNotStopped Warning Related [ContainerFiles] readiness::sidecar_not_stopped,
        "A terminating server's agent has exited, but another container ignores SIGTERM. The server \
         stays down until the grace period ends.";
    DeadVoter Warning NotUrgent [Token] agents::dead_voter,
        "A server is permanently lost, but still counts as a voter.";
    CatalogStale Warning NotUrgent [Token] catalog::stale_entries,
        "The catalog lists an earlier server under a running server's name, as after a restore, so \
         DNS returns a dead address for `consul.service.consul`.";
    DeadNonVoter Warning NotUrgent [Token] agents::dead_non_voter,
        "Raft still lists a non-voter that no longer exists, so autopilot reports the cluster as \
         unhealthy.";
    VoterMissing Warning NotUrgent [Token] agents::voter_missing,
        "Some servers of the StatefulSet are not voters, so the cluster may tolerate fewer \
         failures.",
        explained_by [VolumeOfAnotherCluster];
    EvenServers Warning NotUrgent [] manifests::even_servers,
        "An even number of servers adds no fault tolerance: four servers tolerate one failure, \
         just like three.";
    DataNotPersistent Warning Related [ContainerFiles] manifests::data_not_persistent,
        "The servers lose their data when their Pods are deleted.";
    HostPath Warning NotUrgent [] host_path::shared_directory,
        "The servers keep their data in a `hostPath` volume. If they return on each other's nodes, \
         convene refuses to start them, which can cost the quorum.",
        explained_by [VolumeOfAnotherServer];
    ClaimsDeleted Warning NotUrgent [] manifests::claims_deleted,
        "Kubernetes deletes the PVCs when the StatefulSet is scaled down or deleted.";
    ClaimsDeleted Warning NotUrgent [Claims] backups::backups_prunable,
        "The backup volume has the reclaim policy `Delete`, so the backups are lost with their PVC \
         or its namespace, as after `kubectl apply --prune`.";
    ClaimTerminating Warning Related [Claims] pods::claim_terminating,
        "The PVC of a running server has been deleted. The server loses its data when its Pod \
         stops.";
    SameNode Warning NotUrgent [] pods::same_node,
        "Too many servers run on one node. If that node fails, the cluster loses quorum.";
    SameZone Warning Related [Nodes] zones::same_zone,
        "Most servers run in one zone, although other zones are available. If that zone fails, \
         the cluster loses quorum.";
    NameCollision Warning NotUrgent [Marker] name_collision::name_collision,
        "One of your objects has the name of convene's cluster marker or restart lock.";
    ServiceNamedAfterPod Warning Related [Services, ContainerFiles] namesake_service::namesake_service,
        "A Service has the name of a server's Pod, but lacks the server RPC port. Applying \
         convene's per-Pod Service merges the two, so a node port or a load balancer would also \
         expose RPC and gossip.";
    RoleIncomplete Warning NotUrgent [ContainerFiles] wiring::role_incomplete,
        "The servers have a Role, but cannot read their StatefulSet. They do not leave the cluster \
         in a scale-down, which can cost the quorum.";
    RoleIncomplete Warning NotUrgent [ContainerFiles, Roles] role_coverage::role_without_effect,
        "A Role names the servers, but they are denied their Pod, the cluster marker or the \
         restart lock, so they run without the protections that need it.";
    ServerNotInRole Warning NotUrgent [Roles] role_coverage::server_not_in_role,
        "The StatefulSet has more replicas than convene's Role covers. The additional servers \
         cannot read their own Pods, so they cannot tell a restart from a scale-down.";
    ServerAddress Warning NotUrgent [Services] services::server_address,
        "A server gets a new IP address on every restart, which changes the Raft configuration.",
        explained_by [ServerService],
        resolved_by_inject = true;
    ServiceNotAdvertised Warning NotUrgent [Services, Agents] services::service_not_advertised,
        "A server has a per-Pod Service but advertises its Pod IP, so it leaves the cluster on \
         every restart.";
    ServerService Warning Related [Services, ContainerFiles, Agents] services::moved_port,
        "A Service targets one of Consul's default ports, but the servers listen on a different \
         port.";
    AutopilotCleanup Warning NotUrgent [Token, Services] agents::autopilot_cleanup,
        "Consul's autopilot can remove a server from the cluster while that server is restarting.";
    AutopilotCleanup Warning NotUrgent [Token, Services] agents::autopilot_cleanup_off,
        "Autopilot's cleanup is off, and convene does not run, so a server that loses its disk \
         leaves a dead voter behind.";
    GossipKeyDiffers Warning NotUrgent [Logs] logs::clients_gossip_key,
        "Clients cannot join, because their gossip key differs from the servers' key.";
    GossipKeyDiffers Warning NotUrgent [ContainerFiles] secrets::configured_key_ignored,
        "The servers use a stale gossip key from their volumes and ignore the configured key, so \
         clients and servers with a new volume cannot join.";
    ClientsCrash Warning NotUrgent [AllPods] clients::clients_crash,
        "Client agents of this cluster are crash-looping, so their applications cannot reach \
         Consul.";
    ConsulTooOld Warning NotUrgent [Token, ContainerFiles] agents::consul_too_old,
        "A server runs convene with a Consul version that convene does not support. Before 1.15, \
         each restart of the leader pauses writes.";
    WritesFail Warning NotUrgent [Token] agents::writes_fail,
        "With this Consul version, some application writes fail with HTTP 500.";
    LocksWithClients Warning NotUrgent [Token] agents::locks_with_clients,
        "The servers raise `suspicion_mult` so that applications keep their locks during a slow \
         server restart, but clients in the gossip pool override the setting, unless the server \
         has withdrawn from them.";
    PreStopLeave Warning NotUrgent [Services] services::pre_stop_leave,
        "A server leaves the cluster on every restart, although its address is stable.";
    DisruptionBudget Warning NotUrgent [DisruptionBudgets] manifests::no_disruption_budget,
        "No PodDisruptionBudget selects the servers, so a node drain can evict too many of them at \
         the same time.",
        resolved_by_inject = true;
    DisruptionBudget Warning NotUrgent [DisruptionBudgets] manifests::disruption_budget,
        "During a node drain, either too many servers can be evicted at the same time, or none \
         can be evicted at all.";
    BackupOverdue Warning NotUrgent [CronJobs] backups::backup_overdue,
        "Backups have stopped, so a restore would lose everything since the last backup.";
    OpenApi Warning NotUrgent [Token, Services] exposure::open_to_some_networks,
        "A load balancer exposes Consul's API, without an ACL token, to some networks outside \
         the Kubernetes cluster.";
    NotSynced Warning NotUrgent [AllPods] applications::not_synced,
        "Pods with Consul service annotations run on nodes without a Ready `convene sync`, or \
         whose client is cut off from the servers, so their services may not be registered.";
    CpuLimit Warning NotUrgent [] manifests::cpu_limit,
        "A low CPU limit can throttle the leader until it loses leadership.";
}

/// Generic problems that result from any mistake in a new StatefulSet. Until a cluster has formed,
/// the report lists these problems last.
const SYMPTOMS: [Problem; 3] = [
    Problem::NoLeader,
    Problem::NotBootstrapped,
    Problem::PodNotReady,
];

impl Check {
    pub fn run(&self, view: &View) -> CheckOutcome {
        if let Some(mut finding) = self.finding(view) {
            let message = format!("{}\n{}", self.description, finding.message);
            message.trim_end().clone_into(&mut finding.message);
            return CheckOutcome::Yes(finding);
        }
        let missing_inputs: Vec<_> = self
            .needs
            .iter()
            .filter_map(|input| input.why_unavailable(view))
            .collect();
        if missing_inputs.is_empty() {
            CheckOutcome::No
        } else {
            CheckOutcome::Unknown(missing_inputs)
        }
    }

    /// Looks for the problem, except in servers where it is only a symptom of another one.
    pub(super) fn finding(&self, view: &View) -> Option<Finding> {
        let finding = (self.find)(view)?;
        CHECKS
            .iter()
            .filter(|it| it.severity == Severity::Error && self.explained_by.contains(&it.problem))
            .filter_map(|cause| (cause.find)(view))
            .try_fold(finding, |finding, cause| finding.without_servers_of(&cause))
    }
}

/// The result of running all checks.
#[derive(Debug, Default)]
pub struct DoctorReport {
    pub findings: Vec<(&'static Check, Finding)>,
    /// Why some checks were inconclusive, without duplicates.
    pub not_checked: Vec<String>,
    /// The common fix of the findings that `inject` resolves.
    pub inject_advice: Option<Advice>,
}

/// Runs all checks, and drops or reorders findings so that the most useful one comes first.
pub fn examine(view: &View) -> DoctorReport {
    let mut report = DoctorReport::default();
    for check in CHECKS {
        match check.run(view) {
            CheckOutcome::No => {}
            CheckOutcome::Yes(finding) => report.findings.push((check, finding)),
            CheckOutcome::Unknown(reasons) => report.not_checked.extend(reasons),
        }
    }
    if let Some(why) = why_writes_are_unknown(view) {
        report
            .not_checked
            .push(format!("whether Consul accepts writes: {why}"));
    }
    // The checks read the catalog and autopilot's state from this server.
    if let Some((_, agent)) = view.most_current_server() {
        report.not_checked.extend(agent.failed_queries.clone());
    }
    if let Some(error) = &view.objects.client_probe_error {
        report
            .not_checked
            .push(format!("whether every client has joined: {error}"));
    }
    if let Some(error) = &view.objects.consul_secure_log_error {
        report
            .not_checked
            .push(format!("the log of consul-secure: {error}"));
    }
    report
        .not_checked
        .extend(view.servers.iter().filter_map(|server| {
            let error = server.diagnosis_error.as_ref()?;
            Some(format!(
                "convene's discovery, Role and token in {}: {error}",
                server.name
            ))
        }));
    let settling_names = view.settling_servers().join(", ");
    if !settling_names.is_empty() {
        let seconds = SETTLE_TIME.as_secs();
        report.not_checked.push(format!(
            "{settling_names} started or failed less than {seconds} s ago: run this again in {seconds} s"
        ));
    }
    report.not_checked.sort();
    report.not_checked.dedup();
    let findings = &mut report.findings;
    // During an outage, drop non-urgent findings, which would be a distraction.
    if findings
        .iter()
        .any(|(check, _)| check.relevance == OutageRelevance::Outage)
    {
        findings.retain(|(check, _)| check.relevance != OutageRelevance::NotUrgent);
    }
    // If no cluster has formed yet, move the generic symptoms to the end, because any other finding
    // is more likely to be the cause.
    if wiring::has_not_formed(view) {
        findings.sort_by_key(|(check, _)| SYMPTOMS.contains(&check.problem));
    }
    // With two clusters, any restart can destroy data, and other fixes may restart servers. So keep
    // only the `TwoClusters` finding, which comes first because it is first in `CHECKS`.
    if findings
        .iter()
        .any(|(check, _)| check.problem == Problem::TwoClusters)
    {
        findings.truncate(1);
    }
    report.inject_advice = inject_advice(view, findings);
    report
}

/// Returns the advice to run `inject`, if that resolves any of the findings. Never for servers that
/// have convene, or that accept no writes, since `inject` takes a rollout.
fn inject_advice(view: &View, findings: &[(&Check, Finding)]) -> Option<Advice> {
    let helps = findings
        .iter()
        .any(|(check, _)| check.is_resolved_by_inject);
    (setup::is_plain(view) && helps && view.writes() != WriteAvailability::Refused)
        .then(|| services::add_convene_advice(view))
}

fn why_writes_are_unknown(view: &View) -> Option<&str> {
    match view.writes() {
        WriteAvailability::Accepted => view.why_writes_are_doubtful(),
        WriteAvailability::Unknown => view
            .agents()
            .find_map(|(_, agent)| agent.write_error.as_deref()),
        WriteAvailability::Refused | WriteAvailability::SeveralLeaders => None,
    }
}

/// Whether any check for `problem` has a finding. Skips all other checks.
pub fn is_found(view: &View, problem: Problem) -> bool {
    CHECKS
        .iter()
        .any(|check| check.problem == problem && check.finding(view).is_some())
}

/// Returns the findings that keep a server down and will not resolve without intervention.
pub fn causes(view: &View) -> Vec<(&'static Check, Finding)> {
    let mut findings = examine(view).findings;
    // Empty volumes are both an outage and its cause.
    findings.retain(|(check, _)| {
        check.relevance == OutageRelevance::Cause || check.problem == Problem::VolumesEmpty
    });
    findings
}
