//! Where an agent listens, according to the kernel. Only Consul can evaluate an address that is a
//! go-sockaddr template, but each open port is listed in `/proc/net`.

use std::collections::BTreeMap;
use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;

/// The state of a socket that listens, in `/proc/net/tcp`.
const LISTEN: &str = "0A";

/// The addresses at which a port is open. Several agents on one machine can use the same port at
/// different addresses.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Listeners {
    /// The address that the agent of a data directory uses.
    pub own: Option<IpAddr>,
    /// The addresses of processes that convene cannot see: they run in other containers, or as
    /// another user.
    pub unknown: Vec<IpAddr>,
}

/// Returns the names of the sockets that listen at an address. After a restart, a process has
/// others. Returns nothing if the kernel does not list them.
pub fn names_at(address: SocketAddr) -> Vec<String> {
    // A socket for all IPv4 addresses can also be one for all IPv6 addresses.
    listeners(address.port())
        .into_iter()
        .filter(|(_, ip)| ip.is_unspecified() || *ip == address.ip())
        .map(|(name, _)| name)
        .collect()
}

/// Returns all sockets that listen on a port: the name of each among its process's files, and its
/// address.
fn listeners(port: u16) -> BTreeMap<String, IpAddr> {
    let mut open = BTreeMap::new();
    for file in ["/proc/net/tcp", "/proc/net/tcp6"] {
        let text = fs::read_to_string(file).unwrap_or_default();
        open.extend(text.lines().filter_map(|line| listener(line, port)));
    }
    open
}

impl Listeners {
    pub fn find(port: u16, data_dir: &Path) -> Self {
        let mut open = listeners(port);
        let data_dir = fs::canonicalize(data_dir).unwrap_or_else(|_| data_dir.to_owned());
        let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
        for process in processes.map(|process| process.path()) {
            // Do not look at the files of all processes on a machine.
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
            let sockets = files.iter().filter_map(|file| open.remove(file.to_str()?));
            let sockets: Vec<IpAddr> = sockets.collect();
            // An agent always has files of its data directory open.
            if files.iter().any(|file| file.starts_with(&data_dir))
                && let Some(own) = sockets.first()
            {
                return Self {
                    own: Some(*own),
                    unknown: Vec::new(),
                };
            }
        }
        Self {
            own: None,
            unknown: open.into_values().collect(),
        }
    }

    /// The agent's address, if there is no doubt.
    pub fn only(&self) -> Option<IpAddr> {
        match self.unknown.as_slice() {
            [only] => Some(*only),
            _ => self.own,
        }
    }
}

/// Reads a line of `/proc/net/tcp` or `/proc/net/tcp6`. Returns the socket's name among a process's
/// files, and its address, if it listens on `port`.
fn listener(line: &str, port: u16) -> Option<(String, IpAddr)> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let (ip, its_port) = fields.get(1)?.split_once(':')?;
    let listens = *fields.get(3)? == LISTEN && u16::from_str_radix(its_port, 16) == Ok(port);
    // The kernel prints each 32 bits of an address as one number of this machine.
    let part = |number: usize| {
        let digits = ip.get(8 * number..8 * number + 8)?;
        Some(u32::from_str_radix(digits, 16).ok()?.to_ne_bytes())
    };
    let ip = match ip.len() {
        8 => IpAddr::from(Ipv4Addr::from(part(0)?)),
        _ => {
            let parts = [part(0)?, part(1)?, part(2)?, part(3)?].concat();
            IpAddr::from(Ipv6Addr::from(<[u8; 16]>::try_from(parts).ok()?)).to_canonical()
        }
    };
    listens.then(|| Some((format!("socket:[{}]", fields.get(9)?), ip)))?
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::File;
    use std::net::TcpListener;

    #[test]
    fn an_open_port_is_listed_with_its_address() {
        for ip in ["127.0.0.1", "::1"] {
            let Ok(socket) = TcpListener::bind((ip, 0)) else {
                continue;
            };
            let address = socket.local_addr().unwrap();
            let port = address.port();
            assert_eq!(names_at(address).len(), 1);
            let directory = tempfile::tempdir().unwrap();
            let _file = File::create(directory.path().join("raft.db")).unwrap();
            // This process is no agent, so nobody knows whose port this is.
            let found = Listeners::find(port, directory.path());
            let ip: IpAddr = ip.parse().unwrap();
            assert_eq!((found.own, found.only()), (None, Some(ip)));
            drop(socket);
            assert_eq!(
                Listeners::find(port, directory.path()),
                Listeners::default()
            );
        }
    }
}
