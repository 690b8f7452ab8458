//! The HTTP server of `convene run --probe-port`. `/ready`, `/live` and `/joined` return what
//! `convene check` prints, but need no new process for each probe. While the start waits, `/ready`
//! and `/joined` return the reason instead. `/serving` is `/ready`, but tolerates an election: see
//! [`crate::server::ready::serving`]. `/metrics` is for Prometheus, and `/disk` for the other
//! servers.
//!
//! Every answer to a probe comes within a second. If the agent or the volume is slower, the server
//! repeats the last answer for this probe.

use super::storage::{Storage, witnesses};
use super::threads::Threads;
use crate::server::context::CurrentObstacle;
use crate::server::ready::serving::{CheckResult, Serving, ask_others};
use crate::server::ready::{Probe, check};
use crate::settings::Config;
use clap::ValueEnum;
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
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};
use tracing::warn;

/// How long an answer may take. Kubernetes waits 1 s for a probe, unless the manifest sets a longer
/// time.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(800);
/// When to give up a check that still waits for the volume.
const CHECK_TIMEOUT: Duration = Duration::from_secs(30);
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// How many checks may use the volume at the same time. A disk that hangs blocks them all.
const CHECKS_AT_ONCE: usize = 8;
/// How long `/serving` trusts a successful check while the agent names the same leader. The whole
/// check costs the agent much more, and its failure would count only after 30 s.
const CHECK_LASTS: Duration = Duration::from_secs(10);
/// The pause before convene tries again to open a port that another process uses.
const PORT_RETRY: Duration = Duration::from_secs(1);

/// The two paths of Consul's own API that need no token. `convene doctor` asks for them here if
/// Consul's API can be reached only from its own Pod.
const LEADER: &str = "v1/status/leader";
const RAFT_PEERS: &str = "v1/status/peers";
const TEXT: &str = "text/plain; charset=utf-8";
const JSON: &str = "application/json";

type ProbeResult = Result<String, Failure>;

/// Where to answer probes: a port of all addresses, or an address and a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProbePort {
    ip: Option<IpAddr>,
    port: u16,
}

impl ProbePort {
    pub fn number(self) -> u16 {
        self.port
    }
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

/// What a probe asks.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Question {
    Check(Probe),
    Serving,
}

/// A successful check for `/serving`.
struct Success {
    at: Instant,
    leader: SocketAddr,
    line: String,
}

struct Probes {
    config: Arc<Config>,
    obstacle: CurrentObstacle,
    storage: Storage,
    threads: Threads,
    success: Mutex<Option<Success>>,
    last: Mutex<BTreeMap<Question, ProbeResult>>,
    serving: Mutex<Serving>,
}

