//! `make bench-inject MANIFESTS="FILE..."`: takes over the Consul servers of these manifests with
//! `convene inject`, by the steps of docs/migrate.md, while clients write.
//!
//! Each manifest first runs as it is, but with the images, volumes and nodes of the test cluster.
//! Prints a Markdown table. The exit code is 1 if a cluster did not form, or lost a write.

#![allow(clippy::indexing_slicing, reason = "as in tests")]

#[allow(dead_code, reason = "the other benches use the rest")]
mod support;

use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};
use support::clients::{Clients, Noticed};
use support::servers::Servers;
use support::{Result, exit_code, run, setting};
use tokio::time::{sleep, timeout};

const NAMESPACE: &str = "bench-inject";
const LIMIT: Duration = Duration::from_secs(240);
/// How long Kubernetes may take to replace all servers.
const ROLLOUT: Duration = Duration::from_secs(600);

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    exit_code(bench().await)
}

/// Returns whether everything went well.
async fn bench() -> Result<bool> {
    let files: String = setting("CONVENE_BENCH_MANIFESTS", String::new())?;
    if files.is_empty() {
        return Err("CONVENE_BENCH_MANIFESTS names no file".into());
    }
    println!(
        "| manifest | forms | taken over | rolling restart | all Pods deleted | applied afresh |"
    );
    println!("|---|--:|---|---|---|--:|");
    let mut all_well = true;
    for file in files.split_whitespace().map(PathBuf::from) {
        let name = file.file_stem().unwrap_or_default().to_string_lossy();
        match take_over(&file).await {
            Ok(row) => println!("| {name} | {row} |"),
            Err(error) => {
                all_well = false;
                println!("| {name} | {error} |");
            }
        }
    }
    Ok(all_well)
}

async fn take_over(file: &Path) -> Result<String> {
    let manifest = adapted(file).await?;
    let set = manifest["items"]
        .as_array()
        .into_iter()
        .flatten()
        .find(|object| object["kind"] == "StatefulSet")
        .ok_or("no StatefulSet")?;
    let name = set["metadata"]["name"].as_str().unwrap_or_default();
    let labels = set["spec"]["selector"]["matchLabels"].as_object();
    let selector: Vec<_> = labels
        .into_iter()
        .flatten()
        .map(|(key, value)| format!("{key}={}", value.as_str().unwrap_or_default()))
        .collect();
    let count = set["spec"]["replicas"].as_u64().unwrap_or(1).try_into()?;
    let servers = Servers::of(NAMESPACE, name, &selector.join(","), manifest.to_string()).await?;
    secret(&manifest).await?;

    let none = BTreeSet::new();
    let begun = Instant::now();
    servers.apply().await?;
    token(&servers, &set["spec"]["template"]["spec"]).await?;
    let formed = servers.wait_until_well(count, &none, LIMIT).await? - begun;

    let clients = Clients::new(&servers);
    let image = std::env::var("CONVENE_IMAGE")?;
    let convene = env!("CARGO_BIN_EXE_convene");
    let injected = run(
        convene,
        &["inject", "--image", &image],
        &manifest.to_string(),
    )
    .await?;
    let replaced = async {
        let configuration = "/v1/operator/autopilot/configuration";
        let mut autopilot = servers.wait_for(0, configuration).await?;
        autopilot["CleanupDeadServers"] = json!(false);
        let _ = servers
            .send(0, reqwest::Method::PUT, configuration, &autopilot)
            .await;
        let gone = servers.uids(&(0..count).collect::<Vec<_>>());
        let orphan = [
            "-n",
            NAMESPACE,
            "delete",
            "statefulset",
            name,
            "--cascade=orphan",
        ];
        run("kubectl", &orphan, "").await?;
        servers.change(injected);
        servers.apply().await?;
        servers.wait_until_well(count, &gone, ROLLOUT).await
    };
    let takeover = measured(&clients, replaced).await?;
    let restarted = async {
        let gone = servers.uids(&(0..count).collect::<Vec<_>>());
        servers.restart().await?;
        servers.wait_until_well(count, &gone, ROLLOUT).await
    };
    let restart = measured(&clients, restarted).await?;
    let deleted = async {
        let all: Vec<usize> = (0..count).collect();
        let gone = servers.uids(&all);
        servers.delete(&all, false).await?;
        servers.wait_until_well(count, &gone, ROLLOUT).await
    };
    let deletion = measured(&clients, deleted).await?;

    servers.delete_with_volumes().await?;
    support::cluster(&["volumes"]).await?;
    let begun = Instant::now();
    servers.apply().await?;
    token(&servers, &set["spec"]["template"]["spec"]).await?;
    let afresh = servers.wait_until_well(count, &none, LIMIT).await? - begun;
    servers.remove().await?;
    Ok(format!(
        "{:.0} s | {takeover} | {restart} | {deletion} | {:.0} s",
        formed.as_secs_f64(),
        afresh.as_secs_f64()
    ))
}

