//! Tests the Helm chart in `deploy/` without a cluster. The kustomize components are
//! hand-written patches, so their output is compared with that of the corresponding chart values.

mod alerts;
mod backup;
mod generated;
mod manifests;
mod notes;
mod other_charts;
mod seed_scripts;
mod upgrade;
mod values;

use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;
use support::command::run;
use support::kustomize::relative;
use tempfile::{NamedTempFile, TempPath};

const DEPLOY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/deploy");

/// The `--set` values for which Helm and kustomize are compared, always with clients. Together they
/// enable every component that has a chart value.
const COMPARED_VALUES: [&str; 8] = [
    "sync.enabled=true,sync.namespaces={a,b},backup.enabled=true,fastFailover.enabled=true",
    "secure=false,sync.enabled=true,sync.namespaces={a,b},monitoring.enabled=true,podAntiAffinityPreset=hard",
    "secure=false,components={acls,locks,pod-ip}",
    "secure=false,monitoring.enabled=true,components={acls,tls,gossip-encryption}",
    "components={external,no-kubernetes-api,node-address}",
    "components={openshift},backup.enabled=true",
    "components={secure/step-1}",
    "components={secure/step-2}",
];

const EVERYTHING: &str = "replicaCount=5,extraConfig.log_level=debug,backup.enabled=true,monitoring.enabled=true,client.enabled=true,sync.enabled=true,sync.namespaces={a,b},nodeSelector.a=b,components={openshift,external,locks,no-kubernetes-api,node-address}";

/// The keys of the server and client workloads in the result of [`objects`].
const SERVERS: &str = "\"StatefulSet\" \"consul-server\"";

const CLIENTS: &str = "\"DaemonSet\" \"consul-client\"";

/// Runs `helm template`.
fn template(chart: &str, arguments: &[&str]) -> Result<String, String> {
    run(Command::new("helm")
        .args(["template", "consul", chart])
        .args(arguments)
        .env("KUBECONFIG", "/dev/null"))
}

/// Writes values to a temporary file for Helm's `-f` flag.
fn values_file(values: &Value) -> TempPath {
    let file = NamedTempFile::new().unwrap().into_temp_path();
    fs::write(&file, values.to_string()).unwrap();
    file
}

/// Copies the chart to `path`, and adds a template that renders the chart's notes as an object.
/// `helm template` prints no notes, and Helm 3's `install --dry-run=client` needs a cluster.
fn copy_with_notes(path: &Path) {
    run(Command::new("cp").args(["-r", DEPLOY]).arg(path)).unwrap();
    let extra_template = include_str!("notes.tpl");
    fs::write(path.join("templates/notes-object.yaml"), extra_template).unwrap();
}

/// Returns the notes of a first install. The chart or one of its subcharts must be a
/// [`copy_with_notes`].
fn render_notes(chart: &Path, arguments: &[&str]) -> Result<String, String> {
    let objects = objects(&template(chart.to_str().unwrap(), arguments)?);
    let notes = &objects["\"Notes\" \"notes\""];
    Ok(notes["text"].as_str().unwrap().to_owned())
}

/// Returns the objects by kind and name, with the intended differences removed. The hash of a
/// generated ConfigMap is a name suffix in kustomize and a Pod annotation in Helm. Kustomize also
/// strips the trailing newline from files that it patches.
fn objects(text: &str) -> BTreeMap<String, Value> {
    let documents = |text: &str| serde_saphyr::from_multiple::<Value>(text).unwrap();
    let mut without_hashes = text.to_owned();
    for object in documents(text) {
        let name = object["metadata"]["name"].as_str().unwrap_or_default();
        if object["kind"] == "ConfigMap"
            && let Some((base, hash)) = name.rsplit_once('-')
            && hash.len() == 10
        {
            without_hashes = without_hashes.replace(name, base);
        }
    }
    let mut objects = BTreeMap::new();
    for mut object in documents(&without_hashes) {
        let template = object.pointer_mut("/spec/template/metadata");
        if let Some(template) = template.and_then(Value::as_object_mut)
            && let Some(annotations) = template.get_mut("annotations")
        {
            annotations
                .as_object_mut()
                .unwrap()
                .remove("checksum/config");
            if *annotations == json!({}) {
                template.remove("annotations");
            }
        }
        let data = object.pointer_mut("/data").and_then(Value::as_object_mut);
        for text in data.into_iter().flat_map(Map::values_mut) {
            *text = json!(text.as_str().unwrap().trim_end());
        }
        let key = format!("{} {}", object["kind"], object["metadata"]["name"]);
        assert!(objects.insert(key.clone(), object).is_none(), "{key}");
    }
    objects
}

