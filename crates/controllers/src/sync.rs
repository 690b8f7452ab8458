//! The `convene sync` controller, which registers a node's Pods as services with the node's Consul
//! agent.
//!
//! Each reconciliation computes the desired services from the Pods, lists the agent's services, and
//! applies the difference. Restarts, a replaced agent and missed watch events therefore need no
//! special handling. State from earlier reconciliations only serves to avoid redundant requests.

pub mod annotations;
pub mod changes;
pub mod namespaces;
mod pod_cache;

use annotations::{PodServices, closed_gates, is_annotated, is_managed_by_sync, parse_services};
use changes::{AcceptedServices, Rejection, Rejections, ServiceChange, changes, outdated};
use convene_consul::credentials::{Secret, TokenSource};
use convene_consul::{AgentClient, Error, Health, RegisteredService, Service};
use convene_kubernetes::Kube;
use convene_kubernetes::events::{EventType, Events};
use convene_report::log::LogRateLimiter;
use convene_report::{Reason, error_chain};
use futures_util::future::join_all;
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use kube::runtime::watcher;
use namespaces::Namespaces;
use pod_cache::{PodCache, is_denied, watch_status};
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::{debug, error, info, warn};

/// The reconciliation interval while no Pod changes.
const RESYNC_INTERVAL: Duration = Duration::from_secs(5);
/// The minimum delay before reconciling again after a failure, or while a Pod is waiting for its
/// services to reach Consul's catalog.
const MIN_BACKOFF: Duration = Duration::from_millis(500);
/// How long a batch of watch events stays open for the next event. Even one that has already
/// reached the socket is not available until the connection's task has run.
const BATCH_GAP: Duration = Duration::from_millis(5);
/// The limit on a whole batch, so that a steady stream of events cannot postpone a reconciliation.
const MAX_BATCH_DURATION: Duration = Duration::from_millis(100);
/// The maximum number of concurrent requests to the agent, so that one slow request does not delay
/// the others.
const MAX_CONCURRENT_REQUESTS: usize = 16;
/// The minimum time between errors about a denied watch.
const DENIAL_LOG_INTERVAL: Duration = Duration::from_secs(30);

/// The `convene sync` controller for one node.
pub struct SyncController<A> {
    kube: Kube,
    /// The Pod that runs `convene sync`. Its readiness gate opens once all of the node's services
    /// are in Consul's catalog.
    own_pod: Pod,
    namespaces: Namespaces,
    /// Returns a client for the node's agent. Called on every reconciliation, because the agent's
    /// connection settings may be written after this process starts.
    new_agent_client: A,
    /// The services that the agent has accepted, so that unchanged ones are not sent again.
    sent: AcceptedServices,
    rejections: Rejections,
    /// The ACL token used for the requests recorded in `sent` and `rejections`.
    token: Option<Secret>,
    /// Whether `token` is still in use although its file is missing or empty.
    is_token_kept: bool,
    /// The time of the latest Pod change or fully successful reconciliation. The backoff grows
    /// with the time since then.
    last_progress: Instant,
    /// The messages already published as Events, by Pod UID.
    published: BTreeMap<String, BTreeSet<String>>,
    log_limits: BTreeMap<Reason, LogRateLimiter>,
    next_denial_log: Instant,
}

impl<A: Fn() -> AgentClient> SyncController<A> {
    pub fn new(kube: Kube, own_pod: Pod, namespaces: Namespaces, new_agent_client: A) -> Self {
        Self {
            kube,
            own_pod,
            namespaces,
            new_agent_client,
            sent: AcceptedServices::new(),
            rejections: Rejections::new(),
            token: None,
            is_token_kept: false,
            last_progress: Instant::now(),
            published: BTreeMap::new(),
            log_limits: BTreeMap::new(),
            next_denial_log: Instant::now(),
        }
    }

    /// Keeps the agent's services in sync with the node's Pods. Never returns.
    pub async fn run(mut self) -> Infallible {
        let mut cache = PodCache::default();
        loop {
            self.reconcile_until_denied(&mut cache).await;
            sleep(RESYNC_INTERVAL).await;
        }
    }