pub async fn serve(
    port: ProbePort,
    config: Config,
    obstacle: CurrentObstacle,
    storage: Storage,
) -> Infallible {
    let probes = Arc::new(Probes {
        config: Arc::new(config),
        obstacle,
        storage,
        threads: Threads::new(CHECKS_AT_ONCE),
        success: Mutex::default(),
        last: Mutex::default(),
        serving: Mutex::default(),
    });
    let listener = listen(port).await;
    loop {
        // Try again after a pause, since convene may have too many open files at the moment.
        let Ok((stream, _)) = listener.accept().await else {
            sleep(PORT_RETRY).await;
            continue;
        };
        let probes = Arc::clone(&probes);
        let respond = service_fn(move |request| respond(Arc::clone(&probes), request));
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
    probes: Arc<Probes>,
    request: Request<Incoming>,
) -> Result<Response<String>, Infallible> {
    let path = request.uri().path().trim_start_matches('/');
    let agent_client = &probes.config.agent_client;
    let (kind, answer) = match (path, Probe::from_str(path, false)) {
        (_, Ok(check)) => (TEXT, probes.answer(Question::Check(check)).await),
        ("serving", _) => (TEXT, probes.answer(Question::Serving).await),
        ("metrics", _) => {
            let waited = probes.storage.disk.waited().as_secs();
            METRICS.disk_wait.set(waited.cast_signed());
            (METRICS_TYPE, Ok(METRICS.text()))
        }
        (witnesses::PATH, _) => {
            let witness = witnesses::testify(&probes.storage, agent_client).await;
            (JSON, witness.map(|witness| json!(witness).to_string()))
        }
        (LEADER, _) => {
            // Without a leader, Consul answers with an empty text.
            let text = |leader: Option<SocketAddr>| leader.map(|leader| leader.to_string());
            let leader = agent_client.leader().await.map(text);
            (JSON, as_json(leader.map(Option::unwrap_or_default)))
        }
        (RAFT_PEERS, _) => (JSON, as_json(agent_client.raft_peers().await)),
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
    async fn answer(self: Arc<Self>, question: Question) -> ProbeResult {
        let this = Arc::clone(&self);
        let asked = tokio::spawn(timeout(CHECK_TIMEOUT, async move {
            let answer = match this.answer_of_storage(question).await {
                Some(answer) => answer,
                None => match question {
                    Question::Check(what) => this.check(what).await,
                    Question::Serving => this.check_serving().await,
                },
            };
            this.last.lock().await.insert(question, answer.clone());
            answer
        }));
        let answer = match timeout(ANSWER_TIMEOUT, asked).await {
            Ok(Ok(Ok(answer))) => answer,
            _ => self.last_answer(question).await,
        };
        answer.map(|line| line + "\n")
    }

    /// Returns the answer for a server that stores nothing, whatever its agent says.
    async fn answer_of_storage(&self, question: Question) -> Option<ProbeResult> {
        let failure = self.storage.failure();
        match question {
            Question::Check(Probe::Live) => {
                let is_killed = failure.is_some_and(|it| it.reason == Reason::DiskHangs);
                let line = "live: the disk hangs, and a restart would not help";
                (is_killed || self.storage.disk.hangs()).then(|| Ok(line.to_owned()))
            }
            Question::Check(Probe::Joined) => None,
            Question::Check(Probe::Ready) => failure.map(Err),
            Question::Serving => {
                let failure = failure?;
                *self.serving.lock().await = Serving::No;
                *self.success.lock().await = None;
                Some(Err(failure))
            }
        }
    }

    async fn last_answer(&self, question: Question) -> ProbeResult {
        if let Some(answer) = self.last.lock().await.get(&question) {
            return answer.clone();
        }
        match question {
            Question::Check(Probe::Live) => Ok("live: the agent has not answered yet".to_owned()),
            _ => Err(Failure::new(
                Reason::AgentUnavailable,
                "the agent has not answered yet",
            )),
        }
    }

    async fn check(&self, what: Probe) -> ProbeResult {
        match self.obstacle.get() {
            Some(wait) if what != Probe::Live => Err(wait),
            _ if what == Probe::Ready => {
                let config = Arc::clone(&self.config);
                self.threads
                    .run(async move || check(what, &config).await)
                    .await
            }
            _ => check(what, &self.config).await,
        }
    }

    /// Does the check of `/ready`, unless it has just succeeded with the same leader.
    async fn check_ready_rarely(&self) -> ProbeResult {
        let leader = self.config.agent_client.leader().await.ok().flatten();
        let mut success = self.success.lock().await;
        *success = success
            .take()
            .filter(|it| Some(it.leader) == leader && it.at.elapsed() < CHECK_LASTS);
        if let Some(success) = &*success {
            return Ok(success.line.clone());
        }
        drop(success);
        let line = self.check(Probe::Ready).await?;
        *self.success.lock().await = leader.map(|leader| Success {
            at: Instant::now(),
            leader,
            line: line.clone(),
        });
        Ok(line)
    }

    async fn check_serving(&self) -> ProbeResult {
        let answer = self.check_ready_rarely().await;
        let is_unready = *self.serving.lock().await == Serving::No;
        let result = match &answer {
            Ok(_) => CheckResult::Ready,
            Err(failure) if failure.reason == Reason::NoLeader && !is_unready => {
                let config = Arc::clone(&self.config);
                self.threads
                    .run(async move || ask_others(&config).await)
                    .await
            }
            Err(_) => CheckResult::NotReady,
        };
        let mut serving = self.serving.lock().await;
        serving.note(result, Instant::now());
        match answer {
            Err(failure) if *serving != Serving::No => {
                Ok(format!("still serving: {}: {failure}", failure.reason))
            }
            answer => answer,
        }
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
