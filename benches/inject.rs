//! `make bench-inject MANIFESTS="FILE..."`: migrates the Consul servers in these manifests with
//! `convene inject` under write load, following docs/statefulset.md.
//!
//! Each manifest is first deployed unchanged, apart from using the test cluster's images, volumes
//! and nodes. Prints a Markdown table, and exits with 1 if a cluster failed to form or lost a
//! write.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "as in tests")]

use reqwest::Method;
use serde_json::{Value, json};
use std::panic::catch_unwind;
use std::path::Path;
use std::process::ExitCode;
use std::thread::sleep;
use std::time::{Duration, Instant};
use support::bench::{env_or, finish_report};
use support::command::variable;
use support::namespace::{TestNamespace, items, recycle_volumes};

/// How long Kubernetes may take to replace all servers.
const ROLLOUT: Duration = Duration::from_secs(600);
/// The delay before each measurement, which lets Kubernetes settle.
const SETTLE: Duration = Duration::from_secs(5);
/// Creates the Secret `consul` with certificates and a gossip key.
const SECRET: &str = r#"
consul tls ca create -domain=cluster.local
consul tls cert create -server -dc=dc1 -domain=cluster.local
kubectl create secret generic consul --from-file=ca.pem=cluster.local-agent-ca.pem \
  --from-file=consul.pem=dc1-server-cluster.local-0.pem --from-file=consul-key.pem=dc1-server-cluster.local-0-key.pem \
  --from-literal=gossip-encryption-key="$(consul keygen)"
"#;

fn main() -> ExitCode {
    let files = env_or("CONVENE_BENCH_MANIFESTS", String::new());
    assert!(!files.is_empty(), "CONVENE_BENCH_MANIFESTS names no file");
    println!(
        "| manifest | forms | taken over | rolling restart | all Pods deleted | applied afresh |"
    );
    println!("|---|--:|---|---|---|--:|");
    let mut missed = Vec::new();
    for file in files.split_whitespace().map(Path::new) {
        let name = file.file_stem().unwrap_or_default().display();
        match catch_unwind(|| take_over(file)) {
            Ok(row) => println!("| {name} | {row} |"),
            Err(_) => missed.push(format!("{name}: a cluster, and no lost write")),
        }
    }
    finish_report(&missed)
}

