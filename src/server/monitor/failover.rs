//! Takes a server whose node has died out of the Service for applications. Kubernetes itself does
//! that only when it misses the node, after 50 s by default.
//!
//! Each server connects to the Pods of its StatefulSet twice a second. If one stays silent, the
//! leader sets its condition `Ready` to false, as Kubernetes' node controller would do later. If
//! the node lives, its kubelet corrects that. The other servers count too, so that a new leader can
//! act at once.
//!
//! The right to patch `pods/status` turns this on.

use super::Monitor;
use super::schedule::Task;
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
use std::io::ErrorKind;
use std::net::IpAddr;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tracing::debug;

/// How often to connect to each Pod, and how long to wait for its answer.
pub const ROUND: Duration = Duration::from_millis(500);
/// In how many rounds a Pod must be silent. Together they take three seconds.
const SILENT_ROUNDS: u32 = 6;

/// A StatefulSet and its Pods, as the Kubernetes API last returned them. Empty without the right.
#[derive(Clone, Default)]
pub struct Failover {
    stateful_set: StatefulSet,
    pods: Vec<Pod>,
    /// The addresses that did not answer in the last round.
    silent: BTreeMap<IpAddr, Silence>,
}

#[derive(Clone, Default)]
struct Silence {
    rounds: u32,
    is_marked: bool,
}

impl Monitor {
    pub(super) async fn connect_to_pods(&self) {
        let port = self.context.config.server_port;
        let ips: Vec<_> = self.observer.with(|history| {
            history
                .failover
                .pods
                .iter()
                .filter_map(address_of)
                .collect()
        });
        let answers = join_all(
            ips.into_iter()
                .map(async |ip| Some((ip, answers(ip, port).await?))),
        );
        let answers: Vec<_> = answers.await.into_iter().flatten().collect();
        self.observer
            .with(|history| history.failover.count(&answers));
    }

    /// Reads the Pods, also before a mark, since a rollout may have begun.
    pub(super) async fn fail_over(&self, task: Task) {
        let Ok((kube, name)) = self.context.stateful_set_api() else {
            return;
        };
        let mut result = self.read_pods(kube, name).await;
        if result.is_ok() && task == Task::MarkSilentServer {
            result = self.mark(kube).await;
        }
        if let Err(error) = result {
            debug!(%error, "could not look for silent servers");
            if error.is_forbidden() {
                self.observer
                    .with(|history| history.failover = Failover::default());
            }
        }
    }

    async fn read_pods(&self, kube: &Kube, name: &str) -> Result<(), Error> {
        let has_right = self.observer.with(|history| history.failover.has_right());
        if !has_right
            && !kube
                .may_set_conditions(&self.context.config.pod_name)
                .await?
        {
            return Ok(());
        }
        let stateful_set = kube.get(name).await?.ok_or(Error::Missing {
            name: name.to_owned(),
        })?;
        let names = pod_names(name, &stateful_set);
        let pods = try_join_all(names.iter().map(|pod| kube.get::<Pod>(pod))).await?;
        self.observer.with(|history| {
            history.failover.stateful_set = stateful_set;
            history.failover.pods = pods.into_iter().flatten().collect();
        });
        Ok(())
    }

    async fn mark(&self, kube: &Kube) -> Result<(), Error> {
        let failover = self.observer.with(|history| history.failover.clone());
        let Some((pod, address)) = failover.to_mark() else {
            return Ok(());
        };
        let reason = Reason::ServerSilent;
        kube.set_not_ready(pod, &reason.to_string()).await?;
        self.observer
            .with(|history| history.failover.set_marked(address));
        let message = format!(
            "marked {} as not ready, since nothing has answered at {address} for 3 s",
            pod.name_any()
        );
        Events::on(kube, pod).warn(reason, &message).await;
        Ok(())
    }
}

/// Whether a kernel answers at this address, which it does under any load. A refusal is an answer
/// too: the node lives, so its kubelet knows whether the Pod is ready. `None` if convene could not
/// try, for example without a free descriptor.
async fn answers(address: IpAddr, port: u16) -> Option<bool> {
    let Ok(connected) = timeout(ROUND, TcpStream::connect((address, port))).await else {
        return Some(false);
    };
    match connected.map_err(|error| error.kind()) {
        Ok(_) | Err(ErrorKind::ConnectionRefused) => Some(true),
        Err(ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable) => Some(false),
        Err(_) => None,
    }
}

fn address_of(pod: &Pod) -> Option<IpAddr> {
    pod::addresses(pod).first().copied()
}

impl Failover {
    pub fn has_right(&self) -> bool {
        !self.pods.is_empty()
    }

    /// Takes the answers of one round. Silence counts only if a majority has answered: otherwise
    /// this server itself may be cut off.
    pub fn count(&mut self, answers: &[(IpAddr, bool)]) {
        let answered = answers.iter().filter(|(_, answered)| *answered).count();
        let counts = is_majority(answered, self.replicas());
        self.silent
            .retain(|address, _| answers.contains(&(*address, false)));
        for (address, _) in answers.iter().filter(|(_, answered)| !answered) {
            self.silent.entry(*address).or_default().rounds += u32::from(counts);
        }
    }

    pub fn set_marked(&mut self, address: IpAddr) {
        self.silent.entry(address).or_default().is_marked = true;
    }

    /// Returns the Pod to mark as not ready, and its address. A ready Pod counts as a voter:
    /// convene's readiness probe demands that, if its token may read the votes.
    pub fn to_mark(&self) -> Option<(&Pod, IpAddr)> {
        let (not_answering, staying): (Vec<_>, Vec<_>) = self
            .pods
            .iter()
            .filter(|pod| pod::is_ready(pod) && !pod::is_terminating(pod))
            .filter_map(|pod| Some((pod, address_of(pod)?)))
            .partition(|(_, address)| self.silent.contains_key(address));
        if !is_majority(staying.len(), self.replicas()) {
            return None;
        }
        not_answering.into_iter().find(|(pod, address)| {
            let silence = self.silent.get(address);
            silence.is_some_and(|it| it.rounds >= SILENT_ROUNDS && !it.is_marked)
                && !self.would_replace(pod)
        })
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
}

#[cfg(test)]
pub mod tests;
