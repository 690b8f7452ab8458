//! Finds running agents through `/proc` and parses their commands.

use super::{AgentCommand, RENDERED_CONFIG, RenderedFile};
use crate::config::{AgentConfig, DEFAULT_DATA_DIR};
use crate::{env_var, is_descendant, proc_entries};
use nix::unistd::Pid;
use serde_json::Value;
use std::ffi::{OsStr, OsString};
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

/// The unit of a process's start time in `/proc`, in milliseconds.
const TICK_MS: u64 = 10;
/// How long after its start a process may take to read its config files. The entrypoint of Consul's
/// image writes `local.json` during this time, which must not count as a config change.
const CONFIG_READ_DELAY: Duration = Duration::from_secs(1);

/// An agent process in this container or on this host.
pub struct RunningAgent {
    pub pid: Pid,
    pub data_dir: PathBuf,
    /// The command without the arguments that convene added.
    pub command: AgentCommand,
    /// The full command line.
    words: Vec<OsString>,
}

impl RunningAgent {
    /// Returns the agent that uses a data directory.
    pub fn find(data_dir: &Path) -> Option<Self> {
        Self::all_using(data_dir).next()
    }

    /// Like [`Self::find`], among the descendants of this process. With `hostPID`, the agents of
    /// other Pods are visible too, and their data directories can have the same path.
    pub fn find_descendant(data_dir: &Path) -> Option<Self> {
        Self::all_using(data_dir).find(|agent| is_descendant(agent.pid))
    }

    fn all_using(data_dir: &Path) -> impl Iterator<Item = Self> {
        let wanted_dir = fs::canonicalize(data_dir).unwrap_or_else(|_| data_dir.to_owned());
        running_agents().filter(move |agent| agent.data_dir == wanted_dir)
    }

    /// Returns the effective config, including the settings that convene added.
    pub fn all_settings(&self) -> Option<AgentConfig> {
        let directory = self.command.directory.clone();
        let command =
            AgentCommand::read_in(self.words.clone(), directory, &env_var, RenderedFile::Read);
        Some(command.ok()?.config)
    }

    /// Whether the agent persists its tokens only because of one occurrence of `flag`. An agent
    /// without ACLs persists none. `None` if a part of its config cannot be read.
    pub fn persists_tokens_only_by(&self, flag: &str) -> Option<bool> {
        let mut words = self.words.clone();
        if let Some(index) = words.iter().position(|word| word == flag) {
            words.remove(index);
        }
        let (_, without) =
            AgentCommand::parse_running_command(words, self.command.directory.clone())?;
        let config = &self.command.config;
        let persists_tokens = config.acls_enabled() == Some(true) && config.persists_tokens();
        (self.command.read_errors.is_empty() && without.read_errors.is_empty())
            .then(|| persists_tokens && !without.config.persists_tokens())
    }

    /// Whether this server leaves the cluster on SIGINT.
    pub fn leaves_on_interrupt(&self) -> bool {
        self.all_settings()
            .is_some_and(|settings| settings.boolean("skip_leave_on_interrupt") == Some(false))
    }

    /// Parses a process's `/proc` directory. Returns `None` if it is not an agent that persists
    /// data, or if it runs in a container whose data directory does not exist here.
    fn from_process(process: &Path) -> Option<Self> {
        let pid = Pid::from_raw(process.file_name()?.to_str()?.parse().ok()?);
        let words = read_strings(&process.join("cmdline"))?;
        // Match only the agent's own process, not a wrapper such as convene, which has `agent`
        // later in its command line.
        if words.get(1).is_none_or(|word| word != "agent") {
            return None;
        }
        let directory = fs::read_link(process.join("cwd")).ok();
        let (data_dir, mut command) =
            AgentCommand::parse_running_command(words.clone(), directory)?;
        // A host's `/proc` also lists the processes of its containers, such as the Pods of a kind
        // cluster. A missing directory alone is not enough: `kubectl debug` has no volumes either.
        if !data_dir.exists() && is_in_nested_pid_namespace(process) {
            return None;
        }
        command.is_config_current = started_at(process).is_some_and(|started| {
            are_unmodified_since(&command.files, started + CONFIG_READ_DELAY)
        });
        command.persists_data.then_some(Self {
            pid,
            data_dir,
            command,
            words,
        })
    }
}

impl AgentCommand {
    /// Returns the data directory, or else the default. Symlinks are resolved if it exists.
    pub(super) fn canonical_data_dir(&self) -> PathBuf {
        let path = self.config.path("data_dir").unwrap_or(DEFAULT_DATA_DIR);
        fs::canonicalize(path).unwrap_or_else(|_| path.into())
    }

