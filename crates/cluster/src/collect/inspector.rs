//! Collects state from inside a server's Pod: its files, its agent and convene.
//!
//! There are three transports to an agent: `kubectl port-forward`, a pipe through `kubectl exec`
//! for ports that are bound only to the Pod IP, and the API server proxy for users whose RBAC
//! permissions allow neither of those.

use super::files::Shell;
use super::pod::blocking_init_container;
use super::redact::read_log;
use crate::kubectl::{Kubectl, Tunnel};
use crate::model::objects::Objects;
use crate::model::{AgentState, InitContainer, Known, PodState, Server, Settings};
use convene_consul::credentials::Secret;
use convene_consul::http::Route;
use convene_consul::{self as consul, AgentClient, rpc};
use convene_kubernetes::{self as kubernetes, Kube};
use convene_pod::Agent;
use k8s_openapi::jiff::Timestamp;
use std::net::{IpAddr, SocketAddr};

/// Queries the servers' Pods with the user's Kubernetes credentials and ACL token.
pub struct Inspector {
    pub kube: Kube,
    pub kubectl: Kubectl,
    pub token: Option<Secret>,
    /// Whether to count the KV entries of each server.
    pub counts_keys: bool,
}

/// Config, credentials and tunnels that are cached for the lifetime of an agent process.
#[derive(Default)]
pub struct PodSession {
    /// The start time of the container that this cache is valid for.
    started: Option<Timestamp>,
    settings: Settings,
    is_pid_1: bool,
    /// The agent's certificate and private key, for use as a client certificate on the HTTP API.
    api_identity: Option<Secret>,
    /// Like `api_identity`, for the server RPC port.
    rpc_identity: Option<Secret>,
    api_tunnel: Option<Tunnel>,
    rpc_tunnel: Option<Tunnel>,
}

/// A way to reach a Pod's port.
enum PortAccess {
    /// The tunnel that worked for the previous view.
    Cached(Tunnel),
    /// A new `kubectl port-forward`.
    Forward,
    /// A new relay through `kubectl exec` to this address.
    Pipe(IpAddr),
}

impl PodSession {
    pub fn api(&self, token: Option<&Secret>) -> Option<AgentClient> {
        let (address, is_tls) = (
            self.api_tunnel.as_ref()?.address,
            self.settings.api_tls.is_some(),
        );
        AgentClient::through_tunnel(address, is_tls, self.api_identity.as_ref(), token).ok()
    }
}

impl Inspector {
    /// Fills in `server` from its Pod. `session` is the cache from the previous view, and is
    /// returned updated.
    pub async fn query(
        &self,
        server: &mut Server,
        objects: &Objects,
        mut session: PodSession,
    ) -> PodSession {
        let (pod, container) = (server.name.clone(), objects.container());
        let is_running = server.state == PodState::Running
            || server.started.is_some() && server.state != PodState::NodeUnreachable;
        if is_running {
            let shell = Shell {
                kubectl: &self.kubectl,
                pod: &pod,
                container: &container.name,
            };
            let own_pod = server.pod.clone();
            let manifest = &objects.pod_or_template_agent(own_pod.as_ref());
            session = self
                .query_container(&shell, server, manifest, session)
                .await;
            self.query_convene(server, manifest).await;
            record_name_id_and_address(server);
        }
        server.log = match server.state {
            PodState::Running | PodState::Down(_) if is_running || server.start_count > 0 => {
                read_log(&self.kube, &pod, &container.name).await.into()
            }
            _ => Known::Is(Vec::new()),
        };
        if let Some(name) = blocking_init_container(server) {
            let log = read_log(&self.kube, &pod, &name).await.unwrap_or_default();
            server.init = Some(InitContainer {
                runs_convene: objects.convene_init().is_some_and(|init| init.name == name),
                name,
                log,
            });
        }
        session
    }

