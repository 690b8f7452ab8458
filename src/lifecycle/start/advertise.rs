//! Chooses the address to advertise: that of the per-Pod Service, which outlives the Pod, or else
//! the Pod IP.

use crate::lifecycle::context::DisklessContext;
use crate::lifecycle::peers::{
    EMPTY_GREETING, GREETING, PerPodService, greeting, service_addresses,
};
use crate::settings::{Advertise, Config};
use convene_report::{Failure, Reason};
use convene_rules::volume::PersistedState;
use futures_util::future::join_all;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::future::pending;
use std::net::IpAddr;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

/// How long to wait until a Service routes to a new Pod. kube-proxy usually needs one to two
/// seconds.
const SERVICE_READY_TIMEOUT: Duration = Duration::from_secs(15);
/// The same wait for an address that the server has had before, and keeps in any case.
const KNOWN_SERVICE_TIMEOUT: Duration = Duration::from_secs(3);
/// The delay after a failed `accept`. Without it, [`greet`] would spin while the process is out of
/// file descriptors.
const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// The timeout per connection attempt. Packets are dropped while kube-proxy programs a Service, so
/// reconnecting is faster than waiting for a retransmission.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(250);

/// The address that the agent advertises to its peers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Advertised {
    /// `None` if Consul chooses the address.
    pub ip: Option<IpAddr>,
    /// Whether the address stays the same when the Pod is replaced.
    pub has_stable_address: bool,
    /// All addresses of the per-Pod Service. Peers may still list this server at any of them.
    pub service_ips: Vec<IpAddr>,
}

impl Advertised {
    /// Returns every address that leads to this server.
    pub fn own_ips(&self, config: &Config) -> BTreeSet<IpAddr> {
        let mut ips = config.own_addresses();
        ips.extend(self.ip.iter().chain(&self.service_ips));
        ips
    }
}

/// Determines the address to advertise, and waits until the server can connect to itself there. A
/// leader must be able to reach itself, because autopilot connects to every server's advertised
/// address, including the leader's own.
pub async fn find(
    context: &DisklessContext,
    state: Option<&PersistedState>,
) -> Result<Advertised, Failure> {
    let config = &context.config;
    // Outside a StatefulSet, a Service with the Pod's name is a coincidence.
    if config.ordinal().is_none() || config.advertise() != Advertise::Auto {
        return Ok(without_service(config, Vec::new()));
    }
    // A server that now listens only on IPv6 is unreachable at its last IPv4 address.
    let previous_ip = state
        .filter(|state| state.has_stable_address)
        .and_then(|state| state.advertise)
        .filter(|ip| ip.is_ipv6() || !config.listens_only_on_ipv6());
    let service = service_addresses(context, &context.kube, config.pod_name()).await;
    // A load balancer may not route back to its own backend, and kube-proxy learns of no new Pod
    // while the API is down.
    let will_route_soon = service
        .as_ref()
        .is_ok_and(|service| !service.is_load_balancer && !service.api_failed);
    let service_ips = match service {
        // A Service without an address is fatal only at the first start. Later, the server keeps
        // its previous address.
        Ok(PerPodService {
            problem: Some(failure),
            ..
        }) if state.is_none() => return Err(failure),
        // Also keep the previous address if the API failed and only DNS responded, because DNS does
        // not return load balancer addresses.
        Ok(PerPodService {
            problem,
            addresses,
            api_failed,
            ..
        }) if problem.is_some() || api_failed => previous_ip.into_iter().chain(addresses).collect(),
        Ok(service) => service.addresses,
        Err(error) => {
            warn!(
                reason = %Reason::ServiceUnknown, %error,
                "could not look up the per-Pod Service; advertising its address from the last \
                 start if there is one, or else the Pod's address"
            );
            previous_ip.into_iter().collect()
        }
    };
    let Some(&ip) = service_ips.first() else {
        return Ok(without_service(config, service_ips));
    };
    if ip.is_ipv6() != config.uses_ipv6() && previous_ip != Some(ip) {
        warn!(
            reason = %Reason::ServiceUnreachable, %ip,
            "the Service {0} has no address of the IP family that this server uses: advertising the \
             Pod's address instead. Set ipFamilyPolicy: PreferDualStack in that Service",
            config.pod_name()
        );
        return Ok(without_service(config, service_ips));
    }
    if !config.agent().allows_gossip_with(ip) {
        warn!(
            reason = %Reason::ServiceUnreachable, %ip,
            "serf_lan_allowed_cidrs excludes the address of the Service {}: advertising the Pod's \
             address instead, so the server leaves the cluster at each restart. To use the \
             Service, first add the Service network to that list on all agents",
            config.pod_name()
        );
        return Ok(without_service(config, service_ips));
    }
    if config.overrides().get("advertise_addr").is_some() {
        warn!(
            reason = %Reason::SettingOverridden, setting = "advertise_addr",
            "an agent flag overrides advertise_addr = {ip}, the address of the per-Pod Service, so \
             the server leaves the cluster at each restart: remove that flag from the commands of \
             both containers"
        );
        return Ok(without_service(config, service_ips));
    }
    if previous_ip == Some(ip) {
        // Before 1.21, Consul has no pre-vote. An agent that gets no heartbeats then raises its
        // term, and deposes the leader once it is reachable.
        if will_route_soon && !is_self_reachable(config, ip, KNOWN_SERVICE_TIMEOUT).await {
            info!(
                reason = %Reason::ServiceSlow, %ip, waited_s = KNOWN_SERVICE_TIMEOUT.as_secs(),
                "cannot reach this server through its Service {} yet: keeping that address",
                config.pod_name()
            );
        }
    } else if !is_self_reachable(config, ip, SERVICE_READY_TIMEOUT).await {
        warn!(
            reason = %Reason::ServiceUnreachable, %ip, waited_s = SERVICE_READY_TIMEOUT.as_secs(),
            "cannot reach this server through its Service {0}: advertising the Pod's address \
             instead. Check that the Service has port {1}, publishNotReadyAddresses: true, and a \
             selector that matches only this Pod",
            config.pod_name(), config.server_port()
        );
        return Ok(without_service(config, service_ips));
    }
    Ok(Advertised {
        ip: Some(ip),
        has_stable_address: true,
        service_ips,
    })
}

