//! The validated settings of one agent, from flags, from the agent's own command, and from its Pod.
//!
//! There are no flags for what convene can find out: the Pod's name is the host name, resolv.conf
//! has the namespace, and the agent's configuration has the ports and addresses.

mod access;
mod address;
pub mod args;
mod pod;

use crate::volume::{SavedDiscovery, State};
use access::{access, http_addr, is_on_this_host, with_variables};
use address::{address, host_ips, pod_ips, route_ips};
use args::{AdoptVolume, DiscoveryArgs, StartArgs};
use convene_consul::access::{Access, Tls};
use convene_consul::agent_command::AgentCommand;
use convene_consul::agent_config::{AgentConfig, DEFAULT_DATA_DIR, SERF_PORT, SERVER_PORT};
use convene_consul::sockets::Listeners;
use convene_consul::source::{Selector, Source};
use convene_consul::variable;
use convene_kubernetes::stateful_set::Ordinal;
use convene_kubernetes::this_pod::is_on_host_network;
use convene_network::dns::Dns;
use nix::sys::signal::Signal;
use nix::unistd::gethostname;
use pod::namespace;
use ring::digest::{SHA256, digest};
use serde_json::{Map, Value};
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use uuid::Uuid;

/// A server votes and keeps the data; a client forwards requests to the servers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Server,
    Client,
}

/// What tells servers apart.
#[derive(Debug, Clone, Copy, Default)]
pub struct Identity<'a> {
    /// The Pod's name, if Consul's node has that name too.
    pub pod: Option<&'a str>,
    pub namespace: Option<&'a str>,
    pub stateful_set: Option<&'a str>,
}

/// Which address the agent advertises.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Advertise {
    /// The address of the Service with the Pod's name, else the Pod's address.
    Auto,
    /// The address in the agent's own configuration. `None` if Consul itself must find it, for
    /// example by a go-sockaddr template.
    Given(Option<IpAddr>),
}

impl Advertise {
    pub fn given(self) -> Option<IpAddr> {
        if let Self::Given(ip) = self { ip } else { None }
    }
}

#[derive(Clone)]
pub struct Config {
    pub role: Role,
    /// The node's name in Consul.
    pub node_name: String,
    /// The Pod's name; outside of Kubernetes, the host name.
    pub pod_name: String,
    /// The Pod's namespace; `None` outside of Kubernetes.
    pub namespace: Option<String>,
    pub ordinal: Option<Ordinal>,
    /// The addresses that the agent may use: see [`Config::uses_ipv6`].
    pub pod_ips: Vec<IpAddr>,
    /// The IPv6 address of a Pod that has both families. DNS may lead others there.
    pub second_ip: Option<IpAddr>,
    pub advertise: Advertise,
    /// What the user configured, as far as convene knows it: see `has_unread_files`.
    pub agent: AgentConfig,
    /// The agent's flags that override what convene renders. Only `convene init` has any: `run`
    /// adds a flag that overrides all others.
    pub overrides: AgentConfig,
    /// Whether the agent may have more settings than `agent`, for example in files that only its
    /// own container can read.
    pub has_unread_files: bool,
    pub sources: Vec<Source>,
    /// Whether `retry_join` has an entry that only Consul can resolve. Then there may be servers
    /// that convene does not find.
    pub left_to_consul: bool,
    /// How many servers form a new cluster: `--expect`, else the agent's `bootstrap_expect`.
    pub expect: Option<u32>,
    pub access: Access,
    pub server_port: u16,
    pub serf_port: u16,
    /// The nameservers of `--nameserver`, which `dns` uses.
    pub nameservers: Vec<SocketAddr>,
    pub dns: Dns,
    pub data_dir: PathBuf,
    pub create_data_dir: bool,
    /// Whether another program starts Consul, perhaps as another user.
    pub has_wrapper: bool,
    /// Whether convene prepares the agent's start in an init container.
    pub in_init_container: bool,
    /// What to do with a volume that belongs to another server.
    pub adopt_volume: Option<AdoptVolume>,
    /// What could not be read or found out: one line each.
    pub warnings: Vec<String>,
}

