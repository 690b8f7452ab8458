//! convene as the entrypoint of an image that is used like Consul's own. In that image,
//! `docker-entrypoint.sh` is a link to convene.
//!
//! If the command is an agent, `convene run` starts the agent by the entrypoint script of Consul's
//! image. Any other command goes to that script directly, as in Consul's image.
//!
//! `convene run` also starts this program a second time, under another name: that process becomes
//! the agent here, before convene reads any flags (see [`Process::start`]).
//!
//! [`Process::start`]: crate::server::run::process::Process::start

use crate::server::run::process::{AGENT, Launch, PREPARED, become_agent, exec};
use convene_consul::agent_command::AgentCommand;
use convene_consul::entrypoint::ENTRYPOINT;
use convene_consul::variable;
use convene_report::Failure;
use std::ffi::OsString;
use std::path::Path;

/// Where the image keeps the entrypoint script of Consul's image (see `Dockerfile`).
const REAL: &str = "/usr/local/libexec/docker-entrypoint.sh";

/// Returns the arguments for convene's command line. Changes them only if this program was started
/// as `docker-entrypoint.sh`. Does not return if this process becomes the agent, or another
/// command.
pub fn arguments(given: impl IntoIterator<Item = OsString>) -> Result<Vec<OsString>, Failure> {
    let given: Vec<OsString> = given.into_iter().collect();
    if let Some((program, command)) = given.split_first()
        && program == AGENT
    {
        return Err(become_agent(command));
    }
    let Some((program, command)) = given
        .split_first()
        .filter(|(program, _)| Path::new(program).ends_with(ENTRYPOINT))
    else {
        return Ok(given);
    };
    let command: Vec<OsString> = [REAL.into()]
        .into_iter()
        .chain(command.iter().cloned())
        .collect();
    // `convene run` has already prepared the agent, as in `convene run -- docker-entrypoint.sh
    // agent …`. Do not prepare it twice.
    let is_prepared = variable(PREPARED).is_some();
    // An agent with `-dev`, which is the default in this image, keeps no data. Commands that start
    // no agent keep none either.
    if is_prepared || AgentCommand::read(command.clone()).is_ok_and(|agent| !agent.keeps_data) {
        return Err(exec(&command, Launch::Unchanged));
    }
    Ok([program.clone(), "run".into(), "--".into()]
        .into_iter()
        .chain(command)
        .collect())
}
