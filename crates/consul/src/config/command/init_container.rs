//! Checks that a running agent uses what `convene init` prepared.
//!
//! The init container and the agent's container each have their own copy of the agent's command,
//! and their own volume mounts, so the two can diverge.

use super::{AgentCommand, RENDERED_CONFIG};
use crate::config::absolute_path;
use convene_report::{Failure, Reason};
use std::fs;
use std::path::{Path, PathBuf};

impl AgentCommand {
    /// Checks that a running agent loads the config file that convene rendered in `data_dir`.
    /// Returns a failure if the agent loads a file rendered for another directory, or if it loads
    /// none although `convene init` has written one (`is_prepared_by_init`).
    pub fn check_loads_rendered_config(
        &self,
        data_dir: &Path,
        is_prepared_by_init: bool,
    ) -> Option<Failure> {
        let expected_file = data_dir.join(RENDERED_CONFIG);
        if let Some(loaded_file) = &self.rendered_config {
            // The same volume can be mounted at two paths, so compare the files' content instead of
            // their paths.
            let is_from_other_dir =
                loaded_file.exists() && fs::read(loaded_file).ok() != fs::read(expected_file).ok();
            let init_dir = loaded_file.parent()?.parent()?;
            return is_from_other_dir.then(|| different_data_dirs(init_dir, data_dir));
        }
        if !is_prepared_by_init || !self.read_errors.is_empty() {
            return None;
        }
        let content = fs::read(expected_file).ok()?;
        let is_copy = |file: &PathBuf| fs::read(file).is_ok_and(|other| other == content);
        (!self.files.iter().any(is_copy)).then(|| config_not_loaded(data_dir))
    }

    /// Whether a config file selects BoltDB, and the agent loads it after the rendered config.
    /// `agent_paths` are the config paths of the agent's own container. Their order applies if they
    /// include the rendered config, and otherwise that of this command does.
    ///
    /// False if neither shows the order, or if this command cannot read that file.
    pub fn selects_bolt_db_after_rendered_config(&self, agent_paths: &[PathBuf]) -> bool {
        let is_rendered = |path: &PathBuf| path.ends_with(RENDERED_CONFIG);
        let Some(paths) = [agent_paths, &self.config_paths]
            .into_iter()
            .find(|paths| paths.iter().any(is_rendered))
        else {
            return false;
        };
        self.config.selects_bolt_db()
            && paths
                .iter()
                .rev()
                .take_while(|path| !is_rendered(path))
                .filter_map(|path| absolute_path(path, self.directory.as_deref()))
                .any(|path| self.bolt_db_path == Some(path))
    }
}

fn config_not_loaded(data_dir: &Path) -> Failure {
    let message = format!(
        "the agent does not load the config file that `convene init` wrote: add -config-file={} \
         as the last flag of the agent's command",
        data_dir.join(RENDERED_CONFIG).display()
    );
    Failure::new(Reason::ConfigNotLoaded, message)
}

fn different_data_dirs(init: &Path, agent: &Path) -> Failure {
    let message = format!(
        "`convene init` prepares {}, but the agent keeps its data in another directory, {}: give \
         the init container the same -data-dir and volume mount as the agent",
        init.display(),
        agent.display()
    );
    Failure::new(Reason::InitMismatch, message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::ffi::OsString;

    #[test]
    fn running_agent_must_load_its_own_rendered_config() {
        let directory = tempfile::tempdir().unwrap();
        let [data_dir, other_dir, copies_dir] =
            ["data", "other", "copies"].map(|it| directory.path().join(it));
        for (file, content) in [
            (data_dir.join(RENDERED_CONFIG), r#"{"retry_join": []}"#),
            (copies_dir.join("copy.json"), r#"{"retry_join": []}"#),
            (other_dir.join(RENDERED_CONFIG), "{}"),
        ] {
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, content).unwrap();
        }
        let load_flag =
            |path: &Path| format!("-config-file={}", path.join(RENDERED_CONFIG).display());
        for (flag, is_prepared_by_init, expected) in [
            (load_flag(&data_dir), true, None),
            (format!("-config-dir={}", copies_dir.display()), true, None),
            ("-config-dir=/missing".to_owned(), true, None),
            ("-server".to_owned(), false, None),
            ("-server".to_owned(), true, Some(Reason::ConfigNotLoaded)),
            (load_flag(&other_dir), false, Some(Reason::InitMismatch)),
        ] {
            let words = ["consul", "agent", "-data-dir=/tmp", &flag].map(OsString::from);
            let command = AgentCommand::read(words.to_vec()).unwrap();
            let failure = command.check_loads_rendered_config(&data_dir, is_prepared_by_init);
            assert_eq!(failure.map(|it| it.reason), expected, "{flag}");
        }
    }
}
