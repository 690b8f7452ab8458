use super::LeaveStep::{
    GiveUp, Leave, LetOthersLeave, OfferLeadership, Restart, Stay, TakeLock, Wait,
};
use super::Siblings::{AllStop, FirstAnswers, FirstIsSilent, FirstIsThis};
use super::*;

/// Changes what a server sees.
type Change = fn(&mut Observation);

fn at(hosts: &[u8]) -> BTreeSet<SocketAddr> {
    let address = |host: &u8| SocketAddr::from(([10, 0, 0, *host], 8300));
    hosts.iter().map(address).collect()
}

/// What server 2 sees in a healthy cluster of three.
fn healthy() -> Observation {
    Observation {
        others: OtherVoters {
            voters: at(&[0, 1, 2]),
            includes_this: true,
            know_leader: at(&[0, 1]),
            behind: at(&[]),
            joining: false,
        },
        leader: Leader::Another,
        ..Observation::default()
    }
}

fn in_pod() -> LeaveRequest {
    LeaveRequest {
        grace_period: Duration::from_secs(30),
        is_in_pod: true,
        is_expected_back: true,
        external_voters: BTreeSet::new(),
    }
}

/// Observes once a second, and does the steps. Each change counts from its second on. Returns the
/// last step and its second.
fn end(request: LeaveRequest, lock: Lock, changes: &[(u64, Change)]) -> (LeaveStep, u64) {
    let (mut facts, mut observed) = (LeaveFacts::new(request, Duration::ZERO), healthy());
    for second in 0..60 {
        let now = Duration::from_secs(second);
        for (_, change) in changes.iter().filter(|(at, _)| *at == second) {
            change(&mut observed);
        }
        facts.note(observed.clone(), now);
        loop {
            match next_step(&facts) {
                Wait => break,
                LetOthersLeave => break facts.note_others_first(),
                OfferLeadership(_) => facts.note_offer(false),
                TakeLock => facts.note_lock(lock, now),
                last => return (last, second),
            }
        }
    }
    panic!("the stop never ends");
}

/// A name, what changes in which second, and the step and second in which the stop must end.
type Case<'a> = (&'a str, &'a [(u64, Change)], LeaveStep, u64);

#[track_caller]
fn assert_ends(request: &LeaveRequest, lock: Lock, cases: &[Case]) {
    for (case, changes, step, second) in cases {
        let found = end(request.clone(), lock, changes);
        assert_eq!(found, (*step, *second), "{case}");
    }
}

const LEADS: Change = |it| it.leader = Leader::This;
const ONE_IS_DOWN: Change = |it| it.others.know_leader = at(&[0]);
const JOINS: Change = |it| it.others.joining = true;
const VOTES: Change = |it| it.others.joining = false;
const IS_FIRST: Change = |it| it.siblings = FirstIsThis;
const FIRST_ANSWERS: Change = |it| it.siblings = FirstAnswers;
const FIRST_IS_SILENT: Change = |it| it.siblings = FirstIsSilent;
const ONE_LEAVES: Change = |it| it.leaving = Leaving::Somebody;
const NOBODY_LEAVES: Change = |it| it.leaving = Leaving::Nobody;
const FIVE_VOTE: Change = |it| it.others.voters = at(&[0, 1, 2, 3, 4]);
const TWO_VOTE: Change = |it| it.others.voters = at(&[0, 2]);

#[test]
fn a_server_leaves_as_soon_as_the_others_keep_a_quorum() {
    let no_leader: Change = |it| (it.leader, it.others.know_leader) = (Leader::None, at(&[]));
    let uninstalled: Change = |it| it.is_uninstalled = true;
    let last: Change = |it| {
        (it.others.voters, it.others.know_leader) = (at(&[2]), at(&[]));
        it.others.joining = true;
    };
    let returns: Change = |it| *it = healthy();
    let all_stop: Change = |it| it.siblings = AllStop;
    let cases: &[(_, &[_], _, _)] = &[
        ("healthy", &[], Leave, 2),
        ("it leads, with the lock", &[(0, LEADS)], Leave, 2),
        ("one returns", &[(0, ONE_IS_DOWN), (7, returns)], Leave, 7),
        ("one stays away", &[(0, ONE_IS_DOWN)], GiveUp, 15),
        ("no leader", &[(0, no_leader)], GiveUp, 10),
        (
            "uninstall",
            &[(0, ONE_IS_DOWN), (4, uninstalled)],
            GiveUp,
            4,
        ),
        ("one votes soon", &[(0, JOINS), (9, VOTES)], Leave, 9),
        ("one never votes", &[(0, JOINS)], Leave, 15),
        (
            "successors vote late",
            &[(0, last), (22, returns)],
            Leave,
            22,
        ),
        ("successors never vote", &[(0, last)], GiveUp, 25),
        ("all stop", &[(1, all_stop)], Stay(WhyStay::AllStop), 2),
    ];
    assert_ends(&in_pod(), Lock::Taken, cases);
    let held = end(in_pod(), Lock::HeldByAnother, &[]);
    assert_eq!(held, (Restart(WhyRestart::LockHeld), 2));
}

