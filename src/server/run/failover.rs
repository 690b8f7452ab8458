//! Takes a server whose node has died out of the Service for applications. Kubernetes itself does
//! that only when it misses the node, after 50 s by default.
//!
//! Each server connects to the Pods of its StatefulSet twice a second. If one stays silent, the
//! leader sets its condition `Ready` to false, as Kubernetes' node controller would do later. If
//! the node lives, its kubelet corrects that. The other servers count too, so that a new leader can
//! act at once.
//!
//! The right to patch `pods/status` turns this on.

#[cfg(test)]
mod tests;

use crate::server::cluster::confirm::leads;
use crate::server::context::Context;
use crate::settings::Role;
use convene_consul::quorum::is_majority;
use convene_kubernetes::events::Events;
use convene_kubernetes::stateful_set::{Ordinal, ordinals, pod_names};
use convene_kubernetes::{Error, Kube, pod};
use convene_report::Reason;
use futures_util::future::{join_all, try_join_all};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::pending;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tracing::debug;

/// How often to connect to each Pod, and how long to wait for its answer.
const ROUND: Duration = Duration::from_millis(500);
/// In how many rounds a Pod must be silent. Together they take three seconds.
const SILENT_ROUNDS: u32 = 6;
/// How often to read the Pods, whose addresses change when they are replaced.
const READ_INTERVAL: Duration = Duration::from_secs(10);
/// How often to ask whether convene has got the right.
const RIGHT_INTERVAL: Duration = Duration::from_secs(30);

/// A StatefulSet and its Pods, as the Kubernetes API last returned them.
#[derive(Default)]
struct ServerPods {
    stateful_set: StatefulSet,
    pods: Vec<Pod>,
}

/// The addresses that did not answer in the last round.
#[derive(Default)]
struct SilentAddresses(BTreeMap<IpAddr, Silence>);

#[derive(Default)]
struct Silence {
    rounds: u32,
    is_marked: bool,
}

/// Marks silent servers as not ready, whenever convene has the right for that.
pub async fn mark_silent_servers(context: &Context) -> Infallible {
    let is_server = context.config.role == Role::Server;
    let Some((kube, stateful_set)) = context.stateful_set_api().filter(|_| is_server) else {
        return pending().await;
    };
    loop {
        if let Ok(true) = kube.may_set_conditions(&context.config.pod_name).await {
            let error = run_until_forbidden(context, kube, stateful_set).await;
            debug!(%error, "no longer looking for silent servers");
        }
        sleep(RIGHT_INTERVAL).await;
    }
}

async fn run_until_forbidden(context: &Context, kube: &Kube, stateful_set: &str) -> Error {
    let (mut servers, mut silent) = (ServerPods::default(), SilentAddresses::default());
    let mut next_read = Instant::now();
    loop {
        let next_round = Instant::now() + ROUND;
        let answers = servers.ask(context.config.server_port).await;
        silent.count(&answers, servers.replicas());
        // The Pods are read again before a mark, since a rollout may have begun.
        if Instant::now() >= next_read || must_mark(context, &servers, &silent).await.is_some() {
            next_read = Instant::now() + READ_INTERVAL;
            let result = match servers.read(kube, stateful_set).await {
                Ok(()) => mark(context, kube, &servers, &mut silent).await,
                Err(error) => Err(error),
            };
            match result {
                Ok(()) => {}
                Err(error) if error.is_forbidden() => return error,
                Err(error) => debug!(%error, "could not look for silent servers; trying again"),
            }
        }
        sleep_until(next_round).await;
    }
}

/// Returns the Pod to mark and its address, if there is one, and if this server is the leader.
async fn must_mark<'a>(
    context: &Context,
    servers: &'a ServerPods,
    silent: &SilentAddresses,
) -> Option<(&'a Pod, IpAddr)> {
    let found = servers.to_mark(silent)?;
    leads(context, &context.config.agent_client)
        .await
        .then_some(found)
}

async fn mark(
    context: &Context,
    kube: &Kube,
    servers: &ServerPods,
    silent: &mut SilentAddresses,
) -> Result<(), Error> {
    let Some((pod, address)) = must_mark(context, servers, silent).await else {
        return Ok(());
    };
    let reason = Reason::ServerSilent;
    kube.set_not_ready(pod, &reason.to_string()).await?;
    silent.set_marked(address);
    let message = format!(
        "marked {} as not ready, since nothing has answered at {address} for {} s",
        pod.name_any(),
        (ROUND * SILENT_ROUNDS).as_secs()
    );
    Events::on(kube, pod).warn(reason, &message).await;
    Ok(())
}

