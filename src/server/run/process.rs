//! Does for the agent what PID 1 must do: forwards signals, reaps orphaned processes, and keeps the
//! agent's exit code.

/// On other systems, the functions of this module do nothing.
#[cfg_attr(not(target_os = "linux"), path = "process/not_linux.rs")]
mod linux;

use convene_consul::variable;
use convene_report::{Failure, Reason};
use nix::errno::Errno;
use nix::sys::signal::{Signal, kill, killpg};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::{AccessFlags, Pid, access};
use std::ffi::{OsStr, OsString};
use std::io::{self, ErrorKind, Write};
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{ChildStdin, Command, Stdio};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

/// The signals that a person or kubelet can send, and SIGCHLD, which reports that a child process
/// exited.
const SIGNALS: [Signal; 9] = {
    use Signal::*;
    [
        SIGTERM, SIGINT, SIGQUIT, SIGHUP, SIGUSR1, SIGUSR2, SIGCONT, SIGWINCH, SIGCHLD,
    ]
};

/// Set for an agent that convene has prepared. If convene is also the image's entrypoint, it does
/// not prepare the agent again.
pub const PREPARED: &str = "PREPARED_BY_CONVENE";

/// Set for an agent that asks a stand-in, and so drops no entries at its start.
pub const HAS_STAND_IN: &str = "STAND_IN_BY_CONVENE";

/// The name under which convene starts itself, so that this second process becomes the agent.
pub const AGENT: &str = "convene-agent";
/// Keeps the agent in its process group, so that [`Process::kill`] reaches it. The entrypoint of
/// Consul's image runs under `dumb-init`, which otherwise gives the agent a session of its own.
const SAME_GROUP: (&str, &str) = ("DUMB_INIT_SETSID", "0");
/// The variable with which systemd names the socket for a service of `Type=notify`.
const NOTIFY_SOCKET: &str = "NOTIFY_SOCKET";
/// The variables that name files for Consul's own client.
const CLIENT_FILES: [&str; 5] = [
    "CONSUL_HTTP_TOKEN_FILE",
    "CONSUL_CACERT",
    "CONSUL_CAPATH",
    "CONSUL_CLIENT_CERT",
    "CONSUL_CLIENT_KEY",
];

/// Whether convene has prepared the command that it starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Launch {
    /// The command gets the variable [`PREPARED`].
    Prepared,
    /// As `Prepared`, but the command takes this address for that of its own HTTP API.
    WithStandIn(SocketAddr),
    Unchanged,
}

/// The signals that arrived, in their order.
#[derive(Debug)]
pub struct Signals(mpsc::UnboundedReceiver<Signal>);

#[derive(Debug)]
pub struct Process {
    pid: Pid,
    ended: Option<u8>,
    /// See [`guard`].
    guard: Option<ChildStdin>,
}

/// The exit code for a process that was killed by a signal: 128 plus the signal's number, as in
/// shells.
pub fn exit_code_of(signal: Signal) -> u8 {
    128_u8.saturating_add(u8::try_from(signal as i32).unwrap_or_default())
}

impl Signals {
    /// Installs the signal handlers. Call this before anything else, since the kernel drops signals
    /// that PID 1 does not handle.
    pub fn install() -> Result<Self, Failure> {
        let (sender, receiver) = mpsc::unbounded_channel();
        for kind in SIGNALS {
            let stream = signal(SignalKind::from_raw(kind as i32));
            let mut stream =
                stream.map_err(|error| Failure::from_error(Reason::CommandNotStarted, &error))?;
            let sender = sender.clone();
            tokio::spawn(async move {
                while stream.recv().await.is_some() && sender.send(kind).is_ok() {}
            });
        }
        Ok(Self(receiver))
    }

    pub async fn next(&mut self) -> Signal {
        match self.0.recv().await {
            Some(signal) => signal,
            None => std::future::pending().await,
        }
    }
}

impl Process {
    /// Starts the command.
    ///
    /// convene first starts itself a second time, under the name [`AGENT`]. That process asks the
    /// kernel to be killed if convene dies, and then becomes the command: see [`become_agent`].
    /// Only the process itself can ask for this, and Rust has no safe way to do that in a child
    /// process.
    ///
    /// The command gets a process group of its own, so that Ctrl-C in a terminal reaches only
    /// convene.
    pub fn start(words: &[OsString], launch: Launch) -> Result<Self, Failure> {
        let prepared = launch != Launch::Unchanged;
        let (program, _) = split(words)?;
        let socket =
            variable(NOTIFY_SOCKET).and_then(|socket| linux::forward_to_systemd(&socket).ok());
        let mut command = Command::new("/proc/self/exe");
        if let Launch::WithStandIn(address) = launch {
            direct_to(&mut command, address);
        }
        let child = command
            .arg0(AGENT)
            .args(words)
            .envs(prepared.then_some((PREPARED, "true")))
            .envs(prepared.then_some(SAME_GROUP))
            .envs(socket.map(|socket| (NOTIFY_SOCKET, socket)))
            .process_group(0)
            .spawn()
            .map_err(|error| not_started(program, &error))?;
        Ok(Self {
            pid: Pid::from_raw(child.id().cast_signed()),
            ended: None,
            guard: guard(child.id()),
        })
    }

    pub fn signal(&self, signal: Signal) {
        if self.ended.is_none() {
            let _ = kill(self.pid, signal);
        }
    }

