//! Tests the checks for Services, Ingresses and host ports that expose Consul.

use crate::checks::Severity::{self, Error, Warning};
use crate::checks::fixtures::*;

pub const CASES: &[CheckCase] = &[
    ("OpenApi", expose_by_load_balancer, |view| {
        expose_by_load_balancer(view);
        enable_acls(view);
        add_env_var(view, "CONSUL_HTTP_TOKEN_FILE", "/token");
    }),
    ("OpenApi", add_open_client, |view| {
        add_open_client(view);
        enable_acls(view);
        add_env_var(view, "CONSUL_HTTP_TOKEN_FILE", "/token");
    }),
];

fn add_open_client(view: &mut View) {
    let port = json!({"containerPort": 8500, "hostPort": 8500});
    add_client(view, &port, false, "0.0.0.0");
}

fn add_client(view: &mut View, port: &Value, host_network: bool, address: &str) {
    let args = ["agent", &format!("-client={address}")];
    let container =
        json!({"name": "consul", "image": "hashicorp/consul", "args": args, "ports": [port]});
    let pod = json!({
        "metadata": {"name": "client", "namespace": view.kubectl.namespace},
        "spec": {"hostNetwork": host_network, "containers": [container]},
    });
    known(&mut view.objects.all_pods).push(typed(pod));
}

#[test]
fn host_port_is_open_unless_it_is_on_loopback() {
    let api = json!({"containerPort": 8500, "hostPort": 18500});
    let on_loopback = json!({"containerPort": 8500, "hostPort": 8500, "hostIP": "127.0.0.1"});
    let gossip = json!({"containerPort": 8301, "hostPort": 8301});
    let cases: [(&Value, bool, &str, &[Severity]); 6] = [
        (&api, false, "0.0.0.0", &[Error]),
        (&api, true, "0.0.0.0", &[Error]),
        (&api, true, "127.0.0.1", &[]),
        (&on_loopback, false, "0.0.0.0", &[]),
        (&gossip, false, "0.0.0.0", &[]),
        (&json!({"containerPort": 8500}), false, "0.0.0.0", &[]),
    ];
    for (port, host_network, address, expected) in cases {
        let mut view = example_cluster(3);
        add_client(&mut view, port, host_network, address);
        assert_eq!(severities(&view, "OpenApi"), expected, "{port} {address}");
    }
    let mut view = example_cluster(3);
    let spec = view.servers[1].pod.as_mut().unwrap().spec.as_mut().unwrap();
    spec.containers[0].ports = Some(vec![typed(api)]);
    assert_eq!(severities(&view, "OpenApi"), [Error]);
}

fn expose_by_load_balancer(view: &mut View) {
    let service = &mut known(&mut view.objects.services)[1];
    merge(service, &json!({"spec": {"type": "LoadBalancer"}}));
}

/// Builds a cluster without ACLs whose API is on port 9501, plus a Service with this spec.
fn cluster_with_service(mut spec: Value) -> View {
    let mut view = example_cluster(3);
    for agent in agents(&mut view) {
        agent
            .runtime_config
            .as_mut()
            .unwrap()
            .ports_without_certificate = vec![9501];
    }
    let port = json!({"name": "api", "containerPort": 9501});
    view.edit_container(|it| it.ports = Some(vec![typed(port)]));
    if spec["selector"].is_null() {
        spec["selector"] = json!({"app.kubernetes.io/name": "consul"});
    }
    let service = json!({"metadata": {"name": "outside"}, "spec": spec});
    known(&mut view.objects.services).push(typed(service));
    view
}

#[test]
fn service_exposure_depends_on_target_port() {
    let api_ports = json!([{"port": 9501}]);
    let (balancer, ranges_key) = ("LoadBalancer", "loadBalancerSourceRanges");
    let web_selector = json!({"app": "web"});
    let cases: [(Value, &[Severity]); 11] = [
        (json!({"type": balancer, "ports": api_ports}), &[Error]),
        (json!({"type": "NodePort", "ports": api_ports}), &[Error]),
        (
            json!({"externalIPs": ["192.0.2.1"], "ports": api_ports}),
            &[Error],
        ),
        (
            json!({"type": balancer, "ports": [{"port": 443, "targetPort": 9501}]}),
            &[Error],
        ),
        (
            json!({"type": balancer, "ports": [{"port": 443, "targetPort": "api"}]}),
            &[Error],
        ),
        (
            json!({"type": balancer, "ports": api_ports, ranges_key: ["0.0.0.0/0"]}),
            &[Error],
        ),
        (
            json!({"type": balancer, "ports": api_ports, ranges_key: ["10.0.0.0/8"]}),
            &[Warning],
        ),
        // A Service that does not select the servers may select clients, on the default port.
        (
            json!({"type": balancer, "ports": [{"port": 8500}], "selector": web_selector}),
            &[Error],
        ),
        (
            json!({"type": balancer, "ports": api_ports, "selector": web_selector}),
            &[],
        ),
        (
            json!({"type": balancer, "ports": [{"port": 8500}, {"port": 8600}]}),
            &[],
        ),
        (json!({"ports": api_ports}), &[]),
    ];
    for (spec, expected) in cases {
        let view = cluster_with_service(spec.clone());
        assert_eq!(severities(&view, "OpenApi"), expected, "{spec}");
    }
}

#[test]
fn ingress_is_open_unless_it_requires_authentication() {
    let auth_annotation = json!({"nginx.ingress.kubernetes.io/auth-type": "basic"});
    let cases: [(Value, Value, &[Severity]); 4] = [
        (json!({"name": "ui"}), json!({}), &[Error]),
        (json!({"number": 80}), json!({}), &[Error]),
        (json!({"number": 53}), json!({}), &[]),
        (json!({"name": "ui"}), auth_annotation, &[]),
    ];
    for (port, annotations, expected) in cases {
        let ports = json!([{"name": "ui", "port": 80, "targetPort": "api"}, {"port": 53}]);
        let mut view = cluster_with_service(json!({ "ports": ports }));
        let backend = json!({"service": {"name": "outside", "port": port}});
        let rules = json!([{"http": {"paths": [{"pathType": "Prefix", "backend": backend}]}}]);
        let ingress = json!({"metadata": {"annotations": annotations}, "spec": {"rules": rules}});
        known(&mut view.objects.ingresses).push(typed(ingress));
        assert_eq!(severities(&view, "OpenApi"), expected, "{port}");
    }
}
