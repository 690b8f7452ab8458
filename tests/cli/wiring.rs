//! Tests that the log, the probe and `convene discover` report the cause when convene is set up
//! incorrectly in a manifest.

use convene_controllers::secrets::ca;
use serde_json::{Value, json};
use std::fs;
use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr};
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::SystemTime;
use support::deadline::BoundedOutput;
use support::dns::serve_names;
use support::fake_agent::{RUN_UNTIL_SIGTERM, SINGLE_SERVER, agent, fake};
use support::http::accept;
use support::kubernetes::Kubernetes;
use support::mock_agent::{healthy, serve_agent};
use support::rpc::serve_peer;
use support::server::{LocalServer, new_ip};
use support::stateful_set::{MARKER, single_server};
use support::subcommands::{init, spawn_init};

fn client(server: &LocalServer) -> Vec<String> {
    let mut command = agent(server);
    command.retain(|arg| arg != "-server");
    command
}

/// The responses of a server that has never been in a cluster.
fn not_bootstrapped() -> Value {
    json!({"/v1/status/leader": "", "/v1/status/peers": []})
}

/// Starts a process that has the agent's command line. Returns the address for a mock of its API.
pub fn start_agent_process(server: &mut LocalServer, command: &[String]) -> SocketAddr {
    // `sh` runs the script that its first argument, `agent`, names.
    fs::write(server.file("agent"), "sleep 600; exit").unwrap();
    let mut shell = Command::new("sh");
    shell.arg0("consul").args(&command[1..]);
    shell.current_dir(server.file(""));
    server.spawn(shell);
    let address = SocketAddr::new(server.ip, 8500);
    server.set("CONSUL_HTTP_ADDR", &address.to_string());
    address
}

fn start_leaderless_agent(server: &mut LocalServer, command: &[String]) {
    serve_agent(start_agent_process(server, command), not_bootstrapped());
}

fn reason(object: &Value) -> String {
    object["reason"].as_str().unwrap().to_owned()
}

/// Returns the reasons of the warnings of a failing `convene check ready`.
fn probe_warnings(server: &LocalServer) -> Vec<String> {
    let output = server.convene(["check", "ready"]).bounded_output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(output.stdout.starts_with(b"NoLeader"), "{output:?}");
    let log = serde_json::Deserializer::from_slice(&output.stderr).into_iter::<Value>();
    log.map(Result::unwrap)
        .filter(|line| line["level"] == "WARN")
        .map(|line| reason(&line))
        .collect()
}

fn discover(server: &LocalServer) -> Value {
    let output = server
        .convene(["discover", "-o", "json"])
        .bounded_output()
        .unwrap();
    serde_json::from_slice(&output.stdout).unwrap()
}

/// Returns the reasons that `convene discover` reports to `convene doctor`.
fn discovered_problems(server: &LocalServer) -> Vec<String> {
    let output = discover(server);
    let problems = output["problems"].as_array().unwrap();
    problems.iter().map(reason).collect()
}

#[test]
fn only_init_with_the_expect_flag_rejects_a_client() {
    let mut server = fake("");
    let command = client(&server);
    for inherited in ["", "3"] {
        server.set("CONVENE_EXPECT", inherited);
        assert_eq!(init(&mut server, &["--expect=3"], &command), 64);
        assert!(server.rendered_config().is_null());
    }
    assert_eq!(server.count_mentioning("NotAServer", "-server"), 2);

    let mut inherits = fake("");
    let command = client(&inherits);
    inherits.set("CONVENE_EXPECT", "3");
    assert_eq!(init(&mut inherits, &[], &command), 0);

    let mut runs = fake("exit 7");
    assert_eq!(runs.run_to_exit(&["--expect=3"], &client(&runs)), 7);
    for client in [inherits, runs] {
        assert_eq!(
            client.count_mentioning("ConfigurationUnclear", "-server"),
            1
        );
    }
}

