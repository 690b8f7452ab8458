//! Tests `convene run` with real agents.

mod blocked_start;
mod certificates;
mod clients;
mod cluster;
mod configuration;
mod cooldown;
mod degraded;
mod disks;
mod early_entries;
mod empty_servers;
mod kubernetes;
mod logging;
mod long_suspicion;
mod lost_node_id;
mod lost_write;
mod missing_information;
mod missing_log;
mod new_address;
mod other_cluster;
pub mod pods;
mod promotion;
mod read_limit;
mod restores;
mod revert;
mod reverted;
mod stale_data;
mod stateful_sets;
mod stuck;
mod unchanged;
mod withdrawal;

use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use support::command::consul_binary;
use support::fake_agent::SINGLE_SERVER;
use support::server::LocalServer;
use support::wait::DEADLINE;

/// Consul sends `READY=1` once it has joined a cluster, but systemd accepts the notification only
/// from a service's main process.
#[test]
#[ignore = "needs consul"]
fn notifies_systemd_when_the_agent_has_joined() {
    let consul = consul_binary();
    let mut server = LocalServer::new("consul-server-0");
    let path = server.file("notify");
    let socket = UnixDatagram::bind(&path).unwrap();
    socket.set_read_timeout(Some(DEADLINE)).unwrap();
    server.set("NOTIFY_SOCKET", &path.display().to_string());
    let command = server.consul(&consul, &["-server", &format!("-retry-join={}", server.ip)]);
    server.run(&SINGLE_SERVER, &command);
    let mut message = [0; 16];
    let length = socket.recv(&mut message).unwrap();
    assert_eq!(&message[..length], b"READY=1");
}

#[test]
#[ignore = "needs consul"]
fn relays_no_notification_from_another_process() {
    let consul = consul_binary();
    let (mut server, mut client) = (LocalServer::new("server"), LocalServer::new("client"));
    let path = client.file("notify");
    let socket = UnixDatagram::bind(&path).unwrap();
    socket.set_read_timeout(Some(DEADLINE)).unwrap();
    client.set("NOTIFY_SOCKET", &path.display().to_string());
    // The agent is the child of a wrapper. It notifies only once the server is up.
    let wrapper = ["sh", "-c", r#""$@"; exit"#, "sh"].map(str::to_owned);
    let join = [
        &format!("-retry-join={}", server.ip),
        "-retry-interval=100ms",
    ];
    let command = [wrapper.to_vec(), client.consul(&consul, &join)].concat();
    client.run(&[], &command);

    let relay = SocketAddr::from_abstract_name(format!("convene-{}", client.pid())).unwrap();
    let stranger = UnixDatagram::unbound().unwrap();
    client.until("the relay", || {
        stranger.send_to_addr(b"STOPPING=1", &relay).ok()
    });
    server.run_plain(&consul, &["-server", "-bootstrap", "-node=server"]);
    let mut message = [0; 16];
    let length = socket.recv(&mut message).unwrap();
    assert_eq!(&message[..length], b"READY=1");
}
