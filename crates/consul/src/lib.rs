//! Consul's HTTP API, RPC and gossip protocols, command line, file formats and quorum rules.
//!
//! [`http`], [`rpc`] and [`gossip`] talk to agents. [`config`], [`credentials`], [`raft_files`] and
//! [`sockets`] read files. The response types, [`Error`] and the other modules do no I/O.

pub mod config;
pub mod credentials;
mod error;
pub mod gossip;
pub mod http;
pub mod log;
pub mod quorum;
pub mod raft_files;
pub mod recovery;
mod responses;
pub mod rpc;
pub mod serf_snapshot;
pub mod sockets;
pub mod survivors;
mod tls;
mod version;

pub use error::Error;
pub use http::AgentClient;
pub use http::services::{Health, RegisteredService, Service};
pub use responses::{
    AgentSelf, CaRoots, DataIndexes, LogPosition, Member, RaftPeer, RaftServer, RaftStats,
    known_position,
};
pub use version::Version;

use nix::unistd::Pid;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, PercentEncode, utf8_percent_encode};
use std::io::{self, ErrorKind};
use std::iter::successors;
use std::net::IpAddr;
use std::path::PathBuf;
use uuid::fmt::Hyphenated;

/// Returns the value of an environment variable, treating a blank value as unset.
pub fn env_var(name: &str) -> Option<String> {
    std::env::var(name)
        .ok()
        .filter(|value| !value.trim().is_empty())
}

/// Maps a `NotFound` error to `Ok(None)`.
pub fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Lists `/proc`, which has a directory for each visible process, among other entries.
fn proc_entries() -> impl Iterator<Item = PathBuf> {
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.map(|entry| entry.path())
}

/// Whether a process descends from this one.
pub fn is_descendant(pid: Pid) -> bool {
    successors(parent_of(pid), |pid| parent_of(*pid)).any(|pid| pid == Pid::this())
}

fn parent_of(pid: Pid) -> Option<Pid> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let parent = status.lines().find_map(|line| line.strip_prefix("PPid:"))?;
    parent.trim().parse().ok().map(Pid::from_raw)
}

/// Converts 4 or 16 bytes to an address. An IPv4-mapped IPv6 address becomes IPv4.
fn ip_from_octets(octets: &[u8]) -> Option<IpAddr> {
    match <[u8; 4]>::try_from(octets) {
        Ok(v4) => Some(v4.into()),
        Err(_) => Some(IpAddr::from(<[u8; 16]>::try_from(octets).ok()?).to_canonical()),
    }
}

/// Percent-encodes `text` for use as a URL path segment or query value.
pub fn percent_encoded(text: &str) -> PercentEncode<'_> {
    const ESCAPED_CHARACTERS: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');
    utf8_percent_encode(text, ESCAPED_CHARACTERS)
}

/// Whether `text` is a UUID in the hyphenated format that Consul requires.
pub fn is_uuid(text: &str) -> bool {
    text.parse::<Hyphenated>().is_ok()
}
