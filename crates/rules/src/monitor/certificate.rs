//! Decides whether a restart helps a client whose certificate the servers reject.

use convene_consul::Error;
use convene_consul::config::AgentConfig;

/// Whether the servers have a leader that a restarted client could reach. `leader_error` is the
/// error of the agent's own leader query, and `peers_report_leader` is what the discovered servers
/// reported to convene.
///
/// Servers that reject a client's certificate close the client's RPC connections. Gossip keeps
/// working, so the client's services stay in the catalog, and a restart that reuses the certificate
/// would only remove those services. A restart helps in two cases:
///
/// - With `auto_encrypt`, the agent requests a new certificate at each start. convene has no
///   certificate to query the servers with, so it assumes a leader. (`auto_config` reuses the
///   certificate that it has persisted.)
/// - The certificate files were replaced by valid ones. Discovery reads the current files, so it
///   then finds the leader.
pub fn servers_have_leader(
    agent: &AgentConfig,
    leader_error: Option<&Error>,
    peers_report_leader: Option<bool>,
) -> Option<bool> {
    let is_certificate_rejected = leader_error.is_some_and(Error::is_closed_by_servers);
    if is_certificate_rejected && agent.boolean("auto_encrypt.tls") == Some(true) {
        return Some(true);
    }
    peers_report_leader
}

#[cfg(test)]
mod tests {
    use super::*;
    use convene_consul::config::Format;

    #[test]
    fn rejected_certificate_leads_to_a_restart_only_if_that_renews_it() {
        const REJECTED: &str = "rpc error making call: EOF";
        const AUTO_ENCRYPT: &str = "auto_encrypt { tls = true }";
        for (config, message, peers_report_leader, expected) in [
            ("", REJECTED, None, None),
            ("auto_encrypt { tls = false }", REJECTED, None, None),
            ("auto_config { enabled = true }", REJECTED, None, None),
            (AUTO_ENCRYPT, REJECTED, None, Some(true)),
            (AUTO_ENCRYPT, "No known Consul servers", None, None),
            // The servers accept the files on disk, which the agent has not reloaded.
            ("", REJECTED, Some(true), Some(true)),
            ("", REJECTED, Some(false), Some(false)),
        ] {
            let mut agent = AgentConfig::default();
            agent.merge(config.as_bytes(), Format::Hcl).unwrap();
            let error = Error::Status {
                url: String::new(),
                status: 500,
                message: message.to_owned(),
            };
            let has_leader = servers_have_leader(&agent, Some(&error), peers_report_leader);
            assert_eq!(
                has_leader, expected,
                "{config:?}, {message}, {peers_report_leader:?}"
            );
        }
    }
}
