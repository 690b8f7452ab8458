//! Carries out the monitor's tasks. The [`rules`] have decided that they are due.

use super::failover::{Failover, ROUND};
use super::restart_cause::RestartCause;
use super::schedule::Task;
use super::{Monitor, rules};
use crate::server::cluster::confirm::{confirm_ready, keep_votes, save_cluster};
use crate::server::cluster::record;
use crate::server::context::Context;
use crate::server::observe::{port, replicas, temp_snapshot};
use crate::server::peers::service_by_api;
use crate::server::rejoin::join_running_servers;
use crate::server::stop::leadership::{NextLeader, transfer};
use crate::server::thread::Thread;
use crate::server::view::Servers;
use crate::settings::Advertise;
use crate::volume::START_NOW;
use convene_consul::survivors::SEGMENT;
use convene_kubernetes::auto_repair::{self, ANNOTATION};
use convene_kubernetes::events::Events;
use convene_kubernetes::{Error, pod};
use convene_report::metrics::METRICS;
use convene_report::{Failure, Reason, chain};
use futures_util::future::join_all;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use std::net::IpAddr;
use tracing::{debug, info, warn};

impl Monitor {
    /// Runs a task, on another thread if it touches the volume.
    pub(super) async fn perform(&self, task: Task) {
        let thread = match task {
            // The stop waits for this thread. So a late task cannot release the stop's lock.
            Task::Record | Task::KeepVotes => self.thread.clone(),
            Task::ReadVolume | Task::ReadService | Task::Reintroduce | Task::Search => {
                Thread::default()
            }
            _ => return self.perform_here(task).await,
        };
        let this = self.clone();
        thread
            .run(async move || this.perform_here(task).await)
            .await;
    }

    async fn perform_here(&self, task: Task) {
        match task {
            Task::Ask(question) => self.observer.ask(question).await,
            Task::AskCatalog => self.ask_catalog().await,
            Task::AskDisks => self.ask_disks().await,
            Task::ReadVolume => self.read_volume(),
            Task::ReadService => {
                let new = new_address(&self.context).await;
                self.history().note_address(new);
            }
            Task::ReadPods => self.note_right(self.read_pods().await),
            Task::MarkSilentServer => self.note_right(self.mark_silent_server().await),
            Task::ConnectToPods => self.connect_to_pods().await,
            Task::AddToService => self.context.add_to_service().await,
            Task::Record if self.history().is_confirmed => self.save().await,
            Task::Record => self.confirm().await,
            Task::KeepVotes => {
                let result = keep_votes(&self.context, &self.context.agent_client().await).await;
                self.history().has_tried_token =
                    !result.is_err_and(|error| error.is_unknown_token());
            }
            Task::Reintroduce => drop(join_running_servers(&self.context).await),
            Task::Search => self.search().await,
            Task::TransferFromSlowDisk => {
                let message = "transferring leadership: writes to this server's volume have waited \
                               for most of the last 10 s, and the disks of a majority are fast";
                self.warn(Failure::new(Reason::DiskSlow, message));
                let fast = rules::fast_voters(&self.history());
                let slow = &self.history().peers - &fast;
                self.transfer(&slow).await;
            }
            Task::GiveUpLeadership => self.give_up_leadership().await,
            Task::ReadAutoRepairAnnotation => self.read_auto_repair_annotation().await,
            Task::ReportSkipped(repair) => {
                let message = format!("auto-repair is disabled; convene would {repair}");
                self.warn(Failure::new(Reason::RepairSkipped, message));
            }
        }
    }

    /// Reads the annotation from this Pod. If that fails, the last value stays in effect.
    async fn read_auto_repair_annotation(&self) {
        let Context { config, kube, .. } = &*self.context;
        let own = match kube.get::<Pod>(&config.pod_name).await {
            Ok(Some(own)) => own,
            Err(error) if error.is_forbidden() => {
                return self.history().auto_repair.record_forbidden();
            }
            Ok(None) | Err(_) => return,
        };
        let value = pod::annotation(&own, ANNOTATION);
        if !self.history().auto_repair.record_annotation(value) {
            return;
        }
        if let Some(value) = value
            && let Err(error) = auto_repair::parse(value)
        {
            let message = format!("ignoring the annotation {ANNOTATION}={value:?}: {error}");
            self.warn(Failure::new(Reason::InvalidConfiguration, message));
        }
        let enabled = self.history().auto_repair.is_enabled();
        info!(
            auto_repair = enabled,
            "the annotation {ANNOTATION} has changed"
        );
    }

    /// If the last client of this name did not leave, the new one ends its gossip. It still reaches
    /// the leader, but Consul's clients find no service of its node.
    async fn ask_catalog(&self) {
        let config = &self.context.config;
        let is_listed = config.agent_client.lists_as_alive(&config.node_name).await;
        let message = "the servers do not list this client as alive, although its agent runs";
        let failure =
            matches!(is_listed, Ok(Some(false))).then(|| Failure::new(Reason::NotAMember, message));
        self.history().not_a_member = failure;
    }