/// Disturbs the servers while clients write. Fails if a write was lost.
async fn measured(
    clients: &Clients<'_>,
    disturbance: impl Future<Output = Result<Instant>>,
) -> Result<String> {
    sleep(Duration::from_secs(5)).await;
    let (_, noticed): (Instant, Noticed) = clients.write_during(disturbance).await?;
    let lost = clients.lost().await?;
    if !lost.is_empty() {
        return Err(format!("{} writes are lost", lost.len()).into());
    }
    Ok(format!("{:.0} s, {noticed}", noticed.end.as_secs_f64()))
}

/// Reads a manifest, and adapts it to the test cluster: its images, volumes and nodes.
async fn adapted(file: &Path) -> Result<Value> {
    let text = std::fs::read_to_string(file)?.replace("apps/v1beta1", "apps/v1");
    let client = [
        "create",
        "--dry-run=client",
        "--validate=false",
        "-o",
        "json",
        "-f",
        "-",
    ];
    let list = run("kubectl", &client, &text).await?;
    let objects: Vec<Value> = serde_json::Deserializer::from_str(&list)
        .into_iter()
        .collect::<std::result::Result<_, _>>()?;
    let mut objects: Vec<Value> = objects
        .into_iter()
        .flat_map(|object| match object["items"].as_array() {
            Some(items) => items.clone(),
            None => vec![object],
        })
        .collect();
    let namespaces: BTreeSet<String> = objects
        .iter()
        .filter_map(|object| Some(object["metadata"]["namespace"].as_str()?.to_owned()))
        .chain(["default".to_owned()])
        .collect();
    for object in &mut objects {
        if let Some(metadata) = object["metadata"].as_object_mut() {
            metadata.remove("namespace");
        }
        if object["kind"] == "StatefulSet" {
            adapt(object);
        }
    }
    let mut text = json!({"apiVersion": "v1", "kind": "List", "items": objects}).to_string();
    for namespace in namespaces {
        text = text.replace(&format!(".{namespace}.svc"), &format!(".{NAMESPACE}.svc"));
    }
    Ok(serde_json::from_str(&text)?)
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
        container["image"] = json!(std::env::var("CONSUL_IMAGE").unwrap_or_default());
        container["imagePullPolicy"] = json!("IfNotPresent");
        if let Some(mounts) = container["volumeMounts"].as_array_mut() {
            mounts.retain(|mount| node.iter().all(|volume| volume["name"] != mount["name"]));
        }
    }
}

/// Creates the Secret `consul` with certificates and a gossip key, if the manifest reads one.
async fn secret(manifest: &Value) -> Result<()> {
    if !manifest.to_string().contains("gossip-encryption-key") {
        return Ok(());
    }
    let script = r#"
        cd "$(mktemp -d)"
        consul tls ca create -domain=cluster.local
        consul tls cert create -server -dc=dc1 -domain=cluster.local
        kubectl -n "$0" create secret generic consul --from-file=ca.pem=cluster.local-agent-ca.pem \
          --from-file=consul.pem=dc1-server-cluster.local-0.pem --from-file=consul-key.pem=dc1-server-cluster.local-0-key.pem \
          --from-literal=gossip-encryption-key="$(consul keygen)"
    "#;
    run("bash", &["-ec", script, NAMESPACE], "").await.map(drop)
}

/// Finds Consul's management token: in the container's environment, or by `acl bootstrap`.
async fn token(servers: &Servers, pod: &Value) -> Result<()> {
    let variables = pod["containers"][0]["env"].as_array();
    let given = variables
        .into_iter()
        .flatten()
        .find(|variable| variable["name"] == "CONSUL_HTTP_TOKEN");
    let mut token = given.and_then(|given| given["value"].as_str().map(str::to_owned));
    servers.token.replace(None);
    let bootstrap = async {
        while token.is_none() {
            sleep(Duration::from_secs(1)).await;
            servers.list().await;
            if servers.voters(0).await.is_some() {
                return;
            }
            let path = "/v1/acl/bootstrap";
            let created = servers.ask(0, reqwest::Method::PUT, path).await;
            token = created.and_then(|created| created["SecretID"].as_str().map(str::to_owned));
        }
    };
    timeout(LIMIT, bootstrap).await.map_err(|_| "no leader")?;
    servers.token.replace(token);
    Ok(())
}
