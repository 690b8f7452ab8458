//! Warns about mistakes in how the output uses convene: what `convene doctor` would report for it,
//! and what may go wrong once it runs.

use super::has_services;
use crate::plan::binary::binary_path;
use crate::read::Servers;
use crate::read::address::{advertised_service, fixed_address};
use crate::read::config::may_need_token;
use crate::read::rbac::covered_replicas;
use crate::values::name;
use convene_consul::config::source::Source;
use convene_pod::Form;
use convene_pod::checks::{self, Mistake, Problem};
use convene_pod::discovery::{DiscoveryService, pod_labels, publishes_not_ready};
use serde_json::Value;

/// Returns the warnings that have a name.
pub(super) fn mistakes(servers: &Servers) -> Vec<Mistake> {
    let mut mistakes = vec![
        missing_separator(servers),
        start_script_deadlock(servers),
        unverified_advertised_service(servers),
        init_user_mismatch(servers),
        unwritable_new_volume(servers),
    ];
    // These matter only if a server has peers.
    if !servers.is_single_server() {
        mistakes.extend([
            selector_mismatch(servers),
            conflicting_advertise_flag(servers),
            missing_token(servers),
        ]);
    }
    mistakes
        .into_iter()
        .flatten()
        .chain(doctor_checks(servers))
        .collect()
}

/// Runs the checks that `convene doctor` runs on a manifest.
fn doctor_checks(servers: &Servers) -> Vec<Mistake> {
    let (agent, output) = (&servers.agent, servers.objects);
    let (spec, replicas) = (&output.spec, servers.replicas());
    let needs_dns = replicas > 1 && !checks::discovers_by_api(agent);
    let discovery = if needs_dns {
        DiscoveryService::find(agent, name(servers.set), spec, &output.services)
    } else {
        None
    };
    let headless_service = discovery
        .as_ref()
        .and_then(|it| checks::headless_service(agent, it, output.service(&it.name)?));
    [
        checks::config_not_loaded(agent),
        checks::init_mismatch(agent),
        checks::probe_port(agent),
        checks::bootstrap_forced(agent, replicas),
        checks::data_outside_volume(agent, spec),
        checks::data_not_persistent(agent, spec),
        checks::shared_host_path(agent, spec, replicas),
        checks::variable_ignored(agent, &[]),
        headless_service,
        discovery.and(checks::host_network_dns(agent.pod)),
        checks::liveness_probe(agent.container, replicas),
        checks::even_servers(replicas),
        checks::claims_deleted(spec),
        checks::update_strategy(spec, replicas),
        checks::min_ready_seconds(agent, spec),
        (servers.own_budget())
            .and_then(|budget| required_healthy(&budget["spec"], replicas))
            .and_then(|count| checks::disruption_budget(replicas, count)),
        checks::cpu_limit(agent.container, replicas),
    ]
    .into_iter()
    .flatten()
    .collect()
}

fn missing_separator(servers: &Servers) -> Option<Mistake> {
    let init = servers.agent.init();
    let command = &init.as_ref().unwrap_or(&servers.agent).command;
    let needs_separator = command.calls_convene("run") || command.runs_init();
    (needs_separator && command.has_word("agent") && !command.has_word("--")).then(|| {
        Mistake::new(
            Problem::InvalidConfiguration,
            "convene will not start",
            "put `--` between its own flags and the agent's command",
        )
    })
}

/// Warns if discovery has only label selectors that contradict the servers' labels. That is
/// not a finding of `doctor`, because the selector may be meant for another StatefulSet.
fn selector_mismatch(servers: &Servers) -> Option<Mistake> {
    let labels = pod_labels(&servers.objects.spec);
    let contradicts = |term: &str| {
        term.split_once('=').is_some_and(|(key, value)| {
            let (key, value) = (key.trim(), value.trim_start_matches('=').trim());
            // Kubernetes and `inject` add further labels, whose keys have these prefixes.
            let is_added = ["statefulset.", "apps.", "controller-", "convene."]
                .iter()
                .any(|prefix| key.starts_with(prefix));
            !is_added && !term.contains(['$', '!']) && labels.get(key).is_none_or(|it| it != value)
        })
    };
    let selectors: Vec<String> = (servers.agent.convene().discover.iter())
        .map(|source| match source.parse() {
            Ok(Source::Pods(selector)) if selector.labels.split(',').any(contradicts) => {
                Some(selector.labels)
            }
            _ => None,
        })
        .collect::<Option<_>>()?;
    Some(Mistake::new(
        Problem::NoServerFound,
        &format!(
            "the selector {} does not match these servers' labels, so a server that loses its \
             disk may never find the others",
            selectors.first()?
        ),
        "correct --discover, or remove it",
    ))
}

/// Warns about `-advertise` in the init form, where no file of convene can override a flag.
fn conflicting_advertise_flag(servers: &Servers) -> Option<Mistake> {
    let has_flag = servers.agent.overrides.get("advertise_addr").is_some();
    (servers.agent.form == Form::Init && has_flag && has_services(servers)).then(|| {
        Mistake::new(
            Problem::ServiceNotAdvertised,
            "-advertise overrides the address of the per-Pod Service, so each server leaves the \
             cluster when it restarts",
            "remove the flag from both containers",
        )
    })
}

