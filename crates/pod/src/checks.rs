//! The checks that need only a manifest. `convene doctor` runs them on the live StatefulSet and
//! adds commands that fix them, and `convene inject` runs them on its output.
//!
//! A check must not fire if its outcome depends on something that the manifest does not show.

mod dns;
mod host_path;
mod init;
mod probes;
mod problem;

pub use dns::{discovers_by_api, may_wait_for_dns};
pub use host_path::shared_host_path;
pub use init::{bootstrap_forced, config_not_loaded, hides_config_from_init, init_mismatch};
pub use probes::{convene_probe_port, liveness_probe, probe_port};
pub use problem::Problem;

use crate::agent::{Agent, Form};
use crate::command::CommandLine;
use crate::data::DataVolumes;
use crate::discovery::{DiscoveryService, is_headless, publishes_not_ready};
use crate::volumes::{locate, mount_at};
use convene_consul::config::DEFAULT_DATA_DIR;
use convene_consul::quorum::is_majority;
use k8s_openapi::api::apps::v1::StatefulSetSpec;
use k8s_openapi::api::core::v1::{Container, PodSpec, Service};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use std::fmt;
use std::path::Path;

/// The lowest acceptable CPU limit, in cores. Below it, a throttled leader can miss heartbeats.
const MIN_CPU_LIMIT: f64 = 1.0;

const SAVE_SNAPSHOT: &str = "save a snapshot before you apply any change or restart a server";
/// A restore undoes later writes, and three servers normally copy the data from each other.
const RESTORE_SNAPSHOT: &str =
    "Restore the snapshot afterwards only with fewer than three servers, or if data is missing";
const ADD_VOLUMES_GUIDE: &str = "docs/storage.md#add-volumes";

/// A mistake in a manifest.
#[derive(Debug)]
pub struct Mistake {
    pub check: Problem,
    pub problem: String,
    /// How to correct the manifest, including any precautions for the data.
    pub fix: String,
}

impl Mistake {
    pub fn new(check: Problem, problem: &str, fix: &str) -> Self {
        Self {
            check,
            problem: problem.to_owned(),
            fix: fix.to_owned(),
        }
    }
}

impl fmt::Display for Mistake {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "{}: {}", self.problem, self.fix)
    }
}

/// Finds servers that have a PVC but write their data elsewhere, so that the data only appears to
/// be persistent.
pub fn data_outside_volume(agent: &Agent, stateful_set: &StatefulSetSpec) -> Option<Mistake> {
    let raft_dir = Path::new(agent.data_dir.as_ref()?).join("raft");
    let volumes = DataVolumes::of(agent, stateful_set);
    let claim = volumes.claims.first()?.mount;
    let (volume, path) = (&claim.name, &claim.mount_path);
    (!agent.is_dev() && !volumes.keeps_raft_log()).then(|| {
        Mistake::new(
            Problem::DataNotPersistent,
            &format!(
                "the data is in {}, but the volume {volume} is mounted at {path}",
                raft_dir.display()
            ),
            &format!(
                "{SAVE_SNAPSHOT}. Then set data_dir or -data-dir to {path}, and do not mount \
                 another volume below it. {RESTORE_SNAPSHOT}"
            ),
        )
    })
}

/// Finds servers without a persistent volume for their data.
pub fn data_not_persistent(agent: &Agent, stateful_set: &StatefulSetSpec) -> Option<Mistake> {
    let volumes = DataVolumes::of(agent, stateful_set);
    if volumes.keeps_raft_log() {
        return node_id_not_persistent(agent, &volumes).or_else(|| data_in_image_volume(agent));
    }
    if data_outside_volume(agent, stateful_set).is_some() {
        return None;
    }
    let data_dir = (agent.data_dir.as_deref()).unwrap_or("the data directory of Consul");
    Some(Mistake::new(
        Problem::DataNotPersistent,
        &format!("no persistent volume is mounted at {data_dir}"),
        &format!(
            "{SAVE_SNAPSHOT}. {RESTORE_SNAPSHOT}. Deleting the StatefulSet would erase the data, \
             so give the servers volumes with these steps: {ADD_VOLUMES_GUIDE}"
        ),
    ))
}

/// Finds a persistent volume that holds only the Raft log.
fn node_id_not_persistent(agent: &Agent, volumes: &DataVolumes) -> Option<Mistake> {
    let (data_dir, mount) = (agent.data_dir.as_ref()?, volumes.raft?.mount);
    let (volume, path) = (&mount.name, &mount.mount_path);
    (!volumes.keeps_node_id()).then(|| {
        Mistake::new(
            Problem::DataNotPersistent,
            &format!(
                "the volume {volume} is mounted at {path}, so the node ID in {data_dir} is lost \
                 with the Pod"
            ),
            &format!(
                "{SAVE_SNAPSHOT}. Then mount the volume {volume} at {data_dir} instead, where each \
                 server starts empty. {RESTORE_SNAPSHOT}"
            ),
        )
    })
}

