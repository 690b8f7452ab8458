//! The notes about the output, which call for no change.

use super::has_services;
use crate::read::Servers;
use crate::read::address::fixed_address;
use crate::read::rbac::{covered_replicas, generated_namesake, grants_pod_list};
use crate::values::name;
use crate::version::is_docker_official_image;
use convene_pod::Form;
use convene_pod::discovery::{pod_labels, publishes_not_ready, service_selects};
use convene_pod::read_limit::is_declined;

pub(super) fn notes(servers: &Servers) -> Vec<String> {
    [
        docker_official_image_note(servers),
        list_permission_note(servers),
        namesake_note(servers),
        dropped_intentions_note(servers),
        post_start_note(servers),
        fixed_address_note(servers),
        refused_reads_note(servers),
        Some(coverage_note(servers)),
    ]
    .into_iter()
    .flatten()
    .collect()
}

fn docker_official_image_note(servers: &Servers) -> Option<String> {
    let image = servers.agent.container.image.as_deref()?;
    is_docker_official_image(image).then(|| {
        "Docker's image consul ended with version 1.15.4, and gets no more fixes. Later versions \
         are in hashicorp/consul, such as hashicorp/consul:1.15.10"
            .to_owned()
    })
}

fn list_permission_note(servers: &Servers) -> Option<String> {
    grants_pod_list(servers).then(|| {
        "the Role may `list` all Pods in the namespace, because discovery uses a label selector"
            .to_owned()
    })
}

fn namesake_note(servers: &Servers) -> Option<String> {
    Some(format!(
        "the Role may `get` all StatefulSets in the namespace. To restrict it to this one, add the \
         {} {} to the input: docs/reference/inject.md#kustomize",
        generated_namesake(servers)?,
        name(servers.set)
    ))
}

fn dropped_intentions_note(servers: &Servers) -> Option<String> {
    servers.generates_init_container().then(|| {
        "unlike the entrypoint, an init container cannot keep Consul from dropping recent \
         intentions when it starts: docs/limits.md#entries-that-consul-drops-at-a-start"
            .to_owned()
    })
}

/// With an init container, the agent still starts together with its container.
fn post_start_note(servers: &Servers) -> Option<String> {
    let has_hook = servers
        .agent
        .container
        .lifecycle
        .as_ref()?
        .post_start
        .is_some();
    (has_hook && servers.agent.command.calls_convene("run")).then(|| {
        "convene starts the agent some seconds after its container, so a postStart hook that uses \
         Consul must wait for its API. It must wait in the background, because Kubernetes cannot \
         delete a Pod or show its log until the hook has exited. The Pod can then be Ready before \
         your command has run: `(until consul catalog datacenters; do sleep 1; done; COMMAND) \
         >/dev/null 2>&1 &`"
            .to_owned()
    })
}

/// Only a per-Pod Service proves to convene that an address outlives the Pod.
fn fixed_address_note(servers: &Servers) -> Option<String> {
    fixed_address(&servers.agent)?;
    (servers.agent.config.number("bootstrap_expect") != Some(1)).then(|| {
        "by default, a server that advertises an address of your own leaves the cluster at every \
         restart, even if that address is stable. To keep its vote, see \
         docs/reference/inject.md#your-own-services"
            .to_owned()
    })
}

/// Names a Service that sends applications to a server while that refuses reads.
fn refused_reads_note(servers: &Servers) -> Option<String> {
    if is_declined(&servers.agent) || servers.agent.form != Form::Run {
        return None;
    }
    let labels = pod_labels(&servers.objects.spec);
    let service = (servers.objects.services.iter())
        .find(|it| publishes_not_ready(it) && service_selects(it, &labels))?;
    Some(format!(
        "the Service {} also publishes unready servers, which refuse reads. Applications need a \
         Service of the ready servers, without publishNotReadyAddresses",
        service.metadata.name.as_deref()?
    ))
}

/// States the maximum number of replicas that the Role and the Services cover, and how to scale
/// further.
fn coverage_note(servers: &Servers) -> String {
    let (replicas, custom_role) = covered_replicas(servers);
    let objects = if has_services(servers) {
        "the Role and the per-Pod Services cover"
    } else {
        "the Role covers"
    };
    let extra_step = custom_role
        .map_or_default(|role| format!("add the new Pods and PVCs to the Role {}, ", name(role)));
    format!(
        "{objects} up to {replicas} replicas. For more, {extra_step}raise `replicas` in the \
         manifest and run `convene inject` again"
    )
}
