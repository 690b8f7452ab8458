//! The ACL endpoints (<https://developer.hashicorp.com/consul/api-docs/acl>).

use super::AgentClient;
use super::request::parse;
use crate::credentials::{Secret, TokenSource};
use crate::{Error, percent_encoded};
use reqwest::Method;
use reqwest::header::HeaderValue;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::time::Duration;

/// The request timeout, which includes forwarding to the leader.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for the list of all tokens, of which an auth method can create one for each Pod.
const LIST_TIMEOUT: Duration = Duration::from_secs(60);
const BOOTSTRAP_PATH: &str = "/v1/acl/bootstrap";
/// The ID of the built-in `global-management` policy, which grants all permissions.
pub const MANAGEMENT_POLICY: &str = "00000000-0000-0000-0000-000000000001";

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

/// The result of an ACL bootstrap request.
pub enum AclBootstrap {
    Token(Secret),
    /// ACLs were already bootstrapped. Consul allows another bootstrap once this index is written
    /// to `acl-bootstrap-reset` in the leader's data directory.
    ResetIndex(u64),
}

/// A token without its secret ID.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct AclToken {
    #[serde(rename = "AccessorID")]
    pub accessor_id: String,
    #[serde(default)]
    pub description: String,
    #[serde(default)]
    local: bool,
    policies: Option<Vec<IgnoredAny>>,
    roles: Option<Vec<IgnoredAny>>,
    service_identities: Option<Vec<IgnoredAny>>,
    node_identities: Option<Vec<IgnoredAny>>,
    templated_policies: Option<Vec<IgnoredAny>>,
}

/// A token in the list of all tokens. Does not implement `Debug`, because it has the secret ID.
#[derive(Deserialize)]
pub struct ListedToken {
    #[serde(rename = "AccessorID")]
    pub accessor_id: String,
    #[serde(rename = "SecretID", default)]
    pub secret_id: String,
    #[serde(rename = "Description", default)]
    pub description: String,
}

impl AclToken {
    /// Whether the token has any policy, role or identity. Consul omits deleted policies and roles.
    pub fn has_grants(&self) -> bool {
        [
            &self.policies,
            &self.roles,
            &self.service_identities,
            &self.node_identities,
            &self.templated_policies,
        ]
        .into_iter()
        .flatten()
        .any(|grants| !grants.is_empty())
    }
}

impl AgentClient {
    /// Verifies that the cluster has a leader and that `management_token` may list ACL policies.
    pub async fn verify_management_token(&self, management_token: &Secret) -> Result<(), Error> {
        self.call_as::<Value>(Method::GET, "/v1/acl/policies", management_token, None)
            .await
            .map(drop)
    }

    /// Whether the client's token has `acl = "write"`, which saving and restoring a snapshot
    /// require. Fails if ACLs are disabled.
    pub async fn may_write_acls(&self) -> Result<bool, Error> {
        let path = "/v1/internal/acl/authorize";
        let body = json!([{"Resource": "acl", "Access": "write"}]).to_string();
        let response = self.send(Method::POST, path, body, TIMEOUT).await?;
        let decisions: Value = parse(&format!("{}{path}", self.endpoint), &response)?;
        Ok(decisions.pointer("/0/Allow") != Some(&Value::Bool(false)))
    }

    /// Looks up `token`, and returns `None` if it does not exist.
    pub async fn read_token(&self, token: &Secret) -> Result<Option<AclToken>, Error> {
        match self
            .call_as(Method::GET, "/v1/acl/token/self", token, None)
            .await
        {
            Ok(details) => Ok(Some(details)),
            Err(error) if error.is_unknown_token() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Lists all tokens with their secret IDs. Requires `acl:write`.
    pub async fn list_tokens(&self) -> Result<Vec<ListedToken>, Error> {
        self.get_with_timeout("/v1/acl/tokens", LIST_TIMEOUT).await
    }

    /// Requires `acl:write`.
    pub async fn delete_token(&self, accessor_id: &str) -> Result<(), Error> {
        let path = format!("/v1/acl/token/{}", percent_encoded(accessor_id));
        self.call(Method::DELETE, &path, TIMEOUT).await.map(drop)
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
        self.call_as::<AclToken>(Method::PUT, "/v1/acl/token", management_token, Some(body))
            .await
            .map(drop)
    }

    /// Replaces all policies, roles and identities of `token` with the policy named `policy`.
    pub async fn set_token_policy(
        &self,
        management_token: &Secret,
        token: &AclToken,
        policy: &str,
    ) -> Result<(), Error> {
        let path = format!("/v1/acl/token/{}", percent_encoded(&token.accessor_id));
        let body = json!({
            "Policies": [{"Name": policy}],
            "Description": token.description,
            "Local": token.local,
        });
        self.call_as::<AclToken>(Method::PUT, &path, management_token, Some(body))
            .await
            .map(drop)
    }

    pub async fn policy(
        &self,
        management_token: &Secret,
        name: &str,
    ) -> Result<Option<AclPolicy>, Error> {
        let path = format!("/v1/acl/policy/name/{}", percent_encoded(name));
        match self
            .call_as(Method::GET, &path, management_token, None)
            .await
        {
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
        self.call_as::<AclPolicy>(Method::PUT, &path, management_token, Some(body))
            .await
            .map(drop)
    }

    /// Bootstraps the ACL system to obtain the initial management token.
    pub async fn bootstrap_acls(&self, timeout: Duration) -> Result<AclBootstrap, Error> {
        #[derive(Deserialize)]
        struct NewToken {
            #[serde(rename = "SecretID")]
            secret: String,
        }
        match self.call(Method::PUT, BOOTSTRAP_PATH, timeout).await {
            Ok(body) => {
                let NewToken { secret } = parse(BOOTSTRAP_PATH, &body)?;
                Ok(AclBootstrap::Token(Secret(secret)))
            }
            Err(error) => reset_index(&error.to_string())
                .map(AclBootstrap::ResetIndex)
                .ok_or(error),
        }
    }

    /// Bootstraps the ACL system with `token` as the initial management token. Fails if ACLs were
    /// already bootstrapped.
    pub async fn bootstrap_acls_with(&self, token: &Secret) -> Result<(), Error> {
        let body = json!({"BootstrapSecret": token.0});
        self.call_as::<AclToken>(Method::PUT, BOOTSTRAP_PATH, token, Some(body))
            .await
            .map(drop)
    }

    /// Sends a request with `token` instead of the client's own.
    async fn call_as<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        token: &Secret,
        body: Option<Value>,
    ) -> Result<T, Error> {
        let url = format!("{}{path}", self.endpoint);
        if HeaderValue::from_str(&token.0).is_err() {
            let reason = "the ACL token contains invalid characters".to_owned();
            return Err(Error::Unexpected { url, reason });
        }
        let client = Self {
            token: Some(TokenSource::Inline(token.clone())),
            ..self.clone()
        };
        let body = body.map_or_default(|body| body.to_string());
        parse(&url, &client.send(method, path, body, TIMEOUT).await?)
    }
}

/// Extracts the reset index from the error with which Consul rejects a second ACL bootstrap.
fn reset_index(error_message: &str) -> Option<u64> {
    let (_, index) = error_message.split_once("reset index: ")?;
    index.split(')').next()?.parse().ok()
}
