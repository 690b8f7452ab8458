//! Distinguishes slow Pods from stuck ones. Provisioning a node takes minutes, and attaching a disk
//! can take six or more. Such delays usually resolve without intervention, and imply nothing about
//! the server's data or config.

use super::server::{PodState, Server};
use super::view::View;
use convene_kubernetes::pod::{container_statuses, has_terminated, is_terminating};
use convene_report::Reason;
use k8s_openapi::api::core::v1::{ContainerStatus, Event, Pod};
use k8s_openapi::jiff::{SignedDuration, Timestamp};

/// How long after its creation a pending Pod is considered slow rather than stuck.
pub const SLOW_POD_TIMEOUT: SignedDuration = SignedDuration::from_mins(10);
/// How long a problem must persist before it is reported. Healthy servers show the same symptoms
/// briefly during startup or shutdown, or until Consul's next retry, which comes every 30 s.
pub const SETTLE_TIME: SignedDuration = SignedDuration::from_secs(60);
/// Container waiting reasons that are normal during startup.
pub const STARTING_REASONS: [&str; 2] = ["ContainerCreating", "PodInitializing"];
/// The Event reasons with which Cluster Autoscaler and Karpenter announce a new node.
const SCALE_UP_REASONS: [&str; 2] = ["TriggeredScaleUp", "Nominated"];
/// Event reasons that only duplicate the Pod's status.
const REDUNDANT_REASONS: [&str; 2] = ["Scheduled", "FailedScheduling"];
/// The Secrets and ConfigMaps that the servers mount, and that the `consul-secure` Deployment
/// (deploy/components/secure) creates.
const CREATED_BY_CONSUL_SECURE: [&str; 4] = [
    "consul-ca",
    "consul-gossip",
    "consul-server-acl",
    "consul-server-tls",
];

impl View {
    /// Whether `time` is less than [`SETTLE_TIME`] ago.
    pub fn is_recent(&self, time: Timestamp) -> bool {
        self.is_within(SETTLE_TIME, time)
    }

    /// Whether a server's Pod was created, or became ready or unready, less than a minute ago.
    pub fn has_changed_recently(&self, server: &Server) -> bool {
        server
            .last_readiness_change()
            .is_some_and(|time| self.is_recent(time))
    }

    /// Returns the servers that started or failed less than a minute ago. Many checks hold off
    /// during that time, because a healthy server can look the same.
    pub fn settling_servers(&self) -> Vec<&str> {
        self.server_names_where(|server| {
            !(server.is_ready && server.has_data()) && self.has_changed_recently(server)
        })
    }

    /// Whether Kubernetes is still starting a server's Pod: the Pod is new, and nothing in it has
    /// failed or needs manual intervention.
    pub fn is_slow_to_start(&self, server: &Server) -> bool {
        let is_new = server
            .created
            .is_some_and(|created| self.is_within(SLOW_POD_TIMEOUT, created));
        if !is_new || server.pod.as_ref().is_some_and(has_failed_or_stopped) {
            return false;
        }
        if server.is_waiting_for(Reason::LoadBalancerPending) {
            return true;
        }
        match server.state {
            PodState::Missing | PodState::Running | PodState::NodeUnreachable => false,
            PodState::Unscheduled(_) => self.objects.claim_without_class(&server.name).is_none(),
            PodState::Transitioning(_) | PodState::Down(_) => {
                // `convene init` deliberately blocks a server whose disk is empty, so a Pod
                // that it blocks does not count as slow.
                let is_blocked_by_convene =
                    server.init.as_ref().is_some_and(|init| init.runs_convene);
                let missing_object_name = server.last_event().and_then(missing_object);
                server.start_count == 0
                    && !is_blocked_by_convene
                    && missing_object_name.is_none_or(|name| self.is_created_by_consul_secure(name))
            }
        }
    }

    /// Returns the servers whose Pods Kubernetes is still starting: see [`Self::is_slow_to_start`].
    pub fn slow_servers(&self) -> Vec<&Server> {
        self.servers_where(|server| self.is_slow_to_start(server))
    }

    /// Whether `consul-secure` is installed, and will create the Secret or ConfigMap with this
    /// name.
    pub fn is_created_by_consul_secure(&self, name: &str) -> bool {
        self.objects.consul_secure_pod.is_some() && CREATED_BY_CONSUL_SECURE.contains(&name)
    }
}