    fn read_volume(&self) {
        let (data, state) = (&self.context.data, self.context.state());
        let (space, snapshots) = (data.capacity(), data.snapshots_since(self.observer.started));
        // The temporary directory may be large, and matters only while the disk is slow.
        let is_slow = self.history().disk.busy >= rules::FAST_DISK;
        let temp_snapshot = is_slow
            .then(|| temp_snapshot::size(&std::env::temp_dir(), self.observer.started))
            .flatten();
        for (step, seconds) in &state.last_restart {
            METRICS.set_restart_step(step, *seconds);
        }
        let mut history = self.history();
        history.advertise = state.advertise.or(history.advertise);
        if let Some(space) = space {
            METRICS.set_volume(space.free, space.size);
            history.note_space(space.free < SEGMENT);
        }
        history.temp_snapshot = temp_snapshot;
        if let Some(snapshots) = snapshots {
            history.note_snapshots(snapshots);
        }
    }

    async fn connect_to_pods(&self) {
        let server_port = self.context.config.server_port;
        let ips = self.history().failover.addresses();
        let asked = ips
            .into_iter()
            .map(async |ip| Some((ip, port::node_lives((ip, server_port).into(), ROUND).await?)));
        let answers: Vec<_> = join_all(asked).await.into_iter().flatten().collect();
        self.history().failover.count(&answers);
    }

    /// Turns the failover off if a call was forbidden.
    fn note_right(&self, result: Result<(), Error>) {
        let Err(error) = result else { return };
        debug!(%error, "could not look for silent servers");
        if error.is_forbidden() {
            self.history().failover = Failover::default();
        }
    }

    async fn read_pods(&self) -> Result<(), Error> {
        let (kube, _) = self.context.stateful_set_api()?;
        let has_right = self.history().failover.has_right();
        if has_right
            || kube
                .may_set_conditions(&self.context.config.pod_name)
                .await?
        {
            let replicas = replicas(&self.context).await?;
            self.history().failover.replicas = replicas;
        }
        Ok(())
    }

    async fn mark_silent_server(&self) -> Result<(), Error> {
        // A rollout may have begun.
        self.read_pods().await?;
        let Some((pod, address)) = self.history().failover.to_mark() else {
            return Ok(());
        };
        let kube = self.context.kube.client()?;
        let reason = Reason::ServerSilent;
        kube.set_not_ready(&pod, &reason.to_string()).await?;
        self.history().failover.set_marked(address);
        let message = format!(
            "marked {} as not ready, since nothing has answered at {address} for 3 s",
            pod.name_any()
        );
        Events::on(kube, &pod).warn(reason, &message).await;
        Ok(())
    }

    /// Records that the server is ready.
    async fn confirm(&self) {
        let Ok(line) = rules::ready(&self.history()) else {
            return;
        };
        match confirm_ready(&self.context).await {
            Ok(()) => info!(reason = %Reason::Ready, "{line}"),
            // Do not try again, since a full volume can stay full for a long time.
            Err(record::Error::Volume(error) | record::Error::Archive(error)) => warn!(
                reason = %Reason::VolumeNotWritable,
                "{line}, but could not save this: {}",
                chain(&error)
            ),
            Err(record::Error::Kubernetes(why)) => {
                if self.context.may_log() {
                    info!("could not record yet that the server is ready: {why}; trying again");
                }
                return;
            }
        }
        let mut history = self.history();
        METRICS.set_restart_step("start", history.now.as_secs_f64());
        history.is_confirmed = true;
    }

    async fn save(&self) {
        // Somebody may have created this file when the wait had just ended.
        let _ = self.context.data.delete_file(START_NOW);
        if let Err(failure) = save_cluster(&self.context).await.map_err(Failure::from) {
            info!(reason = %failure.reason, "could not save the state of the cluster: {failure}");
        }
    }

    /// Transfers leadership, or else asks for a restart. A transfer pauses no writes, but needs
    /// `operator:write`, and a follower that keeps up.
    async fn give_up_leadership(&self) {
        let Some(follower) = rules::starved_follower(&self.history()) else {
            return;
        };
        let message = format!(
            "giving up leadership: Consul has sent nothing to the server at {follower} since that \
             server's volume was full"
        );
        self.warn(Failure::new(Reason::ReplicationStuck, message));
        let before = self.history().cluster.clone();
        self.transfer(&before.behind()).await;
        // Any election helps, even one that this server has won.
        let after = self.observer.local().own_view().await;
        if after.leads() && after.term() == before.term() {
            self.want_restart(RestartCause::ReplicationStuck);
        }
    }

    async fn transfer(&self, avoid: &Servers) {
        let mut local = self.observer.local();
        // HashiCorp's chart creates its token after the first start.
        local.agent = self.context.agent_client().await;
        if let Err(error) = transfer(None, &local, NextLeader::FirstOrdinal, avoid).await {
            warn!(%error, "the transfer of leadership has failed, or is not complete yet");
        }
    }

    /// A wish that comes too early is dropped: its cause may be gone when its time has come.
    pub(super) fn want_restart(&self, cause: RestartCause) {
        let mut history = self.history();
        history.wanted_restart = rules::may_restart(&history).then_some(cause);
    }
}

/// Returns the address of this server's own Service, if the server advertises another one. A
/// missing Service or a failed call is no new address.
async fn new_address(context: &Context) -> Option<IpAddr> {
    let (config, state) = (&context.config, context.state());
    // Any other Pod than that of a StatefulSet has the name of a Service only by chance.
    config.ordinal.as_ref()?;
    let old = state
        .advertise
        .filter(|_| state.outlives_pod && config.advertise == Advertise::Auto)?;
    let service = service_by_api(config, &context.kube, &config.pod_name)
        .await
        .ok()?;
    let known = service.problem.is_some() || service.addresses.contains(&old);
    service.addresses.first().copied().filter(|_| !known)
}
