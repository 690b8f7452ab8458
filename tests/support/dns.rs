//! A mock DNS server that serves A records.

use super::server::new_ip;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::Duration;

const HEADER_LENGTH: usize = 12;
pub const TYPE_A: [u8; 2] = [0, 1];
pub const TYPE_AAAA: [u8; 2] = [0, 28];
pub const SERVER_FAILURE: u8 = 2;
pub const NXDOMAIN: u8 = 3;

/// Starts a DNS server and returns its address. Names that are not listed get SERVFAIL.
pub fn serve_names(names: &[(&str, &[IpAddr])]) -> SocketAddr {
    serve_names_with(names, SERVER_FAILURE, Duration::ZERO)
}

/// Like [`serve_names`], but responds after `delay`, and with the code `unlisted` for other names.
pub fn serve_names_with(names: &[(&str, &[IpAddr])], unlisted: u8, delay: Duration) -> SocketAddr {
    serve(0, names, unlisted, delay, None)
}

/// Like [`serve_names`], but every query of `record_type` gets SERVFAIL.
pub fn serve_names_failing(names: &[(&str, &[IpAddr])], record_type: [u8; 2]) -> SocketAddr {
    serve(0, names, SERVER_FAILURE, Duration::ZERO, Some(record_type))
}

/// Starts a DNS server that resolv.conf can name. Other names get NXDOMAIN. Needs root.
pub fn serve_names_on_port_53(names: &[(&str, &[IpAddr])]) -> IpAddr {
    serve(53, names, NXDOMAIN, Duration::ZERO, None).ip()
}

fn serve(
    port: u16,
    names: &[(&str, &[IpAddr])],
    unlisted: u8,
    delay: Duration,
    failing_type: Option<[u8; 2]>,
) -> SocketAddr {
    let names: BTreeMap<String, Vec<IpAddr>> = names
        .iter()
        .map(|(name, addresses)| ((*name).to_owned(), addresses.to_vec()))
        .collect();
    let socket = UdpSocket::bind((new_ip(), port)).unwrap();
    let address = socket.local_addr().unwrap();
    std::thread::spawn(move || {
        let mut query = [0; 512];
        while let Ok((length, client)) = socket.recv_from(&mut query) {
            let response = response(&query[..length], &names, unlisted, failing_type);
            let socket = socket.try_clone().unwrap();
            std::thread::spawn(move || {
                std::thread::sleep(delay);
                let _ = socket.send_to(&response, client);
            });
        }
    });
    address
}

/// Builds the response to a query (RFC 1035).
fn response(
    query: &[u8],
    names: &BTreeMap<String, Vec<IpAddr>>,
    unlisted: u8,
    failing_type: Option<[u8; 2]>,
) -> Vec<u8> {
    let (mut labels, mut offset) = (Vec::new(), HEADER_LENGTH);
    while query[offset] != 0 {
        let end = offset + 1 + usize::from(query[offset]);
        labels.push(String::from_utf8_lossy(&query[offset + 1..end]).to_lowercase());
        offset = end;
    }
    // `offset` is now at the name's final zero byte. Keep the header and the question, which ends
    // with that byte, a two-byte type and a two-byte class.
    let mut response = query[..offset + 5].to_vec();
    // Set the "response" and "recursion available" flags, and zero the record counts.
    (response[2], response[3]) = (response[2] | 0x80, 0x80);
    response[6..HEADER_LENGTH].fill(0);
    let record_type = [query[offset + 1], query[offset + 2]];
    if failing_type == Some(record_type) {
        response[3] |= SERVER_FAILURE;
        return response;
    }
    let Some(addresses) = names.get(&labels.join(".")) else {
        response[3] |= unlisted;
        return response;
    };
    for address in addresses {
        if let IpAddr::V4(address) = address
            && record_type == TYPE_A
        {
            // Byte 7 is the low byte of the answer count.
            response[7] += 1;
            // A pointer to the question's name, then type, class, TTL and data length.
            response.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 0, 0, 4]);
            response.extend(address.octets());
        }
    }
    response
}
