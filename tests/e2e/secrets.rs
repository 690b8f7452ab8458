//! Tests that the secrets of `deploy/components/secure` can be replaced.

use serde_json::{Value, json};
use support::kustomize;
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

#[test]
fn upgrade_from_the_shell_script_keeps_secrets_and_restarts_no_server() {
    let servers = TestNamespace::new(&["secure"]);
    servers.customize("server", servers.components, json!([]));
    let root = env!("CARGO_MANIFEST_DIR");
    servers.sh(&format!(
        "mkdir earlier
        cp -R '{root}/deploy' earlier
        cp '{root}'/tests/fixtures/secure-script/* earlier/deploy/components/secure"
    ));
    if !kustomize::has_dns_token() {
        // The script always wrote `acl.tokens.dns`, with which an older agent does not start.
        servers
            .sh(r#"sed -i 's/, dns = \\"$token\\"//' earlier/deploy/components/secure/secure.sh"#);
    }
    servers.sh(
        r#"sed -E 's|"[./]+/[^"]*/deploy/|"deploy/|g' deploy/server/kustomization.yaml >earlier/kustomization.yaml
        kubectl apply -k earlier"#,
    );
    servers.wait_for_cluster(3);
    servers.wait_for_rollout("deployment/consul-secure");
    let contents = || {
        let managed =
            servers.get("secrets,configmaps -l app.kubernetes.io/managed-by=consul-secure");
        let content =
            |object: &Value| [&object["metadata"]["uid"], &object["data"]].map(Value::clone);
        (
            managed.iter().map(content).collect::<Vec<_>>(),
            servers.containers(),
        )
    };
    let before = contents();
    let writes = servers.under_write_load(|| {
        servers.sh(&format!(
            "rm -r earlier/deploy/components/secure
            cp -R '{root}/deploy/components/secure' earlier/deploy/components
            kubectl apply -k earlier"
        ));
        servers.wait_for_rollout("deployment/consul-secure");
    });
    writes.assert_none_lost();
    assert!(!before.0.is_empty() && contents() == before);
    let ip = servers.addresses()[0];
    for name in ["management", "server", "client", "sync", "probe"] {
        let token = servers.secret(&format!("consul-{name}-acl"), "token");
        assert_eq!(
            servers.status(ip, "/v1/acl/token/self", &token.unwrap()),
            200
        );
    }
}
