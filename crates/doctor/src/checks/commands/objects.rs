//! The commands that change other Kubernetes objects.

use super::{UPDATE_MANIFEST_HINT, kubectl, plain_kubectl, quoted_json};
use crate::cluster::View;
use crate::kubectl::quoted;
use serde_json::{Value, json};

/// Returns a `kubectl patch` command, preceded by a reminder to update the manifest.
pub fn patch(view: &View, object: &str, change: &Value) -> String {
    format!(
        "# {UPDATE_MANIFEST_HINT}\n{}",
        patch_live(view, object, change)
    )
}

/// Like [`patch`], for a change that belongs in no manifest.
pub fn patch_live(view: &View, object: &str, change: &Value) -> String {
    kubectl(view, &format!("patch {object} -p {}", quoted_json(change)))
}

/// Returns the command that sets `publishNotReadyAddresses` on objects such as `service/consul`.
pub fn publish_not_ready(view: &View, objects: &str) -> String {
    patch(
        view,
        objects,
        &json!({"spec": {"publishNotReadyAddresses": true}}),
    )
}

pub fn create(view: &View, object: &Value) -> String {
    format!(
        "echo {} | {}",
        quoted_json(object),
        kubectl(view, "create -f -")
    )
}

pub fn edit(view: &View, object: &str) -> String {
    kubectl(view, &format!("edit {object}"))
}

pub fn delete(view: &View, objects: &str) -> String {
    kubectl(view, &format!("delete {objects}"))
}

pub fn delete_client(view: &View, namespace: &str, pod: &str) -> String {
    format!("{} -n {namespace} delete pod {pod}", plain_kubectl(view))
}

pub fn remove_annotation(view: &View, pod: &str, name: &str) -> String {
    kubectl(view, &format!("annotate pod {pod} {name}-"))
}

pub fn create_budget(view: &View, selector: &str) -> String {
    let (name, selector) = (&view.name, quoted(selector));
    kubectl(
        view,
        &format!("create poddisruptionbudget {name} --max-unavailable=1 --selector={selector}"),
    )
}

/// Creates a Secret from the file `token`.
pub fn create_token_secret(view: &View, name: &str) -> String {
    kubectl(
        view,
        &format!("create secret generic {name} --from-file=token"),
    )
}

/// Copies one of the servers' Secrets into `namespace`.
pub fn copy_secret(view: &View, name: &str, namespace: &str) -> String {
    let get_secret = kubectl(view, &format!("get secret {name} -o yaml"));
    // The API server would reject a copy that has these three fields.
    let strip_fields = r"sed '/^  \(namespace\|resourceVersion\|uid\):/d'";
    format!(
        "{get_secret} | {strip_fields} | {} -n {namespace} apply --server-side --force-conflicts -f -",
        plain_kubectl(view)
    )
}

pub fn retain_volume(view: &View, volume: &str) -> String {
    let change = json!({"spec": {"persistentVolumeReclaimPolicy": "Retain"}});
    format!(
        "# retain the volume even if its PVC is deleted\n{} patch pv {volume} -p '{change}'",
        plain_kubectl(view)
    )
}

pub fn annotate_storage_class(view: &View, class: &str, annotation: &str) -> String {
    format!(
        "{} annotate storageclass {class} {annotation}=true --overwrite",
        plain_kubectl(view)
    )
}

/// Makes Kubernetes delete a node's Pods and detach its volumes immediately. After `kubectl delete
/// --force`, detaching takes six minutes.
pub fn mark_out_of_service(view: &View, node: &str) -> String {
    format!(
        "{} taint node {node} node.kubernetes.io/out-of-service=nodeshutdown:NoExecute",
        plain_kubectl(view)
    )
}
