//! Writes kustomizations for the manifests of this repository.

use crate::command::{self, repository};
use serde_json::{Value, json};
use std::fs;
use std::path::Path;

/// Returns the relative path from `from` to a path in the repository. kustomize rejects absolute
/// paths.
pub fn relative(from: &Path, path: &str) -> String {
    let up = "../".repeat(from.components().count() - 1);
    let root = repository().strip_prefix("/").unwrap().display();
    format!("{up}{root}/{path}")
}

/// Splits the image in an environment variable such as `CONSUL_IMAGE` into repository and tag.
pub fn image_from_env(variable: &str) -> (String, String) {
    let image = command::variable(variable);
    let (repository, tag) = image.rsplit_once(':').unwrap();
    (repository.to_owned(), tag.to_owned())
}

/// Writes a kustomization that uses the test cluster's images. `resource` is a path in the
/// repository, and `components` names directories in `deploy/components`.
pub fn write(
    directory: &Path,
    namespace: &str,
    resource: &str,
    components: &[&str],
    patches: Value,
) {
    let components: Vec<String> = components
        .iter()
        .map(|name| relative(directory, &format!("deploy/components/{name}")))
        .collect();
    let images = [
        ("convene", image_from_env("CONVENE_IMAGE")),
        ("hashicorp/consul", image_from_env("CONSUL_IMAGE")),
    ]
    .map(|(name, (new_name, tag))| json!({"name": name, "newName": new_name, "newTag": tag}));
    let kustomization = json!({
        "namespace": namespace,
        "resources": [relative(directory, resource)],
        "components": components,
        "images": images,
        "patches": patches,
    });
    fs::create_dir_all(directory).unwrap();
    fs::write(
        directory.join("kustomization.yaml"),
        kustomization.to_string(),
    )
    .unwrap();
}
