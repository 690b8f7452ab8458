//! Tries each check on the cluster of `deploy/server`: once with a mistake that the check must
//! find, and once with a harmless change.

use super::{CHECKS, Check, Finding, Verdict, examine};
use crate::agent::Tuning;
use crate::cluster::{
    Agent, Claim, ClusterView, Disk, Known, Member, RaftServer, RescueNote, Server, Storage,
};
use crate::collect::{self, view_of};
use crate::rescue::tests::{compare_with_manual, known};
use crate::show;
use convene_kubernetes::LogLine;
use convene_report::Reason;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::batch::v1::CronJob;
use k8s_openapi::api::core::v1::{Event, Pod, Service};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::process::Command;

mod brought;
mod by_hand;
mod exposure;
mod slow;

const NOW: &str = "2026-01-01T12:00:00Z";
const LONG_AGO: &str = "2026-01-01T11:50:00Z";
const JUST_NOW: &str = "2026-01-01T11:59:50Z";
const TWO_MINUTES_AGO: &str = "2026-01-01T11:58:00Z";

fn typed<T: DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).unwrap()
}

/// Applies a JSON merge patch to an object.
fn merge<T: Serialize + DeserializeOwned>(object: &mut T, change: &Value) {
    fn apply(target: &mut Value, change: &Value) {
        let Value::Object(change) = change else {
            return *target = change.clone();
        };
        for (key, value) in change {
            apply(&mut target[key], value);
        }
    }
    let mut value = serde_json::to_value(&*object).unwrap();
    apply(&mut value, change);
    *object = typed(value);
}

/// Returns the facts about a healthy StatefulSet: what the Kubernetes API and the agents answer.
fn running(
    stateful_set: Value,
    services: Vec<Service>,
    budgets: Vec<PodDisruptionBudget>,
) -> ClusterView {
    let object: StatefulSet = typed(stateful_set);
    let mut view = view_of(object);
    view.now = NOW.parse().unwrap();
    (view.kubectl.namespace, view.has_marker) = ("default".to_owned(), Some(false));
    let service = |name: &str| {
        let mut all = services.iter();
        Known::Is(
            all.find(|one| one.metadata.name.as_deref() == Some(name))
                .cloned(),
        )
    };
    let names: Vec<_> = view
        .servers
        .iter()
        .map(|server| server.name.clone())
        .collect();
    let raft = names.iter().enumerate().map(|(number, name)| {
        typed::<RaftServer>(json!({
            "ID": format!("id-{name}"), "Node": name, "Address": address(number), "Leader": number == 0, "Voter": true
        }))
    });
    let members = names.iter().enumerate().map(|(number, name)| {
        let tags = json!({"id": format!("id-{name}")});
        typed::<Member>(
            json!({"Name": name, "Addr": address(number).ip(), "Status": 1, "Tags": tags}),
        )
    });
    let agent = Agent {
        leader: Some(address(0)),
        commits: Some(true),
        peers: (0..names.len()).map(address).collect(),
        log_end: Some((2, 100)),
        cluster_id: Some("one".to_owned()),
        raft: Some(raft.collect()),
        members: Some(members.collect()),
        tuning: Some(Tuning {
            is_open: true,
            ports_without_certificate: vec![8500],
            alive: Some(names.len()),
            ..Tuning::default()
        }),
        ..Agent::default()
    };
    let template = view.objects.stateful_set.template.clone();
    for (number, name) in names.iter().enumerate() {
        let server = &mut view.servers[number];
        let mut spec = template.spec.clone().unwrap();
        spec.containers[0].image = Some("hashicorp/consul:1.22.6".to_owned());
        server.pod = Some(Pod {
            metadata: template.metadata.clone().unwrap(),
            spec: Some(spec),
            status: None,
        });
        (server.service, server.agent) = (service(name), Known::Is(agent.clone()));
        (server.log, server.events) = (Known::Is(Vec::new()), Known::Is(Vec::new()));
        (server.node_id, server.disk) = (
            Some(format!("id-{name}")),
            Known::Is(Disk {
                has_raft: true,
                ..Disk::default()
            }),
        );
        let change = json!({
            "metadata": {"labels": {"statefulset.kubernetes.io/pod-name": name}},
            "spec": {"nodeName": format!("node{number}")},
            "status": {
                "phase": "Running",
                "conditions": [{"type": "Ready", "status": "True"}],
                "podIPs": [{"ip": address(number).ip()}],
            },
        });
        pod(&mut view, number, change);
    }
    let objects = &mut view.objects;
    objects.headless = service(objects.stateful_set.service_name.as_ref().unwrap());
    (objects.services, objects.budgets) = (Known::Is(services), Known::Is(budgets));
    objects.ingresses = Known::Is(Vec::new());
    (objects.events, objects.claims) = (Known::Is(Vec::new()), Known::Is(Vec::new()));
    (objects.nodes, objects.all_pods) = (Known::Is(Vec::new()), Known::Is(Vec::new()));
    (objects.backups, objects.policies) = (Known::Is(Vec::new()), Known::Is(Vec::new()));
    view
}

fn address(number: usize) -> SocketAddr {
    format!("10.244.0.{number}:8300").parse().unwrap()
}

fn findings(view: &ClusterView) -> Vec<(&'static Check, Finding)> {
    examine(view).findings
}

fn manifests<T: DeserializeOwned>(text: &str) -> Vec<T> {
    serde_saphyr::from_multiple::<Value>(text)
        .unwrap()
        .into_iter()
        .map(typed)
        .collect()
}

fn deploy_server(replicas: u32) -> ClusterView {
    let mut stateful_set: Value =
        manifests(include_str!("../../../../deploy/server/statefulset.yaml")).remove(0);
    stateful_set["spec"]["replicas"] = json!(replicas);
    let services = manifests(include_str!("../../../../deploy/server/services.yaml"));
    running(
        stateful_set,
        services,
        manifests(include_str!(
            "../../../../deploy/server/pod-disruption-budget.yaml"
        )),
    )
}

/// A StatefulSet as HashiCorp's chart creates it.
fn hashicorp_chart() -> ClusterView {
    let labels =
        json!({"app": "consul", "chart": "consul-helm", "component": "server", "release": "hashi"});
    let probe = [
        "/bin/sh",
        "-ec",
        "curl http://127.0.0.1:8500/v1/status/leader | grep -E '\".+\"'",
    ];
    let container = json!({
        "name": "consul",
        "image": "hashicorp/consul:1.22.6",
        "command": ["/bin/sh", "-ec", "exec docker-entrypoint.sh consul agent -bootstrap-expect=3 -server"],
        "readinessProbe": {"exec": {"command": probe}},
        "resources": {"limits": {"cpu": "100m"}},
        "volumeMounts": [{"name": "data-default", "mountPath": "/consul/data"}],
    });
    let spec = json!({
        "replicas": 3,
        "serviceName": "hashi-server",
        "podManagementPolicy": "Parallel",
        "selector": {"matchLabels": labels},
        "template": {
            "metadata": {"labels": labels},
            "spec": {"terminationGracePeriodSeconds": 30, "containers": [container]},
        },
        "volumeClaimTemplates": [{"metadata": {"name": "data-default"}}],
    });
    let headless =
        json!({"metadata": {"name": "hashi-server"}, "spec": {"publishNotReadyAddresses": true}});
    let budget = json!({
        "metadata": {"name": "hashi-server"}, "spec": {"maxUnavailable": 1, "selector": {"matchLabels": labels}}
    });
    let stateful_set =
        json!({"metadata": {"name": "hashi-server", "labels": labels}, "spec": spec});
    running(stateful_set, vec![typed(headless)], vec![typed(budget)])
}

fn reasons(view: &ClusterView) -> Vec<&'static str> {
    findings(view)
        .into_iter()
        .map(|(check, _)| check.reason)
        .collect()
}

// Changes to a cluster.

fn agent(view: &mut ClusterView, number: usize) -> &mut Agent {
    known(&mut view.servers[number].agent)
}

fn agents(view: &mut ClusterView) -> impl Iterator<Item = &mut Agent> {
    let servers = view
        .servers
        .iter_mut()
        .filter(|server| server.agent.get().is_some());
    servers.map(|server| known(&mut server.agent))
}

fn tuning(view: &mut ClusterView, number: usize) -> &mut Tuning {
    agent(view, number).tuning.as_mut().unwrap()
}

fn disk(view: &mut ClusterView, number: usize) -> &mut Disk {
    known(&mut view.servers[number].disk)
}

fn pod(view: &mut ClusterView, number: usize, change: Value) {
    change_pod(&mut view.servers[number], &change);
}

fn change_pod(server: &mut Server, change: &Value) {
    merge(server.pod.as_mut().unwrap(), change);
    collect::pod::read(server, "consul", None, NOW.parse().unwrap());
}

fn service(found: &mut Known<Option<Service>>, change: Value) {
    merge(known(found).as_mut().unwrap(), &change);
}

/// A PodDisruptionBudget by which `stay` of three servers must keep running.
fn budget(view: &mut ClusterView, stay: u32) {
    let status = json!({"expectedPods": 3, "desiredHealthy": stay, "currentHealthy": 3, "disruptionsAllowed": 3 - stay});
    merge(
        &mut known(&mut view.objects.budgets)[0],
        &json!({ "status": status }),
    );
}

/// Nodes in these zones. The servers run on the first ones.
fn zones(view: &mut ClusterView, zones: &[&str]) {
    let node = |(number, zone): (usize, &&str)| {
        let labels = json!({"kubernetes.io/os": "linux", "topology.kubernetes.io/zone": zone});
        typed(json!({"metadata": {"name": format!("node{number}"), "labels": labels}}))
    };
    view.objects.nodes = Known::Is(zones.iter().enumerate().map(node).collect());
    for (server, zone) in view.servers.iter_mut().zip(zones) {
        server.zone = Some((*zone).to_owned());
    }
}

