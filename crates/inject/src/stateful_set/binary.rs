//! Makes the convene binary available in the agent's container.

use super::ServerSet;
use crate::placement::{CONVENE, Placement};
use crate::values::{add_if_missing, command_line, items, items_mut, push};
use convene_pod::Image;
use convene_pod::volumes::{locate, mounts};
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
            (&container["lifecycle"]["preStop"]["exec"], "leave"),
            (&container["readinessProbe"]["exec"], "check"),
        ]
        .into_iter()
        .filter_map(|(action, subcommand)| {
            command_line(action)
                .convene_path(subcommand)
                .map(str::to_owned)
        })
        .find(|path| !path.contains('$'))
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
        let directory = self.agent.option("install").pop()?;
        let (volume, path) = locate(self.agent.init()?.container, Path::new(&directory))?;
        let mount = mounts(self.agent.container)
            .iter()
            .find(|mount| mount.name == volume)?;
        let path = path
            .strip_prefix(mount.sub_path.as_deref().unwrap_or_default())
            .ok()?;
        Some(
            Path::new(&mount.mount_path)
                .join(path)
                .join("convene")
                .display()
                .to_string(),
        )
    }

    /// Adds the volume and the init container unless the user supplies the binary in another way.
    /// Also updates every init container that runs convene's own image to `image`.
    pub(super) fn install_binary(&self, pod: &mut Value, image: &str) {
        let mount = items(&self.container()["volumeMounts"])
            .find(|mount| mount["mountPath"].as_str().map(Path::new) == Some(MOUNT_PATH.as_ref()));
        if self.binary_path() == CONVENE && mount.is_none_or(|mount| mount["name"] == BINARY_VOLUME)
        {
            if !items(&pod["initContainers"]).any(|it| self.fills_volume(it)) {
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

    /// Whether an init container copies convene into the volume.
    fn fills_volume(&self, container: &Value) -> bool {
        // `convene init` copies the binary only with `--install`. Any other container that mounts
        // the volume is assumed to copy the binary.
        let installs =
            !command_line(container).runs_init() || !self.agent.option("install").is_empty();
        installs && items(&container["volumeMounts"]).any(|mount| mount["name"] == BINARY_VOLUME)
    }

    /// Returns the init container that copies convene into the volume. It inherits the user and the
    /// resources of the agent's container, so that it passes the same admission policies and
    /// quotas.
    pub(super) fn install_container(&self, image: &str) -> Value {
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
