//! The spec of the servers' StatefulSet.

use convene_pod::volumes::claim_template_names;
use convene_pod::{Image, agent_container, arguments};
use k8s_openapi::api::apps::v1::StatefulSetSpec;
use k8s_openapi::api::core::v1::{Container, PodSpec};
use serde::Deserialize;
use serde_json::Value;

/// The arguments that Consul's image uses if the manifest has none.
const DEFAULT_ARGS: [&str; 4] = ["agent", "-dev", "-client", "0.0.0.0"];

/// A StatefulSet's spec as JSON, and the typed parts that are derived from it. Other modules get
/// read-only access, so that they cannot disagree.
#[derive(Debug, Clone, Default)]
pub struct Manifest {
    json: Value,
    pub(super) spec: StatefulSetSpec,
    pub(super) pod_spec: PodSpec,
    pub(super) container: Container,
}

impl Manifest {
    pub fn parse(json: Value) -> serde_json::Result<Self> {
        let spec: Option<StatefulSetSpec> = Option::deserialize(&json)?;
        Ok(Self::derive(json, spec.unwrap_or_default()))
    }

    pub fn of(spec: StatefulSetSpec) -> Self {
        Self::derive(serde_json::json!(spec), spec)
    }

    fn derive(json: Value, mut spec: StatefulSetSpec) -> Self {
        spec.service_name.take_if(|name| name.is_empty());
        let pod_spec = spec.template.spec.clone().unwrap_or_default();
        let mut container = agent_container(&pod_spec, &claim_template_names(&spec))
            .cloned()
            .unwrap_or_default();
        if arguments(&container).is_empty() && Image::of(&container).is_official() {
            container.args = Some(DEFAULT_ARGS.map(str::to_owned).to_vec());
        }
        Self {
            json,
            spec,
            pod_spec,
            container,
        }
    }

    /// Includes the fields that are newer than [`StatefulSetSpec`]. Whatever is written back to
    /// Kubernetes must be copied from here.
    pub fn json(&self) -> &Value {
        &self.json
    }
}
