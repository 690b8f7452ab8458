//! Tells native sidecars from the init containers that they are listed with.

use k8s_openapi::api::core::v1::{Container, PodSpec};

/// Whether an init container keeps running alongside the Pod's regular containers.
pub fn is_native_sidecar(container: &Container) -> bool {
    container.restart_policy.as_deref() == Some("Always")
}

/// Returns the regular containers, followed by the native sidecars.
pub fn long_running_containers(pod: &PodSpec) -> impl Iterator<Item = &Container> {
    let init_containers = pod.init_containers.iter().flatten();
    pod.containers
        .iter()
        .chain(init_containers.filter(|container| is_native_sidecar(container)))
}
