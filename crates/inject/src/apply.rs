//! The third stage: carries out a [`Plan`]. Only what is missing gets added, so a second run
//! changes nothing.

mod init_container;
mod lifecycle;
mod liveness;
mod others;
mod zones;

use crate::documents::{Manifest, Position};
use crate::objects::{shared_name, update_generated};
use crate::plan::Plan;
use crate::plan::binary::{BINARY_VOLUME, Binary, MOUNT_PATH};
use crate::read::{INIT_CONTAINER, INJECT_FLAGS, POD_SERVICES};
use crate::values::{
    add_if_missing, command_line, items, items_mut, name, object_at, push, remove, upsert,
};
use convene_kubernetes::pod::REACHABLE;
use convene_pod::Image;
use convene_pod::read_limit::READ_LIMIT_VAR;
use serde_json::{Value, json};
use zones::spread_across_zones;

/// The environment variable with the grace period, which convene falls back on if the Kubernetes
/// API is unavailable.
const GRACE_PERIOD_VAR: &str = "CONVENE_GRACE_PERIOD";
/// Without this annotation, convene's `emptyDir` volume would stop the cluster autoscaler from
/// removing the node.
const SAFE_TO_EVICT: &str = "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes";

/// What [`apply`] has changed.
#[derive(Default)]
pub struct Applied {
    /// The StatefulSet, as it is now.
    pub set: Value,
    pub created: Vec<Value>,
    pub updated: Vec<Update>,
    pub removed: Vec<Value>,
}

/// A change to an object other than the StatefulSet.
pub struct Update {
    pub before: Value,
    pub after: Value,
    pub why: &'static str,
}

/// Changes the StatefulSet at `position`, and the objects around it.
pub fn apply(plan: &Plan, manifest: &mut Manifest, position: Position) -> Applied {
    let mut applied = Applied::default();
    if let Some(set) = manifest.get_mut(position) {
        record_choices(plan, set);
        patch_stateful_set(plan, set);
        applied.set = set.clone();
    }
    for object in manifest.objects_mut() {
        let before = object.clone();
        if let Some(why) = others::update(plan, &applied.set, object) {
            let after = object.clone();
            applied.updated.push(Update { before, after, why });
        }
    }
    for companion in &plan.companions {
        let Some(existing) = manifest.find(companion) else {
            applied.created.push(companion.clone());
            continue;
        };
        let before = existing.clone();
        if update_generated(existing, companion) {
            applied.updated.push(Update {
                before,
                after: existing.clone(),
                why: "to match these servers and this version of convene",
            });
        }
    }
    for object in &plan.unwanted {
        applied.removed.extend(manifest.remove(object));
    }
    manifest.insert(position, applied.created.clone());
    applied
}

/// Records the options, so that a later run without flags makes the same choices. The annotations
/// are set on the StatefulSet itself, where they restart no Pod.
fn record_choices(plan: &Plan, set: &mut Value) {
    const ANNOTATIONS: [&str; 2] = ["metadata", "annotations"];
    if plan.declines_services {
        object_at(set, &ANNOTATIONS)[POD_SERVICES] = json!("false");
    } else if set["metadata"]["annotations"][POD_SERVICES] == "false" {
        let annotations = object_at(set, &ANNOTATIONS);
        remove(annotations, POD_SERVICES);
        if *annotations == json!({}) {
            remove(&mut set["metadata"], "annotations");
        }
    }
    if plan.init_container.is_some() {
        object_at(set, &ANNOTATIONS)[INIT_CONTAINER] = json!("true");
    }
    if let Some(flags) = &plan.recorded_flags {
        object_at(set, &ANNOTATIONS)[INJECT_FLAGS] = json!(flags);
    }
}

