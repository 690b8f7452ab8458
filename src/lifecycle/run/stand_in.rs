//! A stand-in for the agent's HTTP API, which the agent queries before its real API is up.
//!
//! When Consul 1.22 or later applies a log entry that needs a virtual IP, it queries its own API at
//! `CONSUL_HTTP_ADDR`, and drops the entry if the request fails. This happens in every recovery
//! (see [`convene_consul::recovery::recovery_drops_entries`]). It also happens on an ordinary
//! start if the leader's entries arrive just before the API is listening. The server's state then
//! diverges from its peers' permanently.

use super::http::serve;
use crate::lifecycle::process::Launch;
use crate::settings::Config;
use convene_consul::config::command::AgentCommand;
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
use tracing::{info, warn};

/// Serves the stand-in API on a loopback port until it is dropped.
#[derive(Debug)]
pub struct StandIn {
    pub address: SocketAddr,
    task: JoinHandle<Infallible>,
}

impl StandIn {
    pub async fn open(config: &Config) -> Result<Self, Failure> {
        let to_failure = |error: io::Error| Failure::from_error(Reason::CommandNotStarted, &error);
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await;
        let listener = listener.map_err(to_failure)?;
        let bind_addr = if config.binds_ipv6() { "::" } else { "0.0.0.0" };
        Ok(Self {
            address: listener.local_addr().map_err(to_failure)?,
            // `Duration::MAX` disables the connection timeout.
            task: tokio::spawn(serve(listener, Duration::MAX, move |path| {
                respond(path, bind_addr)
            })),
        })
    }

    /// Opens a stand-in for an ordinary server start.
    ///
    /// The agent finds the stand-in through `CONSUL_HTTP_ADDR`, which a wrapper, a watch or a
    /// script check would inherit and mistake for the real API. Returns `None` if the command may
    /// run any of those, if the agent is a client, or if no port can be bound.
    pub async fn for_start(command: &AgentCommand, config: &Config) -> Option<Self> {
        if config.is_client() || command.runs_other_programs() {
            log_start_without_stand_in(config);
            return None;
        }
        let warn = |failure: &Failure| {
            warn!(
                reason = %Reason::StartCanDropEntries,
                "could not listen on a loopback port, so Consul 1.22 and later can drop the most \
                 recent intentions at this start: {failure}"
            );
        };
        Self::open(config).await.inspect_err(warn).ok()
    }

    /// The launch mode for an agent that should use this stand-in.
    pub fn launch(&self) -> Launch {
        Launch::WithStandIn(self.address)
    }
}

impl Drop for StandIn {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Logs once that a server starts without a stand-in, which is a risk only for service mesh users.
/// Does nothing for a client.
pub fn log_start_without_stand_in(config: &Config) {
    static REPORTED: Once = Once::new();
    if config.is_client() {
        return;
    }
    REPORTED.call_once(|| {
        info!(
            reason = %Reason::StartCanDropEntries,
            "Consul 1.22 and later can drop the most recent intentions whenever this server \
             restarts. If you use the service mesh, use `convene run` without --exec, a wrapper, \
             watches or script checks: docs/limits.md#entries-that-consul-drops-at-a-start"
        );
    });
}

/// Serves the one field that Consul reads: the bind address, whose IP family determines that of the
/// proxies' virtual IPs.
async fn respond(path: String, bind_addr: &str) -> http::Result<Response<String>> {
    if path == "/v1/agent/self" {
        return Response::builder().body(json!({"Config": {"BindAddr": bind_addr}}).to_string());
    }
    let advice = "this is convene, not Consul's API. If you added a watch or a script check after \
                  the agent started, restart the server\n";
    Response::builder()
        .status(StatusCode::MISDIRECTED_REQUEST)
        .body(advice.to_owned())
}
