//! A client of one agent's HTTP API. Each request has a new connection.

use crate::new_number;
use crate::wait::{runtime, until};
use reqwest::{Client, Method, StatusCode};
use serde_json::Value;
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

static CLIENT: LazyLock<Client> = LazyLock::new(|| {
    convene_network::tls::choose_provider();
    Client::builder()
        .no_proxy()
        .tls_certs_only([])
        // Each test has an authority of its own, and no certificate names a Pod's address.
        .tls_danger_accept_invalid_certs(true)
        .pool_max_idle_per_host(0)
        .build()
        .unwrap()
});

#[derive(Debug, Clone)]
pub struct Agent {
    pub address: SocketAddr,
    pub has_tls: bool,
    pub token: Arc<Token>,
    /// How long to wait for an answer.
    pub timeout: Duration,
}

/// An ACL token. The default is none.
#[derive(Debug, Default)]
pub struct Token {
    secret: String,
    was_refused: AtomicBool,
}

/// A voter of the Raft configuration.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Voter {
    /// The name of the server's node in Consul.
    pub name: String,
    /// The server's node ID.
    pub id: String,
    /// The address that the server advertises.
    pub ip: IpAddr,
}

impl Token {
    pub fn new(secret: &str) -> Arc<Self> {
        Arc::new(Self {
            secret: secret.to_owned(),
            was_refused: AtomicBool::new(false),
        })
    }

    /// Whether there is a token, and no agent has refused it.
    pub fn is_usable(&self) -> bool {
        !self.secret.is_empty() && !self.was_refused.load(Ordering::Relaxed)
    }
}

impl Agent {
    /// Returns a client without TLS and without a token.
    pub fn new(ip: IpAddr, port: u16, timeout: Duration) -> Self {
        Self {
            address: SocketAddr::new(ip, port),
            has_tls: false,
            token: Arc::default(),
            timeout,
        }
    }

    /// Sends a request. Returns the status code and the body, or `None` without an answer.
    pub fn send(&self, method: Method, path: &str, body: &str) -> Option<(u16, Vec<u8>)> {
        let scheme = if self.has_tls { "https" } else { "http" };
        let request = CLIENT
            .request(method, format!("{scheme}://{}{path}", self.address))
            .header("X-Consul-Token", &self.token.secret)
            .timeout(self.timeout)
            .body(body.to_owned());
        runtime().block_on(async {
            let answer = request.send().await.ok()?;
            let status = answer.status();
            if status == StatusCode::FORBIDDEN {
                self.token.was_refused.store(true, Ordering::Relaxed);
            }
            Some((status.as_u16(), answer.bytes().await.ok()?.to_vec()))
        })
    }

    /// Sends a request. Returns `None` if the agent does not answer with success.
    pub fn ask(&self, method: Method, path: &str, body: &str) -> Option<Value> {
        match self.send(method, path, body)? {
            (200, answer) => serde_json::from_slice(&answer).ok(),
            _ => None,
        }
    }

    pub fn get(&self, path: &str) -> Option<Value> {
        self.ask(Method::GET, path, "")
    }

    /// Returns the status code for a GET request, or `None` without an answer.
    pub fn status(&self, path: &str) -> Option<u16> {
        Some(self.send(Method::GET, path, "")?.0)
    }

    /// Writes a key, and returns whether Consul has acknowledged that.
    pub fn put(&self, key: &str, value: &str) -> bool {
        let answer = self.ask(Method::PUT, &format!("/v1/kv/{key}"), value);
        answer.is_some_and(|stored| stored == true)
    }

    /// Whether this server's own data has a key.
    pub fn has(&self, key: &str) -> bool {
        // An agent that has not heard from a leader yet passes a stale read on.
        self.leader().is_some() && self.get(&format!("/v1/kv/{key}?stale")).is_some()
    }

    /// Returns the address of the leader that this agent knows.
    pub fn leader(&self) -> Option<IpAddr> {
        let leader = self.get("/v1/status/leader")?;
        Some(leader.as_str()?.parse::<SocketAddr>().ok()?.ip())
    }

    /// Returns the voters of the leader's configuration, sorted by name.
    pub fn voters(&self) -> Option<Vec<Voter>> {
        voters(&self.get("/v1/operator/raft/configuration")?)
    }

    /// Returns the voters of this server's own configuration, or `None` if it is in no cluster.
    pub fn own_voters(&self) -> Option<Vec<Voter>> {
        voters(&self.get("/v1/operator/raft/configuration?stale")?)
    }

    /// Waits until this server has applied everything that was committed before.
    #[track_caller]
    pub fn catch_up(&self) {
        let key = format!("whole/applied/{}", new_number());
        let what = format!("{key} at {}", self.address);
        until(&what, || self.put(&key, "x").then_some(()));
        until(&what, || self.has(&key).then_some(()));
    }

    /// Returns the keys with this prefix in this server's own data, once it has caught up.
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

fn voters(configuration: &Value) -> Option<Vec<Voter>> {
    let voter = |server: &Value| {
        let address: SocketAddr = server["Address"].as_str()?.parse().ok()?;
        Some(Voter {
            name: server["Node"].as_str()?.to_owned(),
            id: server["ID"].as_str()?.to_owned(),
            ip: address.ip(),
        })
    };
    let mut voters: Vec<Voter> = configuration["Servers"]
        .as_array()?
        .iter()
        .filter(|server| server["Voter"] == true)
        .filter_map(voter)
        .collect();
    voters.sort();
    Some(voters).filter(|voters| !voters.is_empty())
}

/// Returns the node IDs of voters.
pub fn ids(voters: &[Voter]) -> Vec<String> {
    voters.iter().map(|voter| voter.id.clone()).collect()
}
