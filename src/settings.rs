//! The validated config of one agent, derived from flags, the agent's command and its Pod.
//!
//! There are no flags for what convene can detect: the Pod name is the hostname, the namespace is
//! in resolv.conf, and the ports and addresses are in the agent's config.

mod access;
mod address;
pub mod args;
mod started;

pub use address::Advertise;

use access::{agent_client, http_addr};
use address::{advertise, bound_ips, outbound_ips, pod_ips_from_env};
use args::{DiscoveryArgs, StartArgs};
use convene_consul::config::command::AgentCommand;
use convene_consul::config::source::{Selector, Source};
use convene_consul::config::{AgentConfig, DEFAULT_DATA_DIR, SERF_PORT, SERVER_PORT};
use convene_consul::{AgentClient, env_var};
use convene_kubernetes::stateful_set::Ordinal;
use convene_kubernetes::this_pod::{is_in_pod, is_on_host_network};
use convene_network::dns::Dns;
use convene_report::Failure;
use convene_rules::start::{AdoptVolume, Identity};
use convene_rules::volume::SavedDiscovery;
use nix::sys::signal::Signal;
use nix::unistd::gethostname;
use ring::digest::{SHA256, digest};
use serde_json::{Map, Value};
use std::fs::read_to_string;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use uuid::Uuid;

/// The file with the Pod's namespace, mounted alongside the ServiceAccount token.
const NAMESPACE_FILE: &str = "/var/run/secrets/kubernetes.io/serviceaccount/namespace";

/// Where convene runs when it prepares the agent's start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Container {
    /// In the agent's container, or on its host.
    Agent,
    /// In an init container. It may lack the agent's files, and cannot override the agent's flags.
    Init,
}

/// The agent's role. Servers vote and store the data; clients forward requests to them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Server,
    Client,
}

/// The config of one agent, and of convene's handling of it.
#[derive(Clone)]
pub struct Config {
    pub role: Role,
    /// The Consul node name.
    pub node_name: String,
    /// The Pod name, or the hostname outside Kubernetes.
    pub pod_name: String,
    /// The Pod's namespace; `None` outside of Kubernetes.
    pub namespace: Option<String>,
    /// The StatefulSet name and ordinal in the Pod name. `None` outside a StatefulSet.
    pub ordinal: Option<Ordinal>,
    /// The IP addresses that the agent may use. They also select its IP family: see
    /// [`Config::uses_ipv6`].
    pub pod_ips: Vec<IpAddr>,
    /// The IPv6 address of a dual-stack Pod, which peers may get from DNS.
    pub dual_stack_ipv6: Option<IpAddr>,
    pub advertise: Advertise,
    /// The user's agent config. May be incomplete: see `has_unread_files`.
    pub agent: AgentConfig,
    /// The agent flags that take precedence over the config file that `convene init` renders.
    /// Empty for `convene run`, which passes its config as the last flag, so nothing overrides it.
    pub overrides: AgentConfig,
    /// Whether the agent may have more settings than `agent`, for example in files that only its
    /// own container can read.
    pub has_unread_files: bool,
    /// Whether the Pod gives the agent's container a source of config that `convene init` lacks,
    /// although `init` could read everything that its own command refers to.
    pub has_hidden_config: bool,
    /// Where to discover the other servers.
    pub sources: Vec<Source>,
    /// Whether `retry_join` has an entry that only Consul can resolve, so that discovery may miss
    /// servers.
    pub has_unresolved_joins: bool,
    /// How many servers form a new cluster: `--expect`, else the agent's `bootstrap_expect`.
    pub expect: Option<u32>,
    pub agent_client: AgentClient,
    pub server_port: u16,
    pub serf_port: u16,
    /// The nameservers of `--nameserver`, which `dns` uses.
    pub nameservers: Vec<SocketAddr>,
    pub dns: Dns,
    pub data_dir: PathBuf,
    /// Whether to create `data_dir` if it does not exist.
    pub create_data_dir: bool,
    /// Whether another program, such as `su-exec`, starts Consul, possibly as another user.
    pub is_started_indirectly: bool,
    pub container: Container,
    /// What to do with a volume that belongs to another server.
    pub adopt_volume: Option<AdoptVolume>,
    /// The problem to report if the running agent does not use what `convene init` prepared.
    pub init_mismatch: Option<Failure>,
    /// Warnings about settings that could not be read or detected.
    pub warnings: Vec<String>,
}

