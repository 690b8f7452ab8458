//! The validated config of one agent, derived from flags, the agent's command and its Pod.
//!
//! There are no flags for what convene can detect: the Pod name is the hostname, the namespace is
//! in resolv.conf, and the ports and addresses are in the agent's config.
//!
//! [`Environment`] does all the reading. [`Resolved`] is computed from it by pure functions, and
//! its [`Config`] cannot be changed.

mod access;
mod address;
pub mod args;
mod environment;
mod resolve;
mod started;
mod template;

pub use address::Advertise;
pub use environment::{Environment, data_dir_of, is_on_volume};
pub use resolve::Resolved;
pub use started::StartedAgent;

use aws_lc_rs::digest::{SHA256, digest};
use convene_consul::AgentClient;
use convene_consul::config::AgentConfig;
use convene_consul::config::source::{Selector, Source};
use convene_kubernetes::stateful_set::Ordinal;
use convene_rules::start::{AdoptVolume, Identity};
use convene_rules::volume::SavedDiscovery;
use nix::sys::signal::Signal;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use uuid::Uuid;

/// The agent's role. Servers vote and store the data; clients forward requests to them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Server,
    Client,
}

/// Where convene runs when it prepares the agent's start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Container {
    /// In the agent's container, or on its host.
    Agent,
    /// In an init container. It may lack the agent's files, and cannot override the agent's flags.
    Init,
}

/// The config of one agent, and of convene's handling of it.
#[derive(Clone)]
pub struct Config {
    role: Role,
    node_name: String,
    pod_name: String,
    namespace: Option<String>,
    ordinal: Option<Ordinal>,
    pod_ips: Vec<IpAddr>,
    dual_stack_ipv6: Option<IpAddr>,
    listens_only_on_ipv6: bool,
    advertise: Advertise,
    /// Whether `bind_addr` is a template that only Consul can evaluate.
    has_unresolved_bind_addr: bool,
    listens_at_pod_ip: bool,
    agent: AgentConfig,
    overrides: AgentConfig,
    has_unread_files: bool,
    /// Whether the Pod gives the agent's container a source of config that `convene init` lacks,
    /// although `init` could read everything that its own command refers to.
    has_hidden_config: bool,
    sources: Vec<Source>,
    has_unresolved_joins: bool,
    expect: Option<u32>,
    server_port: u16,
    serf_port: u16,
    nameservers: Vec<SocketAddr>,
    data_dir: PathBuf,
    create_data_dir: bool,
    is_started_indirectly: bool,
    container: Container,
    adopt_volume: Option<AdoptVolume>,
}

impl Config {
    pub fn role(&self) -> Role {
        self.role
    }

    pub fn is_server(&self) -> bool {
        self.role == Role::Server
    }

    pub fn is_client(&self) -> bool {
        self.role == Role::Client
    }

    /// The Consul node name.
    pub fn node_name(&self) -> &str {
        &self.node_name
    }

    /// The Pod name, or the hostname outside Kubernetes.
    pub fn pod_name(&self) -> &str {
        &self.pod_name
    }

    /// The Pod's namespace; `None` outside of Kubernetes.
    pub fn namespace(&self) -> Option<&str> {
        self.namespace.as_deref()
    }

    /// The StatefulSet name and ordinal in the Pod name. `None` outside a StatefulSet.
    pub fn ordinal(&self) -> Option<&Ordinal> {
        self.ordinal.as_ref()
    }

    /// The IP addresses that the agent may use. They also select its IP family: see
    /// [`Config::uses_ipv6`].
    pub fn pod_ips(&self) -> &[IpAddr] {
        &self.pod_ips
    }

    /// Like [`Config::pod_ips`], plus the IPv6 address of a dual-stack Pod, which peers may get
    /// from DNS.
    pub fn all_pod_ips(&self) -> Vec<IpAddr> {
        [&self.pod_ips, self.dual_stack_ipv6.as_slice()].concat()
    }

    pub fn advertise(&self) -> Advertise {
        self.advertise
    }

    /// The user's agent config. May be incomplete: see [`Config::has_unread_files`].
    pub fn agent(&self) -> &AgentConfig {
        &self.agent
    }

