//! Tests both ways to add convene to HashiCorp's Helm chart: the post-renderer, and the combined
//! image with `deploy/hashicorp-chart`.

mod post_renderer;

use reqwest::Method;
use serde_json::json;
use std::net::TcpStream;
use support::agent::{ListedVoter, ids};
use support::command::variable;
use support::namespace::{TOKEN, TestNamespace, addresses, is_ready};
use support::whole_state::Acls;
use support::writer::LIGHT_WRITE_INTERVAL;

const MANIFEST: &str = include_str!("hashicorp_chart.yaml");

/// Creates the Secrets for gossip encryption and TLS. In a real release, the chart creates them.
const SECRETS: &str = r#"
kubectl create secret generic consul-gossip-encryption-key --from-literal=key=pXoaLOJmaSWyGqaGcbFhyEqxxlMF7r5C2R1vLD2xI4o=
consul tls ca create && consul tls cert create -server
kubectl create secret generic consul-ca-cert --from-file=tls.crt=consul-agent-ca.pem
kubectl create secret generic consul-server-cert \
  --from-file=tls.crt=dc1-server-consul-0.pem --from-file=tls.key=dc1-server-consul-0-key.pem
"#;

/// Creates the config for ACLs, TLS and an HTTPS-only API.
const SECURE_CONFIG: &str = r#"kubectl create configmap consul-secure --from-literal=address=https://localhost:8501 --from-literal=authority=/consul/tls/ca/tls.crt --from-literal=secure.json='{
  "acl": {"enabled": true, "default_policy": "deny", "down_policy": "extend-cache", "enable_token_persistence": true},
  "ports": {"http": -1, "https": 8501, "grpc": -1, "grpc_tls": 8502},
  "tls": {
    "defaults": {"ca_file": "/consul/tls/ca/tls.crt", "cert_file": "/consul/tls/server/tls.crt", "key_file": "/consul/tls/server/tls.key", "verify_outgoing": true},
    "grpc": {"verify_incoming": false},
    "internal_rpc": {"verify_incoming": true, "verify_server_hostname": true}
  }
}'"#;

/// Applies the servers with the image in the environment variable named `image`. Servers with an
/// ordinal below `partition` are not updated.
fn apply_release(servers: &TestNamespace, image: &str, update: &str, partition: usize) {
    let (image, partition) = (variable(image), partition.to_string());
    let placeholders = [
        ("NAMESPACE", &*servers.namespace),
        ("IMAGE", &image),
        ("UPDATE", update),
        ("PARTITION", &partition),
    ];
    let manifest = placeholders
        .iter()
        .fold(MANIFEST.to_owned(), |text, (word, value)| {
            text.replace(word, value)
        });
    let file = servers.write_file("chart.yaml", &manifest);
    servers.kubectl(&format!("apply --warnings-as-errors -f {file}"));
}

/// Adds the per-Pod Services and convene's Role.
fn add_services_and_role(servers: &TestNamespace) {
    servers.kubectl(concat!(
        "apply --warnings-as-errors -k ",
        env!("CARGO_MANIFEST_DIR"),
        "/deploy/hashicorp-chart"
    ));
}

/// Updates the servers one at a time, as users do with the chart's `server.updatePartition`.
/// Asserts that no write is lost and that there are always at least two voters.
fn update_by_partition(servers: &TestNamespace, image: &str, update: &str) -> Vec<ListedVoter> {
    let mut voters = Vec::new();
    let writes = servers.under_write_load(|| {
        for number in (0..3).rev() {
            apply_release(servers, image, update, number);
            servers.wait_for("the updated server", || {
                let pods = servers.pods(&format!(
                    "statefulset.kubernetes.io/pod-name=consul-server-{number}"
                ));
                pods.iter()
                    .any(|pod| pod["metadata"]["annotations"]["update"] == update && is_ready(pod))
            });
            voters = servers.wait_for_voters(3);
        }
    });
    writes.assert_none_lost();
    assert!(writes.fewest_voters() >= 2);
    voters
}

/// Updates all servers in one rollout. Asserts that they keep their addresses and that all three
/// remain voters throughout.
fn update_without_losing_voters(servers: &TestNamespace) {
    let before = servers.wait_for_voters(3);
    for voter in &before {
        let service = &servers.get(&format!("service {}", voter.name))[0];
        assert!(addresses(service).contains(&voter.ip), "{before:?}");
    }
    let (writes, after) = servers.disturb(3, || {
        apply_release(servers, "CONSUL_CONVENE_IMAGE", "later", 0)
    });
    // The length of write pauses is not checked, because it depends on the CPU limit.
    writes.assert_none_lost();
    assert_eq!(writes.fewest_voters(), 3);
    assert_eq!(after, before);
    for voter in after {
        TcpStream::connect((voter.ip, 8502)).expect("the mesh's port");
    }
}

/// Bootstraps ACLs, as the chart's Job does.
fn bootstrap_acls(servers: &TestNamespace, token: &str) {
    let bootstrap = json!({"BootstrapSecret": token}).to_string();
    servers.wait_for("a token", || {
        servers.use_token(token);
        // If the bootstrap response was lost, the token already exists and the lookup succeeds.
        servers.agents().iter().any(|agent| {
            let created = agent.request_json(Method::PUT, "/v1/acl/bootstrap", &bootstrap);
            created.is_some() || agent.get("/v1/acl/token/self").is_some()
        })
    });
    // Once a lagging follower has rejected the token, `servers` falls back to its default token.
    servers.wait_for("the token on every server", || {
        servers.use_token(token);
        let agents = servers.agents();
        agents
            .iter()
            .all(|it| it.get("/v1/acl/token/self").is_some())
    });
    servers.kubectl(&format!(
        "create secret generic consul-bootstrap-acl-token --from-literal=token={token}"
    ));
}

#[test]
fn convene_can_be_added_to_and_removed_from_a_secure_release() {
    let mut servers = TestNamespace::new(&["tls"]);
    servers.write_interval = LIGHT_WRITE_INTERVAL;
    servers.sh(SECRETS);
    servers.sh(SECURE_CONFIG);
    apply_release(&servers, "CONSUL_IMAGE", "first", 0);
    bootstrap_acls(&servers, TOKEN);
    let before = ids(&servers.wait_for_cluster(3));
    let state = servers.store_whole_state(Acls::On);

    // Changing the image is enough. The RBAC permissions and Services can follow later.
    for update in ["image", "services"] {
        if update == "services" {
            add_services_and_role(&servers);
        }
        let after = update_by_partition(&servers, "CONSUL_CONVENE_IMAGE", update);
        assert_eq!(ids(&after), before, "{update}");
    }
    update_without_losing_voters(&servers);
    servers.take_raft_snapshots();
    servers.kubectl("annotate pods -l component=server convene.dev/leave=always");
    assert_eq!(
        ids(&update_by_partition(&servers, "CONSUL_IMAGE", "back")),
        before
    );
    servers.assert_whole_state(&state);
}
