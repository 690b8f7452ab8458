//! Restarts this server's agent, so that it reads `peers.json`.

use super::preconditions::Answer;
use crate::settings::{Config, is_on_volume};
use convene_consul::agent_command::RunningAgent;
use convene_kubernetes::this_pod::is_in_pod;
use nix::sys::signal::{Signal, kill};

/// Whether the data survives a restart of the container. Any volume does, also an emptyDir. The
/// container's own files do not.
pub fn survives_restart(config: &Config) -> Answer {
    let data = config.data_dir.display();
    if !is_in_pod() || is_on_volume(&config.data_dir) {
        return Answer::Yes(format!("{data} survives a restart of the agent"));
    }
    let namespace = config.namespace.as_deref().unwrap_or("default");
    let pod = &config.pod_name;
    Answer::No(format!(
        "{data} is in the container itself, so a restart deletes all data. First copy the data to \
         your machine: kubectl -n {namespace} exec {pod} -- tar c -C {data} . >{pod}.tar. \
         Then put it on a volume, and mount the volume at {data}"
    ))
}

/// Ends this server's agent, whatever the container's first process is. Returns a line that says
/// what happens or what to do. The Pod must stay, since an emptyDir is deleted with it.
pub fn end_agent(config: &Config) -> String {
    let agent = RunningAgent::find(&config.data_dir).map(|agent| agent.pid);
    // After SIGTERM, the agent could leave the cluster. It never does after SIGQUIT, which also
    // ends a container's first process.
    if let Some(agent) = agent
        && (config.namespace.is_some() || agent.as_raw() == 1)
        && kill(agent, Signal::SIGQUIT).is_ok()
    {
        return "ended the agent: its container restarts".to_owned();
    }
    match config.namespace {
        Some(_) => "restart this server's agent now, but do not delete its Pod: run `kill -QUIT \
                    $(pidof consul)` in the agent's container"
            .to_owned(),
        None => "restart this server's agent now: restart its service".to_owned(),
    }
}
