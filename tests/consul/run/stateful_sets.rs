//! Tests clusters that do not consist of exactly one StatefulSet with all of its Pods.

use serde_json::json;
use support::command::consul_binary;
use support::local_cluster::{retry_joins, start_with, until_voters};
use support::server::LocalServer;
use support::stateful_set::{api, delete, delete_all, form, installed, scale, stateful_set};

const GRACE_PERIOD: &str = "80s";

#[test]
#[ignore = "needs consul"]
fn cluster_forms_while_some_pods_are_pending() {
    let consul = consul_binary();
    let (kubernetes, mut servers) = installed::<3>(GRACE_PERIOD);
    scale(&kubernetes, 5);
    form(&mut servers, &consul, &["-bootstrap-expect=3"]);
}

/// A new server joins the old ones. Then the old StatefulSet is scaled to 0, or uninstalled with
/// `kubectl delete -k`, which deletes the Role first.
fn assert_servers_migrate(is_uninstalled: bool) {
    let consul = consul_binary();
    let kubernetes = api();
    let mut old: [LocalServer; 2] = stateful_set(&kubernetes, "consul", GRACE_PERIOD);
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
        // Without permissions, the servers cannot take the restart lock to leave one at a time.
        old.iter_mut().for_each(|it| delete(&kubernetes, it));
    } else {
        delete_all(&kubernetes, &mut old);
    }
    until_voters(&new, 1);
    new.assert_has(&state);
}

#[test]
#[ignore = "needs consul"]
fn servers_leave_if_the_cluster_continues_in_another_stateful_set() {
    assert_servers_migrate(false);
}

#[test]
#[ignore = "needs consul"]
fn uninstalled_servers_leave_if_the_cluster_continues() {
    assert_servers_migrate(true);
}

/// Each zone has a StatefulSet. All of them are scaled to 0 at the same time, and later to 1.
#[test]
#[ignore = "needs consul"]
fn stateful_sets_that_stop_together_return_together() {
    let consul = consul_binary();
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
        kubernetes.create_or_replace_pod(&server.name, server.ip);
        start_with(server, &consul, &[], &flags);
    }
    until_voters(&servers[0], 3);
    servers[0].until_key("key");
}
