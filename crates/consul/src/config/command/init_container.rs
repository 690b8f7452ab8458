//! Checks that the agent uses what `convene init` prepared.
//!
//! The init container and the agent's container each have their own copy of the agent's command,
//! and their own volume mounts, so the two can diverge.

use super::{AgentCommand, RENDERED_CONFIG, with_flags};
use crate::config::{AgentConfig, DEFAULT_DATA_DIR};
use convene_report::{Failure, Reason};
use k8s_openapi::api::core::v1::{Container, PodSpec};
use serde_json::json;
use std::fs;
use std::path::{Path, PathBuf};

/// Compares the `convene init` container of a Pod with the agent's container. Returns `None` if
/// they match, or if a script or an environment variable hides one of the commands.
pub fn check_pod(pod: &PodSpec) -> Option<Failure> {
    let mut init_containers = pod.init_containers.iter().flatten();
    let init = init_containers.find(|container| has_args(container, &["init", "--", "agent"]))?;
    let agent = pod.containers.iter().find(|it| runs_agent(it))?;
    let (init_flags, agent_flags) = (flags(init), flags(agent));
    let agent_dir = data_dir(&agent_flags);

    let has_only_literal_args = !args(agent).any(|arg| arg.contains("$("));
    // Search the whole Pod for the rendered config's path, not just the agent's flags, because
    // another container may copy that file into the agent's config directory.
    if has_only_literal_args && !json!(pod).to_string().contains(RENDERED_CONFIG) {
        let directory = agent_dir.or(data_dir(&init_flags));
        return Some(config_not_loaded(
            directory.unwrap_or(Path::new(DEFAULT_DATA_DIR)),
        ));
    }

    // A config file or an environment variable may set `server` for the init container. In that
    // case, a missing `-server` flag is not reported.
    let may_set_server_elsewhere = args(init)
        .any(|arg| arg.contains("-config-") || arg.contains("$("))
        || json!(init).to_string().contains("CONSUL_LOCAL_CONFIG");
    if agent_flags.boolean("server") == Some(true)
        && init_flags.get("server").is_none()
        && !may_set_server_elsewhere
    {
        let message = format!(
            "container {} runs a server, but init container {} prepares a client: add -server to \
             the init container's command",
            agent.name, init.name
        );
        return Some(Failure::new(Reason::InitMismatch, message));
    }

    let (init_dir, agent_dir) = (data_dir(&init_flags)?, agent_dir?);
    (volume_path(init, init_dir)? != volume_path(agent, agent_dir)?)
        .then(|| different_data_dirs(init_dir, agent_dir))
}

/// Whether the agent's container has a source of config that no init container has: a volume, a
/// Consul environment variable, or a config flag. If a script hides which container runs the agent,
/// considers all of them.
pub fn hides_config_from_init(pod: &PodSpec) -> bool {
    let Some(init_containers) = &pod.init_containers else {
        return false;
    };
    let visible: Vec<_> = init_containers.iter().flat_map(config_sources).collect();
    let is_agent_known = pod.containers.iter().any(runs_agent);
    pod.containers
        .iter()
        .filter(|container| !is_agent_known || runs_agent(container))
        .flat_map(config_sources)
        .any(|source| !visible.contains(&source))
}

/// The names of a container's volumes and Consul environment variables, and its config flags.
fn config_sources(container: &Container) -> impl Iterator<Item = &str> {
    let mounts = container.volume_mounts.iter().flatten();
    let variables = container.env.iter().flatten();
    let words = args(container).flat_map(str::split_whitespace);
    mounts
        .map(|mount| mount.name.as_str())
        .chain(
            variables
                .map(|variable| variable.name.as_str())
                .filter(|name| name.starts_with("CONSUL_")),
        )
        .chain(words.filter(|word| {
            (word.contains("-config-") || word.contains("-hcl")) && !word.contains(RENDERED_CONFIG)
        }))
}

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

fn args(container: &Container) -> impl Iterator<Item = &str> {
    let args = container.command.iter().chain(&container.args).flatten();
    args.map(String::as_str)
}

