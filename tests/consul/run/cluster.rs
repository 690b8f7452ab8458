//! Tests how real agents under `convene run` form, leave and rejoin a cluster, including with TLS
//! and ACLs.

use crate::cli::settings::until_client_cert_warning;
use serde_json::Value;
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use support::command::consul_binary;
use support::deadline::BoundedOutput;
use support::fake_agent::SINGLE_SERVER;
use support::http::request;
use support::local_cluster::{
    NO_DEAD_SERVER_CLEANUP, create_certificates, start, start_with, three_servers, until_all_ready,
    until_probe, until_ready, until_ready_again, until_voters,
};
use support::server::{LocalServer, new_ip};
use support::stateful_set::{api, stop_all};

#[test]
#[ignore = "needs consul"]
fn cluster_forms_and_keeps_its_voters_across_a_restart() {
    let consul = consul_binary();
    let (mut servers, options) = three_servers();
    for server in &mut servers {
        // A server that wrongly waited for other stopping servers would use the whole grace period,
        // and the test would time out.
        server.set("CONVENE_GRACE_PERIOD", "600s");
        start_with(server, &consul, &options, &[NO_DEAD_SERVER_CLEANUP]);
    }
    until_all_ready(&servers);
    let [first, _, last] = &mut servers;
    let node_id = fs::read(last.data.join("node-id")).unwrap();
    assert_eq!(last.stop(), 0);
    assert_eq!(first.voters().len(), 3);
    start_with(last, &consul, &options, &[NO_DEAD_SERVER_CLEANUP]);
    until_ready_again(last);
    assert_eq!(
        (
            first.voters().len(),
            fs::read(last.data.join("node-id")).unwrap()
        ),
        (3, node_id)
    );
    // Stop all servers, as `docker compose stop` does. None of them comes back, so no server may
    // wait for another to restart.
    assert_eq!(first.stop(), 0);
    stop_all(&mut servers[1..]);
}

#[test]
#[ignore = "needs consul"]
fn server_with_a_lost_volume_rejoins_the_running_cluster() {
    let consul = consul_binary();
    let (mut servers, options) = three_servers();
    // Otherwise autopilot could remove the old peer before convene does.
    let start =
        |server: &mut LocalServer| start_with(server, &consul, &options, &[NO_DEAD_SERVER_CLEANUP]);
    servers.iter_mut().for_each(start);
    until_all_ready(&servers);
    let [first, _, last] = &mut servers;
    let lost = fs::read(last.data.join("node-id")).unwrap();
    last.kill();
    last.wipe();
    start(last);
    last.until_logged("PredecessorRemoved");
    until_ready(last);
    assert_ne!(fs::read(last.data.join("node-id")).unwrap(), lost);
    assert_eq!(first.voters().len(), 3);
}

#[test]
#[ignore = "needs consul"]
fn server_that_left_rejoins_with_its_data() {
    let consul = consul_binary();
    let (mut servers, options) = three_servers();
    let exec = [&options[..], &["--exec".to_owned()]].concat();
    servers
        .iter_mut()
        .for_each(|server| start(server, &consul, &exec));
    servers.iter().for_each(until_ready);
    let [first, second, last] = &mut servers;
    // Run `convene leave` while the agent still runs, as Kubernetes runs a preStop hook.
    let hook = last
        .convene(["leave", "--leave=always", "--grace-period=120s"])
        .bounded_output()
        .unwrap();
    assert_eq!(
        (hook.status.code(), last.wait_for_exit()),
        (Some(0), 0),
        "{hook:?}"
    );
    until_voters(first, 2);
    start(last, &consul, &exec);
    until_voters(second, 3);
    until_ready(last);
    assert!(!last.data.join("convene/archive").exists());
}