fn lose_leader(view: &mut ClusterView) {
    agents(view).for_each(|agent| (agent.leader, agent.commits) = (None, Some(false)));
}

fn never_bootstrapped(view: &mut ClusterView, expect: u32) {
    agents(view).for_each(|agent| *agent = Agent::default());
    view.objects.container.args = Some(vec![format!("consul agent -bootstrap-expect={expect}")]);
}

/// A server whose Pod has not started.
fn down(view: &mut ClusterView, number: usize) {
    pod(view, number, json!({"status": {"phase": "Pending"}}));
    view.servers[number].agent = Known::default();
}

/// A Pod that is not ready, with the warning that convene writes while it waits.
fn waiting(server: &mut Server, since: &str, reason: Reason) {
    let condition = json!({"type": "Ready", "status": "False", "lastTransitionTime": since});
    change_pod(server, &json!({"status": {"conditions": [condition]}}));
    server.events = Known::Is(vec![convene_warns(reason)]);
    server.probe = Some(reason.to_string());
    server.agent = Known::default();
}

fn convene_warns(reason: Reason) -> Event {
    typed(json!({
        "metadata": {}, "involvedObject": {}, "reason": reason.to_string(), "message": "m", "source": {"component": "convene"}
    }))
}

fn replaced_voter(view: &mut ClusterView, node: &str) {
    agents(view).for_each(|agent| {
        let mut voter = agent.raft.as_ref().unwrap()[0].clone();
        (voter.id, voter.node) = ("gone".to_owned(), node.to_owned());
        agent.raft.as_mut().unwrap().push(voter);
    });
}

/// Gives the Service of server 1 this address.
fn service_at(view: &mut ClusterView, address: &str) {
    let spec = json!({"clusterIP": address, "clusterIPs": [address]});
    service(&mut view.servers[1].service, json!({ "spec": spec }));
}

/// A client that joins `name`, and whose container has restarted into this state.
fn client(view: &mut ClusterView, namespace: &str, name: &str, state: Value) {
    let args = json!(["agent", format!("-retry-join={name}")]);
    known(&mut view.objects.all_pods).push(typed(json!({
        "metadata": {"name": "client", "namespace": namespace},
        "spec": {"containers": [{"name": "consul", "image": "hashicorp/consul", "args": args}]},
        "status": {"containerStatuses": [{"name": "consul", "restartCount": 3, "state": state}]},
    })));
}

fn crash_loop() -> Value {
    json!({"waiting": {"reason": "CrashLoopBackOff"}})
}

/// Two Pods with annotations for Consul, `web-1` on node1 and `web-2` on `other_node`. `convene
/// sync` runs only on node1.
fn applications(view: &mut ClusterView, other_node: &str) {
    let pod = |name: &str, node: &str, change: Value| {
        let mut pod = typed::<Pod>(json!({
            "metadata": {"name": name, "namespace": "shop"}, "spec": {"nodeName": node, "containers": []}
        }));
        merge(&mut pod, &change);
        pod
    };
    let named = |domain: &str| json!({"metadata": {"annotations": {format!("{domain}/service-names"): "web"}}});
    *known(&mut view.objects.all_pods) = vec![
        pod(
            "client",
            "node1",
            json!({"spec": {"containers": [{"name": "sync", "args": ["sync"]}]}}),
        ),
        pod("web-1", "node1", named("convene.dev")),
        pod("web-2", other_node, named("katalog-sync.wish.com")),
    ];
}

type Change = fn(&mut ClusterView);

