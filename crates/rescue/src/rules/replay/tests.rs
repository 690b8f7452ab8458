//! Tests which snapshot a rescue takes before it forces a server to become the leader. That server
//! replays its Raft log when it restarts, which can crash it or drop entries that no snapshot
//! covers.

use crate::fixtures::*;
use convene_cluster::model::InitContainer;
use convene_consul::raft_files::{DAMAGED_LOG_PROBLEM, ELECTION_ADVICE, Replay};
use convene_consul::recovery::memory::ContainerMemory;

const LOW_MEMORY: Option<ContainerMemory> = Some(ContainerMemory {
    limit: 200 * MB,
    used: 90 * MB,
});

fn snapshot_running_agent() -> Action {
    Action::SnapshotAgent(name(0))
}

/// A rescue with `--lose-writes` that has saved a log with a snapshot at index 10 and an intention
/// at index 90. The log's last chunked entry is at `last_chunk_index`, which is 0 if it has none.
fn rescue_after_save(view: &View, last_chunk_index: u64) -> TestRescue {
    let mut rescue = TestRescue::with(view, &allowing(Some(Consent::LoseWrites)));
    let log = Replay {
        snapshot: 10,
        last_chunk: last_chunk_index,
        last_droppable: Some(90),
        size: MB,
        is_damaged: false,
    };
    rescue
        .succeeded(save(&[0]))
        .history
        .logs
        .insert(name(0), (log, ago(0)));
    rescue
}

#[test]
fn forces_leader_only_once_a_snapshot_covers_chunked_entries() {
    let with_convene = changed(two_disks_lost(), |view| disk(view, 0).has_convene = true);
    for view in [
        two_disks_lost(),
        with_consul_1_22(two_disks_lost()),
        with_convene,
    ] {
        let mut rescue = rescue_after_save(&view, 95);
        for _ in 0..2 {
            assert_eq!(
                rescue.next_step(),
                Ok((snapshot_running_agent(), Loss::DroppedAtStart))
            );
            disk(&mut rescue.succeeded(snapshot_running_agent()).view, 0).newest_snapshot =
                Some((2, 94));
        }
        let blocker = rescue.plan().unwrap_err();
        assert_eq!(
            (blocker.needs, blocker.manual_steps),
            (Needs::Operator, vec![])
        );
        disk(&mut rescue.view, 0).newest_snapshot = Some((2, 95));
        assert_eq!(rescue.outcome(), Ok(vec![force_leader(0, &[1, 2])]));
    }
}

#[test]
fn snapshots_a_copy_of_the_raft_log_if_the_agent_snapshot_misses_entries() {
    let mut rescue = rescue_after_save(&with_consul_1_22(two_disks_lost()), 50);
    disk(&mut rescue.succeeded(snapshot_running_agent()).view, 0).newest_snapshot = Some((2, 89));
    assert_eq!(
        rescue.outcome(),
        Ok(vec![snapshot_from_log_copy(), force_leader_with_snapshot()])
    );
}

#[test]
fn starts_no_extra_agent_when_memory_is_short() {
    let mut view = with_consul_1_22(two_disks_lost());
    (
        disk(&mut view, 0).memory,
        disk(&mut view, 0).newest_snapshot,
    ) = (LOW_MEMORY, Some((2, 10)));
    assert_eq!(
        outcome(&view),
        Ok(vec![
            save(&[0]),
            snapshot_running_agent(),
            force_leader(0, &[1, 2])
        ])
    );
    for (snapshot_index, expected) in [
        (10, Err(Needs::Operator)),
        (89, Ok(Loss::WritesAndIntentions(names(&[1, 2])))),
        (90, Ok(Loss::Writes(names(&[1, 2])))),
    ] {
        let mut rescue = rescue_after_save(&view, 0);
        // Without a writable /tmp, Consul takes the snapshot but cannot send it, so the step fails
        // even though the snapshot index may advance.
        rescue
            .failed(snapshot_running_agent(), ActionErrorKind::Other)
            .failed(snapshot_running_agent(), ActionErrorKind::Other);
        disk(&mut rescue.view, 0).newest_snapshot = Some((2, snapshot_index));
        assert_eq!(rescue.next_step().map(|(_, loss)| loss), expected);
    }
}

#[test]
fn damaged_log_may_drop_entries_but_never_blocks() {
    let forced = || force_leader(0, &[1, 2]);
    let (kept, dropped) = (
        Loss::Writes(names(&[1, 2])),
        Loss::WritesAndIntentions(names(&[1, 2])),
    );
    #[rustfmt::skip]
    let cases = [
        (false, None, (forced(), kept.clone())),
        (false, LOW_MEMORY, (forced(), kept)),
        (true, None, (snapshot_from_log_copy(), Loss::Nothing)),
        (true, LOW_MEMORY, (forced(), dropped)),
    ];
    for (is_damaged, memory, expected) in cases {
        let mut rescue = rescue_after_save(&with_consul_1_22(two_disks_lost()), 0);
        // The agent's snapshot covers all readable entries.
        disk(&mut rescue.view, 0).newest_snapshot = Some((2, 90));
        disk(&mut rescue.view, 0).memory = memory;
        rescue.history.logs.get_mut(&name(0)).unwrap().0.is_damaged = is_damaged;
        assert_eq!(rescue.next_step(), Ok(expected));
        let plan = format!("{:?}", rescue.plan());
        assert_eq!(plan.contains(DAMAGED_LOG_PROBLEM), is_damaged);
    }
}

fn low_on_memory() -> View {
    changed(with_consul_1_22(two_disks_lost()), |view| {
        (disk(view, 0).memory, disk(view, 0).raft_size) = (LOW_MEMORY, Some(300 * MB));
    })
}

