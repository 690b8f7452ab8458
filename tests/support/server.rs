//! Runs a Consul server or client under `convene` as a local process, with its own loopback
//! address, data directory and environment.

pub use crate::address::{new_ip, new_port};
use crate::agent::{AgentApi, SharedToken};
use crate::command::convene;
use crate::kubernetes::{Kubernetes, NAMESPACE};
use crate::process::kill_with_descendants;
pub use crate::process::{descendants, has_exited};
use crate::wait::until;
use crate::whole_state::{Acls, WholeState};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use std::fs::{self, File, Permissions};
use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tempfile::TempDir;

/// The request timeout. Without a leader, Consul holds a request for 7 s.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Consul config for tests: fast elections, fast leaves and no unused ports.
const TUNING: &str = r#"
performance { raft_multiplier = 1, leave_drain_time = "100ms" }
autopilot { server_stabilization_time = "100ms" }
ports { dns = -1, grpc = -1, grpc_tls = -1, serf_wan = -1 }
disable_update_check = true
"#;
/// The directory with fake agents and wrappers.
pub const BIN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/bin");
/// The files that receive the output of a server's processes.
const LOGS: [&str; 2] = ["stdout", "stderr"];
/// How many lines of each log a failed test prints.
const LOG_TAIL_LINES: usize = 12;

/// A Consul server or client. Dropping it kills its processes. If the test has failed, it also
/// prints the end of their logs and keeps its directory.
pub struct LocalServer {
    pub name: String,
    pub ip: IpAddr,
    pub data: PathBuf,
    /// The ACL token of the test's own requests. convene does not get it.
    pub token: &'static str,
    directory: TempDir,
    variables: Vec<(String, String)>,
    process: Option<Child>,
    /// Whether the test has sent the process a signal, after which it may exit.
    was_signalled: AtomicBool,
    /// The lengths of stdout and stderr when the latest process started.
    log_offsets: [usize; 2],
}

impl LocalServer {
    /// Creates a server with an empty volume, without starting it.
    pub fn new(name: &str) -> Self {
        let directory = TempDir::with_prefix("convene-").unwrap();
        // The agent may run as another user, so the directory must be world-readable.
        fs::set_permissions(directory.path(), Permissions::from_mode(0o755)).unwrap();
        let data = directory.path().join("data");
        fs::create_dir(&data).unwrap();
        // In a shared TMPDIR, another test's snapshot would look like a restore in progress.
        fs::create_dir(directory.path().join("scratch")).unwrap();
        fs::write(directory.path().join("tuning.hcl"), TUNING).unwrap();
        Self {
            name: name.to_owned(),
            ip: new_ip(),
            data,
            token: "",
            directory,
            variables: Vec::new(),
            process: None,
            was_signalled: AtomicBool::new(false),
            log_offsets: [0; 2],
        }
    }

