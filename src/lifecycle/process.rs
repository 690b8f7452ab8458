//! Runs the agent as a child process and performs the duties of PID 1: forwarding signals, reaping
//! orphans, and preserving the exit code.

/// Linux-specific process handling. On other operating systems, this module contains stubs.
#[cfg_attr(not(target_os = "linux"), path = "process/not_linux.rs")]
mod linux;

use convene_consul::env_var;
use convene_report::{Failure, Reason};
use nix::errno::Errno;
use nix::sys::signal::{Signal, kill, killpg};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::{AccessFlags, Pid, access};
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::net::SocketAddr;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::LazyLock;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

/// The signals that a user or the kubelet may send, plus SIGCHLD for reaping children.
const SIGNALS: [Signal; 9] = {
    use Signal::*;
    [
        SIGTERM, SIGINT, SIGQUIT, SIGHUP, SIGUSR1, SIGUSR2, SIGCONT, SIGWINCH, SIGCHLD,
    ]
};

/// The environment variable that marks an agent as prepared, meaning that convene has already made
/// the start decision and rendered the config. If convene is also the image's entrypoint, the
/// variable stops that second convene from preparing the agent again.
pub const PREPARED_ENV_VAR: &str = "PREPARED_BY_CONVENE";

/// The environment variable that marks an agent as using the [stand-in API](super::run::stand_in), which
/// keeps it from dropping Raft log entries at startup.
pub const STAND_IN_ENV_VAR: &str = "STAND_IN_BY_CONVENE";

/// The `argv[0]` with which convene re-executes itself to become the agent.
pub const AGENT_ARGV0: &str = "convene-agent";
/// The environment variable and value that keep the agent in its process group, so that
/// [`Process::kill`] reaches it. The entrypoint of Consul's image runs under `dumb-init`, which
/// would otherwise start a new session.
const KEEP_PROCESS_GROUP: (&str, &str) = ("DUMB_INIT_SETSID", "0");
/// The environment variable in which systemd passes the socket for a `Type=notify` service.
const NOTIFY_SOCKET: &str = "NOTIFY_SOCKET";
/// The environment variables that point Consul's API client to files.
const CLIENT_FILE_ENV_VARS: [&str; 5] = [
    "CONSUL_HTTP_TOKEN_FILE",
    "CONSUL_CACERT",
    "CONSUL_CAPATH",
    "CONSUL_CLIENT_CERT",
    "CONSUL_CLIENT_KEY",
];

/// The exit code of a process that was killed, before the signal's number is added.
const KILLED_EXIT_CODE: u8 = 128;

/// The socket through which agents notify systemd. Its name can be bound only once, so all agents
/// of this process share it.
static NOTIFY_RELAY: LazyLock<Option<String>> =
    LazyLock::new(|| linux::forward_to_systemd(&env_var(NOTIFY_SOCKET)?).ok());

/// How a command is launched, which determines the environment variables it gets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Launch {
    /// Sets [`PREPARED_ENV_VAR`].
    Prepared,
    /// Like `Prepared`, and also points `CONSUL_HTTP_ADDR` to this address.
    WithStandIn(SocketAddr),
    /// Sets none of convene's variables.
    Unchanged,
}

/// The received signals, in order of arrival.
#[derive(Debug)]
pub struct SignalReceiver(mpsc::UnboundedReceiver<Signal>);

/// A child process in its own process group.
#[derive(Debug)]
pub struct Process {
    child: Child,
    pid: Pid,
    exit_code: Option<u8>,
    /// The stdin of the shell that [`spawn_watchdog`] started.
    watchdog: Option<ChildStdin>,
}

/// The exit code of a process that was killed by `signal`: 128 plus the signal number, as in
/// shells.
pub fn exit_code_of(signal: Signal) -> u8 {
    exit_code_of_number(signal as i32)
}

fn exit_code_of_number(signal: i32) -> u8 {
    KILLED_EXIT_CODE.saturating_add(u8::try_from(signal).unwrap_or_default())
}

