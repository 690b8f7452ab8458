//! Counts the DNS lookups that fail through a Service of the ready servers, such as `consul-dns` in
//! HashiCorp's chart.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::time::Duration;
use support::wait::repeat_during;

pub const DNS_PORT: u16 = 8600;
const INTERVAL: Duration = Duration::from_millis(100);
const TIMEOUT: Duration = Duration::from_secs(1);
/// A query for the A records of `consul.service.consul`: the header, the name, its type and class.
const QUERY: &[u8] = b"\0\x01\x01\0\0\x01\0\0\0\0\0\0\x06consul\x07service\x06consul\0\0\x01\0\x01";

/// Sends lookups to `service` until `work` returns, without retries. Returns how many failed.
pub fn count_failures(service: IpAddr, work: impl FnOnce()) -> usize {
    let mut failed = 0;
    let step = || {
        if let Err(error) = look_up(service) {
            eprintln!("  DNS lookup: {error}");
            failed += 1;
        }
    };
    repeat_during(INTERVAL, step, work);
    failed
}

/// Uses a new socket, as a stub resolver does, so that the Service chooses a server again.
fn look_up(service: IpAddr) -> io::Result<()> {
    let any: IpAddr = match service {
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0))?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.connect((service, DNS_PORT))?;
    socket.send(QUERY)?;
    let mut response = [0; 512];
    socket.recv(&mut response)?;
    match response[3] & 0x0f {
        0 => Ok(()),
        code => Err(io::Error::other(format!("response code {code}"))),
    }
}
