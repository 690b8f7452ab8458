//! Sets Pod conditions, which requires permission to patch `pods/status`.

use crate::{Error, Kube};
use k8s_openapi::api::authorization::v1::{
    ResourceAttributes, SelfSubjectAccessReview, SelfSubjectAccessReviewSpec,
};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::Timestamp;
use kube::api::{Patch, PatchParams, PostParams};
use kube::{Api, ResourceExt};
use serde_json::{Value, json};

/// The `target` that access reviews pass to `request_to`. After a request times out, further
/// requests with the same target get a much shorter timeout. Access reviews have their own target,
/// so that a slow authorizer does not shorten the timeout of all other API requests.
const AUTHORIZER: &str = "authorizer";

impl Kube {
    /// Whether RBAC allows patching the status of the Pod named `pod`. The access review itself
    /// needs no permission.
    pub async fn may_set_conditions(&self, pod: &str) -> Result<bool, Error> {
        let review = SelfSubjectAccessReview {
            spec: SelfSubjectAccessReviewSpec {
                resource_attributes: Some(ResourceAttributes {
                    verb: Some("patch".to_owned()),
                    resource: Some("pods".to_owned()),
                    subresource: Some("status".to_owned()),
                    namespace: Some(self.namespace.clone()),
                    name: Some(pod.to_owned()),
                    ..ResourceAttributes::default()
                }),
                ..SelfSubjectAccessReviewSpec::default()
            },
            ..SelfSubjectAccessReview::default()
        };
        let (api, params) = (Api::all(self.client.clone()), PostParams::default());
        let result = self
            .request_to::<SelfSubjectAccessReview, _, _>(AUTHORIZER, "create", pod, || {
                api.create(&params, &review)
            })
            .await?;
        Ok(result.status.is_some_and(|status| status.allowed))
    }

    /// Sets a Pod condition to True. Fails if the Pod was replaced by another of the same name.
    pub async fn set_condition(&self, pod: &Pod, type_: &str, reason: &str) -> Result<(), Error> {
        let change = json!({
            "metadata": {"uid": pod.uid()},
            "status": {"conditions": [condition(type_, "True", reason)]},
        });
        let (name, params) = (pod.name_any(), PatchParams::default());
        let patch = Patch::Strategic(&change);
        let api = Api::<Pod>::namespaced(self.client.clone(), &pod.namespace().unwrap_or_default());
        self.request::<Pod, _, _>("patch", &name, || api.patch_status(&name, &params, &patch))
            .await
            .map(drop)
    }

    /// Sets a Pod's `Ready` condition to False. Fails if the Pod has changed since it was read.
    pub async fn set_not_ready(&self, pod: &Pod, reason: &str) -> Result<(), Error> {
        let change = json!({
            "metadata": {"uid": pod.uid(), "resourceVersion": pod.resource_version()},
            "status": {"conditions": [condition("Ready", "False", reason)]},
        });
        let (name, params) = (&pod.name_any(), &PatchParams::default());
        let patch = &Patch::Strategic(&change);
        self.namespaced_request("patch", name, |api: Api<Pod>| async move {
            api.patch_status(name, params, patch).await
        })
        .await
        .map(drop)
    }
}

fn condition(type_: &str, status: &str, reason: &str) -> Value {
    json!({
        "type": type_,
        "status": status,
        "reason": reason,
        "lastTransitionTime": Timestamp::now(),
    })
}
