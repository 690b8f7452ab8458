//! The definition of a check and its three-valued result: no, yes or unknown.

use super::Problem;
use super::log_search::merge_shared;
use convene_cluster::model::{PodState, Server, View};
use convene_pod::checks::may_get_token_from_script;
use convene_report::{Advice, Reason};
use serde::Serialize;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// The cluster or one of its servers is down, or the config exposes or loses data.
    Error,
    /// The cluster may lose its quorum or its data.
    Warning,
}

/// How a problem relates to an outage. Determines whether its finding is shown during an outage,
/// and whether it is reported as the reason why a server is down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OutageRelevance {
    /// Consul accepts no writes.
    Outage,
    /// Keeps a server down, and does not resolve without intervention.
    Cause,
    /// May be relevant to an outage, so it stays visible during one, but is not reported as a
    /// cause.
    Related,
    /// Not urgent, and therefore hidden during an outage.
    NotUrgent,
}

/// A problem that a check has found, with its fix.
#[derive(Debug)]
pub struct Finding {
    /// The affected objects in `kubectl` notation, such as `statefulset/consul-server`.
    pub object: String,
    /// The check's description, followed by details. A check function returns only the details,
    /// which may be empty, and [`Check::run`] prepends the description.
    pub message: String,
    pub fix: Advice,
    /// What `object`, `message` and `fix` were merged from. Empty unless the problem is one of
    /// individual servers.
    parts: Vec<ServerFinding>,
}

/// One server's part of a [`Finding`].
#[derive(Debug)]
struct ServerFinding {
    server: String,
    object: String,
    details: String,
    fix: Advice,
}

/// Whether a check has found its problem.
#[derive(Debug)]
pub enum CheckOutcome {
    No,
    Yes(Finding),
    /// Nothing was found, but some inputs are unavailable, for these reasons.
    Unknown(Vec<String>),
}

/// An input that a check needs in order to rule out its problem.
#[derive(Debug, Clone, Copy)]
pub(super) enum CheckInput {
    /// Agent state that is readable without a token.
    Agents,
    /// Agent state that ACLs can hide.
    Token,
    /// The files in the servers' containers.
    ContainerFiles,
    Logs,
    Events,
    Services,
    Ingresses,
    /// The environment variables that `envFrom` sets.
    Variables,
    DisruptionBudgets,
    Roles,
    /// PVCs.
    Claims,
    /// The node affinity of the volumes of unscheduled Pods.
    VolumeNodeAffinity,
    Nodes,
    /// The Pods in all namespaces.
    AllPods,
    /// CronJobs, which may take backups.
    CronJobs,
    /// Whether the cluster marker exists.
    Marker,
    /// convene's own ACL token, which `kubectl exec` does not inherit from a start script.
    ConveneToken,
}

/// One row of the table in `table.rs`.
#[derive(Debug)]
pub struct Check {
    pub problem: Problem,
    /// The name of the check, which is stable across versions.
    pub reason: &'static str,
    pub severity: Severity,
    pub relevance: OutageRelevance,
    /// The problem and its consequence, as shown in every finding and in the docs.
    pub description: &'static str,
    /// The inputs without which the outcome is unknown rather than `No`.
    pub(super) needs: &'static [CheckInput],
    /// The errors of which this problem can be a symptom. It is not reported for a server that has
    /// one of them.
    pub(super) explained_by: &'static [Problem],
    /// Whether `convene inject` resolves the problem, so that its own fix is only for servers that
    /// stay without convene.
    pub(crate) is_resolved_by_inject: bool,
    pub(super) find: fn(&View) -> Option<Finding>,
}

