//! Tests the checks of the servers' disks.

use crate::checks::fixtures::*;

pub const CASES: &[CheckCase] = &[
    (
        "NotStoring",
        |view| view.servers[2].is_stalled = true,
        |view| {
            view.servers[2].is_stalled = true;
            view.servers[2].started = JUST_NOW.parse().ok();
        },
    ),
    (
        "NotStoring",
        |view| {
            view.servers[0].disk_wait_seconds = Some(10);
            (0..3).for_each(|number| agent(view, number).commits_writes = None);
        },
        |view| view.servers[0].disk_wait_seconds = Some(2),
    ),
    (
        "DiskFull",
        |view| {
            log(
                view,
                "failed to commit logs: error=\"write /consul/data/raft/raft.db: no space left on device\"",
            )
        },
        |view| log_at(view, &[TWO_MINUTES_AGO], "no space left on device"),
    ),
    (
        "DiskFull",
        |view| disk(view, 1).used_percent = Some(100),
        |view| disk(view, 1).used_percent = None,
    ),
    (
        "DiskFull",
        |view| {
            log(view, "failed to append to logs: segment is sealed");
            disk(view, 1).free = Some(20_000_000);
        },
        |view| disk(view, 1).free = Some(20_000_000),
    ),
    (
        "LogSealed",
        |view| {
            log(view, "failed to append to logs: segment is sealed");
            disk(view, 1).free = Some(80_000_000);
        },
        |view| log(view, "segment is sealed\n==> Starting Consul agent..."),
    ),
    (
        "DiskNearlyFull",
        |view| disk(view, 1).used_percent = Some(90),
        |view| disk(view, 1).used_percent = Some(89),
    ),
    (
        "DataNotReadable",
        |view| crash(view, "open /consul/data/node-id: permission denied"),
        // A healthy agent logs this about a file that it does not need.
        |view| {
            log(
                view,
                "open /consul/data/checkpoint-signature: permission denied",
            )
        },
    ),
    (
        "VolumesOnOneNode",
        |view| bind_volume_to(view, "node0"),
        |_| (),
    ),
    (
        "DataDiverged",
        |view| agent(view, 1).last_log = Some((2, 145)),
        |view| agent(view, 1).last_log = Some((2, 55)),
    ),
    (
        "DataDiverged",
        |view| _ = agent(view, 1).raft.as_mut().unwrap().pop(),
        // This server only lacks the latest Raft configuration change.
        |view| {
            agent(view, 1).raft.as_mut().unwrap().pop();
            agent(view, 1).last_log = Some((2, 99));
        },
    ),
];

pub const FIXES: &[FixCase] = &[
    (
        |view| {
            view.servers[1].is_stalled = true;
            log(
                view,
                "[ERROR] raft: failed to append: write raft.db: read-only file system",
            );
        },
        "delete pod consul-server-1",
    ),
    (
        |view| {
            crash(
                view,
                "Error starting agent: open raft.db: read-only file system",
            )
        },
        "repair it",
    ),
    (
        |view| {
            view.objects.data_dir = Some("/consul/data/a b".to_owned());
            disk(view, 0).used_percent = Some(95);
        },
        "-C '/consul/data/a b' raft",
    ),
    (
        |view| crash(view, "open /consul/data/node-id: permission denied"),
        r#"["chown","-R","100","/consul/data"]"#,
    ),
    (
        |view| crash(view, "open /consul/tls/key.pem: permission denied"),
        "chown",
    ),
    (
        |view| {
            add_claim(view, json!({}));
            let size = json!({"spec": {"resources": {"requests": {"storage": "10Gi"}}}});
            merge(&mut known(&mut view.objects.claims)[0], &size);
            let name = "data-consul-server-0".to_owned();
            view.servers[0].storage = Storage::Claim(Claim {
                name,
                ..Claim::default()
            });
            disk(view, 0).used_percent = Some(100);
        },
        r#""storage":"20Gi""#,
    ),
];

#[test]
fn server_that_is_not_persisting_reduces_failure_tolerance() {
    let changes: [ViewMutation; 2] = [
        |view| view.servers[2].is_stalled = true,
        |view| view.servers[2].disk_wait_seconds = Some(10),
    ];
    for change in changes {
        let mut view = example_cluster(3);
        assert_eq!(view.failure_tolerance(), Some(1));
        change(&mut view);
        assert_eq!(view.failure_tolerance(), Some(0));
    }
}
