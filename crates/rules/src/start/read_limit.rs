//! Decides how a server starts with the *read limit*: a rate limit of zero reads, which lasts until
//! the server has applied its log.
//!
//! A starting server answers reads from an old or empty state, and client agents ignore its
//! readiness. They do retry a read on another server if the limit refuses it. The
//! [monitor](crate::monitor::read_limit) lifts the limit with a config reload.
//!
//! `convene run` sets the limit for every server, except:
//!
//! - if it [forms a new cluster](may_have_log_to_apply) or applies `peers.json`, because it then
//!   has no log to apply;
//! - if the setup has an [obstacle](convene_pod::read_limit::Obstacle);
//! - if the limit's file cannot be written, or the user has turned the limit off.

use super::{Rule, StartFacts, StartPlan};
use crate::discovery::PeerView;
use convene_report::{Failure, Reason};
use std::net::SocketAddr;
use std::time::Duration;

/// How long a server waits for the others to elect a leader. With Consul's default timing, that
/// takes 5 to 15 s.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(15);

/// Whether the agent may find a log to apply, because it does not form a new cluster. A join target
/// that only Consul can resolve may lead to an existing one.
pub fn may_have_log_to_apply(start: StartPlan, has_unresolved_joins: bool) -> bool {
    start.rule != Rule::Bootstrap || start.bootstrap_expect.is_none() || has_unresolved_joins
}

/// Holds a server with data back while the others can elect a leader without it.
///
/// A crashed leader has the newest log, so it often wins the next election. With the limit, it then
/// fails all reads in the cluster but stale ones, until it has replayed its log.
///
/// The server must not wait:
///
/// - if another server leads, or a peer reports another leader;
/// - unless a majority of the voters responds without it, at the addresses that Raft lists. A peer
///   whose agent has not started does not count, because it may be waiting too;
/// - with `peers.json`, or for longer than `ELECTION_TIMEOUT`.
pub fn election_blocker(facts: &StartFacts<'_>, start: StartPlan) -> Option<Failure> {
    if start.rule != Rule::Data || facts.volume.has_peers_json || facts.waited >= ELECTION_TIMEOUT {
        return None;
    }
    let discovery = &facts.discovery;
    let views = || discovery.peers_with_cluster().map(|(_, view)| view);
    let previous_ip = facts.state().and_then(|state| state.advertise);
    let is_this_server = |it: SocketAddr| facts.is_own_address(&it) || Some(it.ip()) == previous_ip;
    if discovery.leader().is_some() || !views().filter_map(|it| it.leader).all(is_this_server) {
        return None;
    }
    let can_elect = |view: &PeerView| {
        let running_voters: Vec<&PeerView> = view
            .possible_voters()
            .into_iter()
            .filter(|voter| !is_this_server(*voter))
            .filter_map(|voter| discovery.views_at(&voter).next())
            .collect();
        view.are_enough_to_elect(&running_voters)
    };
    views().any(can_elect).then(|| {
        let message = format!(
            "waiting up to {} s for the other servers to elect a leader, because this server \
             would refuse reads as their leader until it has applied its log",
            ELECTION_TIMEOUT.as_secs()
        );
        Failure::new(Reason::ElectionPending, message)
    })
}
