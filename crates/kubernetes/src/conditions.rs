//! Sets Pod conditions, which requires permission to patch `pods/status`.

use crate::request::Call;
use crate::{Error, Kube};
use k8s_openapi::api::authorization::v1::{
    ResourceAttributes, SelfSubjectAccessReview, SelfSubjectAccessReviewSpec,
};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use kube::api::{Patch, PatchParams, PostParams};
use kube::core::request::Error::SerializeBody;
use serde::de::IgnoredAny;
use serde_json::{Value, json};

/// The [`Call::target`] of access reviews. After a request times out, further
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
        let body = serde_json::to_vec(&review).map_err(SerializeBody);
        let call = Call {
            target: AUTHORIZER,
            ..Call::new::<SelfSubjectAccessReview>("create", pod, None, |api| {
                api.create(&PostParams::default(), body?)
            })
        };
        let result: SelfSubjectAccessReview = call.parse(&self.send(&call).await?)?;
        Ok(result.status.is_some_and(|status| status.allowed))
    }

    /// Sets a Pod condition to True. Fails if the Pod was replaced by another of the same name.
    pub async fn set_condition(&self, pod: &Pod, type_: &str, reason: &str) -> Result<(), Error> {
        let change = json!({
            "metadata": {"uid": pod.uid()},
            "status": {"conditions": [condition(type_, "True", reason)]},
        });
        let name = pod.name_any();
        let call = status_patch(&pod.namespace().unwrap_or_default(), &name, &change);
        call.parse::<IgnoredAny>(&self.send(&call).await?).map(drop)
    }

    /// Sets a Pod's `Ready` condition to False. Fails if the Pod has changed since it was read.
    pub async fn set_not_ready(&self, pod: &Pod, reason: &str) -> Result<(), Error> {
        let change = json!({
            "metadata": {"uid": pod.uid(), "resourceVersion": pod.resource_version()},
            "status": {"conditions": [condition("Ready", "False", reason)]},
        });
        let name = pod.name_any();
        let call = status_patch(&self.namespace, &name, &change);
        call.parse::<IgnoredAny>(&self.send_and_confirm_denial(&call).await?)
            .map(drop)
    }
}

fn status_patch<'a>(namespace: &str, name: &'a str, change: &Value) -> Call<'a> {
    Call::new::<Pod>("patch", name, Some(namespace), |api| {
        api.patch_subresource(
            "status",
            name,
            &PatchParams::default(),
            &Patch::Strategic(change),
        )
    })
}

fn condition(type_: &str, status: &str, reason: &str) -> Value {
    json!({
        "type": type_,
        "status": status,
        "reason": reason,
        "lastTransitionTime": Timestamp::now(),
    })
}
