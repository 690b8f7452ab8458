//! Restarts this server's agent so that it reads `peers.json`.

use crate::settings::{Config, is_on_volume};
use convene_consul::config::command::RunningAgent;
use convene_kubernetes::this_pod::is_in_pod;
use convene_report::to_private_file;
use convene_rules::recover::PreconditionResult;
use nix::sys::signal::{Signal, kill};

/// Checks that the data directory survives a container restart. Any volume does, including an
/// emptyDir; the container's writable layer does not.
pub fn survives_restart(config: &Config) -> PreconditionResult {
    let data_dir = config.data_dir().display();
    if !is_in_pod() || is_on_volume(config.data_dir()) {
        return PreconditionResult::Met(format!("{data_dir} survives a restart of the agent"));
    }
    let namespace = config.namespace().unwrap_or("default");
    let pod = config.pod_name();
    let tar = format!("kubectl -n {namespace} exec {pod} -- tar c -C {data_dir} .");
    let copy = to_private_file(&tar, &format!("{pod}.tar"));
    PreconditionResult::Unmet(format!(
        "{data_dir} is not on a volume, so a restart would delete all data. First copy the data to \
         your machine: {copy}. Then put it on a volume, and mount the volume at {data_dir}"
    ))
}

/// Terminates the agent, whether or not it is PID 1, and returns a message with the result or the
/// manual step to take. The Pod must not be deleted, because an emptyDir would go with it.
pub fn restart_agent(config: &Config) -> String {
    let agent_pid = RunningAgent::find(config.data_dir()).map(|agent| agent.pid);
    // Send the signal only if the agent runs in a container, because the container is restarted
    // automatically. Use SIGQUIT, which also works on PID 1 and, unlike SIGTERM, never makes the
    // agent leave the cluster.
    if let Some(pid) = agent_pid
        && (config.namespace().is_some() || pid.as_raw() == 1)
        && kill(pid, Signal::SIGQUIT).is_ok()
    {
        return "terminated the agent: its container will restart".to_owned();
    }
    match config.namespace() {
        Some(_) => "restart this server's agent now, but do not delete its Pod: run `kill -QUIT \
                    $(pidof consul)` in the agent's container"
            .to_owned(),
        None => "restart this server's Consul service now".to_owned(),
    }
}