fn has_args(container: &Container, wanted: &[&str]) -> bool {
    wanted
        .iter()
        .all(|wanted| args(container).any(|arg| arg == *wanted))
}

/// Whether a container runs a Consul agent. Sidecars such as `vault agent` and `consul snapshot
/// agent` do not count.
fn runs_agent(container: &Container) -> bool {
    let program = args(container).take_while(|arg| *arg != "agent").last();
    let is_consul = match program {
        Some(program) => {
            program.contains("consul") || crate::config::entrypoint::is_entrypoint(program)
        }
        None => container.image.iter().any(|it| it.contains("consul")),
    };
    is_consul && has_args(container, &["agent"])
}

fn flags(container: &Container) -> AgentConfig {
    let flags = args(container).skip_while(|arg| *arg != "agent").skip(1);
    with_flags(AgentConfig::default(), flags)
}

/// Returns the value of `-data-dir`, unless it refers to an environment variable.
fn data_dir(flags: &AgentConfig) -> Option<&Path> {
    let directory = flags.text("data_dir").filter(|it| !it.contains('$'))?;
    Some(Path::new(directory))
}

/// Translates a path in a container into the volume's name and the path on that volume.
fn volume_path<'a>(container: &'a Container, path: &Path) -> Option<(&'a str, PathBuf)> {
    let mount = container
        .volume_mounts
        .iter()
        .flatten()
        .filter(|mount| path.starts_with(&mount.mount_path))
        .max_by_key(|mount| mount.mount_path.len())
        .filter(|mount| mount.sub_path_expr.is_none())?;
    let root = Path::new(mount.sub_path.as_deref().unwrap_or_default());
    let relative_path = path.strip_prefix(&mount.mount_path).ok()?;
    Some((&mount.name, root.join(relative_path)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::ffi::OsString;

    const LOAD_FLAG: &str = "-config-file=/data/convene/agent.json";

    fn container(command: &str, mount_path: &str) -> serde_json::Value {
        json!({
            "name": "a",
            "image": "hashicorp/consul",
            "args": command.split(' ').collect::<Vec<_>>(),
            "volumeMounts": [{"name": "data", "mountPath": mount_path}],
        })
    }

    #[test]
    fn pod_with_diverging_containers_is_reported() {
        use Reason::{ConfigNotLoaded, InitMismatch};
        const SERVER: &str = "-server -data-dir=/data";
        let correct_agent = format!("consul agent {SERVER} {LOAD_FLAG}");
        for (init_flags, init_mount, agent, expected) in [
            (SERVER, "/data", &*correct_agent, None),
            (SERVER, "/data", "consul agent", Some(ConfigNotLoaded)),
            (
                SERVER,
                "/data",
                "agent -config-dir=/data/convene",
                Some(ConfigNotLoaded),
            ),
            (
                "-data-dir=/data",
                "/data",
                &correct_agent,
                Some(InitMismatch),
            ),
            (
                "-server -data-dir=/data/consul",
                "/data",
                &correct_agent,
                Some(InitMismatch),
            ),
            // The same directory at another mount path.
            ("-server -data-dir=/mnt", "/mnt", &correct_agent, None),
            // The manifest alone does not reveal whether the commands match.
            (
                "-data-dir=/data -config-dir=/etc",
                "/data",
                &correct_agent,
                None,
            ),
            (SERVER, "/data", "consul agent $(FLAGS)", None),
            (SERVER, "/data", "/start.sh", None),
        ] {
            let init = container(&format!("init -- consul agent {init_flags}"), init_mount);
            let sidecars = ["vault agent", "consul snapshot agent"].map(|it| container(it, "/x"));
            let containers = [&sidecars[..], &[container(agent, "/data")]].concat();
            let pod = json!({"initContainers": [init], "containers": containers});
            let failure = check_pod(&serde_json::from_value(pod).unwrap());
            assert_eq!(
                failure.map(|it| it.reason),
                expected,
                "{init_flags} | {agent}"
            );
        }
    }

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