/// Warns if `convene init` may be unable to read the files that the agent has written.
fn init_user_mismatch(servers: &Servers) -> Option<Mistake> {
    let init_user = servers.agent.init()?.user().filter(|user| *user != 0)?;
    let agent_user = servers.agent.user();
    let user = agent_user.map_or("the agent's user".to_owned(), |user| user.to_string());
    (agent_user != Some(init_user)).then(|| {
        Mistake::new(
            Problem::DataDirUnusable,
            &format!(
                "`convene init` runs as user {init_user}, and may be unable to read the agent's \
                 files, since fsGroup has no effect on hostPath and local-path volumes"
            ),
            &format!("set securityContext.runAsUser of the init container to {user}"),
        )
    })
}

/// Warns if only the image's entrypoint, which runs after `convene init`, makes a new volume
/// writable.
fn unwritable_new_volume(servers: &Servers) -> Option<Mistake> {
    let pod_context = &servers.pod()["securityContext"];
    let relies_on_chown = servers.agent.user()? != 0
        && servers.container()["securityContext"]["runAsUser"].is_null()
        && pod_context["runAsUser"].is_null()
        && pod_context["fsGroup"].is_null();
    (relies_on_chown && servers.agent.init()?.user()? != 0).then(|| {
        Mistake::new(
            Problem::DataDirUnusable,
            "`convene init` runs before the image's entrypoint takes ownership of the volume, so \
             it cannot write to a new disk that belongs to root",
            "set securityContext.fsGroup of the Pod to 1000",
        )
    })
}

fn missing_token(servers: &Servers) -> Option<Mistake> {
    // `convene init` and the preStop hook run in different containers, and both need the token.
    let init = servers.agent.init();
    let mut callers = init.iter().chain([&servers.agent]);
    let caller = callers.find(|it| {
        may_need_token(servers) && !it.has_token(&[]) && !checks::may_get_token_from_script(it)
    })?;
    let verb = if caller.has_hidden_variables() {
        "may have"
    } else {
        "has"
    };
    Some(Mistake::new(
        Problem::TokenMissing,
        &format!(
            "convene {verb} no ACL token in the container {}. With ACLs, writes then pause when \
             the leader restarts",
            caller.container.name
        ),
        &format!(
            "pass --token-secret=NAME, or set CONSUL_HTTP_TOKEN_FILE: {}",
            servers.guide("docs/statefulset.md#the-acl-token")
        ),
    ))
}

pub(super) fn uncovered_replicas_warning(servers: &Servers) -> Option<String> {
    let (covered_count, custom_role) = covered_replicas(servers);
    if covered_count >= servers.replicas() {
        return None;
    }
    let role = custom_role?;
    Some(format!(
        "the Role {} names only {covered_count} of the {} servers: add the other Pods and \
         their PVCs to its resourceNames",
        name(role),
        servers.replicas()
    ))
}

/// Warns about a `--grace-period` that differs from `terminationGracePeriodSeconds`. The flag
/// overrides `CONVENE_GRACE_PERIOD`, which `inject` sets to the correct value.
pub(super) fn stale_grace_period_flag_warning(servers: &Servers) -> Option<String> {
    let seconds = servers.agent.convene().grace_period.get()?.as_secs();
    (seconds != servers.grace_period_s()).then(|| {
        format!(
            "--grace-period={seconds}s differs from terminationGracePeriodSeconds, which is {}: \
             remove the flag",
            servers.grace_period_s()
        )
    })
}

/// Warns if a start script may wait for a Service that `inject` could not change.
fn start_script_deadlock(servers: &Servers) -> Option<Mistake> {
    let name = servers.objects.spec.service_name.as_deref()?;
    let is_published = servers
        .objects
        .service(name)
        .is_some_and(publishes_not_ready);
    (checks::may_wait_for_dns(&servers.agent, name) && !is_published).then(|| {
        Mistake::new(
            Problem::HeadlessService,
            "a start script may wait for a server's DNS name, which with convene's readiness \
             probe would never resolve",
            &format!(
                "before you apply this, make sure that the Service {name} has \
                 publishNotReadyAddresses: true"
            ),
        )
    })
}

/// Warns about an advertised address that may belong to a Service which `inject` could not change.
/// This applies to one replica too, since its peers may be in other StatefulSets.
fn unverified_advertised_service(servers: &Servers) -> Option<Mistake> {
    (fixed_address(&servers.agent).is_some() && advertised_service(servers).is_none()).then(|| {
        Mistake::new(
            Problem::ServerService,
            "the agent advertises a fixed address. If that routes only to ready Pods, its peers \
             cannot reach it, so it never passes convene's readiness probe",
            "before you apply this, make sure that any Service with that address has \
             publishNotReadyAddresses: true",
        )
    })
}

/// Warns about a preStop hook that runs a script file, whose contents `inject` cannot check.
pub(super) fn unverified_pre_stop_warning(servers: &Servers) -> Option<String> {
    let hook = servers.agent.pre_stop();
    if hook.calls_convene("leave") {
        return None;
    }
    let script = hook.script_file()?;
    Some(format!(
        "the preStop hook runs {script}: make sure that it calls `{} leave`, and not `consul leave`",
        binary_path(servers)
    ))
}

/// Returns how many of the servers a PodDisruptionBudget keeps running. Percentages round up.
fn required_healthy(budget: &Value, replicas: usize) -> Option<usize> {
    let count = |limit: &Value| match limit.as_str() {
        Some(text) => {
            let percent: usize = text.strip_suffix('%')?.parse().ok()?;
            Some(replicas.checked_mul(percent)?.div_ceil(100))
        }
        None => usize::try_from(limit.as_u64()?).ok(),
    };
    count(&budget["minAvailable"])
        .or_else(|| Some(replicas.saturating_sub(count(&budget["maxUnavailable"])?)))
}
