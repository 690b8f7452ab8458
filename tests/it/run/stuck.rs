//! Real servers that only a restart of their agent can heal.

use super::ALONE;
use super::pods::{Pods, make_leader, node_id};
use crate::support::http::request;
use crate::support::server::Server;
use crate::support::skip::{needs_consul, needs_unshare};
use convene_consul::gossip::{Encryption, Member, State, exchange};
use std::fs::{self, File};
use std::io::{self, Read};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;
use tokio::net::TcpStream;

/// Tells `server` that another member has failed at the address of `leader`. Consul then forgets the
/// leader.
#[tokio::main(flavor = "current_thread")]
async fn fail_another_member_at(leader: &Server, server: &Server) {
    let tell = async |news: &[Member]| {
        let stream = TcpStream::connect((server.ip, 8301)).await.unwrap();
        exchange(stream, &Encryption::default(), news)
            .await
            .unwrap()
    };
    let mut members = tell(&[]).await.into_iter();
    let mut other = members.find(|member| member.name == leader.name).unwrap();
    let id = node_id(leader);
    let mut ids = other.meta.windows(id.len());
    let at = ids.position(|bytes| bytes == id.as_bytes()).unwrap();
    other.meta[at..at + 8].copy_from_slice(b"00000000");
    other.name = "earlier".to_owned();
    other.state = State::Dead;
    tell(&other.leave()).await;
}

#[test]
fn a_server_that_has_forgotten_the_leader_restarts_in_place() {
    let Some(consul) = needs_consul("a_server_that_has_forgotten_the_leader_restarts_in_place")
    else {
        return;
    };
    // With slow elections, leadership stays where it is, also on a busy machine.
    let calm = "-hcl=performance { raft_multiplier = 10 }";
    let pods = Pods::formed(consul, 3, &[calm, super::moved::STAYS_ALIVE]);
    let [leader, healthy, stuck] = &pods.servers[..] else {
        unreachable!()
    };
    make_leader(leader);
    leader.put("kept", "value");
    fail_another_member_at(leader, stuck);
    stuck.until_logged("AgentRestarted");
    pods.until_whole(&["kept"]);
    assert_eq!((stuck.count("AgentRestarted"), stuck.count("Left")), (1, 0));
    assert_eq!(
        [leader, healthy].map(|it| it.count("AgentRestarted")),
        [0; 2]
    );
}

#[test]
fn a_server_writes_again_when_its_full_volume_has_space() {
    let test = "a_server_writes_again_when_its_full_volume_has_space";
    let Some(consul) = needs_consul(test).filter(|_| needs_unshare(test)) else {
        return;
    };
    let mut server = Server::new("consul-server-0");
    let small_files = "-hcl=raft_logstore { backend = \"wal\", wal { segment_size_mb = 1 } }";
    let run = server.convene(["run"].into_iter().chain(ALONE).chain(["--"]));
    let mut command = Command::new("unshare");
    let script = r#"mount -t tmpfs -o size=80m tmpfs "$CONVENE_DATA_DIR" && exec "$@""#;
    let variables = run.get_envs().filter_map(|(name, it)| Some((name, it?)));
    command
        .args(["-m", "sh", "-c", script, "sh"])
        .arg(run.get_program())
        .args(run.get_args())
        .args(server.consul(&consul, &["-server", small_files]))
        .env_clear()
        .envs(variables);
    server.spawn(command);
    server.put("kept", "value");

    let (pid, data) = (server.pid(), server.data.display());
    let filler = PathBuf::from(format!("/proc/{pid}/root{data}/filler"));
    let mut zeros = io::repeat(0).take(100 << 20);
    io::copy(&mut zeros, &mut File::create(&filler).unwrap()).unwrap_err();
    server.until_logged("VolumeNotWritable");
    let (api, value) = (SocketAddr::new(server.ip, 8500), "x".repeat(400_000));
    server.until("a write that fails", || {
        request(api, "PUT", "/v1/kv/large", &value).filter(|(status, _)| *status == 500)
    });
    assert_eq!(server.count("AgentRestarted"), 0);

    fs::remove_file(filler).unwrap();
    server.put("accepted", "value");
    server.until_key("kept");
    assert_eq!(server.count("AgentRestarted"), 1);
}
