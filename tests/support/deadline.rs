//! Waits for child processes with a deadline, so that a hung command fails its test.

use crate::process::kill_with_descendants;
use nix::unistd::Pid;
use std::io;
use std::process::{Child, Command, Output, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

/// The deadline of a command. One command can wait for a whole rollout, so this is longer than
/// [`crate::wait::DEADLINE`].
pub const COMMAND_DEADLINE: Duration = Duration::from_secs(15 * 60);

/// Replaces [`Command::output`] and [`Child::wait_with_output`], which can wait forever.
pub trait BoundedOutput: Sized {
    /// Waits until the process has exited and closed its pipes, and returns its output.
    ///
    /// # Errors
    /// After `deadline`, kills the process and its descendants, and returns
    /// [`io::ErrorKind::TimedOut`].
    fn output_within(self, deadline: Duration) -> io::Result<Output>;

    /// Calls [`Self::output_within`] with [`COMMAND_DEADLINE`].
    fn bounded_output(self) -> io::Result<Output> {
        self.output_within(COMMAND_DEADLINE)
    }
}

/// Runs the command without input, and captures both of its output streams.
impl BoundedOutput for &mut Command {
    fn output_within(self, deadline: Duration) -> io::Result<Output> {
        self.stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()?
            .output_within(deadline)
    }
}

impl BoundedOutput for Child {
    fn output_within(self, deadline: Duration) -> io::Result<Output> {
        let pid = Pid::from_raw(self.id().cast_signed());
        let (sender, receiver) = mpsc::channel();
        // The thread is never joined, because an orphaned process can keep the pipes open.
        thread::spawn(move || sender.send(self.wait_with_output()));
        receiver.recv_timeout(deadline).unwrap_or_else(|_| {
            kill_with_descendants(pid);
            Err(io::Error::new(
                io::ErrorKind::TimedOut,
                format!("timed out after {deadline:?}"),
            ))
        })
    }
}
