//! Runs a Consul server or client under `convene` as a local process, with its own loopback
//! address, data directory and environment.

use crate::agent::AgentApi;
use crate::command::convene;
use crate::kubernetes::{Kubernetes, NAMESPACE};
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
use std::sync::atomic::{AtomicU16, Ordering};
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
/// How many /24 loopback networks each test process can use.
const NETWORKS: u16 = 8;

/// Returns a loopback address that no other test uses, even in another process.
pub fn new_ip() -> IpAddr {
    // The process ID selects the networks, and a counter selects the address within them.
    static NEXT_NUMBER: AtomicU16 = AtomicU16::new(0);
    let number = NEXT_NUMBER.fetch_add(1, Ordering::Relaxed);
    assert!(
        number < NETWORKS * 254,
        "out of loopback addresses: increase NETWORKS"
    );
    let network = std::process::id() * u32::from(NETWORKS) + u32::from(number / 254);
    IpAddr::from([
        127,
        1 + (network / 256 % 250) as u8,
        (network % 256) as u8,
        1 + (number % 254) as u8,
    ])
}

/// A Consul server or client. Dropping it kills its processes, and prints their output if the test
/// is panicking.
pub struct LocalServer {
    pub name: String,
    pub ip: IpAddr,
    pub data: PathBuf,
    directory: TempDir,
    variables: Vec<(String, String)>,
    process: Option<Child>,
}

impl LocalServer {
    /// Creates a server with an empty volume, without starting it.
    pub fn new(name: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        // The agent may run as another user, so the directory must be world-readable.
        fs::set_permissions(directory.path(), Permissions::from_mode(0o755)).unwrap();
        let data = directory.path().join("data");
        fs::create_dir(&data).unwrap();
        fs::write(directory.path().join("tuning.hcl"), TUNING).unwrap();
        Self {
            name: name.to_owned(),
            ip: new_ip(),
            data,
            directory,
            variables: Vec::new(),
            process: None,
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
    pub fn wait_for_exit(&mut self) -> i32 {
        use std::os::unix::process::ExitStatusExt;
        let mut process = self.process.take().unwrap();
        let status = self.until("process exit", || process.try_wait().unwrap());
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
            let pids = descendants(Pid::from_raw(process.id().cast_signed()));
            pids.iter().for_each(|pid| _ = kill(*pid, Signal::SIGKILL));
            process.wait().unwrap();
            // The agent's ports are not released until its last thread has exited.
            until("all processes to exit", || {
                pids.iter().all(|pid| has_exited(*pid)).then_some(())
            });
        }
    }

    /// Sends a signal to convene and its agent.
    pub fn signal_all(&self, signal: Signal) {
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
        ["stdout", "stderr"]
            .map(|name| fs::read_to_string(self.file(name)).unwrap_or_default())
            .concat()
    }

    /// Returns convene's JSON log lines.
    pub fn log(&self) -> Vec<Value> {
        let text = fs::read_to_string(self.file("stderr")).unwrap_or_default();
        text.lines()
            .filter_map(|line| serde_json::from_str(line).ok())
            .collect()
    }

    /// Returns the first log line with this reason.
    pub fn logged(&self, reason: &str) -> Option<Value> {
        self.log().into_iter().find(|line| line["reason"] == reason)
    }

    /// Waits for a log line with this reason and returns it. Panics immediately if the process
    /// exits without logging it.
    pub fn until_logged(&self, reason: &str) -> Value {
        self.until(reason, || {
            let was_running = self.is_running();
            let line = self.logged(reason);
            assert!(
                was_running || line.is_some(),
                "{} exited without logging {reason}",
                self.name
            );
            line
        })
    }

    /// Polls `condition` until it returns a value. A timeout reports this server's name.
    pub fn until<T>(&self, what: &str, condition: impl FnMut() -> Option<T>) -> T {
        until(&format!("{}: {what}", self.name), condition)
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
        AgentApi::new(self.ip, 8500, REQUEST_TIMEOUT)
    }

    /// Sends a GET request to the agent. Returns null if it fails.
    pub fn get(&self, path: &str) -> Value {
        self.agent().get(path).unwrap_or_default()
    }

    /// Stores one object of each kind; see [`WholeState`].
    pub fn store_whole_state(&self) -> WholeState {
        self.store_without_large_value()
            .with_large_value(&self.agent())
    }

    /// Like [`Self::store_whole_state`], but omits the chunked KV value, which a recovery cannot
    /// preserve once the agent has stopped.
    pub fn store_without_large_value(&self) -> WholeState {
        self.until("the test data to be stored", || {
            WholeState::store(Acls::Off, &self.agent())
        })
    }

    /// Asserts that this server's local state contains all of `state`.
    #[track_caller]
    pub fn assert_has(&self, state: &WholeState) {
        state.assert_on(&[self.agent()]);
    }

    /// Writes a KV entry, retrying until Consul acknowledges it. On a busy machine, an election can
    /// start at any time.
    pub fn put(&self, key: &str, value: &str) {
        self.until(key, || self.agent().put(key, value).then_some(()));
    }

    /// Waits until this server's local state contains the KV entry.
    pub fn until_key(&self, key: &str) {
        self.until(key, || self.agent().has(key).then_some(()));
    }

    /// Returns the address of the leader that this server reports.
    pub fn leader(&self) -> Option<IpAddr> {
        self.agent().leader()
    }

    /// Waits until this server reports no leader.
    pub fn until_no_leader(&self) {
        self.until("the loss of the leader", || {
            self.leader().is_none().then_some(())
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
            println!("--- output of {} ---\n{}", self.name, self.output());
        }
        self.kill();
    }
}

/// Returns a process and all of its descendants.
pub fn descendants(pid: Pid) -> Vec<Pid> {
    // /proc lists children per thread.
    let threads = fs::read_dir(format!("/proc/{pid}/task"))
        .into_iter()
        .flatten();
    let children: String = threads
        .filter_map(|thread| fs::read_to_string(thread.ok()?.path().join("children")).ok())
        .collect();
    let children = children
        .split_whitespace()
        .filter_map(|child| child.parse().ok())
        .map(Pid::from_raw);
    [pid]
        .into_iter()
        .chain(children.flat_map(descendants))
        .collect()
}

/// Whether the process has exited. A zombie counts as exited.
pub fn has_exited(pid: Pid) -> bool {
    let thread_count = fs::read_dir(format!("/proc/{pid}/task")).map_or(0, Iterator::count);
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    // The main thread can be a zombie while other threads are still running, so count them too.
    thread_count <= 1
        && stat
            .rsplit_once(") ")
            .is_none_or(|(_, state)| state.starts_with(['Z', 'X']))
}
