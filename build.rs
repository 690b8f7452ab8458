//! Passes the commit to the program as `BUILD_COMMIT`, if it is built from a clone or a package.
//!
//! Only this package has a build script, so that a new commit recompiles none of `crates/`.

use std::path::Path;
use std::process::Command;

/// The length of an abbreviated commit. The Dockerfile relies on it.
const COMMIT_LENGTH: usize = 8;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    // Without this check, git would report the commit of any repository above a package.
    let commit = if Path::new(".git").exists() {
        commit_of_clone()
    } else {
        commit_of_package()
    };
    if let Some(commit) = commit.as_ref().and_then(|it| it.get(..COMMIT_LENGTH)) {
        println!("cargo::rustc-env=BUILD_COMMIT={commit}");
    }
}

fn commit_of_clone() -> Option<String> {
    for name in ["HEAD", "refs/heads", "reftable"] {
        let path = git_rev_parse(&["--git-path", name])?;
        // Cargo would rerun this script for every build if a path were missing.
        if Path::new(&path).exists() {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    git_rev_parse(&["HEAD"])
}

/// Reads the file that `cargo package` adds.
fn commit_of_package() -> Option<String> {
    let info = std::fs::read_to_string(".cargo_vcs_info.json").ok()?;
    let (_, commit) = info.split_once(r#""sha1": ""#)?;
    Some(commit.to_owned())
}

fn git_rev_parse(arguments: &[&str]) -> Option<String> {
    let mut git = Command::new("git");
    let output = git.arg("rev-parse").args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim_end().to_owned())
}
