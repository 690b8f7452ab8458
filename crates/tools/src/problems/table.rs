//! The table of all problems.

use super::check::{Check, Finding, Kind, Need, Severity, Verdict};
use super::logged::LASTING;
use super::{
    Problem, agents, applications, auto_repair, backups, clients, coverage, crashes, diagnosis,
    exposure, foreign, identity, logs, manifests, pods, secrets, services, setup, wiring, zones,
};
use crate::cluster::ClusterView;

macro_rules! checks {
    ($($reason:ident $severity:ident $kind:ident [$($need:ident),*] $find:path, $description:literal;)+) => {
        /// All checks, the most urgent first.
        pub const CHECKS: &[Check] = &[$(Check {
            problem: Problem::$reason,
            reason: stringify!($reason),
            severity: Severity::$severity,
            kind: Kind::$kind,
            description: $description,
            needs: &[$(Need::$need),*],
            find: $find,
        },)+];
    };
}

checks! {
    TwoClusters Error Outage [Agents] agents::two_clusters,
        "The servers belong to different clusters.";
    ForeignServers Error Related [Agents, AllPods] foreign::foreign_servers,
        "Servers of another cluster are Raft peers of this one, so one cluster can overwrite the \
         data of the other.";
    DiskFull Error Cause [Files, Logs] diagnosis::disk_full,
        "A server's disk is full, so it can neither vote nor save a write.";
    LogSealed Error Cause [Logs] diagnosis::log_sealed,
        "A server's disk was full. Its Raft log refuses all writes until the agent restarts.";
    NotStoring Error Related [Agents] diagnosis::not_storing,
        "A server stores no writes, so it does not count for a majority. If it leads, Consul \
         accepts no writes.";
    OutOfMemory Error Cause [] crashes::out_of_memory,
        "The kernel has killed a server, since it needed more memory than it may have.";
    CertificateRejected Error Cause [Logs] diagnosis::certificate_rejected,
        "The servers do not accept each other's certificates.";
    ServerPortClosed Error Cause [Logs] diagnosis::server_port_closed,
        "The servers run, but cannot connect to each other's server port.";
    DataNotReadable Error Cause [Logs] diagnosis::data_not_readable,
        "The agent may not open its own data, so it does not start.";
    ProbeKillsServers Error Cause [Events] diagnosis::probe_kills_servers,
        "Kubernetes restarts servers that work, since their liveness probe fails.";
    VolumesOnOneNode Error Cause [Volumes] diagnosis::volumes_on_one_node,
        "The volumes of several servers belong to one node, but the servers may not share a node.";
    DataDiverged Error Cause [Agents] diagnosis::data_diverged,
        "A server has data that the leader lacks. This happens if old disks return after a recovery.";
    LeaderNotTracked Error Cause [Agents] agents::leader_not_tracked,
        "A server follows the leader, but answers requests with the status 500: \"Raft leader not \
         found in server lookup mapping\".";
    NodeIdChanged Error Cause [Events] identity::waits_with_new_id,
        "Servers wait, since `-node-id` is not the ID of their data.";
    ClusterMarkerRefused Error Cause [Events] pods::marker_refused,
        "Servers wait, since Kubernetes refuses to write the cluster marker.";
    NotAServer Error Related [Files] wiring::not_a_server,
        "The agents run as clients, because their command lacks `-server`.";
    ConfigNotLoaded Error Related [] wiring::config_not_loaded,
        "The agents do not load the config file that `convene init` writes.";
    InitMismatch Error Related [] wiring::init_mismatch,
        "The init container and the agent differ in `-server` or in their data directory.";
    KubernetesUnavailable Error Related [Logs] wiring::api_unavailable,
        "The servers cannot reach the Kubernetes API, which delays or blocks their start.";
    OrderedStart Error Related [] wiring::ordered_start,
        "With `podManagementPolicy: OrderedReady`, Kubernetes waits for the first server to be \
         ready, but that server needs the others.";
    DiscoveryFailed Error Related [Logs] wiring::discovery_failed,
        "The servers cannot look each other up, because DNS or the Kubernetes API returns an error.";
    NoServerFound Error Related [Logs] wiring::no_server_found,
        "The DNS name or selector for discovery does not lead to the servers.";
    GossipUnreachable Error Related [Logs] wiring::gossip_unreachable,
        "The servers cannot join each other at their gossip port.";
    PeerUnreachable Error Related [Logs] wiring::peer_unreachable,
        "The servers find each other, but get no response at the server port.";
    TooFewServers Error Related [Logs] wiring::too_few_servers,
        "Discovery returns fewer servers than a new cluster needs.";
    ExpectUnknown Error Related [Logs] wiring::expect_unknown,
        "No server has `--expect` or `bootstrap_expect`, so no cluster forms.";
    QuorumLost Error Outage [Agents] agents::quorum_lost,
        "So few voters answer that they cannot elect a leader.";
    NoLeader Error Outage [Agents] agents::no_leader,
        "The servers have no common leader, so Consul accepts no writes: they start, an election \
         is in progress, or they cannot reach each other.";
    NotBootstrapped Error Outage [Agents] agents::not_bootstrapped,
        "The servers answer, but none of them has ever been part of a cluster.";
    WrongDatacenter Error Cause [Logs] logs::wrong_datacenter,
        "The servers are configured for different datacenters, so they do not join each other.";
    GossipKeyDiffers Error Cause [Files] secrets::key_shuts_out,
        "The servers keep an old gossip key on their volumes. A server with a new volume has the \
         key of the settings, so it cannot join.";
    GossipKeyDiffers Error Related [Logs] logs::gossip_key_differs,
        "The servers have different gossip keys, or only some have one, so they do not join each other.";
    SameNodeId Error Cause [Logs] identity::same_node_id,
        "Two servers have the same node ID, so they do not join.";
    SameNodeName Error Cause [Files] identity::same_node_name,
        "Two servers have the same name, so they do not join.";
    TokenUnknown Error Related [Logs] logs::token_unknown,
        "Consul does not know the ACL token that its servers use.";
    SecretUnusable Error Related [] secrets::secure_warns,
        "`consul-secure` cannot use a Secret or a certificate.";
    SecretUnusable Error Later [Files] secrets::gossip_not_encrypted,
        "Gossip is not encrypted, since the servers find no key in their Secret.";
    VolumesEmpty Error Outage [Events] pods::volumes_empty,
        "All volumes are empty, although a cluster had already formed. So the servers wait, and \
         do not form a new cluster.";
    PodNotRunning Error Cause [Events] pods::not_running,
        "A server's Pod is missing, or does not start.";
    PodNotDeleted Error Cause [] pods::not_deleted,
        "A server's Pod is stuck while it terminates, so Kubernetes cannot start the new Pod.";
    PodNotReady Error Related [] pods::not_ready,
        "A server has been unready for over a minute, which is longer than a normal start.";
    ProbePort Error Related [] manifests::probe_port,
        "The probes use a port that `convene run` does not open.";
    ServerService Error Related [Services] services::server_service,
        "A server cannot be reached through its own Service.";
    BootstrapForced Error Related [] setup::bootstrap_flag,
        "The agent has `-bootstrap` or `-bootstrap-expect=1`, which `convene init` cannot \
         override. A server with an empty disk would form a second cluster, so it cannot start.";
    DataNotPersistent Error Related [] manifests::data_beside_volume,
        "The servers have persistent volumes, but keep their data elsewhere. They lose it when \
         their Pods are deleted.";
    OpenApi Error Later [Token, Services, Ingresses] exposure::open_api,
        "Consul's API can be reached from outside of the Kubernetes cluster, without a token.";
    DiskNearlyFull Warning Related [Files] diagnosis::disk_nearly_full,
        "A server's disk is nearly full, and will stop the server.";
    AuthorityEnds Warning Later [Files] diagnosis::authority_ends,
        "The certificate authority ends within 90 days. Then the servers refuse each other.";
    CertificateEnds Warning Later [Files] diagnosis::certificate_ends,
        "A server's certificate ends soon, and nobody has renewed it.";
    NodeIdChanged Warning Related [Logs] identity::started_with_new_id,
        "`-node-id` has changed. If all IDs change at once, there may be no leader.";
    UpdatesPaused Warning Later [] manifests::updates_paused,
        "A rescue has left the update strategy at `OnDelete`, so a rollout replaces no Pod.";
    AutoRepairDisabled Warning Related [] auto_repair::disabled,
        "Auto-repair is disabled, so convene does not replace a leader with a hung disk or restart \
         a stuck agent.";
    Unprotected Warning Related [Events] pods::unprotected,
        "convene could not read a server's settings. So it started the agent unchanged, and does \
         not protect this server when it starts or stops.";
    VariableIgnored Warning Related [Variables] setup::variable_ignored,
        "Variables have no effect, since only the entrypoint of Consul's image reads them, and \
         the container's command goes around it.";
    GracePeriod Warning Later [] setup::grace_period,
        "The Pods' grace period is shorter than convene assumes without its Role. A server can be \
         killed while it leaves, so a scale-down can end without a leader.";
    TokenMissing Warning Later [Token, Variables] setup::token_missing,
        "Consul has ACLs, but convene has no token. Servers still start and leave, but with less \
         protection.";
    KubernetesUnavailable Warning Related [Files] wiring::api_unavailable_while_healthy,
        "The servers cannot reach the Kubernetes API, so they restart slowly, and without the \
         restart lock.";
    HeadlessService Warning Related [Services] services::headless_service,
        "The servers cannot find each other through their Service before they are ready.";
    ReadinessProbe Warning Later [] manifests::readiness_probe,
        "During a rollout, Kubernetes restarts a server before the previous one votes again.";
    HostNetworkDns Warning Related [] manifests::host_network_dns,
        "Servers with `hostNetwork` cannot resolve the names of Services.";
    OrderedStart Warning Related [] wiring::ordered_start_risk,
        "Kubernetes starts the servers one after another, but the first one cannot become ready \
         without the others.";
    LivenessProbe Warning Related [] manifests::liveness_probe,
        "The liveness probe fails without a leader, so Kubernetes restarts the servers before \
         they can elect one.";
    Sidecar Warning Related [] pods::sidecar,
        "A service mesh accepts connections for a server even if it does not run, so the other \
         servers wait in vain for an answer.";
    DeadVoter Warning Later [Token] agents::dead_voter,
        "A server is permanently lost, but still counts as a voter.";
    DeadNonVoter Warning Later [Token] agents::dead_non_voter,
        "Raft still lists a non-voter that no longer exists, so autopilot reports the cluster as \
         unhealthy.";
    VoterMissing Warning Later [Token] agents::voter_missing,
        "Some servers of the StatefulSet do not vote.";
    EvenServers Warning Later [] manifests::even_servers,
        "The number of servers is even, so one adds no safety: four servers survive one \
         failure, just like three.";
    DataNotPersistent Warning Related [] manifests::data_not_persistent,
        "The servers lose their data when their Pods are deleted.";
    ClaimsDeleted Warning Later [] manifests::claims_deleted,
        "Kubernetes deletes the volumes when the StatefulSet is scaled down or deleted.";
    ClaimsDeleted Warning Later [Claims] backups::backups_prunable,
        "`kubectl apply --prune` deletes the backups as soon as the manifests lack their claim.";
    ClaimTerminating Warning Related [Claims] pods::claim_terminating,
        "Somebody has deleted the PersistentVolumeClaim of a running server, which loses its data \
         when its Pod stops.";
    SameNode Warning Later [] pods::same_node,
        "Too many servers run on one node: if that node fails, the cluster loses its quorum.";
    SameZone Warning Related [Nodes] zones::same_zone,
        "Most servers run in one zone, although there are others: if that zone fails, the cluster \
         loses its quorum.";
    ServerNotInRole Warning Later [Roles] coverage::server_not_in_role,
        "The StatefulSet has more replicas than convene's Role covers. The additional servers \
         cannot read their own Pods, so they cannot tell a restart from a scale-down.";
    ServerAddress Warning Later [Services] services::server_address,
        "A server gets a new address at each restart, which changes the Raft membership.";
    ServiceNotAdvertised Warning Later [Services] services::service_not_advertised,
        "A server has a Service of its own, but advertises its Pod's address. So it leaves the \
         cluster at each restart.";
    ServerService Warning Related [Services] services::moved_port,
        "A Service leads to the usual port of Consul, but the servers listen at another one.";
    AutopilotCleanup Warning Later [Token] agents::autopilot_cleanup,
        "Consul's autopilot can remove a server from the cluster while that server only restarts.";
    GossipKeyDiffers Warning Later [Logs] logs::clients_gossip_key,
        "Clients have another gossip key than the servers, so they cannot join.";
    GossipKeyDiffers Warning Later [Files] secrets::key_not_used,
        "The servers keep an old gossip key on their volumes, and ignore that of their settings. \
         So a client, or a server with a new volume, cannot join.";
    ClientsCrash Warning Later [AllPods] clients::clients_crash,
        "Clients of these servers crash again and again, so their applications cannot reach Consul.";
    WritesFail Warning Later [Token] agents::writes_fail,
        "With this version of Consul, some writes of applications fail with the status 500.";
    LocksWithClients Warning Later [Token] agents::locks_with_clients,
        "Applications still lose their locks when a server restarts slowly: the servers' \
         `suspicion_mult` has no effect while clients are members too.";
    PreStopLeave Warning Later [] services::pre_stop_leave,
        "A server leaves the cluster at each restart, although its address stays the same.";
    DisruptionBudget Warning Later [Budgets] manifests::disruption_budget,
        "When nodes are drained, too many servers can stop at once, or no server can stop at all.";
    BackupOverdue Warning Later [Backups] backups::backup_overdue,
        "Backups have stopped, so a restore would lose everything since the last backup.";
    OpenApi Warning Later [Token, Services] exposure::open_to_some_networks,
        "A load balancer lets some networks outside of the Kubernetes cluster use Consul's API \
         without a token.";
    NotSynced Warning Later [AllPods] applications::not_synced,
        "Pods with annotations for Consul run on nodes without `convene sync`.";
    CpuLimit Warning Later [] manifests::cpu_limit,
        "A low CPU limit throttles the leader, which then loses its leadership.";
}

