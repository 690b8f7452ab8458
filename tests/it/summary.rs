//! Tests the last lines of `make test`.

use std::fs;
use std::process::Command;
use support::command::repository;

#[test]
fn a_test_that_did_not_run_has_not_passed() {
    let passed = "test result: ok. 5 passed; 0 failed; 0 ignored\n";
    let both = format!("{passed}test result: FAILED. 2 passed; 3 failed; 1 ignored\n");
    let skipped = "a::b: no helm\na::b: no helm\na::b: no Consul\nc: no helm\n";
    for (log, skipped, code, lines, last) in [
        (passed, "", 0, 1, "5 passed, 0 failed, 0 skipped"),
        (passed, skipped, 0, 3, "3 passed, 0 failed, 2 skipped"),
        (&both, skipped, 101, 3, "5 passed, 3 failed, 3 skipped"),
        ("", "", 101, 2, "0 passed, 1 failed, 0 skipped"),
    ] {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("log"), log).unwrap();
        fs::write(directory.path().join("skipped"), skipped).unwrap();
        let output = Command::new(repository().join("tests/support/summary"))
            .args(["log", "skipped", &code.to_string()])
            .current_dir(&directory)
            .output()
            .unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        assert_eq!(output.status.code(), Some(code));
        assert_eq!(
            (text.lines().count(), text.lines().last()),
            (lines, Some(last))
        );
    }
}
