//! Servers tell each other at `/disk` of their probe port that their disks work. No answer means
//! no. A leader asks there before it gives up leadership.

use super::observer::Observer;
use super::{Monitor, rules};
use crate::server::context::Context;
use crate::server::peers::discover_within;
use crate::server::view::Servers;
use convene_consul::api::Api;
use convene_consul::rpc::LogEnd;
use convene_report::{Failure, Reason};
use futures_util::future::join_all;
use hyper::Method;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::time::timeout;

/// How long a server may take for its next write, which begins within a second.
const WRITE_TIMEOUT: Duration = Duration::from_secs(3);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(4);

/// The answer of a server whose disk has just stored a write.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Witness {
    /// The addresses by which Raft may know the server.
    pub addresses: Servers,
    /// The leader that its agent names. This shows that the agent runs, and in which cluster.
    pub leader: Option<SocketAddr>,
    /// The leader's term and its own last index, if it has space again, and gets nothing.
    pub starved_at: Option<LogEnd>,
    /// How long its writes have lately waited. Earlier versions do not tell.
    pub busy: Option<Duration>,
}

/// Answers for this server, after its next write.
pub async fn testify(observer: &Observer) -> Result<Witness, Failure> {
    let local = observer.local();
    let written = timeout(WRITE_TIMEOUT, observer.disk.next_write());
    let (written, report) = tokio::join!(written, local.report());
    let history = observer.history();
    let starved_at = rules::starved_at(&history);
    if written.is_err()
        || history.disk.error.is_some()
        || history.is_withdrawn && starved_at.is_none()
    {
        return Err(Failure::new(
            Reason::NotStoring,
            "writes fail, or do not return in time",
        ));
    }
    Ok(Witness {
        addresses: local.own,
        leader: report.and_then(|report| report.leader),
        starved_at,
        busy: Some(history.disk.busy),
    })
}

impl Monitor {
    /// Asks the Raft peers, and all other servers that are found. They must have the same probe
    /// port as this server.
    pub(super) async fn ask_disks(&self) {
        let Some(port) = self.probe_port else { return };
        let Context { config, kube, .. } = &*self.context;
        let own = self
            .observer
            .local()
            .own
            .iter()
            .map(SocketAddr::ip)
            .collect();
        let mut ips: BTreeSet<_> = self.history().peers.iter().map(SocketAddr::ip).collect();
        // A server's own Service does not have the probe port, so its Pod's address is needed.
        for peer in discover_within(config, kube, &own, Duration::ZERO)
            .await
            .peers
        {
            ips.retain(|ip| !peer.is_at(*ip));
            ips.extend(peer.addresses);
        }
        let answers = join_all(
            ips.difference(&own)
                .map(|ip| ask(SocketAddr::new(*ip, port))),
        )
        .await;
        self.history().witnesses = answers.into_iter().flatten().collect();
    }
}

async fn ask(address: SocketAddr) -> Option<Witness> {
    let api = Api::plain(address).ok()?;
    let body = api.send(Method::GET, "/disk", Vec::new(), ANSWER_TIMEOUT);
    serde_json::from_slice(&body.await.ok()?).ok()
}