/// The findings that follow from any mistake in a new StatefulSet.
const SYMPTOMS: [Problem; 3] = [
    Problem::NoLeader,
    Problem::NotBootstrapped,
    Problem::PodNotReady,
];

#[derive(Debug, Default)]
pub struct Report {
    pub findings: Vec<(&'static Check, Finding)>,
    /// Why checks have no answer, each reason once.
    pub not_checked: Vec<String>,
}

pub fn examine(view: &ClusterView) -> Report {
    let mut report = Report::default();
    for check in CHECKS {
        match check.run(view) {
            Verdict::No => {}
            Verdict::Yes(finding) => report.findings.push((check, finding)),
            Verdict::Unknown(reasons) => report.not_checked.extend(reasons),
        }
    }
    let changing = view.changing().join(", ");
    if !changing.is_empty() {
        let seconds = LASTING.as_secs();
        report.not_checked.push(format!(
            "{changing} started or failed less than {seconds} s ago: run this again in {seconds} s"
        ));
    }
    report.not_checked.sort();
    report.not_checked.dedup();
    let findings = &mut report.findings;
    // During an outage, advice for later only distracts.
    if findings.iter().any(|(check, _)| check.kind == Kind::Outage) {
        findings.retain(|(check, _)| check.kind != Kind::Later);
    }
    // If no cluster has formed yet, any other finding is more likely to be the cause.
    if wiring::has_not_formed(view) {
        findings.sort_by_key(|(check, _)| SYMPTOMS.contains(&check.problem));
    }
    // While there are two clusters, each restart can destroy data.
    if findings
        .iter()
        .any(|(check, _)| check.problem == Problem::TwoClusters)
    {
        findings.truncate(1);
    }
    report
}

/// Runs only the checks for this problem.
pub fn is_found(view: &ClusterView, problem: Problem) -> bool {
    CHECKS
        .iter()
        .any(|check| check.problem == problem && (check.find)(view).is_some())
}

/// Returns the findings that keep a server from working, whatever the time.
pub fn causes(view: &ClusterView) -> Vec<(&'static Check, Finding)> {
    let mut findings = examine(view).findings;
    // Empty volumes are an outage and its cause at once.
    findings
        .retain(|(check, _)| check.kind == Kind::Cause || check.problem == Problem::VolumesEmpty);
    findings
}
