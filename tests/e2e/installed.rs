//! Unpacks a release archive as a user would, and runs `doctor` through the kubectl plugin.

use std::os::unix::fs::symlink;
use std::process::Command;
use support::command::run;
use support::namespace::TestNamespace;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

#[test]
fn release_archive_works_as_a_kubectl_plugin() {
    let directory = tempfile::tempdir().unwrap();
    let release = r#"
        "$ROOT/.github/package" dist 0.1.0 https://example.com/convene "$CONVENE_IMAGE" amd64
        (cd dist && sha256sum --check --quiet SHA256SUMS)
        mkdir installed
        tar -C installed -xzf dist/convene-0.1.0-linux-amd64.tar.gz
        cmp installed/LICENSE "$ROOT/LICENSE"
        installed/convene version | grep -E '\(commit [0-9a-f]{8}\)$'
    "#;
    let mut bash = Command::new("bash");
    bash.args(["-ec", release])
        .env("ROOT", ROOT)
        .current_dir(&directory);
    // The script runs cargo. The environment variables that cargo sets for tests would trigger a
    // rebuild of aws-lc-sys and all its dependents.
    for (name, _) in std::env::vars() {
        if name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_") {
            bash.env_remove(name);
        }
    }
    run(&mut bash).unwrap();
    let installed = directory.path().join("installed");
    symlink("convene", installed.join("kubectl-convene")).unwrap();
    let (servers, _) = TestNamespace::with_running_cluster(&[]);
    let path = format!("{}:{}", installed.display(), std::env::var("PATH").unwrap());
    let elsewhere = tempfile::tempdir().unwrap();
    let mut plugin = Command::new("kubectl");
    plugin
        .args(["convene", "doctor", "--namespace", &servers.namespace])
        .env("PATH", path)
        .current_dir(&elsewhere);
    // Retry, because `doctor` also reports transient conditions such as an election.
    servers.retry("a doctor run without findings", || run(&mut plugin));
}