/// Removes the labels that only Helm sets from an object, but not from its Pod template.
fn remove_helm_labels(object: &mut Value) {
    let metadata = object["metadata"].as_object_mut().unwrap();
    let Some(labels) = metadata.get_mut("labels").and_then(Value::as_object_mut) else {
        return;
    };
    for label in ["instance", "managed-by"] {
        labels.remove(&format!("app.kubernetes.io/{label}"));
    }
    labels.remove("helm.sh/chart");
    if *labels
        == *json!({"app.kubernetes.io/name": "consul"})
            .as_object()
            .unwrap()
    {
        metadata.remove("labels");
    }
}

/// Sorts a Pod's volumes, their sources and its mounts, whose order is irrelevant. The keys of all
/// objects must already be sorted.
fn sort_volumes(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            for (name, value) in fields {
                sort_volumes(value);
                if ["volumes", "sources", "volumeMounts"].contains(&name.as_str())
                    && let Some(list) = value.as_array_mut()
                {
                    list.sort_by_cached_key(Value::to_string);
                }
            }
        }
        Value::Array(items) => items.iter_mut().for_each(sort_volumes),
        _ => {}
    }
}

#[test]
#[ignore = "needs helm, kubectl"]
fn components_match_their_chart_values() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let path = |name: &str| directory.path().join(name);
    // This copy of the chart also renders its values as a kustomization.
    let chart = path("chart").display().to_string();
    run(Command::new("cp").args(["-r", DEPLOY, &chart])).unwrap();
    let extra_template = include_str!("kustomization.tpl");
    fs::write(path("chart/templates/kustomization.yaml"), extra_template).unwrap();
    let deploy = relative(directory.path(), "deploy");

    for values in COMPARED_VALUES {
        let text = template(
            &chart,
            &[
                "--skip-tests",
                "--set=client.enabled=true",
                "--set",
                values,
                "--namespace=compared",
            ],
        )
        .unwrap();
        let mut helm = objects(&text);
        let mut kustomization = helm.remove("\"Kustomization\" null").expect(values);
        kustomization["apiVersion"] = json!("kustomize.config.k8s.io/v1beta1");
        for field in ["resources", "components"] {
            for entry in kustomization[field].as_array_mut().into_iter().flatten() {
                *entry = json!(format!("{deploy}/{}", entry.as_str().unwrap()));
            }
        }
        fs::write(path("kustomization.yaml"), kustomization.to_string()).unwrap();
        let text = run(Command::new("kubectl")
            .arg("kustomize")
            .arg(directory.path()))
        .unwrap();
        for (name, mut object) in objects(&text) {
            let mut rendered = helm.remove(&name).expect(&name);
            for object in [&mut rendered, &mut object] {
                remove_helm_labels(object);
                object.sort_all_objects();
                sort_volumes(object);
            }
            assert_eq!(
                rendered, object,
                "{name} with {values}: Helm, then kustomize"
            );
        }
        // Only Helm has a Job that takes the first backup immediately.
        helm.retain(|name, _| !name.contains("\"consul-backup-"));
        assert_eq!(helm, BTreeMap::new(), "{values}: only Helm has these");
    }
}

#[test]
#[ignore = "needs helm"]
fn chart_renders_deterministically() {
    let render = || template(DEPLOY, &["--set", EVERYTHING]).unwrap();
    assert_eq!(render(), render());
}

