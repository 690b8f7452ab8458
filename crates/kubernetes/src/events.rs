//! Publishes Kubernetes Events about a Pod, which `kubectl describe pod` shows.

use crate::{Kube, TIMEOUT};
use convene_report::Reason;
use k8s_openapi::api::core::v1::{Event, EventSource, ObjectReference, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use k8s_openapi::jiff::Timestamp;
use kube::{Resource, ResourceExt};
use tokio::sync::OnceCell;
use tokio::time::timeout;
use tracing::{debug, info, warn};

/// The longest message that the API server accepts, in bytes.
const MAX_MESSAGE_LEN: usize = 1024;

/// An Event's `type`. The variant names are sent to the API as they are.
#[derive(Debug, Clone, Copy)]
pub enum EventType {
    Normal,
    Warning,
}

/// An Event recorder for one Pod. The default has no API client and publishes nothing.
#[derive(Clone, Default)]
pub struct Events {
    /// The API client and the Pod's name.
    target: Option<(Kube, String)>,
    /// The Events' `involvedObject`, cached after the first successful lookup.
    pod_reference: OnceCell<ObjectReference>,
}

impl Events {
    /// `pod` is the Pod's name. Its UID is looked up when the first Event is published.
    pub fn new(kube: &Kube, pod: &str) -> Self {
        Self {
            target: Some((kube.clone(), pod.to_owned())),
            pod_reference: OnceCell::new(),
        }
    }

    /// Creates a recorder for a Pod that was already fetched, so its UID needs no lookup.
    pub fn for_fetched_pod(kube: &Kube, pod: &Pod) -> Self {
        Self {
            target: Some((kube.clone(), pod.name_any())),
            pod_reference: OnceCell::new_with(Some(pod.object_ref(&()))),
        }
    }

    async fn pod_reference(&self) -> Option<(&Kube, &ObjectReference)> {
        let (kube, name) = self.target.as_ref()?;
        let look_up = async {
            kube.get::<Pod>(name)
                .await
                .ok()
                .flatten()
                .map(|pod| pod.object_ref(&()))
                .ok_or(())
        };
        Some((
            kube,
            self.pod_reference.get_or_try_init(|| look_up).await.ok()?,
        ))
    }

    /// Logs a warning and publishes it as a Warning Event.
    pub async fn warn(&self, reason: Reason, message: &str) {
        warn!(%reason, "{message}");
        self.publish(EventType::Warning, reason, message).await;
    }

    /// Logs a message and publishes it as a Normal Event.
    pub async fn info(&self, reason: Reason, message: &str) {
        info!(%reason, "{message}");
        self.publish(EventType::Normal, reason, message).await;
    }

    /// Publishes an Event on a best-effort basis. Does nothing if the Pod cannot be looked up, and
    /// only logs a failed write.
    pub async fn publish(&self, type_: EventType, reason: Reason, message: &str) {
        let Some((kube, pod)) = self.pod_reference().await else {
            return;
        };
        let now = Timestamp::now();
        let end = message.floor_char_boundary(MAX_MESSAGE_LEN);
        let event = Event {
            metadata: ObjectMeta {
                name: Some(format!(
                    "{}.{:x}",
                    pod.name.as_deref().unwrap_or("convene"),
                    now.as_nanosecond()
                )),
                namespace: Some(kube.namespace.clone()),
                ..ObjectMeta::default()
            },
            involved_object: pod.clone(),
            reason: Some(reason.to_string()),
            message: Some(message.get(..end).unwrap_or_default().to_owned()),
            type_: Some(format!("{type_:?}")),
            source: Some(EventSource {
                component: Some("convene".to_owned()),
                host: None,
            }),
            first_timestamp: Some(Time(now)),
            last_timestamp: Some(Time(now)),
            count: Some(1),
            ..Event::default()
        };
        let kube = kube.clone();
        let write = tokio::spawn(async move {
            if let Err(error) = kube.write(&event).await {
                debug!(%reason, %error, "could not publish an Event");
            }
        });
        // A slow write continues in the background instead of delaying a start or a shutdown.
        let _ = timeout(TIMEOUT, write).await;
    }
}
