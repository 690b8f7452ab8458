//! Loads the ACL token from the Secret of HashiCorp's Helm chart.

use super::Context;
use convene_consul::AgentClient;
use convene_consul::credentials::{self, TokenSource};
use k8s_openapi::api::core::v1::Secret;

impl<Volume: ?Sized> Context<Volume> {
    /// Returns the client for Consul's APIs. If it has no ACL token yet, reads the bootstrap token
    /// from the Secret of HashiCorp's Helm chart.
    pub async fn agent_client(&self) -> AgentClient {
        let mut consul = self.consul.clone();
        if let Some(name) = self.config.bootstrap_token_secret(&consul)
            && let Ok(Some(secret)) = self.kube.get::<Secret>(&name).await
        {
            let token = secret
                .data
                .and_then(|mut data| String::from_utf8(data.remove("token")?.0).ok());
            consul.token = token.map(|token| TokenSource::Inline(credentials::Secret(token)));
        }
        consul
    }
}