    /// Sets an environment variable for all processes started after this call.
    pub fn set(&mut self, name: &str, value: &str) -> &mut Self {
        self.variables.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Uses a shell script as the agent. The script receives the agent's arguments in `$@`.
    pub fn fake_agent(&mut self, script: &str) -> &mut Self {
        let path = std::env::var("PATH").unwrap_or_default();
        self.set("PATH", &format!("{BIN}:{path}"))
            .set("FAKE_AGENT", script)
    }

    /// Simulates a Pod that can reach neither the Kubernetes API nor DNS.
    pub fn in_namespace(&mut self, namespace: &str) -> &mut Self {
        let unreachable_nameserver = format!("{}:53", self.ip);
        self.set("POD_NAMESPACE", namespace)
            .set("CONVENE_NAMESERVER", &unreachable_nameserver)
    }

    /// Simulates a Pod that uses this mock API server.
    pub fn in_kubernetes(&mut self, kubernetes: &Kubernetes) -> &mut Self {
        let file = self.file("kubeconfig");
        fs::write(&file, kubernetes.kubeconfig()).unwrap();
        self.set("KUBECONFIG", &file.display().to_string())
            .set("POD_NAMESPACE", NAMESPACE)
    }

    /// Returns the path of a scratch file outside the data directory.
    pub fn file(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Returns a `convene` command with these arguments and this server's environment variables.
    pub fn convene<W: AsRef<std::ffi::OsStr>>(&self, args: impl IntoIterator<Item = W>) -> Command {
        let mut command = Command::new(convene());
        command.args(args).stdin(Stdio::null()).env_clear();
        command.env("PATH", std::env::var_os("PATH").unwrap_or_default());
        // `kubectl` keeps its cache in `HOME`.
        command.env("HOME", self.directory.path());
        command.env("TMPDIR", self.file("scratch"));
        // With fewer garbage collections, Consul needs less CPU time to start.
        command.env("GOGC", "400");
        command
            .env("POD_NAME", &self.name)
            .env("POD_IP", self.ip.to_string());
        command
            .env("CONVENE_LOG_FORMAT", "json")
            .env("CONVENE_DATA_DIR", &self.data);
        command.envs(self.variables.iter().map(|(name, value)| (name, value)));
        command
    }

    /// Returns the command line of a real agent with `extra_flags` appended. The agent is a client
    /// unless `extra_flags` includes `-server`.
    pub fn consul(&self, consul: &Path, extra_flags: &[&str]) -> Vec<String> {
        let file = self.file("tuning.hcl");
        let mut args = vec![consul.display().to_string(), "agent".to_owned()];
        args.extend([
            format!("-bind={}", self.ip),
            format!("-client={}", self.ip),
            format!("-config-file={}", file.display()),
        ]);
        args.push(format!("-data-dir={}", self.data.display()));
        args.extend(extra_flags.iter().map(|word| (*word).to_owned()));
        args
    }

    /// Starts `convene run OPTIONS -- AGENT`.
    pub fn run<W: AsRef<str>>(&mut self, options: &[&str], agent: &[W]) {
        let agent = agent.iter().map(AsRef::as_ref);
        let command = self.convene(
            ["run"]
                .iter()
                .chain(options)
                .copied()
                .chain(["--"])
                .chain(agent),
        );
        self.spawn(command);
    }

    /// Starts an agent without convene. `extra_flags` is passed to [`Self::consul`].
    pub fn run_plain(&mut self, consul: &Path, extra_flags: &[&str]) {
        let mut command = Command::new(consul);
        command.args(&self.consul(consul, extra_flags)[1..]);
        self.spawn(command);
    }

    /// Starts a command as this server's process.
    pub fn spawn(&mut self, mut command: Command) {
        assert!(self.process.is_none(), "{} is already running", self.name);
        self.was_signalled.store(false, Relaxed);
        self.log_offsets = LOGS.map(|name| self.read_log(name, 0).len());
        let open = |name: &str| {
            File::options()
                .create(true)
                .append(true)
                .open(self.file(name))
                .unwrap()
        };
        self.process = Some(
            command
                .stdout(open("stdout"))
                .stderr(open("stderr"))
                .spawn()
                .unwrap(),
        );
    }

    /// Waits for the process to exit. Returns its exit code, or the negated signal number if a
    /// signal terminated it.
    #[track_caller]
    pub fn wait_for_exit(&mut self) -> i32 {
        use std::os::unix::process::ExitStatusExt;
        // Keep the process until it has exited, so that it is killed if the wait times out.
        let process = self.process.as_mut().unwrap();
        let status = until(&format!("{}: process exit", self.name), || {
            process.try_wait().unwrap()
        });
        self.process = None;
        status
            .code()
            .unwrap_or_else(|| -status.signal().unwrap_or_default())
    }

    /// Runs `convene run OPTIONS -- AGENT` to completion and returns the exit code.
    pub fn run_to_exit<W: AsRef<str>>(&mut self, options: &[&str], agent: &[W]) -> i32 {
        self.run(options, agent);
        self.wait_for_exit()
    }

    /// Sends a signal to convene.
    pub fn signal(&self, signal: Signal) {
        self.was_signalled.store(true, Relaxed);
        kill(self.pid(), signal).unwrap();
    }

    /// Sends SIGTERM, as the kubelet does, and returns the exit code.
    pub fn stop(&mut self) -> i32 {
        self.signal(Signal::SIGTERM);
        self.wait_for_exit()
    }

    /// Kills convene and its agent, like a power loss.
    pub fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            let pids = kill_with_descendants(Pid::from_raw(process.id().cast_signed()));
            until("the killed process to exit", || process.try_wait().unwrap());
            // The agent's ports are not released until its last thread has exited.
            until("all processes to exit", || {
                pids.iter().all(|pid| has_exited(*pid)).then_some(())
            });
        }
    }

