//! `convene check ready|live|joined`, used as an exec probe. Prints the result and its reason on
//! one line, and exits with 0 if the check passes or 1 if it fails.
//!
//! If Consul runs without `convene run`, `check ready` takes over some of the work of `run`. The
//! first passing check after the agent starts releases the restart lock and records that the server
//! is ready (`lifecycle::cluster::confirm`). Later checks repeat this every five minutes. When a
//! server reports no leader, the check joins that server to its peers (`lifecycle::rejoin`) and
//! logs any misconfiguration that prevents the join (`lifecycle::wiring`).

use super::{init_mismatch, load_started_agent};
use crate::cli::CheckArgs;
use crate::lifecycle::cluster::confirm::confirm_ready;
use crate::lifecycle::context::Context;
use crate::lifecycle::monitor::queries::{AgentObserver, Probe};
use crate::lifecycle::observe::disk::DiskWatcher;
use crate::lifecycle::observe::{LocalAgent, REPLICATION_TIMEOUT, catch_up, port};
use crate::lifecycle::rejoin::join_running_servers;
use crate::lifecycle::wiring;
use crate::settings::{Resolved, StartedAgent};
use crate::volume::{DataDir, READ_LIMIT};
use convene_kubernetes::pod;
use convene_pod::ProbeKind;
use convene_report::{Code, Failure, Reason, error_chain};
use convene_rules::monitor::state::{
    ReadResponse, UNREADY_AFTER, log_stalled_failure, reads_refused_failure, stall_fails_readiness,
};
use convene_rules::view::{DiskView, ServerAddrs};
use convene_rules::volume::PersistedState;
use k8s_openapi::api::core::v1::Pod;
use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::{Duration, SystemTime};
use tokio::time::error::Elapsed;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::warn;

/// The default time budget of a probe, which fits into a `timeoutSeconds` of 5.
const DEFAULT_TIME_BUDGET: Duration = Duration::from_secs(4);
const CONFIRM_TIMED_OUT: &str = "timed out recording that the server is ready; the next probe \
    retries. If this persists, raise the readiness probe's timeoutSeconds";
/// How long to wait for the Kubernetes API to return the ACL token's Secret. After a timeout, the
/// probe continues without a token.
const TOKEN_TIMEOUT: Duration = Duration::from_secs(1);
/// How often to record that the server is ready, if it runs without `convene run`.
const CONFIRM_INTERVAL: Duration = Duration::from_secs(300);

pub(super) async fn check(args: &CheckArgs) -> Result<ExitCode, Failure> {
    let start_time = Instant::now();
    let (agent, mut resolved) = load_started_agent(&args.data_dir)?;
    // With ACLs, Consul reports voter status only to requests that carry a token. `Context::new`
    // loads the bootstrap token of HashiCorp's Helm chart from its Secret.
    if args.what == Probe::Ready
        && resolved
            .config
            .bootstrap_token_secret(&resolved.consul)
            .is_some()
        && let Ok(Ok(context)) = timeout(TOKEN_TIMEOUT, Context::new(resolved.clone())).await
    {
        resolved.consul = context.consul;
    }
    let observer = AgentObserver::new(&resolved.config, &resolved.consul, DiskWatcher::default());
    let advertise = agent.state.as_ref().and_then(|state| state.advertise);
    observer.state().address.record_current(advertise);
    observer.refresh(args.what).await;
    match evaluate_probe(args.what, &agent, &observer).await {
        Ok(line) => {
            print_line!("{line}");
            if observer.state().voter.is_verified() {
                // After a failure or timeout, the next probe retries.
                record_readiness(resolved, agent.state.unwrap_or_default(), start_time)
                    .await
                    .unwrap_or_else(|_| warn!("{CONFIRM_TIMED_OUT}"));
            }
            Ok(ExitCode::SUCCESS)
        }
        Err(failure) if failure.reason == Reason::AgentNotLocal => Err(failure),
        Err(failure) => {
            print_line!("{}: {failure}", failure.reason);
            if let Some(mismatch) = init_mismatch(&agent) {
                warn!(reason = %mismatch.reason, "{mismatch}");
            }
            if args.what == Probe::Ready
                && failure.reason == Reason::NoLeader
                && agent
                    .state
                    .is_some_and(|state| state.server && state.discovery.is_some())
            {
                let _ = timeout_at(start_time + DEFAULT_TIME_BUDGET, rejoin(resolved)).await;
            }
            Ok(Code::Negative.into())
        }
    }
}