    /// Parses a running agent's command, and also returns its data directory. If the last argument
    /// is `-hcl=` with the content of convene's rendered config file, convene added it. That
    /// argument contains no user settings, so it is dropped.
    fn parse_running_command(
        words: Vec<OsString>,
        directory: Option<PathBuf>,
    ) -> Option<(PathBuf, Self)> {
        let as_json = |text: &[u8]| serde_json::from_slice::<Value>(text).ok();
        let read = |words: &[OsString]| {
            let agent = Self::read_in(
                words.to_vec(),
                directory.clone(),
                &env_var,
                RenderedFile::Skip,
            )
            .ok()?;
            Some((agent.canonical_data_dir(), agent))
        };
        // Parse the command without its last argument first. In the usual case that convene added
        // the argument, this reads the config files only once, which matters because every exec
        // probe calls this function.
        if let Some((last_word, other_words)) = words.split_last()
            && let Some(flag_json) = last_word
                .as_bytes()
                .strip_prefix(b"-hcl=")
                .and_then(as_json)
            && let Some((data_dir, mut agent)) = read(other_words)
            && let Ok(rendered_json) = fs::read(data_dir.join(RENDERED_CONFIG))
            && as_json(&rendered_json) == Some(flag_json)
        {
            agent.rendered_config = Some(data_dir.join(RENDERED_CONFIG));
            return Some((data_dir, agent));
        }
        read(&words)
    }
}

/// Reads a process's `cmdline` or `environ`.
pub(super) fn read_strings(file: &Path) -> Option<Vec<OsString>> {
    let bytes = fs::read(file).ok()?;
    let strings = bytes.strip_suffix(&[0])?.split(|byte| *byte == 0);
    Some(strings.map(|it| OsStr::from_bytes(it).to_owned()).collect())
}

/// Returns the running agents that persist data.
pub(super) fn running_agents() -> impl Iterator<Item = RunningAgent> {
    proc_entries().filter_map(|process| RunningAgent::from_process(&process))
}

/// Returns the running agent's data directory and command. `data_dir` selects among several agents
/// on one host. Returns `None` if there is no match, or more than one.
pub fn running_agent(data_dir: Option<&Path>) -> Option<(PathBuf, AgentCommand)> {
    let wanted_dir = data_dir.and_then(|wanted_dir| fs::canonicalize(wanted_dir).ok());
    let mut agents: Vec<_> = running_agents()
        .filter(|agent| wanted_dir.as_ref().is_none_or(|dir| *dir == agent.data_dir))
        .collect();
    let last = agents.pop()?;
    let is_unambiguous = agents.iter().all(|other| other.data_dir == last.data_dir);
    is_unambiguous.then_some((last.data_dir, last.command))
}

/// Whether a process runs in a PID namespace below this process's. False if that is unknown.
pub(super) fn is_in_nested_pid_namespace(process: &Path) -> bool {
    // `NSpid` lists a PID for each nested namespace. Unlike `ns/pid`, any user may read it.
    let depth = |process: &Path| {
        let status = fs::read_to_string(process.join("status")).ok()?;
        let pids = status
            .lines()
            .find_map(|line| line.strip_prefix("NSpid:"))?;
        Some(pids.split_whitespace().count())
    };
    depth(process)
        .zip(depth(Path::new("/proc/self")))
        .is_some_and(|(depth, own_depth)| depth > own_depth)
}

/// Returns a process's start time, which the kernel reports relative to boot.
fn started_at(process: &Path) -> Option<SystemTime> {
    let stat = fs::read_to_string(process.join("stat")).ok()?;
    // `starttime` is field 22. Field 2 is the parenthesized command name, which may contain spaces.
    let ticks = stat.rsplit_once(')')?.1.split_whitespace().nth(19)?;
    let uptime = fs::read_to_string("/proc/uptime").ok()?;
    let uptime = Duration::try_from_secs_f64(uptime.split(' ').next()?.parse().ok()?).ok()?;
    let since_boot = Duration::from_millis(ticks.parse::<u64>().ok()? * TICK_MS);
    SystemTime::now().checked_sub(uptime.saturating_sub(since_boot))
}

/// Whether none of these files has changed since `time`.
fn are_unmodified_since(files: &[PathBuf], time: SystemTime) -> bool {
    files.iter().all(|file| {
        let modified = fs::metadata(file).and_then(|file| file.modified());
        modified.is_ok_and(|modified| modified <= time)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rendered_flag_is_excluded_from_user_settings() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        let data_dir = format!("-data-dir={}", path.display());
        let rendered_json = r#"{"advertise_addr":"10.0.0.1","retry_join":[]}"#;
        fs::create_dir(path.join("convene")).unwrap();
        for (file_content, expected) in [(rendered_json, None), ("{}", Some("10.0.0.1"))] {
            fs::write(path.join(RENDERED_CONFIG), file_content).unwrap();
            let hcl_flag = format!("-hcl={rendered_json}");
            let words = ["consul", "agent", &data_dir, &hcl_flag].map(OsString::from);
            let config = AgentCommand::parse_running_command(words.to_vec(), None)
                .unwrap()
                .1
                .config;
            assert_eq!(config.text("advertise_addr"), expected);
            assert_eq!(config.path("data_dir"), path.to_str());
        }
    }

    #[test]
    fn detects_file_modified_after_process_start() {
        let started = started_at(Path::new("/proc/self")).unwrap();
        let file = tempfile::NamedTempFile::new().unwrap();
        let files = [file.path().to_owned()];
        assert!(!are_unmodified_since(&files, started - CONFIG_READ_DELAY));
        // The test binary was built before it started.
        let program = [std::env::current_exe().unwrap()];
        assert!(are_unmodified_since(&program, started + CONFIG_READ_DELAY));
        assert!(!are_unmodified_since(
            &["/missing".into()],
            SystemTime::now()
        ));
    }
}
