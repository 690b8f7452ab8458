//! Entrypoint handling for the drop-in replacement of Consul's image, in which
//! `docker-entrypoint.sh` is a symlink to convene.
//!
//! An agent command is wrapped in `convene run`, which launches it through Consul's original
//! entrypoint script. Any other command is passed straight to that script.
//!
//! `convene run` also re-executes this binary under another name. That child process execs the
//! agent here, before any flags are parsed (see `Process::start`).

use crate::lifecycle::process::{AGENT_ARGV0, Launch, PREPARED_ENV_VAR, become_agent, exec};
use convene_consul::config::command::AgentCommand;
use convene_consul::config::entrypoint::ENTRYPOINT;
use convene_consul::env_var;
use convene_report::Failure;
use std::ffi::OsString;
use std::path::Path;

/// The path of Consul's original entrypoint script (see `Dockerfile`).
const ORIGINAL_ENTRYPOINT: &str = "/usr/local/libexec/docker-entrypoint.sh";

/// Returns convene's command line, rewritten if the binary was invoked as `docker-entrypoint.sh`.
/// Does not return if this process execs the agent or another command.
pub fn arguments(argv: impl IntoIterator<Item = OsString>) -> Result<Vec<OsString>, Failure> {
    let argv: Vec<OsString> = argv.into_iter().collect();
    if let Some((program, command)) = argv.split_first()
        && program == AGENT_ARGV0
    {
        return Err(become_agent(command));
    }
    let Some((program, command)) = argv
        .split_first()
        .filter(|(program, _)| Path::new(program).ends_with(ENTRYPOINT))
    else {
        return Ok(argv);
    };
    let command: Vec<OsString> = [ORIGINAL_ENTRYPOINT.into()]
        .into_iter()
        .chain(command.iter().cloned())
        .collect();
    // An outer `convene run` sets this environment variable once it has prepared the agent, as in
    // `convene run -- docker-entrypoint.sh agent …`. Do not prepare the agent twice.
    let is_prepared = env_var(PREPARED_ENV_VAR).is_some();
    // Only agents that persist data need convene. That excludes `-dev`, the image's default, and
    // commands that start no agent.
    if is_prepared || AgentCommand::read(command.clone()).is_ok_and(|agent| !agent.persists_data) {
        return Err(exec(&command, Launch::Unchanged));
    }
    Ok([program.clone(), "run".into(), "--".into()]
        .into_iter()
        .chain(command)
        .collect())
}
