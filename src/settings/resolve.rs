//! Derives the config from the flags, the agent's command and the [`Environment`], without I/O.

use super::access::{agent_client, http_addr};
use super::address::{
    advertise, bound_ips, configured_first, listens_only_on_ipv6, parse_address, pod_ips_from_env,
};
use super::args::{DiscoveryArgs, StartArgs};
use super::{Advertise, Config, Container, Environment, Role, data_dir_of};
use convene_consul::AgentClient;
use convene_consul::config::command::AgentCommand;
use convene_consul::config::source::Source;
use convene_consul::config::{AgentConfig, LOG_STORE, SERF_PORT, SERVER_PORT};
use convene_kubernetes::stateful_set::Ordinal;
use convene_pod::{Agent, checks};

/// An agent's config, with the API client and the warnings that are derived from the same inputs.
#[derive(Clone)]
pub struct Resolved {
    pub config: Config,
    /// The client for the agent's HTTP API and for the servers' RPC ports.
    pub consul: AgentClient,
    /// Warnings about settings that could not be read or detected.
    pub warnings: Vec<String>,
}

impl Resolved {
    /// Resolves the config of the agent that `convene run` is about to start.
    pub fn for_run(args: &StartArgs, command: &AgentCommand, env: &Environment) -> Self {
        let mut this = Self::for_start(args, command, env);
        if !this.config.create_data_dir && !env.data_dir.exists {
            // Only warn, because plain Consul would start here too.
            this.warnings.push(format!(
                "no volume is mounted at {}: this server loses its data when its container \
                 restarts",
                this.config.data_dir.display()
            ));
            this.config.create_data_dir = true;
        }
        this
    }

    /// Resolves the config for `convene init`. `container` is the agent's own container, if its Pod
    /// has been read.
    pub fn for_init(
        args: &StartArgs,
        command: &AgentCommand,
        env: &Environment,
        container: Option<&Agent>,
    ) -> Self {
        let mut this = Self::for_start(args, command, env);
        let config = &mut this.config;
        config.container = Container::Init;
        config.overrides = command.flags.clone();
        let agent_paths = container.map_or_default(Agent::config_paths);
        if command.selects_bolt_db_after_rendered_config(&agent_paths) {
            config.overrides.put(LOG_STORE, "boltdb".into());
        }
        let Some(container) = container else {
            return this;
        };
        config.has_hidden_config = checks::hides_config_from_init(container.pod);
        // The agent's container may have `-bootstrap` or `-bootstrap-expect=1`, although `init` was
        // not given that flag. It matters only for a server without data.
        if config.is_server()
            && env.data_dir.has_raft_log == Some(false)
            && container.overrides.bootstraps_alone()
            && !config.overrides.bootstraps_alone()
        {
            config.overrides.put("bootstrap_expect", 1.into());
            config.expect.get_or_insert(1);
        }
        // Likewise, only that container may have the flag with which Consul ignores a WAL.
        if container.overrides.selects_bolt_db() {
            config.overrides.put(LOG_STORE, "boltdb".into());
        }
        this
    }

    fn for_start(args: &StartArgs, command: &AgentCommand, env: &Environment) -> Self {
        let mut this = Self::new(&args.discovery, command.config.clone(), env);
        let Self {
            config, warnings, ..
        } = &mut this;
        warnings.extend_from_slice(&command.read_errors);
        config.expect = args.expect.or(config.expect);
        if args.expect.is_some() && config.agent.get("server").is_none() {
            warnings.push(
                "this agent starts as a client, so --expect has no effect: add -server to \
                 Consul's command"
                    .to_owned(),
            );
        }
        // Create a missing data directory as Consul does, except for a server in a Pod whose
        // directory is not on a volume: its data would be lost with the Pod.
        config.create_data_dir = args.create_data_dir
            || config.is_client()
            || config.namespace.is_none()
            || env.data_dir.is_on_volume;
        config.has_unread_files = !command.read_errors.is_empty();
        config.is_started_indirectly = command.is_started_indirectly;
        config.adopt_volume = args.adopt_volume;
        config.keep_node_name(env);
        this
    }

