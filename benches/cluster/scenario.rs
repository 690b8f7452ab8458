//! The ways in which the benchmark disturbs the servers.

use serde_json::json;
use std::time::Duration;
use support::bench::env_or;
use support::command::variable;
use support::namespace::TestNamespace;

pub const SERVERS: usize = 3;
/// How long a drained node stays cordoned.
const CORDON_TIME: Duration = Duration::from_secs(12);

/// The measurements, in execution order. Those after a formation reuse its cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ClusterScenario {
    Formation,
    /// All objects and volumes are deleted, and the objects are immediately reapplied in the same
    /// namespace.
    FormationAgain,
    RollingRestart,
    /// A server's node is drained and later uncordoned.
    Drain,
    /// The leader crashes, and its Pod is replaced.
    OneKilled,
    TwoKilled,
    TwoDeleted,
    AllDeleted,
    AllKilled,
    /// A follower crashes, and returns with a new PVC.
    DiskLost,
    /// The last server crashes while it is scaled down, so it cannot leave. Once the others have
    /// removed it, the StatefulSet is scaled up again.
    ScaledDown,
    /// Each server is down for longer, as during an image pull.
    SlowRestart,
    /// All objects but the volumes are deleted, and applied again as soon as the Pods are gone.
    InstalledAgain,
}

pub const ROWS: [ClusterScenario; 13] = [
    ClusterScenario::Formation,
    ClusterScenario::FormationAgain,
    ClusterScenario::RollingRestart,
    ClusterScenario::Drain,
    ClusterScenario::OneKilled,
    ClusterScenario::TwoKilled,
    ClusterScenario::TwoDeleted,
    ClusterScenario::AllDeleted,
    ClusterScenario::AllKilled,
    ClusterScenario::DiskLost,
    ClusterScenario::ScaledDown,
    ClusterScenario::SlowRestart,
    ClusterScenario::InstalledAgain,
];

impl ClusterScenario {
    pub fn is_formation(self) -> bool {
        matches!(self, Self::Formation | Self::FormationAgain)
    }

    pub fn removes_a_server(self) -> bool {
        matches!(self, Self::DiskLost | Self::ScaledDown)
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Formation => "formation",
            Self::FormationAgain => "formation again",
            Self::RollingRestart => "rolling restart",
            Self::Drain => "node drained",
            Self::OneKilled => "one killed",
            Self::TwoKilled => "two killed",
            Self::TwoDeleted => "two deleted",
            Self::AllDeleted => "all deleted",
            Self::AllKilled => "all killed",
            Self::DiskLost => "disk lost",
            Self::ScaledDown => "scaled down",
            Self::SlowRestart => "slow restart",
            Self::InstalledAgain => "installed again",
        }
    }
}

pub fn disturb(servers: &TestNamespace, manifest: &str, row: ClusterScenario) {
    match row {
        ClusterScenario::Formation | ClusterScenario::FormationAgain => {}
        ClusterScenario::RollingRestart => servers.restart(),
        ClusterScenario::Drain => servers.drain(1, CORDON_TIME),
        ClusterScenario::OneKilled => servers.crash(&[servers.leader()]),
        ClusterScenario::TwoKilled => servers.crash(&[0, 1]),
        ClusterScenario::TwoDeleted => servers.delete(&[0, 1]),
        ClusterScenario::AllDeleted => servers.delete(&[0, 1, 2]),
        ClusterScenario::AllKilled => servers.crash(&[0, 1, 2]),
        ClusterScenario::DiskLost => {
            let follower = (servers.leader() + 1) % SERVERS;
            servers.kubectl(&format!(
                "delete pvc data-{} --wait=false",
                servers.pod(follower)
            ));
            servers.crash(&[follower]);
        }
        ClusterScenario::ScaledDown => {
            servers.scale(SERVERS - 1);
            servers.crash(&[SERVERS - 1]);
            servers.wait_for_cluster(SERVERS - 1);
            servers.scale(SERVERS);
        }
        ClusterScenario::SlowRestart => {
            let command = json!(["sleep", pod_delay_s().to_string()]);
            let wait =
                json!({"name": "slow", "image": variable("CONSUL_IMAGE"), "command": command});
            servers.patch(json!({"template": {"spec": {"initContainers": [wait]}}}));
        }
        ClusterScenario::InstalledAgain => {
            servers.delete_manifest(manifest);
            servers.apply_manifest(manifest);
        }
    }
}

/// How many seconds longer each Pod takes to start in a slow restart.
pub fn pod_delay_s() -> u32 {
    env_or("CONVENE_BENCH_POD_DELAY", 40)
}
