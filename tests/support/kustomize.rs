//! Writes kustomizations for the manifests of this repository.

use crate::command::{self, repository};
use convene_consul::Version;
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

/// The setting that `docs/upgrade.md` recommends for Consul 2, which closes idle connections.
pub const KEEP_IDLE_CONNECTIONS: &str = r#"limits { rpc_handshake_timeout = "0s" }"#;

/// Whether the tested Consul needs [`KEEP_IDLE_CONNECTIONS`].
pub fn closes_idle_connections() -> bool {
    image_from_env("CONSUL_IMAGE").1.starts_with("2.")
}

/// Whether the tested Consul accepts `acl.tokens.dns`.
pub fn has_dns_token() -> bool {
    let (_, tag) = image_from_env("CONSUL_IMAGE");
    Version::parse(&tag).is_none_or(Version::has_dns_token)
}

/// Writes a kustomization that uses the test cluster's images. `consul_image` names an
/// environment variable, `resource` a path in the repository, and `components` directories in
/// `deploy/components`, or `init-container`, which only the tests have.
pub fn write(
    directory: &Path,
    namespace: &str,
    consul_image: &str,
    resource: &str,
    components: &[&str],
    patches: Value,
) {
    let components: Vec<String> = components
        .iter()
        .map(|&name| match name {
            "init-container" => relative(directory, "tests/support/components/init-container"),
            _ => relative(directory, &format!("deploy/components/{name}")),
        })
        .collect();
    let images = [
        ("convene", image_from_env("CONVENE_IMAGE")),
        ("hashicorp/consul", image_from_env(consul_image)),
    ]
    .map(|(name, (new_name, tag))| json!({"name": name, "newName": new_name, "newTag": tag}));
    let mut kustomization = json!({
        "namespace": namespace,
        "resources": [relative(directory, resource)],
        "components": components,
        "images": images,
        "patches": patches,
    });
    if resource == "deploy/server" && closes_idle_connections() {
        kustomization["configMapGenerator"] = json!([{
            "name": "consul-server-config",
            "behavior": "merge",
            "literals": [format!("idle-connections.hcl={KEEP_IDLE_CONNECTIONS}")],
        }]);
    }
    fs::create_dir_all(directory).unwrap();
    fs::write(
        directory.join("kustomization.yaml"),
        kustomization.to_string(),
    )
    .unwrap();
}

/// Returns the Helm values that select the test cluster's images, and what their Consul needs.
/// `convene_image` names an environment variable.
pub fn image_values(convene_image: &str) -> String {
    let image = |value: &str, variable: &str| {
        let (repository, tag) = image_from_env(variable);
        format!("{value}.repository={repository},{value}.tag={tag}")
    };
    let mut values = vec![
        image("conveneImage", convene_image),
        image("image", "CONSUL_IMAGE"),
    ];
    if closes_idle_connections() {
        values.push("extraConfig.limits.rpc_handshake_timeout=0s".to_owned());
    }
    values.join(",")
}
