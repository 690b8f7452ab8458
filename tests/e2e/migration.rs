//! Tests the documented steps that add convene to running servers and remove it.

use reqwest::Method;
use support::command::variable;
use support::namespace::doc_commands::block;
use support::namespace::{SERVERS, TestNamespace, address};
use support::whole_state::Acls;

/// A typical hand-written manifest for three servers. The tests select them by the `component`
/// label.
pub const MANIFEST: &str = "
apiVersion: v1
kind: Service
metadata: {name: consul}
spec: {clusterIP: None, selector: {app: consul}, ports: [{name: http, port: 8500}]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: consul, labels: &labels {app: consul, app.kubernetes.io/component: server}}
spec:
  serviceName: consul
  replicas: 3
  updateStrategy: {type: RollingUpdate}
  selector: {matchLabels: *labels}
  template:
    metadata: {labels: *labels}
    spec:
      containers:
        - name: consul
          image: CONSUL_IMAGE
          args: [agent, -server, -bootstrap-expect=3, -retry-join=consul-0.consul, -retry-join=consul-1.consul, -retry-join=consul-2.consul, -client=0.0.0.0, -advertise=$(POD_IP)]
          env: [{name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}]
          lifecycle: {preStop: {exec: {command: [consul, leave]}}}
          volumeMounts: [{name: data, mountPath: /consul/data}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
";

/// The checks of `doctor` whose fix needs no rollout, each with a command that causes its finding.
const FAULTS: [(&str, &str); 4] = [
    (
        "DisruptionBudget",
        "kubectl delete poddisruptionbudget --all",
    ),
    (
        "AutoRepairDisabled",
        "kubectl annotate pod consul-1 convene.dev/auto-repair=false",
    ),
    (
        "ServerService",
        r#"kubectl patch service consul-1 -p '{"spec": {"publishNotReadyAddresses": false}}'"#,
    ),
    (
        "ClaimsDeleted",
        r#"kubectl patch statefulset consul -p '{"spec":
            {"persistentVolumeClaimRetentionPolicy": {"whenScaled": "Delete"}}}'"#,
    ),
];

/// Returns [`MANIFEST`] after the change that the guide asks for before `inject`.
pub fn parallel_manifest() -> String {
    MANIFEST
        .replace("CONSUL_IMAGE", &variable("CONSUL_IMAGE"))
        .replace(
            "  replicas: 3",
            "  replicas: 3\n  podManagementPolicy: Parallel",
        )
}

#[test]
fn migration_guide_adds_convene_to_a_custom_statefulset() {
    let servers = TestNamespace::new(&[]);
    servers.allow_root();
    servers.write_file("consul.yaml", &parallel_manifest());
    servers.apply_manifest(MANIFEST);
    let before = servers.wait_for_cluster(3);

    let state = servers.store_whole_state(Acls::Off);
    for (role, is_allowed) in [("edit", false), ("admin", true)] {
        servers.kubectl(&format!(
            "create rolebinding {role} --clusterrole={role} --user={role}"
        ));
        let check = block("statefulset.md", "Before you start", "can-i");
        let check = check.replace("kubectl", &format!("kubectl --as={role}"));
        assert_eq!(servers.run_script(&check, &[]).is_ok(), is_allowed);
    }
    servers.kubectl("expose pod consul-0 --type=NodePort --port=8600");
    servers.follow_destructive_fix("ServiceNamedAfterPod", "");
    let (writes, after) = servers.disturb(3, || {
        servers.run_block(
            "statefulset.md",
            "Before you start",
            "--cascade=orphan",
            &[],
        );
        for step in ["1. Inject", "3. Take a snapshot", "4. Apply"] {
            servers.run_commands("statefulset.md", step).unwrap();
        }
    });
    writes.assert_none_lost();
    assert!(writes.fewest_voters() >= 2);
    for (old, new) in before.iter().zip(&after) {
        let service = &servers.get(&format!("service {}", new.name))[0];
        assert_eq!(
            (&old.name, &old.id, Some(new.ip)),
            (&new.name, &new.id, address(service))
        );
    }
    let writes = servers.under_write_load(|| {
        servers.kubectl("rollout restart statefulset/consul");
        assert_eq!(servers.wait_for_cluster(3), after);
    });
    // The length of write pauses is not checked. With Consul's default timing, a request can block
    // for 7 s during a leader change.
    writes.assert_none_lost();
    assert_eq!(writes.fewest_voters(), 3);

    // Where this field exists, the API server gives it a default.
    let spec = &servers.get("statefulset consul")[0]["spec"];
    let has_retention_policy = !spec["persistentVolumeClaimRetentionPolicy"].is_null();
    for (reason, fault) in FAULTS {
        if reason == "ClaimsDeleted" && !has_retention_policy {
            continue;
        }
        servers.sh(fault);
        servers.follow_fix(reason, "");
    }
    servers.assert_whole_state(&state);
}

#[test]
fn reverting_the_manifest_removes_convene() {
    let servers = TestNamespace::new(&[]);
    servers.allow_root();
    // With this long suspicion, a server that did not leave would be shut out at its new address.
    let manifest = parallel_manifest().replace(
        "-server,",
        "-server, '-hcl=gossip_lan { suspicion_mult = 100 }',",
    );
    servers.write_file("consul.yaml", &manifest);
    servers.sh("convene inject --fast-failover consul.yaml | kubectl apply -f -");
    servers.wait_for_cluster(3);
    let state = servers.store_whole_state(Acls::Off);
    servers.take_raft_snapshots();
    let writes = servers.under_write_load(|| {
        servers
            .run_commands("remove.md", "Remove convene from your own StatefulSet")
            .unwrap();
        servers.wait_for_cluster(3);
    });
    writes.assert_none_lost();
    assert!(writes.fewest_voters() >= 2);
    servers.assert_whole_state(&state);
    assert_eq!(servers.kubectl("get role,rolebinding --output=name"), "");
    let autopilot = servers.request_any(Method::GET, "/v1/operator/autopilot/configuration", "");
    assert_eq!(autopilot["CleanupDeadServers"], true);
    let turn_off = "consul operator autopilot set-config -cleanup-dead-servers=false";
    servers.exec("consul-0", turn_off).unwrap();
    servers.follow_fix("AutopilotCleanup", "");
    for pod in servers.pods(SERVERS) {
        assert!(pod["spec"]["initContainers"].is_null());
        assert_ne!(pod["spec"]["serviceAccountName"], "consul-convene");
    }
}
