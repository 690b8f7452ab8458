//! Collects the [`View`]. This runs commands in the servers' containers, and tests writes by
//! deleting a KV entry that does not exist, but changes no data. A failed request yields an unknown
//! value, never a conclusion.

mod clients;
mod external;
mod files;
mod inspector;
mod kubernetes;
pub mod pod;
pub mod redact;
mod stateful_set;
mod volumes;

use crate::kubectl::{Kubectl, connect, supports_interactive};
use crate::model::objects::Objects;
use crate::model::{DataCounts, Known, RaftRole, Server, View, WriteAvailability};
use convene_consul::credentials::Secret;
use convene_consul::{AgentClient, env_var};
use convene_kubernetes::Kube;
use convene_kubernetes::stateful_set::Ordinal;
use convene_pod::{CommandLine, Role, runs_consul};
use convene_report::terminal::StatusLine;
use convene_report::{Failure, Reason};
use files::Shell;
use futures_util::future::join_all;
use inspector::{Inspector, PodSession};
use k8s_openapi::api::apps::v1::{Deployment, StatefulSet};
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::time::Duration;
use tokio::time::sleep;

pub use kubernetes::view_of;
pub use stateful_set::fetch_view;

/// A shell expression that expands to the PIDs of the `consul agent` processes in the shell's
/// cgroup. That excludes a client sidecar in a shared process namespace.
///
/// If the cgroup has no agent, it expands to all agents, because `kubectl exec` may run in a cgroup
/// of its own, and a rescue must not leave an agent running on a moved directory. It never includes
/// another process, such as `consul watch` or a waiting convene. Nor does it include the temporary
/// agents with which `rescue` and `recover` take a snapshot from a copy of the log.
///
/// It is indented, and has no single quotes, because a rescue's plan prints it.
pub const AGENT_PIDS: &str = r#"$(cd /proc/; all= own=
         for n in $(grep -lx consul [0-9]*/comm | tr -dc "0-9\n"); do
           tr "\0\n" "  " <$n/cmdline | grep "consul agent " |
             grep -qvE "127.0.0.1 -serf-lan-port=18301 -log-level=error|/convene/log-copy" &&
             all="$all $n" &&
             [ "$(cat $n/cgroup)" = "$(cat self/cgroup)" ] && own="$own $n"
         done; echo ${own:-$all})"#;
/// The delays before each re-query of a lagging server. Under write load, most followers lag
/// briefly.
const STALL_RECHECK_DELAYS: [Duration; 2] = [Duration::ZERO, Duration::from_secs(5)];

/// Identifies the servers' StatefulSet. Kubeconfig, context and namespace default as in `kubectl`.
#[derive(Debug, Clone, Copy)]
pub struct Target<'a> {
    pub kubeconfig: Option<&'a Path>,
    pub context: Option<&'a str>,
    pub namespace: Option<&'a str>,
    pub stateful_set: Option<&'a str>,
}

/// Collects the [`View`] of one StatefulSet, and reuses the connections to its
/// Pods for later views.
pub struct Collector {
    inspector: Inspector,
    name: String,
    sessions: BTreeMap<String, PodSession>,
}

impl Collector {
    /// Finds the StatefulSet, and reads the user's ACL token from the same environment variables as
    /// the Consul CLI.
    pub async fn new(target: Target<'_>) -> Result<Self, Failure> {
        let _status = waiting_for_kubernetes();
        let (kube, has_interactive_flag) = tokio::join!(
            connect(target.kubeconfig, target.context),
            supports_interactive()
        );
        let kube = kube?;
        let kube = kube.in_namespace(target.namespace.unwrap_or(&kube.namespace));
        let token = match env_var("CONSUL_HTTP_TOKEN_FILE") {
            Some(file) => Some(std::fs::read_to_string(&file).map_err(|error| {
                let message = format!("CONSUL_HTTP_TOKEN_FILE: {file}: {error}");
                Failure::new(Reason::InvalidConfiguration, message)
            })?),
            None => env_var("CONSUL_HTTP_TOKEN"),
        };
        Ok(Self {
            name: match target.stateful_set {
                Some(name) => name.to_owned(),
                None => find_stateful_set(&kube).await?,
            },
            inspector: Inspector {
                kubectl: Kubectl {
                    kubeconfig: target.kubeconfig.map(Path::to_owned),
                    context: kube.context.clone(),
                    has_cluster_flags: target.kubeconfig.is_some() || target.context.is_some(),
                    namespace: kube.namespace.clone(),
                    supports_interactive: has_interactive_flag,
                },
                token: token
                    .map(|text| Secret(text.trim().to_owned()))
                    .filter(|token| !token.0.is_empty()),
                kube,
                counts_keys: true,
            },
            sessions: BTreeMap::new(),
        })
    }