#[test]
fn without_the_stateful_set_the_first_ordinal_shows_whether_all_stop() {
    let (restarts, stays) = (Restart(WhyRestart::FirstOrdinal), Stay(WhyStay::FirstStops));
    let (first, answers) = ((0, IS_FIRST), (0, FIRST_ANSWERS));
    let cases: &[(_, &[_], _, _)] = &[
        ("the first ordinal", &[first], restarts, 2),
        ("the first ordinal leads", &[first, (0, LEADS)], restarts, 2),
        (
            "leadership comes to the first ordinal",
            &[first, (1, LEADS)],
            Stay(WhyStay::LeaderStops),
            2,
        ),
        (
            "leadership comes to it, and three of five go on",
            &[first, (0, FIVE_VOTE), (1, LEADS)],
            restarts,
            2,
        ),
        (
            "the first ordinal of two",
            &[first, (0, TWO_VOTE)],
            Leave,
            2,
        ),
        (
            "the first ordinal, while another leaves",
            &[first, (0, ONE_LEAVES), (6, NOBODY_LEAVES)],
            restarts,
            6,
        ),
        ("a scale-down", &[answers], Leave, 5),
        ("one never votes", &[answers, (0, JOINS)], Leave, 15),
        ("one stays away", &[answers, (0, ONE_IS_DOWN)], GiveUp, 15),
        ("all stop", &[answers, (4, FIRST_IS_SILENT)], stays, 4),
        (
            "the first ordinal has returned",
            &[(0, FIRST_IS_SILENT), (1, FIRST_ANSWERS)],
            stays,
            2,
        ),
        (
            "all stop, when the third one votes",
            &[answers, (0, JOINS), (8, VOTES), (9, FIRST_IS_SILENT)],
            stays,
            9,
        ),
    ];
    assert_ends(&in_pod(), Lock::Skipped, cases);
}

#[test]
fn a_short_grace_period_leaves_time_for_the_leave() {
    let short = LeaveRequest {
        grace_period: Duration::from_secs(15),
        ..in_pod()
    };
    assert_eq!(end(short, Lock::Skipped, &[(0, FIRST_ANSWERS)]), (Leave, 4));
}

#[test]
fn a_server_that_must_leave_ignores_who_else_stops() {
    let must_leave = LeaveRequest {
        is_expected_back: false,
        ..in_pod()
    };
    let all_stop: Change = |it| it.siblings = AllStop;
    for change in [IS_FIRST, FIRST_IS_SILENT, all_stop] {
        let found = end(must_leave.clone(), Lock::HeldByAnother, &[(0, change)]);
        assert_eq!(found, (Leave, 2));
    }
}

#[test]
fn a_leader_without_the_lock_leaves_last() {
    let (leads, stays) = ((0, LEADS), Stay(WhyStay::Last));
    let last: Change = |it| it.other_peers = OtherPeers::LeftButRun;
    let alone: Change = |it| it.other_peers = OtherPeers::LeftAndStopped;
    let follows: Change = |it| it.leader = Leader::Another;
    let cases: &[(_, &[_], _, _)] = &[
        (
            "a lower number takes over",
            &[leads, (1, follows)],
            Leave,
            2,
        ),
        ("nobody leaves", &[leads, (0, NOBODY_LEAVES)], Leave, 5),
        ("gossip does not tell", &[leads], Leave, 11),
        (
            "all others leave",
            &[leads, (8, last), (9, alone)],
            stays,
            9,
        ),
        ("they keep running", &[leads, (8, last)], stays, 11),
    ];
    assert_ends(&in_pod(), Lock::Skipped, cases);
}

#[test]
fn leadership_is_offered_once_each_time_that_it_comes() {
    let mut facts = LeaveFacts::new(in_pod(), Duration::ZERO);
    for (leader, expected) in [
        (Leader::This, OfferLeadership(NextLeader::LowerOrdinal)),
        (Leader::This, Wait),
        (Leader::Another, Wait),
        (Leader::This, OfferLeadership(NextLeader::LowerOrdinal)),
    ] {
        facts.note(
            Observation {
                leader,
                ..healthy()
            },
            Duration::ZERO,
        );
        assert_eq!(next_step(&facts), expected);
        if expected != Wait {
            facts.note_offer(false);
        }
    }
}

#[test]
fn a_server_leaves_for_external_voters_only_if_they_go_on() {
    let replaced = LeaveRequest {
        is_expected_back: false,
        external_voters: at(&[0, 1]),
        ..in_pod()
    };
    let stays = Stay(WhyStay::ExternalVotersStop);
    let cases: &[(_, &[_], _, _)] = &[
        ("they go on", &[], Leave, 4),
        ("one has left", &[(3, TWO_VOTE)], stays, 3),
        ("one is down", &[(3, ONE_IS_DOWN)], stays, 12),
    ];
    assert_ends(&replaced, Lock::Taken, cases);
}
