//! Tests which upgrades the chart rejects. Helm looks up the running servers in a mock Kubernetes
//! API.

use super::{CLIENTS, DEPLOY, SERVERS, objects, template};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use support::http::serve;
use support::server::new_ip;

/// Returns the objects of a release with these values, after all Pods have started.
fn release(values: &str) -> BTreeMap<String, Value> {
    let mut objects = objects(&template(DEPLOY, &["--set", values]).unwrap());
    let servers = objects.get_mut(SERVERS).unwrap();
    let replicas = servers["spec"]["replicas"].clone();
    servers["status"] = json!({"replicas": replicas, "updatedReplicas": replicas});
    if let Some(clients) = objects.get_mut(CLIENTS) {
        clients["status"] = json!({"desiredNumberScheduled": 3, "updatedNumberScheduled": 3});
    }
    objects
}

/// Renders an upgrade of a release, whose objects Helm looks up in a mock Kubernetes API.
fn upgrade(release: BTreeMap<String, Value>, values: &str) -> Result<String, String> {
    let resource = |kind: &str| format!("{}s", kind.to_lowercase());
    let address = SocketAddr::new(new_ip(), 8001);
    serve(address, move |request| {
        // Helm 4 starts with these discovery requests.
        match request.path.as_str() {
            "/version" => return Some((200, json!({"gitVersion": "v1.37.0"}))),
            "/api" => return Some((200, json!({"kind": "APIVersions", "versions": ["v1"]}))),
            "/apis" => {
                let versions = json!([{"groupVersion": "apps/v1", "version": "v1"}]);
                let groups = json!([{"name": "apps", "versions": versions}]);
                return Some((200, json!({"kind": "APIGroupList", "groups": groups})));
            }
            _ => {}
        }
        let mut path = request.path.rsplit('/');
        let (name, parent) = (path.next()?, path.next()?);
        // Helm then reads /api/v1 or /apis/apps/v1, which list the resources.
        if name == "v1" {
            let resources = [
                "ConfigMap",
                "DaemonSet",
                "PersistentVolumeClaim",
                "Pod",
                "Secret",
                "Service",
                "StatefulSet",
            ]
            .map(|kind| json!({"name": resource(kind), "kind": kind, "namespaced": true, "singularName": "", "verbs": ["get"]}));
            return Some((
                200,
                json!({"kind": "APIResourceList", "groupVersion": "v1", "resources": resources}),
            ));
        }
        let found = release.values().find(|object| {
            object["metadata"]["name"] == name
                && resource(object["kind"].as_str().unwrap()) == parent
        });
        Some(match found {
            Some(object) => (200, object.clone()),
            None => (
                404,
                json!({"kind": "Status", "status": "Failure", "code": 404, "reason": "NotFound"}),
            ),
        })
    });
    let server = format!("--kube-apiserver=http://{address}");
    let arguments = ["--dry-run=server", "--is-upgrade", &server, "--set", values];
    let rendered = template(DEPLOY, &arguments);
    rendered.or_else(|error| {
        // After rendering, Helm 4 fetches the OpenAPI schemas, which the mock does not serve.
        if error.contains("unable to build kubernetes objects") {
            Ok(String::new())
        } else {
            Err(error)
        }
    })
}

/// The error must name the value or object that the operator has to change.
#[test]
#[ignore = "needs helm"]
fn upgrade_that_would_break_running_agents_is_rejected() {
    for (before, after, expected_hint) in [
        ("", "persistence.size=2Gi", "persistence.size=1Gi"),
        ("", "secure=false", "secure=true"),
        ("", "components={pod-ip}", "pod-ip"),
        ("components={external}", "", "convene.dev/advertise"),
        (
            "components={external}",
            "components={external},replicaCount=1",
            "--replicas=1",
        ),
        (
            "components={secure/step-2}",
            "components={external}",
            "external",
        ),
        ("extraConfig.datacenter=a", "", "extraConfig.datacenter=a"),
        (
            "secure=false",
            "secure=false,extraConfig.datacenter=a",
            "extraConfig.datacenter=dc1",
        ),
        ("", "extraConfig.domain=a", "extraConfig.domain=consul"),
        (
            "client.enabled=true",
            "client.enabled=true,components={node-address}",
            "daemonset consul-client",
        ),
    ] {
        let refused = upgrade(release(before), after).expect_err(after);
        assert!(
            refused.contains(expected_hint),
            "{before:?} to {after:?}: {refused}"
        );
    }
}