#[test]
fn discover_reports_a_client_that_should_be_a_server() {
    for (expect, problems) in [("3", &["NotAServer"][..]), ("", &[])] {
        let mut server = fake("");
        let command = client(&server);
        server.set("CONVENE_EXPECT", expect);
        assert_eq!(init(&mut server, &[], &command), 0);
        let config_flag = format!("-config-file={}/convene/agent.json", server.data.display());
        start_leaderless_agent(&mut server, &[command, vec![config_flag]].concat());
        assert_eq!(discovered_problems(&server), problems);
    }
}

#[test]
fn missing_config_path_is_named_in_both_forms() {
    let mut server = fake("exit 7");
    let command = ["consul", "agent", "-config-dir=/missing"].map(str::to_owned);
    assert_eq!(init(&mut server, &[], &command), 64);
    assert_eq!(server.run_to_exit(&[], &command), 7);
    for reason in ["InvalidConfiguration", "ConfigurationUnclear"] {
        assert_eq!(server.count_mentioning(reason, "/missing"), 1, "{reason}");
    }
}

#[test]
fn first_warning_names_the_cause_and_does_not_offer_start_now() {
    for (name, cause, setting) in [
        ("typo.test", "NoServerFound", "typo.test"),
        // With OrderedReady, the first Pod is alone.
        ("consul.test", "TooFewServers", "podManagementPolicy"),
    ] {
        let mut server = fake(RUN_UNTIL_SIGTERM);
        let names = serve_names(&[("typo.test", &[]), ("consul.test", &[server.ip])]);
        let kubernetes = Kubernetes::start(SocketAddr::new(new_ip(), 6443));
        server.in_kubernetes(&kubernetes);
        server.set("CONVENE_NAMESERVER", &names.to_string());
        let discover = format!("--discover=dns:{name}");
        server.run(&["--expect=3", &discover], &agent(&server));
        let first = server.until("a warning", || {
            let mut log = server.log().into_iter();
            log.find(|line| line["level"] == "WARN")
        });
        assert_eq!(first["cause"], cause, "{first}");
        let message = first["message"].as_str().unwrap();
        assert!(message.contains(setting), "{message}");
        assert!(!message.contains("start-now"), "{message}");
    }
}

#[test]
fn mistyped_source_is_the_cause_when_an_empty_server_waits_for_its_cluster() {
    let (kubernetes, mut server) = single_server();
    kubernetes.apply(MARKER, json!({"data": {"formed": "true"}}));
    let command = agent(&server);
    let nameserver = format!("--nameserver={}", serve_names(&[("typo.test", &[])]));
    let options = ["--expect=3", "--discover=dns:typo.test", &nameserver];
    spawn_init(&mut server, &options, &command);
    let wait = server.until_logged("ClusterMarkerExists");
    assert_eq!(wait["cause"], "NoServerFound", "{wait}");
    assert!(server.count_mentioning("ClusterMarkerExists", "typo.test") > 0);
    assert!(!server.output().contains("delete configmap"));
}

#[test]
fn unreachable_kubernetes_api_is_the_cause_of_the_wait() {
    let mut kubernetes = Kubernetes::start(SocketAddr::new(new_ip(), 6443));
    // Nothing listens there.
    kubernetes.address.set_port(6444);
    let mut server = fake("");
    server.in_namespace("demo").in_kubernetes(&kubernetes);
    let command = agent(&server);
    spawn_init(&mut server, &["--expect=3", SINGLE_SERVER[1]], &command);
    let wait = server.until_logged("ClusterMarkerUnreadable");
    assert_eq!(wait["cause"], "KubernetesUnavailable");
}

#[test]
fn empty_list_of_hosts_does_not_replace_retry_join() {
    let peer = LocalServer::new("consul-server-1");
    serve_peer(peer.ip, healthy(&peer));
    let mut server = fake("");
    let mut command = agent(&server);
    command.push(format!("-retry-join={}", peer.ip));
    let options = ["--expect=3", "--discover=static:", "--discover=static:,"];
    assert_eq!(init(&mut server, &options, &command), 0);
    assert!(
        server.rendered_config()["bootstrap_expect"]
            .as_u64()
            .is_none_or(|count| count == 0)
    );
    assert_eq!(
        server.count_mentioning("ConfigurationUnclear", "--discover"),
        1
    );
    // `discover` falls back to the sources that `init` has saved.
    let output = server
        .convene(["discover", "--discover=static:"])
        .bounded_output();
    assert!(output.unwrap().status.success());
}

