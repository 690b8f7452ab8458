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
fn empty_server_votes_although_the_survivor_refuses_reads() {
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
    until_voters(&lost, 2);
    survivor.until_leader();
    set_read_rate(&survivor, -1);
    lost.until_key("old");
    assert_eq!(logged_values(&lost, "rule"), ["Vote"]);
}

#[test]
#[ignore = "needs consul"]
fn restarted_survivor_of_two_heals_with_an_empty_server() {
    let mut cluster = Cluster::form(2, &json!({}));
    cluster.hold_limit();
    cluster.servers[0].wipe();
    cluster.start(0);
    for server in &cluster.servers {
        server.until_key("old");
    }
    assert_eq!(logged_values(&cluster.servers[0], "rule"), ["Vote"]);
}
