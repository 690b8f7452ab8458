//! The commands that change the StatefulSet or replace its Pods.

use super::{convene_command, kubectl, kubectl_line, patch, quoted_json};
use convene_cluster::model::{Server, View, WriteAvailability};
use convene_pod::Form;
use convene_report::{Advice, advice, to_private_file};
use serde_json::{Value, json};

const SAVE_SNAPSHOT: &str =
    "save a snapshot first: the servers lose their data when their Pods are replaced";

/// Returns the commands that patch the Pod template and get the change rolled out.
pub fn patch_template(view: &View, change: &Value) -> Advice {
    with_rollout(
        view,
        patch(
            view,
            &view.stateful_set_ref(),
            &json!({"spec": {"template": change}}),
        ),
    )
}

/// Like [`patch_template`], for one field of the Consul container.
pub fn patch_container(view: &View, key: &str, value: &Value) -> Advice {
    patch_template(
        view,
        &json!({"spec": {"containers": [{"name": view.objects.container().name, key: value}]}}),
    )
}

/// Completes a command that changes the Pod template. It is destructive if replacing the Pods
/// would lose the data. During an outage, the Pods are deleted too, because the rollout would
/// block.
pub(super) fn with_rollout(view: &View, patch: Advice) -> Advice {
    if !view.keeps_data() {
        return patch.only_if(SAVE_SNAPSHOT);
    }
    let is_available = view.writes() != WriteAvailability::Refused
        && view.servers.iter().any(|server| server.is_ready);
    if is_available || !view.has_claim_templates || view.servers.is_empty() {
        return patch;
    }
    advice![
        patch,
        "restart all servers: a rollout would block on the first one, which cannot become ready \
         without the others",
        delete_all_pods(view)
    ]
}

/// Like [`delete_pods`], for all servers.
pub fn delete_all_pods(view: &View) -> Advice {
    delete_pods(view, &Vec::from_iter(&view.servers))
}

/// Returns the command that deletes these Pods. Unless Consul is known to be down, it deletes
/// only one, preferring a follower. Returns only a comment if the data would be lost with the
/// Pods.
pub fn delete_pods(view: &View, servers: &[&Server]) -> Advice {
    if servers.len() < 2 || view.writes() == WriteAvailability::Refused || !view.keeps_data() {
        return delete_together(view, servers);
    }
    let mut names: Vec<_> = servers.iter().map(|server| server.name.as_str()).collect();
    let leader = view.leader().map(|leader| leader.name.as_str());
    names.sort_by_key(|name| Some(*name) == leader);
    advice![
        format!(
            "one at a time, waiting until the previous one is a voter again: {}",
            names.join(", ")
        ),
        delete_pod(view, names.first().unwrap_or(&"POD"))
    ]
}

/// Deletes one server's Pod, which is destructive if the data would be lost with it.
pub fn delete_pod(view: &View, server: &str) -> Advice {
    let delete = kubectl(view, &format!("delete pod {server}"));
    if view.keeps_data() {
        delete
    } else {
        delete.only_if(SAVE_SNAPSHOT)
    }
}

/// Returns `convene replace-disk`, unless the servers lack convene, a leader or PVC templates.
pub fn replace_disk(view: &View, server: &str, condition: &str) -> Option<Advice> {
    let has_convene = view.objects.agent().form != Form::Plain;
    let command = convene_command(view, &format!("replace-disk {server} --yes"));
    (has_convene && view.has_claim_templates && view.accepts_writes())
        .then(|| Advice::command(command).only_if(condition))
}

/// Returns the command that deletes a server's data PVCs and Pod, so that it rejoins with an empty
/// disk. It never deletes a PVC that the servers share.
pub fn wipe_server(view: &View, server: &str, condition: &str) -> Advice {
    if view.objects.shares_claim(server) {
        return advice![
            condition,
            format!(
                "move only the data directory of {server} aside, and delete its Pod. Keep the PVC, \
                 which has the data of the other servers too"
            )
        ];
    }
    if let Some(replace) = replace_disk(view, server, condition) {
        return replace;
    }
    let claims: String = (view.objects.data_volumes().all())
        .filter_map(|volume| Some(format!("pvc/{} ", view.objects.own_claim(volume, server)?)))
        .collect();
    kubectl(
        view,
        &format!("delete --ignore-not-found {claims}pod/{server}"),
    )
    .only_if(condition)
}