/// For each check: its name, a mistake that only this check reports, and a similar but harmless
/// change that no check reports.
const CASES: &[(&str, Change, Change)] = &[
    (
        "TwoClusters",
        |view| agent(view, 2).cluster_id = Some("other".to_owned()),
        // Without Connect, a cluster has no ID.
        |view| agent(view, 2).cluster_id = None,
    ),
    (
        "ForeignServers",
        |view| by_hand::merge_with(view, "statefulset", "-retry-join=consul"),
        // The other servers are meant to join these.
        |view| by_hand::merge_with(view, "statefulset", "-retry-join=consul.default.svc"),
    ),
    (
        "NotStoring",
        |view| view.servers[2].is_stalled = true,
        |view| {
            view.servers[2].is_stalled = true;
            view.servers[2].started = JUST_NOW.parse().ok();
        },
    ),
    (
        "NotStoring",
        |view| {
            view.servers[0].disk_wait = Some(10);
            (0..3).for_each(|number| agent(view, number).commits = None);
        },
        |view| view.servers[0].disk_wait = Some(2),
    ),
    (
        "LeaderNotTracked",
        |view| agent(view, 2).is_leader_untracked = true,
        |view| {
            agent(view, 2).is_leader_untracked = true;
            view.servers[2].started = JUST_NOW.parse().ok();
        },
    ),
    (
        "QuorumLost",
        |view| {
            lose_leader(view);
            down(view, 1);
            down(view, 2);
        },
        |view| {
            down(view, 1);
            down(view, 2);
        },
    ),
    (
        "NoLeader",
        // The others could not be asked, and may run.
        |view| {
            lose_leader(view);
            view.servers[1].agent = Known::default();
            view.servers[2].agent = Known::default();
        },
        |view| {
            view.servers
                .iter_mut()
                .for_each(|server| server.agent = Known::default())
        },
    ),
    (
        "NoLeader",
        // All servers have just started.
        |view| {
            for server in &mut view.servers {
                waiting(server, JUST_NOW, Reason::PeerUnknown);
            }
        },
        |view| view.servers.clear(),
    ),
    (
        "NoLeader",
        |view| {
            never_bootstrapped(view, 3);
            for server in &mut view.servers {
                let agent = std::mem::take(&mut server.agent);
                waiting(server, JUST_NOW, Reason::PeerUnknown);
                server.agent = agent;
            }
        },
        |_| (),
    ),
    ("NoLeader", lose_leader, |_| ()),
    (
        "NoLeader",
        |view| agent(view, 1).leader = Some(address(1)),
        |view| agent(view, 1).leader = None,
    ),
    (
        "NotBootstrapped",
        |view| never_bootstrapped(view, 3),
        |view| *agent(view, 2) = Agent::default(),
    ),
    (
        "Unprotected",
        |view| view.servers[1].is_unprotected = Some(true),
        |view| view.servers[1].is_unprotected = Some(false),
    ),
    (
        "Unprotected",
        |view| {
            view.servers[1].events = Known::Is(vec![convene_warns(Reason::ConfigurationUnclear)])
        },
        // The configuration was repaired since.
        |view| {
            view.servers[1].events = Known::Is(vec![convene_warns(Reason::ConfigurationUnclear)]);
            view.servers[1].is_unprotected = Some(false);
        },
    ),
    (
        "PodNotRunning",
        |view| {
            let state = json!({"waiting": {"reason": "ImagePullBackOff"}});
            pod(
                view,
                1,
                json!({"status": {"containerStatuses": [status(state)]}}),
            );
        },
        |view| {
            let state = json!({"waiting": {"reason": "ContainerCreating"}});
            pod(
                view,
                1,
                json!({"status": {"containerStatuses": [status(state)]}}),
            );
        },
    ),
    (
        "WrongDatacenter",
        |view| {
            log(
                view,
                "couldn't join: error=\"Member 'consul-server-2' part of wrong datacenter 'dc1'\"",
            )
        },
        |view| {
            log(
                view,
                "couldn't join: error=\"Member 'client' part of wrong datacenter 'dc1'\"",
            )
        },
    ),
    (
        "GossipKeyDiffers",
        |view| log(view, &refused("10.244.0.2")),
        // The server with the other key has got the right one.
        |view| log_at(view, &[LONG_AGO, TWO_MINUTES_AGO], &refused("10.244.0.2")),
    ),
    (
        "TokenUnknown",
        |view| log(view, UNKNOWN_TOKEN),
        // Consul has accepted the new token.
        |view| {
            log(view, UNKNOWN_TOKEN);
            let (time, text) = (NOW.parse().unwrap(), "agent: Synced node info".to_owned());
            known(&mut view.servers[1].log).push(LogLine { time, text });
        },
    ),
    (
        "GossipKeyDiffers",
        // Consul 2 begins its messages in lower case.
        |view| log(view, &refused("[fd00::9]").to_lowercase()),
        |view| log_at(view, &[JUST_NOW], &refused("[fd00::9]")),
    ),
    (
        "TokenUnknown",
        |view| {
            log(
                view,
                "agent.anti_entropy: failed to sync remote state: error=\"ACL not found\"",
            )
        },
        // Each server of a new cluster with ACLs logs this once or twice, before its token exists.
        |view| {
            log_at(
                view,
                &["2026-01-01T11:58:59Z", "2026-01-01T11:59:01Z"],
                "agent.anti_entropy: failed to sync remote state: error=\"ACL not found\"",
            )
        },
    ),
    (
        "TokenUnknown",
        |view| {
            log(
                view,
                "agent.anti_entropy: failed to sync remote state: error=\"rpc error making call: ACL not found\"",
            )
        },
        // This error is about the token of an application, not of a server.
        |view| {
            log(
                view,
                "agent.http: Request error: method=GET url=/v1/kv/a error=\"ACL not found\"",
            )
        },
    ),
    (
        "SecretUnusable",
        |view| brought::secure_warns(view, JUST_NOW),
        |view| brought::secure_warns(view, LONG_AGO),
    ),
    (
        "SameNodeId",
        |view| {
            log(
                view,
                "Failed push/pull merge: Member 'consul-server-2' has conflicting node ID 'a' with this agent's ID",
            )
        },
        |view| {
            log(
                view,
                "Failed push/pull merge: Member 'client' has conflicting node ID 'a' with this agent's ID",
            )
        },
    ),
    (
        "CertificateRejected",
        |view| {
            log(
                view,
                "agent: error getting server health from server: error=\"x509: certificate has expired\"",
            )
        },
        |view| {
            log(
                view,
                "agent: Failed to check for updates: error=\"x509: certificate signed by unknown authority\"",
            )
        },
    ),
    (
        "PodNotRunning",
        |view| {
            mounts(
                view,
                "MountVolume.SetUp failed for volume \"tls\" : secret \"consul-tls\" not found",
            )
        },
        |view| {
            mounts(
                view,
                "MountVolume.SetUp failed for volume \"tls\" : failed to sync secret cache",
            )
        },
    ),
    (
        "PodNotRunning",
        |view| view.servers[1].pod = None,
        // A new cluster, whose third Pod does not exist yet.
        |view| {
            waiting(&mut view.servers[1], JUST_NOW, Reason::PeerUnknown);
            view.servers[2] = Server {
                name: "consul-server-2".to_owned(),
                service: view.servers[2].service.clone(),
                ..Server::default()
            };
        },
    ),
    (
        "PodNotRunning",
        |view| unscheduled(view, "pod has unbound immediate PersistentVolumeClaims"),
        |view| {
            unscheduled(view, "pod has unbound immediate PersistentVolumeClaims");
            let created = json!({"creationTimestamp": JUST_NOW});
            pod(view, 1, json!({ "metadata": created }));
        },
    ),
    (
        "PodNotDeleted",
        |view| {
            pod(
                view,
                1,
                json!({"metadata": {"deletionTimestamp": LONG_AGO}}),
            )
        },
        |view| {
            pod(
                view,
                1,
                json!({"metadata": {"deletionTimestamp": JUST_NOW}}),
            )
        },
    ),
    (
        "PodNotReady",
        |view| waiting(&mut view.servers[1], LONG_AGO, Reason::ClusterMarkerExists),
        |view| waiting(&mut view.servers[1], JUST_NOW, Reason::ClusterMarkerExists),
    ),
    (
        "VolumesEmpty",
        |view| {
            view.has_marker = Some(true);
            view.servers
                .iter_mut()
                .for_each(|server| waiting(server, JUST_NOW, Reason::ClusterMarkerExists))
        },
        |view| waiting(&mut view.servers[1], JUST_NOW, Reason::ClusterMarkerExists),
    ),
    (
        "ServerService",
        |view| {
            service(
                &mut view.servers[1].service,
                json!({"spec": {"selector": {"app": "other"}}}),
            )
        },
        // The server is stopping, and has removed itself from its Service.
        |view| {
            let labels = json!({"convene.dev/reachable": "false"});
            pod(
                view,
                1,
                json!({"metadata": {"deletionTimestamp": JUST_NOW, "labels": labels}}),
            );
        },
    ),
    (
        "ServerService",
        |view| {
            let selector = json!({"statefulset.kubernetes.io/pod-name": "server-1"});
            service(
                &mut view.servers[1].service,
                json!({ "spec": { "selector": selector } }),
            );
        },
        |_| (),
    ),
    (
        "HeadlessService",
        |view| {
            service(
                &mut view.objects.headless,
                json!({"spec": {"publishNotReadyAddresses": false}}),
            )
        },
        |_| (),
    ),
    (
        "HeadlessService",
        |view| view.objects.headless = Known::Is(None),
        |view| view.objects.headless = Known::default(),
    ),
    (
        "HostNetworkDns",
        |view| view.objects.pod_spec.host_network = Some(true),
        |view| {
            merge(
                &mut view.objects.pod_spec,
                &json!({"hostNetwork": true, "dnsPolicy": "ClusterFirstWithHostNet"}),
            )
        },
    ),
    (
        "OpenApi",
        |view| {
            merge(
                &mut known(&mut view.objects.services)[1],
                &json!({"spec": {"type": "LoadBalancer"}}),
            )
        },
        |view| {
            merge(
                &mut known(&mut view.objects.services)[1],
                &json!({"spec": {"type": "LoadBalancer"}}),
            );
            acls(view);
            set_variable(view, "CONSUL_HTTP_TOKEN_FILE", "/token");
        },
    ),
    ("TokenMissing", acls, |view| {
        acls(view);
        set_variable(view, "CONSUL_HTTP_TOKEN", "s3cret");
    }),
    (
        "VariableIgnored",
        |view| set_variable(view, "CONSUL_LOCAL_CONFIG", "{\"datacenter\": \"eu1\"}"),
        |view| set_variable(view, "CONSUL_DATA_DIR", "/consul/data"),
    ),
    (
        "BootstrapForced",
        |view| after_init(view, "-bootstrap-expect=1"),
        |view| after_init(view, "-bootstrap-expect=3"),
    ),
    (
        "ServiceNotAdvertised",
        |view| service_at(view, "10.96.0.7"),
        |view| {
            service_at(view, "10.96.0.7");
            agent(view, 1).peers[1] = "10.96.0.7:8300".parse().unwrap();
        },
    ),
    (
        "ServiceNotAdvertised",
        |view| service_at(view, "fd00:10:96::7"),
        |view| service_at(view, "None"),
    ),
    (
        "ClientsCrash",
        |view| client(view, "default", "consul-server", crash_loop()),
        |view| client(view, "default", "consul-server", json!({"running": {}})),
    ),
    (
        "ClientsCrash",
        |view| client(view, "shop", "consul-server.default.svc", crash_loop()),
        // A client of other servers.
        |view| client(view, "shop", "consul-server", crash_loop()),
    ),
    (
        "ClientsCrash",
        |view| client(view, "default", "a", json!({"terminated": {"exitCode": 1}})),
        |view| client(view, "default", "a", json!({"terminated": {"exitCode": 0}})),
    ),
    (
        "NotSynced",
        |view| applications(view, "node2"),
        |view| applications(view, "node1"),
    ),
    (
        "OrderedStart",
        |view| view.objects.stateful_set.pod_management_policy = None,
        |view| {
            view.objects.stateful_set.pod_management_policy = None;
            // This path returns 200 even without a leader, so the probe does not need one.
            let probe =
                json!({"exec": null, "httpGet": {"path": "/v1/status/leader", "port": 8500}});
            merge(
                view.objects.container.readiness_probe.as_mut().unwrap(),
                &probe,
            );
            view.objects.stateful_set.min_ready_seconds = Some(30);
        },
    ),
    (
        "ProbePort",
        |view| probes_by_http(view, &json!([])),
        |view| {
            probes_by_http(
                view,
                &json!([{"name": "CONVENE_PROBE_PORT", "value": "8510"}]),
            )
        },
    ),
    (
        "LivenessProbe",
        |view| liveness(view, &["consul", "operator", "raft", "list-peers"]),
        |view| liveness(view, &["consul", "version"]),
    ),
    (
        "PreStopLeave",
        |view| pre_stop(view, "consul leave"),
        |view| pre_stop(view, "sleep 5"),
    ),
    (
        "Sidecar",
        |view| {
            pod(
                view,
                0,
                json!({"spec": {"containers": [{"name": "istio-proxy"}]}}),
            )
        },
        |view| {
            pod(
                view,
                0,
                json!({"spec": {"containers": [{"name": "exporter"}]}}),
            )
        },
    ),
    (
        "DeadVoter",
        |view| replaced_voter(view, "consul-server-1"),
        |view| {
            // The missing voter may be the stopped server, which can return.
            replaced_voter(view, "consul-server-1");
            agents(view).for_each(|agent| agent.members.as_mut().unwrap()[1].status = 4);
        },
    ),
    (
        "DeadVoter",
        |view| replaced_voter(view, "(unknown)"),
        |view| {
            replaced_voter(view, "(unknown)");
            agents(view).for_each(|agent| agent.members.as_mut().unwrap().truncate(2));
        },
    ),
    (
        "VoterMissing",
        |view| agents(view).for_each(|agent| agent.raft.as_mut().unwrap()[2].voter = false),
        // Without operator:read, it is unknown which servers vote.
        |view| agents(view).for_each(|agent| agent.raft = None),
    ),
    (
        "EvenServers",
        |view| *view = deploy_server(4),
        |view| *view = deploy_server(5),
    ),
    (
        "DataNotPersistent",
        |view| volume(view, json!({"name": "data", "ephemeral": {}})),
        |view| volume(view, json!({"name": "data", "hostPath": {"path": "/data"}})),
    ),
    (
        "DataNotPersistent",
        |view| {
            view.objects.container.args = Some(vec![
                "consul agent -server -data-dir=/var/consul".to_owned(),
            ])
        },
        |view| {
            view.objects.container.args = Some(vec![
                "consul agent -server -data-dir /consul/data/deeper".to_owned(),
            ])
        },
    ),
    (
        "DataNotPersistent",
        |view| {
            view.objects.container.args = Some(vec![
                "consul agent -server -data-dir=\"/var/consul\"".to_owned(),
            ])
        },
        |view| {
            view.objects.container.args = Some(vec![
                "consul agent -server -data-dir=\"$DIRECTORY\"".to_owned(),
            ])
        },
    ),
    (
        "DataNotPersistent",
        |view| image(view, "consul:1.15.4", "/data"),
        |view| image(view, "consul:1.15.4", "/consul"),
    ),
    (
        "DataNotPersistent",
        |view| image(view, "example.org/mirror/consul@sha256:0123", "/data"),
        // This image has another directory.
        |view| image(view, "example.org/mirror/consul:1.21.4", "/bitnami/consul"),
    ),
    (
        "DataNotPersistent",
        |view| args(view, &["agent", "-dev"]),
        |view| args(view, &["agent", "-node=a-dev"]),
    ),
    (
        "ClaimsDeleted",
        |view| retention(view, "Delete"),
        |view| retention(view, "Retain"),
    ),
    (
        "ClaimTerminating",
        |view| claim(view, json!({"deletionTimestamp": "2026-01-01T00:00:00Z"})),
        |view| claim(view, json!({})),
    ),
    (
        "SameNode",
        |view| pod(view, 1, json!({"spec": {"nodeName": "node0"}})),
        |view| {
            *view = deploy_server(5);
            pod(view, 3, json!({"spec": {"nodeName": "node3"}}));
            pod(view, 4, json!({"spec": {"nodeName": "node3"}}));
        },
    ),
    (
        "SameZone",
        |view| zones(view, &["a", "a", "b", "c"]),
        |view| zones(view, &["a", "b", "c", "a"]),
    ),
    (
        "SameZone",
        |view| zones(view, &["a", "a", "a", "b", "c"]),
        // With two zones, one always has most servers.
        |view| zones(view, &["a", "a", "b"]),
    ),
    (
        "ReadinessProbe",
        |view| view.objects.container.readiness_probe = None,
        |view| {
            view.objects.container.readiness_probe = None;
            view.has_marker = Some(true);
        },
    ),
    (
        "ServerAddress",
        |view| view.servers[1].service = Known::Is(None),
        |_| (),
    ),
    (
        "AutopilotCleanup",
        |view| cleanup(view, true),
        |view| {
            // Autopilot never removes the leader.
            *view = deploy_server(1);
            cleanup(view, true);
        },
    ),
    (
        "AutopilotCleanup",
        |view| cleanup(view, true),
        // Only autopilot can remove a server here.
        |view| cleanup(view, false),
    ),
    (
        "WritesFail",
        |view| consul(view, "2.0.4", "5s"),
        |view| consul(view, "2.0.4", "0s"),
    ),
    (
        "WritesFail",
        |view| consul(view, "2.1.0", "1m0s"),
        |view| consul(view, "1.22.6", "5s"),
    ),
    (
        "LocksWithClients",
        |view| {
            tuning(view, 0).suspicion_mult = Some(30);
            tuning(view, 0).alive = Some(4);
        },
        |view| tuning(view, 0).suspicion_mult = Some(30),
    ),
    (
        "DisruptionBudget",
        |view| view.objects.budgets = Known::Is(Vec::new()),
        |view| view.objects.budgets = Known::default(),
    ),
    (
        "DisruptionBudget",
        |view| {
            let budgets = known(&mut view.objects.budgets);
            budgets.push(budgets[0].clone());
        },
        |view| {
            let budgets = known(&mut view.objects.budgets);
            let mut others = budgets[0].clone();
            let selector = json!({"matchLabels": {"app.kubernetes.io/name": "other"}});
            merge(&mut others, &json!({"spec": {"selector": selector}}));
            budgets.push(others);
        },
    ),
    (
        "DisruptionBudget",
        |view| budget(view, 3),
        |view| budget(view, 2),
    ),
    (
        "DisruptionBudget",
        |view| budget(view, 1),
        |view| budget(view, 2),
    ),
    (
        "BackupOverdue",
        |view| backup(view, json!({"lastSuccessfulTime": LONG_AGO})),
        |view| backup(view, json!({"lastSuccessfulTime": NOW})),
    ),
    (
        "BackupOverdue",
        |view| backup(view, json!({})),
        // This run has not ended yet.
        |view| backup(view, json!({"active": [{"name": "consul-backup-1"}]})),
    ),
    (
        "BackupOverdue",
        |view| {
            backup(view, json!({"lastSuccessfulTime": NOW}));
            known(&mut view.objects.backups)[0]
                .spec
                .as_mut()
                .unwrap()
                .suspend = Some(true);
        },
        // The first run is still to come.
        |view| backup(view, json!({"lastScheduleTime": null})),
    ),
    (
        "DiskFull",
        |view| {
            log(
                view,
                "failed to commit logs: error=\"write /consul/data/raft/raft.db: no space left on device\"",
            )
        },
        |view| log_at(view, &[TWO_MINUTES_AGO], "no space left on device"),
    ),
    (
        "DiskFull",
        |view| disk(view, 1).used = Some(100),
        |view| disk(view, 1).used = None,
    ),
    (
        "DiskFull",
        |view| {
            log(view, "failed to append to logs: segment is sealed");
            disk(view, 1).free = Some(20_000_000);
        },
        |view| disk(view, 1).free = Some(20_000_000),
    ),
    (
        "LogSealed",
        |view| {
            log(view, "failed to append to logs: segment is sealed");
            disk(view, 1).free = Some(80_000_000);
        },
        |view| log(view, "segment is sealed\n==> Starting Consul agent..."),
    ),
    (
        "DiskNearlyFull",
        |view| disk(view, 1).used = Some(90),
        |view| disk(view, 1).used = Some(89),
    ),
    (
        "CertificateRejected",
        |view| disk(view, 1).certificate_end = JUST_NOW.parse().ok(),
        |view| disk(view, 1).certificate_end = "2026-01-02T00:00:00Z".parse().ok(),
    ),
    (
        "AuthorityEnds",
        |view| disk(view, 1).authority_end = "2026-03-31T00:00:00Z".parse().ok(),
        |view| disk(view, 1).authority_end = "2026-04-02T00:00:00Z".parse().ok(),
    ),
    (
        "DataNotReadable",
        |view| crash(view, "open /consul/data/node-id: permission denied"),
        // An agent that works logs this about a file that it does not need.
        |view| {
            log(
                view,
                "open /consul/data/checkpoint-signature: permission denied",
            )
        },
    ),
    (
        "ProbeKillsServers",
        |view| probe_fails(view, JUST_NOW),
        // The server hung, and works since its restart.
        |view| probe_fails(view, "2026-01-01T11:57:50Z"),
    ),
    (
        "ProbeKillsServers",
        |view| probe_fails(view, JUST_NOW),
        // One probe has failed during a restart.
        |view| {
            probe_fails(view, JUST_NOW);
            known(&mut view.servers[1].events)[0].count = Some(1);
        },
    ),
    (
        "OutOfMemory",
        |view| killed(view, TWO_MINUTES_AGO),
        |view| killed(view, "2026-01-01T11:40:00Z"),
    ),
    ("VolumesOnOneNode", |view| volume_on(view, "node0"), |_| ()),
    ("PodNotRunning", |view| volume_on(view, "node1"), |_| ()),
    (
        "DataDiverged",
        |view| agent(view, 1).log_end = Some((2, 145)),
        |view| agent(view, 1).log_end = Some((2, 55)),
    ),
    (
        "DataDiverged",
        |view| _ = agent(view, 1).raft.as_mut().unwrap().pop(),
        // This server only lacks the last change of the voters.
        |view| {
            agent(view, 1).raft.as_mut().unwrap().pop();
            agent(view, 1).log_end = Some((2, 99));
        },
    ),
    (
        "UpdatesPaused",
        |view| paused(view, "RollingUpdate"),
        |view| paused(view, "OnDelete"),
    ),
    ("CpuLimit", |view| cpu(view, "500m"), |view| cpu(view, "2")),
];