#[test]
fn init_warns_if_its_pod_does_not_load_the_rendered_config() {
    let kubernetes = Kubernetes::start(SocketAddr::new(new_ip(), 6443));
    let spec = json!({
        "initContainers": [{"name": "convene", "args": ["init", "--", "consul", "agent"]}],
        "containers": [{"name": "consul", "command": ["consul", "agent"]}],
    });
    kubernetes.apply("pods/consul-server-0", json!({ "spec": spec }));
    let mut server = fake("");
    server.in_kubernetes(&kubernetes);
    let command = agent(&server);
    assert_eq!(init(&mut server, &SINGLE_SERVER, &command), 0);
    assert_eq!(
        server.count_mentioning("ConfigNotLoaded", "-config-file="),
        1
    );
}

#[test]
fn probe_and_discover_report_the_same_cause() {
    // The mock peer has no gossip port.
    let peer = new_ip();
    serve_peer(peer, not_bootstrapped());
    let discover = format!("--discover=static:{peer}");
    for (options, loads_config, expected) in [
        (&SINGLE_SERVER[..], true, &[][..]),
        (&SINGLE_SERVER, false, &["ConfigNotLoaded"]),
        (&["--expect=3", &discover], true, &["TooFewServers"]),
        (&["--expect=2", &discover], true, &["GossipUnreachable"]),
        (&[&discover], true, &["ExpectUnknown"]),
        (
            &["--expect=3", "--discover=k8s:app=consul"],
            true,
            &["DiscoveryFailed"],
        ),
    ] {
        let mut server = fake("");
        let mut command = agent(&server);
        assert_eq!(init(&mut server, options, &command), 0);
        let config_flag = format!("-config-file={}/convene/agent.json", server.data.display());
        command.extend(loads_config.then_some(config_flag));
        start_leaderless_agent(&mut server, &command);
        assert_eq!(discovered_problems(&server), expected, "{options:?}");
        // The probe gives peers only 500 ms, which a busy machine can exceed.
        server.until("the probe's diagnosis", || {
            (probe_warnings(&server) == expected).then_some(())
        });
    }
}

#[test]
fn discover_reports_sources_that_miss_the_raft_peers() {
    let peer = LocalServer::new("consul-server-1");
    for (source, expected) in [(peer.ip, &[][..]), (new_ip(), &["NoServerFound"])] {
        let mut server = fake("");
        let mut command = agent(&server);
        let options = ["--expect=2", &format!("--discover=static:{source}")];
        assert_eq!(init(&mut server, &options, &command), 0);
        command.push(format!(
            "-config-file={}/convene/agent.json",
            server.data.display()
        ));
        let mut responses = healthy(&server);
        responses["/v1/status/peers"] = json!([server.ip, peer.ip].map(|ip| format!("{ip}:8300")));
        if source == peer.ip {
            serve_peer(peer.ip, responses.clone());
        }
        serve_agent(start_agent_process(&mut server, &command), responses);
        assert_eq!(discovered_problems(&server), expected);
    }
}

#[test]
fn run_logs_the_cause_while_there_is_no_leader() {
    let (mut server, peer) = (fake(RUN_UNTIL_SIGTERM), new_ip());
    serve_peer(peer, not_bootstrapped());
    let address = SocketAddr::new(server.ip, 8500);
    serve_agent(address, not_bootstrapped());
    server.set("CONSUL_HTTP_ADDR", &address.to_string());
    let discover = format!("--discover=static:{peer}");
    server.run(&["--expect=3", &discover], &agent(&server));
    server.until_logged("TooFewServers");
}

