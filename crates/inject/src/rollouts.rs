//! The steps that the restart of the servers calls for.

use crate::read::Servers;
use crate::steps::{Step, StepOrder};
use crate::values::name;
use serde_json::Value;

/// A StatefulSet whose servers restart when the output is applied.
pub struct Rollout {
    stateful_set: String,
    /// `None` if the manifest does not show it.
    datacenter: Option<String>,
    snapshot_guide: &'static str,
}

impl Rollout {
    /// Returns `None` if the StatefulSet `after` has the same Pod template as before.
    pub fn of(servers: &Servers, after: &Value) -> Option<Self> {
        let agent = &servers.agent;
        let is_shown = agent.has_all_config || agent.config.text("datacenter").is_some();
        let datacenter = agent.config.datacenter();
        (servers.set["spec"]["template"] != after["spec"]["template"]).then(|| Self {
            stateful_set: name(after).to_owned(),
            datacenter: (is_shown && !datacenter.contains('$')).then_some(datacenter),
            snapshot_guide: servers.guide("docs/statefulset.md#3-take-a-snapshot"),
        })
    }

    fn may_share_cluster(&self, other: &Self) -> bool {
        self.datacenter.is_none()
            || other.datacenter.is_none()
            || self.datacenter == other.datacenter
    }
}

pub fn steps(rollouts: &[Rollout]) -> Vec<Step> {
    let Some(first) = rollouts.first() else {
        return Vec::new();
    };
    let backup = format!(
        "If the servers are running, they will restart, so check them with `convene doctor` and \
         save a snapshot: {}",
        first.snapshot_guide
    );
    [(StepOrder::Preparation, backup.into())]
        .into_iter()
        .chain(sequence_step(rollouts))
        .collect()
}

/// Warns if applying the output would restart several StatefulSets of one cluster concurrently.
/// Each has its own rollout and its own restart lock, so nothing makes one wait for another.
fn sequence_step(rollouts: &[Rollout]) -> Option<Step> {
    let mut names: Vec<&str> = rollouts
        .iter()
        .filter(|one| {
            rollouts
                .iter()
                .filter(|it| it.may_share_cluster(one))
                .count()
                > 1
        })
        .map(|rollout| rollout.stateful_set.as_str())
        .collect();
    names.sort_unstable();
    (!names.is_empty()).then(|| {
        let text = format!(
            "The StatefulSets {} may be one cluster, and one apply would restart them together. \
             Apply the other objects first, and then the StatefulSets one at a time, each once \
             the previous rollout is complete: docs/statefulset.md#4-apply",
            names.join(", ")
        );
        (StepOrder::Apply, text.into())
    })
}