fn take_over(file: &Path) -> String {
    let mut servers = TestNamespace::new(&[]);
    servers.allow_root();
    servers.deadline = ROLLOUT;
    let manifest = adapted(&servers, file);
    let set = items(&manifest["items"]).find(|object| object["kind"] == "StatefulSet");
    let (set, manifest) = (set.unwrap(), manifest.to_string());
    let labels = set["spec"]["selector"]["matchLabels"].as_object().unwrap();
    let labels: Vec<_> = labels
        .iter()
        .map(|(key, value)| format!("{key}={}", value.as_str().unwrap()))
        .collect();
    servers.selector = labels.join(",");
    servers.stateful_set = set["metadata"]["name"].as_str().unwrap().to_owned();
    let count: usize = set["spec"]["replicas"]
        .as_u64()
        .unwrap_or(1)
        .try_into()
        .unwrap();
    if manifest.contains("gossip-encryption-key") {
        servers.sh(SECRET);
    }
    let form = |manifest: &str| {
        let begun = Instant::now();
        servers.apply_manifest(manifest);
        find_token(&servers, &set["spec"]["template"]["spec"]);
        servers.wait_for_cluster(count);
        format!("{:.0} s", begun.elapsed().as_secs_f64())
    };
    let measure = |disturb: &dyn Fn()| {
        sleep(SETTLE);
        let (writes, _) = servers.disturb(count, disturb);
        writes.assert_none_lost();
        writes.to_string()
    };

    let formed = form(&manifest);
    servers.write_file("consul.json", &manifest);
    let injected = servers.sh(r#"convene inject --image "$CONVENE_IMAGE" consul.json"#);
    let takeover = measure(&|| {
        let path = "/v1/operator/autopilot/configuration";
        let mut autopilot = servers.request_any(Method::GET, path, "");
        autopilot["CleanupDeadServers"] = json!(false);
        servers.request_any(Method::PUT, path, &autopilot.to_string());
        servers.kubectl(&format!(
            "delete statefulset {} --cascade=orphan",
            servers.stateful_set
        ));
        servers.apply_manifest(&injected);
    });
    let restart = measure(&|| servers.restart());
    let deletion = measure(&|| servers.delete(&Vec::from_iter(0..count)));
    servers.delete_manifest(&injected);
    servers.kubectl("delete pvc --all");
    recycle_volumes();
    let afresh = form(&injected);
    servers.remove();
    [formed, takeover, restart, deletion, afresh].join(" | ")
}

/// Reads a manifest, and adapts it to the test cluster: its images, volumes and nodes.
fn adapted(servers: &TestNamespace, file: &Path) -> Value {
    let text = std::fs::read_to_string(file).unwrap();
    servers.write_file("original.yaml", &text.replace("apps/v1beta1", "apps/v1"));
    let list =
        servers.sh("kubectl create --dry-run=client --validate=false -o json -f original.yaml");
    let mut objects: Vec<Value> = serde_json::Deserializer::from_str(&list)
        .into_iter::<Value>()
        .map(Result::unwrap)
        .flat_map(|object| match object["items"].as_array() {
            Some(items) => items.clone(),
            None => vec![object],
        })
        .collect();
    let mut namespaces = vec![json!("default")];
    for object in &mut objects {
        namespaces.extend(
            object["metadata"]
                .as_object_mut()
                .unwrap()
                .remove("namespace"),
        );
        if object["kind"] == "StatefulSet" {
            adapt(object);
        }
    }
    let mut text = json!({"apiVersion": "v1", "kind": "List", "items": objects}).to_string();
    for namespace in namespaces.iter().filter_map(Value::as_str) {
        let new = format!(".{}.svc", servers.namespace);
        text = text.replace(&format!(".{namespace}.svc"), &new);
    }
    serde_json::from_str(&text).unwrap()
}

fn adapt(set: &mut Value) {
    let spec = &mut set["spec"];
    if spec["selector"].is_null() {
        spec["selector"] = json!({"matchLabels": spec["template"]["metadata"]["labels"]});
    }
    for claim in spec["volumeClaimTemplates"]
        .as_array_mut()
        .into_iter()
        .flatten()
    {
        claim["spec"] = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
        claim["metadata"] = json!({"name": claim["metadata"]["name"]});
    }
    let Some(pod) = spec["template"]["spec"].as_object_mut() else {
        return;
    };
    pod.remove("nodeSelector");
    pod.remove("tolerations");
    let volumes = pod.get("volumes").and_then(Value::as_array).cloned();
    let (node, kept): (Vec<_>, Vec<_>) = volumes
        .unwrap_or_default()
        .into_iter()
        .partition(|volume| !volume["hostPath"].is_null());
    pod.insert("volumes".to_owned(), json!(kept));
    for container in pod["containers"].as_array_mut().into_iter().flatten() {
        container["image"] = json!(variable("CONSUL_IMAGE"));
        container["imagePullPolicy"] = json!("IfNotPresent");
        if let Some(mounts) = container["volumeMounts"].as_array_mut() {
            mounts.retain(|mount| node.iter().all(|volume| volume["name"] != mount["name"]));
        }
    }
}

/// Gets Consul's management token from the container's environment, or by bootstrapping ACLs.
fn find_token(servers: &TestNamespace, pod: &Value) {
    let given = items(&pod["containers"][0]["env"]).find(|it| it["name"] == "CONSUL_HTTP_TOKEN");
    if let Some(token) = given.and_then(|given| given["value"].as_str()) {
        return servers.use_token(token);
    }
    servers.use_token("");
    let token = servers.until("a leader", || {
        let agent = servers.agents().pop()?;
        if agent.voters().is_some() {
            return Some(String::new());
        }
        let created = agent.request_json(Method::PUT, "/v1/acl/bootstrap", "")?;
        Some(created["SecretID"].as_str()?.to_owned())
    });
    servers.use_token(&token);
}
