//! Locates and runs programs.

use crate::deadline::{BoundedOutput, COMMAND_DEADLINE};
use convene_consul::Version;
use convene_consul::recovery::recovery_drops_entries;
use serde_json::Value;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::LazyLock;
use std::time::Duration;

/// The deadline of `find-consul`, which may have to compile Consul.
const FIND_CONSUL_DEADLINE: Duration = Duration::from_secs(60 * 60);

/// Returns the root of the repository.
pub fn repository() -> &'static Path {
    let this_crate = Path::new(env!("CARGO_MANIFEST_DIR"));
    this_crate.ancestors().nth(2).unwrap()
}

/// Returns the convene binary that Cargo built for this test or bench.
pub fn convene() -> PathBuf {
    let path = std::env::var_os("CARGO_BIN_EXE_convene");
    path.expect("run this test or bench through cargo").into()
}

/// Returns `target/tmp`.
pub fn scratch_directory() -> PathBuf {
    convene().ancestors().nth(2).unwrap().join("tmp")
}

/// Returns the path of the Consul binary, which the script `find-consul` may have to download.
/// Mark each test that calls this `#[ignore = "needs consul"]`.
pub fn consul_binary() -> PathBuf {
    static PATH: LazyLock<Result<String, String>> = LazyLock::new(|| {
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/find-consul");
        run_within(&mut Command::new(script), FIND_CONSUL_DEADLINE)
    });
    PATH.as_ref().unwrap().trim().into()
}

/// Returns the version of [`consul_binary`].
pub fn consul_version() -> Version {
    let output = run(Command::new(consul_binary()).arg("version")).unwrap();
    Version::from_cli_output(output.as_bytes()).unwrap()
}

/// Returns a Consul binary that selects convene's code for Consul 1.22 and later. If
/// [`consul_binary`] is older, this is a copy in `directory` that only reports the version 1.22.6,
/// and behaves as before. A wrapper script would not do, because `convene recover` runs
/// `/proc/PID/exe`.
pub fn consul_reporting_1_22(directory: &Path) -> PathBuf {
    const REPORTED: Version = Version(1, 22, 6);
    let version = consul_version();
    if recovery_drops_entries(Some(version)) {
        return consul_binary();
    }
    // The replacement must keep the length, so 1.15.10 becomes 1.22.60.
    let old = version.to_string();
    let new = format!("{:0<1$}", REPORTED.to_string(), old.len());
    let copy = directory.join("consul");
    // A child process writes the file, for the reason that `write_script` gives.
    let write = r#"LC_ALL=C sed "$2" "$1" >"$0" && chmod 755 "$0""#;
    let replace = format!("s/{}/{new}/g", old.replace('.', "\\."));
    run(Command::new("sh")
        .args(["-c", write])
        .args([&copy, &consul_binary()])
        .arg(replace))
    .unwrap();
    copy
}

/// Returns one of the environment variables that `tests/e2e/images` prints, such as `CONSUL_IMAGE`.
#[track_caller]
pub fn variable(name: &str) -> String {
    std::env::var(name).unwrap_or_else(|_| panic!("{name} is not set: see tests/e2e/images"))
}

/// Runs the program that manages the test cluster, which the environment variable `CLUSTER` names.
/// Panics if it fails.
#[track_caller]
pub fn cluster(arguments: &[&str]) {
    run(Command::new(variable("CLUSTER")).args(arguments)).unwrap();
}

/// Writes an executable file. A child process writes it, because any process that another test
/// spawns meanwhile would inherit this process's descriptor, and executing the file would then fail
/// with ETXTBSY.
pub fn write_script(path: &Path, text: &str) {
    let write = r#"printf %s "$1" >"$0" && chmod 755 "$0""#;
    run(Command::new("sh").args(["-c", write]).arg(path).arg(text)).unwrap();
}

/// Runs a command to completion and returns its stdout.
///
/// # Errors
/// Returns its stderr if it fails. Its stdout then goes to the output of the test.
///
/// # Panics
/// Panics after [`COMMAND_DEADLINE`], so that no test mistakes a hang for an expected failure.
pub fn run(command: &mut Command) -> Result<String, String> {
    run_within(command, COMMAND_DEADLINE)
}

fn run_within(command: &mut Command, deadline: Duration) -> Result<String, String> {
    let output = match command.output_within(deadline) {
        Ok(output) => output,
        // Cleanup also runs commands, and a second panic would abort all tests.
        Err(error) if error.kind() == ErrorKind::TimedOut && !std::thread::panicking() => {
            panic!("{command:?}: {error}")
        }
        Err(error) => return Err(format!("{command:?}: {error}")),
    };
    let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
    if output.status.success() {
        Ok(text(output.stdout))
    } else {
        eprint!("{}", text(output.stdout));
        Err(text(output.stderr))
    }
}

/// Returns the exit code and the reasons of a command that has logged JSON, as in `75 NoLeader`.
#[track_caller]
pub fn code_and_reasons(output: &Output) -> String {
    let mut text = output.status.code().unwrap().to_string();
    for line in str::from_utf8(&output.stderr).unwrap().lines() {
        let line: Value = serde_json::from_str(line).unwrap();
        text = format!("{text} {}", line["reason"].as_str().unwrap());
    }
    text
}
