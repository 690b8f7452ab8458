//! Reconstructs the config of an agent that another process started, for probes, hooks and tools.

use super::access::{apply_env_overrides, http_addr, is_on_this_host};
use super::args::DiscoveryArgs;
use super::{Environment, Resolved};
use convene_consul::config::AgentConfig;
use convene_consul::config::command::AgentCommand;
use convene_consul::credentials::Tls;
use convene_consul::http::{Endpoint, Route};
use convene_network::dns::Host;
use convene_rules::volume::PersistedState;
use std::path::PathBuf;

/// What is known about an agent that another process started.
#[derive(Default)]
pub struct StartedAgent {
    pub data_dir: PathBuf,
    /// The agent's command, if it is running.
    pub command: Option<AgentCommand>,
    pub state: Option<PersistedState>,
}

/// The user's agent config, and whether it is complete.
enum KnownSettings {
    Complete(AgentConfig),
    /// The agent may have more settings.
    Partial(AgentConfig),
}

impl StartedAgent {
    /// Reads the environment, without reading the state file again.
    pub fn environment(&self) -> Environment {
        Environment::with_state(&self.data_dir, self.state.as_ref())
    }

    /// Prefers the settings persisted at the last start, because the config files may have changed
    /// since. Uses the running agent's command if none were persisted, or if `convene init`
    /// persisted them and the files are unchanged.
    pub fn resolve(&self, env: &Environment) -> Resolved {
        self.resolve_with(&DiscoveryArgs::default(), env)
    }

    fn resolve_with(&self, args: &DiscoveryArgs, env: &Environment) -> Resolved {
        let (agent, has_unread_files) = match self.known_settings() {
            KnownSettings::Complete(agent) => (agent, false),
            KnownSettings::Partial(agent) => (agent, true),
        };
        let mut resolved = Resolved::new(args, agent, env);
        let Resolved { config, consul, .. } = &mut resolved;
        config.has_unread_files = has_unread_files;
        config.data_dir.clone_from(&self.data_dir);
        let Some(state) = &self.state else {
            return resolved;
        };
        if let Some(name) = &state.node_name {
            config.node_name.clone_from(name);
        }
        config.namespace = state.namespace.clone().or(config.namespace.take());
        config.keep_node_name(env);
        if let Some(discovery) = &state.discovery {
            config.expect = discovery.expect;
            if args.sources().is_empty() {
                let sources = discovery.sources.iter();
                config.sources = sources.filter_map(|source| source.parse().ok()).collect();
            }
            if args.nameserver.is_empty() {
                config.nameservers.clone_from(&discovery.nameservers);
            }
        }
        let Some(state) = self.trusted_state() else {
            return resolved;
        };
        config.server_port = state.server_port.unwrap_or(config.server_port);
        if let Some(access) = &state.access {
            let mut saved = access.to_client();
            // The state file may hold a previous Pod's IP, which another agent may have reused. Use
            // the address from the config in that case.
            if !is_on_this_host(&saved.endpoint, env) {
                saved.endpoint = consul.endpoint.clone();
                saved.data_dir_for_lookup = consul.data_dir_for_lookup.take();
            }
            *consul = apply_env_overrides(saved, env);
        }
        resolved
    }

    /// Resolves the config for `convene sync`. If the node's agent runs in another Pod,
    /// `CONSUL_HTTP_ADDR` must point to it.
    #[cfg_attr(not(feature = "controllers"), expect(dead_code))]
    pub fn resolve_for_sync(&self, env: &Environment) -> Result<Resolved, String> {
        let mut resolved = self.resolve(env);
        let consul = &mut resolved.consul;
        let address = http_addr(env).map_err(|error| format!("CONSUL_HTTP_ADDR: {error}"))?;
        // Even on this host, the process that listens at that address may not be the agent.
        let must_verify = matches!(address, Some(Endpoint::Tcp { tls: true, .. }));
        if let Some(endpoint) = address {
            consul.endpoint = endpoint;
            consul.data_dir_for_lookup = None;
        }
        if must_verify || !is_on_this_host(&consul.endpoint, env) {
            let name = env.variable("CONSUL_TLS_SERVER_NAME");
            let host = name.map(str::parse::<Host>).transpose();
            let host = host.map_err(|_| "CONSUL_TLS_SERVER_NAME: expected a hostname")?;
            consul.route = Route::Remote {
                server_name: host.map(|host| host.name),
            };
        }
        Ok(resolved)
    }

    /// Resolves the config for `convene discover`, which may run on a host with neither an agent
    /// nor a state file.
    pub fn resolve_for_discovery(&self, args: &DiscoveryArgs, env: &Environment) -> Resolved {
        let has_api_settings = self.command.is_some()
            || self
                .state
                .as_ref()
                .is_some_and(|state| state.access.is_some());
        let mut resolved = self.resolve_with(args, env);
        let consul = &mut resolved.consul;
        // Without an agent or a state file, connect to the servers with the Consul CLI's TLS
        // settings, such as `CONSUL_CACERT`. The name in their certificates depends on the
        // datacenter, which is unknown here, so verify only the CA. No token is sent then.
        if !has_api_settings && consul.tls != Tls::default() {
            consul.rpc_tls = Some(Tls {
                unverified: true,
                ..consul.tls.clone()
            });
        }
        resolved
    }

    /// `convene init` cannot inspect the agent's container, so the settings that it saved may be
    /// incomplete. They are ignored if the running agent's config is fully readable and unchanged.
    fn trusted_state(&self) -> Option<&PersistedState> {
        let is_running_config_reliable = self
            .command
            .as_ref()
            .is_some_and(|command| command.is_config_current && command.read_errors.is_empty());
        self.state
            .as_ref()
            .filter(|state| !(state.is_prepared_by_init && is_running_config_reliable))
    }

    fn known_settings(&self) -> KnownSettings {
        if let Some(agent) = self.trusted_state().and_then(|state| state.agent.clone()) {
            return KnownSettings::Complete(agent.into());
        }
        if let Some(command) = &self.command {
            let agent = command.config.clone();
            return if command.read_errors.is_empty() {
                KnownSettings::Complete(agent)
            } else {
                KnownSettings::Partial(agent)
            };
        }
        // A state file without a node name was written by `convene recover` and not at startup, so
        // it can only belong to a server.
        let is_server = self
            .state
            .as_ref()
            .is_none_or(|state| state.server || state.node_name.is_none());
        let mut role_only = AgentConfig::default();
        role_only.put("server", is_server.into());
        KnownSettings::Partial(role_only)
    }
}
