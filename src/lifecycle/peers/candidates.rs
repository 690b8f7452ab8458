//! Resolves the discovery sources to candidate peer addresses, without connecting to them.

use crate::lifecycle::context::DisklessContext;
use crate::lifecycle::kubernetes::KubeApi;
use crate::settings::Config;
use convene_consul::config::source::{Host, Selector, Source};
use convene_kubernetes as kubernetes;
use convene_kubernetes::pod::{addresses, annotation, has_terminated};
use convene_kubernetes::stateful_set::{Ordinal, ordinals};
use convene_network::dns;
use convene_report::{Failure, Reason};
use convene_rules::discovery::{Discovery, Peer};
use convene_rules::start::last_server_count;
use convene_rules::volume::PersistedState;
use futures_util::future::join_all;
use k8s_openapi::api::core::v1::{Pod, Service};
use kube::ResourceExt;
use std::collections::BTreeSet;
use std::error::Error;
use std::net::IpAddr;
use std::ops::Range;

/// The Pod annotation that holds the Serf port, as a number or a port name. Consul's go-discover
/// reads it too.
const JOIN_PORT_ANNOTATION: &str = "consul.hashicorp.com/auto-join-port";

/// The per-Pod Service annotation that, if set to `cluster-ip`, makes the server advertise the
/// ClusterIP instead of the load balancer's address.
const ADVERTISE_ANNOTATION: &str = "convene.dev/advertise";

/// The RBAC rule that discovery by Pod selector requires.
const LIST_RULE: &str = r#"{apiGroups: [""], resources: [pods], verbs: [list]}"#;

type AnyError = Box<dyn Error>;

/// What discovery looks for.
#[derive(Clone, Copy)]
pub struct Search<'a> {
    pub context: &'a DisklessContext,
    pub sources: &'a [Source],
    /// The number of servers, in case the StatefulSet is unreadable or scaled to 0.
    pub expect: Option<u32>,
    /// The number of servers to look for if `expect` is unknown too. It may be stale, so discovery
    /// still reports a failure.
    pub last_server_count: Option<u32>,
}

impl<'a> Search<'a> {
    /// Returns the search that the config describes.
    pub fn new(context: &'a DisklessContext) -> Self {
        Self {
            context,
            sources: context.config.sources(),
            expect: context.config.expect(),
            last_server_count: None,
        }
    }

    /// Falls back to the size of the Raft configuration in the state file.
    pub fn with_state(self, state: Option<&PersistedState>) -> Self {
        let identity = self.context.config.identity();
        Self {
            last_server_count: state.and_then(|state| last_server_count(state, identity)),
            ..self
        }
    }
}

/// Resolves all sources, such as the StatefulSet and DNS. `own_ips` holds this server's addresses.
pub(super) async fn find(search: Search<'_>, own_ips: &BTreeSet<IpAddr>) -> Discovery {
    let context = search.context;
    let lookups = search.sources.iter().map(async |source| match source {
        Source::StatefulSet => siblings(search).await,
        Source::Pods(selector) => Ok(find_by_selector(context, selector).await),
        Source::Srv(name) => resolve_srv(context, name, own_ips).await,
        Source::Hosts(hosts) => Ok(resolve_hosts(context, hosts, own_ips).await),
    });
    let mut merged = Discovery::default();
    let mut stateful_set_ips = own_ips.clone();
    for (source, discovery) in search.sources.iter().zip(join_all(lookups).await) {
        let discovery = discovery.unwrap_or_else(|cause| Discovery {
            failures: vec![cause.to_string()],
            ..Discovery::default()
        });
        if *source == Source::StatefulSet {
            stateful_set_ips.extend(discovery.peers.iter().flat_map(Peer::all_addresses));
            merged.replicas = discovery.replicas;
            merged.first_pod = discovery.first_pod;
            merged.creates_pods_in_order = discovery.creates_pods_in_order;
        } else if are_outside_stateful_set(&discovery.peers, &stateful_set_ips) {
            merged.has_external_server = true;
        }
        merged.includes_self |= discovery.includes_self;
        merged.peers.extend(discovery.peers);
        merged
            .dynamic_join_targets
            .extend(discovery.dynamic_join_targets);
        for failure in discovery.failures {
            merged.failures.push(format!("{source}: {failure}"));
        }
    }
    for peer in &mut merged.peers {
        peer.prefers_ipv6 = context.config.listens_only_on_ipv6();
    }
    merged.failures.dedup();
    merged
}

