//! The HTTP server of `convene run --probe-port`. `/ready`, `/live` and `/joined` return what
//! `convene check` prints, but need no new process for each probe. While the start waits, `/ready`
//! and `/joined` return the reason instead. `/serving` is `/ready`, but tolerates an election.
//! `/metrics` is for Prometheus, and `/disk` for the other servers.
//!
//! Every answer to a probe comes within a second, from what is known by then.

use crate::server::context::CurrentObstacle;
use crate::server::monitor::history::{Condition, ProbeResult};
use crate::server::monitor::observer::{Observer, Probe};
use crate::server::monitor::witnesses::testify;
use crate::server::thread::despite_panics;
use convene_consul::Error;
use convene_report::metrics::{METRICS, TYPE as METRICS_TYPE};
use convene_report::{Failure, Reason};
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use serde::Serialize;
use serde_json::json;
use std::convert::Infallible;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::warn;

/// How long an answer may take. Kubernetes waits 1 s for a probe, unless the manifest sets a longer
/// time.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(800);
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause before convene tries again to open a port that another process uses.
const PORT_RETRY: Duration = Duration::from_secs(1);

/// The two paths of Consul's own API that need no token. `convene doctor` asks for them here if
/// Consul's API can be reached only from its own Pod.
const LEADER: &str = "v1/status/leader";
const RAFT_PEERS: &str = "v1/status/peers";
const TEXT: &str = "text/plain; charset=utf-8";
const JSON: &str = "application/json";

/// Where to answer probes: a port of all addresses, or an address and a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProbePort {
    ip: Option<IpAddr>,
    pub port: u16,
}

impl FromStr for ProbePort {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const ALLOWED: &str =
            "allowed are a port, or an address and a port, such as 127.0.0.1:8510";
        let (ip, port) = match text.rsplit_once(':') {
            // The Pod's own address in a variable, `$(POD_IP):8510`, has no brackets.
            Some((ip, port)) => (Some(ip.trim_matches(['[', ']'])), port),
            None => (None, text),
        };
        let ip = ip.map(str::parse).transpose().map_err(|_| ALLOWED)?;
        match port.parse() {
            Ok(port @ 1..) => Ok(Self { ip, port }),
            _ => Err(ALLOWED),
        }
    }
}

/// What the probes read.
#[derive(Clone)]
pub struct Probes {
    obstacle: CurrentObstacle,
    /// Each run of the agent has its own observer, so no answer outlives its agent.
    pub observer: watch::Sender<Arc<Observer>>,
}

async fn serve(port: ProbePort, probes: &Probes) -> Infallible {
    let listener = listen(port).await;
    loop {
        // Try again after a pause, since convene may have too many open files at the moment.
        let Ok((stream, _)) = listener.accept().await else {
            sleep(PORT_RETRY).await;
            continue;
        };
        let probes = probes.clone();
        let respond = service_fn(move |request| respond(probes.clone(), request));
        let connection = http1::Builder::new()
            .keep_alive(false)
            .serve_connection(TokioIo::new(stream), respond);
        tokio::spawn(timeout(CONNECTION_TIMEOUT, connection));
    }
}

/// Opens the port, and tries again until this succeeds. With `hostNetwork`, another Pod of the node
/// may still use the port.
async fn listen(ProbePort { ip, port }: ProbePort) -> TcpListener {
    // The first address accepts IPv4 too, but fails if the node has no IPv6.
    let all = [
        IpAddr::from(Ipv6Addr::UNSPECIFIED),
        Ipv4Addr::UNSPECIFIED.into(),
    ];
    let addresses = ip.map_or(all, |ip| [ip, ip]);
    let addresses = addresses.map(|ip| SocketAddr::new(ip, port));
    let mut is_told = false;
    loop {
        let error = match TcpListener::bind(&addresses[..]).await {
            Ok(listener) => return listener,
            Err(error) => error,
        };
        if !std::mem::replace(&mut is_told, true) {
            warn!(
                reason = %Reason::ProbePortUnavailable, %error,
                "could not open port {port} for probes; trying again"
            );
        }
        sleep(PORT_RETRY).await;
    }
}

