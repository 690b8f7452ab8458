//! Withdraws a restarting server from the clients' server lists, by [these
//! rules](convene_rules::stop::withdrawal). This is best effort: after any failure, gossip detects
//! the stopped agent as usual.

#[cfg(test)]
mod tests;

use super::{POLL_INTERVAL, Shutdown};
use crate::lifecycle::gossip::{encryption, exchange};
use crate::lifecycle::own_pod::PodStatus;
use convene_consul::gossip::{self, Encryption, left_packet};
use convene_report::Reason;
use convene_rules::stop::withdrawal::{Obstacle, Parties, STEP_NAME, WithdrawalFacts, decide};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;
use tokio::net::UdpSocket;
use tokio::time::{Instant, sleep, timeout};
use tracing::info;

/// How long the clients' requests in flight get to finish. A longer wait would fail more writes:
/// see "Dead connections" in [the rules](convene_rules::stop::withdrawal).
const DRAIN_TIME: Duration = Duration::from_millis(50);
/// A member that hears the leader's suspicion first ignores that round, so there are several.
const ROUNDS_AFTER_EXIT: u32 = 3;
const ROUND_INTERVAL: Duration = Duration::from_millis(50);
/// How long the withdrawal may take before the agent's exit, and again after it.
const TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error(transparent)]
    Obstacle(#[from] Obstacle),
    #[error("convene cannot read the gossip keys")]
    KeysUnreadable,
    #[error("the exchange with the leader's gossip port failed: {0}")]
    Gossip(#[from] gossip::Error),
    #[error("convene cannot open a UDP socket: {0}")]
    Socket(#[from] io::Error),
    #[error("the withdrawal took more than {TIMEOUT:?}")]
    Timeout,
}

/// Everything that is needed to withdraw this server, also after its agent has exited.
pub struct Withdrawal {
    parties: Parties,
    encryption: Encryption,
}

impl Shutdown<'_> {
    /// Withdraws this server if the rules allow it, and waits for the requests in flight.
    pub(super) async fn withdraw(&mut self) {
        let started = Instant::now();
        self.withdrawal = attempt(async {
            let withdrawal = self.plan_withdrawal().await?;
            withdrawal.run_round().await?;
            Ok(withdrawal)
        })
        .await;
        if self.withdrawal.is_some() {
            sleep(DRAIN_TIME).await;
            self.record_step(STEP_NAME, "this server withdrew from the clients", started);
        }
    }

    async fn plan_withdrawal(&self) -> Result<Withdrawal, Error> {
        let (cluster, agent, cleanup, pod) = tokio::join!(
            self.local.own_view(),
            self.local.agent.agent_self(),
            self.local.agent.dead_server_cleanup(),
            timeout(POLL_INTERVAL, self.context.pod.read()),
        );
        let parties = decide(&WithdrawalFacts {
            cluster: &cluster,
            agent: agent.as_ref().ok(),
            cleans_up_dead_servers: cleanup.ok().flatten(),
            is_pod_replaced: matches!(pod, Ok(Ok(PodStatus::Replaced))),
        })?;
        Ok(Withdrawal {
            parties,
            encryption: encryption(self.context).ok_or(Error::KeysUnreadable)?,
        })
    }
}

impl Withdrawal {
    /// Repeats the withdrawal after the agent has exited, because a running agent refutes it.
    pub async fn repeat(&self) {
        attempt(self.run_rounds_after_exit()).await;
    }

    async fn run_rounds_after_exit(&self) -> Result<(), Error> {
        for _ in 1..ROUNDS_AFTER_EXIT {
            self.run_round().await?;
            sleep(ROUND_INTERVAL).await;
        }
        self.run_round().await
    }

    async fn run_round(&self) -> Result<(), Error> {
        let (parties, encryption) = (&self.parties, &self.encryption);
        let leader = parties.leader_gossip_address();
        let round = parties.plan_round(&exchange(leader, encryption, &[]).await?)?;
        // Prepare step 2 first: the suspicion starts to spread as soon as the leader has it.
        let packet = left_packet(&parties.name, round.left_incarnation, encryption)?;
        let any_address: IpAddr = match leader {
            SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        let socket = UdpSocket::bind((any_address, 0)).await?;
        exchange(leader, encryption, &round.suspicion).await?;
        for recipient in round.recipients {
            // One unreachable member must not keep the packet from the others.
            let _ = socket.send_to(&packet, recipient).await;
        }
        Ok(())
    }
}

/// Runs `work` for at most [`TIMEOUT`], and logs a failure.
async fn attempt<T>(work: impl Future<Output = Result<T, Error>>) -> Option<T> {
    let result = timeout(TIMEOUT, work).await.unwrap_or(Err(Error::Timeout));
    result
        .inspect_err(|error| {
            info!(
                reason = %Reason::NotWithdrawn, why = ?error,
                "the clients may keep using this server while it is down, because {error}"
            );
        })
        .ok()
}
