//! Selects the Pods that the checks read from all the Pods of a Kubernetes cluster.

use convene_kubernetes::pod::annotation;
use convene_pod::{Agent, CommandLine, Image, agent_container, running_containers, runs_consul};
use k8s_openapi::api::core::v1::Pod;

/// Returns the Pod, without its bulky `managedFields`, if any check reads it.
pub fn keep_if_relevant(mut pod: Pod) -> Option<Pod> {
    pod.metadata.managed_fields = None;
    (has_consul_container(&pod) || has_service_annotation(&pod) || runs_sync(&pod)).then_some(pod)
}

/// Whether any container runs Consul. That includes init containers, such as a native sidecar.
pub fn has_consul_container(pod: &Pod) -> bool {
    pod.spec
        .iter()
        .flat_map(|spec| {
            spec.init_containers
                .iter()
                .flatten()
                .chain(&spec.containers)
        })
        .any(runs_consul)
}

/// Reads the container that most likely runs an agent.
pub fn agent_of(pod: &Pod) -> Option<Agent<'_>> {
    let spec = pod.spec.as_ref()?;
    Some(Agent::read(spec, agent_container(spec, &[])?, &[]))
}

/// Whether a Pod requests its registration in Consul.
pub fn has_service_annotation(pod: &Pod) -> bool {
    let mut domains = ["convene.dev", "katalog-sync.wish.com"].into_iter();
    domains.any(|domain| annotation(pod, &format!("{domain}/service-names")).is_some())
}

/// Whether a Pod runs `convene sync` or katalog-sync.
pub fn runs_sync(pod: &Pod) -> bool {
    pod.spec
        .iter()
        .flat_map(running_containers)
        .any(|container| {
            let (command, image) = (CommandLine::of(container), Image::of(container));
            // convene is the entrypoint of its own image.
            image.name.contains("convene") && command.words().next() == Some("sync")
                || command.calls_convene("sync")
                || command
                    .words()
                    .any(|it| it.ends_with("katalog-sync-daemon"))
        })
}
