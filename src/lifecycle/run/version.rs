//! Warns if convene does not support the running agent's version.

use crate::lifecycle::context::DisklessContext;
use convene_consul::Version;
use convene_report::Reason;
use std::convert::Infallible;
use std::future::pending;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::sleep;

/// The bounds of the exponential backoff between queries.
const MIN_DELAY: Duration = Duration::from_secs(1);
const MAX_DELAY: Duration = Duration::from_secs(60);

/// Queries the agent until it reports its version, and warns at most once per process. A version
/// that ACLs hide or that cannot be parsed causes no warning. Never returns.
pub(super) async fn warn_if_too_old(context: &DisklessContext) -> Infallible {
    static IS_CHECKED: AtomicBool = AtomicBool::new(false);
    if !IS_CHECKED.load(Relaxed) {
        let version = query(context).await;
        IS_CHECKED.store(true, Relaxed);
        if let Some(version) = version.filter(|version| !version.is_supported()) {
            let message = format!(
                "Consul {version} is too old for convene, which needs {} or later. Before 1.15, \
                 convene cannot transfer leadership, so each restart of the leader pauses writes, \
                 and its other protections are untested. Upgrade Consul: \
                 docs/upgrade.md#upgrade-consul",
                Version::OLDEST_SUPPORTED
            );
            context.events.warn(Reason::ConsulTooOld, &message).await;
        }
    }
    pending().await
}

async fn query(context: &DisklessContext) -> Option<Version> {
    let mut delay = MIN_DELAY;
    loop {
        sleep(delay).await;
        match context.agent_client().await.agent_self().await {
            Ok(agent) => return Version::parse(&agent.config.version),
            // An unknown token can become valid once the server has caught up.
            Err(error) if error.is_denied() && !error.is_unknown_token() => return None,
            Err(_) => delay = MAX_DELAY.min(delay * 2),
        }
    }
}
