//! Finds a service mesh that intercepts traffic which the servers depend on.

use super::check::Finding;
use super::commands;
use super::manifests::cluster_size;
use convene_cluster::model::{Server, View};
use convene_consul::config::SERF_PORT;
use convene_kubernetes::pod::annotation;
use convene_pod::{Form, running_containers};
use convene_report::{Advice, advice};
use k8s_openapi::api::core::v1::Pod;
use serde_json::json;
use std::collections::BTreeMap;

/// The port of the Service `kubernetes`.
const API_PORT: u16 = 443;
/// The annotation with which Istio marks a Pod that its ambient mode has captured.
const AMBIENT_ANNOTATION: &str = "ambient.istio.io/redirection";
/// The label that keeps a Pod out of Istio's ambient mode.
const AMBIENT_OPT_OUT: (&str, &str) = ("istio.io/dataplane-mode", "none");

/// A service mesh that injects a sidecar.
pub struct Mesh {
    container: &'static str,
    /// The key and value that disable injection.
    pub opt_out: (&'static str, &'static str),
    /// Whether `opt_out` is a label. Istio also reads it as an annotation, but the label wins.
    opts_out_by_label: bool,
    /// The annotations that list the ports which bypass the sidecar.
    inbound_exclusions: &'static str,
    outbound_exclusions: &'static str,
}

pub const MESHES: [Mesh; 3] = [
    Mesh {
        container: "istio-proxy",
        opt_out: ("sidecar.istio.io/inject", "false"),
        opts_out_by_label: true,
        inbound_exclusions: "traffic.sidecar.istio.io/excludeInboundPorts",
        outbound_exclusions: "traffic.sidecar.istio.io/excludeOutboundPorts",
    },
    Mesh {
        container: "linkerd-proxy",
        opt_out: ("linkerd.io/inject", "disabled"),
        opts_out_by_label: false,
        inbound_exclusions: "config.linkerd.io/skip-inbound-ports",
        outbound_exclusions: "config.linkerd.io/skip-outbound-ports",
    },
    Mesh {
        container: "consul-dataplane",
        opt_out: ("consul.hashicorp.com/connect-inject", "false"),
        opts_out_by_label: false,
        inbound_exclusions: "consul.hashicorp.com/transparent-proxy-exclude-inbound-ports",
        outbound_exclusions: "consul.hashicorp.com/transparent-proxy-exclude-outbound-ports",
    },
];

pub fn intercepted(view: &View) -> Option<Finding> {
    sidecar(view).or_else(|| ambient(view))
}

fn sidecar(view: &View) -> Option<Finding> {
    let (mesh, details) = MESHES.iter().find_map(|mesh| {
        let mut servers = view.servers.iter();
        Some((
            mesh,
            servers.find_map(|server| missing_exclusions(view, server, mesh))?,
        ))
    })?;
    let opt_out = if mesh.opts_out_by_label {
        // Without its sidecar, the Pod would be captured in a namespace with ambient mode.
        set_labels(view, &[mesh.opt_out, AMBIENT_OPT_OUT])
    } else {
        let (name, value) = mesh.opt_out;
        let change = json!({"metadata": {"annotations": {name: value}}});
        let helm_value = format!("server.annotations: '{name}: \"{value}\"'");
        commands::helm_fix_or(view, &helm_value, commands::patch_template(view, &change))
    };
    let fix = advice![
        opt_out,
        "or, if the servers must stay in the mesh, exclude these ports: docs/platforms.md#istio"
    ];
    Some(Finding::for_stateful_set(
        view,
        format!("the sidecar container is {}\n{details}", mesh.container),
        fix,
    ))
}

/// Finds servers in Istio's ambient mode, which cannot exclude single ports.
fn ambient(view: &View) -> Option<Finding> {
    view.pods()
        .find(|pod| annotation(pod, AMBIENT_ANNOTATION) == Some("enabled"))?;
    let fix = set_labels(view, &[AMBIENT_OPT_OUT]);
    (cluster_size(view) > 1)
        .then(|| Finding::for_stateful_set(view, "the Pods are in the ambient mode of Istio", fix))
}

fn set_labels(view: &View, labels: &[(&str, &str)]) -> Advice {
    let labels = json!(BTreeMap::from_iter(labels.iter().copied()));
    let patch = commands::patch_template(view, &json!({"metadata": {"labels": labels}}));
    commands::helm_fix_or(view, &format!("server.extraLabels: {labels}"), patch)
}