/// Evaluates a probe. `convene run` keeps earlier results in memory, but each `convene check` is a
/// new process, so it reads that history from the volume.
async fn evaluate_probe(
    probe: Probe,
    agent: &StartedAgent,
    observer: &AgentObserver,
) -> Result<String, Failure> {
    if probe != Probe::Ready {
        return observer.evaluate(probe);
    }
    let Ok(data) = DataDir::open(observer.config.data_dir()) else {
        return observer.evaluate(probe);
    };
    let local_agent = observer.local_agent();
    // If the voter check was inconclusive, a server that an earlier probe found ready stays ready.
    let voter_check_error = observer.state().voter.check_error().cloned();
    if let Some(failure) = voter_check_error
        && catch_up::was_ready_before(&local_agent, &data)
    {
        let line = format!("ready: based on an earlier check ({failure})");
        observer.state().voter.restore_success(line);
    }
    let line = observer.evaluate(probe)?;
    if may_have_read_limit(agent, &data)
        && local_agent.test_read().await == Some(ReadResponse::Refused)
    {
        return Err(reads_refused_failure());
    }
    let leader = observer.state().agent.leader_status().leader();
    if let Some(leader) = leader
        && is_log_stalled(&local_agent, leader, &data).await
    {
        return Err(log_stalled_failure(&DiskView::default()));
    }
    Ok(line)
}

/// Whether a refused read would be due to convene's read limit, and not to a limit of the user's.
fn may_have_read_limit(agent: &StartedAgent, data: &DataDir) -> bool {
    agent.command.as_ref().is_some_and(|command| {
        command.loads_read_limit()
            && (!command.config.limits_requests() || data.exists(READ_LIMIT).unwrap_or(false))
    })
}

/// Collects the inputs of [`stall_fails_readiness`], cheapest first. The modification time of the
/// Raft files shows how long the log has not advanced.
async fn is_log_stalled(local_agent: &LocalAgent, leader: SocketAddr, data: &DataDir) -> bool {
    if age(data.last_log_write()).is_none_or(|age| age < UNREADY_AFTER) {
        return false;
    }
    // Query only the leader first, so that an unresponsive follower cannot delay a healthy server.
    let leader_status = port::query_status(&local_agent.agent, leader, port::RESPONSE_TIMEOUT)
        .await
        .ok();
    let last_log = local_agent
        .server_status()
        .await
        .and_then(|status| status.last_log);
    let stalled_for = || {
        age(data
            .last_log_write()
            .max(data.last_snapshot_receipt(last_log)))
    };
    if last_log >= leader_status.and_then(|status| status.last_log)
        || stalled_for().is_none_or(|time| time < UNREADY_AFTER)
    {
        return false;
    }
    let view = local_agent
        .cluster(&ServerAddrs::new(), REPLICATION_TIMEOUT)
        .await;
    let is_stalled = || stalled_for().is_some_and(|time| stall_fails_readiness(time, &view));
    if !is_stalled() {
        return false;
    }
    // An idle cluster may have just received a write, so allow time for replication.
    sleep(REPLICATION_TIMEOUT).await;
    is_stalled()
}

/// `None` if the time is unknown, or lies in the future.
fn age(time: Option<SystemTime>) -> Option<Duration> {
    time?.elapsed().ok()
}

/// Joins a server that has no leader to its running peers, and logs what may prevent the join.
async fn rejoin(resolved: Resolved) {
    let Ok(context) = Context::new(resolved).await else {
        return;
    };
    // If `convene run` holds the data directory lock, leave discovery to it.
    let Ok(Some(_lock)) = context.data.try_lock() else {
        return;
    };
    // A Pod that is outside its Service cannot be reached by the leader.
    let (discovery, _) = tokio::join!(join_running_servers(&context), context.pod.repair_label());
    for failure in &discovery.failures {
        warn!(reason = %Reason::DiscoveryFailed, failure, "could not find all servers");
    }
    if discovery.failures.is_empty()
        && let Some(cause) = wiring::diagnose(&context.config, &discovery, &context.state()).await
    {
        warn!(reason = %cause.reason, "{cause}");
    }
}

