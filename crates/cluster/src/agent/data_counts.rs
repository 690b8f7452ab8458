//! Counts the user data in a cluster without reading any values.

use convene_consul::http::acl::MANAGEMENT_POLICY;
use convene_consul::{AgentClient, Error};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(8);
/// The ID prefix of Consul's built-in policies and anonymous token.
const BUILT_IN_ID_PREFIX: &str = "00000000-0000-0000-0000-";

/// The number of objects of each kind in a cluster, excluding Consul's built-in ones.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DataCounts {
    /// KV entries.
    pub keys: usize,
    pub services: usize,
    pub config_entries: usize,
    /// Prepared queries.
    pub queries: usize,
    /// ACL tokens, excluding the one that the counts were read with.
    pub tokens: usize,
    pub policies: usize,
}

#[derive(Deserialize)]
struct TokenSummary {
    #[serde(rename = "AccessorID")]
    id: String,
    #[serde(rename = "Policies")]
    policies: Option<Vec<PolicyRef>>,
}

#[derive(Deserialize)]
struct PolicyRef {
    #[serde(rename = "ID")]
    id: String,
}

impl DataCounts {
    /// Queries a leader. `None` if any count is unknown. ACLs filter lists silently, so with ACLs
    /// enabled this requires a management token.
    pub async fn query(api: &AgentClient) -> Option<Self> {
        let (tokens, policies) = count_acls(api).await?;
        let services: BTreeMap<String, IgnoredAny> = get(api, "/v1/catalog/services").await.ok()?;
        Some(Self {
            keys: count(api, "/v1/kv/?keys").await?,
            services: services.keys().filter(|name| *name != "consul").count(),
            // Without a kind, Consul lists the entries of all kinds.
            config_entries: count(api, "/v1/config/").await?,
            queries: count(api, "/v1/query").await?,
            tokens,
            policies,
        })
    }

    /// Whether a request without a token lists any KV or configuration entry. ACLs filter lists
    /// silently, so `false` proves nothing.
    pub async fn has_public_entries(api: &AgentClient) -> bool {
        let mut api = api.clone();
        api.token = None;
        count(&api, "/v1/kv/?keys&separator=/").await > Some(0)
            || count(&api, "/v1/config/").await > Some(0)
    }

    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Whether at least one count is lower than in `other`, and none is higher.
    pub fn is_smaller_than(&self, other: &Self) -> bool {
        let mut pairs = self.by_kind().into_iter().zip(other.by_kind());
        self != other && pairs.all(|((_, count), (_, other_count))| count <= other_count)
    }

    fn by_kind(&self) -> [(&'static str, usize); 6] {
        [
            ("keys", self.keys),
            ("services", self.services),
            ("configuration entries", self.config_entries),
            ("prepared queries", self.queries),
            ("tokens", self.tokens),
            ("policies", self.policies),
        ]
    }
}

impl fmt::Display for DataCounts {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_empty() {
            return formatter.write_str("nothing is stored");
        }
        let kinds = self.by_kind().into_iter().filter(|(_, count)| *count > 0);
        let kinds: Vec<_> = kinds
            .map(|(kind, count)| format!("{kind}: {count}"))
            .collect();
        formatter.write_str(&kinds.join(", "))
    }
}

async fn get<T: DeserializeOwned>(api: &AgentClient, path: &str) -> Result<T, Error> {
    api.get_with_timeout(path, TIMEOUT).await
}

async fn count(api: &AgentClient, path: &str) -> Option<usize> {
    let list: Option<Vec<IgnoredAny>> = get(api, path).await.ok()?;
    Some(list.map_or(0, |list| list.len()))
}

/// Returns the token and policy counts. `None` unless ACLs are disabled or the caller has a
/// management token.
async fn count_acls(api: &AgentClient) -> Option<(usize, usize)> {
    let caller: TokenSummary = match get(api, "/v1/acl/token/self").await {
        Ok(caller) => caller,
        Err(Error::Status { message, .. }) if message.contains("ACL support disabled") => {
            return Some((0, 0));
        }
        Err(_) => return None,
    };
    let caller_policies = caller.policies?;
    let is_management = |policy: &PolicyRef| policy.id == MANAGEMENT_POLICY;
    if !caller_policies.iter().any(is_management) {
        return None;
    }
    let tokens: Vec<TokenSummary> = get(api, "/v1/acl/tokens").await.ok()?;
    let policies: Vec<PolicyRef> = get(api, "/v1/acl/policies").await.ok()?;
    let tokens = tokens
        .iter()
        .filter(|token| token.id != caller.id && !token.id.starts_with(BUILT_IN_ID_PREFIX));
    let policies = policies
        .iter()
        .filter(|policy| !policy.id.starts_with(BUILT_IN_ID_PREFIX));
    Some((tokens.count(), policies.count()))
}
