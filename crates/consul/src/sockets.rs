//! Finds an agent's listen address through `/proc`. The configured address may be a go-sockaddr
//! template, which only Consul can evaluate.

use crate::{ip_from_octets, proc_entries};
use data_encoding::HEXUPPER_PERMISSIVE;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

/// The code of the `LISTEN` state in `/proc/net/tcp`.
const LISTEN: &str = "0A";

/// The addresses that listen on one port. Several agents on a host can use the same port on
/// different addresses.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Listeners {
    /// The address of the agent whose data directory was passed to [`Self::find`].
    pub agent_ip: Option<IpAddr>,
    /// The addresses whose owner could not be identified, because it runs in another container or
    /// as another user.
    pub unidentified_ips: Vec<IpAddr>,
}

/// Returns the identifiers (`socket:[INODE]`) of the sockets that listen on `address`. They change
/// when the process restarts. Empty if `/proc/net` is unavailable.
pub fn socket_ids(address: SocketAddr) -> Vec<String> {
    // The IPv6 wildcard address may also accept IPv4 connections, so match either wildcard.
    listeners(address.port())
        .into_iter()
        .filter(|(_, ip)| ip.is_unspecified() || *ip == address.ip())
        .map(|(link, _)| link)
        .collect()
}

/// Returns the address of each socket that listens on `port`, keyed by its link target in
/// `/proc/PID/fd`.
fn listeners(port: u16) -> BTreeMap<String, IpAddr> {
    listeners_in(&["/proc/net/tcp", "/proc/net/tcp6"].map(Path::new), port)
}

/// Implements [`listeners`] for these socket tables.
fn listeners_in(tables: &[&Path], port: u16) -> BTreeMap<String, IpAddr> {
    // Every readiness check gets here, and a server can have thousands of connections. Linux lists
    // them after the listening sockets, but a sandbox such as gVisor may use any order.
    let leading: BTreeMap<_, _> = tables
        .iter()
        .flat_map(|table| socket_lines(table).take_while(|line| is_listening(line)))
        .filter_map(|line| parse_socket(&line, port))
        .collect();
    if !leading.is_empty() {
        return leading;
    }
    tables
        .iter()
        .flat_map(|table| socket_lines(table).filter(|line| is_listening(line)))
        .filter_map(|line| parse_socket(&line, port))
        .collect()
}

/// Reads the lines of a socket table on demand, without its header.
fn socket_lines(table: &Path) -> impl Iterator<Item = String> {
    let reader = File::open(table).ok().map(BufReader::new);
    let lines = reader.into_iter().flat_map(BufRead::lines);
    lines.map_while(Result::ok).skip(1)
}

fn is_listening(line: &str) -> bool {
    line.split_whitespace().nth(3) == Some(LISTEN)
}

impl Listeners {
    /// Finds the addresses that listen on `port`, and determines which of them belongs to the
    /// agent that uses `data_dir`.
    pub fn find(port: u16, data_dir: &Path) -> Self {
        let mut ips_by_link = listeners(port);
        let data_dir = fs::canonicalize(data_dir).unwrap_or_else(|_| data_dir.to_owned());
        for process in proc_entries() {
            // Skip processes without an `agent` argument, to avoid scanning the file descriptors of
            // every process on the host.
            let command = fs::read(process.join("cmdline")).unwrap_or_default();
            if !command
                .split(|byte| *byte == 0)
                .any(|word| word == b"agent")
            {
                continue;
            }
            let files = fs::read_dir(process.join("fd")).into_iter().flatten();
            let files = files.flatten().flat_map(|file| fs::read_link(file.path()));
            let files: Vec<_> = files.collect();
            let listen_ips = files
                .iter()
                .filter_map(|file| ips_by_link.remove(file.to_str()?));
            let listen_ips: Vec<IpAddr> = listen_ips.collect();
            // Identify the agent by its open files, which always include some in its data
            // directory.
            if files.iter().any(|file| file.starts_with(&data_dir))
                && let Some(agent_ip) = listen_ips.first()
            {
                return Self {
                    agent_ip: Some(*agent_ip),
                    unidentified_ips: Vec::new(),
                };
            }
        }
        Self {
            agent_ip: None,
            unidentified_ips: ips_by_link.into_values().collect(),
        }
    }

