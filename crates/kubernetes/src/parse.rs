//! Parses the large Kubernetes types from JSON, with only one copy of each parser in the binary.
//!
//! Generic code is compiled in the first crate that needs it, and only that crate's dependents
//! reuse it. Without these functions, each tool would add its own copy of a Pod's parser to the
//! binary.

use k8s_openapi::api::apps::v1::StatefulSetSpec;
use k8s_openapi::api::core::v1::{ConfigMap, Pod, Service};
use k8s_openapi::{Metadata, NamespaceResourceScope, Resource};
use kube::api::ObjectMeta;
use kube::runtime::watcher::Event;
use serde::de::{Deserialize, Deserializer, Error};
use serde_json::{Value, from_str};

#[inline(never)]
pub fn stateful_set_spec(json: &str) -> serde_json::Result<StatefulSetSpec> {
    from_str(json)
}

#[inline(never)]
pub fn service(json: &str) -> serde_json::Result<Service> {
    from_str(json)
}

#[inline(never)]
pub fn config_map(json: &str) -> serde_json::Result<ConfigMap> {
    from_str(json)
}

/// A Pod in a watch event. serde buffers the object of such an event in an intermediate value, and
/// deserializes the Pod from that buffer. The buffer is a different `Deserializer` type than the
/// JSON parser, so the generic code for every type in a Pod would be compiled a second time.
/// Converting the object back to JSON text and parsing that reuses the code for ordinary requests.
#[derive(Debug, Clone)]
pub(crate) struct WatchedPod(Pod);

impl WatchedPod {
    pub fn into_pod_event(event: Event<Self>) -> Event<Pod> {
        match event {
            Event::Apply(Self(pod)) => Event::Apply(pod),
            Event::Delete(Self(pod)) => Event::Delete(pod),
            Event::Init => Event::Init,
            Event::InitApply(Self(pod)) => Event::InitApply(pod),
            Event::InitDone => Event::InitDone,
        }
    }
}

impl<'de> Deserialize<'de> for WatchedPod {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = Value::deserialize(deserializer)?.to_string();
        from_str(&text).map(Self).map_err(Error::custom)
    }
}

impl Resource for WatchedPod {
    const API_VERSION: &str = Pod::API_VERSION;
    const GROUP: &str = Pod::GROUP;
    const KIND: &str = Pod::KIND;
    const VERSION: &str = Pod::VERSION;
    const URL_PATH_SEGMENT: &str = Pod::URL_PATH_SEGMENT;
    type Scope = NamespaceResourceScope;
}

impl Metadata for WatchedPod {
    type Ty = ObjectMeta;

    fn metadata(&self) -> &ObjectMeta {
        &self.0.metadata
    }

    fn metadata_mut(&mut self) -> &mut ObjectMeta {
        &mut self.0.metadata
    }
}