    /// Lists and watches the node's Pods, and returns once the API denies that. The caller must
    /// list them again, because a resumed watch reports nothing until a Pod changes.
    async fn reconcile_until_denied(&mut self, cache: &mut PodCache) {
        let node = self
            .own_pod
            .spec
            .as_ref()
            .and_then(|spec| spec.node_name.clone())
            .unwrap_or_default();
        let mut events = pin!(self.kube.watch_pods(&node));
        let mut next_reconcile = Instant::now();
        loop {
            for result in next_batch(&mut events, next_reconcile, MAX_BATCH_DURATION).await {
                cache.record(&result, Instant::now());
                match result {
                    Ok(_) => self.last_progress = Instant::now(),
                    Err(error) if is_denied(&error) => return self.log_denial(&error),
                    Err(error) => {
                        self.log_failure(watch_error_reason(&error), &error_chain(&error))
                    }
                }
            }
            // Without a usable list, no service is refreshed or deregistered, so the TTLs apply.
            let wait = if let Some(pods) = cache.pods()
                && !self.reconcile(&pods).await
            {
                // Back off in proportion to the time since the last success or change.
                (self.last_progress.elapsed() / 4).clamp(MIN_BACKOFF, RESYNC_INTERVAL)
            } else {
                self.last_progress = Instant::now();
                RESYNC_INTERVAL
            };
            next_reconcile = Instant::now() + wait;
        }
    }

    /// Parses a Pod's annotations, or returns `None` if its namespace is not allowed. This
    /// controller's own Pod has no services, and can use the readiness gate in any namespace and
    /// without any annotation.
    fn parse_pod(&mut self, pod: &Pod) -> Option<PodServices> {
        if self.is_own_pod(pod) {
            return Some(PodServices {
                is_ready: true,
                ..PodServices::default()
            });
        }
        let namespace = pod.namespace().unwrap_or_default();
        if self.namespaces.contains(&namespace) {
            return Some(parse_services(pod));
        }
        if is_annotated(pod) {
            let message = format!(
                "this Pod is not registered in Consul, because the namespace {namespace} is not \
                 in --namespaces of `convene sync` (CONVENE_NAMESPACES, or the chart's \
                 sync.namespaces)"
            );
            self.publish(pod, Reason::NamespaceNotAllowed, &message);
        }
        None
    }

    /// Returns a client for the node's agent, which keeps the last token while the token's file is
    /// missing or empty. The kubelet empties an optional volume while its Secret is recreated, and
    /// can take over a minute to fill it again. A token that Consul has deleted is not kept.
    fn agent_client(&mut self) -> AgentClient {
        let mut agent = (self.new_agent_client)();
        // If the file is unreadable, the first request reports that.
        let (Ok(current), Some(last)) = (agent.current_token(), &self.token) else {
            return agent;
        };
        if current.is_none() && !self.is_token_kept {
            info!("the ACL token's file is missing or empty; keeping the last token");
        }
        self.is_token_kept = current.is_none();
        // Also pin an unchanged token, whose file can vanish during the reconciliation.
        if current.is_none_or(|current| current == *last) {
            agent.token = Some(TokenSource::Inline(last.clone()));
        }
        agent
    }

    /// Switches to another token. The agent stores the token of each registration, and cannot sync
    /// the service to the catalog once that token is deleted, so everything is registered again.
    fn set_token(&mut self, token: Option<Secret>) {
        self.token = token;
        self.is_token_kept = false;
        self.sent.clear();
        self.rejections.clear();
    }

    /// Updates the agent's services, and then opens readiness gates. Returns false if either step
    /// failed or any Pod is still waiting for its gate.
    async fn reconcile(&mut self, pods: &[Arc<Pod>]) -> bool {
        let agent = self.agent_client();
        self.published.retain(|uid, _| {
            pods.iter()
                .any(|pod| pod.metadata.uid.as_ref() == Some(uid))
        });
        let pods: Vec<(&Pod, PodServices)> = pods
            .iter()
            .filter_map(|pod| Some((&**pod, self.parse_pod(pod)?)))
            .collect();
        let apply_result = self.apply(&agent, &pods).await;
        let all_gates_open = if apply_result.is_ok() {
            self.open_gates(&agent, &pods).await
        } else {
            apply_result.map(|()| false)
        };
        all_gates_open.unwrap_or_else(|error| {
            let (reason, mut message) = (agent_error_reason(&error), error_chain(&error));
            if error.is_certificate_rejected() {
                message += ". Check CONSUL_CACERT and CONSUL_TLS_SERVER_NAME";
            }
            // Only publish Events on waiting Pods, because the others are unaffected.
            for (pod, _) in pods.iter().filter(is_waiting_for_gate) {
                self.publish(pod, reason, &message);
            }
            self.log_failure(reason, &message);
            // Earlier rejections may have had the same cause, so retry them without backoff.
            // Otherwise the controller's own Pod could become ready while those services are
            // missing.
            self.rejections.clear();
            if self.is_token_kept && error.is_unknown_token() {
                self.set_token(None);
            }
            false
        })
    }