impl CheckInput {
    /// Returns why this input is unavailable, or `None` if it is available.
    pub(super) fn why_unavailable(self, view: &View) -> Option<String> {
        let objects = &view.objects;
        let mut running_servers = view
            .servers
            .iter()
            .filter(|server| server.state == PodState::Running);
        let why = match self {
            Self::Agents => {
                let server = running_servers
                    .find(|server| server.agent.get().is_none() && !server.is_down())?;
                return Some(format!("{} {}", server.name, view.role_text(server)));
            }
            Self::ContainerFiles => {
                let why = running_servers.find_map(|server| server.disk.why_unknown())?;
                return Some(format!("the files in the servers' containers: {why}"));
            }
            Self::Token => match view.most_current_server() {
                Some((_, agent)) => agent.why_incomplete.as_deref(),
                None => return Self::Agents.why_unavailable(view),
            },
            Self::Logs => running_servers.find_map(|server| server.log.why_unknown()),
            Self::Events => objects.warning_events.why_unknown(),
            Self::Services => objects
                .services
                .why_unknown()
                .or(objects.headless.why_unknown()),
            Self::Ingresses => objects.ingresses.why_unknown(),
            Self::Variables => {
                // Without `envFrom`, the Pod spec shows all variables. With it, they can be read
                // only inside the container.
                objects.container().env_from.as_ref()?;
                return Self::ContainerFiles.why_unavailable(view);
            }
            Self::DisruptionBudgets => objects.budgets.why_unknown(),
            Self::Roles => objects.roles.why_unknown(),
            Self::Claims => objects.claims.why_unknown(),
            Self::VolumeNodeAffinity => view.servers.iter().find_map(why_affinity_unknown),
            Self::Nodes => objects.nodes.why_unknown(),
            Self::AllPods => objects.all_pods.why_unknown(),
            Self::CronJobs => objects.backups.why_unknown(),
            Self::Marker => view
                .has_marker
                .is_none()
                .then_some("the cluster marker: its ConfigMap cannot be read"),
            Self::ConveneToken => why_convene_token_unknown(view),
        };
        why.map(str::to_owned)
    }
}

fn why_convene_token_unknown(view: &View) -> Option<&str> {
    let mut diagnoses = view
        .servers
        .iter()
        .flat_map(|server| server.diagnoses.iter().flatten());
    let is_denied = diagnoses.any(|diagnosis| diagnosis.reason == Reason::TokenMissing.to_string());
    (is_denied && may_get_token_from_script(&view.objects.agent())).then_some(
        "convene's ACL token, which a script may set: look for TokenMissing in the servers' logs",
    )
}

/// Returns why the node affinity of an unscheduled Pod's volume is unknown.
fn why_affinity_unknown(server: &Server) -> Option<&str> {
    if server.node.is_some() {
        return None;
    }
    server.claim()?.nodes.why_unknown()
}

impl Finding {
    pub(super) fn new(
        object: impl Into<String>,
        details: impl Into<String>,
        fix: impl Into<Advice>,
    ) -> Self {
        Self {
            object: object.into(),
            message: details.into(),
            fix: fix.into(),
            parts: Vec::new(),
        }
    }

    /// Returns a finding about the StatefulSet as a whole.
    pub(super) fn for_stateful_set(
        view: &View,
        details: impl Into<String>,
        fix: impl Into<Advice>,
    ) -> Self {
        Self::new(view.stateful_set_ref(), details, fix)
    }

    /// Returns one finding about the Pods of these servers.
    pub(super) fn for_pods(servers: &[&Server], details: impl Into<String>, fix: Advice) -> Self {
        let pods = servers.iter().map(|server| format!("pod/{}", server.name));
        Self::new(Vec::from_iter(pods).join(" "), details, fix)
    }

    /// Runs `find_problem` for each server, and merges the `(details, fix)` pairs that it returns.
    /// The objects are `{kind}/{server name}`, such as `pod/consul-server-0`.
    pub(super) fn per_server(
        view: &View,
        kind: &str,
        find_problem: impl Fn(&Server) -> Option<(String, Advice)>,
    ) -> Option<Self> {
        let parts = view.servers.iter().filter_map(|server| {
            let (details, fix) = find_problem(server)?;
            Some(ServerFinding {
                server: server.name.clone(),
                object: format!("{kind}/{}", server.name),
                details,
                fix,
            })
        });
        Self::merged(parts.collect())
    }

    /// Removes the servers that `cause` affects. A finding about the whole cluster affects all of
    /// them. `None` if nothing remains.
    pub(super) fn without_servers_of(mut self, cause: &Self) -> Option<Self> {
        if cause.parts.is_empty() {
            return None;
        }
        self.parts
            .retain(|part| cause.parts.iter().all(|other| other.server != part.server));
        Self::merged(self.parts)
    }

    fn merged(parts: Vec<ServerFinding>) -> Option<Self> {
        if parts.is_empty() {
            return None;
        }
        // The fixes of several servers often have steps in common. Print those only once.
        let mut fix = Advice::default();
        for part in &parts {
            fix.merge(part.fix.clone());
        }
        let details = parts.iter().map(|part| (&*part.server, &*part.details));
        Some(Self {
            object: Vec::from_iter(parts.iter().map(|part| &*part.object)).join(" "),
            message: merge_shared(details).join("\n"),
            fix,
            parts,
        })
    }
}