/// Returns the other servers' Pods with their per-Pod Service addresses, so that a server that
/// `discovery` lists at both its Pod IP and its Service IP can be recognized as one.
pub(super) async fn pods_with_services(
    context: &DisklessContext,
    discovery: &Discovery,
) -> Vec<Peer> {
    let config = &context.config;
    let mut pods = Vec::new();
    if config.ordinal().is_some()
        && let Ok(siblings) = siblings(Search::new(context)).await
    {
        pods = siblings.peers;
        pods.retain(|pod| pod.address().is_some());
    }
    for peer in &discovery.peers {
        let is_pod = Ordinal::of_pod(&peer.name).is_some() && peer.name != config.pod_name();
        if !is_pod || pods.iter().any(|pod| pod.name == peer.name) {
            continue;
        }
        let mut pod = peer.clone();
        if let Ok(service) = service_by_api(config, &context.kube, &pod.name).await {
            pod.service = service.addresses;
        }
        pods.push(pod);
    }
    pods
}

/// Whether all of a source's servers are outside this StatefulSet. False if any of the source's
/// addresses is in `stateful_set_ips`: the source is then a headless Service of the StatefulSet,
/// and its other addresses may be new Pods.
fn are_outside_stateful_set(peers: &[Peer], stateful_set_ips: &BTreeSet<IpAddr>) -> bool {
    let mut addresses = peers.iter().flat_map(Peer::all_addresses).peekable();
    addresses.peek().is_some() && !addresses.any(|ip| stateful_set_ips.contains(&ip))
}

/// Finds the StatefulSet's other servers. If the StatefulSet cannot be read, the number of servers
/// must come from `search`.
async fn siblings(search: Search<'_>) -> Result<Discovery, AnyError> {
    let context = search.context;
    let config = &context.config;
    let ordinal = config
        .ordinal()
        .ok_or("this Pod's name does not end with a number, as in a StatefulSet")?;
    // Look up the Pods through the Kubernetes API only if the StatefulSet can be read. Otherwise,
    // `sibling` gets a client that fails every request, and falls back to DNS.
    let mut pod_api = &KubeApi::without_credentials();
    let (mut first_ordinal, mut error_suffix) = (0, String::new());
    let mut discovery = Discovery::default();
    match context.kube.get(&ordinal.stateful_set).await {
        Ok(Some(stateful_set)) => {
            let Range { start, end } = ordinals(&stateful_set);
            (first_ordinal, pod_api) = (start, &context.kube);
            discovery.replicas = Some(end - start);
            discovery.first_pod = Some(format!("{}-{start}", ordinal.stateful_set));
            discovery.includes_self = true;
            let policy = stateful_set.spec.and_then(|it| it.pod_management_policy);
            discovery.creates_pods_in_order = policy.as_deref() == Some("OrderedReady");
        }
        Ok(None) => {}
        Err(error) => error_suffix = format!(" ({error})"),
    }
    // A StatefulSet scaled to 0 gives no indication of the cluster's size: fall back to `--expect`.
    let count = discovery.replicas.filter(|count| *count > 0);
    let count = count.or(search.expect);
    if count.is_none() {
        // Without this failure, an empty server would conclude that it is only meant to join.
        let failure = format!("the number of servers is unknown{error_suffix}: set --expect");
        discovery = Discovery {
            failures: vec![failure],
            ..Discovery::default()
        };
    }
    let Some(count) = count.or(search.last_server_count) else {
        return Ok(discovery);
    };
    // After a scale-down, this Pod's ordinal may be outside the range, and all `count` Pods are
    // then other servers.
    let other_ordinals = (first_ordinal..first_ordinal.saturating_add(count))
        .filter(|number| *number != ordinal.number);
    let pods: Vec<String> = other_ordinals
        .map(|number| format!("{}-{number}", ordinal.stateful_set))
        .collect();
    let lookups = pods
        .iter()
        .map(|pod| sibling(context, pod_api, ordinal, pod));
    let peers = join_all(lookups).await;
    for (pod, peer) in pods.iter().zip(peers) {
        // Give the agent the peer's hostname, unless the peer has a per-Pod Service and so a stable
        // address.
        if !peer.as_ref().is_ok_and(|peer| !peer.service.is_empty()) {
            discovery
                .dynamic_join_targets
                .extend(pod_dns_name(config, pod));
        }
        match peer {
            Ok(peer) => discovery.peers.push(peer),
            Err(cause) => discovery.failures.push(cause.to_string()),
        }
    }
    Ok(discovery)
}