/// Whether a kernel answers at this address, which it does under any load. A refusal is an answer
/// too: the node lives, so its kubelet knows whether the Pod is ready.
async fn answers(address: IpAddr, port: u16) -> bool {
    match timeout(ROUND, TcpStream::connect((address, port))).await {
        Ok(Ok(_)) => true,
        Ok(Err(error)) => error.kind() == ErrorKind::ConnectionRefused,
        Err(_) => false,
    }
}

fn address_of(pod: &Pod) -> Option<IpAddr> {
    pod::addresses(pod).first().copied()
}

impl ServerPods {
    /// Returns the Pod to mark as not ready, and its address. A ready Pod counts as a voter:
    /// convene's readiness probe demands that, if its token may read the votes.
    fn to_mark(&self, silent: &SilentAddresses) -> Option<(&Pod, IpAddr)> {
        let (not_answering, staying): (Vec<_>, Vec<_>) = self
            .pods
            .iter()
            .filter(|pod| pod::is_ready(pod) && !pod::is_terminating(pod))
            .filter_map(|pod| Some((pod, address_of(pod)?)))
            .partition(|(_, address)| silent.contains(*address));
        if !is_majority(staying.len(), self.replicas()) {
            return None;
        }
        not_answering
            .into_iter()
            .find(|(pod, address)| silent.is_due(*address) && !self.would_replace(pod))
    }

    /// Whether Kubernetes 1.37 would delete a Pod as soon as it is not ready
    /// (`stateful_set_control.go`). A false alarm would then restart a server out of turn.
    fn would_replace(&self, pod: &Pod) -> bool {
        let StatefulSet {
            metadata,
            spec,
            status,
        } = &self.stateful_set;
        let (Some(spec), Some(status)) = (spec, status) else {
            return true;
        };
        let strategy = spec.update_strategy.clone().unwrap_or_default();
        let partition = strategy
            .rolling_update
            .and_then(|update| u32::try_from(update.partition?).ok())
            .unwrap_or_default();
        let (first, _) = ordinals(&self.stateful_set);
        let first_replaced = first.saturating_add(partition);
        let is_held_back = strategy.type_.as_deref() == Some("OnDelete")
            || Ordinal::of_pod(&pod.name_any())
                .is_some_and(|ordinal| ordinal.number < first_replaced);
        // A change that Kubernetes has not seen yet may be a rollout.
        let is_outdated = status.observed_generation != metadata.generation
            || pod::revision(pod) != status.update_revision.as_deref();
        spec.pod_management_policy.as_deref() == Some("Parallel") && is_outdated && !is_held_back
    }

    fn replicas(&self) -> usize {
        let (_, replicas) = ordinals(&self.stateful_set);
        replicas as usize
    }

    /// Connects to each Pod. Returns for each address whether it has answered.
    async fn ask(&self, port: u16) -> Vec<(IpAddr, bool)> {
        let addresses = self.pods.iter().filter_map(address_of);
        join_all(addresses.map(async |address| (address, answers(address, port).await))).await
    }

    /// Reads the StatefulSet and its Pods again. After a failure, the last ones stay.
    async fn read(&mut self, kube: &Kube, name: &str) -> Result<(), Error> {
        let stateful_set = kube.get(name).await?.ok_or_else(|| Error::Missing {
            name: name.to_owned(),
        })?;
        let names = pod_names(name, &stateful_set);
        let pods = names.iter().map(|pod| kube.get::<Pod>(pod));
        self.pods = try_join_all(pods).await?.into_iter().flatten().collect();
        self.stateful_set = stateful_set;
        Ok(())
    }
}

impl SilentAddresses {
    /// Takes the answers of one round. Silence counts only if a majority has answered: otherwise
    /// this server itself may be cut off.
    fn count(&mut self, answers: &[(IpAddr, bool)], replicas: usize) {
        let answered = answers.iter().filter(|(_, answered)| *answered).count();
        let mut before = std::mem::take(&mut self.0);
        for (address, _) in answers.iter().filter(|(_, answered)| !answered) {
            let mut silence = before.remove(address).unwrap_or_default();
            if is_majority(answered, replicas) {
                silence.rounds = silence.rounds.saturating_add(1);
            }
            self.0.insert(*address, silence);
        }
    }

    fn contains(&self, address: IpAddr) -> bool {
        self.0.contains_key(&address)
    }

    /// Whether an address has been silent for long enough, and its Pod was not marked since.
    fn is_due(&self, address: IpAddr) -> bool {
        self.0
            .get(&address)
            .is_some_and(|silence| silence.rounds >= SILENT_ROUNDS && !silence.is_marked)
    }

    fn set_marked(&mut self, address: IpAddr) {
        self.0.entry(address).or_default().is_marked = true;
    }
}