impl Config {
    pub fn read(args: &StartArgs, command: &AgentCommand) -> Self {
        let mut config = Self::new(&args.discovery, command.config.clone());
        config.expect = args.expect.or(config.expect);
        // Create a missing data directory, as Consul does. But do not create it for a server in a
        // Pod: there, a missing directory means that no volume is mounted, and the data would be
        // lost with the Pod.
        config.create_data_dir = args.create_data_dir
            || config.role == Role::Client
            || config.namespace.is_none()
            || is_on_volume(&config.data_dir);
        config.has_unread_files = !command.unclear.is_empty();
        config.has_wrapper = command.has_wrapper;
        config.adopt_volume = args.adopt_volume;
        config
    }

    /// The settings of an agent that another process started, for its probes and its preStop hook.
    /// They are those with which convene last started the agent. If the state file does not have
    /// them, they come from the command of the `running` agent, whose files may have changed since
    /// it started. So do they after `convene init`, unless those files have changed.
    pub fn of_started(
        running: Option<AgentCommand>,
        state: Option<&State>,
        data_dir: &Path,
    ) -> Self {
        Self::started(&DiscoveryArgs::default(), running, state, data_dir)
    }

    fn started(
        args: &DiscoveryArgs,
        running: Option<AgentCommand>,
        state: Option<&State>,
        data_dir: &Path,
    ) -> Self {
        let knows_better = running
            .as_ref()
            .is_some_and(|running| running.is_in_force && running.unclear.is_empty());
        let facts = state.filter(|state| !(state.by_init && knows_better));
        let (whole, in_part) = match running {
            Some(running) if running.unclear.is_empty() => (Some(running.config), None),
            running => (None, running.map(|running| running.config)),
        };
        let saved = || facts.and_then(|state| state.agent.clone().map(AgentConfig::from));
        let whole = saved().or(whole);
        let has_unread_files = whole.is_none();
        let agent = whole.or(in_part).unwrap_or_else(|| {
            let mut known = AgentConfig::default();
            // Only a server has a state file that convene did not write at a start.
            let is_server = state.is_none_or(|state| state.server || state.node_name.is_none());
            known.put("server", is_server.into());
            known
        });
        let mut config = Self::new(args, agent);
        config.has_unread_files = has_unread_files;
        config.data_dir = data_dir.to_owned();
        let Some(state) = state else { return config };
        config.node_name = state.node_name.clone().unwrap_or(config.node_name);
        config.namespace = state.namespace.clone().or(config.namespace);
        if let Some(port) = facts.and_then(|state| state.server_port) {
            config.server_port = port;
        }
        if let Some(saved) = &state.discovery {
            config.expect = saved.expect;
            if args.discover.is_empty() {
                let sources = saved.sources.iter();
                config.sources = sources.filter_map(|source| source.parse().ok()).collect();
            }
            if args.nameserver.is_empty() {
                config.nameservers.clone_from(&saved.nameservers);
                config.dns = Dns::new(&saved.nameservers);
            }
        }
        let Some(mut access) = facts.and_then(|state| state.access.clone()) else {
            return config;
        };
        // The state file may have the address of an earlier Pod. Another agent may use that address
        // by now.
        if !is_on_this_host(&access.local) {
            access.local = config.access.local;
            access.listener_of = config.access.listener_of;
        }
        config.access = with_variables(access);
        config
    }

    /// The settings of `convene sync`. If the node's agent runs in another Pod, `CONSUL_HTTP_ADDR`
    /// must have the agent's address.
    pub fn for_sync(state: Option<&State>, data_dir: &Path) -> Result<Self, String> {
        let mut config = Self::of_started(None, state, data_dir);
        let given = http_addr().map_err(|error| format!("CONSUL_HTTP_ADDR: {error}"))?;
        if let Some(given) = given {
            config.access.local = given;
            config.access.listener_of = None;
        }
        config.access.is_remote = !is_on_this_host(&config.access.local);
        Ok(config)
    }

