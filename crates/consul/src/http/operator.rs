//! The operator endpoints: Raft peers and autopilot.

use super::AgentClient;
use crate::responses::RaftConfiguration;
use crate::{Error, RaftServer, percent_encoded};
use reqwest::Method;
use serde_json::{Map, Value};

/// How often to try a check-and-set that conflicts with other updates.
const MAX_CAS_ATTEMPTS: usize = 3;

const AUTOPILOT_PATH: &str = "/v1/operator/autopilot/configuration";

impl AgentClient {
    /// Returns the leader's Raft configuration. Requires `operator:read`.
    pub async fn raft_configuration(&self) -> Result<Vec<RaftServer>, Error> {
        let RaftConfiguration { servers } = self.get("/v1/operator/raft/configuration").await?;
        Ok(servers)
    }

    /// Returns the local server's copy of the Raft configuration. Works without a leader.
    pub async fn stale_raft_configuration(&self) -> Result<Vec<RaftServer>, Error> {
        let RaftConfiguration { servers } =
            self.get("/v1/operator/raft/configuration?stale").await?;
        Ok(servers)
    }

    /// Transfers leadership to the server with node ID `id`. Requires `operator:write` and Consul
    /// 1.15 or later.
    ///
    /// Only call this on the leader. A follower forwards the request, which would make another
    /// server step down.
    pub async fn transfer_leadership(&self, id: &str) -> Result<(), Error> {
        let path = format!("/v1/operator/raft/transfer-leader?id={id}");
        self.call(Method::POST, &path, self.timeout())
            .await
            .map(drop)
    }

    /// Removes a Raft peer by node ID, for peers that are not gossip members. Requires
    /// `operator:write`.
    pub async fn remove_raft_peer(&self, id: &str) -> Result<(), Error> {
        let path = format!("/v1/operator/raft/peer?id={}", percent_encoded(id));
        self.call(Method::DELETE, &path, self.timeout())
            .await
            .map(drop)
    }

    /// Returns autopilot's `CleanupDeadServers`. Requires `operator:read`.
    pub async fn dead_server_cleanup(&self) -> Result<Option<bool>, Error> {
        let configuration: Value = self.get(AUTOPILOT_PATH).await?;
        Ok(configuration
            .get("CleanupDeadServers")
            .and_then(Value::as_bool))
    }

    /// Sets autopilot's `CleanupDeadServers`, and returns whether that changed it. Requires
    /// `operator:write`.
    ///
    /// Consul only reads this setting from its config at bootstrap, so an existing cluster must be
    /// updated through the API.
    pub async fn set_dead_server_cleanup(&self, is_enabled: bool) -> Result<bool, Error> {
        for _ in 0..MAX_CAS_ATTEMPTS {
            // Send back the whole config, because Consul resets omitted fields to their defaults.
            let mut configuration: Map<String, Value> = self.get(AUTOPILOT_PATH).await?;
            if configuration.insert("CleanupDeadServers".to_owned(), Value::Bool(is_enabled))
                == Some(Value::Bool(is_enabled))
            {
                return Ok(false);
            }
            // Check-and-set on this index, so that a concurrent update is not overwritten.
            let modify_index = configuration
                .get("ModifyIndex")
                .and_then(Value::as_u64)
                .unwrap_or_default();
            let body = Value::Object(configuration).to_string();
            let path = format!("{AUTOPILOT_PATH}?cas={modify_index}");
            // Consul reports a conflict with the status 200 and the body `false`.
            let response = self.send(Method::PUT, &path, body, self.timeout()).await?;
            if response.trim_ascii() == b"true" {
                return Ok(true);
            }
        }
        Err(Error::Unexpected {
            url: self.display_url(&self.base_url()?, AUTOPILOT_PATH),
            reason: format!("the check-and-set failed {MAX_CAS_ATTEMPTS} times"),
        })
    }
}
