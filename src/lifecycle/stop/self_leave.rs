//! Shuts down an agent that leaves the cluster on its own when it is signalled. Clients do so by
//! default, and servers only if the user configured it, for example with `leave_on_terminate`.

use crate::lifecycle::context::Context;
use crate::lifecycle::observe::agent_self_with_retries;
use crate::lifecycle::observe::vote::check_agent_is_local;
use crate::settings::Role;
use convene_consul::Error;
use convene_report::{Failure, Reason};
use convene_rules::monitor::check_error::unavailable_failure;
use nix::sys::signal::Signal;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;
use tokio::time::Instant;
use tracing::info;

/// How long to try leaving through Consul's API before falling back to the signal. A client
/// normally leaves in 4 s.
const API_TIMEOUT: Duration = Duration::from_secs(10);

/// If the agent would leave on `signal`, makes it leave through Consul's API first. Gives up at
/// `until` at the latest.
///
/// A signal alone is unreliable: Consul aborts a leave that a signal started as soon as any other
/// signal arrives, and the next agent with the same node name then cannot join. A client gets
/// SIGPIPE, for example, if its TLS connection leads to a server that has restarted
/// (hashicorp/consul#4708).
///
/// The caller sends the signal regardless, so an agent whose API is unreachable leaves as it would
/// without convene.
pub(super) async fn leave_before_signal(context: &Context, signal: Signal, until: Instant) {
    if let Err(failure) = leave_by_api(context, signal, until).await {
        info!(%failure, "could not leave through Consul's API; falling back to {signal}");
    }
}

/// Does nothing if the agent would not leave on `signal`.
async fn leave_by_api(context: &Context, signal: Signal, until: Instant) -> Result<(), Failure> {
    let started = Instant::now();
    let agent = context.agent_client().await;
    let api_deadline = until.min(started + API_TIMEOUT);
    let agent_self = agent_self_with_retries(&agent, api_deadline)
        .await
        .map_err(|error| unavailable_failure(&error))?;
    check_agent_is_local(&agent_self, Some(&context.state()))?;
    if !agent_self.leaves_on(signal) {
        return Ok(());
    }
    // Give a server all the remaining time, because it would crash if it received the signal in the
    // middle of this leave.
    let api_deadline = match context.config.role() {
        Role::Client => api_deadline,
        Role::Server => until,
    };
    context.is_agent_stopping.store(true, SeqCst);
    match agent.leave(api_deadline - Instant::now()).await {
        // An agent that has left may exit before it responds.
        Ok(()) | Err(Error::Closed { .. }) => {
            let took_ms = started.elapsed().as_millis() as u64;
            info!(reason = %Reason::Left, took_ms, "the agent left the cluster");
            Ok(())
        }
        Err(error) => Err(Failure::from_error(Reason::NotLeft, &error)),
    }
}
