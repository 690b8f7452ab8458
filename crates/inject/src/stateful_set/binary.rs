//! Makes the convene binary available in the agent's container.

use super::ServerSet;
use crate::form::{convene_path, env_value, flag, init_container, pre_stop, runs_init};
use crate::placement::Placement;
use crate::programs::CONVENE;
use crate::values::{add_if_missing, items, items_mut, push};
use crate::version;
use serde_json::{Value, json};
use std::path::Path;

/// The name of the volume that holds the binary, and of the init container that fills it.
pub(super) const BINARY_VOLUME: &str = "convene";
/// Where the agent's container mounts that volume.
const MOUNT_PATH: &str = "/convene";

impl ServerSet<'_> {
    /// Returns the path of convene in the agent's container, preferring one that the user chose.
    pub(super) fn binary_path(&self) -> String {
        if !self.already_uses_convene() {
            return CONVENE.to_owned();
        }
        let container = self.container();
        [
            (container, "run"),
            (pre_stop(container), "leave"),
            (&container["readinessProbe"]["exec"], "check"),
        ]
        .into_iter()
        .filter_map(|(command, subcommand)| convene_path(command, subcommand))
        .find(|path| !path.contains('$'))
        .map(str::to_owned)
        .or_else(|| self.path_installed_by_init())
        .unwrap_or_else(|| CONVENE.to_owned())
    }

    /// Whether the manifest already starts the agent through convene.
    pub(super) fn already_uses_convene(&self) -> bool {
        matches!(
            self.placement,
            Placement::AlreadyUsesConvene | Placement::AddExec(_)
        )
    }

    /// Returns the path, in the agent's container, of the binary that `convene init --install`
    /// copies.
    fn path_installed_by_init(&self) -> Option<String> {
        let init = init_container(self.pod())?;
        let directory = flag(init, "--install").or(env_value(init, "CONVENE_INSTALL"))?;
        items(&init["volumeMounts"]).find_map(|init_mount| {
            let relative = Path::new(directory)
                .strip_prefix(init_mount["mountPath"].as_str()?)
                .ok()?;
            let agent_mount = items(&self.container()["volumeMounts"])
                .find(|mount| mount["name"] == init_mount["name"])?;
            let path = Path::new(agent_mount["mountPath"].as_str()?).join(relative);
            Some(path.join("convene").display().to_string())
        })
    }

    /// Adds the volume and the init container unless the user supplies the binary in another way.
    /// Also updates every init container that runs convene's own image to `image`.
    pub(super) fn install_binary(&self, pod: &mut Value, image: &str) {
        let mount = items(&self.container()["volumeMounts"])
            .find(|mount| mount["mountPath"].as_str().map(Path::new) == Some(MOUNT_PATH.as_ref()));
        if self.binary_path() == CONVENE && mount.is_none_or(|mount| mount["name"] == BINARY_VOLUME)
        {
            if !items(&pod["initContainers"]).any(fills_volume) {
                push(pod, "initContainers", self.install_container(image));
            }
            add_if_missing(
                pod,
                "volumes",
                json!({"name": BINARY_VOLUME, "emptyDir": {}}),
            );
            if mount.is_none() {
                push(
                    &mut pod["containers"][self.container_index],
                    "volumeMounts",
                    json!({"name": BINARY_VOLUME, "mountPath": MOUNT_PATH, "readOnly": true}),
                );
            }
        }
        for container in items_mut(pod, "initContainers") {
            if runs_convene_image(container) {
                container["image"] = json!(image);
            }
        }
    }

    /// Returns the init container that copies convene into the volume. It inherits the user and the
    /// resources of the agent's container, so that it passes the same admission policies and
    /// quotas.
    fn install_container(&self, image: &str) -> Value {
        let consul = self.container();
        let is_name_taken =
            items(&self.pod()["initContainers"]).any(|other| other["name"] == BINARY_VOLUME);
        let mut install = json!({
            "name": if is_name_taken { "convene-install" } else { BINARY_VOLUME },
            "image": image,
            "args": ["install", "/shared"],
            "securityContext": {
                "allowPrivilegeEscalation": false,
                "readOnlyRootFilesystem": true,
                "capabilities": {"drop": ["ALL"]},
            },
            "volumeMounts": [{"name": BINARY_VOLUME, "mountPath": "/shared"}],
        });
        for field in ["runAsNonRoot", "runAsUser", "runAsGroup", "seccompProfile"] {
            if let Some(value) = consul["securityContext"].get(field) {
                install["securityContext"][field] = value.clone();
            }
        }
        if let Some(resources) = consul.get("resources") {
            install["resources"] = resources.clone();
        }
        install
    }
}

/// Whether an init container copies convene into the volume.
fn fills_volume(container: &Value) -> bool {
    // `convene init` copies the binary only with `--install` or `CONVENE_INSTALL`. Any other
    // container that mounts the volume is assumed to copy the binary.
    let installs = !runs_init(container)
        || flag(container, "--install").is_some()
        || env_value(container, "CONVENE_INSTALL").is_some();
    installs && items(&container["volumeMounts"]).any(|mount| mount["name"] == BINARY_VOLUME)
}

/// Whether an init container runs convene's own image, as opposed to another image that contains
/// the binary or a shell.
fn runs_convene_image(container: &Value) -> bool {
    let command = &container["command"];
    let uses_entrypoint = command.is_null() || command[0] == "/convene";
    let image = container["image"].as_str().unwrap_or_default();
    uses_entrypoint
        && (runs_init(container)
            || container["name"] == BINARY_VOLUME
            || version::image_name(image) == "convene")
}
