//! Runs the shell commands in `docs/` verbatim against the test cluster.

use super::TestNamespace;
use crate::command::{convene, repository, run};
use crate::markdown::Markdown;
use crate::server::new_ip;
use std::process::Command;

/// Returns the `sh run` code blocks under a heading of a page in `docs/`. The docs write `sh run`
/// after the opening fence of each block that the tests execute.
#[track_caller]
fn blocks(page: &str, heading: &str) -> Vec<String> {
    let page = std::fs::read_to_string(repository().join("docs").join(page)).unwrap();
    let page = Markdown::parse(&page);
    assert!(
        page.headings.iter().any(|text| text == heading),
        "no such heading: {heading}"
    );
    page.blocks_with_language("sh run")
        .filter(|block| block.section == heading)
        .map(|block| block.code.clone())
        .collect()
}

/// Returns the `sh run` block that contains `text`. Panics unless there is exactly one such block
/// under `heading`.
#[track_caller]
pub fn block(page: &str, heading: &str, text: &str) -> String {
    let mut blocks = blocks(page, heading);
    blocks.retain(|block| block.contains(text));
    assert_eq!(blocks.len(), 1, "{heading}: blocks with {text}");
    blocks.remove(0)
}

impl TestNamespace {
    /// Runs the `sh run` blocks under a heading of a page in `docs/`.
    ///
    /// # Errors
    /// Returns the stderr of the first block that fails.
    #[track_caller]
    pub fn run_commands(&self, page: &str, heading: &str) -> Result<(), String> {
        self.run_commands_with(page, heading, &[])
    }

    /// Like [`Self::run_commands`], with additional environment variables.
    #[track_caller]
    pub fn run_commands_with(
        &self,
        page: &str,
        heading: &str,
        variables: &[(&str, &str)],
    ) -> Result<(), String> {
        let blocks = blocks(page, heading);
        assert!(!blocks.is_empty(), "{heading} has no commands");
        blocks
            .iter()
            .try_for_each(|block| self.run_script(block, variables).map(drop))
    }

    /// Runs the one `sh run` block under `heading` whose code contains `text`, and panics if it
    /// fails.
    #[track_caller]
    pub fn run_block(&self, page: &str, heading: &str, text: &str, variables: &[(&str, &str)]) {
        if let Err(error) = self.run_script(&block(page, heading, text), variables) {
            panic!("{page}, {heading}: {error}");
        }
    }

    /// Runs a script in the test's directory, with the test's namespace as the kubectl default, and
    /// returns its stdout. The binary under test is on the `PATH`. If the script contains
    /// `./convene rescue`, the binary is also linked as `./convene`.
    ///
    /// # Errors
    /// Returns the script's stderr if it fails.
    pub fn run_script(&self, script: &str, variables: &[(&str, &str)]) -> Result<String, String> {
        // The test's directory may lack a copy of `deploy`.
        let script = &if script.starts_with("deploy/") {
            format!("'{}'/{script}", repository().display())
        } else {
            script.to_owned()
        };
        let kubeconfig = self.directory.path().join("kubeconfig");
        if !kubeconfig.exists() {
            std::fs::copy(std::env::var_os("KUBECONFIG").unwrap(), &kubeconfig).unwrap();
            let mut kubectl = Command::new("kubectl");
            kubectl.args([
                "config",
                "set-context",
                "--current",
                "--namespace",
                &self.namespace,
            ]);
            run(kubectl.env("KUBECONFIG", &kubeconfig))?;
        }
        let convene = convene();
        if script.contains("./convene rescue") {
            let _ = std::os::unix::fs::symlink(&convene, self.directory.path().join("convene"));
        }
        let path = std::env::var("PATH").unwrap();
        run(Command::new("bash")
            .args(["-exc", script])
            .current_dir(&self.directory)
            // The scripts in deploy/recover start local agents on fixed ports.
            .env("LOCAL_ADDRESS", new_ip().to_string())
            .env("KUBECONFIG", &kubeconfig)
            .env(
                "PATH",
                format!("{}:{path}", convene.parent().unwrap().display()),
            )
            .envs(variables.iter().copied()))
    }

    /// Like [`Self::run_script`], but panics if the script fails.
    #[track_caller]
    pub fn sh(&self, script: &str) -> String {
        self.run_script(script, &[])
            .unwrap_or_else(|error| panic!("{error}"))
    }
}