    /// Sends a signal to the process and its process group.
    pub fn signal_group(&self, signal: Signal) {
        if self.ended.is_none() {
            let _ = killpg(self.pid, signal);
        }
    }

    /// Kills the process and its process group.
    pub fn kill(&self) {
        let _ = killpg(self.pid, Signal::SIGKILL);
    }

    /// Whether the process and all others of its process group are gone.
    pub fn is_gone(&mut self) -> bool {
        self.reap().is_some() && killpg(self.pid, None) == Err(Errno::ESRCH)
    }

    /// Reaps all exited processes. Returns the agent's exit code once it has exited.
    ///
    /// As PID 1, convene gets every process whose parent has exited, such as the children of a
    /// script that Consul runs as a health check. If nobody reaps them, they stay as zombies until
    /// the container has no process IDs left.
    pub fn reap(&mut self) -> Option<u8> {
        loop {
            let (pid, code) = match waitpid(None, Some(WaitPidFlag::WNOHANG)) {
                Ok(WaitStatus::Exited(pid, code)) => {
                    (pid, u8::try_from(code & 0xff).unwrap_or_default())
                }
                Ok(WaitStatus::Signaled(pid, signal, _)) => (pid, exit_code_of(signal)),
                Err(Errno::EINTR) => continue,
                _ => return self.ended,
            };
            if pid == self.pid {
                self.ended = Some(code);
                // End the guard, since another process may get the agent's ID now.
                if let Some(mut guard) = self.guard.take() {
                    let _ = guard.write_all(b"\n");
                }
            }
        }
    }
}

/// Sets the variables by which Consul's own client reaches a plain HTTP server. That client fails
/// if a variable names a missing file. The other files stay, since a wrapper may read them.
fn direct_to(command: &mut Command, address: SocketAddr) {
    command.env("CONSUL_HTTP_ADDR", format!("http://{address}"));
    command.env(HAS_STAND_IN, "true");
    command.env_remove("CONSUL_HTTP_SSL");
    for name in CLIENT_FILES {
        if variable(name).is_some_and(|file| !Path::new(&file).exists()) {
            command.env_remove(name);
        }
    }
}

/// Starts a shell that kills the agent if convene dies. The kernel does this too, as
/// [`become_agent`] asks it to. But it forgets that if the agent's file has capabilities, or if the
/// agent changes its user. The shell waits until convene writes a line, or until convene's end
/// closes the pipe. PID 1 needs no guard, since the kernel ends its container.
fn guard(agent: u32) -> Option<ChildStdin> {
    if std::process::id() == 1 {
        return None;
    }
    let mut shell = Command::new("sh");
    shell.args(["-c", "read -r line || kill -9 \"$0\"", &agent.to_string()]);
    shell
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    shell.process_group(0).spawn().ok()?.stdin
}

/// Replaces convene by the command, and returns only if this fails.
pub fn exec(words: &[OsString], launch: Launch) -> Failure {
    let variable = (launch == Launch::Prepared).then_some((PREPARED, "true"));
    convene_report::log::flush();
    match split(words) {
        Ok((program, arguments)) => not_started(
            program,
            &Command::new(program).args(arguments).envs(variable).exec(),
        ),
        Err(failure) => failure,
    }
}

/// Replaces this process by the agent. If convene dies, the kernel kills the agent. Otherwise the
/// agent would keep its ports, and the next start would fail. `commands::entrypoint` calls this in
/// the process that [`Process::start`] creates.
pub fn become_agent(words: &[OsString]) -> Failure {
    linux::end_with_parent();
    exec(words, Launch::Unchanged)
}

/// Fails if the command cannot be executed. Called before convene writes any files, so that a
/// mistyped command leaves none.
pub fn find(words: &[OsString]) -> Result<(), Failure> {
    let (program, _) = split(words)?;
    let path = std::env::var_os("PATH").unwrap_or_default();
    let candidates: Vec<PathBuf> = if program.as_encoded_bytes().contains(&b'/') {
        vec![program.into()]
    } else {
        std::env::split_paths(&path)
            .map(|directory| directory.join(program))
            .collect()
    };
    let files: Vec<&PathBuf> = candidates.iter().filter(|file| file.is_file()).collect();
    if files
        .iter()
        .any(|file| access(file.as_path(), AccessFlags::X_OK).is_ok())
    {
        return Ok(());
    }
    let error = if files.is_empty() {
        Errno::ENOENT
    } else {
        Errno::EACCES
    };
    Err(not_started(program, &error.into()))
}

fn split(words: &[OsString]) -> Result<(&OsStr, &[OsString]), Failure> {
    let (program, arguments) = words
        .split_first()
        .ok_or_else(|| Failure::new(Reason::InvalidConfiguration, "no command was given"))?;
    Ok((program, arguments))
}

fn not_started(program: &OsStr, error: &io::Error) -> Failure {
    let reason = match error.kind() {
        ErrorKind::NotFound => Reason::CommandNotFound,
        ErrorKind::PermissionDenied => Reason::CommandNotExecutable,
        _ if error.raw_os_error() == Some(Errno::ENOEXEC as i32) => Reason::CommandNotExecutable,
        _ => Reason::CommandNotStarted,
    };
    Failure::new(
        reason,
        format!("could not start {}: {error}", program.display()),
    )
}
