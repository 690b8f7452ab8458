//! Tests how a rescue finds the Pod of a voter outside its StatefulSet.

use super::{MockCluster, TOKEN, agent, stdout_with_exit_code};
use serde_json::json;
use std::fs;
use std::net::SocketAddr;
use support::http::serve;
use support::server::new_ip;

#[test]
fn lost_voter_whose_pod_has_a_leader_is_not_given_up() {
    let cluster = MockCluster::without_majority();
    let (api, ip) = (&cluster.kubernetes, new_ip());
    let mut pod = api.get("pods/consul-1");
    api.apply("statefulsets/consul", json!({"spec": {"replicas": 1}}));
    let voters = ["consul-1", "consul-2"].map(|name| {
        api.delete(&format!("pods/{name}"));
        api.delete(&format!("persistentvolumeclaims/data-{name}"));
        cluster.read(&format!("{name}/ip"))
    });
    let rescue = |code| {
        let mut rescue = cluster.convene(&["rescue", &format!("--lost={}", voters.join(","))]);
        stdout_with_exit_code(rescue.env("CONSUL_HTTP_TOKEN", TOKEN), code);
    };

    let token_file = cluster.path("received-token");
    serve(SocketAddr::new(ip, 8500), move |request| {
        if let Some(token) = &request.token {
            fs::write(&token_file, token).unwrap();
        }
        Some(agent(request, [ip; 3], true, true))
    });
    fs::create_dir(cluster.path("other-0")).unwrap();
    fs::write(cluster.path("other-0/ip"), ip.to_string()).unwrap();
    pod["metadata"]["labels"] = json!({"app": "other"});
    pod["status"]["podIPs"] = json!([{"ip": ip}]);
    pod["spec"]["containers"][0]["args"] = json!(["agent", "-server"]);
    api.apply("pods/other-0", pod);
    // Nothing connects this Pod to a voter yet.
    rescue(1);

    let service = json!({"spec": {"clusterIP": voters[0], "selector": {"app": "other"}}});
    api.apply("services/other", service);
    rescue(78);
    api.fail("GET", "services", 403);
    rescue(1);

    api.apply(
        "pods/other-0",
        json!({"status": {"podIPs": [{"ip": voters[0]}]}}),
    );
    rescue(78);
    assert_eq!(cluster.read("received-token"), "");

    // Another workload has reused the IP.
    let container = json!({"name": "consul", "image": "nginx"});
    api.apply("pods/other-0", json!({"spec": {"containers": [container]}}));
    rescue(1);
}