    /// Fills in the server's config, disk state and agent state from its running container.
    async fn query_container(
        &self,
        shell: &Shell<'_>,
        server: &mut Server,
        manifest: &Agent<'_>,
        mut session: PodSession,
    ) -> PodSession {
        let mut shell_error = None;
        if session.started.is_none() || session.started != server.started {
            session = PodSession::default();
            session.settings = Settings::from_manifest(manifest);
            match shell.settings().await {
                Ok((settings, agent_pid)) => {
                    if let Some(mut settings) = settings {
                        settings.data_dir = settings.data_dir.or(session.settings.data_dir);
                        session.settings = settings;
                    }
                    session.is_pid_1 = agent_pid.as_deref() == Some("1");
                    server.lacks_agent = agent_pid.is_none();
                }
                Err(error) => shell_error = Some(error),
            }
            session.api_identity = shell.identity(session.settings.api_tls.as_ref()).await;
        }
        server.settings = session.settings.clone();
        server.is_pid_1 = session.is_pid_1;
        let has_shell = shell_error.is_none();
        let (disk, agent) = tokio::join!(
            async {
                match shell_error {
                    Some(error) => Err(error),
                    None => shell.disk(&server.settings, &manifest.convene()).await,
                }
            },
            self.query_agent(shell, server, manifest, &mut session),
        );
        // After a failure, leave `started` empty, so that the next query rebuilds the cache.
        session.started = if agent.is_ok() && has_shell {
            server.started
        } else {
            None
        };
        (server.disk, server.agent) = (disk.into(), agent.into());
        session
    }

    /// Queries the agent over HTTP, through a tunnel or else through the API server proxy. Falls
    /// back to the RPC port for whatever is still missing.
    async fn query_agent(
        &self,
        shell: &Shell<'_>,
        server: &Server,
        manifest: &Agent<'_>,
        session: &mut PodSession,
    ) -> Result<AgentState, String> {
        if server.lacks_agent {
            return Err("no agent is running in its container".to_owned());
        }
        let (settings, ip) = (&session.settings, server.addresses.first().copied());
        let is_tls = settings.api_tls.is_some();
        let mut http_result = query_through_tunnel(
            shell,
            ip,
            settings.api_port,
            &mut session.api_tunnel,
            async |address| {
                let identity = session.api_identity.as_ref();
                let api =
                    AgentClient::through_tunnel(address, is_tls, identity, self.token.as_ref())?;
                AgentState::query(&api, self.counts_keys).await
            },
        )
        .await;
        // If Consul's API is bound to loopback, convene's probe port still proxies the leader and
        // peers endpoints, so try that port second.
        let probe_port = probe_port(manifest).map(|port| (false, port));
        for (is_tls, port) in [(is_tls, settings.api_port)].into_iter().chain(probe_port) {
            let route = Route::Proxy(self.kube.clone().into());
            let api = AgentClient::new(route, is_tls, &server.name, port);
            if http_result.is_err()
                && let Ok(agent) = AgentState::query(&api, self.counts_keys).await
            {
                http_result = Ok(agent);
            }
        }
        if http_result
            .as_ref()
            .is_ok_and(|agent| agent.last_log.is_some())
        {
            return http_result;
        }
        // The last log index is still missing. Query the RPC port, which needs no token for it.
        if session.rpc_identity.is_none() {
            session.rpc_identity = shell.identity(settings.rpc_tls.as_ref()).await;
        }
        let rpc_result = query_through_tunnel(
            shell,
            ip,
            settings.server_port,
            &mut session.rpc_tunnel,
            async |address| {
                let connection =
                    rpc::Connection::through_tunnel(address, session.rpc_identity.as_ref());
                AgentState::query_rpc(connection.await?).await
            },
        );
        match (http_result, rpc_result.await) {
            (
                Ok(agent),
                Ok(AgentState {
                    last_log: rpc_last_log,
                    ..
                }),
            ) => Ok(AgentState {
                last_log: rpc_last_log,
                ..agent
            }),
            (Ok(agent), Err(_)) | (Err(_), Ok(agent)) => Ok(agent),
            (Err(error), Err(_)) => Err(error),
        }
    }

