//! Renders the settings that convene adds to the agent's config, as one JSON object. The output is
//! deterministic and contains no secrets.
//!
//! The agent receives the object as its last flag, `-hcl=…`, so it overrides the user's flags and
//! files. `docs/reference/agent.md` lists the settings.

use super::advertise::Advertised;
use super::log_store::must_select_wal;
use super::overrides::warn_about_overrides;
use super::{UNWRITABLE_VOLUME_FIX, handle_unwritable_volume};
use crate::lifecycle::context::Context;
use crate::lifecycle::peers::hints;
use crate::lifecycle::wiring::scaled_below_quorum;
use crate::settings::{Config, Container};
use crate::volume::RENDERED_CONFIG;
use convene_network::dns::Host;
use convene_report::{Failure, Reason};
use convene_rules::discovery::Discovery;
use convene_rules::start::{Rule, StartPlan};
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;
use std::ffi::OsString;
use tracing::{info, warn};

/// The interval between join attempts. Consul's default of 30 s makes new clusters form slowly.
const JOIN_RETRY_INTERVAL: &str = "1s";
/// How long the catalog keeps a failed client. Consul's default is 72 h.
const RECONNECT_TIMEOUT: &str = "1h";

/// The agent's rendered config.
#[derive(Debug)]
pub struct RenderedConfig {
    /// The `-hcl=…` flag to append to the agent's command. It overrides all other flags and files.
    pub argument: OsString,
    /// Whether [`RENDERED_CONFIG`] was written too. On a full disk, it may be from an earlier start.
    pub is_written: bool,
}

/// Renders the config, and writes it to the volume if possible.
pub(super) async fn write_config(
    context: &Context,
    start: StartPlan,
    address: &Advertised,
    discovery: &Discovery,
) -> Result<RenderedConfig, Failure> {
    let config = &context.config;
    if start.rule == Rule::Bootstrap && start.bootstrap_expect.is_none() {
        warn!(
            reason = %Reason::ExpectUnknown,
            "no cluster exists yet, and this server cannot form one without bootstrap_expect. It \
             will join once another server has formed the cluster. Set bootstrap_expect or \
             --expect=N on at least one server"
        );
    }
    for failure in &discovery.failures {
        warn!(
            reason = %Reason::DiscoveryFailed, failure,
            "starting the agent with a possibly incomplete list of servers"
        );
    }
    // Finding no peers is expected for a single server. It is also normal for the first of several
    // servers, so log the hints at info level.
    if let Some(cause) = scaled_below_quorum(config, discovery, &context.state()) {
        info!(reason = %cause.reason, "{cause}");
    } else if config.is_server() && config.expect() != Some(1) {
        for hint in hints(discovery, config) {
            info!(reason = %Reason::NoServerFound, "{hint}");
        }
    }
    let join_targets = discovery.join_list(config.serf_port());
    let mut rendered = render(config, start.bootstrap_expect, address, &join_targets);
    if config.is_server() && must_select_wal(context).await? {
        rendered.insert("raft_logstore".to_owned(), json!({"backend": "wal"}));
    }
    let rendered = Value::Object(rendered);
    warn_about_overrides(config.overrides(), &rendered);
    let is_written = write_file(context, &rendered)?;
    info!(
        rule = ?start.rule,
        bootstrap_expect = start.bootstrap_expect,
        advertise = address.ip.map(tracing::field::display),
        join = join_targets.join(" "),
        "the agent can start now"
    );
    Ok(RenderedConfig {
        argument: format!("-hcl={rendered}").into(),
        is_written,
    })
}

