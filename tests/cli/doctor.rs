//! Tests the advice of `convene doctor` for servers without convene.

use serde_json::json;
use std::net::SocketAddr;
use support::kubernetes::Kubernetes;
use support::server::{LocalServer, new_ip};

#[test]
fn reports_servers_that_run_in_a_deployment() {
    let kubernetes = Kubernetes::start(SocketAddr::new(new_ip(), 6443));
    for (name, image) in [("app", "nginx"), ("ring", "hashicorp/consul:1.22.6")] {
        let pod = json!({"spec": {"containers": [{"name": name, "image": image}]}});
        let deployment = json!({"spec": {"selector": {}, "template": pod}});
        kubernetes.apply(&format!("deployments/{name}"), deployment);
    }
    let mut workstation = LocalServer::new("workstation");
    let doctor = workstation.in_kubernetes(&kubernetes).convene(["doctor"]);
    workstation.spawn(doctor);
    assert_eq!(workstation.wait_for_exit(), 64);
    assert!(workstation.output().contains("deployment/ring"));
}
