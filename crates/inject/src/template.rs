//! Provides the chart's objects, which `make reference` writes to `objects.yaml`.

use super::yaml::{parse, split_documents};
use serde_json::Value;
use std::sync::LazyLock;

/// The name of the StatefulSet that the objects in `objects.yaml` belong to.
pub const TEMPLATE_SET: &str = "consul-server";

/// Returns the object of this kind from `objects.yaml`.
#[expect(clippy::expect_used)]
pub fn template(kind: &str) -> &'static Value {
    // INVARIANT: the file is compiled in, and the tests build an object of every kind.
    static TEMPLATES: LazyLock<Vec<Value>> = LazyLock::new(|| {
        split_documents(include_str!("objects.yaml"))
            .into_iter()
            .map(|document| parse(document, 0))
            .collect::<Result<_, _>>()
            .expect("objects.yaml is valid")
    });
    TEMPLATES
        .iter()
        .find(|object| object["kind"] == kind)
        .expect("objects.yaml has this kind")
}
