//! Tests when real servers that have lost their data may vote.

use super::pods::{node_id, rules};
use super::stale_data::lose_volume;
use serde_json::json;
use std::fs;
use support::command::consul_binary;
use support::fake_agent::write_file;
use support::kubernetes::Kubernetes;
use support::local_cluster::{
    NO_DEAD_SERVER_CLEANUP, form_three_servers, put_on_all, start, until_all_ready, until_voters,
};
use support::server::{LocalServer, new_ip};
use support::stateful_set::{self, api, form, formed, installed};

/// Waits until a server has decided to wait for `reason` for this long, and fails if it starts.
#[track_caller]
fn until_waited(server: &LocalServer, reason: &str, seconds: u64) {
    server.until("a long wait", || {
        let log = server.log_since_start();
        assert!(log.iter().all(|line| line["rule"].is_null()), "{log:?}");
        let mut waits = log.into_iter().filter(|line| line["reason"] == reason);
        waits.find(|line| line["waited_s"].as_u64() >= Some(seconds))
    });
}

#[test]
#[ignore = "needs consul"]
fn two_unmounted_volumes_of_three_keep_a_write_that_the_third_lacks() {
    let consul = consul_binary();
    let ([mut current @ .., mut lagging], options) = form_three_servers(&consul);
    lagging.kill();
    put_on_all(&current, "late", "x");
    current.iter_mut().for_each(LocalServer::kill);
    let real_volume = |server: &LocalServer| server.file("real-volume");
    start(&mut lagging, &consul, &options);
    lagging.until_no_leader();
    for server in &mut current {
        fs::rename(&server.data, real_volume(server)).unwrap();
        fs::create_dir(&server.data).unwrap();
        start(server, &consul, &options);
    }
    for server in &current {
        until_waited(server, "QuorumLost", 10);
    }

    current.iter_mut().for_each(LocalServer::kill);
    for server in &mut current {
        fs::remove_dir_all(&server.data).unwrap();
        fs::rename(real_volume(server), &server.data).unwrap();
        start(server, &consul, &options);
    }
    lagging.until_key("late");
}

#[test]
#[ignore = "needs consul"]
fn two_replaced_pvcs_of_three_wait_for_the_operator() {
    let consul = consul_binary();
    let (kubernetes, mut servers) = formed(&consul, "60s");
    let state = servers[0].store_whole_state();
    servers[0].assert_has(&state);
    for server in &mut servers[1..] {
        lose_volume(&kubernetes, server);
    }
    for server in &mut servers[1..] {
        stateful_set::start(server, &consul);
    }
    for server in &servers[1..] {
        until_waited(server, "QuorumLost", 10);
    }
    assert!(!kubernetes.events().contains(&"DataLost".to_owned()));

    write_file(&servers[1], "convene/start-now", "");
    until_all_ready(&servers);
    servers.iter().for_each(|server| server.assert_has(&state));
    assert_eq!(servers.each_ref().map(|it| it.count("DataLost")), [0, 1, 0]);
}

#[test]
#[ignore = "needs consul"]
fn one_replaced_pvc_of_two_heals_at_a_new_pod_ip() {
    let consul = consul_binary();
    let (kubernetes, mut servers) = installed::<2>("60s");
    for server in &servers {
        kubernetes.delete(&format!("services/{}", server.name));
    }
    form(&mut servers, &consul, &[]);
    let [kept, lost] = &mut servers;
    kept.put("kept", "x");
    // The survivor's catalog gives the lost voter its name.
    let path = format!("/v1/catalog/node/{}", lost.name);
    kept.until("the catalog", || kept.get(&path).as_object().map(drop));
    let id = node_id(lost);
    lose_volume(&kubernetes, lost);
    lost.ip = new_ip();
    kubernetes.create_or_replace_pod(&lost.name, lost.ip);
    stateful_set::start(lost, &consul);
    lost.until_key("kept");
    assert_eq!(
        (rules(lost).pop(), node_id(lost)),
        (Some(json!("Vote")), id)
    );
    assert_eq!(lost.count("DataLost"), 0);
}