    /// Makes the agent's services match the desired ones. A rejected service is reported as an
    /// Event, and does not block the others.
    async fn apply(
        &mut self,
        agent: &AgentClient,
        pods: &[(&Pod, PodServices)],
    ) -> Result<(), Error> {
        let services = pods
            .iter()
            .flat_map(|(_, pod_services)| &pod_services.services);
        let desired: BTreeMap<String, Service> = services
            .map(|service| (service.id.clone(), service.clone()))
            .collect();
        let registered = agent
            .services()
            .await?
            .into_iter()
            .filter(|(_, service)| is_managed_by_sync(&service.meta));
        let registered: BTreeMap<String, RegisteredService> = registered.collect();
        let token = agent.current_token()?;
        if self.token != token {
            self.set_token(token);
        }
        // A replaced agent has nothing to deregister, so no request would remove these entries.
        self.sent.retain(|id, _| desired.contains_key(id));
        self.rejections
            .retain(|id, _| desired.contains_key(id) || registered.contains_key(id));
        let now = Instant::now();
        let changes = changes(&desired, &registered, &self.sent, &self.rejections, now);
        let requests = changes
            .into_iter()
            .map(|change| async move { (change, send_change(agent, change).await) });
        let mut responses = stream::iter(requests).buffer_unordered(MAX_CONCURRENT_REQUESTS);
        let mut failures = BTreeMap::new();
        while let Some((change, response)) = responses.next().await {
            let (id, service) = change.id_and_service();
            let last_health = self.sent.remove(id).map(|(service, _)| service.health);
            let first_rejected_at = self
                .rejections
                .remove(id)
                .map_or(now, |rejection| rejection.first_rejected_at);
            match response {
                Ok(()) => {
                    let Some(service) = service else { continue };
                    if last_health != Some(service.health) {
                        debug!(service = id, health = ?service.health, "changed the health");
                    }
                    self.sent.insert(id.to_owned(), (service.clone(), now));
                }
                Err(error @ Error::Status { .. }) => {
                    let rejection = Rejection {
                        service: service.cloned(),
                        first_rejected_at,
                        last_rejected_at: now,
                    };
                    self.rejections.insert(id.to_owned(), rejection);
                    failures.insert(id, (agent_error_reason(&error), error_chain(&error)));
                }
                Err(error) => return Err(error),
            }
        }
        drop(responses);
        update_outdated(agent, outdated(&desired, &registered, &self.rejections)).await?;
        for (pod, pod_services) in pods {
            for problem in &pod_services.errors {
                self.publish(pod, Reason::AnnotationInvalid, problem);
            }
            for (reason, message) in pod_services
                .services
                .iter()
                .filter_map(|service| failures.remove(service.id.as_str()))
            {
                self.publish(pod, reason, &message);
            }
        }
        // The remaining failures are deregistrations, which have no Pod to publish an Event on.
        for (reason, message) in failures.into_values() {
            self.log_failure(reason, &message);
        }
        Ok(())
    }

