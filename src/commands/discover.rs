//! `convene discover`: prints the other servers as a table or as JSON, and exits with 1 if there
//! are none. Alongside a running agent, it also prints that agent's [`diagnosis`].

mod diagnosis;

use super::{exit_code, find_agent, init_mismatch, log_config_warnings};
use crate::cli::{DiscoverArgs, Output};
use crate::lifecycle::context::Context;
use crate::lifecycle::kubernetes::KubeApi;
use crate::lifecycle::peers::{self, Search};
use crate::version::VERSION;
use crate::volume::DataDir;
use convene_kubernetes::Kube;
use convene_network::dns::Dns;
use convene_report::Failure;
use convene_rules::discovery::Peer;
use diagnosis::{Diagnosis, Problem};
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
    let mut diagnosis = Diagnosis::default();
    diagnosis.add(init_mismatch(&agent));
    // Diagnose the agent only if discovery used the sources that the agent itself uses. They come
    // from the state file, unless `--discover` overrides them.
    if let Some(state) = agent.state.filter(|state| state.discovery.is_some())
        && agent.command.is_some()
        && args.discovery.sources().is_empty()
    {
        diagnosis.examine(&context, &discovery, &state).await;
    }
    let Diagnosis { problems, denied } = diagnosis;
    peers::merge_by_pod(&context, &mut discovery).await;
    let hints = peers::hints(&discovery, config);
    match args.output {
        Output::Table => {
            print_table(&discovery.peers);
            for line in discovery.failures.iter().chain(&hints) {
                if !problems
                    .iter()
                    .any(|problem| problem.failure.message.contains(line))
                {
                    print_line!("{line}");
                }
            }
            for Problem { failure, .. } in &problems {
                print_line!("{}: {failure}", failure.reason);
            }
        }
        Output::Json => {
            let peers: Vec<_> = discovery.peers.iter().map(as_json).collect();
            let problems: Vec<_> = problems.iter().map(Problem::as_json).collect();
            let report = json!({
                "peers": peers,
                "failures": discovery.failures,
                "hints": hints,
                "problems": problems,
                "denied": denied,
                "convene_version": *VERSION,
            });
            print_line!("{report:#}");
        }
    }
    Ok(exit_code(!discovery.peers.is_empty()))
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