/// ACLs deny requests without a token.
fn acls(view: &mut ClusterView) {
    agents(view).for_each(|agent| agent.tuning.as_mut().unwrap().is_open = false);
}

fn set_variable(view: &mut ClusterView, name: &str, value: &str) {
    let variables = view.objects.container.env.get_or_insert_default();
    variables.push(typed(json!({"name": name, "value": value})));
}

/// `convene init` prepares an agent with this flag.
fn after_init(view: &mut ClusterView, flag: &str) {
    let init = json!({"name": "convene", "args": ["init", "--", "consul", "agent", flag]});
    view.objects.pod_spec.init_containers = Some(vec![typed(init)]);
    args(view, &["consul", "agent", "-data-dir=/consul/data", flag]);
}

/// Adds the PersistentVolumeClaim of the first server, with more metadata.
fn claim(view: &mut ClusterView, mut metadata: Value) {
    let name = format!("data-{}", view.servers[0].name);
    let volume = json!({"name": "data", "persistentVolumeClaim": {"claimName": name}});
    pod(view, 0, json!({"spec": {"volumes": [volume]}}));
    metadata["name"] = json!(name);
    let claim = json!({"metadata": metadata, "spec": {"volumeName": "pv-0"}});
    known(&mut view.objects.claims).push(typed(claim));
}

/// Replaces the servers' PersistentVolumeClaims by another volume.
fn volume(view: &mut ClusterView, volume: Value) {
    view.objects.stateful_set.volume_claim_templates = None;
    view.objects
        .pod_spec
        .volumes
        .as_mut()
        .unwrap()
        .push(typed(volume));
}

/// Another image of Consul, with the volume for its data at `path`.
fn image(view: &mut ClusterView, image: &str, path: &str) {
    args(view, &["agent", "-server"]);
    view.objects.container.image = Some(image.to_owned());
    let mount = json!({"name": "data", "mountPath": path});
    view.objects.container.volume_mounts = Some(vec![typed(mount)]);
}

fn args(view: &mut ClusterView, args: &[&str]) {
    (view.objects.container.command, view.objects.container.args) =
        (None, Some(args.iter().map(ToString::to_string).collect()));
}

/// A Pod whose container waits for its volumes, with an Event of kubelet.
fn mounts(view: &mut ClusterView, said: &str) {
    let state = json!({"waiting": {"reason": "ContainerCreating"}});
    pod(
        view,
        1,
        json!({"status": {"containerStatuses": [status(state)]}}),
    );
    view.servers[1].events = Known::Is(vec![warning(said)]);
}

fn warning(said: &str) -> Event {
    typed(json!({"metadata": {}, "involvedObject": {}, "message": said}))
}

