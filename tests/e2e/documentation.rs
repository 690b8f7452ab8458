//! Tests that the API server accepts every YAML example in the docs, and that the examples use only
//! known images.

use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;
use support::command::run;
use support::kustomize::relative;
use support::markdown::Markdown;
use support::namespace::TestNamespace;

/// The images that examples may use: those that the docs build, and public ones.
const IMAGES: [&str; 4] = [
    "convene:0.1.0",
    "REGISTRY/convene:0.1.0",
    "hashicorp/consul:1.22.6",
    "rclone/rclone:1.75.2",
];
/// The bases that example patches are applied to.
const PATCH_BASES: [&str; 2] = ["server", "sync"];
/// The components that are enabled on those bases.
const PATCH_COMPONENTS: [&str; 2] = ["external", "monitoring"];

/// Returns the YAML examples of a page, except for chart values, which the fence marks.
fn examples(page: &str) -> Vec<Value> {
    Markdown::parse(page)
        .blocks
        .iter()
        .filter(|block| block.info == "yaml")
        .map(|block| serde_saphyr::from_str(&block.code).unwrap())
        .collect()
}

/// Wraps an example in a kustomization or object that can be applied.
fn manifest(example: &Value, directory: &Path) -> (&'static str, Value) {
    if !example["apiVersion"].is_null() {
        return ("object.yaml", example.clone());
    }
    if !example["resources"].is_null() || !example["patches"].is_null() {
        let deploy = relative(directory, "deploy");
        let mut example = example.clone();
        if example["resources"].is_null() {
            example["resources"] = PATCH_BASES.map(|base| format!("deploy/{base}")).into();
            example["components"] = PATCH_COMPONENTS
                .map(|name| format!("deploy/components/{name}"))
                .into();
        }
        for key in ["resources", "components"] {
            for path in example[key].as_array_mut().into_iter().flatten() {
                *path = json!(path.as_str().unwrap().replacen("deploy", &deploy, 1));
            }
        }
        return ("kustomization.yaml", example);
    }
    // The example is a fragment of a Pod or a container.
    let is_pod = !example["spec"].is_null() || !example["metadata"].is_null();
    let mut container = if is_pod { json!({}) } else { example.clone() };
    container["name"] = json!("app");
    container["image"] = json!(IMAGES[2]);
    let mut pod = if is_pod { example.clone() } else { json!({}) };
    (pod["apiVersion"], pod["kind"]) = (json!("v1"), json!("Pod"));
    pod["metadata"]["name"] = json!("app");
    pod["spec"]["containers"] = json!([container]);
    ("object.yaml", pod)
}

#[test]
fn kubernetes_accepts_every_example() {
    let servers = TestNamespace::new(&[]);
    // Clients use hostPorts.
    let level =
        "pod-security.kubernetes.io/enforce=privileged pod-security.kubernetes.io/warn=privileged";
    servers.kubectl(&format!(
        "label --overwrite namespace {} {level}",
        servers.namespace
    ));
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs");
    let mut count = 0;
    let directories = [docs.join("reference"), docs];
    for page in directories.iter().flat_map(|it| fs::read_dir(it).unwrap()) {
        let page = page.unwrap().path();
        if page.extension().is_none_or(|end| end != "md") {
            continue;
        }
        for example in examples(&fs::read_to_string(&page).unwrap()) {
            let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
            let (file, mut manifest) = manifest(&example, directory.path());
            if file == "kustomization.yaml" {
                manifest["namespace"] = json!(servers.namespace);
            }
            fs::write(directory.path().join(file), manifest.to_string()).unwrap();
            let built = match file {
                "object.yaml" => manifest.to_string(),
                _ => run(Command::new("kubectl")
                    .arg("kustomize")
                    .arg(directory.path()))
                .unwrap(),
            };
            // The test cluster has neither the Prometheus Operator nor Argo CD.
            let missing = ["monitoring.coreos.com/v1", "argoproj.io/v1alpha1"];
            let mut objects: Vec<Value> = serde_saphyr::from_multiple(&built).unwrap();
            objects.retain(|object| !missing.map(Value::from).contains(&object["apiVersion"]));
            if objects.is_empty() {
                continue;
            }
            let list = json!({"apiVersion": "v1", "kind": "List", "items": objects});
            let images = list.to_string();
            let images = images.split("\"image\":\"").skip(1);
            let images: BTreeSet<&str> =
                images.map(|rest| rest.split('"').next().unwrap()).collect();
            assert!(
                images.iter().all(|image| IMAGES.contains(image)),
                "{}: {images:?}",
                page.display()
            );
            let all = directory.path().join("all.json");
            fs::write(&all, list.to_string()).unwrap();
            let apply = ["apply", "--dry-run=server", "-f", all.to_str().unwrap()];
            if let Err(error) = servers.try_kubectl(&apply) {
                panic!("{}: {example:#}\n{error}", page.display());
            }
            count += 1;
        }
    }
    assert!(count > 5);
}
