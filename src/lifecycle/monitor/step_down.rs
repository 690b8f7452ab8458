//! Gives up leadership when this leader holds back the cluster.

use super::Monitor;
use crate::lifecycle::stop::leadership::transfer;
use convene_consul::Error;
use convene_report::{Failure, Reason};
use convene_rules::monitor as rules;
use convene_rules::monitor::restart_cause::RestartCause;
use convene_rules::stop::NextLeader;
use convene_rules::view::ServerAddrs;
use std::time::Duration;
use tokio::time::sleep;
use tracing::{info, warn};

/// How many times to try a leadership transfer. A struggling leader responds slowly, and the rules
/// schedule the next transfer only after minutes.
const MAX_ATTEMPTS: usize = 3;
const RETRY_DELAY: Duration = Duration::from_secs(1);

impl Monitor {
    /// Transfers leadership to a voter with a fast disk.
    pub(super) async fn replace_slow_leader(&self) {
        let slow_voters = || {
            let state = self.state();
            state.replication.peers() - &rules::fast_voters(&state)
        };
        let initially_slow = slow_voters();
        let message = "transferring leadership: fsync on this server's volume was pending for most \
                       of the last 10 s, and a majority has fast disks";
        self.warn(Failure::new(Reason::DiskSlow, message));
        // The peers' reports expire within seconds, so either reading may lack a fast voter.
        self.transfer_leadership(|| &initially_slow & &slow_voters())
            .await;
    }

    /// Forces an election if this leader has stopped replicating to a follower whose volume was
    /// full (hashicorp/raft#612). A leadership transfer is preferred because it does not pause
    /// writes, but it needs `operator:write` and a caught-up follower. The fallback is a restart.
    pub(super) async fn replace_stuck_leader(&self) {
        let Some(follower) = rules::starved_follower(&self.state()) else {
            return;
        };
        let message = format!(
            "giving up leadership: Consul has replicated nothing to the server at {follower} since \
             that server's volume was full"
        );
        self.warn(Failure::new(Reason::ReplicationStuck, message));
        let view_before = self.state().replication.view().clone();
        self.transfer_leadership(|| view_before.lagging_voters())
            .await;
        // Any election helps, even one that this server wins, so restart only if the term is
        // unchanged.
        let view_after = self.observer.local_agent().own_view().await;
        if view_after.is_leader() && view_after.term() == view_before.term() {
            self.state().request_restart(RestartCause::ReplicationStuck);
        }
    }

    /// Transfers leadership because this leader still has the read limit.
    pub(super) async fn replace_limited_leader(&self) {
        self.state().read_limit.record_transfer_attempt();
        let message = "transferring leadership: this server still refuses reads, because Consul \
                       has not reloaded its config";
        self.warn(Failure::new(Reason::ReadsRefused, message));
        self.transfer_leadership(ServerAddrs::new).await;
    }

    /// Transfers leadership to any server but those that `avoid` returns before each attempt.
    async fn transfer_leadership(&self, avoid: impl Fn() -> ServerAddrs) {
        let mut local = self.observer.local_agent();
        // Reload the token: HashiCorp's chart creates it only after the first start.
        local.agent = self.context.agent_client().await;
        retry_transfer(RETRY_DELAY, || async {
            transfer(None, &local, NextLeader::FirstOrdinal, &avoid()).await?;
            let leader = local.agent.leader().await?;
            Ok(leader.is_some_and(|leader| !local.own_addresses.contains(&leader)))
        })
        .await;
    }
}

/// Repeats `attempt` until it reports that another server leads, or Consul denies it. A transfer
/// can fail without an error: no follower may respond in time, or this server may be reelected.
async fn retry_transfer<Attempt>(delay: Duration, attempt: impl Fn() -> Attempt)
where
    Attempt: Future<Output = Result<bool, Error>>,
{
    for number in 1..=MAX_ATTEMPTS {
        match attempt().await {
            Ok(true) => return,
            Ok(false) => info!(attempt = number, "no other server has become the leader"),
            Err(error) => {
                warn!(%error, "leadership transfer failed or is still in progress");
                if error.is_denied() {
                    return;
                }
            }
        }
        if number < MAX_ATTEMPTS {
            sleep(delay).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::RefCell;

    #[tokio::test]
    async fn transfer_is_repeated_until_another_server_leads_or_it_is_denied() {
        let status = |status| {
            Err(Error::Status {
                url: String::new(),
                status,
                message: String::new(),
            })
        };
        let timeout = Err(Error::Timeout {
            url: String::new(),
            waited: Duration::ZERO,
        });
        // Each row has exactly the attempts that are expected.
        for results in [
            vec![Ok(true)],
            vec![Ok(false), Ok(true)],
            vec![timeout, Ok(true)],
            vec![status(500), Ok(true)],
            vec![status(403)],
            vec![Ok(false), status(500), Ok(false)],
        ] {
            let row = format!("{results:?}");
            let results = RefCell::new(results.into_iter());
            retry_transfer(Duration::ZERO, || async {
                results.borrow_mut().next().expect(&row)
            })
            .await;
            assert_eq!(results.borrow().len(), 0, "{row}");
        }
    }
}
