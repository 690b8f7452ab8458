//! Decides whether a server is a voter. To be ready, it must also have [caught
//! up](super::catch_up).

use super::check_error::{VoterCheckError, failed};
use convene_consul::RaftServer;
use convene_report::Reason;
use std::net::IpAddr;

/// Checks this server's entry in the leader's Raft configuration against its current address,
/// `own_ip`. If the server `has_withdrawn`, it may have been [pruned](super::pruned).
pub fn check_entry(
    server: Option<&RaftServer>,
    own_ip: Option<IpAddr>,
    has_withdrawn: bool,
) -> Result<String, VoterCheckError> {
    let message = match server {
        None => "this server is not in the leader's Raft configuration",
        Some(server) if !server.voter => {
            "this server is not a voter yet: autopilot promotes a server 10 to 25 s after it joins"
        }
        Some(server)
            if server
                .ip()
                .zip(own_ip)
                .is_some_and(|(listed_ip, own_ip)| listed_ip != own_ip) =>
        {
            "the leader still lists this server at its previous address"
        }
        // The leader may remove this voter at any time, so a rollout must not count on it.
        Some(server) if has_withdrawn && server.is_nameless() => {
            return failed(
                Reason::ServerPruned,
                "the leader has this server in Raft but not in its member list, as after `consul \
                 force-leave -prune`",
            );
        }
        Some(_) => return Ok("ready: a voter".to_owned()),
    };
    failed(Reason::NotAVoter, message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::quorum::tests::voter;

    #[test]
    fn only_a_voter_at_its_current_address_is_ready() {
        let listed = |is_voter| RaftServer {
            voter: is_voter,
            ..voter(1)
        };
        for (entry, own_ip, expected) in [
            (Some(listed(true)), "10.0.0.1", true),
            (Some(listed(true)), "unknown", true),
            (Some(listed(true)), "10.0.0.2", false),
            (Some(listed(false)), "10.0.0.1", false),
            (None, "10.0.0.1", false),
        ] {
            let result = check_entry(entry.as_ref(), own_ip.parse().ok(), false);
            assert_eq!(result.is_ok(), expected, "{entry:?} {own_ip}");
        }
    }

    #[test]
    fn nameless_voter_is_unready_only_after_a_withdrawal() {
        let mut nameless = voter(1);
        nameless.forget_name();
        assert!(matches!(
            check_entry(Some(&nameless), None, true),
            Err(VoterCheckError::Failed(failure)) if failure.reason == Reason::ServerPruned
        ));
        assert!(check_entry(Some(&nameless), None, false).is_ok());
        assert!(check_entry(Some(&voter(1)), None, true).is_ok());
    }
}