    /// Sends a signal to convene and its agent.
    pub fn signal_all(&self, signal: Signal) {
        self.was_signalled.store(true, Relaxed);
        descendants(self.pid())
            .iter()
            .for_each(|pid| _ = kill(*pid, signal));
    }

    /// Empties the data directory of a stopped server.
    pub fn wipe(&self) {
        fs::remove_dir_all(&self.data).unwrap();
        fs::create_dir(&self.data).unwrap();
    }

    /// Returns how many log lines have this reason.
    pub fn count(&self, reason: &str) -> usize {
        self.log()
            .iter()
            .filter(|line| line["reason"] == reason)
            .count()
    }

    /// Returns how many log lines have this reason and mention `setting` in their message.
    pub fn count_mentioning(&self, reason: &str, setting: &str) -> usize {
        let mentions_setting = |line: &Value| line["message"].as_str().unwrap().contains(setting);
        let log = self.log();
        let lines = log.iter().filter(|line| line["reason"] == reason);
        lines.filter(|line| mentions_setting(line)).count()
    }

    /// Whether the server's process is running.
    pub fn is_running(&self) -> bool {
        self.process.is_some() && !has_exited(self.pid())
    }

    pub fn pid(&self) -> Pid {
        Pid::from_raw(self.process.as_ref().unwrap().id().cast_signed())
    }

    /// Returns everything that convene and the agent printed.
    pub fn output(&self) -> String {
        LOGS.map(|name| self.read_log(name, 0)).concat()
    }

    /// Like [`Self::output`], but omits what this server's earlier processes printed.
    pub fn output_since_start(&self) -> String {
        LOGS.iter()
            .zip(self.log_offsets)
            .map(|(name, offset)| self.read_log(name, offset))
            .collect()
    }

    fn read_log(&self, name: &str, offset: usize) -> String {
        let bytes = fs::read(self.file(name)).unwrap_or_default();
        String::from_utf8_lossy(&bytes)[offset..].to_owned()
    }

    /// Returns convene's JSON log lines.
    pub fn log(&self) -> Vec<Value> {
        json_lines(&self.read_log("stderr", 0))
    }

    /// Like [`Self::log`], but omits the lines of this server's earlier processes.
    pub fn log_since_start(&self) -> Vec<Value> {
        json_lines(&self.read_log("stderr", self.log_offsets[1]))
    }

    /// Returns the first log line with this reason.
    pub fn logged(&self, reason: &str) -> Option<Value> {
        self.log().into_iter().find(|line| line["reason"] == reason)
    }

    /// Waits until the latest process has logged a line with this reason, and returns that line.
    /// Panics immediately if the process exits without logging it.
    #[track_caller]
    pub fn until_logged(&self, reason: &str) -> Value {
        self.until(reason, || {
            let was_running = self.is_running();
            let line = self
                .log_since_start()
                .into_iter()
                .find(|line| line["reason"] == reason);
            assert!(
                was_running || line.is_some(),
                "{} exited without logging {reason}",
                self.name
            );
            line
        })
    }

    /// Polls `condition` until it returns a value. Panics immediately if this server's process
    /// exits on its own first. Dropping the server then prints its output.
    #[track_caller]
    pub fn until<T>(&self, what: &str, mut condition: impl FnMut() -> Option<T>) -> T {
        let what = format!("{}: {what}", self.name);
        until(&what, || {
            // Check this first, because the process may meet the condition just before it exits.
            let has_exited = self.process.is_some() && has_exited(self.pid());
            let value = condition();
            assert!(
                value.is_some() || !has_exited || self.was_signalled.load(Relaxed),
                "the process exited while the test was waiting for {what}"
            );
            value
        })
    }

