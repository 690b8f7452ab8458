//! An agent that lives only to apply `peers.json`, so that the recovery keeps all entries.
//!
//! While Consul applies its log for a recovery, something must answer in place of its HTTP API: see
//! [`convene_consul::survivors::recovery_drops_entries`]. Watches and script checks would inherit
//! that address. So the real agent starts afterwards, with the user's environment.

use super::process::{Launch, Process};
use crate::server::cluster::peers_json;
use crate::settings::Config;
use crate::volume::DataDir;
use convene_report::{Failure, Reason};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Error, Response};
use hyper_util::rt::TokioIo;
use serde_json::json;
use std::convert::Infallible;
use std::ffi::OsString;
use std::io;
use std::net::Ipv4Addr;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::time::{sleep, timeout};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long a killed agent may take to give up its memory and its ports.
const END_TIMEOUT: Duration = Duration::from_secs(10);

/// How the agent of a recovery has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use]
pub enum Recovery {
    /// A snapshot has all data, and the Raft configuration of `peers.json`, which is gone.
    Complete,
    /// The agent has exited with this code before that.
    Failed(u8),
}

/// Runs the agent's command `words` until it has applied the `peers.json` in `data`.
pub async fn apply_peers_json(
    words: &[OsString],
    data: &DataDir,
    config: &Config,
) -> Result<Recovery, Failure> {
    let no_port = |error: io::Error| Failure::from_error(Reason::CommandNotStarted, &error);
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await;
    let listener = listener.map_err(no_port)?;
    let address = listener.local_addr().map_err(no_port)?;
    // Consul opens its gossip port after the recovery. That port is taken, so the agent ends by
    // itself before it joins, leads or answers anybody.
    let isolated = json!({
        "serf_lan": address.ip(),
        "ports": {"serf_lan": address.port(), "serf_wan": -1},
    });
    let words = [words, &[format!("-hcl={isolated}").into()]].concat();
    let mut agent = Process::start(&words, Launch::WithStandIn(address))?;
    let recovery = tokio::select! {
        recovery = until_applied(&mut agent, data) => recovery,
        never = stand_in(&listener, config) => match never {},
    };
    // The agent would first load the new snapshot, which takes long and serves nobody.
    if !agent.is_gone() {
        agent.kill();
    }
    let _ = timeout(END_TIMEOUT, until_gone(&mut agent)).await;
    recovery
}

/// Waits until Consul has deleted `peers.json`, which is its last step of a recovery.
async fn until_applied(agent: &mut Process, data: &DataDir) -> Result<Recovery, Failure> {
    loop {
        let exited = agent.reap();
        if !peers_json::exists(data)? {
            return Ok(Recovery::Complete);
        }
        if let Some(code) = exited {
            return Ok(Recovery::Failed(code));
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn until_gone(agent: &mut Process) {
    while !agent.is_gone() {
        sleep(POLL_INTERVAL).await;
    }
}

/// Answers each request as `/v1/agent/self` does. Consul reads only the family of the address, and
/// gives proxies their virtual IPs in that family.
async fn stand_in(listener: &TcpListener, config: &Config) -> Infallible {
    let bound = if config.binds_ipv6() { "::" } else { "0.0.0.0" };
    let answer = json!({"Config": {"BindAddr": bound}}).to_string();
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            sleep(POLL_INTERVAL).await;
            continue;
        };
        let answer = answer.clone();
        let respond =
            service_fn(move |_| std::future::ready(Ok::<_, Error>(Response::new(answer.clone()))));
        tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), respond));
    }
}
