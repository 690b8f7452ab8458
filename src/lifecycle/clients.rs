//! The clients through which convene reaches Kubernetes, DNS and Consul.

use crate::lifecycle::kubernetes::KubeApi;
use crate::settings::Config;
use convene_consul::AgentClient;
use convene_consul::credentials::{self, TokenSource};
use convene_network::dns::Dns;
use k8s_openapi::api::core::v1::Secret;

#[derive(Clone)]
pub struct Clients {
    pub kube: KubeApi,
    pub dns: Dns,
    /// Reaches the local agent's HTTP API, and the servers' RPC ports.
    pub consul: AgentClient,
}

impl Clients {
    /// Completes the clients, and loads the token as in [`Self::consul_with_token`].
    pub async fn new(config: &Config, kube: KubeApi, consul: AgentClient) -> Self {
        let dns = Dns::new(config.nameservers());
        let mut this = Self { kube, dns, consul };
        this.consul = this.consul_with_token(config).await;
        this
    }

    /// Returns the client for Consul. If that has no ACL token, reads the bootstrap token from the
    /// Secret of HashiCorp's Helm chart, which is created only after the first start.
    pub async fn consul_with_token(&self, config: &Config) -> AgentClient {
        let mut consul = self.consul.clone();
        if let Some(name) = config.bootstrap_token_secret(&consul)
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
