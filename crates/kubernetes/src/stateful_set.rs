//! Names derived from a StatefulSet: its Pods, their ordinals, its cluster marker and its restart
//! lock.

use k8s_openapi::api::apps::v1::StatefulSet;
use std::ops::Range;

/// The largest name suffix that is treated as an ordinal. The random suffix of a Deployment's or
/// DaemonSet's Pod can be all digits too, but it has five characters, so this limit excludes it.
const MAX_ORDINAL: u32 = 9999;

/// A Pod's StatefulSet and its ordinal in it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ordinal {
    pub stateful_set: String,
    pub number: u32,
}

impl Ordinal {
    /// Parses a Pod name of the form `<statefulset>-<ordinal>`.
    pub fn of_pod(name: &str) -> Option<Self> {
        let (stateful_set, digits) = name
            .rsplit_once('-')
            .filter(|(stateful_set, _)| !stateful_set.is_empty())?;
        let number = digits
            .parse()
            .ok()
            .filter(|number: &u32| *number <= MAX_ORDINAL && number.to_string() == digits)?;
        Some(Self {
            stateful_set: stateful_set.to_owned(),
            number,
        })
    }
}

/// The ordinals of the Pods that a StatefulSet should have.
pub fn ordinals(stateful_set: &StatefulSet) -> Range<u32> {
    let spec = stateful_set.spec.as_ref();
    let start = spec
        .and_then(|spec| spec.ordinals.as_ref()?.start)
        .and_then(|start| u32::try_from(start).ok())
        .unwrap_or(0);
    let replicas = spec
        .and_then(|spec| spec.replicas)
        .and_then(|count| count.try_into().ok());
    start..start.saturating_add(replicas.unwrap_or(1))
}

/// The names of the Pods that the StatefulSet `name` should have.
pub fn pod_names(name: &str, stateful_set: &StatefulSet) -> Vec<String> {
    ordinals(stateful_set)
        .map(|ordinal| format!("{name}-{ordinal}"))
        .collect()
}

/// Returns the name of the cluster marker, the ConfigMap that records that a cluster has formed.
pub fn marker_name(stateful_set: &str) -> String {
    format!("{stateful_set}-cluster")
}

/// Returns the name of the restart lock, the Lease that lets only one server restart at a time.
pub fn lock_name(stateful_set: &str) -> String {
    format!("{stateful_set}-restart")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ordinal_is_parsed_from_the_pod_name() {
        let parse = |name: &str| {
            Ordinal::of_pod(name).map(|ordinal| (ordinal.stateful_set, ordinal.number))
        };
        assert_eq!(
            parse("consul-server-12"),
            Some(("consul-server".to_owned(), 12))
        );
        for name in [
            "consul",
            "consul-01",
            "-1",
            "consul-x",
            "consul-1-5d8f9c7b6d-24567",
        ] {
            assert_eq!(parse(name), None, "{name}");
        }
    }
}
