//! Tests `convene sync` with a real agent and a simulated Kubernetes API.

mod refusals;

use serde_json::{Value, json};
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use support::http::request;
use support::kubernetes::Kubernetes;
use support::server::{Server, new_ip};
use support::skip::needs_consul;

const NODE: &str = "node1";
const GATE: &str = "convene.dev/registered";

/// A node with `convene sync` and an agent. The agent is a server that forms a cluster alone.
struct Node {
    kubernetes: Kubernetes,
    agent: Server,
    sync: Server,
}

impl Node {
    /// Starts the agent, but not `sync`.
    fn new(consul: &Path) -> Self {
        Self::with(consul, &[])
    }

    /// Does the same with more arguments for the agent.
    fn with(consul: &Path, more: &[&str]) -> Self {
        let mut agent = Server::new("agent");
        start(&mut agent, consul, more);
        let address = SocketAddr::new(agent.ip, 8500);
        Self::beside(agent, address)
    }

    fn beside(agent: Server, address: SocketAddr) -> Self {
        let kubernetes = Kubernetes::start(SocketAddr::new(new_ip(), 6443));
        kubernetes.apply(
            "pods/consul-client-1",
            json!({"metadata": {"uid": "own"}, "spec": {"nodeName": NODE}}),
        );
        let mut sync = Server::new("consul-client-1");
        sync.in_kubernetes(&kubernetes)
            .set("CONSUL_HTTP_ADDR", &format!("http://{address}"));
        Self {
            kubernetes,
            agent,
            sync,
        }
    }

    fn start_sync(&mut self) {
        let command = self.sync.convene(["sync"]);
        self.sync.spawn(command);
    }

    /// Creates or changes a running Pod that has these annotations and the readiness gate.
    fn pod(&self, name: &str, is_ready: bool, annotations: Value) {
        let status = json!({"name": "app", "ready": is_ready, "restartCount": 0, "image": "", "imageID": ""});
        self.kubernetes.apply(&format!("pods/{name}"), json!({
            "metadata": {"uid": name, "annotations": annotations},
            "spec": {"nodeName": NODE, "containers": [{"name": "app"}], "readinessGates": [{"conditionType": GATE}]},
            "status": {"phase": "Running", "podIPs": [{"ip": "10.0.0.1"}], "containerStatuses": [status]},
        }));
    }

    fn web(&self, name: &str, is_ready: bool) {
        self.pod(
            name,
            is_ready,
            json!({"convene.dev/service-names": "web", "convene.dev/service-port": "80"}),
        );
    }

