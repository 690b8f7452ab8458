//! Plans how the convene binary gets into the agent's container.

use crate::read::Servers;
use crate::read::placement::{CONVENE, Placement};
use crate::values::{command_line, items};
use serde_json::{Value, json};
use std::path::Path;

/// The name of the volume that holds the binary, and of the init container that fills it.
pub const BINARY_VOLUME: &str = "convene";
/// Where the agent's container mounts that volume.
pub const MOUNT_PATH: &str = "/convene";

pub struct Binary {
    /// convene's image.
    pub image: String,
    /// The path of convene in the agent's container.
    pub path: String,
    /// False if the user supplies the binary in another way.
    pub uses_volume: bool,
    pub needs_mount: bool,
    /// The init container to add, unless another one fills the volume.
    pub installer: Option<Value>,
}

impl Binary {
    pub(super) fn new(servers: &Servers, image: &str, generates_init_container: bool) -> Self {
        let path = binary_path(servers);
        let mount = items(&servers.container()["volumeMounts"])
            .find(|mount| mount["mountPath"].as_str().map(Path::new) == Some(MOUNT_PATH.as_ref()));
        let uses_volume = path == CONVENE && mount.is_none_or(|it| it["name"] == BINARY_VOLUME);
        let generated_one_installs = generates_init_container
            && (servers.agent.init().is_none() || servers.agent.convene().has_install);
        let is_filled = generated_one_installs
            || items(&servers.pod()["initContainers"]).any(|it| fills_volume(servers, it));
        Self {
            image: image.to_owned(),
            path,
            uses_volume,
            needs_mount: uses_volume && mount.is_none(),
            installer: (uses_volume && !is_filled).then(|| install_container(servers, image)),
        }
    }
}

/// Returns the path of convene in the agent's container, preferring one that the user chose.
pub fn binary_path(servers: &Servers) -> String {
    match servers.agent.convene().path {
        Some(path) if already_uses_convene(servers) => path,
        _ => CONVENE.to_owned(),
    }
}

/// Whether the manifest already starts the agent through convene.
fn already_uses_convene(servers: &Servers) -> bool {
    matches!(
        servers.placement,
        Placement::AlreadyUsesConvene | Placement::AddExec(_)
    )
}

/// Whether an init container copies convene into the volume.
fn fills_volume(servers: &Servers, container: &Value) -> bool {
    // `convene init` copies the binary only with `--install`. Any other container that mounts
    // the volume is assumed to copy the binary.
    let installs = !command_line(container).runs_init() || servers.agent.convene().has_install;
    installs && items(&container["volumeMounts"]).any(|mount| mount["name"] == BINARY_VOLUME)
}

/// Returns the init container that copies convene into the volume. It inherits the user and the
/// resources of the agent's container, so that it passes the same admission policies and
/// quotas.
pub(super) fn install_container(servers: &Servers, image: &str) -> Value {
    let consul = servers.container();
    let is_name_taken =
        items(&servers.pod()["initContainers"]).any(|other| other["name"] == BINARY_VOLUME);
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