async fn respond(
    probes: Probes,
    request: Request<Incoming>,
) -> Result<Response<String>, Infallible> {
    let path = request.uri().path().trim_start_matches('/');
    let observer = probes.observer.borrow().clone();
    let agent_client = &observer.config.agent_client;
    let (kind, answer) = match path {
        "ready" => (TEXT, probes.answer(Probe::Ready).await),
        "serving" => (TEXT, probes.answer(Probe::Serving).await),
        "live" => (TEXT, probes.answer(Probe::Live).await),
        "joined" => (TEXT, probes.answer(Probe::Joined).await),
        "metrics" => observer.with(|history| {
            METRICS
                .disk_wait
                .set(history.disk.waited.as_secs().cast_signed());
            METRICS
                .log_stalled
                .set(history.lasted(Condition::Behind).as_secs().cast_signed());
            (METRICS_TYPE, Ok(METRICS.text()))
        }),
        "disk" => (
            JSON,
            testify(&observer)
                .await
                .map(|witness| json!(witness).to_string()),
        ),
        LEADER => {
            // Without a leader, Consul answers with an empty text.
            let text = |leader: Option<SocketAddr>| leader.map(|leader| leader.to_string());
            let leader = agent_client.leader().await.map(text);
            (JSON, as_json(leader.map(Option::unwrap_or_default)))
        }
        RAFT_PEERS => (JSON, as_json(agent_client.raft_peers().await)),
        _ => {
            let text = "not found: use /serving, /ready, /live, /joined or /metrics\n".to_owned();
            return Ok(response(StatusCode::NOT_FOUND, TEXT, text));
        }
    };
    Ok(match answer {
        Ok(text) => response(StatusCode::OK, kind, text),
        Err(failure) => {
            let text = format!("{}: {failure}\n", failure.reason);
            response(StatusCode::SERVICE_UNAVAILABLE, TEXT, text)
        }
    })
}

fn response(status: StatusCode, kind: &'static str, text: String) -> Response<String> {
    let mut response = Response::new(text);
    *response.status_mut() = status;
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}

fn as_json<T: Serialize>(answer: Result<T, Error>) -> ProbeResult {
    answer
        .map(|answer| json!(answer).to_string())
        .map_err(|error| Failure::from_error(Reason::AgentUnavailable, &error))
}

impl Probes {
    /// Answers in the background, if there is a port.
    pub fn start(
        port: Option<ProbePort>,
        obstacle: CurrentObstacle,
        observer: Arc<Observer>,
    ) -> Self {
        let this = Self {
            obstacle,
            observer: watch::Sender::new(observer),
        };
        if let Some(port) = port {
            let probes = this.clone();
            tokio::spawn(async move { despite_panics("probes", || serve(port, &probes)).await });
        }
        this
    }

    async fn answer(&self, probe: Probe) -> ProbeResult {
        match self.obstacle.get() {
            Some(_) if probe == Probe::Live => return Ok("live: the start waits\n".to_owned()),
            Some(obstacle) => return Err(obstacle),
            None => {}
        }
        // A slow question goes on, for the next probe. A panic ends only this task.
        let observer = self.observer.borrow().clone();
        let refreshed = tokio::spawn(async move { observer.refresh(probe).await });
        let _ = timeout(ANSWER_TIMEOUT, refreshed).await;
        Ok(self.observer.borrow().answer(probe)? + "\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probes_may_have_an_address() {
        let read = |text: &str| text.parse().map(|ProbePort { ip, port }| (ip, port));
        let at = |ip: &str| Ok((ip.parse().ok(), 8510));
        assert_eq!(read("8510"), Ok((None, 8510)));
        assert_eq!(read("127.0.0.1:8510"), at("127.0.0.1"));
        assert_eq!(read("[fd00::1]:8510"), at("fd00::1"));
        assert_eq!(read("fd00::1:8510"), at("fd00::1"));
        for wrong in [
            "",
            "0",
            "x",
            "65536",
            ":8510",
            "$(POD_IP):8510",
            "127.0.0.1:",
        ] {
            assert!(read(wrong).is_err(), "{wrong}");
        }
    }
}