#[test]
#[ignore = "needs consul"]
fn client_discovers_servers_at_new_addresses() {
    let consul = consul_binary();
    let kubernetes = api();
    let (mut server, mut client) = (
        LocalServer::new("consul-server-0"),
        LocalServer::new("client"),
    );
    kubernetes.create_or_replace_pod("consul-server-0", server.ip);
    start(&mut server, &consul, &SINGLE_SERVER.map(str::to_owned));
    client.in_kubernetes(&kubernetes);
    let command = client.consul(&consul, &[]);
    client.run(&["--discover=k8s:app=consul"], &command);
    client.until_leader();
    server.kill();
    server.ip = new_ip();
    kubernetes.create_or_replace_pod("consul-server-0", server.ip);
    start(&mut server, &consul, &SINGLE_SERVER.map(str::to_owned));
    client.until("the leader's new address", || {
        client.leader().filter(|leader| *leader == server.ip)
    });
}

/// A client Pod is force-deleted, so it cannot leave the cluster. The next Pod on the node has the
/// same name and address, but an empty volume.
#[test]
#[ignore = "needs consul"]
fn next_client_on_a_node_replaces_a_failed_one() {
    let consul = consul_binary();
    let (mut server, mut client) = (
        LocalServer::new("consul-server-0"),
        LocalServer::new("client"),
    );
    start(&mut server, &consul, &SINGLE_SERVER.map(str::to_owned));
    client.in_namespace("demo");
    let command = client.consul(&consul, &[&format!("-retry-join={}", server.ip)]);
    let register = |client: &LocalServer, name: &str| {
        let (address, path) = (
            SocketAddr::new(client.ip, 8500),
            "/v1/agent/service/register",
        );
        let body = format!("{{\"Name\": \"{name}\"}}");
        client.until("the agent's HTTP API", || {
            request(address, "PUT", path, &body).filter(|(status, _)| *status == 200)
        });
        server.until(name, || {
            let found = server.get(&format!("/v1/catalog/service/{name}"));
            found[0]["Node"].is_string().then_some(())
        });
    };
    client.run(&[], &command);
    register(&client, "first");
    client.kill();
    client.wipe();
    client.run(&[], &command);
    register(&client, "second");
}

#[test]
#[ignore = "needs consul"]
fn peers_are_queried_regardless_of_their_http_api_config() {
    let consul = consul_binary();
    let directory = tempfile::tempdir().unwrap();
    create_certificates(&consul, directory.path());
    let file = |name: &str| directory.path().join(name).display().to_string();
    let tls = format!(
        r#"ports {{ http = -1, https = 8501 }} tls {{ defaults {{ verify_incoming = true, verify_outgoing = true, ca_file = "{}",
           cert_file = "{}", key_file = "{}" }} internal_rpc {{ verify_server_hostname = true }} }}"#,
        file("consul-agent-ca.pem"),
        file("dc1-server-consul-0.pem"),
        file("dc1-server-consul-0-key.pem"),
    );
    for setting in [
        "",
        &tls,
        r#"acl { enabled = true, default_policy = "deny" }"#,
    ] {
        let (mut servers, options) = three_servers();
        for server in &mut servers {
            // The peers don't know the address of this server's HTTP API, so they can query it only
            // on the server RPC port.
            let (client, hcl) = (format!("-client={}", new_ip()), format!("-hcl={setting}"));
            // A server that could not query its peers would wait out the grace period before it
            // restarts, and the test would time out.
            server.set("CONVENE_GRACE_PERIOD", "600s");
            start_with(server, &consul, &options, &[&client, &hcl]);
            // Wait until this server has started, so that the next one finds it running.
            server.until("the server to start", || {
                server
                    .log()
                    .iter()
                    .any(|line| line["join"].is_string())
                    .then_some(())
            });
        }
        until_all_ready(&servers);
        assert_eq!(servers[0].stop(), 0, "{setting}");
    }
}

