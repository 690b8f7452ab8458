//! No starting server denies a KV entry that exists.

use super::*;
use crate::consul::run::degraded::probe;
use reqwest::Method;
use std::time::Duration;
use support::agent::AgentApi;
use support::local_cluster::create_certificates;
use support::wait::{in_parallel, repeat_during};

const READ_INTERVAL: Duration = Duration::from_millis(20);

/// Writes a log that takes a while to apply but is too short for a snapshot, and then `last`.
fn fill(servers: &[LocalServer]) {
    in_parallel(0..8, |writer| {
        for entry in 0..150 {
            let operations = (0..16).map(|number| {
                let id = format!("s{writer}-{number}");
                let service = json!({"ID": id, "Service": id, "Port": 1 + entry});
                json!({"Service": {"Verb": "set", "Node": "external", "Service": service}})
            });
            let node = json!({"Node": "external", "Address": "192.0.2.1"});
            let node = json!({"Node": {"Verb": "set", "Node": node}});
            let body = Value::from_iter([node].into_iter().chain(operations)).to_string();
            servers[0].until("a transaction", || {
                let agent = servers[0].agent();
                agent.request_json(Method::PUT, "/v1/txn", &body)
            });
        }
    });
    put_on_all(servers, "last", "x");
}

/// Starts these servers, and reads `last` from them until they are ready and have it.
fn start_under_reads(cluster: &mut Cluster, numbers: &[usize]) {
    let agents: Vec<AgentApi> = numbers
        .iter()
        .map(|number| cluster.servers[*number].agent())
        .collect();
    let mut wrong_answers = 0;
    let read = || {
        for agent in &agents {
            for path in ["/v1/kv/last?stale", "/v1/kv/last"] {
                wrong_answers += usize::from(agent.status(path) == Some(404));
            }
        }
    };
    repeat_during(READ_INTERVAL, read, || {
        numbers.iter().for_each(|number| cluster.start(*number));
        for number in numbers {
            cluster.servers[*number].until_logged("Ready");
            cluster.servers[*number].until_key("last");
        }
    });
    assert_eq!(wrong_answers, 0);
    for server in numbers.iter().map(|number| &cluster.servers[*number]) {
        assert_eq!(triggers(server), ["Applied"]);
        assert!(!server.data.join(LIMIT_FILE).exists());
    }
}

/// Stops the second server until the leader waits for seconds before it retries that server.
fn stop_until_backoff(cluster: &mut Cluster) {
    cluster.servers[1].stop();
    let failures = |it: &LocalServer| it.output().matches("failed to appendEntries").count();
    cluster.servers[0].until("a long backoff", || {
        (cluster.servers.iter().map(failures).sum::<usize>() >= 10).then_some(())
    });
}

/// The config is that of HashiCorp's chart. The entrypoint does not `exec`, so a SIGHUP would kill
/// it, and convene would exit.
#[test]
#[ignore = "needs consul"]
fn client_gets_no_wrong_answer_from_a_server_behind_the_entrypoint() {
    let limits = json!({"mode": "disabled", "read_rate": -1, "write_rate": -1});
    let mut cluster = Cluster::form(3, &json!({"limits": {"request_limits": limits}}));
    let mut client = LocalServer::new("client");
    let join = format!("-retry-join={}", cluster.servers[0].ip);
    client.run_plain(&consul_binary(), &[&join]);
    client.until_key("old");
    cluster.use_entrypoint("\"$@\"\nexit $?");
    stop_until_backoff(&mut cluster);
    cluster.start(1);
    let server = &cluster.servers[1];
    server.until("readiness", || {
        for _ in &cluster.servers {
            // A failed request moves the client to its next server.
            client.agent().status("/v1/catalog/nodes?dc=nowhere");
            assert_ne!(client.agent().status("/v1/kv/old?stale"), Some(404));
        }
        probe(server, "/ready").filter(|(status, _)| *status == 200)
    });
    assert_eq!(server.agent().status("/v1/catalog/datacenters"), Some(200));
    assert_eq!(triggers(server), ["Applied"]);
    assert_eq!(server.count("AgentRestarted"), 0);
}