#[test]
fn chart_versions_match_the_manifests() {
    let read = |file: &str| -> Value {
        let text = fs::read_to_string(format!("{DEPLOY}/{file}")).unwrap();
        serde_saphyr::from_str(&text).unwrap()
    };
    let (chart, values) = (read("Chart.yaml"), read("values.yaml"));
    let [convene, consul, rclone] = ["/conveneImage", "/image", "/backup/image"].map(|image| {
        let image = values.pointer(image).unwrap();
        // The kustomizations keep the short names, which users match in their own `images`.
        let name = image["repository"].as_str().unwrap();
        json!({"name": name.trim_start_matches("docker.io/"), "newTag": image["tag"]})
    });
    assert_eq!(chart["version"], env!("CARGO_PKG_VERSION"));
    assert_eq!(chart["appVersion"], consul["newTag"]);
    assert_eq!(
        read("server/kustomization.yaml")["images"],
        json!([convene, consul])
    );
    assert_eq!(
        read("components/backup/kustomization.yaml")["images"],
        json!([rclone])
    );
}

/// The error must name the value, so that users can find their mistake.
#[test]
#[ignore = "needs helm"]
fn invalid_values_are_rejected_by_name() {
    for (values, expected_name) in [
        ("replica=5", "'replica'"),
        ("replicaCount=three", "/replicaCount"),
        (
            "replicaCount=0",
            "scale statefulset consul-server --replicas=0",
        ),
        ("replicaCount=4", "/replicaCount"),
        ("persistence.size=10", "/persistence/size"),
        ("image.repository=consul:1.22", "/image/repository"),
        ("components={tsl}", "/components/0"),
        ("components={secure/step-1},secure=false", "components"),
        ("sync.enabled=true", "sync.enabled"),
        ("client.enabled=true,sync.enabled=true", "sync.namespaces"),
        (
            "client.enabled=true,sync.enabled=true,sync.namespaces={a,*}",
            "sync.namespaces",
        ),
        ("sync.namespaces={shop-*}", "/sync/namespaces/0"),
        ("ingress.enabled=true", "ingress.tls"),
        ("backup=null", "'backup'"),
        ("secure=null", "'secure'"),
        ("ingress=null", "'ingress'"),
        (
            "resources.requests.memory=1GB",
            "/resources/requests/memory",
        ),
        ("tolerations[0].value=true", "/tolerations/0/value"),
        ("components={external},secure=false", "external"),
        ("components={external,acls,tls},secure=false", "external"),
        ("components={external,secure/step-1}", "external"),
        ("components={external,secure/step-2}", "external"),
        ("components={secure/step-1,secure/step-2}", "step-2"),
        (
            "external.enabled=true,components={pod-ip}",
            "external.enabled",
        ),
        (
            "fastFailover.enabled=true,components={no-kubernetes-api}",
            "fastFailover.enabled",
        ),
        ("limits.memory=1Mi", "limits.memory: "),
        ("resources.limits.memory=1Mi", "resources.limits.memory"),
        ("initContainers[0].name=a,sidecars[0].name=a", "sidecars: "),
        (
            "extraVolumeMounts[0].name=a,extraVolumeMounts[0].mountPath=/a",
            "extraVolumeMounts: ",
        ),
        (
            "backup.extraEnvVars[0].name=RCLONE_CONFIG,backup.extraEnvVars[0].value=a",
            "backup.extraEnvVars: ",
        ),
        ("backup.schedule=hourly", "backup.schedule"),
        ("commonLabels.team=a b", "/commonLabels/team"),
        ("ingress.hostname=https://a.example", "/ingress/hostname"),
        ("extraConfig.datacenter=a b", "/extraConfig/datacenter"),
        ("terminationGracePeriodSeconds=5", "/terminationGrace"),
        ("extraArgs={-encrypt=a}", "extraArgs: "),
        ("extraArgs={-encrypt,a}", "extraArgs: "),
        ("extraArgs={-retry-join=secret_access_key=a}", "extraArgs: "),
        ("extraArgs={-datacenter=a}", "extraConfig.datacenter"),
        ("extraArgs={-hcl=domain = \"a\"}", "extraConfig.domain"),
        ("extraArgs={-data-dir=/tmp}", "-data-dir"),
        ("extraArgs={-hcl=# encrypt = \"a\"}", "-config-dir"),
        ("extraConfig.acl.tokens.replication=a", "-config-dir"),
        (
            "extraVolumes[0].name=a,extraVolumeMounts[0].name=a,extraVolumeMounts[0].mountPath=/consul/config/a",
            "-config-dir",
        ),
        (
            "client.extraConfig.acl.tokens.agent=a",
            "client.extraConfig: ",
        ),
        ("client.extraConfig.Datacenter=a", "extraConfig.datacenter"),
        ("client.extraConfig.domain=a", "client.extraConfig.domain"),
        (
            "client.extraConfig.data_dir=/a",
            "client.extraConfig.data_dir",
        ),
        (
            "client.extraConfig.ports.http=1",
            "client.extraConfig.ports",
        ),
        ("client.updateStrategy.rollingUpdate.maxSurge=1", "maxSurge"),
        (
            "client.updateStrategy.rollingUpdate.maxSurge=10%",
            "maxSurge",
        ),
        (
            "client.enabled=true,client.resources.requests.cpu=2,client.resources.limits.cpu=1",
            "client.resources.limits.cpu",
        ),
        ("extraConfig.encrypt=a", "encrypt"),
        ("extraConfig.acl.tokens.agent=a", "tokens"),
        ("extraConfig.acl_master_token=a", "acl_master_token"),
        (
            "extraConfig.telemetry.circonus_api_token=a",
            "circonus_api_token",
        ),
        (
            "extraConfig.connect.ca_config.auth_method.params.secret_id=a",
            "secret_id",
        ),
        (
            "extraConfig.retry_join={provider=aws tag_key=a secret_access_key=a}",
            "secret_access_key",
        ),
    ] {
        let refused = template(DEPLOY, &["--set", values]).expect_err(values);
        // Older versions of Helm 3 print `a.b` for `/a/b`, and don't quote names.
        let dotted = expected_name.trim_matches(['/', '\'']).replace('/', ".");
        assert!(
            refused.contains(expected_name) || refused.contains(&format!(" {dotted}")),
            "{values}: {refused}"
        );
    }
}

