//! Tests real servers whose volume has data, but whose `node-id` file is lost.

use std::fs;
use support::command::consul_binary;
use support::http::close;
use support::kubernetes::Kubernetes;
use support::local_cluster::until_voters;
use support::server::LocalServer;
use support::stateful_set::{MARKER, form, formed, installed, start};

fn stored_id(server: &LocalServer) -> Option<String> {
    fs::read_to_string(server.data.join("node-id")).ok()
}

fn is_recorded(kubernetes: &Kubernetes, id: &str) -> bool {
    let marker = kubernetes.get(MARKER);
    marker["data"]["node_ids"].as_str().unwrap().contains(id)
}

#[test]
#[ignore = "needs consul"]
fn single_server_refuses_to_start_until_its_id_is_restored() {
    let consul = consul_binary();
    let (kubernetes, mut servers) = installed::<1>("60s");
    form(&mut servers, &consul, &[]);
    let [server] = &mut servers;
    server.put("kept", "x");
    server.kill();
    let (file, id) = (server.data.join("node-id"), stored_id(server).unwrap());
    let marker = kubernetes.get(MARKER);
    for (content, reason) in [(Some(""), "NodeIdEmpty"), (None, "NodeIdLost")] {
        match content {
            Some(content) => fs::write(&file, content).unwrap(),
            None => fs::remove_file(&file).unwrap(),
        }
        start(server, &consul);
        assert_eq!(server.wait_for_exit(), 78);
        assert_eq!(server.count_mentioning(reason, &id), 1);
        assert_eq!(stored_id(server).as_deref(), content);
        assert_eq!(kubernetes.get(MARKER), marker);
    }
    fs::write(&file, &id).unwrap();
    start(server, &consul);
    server.until_logged("Ready");
    server.until_key("kept");
}

#[test]
#[ignore = "needs consul"]
fn server_keeps_its_data_under_a_new_id_despite_a_crash() {
    let consul = consul_binary();
    let (kubernetes, [first, _second, mut last]) = formed(&consul, "60s");
    let state = first.store_whole_state();
    last.kill();
    let old_id = stored_id(&last).unwrap();
    fs::remove_file(last.data.join("node-id")).unwrap();
    // Consul writes the new ID before it binds its ports, and exits because this one is taken.
    let taken_port = std::net::TcpListener::bind((last.ip, 8301)).unwrap();
    start(&mut last, &consul);
    assert_eq!(last.wait_for_exit(), 1);
    close(taken_port);
    assert_eq!(last.count_mentioning("NodeIdLost", &old_id), 1);
    assert!(is_recorded(&kubernetes, &old_id));

    let new_id = stored_id(&last).unwrap();
    assert_ne!(new_id, old_id);
    start(&mut last, &consul);
    last.until_logged("Ready");
    until_voters(&last, 3);
    last.assert_has(&state);
    assert_eq!(last.count("DataArchived"), 0);
    assert!(is_recorded(&kubernetes, &new_id) && !is_recorded(&kubernetes, &old_id));
}
