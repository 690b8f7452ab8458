//! Tests what an interrupted rescue leaves behind for the next run.

use super::MockCluster;
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use std::fs;
use std::path::Path;
use support::fake_agent::until_printed;
use support::http::MockRequest;
use support::server::LocalServer;
use support::wait::until;

const RESTORE: &str = "--restore=backup.snap";

/// Serves a snapshot. A restore creates the file `restoring`, and lasts until `restored` exists.
pub fn handle_snapshot(request: &MockRequest, directory: &Path) -> Vec<u8> {
    if request.method == "GET" {
        return fs::read(directory.join("backup.snap")).unwrap();
    }
    fs::write(directory.join("restoring"), "").unwrap();
    until("the end of the restore", || {
        directory.join("restored").exists().then_some(())
    });
    Vec::new()
}

/// Returns a cluster, and a rescue that is in the middle of its restore.
fn start_restore() -> (MockCluster, LocalServer) {
    let cluster = MockCluster::healthy();
    cluster.create_snapshot(1);
    let mut rescue = LocalServer::new("rescue");
    rescue.spawn(cluster.convene(&["rescue", "--yes", RESTORE]));
    rescue.until("the restore", || {
        cluster.path("restoring").exists().then_some(())
    });
    (cluster, rescue)
}

#[test]
fn rescue_that_is_interrupted_during_its_restore_finishes() {
    let (cluster, mut rescue) = start_restore();
    rescue.signal(Signal::SIGTERM);
    cluster.touch("restored");
    assert_eq!(rescue.wait_for_exit(), 0);
    assert_eq!(cluster.annotation(), Value::Null);
}

#[test]
fn rescue_that_cannot_finish_advises_against_a_second_restore() {
    let (cluster, mut rescue) = start_restore();
    rescue.signal(Signal::SIGTERM);
    fs::remove_file(cluster.path("led")).unwrap();
    cluster.touch("restored");
    assert_eq!(rescue.wait_for_exit(), 75);
    assert!(rescue.output().trim_end().ends_with("without --restore"));
    // These servers were first seen empty after the last step.
    assert_eq!(
        cluster.annotation()["emptied"],
        json!(["consul-1", "consul-2"])
    );

    cluster.touch("led");
    assert!(cluster.rescue(&[RESTORE], 1).contains("--restore"));
}

#[test]
#[ignore = "slow: the hint appears after a minute"]
fn slow_restore_links_to_the_runbook() {
    let (cluster, mut rescue) = start_restore();
    until_printed(&rescue, "#a-restore-deadlocks-a-server");
    cluster.touch("restored");
    assert_eq!(rescue.wait_for_exit(), 0);
}

#[test]
fn doctor_reports_a_rescue_until_another_run_has_finished_it() {
    let cluster = MockCluster::without_majority();
    let is_reported = || {
        cluster.doctor()["findings"]
            .to_string()
            .contains("RescueUnfinished")
    };
    cluster.touch("interrupt-change");
    cluster.rescue(&["--yes"], 75);
    assert_eq!(
        cluster.annotation()["emptied"],
        json!(["consul-1", "consul-2"])
    );
    assert!(is_reported());
    cluster.rescue(&["--yes"], 0);
    assert!(!is_reported());
}
