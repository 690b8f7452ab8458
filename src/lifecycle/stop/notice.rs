//! Reports a shutdown's long wait, so that the operator does not force-delete the Pod.

use super::Shutdown;
use crate::lifecycle::observe::port;
use convene_consul::AgentClient;
use convene_kubernetes::events::EventType;
use convene_report::Reason;
use convene_rules::stop::wait::WaitNotice;
use convene_rules::view::ServerAddrs;
use futures_util::future::join_all;
use k8s_openapi::jiff::Timestamp;
use tracing::{info, warn};

impl Shutdown<'_> {
    /// Logs a notice. The first one that concerns the quorum also becomes an Event, because nobody
    /// sees the log of a preStop hook. Both happen in the background.
    pub(super) fn report_wait(&mut self, notice: WaitNotice) {
        let must_publish = notice.is_needed_for_quorum && !self.has_published_wait;
        self.has_published_wait |= must_publish;
        let (agent, events) = (self.local.agent.clone(), self.context.events.clone());
        let is_in_pod = self.progress.params().is_in_pod;
        let deadline = Timestamp::now()
            .saturating_add(notice.remaining)
            .unwrap_or(Timestamp::MAX);
        tokio::spawn(async move {
            let names = server_names(&agent, &notice.missing).await;
            let details = describe_missing(&agent, &notice.missing, &names).await;
            let message = message(&notice, &details, deadline, is_in_pod);
            let missing = names.join(", ");
            let (reason, remaining_s) = (Reason::ShutdownDelayed, notice.remaining.as_secs());
            if notice.is_needed_for_quorum {
                warn!(%reason, waiting_for = ?notice.reason, missing, remaining_s, "{message}");
            } else {
                info!(%reason, waiting_for = ?notice.reason, missing, remaining_s, "{message}");
            }
            if must_publish {
                events.publish(EventType::Warning, reason, &message).await;
            }
        });
    }
}

/// Explains why these servers don't count toward the quorum. One that fails the TLS handshake may
/// well be healthy.
async fn describe_missing(agent: &AgentClient, servers: &ServerAddrs, names: &[String]) -> String {
    let queries = servers
        .iter()
        .map(|server| port::query_status(agent, *server, port::RESPONSE_TIMEOUT));
    let (mut text, mut down) = (String::new(), Vec::new());
    for (name, result) in names.iter().zip(join_all(queries).await) {
        match result {
            Err(error) if error.is_tls_failure() => {
                text += &format!("{name} could not be queried over TLS: {error}. ")
            }
            _ => down.push(name.as_str()),
        }
    }
    if !down.is_empty() {
        text += &format!("Servers that are down or lagging: {}. ", down.join(", "));
    }
    text
}

fn message(notice: &WaitNotice, details: &str, deadline: Timestamp, is_in_pod: bool) -> String {
    let mut message = format!("the shutdown is waiting for {}. {details}", notice.reason);
    if notice.is_needed_for_quorum {
        message += if is_in_pod {
            "Force-deleting this Pod would stop writes. "
        } else {
            "Killing this server would stop writes. "
        };
    }
    format!("{message}This server stops anyway by {deadline:.0}")
}

/// Returns each server's name, or its address if the name is unknown, as without an ACL token.
async fn server_names(agent: &AgentClient, servers: &ServerAddrs) -> Vec<String> {
    let peers = agent.stale_raft_configuration().await.unwrap_or_default();
    servers
        .iter()
        .map(|address| {
            peers
                .iter()
                .find(|peer| peer.socket() == Some(*address) && !peer.is_nameless())
                .map_or_else(|| address.to_string(), |peer| peer.node.clone())
        })
        .collect()
}