impl Config {
    /// Builds the config for an agent that convene is about to start.
    pub fn read(args: &StartArgs, command: &AgentCommand, container: Container) -> Self {
        let mut config = Self::new(&args.discovery, command.config.clone());
        config.container = container;
        if container == Container::Init {
            config.overrides = command.flags.clone();
        }
        config.warnings.extend_from_slice(&command.read_errors);
        config.expect = args.expect.or(config.expect);
        if args.expect.is_some() && config.agent.get("server").is_none() {
            config.warnings.push(
                "this agent starts as a client, so --expect has no effect: add -server to \
                 Consul's command"
                    .to_owned(),
            );
        }
        config.preserve_virtual_ip_family();
        // Create a missing data directory as Consul does, except for a server in a Pod whose
        // directory is not on a volume: its data would be lost with the Pod.
        config.create_data_dir = args.create_data_dir
            || config.role == Role::Client
            || config.namespace.is_none()
            || is_on_volume(&config.data_dir);
        config.has_unread_files = !command.read_errors.is_empty();
        config.is_started_indirectly = command.is_started_indirectly;
        config.adopt_volume = args.adopt_volume;
        config
    }

    fn new(args: &DiscoveryArgs, agent: AgentConfig) -> Self {
        let role = if agent.boolean("server") == Some(true) {
            Role::Server
        } else {
            Role::Client
        };
        let mut warnings = Vec::new();
        let pod_name_from_env = env_var("POD_NAME");
        let is_pod_name_known = pod_name_from_env.is_some() || !is_on_host_network();
        if !is_pod_name_known && role == Role::Server {
            warnings.push(
                "set POD_NAME (fieldRef: metadata.name): with hostNetwork, convene cannot detect \
                 this Pod's name, because the hostname is the node's"
                    .to_owned(),
            );
        }
        let pod_name = pod_name_from_env.unwrap_or_else(|| {
            gethostname()
                .unwrap_or_default()
                .to_string_lossy()
                .into_owned()
        });
        let dns = Dns::new(&args.nameserver);
        let namespace = namespace(&dns);
        // Outside Kubernetes, a hostname such as `ip-10-0-1-23` only looks like it has an ordinal.
        let ordinal =
            Ordinal::of_pod(&pod_name).filter(|_| is_pod_name_known && namespace.is_some());
        let ips_from_env = pod_ips_from_env(&mut warnings);
        // Outside of Kubernetes, Consul chooses among this host's addresses.
        let consul_selects_address = ips_from_env.is_none() && namespace.is_none();
        let (pod_ips, dual_stack_ipv6) = match ips_from_env {
            Some(ips) => (ips, None),
            None if consul_selects_address => (bound_ips(&agent), None),
            None => {
                let mut source_ips = outbound_ips().into_iter();
                (source_ips.next().into_iter().collect(), source_ips.next())
            }
        };
        warnings.extend(
            http_addr()
                .err()
                .map(|error| format!("CONSUL_HTTP_ADDR is ignored: {error}")),
        );
        let advertise = match advertise(&agent, &pod_ips, &mut warnings) {
            Advertise::Auto if consul_selects_address => Advertise::FromAgentConfig(None),
            advertise => advertise,
        };
        let has_stateful_set = role == Role::Server && ordinal.is_some();
        let (sources, has_unresolved_joins) = sources(&args.discover, &agent, has_stateful_set);
        warnings.extend(
            sources
                .iter()
                .filter_map(Source::warning)
                .map(str::to_owned),
        );
        if has_unresolved_joins {
            warnings.push(
                "only Consul can resolve one of the entries of retry_join, so convene may miss \
                 servers: set --discover, so that convene finds them too"
                    .to_owned(),
            );
        }
        Self {
            role,
            node_name: agent.text("node_name").unwrap_or(&pod_name).to_owned(),
            pod_name,
            namespace,
            ordinal,
            advertise,
            sources,
            has_unresolved_joins,
            expect: expected_servers(&agent),
            agent_client: agent_client(&agent),
            pod_ips,
            dual_stack_ipv6,
            server_port: agent.port("ports.server").unwrap_or(SERVER_PORT),
            serf_port: agent.port("ports.serf_lan").unwrap_or(SERF_PORT),
            nameservers: args.nameserver.clone(),
            dns,
            data_dir: agent.text("data_dir").unwrap_or(DEFAULT_DATA_DIR).into(),
            create_data_dir: false,
            is_started_indirectly: false,
            container: Container::Agent,
            adopt_volume: None,
            init_mismatch: None,
            has_unread_files: false,
            has_hidden_config: false,
            overrides: AgentConfig::default(),
            agent,
            warnings,
        }
    }

