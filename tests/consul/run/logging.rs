//! Tests that real servers report their waits and decisions, but no secrets.

use nix::sys::signal::Signal;
use support::command::consul_binary;
use support::local_cluster::{NO_DEAD_SERVER_CLEANUP, SLOW_ELECTIONS, sort_leader_first};
use support::stateful_set::{form, installed};

#[test]
#[ignore = "needs consul"]
fn shutdown_that_waits_for_the_quorum_logs_repeatedly_and_publishes_one_event() {
    const REASON: &str = "ShutdownDelayed";
    let (kubernetes, mut servers) = installed::<3>("1h");
    form(
        &mut servers,
        &consul_binary(),
        &[NO_DEAD_SERVER_CLEANUP, SLOW_ELECTIONS],
    );
    sort_leader_first(&mut servers);
    let [_, waiting, down] = &mut servers;
    down.kill();
    kubernetes.terminate(&waiting.name);
    waiting.signal(Signal::SIGTERM);
    waiting.until("three notices", || {
        (waiting.count(REASON) >= 3).then_some(())
    });
    let line = waiting.logged(REASON).unwrap();
    assert_eq!(line["waiting_for"], "Quorum");
    assert!((1..3600).contains(&line["remaining_s"].as_u64().unwrap()));
    assert!(
        waiting
            .log()
            .iter()
            .any(|line| line["missing"] == *down.name)
    );
    let events = kubernetes.events();
    assert_eq!(events.iter().filter(|it| *it == REASON).count(), 1);
}
