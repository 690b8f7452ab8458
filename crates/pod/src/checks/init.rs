//! Checks that the agent uses what `convene init` prepares.
//!
//! The init container and the agent's container each have their own copy of the agent's command,
//! and their own volume mounts, so the two can diverge.

use super::{Mistake, Problem};
use crate::agent::{Agent, Form, Role, running_containers, runs_consul};
use crate::command::{CommandLine, arguments};
use crate::volumes::{locate, mount_at, mounts};
use convene_consul::config::DEFAULT_DATA_DIR;
use convene_consul::config::command::RENDERED_CONFIG;
use k8s_openapi::api::core::v1::{Container, PodSpec};
use serde_json::json;
use std::path::Path;

/// Finds an agent that does not load the config file that `convene init` writes, or that looks for
/// it in the wrong place.
pub fn config_not_loaded(agent: &Agent) -> Option<Mistake> {
    let paths = agent.config_paths();
    let is_variable = paths.iter().any(|it| it.to_string_lossy().contains('$'));
    if agent.form != Form::Init || !agent.has_all_flags || is_variable {
        return None;
    }
    let loaded = paths.iter().find(|path| path.ends_with(RENDERED_CONFIG));
    // Any other mention of the file may be a command that copies it to where the agent finds it.
    let pod = json!(agent.pod).to_string();
    if pod.matches(RENDERED_CONFIG).count() > usize::from(loaded.is_some()) {
        return None;
    }
    let data_dir = agent.data_dir.clone().or_else(|| agent.init()?.data_dir);
    let expected = Path::new(data_dir.as_deref().unwrap_or(DEFAULT_DATA_DIR)).join(RENDERED_CONFIG);
    let may_be_right = loaded.is_some_and(|loaded| match agent.data_dir {
        _ if loaded.is_relative() => true,
        Some(_) => {
            let location = locate(agent.container, loaded);
            *loaded == expected
                || location.is_some() && location == locate(agent.container, &expected)
        }
        None => mount_at(agent.container, loaded).is_some(),
    });
    (!may_be_right).then(|| {
        Mistake::new(
            Problem::ConfigNotLoaded,
            "the agent does not load the config file that `convene init` writes",
            &format!(
                "end the agent's command with -config-file={}",
                expected.display()
            ),
        )
    })
}

/// Finds an init container that prepares a client for a server, or another data directory.
pub fn init_mismatch(agent: &Agent) -> Option<Mistake> {
    let init = agent.init()?;
    if agent.role() == Role::Server && init.role() == Role::Client {
        return Some(Mistake::new(
            Problem::InitMismatch,
            &format!(
                "container {} runs a server, but init container {} prepares a client",
                agent.container.name, init.container.name
            ),
            "add -server to the init container's command",
        ));
    }
    let (init_dir, agent_dir) = (init.data_dir.as_ref()?, agent.data_dir.as_ref()?);
    let is_same =
        locate(init.container, init_dir.as_ref())? == locate(agent.container, agent_dir.as_ref())?;
    (!is_same).then(|| {
        Mistake::new(
            Problem::InitMismatch,
            &format!(
                "`convene init` prepares {init_dir}, but the agent keeps its data in another \
                 directory, {agent_dir}"
            ),
            "give the init container the same -data-dir and volume mount as the agent",
        )
    })
}

/// Finds an agent flag that makes each server bootstrap alone, which `convene init` cannot
/// override.
pub fn bootstrap_forced(agent: &Agent, replicas: usize) -> Option<Mistake> {
    (agent.form == Form::Init && replicas > 1 && agent.overrides.bootstraps_alone()).then(|| {
        Mistake::new(
            Problem::BootstrapForced,
            "a server with an empty disk would bootstrap a second cluster, so it cannot start",
            &format!(
                "remove -bootstrap and -bootstrap-expect=1 from both containers, and give convene \
                 init --expect={replicas} instead"
            ),
        )
    })
}

/// Whether the agent's container has a source of config that no init container has: a volume, a
/// Consul environment variable, or a config flag. If a script hides which container runs the agent,
/// considers all of them.
pub fn hides_config_from_init(pod: &PodSpec) -> bool {
    let Some(init_containers) = &pod.init_containers else {
        return false;
    };
    let visible: Vec<_> = init_containers
        .iter()
        .filter(|container| container.restart_policy.as_deref() != Some("Always"))
        .flat_map(config_sources)
        .collect();
    let is_agent_known = running_containers(pod).any(starts_agent);
    running_containers(pod)
        .filter(|container| !is_agent_known || starts_agent(container))
        .flat_map(config_sources)
        .any(|source| !visible.contains(&source))
}

fn starts_agent(container: &Container) -> bool {
    runs_consul(container) && !CommandLine::of(container).agent_calls().is_empty()
}

/// The names of a container's volumes and Consul environment variables, and its config flags.
fn config_sources(container: &Container) -> impl Iterator<Item = &str> {
    let variables = container.env.iter().flatten();
    let words = arguments(container)
        .into_iter()
        .flat_map(str::split_whitespace);
    mounts(container)
        .iter()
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
