//! The services of an agent: <https://developer.hashicorp.com/consul/api-docs/agent/service>.

use crate::access::Secret;
use crate::{AgentClient, Error, client, percent_encoded};
use reqwest::Method;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

/// How long the agent may take for a call that writes to disk or queries a server.
const TIMEOUT: Duration = Duration::from_secs(15);
/// The check by which the servers tell whether a node's agent is alive.
const SERF_HEALTH: &str = "serfHealth";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Service {
    /// The service's ID, which is unique on the agent. The service's check has the same ID.
    pub id: String,
    pub name: String,
    pub address: IpAddr,
    /// The service's port. 0 if it has none.
    pub port: u16,
    pub tags: Vec<String>,
    pub meta: BTreeMap<String, String>,
    /// How long the service's check keeps its status without an update. Then the check fails.
    pub ttl: Duration,
    pub health: Health,
}

/// The status of a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Health {
    Passing,
    /// Clients find the service, unless they ask only for services that are passing.
    Warning,
    Critical,
}

/// A check in the servers' catalog.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Check {
    #[serde(rename = "CheckID")]
    id: String,
    name: String,
    /// The ID of the service that is checked. Empty for a check of the node itself.
    #[serde(rename = "ServiceID")]
    service_id: String,
    status: Health,
}

/// This node in the leader's catalog.
#[derive(Debug, Default)]
pub struct Catalog {
    /// The IDs of the services whose own check passes.
    pub passing: BTreeSet<String>,
    /// The names of the node's own checks that are critical. With such a check, Consul's clients
    /// find none of the node's services.
    pub failed_node_checks: Vec<String>,
}

/// A service as the agent has it.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Registered {
    #[serde(rename = "Service")]
    pub name: String,
    pub address: String,
    pub port: i64,
    pub tags: Vec<String>,
    pub meta: BTreeMap<String, String>,
}

impl Registered {
    /// Whether the agent has the service with these settings. Any program can register a service
    /// again with others.
    pub fn is(&self, service: &Service) -> bool {
        self.name == service.name
            && self.address == service.address.to_string()
            && self.port == i64::from(service.port)
            && self.tags == service.tags
            && self.meta == service.meta
    }
}

impl AgentClient {
    /// The agent's services by their IDs, without those that the token cannot read.
    pub async fn services(&self) -> Result<BTreeMap<String, Registered>, Error> {
        self.get("/v1/agent/services", TIMEOUT).await
    }

    /// The token's text, by which a caller notices a new token in the file.
    pub fn token_text(&self) -> Result<Option<Secret>, Error> {
        let text = self.token.as_ref().map(client::token_text).transpose()?;
        Ok(text.flatten())
    }

    /// Registers a service with its check. If the service exists, its check keeps the status. The
    /// agent keeps the token of this call, and writes the service and its check to the catalog with
    /// it. Needs `service:write`.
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
        // This call keeps the service's other checks, such as the one that maintenance mode adds.
        self.send(
            Method::PUT,
            "/v1/agent/service/register",
            body.to_string(),
            TIMEOUT,
        )
        .await
        .map(drop)
    }

    /// Sets the status of a service's check, or confirms it. Fails with 404 if the agent does not
    /// have the check. Needs `service:write`.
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

    /// Removes a service. Needs `service:write`.
    pub async fn deregister(&self, id: &str) -> Result<(), Error> {
        let path = format!("/v1/agent/service/deregister/{}", percent_encoded(id));
        self.call(Method::PUT, &path, TIMEOUT).await.map(drop)
    }

    /// Whether the servers see a node's agent alive. `None` if they do not know the node, or if the
    /// token lacks `node:read`.
    pub(super) async fn serf_health(&self, node: &str) -> Result<Option<Health>, Error> {
        let node = percent_encoded(node);
        let path = format!("/v1/health/node/{node}?filter=CheckID=={SERF_HEALTH}");
        let checks: Vec<Check> = self.get(&path, TIMEOUT).await?;
        let mut checks = checks.into_iter();
        Ok(checks
            .find(|check| check.id == SERF_HEALTH)
            .map(|check| check.status))
    }

    /// What the leader's catalog says about this node and its services. Needs `agent:read`,
    /// `node:read` and `service:read`.
    pub async fn catalog(&self) -> Result<Catalog, Error> {
        let node = self.describe().await?.config.node_name;
        let path = format!("/v1/health/node/{}", percent_encoded(&node));
        Ok(Catalog::of(self.get(&path, TIMEOUT).await?))
    }
}

impl Catalog {
    fn of(checks: Vec<Check>) -> Self {
        let mut catalog = Self::default();
        for check in checks {
            if check.service_id.is_empty() && check.status == Health::Critical {
                catalog.failed_node_checks.push(check.name);
            } else if check.id == check.service_id && check.status == Health::Passing {
                catalog.passing.insert(check.id);
            }
        }
        catalog
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_critical_check_of_the_node_hides_its_services() {
        for (status, failed) in [("passing", 0), ("warning", 0), ("critical", 1)] {
            let checks = json!([
                {"CheckID": "disk", "Name": "Disk", "ServiceID": "", "Status": status},
                {"CheckID": "web", "Name": "any", "ServiceID": "web", "Status": "passing"},
                {"CheckID": "api", "Name": "any", "ServiceID": "api", "Status": "warning"},
            ]);
            let catalog = Catalog::of(serde_json::from_value(checks).unwrap());
            assert_eq!(catalog.failed_node_checks.len(), failed, "{status}");
            assert_eq!(catalog.passing, BTreeSet::from(["web".to_owned()]));
        }
    }
}