    /// The agent settings to persist in the state file for other processes. `None` if they may be
    /// incomplete.
    pub fn saved_agent_config(&self) -> Option<Map<String, Value>> {
        (!self.has_unread_files).then(|| self.agent.without_secrets())
    }

    /// Whether this is an init container that cannot read all of the agent's config files.
    pub fn lacks_agent_files(&self) -> bool {
        self.container == Container::Init && self.has_unread_files
    }

    /// Whether an agent flag makes an empty server bootstrap alone.
    pub fn forces_bootstrap(&self) -> bool {
        self.overrides.bootstraps_alone()
    }

    /// Whether the config shows that ACLs will deny convene's requests for lack of a token.
    pub fn lacks_token(&self) -> bool {
        self.agent_client.token.is_none()
            && self.agent.acls_enabled() == Some(true)
            && self.agent.denies_by_default()
            && !self.agent.has_default_token()
    }

    /// The discovery settings to persist in the state file.
    pub fn saved_discovery(&self) -> SavedDiscovery {
        SavedDiscovery {
            sources: self.sources.iter().map(Source::to_argument).collect(),
            nameservers: self.nameservers.clone(),
            expect: self.expect,
        }
    }

    /// Whether the user's `retry_join` has this selector.
    pub fn retry_join_has(&self, selector: &Selector) -> bool {
        let joins = self.agent.joins().into_iter();
        joins
            .filter_map(Source::from_retry_join)
            .any(|source| source == Source::Pods(selector.clone()))
    }

    /// Returns the name of the Secret that holds the ACL bootstrap token in HashiCorp's Helm chart,
    /// if convene may need that token. A Job in the chart creates the Secret once there is a
    /// leader. The release name is taken from the StatefulSet, which the chart names
    /// `<release>-server`.
    pub fn bootstrap_token_secret(&self) -> Option<String> {
        let acl_setting = self.agent.acls_enabled();
        // If `acl.enabled` is not set, a config file that convene could not read may still set it.
        let may_need_token =
            self.agent_client.token.is_none() && acl_setting.unwrap_or(self.has_unread_files);
        let stateful_set = &self
            .ordinal
            .as_ref()
            .filter(|_| may_need_token)?
            .stateful_set;
        let release = stateful_set.strip_suffix("-server")?;
        Some(format!("{release}-bootstrap-acl-token"))
    }

    /// Whether the agent leaves the cluster on this signal. Always false on Kubernetes, where
    /// convene overrides the user's settings and decides itself whether the agent leaves.
    pub fn leaves_on(&self, signal: Signal) -> bool {
        let is_set_to = |key: &str, value: bool| self.agent.boolean(key) == Some(value);
        self.namespace.is_none()
            && match signal {
                Signal::SIGINT => is_set_to("skip_leave_on_interrupt", false),
                _ => is_set_to("leave_on_terminate", true),
            }
    }

