//! Tests that the commands in the runbook and the operations pages work and preserve the cluster.

use crate::snapshot;
use reqwest::Method;
use serde_json::json;
use support::namespace::{SERVERS, TestNamespace};
use support::whole_state::Acls;

#[test]
fn every_command_of_the_runbook_works_and_keeps_the_cluster() {
    let servers = TestNamespace::new(&["secure"]);
    servers.apply("server", json!([]));
    servers.wait_for_cluster(3);
    servers.wait_for_rollout("deployment/consul-secure");
    let state = servers.store_whole_state(Acls::On);
    let situations = [
        ("runbook.md", "Not sure what is wrong"),
        ("runbook.md", "No leader"),
        ("runbook.md", "A Pod waits"),
        ("runbook.md", "A disk or node is permanently lost"),
        ("runbook.md", "The disk is full"),
        ("runbook.md", "A bad rollout"),
        ("recovery.md", "A restore deadlocks a server"),
        ("runbook.md", "Start without convene"),
        ("operate.md", "Move the leader"),
        ("operate.md", "Stop one server"),
        ("storage.md", "Grow the disks"),
        ("security.md", "A new certificate or agent's token"),
        ("security.md", "A new certificate authority"),
        ("backups.md", snapshot::HEADING),
    ];
    for (number, (page, situation)) in situations.into_iter().enumerate() {
        println!("{situation}");
        let key = format!("/v1/kv/{number}");
        servers.request_any(Method::PUT, &key, "x");
        if situation == "A bad rollout" {
            servers.kubectl("set image statefulset consul-server consul=missing");
            servers.wait_for("the bad Pod", || {
                let pods = servers.pods(SERVERS);
                pods.iter()
                    .any(|pod| pod["spec"]["containers"][0]["image"] == "missing")
            });
        }
        if situation == "Start without convene" {
            servers.take_raft_snapshots();
        }
        let lost = [("LOST", "consul-server-2")];
        let run = || servers.run_commands_with(page, situation, &lost);
        if situation == "Not sure what is wrong" {
            // Retry, because `doctor` also reports transient conditions such as an election.
            servers.retry(situation, run);
        } else if situation == "A bad rollout" {
            servers.run_block(page, situation, "rollout undo", &[]);
        } else if situation == "A disk or node is permanently lost" {
            // `day_two` runs the form with the CLI.
            servers.run_block(page, situation, "delete pvc", &lost);
        } else if situation == snapshot::HEADING {
            snapshot::save_and_restore(&servers, &state, Acls::On);
            for text in ["save -stale", "cat - backup.snap", "deregister"] {
                servers.run_block(page, situation, text, &[]);
            }
        } else {
            run().unwrap();
        }
        servers.wait_for_cluster(3);
        servers.request_any(Method::GET, &key, "");
        servers.assert_whole_state(&state);
    }
}
