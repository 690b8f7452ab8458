//! Tests `convene rescue` and `convene snapshot` on servers that run without convene.

use crate::snapshot;
use reqwest::Method;
use serde_json::json;
use std::process::Command;
use support::agent::AgentApi;
use support::deadline::BoundedOutput;
use support::namespace::{TOKEN, TestNamespace};
use support::whole_state::{Acls, WholeState};

const MANIFEST: &str = include_str!("plain.yaml");

/// Enables ACLs and TLS, and sets the environment variables that users typically set for the Consul
/// CLI.
const SECURE: &str = r#"
consul tls ca create && consul tls cert create -server
kubectl create secret generic consul --from-file=ca.pem=consul-agent-ca.pem \
  --from-file=tls.crt=dc1-server-consul-0.pem --from-file=tls.key=dc1-server-consul-0-key.pem --from-literal=secure.hcl='
  acl { enabled = true, default_policy = "deny", tokens { initial_management = "'$TOKEN'", agent = "'$TOKEN'" } }
  ports { http = -1, https = 8501 }
  tls {
    defaults { ca_file = "/consul/config/ca.pem", cert_file = "/consul/config/tls.crt", key_file = "/consul/config/tls.key", verify_outgoing = true }
    internal_rpc { verify_incoming = true, verify_server_hostname = true }
  }'
kubectl create configmap consul --from-literal=CONSUL_HTTP_ADDR=localhost:8501 --from-literal=CONSUL_HTTP_SSL=true \
  --from-literal=CONSUL_CACERT=/consul/config/ca.pem
"#;

/// Starts the servers, writes test data of every kind (the [`WholeState`]), and waits until each
/// server has all of it.
fn start(acls: Acls, consul_image: &'static str, manifest: &str) -> (TestNamespace, WholeState) {
    let mut servers = TestNamespace::new(if acls == Acls::On { &["tls"] } else { &[] });
    servers.consul_image = consul_image;
    if acls == Acls::On {
        servers.run_script(SECURE, &[("TOKEN", TOKEN)]).unwrap();
    }
    servers.apply_manifest(manifest);
    servers.wait_for_cluster(3);
    let state = servers.store_whole_state(acls);
    servers.assert_whole_state(&state);
    (servers, state)
}

/// Waits until no server has a leader, and then rescues the cluster.
fn rescue(servers: &TestNamespace, state: &WholeState) {
    servers.wait_for("the loss of the leader", || {
        let agents = servers.agents();
        let has_none = |agent: &AgentApi| agent.get("/v1/status/leader") == Some(json!(""));
        !agents.is_empty() && agents.iter().all(has_none)
    });
    let rescued = Command::new(env!("CARGO_BIN_EXE_convene"))
        .args(["rescue", "--yes", "--namespace", &servers.namespace])
        .env("CONSUL_HTTP_TOKEN", TOKEN)
        .current_dir(servers.directory.path())
        .bounded_output()
        .unwrap();
    assert!(rescued.status.success(), "{rescued:?}");
    servers.wait_for_voters(3);
    servers.assert_whole_state(state);
}

#[test]
fn rescue_recovers_from_two_lost_disks_and_its_archive_restores_a_new_cluster() {
    // Only for 1.22 and later does the rescue take a snapshot from a copy of the log.
    let (servers, state) = start(Acls::On, "CONSUL_1_22_IMAGE", MANIFEST);
    servers.kubectl("delete pvc data-consul-1 data-consul-2 --wait=false");
    servers.kubectl("delete pod consul-1 consul-2 --force --grace-period=0");
    rescue(&servers, &state);

    // Delete all data, so that an empty cluster forms, and restore the rescue's archive into it.
    // The restore must remove the key `new`.
    servers.kubectl("delete pvc --all --wait=false");
    servers.kubectl("delete pod --all --force --grace-period=0");
    servers.wait_for_cluster(3);
    servers.request_any(Method::PUT, "/v1/kv/new", "x");
    assert_eq!(
        servers.request_any(Method::GET, "/v1/kv/?keys", ""),
        json!(["new"])
    );
    let directory = servers.directory.path();
    let mut files = std::fs::read_dir(directory).unwrap().flatten();
    let archive = files
        .find_map(|it| Some(it.path().join("consul-0.tar")).filter(|file| file.exists()))
        .unwrap();
    let variables = [
        ("ARCHIVE", archive.to_str().unwrap()),
        ("CONSUL_HTTP_TOKEN", TOKEN),
    ];
    servers
        .run_commands_with("recovery.md", "Use saved data", &variables)
        .unwrap();
    assert_eq!(
        servers.request_any(Method::GET, "/v1/kv/?keys&separator=/", ""),
        json!(["whole/"])
    );
    servers.assert_whole_state(&state);
}

#[test]
fn read_only_servers_restore_a_snapshot_and_rejoin_long_after_a_scale_down() {
    let manifest = MANIFEST
        .replace(
            "{allowPrivilege",
            "{readOnlyRootFilesystem: true, allowPrivilege",
        )
        .replace(
            "volumeMounts: [",
            "volumeMounts: [{name: tmp, mountPath: /tmp}, ",
        )
        .replace("volumes: [", "volumes: [{name: tmp, emptyDir: {}}, ");
    let (servers, state) = start(Acls::Off, "CONSUL_IMAGE", &manifest);
    snapshot::save_and_restore(&servers, &state, Acls::Off);

    // Take Raft snapshots, so that Consul drops no log entries when the servers restart.
    servers.take_raft_snapshots();
    // After a week offline, Consul refuses to start and advises deleting the data.
    let old = r#"echo '{"last_seen_unix":1700000000}' >/consul/data/server_metadata.json"#;
    for server in ["consul-1", "consul-2"] {
        servers.exec(server, old).unwrap();
    }
    servers.kubectl("scale statefulset/consul --replicas=1");
    rescue(&servers, &state);
}
