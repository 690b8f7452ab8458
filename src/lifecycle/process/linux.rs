//! Linux-specific process support.

use convene_consul::is_descendant;
use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::Signal;
use nix::sys::socket::{
    ControlMessageOwned, MsgFlags, UnixCredentials, recvmsg, setsockopt, sockopt,
};
use nix::unistd::Pid;
use std::io::{self, ErrorKind, IoSliceMut};
use std::os::fd::AsRawFd;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// Has the kernel send SIGKILL to this process when its parent dies.
pub fn kill_on_parent_death() {
    let _ = set_pdeathsig(Signal::SIGKILL);
}

/// Relays the agent's `sd_notify` messages to `systemd_socket`, because systemd accepts them only
/// from the main process. Returns the name of the socket that the agent should use.
///
/// Any local process can send to that socket, so messages from other senders are dropped.
pub fn forward_to_systemd(systemd_socket: &str) -> io::Result<String> {
    let systemd_address = match systemd_socket.strip_prefix('@') {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(systemd_socket)?,
    };
    let relay_name = format!("convene-{}", std::process::id());
    let relay = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&relay_name)?)?;
    setsockopt(&relay, sockopt::PassCred, &true)?;
    std::thread::spawn(move || {
        let mut buffer = [0; 4096];
        loop {
            match receive(&relay, &mut buffer) {
                Ok((message, Some(sender))) if is_descendant(sender) => {
                    let _ = relay.send_to_addr(message, &systemd_address);
                }
                Err(error) if error.kind() != ErrorKind::Interrupted => break,
                _ => {}
            }
        }
    });
    Ok(format!("@{relay_name}"))
}

/// Receives a message, and the ID of the process that sent it.
fn receive<'a>(socket: &UnixDatagram, buffer: &'a mut [u8]) -> io::Result<(&'a [u8], Option<Pid>)> {
    // This has no room for file descriptors, so the kernel closes any that a sender attaches.
    let mut control = nix::cmsg_space!(UnixCredentials);
    let mut slices = [IoSliceMut::new(buffer)];
    let flags = MsgFlags::empty();
    let received = recvmsg::<()>(socket.as_raw_fd(), &mut slices, Some(&mut control), flags)?;
    let sender = match received.cmsgs().ok().and_then(|mut all| all.next()) {
        Some(ControlMessageOwned::ScmCredentials(sender)) => Some(Pid::from_raw(sender.pid())),
        _ => None,
    };
    let length = received.bytes;
    Ok((buffer.get(..length).unwrap_or_default(), sender))
}
