//! Resolves a container's environment variables.

use k8s_openapi::api::core::v1::{ConfigMap, Container, EnvVarSource, Pod};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Linux's limit for one argument or variable, in bytes. Expansion stops there, because variables
/// that refer to each other can grow exponentially.
const MAX_LENGTH: usize = 128 << 10;

/// The environment variables that a manifest sets in a container.
#[derive(Default)]
pub struct Environment {
    /// A value is `None` if it is unknown, for example because it comes from a Secret.
    pub variables: BTreeMap<String, Option<String>>,
    /// Whether `envFrom` may set further variables.
    pub is_partial: bool,
}

impl Environment {
    pub fn of(container: &Container, config_maps: &[ConfigMap]) -> Self {
        Self::read(container, config_maps, &Value::Null)
    }

    /// Also resolves each `fieldRef`, but no ConfigMap.
    pub fn in_pod(container: &Container, pod: &Pod) -> Self {
        Self::read(container, &[], &json!(pod))
    }

    fn read(container: &Container, config_maps: &[ConfigMap], pod: &Value) -> Self {
        let mut environment = Self::default();
        for source in container.env_from.iter().flatten() {
            let reference = source.config_map_ref.as_ref();
            let Some(map) = reference.and_then(|it| find_config_map(config_maps, &it.name)) else {
                environment.is_partial = true;
                continue;
            };
            let prefix = source.prefix.as_deref().unwrap_or_default();
            for (key, value) in map.data.iter().flatten() {
                let name = format!("{prefix}{key}");
                environment.variables.insert(name, Some(value.clone()));
            }
        }
        for variable in container.env.iter().flatten() {
            let value = match &variable.value_from {
                None => Some(environment.expand(variable.value.as_deref().unwrap_or_default())),
                Some(EnvVarSource {
                    field_ref: Some(field),
                    ..
                }) => pod_field(pod, &field.field_path),
                Some(source) => source.config_map_key_ref.as_ref().and_then(|reference| {
                    let map = find_config_map(config_maps, &reference.name)?;
                    map.data.as_ref()?.get(&reference.key).cloned()
                }),
            };
            environment.variables.insert(variable.name.clone(), value);
        }
        environment
    }

    /// Returns a variable's value unless it is unset or empty. An unknown value reads `$NAME`, as
    /// it would in a script.
    pub fn get(&self, name: &str) -> Option<String> {
        match self.variables.get(name)?.as_deref() {
            Some("") => None,
            Some(value) => Some(value.to_owned()),
            None => Some(format!("${name}")),
        }
    }

    /// Replaces each `$(NAME)` whose value is known, and `$$` with `$`, as the kubelet does. The
    /// inserted values are not expanded again.
    pub fn expand(&self, mut text: &str) -> String {
        let mut expanded = String::new();
        while let Some((before, after)) = text.split_once('$')
            && expanded.len() < MAX_LENGTH
        {
            expanded += before;
            if let Some((name, rest)) = after.strip_prefix('(').and_then(|it| it.split_once(')')) {
                match self.variables.get(name) {
                    Some(Some(value)) => expanded += value,
                    _ => expanded.extend(["$(", name, ")"]),
                }
                text = rest;
            } else {
                expanded.push('$');
                text = after.strip_prefix('$').unwrap_or(after);
            }
        }
        expanded + text
    }
}

/// Returns the field of a Pod that a `fieldRef` selects, such as `metadata.labels['app']`.
fn pod_field(pod: &Value, path: &str) -> Option<String> {
    let (path, key) = match path.split_once("['") {
        Some((path, key)) => (path, Some(key.strip_suffix("']")?)),
        None => (path, None),
    };
    let mut names = path.split('.').chain(key);
    let field = names.try_fold(pod, |object, name| object.get(name))?;
    Some(field.as_str()?.to_owned())
}

pub fn find_config_map<'a>(config_maps: &'a [ConfigMap], name: &str) -> Option<&'a ConfigMap> {
    config_maps
        .iter()
        .find(|map| map.metadata.name.as_deref() == Some(name))
}
