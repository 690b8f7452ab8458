//! The second stage: decides what to change, or refuses. The [`Plan`] holds every decision, so
//! applying it needs no further look at the input.

mod account;
pub mod binary;
mod companions;
mod failover;
pub mod init_container;
mod read_limit;
mod recorded_flags;
mod remarks;
mod service_warnings;
mod services;
pub mod token;

use crate::objects::shared_name;
use crate::options::Options;
use crate::read::Servers;
use crate::read::address::{advertised_service, fixed_address};
use crate::read::config::probe_port;
use crate::read::joins::{ServerJoins, services_that_peers_need};
use crate::read::placement::{PROBE_PORT_VAR, Placement};
use crate::read::rbac::custom_account;
use crate::steps::Step;
use crate::values::name;
use crate::version;
use binary::Binary;
use convene_consul::Version;
use convene_pod::checks::{keeps_raft_log, may_wait_for_dns};
use convene_pod::{Form, Image};
use convene_report::{Failure, Reason};
use failover::FastFailover;
use init_container::InitContainer;
use recorded_flags::InEffect;
use serde_json::Value;
use services::NoServices;
use token::Token;

/// The minimum grace period. A restart takes seconds, but may first have to wait for the restart
/// lock, the Lease that lets only one server restart at a time.
pub const GRACE_PERIOD_S: u64 = 120;

/// The changes to one StatefulSet, and to the objects around it.
pub struct Plan {
    /// The index of the agent's container.
    pub container_index: usize,
    /// The way in which the Pods will use convene.
    pub form: Form,
    /// The change to the agent's command, apart from that for a generated init container.
    pub placement: Placement,
    pub binary: Binary,
    /// Set for `--init-container`.
    pub init_container: Option<InitContainer>,
    pub token: Option<Token>,
    /// The port of convene's HTTP probes. `None` for exec probes.
    pub probe_port: Option<u16>,
    /// See [`convene_pod::Agent::keeps_hook`].
    pub keeps_hook: bool,
    /// Whether the containers need `POD_NAME`. With `hostNetwork`, the hostname is the node's.
    pub needs_pod_name: bool,
    pub grace_period_s: u64,
    pub selector: Value,
    pub account: String,
    /// Whether the Pods lose the token of the ServiceAccount `default`.
    pub loses_default_token: bool,
    /// Whether later runs must add no per-Pod Services either.
    pub declines_services: bool,
    /// The flags to record for the next upgrade. Set only for HashiCorp's chart.
    pub recorded_flags: Option<String>,
    /// Whether to turn the read limit off, because a seed script rules it out.
    pub disables_read_limit: bool,
    /// The headless Service for which a start script may wait.
    pub awaited_service: Option<String>,
    /// The headless Services through which the rest of a new cluster joins these servers.
    pub joined_services: Vec<String>,
    /// The user's Service whose ClusterIP the agent advertises.
    pub advertised_service: Option<String>,
    /// Whether the agent's config sets an address, which convene then does not replace.
    pub has_fixed_address: bool,
    /// The objects that convene needs, including any that the manifest already has.
    pub companions: Vec<Value>,
    /// The generated objects that the user no longer wants.
    pub unwanted: Vec<Value>,
    /// The warnings about what the changes take away.
    pub warnings: Vec<String>,
    /// The remarks that call for no change.
    pub notes: Vec<String>,
    /// What the user must do to apply the output.
    pub steps: Vec<Step>,
}

impl Plan {
    pub fn new(
        servers: &Servers,
        joins: &[ServerJoins],
        options: &Options,
        image: &str,
    ) -> Result<Self, Failure> {
        validate(servers)?;
        if !options.lose_data {
            reject_data_loss(servers)?;
        }
        let agent = &servers.agent;
        let generates_init_container = servers.generates_init_container()
            || options.init_container && agent.form != Form::Init;
        let form = match agent.form {
            _ if generates_init_container => Form::Init,
            Form::Plain => Form::Run,
            form => form,
        };
        let token = options.token_secret.as_ref();
        let token = token.map(|it| Token::new(servers, it)).transpose()?;
        let init_container = generates_init_container
            .then(|| InitContainer::new(servers, image))
            .transpose()?;
        let placement = match init_container {
            Some(_) => Placement::AlreadyUsesConvene,
            None => servers.placement.clone(),
        };
        let no_services = services::decide(servers, options, form)?;
        let has_services = no_services.is_none();
        // Pods that use `default` get their own ServiceAccount, since every other Pod in the
        // namespace would otherwise gain convene's permissions too.
        let account =
            custom_account(servers).map_or_else(|| shared_name(name(servers.set)), str::to_owned);
        let service = servers.objects.spec.service_name.clone();
        let builder = companions::builder(servers, &account);
        let failover = FastFailover::new(servers, options, form);
        let mut warnings = remarks::warnings(servers, &placement, &account);
        warnings.extend(service_warnings::warnings(
            servers,
            options,
            form,
            has_services,
        ));
        warnings.extend(failover.warning());
        warnings.extend(read_limit::warning(servers, form, has_services));
        let mut steps = remarks::steps(servers, has_services);
        steps.extend(failover.step(servers));
        let mut notes = Vec::from_iter(no_services.as_ref().map(NoServices::note));
        notes.extend(failover.note(servers));
        let seed_container = read_limit::container_to_protect(agent, form);
        notes.extend(seed_container.map(read_limit::disabled_note));
        let choices = InEffect {
            has_services,
            has_fast_failover: failover == FastFailover::On,
            has_init_container: generates_init_container,
        };
        let recorded_flags = servers
            .is_hashicorps_chart()
            .then(|| recorded_flags::list(servers, options, image, choices));
        Ok(Self {
            container_index: servers.container_index,
            form,
            binary: Binary::new(servers, image, generates_init_container),
            init_container,
            token,
            probe_port: probe_port(agent, form),
            keeps_hook: agent.keeps_hook(form),
            needs_pod_name: servers.uses_host_network(),
            grace_period_s: grace_period(servers),
            selector: servers.selector(),
            loses_default_token: loses_default_token(servers),
            declines_services: no_services.is_some_and(|it| it.must_be_recorded()),
            recorded_flags,
            disables_read_limit: seed_container.is_some(),
            awaited_service: service.filter(|name| may_wait_for_dns(agent, name)),
            joined_services: services_that_peers_need(servers, joins),
            advertised_service: advertised_service(servers).map(|it| name(it).to_owned()),
            has_fixed_address: fixed_address(agent).is_some(),
            companions: companions::objects(servers, &builder, failover, has_services)?,
            unwanted: match failover {
                FastFailover::Revoked => builder.failover_access().into(),
                _ => Vec::new(),
            },
            warnings,
            notes,
            steps,
            placement,
            account,
        })
    }
}

