//! Watches whether a server stores writes. Consul's heartbeats go on while its disk hangs or is
//! full, so neither Consul nor Kubernetes notices (hashicorp/consul#22064).
//!
//! This module observes and acts, and `rules` decides. It runs on the main thread, and never waits
//! for the volume.

mod rules;
pub mod witnesses;

use super::disk::Disk;
use super::restart_cause::RestartCause;
use super::threads::Threads;
use crate::server::context::Context;
use crate::server::keep_up::majority_keeps_up;
use crate::server::ready::stall::{fail_unless_needed, own_log_end, own_ports};
use crate::server::stop::leadership::{NextLeader, transfer};
use crate::settings::Role;
use convene_consul::rpc::{Connection, LogEnd};
use convene_consul::survivors::SEGMENT;
use convene_consul::{AgentClient, Error};
use convene_report::metrics::METRICS;
use convene_report::{Failure, Reason};
use rules::{Action, History, Observation, Position, Stored};
use std::future::pending;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

/// How often to check the volume, and also the agent while something may be wrong.
const INTERVAL: Duration = Duration::from_secs(1);
/// How often to check the agent otherwise.
const CALM_INTERVAL: Duration = Duration::from_secs(5);
/// How often a leader checks that it still sends its log to all followers.
const FOLLOWERS_INTERVAL: Duration = Duration::from_secs(10);
/// How long the volume or a server may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// What is known of a server's storage. The probes show it.
#[derive(Clone, Default)]
pub struct Storage {
    pub disk: Disk,
    /// The port at which the other servers are asked about their disks.
    probe_port: Option<u16>,
    known: Arc<Mutex<Known>>,
}

#[derive(Clone, Default)]
struct Known {
    /// The addresses of this server's server port.
    own: Vec<SocketAddr>,
    /// Why this server does not count, until it stores writes again.
    failure: Option<Failure>,
    /// What the agent had stored when it was last restarted for a full volume.
    sealed: Option<Stored>,
    /// See [`History::starved_at`].
    starved_at: Option<LogEnd>,
}

/// The watch over one run of the agent.
struct Watch<'a> {
    context: &'a Arc<Context>,
    storage: &'a Storage,
    volume_thread: Threads,
    history: History,
    /// Whether an Event has said that the disk hangs.
    is_hang_told: bool,
    followers_checked: Instant,
}

impl Storage {
    pub fn new(disk: Disk, probe_port: Option<u16>) -> Self {
        Self {
            disk,
            probe_port,
            known: Arc::default(),
        }
    }

    /// Why this server must not be ready, whatever its agent says.
    pub fn failure(&self) -> Option<Failure> {
        self.known.lock().ok()?.failure.clone()
    }

    pub fn set_failure(&self, failure: Option<Failure>) {
        if let Ok(mut known) = self.known.lock() {
            known.failure = failure;
        }
    }

    fn own(&self) -> Vec<SocketAddr> {
        let known = self.known.lock();
        known.map(|known| known.own.clone()).unwrap_or_default()
    }

    fn starved_at(&self) -> Option<LogEnd> {
        self.known.lock().ok()?.starved_at
    }

    /// Watches the agent until it must be ended, and returns why. An agent whose volume was full is
    /// not restarted before `earliest`.
    pub(super) async fn watch(&self, context: &Arc<Context>, earliest: Instant) -> RestartCause {
        if context.config.role == Role::Client {
            return pending().await;
        }
        METRICS.log_stalled.set(0);
        let mut watch = Watch {
            context,
            storage: self,
            volume_thread: Threads::new(1),
            history: History::new(Instant::now(), earliest),
            is_hang_told: false,
            followers_checked: Instant::now(),
        };
        let mut observed = Instant::now();
        loop {
            sleep(INTERVAL).await;
            watch.check_space().await;
            let is_calm = watch.history.is_calm() && self.disk.waited() < INTERVAL / 2;
            if is_calm && observed.elapsed() < CALM_INTERVAL {
                continue;
            }
            observed = Instant::now();
            if let Some(restart) = watch.observe_and_act().await {
                return restart;
            }
        }
    }
}

