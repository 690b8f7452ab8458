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
            let tls_errors = tls_errors(&agent, &notice.missing).await;
            let mut details = describe_missing(&names, &tls_errors);
            let failed = failed_in_gossip(&agent, &notice.missing, &names).await;
            if !failed.is_empty() {
                details += &format!(
                    "Failed or unknown in gossip: {failed}. If such a voter will not return, \
                     `convene doctor` prints the command that removes it. "
                );
            }
            if notice.is_needed_for_quorum {
                details += &kill_warning(&tls_errors, is_in_pod);
            }
            let message = format!(
                "the shutdown is waiting for {}. {details}This server stops anyway by {deadline:.0}",
                notice.reason
            );
            let missing = names.join(", ");
            let (reason, remaining_s) = (Reason::ShutdownDelayed, notice.remaining.as_secs());
            if notice.is_needed_for_quorum {
                warn!(%reason, waiting_for = ?notice.reason, missing, failed, remaining_s, "{message}");
            } else {
                info!(%reason, waiting_for = ?notice.reason, missing, failed, remaining_s, "{message}");
            }
            if must_publish {
                events.publish(EventType::Warning, reason, &message).await;
            }
        });
    }
}

/// Returns each server's TLS error, if it fails the handshake.
async fn tls_errors(agent: &AgentClient, servers: &ServerAddrs) -> Vec<Option<String>> {
    join_all(servers.iter().map(async |server| {
        let result = port::query_status(agent, *server, port::RESPONSE_TIMEOUT).await;
        let error = result.err().filter(|error| error.is_tls_failure())?;
        Some(error.to_string())
    }))
    .await
}

/// Returns the `names` of the `servers` that gossip reports as failed. It forgets those when the
/// other servers restart, so unlisted ones count too. Empty if ACLs hide the members.
async fn failed_in_gossip(agent: &AgentClient, servers: &ServerAddrs, names: &[String]) -> String {
    let members = agent.servers().await.unwrap_or_default();
    if members.is_empty() {
        return String::new();
    }
    let is_alive = |ip| {
        members
            .iter()
            .any(|it| it.is_alive() && it.ip() == Some(ip))
    };
    let failed: Vec<_> = (servers.iter().zip(names))
        .filter(|(server, _)| !is_alive(server.ip()))
        .map(|(_, name)| name.as_str())
        .collect();
    failed.join(", ")
}

/// Explains why these servers don't count toward the quorum.
fn describe_missing(names: &[String], tls_errors: &[Option<String>]) -> String {
    let (mut text, mut down) = (String::new(), Vec::new());
    for (name, tls_error) in names.iter().zip(tls_errors) {
        match tls_error {
            Some(error) => text += &format!("{name} could not be queried over TLS: {error}. "),
            None => down.push(name.as_str()),
        }
    }
    if !down.is_empty() {
        text += &format!("Servers that are down or lagging: {}. ", down.join(", "));
    }
    text
}

/// Warns against killing a server that the quorum needs. The outage is not certain if a missing
/// server fails the TLS handshake, because that server may well be healthy.
fn kill_warning(tls_errors: &[Option<String>], is_in_pod: bool) -> String {
    let action = if is_in_pod {
        "Force-deleting this Pod"
    } else {
        "Killing this server"
    };
    let is_certain = tls_errors.iter().all(Option::is_none);
    let verb = if is_certain { "would" } else { "may" };
    format!("{action} {verb} stop writes. ")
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

#[cfg(test)]
mod tests {
    use super::kill_warning;

    #[test]
    fn outage_is_uncertain_only_after_a_tls_failure() {
        let failure = || Some("UnsupportedCertVersion".to_owned());
        for (tls_errors, is_certain) in [
            (vec![], true),
            (vec![None], true),
            (vec![failure()], false),
            (vec![None, failure()], false),
        ] {
            let warning = kill_warning(&tls_errors, true);
            assert_eq!(warning.contains("would"), is_certain, "{tls_errors:?}");
        }
    }
}