    /// Reads only the StatefulSet.
    pub async fn collect_stateful_set(&self) -> Result<View, Failure> {
        let (kube, _status) = (&self.inspector.kube, waiting_for_kubernetes());
        let Some(mut view) = fetch_view(kube, &self.name).await? else {
            return Err(not_found(kube, &self.name).await);
        };
        view.kubectl = self.inspector.kubectl.clone();
        Ok(view)
    }

    /// Reads the StatefulSet and its related objects, without querying any agent.
    pub async fn collect_objects(&self) -> Result<View, Failure> {
        let view = self.collect_stateful_set().await?;
        let _status = waiting_for_kubernetes();
        Ok(kubernetes::read(&self.inspector.kube, view).await?)
    }

    /// Collects what is needed to determine whether Consul is available, and if not, why. Fails if
    /// the StatefulSet or its Pods cannot be read.
    pub async fn collect(&mut self) -> Result<View, Failure> {
        let mut view = self.collect_objects().await?;
        self.query(&mut view, |_| true).await;
        // The responses are not simultaneous, so a leadership transfer can look like two leaders.
        // Query again to rule that out.
        if view.writes() == WriteAvailability::SeveralLeaders {
            self.query(&mut view, |_| true).await;
        }
        // Under write load, a follower's response can be newer than the leader's, which makes its
        // log look diverged. Query the leader again to rule that out.
        if view.all_servers().any(|server| view.has_diverged(server)) {
            let leader = view.leader().map(|leader| leader.name.clone());
            self.query(&mut view, |server| Some(&server.name) == leader.as_ref())
                .await;
        }
        if view.clusters().is_ok_and(|clusters| clusters.len() > 1) {
            self.count_user_data(&mut view).await;
        }
        view.objects.data_dir = view
            .all_servers()
            .filter(|server| server.disk.get().is_some() && server.settings.data_dir.is_some())
            .min_by_key(|server| server.agent.get().is_none())
            .and_then(|server| server.settings.data_dir.clone());
        let _status = waiting_for_kubernetes();
        kubernetes::read_storage(&self.inspector.kube, &mut view).await;
        view.now = Timestamp::now();
        Ok(view)
    }

    /// Omits the KV counts from all views, because listing the entries takes time and memory in
    /// proportion to the data.
    pub fn without_key_counts(mut self) -> Self {
        self.inspector.counts_keys = false;
        self
    }

    /// Like [`Self::collect`], plus the objects that only `doctor` examines. This can be expensive
    /// in a large Kubernetes cluster.
    pub async fn collect_all(&mut self) -> Result<View, Failure> {
        let (kube, name) = (self.inspector.kube.clone(), self.name.clone());
        let ((view, _status), doctor_objects) = tokio::join!(
            async { (self.collect().await, waiting_for_kubernetes()) },
            kubernetes::read_doctor_objects(&kube, &name)
        );
        let mut view = view?;
        self.repeat_test_write(&mut view).await;
        self.mark_stalled_servers(&mut view).await;
        self.read_diagnoses(&mut view).await;
        self.read_released_volumes(&mut view).await;
        let objects = &mut view.objects;
        (objects.services, objects.budgets, objects.backups) = (
            doctor_objects.services,
            doctor_objects.budgets,
            doctor_objects.backups,
        );
        objects.ingresses = doctor_objects.ingresses;
        objects.roles = doctor_objects.roles;
        objects.has_foreign_lock = doctor_objects.has_foreign_lock;
        objects.backup_volumes = volumes::read_backup_volumes(&kube, objects).await;
        (objects.nodes, objects.all_pods) = (doctor_objects.nodes, doctor_objects.all_pods);
        clients::probe_clients(&kube, objects).await;
        Ok(view)
    }

    /// Like [`Self::collect`], plus the Pods outside the StatefulSet that only `rescue` examines:
    /// those of external voters, and its own leftover helpers.
    pub async fn collect_for_rescue(&mut self) -> Result<View, Failure> {
        let mut view = self.collect().await?;
        let _status = waiting_for_kubernetes();
        kubernetes::find_rescue_helpers(&self.inspector.kube, &mut view).await?;
        if !view.all_servers().any(Server::reports_leader) {
            view.external_servers = external::inspect(&self.inspector, &view).await?;
        }
        Ok(view)
    }

