//! `convene sync`: registers the Pods of a node as services of the node's Consul agent.
//!
//! Each round computes the wanted services from the Pods, reads the agent's services, and applies
//! the difference. So a restart, a new agent or a lost event needs no special handling. convene
//! remembers earlier rounds only to save calls.

pub mod annotations;
pub mod changes;

use annotations::{Annotated, closed_gates, is_synced, read};
use changes::{Change, Refusal, Refused, Sent, changes};
use convene_consul::access::Secret;
use convene_consul::{AgentClient, Error, Health, Registered, Service};
use convene_kubernetes::Kube;
use convene_kubernetes::events::{EventType, Events};
use convene_report::log::Limit;
use convene_report::{Reason, chain};
use futures_util::future::join_all;
use futures_util::{FutureExt, StreamExt, stream};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use kube::runtime::{WatchStreamExt, reflector, watcher};
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};
use tracing::{info, warn};

/// How often to ask the agent for its services while no Pod changes.
const ROUND: Duration = Duration::from_secs(5);
/// The shortest pause before the next round after a failure, or while a Pod waits until its
/// services are in Consul's catalog.
const RETRY: Duration = Duration::from_millis(500);
/// How many calls to the agent run at the same time. There are several, so that a slow call does
/// not delay all others.
const CALLS: usize = 16;

pub struct Sync<A> {
    kube: Kube,
    /// The Pod in which `convene sync` runs. Its readiness gate opens when Consul's catalog has all
    /// services of the node.
    own: Pod,
    /// Returns a client for the node's agent. Called in each round, since the agent may write its
    /// settings later.
    agent: A,
    sent: Sent,
    refused: Refused,
    /// The token of the calls in `sent` and `refused`.
    token: Option<Secret>,
    /// When a Pod last changed, or convene last had nothing left to do.
    settled: Instant,
    /// The messages that convene has already written as Events, by the Pod's UID.
    published: BTreeMap<String, BTreeSet<String>>,
    logged: BTreeMap<Reason, Limit>,
}

impl<A: Fn() -> AgentClient> Sync<A> {
    pub fn new(kube: Kube, own: Pod, agent: A) -> Self {
        Self {
            kube,
            own,
            agent,
            sent: Sent::new(),
            refused: Refused::new(),
            token: None,
            settled: Instant::now(),
            published: BTreeMap::new(),
            logged: BTreeMap::new(),
        }
    }

    /// Keeps the agent's services up to date with the node's Pods. Never returns.
    pub async fn run(mut self) -> Infallible {
        let (pods, writer) = reflector::store();
        let node = self
            .own
            .spec
            .as_ref()
            .and_then(|spec| spec.node_name.clone())
            .unwrap_or_default();
        let mut events = pin!(self.kube.watch_pods(&node).reflect(writer));
        let mut next = Instant::now();
        loop {
            // Use one round for all changes that have already arrived.
            let mut event = tokio::select! {
                event = events.next() => event,
                () = sleep_until(next) => None,
            };
            while let Some(result) = event {
                match result {
                    Ok(_) => self.settled = Instant::now(),
                    Err(error) => self.report(watch_reason(&error), &chain(&error)),
                }
                event = events.next().now_or_never().flatten();
            }
            // Before the first list of Pods is complete, convene would remove the services of Pods
            // that are not in the list yet.
            let is_complete = pods.wait_until_ready().now_or_never().is_some();
            let wait = if is_complete && !self.round(&pods.state()).await {
                // Wait a quarter of the time that has passed without success or change.
                (self.settled.elapsed() / 4).clamp(RETRY, ROUND)
            } else {
                self.settled = Instant::now();
                ROUND
            };
            next = Instant::now() + wait;
        }
    }

    /// Reads a Pod's annotations. The Pod of `convene sync` needs none for its readiness gate.
    fn read(&self, pod: &Pod) -> Annotated {
        if self.is_own(pod) {
            return Annotated {
                is_ready: true,
                ..Annotated::default()
            };
        }
        read(pod)
    }

