//! `convene recover`: run manually on the server whose data should be kept. Prints each
//! precondition, with the fix for any that fail. Exits with 1 if a precondition fails, and with 0
//! if the cluster was recovered, needs no recovery, or could be recovered with `--yes`.

use super::load_started_agent;
use crate::cli::RecoverArgs;
use crate::lifecycle::context::Context;
use crate::recover::{accept_move, adopt, recover as recover_cluster};
use crate::settings::Config;
use convene_report::{Code, Failure};
use convene_rules::volume::PersistedState;
use std::process::ExitCode;

pub(super) async fn recover(args: &RecoverArgs) -> Result<ExitCode, Failure> {
    let print = |line: String| print_line!("{line}");
    let (config, state) = load_started_agent(&args.data_dir)?;
    let succeeded = if args.adopt {
        // Keep the ports and certificates of the volume's original server, but use this server's
        // name and namespace, and discard the original addresses.
        let this_server_config = Config::for_started_agent(None, None, &config.data_dir);
        let state = state.map(|old| PersistedState {
            node_name: Some(this_server_config.node_name),
            namespace: this_server_config.namespace,
            agent: None,
            ..old
        });
        let config = Config::for_started_agent(None, state.as_ref(), &config.data_dir);
        adopt(&Context::new(config).await?, args.yes, print).await?
    } else if args.moved {
        accept_move(&Context::new(config).await?, args.yes, print).await?
    } else {
        recover_cluster(&Context::new(config).await?, &args.stopped, args.yes, print).await?
    };
    let code = if succeeded {
        Code::Success
    } else {
        Code::Negative
    };
    Ok(code.into())
}