#[test]
#[ignore = "needs helm"]
fn only_servers_that_exist_get_a_load_balancer() {
    for count in [1, 3, 5] {
        let values = format!("components={{external}},replicaCount={count}");
        let text = template(DEPLOY, &["--set", &values]).unwrap();
        let objects = objects(&text);
        let mut balancers = objects
            .values()
            .filter(|object| object["spec"]["type"] == "LoadBalancer")
            .map(|service| service["metadata"]["name"].clone());
        for number in 0..count {
            assert_eq!(
                balancers.next(),
                Some(json!(format!("consul-server-{number}")))
            );
        }
        assert_eq!(balancers.next(), None);
    }
}

#[test]
#[ignore = "needs helm"]
fn extra_config_reaches_consul_unchanged() {
    let settings = json!({
        "node_meta": {"a": "it's \"quoted\" <b> & \\ $(HOSTNAME) $$ {{ .Values }}\n# é"},
        "limits": {"http_max_conns_per_client": 100_000_000, "rpc_rate": 0.5},
        "retry_join": ["a", "b:8301", "provider=aws tag_key=a tag_value=b"],
        "enable_debug": false,
        "acl": {"token_ttl": "30s", "enable_token_persistence": true},
    });
    // Users set `null` to remove a value of an earlier values file.
    let mut written = settings.clone();
    written["log_level"] = Value::Null;
    written["limits"]["rpc_max_burst"] = Value::Null;
    let text = template(DEPLOY, &["--set-json", &format!("extraConfig={written}")]).unwrap();
    let servers = &objects(&text)[SERVERS];
    let arguments = &servers["spec"]["template"]["spec"]["containers"][0]["args"];
    let argument = arguments
        .as_array()
        .unwrap()
        .last()
        .unwrap()
        .as_str()
        .unwrap();
    // Kubernetes replaces `$$` by `$`.
    let read = argument.strip_prefix("-hcl=").unwrap().replace("$$", "$");
    assert_eq!(serde_json::from_str::<Value>(&read).unwrap(), settings);
}
