//! Executes the tasks that the [rules](convene_rules::monitor) have found to be due.

use super::{Monitor, read_limit};
use crate::lifecycle::cluster::autopilot::disable_cleanup;
use crate::lifecycle::cluster::confirm::{confirm_ready, save_cluster};
use crate::lifecycle::cluster::record;
use crate::lifecycle::context::Context;
use crate::lifecycle::observe::{port, replicas, temp_snapshot};
use crate::lifecycle::own_pod::PodStatus;
use crate::lifecycle::peers::service_by_api;
use crate::lifecycle::rejoin::rejoin_running_servers;
use crate::lifecycle::wiring;
use crate::settings::Advertise;
use crate::volume::START_NOW;
use convene_consul::recovery::WAL_SEGMENT_SIZE;
use convene_kubernetes::events::Events;
use convene_kubernetes::pod::AUTO_REPAIR;
use convene_kubernetes::{Error, pod};
use convene_pod::values;
use convene_report::metrics::METRICS;
use convene_report::{Failure, Reason};
use convene_rules::monitor::failover::{CONNECT_INTERVAL, Failover};
use convene_rules::monitor::schedule::Task;
use convene_rules::monitor::state::ApiResponse;
use futures_util::future::join_all;
use kube::ResourceExt;
use std::net::IpAddr;
use tracing::{debug, info, warn};

impl Monitor {
    /// Runs a task. Those that need the volume run on the worker's threads.
    pub(super) async fn perform(&self, task: Task) {
        let this = self.clone();
        // Shutdown uses the serial worker too, so a late task cannot release the restart lock that
        // shutdown has just taken.
        let (serial, concurrent) = (&self.worker, self.worker.concurrent());
        match task {
            Task::Query(query) => self.observer.run_query(query).await,
            Task::QueryCatalog => self.query_catalog().await,
            Task::QueryToken => {
                let problem = wiring::diagnose_token(&self.context.agent_client().await).await;
                if problem.is_some() {
                    self.context.reload_token_if_unknown().await;
                }
                self.state().record_token_check(problem);
            }
            Task::QueryLogProgress => read_limit::query_progress(self).await,
            Task::QueryReadLimit => read_limit::query(self).await,
            Task::QueryPeerDisks => self.query_peer_disks().await,
            Task::ReadVolume => {
                concurrent
                    .run(async move |context| this.read_volume(context))
                    .await
            }
            Task::ReadService => {
                let new_address = concurrent.run(new_service_address).await;
                self.state().record_new_address(new_address);
            }
            Task::ReadPods => self.handle_failover_result(self.read_pods().await),
            Task::ReadAutoRepairAnnotation => self.read_auto_repair_annotation().await,
            Task::ConnectToPods => self.connect_to_pods().await,
            Task::AddToService => self.context.add_to_service().await,
            Task::LiftReadLimit => read_limit::lift(self).await,
            Task::CheckPersistedTokens => {
                concurrent
                    .run(async move |context| this.check_persisted_tokens(context))
                    .await
            }
            Task::RecordReady if self.state().voter.is_readiness_recorded() => {
                serial.run(save_cluster_state).await;
            }
            Task::RecordReady => {
                serial
                    .run(async move |context| this.record_ready(context).await)
                    .await
            }
            Task::DisableAutopilotCleanup => {
                let consul = self.context.agent_client().await;
                let result = serial
                    .run(async move |context| disable_cleanup(context, &consul).await)
                    .await;
                let is_token_unknown = result.is_err_and(|error| error.is_unknown_token());
                self.state()
                    .voter
                    .record_disable_cleanup_attempt(is_token_unknown);
            }
            Task::AnnounceAddress => concurrent.run(rejoin_running_servers).await,
            Task::Search => {
                concurrent
                    .run(async move |context| this.search(context).await)
                    .await
            }
            Task::MarkUnreachablePod => {
                self.handle_failover_result(self.mark_unreachable_pod().await)
            }
            Task::ReplaceSlowLeader => self.replace_slow_leader().await,
            Task::ReplaceStuckLeader => self.replace_stuck_leader().await,
            Task::ReplaceLimitedLeader => self.replace_limited_leader().await,
            Task::ReportSkipped(repair) => {
                let message = format!("auto-repair is disabled; convene would {repair}");
                self.warn(Failure::new(Reason::RepairSkipped, message));
            }
        }
    }