impl SignalReceiver {
    /// Installs the signal handlers. Call this first, because the kernel drops any signal for which
    /// PID 1 has no handler.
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
    /// convene first re-executes itself under the name [`AGENT_ARGV0`]. That process sets a
    /// parent-death signal and then execs the command (see [`become_agent`]). The detour is needed
    /// because only a process itself can set that signal, and `pre_exec` requires `unsafe`.
    ///
    /// The command gets its own process group, so that Ctrl-C in a terminal reaches only convene.
    pub fn start(argv: &[OsString], launch: Launch) -> Result<Self, Failure> {
        let is_prepared = launch != Launch::Unchanged;
        let (program, _) = split_program(argv)?;
        let mut command = Command::new("/proc/self/exe");
        if let Launch::WithStandIn(address) = launch {
            redirect_api_client(&mut command, address);
        }
        let child = command
            .arg0(AGENT_ARGV0)
            .args(argv)
            .envs(is_prepared.then_some((PREPARED_ENV_VAR, "true")))
            .envs(is_prepared.then_some(KEEP_PROCESS_GROUP))
            .envs(NOTIFY_RELAY.as_ref().map(|socket| (NOTIFY_SOCKET, socket)))
            .process_group(0)
            .spawn()
            .map_err(|error| start_failure(program, &error))?;
        Ok(Self {
            pid: Pid::from_raw(child.id().cast_signed()),
            exit_code: None,
            watchdog: spawn_watchdog(child.id()),
            child,
        })
    }

    pub fn signal(&self, signal: Signal) {
        if self.exit_code.is_none() {
            let _ = kill(self.pid, signal);
        }
    }

    /// Sends a signal to the process and its process group.
    pub fn signal_group(&self, signal: Signal) {
        if self.exit_code.is_none() {
            let _ = killpg(self.pid, signal);
        }
    }

    /// Kills the process and its process group.
    pub fn kill(&self) {
        let _ = killpg(self.pid, Signal::SIGKILL);
    }

    /// Whether every process in the group has exited.
    pub fn is_gone(&mut self) -> bool {
        self.reap().is_some() && killpg(self.pid, None) == Err(Errno::ESRCH)
    }

    /// Reaps all exited children. Returns the agent's exit code once it has exited.
    ///
    /// As PID 1, convene inherits every orphan, such as the children of a health check script.
    /// Unless they are reaped, zombies accumulate until the container runs out of PIDs.
    pub fn reap(&mut self) -> Option<u8> {
        loop {
            // Wait for the agent through std first. For a child that a real-time signal killed, nix
            // reaps the child but returns EINVAL instead of its PID.
            if self.exit_code.is_none() {
                match self.child.try_wait() {
                    Ok(None) => {}
                    Ok(Some(status)) => self.record_exit(match status.code() {
                        Some(code) => u8::try_from(code).unwrap_or_default(),
                        None => exit_code_of_number(status.signal().unwrap_or_default()),
                    }),
                    // The agent exited just after the previous check, and nix lost its status.
                    Err(_) => self.record_exit(KILLED_EXIT_CODE),
                }
            }
            match waitpid(None, Some(WaitPidFlag::WNOHANG)) {
                Ok(WaitStatus::Exited(pid, code)) if pid == self.pid => {
                    self.record_exit(u8::try_from(code).unwrap_or_default());
                }
                Ok(WaitStatus::Signaled(pid, signal, _)) if pid == self.pid => {
                    self.record_exit(exit_code_of(signal));
                }
                Ok(WaitStatus::StillAlive) => return self.exit_code,
                Ok(_) | Err(Errno::EINTR | Errno::EINVAL) => {}
                Err(_) => return self.exit_code,
            }
        }
    }

    fn record_exit(&mut self, code: u8) {
        self.exit_code = Some(code);
        // Dismiss the watchdog, because the agent's PID may now be reused.
        if let Some(mut watchdog) = self.watchdog.take() {
            let _ = watchdog.write_all(b"\n");
        }
    }
}

