//! A mock DNS server that serves A records.

use super::server::new_ip;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::Duration;

const HEADER_LENGTH: usize = 12;
const TYPE_A: [u8; 2] = [0, 1];
pub const SERVER_FAILURE: u8 = 2;
pub const NXDOMAIN: u8 = 3;

/// Starts a DNS server and returns its address. Names that are not listed get SERVFAIL.
pub fn serve_names(names: &[(&str, &[IpAddr])]) -> SocketAddr {
    serve_names_with(names, SERVER_FAILURE, Duration::ZERO)
}

/// Like [`serve_names`], but responds after `delay`, and with the code `unlisted` for other names.
pub fn serve_names_with(names: &[(&str, &[IpAddr])], unlisted: u8, delay: Duration) -> SocketAddr {
    let names: BTreeMap<String, Vec<IpAddr>> = names
        .iter()
        .map(|(name, addresses)| ((*name).to_owned(), addresses.to_vec()))
        .collect();
    let socket = UdpSocket::bind((new_ip(), 0)).unwrap();
    let address = socket.local_addr().unwrap();
    std::thread::spawn(move || {
        let mut query = [0; 512];
        while let Ok((length, client)) = socket.recv_from(&mut query) {
            let response = response(&query[..length], &names, unlisted);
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
fn response(query: &[u8], names: &BTreeMap<String, Vec<IpAddr>>, unlisted: u8) -> Vec<u8> {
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
    let Some(addresses) = names.get(&labels.join(".")) else {
        response[3] |= unlisted;
        return response;
    };
    for address in addresses {
        if let IpAddr::V4(address) = address
            && query[offset + 1..offset + 3] == TYPE_A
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
