//! `convene discover`: prints the other servers as a table or as JSON, and exits with 1 if there
//! are none. Alongside a running agent, it also reports misconfigurations of its discovery, its
//! TLS files and its ACL token. `convene doctor` parses these reports.

use super::{exit_code, find_agent, init_mismatch, log_config_warnings};
use crate::cli::{DiscoverArgs, Output};
use crate::lifecycle::context::{Context, DisklessContext};
use crate::lifecycle::kubernetes::KubeApi;
use crate::lifecycle::peers::{self, Search};
use crate::lifecycle::wiring;
use crate::volume::DataDir;
use convene_consul::AgentClient;
use convene_consul::rpc::diagnose_certificate;
use convene_kubernetes::Kube;
use convene_network::dns::Dns;
use convene_report::{Failure, Reason};
use convene_rules::discovery::{Discovery, Peer, PeerStatus};
use convene_rules::monitor::state::unauthorized_failure;
use convene_rules::volume::PersistedState;
use serde_json::json;
use std::process::ExitCode;
use std::time::Duration;
use tokio::time::Instant;

/// The time for all DNS lookups together. `convene doctor` waits 20 s for this command, which an
/// unresponsive nameserver would use up with a single name and its search domains.
const DNS_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn discover(args: &DiscoverArgs) -> Result<ExitCode, Failure> {
    let mut agent = find_agent(&args.data_dir);
    let state = DataDir::open(&agent.data_dir).and_then(|data| data.state());
    agent.state = state.ok().flatten();
    let resolved = agent.resolve_for_discovery(&args.discovery, &agent.environment());
    log_config_warnings(&resolved);
    let kube = KubeApi(Kube::new(resolved.config.namespace(), true).await);
    let dns =
        Dns::for_cli(resolved.config.nameservers()).with_deadline(Instant::now() + DNS_TIMEOUT);
    let context = Context::with_volume(resolved, kube, dns, ()).await;
    let config = &context.config;
    let service = peers::service_addresses(&context, &context.kube, config.pod_name())
        .await
        .unwrap_or_default();
    let own_addresses = config
        .own_addresses()
        .into_iter()
        .chain(service.addresses)
        .collect();
    let mut discovery = Search::new(&context).discover(&own_addresses).await;
    let mut problems = Vec::from_iter(init_mismatch(&agent));
    let mut denied = Vec::new();
    // Diagnose the agent only if discovery used the sources that the agent itself uses. They come
    // from the state file, unless `--discover` overrides them.
    if let Some(state) = agent.state.filter(|state| state.discovery.is_some())
        && agent.command.is_some()
        && args.discovery.sources().is_empty()
    {
        problems.extend(diagnose_agent(&context, &discovery, &state).await);
        // Three more requests to an unavailable API would only wait for their timeout.
        let is_api_available = problems
            .iter()
            .all(|problem| problem.reason != Reason::KubernetesUnavailable);
        if config.is_server() && is_api_available {
            denied = wiring::denied_reads(&context).await;
        }
    }
    peers::merge_by_pod(&context, &mut discovery).await;
    let hints = peers::hints(&discovery, config);
    match args.output {
        Output::Table => {
            print_table(&discovery.peers);
            for line in discovery.failures.iter().chain(&hints) {
                if !problems
                    .iter()
                    .any(|problem| problem.message.contains(line))
                {
                    print_line!("{line}");
                }
            }
            for problem in &problems {
                print_line!("{}: {problem}", problem.reason);
            }
        }
        Output::Json => {
            let peers: Vec<_> = discovery.peers.iter().map(as_json).collect();
            let problems: Vec<_> = problems.iter().map(problem_as_json).collect();
            let report = json!({
                "peers": peers,
                "failures": discovery.failures,
                "hints": hints,
                "problems": problems,
                "denied": denied,
            });
            print_line!("{report:#}");
        }
    }
    Ok(exit_code(!discovery.peers.is_empty()))
}

/// Looks for misconfigurations that keep the local agent from joining the cluster or, once it has
/// joined, that will do harm at its next restart or lost disk.
async fn diagnose_agent(
    context: &DisklessContext,
    discovery: &Discovery,
    state: &PersistedState,
) -> Vec<Failure> {
    let Context { config, consul, .. } = context;
    let mut problems = Vec::new();
    if config.is_server() {
        problems.extend(wiring::api_unavailable(context).await);
    }
    // In HashiCorp's chart, the token comes from the Kubernetes API.
    let is_token_readable = problems.is_empty() || config.bootstrap_token_secret(consul).is_none();
    if config.is_server() && problems.is_empty() {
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
    problems.extend(wiring::diagnose(config, discovery, state.in_cluster).await);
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
    let mut peers = discovery.peers.iter();
    let peer = peers.find(|peer| matches!(peer.status, PeerStatus::TlsFailed(_)))?;
    let message = format!("with the current TLS files, {} {}", peer.name, peer.status);
    Some(Failure::new(Reason::CertificateUnusable, message))
}

/// Prints a header and one line for each server. Prints nothing if there is no server.
fn print_table(peers: &[Peer]) {
    if peers.is_empty() {
        return;
    }
    let mut rows = vec![["NAME", "ADDRESSES", "STATUS"].map(str::to_owned)];
    for peer in peers {
        let addresses: Vec<_> = peer.all_addresses().map(|ip| ip.to_string()).collect();
        let addresses = if addresses.is_empty() {
            "<none>".to_owned()
        } else {
            addresses.join(",")
        };
        rows.push([peer.name.clone(), addresses, peer.status.to_string()]);
    }
    let (mut name_width, mut addresses_width) = (0, 0);
    for [name, addresses, _] in &rows {
        name_width = name_width.max(name.len());
        addresses_width = addresses_width.max(addresses.len());
    }
    for [name, addresses, status] in &rows {
        print_line!("{name:name_width$}   {addresses:addresses_width$}   {status}");
    }
}

fn as_json(peer: &Peer) -> serde_json::Value {
    let view = peer.view();
    json!({
        "name": peer.name,
        "addresses": peer.addresses,
        "service": peer.service.first(),
        "status": peer.status.name(),
        "message": peer.status.to_string(),
        "leader": view.and_then(|view| view.leader),
        "raft_peers": view.map(|view| &view.raft_peers),
    })
}

fn problem_as_json(problem: &Failure) -> serde_json::Value {
    json!({
        "reason": problem.reason.to_string(),
        "message": problem.message,
        "unauthorized": *problem == unauthorized_failure(),
    })
}
