//! Checks of the Services through which the servers discover and reach each other.

use super::check::Finding;
use super::commands;
use super::manifests::{cpu_limit, has_multiple_servers};
use super::namesake_service::has_other_purpose;
use super::setup::{self, TOKEN_SECRET, has_stable_addresses, per_pod_service};
use convene_cluster::model::{Server, View};
use convene_kubernetes::pod::{addresses, is_terminating};
use convene_pod::discovery::{cluster_ips, is_headless, publishes_not_ready, service_selects};
use convene_pod::{Form, checks, running_containers};
use convene_report::{Advice, Reason, advice};
use k8s_openapi::api::core::v1::Service;
use kube::ResourceExt;
use serde_json::json;
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

const EXAMPLE_IMAGE: &str = concat!("REGISTRY/convene:", env!("CARGO_PKG_VERSION"));

/// Finds a discovery Service that is missing, or that hides the servers until they are ready.
pub fn headless_service(view: &View) -> Option<Finding> {
    let objects = &view.objects;
    let discovery = setup::required_dns_service(view)?;
    let name = &discovery.name;
    let service = if objects.stateful_set().service_name.as_ref() == Some(name) {
        objects.headless.get()?.as_ref()
    } else {
        objects.service(name)
    };
    let object = format!("service/{name}");
    let Some(service) = service else {
        let fix = format!(
            "create this Service, with clusterIP: None, publishNotReadyAddresses: true, and the \
             selector {}",
            objects.selector()
        );
        return Some(Finding::new(object, "this Service does not exist", fix));
    };
    let mistake = checks::headless_service(&objects.agent(), &discovery, service)?;
    if !is_headless(service) {
        return Some(Finding::new(object, mistake.problem, mistake.fix));
    }
    let fix = advice![
        "if applications use this Service, first create a separate one for them",
        commands::publish_not_ready(view, &object)
    ];
    Some(Finding::new(object, "", fix))
}

/// Finds a per-Pod Service that does not select its server's Pod, or routes to it only when ready.
pub fn server_service(view: &View) -> Option<Finding> {
    Finding::per_server(view, "service", |server| {
        let (service, pod) = (per_pod_service(view, server)?, server.pod.as_ref()?);
        // Ignore a Pod that is being deleted, since a server removes itself from its Service before
        // it stops.
        if has_selector(service) && !service_selects(service, pod.labels()) && !is_terminating(pod)
        {
            let fix = advice![
                "correct the selector. If you use namePrefix in kustomize, use a namespace instead",
                commands::show_selector(view, &server.name)
            ];
            let details = "the Service's selector does not match the labels of the server's Pod";
            return Some((details.to_owned(), fix));
        }
        let details = "the Service does not publish not-ready addresses, but a server can become \
                       ready only if its peers can reach it";
        (!publishes_not_ready(service)).then(|| {
            (
                details.to_owned(),
                commands::publish_not_ready(view, &format!("service/{}", server.name)),
            )
        })
    })
}

/// Finds servers whose per-Pod Service was deleted, as by `kubectl apply --prune`.
pub fn deleted_service(view: &View) -> Option<Finding> {
    Finding::per_server(view, "pod", |server| {
        let address = server.lost_service_address()?;
        let fix = "restart no server. Recreate the Service of each, with the address above as its \
                   spec.clusterIP. For your own manifest, convene inject --image=IMAGE \
                   --pod-services=true prints these Services";
        Some((format!("advertises {address}"), fix.into()))
    })
}

/// Finds the user's own Services whose ClusterIPs are servers' addresses, but that route only to
/// ready Pods. The Raft peers cover the servers of other StatefulSets.
pub fn advertised_service(view: &View) -> Option<Finding> {
    // Without convene, the readiness probe may well pass before the server has a leader.
    if view.objects.agent().form == Form::Plain && view.servers.iter().all(|it| it.is_ready) {
        return None;
    }
    if is_only_raft_peer_ready(view) {
        return None;
    }
    let peers = view.agents().flat_map(|(_, agent)| &agent.peers);
    let advertised: BTreeSet<IpAddr> = (view.servers.iter())
        .filter_map(|server| server.addresses.first().copied())
        .chain(peers.map(SocketAddr::ip))
        .collect();
    let services: Vec<String> = (view.objects.services.items_or_empty().iter())
        .filter(|it| has_selector(it) && !publishes_not_ready(it))
        .filter(|it| !cluster_ips(it).is_disjoint(&advertised))
        .map(ResourceExt::name_any)
        // `server_service` reports the per-Pod Services.
        .filter(|name| view.servers.iter().all(|server| server.name != *name))
        .map(|name| format!("service/{name}"))
        .collect();
    let objects = services.join(" ");
    (!services.is_empty())
        .then(|| Finding::new(&objects, "", commands::publish_not_ready(view, &objects)))
}

