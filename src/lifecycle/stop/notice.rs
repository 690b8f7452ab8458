//! Reports a shutdown's long wait, so that the operator does not force-delete the Pod.

use super::Shutdown;
use convene_consul::AgentClient;
use convene_kubernetes::events::EventType;
use convene_report::Reason;
use convene_rules::stop::wait::WaitNotice;
use convene_rules::view::ServerAddrs;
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
            let missing = server_names(&agent, &notice.missing).await.join(", ");
            let message = message(&notice, &missing, deadline, is_in_pod);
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

fn message(notice: &WaitNotice, missing: &str, deadline: Timestamp, is_in_pod: bool) -> String {
    let mut message = format!("the shutdown is waiting for {}. ", notice.reason);
    if !missing.is_empty() {
        message += &format!("Servers that are down or lagging: {missing}. ");
    }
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
