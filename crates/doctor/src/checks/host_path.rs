//! Checks of servers that keep their data in a `hostPath` volume.

use super::check::Finding;
use super::commands;
use super::zones::HOSTNAME_LABEL;
use convene_cluster::model::objects::find_named;
use convene_cluster::model::{Server, View};
use convene_kubernetes::pod::container_statuses;
use convene_pod::checks;
use convene_report::{Advice, Reason};
use k8s_openapi::api::core::v1::PodSpec;
use kube::ResourceExt;
use serde_json::json;
use std::collections::BTreeSet;

/// Does not fire if an admission webhook has pinned each Pod to a node of its own.
pub fn shared_directory(view: &View) -> Option<Finding> {
    let (objects, replicas) = (&view.objects, view.servers.len());
    let mistake = checks::shared_host_path(&objects.agent(), objects.stateful_set(), replicas)?;
    let pinned_nodes: BTreeSet<_> = view
        .servers
        .iter()
        .filter_map(|server| pinned_node(server.pod_spec()?))
        .collect();
    (pinned_nodes.len() < replicas).then(|| Finding::for_stateful_set(view, "", mistake.fix))
}

fn pinned_node(pod: &PodSpec) -> Option<&String> {
    pod.node_selector.as_ref()?.get(HOSTNAME_LABEL)
}

/// Finds servers that convene refuses to start, because their node has another server's directory.
/// The fix moves no data: it binds each directory to its owner.
pub fn swapped_directories(view: &View) -> Option<Finding> {
    let data = view.objects.data_volumes().directory?;
    let (volume, path) = (&data.mount.name, &data.volume?.host_path.as_ref()?.path);
    let fix = bind_directories(view, volume, path);
    Finding::per_server(view, "pod", |server| {
        let (owner, node) = (refused_owner(view, server)?, server.node.as_ref()?);
        let details = format!("its node {node} has the data of {}", owner.name);
        Some((details, fix.clone()))
    })
}

/// Returns the sibling whose volume convene has refused in this server's Pod. The refusal has the
/// namespace and the name of both servers.
fn refused_owner<'a>(view: &'a View, server: &Server) -> Option<&'a Server> {
    let reason = Reason::VolumeOfAnotherServer.to_string();
    let refusal = container_statuses(server.pod.as_ref()?)
        .flat_map(|status| status.state.iter().chain(&status.last_state))
        .filter_map(|state| state.terminated.as_ref()?.message.as_ref())
        .find(|message| message.starts_with(&reason) && server.is_down())?;
    view.servers.iter().find(|other| {
        let name = format!("{}/{}", view.kubectl.namespace, other.name);
        other.name != server.name && refusal.split([' ', ',']).any(|word| word == name)
    })
}

/// Returns the hostname label of the only node that is known to have a server's directory.
fn home_of<'a>(view: &'a View, owner: &Server) -> Option<&'a String> {
    let nodes: BTreeSet<_> = view
        .servers
        .iter()
        .filter(|server| match refused_owner(view, server) {
            Some(other) => other.name == owner.name,
            None => server.name == owner.name && server.has_data(),
        })
        .filter_map(|server| server.node.as_ref())
        .collect();
    let name = *nodes.first().filter(|_| nodes.len() == 1)?;
    find_named(&view.objects.nodes, name)
        .and_then(|node| node.labels().get(HOSTNAME_LABEL))
        .or(Some(name))
}

fn bind_directories(view: &View, volume: &str, path: &str) -> Advice {
    let namespace = &view.kubectl.namespace;
    let mut steps = vec![
        "keep the data, and bind each directory to its server as a local PersistentVolume".into(),
    ];
    for server in &view.servers {
        let claim = format!("{volume}-{}", server.name);
        let home = home_of(view, server);
        let node = home.map_or("NODE", String::as_str);
        let term = json!({"key": HOSTNAME_LABEL, "operator": "In", "values": [node]});
        let create = commands::create(
            view,
            &json!({
                "apiVersion": "v1", "kind": "PersistentVolume",
                "metadata": {"name": format!("{namespace}-{claim}")},
                "spec": {
                    "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"},
                    "claimRef": {"namespace": namespace, "name": claim},
                    "local": {"path": path},
                    "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [term]}]}},
                },
            }),
        );
        steps.push(match home {
            Some(_) => create,
            None => create.only_if(format!(
                "replace NODE with the node where {} last ran",
                server.name
            )),
        });
    }
    steps.push(commands::replace_volume_with_claims(view, volume));
    steps.push("then make that change in your manifest, and run convene inject again".into());
    Advice::from_iter(steps)
}