#[test]
#[ignore = "needs consul"]
fn client_with_auto_encrypt_reports_joined() {
    let consul = consul_binary();
    let (mut server, mut client) = (
        LocalServer::new("consul-server-0"),
        LocalServer::new("client"),
    );
    create_certificates(&consul, &server.file(""));
    let file = |name: &str| server.file(name).display().to_string();
    let (ca, cert, key) = (
        file("consul-agent-ca.pem"),
        file("dc1-server-consul-0.pem"),
        file("dc1-server-consul-0-key.pem"),
    );
    let servers = format!(
        r#"-hcl=tls {{ defaults {{ verify_incoming = true, verify_outgoing = true, ca_file = "{ca}", cert_file = "{cert}",
           key_file = "{key}" }} }} auto_encrypt {{ allow_tls = true }} ports {{ grpc_tls = 8503 }}"#
    );
    let clients = format!(
        r#"-hcl=tls {{ defaults {{ verify_outgoing = true, ca_file = "{ca}" }} }} auto_encrypt {{ tls = true }}"#
    );
    let command = server.consul(&consul, &["-server", &servers]);
    server.run(&SINGLE_SERVER, &command);
    let join = format!("-retry-join={}", server.ip);
    let command = client.consul(
        &consul,
        &[&join, &clients, "-http-port=-1", "-https-port=8501"],
    );
    client.run(&[], &command);
    until_probe(&client, "joined");
}

#[test]
#[ignore = "needs consul"]
fn mismatched_gossip_key_is_reported() {
    let consul = consul_binary();
    let (mut server, mut client) = (
        LocalServer::new("consul-server-0"),
        LocalServer::new("client"),
    );
    let [old, new] = ["b2xkb2xkb2xkb2xkb2xkMQ==", "bmV3bmV3bmV3bmV3bmV3MQ=="]
        .map(|key| format!("-encrypt={key}"));
    let command = server.consul(&consul, &["-server", &old]);
    server.run(&SINGLE_SERVER, &command);
    let command = client.consul(&consul, &[&format!("-retry-join={}", server.ip), &new]);
    client.run(&[], &command);
    client.until_logged("GossipKeyDiffers");
}

#[test]
#[ignore = "needs consul"]
fn rotated_certificate_is_used_for_the_next_request() {
    let consul = consul_binary();
    let mut server = LocalServer::new("consul-server-0");
    let (ours, others) = (server.file("ours"), server.file("others"));
    [&ours, &others].into_iter().for_each(|directory| {
        fs::create_dir(directory).unwrap();
        create_certificates(&consul, directory);
    });
    let tls = format!(
        r#"-hcl=tls {{ defaults {{ verify_incoming = true, ca_file = "{0}/consul-agent-ca.pem", cert_file = "{0}/dc1-server-consul-0.pem",
           key_file = "{0}/dc1-server-consul-0-key.pem" }} }}"#,
        ours.display()
    );
    const FILES: [&str; 2] = ["dc1-server-consul-0.pem", "dc1-server-consul-0-key.pem"];
    let [cert, key] = FILES.map(|file| server.file(file));
    let rotate = |from: &Path| {
        FILES
            .iter()
            .zip([&cert, &key])
            .for_each(|(file, to)| _ = fs::copy(from.join(file), to).unwrap())
    };
    rotate(&others);
    let command = server.consul(
        &consul,
        &["-server", "-http-port=-1", "-https-port=8501", &tls],
    );
    server
        .set("CONSUL_CLIENT_CERT", &cert.display().to_string())
        .set("CONSUL_CLIENT_KEY", &key.display().to_string());
    server.run(&SINGLE_SERVER, &command);
    until_client_cert_warning(&server);
    rotate(&ours);
    server.until_logged("Ready");
}

#[test]
#[ignore = "needs consul"]
fn token_that_does_not_exist_yet_causes_no_warning() {
    let consul = consul_binary();
    for (variable, value) in [
        ("CONSUL_HTTP_TOKEN_FILE", "/not/yet"),
        ("CONSUL_HTTP_TOKEN", "5f2f7a3e-1e0b-4c1c-9d53-0b9f5d1c7a11"),
    ] {
        let mut server = LocalServer::new("consul-server-0");
        let command = server.consul(
            &consul,
            &[
                "-server",
                "-hcl=acl { enabled = true, default_policy = \"deny\" }",
            ],
        );
        server.set(variable, value);
        server.run(&SINGLE_SERVER, &command);
        server.until_logged("Ready");
        // The warning is legitimate if Consul takes more than 5 s to open its API.
        let is_about_start = |line: &Value| {
            line["reason"] == "AgentUnavailable" && line.to_string().contains("refused")
        };
        let mut log = server.log();
        log.retain(|line| line["level"] != "INFO" && !is_about_start(line));
        assert!(log.is_empty(), "{variable}: {log:?}");
    }
}
