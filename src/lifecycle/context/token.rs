//! Loads the ACL token from the Secret of HashiCorp's Helm chart.

use crate::lifecycle::kubernetes::KubeApi;
use crate::settings::Config;
use convene_consul::AgentClient;
use convene_consul::credentials::{self, TokenSource};
use k8s_openapi::api::core::v1::Secret;

/// Returns the client for Consul's APIs. If the user configured no ACL token, the client uses the
/// bootstrap token from the Secret of HashiCorp's Helm chart.
pub async fn agent_client(config: &Config, kube: &KubeApi) -> AgentClient {
    let mut agent_client = config.agent_client.clone();
    if let Some(name) = config.bootstrap_token_secret()
        && let Ok(Some(secret)) = kube.get::<Secret>(&name).await
    {
        let token = secret
            .data
            .and_then(|mut data| String::from_utf8(data.remove("token")?.0).ok());
        agent_client.token = token.map(|token| TokenSource::Inline(credentials::Secret(token)));
    }
    agent_client
}
