//! Hands out loopback addresses and ports that no other test uses, even in another process.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, TcpListener};
use std::ops::Range;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::Mutex;

/// The /24 networks 127.1.0.0 to 127.250.255.0, as their first 24 bits.
const NETWORKS: Range<u32> = 0x7f_01_00..0x7f_fb_00;
/// Above Consul's ports and below the ephemeral ones, which any new connection can take.
const PORTS: Range<u16> = 22_000..30_000;

/// Returns a loopback address on which all ports are free.
pub fn new_ip() -> IpAddr {
    static UNUSED: Mutex<Range<u32>> = Mutex::new(0..0);
    let mut unused = UNUSED.lock().unwrap();
    if unused.is_empty() {
        // Start at a different network in each process, because a reservation ends with its
        // process, but the agents of a killed test keep running.
        let start = std::process::id() as usize * 16 % NETWORKS.len();
        let network = (NETWORKS.skip(start).chain(NETWORKS))
            .find(|network| reserve(&format!("network-{network}")))
            .unwrap();
        *unused = network * 256 + 1..network * 256 + 255;
    }
    Ipv4Addr::from(unused.next().unwrap()).into()
}

/// Returns a port for a program that listens on all addresses.
pub fn new_port() -> u16 {
    // A process that another test is spawning can keep the trial listener open for a moment, which
    // convene's probe server tolerates.
    let is_free = |port| TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).is_ok();
    PORTS
        .into_iter()
        .find(|port| reserve(&format!("port-{port}")) && is_free(*port))
        .unwrap()
}

/// Reserves a name until this process exits. Returns false if it is already reserved. An abstract
/// socket works across users, and leaves no file behind.
fn reserve(name: &str) -> bool {
    let address = SocketAddr::from_abstract_name(format!("convene-test-{name}")).unwrap();
    match UnixDatagram::bind_addr(&address) {
        Err(error) if error.kind() == ErrorKind::AddrInUse => false,
        socket => {
            std::mem::forget(socket.unwrap());
            true
        }
    }
}