    /// Updates the agent's services, and then opens the readiness gates. Returns false after a
    /// failure, or if some Pods still wait.
    async fn round(&mut self, pods: &[Arc<Pod>]) -> bool {
        let agent = (self.agent)();
        let pods: Vec<(&Pod, Annotated)> =
            pods.iter().map(|pod| (&**pod, self.read(pod))).collect();
        let applied = self.apply(&agent, &pods).await;
        let done = if applied.is_ok() {
            self.open_gates(&agent, &pods).await
        } else {
            applied.map(|()| false)
        };
        self.published.retain(|uid, _| {
            pods.iter()
                .any(|(pod, _)| pod.metadata.uid.as_ref() == Some(uid))
        });
        done.unwrap_or_else(|error| {
            let (reason, message) = (reason(&error), chain(&error));
            // Report the failure only on Pods that wait for the agent, since it does not affect the
            // others.
            for (pod, _) in pods.iter().filter(waits) {
                self.publish(pod, reason, &message);
            }
            self.report(reason, &message);
            // The agent may have refused the services for the same reason, so send them again in
            // the next round. Otherwise this Pod could become ready without them.
            self.refused.clear();
            false
        })
    }

    /// Makes the agent's services match those that the Pods want. A refused service becomes an
    /// Event, and does not stop the others.
    async fn apply(
        &mut self,
        agent: &AgentClient,
        pods: &[(&Pod, Annotated)],
    ) -> Result<(), Error> {
        let services = pods.iter().flat_map(|(_, annotated)| &annotated.services);
        let wanted: BTreeMap<String, Service> =
            services.map(|one| (one.id.clone(), one.clone())).collect();
        let present = agent
            .services()
            .await?
            .into_iter()
            .filter(|(_, service)| is_synced(&service.meta));
        let present: BTreeMap<String, Registered> = present.collect();
        // The agent keeps the token of each registration. Once that token is deleted, the agent can
        // no longer write the service's status to the catalog. So register all services again.
        let token = agent.token_text()?;
        if self.token != token {
            (self.token, self.sent, self.refused) = (token, Sent::new(), Refused::new());
        }
        self.refused
            .retain(|id, _| wanted.contains_key(id) || present.contains_key(id));
        let now = Instant::now();
        let changes = changes(&wanted, &present, &self.sent, &self.refused, now);
        let calls = changes
            .into_iter()
            .map(|change| async move { (change, tell(agent, change).await) });
        let mut answers = stream::iter(calls).buffer_unordered(CALLS);
        let mut failed = BTreeMap::new();
        while let Some((change, answer)) = answers.next().await {
            let (id, service) = change.service();
            self.sent.remove(id);
            let first = self.refused.remove(id).map_or(now, |refusal| refusal.first);
            match answer {
                Ok(()) => self
                    .sent
                    .extend(service.map(|service| (id.to_owned(), (service.clone(), now)))),
                Err(error @ Error::Status { .. }) => {
                    let refusal = Refusal {
                        service: service.cloned(),
                        first,
                        last: now,
                    };
                    self.refused.insert(id.to_owned(), refusal);
                    failed.insert(id, (reason(&error), chain(&error)));
                }
                Err(error) => return Err(error),
            }
        }
        drop(answers);
        for (pod, annotated) in pods {
            for mistake in &annotated.mistakes {
                self.publish(pod, Reason::AnnotationInvalid, mistake);
            }
            for (reason, message) in annotated
                .services
                .iter()
                .filter_map(|service| failed.remove(service.id.as_str()))
            {
                self.publish(pod, reason, &message);
            }
        }
        // The services that the agent refused to remove have no Pod.
        for (reason, message) in failed.into_values() {
            self.report(reason, &message);
        }
        Ok(())
    }

