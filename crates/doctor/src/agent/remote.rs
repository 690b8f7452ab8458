//! Calls a server's HTTP API from outside its Pod, for `convene doctor` and `convene rescue`.

use convene_consul::Error;
use convene_consul::access::Secret;
use convene_consul::api::{Api, parse};
use convene_kubernetes::Kube;
use reqwest::Method;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::Duration;

/// The timeout for mutating requests. A join can take as long as Serf's 10 s timeout.
const TIMEOUT: Duration = Duration::from_secs(20);
const ACL_BOOTSTRAP_PATH: &str = "/v1/acl/bootstrap";

/// A transport to a server's HTTP API.
#[derive(Clone)]
pub enum Remote {
    /// A local port that is forwarded into the Pod.
    Tunnel(Api),
    /// The Kubernetes API server's Pod proxy, where `pod` is `NAME:PORT` or `https:NAME:PORT`. This
    /// transport is read-only and never carries a token, because the last hop may be unencrypted.
    Proxy { kube: Kube, pod: String },
}

/// The result of an ACL bootstrap request.
pub enum AclBootstrap {
    Token(Secret),
    /// ACLs were already bootstrapped. Consul allows another bootstrap once this index is written
    /// to `acl-bootstrap-reset` in the leader's data directory.
    ResetIndex(u64),
}

impl Remote {
    pub(super) async fn send(
        &self,
        method: Method,
        path: &str,
        body: Vec<u8>,
        timeout: Duration,
    ) -> Result<Vec<u8>, Error> {
        match self {
            Self::Tunnel(api) => api.send(method, path, body, timeout).await,
            Self::Proxy { kube, pod } if method == Method::GET => {
                let response = kube.get_from_pod(pod, path).await;
                response
                    .map(String::into_bytes)
                    .map_err(|error| proxy_error(path, &error.to_string()))
            }
            Self::Proxy { .. } => Err(proxy_error(path, "kubectl cannot connect to the Pod")),
        }
    }

    pub(super) async fn get<T: DeserializeOwned>(
        &self,
        path: &str,
        timeout: Duration,
    ) -> Result<T, Error> {
        let body = self.send(Method::GET, path, Vec::new(), timeout).await?;
        parse(path, &body)
    }

    /// Sends a mutating request, and discards the response body.
    pub async fn send_write(&self, method: Method, path: &str, body: &str) -> Result<(), Error> {
        self.send(method, path, body.into(), TIMEOUT)
            .await
            .map(drop)
    }

    /// Downloads a snapshot. The query string in `path` determines whether the leader or this
    /// server takes it.
    pub async fn snapshot(&self, path: &str, timeout: Duration) -> Result<Vec<u8>, Error> {
        self.send(Method::GET, path, Vec::new(), timeout).await
    }

    /// Restores a snapshot, replacing all data.
    pub async fn restore(&self, snapshot: Vec<u8>, timeout: Duration) -> Result<(), Error> {
        self.send(Method::PUT, "/v1/snapshot", snapshot, timeout)
            .await
            .map(drop)
    }

    /// Installs the gossip keys of this server on another one.
    pub async fn copy_gossip_keys_to(&self, other: &Self) -> Result<(), Error> {
        const KEYRING: &str = "/v1/operator/keyring";
        let path = format!("{KEYRING}?local-only=true");
        let pools: Vec<Value> = self.get(&path, TIMEOUT).await?;
        let keys: BTreeSet<&String> = pools
            .iter()
            .filter_map(|pool| pool.get("Keys")?.as_object())
            .flat_map(|keys| keys.keys())
            .collect();
        for key in keys {
            match other
                .send_write(Method::POST, KEYRING, &json!({ "Key": key }).to_string())
                .await
            {
                // Consul installs the key on all reachable members, but returns 500 if any is
                // unreachable. Treat that as success.
                Ok(()) | Err(Error::Status { status: 500, .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Bootstraps the ACL system to obtain the initial management token.
    pub async fn bootstrap_acls(&self) -> Result<AclBootstrap, Error> {
        #[derive(serde::Deserialize)]
        struct NewToken {
            #[serde(rename = "SecretID")]
            secret: String,
        }
        match self
            .send(Method::PUT, ACL_BOOTSTRAP_PATH, Vec::new(), TIMEOUT)
            .await
        {
            Ok(body) => {
                let NewToken { secret } = parse(ACL_BOOTSTRAP_PATH, &body)?;
                Ok(AclBootstrap::Token(Secret(secret)))
            }
            Err(error) => reset_index(&error.to_string())
                .map(AclBootstrap::ResetIndex)
                .ok_or(error),
        }
    }
}

/// Extracts the reset index from the error with which Consul rejects a second ACL bootstrap.
fn reset_index(error_message: &str) -> Option<u64> {
    let (_, index) = error_message.split_once("reset index: ")?;
    index.split(')').next()?.parse().ok()
}

/// Converts a proxy error. The proxy reports Consul's ACL denials as its own errors, so only the
/// message identifies them.
fn proxy_error(path: &str, message: &str) -> Error {
    let (url, message) = (path.to_owned(), message.to_owned());
    if message.contains("Permission denied") {
        Error::Status {
            url,
            status: 403,
            message,
        }
    } else {
        Error::Unreachable {
            url,
            reason: message,
        }
    }
}