/// Points Consul's API client to a plain HTTP server at `address`. Variables that refer to missing
/// files are removed, because the client would fail on them. The other variables stay, because a
/// wrapper script may need them.
fn redirect_api_client(command: &mut Command, address: SocketAddr) {
    command.env("CONSUL_HTTP_ADDR", format!("http://{address}"));
    command.env(STAND_IN_ENV_VAR, "true");
    command.env_remove("CONSUL_HTTP_SSL");
    for name in CLIENT_FILE_ENV_VARS {
        if env_var(name).is_some_and(|file| !Path::new(&file).exists()) {
            command.env_remove(name);
        }
    }
}

/// Starts a shell that kills the agent and its process group if convene dies.
///
/// This backs up the parent-death signal from [`become_agent`], which the kernel clears if a
/// wrapper forks, the agent's binary has file capabilities, or the agent changes its user. The
/// shell exits quietly when convene writes a line, and kills the agent when the pipe closes without
/// one. PID 1 needs no watchdog, because its exit terminates the whole container.
fn spawn_watchdog(agent_pid: u32) -> Option<ChildStdin> {
    if std::process::id() == 1 {
        return None;
    }
    let mut shell = Command::new("sh");
    shell.args([
        "-c",
        "read -r line || kill -9 \"-$0\" \"$0\"",
        &agent_pid.to_string(),
    ]);
    shell
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    shell.process_group(0).spawn().ok()?.stdin
}

/// Replaces this process with the command. Returns only on failure.
pub fn exec(argv: &[OsString], launch: Launch) -> Failure {
    let prepared_env = (launch == Launch::Prepared).then_some((PREPARED_ENV_VAR, "true"));
    convene_report::log::flush();
    match split_program(argv) {
        Ok((program, arguments)) => start_failure(
            program,
            &Command::new(program)
                .args(arguments)
                .envs(prepared_env)
                .exec(),
        ),
        Err(failure) => failure,
    }
}

/// Replaces this process with the agent, and has the kernel kill it if convene dies. An orphaned
/// agent would keep its ports, and the next start would fail. `commands::entrypoint` calls this in
/// the process that [`Process::start`] spawns.
pub fn become_agent(argv: &[OsString]) -> Failure {
    linux::kill_on_parent_death();
    exec(argv, Launch::Unchanged)
}

/// Fails if the command cannot be executed. Called before convene writes any files, so that a
/// mistyped command leaves no files behind.
pub fn check_executable(argv: &[OsString]) -> Result<(), Failure> {
    let (program, _) = split_program(argv)?;
    find_executable(program).map(drop)
}

/// Whether the program is a script, as opposed to a binary.
pub fn is_script(program: &OsStr) -> bool {
    let mut start = [0; 2];
    find_executable(program).is_ok_and(|path| {
        let read = File::open(path).and_then(|mut file| file.read_exact(&mut start));
        read.is_ok() && start == *b"#!"
    })
}

fn find_executable(program: &OsStr) -> Result<PathBuf, Failure> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let candidates: Vec<PathBuf> = if program.as_encoded_bytes().contains(&b'/') {
        vec![program.into()]
    } else {
        std::env::split_paths(&path)
            .map(|directory| directory.join(program))
            .collect()
    };
    let files: Vec<&PathBuf> = candidates.iter().filter(|file| file.is_file()).collect();
    if let Some(file) = files
        .iter()
        .find(|file| access(file.as_path(), AccessFlags::X_OK).is_ok())
    {
        return Ok((*file).clone());
    }
    let error = if files.is_empty() {
        Errno::ENOENT
    } else {
        Errno::EACCES
    };
    Err(start_failure(program, &error.into()))
}

fn split_program(argv: &[OsString]) -> Result<(&OsStr, &[OsString]), Failure> {
    let (program, arguments) = argv
        .split_first()
        .ok_or_else(|| Failure::new(Reason::InvalidConfiguration, "no command was given"))?;
    Ok((program, arguments))
}

fn start_failure(program: &OsStr, error: &io::Error) -> Failure {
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
