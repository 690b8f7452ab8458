//! Linux-specific process support.

use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::Signal;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// Has the kernel send SIGKILL to this process when its parent dies.
pub fn kill_on_parent_death() {
    let _ = set_pdeathsig(Signal::SIGKILL);
}

/// Relays the agent's `sd_notify` messages to `systemd_socket`, because systemd accepts them only
/// from the main process. Returns the name of the socket that the agent should use.
pub fn forward_to_systemd(systemd_socket: &str) -> io::Result<String> {
    let systemd_address = match systemd_socket.strip_prefix('@') {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(systemd_socket)?,
    };
    let relay_name = format!("convene-{}", std::process::id());
    let relay = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&relay_name)?)?;
    std::thread::spawn(move || {
        let mut buffer = [0; 4096];
        while let Ok(length) = relay.recv(&mut buffer) {
            let _ = relay.send_to_addr(buffer.get(..length).unwrap_or_default(), &systemd_address);
        }
    });
    Ok(format!("@{relay_name}"))
}
