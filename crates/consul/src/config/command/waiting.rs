//! Finds the data directory of an agent that convene has not started yet, through `/proc`.

use super::running::{RunningAgent, is_in_nested_pid_namespace, read_strings, running_agents};
use super::{AgentCommand, RenderedFile};
use crate::config::entrypoint::is_entrypoint;
use crate::proc_entries;
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};

/// Returns the data directory of the only waiting convene, or else that of an agent's command in
/// PID 1. `None` while any agent is running, because the user may mean that one.
pub fn waiting_data_dir() -> Option<PathBuf> {
    if running_agents().next().is_some() {
        return None;
    }
    let mut directories = convene_data_dirs();
    if directories.len() == 1 {
        return directories.pop_first();
    }
    let process = Path::new("/proc/1");
    data_dir(process, read_strings(&process.join("cmdline"))?)
}

/// Whether an agent or a waiting convene that this process can see uses the directory.
pub fn is_data_dir_in_use(path: &Path) -> bool {
    RunningAgent::find(path).is_some()
        || fs::canonicalize(path).is_ok_and(|path| convene_data_dirs().contains(&path))
}

/// Returns the data directories of all `convene run` and `convene init` processes.
fn convene_data_dirs() -> BTreeSet<PathBuf> {
    proc_entries()
        .filter_map(|process| {
            let words = read_strings(&process.join("cmdline"))?;
            data_dir(&process, agent_words(&words)?.to_vec())
        })
        .collect()
}

/// Returns the agent's command within convene's. `None` for any other program.
fn agent_words(words: &[OsString]) -> Option<&[OsString]> {
    let program = Path::new(words.first()?);
    // This is convene under the entrypoint's name. For the original script, the first word would be
    // its interpreter.
    if is_entrypoint(program) {
        return Some(words);
    }
    if !program.ends_with("convene") {
        return None;
    }
    let separator = words.iter().position(|word| word == "--")?;
    words.get(separator + 1..)
}

/// Reads an agent's command as `convene run` does in that process, whose start script may have set
/// other environment variables than this one has.
fn data_dir(process: &Path, words: Vec<OsString>) -> Option<PathBuf> {
    // A host's `/proc` also lists the processes of its containers, which have their own paths.
    if is_in_nested_pid_namespace(process) {
        return None;
    }
    // The environment of another user's process is unreadable, so fall back to this process's.
    let variables = read_strings(&process.join("environ"))
        .or_else(|| read_strings(Path::new("/proc/self/environ")))
        .unwrap_or_default();
    let env_var = |name: &str| {
        variables
            .iter()
            .find_map(|entry| entry.to_str()?.strip_prefix(name)?.strip_prefix('='))
            .filter(|value| !value.trim().is_empty())
            .map(str::to_owned)
    };
    let directory = fs::read_link(process.join("cwd")).ok();
    let command = AgentCommand::read_in(words, directory, &env_var, RenderedFile::Skip).ok()?;
    command.persists_data.then(|| command.canonical_data_dir())
}
