//! Reads a StatefulSet without losing the fields that are newer than the `k8s_openapi` types.

use super::view_of;
use crate::model::{Manifest, View};
use convene_kubernetes::{Error, Kube};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::{Metadata, NamespaceResourceScope, Resource};
use kube::api::ObjectMeta;
use serde::{Deserialize, Deserializer, Serialize, de};
use serde_json::Value;

/// Reads a StatefulSet, and builds a view from it alone. `None` if it does not exist.
pub async fn fetch_view(kube: &Kube, name: &str) -> Result<Option<View>, Error> {
    let Some(fetched) = kube.get::<FetchedStatefulSet>(name).await? else {
        return Ok(None);
    };
    let mut view = view_of(fetched.object);
    view.objects.manifest = fetched.manifest;
    Ok(Some(view))
}

#[derive(Debug, Clone, Serialize)]
struct FetchedStatefulSet {
    #[serde(flatten)]
    object: StatefulSet,
    #[serde(skip)]
    manifest: Manifest,
}

impl<'de> Deserialize<'de> for FetchedStatefulSet {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let json = Value::deserialize(deserializer)?;
        Ok(Self {
            object: StatefulSet::deserialize(&json).map_err(de::Error::custom)?,
            manifest: Manifest::parse(json.get("spec").cloned().unwrap_or_default())
                .map_err(de::Error::custom)?,
        })
    }
}

impl Resource for FetchedStatefulSet {
    const API_VERSION: &str = StatefulSet::API_VERSION;
    const GROUP: &str = StatefulSet::GROUP;
    const KIND: &str = StatefulSet::KIND;
    const VERSION: &str = StatefulSet::VERSION;
    const URL_PATH_SEGMENT: &str = StatefulSet::URL_PATH_SEGMENT;
    type Scope = NamespaceResourceScope;
}

impl Metadata for FetchedStatefulSet {
    type Ty = ObjectMeta;

    fn metadata(&self) -> &ObjectMeta {
        &self.object.metadata
    }

    fn metadata_mut(&mut self) -> &mut ObjectMeta {
        &mut self.object.metadata
    }
}