/// Whether the Raft log outlives the Pod with every container runtime.
pub fn keeps_raft_log(agent: &Agent, stateful_set: &StatefulSetSpec) -> bool {
    DataVolumes::of(agent, stateful_set).keeps_raft_log() && data_in_image_volume(agent).is_none()
}

/// Applies the rule of [`data_not_persistent`] to an existing Pod, which keeps its own volumes when
/// the StatefulSet's template changes.
pub fn pod_without_volume(agent: &Agent) -> Option<Mistake> {
    (!keeps_raft_log(agent, &StatefulSetSpec::default())).then(|| {
        Mistake::new(
            Problem::DataNotPersistent,
            "the Pod does not have its data on the StatefulSet's persistent volume yet",
            &format!(
                "{SAVE_SNAPSHOT}. Kubernetes cannot add a claim template to a running Pod, and \
                 may not even replace a lost one until you finish these steps: {ADD_VOLUMES_GUIDE}"
            ),
        )
    })
}

/// Finds a volume that is mounted above the `VOLUME` of Consul's image. containerd and Docker mount
/// a temporary directory there, unless the Pod has a mount at exactly that path. CRI-O does not by
/// default, so the fix keeps the data at the same place on the volume.
pub fn data_in_image_volume(agent: &Agent) -> Option<Mistake> {
    let raft_dir = Path::new(agent.data_dir.as_ref()?).join("raft");
    let mount = mount_at(agent.container, &raft_dir)?;
    if !agent.has_consul_defaults()
        || !raft_dir.starts_with(DEFAULT_DATA_DIR)
        || Path::new(&mount.mount_path).starts_with(DEFAULT_DATA_DIR)
    {
        return None;
    }
    let (volume, path) = (&mount.name, &mount.mount_path);
    let sub_path = locate(agent.container, Path::new(DEFAULT_DATA_DIR))
        .map_or_default(|(_, path)| format!(", with subPath: {}", path.display()));
    Some(Mistake::new(
        Problem::DataNotPersistent,
        &format!(
            "the volume {volume} is mounted at {path}, but Consul's image declares VOLUME \
             {DEFAULT_DATA_DIR}, so containerd and Docker discard the data with the container"
        ),
        &format!(
            "{SAVE_SNAPSHOT}. Then mount the volume {volume} at {DEFAULT_DATA_DIR} too{sub_path}. \
             {RESTORE_SNAPSHOT}"
        ),
    ))
}

pub fn claims_deleted(stateful_set: &StatefulSetSpec) -> Option<Mistake> {
    let policy = (stateful_set.persistent_volume_claim_retention_policy).as_ref()?;
    let mut actions = policy.when_scaled.iter().chain(&policy.when_deleted);
    actions.any(|action| action == "Delete").then(|| {
        Mistake::new(
            Problem::ClaimsDeleted,
            "Kubernetes deletes the PVCs when the StatefulSet is scaled down or deleted",
            "remove persistentVolumeClaimRetentionPolicy",
        )
    })
}

/// Finds an update strategy that lets a rollout stop several servers at once.
pub fn update_strategy(stateful_set: &StatefulSetSpec, replicas: usize) -> Option<Mistake> {
    let strategy = stateful_set.update_strategy.as_ref()?;
    let (unavailable, setting) = if strategy.type_.as_deref() == Some("Recreate") {
        (replicas, "the strategy Recreate")
    } else {
        let count = match strategy.rolling_update.as_ref()?.max_unavailable.as_ref()? {
            IntOrString::Int(count) => usize::try_from(*count).ok()?,
            // The controller rounds a percentage down.
            IntOrString::String(text) => {
                replicas.checked_mul(text.strip_suffix('%')?.parse().ok()?)? / 100
            }
        };
        (count.min(replicas), "its maxUnavailable")
    };
    (unavailable > 1).then(|| {
        Mistake::new(
            Problem::UpdateStrategy,
            &format!("with {setting}, the StatefulSet replaces {unavailable} servers at once"),
            "use the updateStrategy RollingUpdate, with maxUnavailable: 1",
        )
    })
}

/// Finds a delay that only servers without convene need.
pub fn min_ready_seconds(agent: &Agent, stateful_set: &StatefulSetSpec) -> Option<Mistake> {
    let is_set = stateful_set.min_ready_seconds > Some(0) && stateful_set.replicas != Some(1);
    (is_set && agent.form != Form::Plain).then(|| {
        Mistake::new(
            Problem::MinReadySeconds,
            "convene does not need minReadySeconds, which from Kubernetes 1.37 lets a rollout \
             replace all recently started servers at once",
            "remove minReadySeconds. Keep it only if you are about to remove convene: \
             docs/remove.md#remove-convene-from-your-own-statefulset",
        )
    })
}