/// Whether the cluster has one server, which has become Ready without any peer. The replica count
/// does not show that, because each server may have its own StatefulSet.
fn is_only_raft_peer_ready(view: &View) -> bool {
    let [server] = &view.servers[..] else {
        return false;
    };
    let peers = server.agent.get().map(|agent| &agent.peers[..]);
    server.is_ready && matches!(peers, Some([only]) if server.addresses.contains(&only.ip()))
}

/// A Service without a selector has endpoints that the user manages.
fn has_selector(service: &Service) -> bool {
    service.spec.iter().any(|spec| spec.selector.is_some())
}

/// Finds a Service that still targets a default port that the servers no longer listen on.
pub fn moved_port(view: &View) -> Option<Finding> {
    let (server, _) = view.agents().next()?;
    let overridden_ports = &server.settings.overridden_ports;
    // Skip Pods with a sidecar, which may be a proxy that listens on the default port.
    if running_containers(view.objects.pod_spec()).count() > 1 {
        return None;
    }
    view.objects
        .services
        .items_or_empty()
        .iter()
        .find_map(|service| {
            let name = service.name_any();
            // With a headless Service, callers choose the port themselves.
            if is_headless(service)
                || !service_selects(service, &view.objects.pod_labels()) && name != server.name
            {
                return None;
            }
            let ports = service.spec.as_ref()?.ports.iter().flatten();
            let targets: Vec<_> = ports
                .filter_map(|port| Some((view.objects.target_port(port)?, &port.protocol)))
                .collect();
            let (default_port, actual_port) =
                targets.iter().find_map(|(default_port, protocol)| {
                    let actual_port = overridden_ports.get(default_port)?;
                    let is_still_listened_on =
                        overridden_ports.values().any(|other| other == default_port);
                    (!is_still_listened_on && !targets.contains(&(*actual_port, protocol)))
                        .then_some((default_port, actual_port))
                })?;
            let fix = advice![
                format!("set targetPort to {actual_port}, here and in your manifest"),
                commands::edit(view, &format!("service {name}"))
            ];
            let details =
                format!("the servers listen on port {actual_port} instead of {default_port}");
            Some(Finding::new(format!("service/{name}"), details, fix))
        })
}

/// Finds servers without a per-Pod Service, whose address changes on every restart.
pub fn server_address(view: &View) -> Option<Finding> {
    let servers = view.servers_where(|server| {
        server.service.get().is_some() && per_pod_service(view, server).is_none()
    });
    if servers.is_empty() || !has_multiple_servers(view) {
        return None;
    }
    // The Service exists, but selects a label that only convene sets.
    let predates_convene = |server: &&Server| {
        matches!(server.service.get(), Some(Some(it)) if !has_other_purpose(view, it))
            && server.revision != view.rollout.newest
    };
    let fix = match view.objects.agent().form {
        Form::Plain => add_convene_advice(view),
        _ if servers.iter().all(predates_convene) => finish_rollout(view, &servers),
        // Agents outside Kubernetes may depend on the Pod IPs, which doctor cannot rule out.
        Form::Run if view.objects.is_hashicorps_chart() => return None,
        _ if servers.len() < view.servers.len() => {
            "give each of these servers a per-Pod Service, named after its Pod, like the other \
             servers have"
                .into()
        }
        // No problem: convene makes a server without a per-Pod Service leave the cluster on
        // shutdown, and rejoin at its new address.
        _ if setup::convene_handles_shutdown(&view.objects.agent()) => return None,
        _ => "add convene leave as the preStop hook, as in \
              deploy/examples/init-container-selector.yaml"
            .into(),
    };
    Some(Finding::for_pods(&servers, "", fix))
}

