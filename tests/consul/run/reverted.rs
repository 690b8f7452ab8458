//! Tests real servers whose volumes are reverted to an older copy on the same PVC.

use super::pods::rules;
use super::stale_data::copy;
use nix::sys::signal::Signal;
use serde_json::json;
use std::fs;
use std::path::PathBuf;
use support::command::consul_binary;
use support::fake_agent::write_file;
use support::kubernetes::Kubernetes;
use support::local_cluster::{put_on_all, until_all_ready, until_voters};
use support::server::LocalServer;
use support::stateful_set::{MARKER, form, installed, start};

const LOGS: &str = "convene.dev_logs";
const REVERTED: &str = "convene.dev_reverted";

/// Returns the index that the marker records for a server.
fn recorded_index(kubernetes: &Kubernetes, server: &LocalServer) -> Option<u64> {
    let marker = kubernetes.get(MARKER);
    let mut logs = marker["data"][LOGS].as_str()?.split(' ');
    let log = logs.find_map(|it| it.strip_prefix(&format!("{}=", server.name)))?;
    log.split('/').nth(4)?.parse().ok()
}

/// Returns servers whose volumes were copied between the writes `early` and `late`. The marker has
/// recorded both writes.
fn copied<const N: usize>() -> (Kubernetes, [LocalServer; N]) {
    let (kubernetes, mut servers) = installed("60s");
    form(&mut servers, &consul_binary(), &[]);
    put_on_all(&servers, "early", "x");
    servers.iter().for_each(|it| it.signal_all(Signal::SIGSTOP));
    for server in &servers {
        copy(&server.data, &server.file("copy"));
    }
    servers.iter().for_each(|it| it.signal_all(Signal::SIGCONT));
    put_on_all(&servers, "late", "x");
    let index = servers[0].until("the index", || {
        servers[0].get("/v1/kv/late")[0]["ModifyIndex"].as_u64()
    });
    for server in &servers {
        server.until("the recorded position", || {
            (recorded_index(&kubernetes, server)? >= index).then_some(())
        });
    }
    (kubernetes, servers)
}

fn revert(server: &mut LocalServer) {
    server.kill();
    fs::remove_dir_all(&server.data).unwrap();
    fs::rename(server.file("copy"), &server.data).unwrap();
}

fn has_archive(server: &LocalServer) -> bool {
    server.data.join("convene/archive").exists()
}

#[test]
#[ignore = "needs consul"]
fn reverted_volume_waits_for_a_leader_and_is_then_replaced() {
    let (consul, (kubernetes, mut servers)) = (consul_binary(), copied::<3>());
    servers.iter_mut().for_each(LocalServer::kill);
    revert(&mut servers[1]);
    start(&mut servers[1], &consul);
    servers[1].until_logged("VolumeOutdated");
    start(&mut servers[0], &consul);
    start(&mut servers[2], &consul);
    until_all_ready(&servers);
    until_voters(&servers[0], 3);
    servers.iter().for_each(|server| server.until_key("late"));
    let last_rules = servers.each_ref().map(|it| rules(it).pop().unwrap());
    let archive = PathBuf::from(
        servers[1].until_logged("DataArchived")["directory"]
            .as_str()
            .unwrap(),
    );
    assert!(archive.join("raft").exists() && !archive.join("serf").exists());
    assert_eq!(last_rules, ["Data", "OldData", "Data"]);
    assert!(!kubernetes.events().contains(&"DataLost".to_owned()));
}

/// The servers discover each other without their Pod names.
#[test]
#[ignore = "needs consul"]
fn volumes_that_are_reverted_together_start_with_a_warning() {
    let (consul, (kubernetes, mut servers)) = (consul_binary(), copied::<3>());
    servers.iter_mut().for_each(revert);
    let ips = servers.each_ref().map(|it| it.ip.to_string()).join(",");
    for (number, server) in servers.iter_mut().enumerate() {
        server.set("CONVENE_DISCOVER", &format!("static:{ips}"));
        start(server, &consul);
        if number < 2 {
            server.until_logged("VolumeOutdated");
        }
    }
    until_all_ready(&servers);
    servers.iter().for_each(|server| server.until_key("early"));
    assert!(kubernetes.events().contains(&"DataLost".to_owned()));
    assert!(kubernetes.get(MARKER)["data"][REVERTED].is_null());
}

