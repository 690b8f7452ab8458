//! Tests servers whose cluster is not exactly one StatefulSet with all of its Pods.

use super::cluster::{retry_joins, start_with, until_voters};
use super::setup::{LOCK, api, delete, delete_all, form, installed, scale, stateful_set};
use super::{RUNS, fake, run_fake, write_file};
use crate::check::{healthy, serve_agent};
use serde_json::json;
use std::net::SocketAddr;
use support::kubernetes::Kubernetes;
use support::rpc::serve_peer;
use support::server::{Server, new_ip};
use support::skip::needs_consul;

const GRACE_PERIOD: &str = "80s";

#[test]
fn a_cluster_forms_while_some_pods_are_pending() {
    let Some(consul) = needs_consul("a_cluster_forms_while_some_pods_are_pending") else {
        return;
    };
    let (kubernetes, mut servers) = installed::<3>(GRACE_PERIOD);
    scale(&kubernetes, 5);
    form(&mut servers, &consul, &["-bootstrap-expect=3"]);
}

/// The new server joins the old ones. Then the old StatefulSet is scaled to 0, or uninstalled:
/// `kubectl delete -k` deletes the Role first.
fn servers_move(test: &str, is_uninstalled: bool) {
    let Some(consul) = needs_consul(test) else {
        return;
    };
    let kubernetes = api();
    let mut old: [Server; 2] = stateful_set(&kubernetes, "consul", GRACE_PERIOD);
    let [mut new] = stateful_set(&kubernetes, "consul-server", GRACE_PERIOD);
    form(&mut old, &consul, &["-bootstrap-expect=2"]);
    let state = old[0].store_whole_state();
    start_with(&mut new, &consul, &[], &[&retry_joins(&old)[0]]);
    until_voters(&new, 3);
    kubernetes.apply("statefulsets/consul", json!({"spec": {"replicas": 0}}));
    if is_uninstalled {
        for method in ["GET", "POST", "PUT", "PATCH"] {
            kubernetes.fail(method, "", 403);
        }
        // Without its rights, no server can take the lock that lets one leave after the other.
        old.iter_mut().for_each(|it| delete(&kubernetes, it));
    } else {
        delete_all(&kubernetes, &mut old);
    }
    until_voters(&new, 1);
    new.assert_has(&state);
}

#[test]
fn servers_leave_if_the_cluster_goes_on_in_another_stateful_set() {
    servers_move(
        "servers_leave_if_the_cluster_goes_on_in_another_stateful_set",
        false,
    );
}

#[test]
fn servers_leave_if_they_are_uninstalled_and_the_cluster_goes_on() {
    servers_move(
        "servers_leave_if_they_are_uninstalled_and_the_cluster_goes_on",
        true,
    );
}

/// Each zone has a StatefulSet. All of them are scaled to 0 at the same time, and later to 1.
#[test]
fn stateful_sets_that_stop_together_return_together() {
    let Some(consul) = needs_consul("stateful_sets_that_stop_together_return_together") else {
        return;
    };
    let kubernetes = api();
    let zones = ["consul-a", "consul-b", "consul-c"];
    let mut servers = zones.map(|zone| {
        let [server] = stateful_set(&kubernetes, zone, GRACE_PERIOD);
        server
    });
    let joins = retry_joins(&servers);
    let mut flags = vec!["-bootstrap-expect=3"];
    flags.extend(joins.iter().map(String::as_str));
    let scale_all = |replicas: u32| {
        for zone in zones {
            let change = json!({"spec": {"replicas": replicas}});
            kubernetes.apply(&format!("statefulsets/{zone}"), change);
        }
    };
    form(&mut servers, &consul, &flags);
    servers[0].put("key", "value");
    scale_all(0);
    delete_all(&kubernetes, &mut servers);
    scale_all(1);
    for server in &mut servers {
        kubernetes.pod(&server.name, server.ip);
        start_with(server, &consul, &[], &flags);
    }
    until_voters(&servers[0], 3);
    servers[0].until_key("key");
}

/// Returns a server with a fake agent, which is one of three voters. Another server holds the
/// restart lock. The other two answer at the addresses of their Pods, but not at those of their
/// Services.
fn behind_the_lock(leader: bool) -> (Kubernetes, Server) {
    let kubernetes = api();
    let mut server = fake(RUNS);
    // A server with data starts at once.
    write_file(&server, "raft/raft.db", "");
    let pods = [server.ip, new_ip(), new_ip()];
    kubernetes.stateful_set("consul-server", &pods);
    kubernetes.apply(LOCK, json!({"spec": {"holderIdentity": "consul-server-1"}}));
    let services = [server.ip, new_ip(), new_ip()].map(|ip| format!("{ip}:8300"));
    let leader = json!(if leader { &services[1] } else { "" });
    let voter = |address| json!({"ID": address, "Node": "", "Address": address, "Leader": false, "Voter": true});
    let mut answers = healthy(&server);
    answers["/v1/status/leader"] = leader;
    answers["/v1/status/peers"] = json!(services);
    answers["/v1/operator/raft/configuration"] = json!({"Servers": services.each_ref().map(voter)});
    pods[1..]
        .iter()
        .for_each(|pod| serve_peer(*pod, answers.clone()));
    let address = SocketAddr::new(server.ip, 8500);
    serve_agent(address, answers);
    server
        .in_kubernetes(&kubernetes)
        .set("CONSUL_HTTP_ADDR", &address.to_string())
        .set("CONVENE_GRACE_PERIOD", "1h");
    run_fake(&mut server, &[]);
    (kubernetes, server)
}

#[test]
fn servers_whose_services_are_all_new_restart_at_once() {
    let (kubernetes, server) = behind_the_lock(true);
    kubernetes.apply(
        "services/consul-server-0",
        json!({"spec": {"clusterIPs": [new_ip()]}}),
    );
    server.until_logged("Restarting");
}

#[test]
fn without_a_leader_no_server_waits_for_the_restart_lock() {
    let (kubernetes, mut server) = behind_the_lock(false);
    delete(&kubernetes, &mut server);
}
