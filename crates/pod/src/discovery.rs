//! Relates the servers' discovery to the Services and selectors around them.

use crate::agent::Agent;
use convene_consul::config::source::Source;
use k8s_openapi::api::apps::v1::StatefulSetSpec;
use k8s_openapi::api::core::v1::{Container, Service, ServicePort};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::ResourceExt;
use kube::core::{Selector, SelectorExt};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

pub type Labels = BTreeMap<String, String>;

pub fn pod_labels(stateful_set: &StatefulSetSpec) -> Labels {
    let metadata = stateful_set.template.metadata.as_ref();
    metadata
        .and_then(|metadata| metadata.labels.clone())
        .unwrap_or_default()
}

/// Whether a label selector matches these labels. An invalid selector matches nothing.
pub fn selects(selector: &LabelSelector, labels: &Labels) -> bool {
    Selector::try_from(selector.clone()).is_ok_and(|selector| selector.matches(labels))
}

/// Whether a Service selects the Pods with these labels. Without a selector, it selects none.
pub fn service_selects(service: &Service, labels: &Labels) -> bool {
    let selector = service.spec.as_ref().and_then(|it| it.selector.as_ref());
    selector.is_some_and(|it| it.iter().all(|(key, value)| labels.get(key) == Some(value)))
}

/// Whether a Service's selector has this label, with any value.
pub fn selects_on_label(service: &Service, label: &str) -> bool {
    let mut selector = service.spec.iter().flat_map(|spec| &spec.selector);
    selector.any(|labels| labels.contains_key(label))
}

pub fn publishes_not_ready(service: &Service) -> bool {
    let spec = service.spec.as_ref();
    spec.and_then(|spec| spec.publish_not_ready_addresses) == Some(true)
}

/// Returns the port of `container` to which a Service's port forwards.
pub fn target_port(container: &Container, port: &ServicePort) -> Option<u16> {
    let mut container_ports = container.ports.iter().flatten();
    let number = match &port.target_port {
        Some(IntOrString::Int(number)) => *number,
        Some(IntOrString::String(name)) => container_ports
            .find(|declared| declared.name.as_ref() == Some(name))
            .map_or(port.port, |declared| declared.container_port),
        None => port.port,
    };
    number.try_into().ok()
}

/// Returns a Service's addresses, one for each of its IP families.
pub fn cluster_ips(service: &Service) -> BTreeSet<IpAddr> {
    let ips = service.spec.iter().flat_map(|spec| {
        let ips_per_family = spec.cluster_ips.iter().flatten();
        ips_per_family.chain(&spec.cluster_ip)
    });
    ips.filter_map(|ip| ip.parse().ok()).collect()
}

/// Returns a Service's cluster IPs, its external IPs and those of its load balancer.
pub fn addresses_of_service(service: &Service) -> Vec<IpAddr> {
    let external = service
        .spec
        .iter()
        .flat_map(|spec| spec.external_ips.iter().flatten());
    let balanced = service
        .status
        .iter()
        .filter_map(|status| status.load_balancer.as_ref()?.ingress.as_ref())
        .flatten()
        .filter_map(|ingress| ingress.ip.as_ref());
    external
        .chain(balanced)
        .filter_map(|ip| ip.parse().ok())
        .chain(cluster_ips(service))
        .collect()
}

pub fn is_headless(service: &Service) -> bool {
    let spec = service.spec.as_ref();
    spec.and_then(|spec| spec.cluster_ip.as_deref()) == Some("None")
}

/// Returns the hosts in a discovery source or a join address. They may contain variables.
pub fn hosts(source: &str) -> impl Iterator<Item = &str> {
    let list = ["dns:", "srv:", "static:"]
        .iter()
        .find_map(|kind| source.strip_prefix(kind));
    list.unwrap_or(source).split(',')
}

/// Whether `name` is that of a Pod of this StatefulSet.
pub fn is_pod_of(stateful_set: &str, name: &str) -> bool {
    name.rsplit_once('-')
        .is_some_and(|(set, ordinal)| set == stateful_set && ordinal.parse::<u32>().is_ok())
}

/// Returns the labels of `[POD.]SERVICE[.NAMESPACE…][:PORT]`, starting at the Service. It skips the
/// `_port._protocol` of an SRV name, and a Pod of this StatefulSet, whose ordinal may be a variable.
pub fn service_labels<'a>(host: &'a str, stateful_set: &str) -> impl Iterator<Item = &'a str> {
    let name = host.split_once(':').map_or(host, |(name, _)| name);
    name.split('.').skip_while(move |label| {
        label.starts_with('_')
            || is_pod_of(stateful_set, label)
            || label
                .strip_prefix(stateful_set)
                .is_some_and(|rest| rest.starts_with("-$"))
    })
}

/// A Service through which the servers find each other.
pub struct DiscoveryService {
    pub name: String,
    /// Whether the manifest names this Service. Otherwise the discovery source comes from a
    /// default, a variable or a hidden file, and this is the StatefulSet's `serviceName`.
    pub is_named: bool,
}

impl DiscoveryService {
    /// Returns `None` if the servers use the Kubernetes API, a cloud provider, or names that belong
    /// to none of their `services`. `set_name` is the name of the StatefulSet.
    pub fn find(
        agent: &Agent,
        set_name: &str,
        stateful_set: &StatefulSetSpec,
        services: &[Service],
    ) -> Option<Self> {
        let sources = agent.sources();
        let governing_service = stateful_set.service_name.as_deref();
        let labels = pod_labels(stateful_set);
        let named = sources
            .iter()
            // Cloud auto-join strings and Pod selectors contain no hostnames.
            .filter(|it| !it.contains('=') && !matches!(it.parse(), Ok(Source::Pods(_))))
            .flat_map(|source| hosts(source))
            .filter_map(|host| service_labels(host, set_name).next())
            // A Service that selects other Pods may belong to another StatefulSet of the cluster.
            .find(|name| {
                governing_service == Some(*name)
                    || (services.iter())
                        .any(|it| it.name_any() == *name && service_selects(it, &labels))
            });
        let may_use_governing = sources.is_empty()
            || (sources.iter()).any(|source| {
                source == "statefulset" || source.contains('$') && !source.contains('=')
            });
        let name = match named {
            Some(name) => name,
            None if may_use_governing => governing_service?,
            None => return None,
        };
        Some(Self {
            name: name.to_owned(),
            is_named: named.is_some(),
        })
    }
}
