//! Tests that a server keeps the Raft log entries that it applies before its HTTP API is up.

use nix::sys::stat::Mode;
use nix::unistd::mkfifo;
use std::fs;
use std::net::TcpStream;
use support::command::consul_binary;
use support::local_cluster::{form_three_servers, start_with};

/// An older Consul would pass without convene.
#[test]
#[ignore = "needs consul 1.22"]
fn server_keeps_entries_that_arrive_before_its_api_is_up() {
    let consul = consul_binary();
    let ([first, mut second, mut last], options) = form_three_servers(&consul);
    let state = first.store_whole_state();
    last.assert_has(&state);
    last.kill();

    // Consul opens the PID file after its server RPC port and before its HTTP API. Opening a FIFO
    // blocks until there is a reader.
    let pipe = last.file("pid");
    mkfifo(&pipe, Mode::S_IRWXU).unwrap();
    let pid_file = format!("-pid-file={}", pipe.display());
    start_with(&mut last, &consul, &options, &[&pid_file]);
    // Now every write needs the last server, and carries the commit index of the previous write.
    second.kill();
    (0..3).for_each(|_| first.put("later", "x"));
    assert!(TcpStream::connect((last.ip, 8500)).is_err());
    fs::read(&pipe).unwrap();
    last.assert_has(&state);
}
