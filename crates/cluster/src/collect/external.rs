//! Finds and queries the Pods that may run a voter outside the StatefulSet.

use super::inspector::{Inspector, PodSession};
use super::pod;
use crate::kubectl::Kubectl;
use crate::model::objects::Objects;
use crate::model::other_pods::has_consul_container;
use crate::model::{ExternalServer, Server, View, Voter};
use convene_kubernetes::pod::{addresses, has_terminated};
use convene_kubernetes::{Error, Kube};
use convene_pod::discovery::{addresses_of_service, service_selects};
use convene_pod::{Agent, Form, ProbeKind, Role, running_containers, runs_consul};
use futures_util::future::join_all;
use k8s_openapi::api::apps::v1::{StatefulSet, StatefulSetSpec};
use k8s_openapi::api::core::v1::{Pod, PodTemplateSpec, Service};
use kube::ResourceExt;
use std::net::IpAddr;

/// Queries each Pod of a Consul server that has the address or the name of an external voter.
/// Objects that the operator may not list are left out.
pub async fn inspect(inspector: &Inspector, view: &View) -> Result<Vec<ExternalServer>, Error> {
    let voters: Vec<Voter> = view
        .all_servers()
        .flat_map(|server| view.voters_of(server))
        .filter(|voter| view.server_of(voter).is_none())
        .collect();
    if voters.is_empty() {
        return Ok(Vec::new());
    }
    let (pods, services) =
        tokio::try_join!(pods(&inspector.kube, view), services(&inspector.kube))?;
    let candidates = pods.into_iter().filter_map(|pod| {
        let namespace = pod.namespace().unwrap_or(view.kubectl.namespace.clone());
        let (name, is_local) = (pod.name_any(), namespace == view.kubectl.namespace);
        if is_local && view.server(&name).is_some() || has_terminated(&pod) {
            return None;
        }
        let service_addresses: Vec<_> = services
            .iter()
            .filter(|it| it.namespace() == pod.namespace() && service_selects(it, pod.labels()))
            .flat_map(addresses_of_service)
            .collect();
        let is_candidate = voters.iter().any(|voter| {
            addresses(&pod).contains(&voter.address)
                || service_addresses.contains(&voter.address)
                || is_local && voter.name.as_ref() == Some(&name)
        });
        is_candidate.then(|| query(inspector, view, pod, namespace, service_addresses))
    });
    Ok(join_all(candidates).await.into_iter().flatten().collect())
}

/// Lists the Pods that may run Consul, those of other namespaces only if that is possible. In this
/// namespace, the servers' image is enough, because a custom one can hide its command.
async fn pods(kube: &Kube, view: &View) -> Result<Vec<Pod>, Error> {
    let (local, all) = tokio::join!(
        kube.list::<Pod>("", ""),
        kube.list_all_namespaces(|pod| has_consul_container(&pod).then_some(pod))
    );
    let mut pods = empty_if_forbidden(local)?;
    pods.retain(|pod| {
        let mut containers = pod.spec.iter().flat_map(running_containers);
        containers.any(|it| runs_consul(it) || it.image == view.objects.container().image)
    });
    let is_elsewhere = |pod: &Pod| pod.namespace().as_ref() != Some(&kube.namespace);
    pods.extend(all.into_iter().flatten().filter(is_elsewhere));
    Ok(pods)
}

/// Lists the Services of all namespaces, or else of the StatefulSet's.
async fn services(kube: &Kube) -> Result<Vec<Service>, Error> {
    match kube.list_all_namespaces(Some).await {
        Ok(services) => Ok(services),
        Err(_) => empty_if_forbidden(kube.list("", "").await),
    }
}

fn empty_if_forbidden<K>(list: Result<Vec<K>, Error>) -> Result<Vec<K>, Error> {
    match list {
        Err(error) if error.is_forbidden() => Ok(Vec::new()),
        list => list,
    }
}

/// Queries a Pod, unless it runs a client agent. The Pod may belong to another Consul cluster, so it
/// never gets the operator's token.
async fn query(
    inspector: &Inspector,
    view: &View,
    pod: Pod,
    namespace: String,
    service_addresses: Vec<IpAddr>,
) -> Option<ExternalServer> {
    let objects = Objects::of(StatefulSet {
        spec: Some(StatefulSetSpec {
            template: PodTemplateSpec {
                metadata: None,
                spec: pod.spec.clone(),
            },
            ..StatefulSetSpec::default()
        }),
        ..StatefulSet::default()
    });
    if objects.agent().role() == Role::Client {
        return None;
    }
    let inspector = Inspector {
        counts_keys: inspector.counts_keys,
        kube: inspector.kube.in_namespace(&namespace),
        kubectl: Kubectl {
            namespace: namespace.clone(),
            ..inspector.kubectl.clone()
        },
        token: None,
    };
    let mut server = Server {
        name: pod.name_any(),
        node_name: pod.name_any(),
        pod: Some(pod),
        ..Server::default()
    };
    pod::read(&mut server, &objects.container().name, None, view.now);
    inspector
        .query(&mut server, &objects, PodSession::default())
        .await;
    Some(ExternalServer {
        namespace,
        server,
        service_addresses,
        has_convene_probe: has_convene_probe(&objects.agent()),
    })
}

/// Whether the readiness probe is one of convene's that need a leader. A user's script that only
/// mentions the leader may pass without one.
fn has_convene_probe(agent: &Agent) -> bool {
    // Only `convene run` serves HTTP probes.
    let can_reach_convene = agent.form == Form::Run
        || agent
            .container
            .readiness_probe
            .iter()
            .any(|it| it.exec.is_some());
    can_reach_convene && matches!(agent.readiness(), ProbeKind::Ready | ProbeKind::Joined)
}