    /// Reads the auto-repair annotation from convene's own Pod. If that fails, the last value stays
    /// in effect. This read also reveals whether the Pod has dropped out of its Service, or
    /// has lost its access to the API.
    async fn read_auto_repair_annotation(&self) {
        let own_pod = match self.context.pod.read().await {
            Ok(PodStatus::Present(own_pod)) => own_pod,
            Err(error) if error.is_forbidden() => {
                self.state().record_api_response(ApiResponse::Forbidden);
                return self.state().auto_repair.record_forbidden();
            }
            Err(Error::Unauthorized(_)) => {
                return self.state().record_api_response(ApiResponse::Unauthorized);
            }
            Ok(PodStatus::Gone | PodStatus::Replaced) | Err(_) => return,
        };
        self.state().record_api_response(ApiResponse::Allowed);
        let value = pod::annotation(&own_pod, AUTO_REPAIR);
        if !self.state().auto_repair.record_annotation(value) {
            return;
        }
        if let Some(value) = value
            && let Err(error) = values::boolean(value)
        {
            let message = format!("ignoring the annotation {AUTO_REPAIR}={value:?}: {error}");
            self.warn(Failure::new(Reason::InvalidConfiguration, message));
        }
        let enabled = self.state().auto_repair.is_enabled();
        info!(
            auto_repair = enabled,
            "the annotation {AUTO_REPAIR} has changed"
        );
    }

    /// Checks whether the catalog lists this client as alive.
    ///
    /// If the previous client with this name did not leave, the new one loses the name conflict and
    /// shuts down its gossip. It still reaches the leader, but its services are not discoverable.
    async fn query_catalog(&self) {
        let config = &self.context.config;
        let listing_result = self.context.consul.lists_as_alive(config.node_name()).await;
        let message = "the servers do not list this client as alive, although its agent is running";
        let failure = matches!(listing_result, Ok(Some(false)))
            .then(|| Failure::new(Reason::NotAMember, message));
        self.state().agent.record_catalog(failure);
    }

    fn read_volume(&self, context: &Context) {
        let (data, state_file) = (&context.data, context.state());
        let (space, snapshots) = (data.capacity(), data.snapshots_since(self.observer.started));
        // Consul's snapshot scratch file matters only as an explanation for a slow disk. The
        // temporary directory may be large, so skip the scan while the disk is fast.
        let is_fast = self.state().disk.is_fast();
        let temp_snapshot = if is_fast {
            None
        } else {
            temp_snapshot::size(&std::env::temp_dir(), self.observer.started)
        };
        for (step, seconds) in &state_file.last_restart {
            METRICS.set_restart_step_duration(step, *seconds);
        }
        let mut state = self.state();
        state.address.record_current(state_file.advertise);
        if let Some(space) = space {
            METRICS.set_volume(space.free, space.size);
            state.record_space(space.free < WAL_SEGMENT_SIZE);
        }
        state.disk.record_temp_snapshot(temp_snapshot);
        if let Some(snapshots) = snapshots {
            state.record_snapshots(snapshots);
        }
    }

    /// Tests which of the StatefulSet's Pods are reachable, for [fast
    /// failover](convene_rules::monitor::failover).
    async fn connect_to_pods(&self) {
        let server_port = self.context.config.server_port();
        let ips = self.state().failover.addresses();
        let attempts = ips.into_iter().map(async |ip| {
            let reachability = port::is_host_reachable((ip, server_port).into(), CONNECT_INTERVAL);
            Some((ip, reachability.await?))
        });
        let results: Vec<_> = join_all(attempts).await.into_iter().flatten().collect();
        self.state().failover.record_round(&results);
    }

