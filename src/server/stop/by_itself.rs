//! An agent that leaves the cluster by itself when it gets its signal, as each client does. A
//! server does so only if the user's settings say so, such as `leave_on_terminate`.

use crate::server::context::Context;
use crate::server::ready::check_name;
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
    let begun = Instant::now();
    match leave_by_api(context, signal, until).await {
        Ok(false) => {}
        Ok(true) => {
            let took_ms = begun.elapsed().as_millis() as u64;
            info!(reason = %Reason::Left, took_ms, "the agent left the cluster");
        }
        Err(failure) => {
            info!(
                %failure,
                "could not tell the agent to leave by Consul's API, so {signal} tells it"
            );
        }
    }
}

/// Returns false if the agent would not leave on `signal`, so it must not leave now.
async fn leave_by_api(context: &Context, signal: Signal, until: Instant) -> Result<bool, Failure> {
    let agent = context.agent_client().await;
    let limit = until.min(Instant::now() + API_TIMEOUT);
    let described = loop {
        match agent.describe().await {
            // With ACLs, the agent first asks a server, which may have restarted.
            Err(Error::Timeout { .. }) if Instant::now() < limit => {}
            answer => break answer,
        }
    };
    let described =
        described.map_err(|error| Failure::from_error(Reason::AgentUnavailable, &error))?;
    check_name(&described, Some(&context.state()))?;
    if !described.leaves_on(signal) {
        return Ok(false);
    }
    // Only a client may get the signal while it still leaves: a server would crash.
    let limit = match context.config.role {
        Role::Client => limit,
        Role::Server => until,
    };
    let left = agent.leave(limit.saturating_duration_since(Instant::now()));
    match left.await {
        // An agent that has left may exit before it answers.
        Ok(()) | Err(Error::Closed { .. }) => Ok(true),
        Err(error) => Err(Failure::from_error(Reason::NotLeft, &error)),
    }
}
