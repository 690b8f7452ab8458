//! Tests that convene does not disrupt working agents when it cannot query them as usual.

use super::pods::{Pods, make_leader};
use crate::cli::run::kubernetes::event_type;
use nix::sys::signal::{Signal, kill};
use serde_json::json;
use std::fs;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;
use support::command::consul_binary;
use support::fake_agent::SINGLE_SERVER;
use support::http::request;
use support::local_cluster::{
    NO_DEAD_SERVER_CLEANUP, SLOW_ELECTIONS, create_certificates, until_probe,
};
use support::server::{LocalServer, descendants};
use support::stateful_set::{LOCK, delete, form, installed, stop_all};
use support::wait::{in_parallel, repeat_during, runtime};

pub const PROBE_PORT: u16 = 8510;

const FEW_CONNECTIONS: &str = "-hcl=limits { http_max_conns_per_client = 10 }";

/// convene connects from the first source address, and falls back to the second.
const SOURCE_IPS: [[u8; 4]; 2] = [[127, 0, 0, 1], [127, 0, 0, 85]];

pub fn with_probes(server: &mut LocalServer) {
    let probes = SocketAddr::new(server.ip, PROBE_PORT);
    server.set("CONVENE_PROBE_PORT", &probes.to_string());
}

/// Returns the HTTP status of a probe and the reason at the start of its body.
pub fn probe(server: &LocalServer, path: &str) -> Option<(u16, String)> {
    let (status, body) = request(SocketAddr::new(server.ip, PROBE_PORT), "GET", path, "")?;
    Some((status, body.split(':').next()?.to_owned()))
}

fn until_passes(server: &LocalServer, path: &str) {
    server.until(path, || {
        probe(server, path).filter(|(status, _)| *status == 200)
    });
}

/// Waits for a new `AgentUnavailable` warning that mentions `cause`.
fn until_agent_unavailable(server: &LocalServer, cause: &str) {
    let before = server.count_mentioning("AgentUnavailable", cause);
    server.until(cause, || {
        (server.count_mentioning("AgentUnavailable", cause) > before).then_some(())
    });
}

/// Exhausts the agent's connection limit for these source addresses while `work` runs.
fn with_connection_limit_exhausted<T>(
    ip: IpAddr,
    sources: &[[u8; 4]],
    work: impl FnOnce() -> T,
) -> T {
    let mut held: Vec<TcpStream> = Vec::new();
    let mut fill = || {
        // A connection is readable only if Consul has rejected it.
        held.retain(|stream| stream.peek(&mut [0]).is_err());
        runtime().block_on(async {
            for source in sources {
                let socket = tokio::net::TcpSocket::new_v4().unwrap();
                socket.bind((*source, 0).into()).unwrap();
                let stream = socket.connect((ip, 8500).into()).await;
                held.extend(stream.and_then(|stream| stream.into_std()));
            }
        });
    };
    (0..12).for_each(|_| fill());
    repeat_during(Duration::from_millis(200), fill, work)
}

fn client_of(server: &LocalServer, consul: &Path, flags: &[&str]) -> LocalServer {
    let mut client = LocalServer::new("client");
    with_probes(&mut client);
    let join = format!("-retry-join={}", server.ip);
    let command = client.consul(consul, &[&[&*join], flags].concat());
    client.run(&[], &command);
    until_passes(&client, "/joined");
    client
}

#[test]
#[ignore = "needs consul"]
fn server_stays_ready_if_its_certificate_files_become_unusable() {
    let consul = consul_binary();
    const FILES: [&str; 3] = [
        "dc1-server-consul-0-key.pem",
        "dc1-server-consul-0.pem",
        "consul-agent-ca.pem",
    ];
    // The number of files deleted, the number replaced with those of another CA, and whether the
    // API requires a client certificate.
    let cases = [(2, 0, false), (0, 1, true), (0, 3, true)];
    in_parallel(cases, |(deleted, replaced, requires_client_cert)| {
        let mut server = LocalServer::new("consul-server-0");
        let others = tempfile::tempdir().unwrap();
        create_certificates(&consul, &server.file(""));
        create_certificates(&consul, others.path());
        let [key, cert, ca] = FILES.map(|name| server.file(name));
        let tls = format!(
            "-hcl=tls {{ defaults {{ ca_file = {ca:?}, cert_file = {cert:?}, key_file = {key:?}
             verify_incoming = true, verify_outgoing = true }} https {{ verify_incoming = {requires_client_cert} }} }}"
        );
        with_probes(&mut server);
        let command = server.consul(
            &consul,
            &["-server", "-http-port=-1", "-https-port=8501", &tls],
        );
        server.run(&SINGLE_SERVER, &command);
        server.until_logged("Ready");
        // This endpoint queries the server RPC port.
        until_passes(&server, "/disk");
        for name in &FILES[..deleted] {
            fs::remove_file(server.file(name)).unwrap();
        }
        for name in &FILES[..replaced] {
            fs::copy(others.path().join(name), server.file(name)).unwrap();
        }
        server.until("a warning for the API, and one for the server port", || {
            assert_eq!(probe(&server, "/serving")?.0, 200);
            (server.count("CertificateUnusable") >= 2).then_some(())
        });
        until_passes(&server, "/ready");
        if !requires_client_cert {
            until_probe(&server, "ready");
        }
    });
}

