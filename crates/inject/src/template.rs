//! Provides the chart's objects, which `make reference` writes to `objects.yaml`.

use super::values::name;
use super::yaml::{parse, split_documents};
use serde_json::Value;
use std::sync::LazyLock;

/// The name of the StatefulSet that the objects in `objects.yaml` belong to.
pub const TEMPLATE_SET: &str = "consul-server";
/// The name of the Role and the RoleBinding for fast failover.
pub const TEMPLATE_FAILOVER: &str = "consul-server-failover";
/// The name of the per-Pod Service.
pub const TEMPLATE_SERVICE: &str = "consul-server-0";

/// Returns an object from `objects.yaml`.
#[expect(clippy::expect_used)]
pub fn template(kind: &str, object_name: &str) -> &'static Value {
    // INVARIANT: the file is compiled in, and the tests build each of its objects.
    static TEMPLATES: LazyLock<Vec<Value>> = LazyLock::new(|| {
        split_documents(include_str!("objects.yaml"))
            .into_iter()
            .map(|document| parse(document, 0))
            .collect::<Result<_, _>>()
            .expect("objects.yaml is valid")
    });
    TEMPLATES
        .iter()
        .find(|object| object["kind"] == kind && name(object) == object_name)
        .expect("objects.yaml has this object")
}
