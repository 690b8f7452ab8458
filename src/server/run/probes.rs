//! The HTTP server of `convene run --probe-port`. `/ready`, `/live` and `/joined` return what
//! `convene check` prints, but need no new process for each probe. While the start waits, `/ready`
//! and `/joined` return the reason instead. `/serving` is `/ready`, but tolerates an election.
//! `/metrics` is for Prometheus, and `/disk` for the other servers.
//!
//! Every answer to a probe comes within a second, from what is known by then.

use super::http::serve;
use crate::server::monitor::history::{Condition, ProbeResult};
use crate::server::monitor::observer::{Observer, Probe};
use crate::server::monitor::witnesses::testify;
use crate::server::thread::despite_panics;
use convene_report::metrics::{METRICS, TYPE as METRICS_TYPE};
use convene_report::{Failure, Reason};
use hyper::header::CONTENT_TYPE;
use hyper::{Response, StatusCode, http};
use serde_json::json;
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
    obstacle: watch::Receiver<Option<Failure>>,
    /// Each run of the agent has its own observer, so no answer outlives its agent.
    pub observer: watch::Sender<Arc<Observer>>,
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

async fn respond(probes: Probes, path: String) -> http::Result<Response<String>> {
    let path = path.trim_start_matches('/');
    let observer = probes.observer.borrow().clone();
    let (kind, answer) = match path {
        "ready" => (TEXT, probes.answer(Probe::Ready).await),
        "serving" => (TEXT, probes.answer(Probe::Serving).await),
        "live" => (TEXT, probes.answer(Probe::Live).await),
        "joined" => (TEXT, probes.answer(Probe::Joined).await),
        "metrics" => {
            let history = observer.history();
            METRICS
                .disk_wait
                .set(history.disk.waited.as_secs().cast_signed());
            METRICS
                .log_stalled
                .set(history.lasted(Condition::Behind).as_secs().cast_signed());
            METRICS.set_waiting(probes.obstacle.borrow().as_ref().map(|it| it.reason));
            (METRICS_TYPE, Ok(METRICS.text()))
        }
        "disk" => (
            JSON,
            testify(&observer)
                .await
                .map(|witness| json!(witness).to_string()),
        ),
        LEADER | RAFT_PEERS => match observer.config.agent_client.json(&format!("/{path}")).await {
            Ok(answer) => (JSON, Ok(answer.to_string())),
            Err(error) => (JSON, Err(error.into())),
        },
        _ => {
            let text = "not found: use /serving, /ready, /live, /joined or /metrics\n".to_owned();
            return response(StatusCode::NOT_FOUND, TEXT, text);
        }
    };
    match answer {
        Ok(text) => response(StatusCode::OK, kind, text),
        Err(failure) => {
            let text = format!("{}: {failure}\n", failure.reason);
            response(StatusCode::SERVICE_UNAVAILABLE, TEXT, text)
        }
    }
}

fn response(status: StatusCode, kind: &str, text: String) -> http::Result<Response<String>> {
    Response::builder()
        .status(status)
        .header(CONTENT_TYPE, kind)
        .body(text)
}

impl Probes {
    /// Answers in the background, if there is a port.
    pub fn start(
        port: Option<ProbePort>,
        obstacle: watch::Receiver<Option<Failure>>,
        observer: Arc<Observer>,
    ) -> Self {
        let this = Self {
            obstacle,
            observer: watch::Sender::new(observer),
        };
        if let Some(port) = port {
            let probes = this.clone();
            tokio::spawn(despite_panics("probes", move || probes.clone().serve(port)));
        }
        this
    }

    async fn serve(self, port: ProbePort) {
        serve(listen(port).await, CONNECTION_TIMEOUT, move |path| {
            respond(self.clone(), path)
        })
        .await;
    }

    async fn answer(&self, probe: Probe) -> ProbeResult {
        match self.obstacle.borrow().clone() {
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