#[test]
#[ignore = "needs consul"]
fn leader_at_its_connection_limit_still_transfers_leadership_and_leaves() {
    let consul = consul_binary();
    let mut pods = Pods::formed(consul, 2, &[FEW_CONNECTIONS, SLOW_ELECTIONS]);
    let [remaining_server, leaving_server] = &mut pods.servers[..] else {
        unreachable!()
    };
    make_leader(leaving_server);
    with_connection_limit_exhausted(leaving_server.ip, &SOURCE_IPS[..1], || {
        leaving_server.stop()
    });
    assert_eq!(leaving_server.count("Left"), 1);
    remaining_server.put("accepted", "value");
}

#[test]
#[ignore = "needs consul"]
fn server_with_unreachable_api_stays_ready_and_waits_for_peers_on_shutdown() {
    let consul = consul_binary();
    let (kubernetes, mut servers) = installed::<3>("1h");
    servers.iter_mut().for_each(with_probes);
    form(&mut servers, &consul, &[FEW_CONNECTIONS, SLOW_ELECTIONS]);
    let [leader, suspended, limited] = &mut servers;
    make_leader(leader);
    with_connection_limit_exhausted(limited.ip, &SOURCE_IPS, || {
        until_agent_unavailable(limited, "8500");
        until_passes(limited, "/ready");
        until_passes(limited, "/live");
        until_probe(limited, "ready");

        suspended.signal_all(Signal::SIGSTOP);
        kubernetes.terminate(&limited.name);
        limited.signal(Signal::SIGTERM);
        limited.until("the lock", || {
            assert!(limited.is_running());
            (kubernetes.get(LOCK)["spec"]["holderIdentity"] == limited.name).then_some(())
        });
        // A server that could not query its agent at all would stop waiting after 10 s.
        sleep(Duration::from_secs(12));
        assert!(limited.is_running());
        leader.put("accepted", "value");
        suspended.signal_all(Signal::SIGCONT);
        assert_eq!(limited.wait_for_exit(), 0);
    });
    assert_eq!(limited.logged("Restarting").unwrap()["level"], "INFO");
}

#[test]
#[ignore = "needs consul"]
fn rate_limited_client_stays_joined() {
    let consul = consul_binary();
    let pods = Pods::formed(consul.clone(), 1, &[]);
    let limit = "-hcl=limits { rpc_rate = 0.001, rpc_max_burst = 100 }";
    let client = client_of(&pods.servers[0], &consul, &[limit]);
    let discovery_attempts = client.count("NoLeader");
    client.until("the limit", || {
        client.agent().status("/v1/kv/a").filter(|it| *it == 429)
    });
    assert_eq!(probe(&client, "/joined").unwrap().0, 200);
    until_agent_unavailable(&client, "429");
    // Rediscovery would start within 25 s, and it is the only path to a restart.
    sleep(Duration::from_secs(25));
    until_passes(&client, "/joined");
    until_probe(&client, "joined");
    assert_eq!(client.count("NoLeader"), discovery_attempts);
}

#[test]
#[ignore = "needs consul"]
fn client_does_not_rejoin_leaderless_servers() {
    let consul = consul_binary();
    let mut pods = Pods::formed(consul.clone(), 2, &[]);
    let client = client_of(&pods.servers[0], &consul, &[]);
    pods.servers[1].kill();
    let discovery_attempts = client.count("NoLeader");
    client.until("three discovery attempts", || {
        (client.count("NoLeader") >= discovery_attempts + 3).then_some(())
    });
    // One join is legitimate if a server was too slow to report that it has no leader.
    let joins = client
        .log()
        .iter()
        .filter(|line| line["address"].is_string())
        .count();
    assert!(joins <= 1, "{joins}");
}

