//! An agent that leaves the cluster by itself when it gets its signal, as each client does. A
//! server does so only if the user's settings say so, such as `leave_on_terminate`.

use crate::server::context::Context;
use crate::server::observe::vote::check_name;
use crate::server::observe::{describe, unavailable};
use crate::settings::Role;
use convene_consul::Error;
use convene_report::{Failure, Reason};
use nix::sys::signal::Signal;
use std::time::Duration;
use tokio::time::Instant;
use tracing::info;

/// How long convene tries to make an agent leave by Consul's API before it sends a signal. A client
/// normally takes 4 s to leave.
const API_TIMEOUT: Duration = Duration::from_secs(10);

/// Makes an agent that leaves the cluster on `signal` leave by Consul's API first. Consul breaks
/// off a leave that began with a signal as soon as any other signal arrives. Such a signal is
/// SIGPIPE, which a client gets if its TLS connection leads to a server that has restarted
/// (hashicorp/consul#4708). The next agent of that name could then not join.
///
/// The caller sends the signal in any case. So an agent that cannot be asked leaves as without
/// convene.
pub(super) async fn leave_before_signal(context: &Context, signal: Signal, until: Instant) {
    if let Err(failure) = leave_by_api(context, signal, until).await {
        info!(%failure, "could not tell the agent to leave by Consul's API, so {signal} tells it");
    }
}

/// Does nothing if the agent would not leave on `signal`.
async fn leave_by_api(context: &Context, signal: Signal, until: Instant) -> Result<(), Failure> {
    let begun = Instant::now();
    let agent = context.agent_client().await;
    let limit = until.min(begun + API_TIMEOUT);
    let described = describe(&agent, limit)
        .await
        .map_err(|error| unavailable(&error))?;
    check_name(&described, Some(&context.state()))?;
    if !described.leaves_on(signal) {
        return Ok(());
    }
    // Only a client may get the signal while it still leaves: a server would crash.
    let limit = match context.config.role {
        Role::Client => limit,
        Role::Server => until,
    };
    let left = agent.leave(limit - Instant::now());
    match left.await {
        // An agent that has left may exit before it answers.
        Ok(()) | Err(Error::Closed { .. }) => {
            let took_ms = begun.elapsed().as_millis() as u64;
            info!(reason = %Reason::Left, took_ms, "the agent left the cluster");
            Ok(())
        }
        Err(error) => Err(Failure::from_error(Reason::NotLeft, &error)),
    }
}
