//! Checks whether Consul accepts unauthenticated requests from outside the Kubernetes cluster.

use super::check::Finding;
use super::clients::client_container_name;
use super::commands;
use super::namesake_service::has_other_purpose;
use convene_cluster::model::RuntimeConfig;
use convene_cluster::model::View;
use convene_cluster::model::other_pods::agent_of;
use convene_consul::http::HTTP_PORT;
use convene_pod::discovery::service_selects;
use convene_report::advice;
use k8s_openapi::api::core::v1::{Pod, Service, ServicePort, ServiceSpec};
use k8s_openapi::api::networking::v1::{Ingress, IngressServiceBackend};
use kube::ResourceExt;
use serde_json::json;
use std::net::IpAddr;

/// Substrings of the Ingress annotations that require authentication or restrict source networks.
const ACCESS_CONTROL_ANNOTATIONS: [&str; 7] = [
    "auth",
    "whitelist",
    "allowlist",
    "allow-list",
    "inbound-cidrs",
    "middlewares",
    "client-ca",
];
const ENABLE_ACLS_HINT: &str =
    "or enable ACLs to deny requests without a token: docs/security.md#turn-on-security";

/// Finds a Service or Ingress that exposes the API without any restriction.
pub fn open_api(view: &View) -> Option<Finding> {
    find_open_service(view, |spec| !restricts_source_ranges(spec))
        .or_else(|| find_open_ingress(view))
}

/// Finds a load balancer that exposes the API, but only to its `loadBalancerSourceRanges`.
pub fn open_to_some_networks(view: &View) -> Option<Finding> {
    if open_api(view).is_some() {
        return None;
    }
    find_open_service(view, restricts_source_ranges)
}

/// Finds a server or a client that publishes the API on its node's address.
pub fn open_host_port(view: &View) -> Option<Finding> {
    let open_ports = &anonymous_access(view)?.ports_without_certificate;
    let pods = view.objects.all_pods.items_or_empty().iter();
    let mut clients = pods.filter(|pod| client_container_name(view, pod).is_some());
    // The clients' config is unknown, so also match Consul's default HTTP port.
    let client_ports = [open_ports.as_slice(), &[HTTP_PORT]].concat();
    let pod = view
        .pods()
        .find(|pod| has_host_port(pod, open_ports))
        .or_else(|| clients.find(|pod| has_host_port(pod, &client_ports)))?;
    let fix = advice![
        "remove the hostPort of the API, or firewall it on every node",
        ENABLE_ACLS_HINT
    ];
    Some(Finding::new(format!("pod/{}", pod.name_any()), "", fix))
}

/// Whether one of the agent's `ports` is reachable at the node's address.
fn has_host_port(pod: &Pod, ports: &[u16]) -> bool {
    let Some(agent) = agent_of(pod) else {
        return false;
    };
    let is_loopback = |address: &str| address.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    // With hostNetwork, every declared port has a hostPort, even if the agent listens on loopback.
    if agent.pod.host_network == Some(true)
        && agent.config.text("client_addr").is_none_or(is_loopback)
    {
        return false;
    }
    agent.container.ports.iter().flatten().any(|port| {
        port.host_port > Some(0)
            && !port.host_ip.as_deref().is_some_and(is_loopback)
            && ports.iter().any(|it| i32::from(*it) == port.container_port)
    })
}

/// Returns the config of a server that gives full access without a token.
fn anonymous_access(view: &View) -> Option<&RuntimeConfig> {
    view.runtime_configs()
        .find(|runtime_config| runtime_config.allows_anonymous_access)
}

fn restricts_source_ranges(spec: &ServiceSpec) -> bool {
    let ranges = spec.load_balancer_source_ranges.as_deref();
    let ranges = ranges.unwrap_or_default();
    !ranges.is_empty() && !ranges.iter().any(|range| range.trim().ends_with("/0"))
}

