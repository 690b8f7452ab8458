//! The commands that change other Kubernetes objects.

use super::{
    UPDATE_MANIFEST_HINT, cluster_kubectl, kubectl, kubectl_line, plain_kubectl, quoted_json,
};
use convene_cluster::kubectl::quoted;
use convene_cluster::model::View;
use convene_report::{Advice, advice};
use serde_json::{Value, json};

/// Returns a `kubectl patch` command, preceded by a reminder to update the manifest.
pub fn patch(view: &View, object: &str, change: &Value) -> Advice {
    advice![UPDATE_MANIFEST_HINT, patch_live(view, object, change)]
}

/// Like [`patch`], for a change that belongs in no manifest.
pub fn patch_live(view: &View, object: &str, change: &Value) -> Advice {
    kubectl(view, &format!("patch {object} -p {}", quoted_json(change)))
}

/// Returns the command that sets `publishNotReadyAddresses` on objects such as `service/consul`.
pub fn publish_not_ready(view: &View, objects: &str) -> Advice {
    patch(
        view,
        objects,
        &json!({"spec": {"publishNotReadyAddresses": true}}),
    )
}

pub fn create(view: &View, object: &Value) -> Advice {
    Advice::command(format!(
        "echo {} | {}",
        quoted_json(object),
        kubectl_line(view, "create -f -")
    ))
}

pub fn edit(view: &View, object: &str) -> Advice {
    kubectl(view, &format!("edit {object}"))
}

pub fn delete(view: &View, objects: &str, condition: &str) -> Advice {
    kubectl(view, &format!("delete {objects}")).only_if(condition)
}

/// Replaces a Service with a copy under another name, which keeps its ClusterIP and node ports.
pub fn rename_service(view: &View, name: &str, new_name: &str) -> Advice {
    let change = quoted_json(&json!({"metadata": {
        "name": new_name, "uid": null, "resourceVersion": null,
        "annotations": {"kubectl.kubernetes.io/last-applied-configuration": null},
    }}));
    let file = format!("{new_name}.yaml");
    let copy = format!("patch service {name} --dry-run=client -o yaml -p {change} >{file}");
    let delete = kubectl_line(view, &format!("delete service {name}"));
    let create = kubectl_line(view, &format!("create -f {file}"));
    advice![
        format!("rename it to {new_name}, also in your manifest"),
        kubectl(view, &copy),
        Advice::command(format!("{delete} && {create}"))
            .only_if("only once nothing needs the old name. A load balancer may get a new address")
    ]
}

pub fn delete_budget(view: &View, name: &str) -> Advice {
    kubectl(view, &format!("delete poddisruptionbudget {name}"))
}

/// Makes `consul-secure` issue a new certificate. A Secret that the user manages is not deleted.
pub fn delete_server_certificate(view: &View) -> Advice {
    kubectl(
        view,
        "delete secret -l app.kubernetes.io/managed-by=consul-secure \
         --field-selector metadata.name=consul-server-tls",
    )
}

pub fn delete_client(view: &View, namespace: &str, pod: &str) -> Advice {
    cluster_kubectl(view, &format!("-n {namespace} delete pod {pod}"))
}

pub fn remove_annotation(view: &View, pod: &str, name: &str) -> Advice {
    kubectl(view, &format!("annotate pod {pod} {name}-"))
}

pub fn create_budget(view: &View, selector: &str) -> Advice {
    let (name, selector) = (&view.name, quoted(selector));
    kubectl(
        view,
        &format!("create poddisruptionbudget {name} --max-unavailable=1 --selector={selector}"),
    )
}

/// Creates a Secret from the file `token`.
pub fn create_token_secret(view: &View, name: &str) -> Advice {
    kubectl(
        view,
        &format!("create secret generic {name} --from-file=token"),
    )
}

/// Copies one of the servers' Secrets into `namespace`.
pub fn copy_secret(view: &View, name: &str, namespace: &str) -> Advice {
    let get_secret = kubectl_line(view, &format!("get secret {name} -o yaml"));
    // The API server would reject a copy that has these three fields.
    let strip_fields = r"sed '/^  \(namespace\|resourceVersion\|uid\):/d'";
    Advice::command(format!(
        "{get_secret} | {strip_fields} | {} -n {namespace} apply --server-side --force-conflicts -f -",
        plain_kubectl(view)
    ))
}

pub fn retain_volume(view: &View, volume: &str) -> Advice {
    let change = json!({"spec": {"persistentVolumeReclaimPolicy": "Retain"}});

    advice![
        "retain the volume even if its PVC is deleted",
        cluster_kubectl(view, &format!("patch pv {volume} -p '{change}'"))
    ]
}

pub fn annotate_storage_class(view: &View, class: &str, annotation: &str) -> Advice {
    cluster_kubectl(
        view,
        &format!("annotate storageclass {class} {annotation}=true --overwrite"),
    )
}

/// Makes Kubernetes delete a node's Pods and detach its volumes immediately. After `kubectl delete
/// --force`, detaching takes six minutes.
pub fn mark_out_of_service(view: &View, node: &str) -> Advice {
    cluster_kubectl(
        view,
        &format!("taint node {node} node.kubernetes.io/out-of-service=nodeshutdown:NoExecute"),
    )
    .only_if(format!(
        "only if {node} is powered off. Remove the taint when the node returns"
    ))
}
