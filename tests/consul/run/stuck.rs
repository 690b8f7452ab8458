//! Tests faults that only an agent restart can repair, and similar faults that it cannot.

use super::new_address::STAYS_ALIVE;
use super::pods::{Pods, make_leader, node_id};
use convene_consul::gossip::{Encryption, GossipMember, MemberState, exchange};
use convene_consul::log::LogPattern;
use std::fs::{self, File};
use std::io::{self, Read};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;
use support::command::{consul_binary, run};
use support::deadline::BoundedOutput;
use support::fake_agent::{SINGLE_SERVER, run_unshared};
use support::http::request;
use support::local_cluster::NO_DEAD_SERVER_CLEANUP;
use support::server::LocalServer;
use tokio::net::TcpStream;

/// Gossips to `server` that another member has failed at the address of `leader`. Consul then drops
/// the leader from its server lookup.
#[tokio::main(flavor = "current_thread")]
async fn fail_another_member_at(leader: &LocalServer, server: &LocalServer) {
    let push_pull = async |updates: &[GossipMember]| {
        let stream = TcpStream::connect((server.ip, 8301)).await.unwrap();
        exchange(stream, &Encryption::default(), updates)
            .await
            .unwrap()
            .members
    };
    let mut members = push_pull(&[]).await.into_iter();
    let mut other = members.find(|member| member.name == leader.name).unwrap();
    let id = node_id(leader);
    let mut ids = other.meta.windows(id.len());
    let at = ids.position(|bytes| bytes == id.as_bytes()).unwrap();
    other.meta[at..at + 8].copy_from_slice(b"00000000");
    other.name = "earlier".to_owned();
    other.state = MemberState::Dead;
    push_pull(&other.leave_updates()).await;
}

#[test]
#[ignore = "needs consul"]
fn server_that_lost_track_of_the_leader_restarts_in_place() {
    let consul = consul_binary();
    // Long election timeouts keep leadership stable even on a busy machine.
    let slow_elections = "-hcl=performance { raft_multiplier = 10 }";
    let pods = Pods::formed(consul, 3, &[slow_elections, STAYS_ALIVE]);
    let [leader, healthy, stuck] = &pods.servers[..] else {
        unreachable!()
    };
    make_leader(leader);
    leader.put("kept", "value");
    fail_another_member_at(leader, stuck);
    stuck.until_logged("AgentRestarted");
    pods.until_healthy(&["kept"]);
    assert_eq!((stuck.count("AgentRestarted"), stuck.count("Left")), (1, 0));
    assert_eq!(
        [leader, healthy].map(|it| it.count("AgentRestarted")),
        [0; 2]
    );
}

#[test]
#[ignore = "needs consul, root, iptables"]
fn a_server_whose_gossip_is_dropped_keeps_its_agent() {
    const IN_OWN_NETWORK: &str = "IN_OWN_NETWORK";
    let test = "a_server_whose_gossip_is_dropped_keeps_its_agent";
    let consul = consul_binary();
    // Re-execute the test in its own network namespace, so that its firewall rules affect nothing
    // else.
    if std::env::var_os(IN_OWN_NETWORK).is_none() {
        let script = r#"ip link set lo up && exec "$@""#;
        let output = Command::new("unshare")
            .args(["--net", "sh", "-c", script, "sh"])
            .arg(std::env::current_exe().unwrap())
            .args([
                "--ignored",
                "--exact",
                &format!("consul::run::stuck::{test}"),
            ])
            .env(IN_OWN_NETWORK, "1")
            .env("CONSUL", consul)
            .bounded_output()
            .unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        // Indent the report, so that `tests/run` does not count its results.
        assert!(
            text.contains("ok. 1 passed"),
            "{}",
            text.replace('\n', "\n  ")
        );
        return;
    }
    let tuning = r#"-hcl=performance { raft_multiplier = 5, rpc_hold_timeout = "100ms" }"#;
    let pods = Pods::formed(consul, 3, &[tuning, NO_DEAD_SERVER_CLEANUP]);
    let (leader, isolated) = (&pods.servers[0], &pods.servers[2]);
    make_leader(leader);
    leader.put("kept", "value");
    // TCP connections don't originate from the agent's own address, so drop all of them. The other
    // servers still gossip over UDP.
    for rule in [
        format!("-p udp -s {} --sport 8301", isolated.ip),
        format!("-p udp -d {} --dport 8301", isolated.ip),
        "-p tcp --dport 8301".to_owned(),
    ] {
        let mut iptables = Command::new("iptables");
        iptables.args(["-A", "INPUT", "-j", "DROP"]);
        run(iptables.args(rule.split(' '))).unwrap();
    }
    isolated.until("the leader lookup to fail", || {
        let (_, body) = request(SocketAddr::new(isolated.ip, 8500), "GET", "/v1/kv/kept", "")?;
        LogPattern::LeaderNotTracked.matches(&body).then_some(())
    });
    // A server that has lost track of the leader would restart after 60 s.
    std::thread::sleep(Duration::from_secs(75));
    assert_eq!(isolated.count("AgentRestarted"), 0);
    isolated.until_key("kept");
}

#[test]
#[ignore = "needs consul, root, unshare"]
fn server_accepts_writes_again_once_its_full_volume_has_space() {
    let consul = consul_binary();
    let mut server = LocalServer::new("consul-server-0");
    let small_files = "-hcl=raft_logstore { backend = \"wal\", wal { segment_size_mb = 1 } }";
    let script = r#"mount -t tmpfs -o size=80m tmpfs "$CONVENE_DATA_DIR" && exec "$@""#;
    let command = server.consul(&consul, &["-server", small_files]);
    run_unshared(
        &mut server,
        &["-m", "sh", "-c", script, "sh"],
        &SINGLE_SERVER,
        &command,
    );
    server.put("kept", "value");

    let (pid, data) = (server.pid(), server.data.display());
    let filler = PathBuf::from(format!("/proc/{pid}/root{data}/filler"));
    let mut zeros = io::repeat(0).take(100 << 20);
    let mut file = File::create(&filler).unwrap();
    io::copy(&mut zeros, &mut file).unwrap_err();
    // Leave room for the last entry of the current WAL segment, but not for the next segment.
    file.set_len(file.metadata().unwrap().len() - 600_000)
        .unwrap();
    drop(file);
    server.until_logged("VolumeNotWritable");
    // Check the agent's log, because a write returns this error only until the leader steps down.
    server.until("a sealed log", || {
        server.agent().put("large", &"x".repeat(400_000));
        let log = server.output();
        log.lines()
            .any(|line| LogPattern::WalSealed.matches(line))
            .then_some(())
    });
    assert_eq!(server.count("AgentRestarted"), 0);

    fs::remove_file(filler).unwrap();
    server.put("accepted", "value");
    server.until_key("kept");
    assert_eq!(server.count("AgentRestarted"), 1);
}