/// A Pod that Kubernetes refuses to create.
fn forbidden(view: &mut ClusterView, why: &str) {
    view.servers[1].pod = None;
    view.objects.events = Known::Is(vec![warning(&format!(
        "create Pod a in StatefulSet b failed error: pods \"a\" is forbidden: {why}"
    ))]);
}

/// A Pod whose container has crashed, with `said` as its log.
fn crash(view: &mut ClusterView, said: &str) {
    let mut status =
        status(json!({"waiting": {"reason": "CrashLoopBackOff", "message": "back-off 5m0s"}}));
    status["lastState"] = json!({"terminated": {"exitCode": 1}});
    pod(view, 1, json!({"status": {"containerStatuses": [status]}}));
    view.servers[1].agent = Known::default();
    log(view, said);
}

/// A Pod that cannot be scheduled.
fn unscheduled(view: &mut ClusterView, said: &str) {
    let condition = json!({"type": "PodScheduled", "status": "False", "message": said});
    pod(view, 1, json!({"status": {"conditions": [condition]}}));
}

/// deploy/components/one-node, which lets servers share a node.
fn one_node(view: &mut ClusterView) {
    view.objects.pod_spec.affinity = None;
    let rule = json!({"weight": 100, "podAffinityTerm": {"topologyKey": "kubernetes.io/hostname"}});
    let rules = json!({"preferredDuringSchedulingIgnoredDuringExecution": [rule]});
    view.objects.pod_spec.affinity = Some(typed(json!({"podAntiAffinity": rules})));
}

/// An earlier version of deploy/components/one-node. The rule of deploy/server stays if an earlier
/// patch has added it, since `kubectl apply` does not remove it.
fn earlier_one_node(view: &mut ClusterView) {
    let rule = json!({"maxSkew": 1, "topologyKey": "kubernetes.io/hostname", "whenUnsatisfiable": "ScheduleAnyway"});
    view.objects.pod_spec.topology_spread_constraints = Some(vec![typed(rule)]);
}

/// deploy/components/secure, which creates the secrets and tokens.
fn secure(view: &mut ClusterView) {
    view.objects.has_secure = true;
    let secret = json!({"secret": {"name": "consul-gossip"}});
    let volume = json!({"name": "config", "projected": {"sources": [secret]}});
    view.objects.pod_spec.volumes.as_mut().unwrap()[0] = typed(volume);
}

/// A client in the namespace `clients` that has another gossip key.
fn client_with_other_key(view: &mut ClusterView) {
    let container = json!({"name": "consul", "args": ["consul", "agent"]});
    let pod = json!({
        "metadata": {"name": "consul-client-1", "namespace": "clients"},
        "spec": {"containers": [container], "volumes": [{"name": "key", "secret": {}}]},
        "status": {"podIPs": [{"ip": "10.244.9.9"}]},
    });
    known(&mut view.objects.all_pods).push(typed(pod));
    log(view, &refused("10.244.9.9"));
}

const UNKNOWN_TOKEN: &str =
    "agent.anti_entropy: failed to sync remote state: error=\"ACL not found\"";

const RESCUE: &str = "convene rescue --namespace=default consul-server";

/// For each mistake: a part of the fix.
const FIXES: &[(Change, &str)] = &[
    (
        |view| {
            one_node(view);
            // The leader is consul-server-0.
            pod(view, 1, json!({"spec": {"nodeName": "node0"}}));
        },
        "delete pod consul-server-1",
    ),
    (
        |view| {
            view.objects.pod_spec.affinity = None;
            pod(view, 1, json!({"spec": {"nodeName": "node0"}}));
        },
        // The manifest has a rule for zones, but none for nodes.
        "preferredDuringSchedulingIgnoredDuringExecution",
    ),
    (
        |view| {
            unscheduled(view, "3 node(s) didn't match pod anti-affinity rules");
        },
        "apply deploy/components/one-node",
    ),
    (
        |view| {
            earlier_one_node(view);
            unscheduled(view, "3 node(s) didn't match pod anti-affinity rules");
        },
        r#"{"requiredDuringSchedulingIgnoredDuringExecution":null}"#,
    ),
    (
        client_with_other_key,
        "kubectl -n clients delete pod consul-client-1",
    ),
    (
        |view| {
            secure(view);
            client_with_other_key(view);
        },
        "| kubectl -n clients apply --server-side --force-conflicts -f -",
    ),
    (|view| log(view, &refused("10.244.0.2")), RESCUE),
    (lose_leader, RESCUE),
    (
        |view| agent(view, 2).is_leader_untracked = true,
        "delete pod consul-server-2",
    ),
    (
        |view| {
            agent(view, 2).is_leader_untracked = true;
            agent(view, 2).members.as_mut().unwrap().remove(0);
        },
        RESCUE,
    ),
    (
        |view| {
            lose_leader(view);
            down(view, 1);
            down(view, 2);
        },
        RESCUE,
    ),
    (
        |view| agent(view, 2).cluster_id = Some("other".to_owned()),
        RESCUE,
    ),
    (|view| log(view, UNKNOWN_TOKEN), "a token that Consul knows"),
    (
        |view| {
            let variable =
                json!({"name": "CONSUL_HTTP_TOKEN_FILE", "value": "/consul/config/token"});
            view.objects.container.env = Some(vec![typed(variable)]);
            log(view, UNKNOWN_TOKEN);
        },
        r#"-secret="$(cat /consul/config/token)""#,
    ),
    (
        |view| {
            secure(view);
            log(view, UNKNOWN_TOKEN);
        },
        "rollout restart statefulset/consul-server",
    ),
    (
        |view| {
            let limit = json!({"maxUnavailable": null, "minAvailable": 1});
            merge(
                &mut known(&mut view.objects.budgets)[0],
                &json!({"spec": limit}),
            );
            budget(view, 1);
        },
        r#"'{"spec":{"minAvailable":2}}'"#,
    ),
    (
        |view| args(view, &["sh", "-c", "consul agent -dev -node='a'"]),
        "-node=\\u0027a\\u0027",
    ),
    (
        |view| {
            forbidden(
                view,
                "unable to validate against any security context constraint",
            )
        },
        "openshift",
    ),
    (
        |view| forbidden(view, "serviceaccount \"consul\" not found"),
        "create the missing object",
    ),
    (
        |view| mounts(view, "secret \"consul-tls\" not found"),
        "create the missing object",
    ),
    (
        |view| crash(view, "open /consul/data/node-id: permission denied"),
        r#"["chown","-R","100","/consul/data"]"#,
    ),
    (
        |view| crash(view, "open /consul/tls/key.pem: permission denied"),
        "chown -R 100",
    ),
    (
        |view| {
            claim(view, json!({}));
            let size = json!({"spec": {"resources": {"requests": {"storage": "10Gi"}}}});
            merge(&mut known(&mut view.objects.claims)[0], &size);
            let name = "data-consul-server-0".to_owned();
            view.servers[0].storage = Storage::Claim(Claim {
                name,
                ..Claim::default()
            });
            disk(view, 0).used = Some(100);
        },
        r#""storage":"20Gi""#,
    ),
    (
        |view| unscheduled(view, "3 node(s) had volume node affinity conflict"),
        "# only if the node",
    ),
    (
        |view| unscheduled(view, "Insufficient cpu"),
        "describe statefulset/consul-server pod/consul-server-1",
    ),
    (
        |view| {
            forbidden(
                view,
                "violates PodSecurity \"restricted:latest\": runAsNonRoot != true",
            )
        },
        "securityContext",
    ),
    (
        |view| args(view, &["agent", "-dev"]),
        r#"["agent","-server","-bootstrap-expect=3","-retry-join=consul-server"]"#,
    ),
    (
        |view| args(view, &["sh", "-c", "consul agent -dev -ui"]),
        "consul agent -server -bootstrap-expect=3",
    ),
    (
        |view| {
            args(view, &["agent", "-bootstrap-expect=5"]);
            agents(view).for_each(|agent| *agent = Agent::default());
        },
        r#"["agent","-bootstrap-expect=3"]"#,
    ),
    (
        |view| {
            args(view, &["agent", "-node-id=a"]);
            log(
                view,
                "Member 'consul-server-2' has conflicting node ID 'a' with this agent's ID",
            );
            view.servers
                .iter_mut()
                .for_each(|server| waiting(server, JUST_NOW, Reason::NoLeader));
        },
        "delete pod consul-server-0 consul-server-1 consul-server-2",
    ),
];

#[test]
fn fixes_have_the_real_names_and_words() {
    for (change, expected) in FIXES {
        let mut view = deploy_server(3);
        change(&mut view);
        let findings = findings(&view);
        let mut fixes = findings.iter().map(|(_, finding)| &finding.fix);
        let is_found = fixes.any(|fix| fix.contains(expected));
        assert!(is_found, "{expected}: {findings:?}");
    }
}

/// A CronJob for backups whose last run began just now.
fn backup(view: &mut ClusterView, status: Value) {
    let mut backup = typed(json!({
        "metadata": {"name": "consul-backup"},
        "spec": {"schedule": "@hourly", "jobTemplate": {}},
        "status": {"lastScheduleTime": JUST_NOW},
    }));
    merge::<CronJob>(&mut backup, &json!({ "status": status }));
    view.objects.backups = Known::Is(vec![backup]);
}

#[test]
fn a_fix_that_is_pasted_whole_destroys_no_data() {
    let changes = CASES
        .iter()
        .map(|(_, change, _)| change)
        .chain(FIXES.iter().map(|(change, _)| change));
    for change in changes {
        let mut view = deploy_server(3);
        change(&mut view);
        let mut destroys = vec!["pvc/", "delete configmap", "kubectl taint", " --yes"];
        if !view.objects.keeps_data() {
            destroys.extend(["delete pod", "patch statefulset"]);
        }
        for (check, finding) in findings(&view) {
            let mut runs = finding.fix.lines().filter(|line| !line.starts_with('#'));
            let found = runs.find(|line| destroys.iter().any(|words| line.contains(words)));
            assert_eq!(found, None, "{}", check.reason);
        }
    }
}

