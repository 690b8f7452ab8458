//! Stubs for `linux.rs`, so that the CLI tools can be built for other operating systems.

use std::io;

pub fn kill_on_parent_death() {}

pub fn forward_to_systemd(_socket: &str) -> io::Result<String> {
    Err(io::ErrorKind::Unsupported.into())
}