/// Finds a Pod of the StatefulSet. Uses the Kubernetes API if possible, since a new Pod appears
/// there earlier than in DNS.
async fn sibling(
    context: &DisklessContext,
    kube: &KubeApi,
    ordinal: &Ordinal,
    name: &str,
) -> Result<Peer, AnyError> {
    let name = name.to_owned();
    let (pod, service) = tokio::join!(kube.get(&name), service_addresses(context, kube, &name));
    let mut peer = match pod {
        Ok(None) => Peer::new(name, [], "has no Pod"),
        Ok(Some(pod)) if has_terminated(&pod) => Peer::new(name, [], "has terminated"),
        Ok(Some(pod)) => Peer::new(name, addresses(&pod), "has no address yet"),
        Err(_) => {
            // The headless Service usually has the name of the StatefulSet.
            let host = pod_dns_name(&context.config, &name).unwrap_or_else(|| {
                cluster_dns_name(context, &format!("{name}.{}", ordinal.stateful_set))
            });
            let addresses = resolve(context, &host).await?;
            Peer::new(name, addresses, "has no address in DNS")
        }
    };
    // A headless per-Pod Service resolves to the Pod IP, which is not a separate Service address.
    peer.service = service.unwrap_or_default().addresses;
    peer.service.retain(|ip| !peer.addresses.contains(ip));
    Ok(peer)
}

/// Resolves `host`. Fails with a hint if a Service name has no address because the nameserver does
/// not resolve Kubernetes Services at all.
async fn resolve(context: &DisklessContext, host: &str) -> Result<BTreeSet<IpAddr>, AnyError> {
    let addresses = context.dns.addresses(host).await?;
    if addresses.is_empty() && host.contains(".svc") && !context.dns.resolves_services().await {
        return Err(
            "the nameserver does not resolve Kubernetes Services: with hostNetwork, set \
             dnsPolicy: ClusterFirstWithHostNet"
                .into(),
        );
    }
    Ok(addresses)
}

/// The per-Pod Service: the Service with the same name as a server's Pod.
#[derive(Debug, Default)]
pub struct PerPodService {
    /// The Service's addresses, in order of preference for advertising. Empty if the Service does
    /// not exist or is headless.
    pub addresses: Vec<IpAddr>,
    /// Set if the Service has a load balancer without an IP address:
    /// [`Reason::LoadBalancerPending`] or [`Reason::LoadBalancerNamed`].
    pub problem: Option<Failure>,
    /// Whether the Kubernetes API failed, leaving only the ClusterIP from DNS.
    pub api_failed: bool,
    /// Whether the server is known to advertise the Service's load balancer.
    pub is_load_balancer: bool,
}

/// Looks up a per-Pod Service through the Kubernetes API, falling back to DNS.
pub async fn service_addresses(
    context: &DisklessContext,
    kube: &KubeApi,
    pod: &str,
) -> Result<PerPodService, dns::Error> {
    let config = &context.config;
    let api_failed = match service_by_api(config, kube, pod).await {
        Ok(service) => return Ok(service),
        Err(error) => !error.is_forbidden(),
    };
    let dns_addresses = context
        .dns
        .addresses(&cluster_dns_name(context, pod))
        .await?;
    Ok(PerPodService {
        addresses: sort_by_family(
            config,
            dns_addresses
                .into_iter()
                .filter(|ip| !config.all_pod_ips().contains(ip))
                .collect(),
        ),
        api_failed,
        ..PerPodService::default()
    })
}

/// Looks up a per-Pod Service through the Kubernetes API only.
pub async fn service_by_api(
    config: &Config,
    kube: &KubeApi,
    pod: &str,
) -> Result<PerPodService, kubernetes::Error> {
    let service = kube.get::<Service>(pod).await?;
    let mut service = service.as_ref().map_or_default(parse_service);
    service.addresses = sort_by_family(config, service.addresses);
    Ok(service)
}

/// Sorts addresses, so that those of the agent's IP family come first.
fn sort_by_family(config: &Config, mut addresses: Vec<IpAddr>) -> Vec<IpAddr> {
    addresses.sort_by_key(|ip| ip.is_ipv6() != config.uses_ipv6());
    addresses
}

