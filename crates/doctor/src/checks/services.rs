//! Checks of the Services through which the servers discover and reach each other.

use super::check::Finding;
use super::exposure::target_port;
use super::manifests::{has_multiple_servers, needs_leader, selects};
use super::setup::{self, LaunchMode, has_stable_addresses, per_pod_service};
use crate::cluster::View;
use crate::cluster::objects::joined_command;
use crate::collect::pod::cluster_ips;
use convene_consul::config::source::Source;
use convene_kubernetes::pod::{addresses, is_terminating};
use k8s_openapi::api::core::v1::Service;
use kube::ResourceExt;
use serde_json::json;
use std::net::IpAddr;

fn publishes_not_ready(service: &Service) -> bool {
    service
        .spec
        .as_ref()
        .and_then(|spec| spec.publish_not_ready_addresses)
        == Some(true)
}

fn is_headless(service: &Service) -> bool {
    let spec = service.spec.as_ref();
    spec.and_then(|spec| spec.cluster_ip.as_deref()) == Some("None")
}

/// How the servers depend on a Service to find each other.
enum DiscoveryService {
    /// The manifest names this Service.
    Named(String),
    /// The discovery source comes from a default, an environment variable or a config file, and is
    /// probably the Service in the StatefulSet's `serviceName`.
    ProbablyGoverning,
    /// The servers use the Kubernetes API, a cloud provider, or names that belong to no Service.
    NoService,
}

fn discovery_service(view: &View) -> DiscoveryService {
    let sources = setup::sources(&view.objects);
    let governing_service = view.objects.stateful_set.service_name.as_deref();

    // Skip cloud auto-join strings (`provider=…`) and Pod selectors, which contain no hostnames.
    let hostnames = sources
        .iter()
        .filter(|source| !source.contains('=') && !matches!(source.parse(), Ok(Source::Pods(_))))
        .flat_map(|source| {
            let hosts = ["dns:", "srv:", "static:"]
                .iter()
                .find_map(|kind| source.strip_prefix(kind));
            hosts.unwrap_or(source).split(',')
        });
    // Extract the Service name from `[POD.]SERVICE[.NAMESPACE…]`. Skip the Pod name, and the
    // `_port._protocol` labels at the start of an SRV name.
    let mut service_names = hostnames.filter_map(|name| {
        name.split(['.', ':'])
            .find(|label| !label.starts_with('_') && view.server(label).is_none())
    });
    if let Some(name) =
        service_names.find(|name| governing_service == Some(*name) || selects_servers(view, name))
    {
        return DiscoveryService::Named(name.to_owned());
    }

    // A source with `$` refers to an environment variable, whose value is unknown here.
    if sources.is_empty()
        || sources
            .iter()
            .any(|source| source == "statefulset" || source.contains('$'))
    {
        DiscoveryService::ProbablyGoverning
    } else {
        DiscoveryService::NoService
    }
}

/// Whether the named Service selects the servers. A Service that selects other Pods may belong to
/// another StatefulSet of the same cluster.
fn selects_servers(view: &View, name: &str) -> bool {
    let labels = view.objects.pod_labels();
    view.objects
        .services
        .items_or_empty()
        .iter()
        .filter(|service| service.name_any() == name)
        .flat_map(|service| &service.spec)
        .any(|spec| spec.selector.is_some() && selects(&spec.selector, &labels))
}

/// Finds a discovery Service that is missing, or that hides the servers until they are ready.
pub fn headless_service(view: &View) -> Option<Finding> {
    let objects = &view.objects;
    let governing_service = objects.stateful_set.service_name.as_deref();
    let discovery = discovery_service(view);
    let name = match &discovery {
        _ if !has_multiple_servers(view) => return None,
        DiscoveryService::Named(name) => name,
        DiscoveryService::ProbablyGoverning => governing_service?,
        DiscoveryService::NoService => return None,
    };
    let service = if governing_service == Some(name) {
        objects.headless.get()?.as_ref()
    } else {
        let mut services = objects.services.items_or_empty().iter();
        services.find(|service| service.name_any() == name)
    };
    let required_spec = format!(
        "with clusterIP: None, publishNotReadyAddresses: true, and the selector {}",
        objects.selector()
    );
    let (details, fix) = match service {
        None => (
            "this Service does not exist",
            format!("create this Service, {required_spec}"),
        ),
        Some(service)
            if publishes_not_ready(service)
                || !needs_leader(&objects.container.readiness_probe) =>
        {
            return None;
        }
        Some(service) if is_headless(service) => (
            "",
            format!(
                "# if applications use this Service, first create a separate one for them\n{}",
                view.publish_not_ready_command(name)
            ),
        ),
        // Applications use this Service, so it must not route to servers that are not ready.
        Some(_) if matches!(discovery, DiscoveryService::Named(_)) => (
            "this Service is not headless, and routes only to ready servers",
            format!(
                "keep this Service for your applications. Create another one, {required_spec}, and \
                 use its name as the join address"
            ),
        ),
        Some(_) => return None,
    };
    Some(Finding::new(format!("service/{name}"), details, fix))
}

