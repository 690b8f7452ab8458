//! Reconstructs the config of an agent that another process started, for probes, hooks and tools.

use super::access::{apply_env_overrides, http_addr, is_on_this_host};
use super::args::DiscoveryArgs;
use super::{Environment, Resolved};
use convene_consul::config::AgentConfig;
use convene_consul::config::command::AgentCommand;
use convene_consul::credentials::Tls;
use convene_consul::http::Route;
use convene_rules::volume::PersistedState;
use std::path::Path;

/// The user's agent config, and whether it is complete.
enum KnownSettings {
    Complete(AgentConfig),
    /// The agent may have more settings.
    Partial(AgentConfig),
}

impl Resolved {
    /// Returns the config of an agent that another process started.
    ///
    /// Prefers the settings persisted at the last start, because the config files may have changed
    /// since. Uses the running agent's command if none were persisted, or if `convene init`
    /// persisted them and the files are unchanged.
    pub fn for_started_agent(
        running_command: Option<AgentCommand>,
        state: Option<&PersistedState>,
        data_dir: &Path,
        env: &Environment,
    ) -> Self {
        Self::from_running_or_saved(
            &DiscoveryArgs::default(),
            running_command,
            state,
            data_dir,
            env,
        )
    }

    fn from_running_or_saved(
        args: &DiscoveryArgs,
        running_command: Option<AgentCommand>,
        state: Option<&PersistedState>,
        data_dir: &Path,
        env: &Environment,
    ) -> Self {
        // `convene init` cannot inspect the agent's container, so the settings that it saved may be
        // incomplete. Ignore them if the running agent's config is fully readable and unchanged.
        let is_running_config_reliable = running_command
            .as_ref()
            .is_some_and(|command| command.is_config_current && command.read_errors.is_empty());
        let trusted_state =
            state.filter(|state| !(state.is_prepared_by_init && is_running_config_reliable));
        // A state file without a node name was written by `convene recover` and not at startup, so
        // it can only belong to a server.
        let is_server = state.is_none_or(|state| state.server || state.node_name.is_none());
        let (agent, has_unread_files) =
            match known_settings(trusted_state, running_command, is_server) {
                KnownSettings::Complete(agent) => (agent, false),
                KnownSettings::Partial(agent) => (agent, true),
            };
        let mut this = Self::new(args, agent, env);
        let config = &mut this.config;
        config.has_unread_files = has_unread_files;
        config.data_dir = data_dir.to_owned();
        let Some(state) = state else { return this };
        if let Some(name) = &state.node_name {
            config.node_name.clone_from(name);
        }
        config.namespace = state.namespace.clone().or(config.namespace.take());
        config.keep_node_name(env);
        if let Some(port) = trusted_state.and_then(|state| state.server_port) {
            config.server_port = port;
        }
        if let Some(discovery) = &state.discovery {
            config.expect = discovery.expect;
            if args.discover.is_empty() {
                let sources = discovery.sources.iter();
                config.sources = sources.filter_map(|source| source.parse().ok()).collect();
            }
            if args.nameserver.is_empty() {
                config.nameservers.clone_from(&discovery.nameservers);
            }
        }
        if let Some(mut saved) = trusted_state.and_then(|state| state.agent_client.clone()) {
            // The state file may hold a previous Pod's IP, which another agent may have reused. Use
            // the address from the config in that case.
            if !is_on_this_host(&saved.endpoint, env) {
                saved.endpoint = this.consul.endpoint;
                saved.data_dir_for_lookup = this.consul.data_dir_for_lookup;
            }
            this.consul = apply_env_overrides(saved, env);
        }
        this
    }

    /// Returns the config for `convene sync`. If the node's agent runs in another Pod,
    /// `CONSUL_HTTP_ADDR` must point to it.
    #[cfg_attr(not(feature = "controllers"), expect(dead_code))]
    pub fn for_sync(
        state: Option<&PersistedState>,
        data_dir: &Path,
        env: &Environment,
    ) -> Result<Self, String> {
        let mut this = Self::for_started_agent(None, state, data_dir, env);
        let endpoint = http_addr(env).map_err(|error| format!("CONSUL_HTTP_ADDR: {error}"))?;
        if let Some(endpoint) = endpoint {
            this.consul.endpoint = endpoint;
            this.consul.data_dir_for_lookup = None;
        }
        if !is_on_this_host(&this.consul.endpoint, env) {
            this.consul.route = Route::Remote;
        }
        Ok(this)
    }

    /// Returns the config for `convene discover`, which may run on a host with neither an agent nor
    /// a state file.
    pub fn for_discovery(
        args: &DiscoveryArgs,
        running_command: Option<AgentCommand>,
        state: Option<&PersistedState>,
        data_dir: &Path,
        env: &Environment,
    ) -> Self {
        let has_api_settings =
            running_command.is_some() || state.is_some_and(|state| state.agent_client.is_some());
        let mut this = Self::from_running_or_saved(args, running_command, state, data_dir, env);
        // Without an agent or a state file, connect to the servers with the Consul CLI's TLS
        // settings, such as `CONSUL_CACERT`. The name in their certificates depends on the
        // datacenter, which is unknown here, so verify only the CA. No token is sent then.
        if !has_api_settings && this.consul.tls != Tls::default() {
            this.consul.rpc_tls = Some(Tls {
                unverified: true,
                ..this.consul.tls.clone()
            });
        }
        this
    }
}

/// Prefers the settings persisted at startup, because the config files may have changed since.
fn known_settings(
    trusted_state: Option<&PersistedState>,
    running_command: Option<AgentCommand>,
    is_server: bool,
) -> KnownSettings {
    if let Some(agent) = trusted_state.and_then(|state| state.agent.clone()) {
        return KnownSettings::Complete(agent.into());
    }
    match running_command {
        Some(command) if command.read_errors.is_empty() => KnownSettings::Complete(command.config),
        Some(command) => KnownSettings::Partial(command.config),
        None => {
            let mut role_only = AgentConfig::default();
            role_only.put("server", is_server.into());
            KnownSettings::Partial(role_only)
        }
    }
}
