//! Resolves a container's environment variables.

use k8s_openapi::api::core::v1::{ConfigMap, Container};
use std::collections::BTreeMap;

/// The environment variables that a manifest sets in a container.
#[derive(Default)]
pub struct Environment<'a> {
    /// A value is `None` if it is unknown, for example because it comes from a Secret.
    pub variables: BTreeMap<String, Option<&'a str>>,
    /// Whether `envFrom` may set further variables.
    pub is_partial: bool,
}

impl<'a> Environment<'a> {
    pub fn of(container: &'a Container, config_maps: &'a [ConfigMap]) -> Self {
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
                environment.variables.insert(name, Some(value));
            }
        }
        for variable in container.env.iter().flatten() {
            let value = match &variable.value_from {
                None => Some(variable.value.as_deref().unwrap_or_default()),
                Some(source) => source.config_map_key_ref.as_ref().and_then(|reference| {
                    let map = find_config_map(config_maps, &reference.name)?;
                    Some(map.data.as_ref()?.get(&reference.key)?.as_str())
                }),
            };
            environment.variables.insert(variable.name.clone(), value);
        }
        environment
    }

    /// Returns a variable's value unless it is unset or empty. An unknown value reads `$NAME`, as
    /// it would in a script.
    pub fn get(&self, name: &str) -> Option<String> {
        match self.variables.get(name)? {
            Some("") => None,
            Some(value) => Some((*value).to_owned()),
            None => Some(format!("${name}")),
        }
    }

    /// Replaces each `$(NAME)` whose value is known, as the kubelet does.
    pub fn expand(&self, argument: &str) -> String {
        let mut argument = argument.to_owned();
        for (name, value) in &self.variables {
            if let Some(value) = value {
                argument = argument.replace(&format!("$({name})"), value);
            }
        }
        argument
    }
}

pub fn find_config_map<'a>(config_maps: &'a [ConfigMap], name: &str) -> Option<&'a ConfigMap> {
    config_maps
        .iter()
        .find(|map| map.metadata.name.as_deref() == Some(name))
}
