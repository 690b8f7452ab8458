//! A scale-down during which a remaining server at a Pod IP is replaced.

use super::*;
use crate::cluster::peers::Sibling;
use crate::stop::siblings::awaited_leaves;
use convene_consul::RaftServer;
use convene_kubernetes::stateful_set::Ordinal;

const LAST_SERVER: Verdict = KeepVote(KeepVoteReason::LastServer);
pub(super) const BOTH_SCALED_DOWN: ObservationChange = |it| it.scaled_down = Some(servers(&[0, 1]));
pub(super) const IS_ALONE: ObservationChange = |it| {
    (it.cluster.peers, it.cluster.others) = (Some(servers(&[2])), [].into());
    it.cluster.leader_status = LeaderStatus::Leader(at(2));
};
const ALL_STOP: ObservationChange = |it| it.siblings = AllTerminating;
const UNINSTALLED: ObservationChange = |it| it.is_uninstalled = true;

#[test]
fn returning_server_keeps_running_until_the_scaled_down_ones_have_left() {
    let (one, both, unknown) = (ONE_SCALED_DOWN, BOTH_SCALED_DOWN, SCALE_DOWN_UNKNOWN);
    let all_terminating = KeepVote(KeepVoteReason::AllTerminating);
    #[rustfmt::skip]
    let cases: &[(_, &[_], _, _)] = &[
        ("one leaves", &[(0, one), (8, NONE_SCALED_DOWN)], Leave, 8),
        ("one never leaves", &[(0, one)], Leave, 15),
        ("both leave", &[(0, both), (20, IS_ALONE)], LAST_SERVER, 20),
        ("neither leaves", &[(0, both)], LAST_SERVER, 25),
        ("the API fails meanwhile", &[(0, both), (4, unknown)], LAST_SERVER, 8),
        ("the API fails from the start", &[(0, unknown)], Leave, 5),
        ("the API fails without a scale-down", &[(1, unknown)], Leave, 2),
        ("all remaining Pods terminate", &[(0, one), (0, ALL_STOP), (9, NONE_SCALED_DOWN)], all_terminating, 9),
        ("an uninstall", &[(0, one), (0, ALL_STOP), (4, UNINSTALLED)], all_terminating, 4),
    ];
    assert_verdicts(&leave_in_pod(), LockResult::Taken, cases);
}

#[test]
fn scaled_down_last_voter_leaves_only_once_a_remaining_server_votes() {
    let scaled_down = ShutdownParams {
        grace_period: Duration::from_secs(60),
        is_expected_back: false,
        is_permanent: true,
        is_scaled_down: true,
        ..leave_in_pod()
    };
    let joins: ObservationChange =
        |it| (it.cluster.peers, it.cluster.non_voters) = (Some(servers(&[0, 2])), servers(&[0]));
    let never_joined: ObservationChange = |it| it.cluster.peers = Some(servers(&[]));
    let was_removed: ObservationChange = |it| it.cluster.peers = Some(servers(&[0]));
    let alone = (0, IS_ALONE);
    #[rustfmt::skip]
    let cases: &[(_, &[_], _, _)] = &[
        ("one returns", &[alone, (20, joins), (30, RECOVERS), (30, TWO_VOTERS)], Leave, 30),
        ("it is never promoted", &[alone, (20, joins)], LEAVE_FAILS, 55),
        ("none returns", &[alone], LAST_SERVER, 45),
        ("zero replicas", &[alone, (7, ALL_STOP)], LAST_SERVER, 7),
        ("an uninstall", &[alone, (7, UNINSTALLED)], LAST_SERVER, 7),
        ("no cluster has formed", &[alone, (0, never_joined)], LAST_SERVER, 0),
        ("another server has the vote", &[alone, (0, was_removed)], LAST_SERVER, 0),
    ];
    assert_verdicts(&scaled_down, LockResult::Taken, cases);
    let outcome = simulate(leave_in_pod(), LockResult::Taken, &[alone]);
    assert_eq!(outcome, (LAST_SERVER, 0), "a single server restarts");
}

#[test]
fn server_does_not_wait_for_a_scale_down_that_has_come_to_include_it() {
    let pod = |number: u8| Ordinal::of_pod(&format!("consul-{number}")).unwrap();
    let peers = [1, 2].map(|number| Sibling {
        pod: pod(number),
        peer: RaftServer {
            id: String::new(),
            node: String::new(),
            address: at(number).to_string(),
            leader: false,
            voter: true,
            last_index: 0,
        },
    });
    let awaited = |own| awaited_leaves(&peers, Some(&pod(own)), ShutdownMode::Leave);
    assert_eq!((awaited(0), awaited(1)), (servers(&[1, 2]), servers(&[])));
}