    /// Returns the Pods that Consul's catalog lists for a service, and the status of each Pod's
    /// check.
    fn instances(&self, service: &str) -> Vec<(String, String)> {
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
    fn until_instances(&self, service: &str, expected: &[(&str, &str)]) {
        let expected: Vec<_> = expected
            .iter()
            .map(|(pod, status)| (pod.to_string(), status.to_string()))
            .collect();
        self.sync.until(&format!("{service}: {expected:?}"), || {
            (self.instances(service) == expected).then_some(())
        });
    }

    fn gate_is_open(&self, pod: &str) -> bool {
        let pod = self.kubernetes.get(&format!("pods/{pod}"));
        let mut conditions = pod["status"]["conditions"].as_array().into_iter().flatten();
        conditions.any(|condition| condition["type"] == GATE && condition["status"] == "True")
    }

    fn until_gate_is_open(&self, pod: &str) {
        self.sync
            .until("an open gate", || self.gate_is_open(pod).then_some(()));
    }

    /// Registers a service, as another program would.
    fn register(&self, service: &Value) {
        let (address, path) = (
            SocketAddr::new(self.agent.ip, 8500),
            "/v1/agent/service/register",
        );
        let (status, body) = request(address, "PUT", path, &service.to_string()).unwrap();
        assert_eq!(status, 200, "{body}");
    }

    /// Returns the catalog's entries for the service `web`, and their checks.
    fn entries(&self) -> (Vec<Value>, Vec<Value>) {
        let list = |path: &str| self.agent.get(path).as_array().unwrap().clone();
        let entries = list("/v1/health/service/web");
        let services = entries.iter().map(|entry| entry["Service"].clone());
        (services.collect(), list("/v1/health/checks/web"))
    }

    #[track_caller]
    fn until_event(&self, reason: &str) {
        self.sync.until(reason, || {
            self.kubernetes
                .events()
                .iter()
                .any(|event| event == reason)
                .then_some(())
        });
    }
}

/// Starts a server that forms a cluster alone.
fn start(agent: &mut Server, consul: &Path, more: &[&str]) {
    let own = ["-server", "-bootstrap-expect=1", "-node=agent"];
    agent.run_plain(consul, &[&own, more].concat());
    agent.until("a leader", || agent.leader());
}

#[test]
fn clients_find_a_pod_while_it_is_ready() {
    let Some(consul) = needs_consul("clients_find_a_pod_while_it_is_ready") else {
        return;
    };
    let mut node = Node::new(&consul);
    node.web("web-1", false);
    node.pod(
        "wrong",
        true,
        json!({"convene.dev/service-names": "wrong", "convene.dev/service-port": "none"}),
    );
    node.start_sync();
    node.until_instances("web", &[("web-1", "critical")]);
    node.until_event("AnnotationInvalid");
    assert!(!node.gate_is_open("web-1") && !node.gate_is_open("wrong"));
    node.web("web-1", true);
    node.until_instances("web", &[("web-1", "passing")]);
    node.until_gate_is_open("web-1");
    // The annotations change while the Pod runs.
    node.pod(
        "web-1",
        true,
        json!({"convene.dev/service-names": "web,api"}),
    );
    node.until_instances("api", &[("web-1", "passing")]);
    node.web("web-2", true);
    node.until_instances("web", &[("web-1", "passing"), ("web-2", "passing")]);
    node.kubernetes.terminate("web-1");
    node.until_instances("web", &[("web-1", "critical"), ("web-2", "passing")]);
    node.kubernetes.delete("pods/web-1");
    node.until_instances("web", &[("web-2", "passing")]);
    node.until_instances("api", &[]);
    assert!(!node.gate_is_open("wrong") && node.instances("wrong").is_empty());
    assert_eq!(node.sync.stop(), 0);
    assert_eq!(
        node.instances("web"),
        [("web-2".to_owned(), "passing".to_owned())]
    );
}

#[test]
fn a_restart_is_invisible_and_repairs_what_was_missed() {
    let Some(consul) = needs_consul("a_restart_is_invisible_and_repairs_what_was_missed") else {
        return;
    };
    let mut node = Node::new(&consul);
    // Three services exist before `sync` starts: one of another program, and two of katalog-sync.
    // The Pod of one of katalog-sync's services does not exist any more.
    node.register(&json!({"Name": "other"}));
    for pod in ["web-1", "gone"] {
        let id = format!("katalog-sync_web_demo_{pod}");
        let check = json!({"CheckID": id, "TTL": "10m", "Status": "passing"});
        node.register(&json!({"ID": id, "Name": "web", "Meta": {"external-sync-source": "katalog-sync"}, "Check": check}),
        );
    }
    node.pod(
        "web-1",
        true,
        json!({"katalog-sync.wish.com/service-names": "web"}),
    );
    node.web("web-2", true);
    node.start_sync();
    node.until_instances("web", &[("web-2", "passing"), ("web-1", "passing")]);

    let is_taken_over = |service: &Value| service["Meta"]["external-sync-source"] == "convene";
    node.sync.until("the end of katalog-sync's services", || {
        let (services, _) = node.entries();
        (services.len() == 2 && services.iter().all(is_taken_over)).then_some(())
    });
    let before = node.entries();
    node.sync.kill();
    node.web("api-1", true);
    node.start_sync();
    let all = ["api-1", "web-2", "web-1"].map(|pod| (pod, "passing"));
    node.until_instances("web", &all);
    // The entries have the same indices as before, so `sync` has not written them again.
    let (services, checks) = node.entries();
    assert_eq!((services[1..].to_vec(), checks[1..].to_vec()), before);
    assert!(!node.agent.get("/v1/agent/services")["other"].is_null());

    node.agent.kill();
    node.agent.wipe();
    start(&mut node.agent, &consul, &[]);
    node.until_instances("web", &all);
}

#[test]
fn an_agent_that_is_away_closes_no_gate_and_opens_none() {
    let Some(consul) = needs_consul("an_agent_that_is_away_closes_no_gate_and_opens_none") else {
        return;
    };
    let mut node = Node::new(&consul);
    node.web("web-1", true);
    node.start_sync();
    node.until_gate_is_open("web-1");
    node.agent.kill();
    node.web("web-2", true);
    node.until_event("AgentUnavailable");
    assert!(node.gate_is_open("web-1") && !node.gate_is_open("web-2"));
    start(&mut node.agent, &consul, &[]);
    node.until_gate_is_open("web-2");
    node.until_instances("web", &[("web-1", "passing"), ("web-2", "passing")]);
}

/// The agent keeps the token of each registration, and can no longer write the status of a service
/// to the catalog once that token is deleted.
#[test]
fn a_new_token_replaces_the_old_one_in_each_registration() {
    let Some(consul) = needs_consul("a_new_token_replaces_the_old_one_in_each_registration") else {
        return;
    };
    const MANAGEMENT: &str = "5f2f7a3e-1e0b-4c1c-9d53-0b9f5d1c7a11";
    const TOKENS: [&str; 2] = [
        "0b1c2d3e-0000-4000-8000-000000000001",
        "0b1c2d3e-0000-4000-8000-000000000002",
    ];
    let tokens = json!({"initial_management": MANAGEMENT, "agent": MANAGEMENT});
    let acl = json!({"acl": {"enabled": true, "tokens": tokens}});
    let mut node = Node::with(&consul, &[&format!("-hcl={acl}")]);
    let address = format!("http://{}:8500", node.agent.ip);
    let token = |words: &[&str]| {
        let mut command = Command::new(&consul);
        command.args(["acl", "token"]).args(words);
        command.env("CONSUL_HTTP_ADDR", &address);
        let output = command.env("CONSUL_HTTP_TOKEN", MANAGEMENT).output();
        assert!(output.unwrap().status.success(), "{words:?}");
    };
    let create = |id: &str| {
        let (accessor, secret) = (format!("-accessor={id}"), format!("-secret={id}"));
        token(&[
            "create",
            &accessor,
            &secret,
            "-policy-name=global-management",
        ]);
    };
    TOKENS.iter().for_each(|id| create(id));
    let file = node.sync.file("token");
    std::fs::write(&file, TOKENS[0]).unwrap();
    let path = file.display().to_string();
    node.sync.set("CONSUL_HTTP_TOKEN_FILE", &path);
    node.web("web-1", true);
    node.start_sync();
    node.until_instances("web", &[("web-1", "passing")]);

    std::fs::write(&file, TOKENS[1]).unwrap();
    let registrations = || {
        let log = node.sync.log();
        let of_web = |line: &&Value| line["service"] == "convene_web_demo_web-1";
        log.iter().filter(of_web).count()
    };
    node.sync.until("a second registration", || {
        (registrations() == 2).then_some(())
    });
    token(&["delete", &format!("-accessor-id={}", TOKENS[0])]);
    node.web("web-1", false);
    node.until_instances("web", &[("web-1", "critical")]);
}

/// katalog-sync registers a service again if the port differs, with a check that soon expires.
#[test]
fn a_service_that_another_program_registered_again_is_repaired() {
    let Some(consul) = needs_consul("a_service_that_another_program_registered_again_is_repaired")
    else {
        return;
    };
    let mut node = Node::new(&consul);
    node.web("web-1", true);
    node.start_sync();
    node.until_instances("web", &[("web-1", "passing")]);
    let port = || node.agent.get("/v1/agent/services")["convene_web_demo_web-1"]["Port"].clone();
    let meta = json!({"external-sync-source": "katalog-sync"});
    node.register(
        &json!({"ID": "convene_web_demo_web-1", "Name": "web", "Port": -1, "Meta": meta}),
    );
    node.sync
        .until("the right port", || (port() == 80).then_some(()));
}
