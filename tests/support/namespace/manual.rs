//! Runs the commands of the manual, as they stand in `docs/`.

use super::Servers;
use crate::command::{convene, repository, run};
use std::process::Command;
use std::sync::Mutex;

/// Returns the blocks with the mark `run` below a heading of a page.
#[track_caller]
fn blocks(page: &str, heading: &str) -> Vec<String> {
    let page = std::fs::read_to_string(repository().join("docs").join(page)).unwrap();
    let mut sections = page.split("\n## ");
    let section = sections.find(|section| section.lines().next() == Some(heading));
    let blocks = section.expect(heading).split("```sh run\n").skip(1);
    blocks
        .map(|rest| rest.split("```").next().unwrap().to_owned())
        .collect()
}

/// Returns the one block below a heading that contains `text`.
#[track_caller]
pub fn block(page: &str, heading: &str, text: &str) -> String {
    let mut blocks = blocks(page, heading);
    blocks.retain(|block| block.contains(text));
    assert_eq!(blocks.len(), 1, "{heading}: blocks with {text}");
    blocks.remove(0)
}

impl Servers {
    /// Runs the commands below a heading of a page in `docs/`. Skips all blocks without the mark
    /// `run`.
    ///
    /// # Errors
    /// What the commands wrote to stderr, up to the block that failed.
    #[track_caller]
    pub fn run_commands(&self, page: &str, heading: &str) -> Result<(), String> {
        self.run_commands_with(page, heading, &[])
    }

    /// Does the same as [`Self::run_commands`], with environment variables for the commands.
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

    /// Runs the one block below a heading that contains `text`, which must succeed.
    #[track_caller]
    pub fn run_block(&self, page: &str, heading: &str, text: &str, variables: &[(&str, &str)]) {
        if let Err(error) = self.run_script(&block(page, heading, text), variables) {
            panic!("{page}, {heading}: {error}");
        }
    }

    /// Runs commands in the test's directory, with the test's namespace as the current one. They
    /// find this build as `convene` and as `./convene`. Returns what they printed.
    ///
    /// # Errors
    /// What the commands wrote to stderr.
    pub fn run_script(&self, script: &str, variables: &[(&str, &str)]) -> Result<String, String> {
        // Some commands start agents on this machine, at fixed ports.
        static PORTS: Mutex<()> = Mutex::new(());
        let _ports = script.contains("consul agent").then(|| PORTS.lock());
        let settings = self.directory.path().join("kubeconfig");
        if !settings.exists() {
            std::fs::copy(std::env::var_os("KUBECONFIG").unwrap(), &settings).unwrap();
            let mut kubectl = Command::new("kubectl");
            kubectl.args([
                "config",
                "set-context",
                "--current",
                "--namespace",
                &self.namespace,
            ]);
            run(kubectl.env("KUBECONFIG", &settings))?;
        }
        let convene = convene();
        if script.contains("./convene rescue") {
            let _ = std::os::unix::fs::symlink(&convene, self.directory.path().join("convene"));
        }
        let path = std::env::var("PATH").unwrap();
        run(Command::new("bash")
            .args(["-exc", script])
            .current_dir(&self.directory)
            .env("KUBECONFIG", &settings)
            .env(
                "PATH",
                format!("{}:{path}", convene.parent().unwrap().display()),
            )
            .envs(variables.iter().copied()))
    }

    /// Runs commands of the test itself, which must succeed. Returns what they printed.
    #[track_caller]
    pub fn sh(&self, script: &str) -> String {
        self.run_script(script, &[])
            .unwrap_or_else(|error| panic!("{error}"))
    }
}