impl Server {
    /// Returns when the Pod became ready or unready, or else when it was created. A Pod has no
    /// Ready condition until a kubelet has seen it.
    pub fn last_readiness_change(&self) -> Option<Timestamp> {
        let status = self.pod.iter().flat_map(|pod| &pod.status);
        let mut conditions = status.flat_map(|status| status.conditions.iter().flatten());
        let ready = conditions.find(|condition| condition.type_ == "Ready");
        ready
            .and_then(|ready| Some(ready.last_transition_time.as_ref()?.0))
            .or(self.created)
    }

    /// Returns the Pod's latest Event that adds information to its status.
    pub fn last_event(&self) -> Option<&Event> {
        (self
            .normal_events
            .iter()
            .chain(self.warning_events.items_or_empty()))
        .filter(|event| !has_reason(event, &REDUNDANT_REASONS))
        .max_by_key(|event| event.last_timestamp.as_ref().map(|time| time.0))
    }

    /// Describes the Pod's state, followed by its latest Event.
    pub fn progress_text(&self) -> String {
        let state = self.state_text();
        let event = self.last_event();
        match event.and_then(|event| event.reason.as_ref().zip(event.message.as_ref())) {
            Some((reason, message)) => format!("{state} ({reason}: {})", message.trim()),
            None => state.to_owned(),
        }
    }

    /// Whether an autoscaler has announced a node for the Pod.
    pub fn expects_node(&self) -> bool {
        self.normal_events
            .iter()
            .any(|event| has_reason(event, &SCALE_UP_REASONS))
    }

    /// Whether convene is delaying the agent's start for `reason`.
    pub fn is_waiting_for(&self, reason: Reason) -> bool {
        self.wait_message(reason).is_some()
    }

    /// Returns convene's message, if the server [is waiting](Self::is_waiting_for). A server without a
    /// Role publishes no Events, so its probe and its init container's log count too.
    pub fn wait_message(&self, reason: Reason) -> Option<&str> {
        let (prefix, field) = (format!("{reason}: "), format!(" reason={reason}"));
        let probe = self.probe_failure.as_deref();
        let init_log = self.init.as_ref().and_then(|init| init.log.last());
        let message = (self.wait_event_message(reason))
            .or_else(|| probe?.strip_prefix(&prefix))
            .or_else(|| Some(init_log?.text.split_once(&field)?.0));
        message.filter(|_| self.agent.get().is_none())
    }

    /// Returns the message of convene's latest warning, if that has this reason.
    fn wait_event_message(&self, reason: Reason) -> Option<&str> {
        let event = self.warning_events.items_or_empty().iter().rfind(|event| {
            event
                .source
                .iter()
                .any(|source| source.component.as_deref() == Some("convene"))
        })?;
        let is_waiting = event.reason == Some(reason.to_string());
        is_waiting.then(|| event.message.as_deref().unwrap_or_default())
    }
}

/// Returns the name of the Secret or ConfigMap that a Pod cannot mount, according to an Event.
pub fn missing_object(event: &Event) -> Option<&str> {
    let message = event.message.as_deref()?;
    ["secret \"", "configmap \""].into_iter().find_map(|kind| {
        let (name, rest) = message.split_once(kind)?.1.split_once('"')?;
        rest.starts_with(" not found").then_some(name)
    })
}

fn has_reason(event: &Event, reasons: &[&str]) -> bool {
    (event.reason.as_deref()).is_some_and(|reason| reasons.contains(&reason))
}

/// Whether the Pod is terminating or finished, or has a container that crashed or cannot be
/// created.
fn has_failed_or_stopped(pod: &Pod) -> bool {
    is_terminating(pod) || has_terminated(pod) || container_statuses(pod).any(is_broken)
}

fn is_broken(container: &ContainerStatus) -> bool {
    let state = container.state.clone().unwrap_or_default();
    container.restart_count > 0
        || state
            .terminated
            .is_some_and(|terminated| terminated.exit_code != 0)
        || has_failed_to_start(container)
}

/// Whether a container is waiting for a reason that is not normal during startup.
pub fn has_failed_to_start(container: &ContainerStatus) -> bool {
    container
        .state
        .as_ref()
        .and_then(|state| state.waiting.as_ref()?.reason.as_deref())
        .is_some_and(|reason| !STARTING_REASONS.contains(&reason))
}
