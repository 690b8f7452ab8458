//! The gossip keyring. A request applies to every live agent in all federated datacenters, and
//! fails if one of them does not respond in time.

use super::AgentClient;
use crate::Error;
use crate::credentials::Secret;
use reqwest::Method;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const PATH: &str = "/v1/operator/keyring";
/// The request timeout. Serf's own wait for the agents grows with their number.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The gossip keys of all agents that responded. Does not implement `Debug`, so that they cannot be
/// logged.
#[derive(Default)]
pub struct Keyring {
    /// The keys that at least one agent accepts.
    pub installed: BTreeSet<String>,
    /// The keys with which at least one agent encrypts.
    pub primary: BTreeSet<String>,
}

/// The keys of one gossip pool.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Pool {
    keys: Option<BTreeMap<String, IgnoredAny>>,
    primary_keys: Option<BTreeMap<String, IgnoredAny>>,
}

/// A change to the keyring of every agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyChange {
    Install,
    /// Makes an installed key the primary key.
    Use,
    Remove,
}

impl Keyring {
    /// Whether all agents encrypt with `key`.
    pub fn uses_only(&self, key: &Secret) -> bool {
        self.primary.iter().eq([&key.0])
    }
}

impl AgentClient {
    /// Requires `keyring:read`.
    pub async fn keyring(&self) -> Result<Keyring, Error> {
        self.read_keyring(PATH, TIMEOUT).await
    }

    /// Requires `keyring:write`.
    pub async fn change_keyring(&self, change: KeyChange, key: &Secret) -> Result<(), Error> {
        let method = match change {
            KeyChange::Install => Method::POST,
            KeyChange::Use => Method::PUT,
            KeyChange::Remove => Method::DELETE,
        };
        let body = json!({"Key": key.0}).to_string();
        self.send(method, PATH, body, TIMEOUT).await.map(drop)
    }

    /// Installs the gossip keys of this server on another one.
    pub async fn copy_gossip_keys_to(&self, other: &Self, timeout: Duration) -> Result<(), Error> {
        let path = format!("{PATH}?local-only=true");
        for key in self.read_keyring(&path, timeout).await?.installed {
            let body = json!({ "Key": key }).to_string();
            match other.send(Method::POST, PATH, body, timeout).await {
                // Consul installs the key on all reachable members, but returns 500 if any is
                // unreachable. Treat that as success.
                Ok(_) | Err(Error::Status { status: 500, .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    async fn read_keyring(&self, path: &str, timeout: Duration) -> Result<Keyring, Error> {
        let mut keyring = Keyring::default();
        for pool in self.get_with_timeout::<Vec<Pool>>(path, timeout).await? {
            keyring
                .installed
                .extend(pool.keys.unwrap_or_default().into_keys());
            keyring
                .primary
                .extend(pool.primary_keys.unwrap_or_default().into_keys());
        }
        Ok(keyring)
    }
}