/// Returns the command that scales the StatefulSet, preceded by one that retains the PVCs if
/// the scale-down would delete them.
pub fn scale(view: &View, replicas: usize) -> Advice {
    let scale = kubectl(
        view,
        &format!("scale {} --replicas={replicas}", view.stateful_set_ref()),
    );
    let policy = &view
        .objects
        .stateful_set()
        .persistent_volume_claim_retention_policy;
    let when_scaled = policy
        .as_ref()
        .and_then(|policy| policy.when_scaled.as_deref());
    if replicas < view.servers.len() && when_scaled == Some("Delete") {
        return advice![retain_claims(view), scale];
    }
    scale
}

/// Returns the command that sets the StatefulSet's PVC retention policy to `Retain`.
pub fn retain_claims(view: &View) -> Advice {
    let policy = json!({"whenScaled": "Retain", "whenDeleted": "Retain"});
    let change = json!({"spec": {"persistentVolumeClaimRetentionPolicy": policy}});
    patch(view, &view.stateful_set_ref(), &change)
}

/// Returns `kubectl rollout ACTION` for the StatefulSet.
pub fn rollout(view: &View, action: &str) -> Advice {
    kubectl(
        view,
        &format!("rollout {action} {}", view.stateful_set_ref()),
    )
}

/// Returns the rollout that gives each server a new token. It runs only if the ServiceAccount
/// exists, because Kubernetes could otherwise not replace the first Pod that it deletes.
pub fn renew_service_account_tokens(view: &View) -> Advice {
    let account = view
        .objects
        .pod_spec()
        .service_account_name
        .as_deref()
        .unwrap_or("default");
    let get = kubectl_line(view, &format!("get serviceaccount {account}"));
    let restart = kubectl_line(
        view,
        &format!("rollout restart {}", view.stateful_set_ref()),
    );
    let commands = advice![
        "do this before any scale-down. If the ServiceAccount is missing, create it first",
        Advice::command(format!("{get} && {restart}"))
    ];
    with_rollout(view, commands)
}

/// Sets `podManagementPolicy`. The field is immutable, so this replaces the StatefulSet, but not
/// its Pods.
pub fn switch_to_parallel(view: &View) -> Advice {
    let get = kubectl_line(view, &format!("get {} -o yaml", view.stateful_set_ref()));
    let replace = kubectl_line(view, "replace --force --cascade=orphan -f -");
    Advice::command(format!(
        "{get} | sed 's/Policy: OrderedReady/Policy: Parallel/' | {replace}"
    ))
}

/// Replaces a volume of the Pod template with a claim template for existing PersistentVolumes.
/// That field is immutable, so this replaces the StatefulSet and its Pods.
pub fn replace_volume_with_claims(view: &View, volume: &str) -> Advice {
    let claim = json!({
        "accessModes": ["ReadWriteOnce"], "storageClassName": "",
        "resources": {"requests": {"storage": "1Gi"}},
    });
    let templates = &view.objects.stateful_set().volume_claim_templates;
    let mut templates = Vec::from_iter(templates.iter().flatten().map(|it| json!(it)));
    templates.push(json!({"metadata": {"name": volume}, "spec": claim}));
    let change = quoted_json(&json!({"spec": {
        "template": {"spec": {"volumes": [{"name": volume, "$patch": "delete"}]}},
        "volumeClaimTemplates": templates,
    }}));
    let (object, file) = (view.stateful_set_ref(), format!("{}-local.yaml", view.name));
    let write = format!("patch {object} --dry-run=client -o yaml -p {change}");
    let replace = format!("replace --force --cascade=foreground -f {file}");
    advice![
        Advice::command(to_private_file(&kubectl_line(view, &write), &file)),
        kubectl(view, &replace)
            .only_if("only once all of these PersistentVolumes exist. This restarts all servers")
    ]
}

/// Returns the command that deletes these Pods at once, or only a comment if the data would be lost
/// with them.
pub fn delete_together(view: &View, servers: &[&Server]) -> Advice {
    if !view.keeps_data() {
        return "restart the agents inside their containers. Do not delete the Pods, because the \
                data would be lost"
            .into();
    }
    delete_regardless_of_data(view, servers)
}

/// Like [`delete_together`], for a fix that has saved any data that the Pods would lose.
pub fn delete_regardless_of_data(view: &View, servers: &[&Server]) -> Advice {
    let names: Vec<_> = servers.iter().map(|server| server.name.as_str()).collect();
    // Before 1.36, kubectl can wait forever for a Pod that is replaced while it waits for another:
    // https://github.com/kubernetes/kubernetes/issues/135562
    let wait = if names.len() > 1 { " --wait=false" } else { "" };
    // A rollout may just have deleted one of them.
    kubectl(
        view,
        &format!("delete pod {} --ignore-not-found{wait}", names.join(" ")),
    )
}
