//! `convene recover`: run manually on the server whose data should be kept. Prints each
//! precondition, with the fix for any that fail. Exits with 1 if a precondition fails, and with 0
//! if the cluster was recovered, needs no recovery, or could be recovered with `--yes`.

use super::{StartedAgent, load_started_agent};
use crate::cli::RecoverArgs;
use crate::lifecycle::context::Context;
use crate::recover::{accept_move, adopt, recover as recover_cluster};
use crate::settings::{Environment, Resolved};
use convene_report::{Code, Failure};
use convene_rules::volume::PersistedState;
use std::path::Path;
use std::process::ExitCode;

pub(super) async fn recover(args: &RecoverArgs) -> Result<ExitCode, Failure> {
    let print = |line: String| print_line!("{line}");
    let StartedAgent {
        mut resolved,
        state,
        ..
    } = load_started_agent(&args.data_dir)?;
    if args.adopt {
        resolved = as_this_server(state, resolved.config.data_dir());
    }
    let context = Context::new(resolved.config, resolved.consul).await?;
    let succeeded = if args.adopt {
        adopt(&context, args.yes, print).await?
    } else if args.moved {
        accept_move(&context, args.yes, print).await?
    } else {
        recover_cluster(&context, &args.stopped, args.yes, print).await?
    };
    let code = if succeeded {
        Code::Success
    } else {
        Code::Negative
    };
    Ok(code.into())
}

/// Keeps the ports and certificates of the volume's original server, but uses this server's name and
/// namespace, and discards the original addresses.
fn as_this_server(state: Option<PersistedState>, data_dir: &Path) -> Resolved {
    let env = Environment::read(Some(data_dir));
    let this_server = Resolved::for_started_agent(None, None, data_dir, &env).config;
    let state = state.map(|old| PersistedState {
        node_name: Some(this_server.node_name().to_owned()),
        namespace: this_server.namespace().map(str::to_owned),
        agent: None,
        ..old
    });
    Resolved::for_started_agent(None, state.as_ref(), data_dir, &env)
}
