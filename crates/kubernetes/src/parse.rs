//! Parses the large Kubernetes types from JSON.
//!
//! Generic code is compiled in the first crate that needs it, and only that crate's dependents
//! reuse it. Without these functions, each tool would add its own copy of a Pod's parser to the
//! binary.

use k8s_openapi::api::apps::v1::StatefulSetSpec;
use k8s_openapi::api::core::v1::{ConfigMap, Service};
use serde_json::{Result, from_str};

#[inline(never)]
pub fn stateful_set_spec(json: &str) -> Result<StatefulSetSpec> {
    from_str(json)
}

#[inline(never)]
pub fn service(json: &str) -> Result<Service> {
    from_str(json)
}

#[inline(never)]
pub fn config_map(json: &str) -> Result<ConfigMap> {
    from_str(json)
}