#[cfg(test)]
pub(super) mod tests {
    use crate::checks::fixtures::*;
    use crate::checks::{Problem, is_found};

    pub const CASES: &[CheckCase] = &[
        (
            "HostPath",
            |view| use_host_path(view, "spec.nodeName"),
            |view| use_host_path(view, "metadata.name"),
        ),
        (
            "HostPath",
            |view| pin(view, ["a", "a", "a"]),
            |view| pin(view, ["a", "b", "c"]),
        ),
        (
            "VolumeOfAnotherServer",
            |view| refuse(view, 1, "default/consul-server-2"),
            |view| {
                refuse(view, 1, "default/consul-server-2");
                view.servers[1] = example_cluster(3).servers.remove(1);
                use_host_path(view, "metadata.name");
            },
        ),
    ];

    /// Keeps the data in a subdirectory of a hostPath that is named after a field of the Pod.
    fn use_host_path(view: &mut View, field: &str) {
        let volume = json!({"name": "data", "hostPath": {"path": "/srv/consul"}});
        let variable = json!({"name": "DIR", "valueFrom": {"fieldRef": {"fieldPath": field}}});
        view.edit_spec(|it| it.volume_claim_templates = None);
        view.edit_pod_spec(|it| it.volumes.as_mut().unwrap().push(typed(volume)));
        view.edit_container(|it| {
            it.env.get_or_insert_default().push(typed(variable));
            let mut mounts = it.volume_mounts.iter_mut().flatten();
            mounts.find(|it| it.name == "data").unwrap().sub_path_expr = Some("$(DIR)".into());
        });
    }

    fn pin(view: &mut View, nodes: [&str; 3]) {
        use_host_path(view, "spec.nodeName");
        for (number, node) in nodes.into_iter().enumerate() {
            let selector = json!({"kubernetes.io/hostname": node});
            patch_pod(view, number, json!({"spec": {"nodeSelector": selector}}));
        }
    }

    fn refuse(view: &mut View, number: usize, owner: &str) {
        if !is_found(view, Problem::HostPath) {
            use_host_path(view, "spec.nodeName");
        }
        let message =
            format!("VolumeOfAnotherServer: of {owner}, in default/consul-server-{number}");
        let status = json!({
            "name": "consul",
            "state": {"waiting": {"reason": "CrashLoopBackOff"}},
            "lastState": {"terminated": {"exitCode": 78, "message": message}},
        });
        patch_pod(
            view,
            number,
            json!({"status": {"containerStatuses": [status]}}),
        );
        view.servers[number].agent = Known::default();
    }

    /// Returns the node of each server's PersistentVolume in the fix.
    fn homes(view: &View) -> Vec<Value> {
        let fix = super::swapped_directories(view).unwrap().fix.to_string();
        let node = "/spec/nodeAffinity/required/nodeSelectorTerms/0/matchExpressions/0/values/0";
        fix.lines()
            .filter_map(|line| serde_json::from_str::<Value>(line.split('\'').nth(1)?).ok())
            .filter_map(|object| object.pointer(node).cloned())
            .collect()
    }

    #[test]
    fn each_directory_is_bound_to_its_owner_if_its_node_is_known() {
        let mut view = example_cluster(3);
        refuse(&mut view, 1, "other/consul-server-2");
        assert_eq!(reported_checks(&view), ["PodNotRunning", "HostPath"]);
        refuse(&mut view, 1, "default/consul-server-2");
        // Two nodes have data of server 2, and none has that of server 1.
        assert_eq!(homes(&view), ["node0", "NODE", "NODE"]);
        refuse(&mut view, 2, "default/consul-server-1");
        assert_eq!(homes(&view), ["node0", "node2", "node1"]);
        lose_leader(&mut view);
        assert_eq!(reported_checks(&view), ["VolumeOfAnotherServer"]);
    }
}