    pub(super) fn new(args: &DiscoveryArgs, agent: AgentConfig, env: &Environment) -> Self {
        let role = if agent.boolean("server") == Some(true) {
            Role::Server
        } else {
            Role::Client
        };
        let mut warnings = Vec::new();
        let is_pod_name_known = env.variable("POD_NAME").is_some() || !env.is_on_host_network;
        if !is_pod_name_known && role == Role::Server {
            warnings.push(
                "set POD_NAME (fieldRef: metadata.name): with hostNetwork, convene cannot detect \
                 this Pod's name, because the hostname is the node's"
                    .to_owned(),
            );
        }
        let pod_name = env.variable("POD_NAME").unwrap_or(&env.hostname);
        // Outside Kubernetes, a hostname such as `ip-10-0-1-23` only looks like it has an ordinal.
        let ordinal = if is_pod_name_known && env.namespace.is_some() {
            Ordinal::of_pod(pod_name)
        } else {
            None
        };
        let ips_from_env = pod_ips_from_env(env, &mut warnings);
        // Outside of Kubernetes, Consul chooses among this host's addresses.
        let consul_selects_address = ips_from_env.is_none() && env.namespace.is_none();
        let (pod_ips, dual_stack_ipv6) = match ips_from_env {
            Some(ips) => (configured_first(ips, &agent, env), None),
            None if consul_selects_address => (bound_ips(&agent, env), None),
            None => {
                let mut source_ips = env.outbound_ips.iter().copied();
                (source_ips.next().into_iter().collect(), source_ips.next())
            }
        };
        warnings.extend(
            http_addr(env)
                .err()
                .map(|error| format!("CONSUL_HTTP_ADDR is ignored: {error}")),
        );
        let advertise = match advertise(&agent, &pod_ips, env, &mut warnings) {
            Advertise::Auto if consul_selects_address => Advertise::FromAgentConfig(None),
            advertise => advertise,
        };
        let has_stateful_set = role == Role::Server && ordinal.is_some();
        let (sources, has_unresolved_joins) = sources(&args.sources(), &agent, has_stateful_set);
        if args.discover.iter().any(Source::is_empty) {
            warnings.push(
                "ignoring --discover=static: because it lists no host: check for an unset \
                 environment variable"
                    .to_owned(),
            );
        }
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
        let mut config = Config {
            role,
            node_name: agent.text("node_name").unwrap_or(pod_name).to_owned(),
            pod_name: pod_name.to_owned(),
            namespace: env.namespace.clone(),
            ordinal,
            advertise,
            has_unresolved_bind_addr: agent
                .text("bind_addr")
                .is_some_and(|text| parse_address(text, env).is_none()),
            listens_at_pod_ip: agent.text("bind_addr").is_none_or(|text| {
                parse_address(text, env)
                    .is_some_and(|ip| ip.is_unspecified() || pod_ips.contains(&ip))
            }),
            sources,
            has_unresolved_joins,
            expect: expected_servers(&agent),
            pod_ips,
            dual_stack_ipv6,
            listens_only_on_ipv6: listens_only_on_ipv6(&agent, env),
            server_port: agent.port("ports.server").unwrap_or(SERVER_PORT),
            serf_port: agent.port("ports.serf_lan").unwrap_or(SERF_PORT),
            nameservers: args.nameserver.clone(),
            data_dir: data_dir_of(&agent).to_owned(),
            create_data_dir: false,
            is_started_indirectly: false,
            container: Container::Agent,
            adopt_volume: None,
            has_unread_files: false,
            has_hidden_config: false,
            overrides: AgentConfig::default(),
            agent,
        };
        config.preserve_virtual_ip_family(env, &mut warnings);
        Self {
            consul: agent_client(&config.agent, env),
            config,
            warnings,
        }
    }
}

impl Config {
    /// Only StatefulSet Pods keep their names. An agent in any other Pod reuses the node name from
    /// its state file, so that the name survives Pod replacement.
    pub(super) fn keep_node_name(&mut self, env: &Environment) {
        if self.ordinal.is_none()
            && self.namespace.is_some()
            && self.node_name == self.pod_name
            && let Some(name) = &env.data_dir.node_name
        {
            self.node_name.clone_from(name);
        }
    }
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
