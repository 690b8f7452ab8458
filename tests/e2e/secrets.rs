//! Tests that the secrets of `deploy/components/secure` can be replaced.

use serde_json::json;
use support::namespace::TestNamespace;
use support::namespace::doc_commands::block;

#[test]
fn replaced_secrets_stay_replaced() {
    let mut servers = TestNamespace::new(&["secure"]);
    servers.apply("server", json!([]));
    let ip = servers.wait_for_cluster(3)[0].ip;
    servers.wait_for_rollout("deployment/consul-secure");
    // The namespace's Pod Security level forbids hostPorts.
    let patch =
        json!([{"op": "remove", "path": "/spec/template/spec/containers/0/ports/0/hostPort"}]);
    servers.components = &["acls", "tls", "gossip-encryption"];
    servers.apply(
        "client",
        json!([{"target": {"kind": "DaemonSet"}, "patch": patch.to_string()}]),
    );
    servers.wait_for_rollout("daemonset/consul-client");
    servers.components = &["secure"];

    let path = "/v1/acl/token/self";
    let value = |name: &str, key: &str| servers.secret(name, key).unwrap();
    let old = value("consul-management-acl", "token");
    servers
        .run_commands("security.md", "A lost or stolen management token")
        .unwrap();
    for _ in 0..2 {
        servers.kubectl("rollout restart statefulset consul-server");
        servers.wait_for_server_pods(3);
        let new = value("consul-management-acl", "token");
        // A freshly started server briefly rejects all tokens.
        servers.wait_for("the new token", || servers.status(ip, path, &new) == 200);
        assert_eq!(servers.status(ip, path, &old), 403);
    }

    let old = value("consul-gossip", "gossip.json");
    // A keyring change succeeds only if every agent responds within 3 s.
    servers.retry("a first run of step 1", || {
        servers.run_script(
            &block("security.md", "A new gossip key", "keyring -install"),
            &[],
        )
    });
    let abandoned = value("consul-gossip", "gossip.json");
    servers.retry("a new gossip key", || {
        servers.run_commands("security.md", "A new gossip key")
    });
    let new = value("consul-gossip", "gossip.json");
    assert_ne!(new, old);
    let list = "exec deployment/consul-secure -- consul keyring -list";
    let list: Vec<&str> = list.split(' ').collect();
    let keys = servers.retry("the keys of all agents", || servers.try_kubectl(&list));
    let key = |text: &str| text.split('"').nth(3).unwrap().to_owned();
    assert!(keys.contains(&key(&new)) && !keys.contains(&key(&old)));
    assert!(!keys.contains(&key(&abandoned)));
    let members = servers.kubectl("exec daemonset/consul-client -c consul -- consul members");
    assert!(
        members.contains("server") && members.contains("client"),
        "{members}"
    );
    servers.wait_for_cluster(3);
}
