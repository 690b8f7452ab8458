//! Diagnoses the agent in this Pod: its access to Kubernetes, its discovery, its TLS files and its
//! ACL token. `convene doctor` runs `convene discover` in each Pod to read the result.

use crate::lifecycle::context::{Context, DisklessContext};
use crate::lifecycle::wiring::{self, ApiProblem};
use convene_consul::AgentClient;
use convene_consul::rpc::diagnose_certificate;
use convene_report::{Failure, Reason};
use convene_rules::discovery::{Discovery, Peer};
use convene_rules::volume::PersistedState;
use serde_json::{Value, json};

#[derive(Default)]
pub(super) struct Diagnosis {
    pub problems: Vec<Problem>,
    /// The reads that the Kubernetes API denies to this server.
    pub denied: Vec<String>,
}

pub(super) struct Problem {
    pub failure: Failure,
    /// Whether the problem is that the Kubernetes API rejects the Pod's token.
    is_unauthorized: bool,
}

impl Diagnosis {
    pub fn add(&mut self, failures: impl IntoIterator<Item = Failure>) {
        self.problems
            .extend(failures.into_iter().map(|failure| Problem {
                failure,
                is_unauthorized: false,
            }));
    }

    pub async fn examine(
        &mut self,
        context: &DisklessContext,
        discovery: &Discovery,
        state: &PersistedState,
    ) {
        let is_server = context.config.is_server();
        let mut is_api_available = true;
        if is_server && let Some(problem) = wiring::api_problem(context).await {
            is_api_available = false;
            self.problems.push(Problem {
                is_unauthorized: matches!(problem, ApiProblem::Unauthorized),
                failure: problem.into(),
            });
        }
        self.add(diagnose_agent(context, discovery, state, is_api_available).await);
        // Three more requests to an unavailable API would only wait for their timeout.
        let mut reasons = self.problems.iter().map(|problem| problem.failure.reason);
        if is_server && reasons.all(|reason| reason != Reason::KubernetesUnavailable) {
            self.denied = wiring::denied_reads(context).await;
        }
    }
}

impl Problem {
    pub fn as_json(&self) -> Value {
        json!({
            "reason": self.failure.reason.to_string(),
            "message": self.failure.message,
            "unauthorized": self.is_unauthorized,
        })
    }
}

/// Looks for misconfigurations that keep the local agent from joining the cluster or, once it has
/// joined, that will do harm at its next restart or lost disk.
async fn diagnose_agent(
    context: &DisklessContext,
    discovery: &Discovery,
    state: &PersistedState,
    is_api_available: bool,
) -> Vec<Failure> {
    let Context { config, consul, .. } = context;
    let mut problems = Vec::new();
    // In HashiCorp's chart, the token comes from the Kubernetes API.
    let is_token_readable = is_api_available || config.bootstrap_token_secret(consul).is_none();
    if config.is_server() && is_api_available {
        problems.extend(wiring::role_incomplete(context).await);
    }
    if let Ok(Some(_)) = consul.leader().await {
        if config.is_server() {
            problems.extend(diagnose_tls_files(consul, discovery));
            if is_token_readable {
                problems.extend(wiring::diagnose_token(consul).await);
            }
            if let Ok(raft_peers) = consul.raft_peers().await {
                problems.extend(wiring::diagnose_sources(
                    config,
                    discovery,
                    raft_peers.len(),
                ));
            }
        }
        return problems;
    }
    if config.is_client()
        && config.expect().is_some()
        && !discovery.peers.iter().any(Peer::is_running)
    {
        problems.push(Failure::new(
            Reason::NotAServer,
            "this agent has --expect, but runs as a client, and finds no server: if it should be \
             a server, add -server to Consul's command",
        ));
    }
    problems.extend(wiring::diagnose(config, discovery, state).await);
    problems
}

/// Reports TLS files with which a working server could not rejoin after a restart. Its agent still
/// uses the files that it has loaded, while this process has read the current ones.
///
/// A failed handshake does not count if any peer responds, because the fault is then the other
/// side's.
fn diagnose_tls_files(consul: &AgentClient, discovery: &Discovery) -> Option<Failure> {
    if let Some(problem) = diagnose_certificate(consul.rpc_tls.as_ref()?, &consul.rpc_server_name) {
        return Some(problem);
    }
    if discovery.peers.iter().any(Peer::responds) {
        return None;
    }
    let peer = discovery.peer_with_tls_failure()?;
    let message = format!("with the current TLS files, {} {}", peer.name, peer.status);
    Some(Failure::new(Reason::CertificateUnusable, message))
}