/// Returns the commands that replace the Pods that the rollout of convene has not reached.
fn finish_rollout(view: &View, servers: &[&Server]) -> Advice {
    let commands = if view.rollout.is_on_delete {
        commands::delete_pods(view, servers)
    } else if view.rollout.has_partition {
        let change = json!({"spec": {"updateStrategy": {"rollingUpdate": {"partition": 0}}}});
        commands::patch(view, &view.stateful_set_ref(), &change)
    } else {
        commands::rollout(view, "status")
    };
    advice![
        "these Pods use their Services once they are replaced by Pods with convene",
        commands
    ]
}

/// Finds servers that advertise their Pod IP despite having a per-Pod Service. Uses the Raft peer
/// list, which needs no token.
pub fn service_not_advertised(view: &View) -> Option<Finding> {
    if view.objects.agent().form == Form::Plain {
        return None;
    }
    Finding::per_server(view, "pod", |server| {
        let (service, pod) = (per_pod_service(view, server)?, server.pod.as_ref()?);
        let peers = &server.agent.get()?.peers;
        let is_peer = |address: &IpAddr| peers.iter().any(|peer| peer.ip() == *address);
        let service_ips = cluster_ips(service);
        if service_ips.is_empty() || service_ips.iter().any(is_peer) || is_terminating(pod) {
            return None;
        }
        let advertised = addresses(pod).into_iter().find(is_peer)?;
        let fix = advice![
            "if the Service is newer than the Pod, restart the server. Otherwise look for \
             ServiceUnreachable or SettingOverridden in its log",
            commands::logged_reasons(
                view,
                &server.name,
                &[Reason::ServiceUnreachable, Reason::SettingOverridden]
            )
        ];
        Some((format!("advertises {advertised}"), fix))
    })
}

/// Returns the advice for servers that do not use convene yet.
pub(super) fn add_convene_advice(view: &View) -> Advice {
    let is_federated = is_federated_over_pod_ips(view);
    if view.objects.is_hashicorps_chart() {
        return add_post_renderer_advice(view, is_federated);
    }
    let (prose, arguments) = if is_federated {
        (
            "run the servers with convene, but without per-Pod Services, whose ClusterIPs the \
             other datacenters cannot reach: docs/statefulset.md",
            " --pod-services=false FILE",
        )
    } else {
        (
            "run the servers with convene. This adds it to your manifest, usually with a per-Pod \
             Service for each server: docs/statefulset.md",
            " FILE",
        )
    };
    let token = token_flag(view);
    advice![
        prose,
        Advice::example(format!(
            "convene inject --image={EXAMPLE_IMAGE}{token}{arguments}"
        ))
    ]
}

fn add_post_renderer_advice(view: &View, is_federated: bool) -> Advice {
    let addresses = if is_federated {
        "They must stay at Pod IPs, because the other datacenters cannot reach a ClusterIP"
    } else {
        "Pass --pod-services=true for faster rollouts, but only if no agent, dataplane or peer \
         outside this Kubernetes cluster connects to them, since those cannot reach a ClusterIP"
    };
    let token = token_flag(view);
    // A throttled server with a per-Pod Service can fail requests after a restart.
    let cpu = cpu_limit(view).map_or("", |_| " --set server.resources.limits.cpu=1");
    let flags = format!(" --image={EXAMPLE_IMAGE} --pod-services=false{token}{cpu}");
    advice![
        format!(
            "run the servers with convene, as the post-renderer of the Helm release. {addresses}: \
             docs/hashicorp-chart.md#add-convene-with-a-post-renderer"
        ),
        Advice::example(commands::upgrade_script(view, &flags))
    ]
}

/// Formats the flag for convene's token after a space, if ACLs call for one.
fn token_flag(view: &View) -> String {
    if setup::needs_token(view) {
        format!(" --token-secret={TOKEN_SECRET}")
    } else {
        String::new()
    }
}

