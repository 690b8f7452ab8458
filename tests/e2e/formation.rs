//! Tests that servers form a cluster with each component in `deploy/components`, and that the
//! cluster survives a rollout.

use reqwest::Method;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use support::agent::{ListedVoter, ids};
use support::bench::locks::create_on_each_server;
use support::command::variable;
use support::namespace::{SERVERS, TestNamespace, address};

/// Restarts the servers. Asserts that writes are not disrupted and that the voters are unchanged.
fn restart_without_disruption(servers: &TestNamespace, before: &[ListedVoter]) {
    let (writes, after) = servers.disturb(3, || servers.restart());
    writes.assert_steady();
    assert_eq!(after, before);
}

/// Asserts that each server exports every metric that the alerts use.
fn assert_alert_metrics(servers: &TestNamespace) {
    let alerts = include_str!("../../deploy/components/monitoring/alerts.yaml");
    let words = alerts.split(|next: char| !next.is_alphanumeric() && next != '_');
    let names: BTreeSet<&str> = words.filter(|word| word.starts_with("consul_")).collect();
    assert!(!names.is_empty());
    for number in 0..3 {
        let server = format!(
            "/api/v1/namespaces/{}/pods/consul-server-{number}:8500",
            servers.namespace
        );
        let metrics = servers.kubectl(&format!(
            "get --raw {server}/proxy/v1/agent/metrics?format=prometheus"
        ));
        for name in &names {
            let is_exported = [' ', '{']
                .iter()
                .any(|next| metrics.contains(&format!("\n{name}{next}")));
            assert!(is_exported, "consul-server-{number} has no {name}");
        }
    }
}

#[test]
fn servers_form_a_cluster_at_the_addresses_of_their_services() {
    let (servers, before) = TestNamespace::with_running_cluster(&[]);
    for voter in &before {
        let service = &servers.get(&format!("service {}", voter.name))[0];
        assert_eq!(address(service), Some(voter.ip));
    }
    servers.wait_for("all PVCs to own the cluster marker", || {
        let marker = &servers.get("configmap consul-server-cluster")[0];
        marker["metadata"]["ownerReferences"]
            .as_array()
            .is_some_and(|owners| owners.len() == 3)
    });
    assert_alert_metrics(&servers);
    // On OpenShift, changing the cluster marker's owners requires permission to delete it.
    let account = format!(
        "--as=system:serviceaccount:{}:consul-server",
        servers.namespace
    );
    servers.kubectl(&format!(
        "auth can-i delete configmap/consul-server-cluster {account}"
    ));
}

#[test]
fn init_container_and_pre_stop_hook_restart_without_disruption() {
    let (servers, before) = TestNamespace::with_running_cluster(&["init-container"]);
    let first = servers.kubectl("exec consul-server-0 -c consul -- cat /proc/1/comm");
    assert_eq!(first.trim(), "consul", "Consul must be PID 1");
    restart_without_disruption(&servers, &before);
}

#[test]
fn without_the_kubernetes_api_dns_is_enough() {
    let (servers, before) = TestNamespace::with_running_cluster(&["no-kubernetes-api"]);
    assert_eq!(
        servers.try_kubectl(&["get", "role", "consul-server"]).ok(),
        None
    );
    restart_without_disruption(&servers, &before);
}

#[test]
fn with_pod_ips_servers_leave_and_rejoin_one_at_a_time() {
    let (servers, before) = TestNamespace::with_running_cluster(&["pod-ip"]);
    let (writes, after) = servers.disturb(3, || servers.restart());
    writes.assert_none_lost();
    assert_eq!(writes.fewest_voters(), 2);
    assert_eq!(ids(&after), ids(&before));
    let pods = servers.pods(SERVERS);
    for (voter, pod) in after.iter().zip(pods) {
        assert_eq!(address(&pod), Some(voter.ip));
    }
}

#[test]
fn rollouts_upgrade_consul() {
    let images = variable("CONSUL_UPGRADES");
    let servers = TestNamespace::new(&["locks"]);
    let apply = |image: &str| {
        // Use the fully qualified name, because the kustomization would replace the tag of a short
        // one.
        let image = image.replacen("hashicorp/", "docker.io/hashicorp/", 1);
        // One server is down for longer than Consul's default suspicion lasts.
        let delay = json!({
            "name": "delay", "image": image, "securityContext": restricted(),
            "command": ["sh", "-c", "case $HOSTNAME in *-2) sleep 8 ;; esac"],
        });
        let patch = json!([
            {"op": "replace", "path": "/spec/template/spec/containers/0/image", "value": image},
            {"op": "add", "path": "/spec/template/spec/initContainers/-", "value": delay},
        ]);
        servers.apply(
            "server",
            json!([{"target": {"kind": "StatefulSet"}, "patch": patch.to_string()}]),
        );
    };
    let (oldest, newer) = images.split_once(' ').unwrap();
    apply(oldest);
    let before = servers.wait_for_cluster(3);
    let versions = || -> BTreeSet<String> {
        let versions = servers.agent_self_values("/Config/Version");
        versions.iter().map(Value::to_string).collect()
    };
    let mut seen = versions();
    hold_lock(&servers);
    let locks = lock_through_each_server(&servers);
    for image in newer.split(' ') {
        let (writes, after) = servers.disturb(3, || apply(image));
        for (key, session) in &locks {
            let entry = servers.request_any(Method::GET, &format!("{key}?consistent"), "");
            assert_eq!(entry[0]["Session"], *session, "{key}");
        }
        assert_eq!(after, before);
        writes.assert_steady();
        let now = versions();
        assert!(now.len() == 1 && now.is_disjoint(&seen), "{now:?} {seen:?}");
        seen.extend(now);
    }
    let phase = servers.kubectl("get pod lock -o jsonpath={.status.phase}");
    assert_eq!(phase, "Running", "the lock was lost");
}

