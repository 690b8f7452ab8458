//! The hostnames (subject alternative names) of the server certificate.

use convene_consul::config::AgentConfig;

/// The number of per-Pod Services in the `deploy` manifests.
const PER_POD_SERVICES: u32 = 5;

pub struct Hostnames {
    /// `server.DATACENTER.DOMAIN`, which servers verify on each other, followed by the names of the
    /// `consul` Service. A certificate that lacks any of them is reissued.
    pub required: Vec<String>,
    /// Every name in a newly issued certificate:
    ///
    /// - the required names
    /// - the Kubernetes DNS names of the headless Service, the per-Pod Services and the Pods
    /// - Consul's own DNS names for the servers, such as `consul.service.consul`
    pub all: Vec<String>,
}

impl Hostnames {
    pub fn new(agent: &AgentConfig, namespace: &str, cluster_domain: &str) -> Self {
        let kubernetes_dns_names = |host: &str| {
            [
                host.to_owned(),
                format!("{host}.{namespace}"),
                format!("{host}.{namespace}.svc"),
                format!("{host}.{namespace}.svc.{cluster_domain}"),
            ]
        };
        let mut required = vec![agent.rpc_server_name()];
        required.extend(kubernetes_dns_names("consul"));

        let mut all = required.clone();
        all.extend(kubernetes_dns_names("consul-server"));
        for ordinal in 0..PER_POD_SERVICES {
            all.extend(kubernetes_dns_names(&format!("consul-server-{ordinal}")));
            all.extend(kubernetes_dns_names(&format!(
                "consul-server-{ordinal}.consul-server"
            )));
        }
        if let [_, datacenter, domain] = Vec::from_iter(agent.rpc_server_name().splitn(3, '.'))[..]
        {
            all.push(format!("consul.service.{domain}"));
            all.push(format!("consul.service.{datacenter}.{domain}"));
        }
        Self { required, all }
    }
}
