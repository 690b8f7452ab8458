//! A restart, in which the server keeps its vote. It has five steps, each with a deadline:
//!
//! 1. Wait until servers that were scaled down have left, and take the restart lock.
//! 2. Wait until the other servers have a majority without this server.
//! 3. Transfer leadership.
//! 4. Remove this Pod from its own Service.
//! 5. Stop the agent. [`crate::server::run`] does this, or kubelet after `convene leave`.

use super::cause::Cause;
use super::leadership::NextLeader;
use super::other_voters::OtherVoters;
use super::{KUBERNETES_TIMEOUT, POLL_INTERVAL, QUICK_TIMEOUT, STOP_RESERVE, Shutdown};
use crate::server::cluster::remove::scaled_away;
use crate::server::context::Context;
use crate::server::peers::discover;
use convene_consul::{AgentClient, Error};
use convene_kubernetes::pod;
use k8s_openapi::api::core::v1::Pod;
use serde_json::json;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};
use tracing::info;

/// How long to wait until this server's Service refuses connections.
const WITHDRAW_TIMEOUT: Duration = Duration::from_secs(3);

impl Shutdown<'_> {
    /// Does the first four steps of a restart. The fifth step is to stop the agent, which the
    /// caller does.
    pub(super) async fn restart(&mut self) {
        let until = self.begun + KUBERNETES_TIMEOUT;
        match self.ask_agent(until, AgentClient::raft_peers).await {
            Ok(peers) if !peers.is_empty() => {}
            // A slow agent may well vote. The next steps ask it again.
            Err(Error::Timeout { .. }) => {}
            // The agent was never part of a cluster, does not run, or cannot be asked at all.
            Ok(_) | Err(_) => return,
        }
        if self.cause == Cause::AddressChanged {
            // The other servers cannot send requests to a leader at its old address.
            self.transfer_leadership(NextLeader::RestartsLast).await;
        }
        if self.cause != Cause::AddressChanged || !self.have_others_moved().await {
            self.wait_for_turn().await;
        }
        self.transfer_leadership(NextLeader::RestartsLast).await;
        if self.cause != Cause::Unknown {
            self.remove_from_service().await;
        }
        let steps = std::mem::take(&mut self.durations);
        self.remember(|state| state.last_restart = steps);
    }

    /// Whether other servers have new addresses too, so that this server cannot reach a majority.
    /// Then the servers with new addresses restart at once: none of them would be ready before the
    /// others have restarted.
    async fn have_others_moved(&mut self) -> bool {
        // Ask again for a while, since leadership may just have moved.
        let until = Instant::now() + QUICK_TIMEOUT;
        let others = self
            .wait_for_others(until, OtherVoters::allow_restart)
            .await;
        if others.allow_restart() {
            return false;
        }
        // convene asks these servers at the addresses of their Pods.
        let Context { config, kube, .. } = self.context;
        let found = discover(config, kube.as_ref(), &self.context.own_addresses()).await;
        found.in_cluster().count() > others.know_leader.len()
    }

    /// Steps 1 and 2: waits until this server can restart and the cluster keeps its leader.
    async fn wait_for_turn(&mut self) {
        // Servers that were scaled down need this server's vote to leave. One `kubectl apply` can
        // change both the replicas and the Pods.
        if self.cause != Cause::Unknown {
            self.wait_for_leaving_servers().await;
            self.take_lock(self.last_moment(STOP_RESERVE)).await;
        }
        // Outside of Kubernetes, all servers may be stopping at once. So wait longer only for a new
        // server that votes soon.
        let begun = Instant::now();
        let is_outside = self.context.config.namespace.is_none();
        let until = self.last_moment(STOP_RESERVE);
        self.wait_for_others(until, |others| {
            let one_votes_soon = others.joining && !others.know_leader.is_empty();
            let gives_up = is_outside && !one_votes_soon && begun.elapsed() >= QUICK_TIMEOUT;
            others.allow_restart() || gives_up
        })
        .await;
    }

    /// Waits until servers that were scaled down have left the cluster. Waits for half of the grace
    /// period at most.
    async fn wait_for_leaving_servers(&self) {
        let until = self.begun + self.grace_period / 2;
        let mut answered = Instant::now();
        while Instant::now() < until && answered.elapsed() < KUBERNETES_TIMEOUT {
            match scaled_away(self.context, &self.agent).await {
                Some(servers) if servers.is_empty() => return,
                Some(_) => answered = Instant::now(),
                None => {}
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Step 4: removes this Pod from its Service, so that connections of other servers are refused
    /// at once, and do not hang.
    async fn remove_from_service(&mut self) {
        if !self.state.outlives_pod {
            return;
        }
        let (Some(kube), Some(ip)) = (&self.context.kube, self.state.advertise) else {
            return;
        };
        let begun = Instant::now();
        let change = json!({"metadata": {"labels": {pod::REACHABLE: "false"}}});
        if let Err(error) = kube
            .patch::<Pod>(&self.context.config.pod_name, &change)
            .await
        {
            info!(%error, "could not remove this Pod from its Service");
            return;
        }
        let address = SocketAddr::new(ip, self.context.config.server_port);
        let mut silent = 0;
        while begun.elapsed() < WITHDRAW_TIMEOUT && silent < 2 {
            match timeout(POLL_INTERVAL, TcpStream::connect(address)).await {
                // The connection is refused, or in some networks unreachable. The other servers
                // notice both at once.
                Ok(Err(_)) => break,
                Ok(Ok(_)) => silent = 0,
                Err(_) => silent += 1,
            }
            sleep(POLL_INTERVAL / 5).await;
        }
        self.step("service", "this Pod was removed from its Service", begun);
    }
}
