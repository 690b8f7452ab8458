//! The last known list of a node's Pods, and whether it may still be used.
//!
//! Few Pods can change during an outage of the Kubernetes API, so the list stays in use. If the API
//! denies the watch, the list goes stale without limit, while the IP of a deleted Pod can go to
//! another workload. A single denial does not tell the two apart: an API server without etcd
//! responds with 401, and a starting one with 403.

use futures_util::FutureExt;
use k8s_openapi::api::core::v1::Pod;
use kube::runtime::reflector::store::Writer;
use kube::runtime::watcher::{self, Event};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// After this long with nothing but denials, the list is too stale for a later outage to revive it.
const MAX_DENIAL_DURATION: Duration = Duration::from_mins(10);

#[derive(Default)]
pub(super) struct PodCache {
    store: Writer<Pod>,
    /// When the current, uninterrupted series of denials began.
    denied_since: Option<Instant>,
}

impl PodCache {
    /// Applies an event or a failure of the watch.
    pub fn record(&mut self, result: &watcher::Result<Event<Pod>>, now: Instant) {
        match result {
            // A watch emits this before it sends its first request.
            Ok(Event::Init) => self.store.apply_watcher_event(&Event::Init),
            Ok(event) => {
                self.store.apply_watcher_event(event);
                self.denied_since = None;
            }
            Err(error) if is_denied(error) => {
                if now - *self.denied_since.get_or_insert(now) >= MAX_DENIAL_DURATION {
                    self.store = Writer::default();
                }
            }
            Err(_) => self.denied_since = None,
        }
    }

    /// Returns the last complete list. `None` if there is none, or if the latest response was a
    /// denial.
    pub fn pods(&self) -> Option<Vec<Arc<Pod>>> {
        let pods = self.store.as_reader();
        let is_complete = pods.wait_until_ready().now_or_never().is_some();
        (is_complete && self.denied_since.is_none()).then(|| pods.state())
    }
}

/// The HTTP status with which the Kubernetes API rejected or ended a watch.
pub(super) fn watch_status(error: &watcher::Error) -> Option<u16> {
    use kube::Error::Api;
    use watcher::Error::{InitialListFailed, WatchError, WatchFailed, WatchStartFailed};
    match error {
        InitialListFailed(Api(status))
        | WatchStartFailed(Api(status))
        | WatchFailed(Api(status))
        | WatchError(status) => Some(status.code),
        _ => None,
    }
}

/// Whether a watch failed for lack of a permission (403) or of a valid ServiceAccount (401).
pub(super) fn is_denied(error: &watcher::Error) -> bool {
    matches!(watch_status(error), Some(401 | 403))
}

#[cfg(test)]
mod tests {
    use super::*;
    use kube::core::Status;

    const LISTED: u16 = 200;

    /// Starts a new watch for each response, at its minute, and returns whether a list is usable.
    fn has_pods_after(responses: &[(u64, u16)]) -> bool {
        let (mut cache, start) = (PodCache::default(), Instant::now());
        let mut pod = Pod::default();
        pod.metadata.name = Some("web".to_owned());
        for &(minute, code) in responses {
            let now = start + Duration::from_mins(minute);
            cache.record(&Ok(Event::Init), now);
            if code == LISTED {
                cache.record(&Ok(Event::InitApply(pod.clone())), now);
                cache.record(&Ok(Event::InitDone), now);
            } else {
                let status = Status::default().with_code(code).boxed();
                cache.record(&Err(watcher::Error::WatchError(status)), now);
            }
        }
        cache.record(&Ok(Event::Init), start);
        cache.pods().inspect(|it| assert_eq!(it.len(), 1)).is_some()
    }

    #[test]
    fn list_is_usable_unless_the_latest_response_is_a_denial_or_denials_have_lasted() {
        #[rustfmt::skip]
        let cases: [(&[(u64, u16)], bool); 9] = [
            (&[], false),
            (&[(0, 503)], false),
            (&[(0, LISTED), (1, 503), (600, 503)], true),
            (&[(0, LISTED), (1, 401)], false),
            (&[(0, LISTED), (1, 503), (2, 403)], false),
            (&[(0, LISTED), (1, 401), (10, 403), (11, 503)], true),
            (&[(0, LISTED), (1, 401), (11, 403), (12, 503)], false),
            (&[(0, LISTED), (1, 401), (6, 503), (7, 401), (16, 401), (17, 503)], true),
            (&[(0, LISTED), (1, 403), (11, 403), (12, LISTED), (13, 403), (14, 503)], true),
        ];
        for (responses, expected) in cases {
            assert_eq!(has_pods_after(responses), expected, "{responses:?}");
        }
    }
}