    /// The settings of `convene discover`. On another machine, there is neither an agent nor a
    /// state file.
    pub fn for_discovery(
        args: &DiscoveryArgs,
        running: Option<AgentCommand>,
        state: Option<&State>,
        data_dir: &Path,
    ) -> Self {
        let knows_access = running.is_some() || state.is_some_and(|state| state.access.is_some());
        let mut config = Self::started(args, running, state, data_dir);
        // Use the certificates of Consul's CLI, such as `CONSUL_CACERT`.
        if !knows_access && config.access.tls != Tls::default() {
            config.access.servers_tls = Some(config.access.tls.clone());
        }
        config
    }

    fn new(args: &DiscoveryArgs, agent: AgentConfig) -> Self {
        let role = if agent.boolean("server") == Some(true) {
            Role::Server
        } else {
            Role::Client
        };
        let mut warnings = Vec::new();
        let given_name = variable("POD_NAME");
        let knows_pod = given_name.is_some() || !is_on_host_network();
        if !knows_pod && role == Role::Server {
            warnings.push(
                "set POD_NAME (fieldRef: metadata.name): with hostNetwork, convene cannot find \
                 out this Pod's name, since the host name is the node's"
                    .to_owned(),
            );
        }
        let pod_name = given_name.unwrap_or_else(|| {
            gethostname()
                .unwrap_or_default()
                .to_string_lossy()
                .into_owned()
        });
        let dns = Dns::new(&args.nameserver);
        let namespace = namespace(&dns);
        // Outside of Kubernetes, a host's name may end with a number too, such as `ip-10-0-1-23`.
        let ordinal = Ordinal::of_pod(&pod_name).filter(|_| knows_pod && namespace.is_some());
        let given_ips = pod_ips(&mut warnings);
        // Outside of Kubernetes, Consul chooses among this host's addresses.
        let chooses = given_ips.is_none() && namespace.is_none();
        let (pod_ips, second_ip) = match given_ips {
            Some(given) => (given, None),
            None if chooses => (bound_ips(&agent), None),
            None => {
                let mut routed = route_ips().into_iter();
                (routed.next().into_iter().collect(), routed.next())
            }
        };
        warnings.extend(
            http_addr()
                .err()
                .map(|error| format!("CONSUL_HTTP_ADDR is ignored: {error}")),
        );
        let advertise = match advertise(&agent, &pod_ips, &mut warnings) {
            Advertise::Auto if chooses => Advertise::Given(None),
            advertise => advertise,
        };
        let has_stateful_set = role == Role::Server && ordinal.is_some();
        let (sources, left_to_consul) = sources(&args.discover, &agent, has_stateful_set);
        if left_to_consul {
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
            left_to_consul,
            expect: expect(&agent),
            access: access(&agent),
            pod_ips,
            second_ip,
            server_port: agent.port("ports.server").unwrap_or(SERVER_PORT),
            serf_port: agent.port("ports.serf_lan").unwrap_or(SERF_PORT),
            nameservers: args.nameserver.clone(),
            dns,
            data_dir: agent.text("data_dir").unwrap_or(DEFAULT_DATA_DIR).into(),
            create_data_dir: false,
            has_wrapper: false,
            in_init_container: false,
            adopt_volume: None,
            has_unread_files: false,
            overrides: AgentConfig::default(),
            agent,
            warnings,
        }
    }

    /// The settings that other processes need later, for the state file. `None` if there may be
    /// more.
    pub fn saved_agent(&self) -> Option<Map<String, Value>> {
        (!self.has_unread_files).then(|| self.agent.without_secrets())
    }

    /// Whether this is an init container, and only the agent's container has some of its files.
    pub fn lacks_agents_files(&self) -> bool {
        self.in_init_container && self.has_unread_files
    }

    /// Whether a flag makes the agent form a cluster alone if it has no data.
    pub fn forces_bootstrap(&self) -> bool {
        self.overrides.bootstraps_alone()
    }

    /// Whether Consul refuses the requests of convene, as far as the configuration shows.
    pub fn lacks_token(&self) -> bool {
        self.access.token.is_none()
            && self.agent.boolean("acl.enabled") == Some(true)
            && self.agent.text("acl.default_policy") == Some("deny")
            // Consul uses this token for requests without one.
            && self.agent.text("acl.tokens.default").is_none()
    }

    /// Where this agent looks for servers, for the state file.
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

