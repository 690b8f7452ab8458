//! `convene recover`: run manually on the server whose data should be kept. Prints each
//! precondition, with the fix for any that fail. Exits with 1 if a precondition fails, and with 0
//! if the cluster was recovered, needs no recovery, or could be recovered with `--yes`.

use super::{exit_code, read_started_agent};
use crate::cli::RecoverArgs;
use crate::lifecycle::context::Context;
use crate::recover::{accept_move, adopt, recover as recover_cluster};
use crate::settings::{Environment, Resolved, StartedAgent};
use convene_report::Failure;
use convene_rules::volume::PersistedState;
use std::process::ExitCode;

pub(super) async fn recover(args: &RecoverArgs) -> Result<ExitCode, Failure> {
    let agent = read_started_agent(&args.data_dir)?;
    let env = agent.environment();
    let resolved = if args.adopt {
        as_this_server(agent, &env)
    } else {
        agent.resolve(&env)
    };
    let context = Context::new(resolved).await?;
    let succeeded = if args.adopt {
        adopt(&context, args.yes).await?
    } else if args.moved {
        accept_move(&context, args.yes).await?
    } else {
        recover_cluster(&context, &args.lost, args.yes).await?
    };
    Ok(exit_code(succeeded))
}

/// Keeps the ports and certificates of the volume's original server, but uses this server's name
/// and namespace, and discards the original addresses.
fn as_this_server(original: StartedAgent, env: &Environment) -> Resolved {
    let mut agent = StartedAgent {
        data_dir: original.data_dir,
        ..StartedAgent::default()
    };
    let this_server = agent.resolve(env).config;
    agent.state = original.state.map(|old| PersistedState {
        node_name: Some(this_server.node_name().to_owned()),
        namespace: this_server.namespace().map(str::to_owned),
        agent: None,
        ..old
    });
    agent.resolve(env)
}