/// Rejects servers that convene cannot run safely.
fn validate(servers: &Servers) -> Result<(), Failure> {
    if name(servers.set).is_empty() {
        return Err(Failure::new(
            Reason::InvalidConfiguration,
            "the StatefulSet has no metadata.name",
        ));
    }
    let container = servers.container();
    let (name, image) = (
        &container["name"],
        container["image"].as_str().unwrap_or_default(),
    );
    if servers.agent.is_dev() {
        return Err(servers.rejection(
            Reason::ConsulWithoutData,
            &format!(
                "the container {name} runs `consul agent -dev`, which persists no data: use \
                 -server and -data-dir instead"
            ),
        ));
    }
    let upgrades = version::upgrade_path(image);
    if Image::parse(image).is_tagged_like_consul() && !upgrades.is_empty() {
        return Err(servers.rejection(
            Reason::ConsulTooOld,
            &format!(
                "convene needs Consul {} or newer, but the image is {image}: first upgrade to {}. \
                 If you use another build of Consul, use its images of the same versions",
                Version::OLDEST_SUPPORTED,
                upgrades.join(", then ")
            ),
        ));
    }
    let command = match servers.agent.form {
        Form::Plain | Form::Run => "exec /convene/convene run -- consul agent …",
        Form::Exec => "exec /convene/convene run --exec -- consul agent …",
        Form::Init => "exec consul agent …",
    };
    let problem = match &servers.placement {
        Placement::NoSigterm { line } => format!(
            "the agent in the container {name} would not receive SIGTERM, because line {line} \
             of the script runs it in a pipeline, in a subshell, in the background or before \
             other commands: end the script with `{command}`"
        ),
        Placement::OperatorAfterExec { line, operator } => format!(
            "the agent must be the last command of the script in the container {name}, but \
             `{operator}` follows the command that starts in line {line}. Remove the `{operator}` \
             and what follows it, which never runs because `exec` replaces the shell"
        ),
        Placement::Unclear(script) if !servers.agent.form.exits_before_agent() => format!(
            "cannot put convene into the container {name} automatically. In {script}, write \
             `{command}` as the last command. Set the container's environment variable \
             {PROBE_PORT_VAR} to \"8510\". Then run `convene inject` again"
        ),
        Placement::Unclear(script) => format!(
            "cannot tell whether the agent in the container {name} receives SIGTERM: end \
             {script} with `{command}`"
        ),
        _ => return Ok(()),
    };
    Err(servers.rejection(Reason::CommandUnclear, &problem))
}

/// Rejects a single plain server whose only copy of the data is lost when the rollout replaces its
/// Pod. With `bootstrap_expect` above 1, it has peers outside this StatefulSet.
fn reject_data_loss(servers: &Servers) -> Result<(), Failure> {
    let agent = &servers.agent;
    let has_peers =
        !servers.is_single_server() || agent.config.number("bootstrap_expect") > Some(1);
    let is_persistent = keeps_raft_log(agent, &servers.objects.spec);
    if agent.form != Form::Plain || has_peers || is_persistent {
        return Ok(());
    }
    Err(servers.rejection(
        Reason::ConsulWithoutData,
        &format!(
            "adding convene replaces the only server's Pod, which erases its data, because no \
             persistent volume is mounted at {}. Save a snapshot, add that volume, run `convene \
             inject` again, and restore the snapshot: \
             docs/storage.md#add-volumes-to-one-or-two-servers. If the server is new or its data \
             is disposable, pass --lose-data",
            agent.data_dir.as_deref().unwrap_or("its data directory")
        ),
    ))
}

/// Returns the `terminationGracePeriodSeconds` to set.
fn grace_period(servers: &Servers) -> u64 {
    // A sidecar that ignores SIGTERM delays every Pod deletion by the full grace period, so
    // don't raise the period.
    if servers.sidecar_ignoring_sigterm().is_some() {
        return servers.grace_period_s();
    }
    servers.grace_period_s().max(GRACE_PERIOD_S)
}

/// Whether the Pods have had the token of the ServiceAccount `default`, and now lose it.
fn loses_default_token(servers: &Servers) -> bool {
    custom_account(servers).is_none() && servers.pod()["automountServiceAccountToken"] != false
}