#[test]
#[ignore = "needs consul"]
fn script_checks_and_a_key_watch_work_with_the_limit() {
    let mut cluster = Cluster::form(3, &json!({}));
    put_on_all(&cluster.servers, "last", "x");
    stop_until_backoff(&mut cluster);
    let seen = cluster.servers[1].file("seen");
    let handler = json!(["sh", "-c", format!("cat >>{}", seen.display())]);
    let config = json!({
        "enable_local_script_checks": true,
        "check": {"id": "script", "name": "script", "args": ["true"], "interval": "1s"},
        "watches": [{"type": "key", "key": "last", "stale": true, "args": handler}],
    });
    cluster.configure(1, &config);
    start_under_reads(&mut cluster, &[1]);
    let server = &cluster.servers[1];
    let first_call = server.until("the handler", || {
        let calls = fs::read_to_string(&seen).ok()?;
        serde_json::from_str::<Value>(calls.lines().next()?).ok()
    });
    assert_eq!(first_call["Key"], "last");
    server.until("a passing check", || {
        (server.get("/v1/agent/checks")["script"]["Status"] == "passing").then_some(())
    });
}

#[test]
#[ignore = "needs consul"]
fn server_with_tls_and_acls_needs_no_token_of_convenes() {
    let directory = tempfile::tempdir().unwrap();
    create_certificates(&consul_binary(), directory.path());
    let file = |name: &str| directory.path().join(name);
    let files = json!({
        "ca_file": file("consul-agent-ca.pem"),
        "cert_file": file("dc1-server-consul-0.pem"),
        "key_file": file("dc1-server-consul-0-key.pem"),
        "verify_incoming": true,
        "verify_outgoing": true,
    });
    let tls = json!({"defaults": files, "internal_rpc": {"verify_server_hostname": true}});
    let config = json!({"acl": acls(), "tls": tls, "ports": {"https": 8501}});
    let mut cluster = Cluster::form(3, &config);
    fill(&cluster.servers);
    stop_until_backoff(&mut cluster);
    let https = format!("https://{}:8501", cluster.servers[1].ip);
    cluster.servers[1].set("CONSUL_HTTP_ADDR", &https);
    start_under_reads(&mut cluster, &[1]);
}

#[test]
#[ignore = "needs consul"]
fn server_that_left_or_lost_its_disk_first_applies_a_long_log() {
    let mut cluster = Cluster::form(3, &json!({}));
    fill(&cluster.servers);
    cluster.servers[1].kill();
    cluster.servers[1].set("CONVENE_LEAVE", "always");
    cluster.start(1);
    for loses_disk in [false, true] {
        cluster.servers[1].until_logged("Ready");
        assert_eq!(cluster.servers[1].stop(), 0);
        if loses_disk {
            cluster.servers[1].wipe();
        }
        start_under_reads(&mut cluster, &[1]);
    }
}

#[test]
#[ignore = "needs consul"]
fn empty_server_that_starts_before_its_peers_first_applies_their_log() {
    let mut cluster = Cluster::form(3, &json!({}));
    cluster.kill_all();
    cluster.servers[1].wipe();
    cluster.hold_limit();
    assert_eq!(logged_values(&cluster.servers[1], "rule"), ["Bootstrap"]);
    cluster.start(0);
    cluster.start(2);
    let server = &cluster.servers[1];
    server.until("the KV entry", || {
        let status = server.agent().status("/v1/kv/old?stale")?;
        assert_ne!(status, 404);
        (status == 200).then_some(())
    });
    assert_eq!(triggers(server), ["Applied"]);
}

#[test]
#[ignore = "needs consul"]
fn server_behind_a_wrapper_gets_the_limit_and_the_wrapper_runs_once() {
    let mut cluster = Cluster::form(1, &json!({}));
    put_on_all(&cluster.servers, "last", "x");
    cluster.kill_all();
    let runs = cluster.servers[0].file("runs");
    cluster.use_wrapper("start.sh", &format!("echo $2 >>{}\n\"$@\"", runs.display()));
    start_under_reads(&mut cluster, &[0]);
    assert_eq!(fs::read_to_string(runs).unwrap(), "agent\n");
}

#[test]
#[ignore = "needs consul"]
fn servers_first_apply_a_long_log_after_a_full_stop() {
    for numbers in [&[0, 1, 2][..], &[0]] {
        let mut cluster = Cluster::form(numbers.len(), &json!({}));
        fill(&cluster.servers);
        cluster.kill_all();
        // As under systemd or compose.
        for server in &mut cluster.servers {
            server.set("CONVENE_PROBE_PORT", "");
        }
        start_under_reads(&mut cluster, numbers);
    }
}
