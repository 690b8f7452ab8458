//! A client for Consul's ACL API (<https://developer.hashicorp.com/consul/api-docs/acl>). `convene
//! secrets` connects through a Service, so any server may handle a request.

use super::access::TokenSource;
use super::api::{Api, parse};
use crate::access::Secret;
use crate::{Error, client, percent_encoded};
use convene_network::dns::{Dns, Host};
use reqwest::header::HeaderValue;
use reqwest::{Certificate, Identity, Method};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::time::Duration;

/// The request timeout, which includes forwarding to the leader.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The ID of the built-in `global-management` policy, which grants all permissions.
const MANAGEMENT_POLICY: &str = "00000000-0000-0000-0000-000000000001";

/// An ACL API client that only connects to a host that presents a Consul server's certificate.
pub struct Acl(Api);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct AclPolicy {
    /// Empty for a new policy.
    #[serde(rename = "ID", default, skip_serializing_if = "String::is_empty")]
    pub id: String,
    pub name: String,
    #[serde(default)]
    pub description: String,
    #[serde(default)]
    pub rules: String,
}

/// The permissions of a new token.
pub enum Grant<'a> {
    /// The `global-management` policy.
    Management,
    /// The policy with this name.
    Policy(&'a str),
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct AclToken {
    #[serde(rename = "AccessorID")]
    accessor_id: String,
}

impl Acl {
    /// Creates a client that connects to `service`, and verifies that its certificate is valid for
    /// `server_name` and signed by a CA in `ca_bundle`. `identity` is a PEM certificate and key,
    /// used if the API requires a client certificate.
    pub async fn new(
        service: &Host,
        server_name: &str,
        ca_bundle: &str,
        identity: &Secret,
    ) -> Result<Self, Error> {
        let roots = Certificate::from_pem_bundle(ca_bundle.as_bytes());
        let addresses: Vec<SocketAddr> = match service.name.parse() {
            Ok(ip) => vec![SocketAddr::new(ip, 0)],
            Err(_) => {
                let ips = Dns::new(&[]).addresses(&service.name).await;
                let ips = ips.map_err(|error| Error::Unreachable {
                    url: service.name.clone(),
                    reason: error.to_string(),
                })?;
                ips.into_iter().map(|ip| SocketAddr::new(ip, 0)).collect()
            }
        };
        let mut builder = client::builder(None)?
            .tls_certs_only(roots.map_err(|error| Error::Tls {
                reason: error.to_string(),
            })?)
            .resolve_to_addrs(server_name, &addresses);
        if let Ok(identity) = Identity::from_pem(identity.0.as_bytes()) {
            builder = builder.identity(identity);
        }
        let port = service.port.unwrap_or(super::access::HTTPS_PORT);
        Ok(Self(Api::new(
            client::build(builder)?,
            format!("https://{server_name}:{port}"),
        )))
    }

    /// Verifies that the cluster has a leader and that `management_token` may list ACL policies.
    pub async fn verify_management_token(&self, management_token: &Secret) -> Result<(), Error> {
        self.call::<Value>(Method::GET, "/v1/acl/policies", management_token, None)
            .await
            .map(drop)
    }

    /// Returns the accessor ID of `token`, or `None` if the token does not exist.
    pub async fn accessor_id(&self, token: &Secret) -> Result<Option<String>, Error> {
        let result: Result<AclToken, Error> = self
            .call(Method::GET, "/v1/acl/token/self", token, None)
            .await;
        match result {
            Ok(details) => Ok(Some(details.accessor_id)),
            Err(error) if error.is_unknown_token() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Creates a token whose secret ID is `token`.
    pub async fn create_token(
        &self,
        management_token: &Secret,
        token: &Secret,
        grant: Grant<'_>,
        description: &str,
    ) -> Result<(), Error> {
        let policy = match grant {
            Grant::Management => json!({"ID": MANAGEMENT_POLICY}),
            Grant::Policy(name) => json!({"Name": name}),
        };
        let body = json!({"SecretID": token.0, "Policies": [policy], "Description": description});
        self.call::<AclToken>(Method::PUT, "/v1/acl/token", management_token, Some(body))
            .await
            .map(drop)
    }

    pub async fn policy(
        &self,
        management_token: &Secret,
        name: &str,
    ) -> Result<Option<AclPolicy>, Error> {
        let path = format!("/v1/acl/policy/name/{}", percent_encoded(name));
        match self.call(Method::GET, &path, management_token, None).await {
            Ok(policy) => Ok(Some(policy)),
            Err(Error::Status { status: 404, .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Creates `policy` if its ID is empty, and updates it otherwise.
    pub async fn write_policy(
        &self,
        management_token: &Secret,
        policy: &AclPolicy,
    ) -> Result<(), Error> {
        let path = match policy.id.as_str() {
            "" => "/v1/acl/policy".to_owned(),
            id => format!("/v1/acl/policy/{}", percent_encoded(id)),
        };
        let body = json!(policy);
        self.call::<AclPolicy>(Method::PUT, &path, management_token, Some(body))
            .await
            .map(drop)
    }

    async fn call<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        token: &Secret,
        body: Option<Value>,
    ) -> Result<T, Error> {
        let url = format!("{}{path}", self.0.url);
        if HeaderValue::from_str(&token.0).is_err() {
            let reason = "the ACL token contains invalid characters".to_owned();
            return Err(Error::Unexpected { url, reason });
        }
        let api = Api {
            token: Some(TokenSource::Inline(token.clone())),
            ..self.0.clone()
        };
        let body = body.map(|body| body.to_string()).unwrap_or_default();
        parse(&url, &api.send(method, path, body.into(), TIMEOUT).await?)
    }
}
