//! Repeats the readiness probe of the clients that run `sync`. Their Pods stay Ready for an hour
//! after the probe has begun to fail.

use crate::model::objects::Objects;
use crate::model::other_pods::runs_sync;
use convene_kubernetes::pod::is_ready;
use convene_kubernetes::{Error, Kube};
use convene_pod::ProbeKind;
use futures_util::{StreamExt, stream};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::ResourceExt;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

const MAX_CONCURRENT_PROBES: usize = 32;
/// The time for all probes together, because a firewall may drop every one of them.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Records the Ready clients that fail `/joined`, or why that is unknown.
pub(super) async fn probe_clients(kube: &Kube, objects: &mut Objects) {
    let deadline = Instant::now() + TIMEOUT;
    let pods = objects.all_pods.items_or_empty().iter();
    let mut results = stream::iter(pods.filter_map(|pod| Some((pod, joined_port(pod)?))))
        .map(async |(pod, port)| {
            let kube = kube.in_namespace(&pod.namespace().unwrap_or_default());
            let target = format!("{}:{port}", pod.name_any());
            let result = timeout_at(deadline, kube.get_from_pod(&target, "/joined")).await;
            (pod, result)
        })
        .buffer_unordered(MAX_CONCURRENT_PROBES);
    while let Some((pod, result)) = results.next().await {
        match result {
            Ok(Ok(_)) => {}
            Ok(Err(Error::Failed(call))) if starts_with_reason(&call.message) => {
                objects.unjoined_clients.extend(pod.uid());
            }
            Ok(Err(error)) => objects.client_probe_error = Some(error.to_string()),
            Err(elapsed) => objects.client_probe_error = Some(elapsed.to_string()),
        }
    }
}

/// Returns the port of the `/joined` probe, if the Pod is Ready and runs `sync`.
fn joined_port(pod: &Pod) -> Option<i32> {
    let spec = pod
        .spec
        .as_ref()
        .filter(|_| is_ready(pod) && runs_sync(pod))?;
    let mut probes = spec.containers.iter().flat_map(|it| &it.readiness_probe);
    let probe = probes.find(|probe| ProbeKind::of(Some(probe)) == ProbeKind::Joined)?;
    match probe.http_get.as_ref()?.port {
        IntOrString::Int(port) => Some(port),
        IntOrString::String(_) => None,
    }
}

/// Whether a failure is convene's response. The API server's proxy fails with the same status if it
/// cannot reach the Pod.
fn starts_with_reason(message: &str) -> bool {
    let prefix = message.trim_start_matches('"').split_once(": ");
    prefix.is_some_and(|(word, _)| {
        word.starts_with(char::is_uppercase) && word.chars().all(char::is_alphabetic)
    })
}

#[cfg(test)]
mod tests {
    use super::starts_with_reason;

    #[test]
    fn failure_of_the_proxy_is_no_response_of_convene() {
        for (message, expected) in [
            (r#""NoLeader: the agent reports no leader\n""#, true),
            (
                "error trying to reach service: dial tcp: i/o timeout",
                false,
            ),
            (
                "the server is currently unable to handle the request",
                false,
            ),
        ] {
            assert_eq!(starts_with_reason(message), expected, "{message}");
        }
    }
}
