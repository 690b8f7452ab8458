//! The snapshot that keeps a forced leader of Consul 1.22 from dropping entries.

use super::*;

/// Lets all agents that answer tell gossip that they are Consul 1.22.6.
pub(super) fn with_1_22(mut view: ClusterView) -> ClusterView {
    for server in &mut view.servers {
        if let Known::Is(agent) = &mut server.agent {
            for member in agent.members.iter_mut().flatten() {
                member.tags.insert("build".into(), "1.22.6:a".into());
            }
        }
    }
    view
}

pub(super) fn snapshot() -> Action {
    Action::SnapshotLog(name(0))
}

pub(super) fn lead_with_snapshot() -> Action {
    Action::Lead {
        server: name(0),
        lost: names(&[1, 2]),
        uses_snapshot: true,
    }
}

/// Begins a rescue, and saves the data.
fn saved(view: &ClusterView, request: &Request) -> History {
    let mut history = begin(view, request);
    history.note_action(save(&[0]), None, ago(0));
    history
}

fn next_step(view: &ClusterView, request: &Request, history: &History) -> Option<(Action, Loss)> {
    match next(view, request, history) {
        Next::Do(step) => Some((step.action, step.loss)),
        _ => None,
    }
}

#[test]
fn a_server_without_convene_gets_a_snapshot_unless_its_version_is_known_to_need_none() {
    let with_snapshot = Ok(vec![save(&[0]), snapshot(), lead_with_snapshot()]);
    let without = Ok(vec![save(&[0]), lead(0, &[1, 2])]);
    assert_eq!(outcome(&with_1_22(two_disks())), with_snapshot);
    assert_eq!(outcome(&two_disks()), without);
    let unknown = changed(two_disks(), |view| agent(view, 0).members = None);
    assert_eq!(outcome(&unknown), with_snapshot);
    let with_convene = changed(with_1_22(two_disks()), |view| {
        disk(view, 0).has_convene = true;
    });
    assert_eq!(outcome(&with_convene), without);
}

#[test]
fn a_snapshot_from_before_the_last_leader_is_made_again() {
    let (view, request) = (with_1_22(two_disks()), Request::default());
    let mut history = saved(&view, &request);
    history.note_action(snapshot(), None, ago(0));
    let forced = (lead_with_snapshot(), Loss::Writes(names(&[1, 2])));
    assert_eq!(next_step(&view, &request, &history), Some(forced));
    history.see(&changed(healthy(3), |view| view.now = ago(-1)));
    let again = (snapshot(), Loss::Nothing);
    assert_eq!(next_step(&view, &request, &history), Some(again));
}

#[test]
fn after_a_snapshot_has_failed_twice_the_loss_of_entries_needs_consent() {
    let view = with_1_22(two_disks());
    let forced = (lead(0, &[1, 2]), Loss::WritesAndIntentions(names(&[1, 2])));
    for (allowed, expected) in [(vec![], None), (vec![Consent::LoseWrites], Some(forced))] {
        let request = Request {
            allowed: allowed.into_iter().collect(),
            ..Request::default()
        };
        let mut history = saved(&view, &request);
        for _ in 0..2 {
            let failed = std::io::Error::other("no space").into();
            history.note_action(snapshot(), Some(failed), ago(0));
        }
        assert_eq!(next_step(&view, &request, &history), expected);
    }
}

#[test]
fn without_room_for_a_copy_the_first_plan_shows_the_loss_of_entries() {
    let (mut view, request) = (with_1_22(two_disks()), Request::default());
    disk(&mut view, 0).raft_size = Some(100 << 20);
    disk(&mut view, 0).free = Some((264 << 20) - 1);
    let forced = (lead(0, &[1, 2]), Loss::WritesAndIntentions(names(&[1, 2])));
    let history = saved(&view, &request);
    assert_eq!(next_step(&view, &request, &history), Some(forced));
    disk(&mut view, 0).free = Some(264 << 20);
    let copied = (snapshot(), Loss::Nothing);
    assert_eq!(next_step(&view, &request, &history), Some(copied));
}