/// Describes the ports that must bypass the sidecar of `mesh` in a server's Pod, but do not.
fn missing_exclusions(view: &View, server: &Server, mesh: &Mesh) -> Option<String> {
    let pod = server.pod.as_ref()?;
    let sidecar = running_containers(pod.spec.as_ref()?)
        .find(|container| container.name == mesh.container)?;
    let inbound = peer_ports(view, server);
    let mut outbound = inbound.clone();
    // Only a native sidecar runs during the init containers and throughout the shutdown.
    if view.objects.agent().form != Form::Plain && sidecar.restart_policy.is_none() {
        outbound.push(API_PORT);
    }
    let mut lines = Vec::new();
    for (name, ports) in [
        (mesh.inbound_exclusions, inbound),
        (mesh.outbound_exclusions, outbound),
    ] {
        let missing: Vec<_> = ports
            .iter()
            .filter(|port| !lists_port(pod, name, **port))
            .map(u16::to_string)
            .collect();
        if !missing.is_empty() {
            lines.push(format!("{name} lacks {}", missing.join(",")));
        }
    }
    (!lines.is_empty()).then(|| lines.join("\n"))
}

/// Returns the ports on which the servers connect to each other.
fn peer_ports(view: &View, server: &Server) -> Vec<u16> {
    if cluster_size(view) < 2 {
        return Vec::new();
    }
    let settings = &server.settings;
    let gossip_port = settings
        .overridden_ports
        .get(&SERF_PORT)
        .unwrap_or(&SERF_PORT);
    let mut ports = vec![settings.server_port, *gossip_port];
    let probe_port = view.objects.agent().convene().probe_port.get();
    ports.extend(probe_port.map(|address| address.port));
    ports
}

/// Whether an annotation such as `443,8300-8302` includes `port`.
fn lists_port(pod: &Pod, name: &str, port: u16) -> bool {
    annotation(pod, name)
        .unwrap_or_default()
        .split(',')
        .any(|item| {
            let (first, last) = item.split_once('-').unwrap_or((item, item));
            first.trim().parse().is_ok_and(|first: u16| first <= port)
                && last.trim().parse().is_ok_and(|last: u16| port <= last)
        })
}

#[cfg(test)]
mod tests {
    use super::MESHES;
    use crate::checks::fixtures::*;

    fn is_reported(annotations: &Value, spec: &Value) -> bool {
        let mut view = example_cluster(3);
        patch_pod(
            &mut view,
            0,
            json!({"metadata": {"annotations": annotations}, "spec": spec}),
        );
        reported_checks(&view) == ["Sidecar"]
    }

    #[test]
    fn sidecar_is_reported_until_the_ports_bypass_it() {
        const PEERS: &str = "8300,8301,8510";
        for mesh in MESHES {
            let classic = json!({"containers": [{"name": mesh.container}]});
            let native =
                json!({"initContainers": [{"name": mesh.container, "restartPolicy": "Always"}]});
            for (inbound, outbound, spec, expected) in [
                (PEERS, "443, 8300-8510", &classic, false),
                (PEERS, PEERS, &native, false),
                (PEERS, PEERS, &classic, true),
                ("8300,8301", PEERS, &native, true),
                (PEERS, "", &native, true),
            ] {
                let annotations =
                    json!({mesh.inbound_exclusions: inbound, mesh.outbound_exclusions: outbound});
                assert_eq!(
                    is_reported(&annotations, spec),
                    expected,
                    "{annotations} {spec}"
                );
            }
        }
    }

    #[test]
    fn istio_is_turned_off_with_labels() {
        let sidecar = json!({"spec": {"containers": [{"name": "istio-proxy"}]}});
        let ambient =
            |value| json!({"metadata": {"annotations": {super::AMBIENT_ANNOTATION: value}}});
        for (pod, label) in [
            (sidecar, Some("sidecar.istio.io/inject")),
            (ambient("enabled"), Some("istio.io/dataplane-mode")),
            (ambient("disabled"), None),
        ] {
            let mut view = example_cluster(3);
            patch_pod(&mut view, 0, pod);
            let fix = findings(&view)
                .pop()
                .map(|(_, finding)| finding.fix.to_string());
            assert_eq!(fix.is_some(), label.is_some());
            for (fix, label) in fix.iter().zip(label) {
                let patch: Value = serde_json::from_str(fix.split('\'').nth(1).unwrap()).unwrap();
                assert!(patch["spec"]["template"]["metadata"]["labels"][label].is_string());
            }
        }
    }

    #[test]
    fn documented_exclusions_leave_no_finding() {
        let page = include_str!("../../../../docs/platforms.md");
        let mut blocks = page
            .split("```")
            .filter_map(|it| it.strip_prefix("yaml values"));
        let block = blocks.find(|block| block.contains("excludeInboundPorts"));
        let values: Value = manifests(block.unwrap()).remove(0);
        let spec = json!({"containers": [{"name": "istio-proxy"}]});
        assert!(!is_reported(&values["podAnnotations"], &spec));
    }
}
