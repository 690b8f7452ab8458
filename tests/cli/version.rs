//! Tests that a build reports its commit.

use std::process::Command;
use support::command::{repository, run};
use support::fake_agent::{SINGLE_SERVER, agent, fake};

#[test]
fn first_log_line_has_the_same_version_as_the_command() {
    let mut server = fake("exit 0");
    let printed = run(&mut server.convene(["version"])).unwrap();
    server.run_to_exit(&SINGLE_SERVER, &agent(&server));
    let logged = server.log()[0]["version"].as_str().unwrap().to_owned();
    assert_eq!(printed.trim_end(), format!("convene {logged}"));
}

#[test]
#[ignore = "needs git"]
fn build_script_reports_the_commit_of_its_own_clone_or_package() {
    let directory = tempfile::tempdir().unwrap();
    let sh = |script: &str| {
        let mut shell = Command::new("sh");
        shell.args(["-ec", script]).current_dir(&directory);
        run(shell.env("SOURCE", repository().join("build.rs"))).unwrap()
    };
    let head = sh(r#"rustc --edition=2024 "$SOURCE"
        git init -q
        git -c user.name=a -c user.email=a@example.com -c commit.gpgsign=false commit -q --allow-empty -m a
        mkdir package source
        printf '{\n  "git": {\n    "sha1": "0123abcd0123"\n  }\n}' >package/.cargo_vcs_info.json
        git rev-parse HEAD"#);
    for (path, expected) in [(".", &head[..8]), ("package", "0123abcd"), ("source", "")] {
        let script = format!("build=$PWD/build; cd {path}; $build | sed -n 's/.*BUILD_COMMIT=//p'");
        assert_eq!(sh(&script).trim_end(), expected, "{path}");
    }
}
