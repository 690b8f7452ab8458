//! Tests that a server which cannot start reports the setting or the API error that blocks it.

use nix::fcntl::OFlag;
use nix::sys::stat::Mode;
use nix::unistd::mkfifo;
use serde_json::json;
use std::fs::File;
use std::net::SocketAddr;
use std::os::unix::fs::OpenOptionsExt;
use support::fake_agent::{RUN_UNTIL_SIGTERM, SINGLE_SERVER, agent, fake, write_file};
use support::http::{close, request};
use support::server::new_ip;
use support::stateful_set::single_server;

#[test]
fn new_cluster_reports_an_exhausted_quota_and_starts_once_it_is_lifted() {
    const QUOTA: &str = "resourcequotas/small";
    let (kubernetes, mut server) = single_server();
    kubernetes.apply(QUOTA, json!({}));
    let limited = kubernetes.serve_with_handler(SocketAddr::new(new_ip(), 6443), |api, request| {
        let creates = request.method == "POST" && request.path.ends_with("/configmaps");
        if !creates || api.get(QUOTA).is_null() {
            return Some(api.handle(request));
        }
        let status =
            json!({"status": "Failure", "code": 403, "reason": "Forbidden", "message": QUOTA});
        Some((403, status))
    });
    server.in_kubernetes(&limited);
    server.run(&[], &agent(&server));
    server.until_logged("ClusterMarkerRefused");
    assert!(server.count_mentioning("ClusterMarkerRefused", QUOTA) > 0);
    assert!(!server.output().contains("start-now"));
    kubernetes.delete(QUOTA);
    assert_eq!(server.wait_for_exit(), 7);
}

#[test]
fn client_with_server_only_flags_warns() {
    for (flags, warnings) in [(&[][..], 1), (&["-server"], 0), (&["-server=false"], 0)] {
        let mut server = fake("exit 7");
        let mut command = agent(&server);
        command.retain(|word| word != "-server");
        command.extend(flags.iter().map(ToString::to_string));
        assert_eq!(server.run_to_exit(&SINGLE_SERVER, &command), 7);
        assert_eq!(
            server.count_mentioning("ConfigurationUnclear", "--expect"),
            warnings
        );
    }
}

/// The connection closes twice: during the status query and while convene waits for the greeting
/// that a peer's convene sends before its agent starts.
#[test]
fn briefly_closing_port_is_not_mistaken_for_a_service_mesh() {
    let peer = new_ip();
    let listener = std::net::TcpListener::bind((peer, 8300)).unwrap();
    std::thread::spawn(move || {
        drop(listener.accept());
        let last = listener.accept();
        close(listener);
        drop(last);
    });
    let mut server = fake("exit 7");
    let options = ["--expect=2", &format!("--discover=static:{peer}")];
    assert_eq!(server.run_to_exit(&options, &agent(&server)), 7);
    assert_eq!(
        server.count_mentioning("PeerUnknown", "excludeInboundPorts"),
        0
    );
}

/// `peers.json` is a named pipe here, so a thread that reads it blocks as on a hung disk, until the
/// test closes the other end. The recovery that follows polls the file too.
#[test]
fn hung_disk_does_not_block_the_probes_during_a_start() {
    let mut server = fake(RUN_UNTIL_SIGTERM);
    write_file(&server, "raft/raft.db", "data");
    let pipe = server.data.join("raft/peers.json");
    mkfifo(&pipe, Mode::S_IRWXU).unwrap();
    let probes = SocketAddr::new(server.ip, 8510);
    server.set("CONVENE_PROBE_PORT", &probes.to_string());
    server.run(&SINGLE_SERVER, &agent(&server));
    let mut reads_since_agent_start = 0;
    while reads_since_agent_start < 2 {
        // This succeeds only while a thread has the pipe open for reading.
        let _writer = server.until("a blocked read", || {
            let mut options = File::options();
            options.write(true).custom_flags(OFlag::O_NONBLOCK.bits());
            options.open(&pipe).ok()
        });
        server.until("/live", || {
            request(probes, "GET", "/live", "").filter(|(status, _)| *status == 200)
        });
        reads_since_agent_start += usize::from(server.output().contains("up\n"));
    }
}