/// Finds a per-Pod Service that does not select its server's Pod, or routes to it only when ready.
pub fn server_service(view: &View) -> Option<Finding> {
    view.per_server_finding("service", |server| {
        let (service, pod) = (per_pod_service(view, server)?, server.pod.as_ref()?);
        // Ignore a Pod that is being deleted, since a server removes itself from its Service before
        // it stops.
        if !selects(&service.spec.as_ref()?.selector, pod.labels()) && !is_terminating(pod) {
            let show_command = view.kubectl(&format!(
                "get service,pod {} --show-labels -o wide",
                server.name
            ));
            let fix = format!(
                "# correct the selector. If you use namePrefix in kustomize, use a namespace \
                 instead\n\
                 {show_command}"
            );
            let details = "the Service's selector does not match the labels of the server's Pod";
            return Some((details.to_owned(), fix));
        }
        let details = "the Service does not publish not-ready addresses, but a server can become \
                       ready only if its peers can reach it";
        (!publishes_not_ready(service)).then(|| {
            (
                details.to_owned(),
                view.publish_not_ready_command(&server.name),
            )
        })
    })
}

/// Finds a Service that still targets a default port that the servers no longer listen on.
pub fn moved_port(view: &View) -> Option<Finding> {
    let (server, _) = view.agents().next()?;
    let overridden_ports = &server.settings.overridden_ports;
    // Skip Pods with a sidecar, which may be a proxy that listens on the default port.
    if view.objects.pod_spec.containers.len() > 1 {
        return None;
    }
    view.objects
        .services
        .items_or_empty()
        .iter()
        .find_map(|service| {
            let name = service.name_any();
            // With a headless Service, callers choose the port themselves.
            if is_headless(service) || !selects_servers(view, &name) && name != server.name {
                return None;
            }
            let ports = service.spec.as_ref()?.ports.iter().flatten();
            let targets: Vec<_> = ports
                .filter_map(|port| Some((target_port(view, port)?, &port.protocol)))
                .collect();
            let (default_port, actual_port) =
                targets.iter().find_map(|(default_port, protocol)| {
                    let actual_port = overridden_ports.get(default_port)?;
                    let is_still_listened_on =
                        overridden_ports.values().any(|other| other == default_port);
                    (!is_still_listened_on && !targets.contains(&(*actual_port, protocol)))
                        .then_some((default_port, actual_port))
                })?;
            let fix = format!(
                "# set targetPort to {actual_port}, here and in your manifest\n{}",
                view.kubectl(&format!("edit service {name}"))
            );
            let details =
                format!("the servers listen on port {actual_port} instead of {default_port}");
            Some(Finding::new(format!("service/{name}"), details, fix))
        })
}

/// Finds servers without a per-Pod Service, whose address changes on every restart.
pub fn server_address(view: &View) -> Option<Finding> {
    let servers = view.server_names_where(|server| {
        server.service.get().is_some() && per_pod_service(view, server).is_none()
    });
    if servers.is_empty() || !has_multiple_servers(view) {
        return None;
    }
    let fix = match LaunchMode::of(&view.objects) {
        LaunchMode::Plain => add_convene_advice(view),
        _ if view.is_hashicorps_chart() => {
            "create the Services and the Role: docs/migrate.md#hashicorps-chart".to_owned()
        }
        _ if servers.len() < view.servers.len() => {
            "give each of these servers a per-Pod Service, named after its Pod, like the other \
             servers have"
                .to_owned()
        }
        // No problem: convene makes a server without a per-Pod Service leave the cluster on
        // shutdown, and rejoin at its new address.
        _ if setup::convene_handles_shutdown(&view.objects) => return None,
        _ => "add convene leave as the preStop hook, as in \
              deploy/examples/init-container-selector.yaml"
            .to_owned(),
    };
    let objects: Vec<_> = servers.iter().map(|name| format!("pod/{name}")).collect();
    Some(Finding::new(objects.join(" "), "", fix))
}

/// Finds servers that advertise their Pod IP despite having a per-Pod Service. Uses the Raft peer
/// list, which needs no token.
pub fn service_not_advertised(view: &View) -> Option<Finding> {
    if LaunchMode::of(&view.objects) == LaunchMode::Plain {
        return None;
    }
    view.per_server_finding("pod", |server| {
        let (service, pod) = (per_pod_service(view, server)?, server.pod.as_ref()?);
        let peers = &server.agent.get()?.peers;
        let is_peer = |address: &IpAddr| peers.iter().any(|peer| peer.ip() == *address);
        let service_ips = cluster_ips(service);
        if service_ips.is_empty() || service_ips.iter().any(is_peer) || is_terminating(pod) {
            return None;
        }
        let advertised = addresses(pod).into_iter().find(is_peer)?;
        let fix = format!(
            "# if the Service is newer than the Pod, restart the server. Otherwise look for \
             ServiceUnreachable or SettingOverridden in its log\n{}",
            view.kubectl(&format!("logs {} --all-containers", server.name))
        );
        Some((format!("advertises {advertised}"), fix))
    })
}

