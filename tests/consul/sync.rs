//! Tests `convene sync` with a real agent and a mock Kubernetes API.

use serde_json::{Value, json};
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use support::command::{consul_binary, run};
use support::deadline::BoundedOutput;
use support::server::LocalServer;
use support::sync::{Node, start};

#[test]
#[ignore = "needs consul"]
fn service_health_follows_pod_readiness() {
    let consul = consul_binary();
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
#[ignore = "needs consul"]
fn restart_keeps_registrations_and_reconciles_missed_changes() {
    let consul = consul_binary();
    let mut node = Node::new(&consul);
    // Three services exist before `sync` starts: one from a third party and two from katalog-sync.
    // The Pod of one katalog-sync service no longer exists.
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
    node.sync
        .until("the takeover of katalog-sync's services", || {
            let (services, _) = node.entries();
            (services.len() == 2 && services.iter().all(is_taken_over)).then_some(())
        });
    let before = node.entries();
    node.sync.kill();
    node.web("api-1", true);
    node.start_sync();
    let all = ["api-1", "web-2", "web-1"].map(|pod| (pod, "passing"));
    node.until_instances("web", &all);
    // Unchanged Raft indexes show that `sync` did not rewrite the entries.
    let (services, checks) = node.entries();
    assert_eq!((services[1..].to_vec(), checks[1..].to_vec()), before);
    assert!(!node.agent.get("/v1/agent/services")["other"].is_null());

    node.agent.kill();
    node.agent.wipe();
    start(&mut node.agent, &consul, &[]);
    node.until_instances("web", &all);
}

#[test]
#[ignore = "needs consul"]
fn readiness_gates_are_unchanged_while_the_agent_is_down() {
    let consul = consul_binary();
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

/// The agent stores the token of each registration. Once that token is deleted, the agent can no
/// longer sync the service's status to the catalog.
#[test]
#[ignore = "needs consul"]
fn services_are_reregistered_when_the_token_changes() {
    let consul = consul_binary();
    const MANAGEMENT: &str = "5f2f7a3e-1e0b-4c1c-9d53-0b9f5d1c7a11";
    const TOKENS: [&str; 2] = [
        "0b1c2d3e-0000-4000-8000-000000000001",
        "0b1c2d3e-0000-4000-8000-000000000002",
    ];
    let tokens = json!({"initial_management": MANAGEMENT, "agent": MANAGEMENT});
    let acl = json!({"acl": {"enabled": true, "tokens": tokens}});
    let mut node = Node::with(&consul, &[&format!("-hcl={acl}")]);
    // Consul creates the management token some time after the election.
    node.agent.token = MANAGEMENT;
    node.agent.until("the management token", || {
        node.agent.agent().get("/v1/acl/token/self")
    });
    let address = format!("http://{}:8500", node.agent.ip);
    let token = |args: &[&str]| {
        let mut command = Command::new(&consul);
        command.args(["acl", "token"]).args(args);
        command.env("CONSUL_HTTP_ADDR", &address);
        let output = command
            .env("CONSUL_HTTP_TOKEN", MANAGEMENT)
            .bounded_output();
        assert!(output.unwrap().status.success(), "{args:?}");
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

    // Replace the file atomically, as the kubelet does.
    std::fs::write(node.sync.file("new-token"), TOKENS[1]).unwrap();
    std::fs::rename(node.sync.file("new-token"), &file).unwrap();
    let registrations = || {
        let log = node.sync.log();
        let of_web = |line: &&Value| line["service"] == "convene_web_demo_web-1";
        log.iter().filter(of_web).count()
    };
    node.sync.until("a second registration", || {
        (registrations() >= 2).then_some(())
    });
    token(&["delete", &format!("-accessor-id={}", TOKENS[0])]);
    node.web("web-1", false);
    node.until_instances("web", &[("web-1", "critical")]);
}

/// katalog-sync re-registers a service whose port differs, with a check that soon expires.
#[test]
#[ignore = "needs consul"]
fn service_overwritten_by_a_third_party_is_restored() {
    let consul = consul_binary();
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

#[test]
#[ignore = "needs consul"]
fn each_change_of_health_is_logged_at_debug() {
    let consul = consul_binary();
    let mut node = Node::new(&consul);
    node.sync.set("CONVENE_LOG_LEVEL", "debug");
    node.web("web-1", true);
    node.start_sync();
    for (is_ready, health) in [(true, "Passing"), (false, "Critical"), (true, "Passing")] {
        node.web("web-1", is_ready);
        node.sync.until(health, || {
            let line = node
                .sync
                .log()
                .into_iter()
                .rfind(|line| line["health"].is_string())?;
            (line["health"] == health).then_some(())
        });
    }
}

#[test]
#[ignore = "needs consul"]
fn checks_expire_while_the_watch_is_denied_and_return_afterwards() {
    let mut node = Node::new(&consul_binary());
    let annotations =
        json!({"convene.dev/service-names": "web", "convene.dev/service-check-ttl": "15s"});
    node.pod("web-1", true, annotations);
    node.start_sync();
    node.until_instances("web", &[("web-1", "passing")]);
    node.kubernetes.fail("GET", "pods", 403);
    node.until_instances("web", &[("web-1", "critical")]);
    node.kubernetes.clear_failures();
    node.until_instances("web", &[("web-1", "passing")]);
}

#[test]
#[ignore = "needs consul"]
fn health_is_sent_although_consul_rejects_new_metadata() {
    let mut node = Node::new(&consul_binary());
    node.web("web-1", true);
    node.start_sync();
    node.until_instances("web", &[("web-1", "passing")]);
    let invalid = json!({"convene.dev/service-meta": "not.a.valid.key:1"});
    node.pod("web-1", true, invalid);
    node.until_event("ServiceRefused");
    for (is_ready, status) in [(false, "critical"), (true, "passing")] {
        node.web("web-1", is_ready);
        node.until_instances("web", &[("web-1", status)]);
    }
    // The registration that stays has the old address.
    let moved = json!({"status": {"podIPs": [{"ip": "10.0.0.2"}]}});
    node.kubernetes.apply("pods/web-1", moved);
    node.until_instances("web", &[("web-1", "critical")]);
}

#[test]
#[ignore = "needs consul"]
fn https_agent_is_verified_like_by_the_consul_cli() {
    let consul = consul_binary();
    let [own, other] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let tls = |directory: &Path, arguments: &str| {
        let mut command = Command::new(&consul);
        command.arg("tls").args(arguments.split(' '));
        run(command.current_dir(directory)).unwrap();
    };
    tls(own.path(), "ca create");
    tls(other.path(), "ca create");
    tls(own.path(), "cert create -server");
    let [ca, other_ca] =
        [&own, &other].map(|it| format!("{}/consul-agent-ca.pem", it.path().display()));
    let files = own.path().join("dc1-server-consul-0");
    let config = format!(
        r#"-hcl=tls {{ https {{ cert_file = "{0}.pem", key_file = "{0}-key.pem" }} }}"#,
        files.display()
    );
    let cluster = Node::with(&consul, &["-https-port=8501", &config]);
    let address = SocketAddr::new(cluster.agent.ip, 8501);
    const NAME: &str = "CONSUL_TLS_SERVER_NAME";
    let cases: [(&[(&str, &str)], bool); 7] = [
        (&[], false),
        (&[("CONSUL_CACERT", &other_ca)], false),
        (&[("CONSUL_CACERT", &ca), (NAME, "web")], false),
        (&[("CONSUL_CACERT", &ca), (NAME, "server.dc1.consul")], true),
        // The certificate lacks this IP address, but has `localhost`.
        (&[("CONSUL_CACERT", &ca)], true),
        (&[("SSL_CERT_FILE", &ca)], true),
        (&[("CONSUL_HTTP_SSL_VERIFY", "false")], true),
    ];
    for (variables, is_trusted) in cases {
        let mut node = Node::with_agent(LocalServer::new("unused"), address);
        node.sync.set("CONSUL_HTTP_SSL", "true");
        for (name, value) in variables {
            node.sync.set(name, value);
        }
        node.web("web-1", true);
        node.start_sync();
        let is_open = node.sync.until("an open gate or an error", || {
            let is_open = node.gate_is_open("web-1");
            (is_open || node.sync.count("AgentUnavailable") > 0).then_some(is_open)
        });
        assert_eq!(is_open, is_trusted, "{variables:?}");
    }
}