    /// The Secret in which HashiCorp's Helm chart has a token, if convene may need that one. A Job
    /// of the chart creates it as soon as there is a leader. The chart names the StatefulSet
    /// `<release>-server`.
    pub fn chart_secret(&self) -> Option<String> {
        let has_acls = self.agent.boolean("acl.enabled");
        let may_need = self.access.token.is_none() && has_acls.unwrap_or(self.has_unread_files);
        let stateful_set = &self.ordinal.as_ref().filter(|_| may_need)?.stateful_set;
        let release = stateful_set.strip_suffix("-server")?;
        Some(format!("{release}-bootstrap-acl-token"))
    }

    /// Whether the agent leaves the cluster by itself on this signal. In Kubernetes, convene
    /// decides, and not the user's settings.
    pub fn leaves_on(&self, signal: Signal) -> bool {
        let is = |key: &str, value: bool| self.agent.boolean(key) == Some(value);
        self.namespace.is_none()
            && match signal {
                Signal::SIGINT => is("skip_leave_on_interrupt", false),
                _ => is("leave_on_terminate", true),
            }
    }

    /// The node ID of a new client in Kubernetes, which is always the same for the same name. For
    /// Consul, the next Pod on the node is then the same client. With another ID, Consul would
    /// refuse that client if the earlier one has failed and had the same address. `None` if the
    /// user decides.
    pub fn client_node_id(&self) -> Option<String> {
        let is_set = |key: &str| self.agent.get(key).is_some();
        if self.namespace.is_none() || is_set("node_id") || is_set("disable_host_node_id") {
            return None;
        }
        let name = format!("{}/{}", self.access.datacenter(), self.node_name);
        let hash = digest(&SHA256, name.as_bytes());
        Some(Uuid::from_bytes(*hash.as_ref().first_chunk()?).to_string())
    }

