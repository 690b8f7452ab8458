//! Decides whether a server starts with the *read limit*: a rate limit of zero reads, which lasts
//! until the server has applied its log.
//!
//! A starting server answers reads from an old or empty state, and client agents ignore its
//! readiness. They do retry a read on another server if the limit refuses it. The
//! [monitor](crate::monitor::read_limit) lifts the limit with a config reload.
//!
//! `convene run` sets the limit for every server, except:
//!
//! - if it [is not wanted](is_wanted);
//! - if it [forms a new cluster](may_have_log_to_apply) or applies `peers.json`, because it then
//!   has no log to apply;
//! - if the setup has an [obstacle](convene_pod::read_limit::Obstacle), or the limit's file cannot
//!   be written.

use super::{Rule, StartFacts, StartPlan};
use crate::discovery::Peer;

/// Applies the default to the user's `setting`. Outside Kubernetes the limit is off, because no
/// readiness steers callers away from the server, and some of them do not retry a refusal.
pub fn is_wanted(facts: &StartFacts<'_>, setting: Option<bool>) -> bool {
    setting.unwrap_or(facts.identity.namespace.is_some())
}

/// Whether the agent may find a log to apply. It cannot if it forms a new cluster with peers that
/// have all responded that they are empty. A join target that only Consul can resolve may lead to
/// an existing cluster.
pub fn may_have_log_to_apply(facts: &StartFacts<'_>, start: StartPlan) -> bool {
    let peers = &facts.discovery.peers;
    let are_all_empty =
        |expected| 1 + peers.len() >= expected as usize && peers.iter().all(Peer::is_empty);
    start.rule != Rule::Bootstrap
        || facts.has_unresolved_joins
        || !start.bootstrap_expect.is_some_and(are_all_empty)
}
