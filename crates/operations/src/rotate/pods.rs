//! Finds the Pods that hold a rotation up.

use convene_cluster::model::View;
use convene_kubernetes::pod::{annotation, is_ready, is_terminating, mounted_secrets};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;

/// The label selector of the chart's clients.
pub const CLIENTS: &str = "app.kubernetes.io/name=consul,app.kubernetes.io/component=client";

/// An annotation of the Pod template that names a credential. A Pod that has it was started with
/// that credential, and setting it again restarts nothing.
pub struct Stamp {
    pub annotation: String,
    pub fingerprint: String,
}

impl Stamp {
    pub fn new(credential: &str, fingerprint: String) -> Self {
        let annotation = format!("convene.dev/rotated-{credential}");
        Self {
            annotation,
            fingerprint,
        }
    }

    pub fn is_on(&self, pod: &Pod) -> bool {
        annotation(pod, &self.annotation) == Some(&self.fingerprint)
    }

    pub fn is_on_template(&self, view: &View) -> bool {
        let metadata = view.objects.stateful_set().template.metadata.as_ref();
        metadata.and_then(|it| it.annotations.as_ref()?.get(&self.annotation))
            == Some(&self.fingerprint)
    }

    /// Whether no server has, or can start with, an earlier credential.
    pub fn is_on_all_servers(&self, view: &View) -> bool {
        let mut pods = view.all_servers().flat_map(|server| &server.pod);
        self.is_on_template(view) && pods.all(|pod| self.is_on(pod))
    }
}

pub fn is_serving(pod: &Pod) -> bool {
    is_ready(pod) && !is_terminating(pod)
}

/// Whether only the operator replaces outdated Pods.
pub fn is_rollout_manual(view: &View) -> bool {
    view.rollout.is_on_delete || view.rollout.has_partition
}

/// Returns the servers that are not Ready, or that a rollout is about to restart.
pub fn unready_servers(view: &View) -> Vec<&str> {
    view.server_names_where(|server| {
        let is_outdated = server.revision != view.rollout.newest && !is_rollout_manual(view);
        is_outdated || !server.pod.as_ref().is_some_and(is_serving)
    })
}

/// Returns the names of the Pods that were created before `time`, and that mount `secret` if given.
pub fn older_than(pods: &[Pod], time: Timestamp, secret: Option<&str>) -> Vec<String> {
    pods.iter()
        .filter(|pod| !is_terminating(pod))
        .filter(|pod| {
            pod.creation_timestamp()
                .is_some_and(|it| it.0.as_second() < time.as_second())
        })
        .filter(|pod| {
            let mut mounted = pod.spec.iter().flat_map(mounted_secrets);
            secret.is_none_or(|secret| mounted.any(|name| name == secret))
        })
        .map(Pod::name_any)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::*;
    use serde_json::{Value, json};

    fn pod(metadata: &Value) -> Pod {
        let volumes = json!([{"name": "a", "secret": {"secretName": "token"}}]);
        let status = json!({"conditions": [{"type": "Ready", "status": "True"}]});
        typed(
            json!({"metadata": metadata, "spec": {"containers": [], "volumes": volumes}, "status": status}),
        )
    }

    #[test]
    fn a_server_is_unready_until_a_rollout_has_replaced_it() {
        let mut view = healthy(4);
        view.servers[0].pod = Some(pod(&json!({})));
        view.servers[1].pod = Some(pod(&json!({"deletionTimestamp": ago(0)})));
        view.servers[2].pod = None;
        (view.servers[3].pod, view.servers[3].revision) = (Some(pod(&json!({}))), None);
        assert_eq!(unready_servers(&view), names(&[1, 2, 3]));
        view.rollout.is_on_delete = true;
        assert_eq!(unready_servers(&view), names(&[1, 2]));
    }

    #[test]
    fn only_an_older_pod_with_the_secret_has_the_old_value() {
        let pods = [("old", 60), ("new", 10)]
            .map(|(name, age)| pod(&json!({"name": name, "creationTimestamp": ago(age)})));
        assert_eq!(older_than(&pods, ago(10), None), ["old"]);
        assert_eq!(older_than(&pods, ago(10), Some("token")), ["old"]);
        assert_eq!(older_than(&pods, ago(10), Some("other")), [""; 0]);
    }
}
