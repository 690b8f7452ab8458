//! Service registration with an agent
//! (<https://developer.hashicorp.com/consul/api-docs/agent/service>).

use crate::credentials::{Secret, load_token};
use crate::{AgentClient, Error, percent_encoded};
use reqwest::Method;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

/// The timeout for requests that make the agent write to disk or query a server.
const TIMEOUT: Duration = Duration::from_secs(15);
/// The ID of the built-in check that reflects whether a node's agent is alive in gossip.
const SERF_HEALTH: &str = "serfHealth";

/// A service to register, with its TTL check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Service {
    /// The service ID, which is unique per agent. Also used as the check ID.
    pub id: String,
    pub name: String,
    pub address: IpAddr,
    /// The service's port, or 0 if it has none.
    pub port: u16,
    pub tags: Vec<String>,
    pub meta: BTreeMap<String, String>,
    /// How long the check may go without an update before it becomes critical.
    pub ttl: Duration,
    pub health: Health,
}

/// The status of a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Health {
    Passing,
    /// The service remains discoverable, except by queries that filter for passing services.
    Warning,
    Critical,
}

/// A health check in the catalog.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct CatalogCheck {
    #[serde(rename = "CheckID")]
    id: String,
    name: String,
    /// The ID of the checked service. Empty for a node-level check.
    #[serde(rename = "ServiceID")]
    service_id: String,
    status: Health,
}

/// The health of the local node and its services, according to the leader's catalog.
#[derive(Debug, Default)]
pub struct NodeHealth {
    /// The IDs of the services whose TTL check is passing.
    pub passing: BTreeSet<String>,
    /// The names of critical node-level checks. Any of them hides all of the node's services from
    /// discovery.
    pub failed_node_checks: Vec<String>,
}

/// A service as currently registered with the agent.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct RegisteredService {
    #[serde(rename = "Service")]
    pub name: String,
    pub address: String,
    pub port: i64,
    pub tags: Vec<String>,
    pub meta: BTreeMap<String, String>,
}

impl RegisteredService {
    /// Whether this registration matches `service`. They can differ even after `service` was
    /// registered, because any API client can overwrite a registration.
    pub fn matches(&self, service: &Service) -> bool {
        self.name == service.name
            && self.has_endpoint_of(service)
            && self.tags == service.tags
            && self.meta == service.meta
    }

    /// Whether this registration has the address and the port of `service`.
    pub fn has_endpoint_of(&self, service: &Service) -> bool {
        self.address == service.address.to_string() && self.port == i64::from(service.port)
    }
}

impl AgentClient {
    /// Returns the agent's services by ID, omitting those that the token cannot read.
    pub async fn services(&self) -> Result<BTreeMap<String, RegisteredService>, Error> {
        self.get_with_timeout("/v1/agent/services", TIMEOUT).await
    }

    /// Loads the current ACL token, so that callers can detect when it is rotated.
    pub fn current_token(&self) -> Result<Option<Secret>, Error> {
        let text = self.token.as_ref().map(load_token).transpose()?;
        Ok(text.flatten())
    }

    /// Registers a service and its check. Re-registering preserves the check's status. The agent
    /// stores this request's token, and uses it to sync the service and check to the catalog.
    /// Requires `service:write`.
    pub async fn register(&self, service: &Service) -> Result<(), Error> {
        let check = json!({
            "CheckID": service.id,
            "Name": "Kubernetes readiness",
            "TTL": format!("{}ms", service.ttl.as_millis()),
            "Status": service.health,
        });
        let body = json!({
            "ID": service.id,
            "Name": service.name,
            "Address": service.address,
            "Port": service.port,
            "Tags": service.tags,
            "Meta": service.meta,
            "Check": check,
        });
        // Without the `replace-existing-checks` parameter, Consul preserves the service's other
        // checks, such as the one added by maintenance mode.
        self.send(
            Method::PUT,
            "/v1/agent/service/register",
            body.to_string(),
            TIMEOUT,
        )
        .await
        .map(drop)
    }

    /// Sets the status of a service's check, and resets its TTL. Fails with 404 if the check does
    /// not exist. Requires `service:write`.
    pub async fn update_health(&self, id: &str, health: Health) -> Result<(), Error> {
        let path = format!("/v1/agent/check/update/{}", percent_encoded(id));
        self.send(
            Method::PUT,
            &path,
            json!({"Status": health}).to_string(),
            TIMEOUT,
        )
        .await
        .map(drop)
    }

    /// Deregisters a service. Requires `service:write`.
    pub async fn deregister(&self, id: &str) -> Result<(), Error> {
        let path = format!("/v1/agent/service/deregister/{}", percent_encoded(id));
        self.call(Method::PUT, &path, TIMEOUT).await.map(drop)
    }

    /// Returns the status of a node's `serfHealth` check. `None` if the node is not in the catalog
    /// or the token lacks `node:read`.
    pub(super) async fn serf_health(&self, node: &str) -> Result<Option<Health>, Error> {
        let node = percent_encoded(node);
        let path = format!("/v1/health/node/{node}?filter=CheckID=={SERF_HEALTH}");
        let checks: Vec<CatalogCheck> = self.get_with_timeout(&path, TIMEOUT).await?;
        let mut checks = checks.into_iter();
        Ok(checks
            .find(|check| check.id == SERF_HEALTH)
            .map(|check| check.status))
    }

    /// Returns the health of the local node and its services from the leader's catalog. Requires
    /// `agent:read`, `node:read` and `service:read`.
    pub async fn node_health(&self) -> Result<NodeHealth, Error> {
        let node = self.agent_self().await?.config.node_name;
        let path = format!("/v1/health/node/{}", percent_encoded(&node));
        Ok(NodeHealth::from_checks(
            self.get_with_timeout(&path, TIMEOUT).await?,
        ))
    }
}

impl NodeHealth {
    fn from_checks(checks: Vec<CatalogCheck>) -> Self {
        let mut health = Self::default();
        for check in checks {
            if check.service_id.is_empty() && check.status == Health::Critical {
                health.failed_node_checks.push(check.name);
            } else if check.id == check.service_id && check.status == Health::Passing {
                health.passing.insert(check.id);
            }
        }
        health
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_critical_node_checks_are_reported_as_failed() {
        for (status, failed_count) in [("passing", 0), ("warning", 0), ("critical", 1)] {
            let checks = json!([
                {"CheckID": "disk", "Name": "Disk", "ServiceID": "", "Status": status},
                {"CheckID": "web", "Name": "any", "ServiceID": "web", "Status": "passing"},
                {"CheckID": "api", "Name": "any", "ServiceID": "api", "Status": "warning"},
            ]);
            let catalog = NodeHealth::from_checks(serde_json::from_value(checks).unwrap());
            assert_eq!(catalog.failed_node_checks.len(), failed_count, "{status}");
            assert_eq!(catalog.passing, BTreeSet::from(["web".to_owned()]));
        }
    }
}