/// The security context that the `restricted` Pod Security Standard requires.
fn restricted() -> Value {
    json!({
        "allowPrivilegeEscalation": false, "runAsNonRoot": true, "runAsUser": 100,
        "capabilities": {"drop": ["ALL"]}, "seccompProfile": {"type": "RuntimeDefault"},
    })
}

/// Acquires a lock with a default session of each server. Returns the keys' paths and the sessions.
fn lock_through_each_server(servers: &TestNamespace) -> Vec<(String, String)> {
    create_on_each_server(servers, &json!({}))
        .into_iter()
        .map(|session| {
            let key = format!("/v1/kv/locks/{session}");
            let acquired =
                servers.request_any(Method::PUT, &format!("{key}?acquire={session}"), "");
            assert_eq!(acquired, true);
            (key, session)
        })
        .collect()
}

/// Starts a Pod that holds a lock with Consul's Go client, and exits if it loses the lock.
fn hold_lock(servers: &TestNamespace) {
    let pod = json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": "lock"},
        "spec": {"restartPolicy": "Never", "containers": [{
            "name": "lock", "image": "CONSUL_IMAGE", "securityContext": restricted(),
            "command": ["consul", "lock", "-http-addr=consul:8500", "lock", "echo held; exec sleep 3600"],
        }]},
    });
    servers.apply_manifest(&pod.to_string());
    servers.wait_for("the lock", || {
        servers
            .try_kubectl(&["logs", "lock"])
            .is_ok_and(|log| log.contains("held"))
    });
}

#[test]
fn secure_cluster_rejects_anonymous_requests_and_leaks_no_secrets() {
    let servers = TestNamespace::new(&["secure"]);
    servers.apply("server", json!([]));
    let before = servers.wait_for_cluster(3);
    servers.wait_for_rollout("deployment/consul-secure");

    // The clients may be in a different namespace.
    let clients = [("CLIENTS", servers.namespace.as_str())];
    servers
        .run_commands_with("security.md", "Secrets", &clients)
        .unwrap();
    let ip = before[0].ip;
    assert!(!servers.has_plain_http(ip));
    assert_eq!(servers.status(ip, "/v1/kv/a", ""), 403);
    assert_eq!(servers.status(ip, "/ui/", ""), 200);
    let secrets = |key: &str, names: &[&str]| -> Vec<String> {
        let value = |name: &&str| servers.secret(&format!("consul-{name}"), key).unwrap();
        names.iter().map(value).collect()
    };
    let tokens = secrets(
        "token",
        &[
            "management-acl",
            "server-acl",
            "client-acl",
            "sync-acl",
            "probe-acl",
        ],
    );
    for token in &tokens {
        assert_eq!(servers.status(ip, "/v1/acl/token/self", token), 200);
    }
    restart_without_disruption(&servers, &before);

    servers.kubectl("exec consul-server-0 -c consul -- consul operator raft list-peers");
    let found = servers.kubectl("exec consul-server-0 -c consul -- /convene/convene discover");
    assert!(found.contains("consul-server-1"), "{found}");

    let mut exposed = servers.logs_and_events();
    for file in [
        "/consul/data/convene/agent.json",
        "/consul/data/convene/state.json",
        "/proc/1/cmdline",
    ] {
        exposed += &servers.kubectl(&format!("exec consul-server-0 -c consul -- cat {file}"));
    }
    assert!(exposed.contains("bootstrap_expect") && exposed.contains("Restarting"));
    let keys = secrets("tls.key", &["server-tls", "ca-key"]);
    let keys = keys
        .iter()
        .map(|key| key.lines().nth(1).unwrap().to_owned());
    let gossip: Value = serde_json::from_str(&secrets("gossip.json", &["gossip"])[0]).unwrap();
    let gossip = gossip["encrypt"].as_str().unwrap().to_owned();
    for secret in tokens.into_iter().chain(keys).chain([gossip]) {
        assert!(!exposed.contains(&secret), "{secret} was leaked");
    }
}