/// Finds an externally reachable Service that gives full access without a token, among those whose
/// spec passes `matches_spec`.
fn find_open_service(view: &View, matches_spec: fn(&ServiceSpec) -> bool) -> Option<Finding> {
    let service = view
        .objects
        .services
        .items_or_empty()
        .iter()
        .find(|service| {
            service.spec.as_ref().is_some_and(|spec| {
                let is_external =
                    matches!(spec.type_.as_deref(), Some("LoadBalancer" | "NodePort"))
                        || spec.external_ips.iter().flatten().count() > 0;
                is_external && matches_spec(spec) && open_ports(view, service).next().is_some()
            })
        })?;
    let object = format!("service/{}", service.name_any());
    // A server may advertise its per-Pod load balancer, so do not suggest making that internal.
    let is_per_pod =
        view.server(&service.name_any()).is_some() && !has_other_purpose(view, service);
    let restrict_fix = if is_per_pod {
        "the servers may need this load balancer, so restrict it to your own networks".into()
    } else {
        let internal_only =
            json!({"type": "ClusterIP", "externalIPs": null, "loadBalancerSourceRanges": null});
        commands::patch(view, &object, &json!({ "spec": internal_only }))
    };
    Some(Finding::new(
        object,
        "",
        advice![restrict_fix, ENABLE_ACLS_HINT],
    ))
}

fn find_open_ingress(view: &View) -> Option<Finding> {
    let ingress = view
        .objects
        .ingresses
        .items_or_empty()
        .iter()
        .find(|ingress| {
            let mut annotations = ingress.annotations().keys();
            let has_access_control = annotations.any(|key| {
                ACCESS_CONTROL_ANNOTATIONS
                    .iter()
                    .any(|keyword| key.contains(keyword))
            });
            !has_access_control && backends(ingress).any(|backend| is_open_backend(view, backend))
        })?;
    let fix = advice![
        "require authentication on this Ingress, or remove its rule for Consul",
        ENABLE_ACLS_HINT
    ];
    let object = format!("ingress/{}", ingress.name_any());
    Some(Finding::new(object, "", fix))
}

fn backends(ingress: &Ingress) -> impl Iterator<Item = &IngressServiceBackend> {
    let spec = ingress.spec.iter();
    spec.clone()
        .flat_map(|spec| spec.rules.iter().flatten())
        .flat_map(|rule| rule.http.iter().flat_map(|http| &http.paths))
        .map(|path| &path.backend)
        .chain(spec.flat_map(|spec| &spec.default_backend))
        .flat_map(|backend| &backend.service)
}

fn is_open_backend(view: &View, backend: &IngressServiceBackend) -> bool {
    let backend_port = backend.port.clone().unwrap_or_default();
    view.objects
        .service(&backend.name)
        .into_iter()
        .flat_map(|service| open_ports(view, service))
        .any(|port| {
            backend_port.number == Some(port.port)
                || backend_port.name.is_some() && backend_port.name == port.name
        })
}

/// Returns the Service ports that give full access without a token.
fn open_ports<'a>(view: &'a View, service: &'a Service) -> impl Iterator<Item = &'a ServicePort> {
    let runtime_config = anonymous_access(view);
    let ports = service
        .spec
        .iter()
        .flat_map(|spec| spec.ports.iter().flatten());
    ports.filter(move |port| {
        let Some((runtime_config, target)) = runtime_config.zip(view.objects.target_port(port))
        else {
            return false;
        };
        if selects_servers(view, service) {
            runtime_config.ports_without_certificate.contains(&target)
        } else {
            // The Service may select client agents, which forward requests to the servers. Their
            // config is unknown, so match only Consul's default HTTP port.
            target == HTTP_PORT
        }
    })
}

fn selects_servers(view: &View, service: &Service) -> bool {
    view.pods()
        .any(|pod| service_selects(service, pod.labels()))
}

#[cfg(test)]
pub(super) mod tests;