fn patch_stateful_set(plan: &Plan, set: &mut Value) {
    let has_generated_account = plan.account == shared_name(name(set));
    // Kubernetes 1.16 removed the beta API versions, in which the selector was optional.
    set["apiVersion"] = json!("apps/v1");
    let spec = object_at(set, &["spec"]);
    spec["selector"] = plan.selector.clone();
    spec["podManagementPolicy"] = json!("Parallel");
    let strategy = &spec["updateStrategy"];
    if strategy["type"] == "RollingUpdate" && strategy["rollingUpdate"].is_null() {
        // Without `rollingUpdate`, `kubectl rollout status` does not wait for the rollout.
        spec["updateStrategy"]["rollingUpdate"] = json!({"partition": 0});
    }
    object_at(spec, &["template", "metadata", "labels"])[REACHABLE] = json!("true");
    let pod = object_at(spec, &["template", "spec"]);
    add_token(plan, pod);
    if let Some(init) = &plan.init_container {
        init_container::wire(init, pod, plan.container_index);
    }
    pod["serviceAccountName"] = json!(plan.account);
    // Kubernetes copies the name into this deprecated alias, and restores it from there. So a
    // revert removes the generated account from the Pods only if the manifest had both fields.
    if has_generated_account || !pod["serviceAccount"].is_null() {
        pod["serviceAccount"] = json!(plan.account);
    }
    patch_pod(plan, pod);
    if items(&pod["volumes"]).any(|volume| volume["name"] == BINARY_VOLUME) {
        let annotation =
            &mut object_at(spec, &["template", "metadata", "annotations"])[SAFE_TO_EVICT];
        let volumes: Vec<&str> = annotation
            .as_str()
            .into_iter()
            .flat_map(|list| list.split(','))
            .collect();
        if !volumes.contains(&BINARY_VOLUME) {
            *annotation = json!([&volumes[..], &[BINARY_VOLUME]].concat().join(","));
        }
    }
}

fn add_token(plan: &Plan, pod: &mut Value) {
    let Some(token) = &plan.token else { return };
    if token.for_agent {
        let container = &mut pod["containers"][plan.container_index];
        upsert(container, "env", token.variable.clone());
    }
    if token.for_init
        && let Some(init) = convene_inits(pod).next()
    {
        upsert(init, "env", token.variable.clone());
    }
}

fn patch_pod(plan: &Plan, pod: &mut Value) {
    pod["automountServiceAccountToken"] = json!(true);
    pod["terminationGracePeriodSeconds"] = json!(plan.grace_period_s);
    spread_across_zones(pod, &plan.selector);
    install_binary(&plan.binary, pod, plan.container_index);
    let container = &mut pod["containers"][plan.container_index];
    plan.placement.apply(container);
    lifecycle::configure(plan, container);
    let grace_period = format!("{}s", plan.grace_period_s);
    upsert(
        container,
        "env",
        json!({"name": GRACE_PERIOD_VAR, "value": grace_period}),
    );
    if plan.disables_read_limit {
        let variable = json!({"name": READ_LIMIT_VAR, "value": "false"});
        upsert(container, "env", variable);
    }
    if plan.needs_pod_name {
        let pod_name = json!({
            "name": "POD_NAME",
            "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}},
        });
        add_if_missing(container, "env", pod_name.clone());
        for init in convene_inits(pod) {
            add_if_missing(init, "env", pod_name.clone());
        }
    }
}

/// Adds the volume and the init container, and updates every init container that runs convene's own
/// image.
fn install_binary(binary: &Binary, pod: &mut Value, container_index: usize) {
    if let Some(installer) = &binary.installer {
        push(pod, "initContainers", installer.clone());
    }
    if binary.uses_volume {
        add_if_missing(
            pod,
            "volumes",
            json!({"name": BINARY_VOLUME, "emptyDir": {}}),
        );
    }
    if binary.needs_mount {
        push(
            &mut pod["containers"][container_index],
            "volumeMounts",
            json!({"name": BINARY_VOLUME, "mountPath": MOUNT_PATH, "readOnly": true}),
        );
    }
    for container in items_mut(pod, "initContainers").filter(|it| runs_convene_image(it)) {
        container["image"] = json!(binary.image);
    }
}

/// Returns the init containers that run `convene init`.
fn convene_inits(pod: &mut Value) -> impl Iterator<Item = &mut Value> {
    items_mut(pod, "initContainers").filter(|it| command_line(it).runs_init())
}

/// Whether an init container runs convene's own image, as opposed to another image that contains
/// the binary or a shell.
fn runs_convene_image(container: &Value) -> bool {
    let command = &container["command"];
    let uses_entrypoint = command.is_null() || command[0] == "/convene";
    let image = container["image"].as_str().unwrap_or_default();
    uses_entrypoint
        && (command_line(container).runs_init()
            || container["name"] == BINARY_VOLUME
            || Image::parse(image).name == "convene")
}
