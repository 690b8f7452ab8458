//! Tests the incident tools and the manual's recovery on a StatefulSet that `inject` has changed.

use serde_json::{Value, json};
use support::agent::ids;
use support::command::variable;
use support::namespace::TestNamespace;
use support::namespace::doc_commands::block;
use support::whole_state::Acls;

const MANIFEST: &str = include_str!("own-statefulset.yaml");
const DATA_DIR: &str = "/var/lib/kv/state";

/// Returns a block of `recovery.md`, with the names of these servers.
fn commands(heading: &str, text: &str) -> String {
    block("recovery.md", heading, text)
        .replace("consul-server", "kv")
        .replace("-c consul", "-c agent")
}

/// Edits the recovery Pod as the manual describes, and runs it.
fn run_recovery_pod(servers: &TestNamespace, account: &str) -> Result<String, String> {
    let args = [
        "recover",
        "--lost=kv-1,kv-2",
        "--yes",
        &format!("--data-dir={DATA_DIR}"),
    ];
    let patch = [
        ("serviceAccountName", json!(account)),
        ("securityContext/runAsUser", json!(1000)),
        (
            "volumes/0/persistentVolumeClaim/claimName",
            json!("store-kv-0"),
        ),
        ("containers/0/env/0/value", json!("kv-0")),
        (
            "containers/0/volumeMounts/0/mountPath",
            json!("/var/lib/kv"),
        ),
        ("containers/0/args", json!(args)),
    ]
    .map(|(path, value)| json!({"op": "replace", "path": format!("/spec/{path}"), "value": value}));
    let patches = json!([{"target": {"kind": "Pod"}, "patch": json!(patch).to_string()}]);
    servers.customize("recover", &[], patches);
    servers.run_script(
        &commands("The server's own container does not run", "--replicas=0"),
        &[],
    )
}

#[test]
fn incident_tools_work_where_nothing_has_the_charts_name_or_place() {
    let mut servers = TestNamespace::new(&[]);
    servers.allow_root();
    servers.stateful_set = "kv".to_owned();
    servers.selector = "tier=kv".to_owned();
    servers.http_port = 9500;
    servers.write_file(
        "kv.yaml",
        &MANIFEST.replace("CONSUL_IMAGE", &variable("CONSUL_IMAGE")),
    );
    servers.sh("convene inject kv.yaml | kubectl apply -f -");
    servers.wait_for_cluster(3);
    let state = servers.store_whole_state(Acls::Off);
    servers.assert_whole_state(&state);
    servers.assert_no_findings("");
    let report: Value =
        serde_json::from_str(&servers.sh("convene doctor -o json || true")).unwrap();
    assert!(
        !report["not_checked"].to_string().contains("discover"),
        "{report}"
    );

    let safety_copy = commands("Recover by hand", "kubectl cp");
    assert!(servers.run_script(&safety_copy, &[]).is_err());
    servers.sh(&safety_copy.replace("/consul/data", DATA_DIR));

    // Suspend both servers first, or one could copy the data again before the other is wiped.
    for script in [
        "kill -STOP $(pidof consul) $(pidof convene)",
        "busybox rm -rf /var/lib/kv/*",
    ] {
        for pod in ["kv-1", "kv-2"] {
            servers.sh(&format!("kubectl exec {pod} -c agent -- sh -c '{script}'"));
        }
    }
    servers.kill(&[1, 2]);
    servers.wait_for("the empty servers to wait", || {
        ["kv-1", "kv-2"].iter().all(|pod| {
            let log = servers.try_kubectl(&["logs", pod, "-c", "agent"]);
            log.is_ok_and(|log| log.contains("reason=QuorumLost"))
        })
    });
    servers.sh("convene rescue --lost=kv-1,kv-2 --yes >&2");
    let rescued = servers.wait_for_cluster(3);
    servers.assert_whole_state(&state);

    // Kubernetes rejects this Pod before any server is stopped.
    let generation = || servers.kubectl("get statefulset kv -o jsonpath={.metadata.generation}");
    let before = generation();
    assert!(run_recovery_pod(&servers, "consul-server").is_err());
    assert_eq!(generation(), before);

    let cluster_id = || servers.kubectl("get configmap kv-cluster -o jsonpath={.data.id}");
    let before = cluster_id();
    run_recovery_pod(&servers, "kv-convene").unwrap();
    assert_ne!(cluster_id(), before);
    let recovered = servers.wait_for_cluster(3);
    assert_eq!(recovered[0], rescued[0]);
    assert!(
        ids(&recovered)[1..]
            .iter()
            .all(|id| !ids(&rescued).contains(id))
    );
    servers.assert_whole_state(&state);
}
