//! Answers in place of an agent's HTTP API, until that is up.
//!
//! Consul 1.22 and later asks its own API at `CONSUL_HTTP_ADDR` when it applies an entry that needs
//! a virtual IP, and drops the entry if nothing answers. That happens in each recovery: see
//! [`convene_consul::survivors::recovery_drops_entries`]. It also happens at an ordinary start, if
//! the leader's log arrives a moment before the API opens. This server's data then differs from the
//! others' for good.

use super::http::serve;
use super::process::Launch;
use crate::settings::{Config, Role};
use convene_consul::agent_command::AgentCommand;
use convene_report::{Failure, Reason};
use hyper::{Response, StatusCode, http};
use serde_json::json;
use std::convert::Infallible;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Once;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tracing::info;

/// Answers at a port of the loopback address, until it is dropped.
#[derive(Debug)]
pub struct StandIn {
    pub address: SocketAddr,
    task: JoinHandle<Infallible>,
}

impl StandIn {
    pub async fn open(config: &Config) -> Result<Self, Failure> {
        let no_port = |error: io::Error| Failure::from_error(Reason::CommandNotStarted, &error);
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await;
        let listener = listener.map_err(no_port)?;
        let bound = if config.binds_ipv6() { "::" } else { "0.0.0.0" };
        Ok(Self {
            address: listener.local_addr().map_err(no_port)?,
            task: tokio::spawn(serve(listener, Duration::MAX, move |path| {
                answer(path, bound)
            })),
        })
    }

    /// Opens a stand-in for an ordinary start of a server. There is none if another program could
    /// inherit its address, and take it for that of the API.
    pub async fn for_start(command: &AgentCommand, config: &Config) -> Option<Self> {
        if config.role == Role::Client || command.runs_other_programs() {
            report_absence(config);
            return None;
        }
        Self::open(config).await.ok()
    }

    /// How to start an agent that asks this stand-in.
    pub fn launch(&self) -> Launch {
        Launch::WithStandIn(self.address)
    }
}

impl Drop for StandIn {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Says once that a server starts without a stand-in. That matters only to the service mesh.
pub fn report_absence(config: &Config) {
    static REPORTED: Once = Once::new();
    if config.role == Role::Client {
        return;
    }
    REPORTED.call_once(|| {
        info!(
            reason = %Reason::StartCanDropEntries,
            "at each restart of this server, Consul 1.22 and later can drop its newest intentions. \
             If you use the service mesh, take `convene run`, without --exec, a wrapper, watches or \
             script checks: docs/limits.md#entries-that-consul-drops-at-a-start"
        );
    });
}

/// Consul reads only the family of the `bound` address, and gives proxies their virtual IPs in that
/// family.
async fn answer(path: String, bound: &str) -> http::Result<Response<String>> {
    if path == "/v1/agent/self" {
        return Response::builder().body(json!({"Config": {"BindAddr": bound}}).to_string());
    }
    let advice = "this is convene, and not Consul's API. If you have added a watch or a script \
                  check since the agent's start, restart the server\n";
    Response::builder()
        .status(StatusCode::MISDIRECTED_REQUEST)
        .body(advice.to_owned())
}