fn parse_service(service: &Service) -> PerPodService {
    let parse = |ip: &String| ip.parse::<IpAddr>().ok();
    let spec = service.spec.clone().unwrap_or_default();
    let cluster_ips = spec.cluster_ips.iter().flatten().filter_map(parse);
    let advertises_cluster_ip = service
        .annotations()
        .get(ADVERTISE_ANNOTATION)
        .is_some_and(|value| value == "cluster-ip");
    if spec.type_.as_deref() != Some("LoadBalancer") || advertises_cluster_ip {
        return PerPodService {
            addresses: cluster_ips.collect(),
            ..PerPodService::default()
        };
    }
    let balancer = service
        .status
        .clone()
        .and_then(|status| status.load_balancer)
        .unwrap_or_default();
    let ingress = balancer.ingress.unwrap_or_default();
    let external_ips: Vec<IpAddr> = ingress
        .iter()
        .filter_map(|ingress| parse(ingress.ip.as_ref()?))
        .collect();
    let name = service.name_any();
    let (reason, message) = match ingress.iter().find_map(|ingress| ingress.hostname.as_ref()) {
        None => (
            Reason::LoadBalancerPending,
            format!("waiting for the load balancer of Service {name}, which has no address yet"),
        ),
        Some(host) => (
            Reason::LoadBalancerNamed,
            format!(
                "the load balancer of Service {name} has the host name {host}, but Consul can \
                 only advertise an IP address: use a load balancer with an IP address, or set \
                 advertise_addr for each server"
            ),
        ),
    };
    let problem = external_ips
        .is_empty()
        .then(|| Failure::new(reason, message));
    PerPodService {
        addresses: external_ips.into_iter().chain(cluster_ips).collect(),
        problem,
        api_failed: false,
        is_load_balancer: true,
    }
}

fn cluster_dns_name(context: &DisklessContext, name: &str) -> String {
    let namespace = context.config.namespace().unwrap_or("default");
    format!("{name}.{namespace}.svc.{}.", context.dns.cluster_domain())
}

/// Returns a sibling Pod's DNS name. The headless Service in that name is taken from this Pod's
/// entry in /etc/hosts, the only place that has it.
fn pod_dns_name(config: &Config, pod: &str) -> Option<String> {
    let hosts = std::fs::read_to_string("/etc/hosts").ok()?;
    let domain = hosts
        .split_whitespace()
        .find_map(|word| word.strip_prefix(config.pod_name())?.strip_prefix('.'))?;
    Some(format!("{pod}.{domain}."))
}

/// Finds the Pods that match a selector.
async fn find_by_selector(context: &DisklessContext, selector: &Selector) -> Discovery {
    let config = &context.config;
    let mut discovery = Discovery::default();
    match list_pods(context, selector).await {
        Ok(pods) => {
            let namespace = selector.namespace.as_deref().or(config.namespace());
            let is_own_namespace = namespace.is_some() && namespace == config.namespace();
            for pod in &pods {
                if is_own_namespace && pod.metadata.name.as_deref() == Some(config.pod_name()) {
                    discovery.includes_self = true;
                } else if !has_terminated(pod) {
                    // A Terminating server still runs, for example while it waits for the lock.
                    discovery
                        .peers
                        .push(peer_from_pod(pod, selector.host_network));
                }
            }
        }
        Err(cause) => discovery.failures.push(cause.to_string()),
    }
    // Also give the selector to the agent, which resolves it with go-discover on every join
    // attempt. That only supplements the addresses above, because go-discover finds only ready
    // Pods. Set the namespace, because go-discover would use `default`. Skip all this outside a
    // Pod, where go-discover may query a different Kubernetes cluster than convene does.
    if let Some(own_namespace) = config.namespace()
        && !config.retry_join_has(selector)
    {
        let mut selector = selector.clone();
        selector
            .namespace
            .get_or_insert_with(|| own_namespace.to_owned());
        discovery
            .dynamic_join_targets
            .push(selector.to_go_discover());
    }
    discovery
}

