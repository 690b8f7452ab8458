//! Harness for `convene sync`.

use crate::http::request;
use crate::kubernetes::{Kubernetes, NAMESPACE};
use crate::server::{LocalServer, new_ip};
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::path::Path;

pub const NODE: &str = "node1";

const GATE: &str = "convene.dev/registered";

/// A node running `convene sync` and an agent. The agent is a single-server cluster.
pub struct Node {
    pub kubernetes: Kubernetes,
    pub agent: LocalServer,
    pub sync: LocalServer,
}

impl Node {
    /// Starts the agent, but not `sync`.
    pub fn new(consul: &Path) -> Self {
        Self::with(consul, &[])
    }

    /// Like `new`, with extra agent flags.
    pub fn with(consul: &Path, flags: &[&str]) -> Self {
        let mut agent = LocalServer::new("agent");
        start(&mut agent, consul, flags);
        let address = SocketAddr::new(agent.ip, 8500);
        Self::with_agent(agent, address)
    }

    pub fn with_agent(agent: LocalServer, address: SocketAddr) -> Self {
        let kubernetes = Kubernetes::start(SocketAddr::new(new_ip(), 6443));
        kubernetes.apply(
            "pods/consul-client-1",
            json!({"metadata": {"uid": "own"}, "spec": {"nodeName": NODE}}),
        );
        let mut sync = LocalServer::new("consul-client-1");
        sync.in_kubernetes(&kubernetes)
            .set("CONVENE_NAMESPACES", NAMESPACE)
            .set("CONSUL_HTTP_ADDR", &format!("http://{address}"));
        Self {
            kubernetes,
            agent,
            sync,
        }
    }

    pub fn start_sync(&mut self) {
        let command = self.sync.convene(["sync"]);
        self.sync.spawn(command);
    }

    /// Creates or updates a running Pod with these annotations and the readiness gate.
    pub fn pod(&self, name: &str, is_ready: bool, annotations: Value) {
        let status = json!({"name": "app", "ready": is_ready, "restartCount": 0, "image": "", "imageID": ""});
        self.kubernetes.apply(&format!("pods/{name}"), json!({
            "metadata": {"uid": name, "annotations": annotations},
            "spec": {"nodeName": NODE, "containers": [{"name": "app"}], "readinessGates": [{"conditionType": GATE}]},
            "status": {"phase": "Running", "podIPs": [{"ip": "10.0.0.1"}], "containerStatuses": [status]},
        }));
    }

    /// Creates or updates a Pod that provides the service `web` on port 80.
    pub fn web(&self, name: &str, is_ready: bool) {
        self.pod(
            name,
            is_ready,
            json!({"convene.dev/service-names": "web", "convene.dev/service-port": "80"}),
        );
    }

    /// Returns the Pod name and check status of each instance of a service in Consul's catalog.
    pub fn instances(&self, service: &str) -> Vec<(String, String)> {
        let found = self.agent.get(&format!("/v1/health/checks/{service}"));
        let text = |value: &Value| {
            value
                .as_str()
                .unwrap_or_default()
                .rsplit('_')
                .next()
                .unwrap()
                .to_owned()
        };
        let found = found.as_array().into_iter().flatten();
        found
            .map(|check| (text(&check["ServiceID"]), text(&check["Status"])))
            .collect()
    }

    #[track_caller]
    pub fn until_instances(&self, service: &str, expected: &[(&str, &str)]) {
        let expected: Vec<_> = expected
            .iter()
            .map(|(pod, status)| (pod.to_string(), status.to_string()))
            .collect();
        self.sync.until(&format!("{service}: {expected:?}"), || {
            (self.instances(service) == expected).then_some(())
        });
    }

    pub fn gate_is_open(&self, pod: &str) -> bool {
        let pod = self.kubernetes.get(&format!("pods/{pod}"));
        let mut conditions = pod["status"]["conditions"].as_array().into_iter().flatten();
        conditions.any(|condition| condition["type"] == GATE && condition["status"] == "True")
    }

    pub fn until_gate_is_open(&self, pod: &str) {
        self.sync
            .until("an open gate", || self.gate_is_open(pod).then_some(()));
    }

    /// Registers a service directly with the agent, as a third party would.
    pub fn register(&self, service: &Value) {
        let (address, path) = (
            SocketAddr::new(self.agent.ip, 8500),
            "/v1/agent/service/register",
        );
        let (status, body) = request(address, "PUT", path, &service.to_string()).unwrap();
        assert_eq!(status, 200, "{body}");
    }

    /// Returns the catalog's entries for the service `web`, and their checks.
    pub fn entries(&self) -> (Vec<Value>, Vec<Value>) {
        let list = |path: &str| self.agent.get(path).as_array().unwrap().clone();
        let entries = list("/v1/health/service/web");
        let services = entries.iter().map(|entry| entry["Service"].clone());
        (services.collect(), list("/v1/health/checks/web"))
    }

    #[track_caller]
    pub fn until_event(&self, reason: &str) {
        self.sync.until(reason, || {
            self.kubernetes
                .events()
                .iter()
                .any(|event| event == reason)
                .then_some(())
        });
    }
}

/// Starts a single-server cluster and waits for its leader.
pub fn start(agent: &mut LocalServer, consul: &Path, flags: &[&str]) {
    let base_flags = ["-server", "-bootstrap-expect=1", "-node=agent"];
    agent.run_plain(consul, &[&base_flags, flags].concat());
    agent.until_leader();
}
