//! Tests the end of a leave. This server is number 0.

use super::LeaveStatus::{Interrupted, Left, StillVoter, Unknown};
use super::RemovalStep::{Finish, ReadLog, RequestRemoval, Wait};
use super::*;
use std::net::SocketAddr;

const LISTED: &[u8] = &[0, 1, 2];
const REMOVED: &[u8] = &[1, 2];
const ALONE: &[u8] = &[0];
const LIMIT: Duration = Duration::from_secs(60);

fn servers(numbers: &[u8]) -> ServerAddrs {
    let address = |number: &u8| SocketAddr::from(([10, 0, 0, *number], 8300));
    numbers.iter().map(address).collect()
}

fn observed(reports: &[&[u8]], agent: AgentPeers) -> RemovalObservation {
    RemovalObservation {
        reports: reports.iter().map(|peers| servers(peers)).collect(),
        agent,
        has_left_gossip: None,
    }
}

fn running(reports: &[&[u8]], own: &[u8]) -> RemovalObservation {
    observed(reports, AgentPeers::Reported(servers(own)))
}

fn exited(reports: &[&[u8]]) -> RemovalObservation {
    observed(reports, AgentPeers::Exited)
}

fn removed(has_left_gossip: Option<bool>) -> RemovalObservation {
    RemovalObservation {
        has_left_gossip,
        ..running(&[REMOVED, LISTED], REMOVED)
    }
}

fn removal() -> Removal {
    Removal::new(servers(ALONE), true, LIMIT)
}

#[test]
fn each_observation_leads_to_its_step_and_status() {
    let listed = || running(&[LISTED], LISTED);
    let hung = |reports| observed(reports, AgentPeers::Unknown);
    // Each row is the elapsed seconds, the observation, the step, and the status after it.
    let cases = [
        (
            "a normal leave",
            vec![
                (0, listed(), Wait, Unknown),
                (1, running(&[REMOVED], LISTED), Wait, Unknown),
                (1, removed(Some(false)), Wait, Left),
                (2, removed(Some(true)), Finish(Left), Left),
            ],
        ),
        (
            "no peer's gossip responds",
            vec![(1, removed(None), Finish(Left), Left)],
        ),
        (
            "gossip loses the leave",
            vec![
                (5, listed(), Wait, Unknown),
                (6, listed(), RequestRemoval, Unknown),
                (7, listed(), Wait, Unknown),
                (8, hung(&[LISTED]), RequestRemoval, Unknown),
                (10, removed(None), Wait, Left),
                (11, exited(&[]), Finish(Left), Left),
            ],
        ),
        (
            "only the agent reports the removal",
            vec![
                (1, running(&[LISTED], REMOVED), Wait, Unknown),
                (1, running(&[&[]], REMOVED), Wait, Unknown),
                (9, running(&[], REMOVED), Wait, Unknown),
            ],
        ),
        (
            "a new leader overwrites the removal",
            vec![
                (1, removed(Some(false)), Wait, Left),
                (2, hung(&[REMOVED]), Wait, Left),
                (3, listed(), Wait, Unknown),
            ],
        ),
        (
            "the last server",
            vec![
                (1, running(&[ALONE], ALONE), Wait, StillVoter),
                (2, running(&[], ALONE), Finish(StillVoter), StillVoter),
            ],
        ),
        (
            "the agent exits between two queries",
            vec![
                (7, exited(&[LISTED]), Wait, Unknown),
                (7, exited(&[REMOVED]), ReadLog, Unknown),
            ],
        ),
        (
            "a second signal aborts the leave",
            vec![
                (1, exited(&[LISTED]), Wait, Unknown),
                (1, exited(&[LISTED]), Finish(Interrupted), Interrupted),
            ],
        ),
        (
            "all servers exit",
            vec![
                (1, exited(&[]), Wait, Unknown),
                (1, exited(&[]), Finish(Unknown), Unknown),
            ],
        ),
    ];
    for (name, rows) in cases {
        let mut removal = removal();
        for (seconds, observation, step, status) in rows {
            let next = removal.advance(&observation, Duration::from_secs(seconds));
            assert_eq!(
                (next, removal.status()),
                (step, status),
                "{name}: {observation:?}"
            );
        }
    }
}

#[test]
fn only_a_log_without_this_server_confirms_the_leave() {
    for (log, expected) in [(REMOVED, Left), (LISTED, Unknown), (&[], Unknown)] {
        let mut removal = removal();
        assert_eq!(removal.advance(&exited(&[REMOVED]), LIMIT), ReadLog);
        assert_eq!(removal.finish_with_log(&servers(log)), expected);
    }
}

#[test]
fn removal_is_requested_earlier_if_time_is_short_and_never_without_a_node_id() {
    for (has_node_id, limit, seconds, expected) in [
        (true, 5, 2, Wait),
        (true, 5, 3, RequestRemoval),
        (true, 1, 0, RequestRemoval),
        (false, 60, 50, Wait),
    ] {
        let mut removal = Removal::new(servers(ALONE), has_node_id, Duration::from_secs(limit));
        let step = removal.advance(&running(&[LISTED], LISTED), Duration::from_secs(seconds));
        assert_eq!(step, expected, "{limit} {seconds}");
    }
}
