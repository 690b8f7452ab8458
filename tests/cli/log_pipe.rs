//! Tests how a container command logs to a pipe, including one whose reader has stalled.

use serde_json::Value;
use std::io::Write;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Command, Stdio};
use support::command::write_script;
use support::deadline::BoundedOutput;
use support::fake_agent::{SINGLE_SERVER, agent, fake};
use support::http::request;
use support::server::{LocalServer, new_port};

fn run(server: &LocalServer, options: &[&str], agent: &[String]) -> Command {
    let mut command = server.convene(["run"]);
    command
        .args(SINGLE_SERVER)
        .args(options)
        .arg("--")
        .args(agent);
    command
}

/// Returns both ends of a stream on which the next write blocks.
fn full_pipe() -> (UnixStream, OwnedFd) {
    let (reader, mut writer) = UnixStream::pair().unwrap();
    writer.set_nonblocking(true).unwrap();
    while writer.write(b"\n").is_ok() {}
    writer.set_nonblocking(false).unwrap();
    (reader, writer.into())
}

#[test]
fn full_pipe_blocks_neither_probes_nor_exit() {
    // The agent exits when its stdin is closed.
    let server = fake("read -r _; exit 3");
    let port = new_port();
    let (_reader, writer) = full_pipe();
    let mut convene = run(&server, &[&format!("--probe-port={port}")], &agent(&server))
        .stdin(Stdio::piped())
        .stderr(writer)
        .spawn()
        .unwrap();
    // convene logs before it writes this file.
    server.until("the agent's config", || {
        server.rendered_config().as_object().map(drop)
    });
    let probes = SocketAddr::new(server.ip, port);
    server.until("a probe response", || {
        request(probes, "GET", "/metrics", "")
    });
    drop(convene.stdin.take());
    let status = server.until("exit", || convene.try_wait().unwrap());
    assert_eq!(status.code(), Some(3));
}

#[test]
fn full_pipe_does_not_block_exec() {
    let server = fake("exit 3");
    let (_reader, writer) = full_pipe();
    let mut convene = run(&server, &["--exec"], &agent(&server))
        .stderr(writer)
        .spawn()
        .unwrap();
    let status = server.until("exit", || convene.try_wait().unwrap());
    assert_eq!(status.code(), Some(3));
}

#[test]
fn log_is_flushed_before_exec_and_before_exit() {
    let server = fake(r#"echo '{"reason": "FromAgent"}' >&2"#);
    // A missing interpreter is only detected by `exec`, after the flush.
    let (mut broken, mut missing) = (agent(&server), agent(&server));
    broken[0] = server.file("consul").display().to_string();
    missing[0] = server.file("missing/consul").display().to_string();
    write_script(&server.file("consul"), "#!/missing/interpreter\n");
    for (options, agent, is_prepared, last) in [
        (&["--exec"][..], &agent(&server), true, "FromAgent"),
        (&["--exec"], &broken, true, "CommandNotFound"),
        (&[], &missing, false, "CommandNotFound"),
    ] {
        let output = run(&server, options, agent).bounded_output().unwrap();
        let log: Vec<Value> = String::from_utf8_lossy(&output.stderr)
            .lines()
            .filter_map(|line| serde_json::from_str(line).ok())
            .collect();
        let has_decision = log.iter().any(|line| line["rule"].is_string());
        assert_eq!(has_decision, is_prepared, "{log:?}");
        assert_eq!(log.last().unwrap()["reason"], last, "{log:?}");
    }
}