    /// Opens the readiness gates of Pods whose services are in Consul's catalog. Returns false if
    /// any Pod is still waiting.
    async fn open_gates(
        &mut self,
        agent: &AgentClient,
        pods: &[(&Pod, PodServices)],
    ) -> Result<bool, Error> {
        let waiting: Vec<_> = pods.iter().filter(is_waiting_for_gate).collect();
        if waiting.is_empty() {
            return Ok(true);
        }
        let catalog = agent.node_health().await?;
        let is_node_critical = !catalog.failed_node_checks.is_empty();
        // A healthy service is settled once the catalog lists it as passing. An unhealthy one is
        // not meant to be discoverable, so there is nothing to wait for.
        let is_settled = |service: &Service| {
            service.health != Health::Passing
                || !is_node_critical && catalog.passing.contains(&service.id)
        };
        // Only consider services that the agent accepted, so that a single rejected service cannot
        // keep the controller's own Pod from becoming ready.
        let all_are_settled = self.sent.values().all(|(service, _)| is_settled(service));
        let (to_open, still_waiting): (Vec<_>, Vec<_>) =
            waiting.into_iter().partition(|(pod, pod_services)| {
                if self.is_own_pod(pod) {
                    all_are_settled
                } else {
                    pod_services.services.iter().all(is_settled)
                }
            });
        let problem = if is_node_critical {
            let message = format!(
                "this node's services are hidden from service discovery, because a node check is \
                 critical: {}",
                catalog.failed_node_checks.join(", ")
            );
            Some((Reason::NodeCritical, message))
        } else if catalog.passing.is_empty() && !still_waiting.is_empty() {
            self.diagnose_empty_catalog(agent).await?
        } else {
            None
        };
        if let Some((reason, message)) = problem {
            for (pod, _) in &still_waiting {
                self.publish(pod, reason, &message);
            }
        }
        let patches = join_all(to_open.iter().flat_map(|(pod, _)| {
            closed_gates(pod)
                .into_iter()
                .map(|gate| self.kube.set_condition(pod, gate, "Registered"))
        }));
        let failures: Vec<_> = patches.await.into_iter().filter_map(Result::err).collect();
        for error in &failures {
            let message = format!("could not open a Pod's readiness gate; retrying: {error}");
            self.log_failure(error.reason(), &message);
        }
        Ok(failures.is_empty() && still_waiting.is_empty())
    }

    /// Diagnoses why the catalog lists none of this node's services as passing. Returns `None` if
    /// they are probably just not synced yet.
    async fn diagnose_empty_catalog(
        &self,
        agent: &AgentClient,
    ) -> Result<Option<(Reason, String)>, Error> {
        let node = agent.agent_self().await?.config.node_name;
        Ok(match agent.lists_as_alive(&node).await? {
            None => Some((
                Reason::ServiceRefused,
                format!("the token of `convene sync` lacks node:read for the node {node}"),
            )),
            // A new node takes a moment to appear in the catalog.
            Some(false) if self.last_progress.elapsed() >= RESYNC_INTERVAL => Some((
                Reason::NotAMember,
                format!("Consul's servers do not list the node {node} as alive"),
            )),
            Some(_) => None,
        })
    }

    fn is_own_pod(&self, pod: &Pod) -> bool {
        pod.metadata.uid == self.own_pod.metadata.uid
    }

    /// Publishes an Event on the Pod, once per distinct message. All connection errors are treated
    /// as one message, because their text may include an ephemeral port.
    fn publish(&mut self, pod: &Pod, reason: Reason, message: &str) {
        let key = match reason {
            Reason::AgentUnavailable => reason.to_string(),
            _ => message.to_owned(),
        };
        let published = self
            .published
            .entry(pod.metadata.uid.clone().unwrap_or_default())
            .or_default();
        if published.insert(key) {
            let (namespace, name) = (pod.namespace().unwrap_or_default(), pod.name_any());
            warn!(%reason, pod = format!("{namespace}/{name}"), "{message}");
            let (events, message) = (
                Events::for_fetched_pod(&self.kube.in_namespace(&namespace), pod),
                message.to_owned(),
            );
            // Publish in the background, so that reconciliation is not delayed.
            tokio::spawn(async move { events.publish(EventType::Warning, reason, &message).await });
        }
    }

    fn log_denial(&mut self, error: &watcher::Error) {
        if Instant::now() >= self.next_denial_log {
            self.next_denial_log = Instant::now() + DENIAL_LOG_INTERVAL;
            // A token is bound to the ServiceAccount's UID, and the kubelet renews it only when it
            // is about to expire.
            let token_advice = if watch_status(error) == Some(401) {
                ". If the ServiceAccount was recreated, also restart the clients, whose tokens are \
                 no longer valid: docs/applications.md#restart-the-clients"
            } else {
                ""
            };
            error!(
                reason = %watch_error_reason(error), error = error_chain(error),
                "the Kubernetes API denies the watch on this node's Pods, so new Pods are not \
                 registered. If this lasts, all services become critical when their TTLs expire: \
                 restore the ServiceAccount, ClusterRole and ClusterRoleBinding of `convene sync`\
                 {token_advice}"
            );
        }
    }

