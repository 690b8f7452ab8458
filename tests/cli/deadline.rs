//! Tests that the harness gives up on a command that hangs, and on a process that has exited.

use std::io::ErrorKind;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::{Command, Stdio};
use std::time::Duration;
use support::deadline::BoundedOutput;
use support::server::{LocalServer, descendants, has_exited};
use support::wait::until;

#[test]
fn a_hung_command_is_killed_with_its_children() {
    let shell = Command::new("sh")
        .args(["-c", "sleep 600 & wait"])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let pid = nix::unistd::Pid::from_raw(shell.id().cast_signed());
    let child = until("the shell's child", || descendants(pid).get(1).copied());

    let error = shell.output_within(Duration::ZERO).unwrap_err();

    assert_eq!(error.kind(), ErrorKind::TimedOut);
    until("the child to exit", || has_exited(child).then_some(()));
}

#[test]
fn wait_fails_as_soon_as_the_process_has_exited() {
    let mut server = LocalServer::new("consul-0");
    server.spawn(Command::new("false"));
    server.until("the exit", || (!server.is_running()).then_some(()));
    let mut polls = 0;
    let wait = AssertUnwindSafe(|| {
        server.until("a second poll", || {
            polls += 1;
            (polls == 2).then_some(())
        });
    });
    assert!(catch_unwind(wait).is_err());
}