    /// Adds what [`View::released_volumes`] needs. `rescue` does that only for its first view,
    /// because it can take seconds in a large Kubernetes cluster.
    pub async fn read_released_volumes(&self, view: &mut View) {
        let _status = waiting_for_kubernetes();
        volumes::read_released(&self.inspector.kube, view).await;
    }

    /// Repeats the test write on the leader if it was neither committed nor denied on any server.
    /// No other request may be in flight.
    async fn repeat_test_write(&self, view: &mut View) {
        if view
            .agents()
            .any(|(_, agent)| agent.has_committed_write() || agent.is_write_denied)
        {
            return;
        }
        let leaders = view.server_names_where(|server| view.role(server) == RaftRole::Leader);
        let [leader] = leaders[..] else { return };
        let leader = leader.to_owned();
        if let Some(api) = self.api(&leader)
            && let Some(server) = view.all_servers_mut().find(|it| it.name == leader)
            && let Known::Is(agent) = &mut server.agent
            && agent.write_error.is_some()
        {
            let _status = StatusLine::show("Waiting for the leader to commit a test write");
            agent.repeat_test_write(&api).await;
        }
    }

    /// Collects convene's own diagnosis from each Pod with a running agent.
    async fn read_diagnoses(&self, view: &mut View) {
        let _status = StatusLine::show("Waiting for convene's diagnosis in each Pod");
        let objects = &view.objects;
        join_all(view.servers.iter_mut().map(async |server| {
            let convene = objects.pod_or_template_agent(server.pod.as_ref()).convene();
            let has_convene = server.uses_convene() || convene.path.is_some();
            if !has_convene || server.disk.get().is_none() || server.lacks_agent {
                return;
            }
            let shell = Shell {
                kubectl: &self.inspector.kubectl,
                pod: &server.name,
                container: &objects.container().name,
            };
            match shell.discover(&server.settings, &convene).await {
                Ok(report) => {
                    server.diagnoses = Some(report.problems);
                    server.denied_reads = report.denied;
                    server.convene_version = report.convene_version;
                }
                Err(error) => server.diagnosis_error = Some(error.to_string()),
            }
        }))
        .await;
    }

    /// Re-queries the servers that lag behind the leader, and marks those whose logs are stalled.
    pub async fn mark_stalled_servers(&mut self, view: &mut View) {
        let Some(leader_log) = view.leader().and_then(Server::last_log) else {
            return;
        };
        let mut lagging_servers: BTreeMap<_, _> = view
            .all_servers()
            .filter_map(|server| Some((server.name.clone(), server.last_log()?)))
            .filter(|(_, position)| *position < leader_log)
            .collect();
        // Restore the first responses afterwards. A follower's new log position could be ahead of
        // the leader's earlier one, and would look diverged.
        let first_responses = (view.servers.clone(), view.outside_replica_range.clone());
        for delay in STALL_RECHECK_DELAYS {
            if lagging_servers.is_empty() {
                break;
            }
            let _status = StatusLine::show("Waiting for lagging servers to catch up");
            sleep(delay).await;
            self.query(view, |server| lagging_servers.contains_key(&server.name))
                .await;
            // Keep only the servers whose logs have not advanced.
            lagging_servers.retain(|name, position| {
                view.server(name).and_then(Server::last_log) == Some(*position)
            });
        }
        (view.servers, view.outside_replica_range) = first_responses;
        for server in view.all_servers_mut() {
            server.is_stalled = lagging_servers.contains_key(&server.name);
        }
    }

    /// Adds one server's state to a view from [`Self::collect_objects`]. Each server costs several
    /// runs of `kubectl`.
    pub async fn query_server(&mut self, view: &mut View, name: &str) {
        self.query(view, |server| server.name == name).await;
    }

    /// Updates the selected servers in `view` from their Pods, concurrently.
    async fn query(&mut self, view: &mut View, should_query: impl Fn(&Server) -> bool) {
        let _status = StatusLine::show("Waiting for the servers to respond");
        let (inspector, objects) = (&self.inspector, &view.objects);
        let servers = view
            .servers
            .iter_mut()
            .chain(&mut view.outside_replica_range);
        let queries = servers.filter(|server| should_query(server)).map(|server| {
            let session = self.sessions.remove(&server.name).unwrap_or_default();
            async move {
                (
                    server.name.clone(),
                    inspector.query(server, objects, session).await,
                )
            }
        });
        let sessions = join_all(queries).await;
        self.sessions.extend(sessions);
    }