/// Returns the fixes of all mistakes.
fn fixes() -> Vec<String> {
    let changes = CASES.iter().map(|(_, change, _)| change);
    let changes = changes.chain(FIXES.iter().map(|(change, _)| change));
    let fixes = changes.flat_map(|change| {
        let mut view = deploy_server(3);
        change(&mut view);
        findings(&view).into_iter().map(|(_, finding)| finding.fix)
    });
    fixes.collect()
}

#[test]
fn a_shell_understands_each_fix() {
    let (mut script, special) = (
        String::new(),
        ['\'', '"', '`', ';', '&', '|', '(', '<', '>'],
    );
    for fix in fixes() {
        for line in fix.lines() {
            let command = line.trim_start_matches("# ");
            if command.starts_with("kubectl") {
                script += &format!("{command}\n");
                assert!(!command.contains(" # "), "{command}");
            } else if !line.starts_with('#') {
                // Somebody may paste the text too.
                script += &format!("{line}\n");
            } else {
                // zsh has no comments by default, and would wait for the end of a quote.
                assert!(!line.contains(special), "{line}");
            }
        }
    }
    let checked = Command::new("sh").args(["-n", "-c", &script]).output();
    let said = String::from_utf8(checked.unwrap().stderr).unwrap();
    assert_eq!(said, "", "{script}");
}

#[test]
fn a_refused_server_explains_why_it_is_not_ready() {
    let found = |not_ready_since: &str| {
        let mut view = deploy_server(3);
        log_at(&mut view, &[TWO_MINUTES_AGO], &refused("10.244.0.2"));
        waiting(&mut view.servers[2], not_ready_since, Reason::NoLeader);
        reasons(&view)
    };
    assert_eq!(found(LONG_AGO), ["GossipKeyDiffers", "PodNotReady"]);
    assert_eq!(found(JUST_NOW), [""; 0], "another problem began later");
}

#[test]
fn a_server_without_a_leader_knows_no_tokens() {
    let mut view = deploy_server(3);
    log(&mut view, UNKNOWN_TOKEN);
    assert_eq!(reasons(&view), ["TokenUnknown"]);
    agent(&mut view, 1).leader = None;
    assert_eq!(reasons(&view), [""; 0]);
}