#[test]
#[ignore = "needs helm"]
fn gossip_encryption_is_rejected_with_a_secret_that_consul_would_ignore() {
    let step = "components={secure/step-1}";
    for (before, entry, is_accepted) in [
        ("secure=false", "key", false),
        ("secure=false", "gossip.json", true),
        (step, "key", true),
    ] {
        let mut objects = release(before);
        let text = k8s_openapi::ByteString(br#"{"encrypt": "a2V5"}"#.into());
        let secret = json!({
            "apiVersion": "v1", "kind": "Secret", "metadata": {"name": "consul-gossip"},
            "data": {entry: text},
        });
        objects.insert("gossip".to_owned(), secret);
        match upgrade(objects, step) {
            Ok(_) => assert!(is_accepted, "{before} {entry}"),
            Err(refused) => assert!(!is_accepted && refused.contains("gossip.json"), "{refused}"),
        }
    }
}

#[test]
#[ignore = "needs helm"]
fn safe_upgrade_is_accepted() {
    for (before, after) in [
        ("components={pod-ip}", "components={pod-ip},replicaCount=5"),
        ("", "components={external},replicaCount=5"),
        (
            "extraConfig.datacenter=a",
            "extraConfig.datacenter=A,extraConfig.log_level=debug",
        ),
        ("", "extraConfig.datacenter=dc1"),
        ("secure=false", "secure=false,extraConfig.domain=a"),
        (
            "client.enabled=true,components={node-address}",
            "client.enabled=true,components={node-address},sync.enabled=true,sync.namespaces=*",
        ),
    ] {
        upgrade(release(before), after).expect(after);
    }

    let mut annotated = release("components={external}");
    let service = annotated
        .get_mut("\"Service\" \"consul-server-0\"")
        .unwrap();
    service["metadata"]["annotations"] = json!({"convene.dev/advertise": "cluster-ip"});
    upgrade(annotated, "").unwrap();
}

#[test]
#[ignore = "needs helm"]
fn security_step_requires_a_finished_rollout() {
    let insecure_release = || release("client.enabled=true,secure=false");
    let step = "client.enabled=true,components={secure/step-1}";
    upgrade(insecure_release(), step).unwrap();

    let mut restarting = insecure_release();
    restarting.get_mut(SERVERS).unwrap()["status"]["updatedReplicas"] = json!(2);
    let refused = upgrade(restarting, step).unwrap_err();
    assert!(refused.contains("statefulset consul-server"), "{refused}");

    let mut restarting = insecure_release();
    restarting.get_mut(CLIENTS).unwrap()["status"]["updatedNumberScheduled"] = json!(2);
    let refused = upgrade(restarting, step).unwrap_err();
    assert!(refused.contains("daemonset consul-client"), "{refused}");
}

#[test]
#[ignore = "needs helm"]
fn security_step_requires_clients_that_are_replaced() {
    let on_delete = "client.enabled=true,client.updateStrategy.type=OnDelete";
    let insecure = format!("{on_delete},secure=false");
    let step = "client.enabled=true,components={secure/step-1}";
    upgrade(release(&insecure), &insecure).unwrap();
    upgrade(release(&insecure), step).unwrap();
    let refused = upgrade(release(&insecure), &format!("{on_delete},{step}")).unwrap_err();
    assert!(refused.contains("client.updateStrategy: "), "{refused}");

    let mut outdated = release(&insecure);
    outdated.get_mut(CLIENTS).unwrap()["status"]["updatedNumberScheduled"] = json!(2);
    let refused = upgrade(outdated, step).unwrap_err();
    assert!(refused.contains("type=RollingUpdate"), "{refused}");
    assert!(!refused.contains("rollout status"), "{refused}");
}

/// To resize the volumes, operators delete the StatefulSet and orphan its Pods. The chart then
/// reads the servers' config from the Pods.
#[test]
#[ignore = "needs helm"]
fn orphaned_servers_are_protected_too() {
    let orphans = |values: &str| {
        let mut objects = release(values);
        let servers = objects.remove(SERVERS).unwrap();
        for number in 0..3 {
            let mut pod = servers["spec"]["template"].clone();
            let name = format!("consul-server-{number}");
            pod["kind"] = json!("Pod");
            pod["metadata"]["name"] = json!(name);
            pod["metadata"]["labels"]["controller-revision-hash"] = json!("a");
            objects.insert(name, pod);
        }
        objects
    };
    for (before, after, expected_hint) in [
        ("secure=false", "persistence.size=20Gi", "secure=false"),
        ("", "persistence.size=20Gi,secure=false", "secure=true"),
        (
            "extraConfig.datacenter=a",
            "persistence.size=20Gi",
            "extraConfig.datacenter=a",
        ),
        (
            "components={external}",
            "persistence.size=20Gi",
            "convene.dev/advertise",
        ),
        (
            "components={external}",
            "external.enabled=true,replicaCount=1",
            "--replicas=1",
        ),
    ] {
        let refused = upgrade(orphans(before), after).expect_err(after);
        assert!(
            refused.contains(expected_hint),
            "{before:?} to {after:?}: {refused}"
        );
    }
    upgrade(orphans(""), "persistence.size=20Gi").unwrap();

    let step = "components={secure/step-1}";
    upgrade(orphans("secure=false"), step).unwrap();
    let mut restarting = orphans("secure=false");
    restarting.get_mut("consul-server-2").unwrap()["metadata"]["labels"]["controller-revision-hash"] =
        json!("b");
    let refused = upgrade(restarting, step).unwrap_err();
    assert!(refused.contains("statefulset consul-server"), "{refused}");
}

/// The API server normalizes some quantities to another unit.
#[test]
#[ignore = "needs helm"]
fn volume_size_is_compared_across_units() {
    for (size, returned) in [("1.1Gi", "1181116006400m"), ("1.5Gi", "1536Mi")] {
        let values = format!("persistence.size={size}");
        let mut running = release(&values);
        running.get_mut(SERVERS).unwrap()["spec"]["volumeClaimTemplates"][0]["spec"]["resources"]
            ["requests"]["storage"] = json!(returned);
        upgrade(running.clone(), &values).unwrap();
        // The error message suggests this size.
        upgrade(running.clone(), &format!("persistence.size={returned}")).unwrap();
        upgrade(running, "persistence.size=1Gi").unwrap_err();
    }
}

#[test]
#[ignore = "needs helm"]
fn load_balancer_class_change_is_rejected() {
    let before = "external.enabled=true,external.loadBalancerClass=a";
    upgrade(release(before), before).unwrap();
    // A cloud provider can set the class automatically.
    upgrade(release(before), "external.enabled=true").unwrap();
    let after = "external.enabled=true,external.loadBalancerClass=b";
    let refused = upgrade(release(before), after).unwrap_err();
    assert!(refused.contains("external.loadBalancerClass"), "{refused}");
}

#[test]
#[ignore = "needs helm"]
fn existing_gossip_encryption_stays_enforced_in_the_first_step() {
    let running = release("secure=false,components={gossip-encryption}");
    let step = "client.enabled=true,components={secure/step-1}";
    let setting = "extraConfig.encrypt_verify_outgoing=true";
    assert!(
        upgrade(running.clone(), step)
            .unwrap_err()
            .contains(setting)
    );
    assert!(
        upgrade(running.clone(), setting)
            .unwrap_err()
            .contains("step-1")
    );
    let both = format!("{step},{setting}");
    upgrade(running, &both).unwrap();
    assert!(
        release(&both)[CLIENTS]
            .to_string()
            .contains("encrypt_verify_outgoing=true")
    );
}

/// Helm 3 writes with the operation `Update`, while Helm 4 defaults to `Apply`.
#[test]
#[ignore = "needs helm"]
fn changing_a_tcp_and_udp_port_requires_server_side_apply() {
    let (dns, gossip) = (
        "extraConfig.ports.dns=8653",
        "extraConfig.ports.serf_lan=9301",
    );
    for (operation, before, after, patches) in [
        ("Update", "", dns, 1),
        ("Update", gossip, "", 5),
        ("Update", "service.type=LoadBalancer", "", 1),
        ("Update", dns, dns, 0),
        ("Apply", "", dns, 0),
    ] {
        let mut running = release(before);
        for object in running.values_mut() {
            object["metadata"]["managedFields"] = json!([{"operation": operation}]);
        }
        let refusal = upgrade(running, after).err().unwrap_or_default();
        let found = (refusal.is_empty(), refusal.matches("patch service").count());
        assert_eq!(
            found,
            (patches == 0, patches),
            "{before} to {after}: {refusal}"
        );
    }
}

#[test]
#[ignore = "needs helm"]
fn cluster_ports_cannot_change_while_several_servers_run() {
    let (server, gossip) = (
        "extraConfig.ports.server=9300",
        "extraConfig.ports.serf_lan=9301",
    );
    let flag = "extraArgs={-server-port=9300}";
    // The values of each running Pod, the last of which are the release's.
    for (pods, after, is_refused) in [
        (&["", "", ""][..], server, true),
        (&["", "", ""], gossip, true),
        (&["", ""], flag, true),
        (&[flag, flag, flag], "", true),
        (&[flag, flag, flag], server, false),
        (&["", "", ""], "extraConfig.ports.serf_wan=9302", false),
        (&[""], server, false),
        (&[], server, false),
        // The way back from a stalled change.
        (&["", "", server], "", false),
    ] {
        let mut running = release(pods.last().unwrap_or(&""));
        for (number, values) in pods.iter().enumerate() {
            let mut pod = release(values)[SERVERS]["spec"]["template"].clone();
            let name = format!("consul-server-{number}");
            (pod["kind"], pod["metadata"]["name"]) = (json!("Pod"), json!(name));
            running.insert(name, pod);
        }
        // The patches for Helm 3 would cut off the running servers.
        if is_refused {
            for object in running.values_mut() {
                object["metadata"]["managedFields"] = json!([{"operation": "Update"}]);
            }
        }
        let refusal = upgrade(running, after).err();
        let has_fix = refusal
            .as_ref()
            .map(|it| it.contains("--cascade=foreground"));
        assert_eq!(
            has_fix,
            is_refused.then_some(true),
            "{pods:?} {after}: {refusal:?}"
        );
    }
}