/// Finds environment variables that have no effect. `hidden_variables` are the names that `envFrom`
/// is known to set.
pub fn variable_ignored(agent: &Agent, hidden_variables: &[String]) -> Option<Mistake> {
    let ignored = agent.ignored_variables(hidden_variables);
    (!ignored.is_empty()).then(|| {
        Mistake::new(
            Problem::VariableIgnored,
            &format!(
                "the command bypasses the image's entrypoint, so the agent ignores {}",
                ignored.join(", ")
            ),
            "remove these environment variables, or move their settings to flags or a config \
             file. These settings are not in effect yet: changing the datacenter or data directory \
             would break the cluster, and enabling ACLs, TLS or gossip encryption takes several \
             steps",
        )
    })
}

/// Finds servers that cannot resolve Services. Call it only if they depend on such a name.
pub fn host_network_dns(pod: &PodSpec) -> Option<Mistake> {
    let has_default_policy = (pod.dns_policy.as_ref()).is_none_or(|it| it == "ClusterFirst");
    (pod.host_network == Some(true) && has_default_policy).then(|| {
        Mistake::new(
            Problem::HostNetworkDns,
            "servers with hostNetwork cannot resolve Service names",
            "set dnsPolicy: ClusterFirstWithHostNet",
        )
    })
}

pub fn even_servers(replicas: usize) -> Option<Mistake> {
    (replicas > 0 && replicas.is_multiple_of(2)).then(|| {
        Mistake::new(
            Problem::EvenServers,
            "an even number of servers adds no fault tolerance",
            "use an odd number of replicas",
        )
    })
}

/// Finds a low CPU limit. A single server has no follower that could depose it.
pub fn cpu_limit(container: &Container, servers: usize) -> Option<Mistake> {
    let limit = &container.resources.as_ref()?.limits.as_ref()?.get("cpu")?.0;
    let cores = match limit.strip_suffix('m') {
        Some(millicores) => millicores.parse::<f64>().ok()? / 1000.0,
        None => limit.parse().ok()?,
    };
    (servers > 1 && cores < MIN_CPU_LIMIT).then(|| {
        Mistake::new(
            Problem::CpuLimit,
            "a CPU limit below one core can throttle the leader until it loses leadership",
            "raise or remove the limit",
        )
    })
}

/// Finds a PodDisruptionBudget that allows no eviction, or so many that no majority remains.
pub fn disruption_budget(servers: usize, required_healthy: usize) -> Option<Mistake> {
    let evictable = servers.saturating_sub(required_healthy);
    let is_safe = evictable == 1 || evictable > 1 && is_majority(required_healthy, servers);
    (servers > 1 && !is_safe).then(|| {
        Mistake::new(
            Problem::DisruptionBudget,
            &format!(
                "the PodDisruptionBudget allows {evictable} of {servers} servers to be evicted at \
                 the same time"
            ),
            "set maxUnavailable: 1",
        )
    })
}

/// Finds a discovery Service that hides the servers until they are ready, although they need each
/// other to become ready. Call it only if they depend on DNS: see [`discovers_by_api`].
pub fn headless_service(
    agent: &Agent,
    discovery: &DiscoveryService,
    service: &Service,
) -> Option<Mistake> {
    if publishes_not_ready(service) || !agent.readiness().needs_leader() {
        return None;
    }
    let name = &discovery.name;
    if is_headless(service) {
        return Some(Mistake::new(
            Problem::HeadlessService,
            &format!("the Service {name} hides the servers from each other until they are ready"),
            "set publishNotReadyAddresses: true. If applications use this Service, first create a \
             separate one for them",
        ));
    }
    // Applications use this Service, so it must not route to servers that are not ready.
    discovery.is_named.then(|| {
        Mistake::new(
            Problem::HeadlessService,
            &format!("the Service {name} is not headless, and routes only to ready servers"),
            "keep this Service for your applications. Create another one with the same selector, \
             clusterIP: None and publishNotReadyAddresses: true, and use its name as the join \
             address",
        )
    })
}

/// Whether the script that calls convene in this container may set variables from elsewhere, as
/// with Vault's injector. A preStop hook does not inherit the variables of the start script.
pub fn may_get_token_from_script(agent: &Agent) -> bool {
    if agent.form.exits_before_agent() && !agent.command.runs_init() {
        may_import_variables(&agent.pre_stop())
    } else {
        // The scripts of Bitnami's image set no token.
        !agent.is_bitnami() && may_import_variables(&agent.command)
    }
}

fn may_import_variables(command: &CommandLine) -> bool {
    command.script_file().is_some()
        || command.commands().any(|command| {
            let mut arguments = command.words.iter().skip(command.program_index() + 1);
            match command.program() {
                "." | "source" | "eval" => true,
                "export" | "env" => arguments.next().is_some_and(|it| it.starts_with('$')),
                _ => false,
            }
        })
}
