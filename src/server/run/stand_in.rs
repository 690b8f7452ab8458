//! Answers in place of an agent's HTTP API, until that is up.
//!
//! Consul 1.22 and later asks its own API at `CONSUL_HTTP_ADDR` when it applies an entry that needs
//! a virtual IP, and drops the entry if nothing answers. That happens in each recovery: see
//! [`convene_consul::survivors::recovery_drops_entries`]. It also happens at an ordinary start, if
//! the leader's log arrives a moment before the API opens. This server's data then differs from the
//! others' for good.

use super::process::Launch;
use crate::settings::{Config, Role};
use convene_consul::agent_command::AgentCommand;
use convene_report::{Failure, Reason};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use serde_json::json;
use std::convert::Infallible;
use std::future::ready;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Once;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio::time::sleep;
use tracing::info;

/// The pause after a connection could not be accepted, for example for a lack of file descriptors.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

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
            task: tokio::spawn(serve(listener, bound)),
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

async fn serve(listener: TcpListener, bound: &'static str) -> Infallible {
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            sleep(RETRY_INTERVAL).await;
            continue;
        };
        let respond =
            service_fn(move |request| ready(Ok::<_, Infallible>(answer(&request, bound))));
        let connection = http1::Builder::new()
            .keep_alive(false)
            .serve_connection(TokioIo::new(stream), respond);
        tokio::spawn(connection);
    }
}

/// Consul reads only the family of the `bound` address, and gives proxies their virtual IPs in that
/// family.
fn answer(request: &Request<Incoming>, bound: &str) -> Response<String> {
    if request.uri().path() == "/v1/agent/self" {
        return Response::new(json!({"Config": {"BindAddr": bound}}).to_string());
    }
    let advice = "this is convene, and not Consul's API. If you have added a watch or a script \
                  check since the agent's start, restart the server\n";
    let mut refusal = Response::new(advice.to_owned());
    *refusal.status_mut() = StatusCode::MISDIRECTED_REQUEST;
    refusal
}
