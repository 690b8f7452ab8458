//! A disk that is busy with a snapshot must not be mistaken for a hung or a slow one.

use super::*;

const MB: u64 = 1_000_000;
/// A leader whose fsync never returns and whose log is stalled.
const BLOCKED_LEADER: Timeline = |s| IDLE.status(Leader).fsync_wait(s);

#[test]
fn leader_is_not_killed_while_its_block_device_completes_writes() {
    // Each case maps the current second to the time since the device last completed a write,
    // and gives the second in which the leader is killed.
    type DeviceIdle = fn(u64) -> u64;
    let cases: [(&str, DeviceIdle, Option<u64>); 6] = [
        ("steady writes", |_| 0, None),
        ("a write every 5 s", |s| s % 5, None),
        ("no writes", |s| s, Some(20)),
        ("a journal commit at 5 s", |s| s.abs_diff(5), Some(20)),
        ("a stray write at 19 s", |s| s.abs_diff(19), Some(24)),
        ("busy, then hung", |s| s.saturating_sub(60), Some(65)),
    ];
    for (name, device_idle, expected) in cases {
        let killed_at = first_second_when(BLOCKED_LEADER, DISK_TIMEOUT, |state| {
            state.disk.view_mut().device_idle = Some(seconds(device_idle(state.now().as_secs())));
            kills_leader(state)
        });
        assert_eq!(killed_at, expected, "{name}");
    }
}

#[test]
fn snapshot_other_than_a_restore_delays_the_kill_only_without_a_device_counter() {
    // The kill comes after the disk timeout of 20 s, plus 1 s per MB of the largest snapshot, up to
    // 900 s.
    for (name, partial_size, temp_size, expected) in [
        ("no snapshot", None, None, 20),
        ("a Raft snapshot", Some(60 * MB), None, 80),
        ("a temporary snapshot", None, Some(30 * MB), 50),
        ("both", Some(10 * MB), Some(30 * MB), 50),
        ("a huge snapshot", Some(9000 * MB), None, 920),
    ] {
        for has_counter in [false, true] {
            let timeline: Timeline = |s| BLOCKED_LEADER(s).snapshot(None);
            let killed_at = first_second_when(timeline, DISK_TIMEOUT, |state| {
                state.disk.view_mut().device_idle = has_counter.then_some(state.now());
                state.disk.record_temp_snapshot(temp_size);
                state.record_snapshots(Vec::from_iter(partial_size.map(|bytes| SnapshotFile {
                    term: 1,
                    index: 1,
                    bytes,
                    is_partial: true,
                })));
                kills_leader(state)
            });
            let expected = if has_counter { 20 } else { expected };
            assert_eq!(killed_at, Some(expected), "{name}, counter: {has_counter}");
        }
    }
}

#[test]
fn transfer_is_postponed_by_a_temp_snapshot_but_not_by_device_progress() {
    for (temp_snapshot_until, expected) in [(0, 10), (40, 50)] {
        let timeline: Timeline = |_| IDLE.status(Leader).fsync_wait(6).snapshot(None);
        let transferred_at = first_second_when(timeline, DISK_TIMEOUT, |state| {
            state.disk.view_mut().device_idle = Some(Duration::ZERO);
            state
                .disk
                .record_temp_snapshot((state.now() < seconds(temp_snapshot_until)).then_some(MB));
            state.record_snapshots(Vec::new());
            transfers_leadership(state)
        });
        assert_eq!(transferred_at, Some(expected));
    }
}