#[test]
fn what_another_fix_solves_has_no_fix_of_its_own() {
    let mut view = deploy_server(3);
    log(
        &mut view,
        "couldn't join: error=\"Member 'consul-server-2' part of wrong datacenter 'dc1'\"\n\
         agent: error getting server health from server: error=\"x509: certificate is valid for server.dc2.consul\"",
    );
    assert_eq!(reasons(&view), ["WrongDatacenter"]);

    // On three nodes, two of four servers always share a node.
    let mut view = deploy_server(4);
    pod(&mut view, 3, json!({"spec": {"nodeName": "node0"}}));
    assert_eq!(reasons(&view), ["EvenServers"]);
    let fix = |view: &ClusterView| findings(view).pop().unwrap().1.fix;
    assert!(fix(&view).ends_with("--replicas=5"));
    pod(&mut view, 3, json!({"spec": {"nodeName": null}}));
    assert!(fix(&view).ends_with("--replicas=3"));
    // The claim of the server that goes away stays.
    retention(&mut view, "Delete");
    let found = findings(&view);
    let scale = found
        .iter()
        .find(|found| found.1.fix.ends_with("--replicas=3"));
    assert!(scale.unwrap().1.fix.contains(r#""whenScaled":"Retain""#));
}

#[test]
fn what_was_solved_before_the_leader_was_lost_is_not_reported() {
    let found = |last: &str| {
        let mut view = deploy_server(3);
        let lines = format!("{}\n{last}", refused("10.244.0.2"));
        log_at(&mut view, &[LONG_AGO], &lines);
        agent(&mut view, 1).leader = None;
        reasons(&view)
    };
    assert_eq!(found("agent: something else"), ["GossipKeyDiffers"]);
    assert_eq!(found("agent: Synced node info"), [""; 0]);
}

#[test]
fn a_client_that_restarts_again_and_again_is_found() {
    let mut view = deploy_server(3);
    client_with_other_key(&mut view);
    log_at(&mut view, &[TWO_MINUTES_AGO], &refused("10.244.9.9"));
    assert_eq!(reasons(&view), [""; 0]);
    let ready = json!({"type": "Ready", "status": "False", "lastTransitionTime": LONG_AGO});
    merge(
        &mut known(&mut view.objects.all_pods)[0],
        &json!({"status": {"conditions": [ready]}}),
    );
    assert_eq!(reasons(&view), ["GossipKeyDiffers"]);
}

#[test]
fn a_new_failure_is_told_at_once() {
    let mut view = deploy_server(3);
    assert_eq!(examine(&view).not_checked, [""; 0]);
    let servers = view.servers.iter_mut();
    servers.for_each(|server| waiting(server, JUST_NOW, Reason::PeerUnknown));
    assert_eq!(reasons(&view), ["NoLeader"]);
    assert!(
        examine(&view).not_checked[0].contains("consul-server-0, consul-server-1, consul-server-2")
    );
    let mut silent = deploy_server(3);
    silent
        .servers
        .iter_mut()
        .for_each(|server| server.agent = Known::default());
    assert!(examine(&silent).not_checked[0].contains("consul-server-0"));
}

/// The leader of one cluster can take over the servers of the other. So no finding may restart a
/// server.
#[test]
fn while_there_are_two_clusters_nothing_else_may_happen() {
    let mut view = deploy_server(3);
    agent(&mut view, 2).cluster_id = Some("other".to_owned());
    // Another check would restart the servers.
    liveness(&mut view, &["consul", "operator", "raft", "list-peers"]);
    assert_eq!(reasons(&view), ["TwoClusters"]);
    assert_eq!(findings(&view).remove(0).1.fix, RESCUE);
}

fn cpu(view: &mut ClusterView, limit: &str) {
    let container = json!({"name": "consul", "resources": {"limits": {"cpu": limit}}});
    pod(view, 1, json!({"spec": {"containers": [container]}}));
}

/// A line that a server has repeated for a long time, and still does.
fn log(view: &mut ClusterView, said: &str) {
    log_at(view, &["2026-01-01T11:58:40Z", JUST_NOW], said);
}

fn log_at(view: &mut ClusterView, times: &[&str], said: &str) {
    let at = |time: &&str| {
        let time = time.parse().unwrap();
        let lines = said.lines().map(str::to_owned);
        lines.map(move |text| LogLine { time, text })
    };
    view.servers[1].log = Known::Is(times.iter().flat_map(at).collect());
}

/// What a server logs if it cannot read the message of an agent.
fn refused(address: &str) -> String {
    format!(
        "memberlist: failed to receive: No installed keys could decrypt the message from={address}:35278"
    )
}

fn cleanup(view: &mut ClusterView, lets_convene_remove: bool) {
    agent(view, 0).cleans_up = Some(true);
    tuning(view, 0).lets_convene_remove = lets_convene_remove;
}

fn consul(view: &mut ClusterView, version: &str, handshake_timeout: &str) {
    let tuning = tuning(view, 1);
    tuning.version = version.to_owned();
    tuning.handshake_timeout = handshake_timeout.to_owned();
}

#[test]
fn a_claim_without_a_volume_is_told_by_its_storage_class() {
    let finding = |classes: Value, wanted: Value| {
        let mut view = deploy_server(3);
        unscheduled(
            &mut view,
            "pod has unbound immediate PersistentVolumeClaims",
        );
        view.objects.storage_classes = typed::<Option<_>>(classes).ok_or("forbidden").into();
        let claim = &mut view
            .objects
            .stateful_set
            .volume_claim_templates
            .as_mut()
            .unwrap()[0];
        merge(claim, &json!({"spec": {"storageClassName": wanted}}));
        findings(&view).remove(0).1
    };
    let class = |is_default: &str| {
        let annotations = json!({"storageclass.kubernetes.io/is-default-class": is_default});
        json!([{"metadata": {"name": "local-path", "annotations": annotations}, "provisioner": "any"}])
    };
    let is_annotated = |classes: Value, wanted: Value| {
        let fix = finding(classes, wanted).fix;
        fix.contains("annotate storageclass local-path")
    };
    assert!(is_annotated(class("false"), json!(null)));
    assert!(!is_annotated(class("false"), json!("fast")));
    let missing = finding(class("true"), json!("fast")).message;
    assert!(
        missing.contains("fast") && missing.contains("local-path"),
        "{missing}"
    );
    for (classes, wanted) in [
        (class("true"), json!(null)),
        (class("false"), json!("local-path")),
        (class("false"), json!("")),
        // The user may not read them.
        (json!(null), json!(null)),
        (json!(null), json!("fast")),
    ] {
        let found = finding(classes, wanted);
        assert!(found.fix.contains("describe pvc"), "{found:?}");
    }
}

#[test]
fn a_crash_is_told_by_the_last_lines_of_the_agent() {
    let mut view = deploy_server(3);
    crash(
        &mut view,
        "==> failed to parse /consul/config/a.json: 1 error occurred:\n\t* invalid config key dataDir\n\n",
    );
    let finding = findings(&view).remove(0).1;
    assert!(
        finding.message.contains("invalid config key dataDir"),
        "{finding:?}"
    );
}

#[test]
fn the_line_that_names_the_cause_is_quoted() {
    let trace = "goroutine 1 [running]:\nmain.main()\n\t/consul/main.go:53 +0x1\nexit";
    for said in [
        format!("[ERROR] agent: earlier\npanic: CAUSE\n\n{trace}"),
        "[ERROR] agent: Error starting agent:\n  error=\n  | 1 error:\n  | CAUSE\n[INFO] a\nb\nc"
            .into(),
        format!("flag provided but not defined: -CAUSE\nUsage:\n{trace}"),
    ] {
        let mut view = deploy_server(3);
        crash(&mut view, &said);
        let finding = findings(&view).remove(0).1;
        assert!(finding.message.ends_with("CAUSE"), "{finding:?}");
    }
    let mut view = deploy_server(3);
    crash(&mut view, "[ERROR] agent: earlier");
    let mut status = status(json!({"waiting": {"reason": "ErrImagePull", "message": "CAUSE"}}));
    status["lastState"] = json!({"terminated": {"exitCode": 1}});
    pod(
        &mut view,
        1,
        json!({"status": {"containerStatuses": [status]}}),
    );
    assert!(findings(&view)[0].1.message.ends_with("CAUSE"));
}

/// A server that runs again, after the kernel has killed it.
fn killed(view: &mut ClusterView, time: &str) {
    let mut status = status(json!({"running": {}}));
    status["lastState"] =
        json!({"terminated": {"exitCode": 137, "reason": "OOMKilled", "finishedAt": time}});
    pod(view, 1, json!({"status": {"containerStatuses": [status]}}));
}

#[test]
fn a_wrong_certificate_costs_one_pod_of_a_cluster_that_works() {
    let deleted = |view: &ClusterView| {
        let fix = findings(view).remove(0).1.fix;
        fix.split_once("delete pod ").unwrap().1.to_owned()
    };
    let mut view = deploy_server(3);
    log(
        &mut view,
        "error getting server health: x509: unknown authority",
    );
    assert_eq!(deleted(&view), "consul-server-1");
    for server in &mut view.servers {
        server.settings.servers_tls = Some(convene_consul::access::Tls {
            cert_file: Some(format!("/{}.pem", server.name).into()),
            ..Default::default()
        });
    }
    (agent(&mut view, 2).leader, agent(&mut view, 2).commits) = (None, Some(false));
    assert_eq!(deleted(&view), "consul-server-2");
    let fix = findings(&view).remove(0).1.fix;
    assert!(fix.contains("/consul-server-2.pem") && !fix.contains("/consul-server-0.pem"));
}

#[test]
fn a_pod_that_the_leader_has_marked_is_within_reach() {
    for (reason, is_within_reach) in [("ServerSilent", true), ("", false)] {
        let mut view = deploy_server(3);
        let conditions = json!([
            {"type": "Ready", "status": "False", "reason": reason},
            {"type": "ContainersReady", "status": "True"},
        ]);
        pod(&mut view, 1, json!({"status": {"conditions": conditions}}));
        let runs = view.servers[1].state == crate::cluster::PodState::Running;
        assert_eq!(runs, is_within_reach);
    }
}

fn status(state: Value) -> Value {
    json!({"name": "consul", "image": "", "imageID": "", "ready": false, "restartCount": 0, "state": state})
}

fn pre_stop(view: &mut ClusterView, command: &str) {
    merge(
        &mut view.objects.container,
        &json!({"lifecycle": {"preStop": {"exec": {"command": ["sh", "-c", command]}}}}),
    );
}

fn liveness(view: &mut ClusterView, command: &[&str]) {
    merge(
        view.objects.container.liveness_probe.as_mut().unwrap(),
        &json!({"exec": {"command": command}}),
    );
}

/// Puts convene in front of the agent, with an HTTP probe and these variables.
fn probes_by_http(view: &mut ClusterView, variables: &Value) {
    let command = ["convene", "run", "--", "consul", "agent", "-server"];
    merge(
        &mut view.objects.container,
        &json!({"command": command, "args": null, "env": variables}),
    );
    let probe = json!({"exec": null, "httpGet": {"path": "/ready", "port": 8510}});
    merge(
        view.objects.container.readiness_probe.as_mut().unwrap(),
        &probe,
    );
}

fn retention(view: &mut ClusterView, policy: &str) {
    view.objects
        .stateful_set
        .persistent_volume_claim_retention_policy = Some(typed(json!({ "whenScaled": policy })));
}

#[test]
fn each_check_finds_its_case_and_no_other() {
    for (reason, finds, finds_not) in CASES {
        let (mut found, mut harmless) = (deploy_server(3), deploy_server(3));
        finds(&mut found);
        assert_eq!(reasons(&found), [*reason]);
        finds_not(&mut harmless);
        assert_eq!(
            reasons(&harmless),
            [""; 0],
            "a harmless change near {reason}"
        );
    }
    let mut tried: BTreeSet<_> = CASES.iter().map(|(reason, ..)| *reason).collect();
    // This one always comes with an outage, and has a test of its own.
    tried.insert("ServerPortClosed");
    assert_eq!(tried, CHECKS.iter().map(|check| check.reason).collect());
}

#[test]
fn no_server_may_fail_beside_one_that_stores_nothing() {
    let changes: [Change; 2] = [
        |view| view.servers[2].is_stalled = true,
        |view| view.servers[2].disk_wait = Some(10),
    ];
    for change in changes {
        let mut view = deploy_server(3);
        assert_eq!(view.may_fail(), Some(1));
        change(&mut view);
        assert_eq!(view.may_fail(), Some(0));
    }
}

#[test]
fn serving_is_judged_like_ready() {
    for path in ["/ready", "/serving"] {
        let mut view = deploy_server(3);
        probes_by_http(&mut view, &json!([]));
        let probe = json!({"httpGet": {"path": path, "port": 8510}});
        view.objects.container.readiness_probe = Some(typed(probe.clone()));
        view.objects.container.liveness_probe = Some(typed(probe));
        view.objects.stateful_set.pod_management_policy = None;
        view.has_marker = Some(false);
        let found = reasons(&view);
        for expected in ["OrderedStart", "ProbePort", "LivenessProbe"] {
            assert!(found.contains(&expected), "{path}: {found:?}");
        }
        assert!(!found.contains(&"ReadinessProbe"), "{path}: {found:?}");
    }
}

#[test]
fn hashicorps_chart_is_told_by_its_values() {
    let mut view = hashicorp_chart();
    assert_eq!(
        reasons(&view),
        ["ReadinessProbe", "ServerAddress", "CpuLimit"]
    );
    // The Services of deploy/hashicorp-chart exist now, but the image still does not contain
    // convene.
    let service = json!({"spec": {"publishNotReadyAddresses": true, "selector": {"convene.dev/reachable": "true"}}});
    view.servers
        .iter_mut()
        .for_each(|server| server.service = Known::Is(Some(typed(service.clone()))));
    assert_eq!(
        reasons(&view),
        ["ReadinessProbe", "ServerAddress", "CpuLimit"]
    );
    let fix = |reason: &str| {
        let mut findings = findings(&view).into_iter();
        findings
            .find(|(check, _)| check.reason == reason)
            .map(|(_, finding)| finding.fix)
            .unwrap()
    };
    assert!(
        fix("CpuLimit").contains("server.resources.limits.cpu"),
        "{}",
        fix("CpuLimit")
    );
    assert!(
        fix("ServerAddress").contains("server.image"),
        "{}",
        fix("ServerAddress")
    );
    let mut old = hashicorp_chart();
    old.objects.container.command = Some(vec!["exec /bin/consul agent -server".to_owned()]);
    assert!(
        findings(&old)
            .iter()
            .any(|(_, finding)| finding.fix.contains("0.33.0"))
    );
    // HashiCorp's chart has no setting for probes, so the fix is a `kubectl` command.
    assert!(
        fix("ReadinessProbe").contains("kubectl"),
        "{}",
        fix("ReadinessProbe")
    );
}

#[test]
fn an_expect_that_is_never_reached_is_named() {
    let mut view = deploy_server(3);
    never_bootstrapped(&mut view, 5);
    let findings = findings(&view);
    assert!(
        findings[0].1.message.contains("-bootstrap-expect"),
        "{findings:?}"
    );
}

#[test]
fn a_fix_names_the_cluster_that_the_person_has_chosen() {
    let mut view = deploy_server(3);
    view.kubectl.context = Some("prod".to_owned());
    cleanup(&mut view, true);
    assert!(findings(&view)[0].1.fix.starts_with("kubectl -n default "));
    view.kubectl.is_chosen = true;
    assert!(
        findings(&view)[0]
            .1
            .fix
            .starts_with("kubectl --context=prod -n default ")
    );
    lose_leader(&mut view);
    let rescue = "convene rescue --context=prod --namespace=default consul-server";
    assert_eq!(findings(&view)[0].1.fix, rescue);
}

#[test]
fn the_output_in_the_runbook_is_up_to_date() {
    let mut view = deploy_server(3);
    cleanup(&mut view, true);
    compare_with_manual("convene doctor", &show::report(&view, &examine(&view)));
}

#[test]
fn a_check_without_its_facts_answers_unknown() {
    let answer = |view: &ClusterView, reason: &str| {
        CHECKS
            .iter()
            .find(|check| check.reason == reason)
            .unwrap()
            .run(view)
    };
    let hidden: [(&str, Change); 4] = [
        ("DisruptionBudget", |view| {
            view.objects.budgets = Known::Unknown("why".into())
        }),
        ("DiskNearlyFull", |view| {
            view.servers[1].disk = Known::Unknown("why".into())
        }),
        ("ServerPortClosed", |view| {
            view.servers[1].log = Known::Unknown("why".into())
        }),
        ("AutopilotCleanup", |view| {
            agent(view, 0).withheld = Some("why".into())
        }),
    ];
    for (reason, hide) in hidden {
        let mut view = deploy_server(3);
        assert!(matches!(answer(&view, reason), Verdict::No));
        hide(&mut view);
        assert!(
            matches!(answer(&view, reason), Verdict::Unknown(_)),
            "{reason}"
        );
        assert_eq!(examine(&view).not_checked.len(), 1, "{reason}");
    }
}

/// A candidate's line about its connection to an address. All servers have run for long.
fn vote_fails(view: &mut ClusterView, to: &str) {
    lose_leader(view);
    view.servers
        .iter_mut()
        .for_each(|server| server.started = LONG_AGO.parse().ok());
    let target = address(2);
    let line = format!(
        "[ERROR] agent.server.raft: failed to make requestVote RPC: target=\"{{Voter a {target}}}\" \
         error=\"dial tcp 10.244.0.1:0->{to}:8300: i/o timeout\""
    );
    log_at(view, &[JUST_NOW], &line);
}

#[test]
fn a_closed_port_is_found_only_at_a_present_address() {
    let mut view = deploy_server(3);
    vote_fails(&mut view, "10.244.0.22");
    assert_eq!(reasons(&view), ["NoLeader"]);
    assert!(findings(&view)[0].1.message.contains("10.244.0.22:8300"));
    vote_fails(&mut view, "10.244.0.2");
    assert_eq!(reasons(&view), ["ServerPortClosed", "NoLeader"]);
    for (name, selector) in [
        ("all", json!({})),
        ("web", json!({"matchLabels": {"app": "web"}})),
    ] {
        let policy = json!({"metadata": {"name": name}, "spec": {"podSelector": selector, "ingress": [{"ports": [{"port": 80}]}]}});
        known(&mut view.objects.policies).push(typed(policy));
    }
    let fix = findings(&view).remove(0).1.fix;
    assert!(
        fix.contains("patch networkpolicy/all ") && !fix.contains("web"),
        "{fix}"
    );
    assert!(
        fix.contains(r#""ingress":[{"ports":[{"port":80}]},{"from":"#),
        "{fix}"
    );
    // That server had not started yet.
    view.servers[2].started = JUST_NOW.parse().ok();
    assert_eq!(reasons(&view), ["NoLeader"]);
}

/// A server whose liveness probe has failed since its container started, or before.
fn probe_fails(view: &mut ClusterView, time: &str) {
    let server = &mut view.servers[1];
    (server.starts, server.started) = (3, TWO_MINUTES_AGO.parse().ok());
    let mut event = warning("Liveness probe failed: connection refused");
    (event.last_timestamp, event.count) = (Some(typed(json!(time))), Some(9));
    server.events = Known::Is(vec![event]);
}

#[test]
fn a_probe_that_needs_a_leader_is_a_cause_only_if_acls_refuse_it() {
    let mut view = deploy_server(3);
    liveness(&mut view, &["consul", "operator", "raft", "list-peers"]);
    probe_fails(&mut view, JUST_NOW);
    assert_eq!(reasons(&view), ["LivenessProbe"]);
    let said = "Liveness probe failed: Unexpected response code: 403 (Permission denied)";
    known(&mut view.servers[1].events)[0].message = Some(said.to_owned());
    assert_eq!(reasons(&view), ["ProbeKillsServers", "LivenessProbe"]);
    assert!(findings(&view)[0].1.fix.contains("consul acl bootstrap"));
}

/// The second server finds no node. Its volume belongs to this node, and that of the first to
/// node0.
fn volume_on(view: &mut ClusterView, node: &str) {
    for (server, node) in view.servers.iter_mut().zip(["node0", node]) {
        let nodes = Known::Is(Some(format!("kubernetes.io/hostname in ({node})")));
        server.storage = Storage::Claim(Claim {
            nodes,
            ..Claim::default()
        });
    }
    unscheduled(view, "1 node(s) didn't match pod anti-affinity rules");
    view.servers[1].node = None;
}

fn paused(view: &mut ClusterView, before: &str) {
    view.rollout.is_manual = true;
    view.rescue = Some(RescueNote {
        strategy: json!({"type": before}),
        ..RescueNote::default()
    });
}

#[test]
fn advice_for_later_waits_for_a_leader() {
    let mut view = deploy_server(4);
    cpu(&mut view, "100m");
    assert_eq!(reasons(&view), ["EvenServers", "CpuLimit"]);
    lose_leader(&mut view);
    assert_eq!(reasons(&view), ["NoLeader"]);
}

#[test]
fn nothing_is_found_where_only_pods_and_services_can_be_read() {
    let mut view = deploy_server(3);
    view.servers
        .iter_mut()
        .for_each(|server| server.agent = Known::default());
    (view.objects.services, view.objects.budgets, view.has_marker) = Default::default();
    view.objects.container.readiness_probe = None;
    assert_eq!(reasons(&view), [""; 0]);
}

#[test]
fn consuls_image_keeps_no_data_without_arguments() {
    let keeps_data = |image: &str, path: &str| {
        let mount = json!({"name": "data", "mountPath": path});
        let container = json!({"name": "consul", "image": image, "volumeMounts": [mount]});
        let template = json!({"spec": {"containers": [container]}});
        let spec = json!({"selector": {}, "template": template, "volumeClaimTemplates": [{"metadata": {"name": "data"}}]});
        view_of(typed(json!({ "spec": spec }))).objects.keeps_data()
    };
    assert!(!keeps_data("hashicorp/consul", "/consul/data"));
    assert!(!keeps_data("example.org/consul:1.15.4", "/consul/data"));
    assert!(keeps_data("bitnami/consul:1.21.4", "/bitnami/consul"));
}

#[test]
fn only_the_claim_with_the_data_is_deleted() {
    let deleted = |command: &str, data: &str| {
        let mut view = deploy_server(3);
        args(&mut view, &[command]);
        let set = &mut view.objects.stateful_set;
        // The first volume has the configuration.
        let claims = set.volume_claim_templates.as_mut().unwrap();
        claims.push(typed(json!({"metadata": {"name": "config"}})));
        let mounts = view.objects.container.volume_mounts.as_mut().unwrap();
        let mount = mounts.iter_mut().find(|mount| mount.name == "data");
        mount.unwrap().mount_path = data.to_owned();
        let command = view.empty("consul-server-2");
        let claim = command.split(' ').find(|word| word.starts_with("pvc/"));
        claim.map(str::to_owned)
    };
    let data = Some("pvc/data-consul-server-2".to_owned());
    let config = Some("pvc/config-consul-server-2".to_owned());
    assert_eq!(deleted("consul agent", "/consul/data"), data);
    assert_eq!(deleted("consul agent -data-dir=/data", "/data"), data);
    assert_eq!(deleted("consul agent -data-dir=/data", "/other"), None);
    // Nothing shows where the data is.
    assert_eq!(deleted("consul agent", "/other"), config);
}

#[test]
fn replicas_are_reduced_only_if_the_last_servers_have_no_node() {
    for (number, reduces) in [(2, true), (1, false)] {
        let mut view = deploy_server(3);
        earlier_one_node(&mut view);
        let said = "3 node(s) didn't match pod anti-affinity rules";
        let condition = json!({"type": "PodScheduled", "status": "False", "message": said});
        pod(
            &mut view,
            number,
            json!({"spec": {"nodeName": null}, "status": {"conditions": [condition]}}),
        );
        let fix = findings(&view).remove(0).1.fix;
        assert_eq!(fix.contains("--replicas=2"), reduces, "{fix}");
    }
}

#[test]
fn a_sidecar_with_consuls_image_is_not_taken_for_the_agent() {
    let image = "hashicorp/consul:1.22.6";
    let mounts = json!([{"name": "data", "mountPath": "/data"}]);
    for sidecar in ["consul snapshot save backup", "consul snapshot agent"] {
        for mut main in [
            json!({"args": ["agent", "-server"]}),
            json!({"command": ["/scripts/start.sh"], "volumeMounts": mounts}),
            json!({}),
        ] {
            merge(&mut main, &json!({"name": "main", "image": image}));
            let sidecar = json!({"name": "backup", "image": image, "args": ["sh", "-c", sidecar]});
            for containers in [[&sidecar, &main], [&main, &sidecar]] {
                let spec = json!({
                    "selector": {}, "template": {"spec": {"containers": containers}},
                    "volumeClaimTemplates": [{"metadata": {"name": "data"}}],
                });
                let view = view_of(typed(json!({ "spec": spec })));
                assert_eq!(view.objects.container.name, "main", "{containers:?}");
            }
        }
    }
}

#[test]
fn an_init_container_that_waits_is_told_by_its_last_line() {
    let mut view = deploy_server(3);
    waiting(&mut view.servers[1], LONG_AGO, Reason::PeerUnknown);
    let init = |name: &str, id: Value| {
        let mut status = status(json!({"running": {}}));
        merge(&mut status, &json!({"name": name, "containerID": id}));
        status
    };
    let conditions = json!([
        {"type": "Initialized", "status": "False"},
        {"type": "Ready", "status": "False", "lastTransitionTime": LONG_AGO},
    ]);
    let inits = [
        init("proxy", json!("a")),
        init("convene", json!("b")),
        init("later", Value::Null),
    ];
    pod(
        &mut view,
        1,
        json!({"status": {"conditions": conditions, "initContainerStatuses": inits}}),
    );
    log(&mut view, "earlier\nCAUSE");
    let server = &mut view.servers[1];
    let (name, log) = (
        collect::pod::unfinished_init(server).unwrap(),
        server.log.seen().to_vec(),
    );
    assert_eq!(name, "convene");
    (server.init, server.probe) = (
        Some(crate::cluster::InitContainer {
            name,
            log,
            runs_convene: true,
        }),
        None,
    );
    assert_eq!(reasons(&view), ["PodNotReady"]);
    assert!(findings(&view)[0].1.message.ends_with("CAUSE"));
}
