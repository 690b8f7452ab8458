//! Tests `doctor` with an early readiness probe and with servers that refuse reads, and the guide's
//! step for existing client agents.

use support::command::variable;
use support::namespace::{TestNamespace, address};

/// Keeps `doctor` from reporting `SameNode`.
const ANTI_AFFINITY: &str = "affinity: {podAntiAffinity: {\
    requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: kubernetes.io/hostname, \
    labelSelector: {matchLabels: {app: consul}}}]}}";

/// Client agents without convene.
const CLIENTS: &str = "
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: consul-client}
spec:
  selector: {matchLabels: {app: client}}
  template:
    metadata: {labels: {app: client}}
    spec:
      containers:
        - {name: consul, image: CONSUL_IMAGE, args: [agent, -client=0.0.0.0, -retry-join=consul, -advertise=$(POD_IP)],
           env: [{name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}]}
";

const REFUSE_READS: &str = r#"
echo '{"limits": {"request_limits": {"mode": "enforcing", "read_rate": 0, "write_rate": -1}}}' \
  >/consul/data/convene/read-limit/limit.json && consul reload && ! consul catalog datacenters"#;

#[test]
fn doctor_fixes_an_early_probe_and_existing_clients_run_under_convene() {
    let servers = TestNamespace::new(&[]);
    servers.allow_root();
    let manifest = include_str!("plain.yaml").replace("CONSUL_IMAGE", &variable("CONSUL_IMAGE"));
    let spread = format!("{ANTI_AFFINITY}\n      containers:");
    servers.write_file("consul.yaml", &manifest.replace("containers:", &spread));
    servers.sh("convene inject consul.yaml | kubectl apply -f -");
    let voters = servers.wait_for_cluster(3);
    servers.apply_manifest(CLIENTS);
    servers.wait_for_rollout("daemonset/consul-client");
    servers
        .run_commands("applications.md", "Run your client agents under convene")
        .unwrap();
    servers.wait_for("clients that have joined", || {
        let clients = servers.pods("app=client");
        let has_joined = |pod| Some(servers.agent(address(pod)?).leader().is_some());
        clients.len() == 3 && clients.iter().all(|pod| has_joined(pod) == Some(true))
    });
    servers.assert_no_findings("");

    servers.sh(
        r#"kubectl patch statefulset consul --type=json -p '[{"op": "replace",
            "path": "/spec/template/spec/containers/0/readinessProbe",
            "value": {"exec": {"command": ["consul", "operator", "raft", "list-peers"]}}}]'"#,
    );
    servers.wait_for_cluster(3);
    servers.follow_fix("ReadinessProbe", "");
    assert_eq!(servers.wait_for_cluster(3), voters);

    // The real limit ends too soon, so put it back into the directory that the agents still load.
    for pod in ["consul-0", "consul-1", "consul-2"] {
        servers.exec(pod, REFUSE_READS).unwrap();
    }
    servers.assert_no_findings("");
}
