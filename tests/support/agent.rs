//! A blocking client for one agent's HTTP API. Every request uses a new connection.

use crate::unique_number;
use crate::wait::{runtime, until};
use reqwest::{Client, Method, StatusCode};
use serde_json::Value;
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

static CLIENT: LazyLock<Client> = LazyLock::new(|| {
    convene_network::tls::install_provider();
    Client::builder()
        .no_proxy()
        .tls_certs_only([])
        // Skip verification, because each test has its own CA, and no certificate includes a Pod
        // IP.
        .tls_danger_accept_invalid_certs(true)
        .pool_max_idle_per_host(0)
        .build()
        .unwrap()
});

#[derive(Debug, Clone)]
pub struct AgentApi {
    pub address: SocketAddr,
    pub has_tls: bool,
    pub token: Arc<SharedToken>,
    /// The request timeout.
    pub timeout: Duration,
}

/// An ACL token shared by several clients. It records whether an agent has rejected it, so that the
/// caller can load a new one. The default is the empty token.
#[derive(Debug, Default)]
pub struct SharedToken {
    secret: String,
    was_rejected: AtomicBool,
}

/// A voter of the Raft configuration.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ListedVoter {
    /// The Consul node name.
    pub name: String,
    /// The Consul node ID.
    pub id: String,
    /// The address that the server advertises.
    pub ip: IpAddr,
}

impl SharedToken {
    pub fn new(secret: &str) -> Arc<Self> {
        Arc::new(Self {
            secret: secret.to_owned(),
            was_rejected: AtomicBool::new(false),
        })
    }

    /// Whether the token is non-empty and no agent has rejected it.
    pub fn is_usable(&self) -> bool {
        !self.secret.is_empty() && !self.was_rejected.load(Ordering::Relaxed)
    }
}

impl AgentApi {
    /// Returns a client without TLS and without a token.
    pub fn new(ip: IpAddr, port: u16, timeout: Duration) -> Self {
        Self {
            address: SocketAddr::new(ip, port),
            has_tls: false,
            token: Arc::default(),
            timeout,
        }
    }

    /// Sends a request and returns the status code and body, or `None` if there is no response.
    pub fn send(&self, method: Method, path: &str, body: &str) -> Option<(u16, Vec<u8>)> {
        let scheme = if self.has_tls { "https" } else { "http" };
        let request = CLIENT
            .request(method, format!("{scheme}://{}{path}", self.address))
            .header("X-Consul-Token", &self.token.secret)
            .timeout(self.timeout)
            .body(body.to_owned());
        runtime().block_on(async {
            let response = request.send().await.ok()?;
            let status = response.status();
            if status == StatusCode::FORBIDDEN {
                self.token.was_rejected.store(true, Ordering::Relaxed);
            }
            Some((status.as_u16(), response.bytes().await.ok()?.to_vec()))
        })
    }

    /// Sends a request and parses the JSON body. Returns `None` unless the status is 200.
    pub fn request_json(&self, method: Method, path: &str, body: &str) -> Option<Value> {
        match self.send(method, path, body)? {
            (200, response) => serde_json::from_slice(&response).ok(),
            _ => None,
        }
    }

    pub fn get(&self, path: &str) -> Option<Value> {
        self.request_json(Method::GET, path, "")
    }

    /// Like [`Self::get`], but waits out timeouts and server errors, such as those of an election.
    /// `None` therefore means that the object does not exist, or that access is denied.
    #[track_caller]
    pub fn read(&self, path: &str) -> Option<Value> {
        until(path, || match self.send(Method::GET, path, "")? {
            (200, body) => Some(serde_json::from_slice(&body).ok()),
            (403 | 404, _) => Some(None),
            _ => None,
        })
    }

    /// Returns the status code of a GET request, or `None` if there is no response.
    pub fn status(&self, path: &str) -> Option<u16> {
        Some(self.send(Method::GET, path, "")?.0)
    }

    /// Writes a KV entry and returns whether Consul acknowledged the write.
    pub fn put(&self, key: &str, value: &str) -> bool {
        let response = self.request_json(Method::PUT, &format!("/v1/kv/{key}"), value);
        response.is_some_and(|stored| stored == true)
    }

    /// Whether this server's local state contains the KV entry.
    pub fn has(&self, key: &str) -> bool {
        // Require a known leader, because an agent that has not heard from one yet forwards even
        // stale reads instead of serving them locally.
        self.leader().is_some() && self.get(&format!("/v1/kv/{key}?stale")).is_some()
    }

    /// Like [`Self::has`], but also compares the value.
    pub fn has_value(&self, key: &str, value: &str) -> bool {
        let path = format!("/v1/kv/{key}?stale&raw");
        self.leader().is_some() && self.send(Method::GET, &path, "") == Some((200, value.into()))
    }

    /// Returns the address of the leader that this agent reports.
    pub fn leader(&self) -> Option<IpAddr> {
        let leader = self.get("/v1/status/leader")?;
        Some(leader.as_str()?.parse::<SocketAddr>().ok()?.ip())
    }

    /// Returns the voters in the leader's Raft configuration, sorted by name.
    pub fn voters(&self) -> Option<Vec<ListedVoter>> {
        parse_voters(&self.get("/v1/operator/raft/configuration")?)
    }

    /// Returns the voters in this server's local Raft configuration, or `None` if it has not joined
    /// a cluster.
    pub fn local_voters(&self) -> Option<Vec<ListedVoter>> {
        parse_voters(&self.get("/v1/operator/raft/configuration?stale")?)
    }

    /// Waits until this server has applied everything that was committed before this call.
    #[track_caller]
    pub fn catch_up(&self) {
        // Write a new KV entry. Once this server has it, it has all earlier entries too.
        let key = format!("whole/applied/{}", unique_number());
        let what = format!("{key} at {}", self.address);
        until(&what, || self.put(&key, "x").then_some(()));
        until(&what, || self.has(&key).then_some(()));
    }

    /// Waits for this server to catch up, then returns the KV keys with this prefix in its local
    /// state.
    #[track_caller]
    pub fn keys(&self, prefix: &str) -> BTreeSet<String> {
        self.catch_up();
        let path = format!("/v1/kv/{prefix}?keys&stale");
        until(&path, || match self.send(Method::GET, &path, "")? {
            (200, keys) => serde_json::from_slice(&keys).ok(),
            (404, _) => Some(BTreeSet::new()),
            _ => None,
        })
    }
}

fn parse_voters(configuration: &Value) -> Option<Vec<ListedVoter>> {
    let parse_voter = |server: &Value| {
        let address: SocketAddr = server["Address"].as_str()?.parse().ok()?;
        Some(ListedVoter {
            name: server["Node"].as_str()?.to_owned(),
            id: server["ID"].as_str()?.to_owned(),
            ip: address.ip(),
        })
    };
    let mut voters: Vec<ListedVoter> = configuration["Servers"]
        .as_array()?
        .iter()
        .filter(|server| server["Voter"] == true)
        .filter_map(parse_voter)
        .collect();
    voters.sort();
    Some(voters).filter(|voters| !voters.is_empty())
}

/// Returns the node IDs of voters.
pub fn ids(voters: &[ListedVoter]) -> Vec<String> {
    voters.iter().map(|voter| voter.id.clone()).collect()
}
