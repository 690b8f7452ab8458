//! The HTTP server behind `convene run --probe-port`.
//!
//! `/ready`, `/live` and `/joined` return what `convene check` prints, without spawning a process
//! per probe. While startup is blocked, `/ready` and `/joined` return why it is blocked.
//! `/serving` is like `/ready`, but tolerates an election. `/metrics` is for Prometheus, and
//! `/disk` reports this server's disk status to the other servers.
//!
//! Every probe responds within a second, using the results that are available by then.

use super::http::serve;
use crate::lifecycle::executor::restart_on_panic;
use crate::lifecycle::monitor::disk_status::disk_status;
use crate::lifecycle::monitor::queries::{AgentObserver, Probe};
use convene_consul::credentials::Tls;
use convene_consul::rpc::is_certificate_untrusted;
use convene_pod::values::ProbePort;
use convene_report::metrics::{CaMetrics, METRICS, METRICS_CONTENT_TYPE as METRICS_TYPE};
use convene_report::{Failure, Reason};
use hyper::header::CONTENT_TYPE;
use hyper::{Response, StatusCode, http};
use serde_json::json;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::warn;

/// How long a probe waits for fresh results. Kubernetes' default probe timeout is 1 s.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(800);
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(5);
const BIND_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Two of Consul's endpoints that need no token. They are proxied for `convene doctor`, in case
/// Consul's API listens only on loopback.
const LEADER_PATH: &str = "v1/status/leader";
const RAFT_PEERS_PATH: &str = "v1/status/peers";
const TEXT: &str = "text/plain; charset=utf-8";
const JSON: &str = "application/json";

/// The state that the probe server reads.
#[derive(Clone)]
pub struct Probes {
    /// Why the agent cannot start yet, if it is waiting.
    start_blocker: watch::Receiver<Option<Failure>>,
    /// Replaced for each run of the agent, so that no result outlives the agent it came from.
    pub observer: watch::Sender<Arc<AgentObserver>>,
}

/// Binds the port, retrying until that succeeds. With `hostNetwork`, another Pod on the node may
/// still hold it.
async fn listen(ProbePort { ip, port }: ProbePort) -> TcpListener {
    // Try the IPv6 wildcard first, which accepts IPv4 too. Binding it fails on a node without IPv6,
    // so fall back to the IPv4 wildcard.
    let wildcards = [
        IpAddr::from(Ipv6Addr::UNSPECIFIED),
        Ipv4Addr::UNSPECIFIED.into(),
    ];
    let addresses = ip.map_or(wildcards, |ip| [ip, ip]);
    let addresses = addresses.map(|ip| SocketAddr::new(ip, port));
    let mut has_warned = false;
    loop {
        let error = match TcpListener::bind(&addresses[..]).await {
            Ok(listener) => return listener,
            Err(error) => error,
        };
        if !std::mem::replace(&mut has_warned, true) {
            warn!(
                reason = %Reason::ProbePortUnavailable, %error,
                "could not bind the probe port {port}; retrying"
            );
        }
        sleep(BIND_RETRY_INTERVAL).await;
    }
}

async fn respond(probes: Probes, path: String) -> http::Result<Response<String>> {
    let path = path.trim_start_matches('/');
    let observer = probes.observer.borrow().clone();
    let (content_type, result) = match path {
        "ready" => (TEXT, probes.evaluate(Probe::Ready).await),
        "serving" => (TEXT, probes.evaluate(Probe::Serving).await),
        "live" => (TEXT, probes.evaluate(Probe::Live).await),
        "joined" => (TEXT, probes.evaluate(Probe::Joined).await),
        "metrics" => {
            update_tls_metrics(&observer);
            let state = observer.state();
            METRICS
                .disk_wait
                .set(state.disk.view().current_fsync_wait.as_secs().cast_signed());
            METRICS
                .log_stalled
                .set(state.replication.stalled_for().as_secs().cast_signed());
            METRICS.set_waiting(
                probes
                    .start_blocker
                    .borrow()
                    .as_ref()
                    .map(|failure| failure.reason),
            );
            (METRICS_TYPE, Ok(METRICS.text()))
        }
        "disk" => (
            JSON,
            disk_status(&observer)
                .await
                .map(|status| json!(status).to_string()),
        ),
        LEADER_PATH | RAFT_PEERS_PATH => {
            let agent = &observer.consul;
            match agent.get::<serde_json::Value>(&format!("/{path}")).await {
                Ok(body) => (JSON, Ok(body.to_string())),
                Err(error) => (JSON, Err(error.into())),
            }
        }
        _ => {
            let text = "not found: use /serving, /ready, /live, /joined or /metrics\n".to_owned();
            return response(StatusCode::NOT_FOUND, TEXT, text);
        }
    };
    match result {
        Ok(text) => response(StatusCode::OK, content_type, text),
        Err(failure) => {
            let text = format!("{}: {failure}\n", failure.reason);
            response(StatusCode::SERVICE_UNAVAILABLE, TEXT, text)
        }
    }
}

/// Reads a server's TLS files for each scrape, so that the metrics follow a rotation.
fn update_tls_metrics(observer: &AgentObserver) {
    let consul = &observer.consul;
    let tls = consul.rpc_tls.as_ref();
    let tls = tls.filter(|_| observer.config.is_server());
    METRICS.set_ca(tls.and_then(Tls::read_ca_validity).map(|ca| CaMetrics {
        expiry_unix_seconds: ca.expiry.as_second(),
        lifetime_seconds: ca.lifetime.as_secs(),
    }));
    let is_untrusted =
        tls.is_some_and(|tls| is_certificate_untrusted(tls, &consul.rpc_server_name));
    METRICS.certificate_untrusted.set(is_untrusted.into());
}

fn response(
    status: StatusCode,
    content_type: &str,
    text: String,
) -> http::Result<Response<String>> {
    Response::builder()
        .status(status)
        .header(CONTENT_TYPE, content_type)
        .body(text)
}

impl Probes {
    /// Starts the server in the background. Does nothing without a port.
    pub fn start(
        port: Option<ProbePort>,
        start_blocker: watch::Receiver<Option<Failure>>,
        observer: Arc<AgentObserver>,
    ) -> Self {
        let this = Self {
            start_blocker,
            observer: watch::Sender::new(observer),
        };
        if let Some(port) = port {
            let probes = this.clone();
            tokio::spawn(restart_on_panic("probes", move || {
                probes.clone().serve(port)
            }));
        }
        this
    }

    async fn serve(self, port: ProbePort) {
        serve(listen(port).await, CONNECTION_TIMEOUT, move |path| {
            respond(self.clone(), path)
        })
        .await;
    }

    async fn evaluate(&self, probe: Probe) -> Result<String, Failure> {
        match self.start_blocker.borrow().clone() {
            Some(_) if probe == Probe::Live => {
                return Ok("live: waiting to start the agent\n".to_owned());
            }
            Some(failure) => return Err(failure),
            None => {}
        }
        // Spawned so that a slow query keeps running for the next probe, and a panic is contained.
        let observer = self.observer.borrow().clone();
        let refresh_task = tokio::spawn(async move { observer.refresh(probe).await });
        let _ = timeout(REFRESH_TIMEOUT, refresh_task).await;
        Ok(self.observer.borrow().evaluate(probe)? + "\n")
    }
}
