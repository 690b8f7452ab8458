//! The names in the servers' certificate.

use convene_consul::agent_config::AgentConfig;

/// How many servers have a Service of their own in `deploy`.
const SERVERS: u32 = 5;

pub struct Names {
    /// First the name that servers expect of each other, then those of the Service `consul`. A
    /// certificate that lacks one is replaced.
    pub required: Vec<String>,
    /// These, and the names of the other Services, of the Pods, and in Consul's own DNS.
    pub all: Vec<String>,
}

impl Names {
    pub fn new(agent: &AgentConfig, namespace: &str, cluster_domain: &str) -> Self {
        let in_kubernetes = |host: &str| {
            [
                host.to_owned(),
                format!("{host}.{namespace}"),
                format!("{host}.{namespace}.svc"),
                format!("{host}.{namespace}.svc.{cluster_domain}"),
            ]
        };
        let mut required = vec![agent.servers_name()];
        required.extend(in_kubernetes("consul"));

        let mut all = required.clone();
        all.extend(in_kubernetes("consul-server"));
        for number in 0..SERVERS {
            all.extend(in_kubernetes(&format!("consul-server-{number}")));
            all.extend(in_kubernetes(&format!(
                "consul-server-{number}.consul-server"
            )));
        }
        if let [_, datacenter, domain] = Vec::from_iter(agent.servers_name().splitn(3, '.'))[..] {
            all.push(format!("consul.service.{domain}"));
            all.push(format!("consul.service.{datacenter}.{domain}"));
        }
        Self { required, all }
    }
}