    /// Logs a failed Kubernetes request, and disables fast failover if it was forbidden.
    fn handle_failover_result(&self, result: Result<(), Error>) {
        let Err(error) = result else { return };
        debug!(%error, "fast failover: Kubernetes request failed");
        if error.is_forbidden() {
            self.state().failover = Failover::default();
        }
    }

    /// Refreshes the StatefulSet's Pods, provided that convene is allowed to mark them as not
    /// ready.
    async fn read_pods(&self) -> Result<(), Error> {
        let (kube, _) = self.context.kube_and_stateful_set_name()?;
        // Once fast failover is enabled, the permission is confirmed and need not be checked again.
        let is_enabled = self.state().failover.is_enabled();
        if is_enabled
            || kube
                .may_set_conditions(self.context.config.pod_name())
                .await?
        {
            let replicas = replicas(&self.context).await?;
            self.state().failover.record_replicas(replicas);
        }
        Ok(())
    }

    async fn mark_unreachable_pod(&self) -> Result<(), Error> {
        // Read the Pods again, because a rollout may have started since the last read.
        self.read_pods().await?;
        let Some((pod, address)) = self.state().failover.pod_to_mark() else {
            return Ok(());
        };
        let kube = self.context.kube.client()?;
        let reason = Reason::ServerSilent;
        kube.set_not_ready(&pod, &reason.to_string()).await?;
        self.state().failover.record_marked(address);
        let message = format!(
            "marked {} as not ready: {address} has been unreachable for 3 s",
            pod.name_any()
        );
        Events::for_fetched_pod(kube, &pod)
            .warn(reason, &message)
            .await;
        Ok(())
    }

    /// Persists that the server has become ready, and releases the restart lock.
    async fn record_ready(&self, context: &Context) {
        let Ok(summary) = self.state().ready() else {
            return;
        };
        match confirm_ready(context).await {
            Ok(()) => info!(reason = %Reason::Ready, "{summary}"),
            // Continue as after a success instead of retrying, because a full volume can stay full
            // for a long time.
            Err(record::Error::Volume(error) | record::Error::Archive(error)) => warn!(
                reason = %Reason::VolumeNotWritable,
                "{summary}, but could not persist that: {}",
                Failure::from(error)
            ),
            Err(record::Error::Kubernetes(error)) => {
                if self.context.may_log() {
                    info!("could not record that the server is ready: {error}; retrying");
                }
                return;
            }
        }
        let mut state = self.state();
        METRICS.set_restart_step_duration("start", state.now().as_secs_f64());
        state.voter.mark_readiness_recorded();
    }
}

async fn save_cluster_state(context: &Context) {
    // The operator may have created the `START_NOW` file just after the startup wait ended.
    // Delete the file, or it would make the next start skip that wait.
    let _ = context.data.delete_file(START_NOW);
    if let Err(failure) = save_cluster(context).await.map_err(Failure::from) {
        info!(reason = %failure.reason, "could not save the cluster state: {failure}");
    }
}

/// Returns the per-Pod Service's address if the server advertises a different one. A missing
/// Service or a failed request does not count as a change.
async fn new_service_address(context: &Context) -> Option<IpAddr> {
    let (config, state) = (&context.config, context.state());
    // Outside a StatefulSet, a Service with the Pod's name would be a coincidence, not a per-Pod
    // Service.
    config.ordinal()?;
    if !state.has_stable_address || config.advertise() != Advertise::Auto {
        return None;
    }
    let advertised = state.advertise?;
    let service = service_by_api(config, &context.kube, config.pod_name())
        .await
        .ok()?;
    if service.problem.is_some() || service.addresses.contains(&advertised) {
        return None;
    }
    service.addresses.first().copied()
}