    /// Logs a failure, at most once every 10 s per reason.
    fn log_failure(&mut self, reason: Reason, message: &str) {
        if self.log_limits.entry(reason).or_default().allows() {
            warn!(%reason, "{message}");
        }
    }
}

/// Waits for an event, and returns it with those that follow it closely, for at most
/// `max_duration`. Returns no events if none arrives by `deadline`.
async fn next_batch<T>(
    events: &mut (impl Stream<Item = T> + Unpin),
    deadline: Instant,
    max_duration: Duration,
) -> Vec<T> {
    let Ok(Some(first)) = timeout_at(deadline, events.next()).await else {
        return Vec::new();
    };
    let started = Instant::now();
    let mut batch = vec![first];
    while started.elapsed() < max_duration
        && let Ok(Some(event)) = timeout(BATCH_GAP, events.next()).await
    {
        batch.push(event);
    }
    batch
}

/// Whether the Pod would be Ready if not for its Consul readiness gate.
fn is_waiting_for_gate((pod, pod_services): &&(&Pod, PodServices)) -> bool {
    pod_services.is_ready && !closed_gates(pod).is_empty()
}

/// The reason to report for a failed watch.
fn watch_error_reason(error: &watcher::Error) -> Reason {
    match watch_status(error) {
        Some(403) => Reason::KubernetesForbidden,
        _ => Reason::KubernetesUnavailable,
    }
}

/// The reason to report for a failed call to the agent.
fn agent_error_reason(error: &Error) -> Reason {
    match error {
        // The agent rejected the service definition or the token.
        Error::Status {
            status: 400 | 401 | 403,
            ..
        } => Reason::ServiceRefused,
        _ => Reason::AgentUnavailable,
    }
}

/// Sends one change to the agent.
async fn send_change(agent: &AgentClient, change: ServiceChange<'_>) -> Result<(), Error> {
    match change {
        ServiceChange::Register(service) => {
            agent.register(service).await?;
            info!(service = service.id, "registered");
            // Re-registering an existing service does not change its status, so set it explicitly.
            agent.update_health(&service.id, service.health).await
        }
        ServiceChange::Update(service) => agent.update_health(&service.id, service.health).await,
        ServiceChange::Deregister(id) => {
            agent.deregister(id).await?;
            info!(service = id, "deregistered");
            Ok(())
        }
    }
}

/// Sends the health of [`outdated`] registrations. Their rejection has already been reported.
async fn update_outdated(agent: &AgentClient, updates: Vec<(&str, Health)>) -> Result<(), Error> {
    stream::iter(updates.into_iter().map(Ok))
        .try_for_each_concurrent(MAX_CONCURRENT_REQUESTS, async |(id, health)| {
            match agent.update_health(id, health).await {
                Err(Error::Status { .. }) => Ok(()),
                result => result,
            }
        })
        .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn batch_includes_events_that_need_another_poll() {
        let events = stream::iter(0..110).then(async |event| {
            tokio::task::yield_now().await;
            event
        });
        let mut events = pin!(events.chain(stream::pending()));
        let hour = Duration::from_hours(1);
        let batch = next_batch(&mut events, Instant::now() + hour, hour).await;
        assert_eq!(batch, Vec::from_iter(0..110));
        let batch = next_batch(&mut events, Instant::now(), hour).await;
        assert!(batch.is_empty());
    }

    #[tokio::test]
    async fn steady_stream_does_not_keep_a_batch_open() {
        const COUNT: usize = 100;
        // Every event is ready when it is polled, so no timeout on a single event can expire.
        let mut events = stream::iter(0..COUNT).inspect(|_| std::thread::sleep(BATCH_GAP));
        let batch = next_batch(&mut events, Instant::now(), MAX_BATCH_DURATION).await;
        assert!((1..COUNT).contains(&batch.len()), "{}", batch.len());
    }
}
