//! Converts the objects around one StatefulSet into Kubernetes' types, for [`convene_pod`] to read.

use crate::values::may_share_namespace;
use convene_kubernetes::parse;
use convene_pod::Agent;
use k8s_openapi::api::apps::v1::StatefulSetSpec;
use k8s_openapi::api::core::v1::{ConfigMap, Service};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

/// A StatefulSet's spec, and the ConfigMaps and Services of its namespace.
pub struct TypedObjects {
    pub spec: StatefulSetSpec,
    pub config_maps: Vec<ConfigMap>,
    pub services: Vec<Service>,
}

impl TypedObjects {
    pub fn read(set: &Value, manifest: &[Value]) -> Self {
        let of_kind = |kind: &'static str| {
            manifest
                .iter()
                .filter(move |object| object["kind"] == kind && may_share_namespace(object, set))
        };
        Self {
            spec: convert(&set["spec"], parse::stateful_set_spec),
            config_maps: of_kind("ConfigMap")
                .map(|it| convert(it, parse::config_map))
                .collect(),
            services: of_kind("Service")
                .map(|it| convert(it, parse::service))
                .collect(),
        }
    }

    pub fn agent(&self, container_index: usize) -> Option<Agent<'_>> {
        let pod = self.spec.template.spec.as_ref()?;
        let container = pod.containers.get(container_index)?;
        Some(Agent::read(pod, container, &self.config_maps))
    }

    pub fn service(&self, name: &str) -> Option<&Service> {
        let mut services = self.services.iter();
        services.find(|service| service.metadata.name.as_deref() == Some(name))
    }
}

/// Converts a value, skipping the parts that do not fit the type. A manifest may still contain
/// placeholders, such as `replicas: ${REPLICAS}`.
pub fn typed<T: DeserializeOwned + Default>(value: &Value) -> T {
    // Parse text as the Kubernetes client does. `from_value` would compile every type once more.
    convert(value, |json| serde_json::from_str(json))
}

fn convert<T: Default>(value: &Value, parse: fn(&str) -> serde_json::Result<T>) -> T {
    let parse = |value: &Value| parse(&value.to_string()).ok();
    valid_part(value, &|value| parse(value).is_some())
        .and_then(|value| parse(&value))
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