#[test]
fn only_a_partial_role_without_the_stateful_set_is_reported() {
    for (forbidden, is_reported) in [
        (&["statefulsets"][..], true),
        (&["statefulsets", "leases"], true),
        (&["statefulsets", "leases", "configmaps"], false),
        (&["leases"], false),
        (&[], false),
    ] {
        let (kubernetes, mut server) = single_server();
        for resource in forbidden {
            kubernetes.fail("GET", resource, 403);
        }
        let command = agent(&server);
        assert_eq!(init(&mut server, &SINGLE_SERVER, &command), 0);
        start_leaderless_agent(&mut server, &command);
        for reasons in [kubernetes.events(), discovered_problems(&server)] {
            assert_eq!(
                reasons.contains(&"RoleIncomplete".to_owned()),
                is_reported,
                "{forbidden:?}"
            );
        }
    }
}

#[test]
fn discover_lists_denied_reads_outside_its_problems() {
    let [pod, lock] = ["pods/consul-server-0", "leases/consul-server-restart"];
    for (resources, status, denied) in [
        (&[][..], 403, &[][..]),
        (&["leases"], 403, &[lock]),
        (&["leases"], 500, &[]),
        (&[""], 403, &[pod, MARKER, lock]),
    ] {
        let (kubernetes, mut server) = single_server();
        let mut command = agent(&server);
        assert_eq!(init(&mut server, &SINGLE_SERVER, &command), 0);
        let data = server.data.display();
        command.push(format!("-config-file={data}/convene/agent.json"));
        start_leaderless_agent(&mut server, &command);
        for resource in resources {
            kubernetes.fail("GET", resource, status);
        }
        let report = discover(&server);
        assert_eq!(report["denied"], json!(denied), "{resources:?} {status}");
        assert_eq!(report["problems"], json!([]), "{resources:?} {status}");
    }
}

/// Serves a peer that greets only an RPC, and not the connection that waits for the greeting.
fn serve_late_greeting() -> IpAddr {
    let peer = new_ip();
    accept((peer, 8300).into(), |mut stream| {
        while stream.read(&mut [0; 512]).is_ok_and(|length| length > 0) {
            let _ = stream.write_all(b"convene prepares\nwithout data\n");
        }
    });
    peer
}

/// Starts a server that uses TLS, and returns the cause that it logs while it waits for `peer`.
fn cause_of_wait_with_tls(peer: IpAddr) -> Value {
    let mut server = fake("exit 7");
    let discover = format!("--discover=static:{},{peer}", server.ip);
    let ca_file = server.file("ca.pem");
    fs::write(&ca_file, ca::create(SystemTime::now()).unwrap().certificate).unwrap();
    let mut agent = agent(&server);
    agent.push(format!(
        "-hcl=tls {{ internal_rpc {{ verify_outgoing = true, ca_file = {ca_file:?} }} }}"
    ));
    server.in_namespace("demo");
    server.run(&["--expect=2", &discover], &agent);
    server.until_logged("PeerUnknown")["cause"].clone()
}

#[test]
fn late_greeting_is_recognized_in_a_tls_handshake() {
    assert!(cause_of_wait_with_tls(serve_late_greeting()).is_null());
}

#[test]
fn another_program_without_tls_does_not_count_as_starting() {
    let peer = new_ip();
    accept((peer, 8300).into(), |mut stream| {
        while stream.read(&mut [0; 512]).is_ok_and(|length| length > 0) {
            let _ = stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n");
        }
    });
    assert_eq!(cause_of_wait_with_tls(peer), "PeerUnreachable");
}

#[test]
fn late_greeting_is_not_blamed_on_the_network() {
    let mut server = fake("exit 7");
    let peer = serve_late_greeting();
    let discover = format!("--discover=static:{},{peer}", server.ip);
    server.in_namespace("demo");
    server.run(&["--expect=2", &discover], &agent(&server));
    assert!(server.until_logged("PeerUnknown")["cause"].is_null());
    let discover = server.convene(["discover", &discover]);
    let mut observer = LocalServer::new("observer");
    observer.spawn(discover);
    observer.wait_for_exit();
    assert!(observer.output().contains("is starting"));
}