    /// Whether autopilot should keep failed servers in the cluster, unless the user decided
    /// otherwise. A server of a StatefulSet with its own Service returns at the same address
    /// (`outlives_pod`). Any other failed server may never return.
    pub fn keeps_dead_servers(&self, outlives_pod: bool) -> bool {
        self.role == Role::Server
            && outlives_pod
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

    /// The one rule for the IP family of an agent and of its Service: IPv4, unless the Pod has only
    /// IPv6. So a cluster keeps its family when Kubernetes gets a second one.
    pub fn uses_ipv6(&self) -> bool {
        !self.pod_ips.is_empty() && self.pod_ips.iter().all(IpAddr::is_ipv6)
    }

    /// This server's own addresses: those of its Pod, and the address that the user set. If only
    /// Consul can tell the agent's address, it is known once the agent runs.
    pub fn own_addresses(&self) -> BTreeSet<IpAddr> {
        let bound = self.agent.text("bind_addr");
        let is_unclear = bound.is_some_and(|bound| address(bound).is_none());
        let found = is_unclear.then(|| Listeners::find(self.serf_port, &self.data_dir));
        let found = found.and_then(|found| found.own);
        found
            .filter(|ip| !ip.is_unspecified())
            .map_or_else(|| self.pod_ips.clone(), |ip| vec![ip])
            .into_iter()
            .chain(self.second_ip)
            .chain(self.advertise.given())
            .collect()
    }

    /// The addresses and ports at which other servers may list this server. `advertise` is the
    /// address that this server advertises. The port matters, since two servers can share an
    /// address and use different ports.
    pub fn own_server_ports(&self, advertise: Option<IpAddr>) -> BTreeSet<SocketAddr> {
        self.own_addresses()
            .into_iter()
            .chain(advertise)
            .map(|ip| SocketAddr::new(ip, self.server_port))
            .collect()
    }
}

/// Whether a path is on a mounted volume, and not on the container's own file system. The path need
/// not exist.
pub fn is_on_volume(path: &Path) -> bool {
    let device = |path: &Path| std::fs::metadata(path).ok().map(|found| found.dev());
    path.ancestors().find_map(device) != device(Path::new("/"))
}

/// Returns the address that the user set: `advertise_addr`, else `bind_addr`. If that is the Pod's
/// address, returns `Auto`, since the address of a Service is better: it stays when the Pod is
/// replaced.
fn advertise(agent: &AgentConfig, pod_ips: &[IpAddr], warnings: &mut Vec<String>) -> Advertise {
    for key in ["advertise_addr", "bind_addr"] {
        let Some(text) = agent.text(key) else {
            continue;
        };
        let given = address(text);
        if given.is_some_and(|ip| ip.is_unspecified() || pod_ips.contains(&ip)) {
            continue;
        }
        if given.is_none() {
            warnings.push(format!(
                "only Consul can evaluate the template in {key}: set -advertise=ADDRESS, so that \
                 convene knows the address too"
            ));
        }
        return Advertise::Given(given);
    }
    Advertise::Auto
}

/// The number of servers for which the agent waits before it bootstraps a cluster.
fn expect(agent: &AgentConfig) -> Option<u32> {
    if agent.boolean("bootstrap") == Some(true) {
        return Some(1);
    }
    let expect = agent.number("bootstrap_expect")?.try_into().ok()?;
    (expect > 0).then_some(expect)
}

/// Where to look for the other servers, and whether only Consul can resolve some of the agent's
/// `retry_join`.
fn sources(given: &[Source], agent: &AgentConfig, has_stateful_set: bool) -> (Vec<Source>, bool) {
    if !given.is_empty() {
        return (given.to_vec(), false);
    }
    let joins = agent.joins().into_iter().map(Source::from_retry_join);
    let joins: Vec<_> = joins.collect();
    let left_to_consul = joins.contains(&None);
    let own = has_stateful_set.then_some(Source::StatefulSet);
    let sources = own.into_iter().chain(joins.into_iter().flatten());
    (sources.collect(), left_to_consul)
}

/// The addresses of this host that the agent may use. With `bind_addr`, another server may use
/// another one.
fn bound_ips(agent: &AgentConfig) -> Vec<IpAddr> {
    let bound = agent.text("bind_addr").and_then(address);
    let bound = bound.filter(|ip| !ip.is_unspecified());
    bound.map_or_else(host_ips, |ip| vec![ip])
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::ffi::OsString;

    pub(super) fn agent(words: &str) -> AgentConfig {
        let words = ["consul", "agent"]
            .into_iter()
            .chain(words.split_whitespace())
            .map(OsString::from)
            .collect();
        AgentCommand::read(words).unwrap().config
    }

    #[test]
    fn a_server_with_its_own_address_does_not_count_others_of_its_host() {
        let own =
            |words: &str| Config::new(&DiscoveryArgs::default(), agent(words)).own_addresses();
        let (first, second) = ("127.0.0.1", "127.0.0.2");
        assert_eq!(
            own("-server -bind=127.0.0.1"),
            BTreeSet::from([first.parse().unwrap()])
        );
        assert_eq!(
            own("-server -bind=127.0.0.1 -advertise=127.0.0.2"),
            BTreeSet::from([first, second].map(|ip| ip.parse().unwrap()))
        );
        assert_eq!(
            own("-server -bind=0.0.0.0"),
            host_ips().into_iter().collect()
        );
    }

    #[test]
    fn an_address_of_the_pod_counts_as_not_given() {
        let pod_ips = ["10.0.0.1".parse().unwrap()];
        for (words, expected) in [
            ("-advertise=10.0.0.1 -bind=0.0.0.0", Advertise::Auto),
            ("-bind=[::]", Advertise::Auto),
            (
                "-advertise=192.168.0.1",
                Advertise::Given("192.168.0.1".parse().ok()),
            ),
            (
                "-bind=127.0.0.2",
                Advertise::Given("127.0.0.2".parse().ok()),
            ),
        ] {
            let mut warnings = Vec::new();
            assert_eq!(
                advertise(&agent(words), &pod_ips, &mut warnings),
                expected,
                "{words}"
            );
            assert!(warnings.is_empty());
        }
    }

    #[test]
    fn dead_servers_are_kept_unless_the_user_may_have_decided() {
        for (words, expected) in [
            ("-server -data-dir=/tmp", true),
            (
                "-server -data-dir=/tmp -hcl=autopilot{cleanup_dead_servers=true}",
                false,
            ),
            // `convene init` may lack files that only the agent's container has.
            ("-server -data-dir=/tmp -config-file=/missing.hcl", false),
            ("-data-dir=/tmp", false),
        ] {
            let words = ["consul", "agent"]
                .into_iter()
                .chain(words.split_whitespace());
            let command = AgentCommand::read(words.map(OsString::from).collect()).unwrap();
            let mut config = Config::read(&StartArgs::default(), &command);
            config.ordinal = Ordinal::of_pod("consul-server-0");
            assert_eq!(
                config.keeps_dead_servers(true),
                expected,
                "{:?}",
                command.words
            );
            assert!(!config.keeps_dead_servers(false));
        }
    }

    #[test]
    fn another_server_may_share_the_address() {
        let config = Config::new(
            &DiscoveryArgs::default(),
            agent("-bind=127.0.0.2 -server-port=8310"),
        );
        let own = config.own_server_ports(None);
        assert!(own.contains(&SocketAddr::from(([127, 0, 0, 2], 8310))));
        assert!(!own.contains(&SocketAddr::from(([127, 0, 0, 2], 8300))));
    }

    #[test]
    fn a_token_is_needed_unless_it_is_known_that_there_are_no_acls() {
        let saved = |words: &str| State {
            agent: Some(agent(words).without_secrets()),
            ..State::default()
        };
        for (state, expected) in [
            (saved("-server"), false),
            (saved("-server -hcl=acl{enabled=true}"), true),
            // An earlier version of convene did not save this.
            (State::default(), true),
        ] {
            let mut config = Config::of_started(None, Some(&state), Path::new("/missing"));
            config.ordinal = Ordinal::of_pod("consul-server-0");
            assert_eq!(config.chart_secret().is_some(), expected, "{state:?}");
        }
    }

    /// `convene recover` beside plain Consul writes a state file with nothing about the agent.
    #[test]
    fn a_state_file_without_a_start_says_nothing_about_the_agent() {
        let file = r#"{"node_name": "", "server": false, "server_port": 0, "raft_peers": []}"#;
        let state: State = serde_json::from_str(file).unwrap();
        let running = || {
            let words = ["consul", "agent", "-server", "-node=a", "-server-port=8310"];
            AgentCommand::read(words.map(OsString::from).to_vec()).ok()
        };
        let config = Config::of_started(running(), Some(&state), Path::new("/tmp"));
        assert_eq!((config.node_name.as_str(), config.server_port), ("a", 8310));
        let config = Config::of_started(None, Some(&state), Path::new("/tmp"));
        assert_eq!((config.role, config.server_port), (Role::Server, 8300));
        // An earlier version of convene must be able to read the file too.
        let written = serde_json::to_value(&state).unwrap();
        assert_eq!(
            (&written["server_port"], &written["raft_peers"]),
            (&Value::from(0), &Value::Array(Vec::new()))
        );
    }

    #[test]
    fn settings_that_changed_after_the_start_do_not_count() {
        let words = ["consul", "agent", "-bind=127.0.0.3", "-data-dir=/tmp"];
        let running = || AgentCommand::read(words.map(OsString::from).to_vec()).ok();
        let started = State {
            agent: Some(agent("-bind=127.0.0.2").without_secrets()),
            ..State::default()
        };
        for (state, expected) in [(started, "127.0.0.2"), (State::default(), "127.0.0.3")] {
            let config = Config::of_started(running(), Some(&state), Path::new("/tmp"));
            assert_eq!(config.agent.text("bind_addr"), Some(expected));
        }
    }

    #[test]
    fn an_earlier_pods_address_is_not_asked() {
        let directory = tempfile::tempdir().unwrap();
        for (client, expected) in [
            ("203.0.113.1", "http://127.0.0.1:8500"),
            ("127.0.0.9", "http://127.0.0.9:8500"),
        ] {
            let access = access::access(&agent(&format!("-client={client}")));
            let state = State {
                access: Some(access),
                ..State::default()
            };
            let config = Config::of_started(None, Some(&state), directory.path());
            assert_eq!(config.access.local.to_string(), expected);
        }
    }
}
