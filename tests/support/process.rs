//! Finds and kills the descendants of a process.

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::fs;

/// Suspends a process and all of its descendants, and returns them. Otherwise one of them could
/// start another process after they have been listed.
fn suspend_all(pid: Pid) -> Vec<Pid> {
    let mut suspended = Vec::new();
    while let Some(next) = descendants(pid)
        .into_iter()
        .find(|pid| !suspended.contains(pid))
    {
        let _ = kill(next, Signal::SIGSTOP);
        suspended.push(next);
    }
    suspended
}

/// Kills a process and all of its descendants, and returns their IDs.
pub fn kill_with_descendants(pid: Pid) -> Vec<Pid> {
    let pids = suspend_all(pid);
    for pid in &pids {
        let _ = kill(*pid, Signal::SIGKILL);
    }
    pids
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