    /// Reads a JSON file in the data directory. Returns null if it is missing or invalid.
    pub fn json(&self, name: &str) -> Value {
        fs::read(self.data.join(name))
            .ok()
            .and_then(|text| serde_json::from_slice(&text).ok())
            .unwrap_or_default()
    }

    /// Reads the configuration that convene wrote for the agent.
    pub fn rendered_config(&self) -> Value {
        self.json("convene/agent.json")
    }

    /// Returns a client of this server's agent.
    pub fn agent(&self) -> AgentApi {
        AgentApi {
            token: SharedToken::new(self.token),
            ..AgentApi::new(self.ip, 8500, REQUEST_TIMEOUT)
        }
    }

    /// Sends one GET request to the agent. Returns null if it fails, as it can during an election.
    pub fn get(&self, path: &str) -> Value {
        self.agent().get(path).unwrap_or_default()
    }

    /// Stores one object of each kind, and waits until this server has them; see [`WholeState`].
    pub fn store_whole_state(&self) -> WholeState {
        let agent = self.agent();
        let state = self.store_without_large_value().with_large_value(&agent);
        agent.catch_up();
        state
    }

    /// Like [`Self::store_whole_state`], but omits the chunked KV value, which a recovery cannot
    /// preserve once the agent has stopped.
    pub fn store_without_large_value(&self) -> WholeState {
        let agent = self.agent();
        let state = self.until("the test data to be stored", || {
            WholeState::store(Acls::Off, &agent)
        });
        agent.catch_up();
        state
    }

    /// Asserts that this server's local state contains all of `state`.
    #[track_caller]
    pub fn assert_has(&self, state: &WholeState) {
        state.assert_on(&[self.agent()]);
    }

    /// Writes a KV entry, and waits until this server has it. Consul's acknowledgement only means
    /// that some majority has it. The write is retried, because an election can start at any time.
    #[track_caller]
    pub fn put(&self, key: &str, value: &str) {
        let agent = self.agent();
        self.until(key, || agent.put(key, value).then_some(()));
        self.until(key, || agent.has_value(key, value).then_some(()));
    }

    /// Waits until this server's local state contains the KV entry.
    #[track_caller]
    pub fn until_key(&self, key: &str) {
        self.until(key, || self.agent().has(key).then_some(()));
    }

    /// Returns the address of the leader that this server reports.
    pub fn leader(&self) -> Option<IpAddr> {
        self.agent().leader()
    }

    /// Waits until this server reports a leader, and returns its address.
    #[track_caller]
    pub fn until_leader(&self) -> IpAddr {
        self.until("a leader", || self.leader())
    }

    /// Waits until this server reports no leader. A request that fails does not count.
    #[track_caller]
    pub fn until_no_leader(&self) {
        self.until("the loss of the leader", || {
            (self.get("/v1/status/leader") == "").then_some(())
        });
    }

    /// Returns the sorted names of the voters in the leader's Raft configuration. Waits for a
    /// leader if there is none.
    pub fn voters(&self) -> Vec<String> {
        let voters = self.until("the leader's configuration", || self.agent().voters());
        voters.into_iter().map(|voter| voter.name).collect()
    }
}

impl Drop for LocalServer {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.directory.disable_cleanup(true);
            for name in LOGS {
                let log = self.read_log(name, 0);
                let lines: Vec<&str> = log.lines().collect();
                let tail = lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n");
                if !tail.is_empty() {
                    let path = self.file(name);
                    println!("--- {}, end of {} ---\n{tail}", self.name, path.display());
                }
            }
        }
        self.kill();
    }
}

fn json_lines(text: &str) -> Vec<Value> {
    text.lines().flat_map(serde_json::from_str).collect()
}