/// Releases the restart lock and records that the server is ready, within the time budget of the
/// probe that started at `start_time`. After a failure, the next probe starts over.
async fn record_readiness(
    resolved: Resolved,
    state: PersistedState,
    start_time: Instant,
) -> Result<(), Elapsed> {
    let config = &resolved.config;
    let is_recent =
        DataDir::open(config.data_dir()).is_ok_and(|data| data.state_is_recent(CONFIRM_INTERVAL));
    // A ready server has a leader, so a pending `convene recover` must be cancelled immediately.
    // Readiness therefore does not count as recorded while a recovery is pending.
    let is_recorded = state.in_cluster && !state.restarting && state.recovery.is_none();
    if config.is_client() || is_recorded && is_recent {
        return Ok(());
    }
    let Ok(context) = timeout_at(start_time + DEFAULT_TIME_BUDGET, Context::new(resolved)).await?
    else {
        return Ok(());
    };
    let _lock = match context.data.try_lock() {
        Ok(Some(lock)) => lock,
        // `convene run` holds the data directory lock, and records readiness itself.
        Ok(None) => return Ok(()),
        Err(error) => {
            warn!(
                reason = %Reason::VolumeNotWritable,
                "could not record that the server is ready, or release the restart lock: {}",
                Failure::from(error)
            );
            return Ok(());
        }
    };
    let pod_request = context.kube.get::<Pod>(context.config.pod_name());
    let budget = match timeout_at(start_time + DEFAULT_TIME_BUDGET, pod_request).await? {
        Ok(Some(own_pod)) if !pod::is_terminating(&own_pod) => time_budget(&own_pod),
        // Without RBAC permissions there is no restart lock, so it is safe to continue even though
        // the Pod may be terminating.
        Err(error) if error.is_forbidden() => DEFAULT_TIME_BUDGET,
        // A terminating Pod stays ready while `convene leave` runs, and must keep the restart lock.
        // So record nothing if the Pod is terminating or could not be read.
        _ => return Ok(()),
    };
    match timeout_at(start_time + budget, confirm_ready(&context)).await? {
        Ok(()) => context.data.touch_state(),
        Err(error) => warn!(
            "could not record that the server is ready: {}; the next probe retries",
            error_chain(&error)
        ),
    }
    // The leader's open connections keep a server ready even after its Pod has left its Service.
    let _ = timeout_at(start_time + budget, context.pod.repair_label()).await;
    Ok(())
}

/// Returns how long `check ready` may run in this Pod: 1 s less than the shortest timeout of the
/// probes that run it, but at least [`DEFAULT_TIME_BUDGET`]. With a fixed budget, a slow API server
/// or a throttled CPU would make every probe time out at the same step.
fn time_budget(pod: &Pod) -> Duration {
    let containers = pod.spec.iter().flat_map(|spec| &spec.containers);
    let shortest_timeout = containers
        .flat_map(|container| {
            [
                &container.startup_probe,
                &container.readiness_probe,
                &container.liveness_probe,
            ]
        })
        .flatten()
        .filter(|probe| probe.exec.is_some() && ProbeKind::of(Some(probe)) == ProbeKind::Ready)
        .filter_map(|probe| probe.timeout_seconds)
        .min();
    let seconds = shortest_timeout
        .and_then(|seconds| u64::try_from(seconds).ok())
        .unwrap_or_default();
    Duration::from_secs(seconds.saturating_sub(1)).max(DEFAULT_TIME_BUDGET)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn time_budget_follows_the_shortest_check_ready_probe() {
        let probe = |command: &str, seconds: i32| json!({"exec": {"command": Vec::from_iter(command.split(' '))}, "timeoutSeconds": seconds});
        let check_ready = |seconds| probe("/convene/convene check ready", seconds);
        // The readiness probe, the startup probe, and the expected time budget in seconds.
        for (readiness, startup, expected) in [
            (Value::Null, Value::Null, 4),
            (check_ready(1), Value::Null, 4),
            (check_ready(5), Value::Null, 4),
            (check_ready(30), Value::Null, 29),
            (check_ready(30), check_ready(10), 9),
            (
                probe("convene check --data-dir=/data ready", 30),
                Value::Null,
                29,
            ),
            (check_ready(30), probe("convene check live", 5), 29),
            (probe("./ready.sh", 30), Value::Null, 4),
            (
                json!({"httpGet": {"port": 8510}, "timeoutSeconds": 30}),
                Value::Null,
                4,
            ),
        ] {
            let container =
                json!({"name": "consul", "readinessProbe": readiness, "startupProbe": startup});
            let pod = serde_json::from_value(json!({"spec": {"containers": [container]}})).unwrap();
            assert_eq!(time_budget(&pod).as_secs(), expected, "{container}");
        }
    }
}