/// Whether a server knows another datacenter, and has no WAN address other than its Pod's.
fn is_federated_over_pod_ips(view: &View) -> bool {
    view.agents().any(|(server, agent)| {
        let pod_ips = server.pod.as_ref().map_or_default(addresses);
        let wan_address = server.settings.advertise_wan.or(server.settings.advertise);
        agent.datacenter_count > Some(1) && wan_address.is_none_or(|ip| pod_ips.contains(&ip))
    })
}

/// Finds a preStop hook that runs `consul leave`, although the servers have stable addresses.
pub fn pre_stop_leave(view: &View) -> Option<Finding> {
    let hook = Vec::from_iter(view.objects.agent().pre_stop().words()).join(" ");
    let leaves_needlessly =
        hook.contains("consul leave") && has_stable_addresses(view) && has_multiple_servers(view);
    let fix = if view.objects.agent().form.exits_before_agent() {
        "replace consul leave with convene leave, as in \
         deploy/examples/init-container-selector.yaml"
            .into()
    } else {
        commands::patch_container(view, "lifecycle", &json!({"preStop": null}))
    };
    leaves_needlessly.then(|| Finding::for_stateful_set(view, "", fix))
}

#[cfg(test)]
pub(super) mod tests {
    use crate::checks::fixtures::*;
    use crate::checks::server_port::tests::log_failed_vote_request;
    use convene_cluster::model::Settings;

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
            "ServerService",
            |view| {
                advertise_per_pod_service(view);
                view.servers[1].service = Known::Is(None);
            },
            advertise_per_pod_service,
        ),
        (
            "ServerService",
            |view| advertise_own_service(view, json!({})),
            |view| advertise_own_service(view, json!({"publishNotReadyAddresses": true})),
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

    fn advertise_per_pod_service(view: &mut View) {
        set_service_ip(view, "10.96.0.7");
        view.servers[1].addresses.insert(0, [10, 96, 0, 7].into());
        agents(view).for_each(|it| it.peers[1] = "10.96.0.7:8300".parse().unwrap());
        (disk(view, 1).has_convene, disk(view, 1).advertises_service) = (true, true);
    }

    #[test]
    fn address_without_a_service_costs_the_failure_tolerance() {
        let ingress = json!({"status": {"loadBalancer": {"ingress": [{"ip": "10.96.0.7"}]}}});
        let mut view = changed(example_cluster(3), advertise_per_pod_service);
        assert_eq!(view.failure_tolerance(), Some(1));
        set_service_ip(&mut view, "10.96.0.8");
        assert_eq!(view.failure_tolerance(), Some(0));
        patch_service(&mut view.servers[1].service, ingress);
        assert_eq!(view.failure_tolerance(), Some(1));
        view.servers[1].service = Known::default();
        assert_eq!(view.failure_tolerance(), Some(1));
        // The user's config sets this address.
        view.servers[1].service = Known::Is(None);
        disk(&mut view, 1).advertises_service = false;
        assert_eq!(view.failure_tolerance(), Some(1));
    }

    #[test]
    fn inject_command_has_an_image_and_only_with_acls_a_token() {
        let mut view = changed(example_cluster(3), remove_convene);
        assert!(advises(&view, "convene inject --image="));
        assert!(!advises(&view, "--token-secret"));
        enable_acls(&mut view);
        assert!(advises(&view, "--token-secret"));
    }

    fn set_pre_stop_hook(view: &mut View, command: &str) {
        view.edit_container(|it| {
            merge(
                it,
                &json!({"lifecycle": {"preStop": {"exec": {"command": ["sh", "-c", command]}}}}),
            )
        });
    }

    /// Makes server 2 advertise the ClusterIP of a Service that routes only to ready Pods.
    fn advertise_own_service(view: &mut View, change: Value) {
        let spec = json!({"clusterIP": "10.96.0.7", "selector": {"member": "c"}});
        let mut service = typed(json!({"metadata": {"name": "own"}, "spec": spec}));
        merge(&mut service, &json!({ "spec": change }));
        known(&mut view.objects.services).push(service);
        view.servers[2].addresses.insert(0, [10, 96, 0, 7].into());
    }

    #[test]
    fn advertised_service_is_blamed_instead_of_the_network() {
        for (change, expected) in [
            (json!({}), "ServerService"),
            (
                json!({"publishNotReadyAddresses": true}),
                "ServerPortClosed",
            ),
            (json!({"selector": null}), "ServerPortClosed"),
            (json!({"clusterIP": "10.96.0.8"}), "ServerPortClosed"),
        ] {
            let mut view = example_cluster(3);
            log_failed_vote_request(&mut view, "10.96.0.7");
            advertise_own_service(&mut view, change);
            assert_eq!(reported_checks(&view), [expected, "NoLeader"]);
            assert_eq!(
                advises(&view, "patch service/own "),
                expected == "ServerService"
            );
        }
    }

    #[test]
    fn advertised_service_of_a_peer_is_reported_unless_plain_servers_are_ready() {
        let mut view = example_cluster(3);
        advertise_own_service(&mut view, json!({}));
        view.servers[2].addresses.remove(0);
        agent(&mut view, 0)
            .peers
            .push("10.96.0.7:8300".parse().unwrap());
        assert!(super::advertised_service(&view).is_some());
        remove_convene(&mut view);
        assert!(super::advertised_service(&view).is_none());
        view.servers[0].is_ready = false;
        assert!(super::advertised_service(&view).is_some());
    }

    #[test]
    fn advertised_service_of_the_only_raft_peer_is_fine_once_it_is_ready() {
        #[rustfmt::skip]
        let cases: [(&str, ViewMutation, bool); 3] = [
            ("a single server", |_| (), false),
            ("it is not Ready", |view| view.servers[0].is_ready = false, true),
            ("each server has a StatefulSet", |view| agent(view, 0).peers.push(address(1)), true),
        ];
        for (case, change, is_reported) in cases {
            let mut view = example_cluster(3);
            advertise_own_service(&mut view, json!({}));
            view.servers.drain(..2);
            agent(&mut view, 0).peers = vec!["10.96.0.7:8300".parse().unwrap()];
            change(&mut view);
            assert_eq!(
                super::advertised_service(&view).is_some(),
                is_reported,
                "{case}"
            );
        }
    }

    #[test]
    fn pods_from_before_convene_are_replaced_instead_of_getting_services() {
        #[rustfmt::skip]
        let cases: [(ViewMutation, &str); 4] = [
            (|view| view.rollout.is_on_delete = true, "delete pod consul-server-1"),
            (|view| view.rollout.has_partition = true, r#""partition":0"#),
            (|_| (), "rollout status"),
            (|view| view.servers[1].service = Known::Is(None), "per-Pod Service"),
        ];
        for (change, expected) in cases {
            let mut view = example_cluster(3);
            let labels = json!({"convene.dev/reachable": null});
            patch_pod(&mut view, 1, json!({"metadata": {"labels": labels}}));
            view.servers[1].revision = Some("before-convene".to_owned());
            change(&mut view);
            let fix = super::server_address(&view).unwrap().fix.to_string();
            assert!(fix.contains(expected), "{fix}");
        }
    }

    #[test]
    fn servers_that_are_federated_over_pod_ips_are_advised_against_services() {
        for (datacenter_count, flag, expected) in [
            (Some(2), "-ui", true),
            (Some(2), "-advertise-wan=POD_IP", true),
            (Some(2), "-advertise-wan=192.0.2.7", false),
            (Some(2), "-advertise=192.0.2.7", false),
            (Some(1), "-ui", false),
            (None, "-ui", false),
        ] {
            let mut view = example_cluster(3);
            remove_convene(&mut view);
            agents(&mut view).for_each(|agent| agent.datacenter_count = datacenter_count);
            for server in &mut view.servers {
                let flag = flag.replace("POD_IP", &server.addresses[0].to_string());
                server.settings = Settings::read(["agent", &flag], []);
            }
            let fix = super::server_address(&view).unwrap().fix.to_string();
            assert_eq!(fix.contains("--pod-services=false"), expected, "{flag}");
        }
    }

    fn remove_convene(view: &mut View) {
        let plain = json!({"command": ["consul"], "args": ["agent", "-server"], "env": null});
        view.edit_container(|it| merge(it, &plain));
        for server in &mut view.servers {
            server.service = Known::Is(None);
        }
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