#[test]
#[ignore = "needs consul"]
fn operator_starts_two_reverted_volumes_without_the_current_one() {
    let (consul, (_kubernetes, [mut current, mut reverted @ ..])) =
        (consul_binary(), copied::<3>());
    current.kill();
    reverted.iter_mut().for_each(revert);
    for server in &mut reverted {
        start(server, &consul);
        server.until_logged("VolumeOutdated");
    }
    for server in &reverted {
        write_file(server, "convene/start-now", "");
        server.until_logged("DataLost");
    }
    until_all_ready(&reverted);
    assert!(reverted[0].agent().has("early") && !reverted.iter().any(has_archive));
}

#[test]
#[ignore = "needs consul"]
fn two_reverted_volumes_get_their_writes_back_from_the_current_one() {
    let (consul, (_kubernetes, mut servers)) = (consul_binary(), copied::<3>());
    servers[1..].iter_mut().for_each(revert);
    servers[0].until_no_leader();
    servers[1..].iter_mut().for_each(|it| start(it, &consul));
    until_all_ready(&servers);
    servers.iter().for_each(|server| server.until_key("late"));
}

/// Returns servers of which the last two are reverted. The second has announced that, and is down.
fn with_marked_server_down() -> (Kubernetes, [LocalServer; 3]) {
    let (kubernetes, mut servers) = copied::<3>();
    servers[0].kill();
    servers[1..].iter_mut().for_each(revert);
    start(&mut servers[1], &consul_binary());
    servers[1].until_logged("VolumeOutdated");
    servers[1].kill();
    assert_eq!(kubernetes.get(MARKER)["data"][REVERTED], servers[1].name);
    (kubernetes, servers)
}

#[test]
#[ignore = "needs consul"]
fn reverted_server_does_not_yield_to_one_that_is_down() {
    let (_kubernetes, [mut current, _down, mut reverted]) = with_marked_server_down();
    start(&mut current, &consul_binary());
    start(&mut reverted, &consul_binary());
    reverted.until_key("late");
}

#[test]
#[ignore = "needs consul"]
fn reverted_server_that_cannot_record_its_start_waits_for_the_operator() {
    let (kubernetes, [mut current, _down, mut reverted]) = with_marked_server_down();
    kubernetes.fail("PUT", "configmaps", 403);
    start(&mut current, &consul_binary());
    start(&mut reverted, &consul_binary());
    reverted.until("the wait", || {
        let mut log = reverted.log_since_start().into_iter();
        log.find(|line| line["reason"] == "ClusterMarkerRefused" && line["waited_s"].is_u64())
    });
    write_file(&reverted, "convene/start-now", "");
    reverted.until_key("late");
    assert_eq!(rules(&reverted).pop(), Some(json!("StartNow")));
}

#[test]
#[ignore = "needs consul"]
fn server_is_ready_although_the_marker_refuses_its_position() {
    let (kubernetes, [mut server]) = installed::<1>("60s");
    start(&mut server, &consul_binary());
    server.until_logged("Ready");
    server.kill();
    kubernetes.fail("PUT", "configmaps", 422);
    start(&mut server, &consul_binary());
    server.until_logged("Ready");
    server.until_logged("ClusterMarkerRefused");
    assert_eq!(server.json("convene/state.json")["restarting"], false);
}

/// Plain Consul stands in for a convene that neither updates nor deletes a position.
#[test]
#[ignore = "needs consul"]
fn position_does_not_outlive_a_start_that_could_not_delete_it() {
    let (consul, (kubernetes, [mut server])) = (consul_binary(), copied::<1>());
    let mut fields: Vec<String> = (kubernetes.get(MARKER)["data"][LOGS].as_str().unwrap())
        .split('/')
        .map(str::to_owned)
        .collect();
    // The volume must stay behind its position, and the next start must be in a later second.
    fields[3] = "99".to_owned();
    fields[5] = (fields[5].parse::<u64>().unwrap() - 1).to_string();
    revert(&mut server);
    kubernetes.apply(MARKER, json!({"data": {LOGS: fields.join("/")}}));
    server.run_plain(&consul, &["-server", "-node=consul-server-0"]);
    server.until_leader();
    server.kill();
    start(&mut server, &consul);
    server.until_logged("Ready");
    assert_eq!((server.count("DataLost"), has_archive(&server)), (0, false));
}