    /// Reads convene's metrics and, if the server is not ready, the response of its readiness
    /// probe.
    async fn query_convene(&self, server: &mut Server, manifest: &Agent<'_>) {
        let Some(port) = probe_port(manifest) else {
            return;
        };
        let target = format!("{}:{port}", server.name);
        let metrics = self.kube.get_from_pod(&target, "/metrics").await.ok();
        server.disk_wait_seconds = metrics.as_ref().and_then(|text| {
            let mut lines = text.lines();
            let value = lines.find_map(|line| line.strip_prefix("convene_disk_wait_seconds "));
            value?.parse().ok()
        });
        let is_convene_reachable = metrics.is_some();
        server.is_unprotected =
            metrics.map(|text| text.lines().any(|line| line == "convene_unprotected 1"));
        if !server.is_ready
            && is_convene_reachable
            && let Err(kubernetes::Error::Failed(call)) =
                self.kube.get_from_pod(&target, "/ready").await
        {
            server.probe_failure = Some(
                call.message
                    .trim_matches('"')
                    .trim_end_matches("\\n")
                    .to_owned(),
            );
        }
    }
}

/// Queries the agent through the cached tunnel, or else through a new tunnel of each kind, and
/// caches the one that works. If a query times out, no further tunnel is tried, because a slow
/// agent would be slow on any tunnel.
async fn query_through_tunnel(
    shell: &Shell<'_>,
    ip: Option<IpAddr>,
    port: u16,
    cached_tunnel: &mut Option<Tunnel>,
    query: impl AsyncFn(SocketAddr) -> Result<AgentState, consul::Error>,
) -> Result<AgentState, String> {
    let Shell {
        kubectl,
        pod,
        container,
    } = *shell;
    let mut open_error = None;
    for transport in [
        cached_tunnel.take().map(PortAccess::Cached),
        Some(PortAccess::Forward),
        ip.map(PortAccess::Pipe),
    ]
    .into_iter()
    .flatten()
    {
        let tunnel = match transport {
            PortAccess::Cached(tunnel) => Ok(tunnel),
            PortAccess::Forward => kubectl.forward(pod, port).await,
            PortAccess::Pipe(ip) => kubectl.pipe(pod, container, ip, port).await,
        };
        match tunnel {
            Err(error) => _ = open_error.insert(error.to_string()),
            Ok(tunnel) => match query(tunnel.address).await {
                Ok(agent) => {
                    *cached_tunnel = Some(tunnel);
                    return Ok(agent);
                }
                Err(error @ consul::Error::Timeout { .. }) => return Err(error.to_string()),
                Err(_) => {}
            },
        }
    }
    Err(open_error.unwrap_or(format!("no response on port {port}")))
}

/// Records the node name, node ID and address by which peers identify this server.
fn record_name_id_and_address(server: &mut Server) {
    let (settings, agent) = (&server.settings, server.agent.get());
    server.node_id = agent
        .and_then(|agent| agent.node_id.clone())
        .or(settings.node_id.clone())
        .or_else(|| server.disk.get()?.node_id.clone());
    let mut members = agent
        .into_iter()
        .flat_map(|agent| agent.members.iter().flatten());
    let own_member = members
        .find(|member| member.is_alive() && member.tags.get("id") == server.node_id.as_ref());
    if let Some(name) = own_member
        .map(|member| &member.name)
        .or(settings.node_name.as_ref())
    {
        server.node_name.clone_from(name);
    }
    if let Some(address) = own_member
        .and_then(|member| member.addr.parse().ok())
        .or(settings.advertise)
    {
        server.addresses.insert(0, address);
    }
}

/// Returns the port on which convene serves its probes. The named port covers a value that the
/// manifest does not show.
fn probe_port(manifest: &Agent) -> Option<u16> {
    match manifest.convene().probe_port.get() {
        Some(address) => Some(address.port),
        None => manifest.named_port("convene"),
    }
}
