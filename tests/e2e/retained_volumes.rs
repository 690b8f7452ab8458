//! Tests the runbook's steps for volumes that have outlived their PVCs.

use serde_json::json;
use std::process::Command;
use support::command::convene;
use support::deadline::BoundedOutput;
use support::namespace::doc_commands::block;
use support::namespace::{TestNamespace, pause_volume_recycling};
use support::whole_state::Acls;

const HEADING: &str = "Get a retained volume back";
const BACKUP_CLAIM: &str = "consul-backup";

#[test]
fn retained_volumes_bring_back_the_servers_and_the_backups() {
    let (servers, before) = TestNamespace::with_running_cluster(&["backup", "backup-volume"]);
    // A scheduled backup would hold the backup volume at an arbitrary point of the test.
    let schedule = json!([{"op": "replace", "path": "/spec/schedule", "value": "0 0 29 2 *"}]);
    let target = json!({"kind": "CronJob", "name": "consul-backup"});
    let patches = json!([{"target": target, "patch": schedule.to_string()}]);
    let apply = || servers.apply("server", patches.clone());
    apply();
    let state = servers.store_whole_state(Acls::Off);
    run_job(&servers, "consul-backup");
    servers.set_reclaim_policy(BACKUP_CLAIM, "Delete");
    servers.follow_fix("ClaimsDeleted", "");
    let claims = [0, 1, 2].map(|number| format!("data-consul-server-{number}"));
    for claim in &claims {
        servers.set_reclaim_policy(claim, "Retain");
    }

    // Two of three PVCs are deleted.
    let paused = pause_volume_recycling();
    let volumes = [1, 2].map(|number| servers.volume_of(&claims[number]));
    servers.kubectl(&format!(
        "delete pvc {} {} --wait=false",
        claims[1], claims[2]
    ));
    servers.kill(&[1, 2]);
    volumes.iter().for_each(|it| until_released(&servers, it));
    for number in [1, 2] {
        until_logged(&servers, number, "QuorumLost");
    }
    let findings = servers.wait_for_finding("VolumeReleased", "");
    let objects = format!("pv/{} pv/{}", volumes[0], volumes[1]);
    assert!(findings.iter().any(|it| it["object"] == objects));
    let plan = Command::new(convene())
        .args(["rescue", "--namespace", &servers.namespace])
        .bounded_output()
        .unwrap();
    assert_eq!(plan.status.code(), Some(1), "{plan:?}");
    assert!(String::from_utf8_lossy(&plan.stdout).contains(&objects));

    // The steps refuse the volume and the PVC of the server that has kept its data.
    let kept_volume = servers.volume_of(&claims[0]);
    assert!(reserve(&servers, &kept_volume).is_err());
    assert!(run_step(&servers, "delete pvc", "POD", &servers.pod(0)).is_err());
    for (number, volume) in (1..).zip(&volumes) {
        reserve(&servers, volume).unwrap();
        run_step(&servers, "delete pvc", "POD", &servers.pod(number)).unwrap();
    }
    for (number, volume) in (1..).zip(&volumes) {
        until_logged(&servers, number, "VolumeOutdated");
        assert_eq!(servers.volume_of(&claims[number]), *volume);
    }
    run_step(&servers, "--moved", "POD", &servers.pod(1)).unwrap();
    let after = servers.wait_for_cluster(3);
    assert_eq!(after[..2], before[..2]);
    servers.assert_whole_state(&state);

    // All PVCs are deleted, and a new installation forms an empty cluster and backs that up.
    let all_claims = [&claims[0], &claims[1], &claims[2], BACKUP_CLAIM];
    let volumes = all_claims.map(|claim| servers.volume_of(claim));
    servers.kubectl("delete statefulset,jobs --all --cascade=foreground");
    servers.kubectl("delete pvc --all");
    volumes.iter().for_each(|it| until_released(&servers, it));
    apply();
    assert_ne!(servers.wait_for_cluster(3)[0].id, after[0].id);
    run_job(&servers, "consul-backup");
    for volume in &volumes {
        reserve(&servers, volume).unwrap();
    }
    drop(paused);
    let restart = servers.run_commands("runbook.md", "All volumes are lost");
    restart.unwrap();
    assert_eq!(servers.wait_for_cluster(3), after);
    servers.assert_whole_state(&state);

    servers.kubectl("delete jobs --all --cascade=foreground");
    servers.kubectl(&format!("delete pvc {BACKUP_CLAIM}"));
    apply();
    // Only the first backup has the state.
    servers.request_any(reqwest::Method::DELETE, "/v1/kv/whole?recurse", "");
    run_job(&servers, "consul-restore");
    servers.assert_whole_state(&state);
    assert_eq!(all_claims.map(|claim| servers.volume_of(claim)), volumes);
}

/// Runs the block of the runbook that contains `text`, with one environment variable.
fn run_step(
    servers: &TestNamespace,
    text: &str,
    variable: &str,
    value: &str,
) -> Result<String, String> {
    let script = block("runbook.md", HEADING, text);
    servers.run_script(&script, &[(variable, value)])
}

fn reserve(servers: &TestNamespace, volume: &str) -> Result<String, String> {
    run_step(servers, "patch pv", "VOLUME", volume)
}

fn run_job(servers: &TestNamespace, cron_job: &str) {
    servers.kubectl(&format!("create job {cron_job} --from=cronjob/{cron_job}"));
    servers.kubectl(&format!(
        "wait job/{cron_job} --for=condition=Complete --timeout=5m"
    ));
}

fn until_released(servers: &TestNamespace, volume: &str) {
    servers.kubectl(&format!(
        "wait pv/{volume} --for=jsonpath={{.status.phase}}=Released --timeout=3m"
    ));
}

fn until_logged(servers: &TestNamespace, ordinal: usize, reason: &str) {
    servers.wait_for(reason, || {
        let log = servers.try_kubectl(&["logs", &servers.pod(ordinal)]);
        log.is_ok_and(|log| log.contains(reason))
    });
}