#[test]
#[ignore = "needs consul"]
fn frozen_agent_is_removed_from_the_service_in_under_30_s() {
    let consul = consul_binary();
    // A single server has no replacement, so it gets the full 30 s.
    let pods = in_parallel([1, 3], |size| {
        Pods::formed_with(
            consul.clone(),
            size,
            &[NO_DEAD_SERVER_CLEANUP, SLOW_ELECTIONS],
            with_probes,
        )
    });
    make_leader(&pods[1].servers[1]);
    for pods in &pods {
        until_passes(&pods.servers[0], "/serving");
        kill(descendants(pods.servers[0].pid())[1], Signal::SIGSTOP).unwrap();
        sleep(Duration::from_secs(3));
    }
    let (single, one_of_three) = (&pods[0].servers[0], &pods[1].servers[0]);
    one_of_three.until("/serving to fail", || {
        probe(one_of_three, "/serving").filter(|it| it.0 == 503)
    });
    assert_eq!(probe(single, "/serving").unwrap().0, 200);
}

/// The WAN pool is enabled, as it is by default. An agent leaves it first, which takes 5 s.
#[test]
#[ignore = "needs consul"]
fn ten_second_grace_period_suffices_for_full_stop_and_scale_down() {
    let consul = consul_binary();
    let flags = [
        "-hcl=ports { serf_wan = 8302 }",
        NO_DEAD_SERVER_CLEANUP,
        SLOW_ELECTIONS,
    ];
    let mut pods = Pods::formed_with(consul, 3, &flags, |server| {
        server.set("CONVENE_GRACE_PERIOD", "10s");
    });
    pods.servers[0].put("kept", "value");
    make_leader(&pods.servers[1]);
    stop_all(&mut pods.servers);
    for server in &pods.servers {
        assert_eq!((server.count("Left"), server.count("NotLeft")), (0, 0));
    }
    (0..3).for_each(|number| pods.start(number));
    pods.until_healthy(&["kept"]);

    let [first, others @ ..] = &mut pods.servers[..] else {
        unreachable!()
    };
    make_leader(first);
    stop_all(others);
    assert_eq!(
        first.get("/v1/status/peers"),
        json!([format!("{}:8300", first.ip)])
    );
    first.put("alone", "value");
}

#[test]
#[ignore = "needs consul"]
fn shutdown_warns_when_its_wait_times_out() {
    let consul = consul_binary();
    let (kubernetes, mut servers) = installed::<3>("12s");
    form(&mut servers, &consul, &[]);
    servers[1].kill();
    delete(&kubernetes, &mut servers[2]);
    assert_eq!(servers[2].logged("Restarting").unwrap()["level"], "WARN");
    assert_eq!(event_type(&kubernetes, "Restarting"), "Warning");
}

/// An operator deletes the Pod to end an outage, which waiting out the grace period would prolong.
#[test]
#[ignore = "needs consul"]
fn shutdown_of_a_frozen_agent_does_not_wait_out_the_grace_period() {
    let consul = consul_binary();
    let (kubernetes, mut servers) = installed::<3>("1h");
    form(&mut servers, &consul, &[]);
    let [_, _, frozen] = &mut servers;
    kill(descendants(frozen.pid())[1], Signal::SIGSTOP).unwrap();
    delete(&kubernetes, frozen);
    assert_eq!(frozen.logged("Restarting").unwrap()["level"], "WARN");
    assert_eq!(frozen.count("AgentKilled"), 1);
}

#[test]
#[ignore = "needs consul"]
fn unwritable_stderr_is_not_fatal() {
    let consul = consul_binary();
    let mut server = LocalServer::new("consul-server-0");
    let mut convene = server.convene(["run"]);
    convene
        .args(SINGLE_SERVER)
        .arg("--")
        .args(server.consul(&consul, &["-server"]));
    let mut shell = Command::new("sh");
    shell
        .args(["-c", r#"exec "$@" 2>/dev/full"#, "sh"])
        .arg(convene.get_program())
        .args(convene.get_args())
        .env_clear()
        .envs(
            convene
                .get_envs()
                .filter_map(|(name, value)| Some((name, value?))),
        );
    server.spawn(shell);
    server.until("in_cluster in the state file", || {
        assert!(server.is_running());
        (server.json("convene/state.json")["in_cluster"] == true).then_some(())
    });
    server.put("accepted", "value");
    assert_eq!(server.stop(), 0);
}