/// Writes [`RENDERED_CONFIG`]. Returns false if that failed, but the agent can start all the same.
fn write_file(context: &Context, rendered: &Value) -> Result<bool, Failure> {
    let text = format!("{rendered:#}\n");
    let Err(error) = context.data.write(RENDERED_CONFIG, &text) else {
        return Ok(true);
    };
    // The kubelet repeats an init container only if it fails, so the agent would keep the wrong
    // config even after the volume is writable again.
    if context.config.container() == Container::Init && !is_earlier_file_usable(context, rendered) {
        let message = format!(
            "{}. The agent cannot start without that file, or with the one from its last start; \
             {UNWRITABLE_VOLUME_FIX}",
            Failure::from(error)
        );
        return Err(Failure::new(Reason::VolumeNotWritable, message));
    }
    handle_unwritable_volume(context, error)?;
    Ok(false)
}

/// Whether the file on the volume has the same address as `rendered`, and protects a WAL as well.
fn is_earlier_file_usable(context: &Context, rendered: &Value) -> bool {
    let Some(earlier) = read_file(context) else {
        return false;
    };
    let is_same = |key: &str| earlier.get(key) == rendered.get(key);
    is_same("advertise_addr")
        && (is_same("raft_logstore") || !context.config.agent().selects_bolt_db())
}

/// Reads the config that was last rendered on this volume. `None` if it is missing or unreadable.
pub(super) fn read_file(context: &Context) -> Option<Value> {
    serde_json::from_str(&context.data.read(RENDERED_CONFIG).ok()??).ok()
}

/// Builds the config. Without `bootstrap_expect`, a server joins an existing cluster. Without an IP
/// in `address`, Consul picks the address to advertise.
fn render(
    config: &Config,
    bootstrap_expect: Option<u32>,
    address: &Advertised,
    join_targets: &[String],
) -> Map<String, Value> {
    let mut settings = Map::new();
    let mut set = |key: &str, value: Value| _ = settings.insert(key.to_owned(), value);
    // Consul appends this list to the user's `retry_join`, so omit duplicates.
    let user_joins: BTreeSet<_> = config
        .agent()
        .joins()
        .into_iter()
        .filter_map(|join| host_and_port(join, config))
        .collect();
    let new_joins = join_targets.iter().filter(|join| {
        host_and_port(join, config).is_none_or(|host_and_port| !user_joins.contains(&host_and_port))
    });
    set("retry_join", new_joins.cloned().collect());
    if let Some(advertise) = address.ip {
        set("advertise_addr", json!(advertise));
    }
    if config.is_server() {
        set("server", json!(true));
        set("bootstrap", json!(false));
        set("bootstrap_expect", json!(bootstrap_expect.unwrap_or(0)));
        if config.namespace().is_some() {
            set("leave_on_terminate", json!(false));
            let needs_signal = config.needs_leave_by_signal(address.has_stable_address);
            set("skip_leave_on_interrupt", json!(!needs_signal));
        }
    }
    let is_set_by_user = |key: &str| config.agent().get(key).is_some();
    let mut set_default = |key: &str, value: Value| {
        if !is_set_by_user(key) {
            set(key, value);
        }
    };
    set_default("node_name", json!(config.node_name()));
    set_default("data_dir", json!(config.data_dir()));
    // Retry joins faster, with three exceptions that keep Consul's interval:
    // - Clients: thousands may retry concurrently, and each attempt is logged.
    // - The user has join targets that convene cannot resolve.
    // - The user limits the join attempts, which would run out too soon.
    if config.is_server() && !config.has_unresolved_joins() && !is_set_by_user("retry_max") {
        set_default("retry_interval", json!(JOIN_RETRY_INTERVAL));
    }
    // With the default of 0.0.0.0, Consul looks only for an IPv4 address.
    if config.uses_ipv6() {
        set_default("bind_addr", json!("::"));
    }
    if config.is_client() && config.namespace().is_some() {
        set_default("advertise_reconnect_timeout", json!(RECONNECT_TIMEOUT));
    }
    settings
}

/// Parses a join address into host and port. Like Consul, defaults to the agent's own Serf port.
fn host_and_port(join: &str, config: &Config) -> Option<(String, u16)> {
    let Host { name, port } = join.parse().ok()?;
    Some((name, port.unwrap_or(config.serf_port())))
}
