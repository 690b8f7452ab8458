//! Finds Services that have the name of a server's Pod but another purpose, as `kubectl expose pod`
//! creates them. `convene inject` cannot see them, and `kubectl apply` merges them with its per-Pod
//! Services.

use super::check::Finding;
use super::commands;
use convene_cluster::model::Settings;
use convene_cluster::model::View;
use convene_kubernetes::pod::REACHABLE;
use convene_pod::MIN_COVERED_REPLICAS;
use convene_pod::discovery::{addresses_of_service, is_headless, selects_on_label};
use convene_report::Advice;
use k8s_openapi::api::core::v1::Service;
use kube::ResourceExt;
use std::net::SocketAddr;

pub fn namesake_service(view: &View) -> Option<Finding> {
    let count = view.servers.len().max(MIN_COVERED_REPLICAS);
    let names: Vec<String> = (view.first_ordinal..)
        .take(count)
        .filter_map(|ordinal| view.objects.service(&format!("{}-{ordinal}", view.name)))
        .filter(|service| has_other_purpose(view, service))
        .map(ResourceExt::name_any)
        .collect();
    let objects: Vec<String> = names.iter().map(|it| format!("service/{it}")).collect();
    let renames = names
        .iter()
        .map(|name| commands::rename_service(view, name, &format!("{name}-exposed")));
    (!names.is_empty()).then(|| Finding::new(objects.join(" "), "", renames.collect::<Advice>()))
}

/// Whether Raft certainly does not depend on a Service. A headless or `ExternalName` Service passes
/// every port, and one that selects on `REACHABLE` is convene's.
pub(super) fn has_other_purpose(view: &View, service: &Service) -> bool {
    let is_alias = service.spec.iter().any(|spec| spec.external_name.is_some());
    if is_alias || is_headless(service) || selects_on_label(service, REACHABLE) {
        return false;
    }
    let Some(rpc_port) = rpc_port(view) else {
        return false;
    };
    let mut ports = service.spec.iter().flat_map(|it| it.ports.iter().flatten());
    let has_rpc_port = ports
        .any(|it| it.port == i32::from(rpc_port) || view.objects.target_port(it) == Some(rpc_port));
    !has_rpc_port && !is_advertised(view, service)
}

/// The servers' RPC port, unless a config file that could not be read may have changed it.
fn rpc_port(view: &View) -> Option<u16> {
    if let Some(server) = view.servers.iter().find(|it| it.disk.get().is_some()) {
        return Some(server.settings.server_port);
    }
    let agent = view.objects.agent();
    (agent.has_all_config || agent.named_port("server").is_some())
        .then(|| Settings::from_manifest(&agent).server_port)
}

fn is_advertised(view: &View, service: &Service) -> bool {
    let addresses = addresses_of_service(service);
    let peers = view.agents().flat_map(|(_, agent)| &agent.peers);
    view.all_servers()
        .flat_map(|server| [server.settings.advertise, server.settings.advertise_wan])
        .flatten()
        .chain(peers.map(SocketAddr::ip))
        .any(|ip| addresses.contains(&ip))
}

#[cfg(test)]
pub(super) mod tests {
    use super::namesake_service;
    use crate::checks::fixtures::*;
    use k8s_openapi::api::core::v1::Service;

    pub const CASES: &[CheckCase] = &[(
        "ServiceNamedAfterPod",
        |view| expose(view, "consul-server-4", &json!({"type": "ClusterIP"})),
        |view| expose(view, "consul-server-8500", &json!({"type": "ClusterIP"})),
    )];

    /// Creates or replaces a Service as `kubectl expose pod` would, and applies a patch to its spec.
    fn expose(view: &mut View, name: &str, change: &Value) {
        let mut service: Service = typed(json!({
            "metadata": {"name": name},
            "spec": {
                "type": "NodePort", "clusterIP": "10.96.0.7", "ports": [{"port": 8500}],
                "selector": {"statefulset.kubernetes.io/pod-name": name},
            },
        }));
        merge(&mut service, &json!({ "spec": change }));
        let services = known(&mut view.objects.services);
        services.retain(|it| it.metadata.name != service.metadata.name);
        services.push(service.clone());
        if let Some(server) = view.servers.iter_mut().find(|it| it.name == name) {
            server.service = Known::Is(Some(service));
        }
    }

    #[test]
    fn service_is_renamed_only_if_raft_cannot_depend_on_it() {
        let port = |port: Value| json!({"ports": [port]});
        #[rustfmt::skip]
        let cases: [(&str, Value, ViewMutation, bool); 10] = [
            ("only the API", json!({}), |_| (), true),
            ("no Pod runs", json!({}), hide_containers, true),
            ("the RPC port", port(json!({"port": 8300})), |_| (), false),
            ("a named target", port(json!({"port": 1, "targetPort": "server"})), |_| (), false),
            ("headless", json!({"clusterIP": "None"}), |_| (), false),
            ("an alias", json!({"externalName": "a.example"}), |_| (), false),
            ("a moved port", port(json!({"port": 9300})), |view| view.servers[0].settings.server_port = 9300, false),
            ("an unknown port", json!({}), |view| { hide_containers(view); view.edit_container(|it| it.ports = None) }, false),
            ("a Raft peer", json!({}), |view| agent(view, 0).peers[1] = "10.96.0.7:8300".parse().unwrap(), false),
            ("advertised", json!({}), |view| view.servers[1].settings.advertise = Some([10, 96, 0, 7].into()), false),
        ];
        for (case, spec, change, is_reported) in cases {
            let mut view = example_cluster(3);
            expose(&mut view, "consul-server-1", &spec);
            change(&mut view);
            assert_eq!(namesake_service(&view).is_some(), is_reported, "{case}");
        }
    }

    fn hide_containers(view: &mut View) {
        for server in &mut view.servers {
            server.disk = Known::default();
        }
    }

    #[test]
    fn service_is_not_mistaken_for_a_per_pod_service() {
        let mut view = example_cluster(3);
        expose(&mut view, "consul-server-1", &json!({}));
        assert_eq!(
            reported_checks(&view),
            ["OpenApi", "ServiceNamedAfterPod", "ServerAddress"]
        );
        assert!(advises(&view, r#""type":"ClusterIP""#));
    }
}