    /// Opens the readiness gates of Pods whose services are in Consul's catalog. Returns false if
    /// some Pods still wait.
    async fn open_gates(
        &mut self,
        agent: &AgentClient,
        pods: &[(&Pod, Annotated)],
    ) -> Result<bool, Error> {
        let waiting: Vec<_> = pods.iter().filter(waits).collect();
        if waiting.is_empty() {
            return Ok(true);
        }
        let catalog = agent.catalog().await?;
        let is_hidden = !catalog.failed_node_checks.is_empty();
        let is_found = |service: &Service| {
            service.health != Health::Passing || !is_hidden && catalog.passing.contains(&service.id)
        };
        // Look only at services that the agent has accepted. Otherwise one refused service would
        // keep this Pod from becoming ready.
        let node_is_done = self.sent.values().all(|(service, _)| is_found(service));
        let (done, closed): (Vec<_>, Vec<_>) = waiting.into_iter().partition(|(pod, annotated)| {
            if self.is_own(pod) {
                node_is_done
            } else {
                annotated.services.iter().all(is_found)
            }
        });
        let problem = if is_hidden {
            let message = format!(
                "Consul's clients find no service of this node, since a check of the node is \
                 critical: {}",
                catalog.failed_node_checks.join(", ")
            );
            Some((Reason::NodeCritical, message))
        } else if catalog.passing.is_empty() && !closed.is_empty() {
            self.why_unlisted(agent).await?
        } else {
            None
        };
        if let Some((reason, message)) = problem {
            for (pod, _) in &closed {
                self.publish(pod, reason, &message);
            }
        }
        let opened = join_all(done.iter().flat_map(|(pod, _)| {
            closed_gates(pod)
                .into_iter()
                .map(|gate| self.kube.set_condition(pod, gate, "Registered"))
        }));
        let failures: Vec<_> = opened.await.into_iter().filter_map(Result::err).collect();
        for error in &failures {
            let message = format!("could not open a Pod's readiness gate; trying again: {error}");
            self.report(error.reason(), &message);
        }
        Ok(failures.is_empty() && closed.is_empty())
    }

    /// Returns why Consul's catalog shows nothing of this node, unless that is only a matter of
    /// time.
    async fn why_unlisted(&self, agent: &AgentClient) -> Result<Option<(Reason, String)>, Error> {
        let node = agent.describe().await?.config.node_name;
        Ok(match agent.lists_as_alive(&node).await? {
            None => Some((
                Reason::ServiceRefused,
                format!("the token of `convene sync` lacks node:read for the node {node}"),
            )),
            // The servers need a moment to list a new node.
            Some(false) if self.settled.elapsed() >= ROUND => Some((
                Reason::NotAMember,
                format!("Consul's servers do not list the node {node} as alive"),
            )),
            Some(_) => None,
        })
    }

    fn is_own(&self, pod: &Pod) -> bool {
        pod.metadata.uid == self.own.metadata.uid
    }

    /// Writes an Event about the Pod, but only once for each message. Errors of connections count
    /// as one message, since their text can contain a local port, which always differs.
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
                Events::on(&self.kube.in_namespace(&namespace), pod),
                message.to_owned(),
            );
            // Write the Event in the background, so that the next round does not wait for it.
            tokio::spawn(async move { events.publish(EventType::Warning, reason, &message).await });
        }
    }

    /// Logs a failure at once, and then every 10 s while the failure lasts.
    fn report(&mut self, reason: Reason, message: &str) {
        if self.logged.entry(reason).or_default().allows() {
            warn!(%reason, "{message}");
        }
    }
}

/// Whether a Pod is not Ready only because it waits for Consul.
fn waits((pod, annotated): &&(&Pod, Annotated)) -> bool {
    annotated.is_ready && !closed_gates(pod).is_empty()
}

/// The reason to report for a failed watch.
fn watch_reason(error: &watcher::Error) -> Reason {
    use kube::Error::Api;
    use watcher::Error::{InitialListFailed, WatchStartFailed};
    match error {
        InitialListFailed(Api(status)) | WatchStartFailed(Api(status)) if status.is_forbidden() => {
            Reason::KubernetesForbidden
        }
        _ => Reason::KubernetesUnavailable,
    }
}

/// The reason to report for a failed call to the agent.
fn reason(error: &Error) -> Reason {
    match error {
        // The agent does not accept the service or the token.
        Error::Status {
            status: 400 | 401 | 403,
            ..
        } => Reason::ServiceRefused,
        _ => Reason::AgentUnavailable,
    }
}

async fn tell(agent: &AgentClient, change: Change<'_>) -> Result<(), Error> {
    match change {
        Change::Register(service) => {
            agent.register(service).await?;
            info!(service = service.id, "registered");
            // Update the status separately: if the agent already had this service, registering it
            // again does not change the status.
            agent.update_health(&service.id, service.health).await
        }
        Change::Update(service) => agent.update_health(&service.id, service.health).await,
        Change::Deregister(id) => {
            agent.deregister(id).await?;
            info!(service = id, "deregistered");
            Ok(())
        }
    }
}
