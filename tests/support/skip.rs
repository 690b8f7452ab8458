//! Reports tests that this machine cannot run. The reports go to the file that the variable
//! `CONVENE_SKIPPED` names, or else to stderr. `make test` sums that file up at the end. With
//! `CONVENE_STRICT=1`, as in CI, such a test fails.

use std::fs::File;
use std::io::Write;
use std::path::PathBuf;
use std::process::{Command, Stdio};

/// Reports that a test was skipped.
///
/// # Panics
/// If `CONVENE_STRICT=1`.
pub fn skip(test: &str, reason: &str) {
    assert!(
        std::env::var_os("CONVENE_STRICT").is_none_or(|strict| strict != "1"),
        "{test} cannot run: {reason}"
    );
    // Tests that share a function can give the same name. Their threads have the true ones.
    let thread = std::thread::current();
    let test = thread.name().filter(|name| *name != "main").unwrap_or(test);
    let line = format!("{test}: {reason}\n");
    let list = std::env::var_os("CONVENE_SKIPPED").filter(|file| !file.is_empty());
    // Do not use `eprintln!`: the test harness would hide the text.
    let written = match list {
        Some(file) => File::options()
            .create(true)
            .append(true)
            .open(file)
            .and_then(|mut file| file.write_all(line.as_bytes())),
        None => std::io::stderr().write_all(line.as_bytes()),
    };
    written.unwrap();
}

/// Returns whether this machine can run `unshare`, which `test` uses to create its own Linux
/// namespaces. If not, reports the test as skipped.
pub fn needs_unshare(test: &str) -> bool {
    let reason = "unshare does not work here; it needs root";
    needs(test, &["unshare", "-pfm", "--mount-proc", "true"], reason)
}

/// Returns whether `test` can mount a disk of its own. If not, reports the test as skipped.
pub fn needs_disk(test: &str) -> bool {
    let directory = tempfile::tempdir().unwrap();
    let disk = super::disk::Disk::mount(directory.path(), 8 << 20);
    disk.and_then(|disk| disk.freeze().map(drop))
        .map_err(|error| skip(test, &format!("a disk needs root: {error}")))
        .is_ok()
}

/// Returns whether `test` can have a network of its own, with a firewall. If not, reports the test
/// as skipped.
pub fn needs_firewall(test: &str) -> bool {
    let script = "ip link set lo up && iptables -A INPUT -j DROP";
    let reason = "a firewall needs root, ip and iptables";
    needs(test, &["unshare", "--net", "sh", "-c", script], reason)
}

/// Returns whether `test` can run `kubectl kustomize`. If not, reports the test as skipped.
pub fn needs_kubectl(test: &str) -> bool {
    needs(
        test,
        &["kubectl", "version", "--client"],
        "there is no kubectl",
    )
}

/// Returns whether `test` can run `helm`. If not, reports the test as skipped.
pub fn needs_helm(test: &str) -> bool {
    needs(test, &["helm", "version"], "there is no helm")
}

/// Returns whether `test` can run `dumb-init`. If not, reports the test as skipped.
pub fn needs_dumb_init(test: &str) -> bool {
    needs(test, &["dumb-init", "true"], "there is no dumb-init")
}

fn needs(test: &str, command: &[&str], reason: &str) -> bool {
    let tried = Command::new(command[0])
        .args(&command[1..])
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status();
    let works = tried.is_ok_and(|status| status.success());
    if !works {
        skip(test, reason);
    }
    works
}

/// Returns the path of the Consul binary for `test`. If there is none, reports the test as skipped.
pub fn needs_consul(test: &str) -> Option<PathBuf> {
    let consul = crate::command::consul();
    if consul.is_none() {
        skip(test, "there is no Consul");
    }
    consul
}