/// Returns the advice for servers that do not use convene yet.
fn add_convene_advice(view: &View) -> String {
    // Older versions of HashiCorp's chart bypass the image's entrypoint, which is what starts
    // convene.
    let is_old_chart = joined_command(&view.objects.container).contains("exec /bin/consul agent");
    let upgrade = if is_old_chart {
        ". First upgrade the chart to 0.33.0 or newer"
    } else {
        ""
    };
    view.helm_fix_or(
        &format!(
            "set server.image to an image that contains convene, as in \
             docs/migrate.md#hashicorps-chart{upgrade}"
        ),
        "run the servers with convene, and give each a per-Pod Service: \
         docs/migrate.md#your-own-statefulset"
            .to_owned(),
    )
}

/// Finds a preStop hook that runs `consul leave`, although the servers have stable addresses.
pub fn pre_stop_leave(view: &View) -> Option<Finding> {
    let hook = setup::pre_stop(&view.objects)?;
    let leaves_needlessly =
        hook.contains("consul leave") && has_stable_addresses(view) && has_multiple_servers(view);
    let fix = if LaunchMode::of(&view.objects).exits_before_agent() {
        "replace consul leave with convene leave, as in \
         deploy/examples/init-container-selector.yaml"
            .to_owned()
    } else {
        view.patch_container_commands("lifecycle", &json!({"preStop": null}))
    };
    leaves_needlessly.then(|| view.finding("", fix))
}

#[cfg(test)]
pub(super) mod tests {
    use crate::checks::fixtures::*;

    pub const CASES: &[CheckCase] = &[
        (
            "ServerService",
            |view| {
                patch_service(
                    &mut view.servers[1].service,
                    json!({"spec": {"selector": {"app": "other"}}}),
                )
            },
            // The server is stopping, and has removed itself from its Service.
            |view| {
                let labels = json!({"convene.dev/reachable": "false"});
                patch_pod(
                    view,
                    1,
                    json!({"metadata": {"deletionTimestamp": JUST_NOW, "labels": labels}}),
                );
            },
        ),
        (
            "ServerService",
            |view| {
                let selector = json!({"statefulset.kubernetes.io/pod-name": "server-1"});
                patch_service(
                    &mut view.servers[1].service,
                    json!({ "spec": { "selector": selector } }),
                );
            },
            |_| (),
        ),
        (
            "HeadlessService",
            |view| {
                patch_service(
                    &mut view.objects.headless,
                    json!({"spec": {"publishNotReadyAddresses": false}}),
                )
            },
            |_| (),
        ),
        (
            "HeadlessService",
            |view| view.objects.headless = Known::Is(None),
            |view| view.objects.headless = Known::default(),
        ),
        (
            "ServiceNotAdvertised",
            |view| set_service_ip(view, "10.96.0.7"),
            |view| {
                set_service_ip(view, "10.96.0.7");
                agent(view, 1).peers[1] = "10.96.0.7:8300".parse().unwrap();
            },
        ),
        (
            "ServiceNotAdvertised",
            |view| set_service_ip(view, "fd00:10:96::7"),
            |view| set_service_ip(view, "None"),
        ),
        (
            "PreStopLeave",
            |view| set_pre_stop_hook(view, "consul leave"),
            |view| set_pre_stop_hook(view, "sleep 5"),
        ),
        (
            "ServerAddress",
            |view| view.servers[1].service = Known::Is(None),
            |_| (),
        ),
    ];

    /// Gives the Service of server 1 this address.
    fn set_service_ip(view: &mut View, address: &str) {
        let spec = json!({"clusterIP": address, "clusterIPs": [address]});
        patch_service(&mut view.servers[1].service, json!({ "spec": spec }));
    }

    fn set_pre_stop_hook(view: &mut View, command: &str) {
        merge(
            &mut view.objects.container,
            &json!({"lifecycle": {"preStop": {"exec": {"command": ["sh", "-c", command]}}}}),
        );
    }

    #[test]
    fn service_must_target_overridden_port() {
        let mut view = example_cluster(3);
        for server in &mut view.servers {
            server.settings.overridden_ports = [(8600, 8653)].into();
        }
        assert_eq!(reported_checks(&view), ["ServerService"]);
        let ports = json!({"spec": {"ports": [{"port": 8600, "targetPort": 8653}]}});
        let mut services = known(&mut view.objects.services).iter_mut();
        let app_service =
            services.find(|service| service.metadata.name.as_deref() == Some("consul"));
        merge(app_service.unwrap(), &ports);
        assert_eq!(reported_checks(&view), [""; 0]);
    }
}