impl Watch<'_> {
    async fn check_space(&mut self) {
        let context = Arc::clone(self.context);
        let space = self
            .volume_thread
            .run(async move || context.data.capacity());
        let Ok(Some(space)) = timeout(ANSWER_TIMEOUT, space).await else {
            return;
        };
        METRICS.set_volume(space.free, space.size);
        let is_full = space.free < SEGMENT;
        if is_full && !self.history.is_full() {
            warn!(
                reason = %Reason::VolumeNotWritable, free = space.free,
                "the volume is almost full, so Consul may be unable to write its log"
            );
        }
        self.history.note_space(is_full, Instant::now());
    }

    /// Reads this server's addresses, and returns the size of its snapshots.
    async fn read_files(&self) -> Option<u64> {
        let context = Arc::clone(self.context);
        let files = self.volume_thread.run(async move || {
            let own = own_ports(&context.config, context.state().advertise);
            (own, context.data.snapshot_bytes())
        });
        let (own, snapshot_bytes) = timeout(ANSWER_TIMEOUT, files).await.ok()?;
        self.storage.known.lock().ok()?.own = own;
        Some(snapshot_bytes)
    }

    async fn observe_and_act(&mut self) -> Option<RestartCause> {
        let (agent, disk) = (&self.context.config.agent_client, &self.storage.disk);
        let snapshot_bytes = self.read_files().await;
        let own = self.storage.own();
        let log_end = own_log_end(agent, &own).await;
        let observation = Observation {
            log_end,
            snapshot_bytes,
            position: position(agent, &own, log_end).await,
        };
        let now = Instant::now();
        if self.history.note(observation, now) && self.storage.failure().is_some() {
            info!("this server stores writes again");
            self.storage.set_failure(None);
        }
        let stalled = self.history.stalled_for(now).as_secs();
        METRICS.log_stalled.set(stalled.cast_signed());
        if let Ok(mut known) = self.storage.known.lock() {
            known.starved_at = self.history.starved_at(known.sealed, now);
        }
        match self.history.decide(disk.waited(), disk.timeout, now) {
            Action::EndLeader if self.others_can_elect(&own).await => {
                let waited_s = disk.waited().as_secs();
                return Some(RestartCause::DiskHangs { waited_s });
            }
            Action::Restart => {
                self.storage.known.lock().ok()?.sealed = self.history.stored();
                return Some(RestartCause::VolumeHasSpace);
            }
            Action::Withdraw { leader, still } => self.withdraw(leader, &own, still).await,
            Action::EndLeader | Action::Nothing => {}
        }
        self.report_hang().await;
        let term = self.history.term_to_give_up(disk.waited(), now)?;
        if now - self.followers_checked < FOLLOWERS_INTERVAL {
            return None;
        }
        self.followers_checked = now;
        let port = self.storage.probe_port?;
        let follower = witnesses::starved_follower(self.context, port, &own, term).await?;
        self.give_up_leadership(follower, &own, term).await
    }

    /// Transfers leadership, or else asks for a restart. A transfer pauses no writes, but needs
    /// `operator:write`, and a majority that keeps up.
    async fn give_up_leadership(
        &self,
        follower: SocketAddr,
        own: &[SocketAddr],
        term: u64,
    ) -> Option<RestartCause> {
        let Context { config, events, .. } = &**self.context;
        let agent = &config.agent_client;
        let message = format!(
            "giving up leadership: Consul has sent nothing to the server at {follower} since that \
             server's volume was full"
        );
        events.warn(Reason::ReplicationStuck, &message).await;
        if majority_keeps_up(agent, *own.first()?, &[], ANSWER_TIMEOUT).await {
            let own = own.iter().copied().collect();
            if let Err(error) = transfer(None, agent, &own, NextLeader::FirstOrdinal).await {
                info!(%error, "leadership was not transferred");
            }
        }
        // Any election helps, even one that this server has won.
        let (last_term, _) = own_log_end(agent, own).await?;
        let still_leads = last_term == term && own.contains(&agent.leader().await.ok()??);
        still_leads.then_some(RestartCause::ReplicationStuck)
    }

    /// Whether the other voters can replace this leader, and its disk still hangs after they have
    /// said so.
    async fn others_can_elect(&self, own: &[SocketAddr]) -> bool {
        let Some(port) = self.storage.probe_port else {
            return false;
        };
        witnesses::majority_stores(self.context, port, own).await && self.storage.disk.hangs()
    }

    /// Makes this server unready, unless the cluster needs it.
    async fn withdraw(&self, leader: SocketAddr, own: &[SocketAddr], still: Duration) {
        let Context { config, events, .. } = &**self.context;
        if self.storage.failure().is_none()
            && let Err(failure) = fail_unless_needed(&config.agent_client, leader, own, still).await
        {
            self.storage.set_failure(Some(failure.clone()));
            events.warn(failure.reason, &failure.message).await;
        }
    }

    /// Writes one Event each time that the disk hangs.
    async fn report_hang(&mut self) {
        let disk = &self.storage.disk;
        let was_told = std::mem::replace(&mut self.is_hang_told, disk.hangs());
        if self.is_hang_told && !was_told {
            let message = format!(
                "a write to the volume has not returned for {} s",
                disk.waited().as_secs()
            );
            self.context.events.warn(Reason::DiskHangs, &message).await;
        }
    }
}

/// Compares the end of this server's log with the leader's.
async fn position(agent: &AgentClient, own: &[SocketAddr], own_end: Option<LogEnd>) -> Position {
    let leader = match agent.leader().await {
        Ok(Some(leader)) if own.contains(&leader) => return Position::Leads,
        Ok(Some(leader)) => leader,
        Ok(None) => return Position::NoLeader,
        Err(_) => return Position::Unknown,
    };
    let asked = async {
        let mut server = Connection::connect(agent, leader).await?;
        Ok::<_, Error>((server.leader().await?, server.log_end().await?))
    };
    let Ok(Ok((named, leaders_end))) = timeout(ANSWER_TIMEOUT, asked).await else {
        return Position::Unknown;
    };
    match own_end {
        Some(own_end) if own_end < leaders_end => Position::Behind(leader),
        // A server that cannot store resigns as soon as it is elected, but the others still name
        // it.
        _ if named != Some(leader) => Position::NoLeader,
        Some(_) => Position::Level,
        None => Position::Unknown,
    }
}