/// Advertises the Pod IP or the configured address, instead of a Service's. `service_ips` holds the
/// addresses of the per-Pod Service, if any, because peers may still list this server there.
pub fn without_service(config: &Config, service_ips: Vec<IpAddr>) -> Advertised {
    Advertised {
        ip: match config.advertise() {
            Advertise::FromAgentConfig(ip) => ip,
            Advertise::Auto => config.pod_ips().first().copied(),
        },
        // Without a namespace, convene runs outside Kubernetes, where a host keeps its address.
        has_stable_address: config.namespace().is_none(),
        service_ips,
    }
}

/// Chooses a client agent's address. Consul detects IPv4 addresses itself, but IPv6 addresses only
/// if they are public, so convene sets the address only for IPv6.
pub fn for_client(config: &Config) -> Advertised {
    if !config.uses_ipv6() || config.advertise() != Advertise::Auto {
        return Advertised::default();
    }
    Advertised {
        ip: config.pod_ips().first().copied(),
        ..Advertised::default()
    }
}

/// Whether a connection to `ip` reaches this process within `limit`. [`greet`] must be running.
async fn is_self_reachable(config: &Config, ip: IpAddr, limit: Duration) -> bool {
    let address = (ip, config.server_port()).into();
    let until_reached = async {
        loop {
            if let Ok(Ok(Some(text))) = timeout(CONNECT_TIMEOUT, greeting(address)).await
                && text.starts_with(GREETING)
            {
                return;
            }
            sleep(CONNECT_TIMEOUT / 5).await;
        }
    };
    timeout(limit, until_reached).await.is_ok()
}

/// Sends a greeting to each connection on the server RPC port, until the agent starts. The greeting
/// is a line of text that shows peers that this server is starting and whether it has data. Binds
/// only this server's addresses, because other processes on the host may use the same port.
pub async fn greet(config: &Config, has_data: bool) -> Infallible {
    let text = if has_data {
        GREETING.to_owned()
    } else {
        format!("{EMPTY_GREETING}{}\n", config.node_name())
    };
    let addresses = match config.advertise().configured_ip() {
        Some(configured_ip) => vec![configured_ip],
        None => config.all_pod_ips(),
    };
    let greetings = addresses.into_iter().map(async |ip| {
        let Ok(listener) = TcpListener::bind((ip, config.server_port())).await else {
            return;
        };
        loop {
            let Ok((mut stream, _)) = listener.accept().await else {
                sleep(ACCEPT_RETRY_INTERVAL).await;
                continue;
            };
            let _ = stream.write_all(text.as_bytes()).await;
        }
    });
    join_all(greetings).await;
    pending().await
}
