//! How the limit affects the starts of other servers.

use super::*;
use crate::consul::run::pods::rules;
use nix::sys::signal::Signal;
use support::local_cluster::{start, until_voters};

/// Starts a server without convene, whose config has the limit until [`set_read_rate`] changes it.
fn start_plain(server: &mut LocalServer, read_rate: i32, flags: &[&str]) {
    write_read_rate(server, read_rate);
    let file = format!("-config-file={}", server.file("limit.json").display());
    let node = format!("-node={}", server.name);
    let own_flags = ["-server", NO_DEAD_SERVER_CLEANUP, &node, &file];
    server.run_plain(&consul_binary(), &[&own_flags, flags].concat());
}

fn write_read_rate(server: &LocalServer, read_rate: i32) {
    let limits = json!({"mode": "enforcing", "read_rate": read_rate, "write_rate": -1});
    let config = json!({"limits": {"request_limits": limits}});
    fs::write(server.file("limit.json"), config.to_string()).unwrap();
}

fn set_read_rate(server: &LocalServer, read_rate: i32) {
    write_read_rate(server, read_rate);
    server.signal(Signal::SIGHUP);
    until_read_status(server, if read_rate == 0 { 429 } else { 200 });
}

#[test]
#[ignore = "needs consul"]
fn limited_leader_is_joined_only_in_the_same_datacenter() {
    for (datacenter, rule) in [
        ("-datacenter=dc1", "Join"),
        ("-datacenter=dc2", "Bootstrap"),
    ] {
        let [mut leader, mut new] = ["leader", "new"].map(LocalServer::new);
        start_plain(&mut leader, 0, &["-bootstrap", datacenter]);
        leader.until_leader();
        let options = [
            "--expect=3".to_owned(),
            format!("--discover=static:{}", leader.ip),
        ];
        start(&mut new, &consul_binary(), &options);
        let first_rule = new.until("a start", || rules(&new).first().cloned());
        assert_eq!(first_rule, rule);
    }
}

#[test]
#[ignore = "needs consul"]
fn empty_server_votes_only_once_the_survivor_accepts_reads() {
    let [mut survivor, mut lost] = ["survivor", "lost"].map(LocalServer::new);
    start_plain(&mut survivor, -1, &["-bootstrap-expect=2"]);
    let options = [
        "--expect=2".to_owned(),
        format!("--discover=static:{}", survivor.ip),
    ];
    start(&mut lost, &consul_binary(), &options);
    until_voters(&survivor, 2);
    survivor.put("old", "x");
    lost.kill();
    lost.wipe();
    survivor.until_no_leader();
    set_read_rate(&survivor, 0);
    start(&mut lost, &consul_binary(), &options);
    lost.until_logged("NoLeader");
    assert_eq!(logged_values(&lost, "rule"), [""; 0]);

    set_read_rate(&survivor, -1);
    lost.until_key("old");
    assert_eq!(logged_values(&lost, "rule"), ["Vote"]);
}

#[test]
#[ignore = "needs consul"]
fn crashed_leader_lets_the_others_elect_a_leader_first() {
    let mut cluster = Cluster::form(3, &slow_elections());
    // On a busy machine, the election can be over before the server has queried its peers.
    support::wait::until("a start during the election", || {
        sort_leader_first(&mut cluster.servers);
        cluster.servers[0].kill();
        cluster.start(0);
        cluster.servers[0].until_logged("Ready");
        cluster.servers[0].logged("ElectionPending")
    });

    // Next to a leader, a server does not wait.
    sort_leader_first(&mut cluster.servers);
    cluster.servers[1].kill();
    cluster.start(1);
    cluster.servers[1].until_logged("Ready");
    let reasons = logged_values(&cluster.servers[1], "reason");
    assert!(!reasons.iter().any(|reason| reason == "ElectionPending"));
}