    /// Whether a server on Kubernetes must leave on SIGINT, which is convene's fallback if it
    /// cannot use the leave API. Otherwise SIGINT must not cause a leave, because a wrapper or the
    /// image's stop signal may send it at every shutdown. A server without a stable address has to
    /// leave at every shutdown anyway.
    pub fn needs_leave_by_signal(&self, has_stable_address: bool) -> bool {
        !has_stable_address
            || self.has_unread_files
            || self.has_hidden_config
            || self.agent.may_reject_leave_request()
    }

    /// Derives a stable node ID from a client's name, so that Consul treats the next Pod on the
    /// node as the same client. Consul would reject a new ID at the address of a failed
    /// predecessor. `None` outside Kubernetes, or if the user controls the node ID.
    pub fn client_node_id(&self) -> Option<String> {
        let is_set = |key: &str| self.agent.get(key).is_some();
        if self.namespace.is_none() || is_set("node_id") || is_set("disable_host_node_id") {
            return None;
        }
        let name = format!("{}/{}", self.agent_client.datacenter(), self.node_name);
        let hash = digest(&SHA256, name.as_bytes());
        Some(Uuid::from_bytes(*hash.as_ref().first_chunk()?).to_string())
    }

    /// Whether autopilot should keep failed servers, unless the user configured otherwise. A
    /// StatefulSet server with a per-Pod Service returns at the same address
    /// (`has_stable_address`), whereas any other failed server may never return.
    pub fn keeps_dead_servers(&self, has_stable_address: bool) -> bool {
        self.role == Role::Server
            && has_stable_address
            && self.ordinal.is_some()
            && !self.has_unread_files
            && self.agent.get("autopilot.cleanup_dead_servers").is_none()
    }

    pub fn identity(&self) -> Identity<'_> {
        let ordinal = self.ordinal.as_ref();
        Identity {
            pod: Some(self.pod_name.as_str()).filter(|pod| *pod == self.node_name),
            namespace: self.namespace.as_deref(),
            stateful_set: ordinal.map(|ordinal| ordinal.stateful_set.as_str()),
        }
    }
}

/// Whether a path is on a mounted volume rather than the container's root filesystem. The path need
/// not exist.
pub fn is_on_volume(path: &Path) -> bool {
    let device = |path: &Path| std::fs::metadata(path).ok().map(|metadata| metadata.dev());
    path.ancestors().find_map(device) != device(Path::new("/"))
}

/// The number of servers for which the agent waits before it bootstraps a cluster.
fn expected_servers(agent: &AgentConfig) -> Option<u32> {
    if agent.boolean("bootstrap") == Some(true) {
        return Some(1);
    }
    let expect = agent.number("bootstrap_expect")?.try_into().ok()?;
    (expect > 0).then_some(expect)
}

/// Returns the discovery sources, and whether `retry_join` has entries that only Consul can
/// resolve.
fn sources(
    from_flags: &[Source],
    agent: &AgentConfig,
    has_stateful_set: bool,
) -> (Vec<Source>, bool) {
    if !from_flags.is_empty() {
        return (from_flags.to_vec(), false);
    }
    // An entry that only Consul can resolve becomes `None`.
    let joins = agent.joins().into_iter().map(Source::from_retry_join);
    let joins: Vec<_> = joins.collect();
    let has_unresolved_joins = joins.contains(&None);
    let stateful_set = has_stateful_set.then_some(Source::StatefulSet);
    let sources = stateful_set.into_iter().chain(joins.into_iter().flatten());
    (sources.collect(), has_unresolved_joins)
}

/// The namespace of the Pod in which convene runs. `None` outside of Kubernetes.
fn namespace(dns: &Dns) -> Option<String> {
    env_var("POD_NAMESPACE")
        .or_else(|| Some(read_to_string(NAMESPACE_FILE).ok()?.trim().to_owned()))
        .or_else(|| dns.namespace().filter(|_| is_in_pod()).map(str::to_owned))
}

#[cfg(test)]
mod tests;
