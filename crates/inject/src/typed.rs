//! Converts the objects around one StatefulSet into Kubernetes' types, for [`convene_pod`] to read.

use crate::values::{items, may_share_namespace, name, references};
use convene_pod::{Agent, CommandLine, runs_consul, runs_other_agent};
use k8s_openapi::api::apps::v1::StatefulSetSpec;
use k8s_openapi::api::core::v1::{ConfigMap, Service};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// A manifest's ConfigMaps by name, each with its position. Searching the manifest for every
/// workload would take quadratic time.
pub struct ConfigMaps<'a>(BTreeMap<&'a str, Vec<(usize, &'a Value)>>);

/// A StatefulSet's spec, and the ConfigMaps that it refers to.
pub struct TypedObjects {
    pub spec: StatefulSetSpec,
    pub config_maps: Vec<ConfigMap>,
    /// Empty until [`Self::add_services`], which only servers need.
    pub services: Vec<Service>,
}

impl<'a> ConfigMaps<'a> {
    pub fn of(manifest: &'a [Value]) -> Self {
        let mut by_name = BTreeMap::<_, Vec<_>>::new();
        for (position, object) in manifest.iter().enumerate() {
            if object["kind"] == "ConfigMap" {
                by_name
                    .entry(name(object))
                    .or_default()
                    .push((position, object));
            }
        }
        Self(by_name)
    }

    /// Returns the ConfigMaps that a workload refers to, in the manifest's order.
    fn used_by(&self, set: &Value) -> impl Iterator<Item = &'a Value> {
        let by_position: BTreeMap<usize, &Value> =
            references(&set["spec"]["template"]["spec"], "configMap")
                .into_iter()
                .filter_map(|name| self.0.get(name))
                .flatten()
                .filter(|(_, object)| may_share_namespace(object, set))
                .copied()
                .collect();
        by_position.into_values()
    }
}

impl TypedObjects {
    /// Reads only the spec of a workload that has no sign of Consul, because a manifest may have
    /// hundreds of those.
    pub fn read(set: &Value, config_maps: &ConfigMaps) -> Self {
        let mut objects = Self {
            spec: typed(&set["spec"]),
            config_maps: Vec::new(),
            services: Vec::new(),
        };
        if workload_has_sign_of_consul(set) {
            objects.config_maps = config_maps.used_by(set).map(typed).collect();
        }
        objects
    }

    /// Adds the Services of the StatefulSet's namespace.
    pub fn add_services(&mut self, set: &Value, manifest: &[Value]) {
        for object in manifest {
            if object["kind"] == "Service" && may_share_namespace(object, set) {
                self.services.push(typed(object));
            }
        }
    }

    pub fn agent(&self, container_index: usize) -> Option<Agent<'_>> {
        let pod = self.spec.template.spec.as_ref()?;
        let container = pod.containers.get(container_index)?;
        Some(Agent::read(pod, container, &self.config_maps))
    }

    /// Whether a container runs Consul, or an agent from an unknown image.
    pub fn may_run_consul(&self) -> bool {
        let pods = self.spec.template.spec.iter();
        pods.flat_map(|pod| &pod.containers).any(|container| {
            runs_consul(container)
                || CommandLine::of(container).has_word("agent") && !runs_other_agent(container)
        })
    }

    pub fn service(&self, name: &str) -> Option<&Service> {
        let mut services = self.services.iter();
        services.find(|service| service.metadata.name.as_deref() == Some(name))
    }
}

/// Whether any container of a workload may run Consul. It is much faster than reading the workload.
pub fn workload_has_sign_of_consul(workload: &Value) -> bool {
    items(&workload["spec"]["template"]["spec"]["containers"]).any(has_sign_of_consul)
}

/// A quick test that errs towards yes. A container with a renamed image and a start script still
/// has convene's environment variables or its hook.
fn has_sign_of_consul(container: &Value) -> bool {
    let text = |field: &str| container[field].to_string().to_lowercase();
    let command = ["name", "image", "command", "args"].map(text).concat();
    command.contains("consul")
        || command.contains("agent")
        || container.to_string().to_lowercase().contains("convene")
}

/// Converts a value, skipping the parts that do not fit the type. A manifest may still contain
/// placeholders, such as `replicas: ${REPLICAS}`.
pub fn typed<T: DeserializeOwned + Default>(value: &Value) -> T {
    valid_part(value, &|part| T::deserialize(part).is_ok())
        .and_then(|part| T::deserialize(&part).ok())
        .unwrap_or_default()
}

fn valid_part(value: &Value, is_valid: &dyn Fn(&Value) -> bool) -> Option<Value> {
    if is_valid(value) {
        return Some(value.clone());
    }
    let part = match value {
        Value::Object(fields) => fields
            .iter()
            .filter_map(|(key, field)| {
                let part = valid_part(field, &|part| is_valid(&json!({ key: part })))?;
                Some((key.clone(), part))
            })
            .collect(),
        Value::Array(items) => items
            .iter()
            .filter_map(|item| valid_part(item, &|part| is_valid(&json!([part]))))
            .collect(),
        // A quantity, such as `cpu: 0.5`, is a string in Kubernetes' types.
        Value::Number(number) => Value::String(number.to_string()),
        Value::Null | Value::Bool(_) | Value::String(_) => return None,
    };
    is_valid(&part).then_some(part)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Converting every object for every workload would take quadratic time.
    #[test]
    fn unrelated_objects_are_not_converted() {
        let manifest = [
            ("ConfigMap", "mounted"),
            ("ConfigMap", "other"),
            ("Service", "a"),
        ]
        .map(|(kind, name)| json!({"kind": kind, "metadata": {"name": name}}));
        for (kind, image, expected) in [
            ("StatefulSet", "consul", (1, 0)),
            ("StatefulSet", "redis", (0, 0)),
            ("Deployment", "consul", (1, 0)),
        ] {
            let pod = json!({
                "containers": [{"image": image, "env": [{"name": "CONSUL_HTTP_ADDR"}]}],
                "volumes": [{"configMap": {"name": "mounted"}}],
            });
            let set = json!({"kind": kind, "spec": {"template": {"spec": pod}}});
            let mut objects = TypedObjects::read(&set, &ConfigMaps::of(&manifest));
            assert_eq!(
                (objects.config_maps.len(), objects.services.len()),
                expected,
                "{set}"
            );
            objects.add_services(&set, &manifest);
            assert_eq!(objects.services.len(), 1, "{set}");
        }
    }
}