/// Lists the Pods that match a selector. Outside a Pod, the credentials come from a kubeconfig, so
/// the errors do not mention a ServiceAccount.
async fn list_pods(context: &DisklessContext, selector: &Selector) -> Result<Vec<Pod>, AnyError> {
    let is_in_pod = context.config.namespace().is_some();
    let kube = match context.kube.client() {
        Err(error) if is_in_pod => {
            let fix = "A selector needs the API: set automountServiceAccountToken: true";
            return Err(format!("{error}. {fix}").into());
        }
        kube => kube?,
    };
    let kube = selector
        .namespace
        .as_ref()
        .map_or_else(|| kube.clone(), |namespace| kube.in_namespace(namespace));
    match kube.list(&selector.labels, &selector.fields).await {
        Err(error) if error.is_forbidden() && is_in_pod => {
            let namespace = &kube.namespace;
            let fix = format!("give the ServiceAccount a Role in namespace {namespace}");
            Err(format!("{error}; {fix} with the rule {LIST_RULE}").into())
        }
        pods => Ok(pods?),
    }
}

/// Converts a Pod to a peer. With `host_network`, uses the node's IP address.
fn peer_from_pod(pod: &Pod, host_network: bool) -> Peer {
    let addresses = if host_network {
        pod.status
            .iter()
            .filter_map(|status| status.host_ip.as_ref()?.parse().ok())
            .collect()
    } else {
        addresses(pod)
    };
    Peer {
        serf_port: join_port(pod, host_network),
        ..Peer::new(pod.name_any(), addresses, "has no address yet")
    }
}

/// Resolves the Serf port as go-discover does: the annotation holds a number or a container port
/// name.
fn join_port(pod: &Pod, host_network: bool) -> Option<u16> {
    let number_or_name = annotation(pod, JOIN_PORT_ANNOTATION)?;
    if let Ok(port) = number_or_name.parse() {
        return Some(port);
    }
    let containers = pod.spec.iter().flat_map(|spec| &spec.containers);
    let port = containers
        .flat_map(|container| container.ports.iter().flatten())
        .find(|port| port.name.as_deref() == Some(number_or_name))?;
    let number = match port.host_port {
        Some(host_port) if host_network => host_port,
        _ => port.container_port,
    };
    number.try_into().ok()
}

async fn resolve_srv(
    context: &DisklessContext,
    name: &str,
    own_ips: &BTreeSet<IpAddr>,
) -> Result<Discovery, AnyError> {
    let targets = context.dns.srv_targets(name).await?.into_iter();
    let hosts: Vec<Host> = targets.map(|name| Host { name, port: None }).collect();
    Ok(resolve_hosts(context, &hosts, own_ips).await)
}

/// Resolves hosts to peers, one per address.
async fn resolve_hosts(
    context: &DisklessContext,
    hosts: &[Host],
    own_ips: &BTreeSet<IpAddr>,
) -> Discovery {
    let lookups = join_all(hosts.iter().map(async |host| match host.name.parse() {
        Ok(ip) => Ok(BTreeSet::from([ip])),
        Err(_) => resolve(context, &host.name).await,
    }));
    let mut discovery = Discovery::default();
    for (host, addresses) in hosts.iter().zip(lookups.await) {
        let addresses = addresses.unwrap_or_else(|cause| {
            discovery.failures.push(cause.to_string());
            BTreeSet::new()
        });
        let is_ip_literal = host.name.parse::<IpAddr>().is_ok();
        // The agent stops retrying once it has joined itself, so it must not get its own hostname.
        // If there is only one host, it may be a name that all servers share, so keep it even if it
        // resolves only to this server. This server is then the first to start, and later servers
        // join it through that name.
        let resolves_only_to_self = !addresses.is_empty() && addresses.is_subset(own_ips);
        let is_pod_name =
            host.name.split('.').next() == context.config.pod_name().split('.').next();
        let is_own_hostname = is_pod_name || hosts.len() > 1 && resolves_only_to_self;
        // The Pod's own name is in /etc/hosts, so it resolves even without a Service, and does not
        // prove that discovery works.
        discovery.includes_self |= !is_pod_name && !addresses.is_disjoint(own_ips);
        if !is_ip_literal && !is_own_hostname {
            discovery.dynamic_join_targets.push(host.to_string());
        }
        for ip in addresses {
            let name = if is_ip_literal {
                ip.to_string()
            } else {
                format!("{ip} ({})", host.name)
            };
            discovery.peers.push(Peer {
                name,
                serf_port: host.port,
                ..Peer::at(ip)
            });
        }
    }
    discovery
}