/// Returns the memory limit that the plan or its blocker suggests, in bytes.
fn suggested_limit(rescue: &TestRescue) -> Option<u64> {
    let text = format!("{:?}", rescue.plan());
    let mut words = text.split([' ', ',']);
    words.find_map(|word| Some(word.strip_suffix("Gi")?.parse::<u64>().ok()? << 30))
}

#[test]
fn plan_suggests_a_memory_limit_that_fits_the_unread_log() {
    let limit = suggested_limit(&TestRescue::of(&low_on_memory())).unwrap();
    let memory = ContainerMemory {
        limit,
        used: 200 * MB,
    };
    assert!(memory.has_memory_for_copy(300 * MB));
}

#[test]
fn more_memory_is_suggested_only_if_a_restart_is_safe_and_helps() {
    fn saved_log(rescue: &mut TestRescue) -> &mut Replay {
        &mut rescue.history.logs.get_mut(&name(0)).unwrap().0
    }
    type Change = fn(&mut TestRescue);
    let cases: [(Change, bool); 8] = [
        (|_| (), true),
        (
            |rescue| rescue.view.edit_container(|it| it.volume_mounts = None),
            false,
        ),
        (|rescue| saved_log(rescue).last_chunk = 95, false),
        (|rescue| saved_log(rescue).last_droppable = None, false),
        (|rescue| saved_log(rescue).is_damaged = true, false),
        (
            |rescue| rescue.view.servers[0].storage = Storage::Pod,
            false,
        ),
        (|rescue| disk(&mut rescue.view, 0).free = Some(MB), false),
        (
            |rescue| {
                rescue.failed(snapshot_from_log_copy(), ActionErrorKind::NoSecondAgent);
            },
            false,
        ),
    ];
    for (number, (change, is_suggested)) in cases.into_iter().enumerate() {
        let mut rescue = rescue_after_save(&low_on_memory(), 0);
        change(&mut rescue);
        // The rescue plans the snapshot twice, and then gives up.
        for _ in 0..3 {
            assert_eq!(
                suggested_limit(&rescue).is_some(),
                is_suggested,
                "case {number}"
            );
            rescue.failed(snapshot_running_agent(), ActionErrorKind::Other);
        }
        let advice = rescue.plan().unwrap_err().advice;
        assert_eq!(advice.contains(ELECTION_ADVICE), !is_suggested);
    }
}

#[test]
fn does_not_force_a_leader_if_recovering_a_copy_of_its_raft_log_failed() {
    for (kind, expected) in [
        (ActionErrorKind::Other, Err(Needs::Operator)),
        (
            ActionErrorKind::NotStarted,
            Ok((snapshot_from_log_copy(), Loss::Nothing)),
        ),
        (
            ActionErrorKind::NoSecondAgent,
            Ok((snapshot_running_agent(), Loss::DroppedAtStart)),
        ),
    ] {
        let mut rescue = rescue_after_save(&with_consul_1_22(two_disks_lost()), 0);
        assert_eq!(
            rescue.failed(snapshot_from_log_copy(), kind).next_step(),
            expected
        );
    }
}

#[test]
fn saves_log_again_if_it_predates_the_last_leader() {
    let mut rescue = rescue_after_save(&two_disks_lost(), 0);
    rescue
        .history
        .observe(&changed(healthy(3), |view| view.now = seconds_later(1)));
    assert_eq!(rescue.next_step(), Ok((save(&[0]), Loss::Nothing)));
}

#[test]
fn advises_an_election_for_a_server_crashing_on_peers_json() {
    let panic = "panic: failed to decode request: unexpected EOF";
    let view = changed(two_disks_lost(), |view| crash(view, 0, panic));
    assert!(advice(&view).contains(ELECTION_ADVICE));
    for (text, expected) in [(panic, true), ("waiting for peers", false)] {
        let mut in_init = changed(view.clone(), |view| set_log(view, 0, &[(5, text)]));
        let server = &mut in_init.servers[0];
        server.init = Some(InitContainer {
            log: std::mem::take(known(&mut server.log)),
            ..InitContainer::default()
        });
        assert_eq!(advice(&in_init).contains(ELECTION_ADVICE), expected);
    }
    // The crash blocks nothing if the data is declared lost, or if the others have a leader.
    let moves_aside = outcome_of(&view, &lost(&[0])).unwrap().pop();
    assert_eq!(moves_aside, Some(move_aside(0)));
    assert_eq!(
        outcome(&changed(healthy(3), |view| crash(view, 1, panic))),
        Ok(vec![])
    );
}

#[test]
fn only_the_init_container_depends_on_memory_for_a_log_copy() {
    let init = json!([{"name": "convene", "command": ["/convene", "init"]}]);
    for (init_containers, memory, needs_agent_snapshot) in [
        (&Value::Null, LOW_MEMORY, false),
        (&init, LOW_MEMORY, true),
        (
            &init,
            Some(ContainerMemory {
                limit: 9000 * MB,
                used: MB,
            }),
            false,
        ),
    ] {
        let mut view = changed(with_consul_1_22(two_disks_lost()), add_convene);
        view.edit_pod_spec(|it| it.init_containers = typed(init_containers.clone()));
        disk(&mut view, 0).memory = memory;
        let mut expected = Vec::from_iter(needs_agent_snapshot.then(snapshot_running_agent));
        expected.push(force_leader(0, &[1, 2]));
        assert_eq!(
            rescue_after_save(&view, 0).outcome(),
            Ok(expected),
            "{init_containers}"
        );
    }
}