    /// Counts user data on leaders only, because other servers may not have applied their whole
    /// log.
    async fn count_user_data(&self, view: &mut View) {
        let _status = StatusLine::show("Waiting for the leaders to count their data");
        let leaders: Vec<_> = view
            .all_servers()
            .filter(|server| view.role(server) == RaftRole::Leader)
            .map(|server| server.name.clone())
            .collect();
        for server in view.all_servers_mut() {
            if leaders.contains(&server.name)
                && let Some(api) = self.api(&server.name)
            {
                server.data_counts = DataCounts::query(&api).await;
            }
        }
    }

    pub fn kube(&self) -> &Kube {
        &self.inspector.kube
    }

    /// Returns the transport to a server's HTTP API that worked for the last view.
    pub fn api(&self, server: &str) -> Option<AgentClient> {
        self.sessions
            .get(server)?
            .api(self.inspector.token.as_ref())
    }

    /// Like [`Self::api`], but fails if no transport worked.
    pub fn require_api(&self, server: &str) -> io::Result<AgentClient> {
        self.api(server).ok_or_else(|| {
            io::Error::other(format!(
                "kubectl cannot connect to the HTTP API of {server}"
            ))
        })
    }

    /// The operator's ACL token.
    pub fn token(&self) -> Option<&Secret> {
        self.inspector.token.as_ref()
    }

    pub fn set_token(&mut self, token: Secret) {
        self.inspector.token = Some(token);
    }
}

fn waiting_for_kubernetes() -> StatusLine {
    StatusLine::show("Waiting for the Kubernetes API")
}

/// Finds the only StatefulSet in the namespace that runs Consul's servers.
async fn find_stateful_set(kube: &Kube) -> Result<String, Failure> {
    let own_ordinal = env_var("HOSTNAME").as_deref().and_then(Ordinal::of_pod);
    let mut candidates: Vec<StatefulSet> = match (kube.list("", "").await, own_ordinal) {
        // Inside a server's Pod, RBAC allows reading only that server's StatefulSet.
        (Err(error), Some(own_ordinal)) if error.is_forbidden() => {
            return Ok(own_ordinal.stateful_set);
        }
        (list_result, _) => list_result?,
    };
    candidates.retain(|stateful_set| runs_consul(Objects::of(stateful_set.clone()).container()));
    if candidates.iter().any(looks_like_servers) {
        candidates.retain(looks_like_servers);
    }
    match candidates
        .iter()
        .map(ResourceExt::name_any)
        .collect::<Vec<_>>()
        .as_slice()
    {
        [] => Err(not_found(kube, "runs Consul").await),
        [only] => Ok(only.clone()),
        names => Err(Failure::new(
            Reason::InvalidConfiguration,
            format!(
                "several StatefulSets run Consul: specify one of {}",
                names.join(", ")
            ),
        )),
    }
}

/// Whether the StatefulSet's name or command indicates servers rather than clients.
fn looks_like_servers(stateful_set: &StatefulSet) -> bool {
    stateful_set.name_any().contains("server")
        || Objects::of(stateful_set.clone()).agent().role() == Role::Server
}

/// Builds the error for a missing StatefulSet. `description` follows "no StatefulSet" in the
/// message: a name, or a phrase such as "runs Consul".
async fn not_found(kube: &Kube, description: &str) -> Failure {
    let deployments: Vec<Deployment> = kube.list("", "").await.unwrap_or_default();
    let workload = deployments
        .iter()
        .find(|deployment| first_container_runs_agent(deployment) == Some(true))
        .map_or("a Deployment".to_owned(), |deployment| {
            format!("deployment/{}", deployment.name_any())
        });
    let message = format!(
        "no StatefulSet {description} in namespace {} of {}: set --namespace, or pass the name of \
         the StatefulSet. If the servers run in {workload}, this command cannot examine them. Use \
         `consul operator raft list-peers` to list the voters: see docs/migrate.md#a-deployment",
        kube.namespace,
        kube.describe_server()
    );
    Failure::new(Reason::InvalidConfiguration, message)
}

/// Whether a Deployment's first container runs an agent. An agent in a later container is usually a
/// client sidecar.
fn first_container_runs_agent(deployment: &Deployment) -> Option<bool> {
    let pod = deployment.spec.as_ref()?.template.spec.as_ref()?;
    let container = pod.containers.first()?;
    // Exclude the `consul-secure` Deployment, which also uses Consul's image.
    Some(runs_consul(container) && !CommandLine::of(container).calls_convene("secrets"))
}