    /// The agent's address. If the agent was not identified but exactly one unidentified address
    /// listens on the port, assumes that this address is the agent's.
    pub fn unambiguous_address(&self) -> Option<IpAddr> {
        match self.unidentified_ips.as_slice() {
            [only] => Some(*only),
            _ => self.agent_ip,
        }
    }
}

/// Parses a line of `/proc/net/tcp` or `/proc/net/tcp6`. If the socket is bound to `port`, returns
/// its link target in `/proc/PID/fd` and its address.
fn parse_socket(line: &str, port: u16) -> Option<(String, IpAddr)> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let (ip, local_port) = fields.get(1)?.split_once(':')?;
    if u16::from_str_radix(local_port, 16) != Ok(port) {
        return None;
    }
    // The kernel prints an address as 32-bit words in host byte order.
    let printed = HEXUPPER_PERMISSIVE.decode(ip.as_bytes()).ok()?;
    let (words, _) = printed.as_chunks();
    let octets: Vec<u8> = words
        .iter()
        .flat_map(|word| u32::from_be_bytes(*word).to_ne_bytes())
        .collect();
    let ip = ip_from_octets(&octets)?;
    Some((format!("socket:[{}]", fields.get(9)?), ip))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    const ESTABLISHED: &str = "01";

    /// Returns the sockets that listen on port 8300 in a table of these ports and states. The inode
    /// of each socket is its position.
    fn find_in_table(sockets: &[(u16, &str)]) -> Vec<String> {
        let mut text = "sl local_address rem_address st\n".to_owned();
        for (inode, (port, state)) in sockets.iter().enumerate() {
            text +=
                &format!("0: 00000000:{port:04X} 00000000:0000 {state} 0:0 0:0 0 0 0 {inode}\n");
        }
        let directory = tempfile::tempdir().unwrap();
        let (table, missing) = (directory.path().join("tcp"), directory.path().join("tcp6"));
        fs::write(&table, text).unwrap();
        let listeners = listeners_in(&[&missing, &table], 8300);
        listeners.into_keys().collect()
    }

    #[test]
    fn search_stops_at_the_first_connection() {
        let table = [
            (8300, LISTEN),
            (8500, LISTEN),
            (8300, LISTEN),
            (8300, ESTABLISHED),
            (8300, LISTEN),
        ];
        assert_eq!(find_in_table(&table), ["socket:[0]", "socket:[2]"]);
    }

    #[test]
    fn finds_a_listener_that_follows_a_connection() {
        let table = [(8500, LISTEN), (8300, ESTABLISHED), (8300, LISTEN)];
        assert_eq!(find_in_table(&table), ["socket:[2]"]);
    }

    #[test]
    fn finds_address_of_listening_socket() {
        for ip in ["127.0.0.1", "::1"] {
            let Ok(socket) = TcpListener::bind((ip, 0)) else {
                continue;
            };
            let address = socket.local_addr().unwrap();
            let port = address.port();
            assert_eq!(socket_ids(address).len(), 1);
            let directory = tempfile::tempdir().unwrap();
            let _file = File::create(directory.path().join("raft.db")).unwrap();
            // The test process is not an agent, so the socket's owner is unknown.
            let listeners = Listeners::find(port, directory.path());
            let ip: IpAddr = ip.parse().unwrap();
            assert_eq!(
                (listeners.agent_ip, listeners.unambiguous_address()),
                (None, Some(ip))
            );
            drop(socket);
            assert_eq!(
                Listeners::find(port, directory.path()),
                Listeners::default()
            );
        }
    }
}
