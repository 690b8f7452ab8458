//! The applications that use Consul during a measurement: a keep-alive client and Vault, once
//! through a Service and once through a client agent.

use crate::agents::{ClientForm, start_client_agent};
use crate::client::{Requests, send_during};
use crate::lookups::DNS_PORT;
use crate::vault::{self, Vault, VaultImpact};
use serde_json::json;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use support::namespace::{TestNamespace, address};
use support::writer::WRITE_INTERVAL;

/// How an application reaches Consul.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Route {
    Service,
    ClientAgent,
}

/// The applications on one route.
pub struct Applications {
    pub route: Route,
    pub consul: SocketAddr,
    vault: Option<Vault>,
}

/// What the applications on one route observed.
#[derive(Clone, Copy)]
pub struct RouteImpact {
    pub requests: Requests,
    pub vault: Option<VaultImpact>,
}

impl Route {
    pub const ALL: [Self; 2] = [Self::Service, Self::ClientAgent];

    pub fn name(self) -> &'static str {
        match self {
            Self::Service => "the Service",
            Self::ClientAgent => "a client agent",
        }
    }
}

impl Applications {
    pub fn start(servers: &TestNamespace, route: Route) -> Self {
        let agent = servers.agent(match route {
            Route::Service => create_service(servers),
            Route::ClientAgent => start_client_agent(servers, "client", ClientForm::Plain),
        });
        servers.wait_for("a first write", || agent.put("application", "x"));
        Self {
            route,
            consul: agent.address,
            vault: vault::is_installed().then(|| Vault::start(agent.address)),
        }
    }
}

/// Runs `disturb` while all these applications use Consul.
pub fn observe(all: &[Applications], disturb: &mut dyn FnMut()) -> BTreeMap<Route, RouteImpact> {
    let mut impacts = BTreeMap::new();
    let Some((first, rest)) = all.split_first() else {
        disturb();
        return impacts;
    };
    let mut observe_rest = || impacts = observe(rest, disturb);
    let mut vault = None;
    let url = format!("http://{}/v1/kv/application", first.consul);
    let requests = send_during(
        WRITE_INTERVAL,
        |client, _| client.put(&url).body("x"),
        || match &first.vault {
            Some(instances) => vault = Some(instances.observe(observe_rest)),
            None => observe_rest(),
        },
    );
    impacts.insert(first.route, RouteImpact { requests, vault });
    impacts
}

/// Creates a Service for the ready servers. Unlike a setup's own, it always has a ClusterIP, and
/// survives a reinstallation.
fn create_service(servers: &TestNamespace) -> IpAddr {
    let (label, value) = servers.selector.split_once('=').unwrap();
    let ports = json!([
        {"name": "http", "port": 8500},
        {"name": "dns", "port": DNS_PORT, "protocol": "UDP"},
    ]);
    let service = json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": "applications"},
        "spec": {"selector": {label: value}, "ports": ports},
    });
    servers.apply_manifest(&service.to_string());
    address(&servers.get("service applications")[0]).unwrap()
}
