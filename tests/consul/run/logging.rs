//! Tests that real servers report their waits and decisions, but no secrets.

use nix::sys::signal::Signal;
use serde_json::json;
use support::command::consul_binary;
use support::local_cluster::{
    NO_DEAD_SERVER_CLEANUP, SLOW_ELECTIONS, create_certificates, sort_leader_first,
};
use support::stateful_set::{delete, form, installed};

#[test]
#[ignore = "needs consul"]
fn shutdown_that_waits_for_the_quorum_logs_repeatedly_and_publishes_one_event() {
    const REASON: &str = "ShutdownDelayed";
    let (kubernetes, mut servers) = installed::<3>("1h");
    form(
        &mut servers,
        &consul_binary(),
        &[NO_DEAD_SERVER_CLEANUP, SLOW_ELECTIONS],
    );
    sort_leader_first(&mut servers);
    let [_, waiting, down] = &mut servers;
    down.kill();
    kubernetes.terminate(&waiting.name);
    waiting.signal(Signal::SIGTERM);
    waiting.until("three notices", || {
        (waiting.count(REASON) >= 3).then_some(())
    });
    let line = waiting.logged(REASON).unwrap();
    assert_eq!(line["waiting_for"], "Quorum");
    assert!((1..3600).contains(&line["remaining_s"].as_u64().unwrap()));
    assert!(
        waiting
            .log()
            .iter()
            .any(|line| line["missing"] == *down.name)
    );
    let line = waiting.until("a notice about the failed voter", || {
        let mut lines = waiting.log().into_iter();
        lines.find(|line| line["failed"] == *down.name)
    });
    assert!(line["message"].as_str().unwrap().contains("convene doctor"));
    let events = kubernetes.events();
    assert_eq!(events.iter().filter(|it| *it == REASON).count(), 1);
}

#[test]
#[ignore = "needs consul"]
fn debug_log_has_each_decision_once_and_nothing_from_dependencies() {
    let (kubernetes, mut servers) = installed::<1>("30s");
    servers[0].set("CONVENE_LOG_LEVEL", "debug");
    form(&mut servers, &consul_binary(), &[]);
    delete(&kubernetes, &mut servers[0]);
    let mut lines = servers[0].log();
    lines.retain(|line| line["level"] == "DEBUG");
    let mut phases: Vec<_> = lines.iter().map(|line| &line["phase"]).collect();
    phases.dedup();
    assert_eq!(phases, ["start", "monitor", "shutdown"], "{lines:#?}");
    assert_eq!(lines[0]["step"], "Start(Bootstrap)");
    for pair in lines.windows(2) {
        assert!(
            ["step", "facts"]
                .iter()
                .any(|key| pair[0][key] != pair[1][key]),
            "{pair:?}"
        );
    }
}

#[test]
#[ignore = "needs consul"]
fn trace_log_of_secure_servers_has_no_secret() {
    const TOKEN: &str = "5f2f7a3e-1e0b-4c1c-9d53-0b9f5d1c7a11";
    const GOSSIP_KEY: &str = "b2xkIGtleSBvbGQga2V5IG9sZCBrZXkgb2xkIGtleSE=";
    const OTHER_FLAG: &str = "-node-meta=only:in-the-command";
    let (consul, directory) = (consul_binary(), tempfile::tempdir().unwrap());
    create_certificates(&consul, directory.path());
    let file = |name| directory.path().join(name);
    let tokens = json!({"initial_management": TOKEN, "agent": TOKEN});
    let config = json!({
        "acl": {"enabled": true, "default_policy": "deny", "tokens": tokens},
        "ports": {"http": -1, "https": 8501},
        "ca_file": file("consul-agent-ca.pem"),
        "cert_file": file("dc1-server-consul-0.pem"),
        "key_file": file("dc1-server-consul-0-key.pem"),
        "verify_outgoing": true,
        "verify_server_hostname": true,
    });
    let (kubernetes, mut servers) = installed::<2>("30s");
    for server in &mut servers {
        server
            .set("CONVENE_LOG_LEVEL", "trace")
            .set("CONSUL_HTTP_TOKEN", TOKEN);
    }
    let config = format!("-hcl={config}");
    form(
        &mut servers,
        &consul,
        &[&config, "-encrypt", GOSSIP_KEY, OTHER_FLAG],
    );
    delete(&kubernetes, &mut servers[1]);
    for server in &servers {
        assert!(server.log().iter().any(|line| line["level"] == "TRACE"));
        for secret in [TOKEN, GOSSIP_KEY, OTHER_FLAG, "PRIVATE KEY"] {
            assert!(!server.output().contains(secret), "{secret}");
        }
    }
}
