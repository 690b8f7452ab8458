//! [`View`], the point-in-time state of a cluster, which all checks and rescue rules read.

use super::objects::Objects;
use super::server::{ExternalServer, PodState, Server};
use crate::agent::{AgentState, RuntimeConfig};
use crate::kubectl::Kubectl;
use convene_pod::checks::{Mistake, pod_without_volume};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// Everything that was observed about a cluster at one time.
#[derive(Debug, Clone, Default)]
pub struct View {
    pub kubectl: Kubectl,
    /// The name of the StatefulSet.
    pub name: String,
    /// When the view was collected. Checks use this instead of the clock, so that they stay pure.
    pub now: Timestamp,
    /// One server for each of the StatefulSet's replicas.
    pub servers: Vec<Server>,
    /// Servers outside the replica range that still have a PVC or a Pod.
    pub outside_replica_range: Vec<Server>,
    /// The Pods that may run voters outside this StatefulSet. Only `rescue` collects them, and only
    /// while no server reports a leader.
    pub external_servers: Vec<ExternalServer>,
    pub first_ordinal: u32,
    pub has_claim_templates: bool,
    /// Whether the cluster marker exists: the ConfigMap in which convene records that a cluster has
    /// formed. `None` if that is unknown.
    pub has_marker: Option<bool>,
    pub rollout: Rollout,
    /// The record of a rescue that is in progress or did not finish.
    pub rescue_record: Option<RescueRecord>,
    pub objects: Objects,
}

/// The revisions of the StatefulSet.
#[derive(Debug, Clone, Default)]
pub struct Rollout {
    /// The revision of the last completed rollout.
    pub current: Option<String>,
    /// The revision of the current Pod template (`status.updateRevision`).
    pub newest: Option<String>,
    /// The sequence number of each known ControllerRevision, by its name.
    pub numbers: BTreeMap<String, i64>,
    /// Whether the update strategy is `OnDelete`.
    pub is_on_delete: bool,
    /// Whether a rolling update has a `partition`, so that it skips the lower ordinals.
    pub has_partition: bool,
}

/// The StatefulSet annotation that records who is running a rescue, its completed steps, and what
/// to restore afterwards.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct RescueRecord {
    /// The operator, as `user@host`.
    pub by: String,
    /// When the rescue began its latest step.
    pub at: Timestamp,
    /// The milestones that the rescue has reached, meaning the completed steps that it must
    /// remember if it is interrupted.
    pub done: BTreeSet<String>,
    /// The StatefulSet's update strategy before the rescue.
    pub strategy: Value,
    /// The servers that the rescue has emptied or seen empty.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub emptied: BTreeSet<String>,
    /// Whether the rescue has exited with no command in flight, so that another operator may resume
    /// it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub released: bool,
}

impl RescueRecord {
    pub const ANNOTATION: &str = "convene.dev/rescue";

    /// When [`Self::emptied`] expires. A later `--lost` is probably about another incident.
    pub fn emptied_expiry(&self) -> Timestamp {
        self.at
            .saturating_add(SignedDuration::from_hours(1))
            .unwrap_or(self.at)
    }
}

impl View {
    /// Whether the data is known to outlive both the running Pods and their replacements.
    pub fn keeps_data(&self) -> bool {
        self.objects.keeps_data()
            && self
                .servers
                .iter()
                .all(|server| self.missing_volume(server).is_none())
    }

    /// Reports a running server whose own Pod has no persistent volume for its data.
    pub fn missing_volume(&self, server: &Server) -> Option<Mistake> {
        let pod = server
            .pod
            .as_ref()
            .filter(|_| server.state == PodState::Running)?;
        let mut agent = self.objects.pod_agent(pod)?;
        let data_dir = server.settings.absolute_data_dir().map(str::to_owned);
        agent.data_dir = data_dir.or(agent.data_dir);
        pod_without_volume(&agent)
    }

    /// All servers, including those outside the replica range.
    pub fn all_servers(&self) -> impl Iterator<Item = &Server> {
        self.servers.iter().chain(&self.outside_replica_range)
    }

    pub fn all_servers_mut(&mut self) -> impl Iterator<Item = &mut Server> {
        self.servers
            .iter_mut()
            .chain(&mut self.outside_replica_range)
    }

    /// The replica count that also starts the servers outside the replica range. `None` if there
    /// are no such servers.
    pub fn replicas_for_all_servers(&self) -> Option<usize> {
        if self.outside_replica_range.is_empty() {
            return None;
        }
        let last_ordinal = self.all_servers().map(|server| server.ordinal).max()?;
        Some(last_ordinal.saturating_sub(self.first_ordinal) as usize + 1)
    }

    pub fn server(&self, name: &str) -> Option<&Server> {
        self.all_servers().find(|server| server.name == name)
    }

    /// The servers whose agents responded.
    pub fn agents(&self) -> impl Iterator<Item = (&Server, &AgentState)> {
        self.all_servers()
            .filter_map(|server| Some((server, server.agent.get()?)))
    }

    pub fn runtime_configs(&self) -> impl Iterator<Item = &RuntimeConfig> {
        self.agents().flat_map(|(_, agent)| &agent.runtime_config)
    }

    /// The Pods of the StatefulSet's servers.
    pub fn pods(&self) -> impl Iterator<Item = &Pod> {
        self.servers.iter().flat_map(|server| &server.pod)
    }

    /// The servers whose agents responded and have been part of a cluster.
    pub fn servers_with_data(&self) -> impl Iterator<Item = &Server> {
        self.all_servers().filter(|server| server.has_data())
    }

    /// Returns the StatefulSet in `kubectl` notation.
    pub fn stateful_set_ref(&self) -> String {
        format!("statefulset/{}", self.name)
    }

    /// Returns the StatefulSet's servers that match `predicate`.
    pub fn servers_where(&self, predicate: impl Fn(&Server) -> bool) -> Vec<&Server> {
        self.servers
            .iter()
            .filter(|server| predicate(server))
            .collect()
    }

    /// Returns the names of the StatefulSet's servers that match `predicate`.
    pub fn server_names_where(&self, predicate: impl Fn(&Server) -> bool) -> Vec<&str> {
        let servers = self.servers.iter().filter(|server| predicate(server));
        servers.map(|server| server.name.as_str()).collect()
    }

    /// Whether `time` is less than `age` ago.
    pub fn is_within(&self, age: SignedDuration, time: Timestamp) -> bool {
        self.now.duration_since(time) < age
    }

    /// Returns the servers that an unfinished rescue has recently emptied or seen empty.
    pub fn emptied_by_rescue(&self) -> BTreeSet<String> {
        match &self.rescue_record {
            Some(record) if self.now < record.emptied_expiry() => record.emptied.clone(),
            _ => BTreeSet::new(),
        }
    }

    /// Returns the update strategy that a rescue replaced with `OnDelete` and has not restored.
    pub fn paused_strategy(&self) -> Option<&Value> {
        let strategy = &self.rescue_record.as_ref()?.strategy;
        (self.rollout.is_on_delete && strategy.get("type")? != "OnDelete").then_some(strategy)
    }
}