    /// The agent flags that take precedence over the config file that `convene init` renders.
    /// Empty for `convene run`, which passes its config as the last flag, so nothing overrides it.
    pub fn overrides(&self) -> &AgentConfig {
        &self.overrides
    }

    /// Whether the agent may have more settings than [`Config::agent`], for example in files that
    /// only its own container can read.
    pub fn has_unread_files(&self) -> bool {
        self.has_unread_files
    }

    /// Where to discover the other servers.
    pub fn sources(&self) -> &[Source] {
        &self.sources
    }

    /// Whether `retry_join` has an entry that only Consul can resolve, so that discovery may miss
    /// servers.
    pub fn has_unresolved_joins(&self) -> bool {
        self.has_unresolved_joins
    }

    /// How many servers form a new cluster: `--expect`, else the agent's `bootstrap_expect`.
    pub fn expect(&self) -> Option<u32> {
        self.expect
    }

    pub fn server_port(&self) -> u16 {
        self.server_port
    }

    pub fn serf_port(&self) -> u16 {
        self.serf_port
    }

    /// The nameservers of `--nameserver`.
    pub fn nameservers(&self) -> &[SocketAddr] {
        &self.nameservers
    }

    pub fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// Whether to create the data directory if it does not exist.
    pub fn create_data_dir(&self) -> bool {
        self.create_data_dir
    }

    /// Whether another program, such as `su-exec`, starts Consul, possibly as another user.
    pub fn is_started_indirectly(&self) -> bool {
        self.is_started_indirectly
    }

    pub fn container(&self) -> Container {
        self.container
    }

    /// Whether this is an init container that cannot read all of the agent's config files.
    pub fn lacks_agent_files(&self) -> bool {
        self.container == Container::Init && self.has_unread_files
    }

    /// What to do with a volume that belongs to another server.
    pub fn adopt_volume(&self) -> Option<AdoptVolume> {
        self.adopt_volume
    }

    /// Whether the agent may have settings that convene cannot see, in unread files or in its own
    /// container.
    pub fn may_be_incomplete(&self) -> bool {
        self.has_unread_files || self.has_hidden_config
    }

    /// Whether the config shows that ACLs will deny convene's requests for lack of a token.
    pub fn lacks_token(&self, consul: &AgentClient) -> bool {
        consul.token.is_none()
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
    /// leader.
    pub fn bootstrap_token_secret(&self, consul: &AgentClient) -> Option<String> {
        let acl_setting = self.agent.acls_enabled();
        // If `acl.enabled` is not set, a config file that convene could not read may still set it.
        let may_need_token = consul.token.is_none() && acl_setting.unwrap_or(self.has_unread_files);
        if !may_need_token {
            return None;
        }
        self.bootstrap_token_secret_name()
    }

    /// The name that HashiCorp's chart gives that Secret. The release name is taken from the
    /// StatefulSet, which the chart names `<release>-server`.
    pub fn bootstrap_token_secret_name(&self) -> Option<String> {
        let stateful_set = &self.ordinal.as_ref()?.stateful_set;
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
        !has_stable_address || self.may_be_incomplete() || self.agent.may_reject_leave_request()
    }

    /// Derives a stable node ID from a client's name, so that Consul treats the next Pod on the
    /// node as the same client. Consul would reject a new ID at the address of a failed
    /// predecessor. `None` outside Kubernetes, or if the user controls the node ID.
    pub fn client_node_id(&self, datacenter: &str) -> Option<String> {
        let is_set = |key: &str| self.agent.get(key).is_some();
        if self.namespace.is_none() || is_set("node_id") || is_set("disable_host_node_id") {
            return None;
        }
        let name = format!("{datacenter}/{}", self.node_name);
        let hash = digest(&SHA256, name.as_bytes());
        Some(Uuid::from_bytes(*hash.as_ref().first_chunk()?).to_string())
    }

    /// Whether autopilot should keep failed servers, unless the user configured otherwise. A
    /// StatefulSet server with a per-Pod Service returns at the same address
    /// (`has_stable_address`), whereas any other failed server may never return.
    pub fn keeps_dead_servers(&self, has_stable_address: bool) -> bool {
        self.is_server()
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

#[cfg(test)]
pub mod tests;