/// Returns three servers with a Service each, whose data is not on PVCs.
fn without_claims() -> (Kubernetes, [LocalServer; 3]) {
    let kubernetes = api();
    let mut servers = [0, 1, 2].map(|number| LocalServer::new(&format!("consul-server-{number}")));
    kubernetes.create_stateful_set("consul-server", &servers.each_ref().map(|it| it.ip));
    for server in &mut servers {
        server.in_kubernetes(&kubernetes);
    }
    (kubernetes, servers)
}

#[test]
#[ignore = "needs consul"]
fn empty_server_behind_its_service_does_not_elect_a_lagging_one() {
    let consul = consul_binary();
    let (_kubernetes, mut servers) = without_claims();
    form(&mut servers, &consul, &[NO_DEAD_SERVER_CLEANUP]);
    servers[2].kill();
    put_on_all(&servers[..2], "late", "x");
    let [empty, current, lagging] = &mut servers;
    empty.kill();
    current.kill();
    empty.wipe();
    stateful_set::start(empty, &consul);
    until_waited(empty, "PeerUnknown", 20);
    stateful_set::start(lagging, &consul);
    until_waited(empty, "NoLeader", 0);
    stateful_set::start(current, &consul);
    until_voters(empty, 3);
    servers.iter().for_each(|server| server.until_key("late"));
}

#[test]
#[ignore = "needs consul"]
fn first_start_behind_services_waits_only_for_the_last_pod() {
    let consul = consul_binary();
    let (_kubernetes, mut servers) = without_claims();
    for server in &mut servers[..2] {
        stateful_set::start(server, &consul);
        until_waited(server, "PeerUnknown", 0);
    }
    stateful_set::start(&mut servers[2], &consul);
    until_all_ready(&servers);
}

/// A stopped server without a marker is scaled to five, of which three may bootstrap.
#[test]
#[ignore = "needs consul"]
fn new_pods_wait_for_the_first_one_which_has_the_data() {
    let consul = consul_binary();
    let (_kubernetes, [mut first, mut new @ .., _pending]) = installed::<5>("60s");
    first.run_plain(&consul, &["-server", "-bootstrap", "-node=consul-server-0"]);
    first.put("kept", "x");
    first.kill();
    let options = ["--expect=3".to_owned()];
    new.iter_mut().for_each(|it| start(it, &consul, &options));
    new.iter()
        .for_each(|it| until_waited(it, "PeerUnknown", 10));
    start(&mut first, &consul, &options);
    until_voters(&first, 4);
    new.iter().for_each(|server| server.until_key("kept"));
}

#[test]
#[ignore = "needs consul"]
fn operator_forms_a_new_cluster_without_the_first_pod() {
    let consul = consul_binary();
    let (_kubernetes, [_pending, mut others @ ..]) = installed::<3>("60s");
    for server in &mut others {
        start(server, &consul, &["--expect=2".to_owned()]);
        server.until_logged("PeerUnknown");
        write_file(server, "convene/start-now", "");
    }
    until_all_ready(&others);
    assert!(others.iter().all(|server| rules(server) == ["StartNow"]));
}

#[test]
#[ignore = "needs consul"]
fn server_whose_raft_directory_was_moved_aside_keeps_its_services() {
    let consul = consul_binary();
    let (mut servers, options) = form_three_servers(&consul);
    let server = &mut servers[2];
    let old_id = node_id(server);
    let service = r#"{"Name": "backup"}"#;
    support::http::request(
        (server.ip, 8500).into(),
        "PUT",
        "/v1/agent/service/register",
        service,
    );
    server.until("the state file", || {
        (server.json("convene/state.json")["in_cluster"] == true).then_some(())
    });
    server.kill();
    fs::rename(server.data.join("raft"), server.data.join("raft.old")).unwrap();
    write_file(server, "convene/moved-snapshot/meta.json", "");
    start(server, &consul, &options);
    server.until_logged("Ready");
    assert_ne!(node_id(server), old_id);
    assert!(server.get("/v1/agent/services")["backup"].is_object());
    let archived = server.until_logged("DataArchived");
    let entries = fs::read_dir(archived["directory"].as_str().unwrap()).unwrap();
    let mut names: Vec<_> = entries.map(|it| it.unwrap().file_name()).collect();
    names.sort();
    assert_eq!(names, ["moved-snapshot", "node-id"]);
}
