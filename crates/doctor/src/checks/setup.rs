//! Checks how a StatefulSet uses convene.

use super::check::Finding;
use super::commands;
use super::namesake_service::has_other_purpose;
use super::role_coverage::may_have_role;
use convene_cluster::model::{Server, View};
use convene_kubernetes::pod::{REACHABLE, addresses};
use convene_pod::discovery::{DiscoveryService, selects_on_label};
use convene_pod::{Agent, Form, Setting, checks};
use convene_report::{Advice, advice};
use k8s_openapi::api::core::v1::{Container, Service};
use kube::ResourceExt;
use serde_json::{Map, json};

/// The name that the suggested fix uses for the token's Secret and volume.
pub const TOKEN_SECRET: &str = "convene-token";
/// The default of `--grace-period`, in seconds. It is long enough for a server to leave the
/// cluster.
const DEFAULT_GRACE_PERIOD_S: u64 = 30;

/// Whether convene handles the server's shutdown.
pub fn convene_handles_shutdown(agent: &Agent) -> bool {
    match agent.form {
        Form::Plain => false,
        Form::Run => true,
        Form::Exec | Form::Init => agent.pre_stop().may_call_leave(),
    }
}

/// Whether neither the Pod template nor any server is known to have convene.
pub fn is_plain(view: &View) -> bool {
    view.objects.agent().form == Form::Plain && !view.servers.iter().any(Server::uses_convene)
}

/// Finds a cluster marker whose servers run without convene. It must see into a container, since an
/// image may start convene although the manifest does not show that.
pub fn convene_removed(view: &View) -> Option<Finding> {
    let is_inspected = view.servers.iter().any(|it| it.disk.get().is_some());
    let restore = if view.objects.is_hashicorps_chart() {
        advice![
            "if that was an accident, run this script from convene's repository, and then again \
             with the earlier flags that it prints: \
             docs/hashicorp-chart.md#upgrade-a-release-with-the-post-renderer",
            Advice::example(commands::upgrade_script(view, ""))
        ]
    } else {
        "if that was an accident, apply the manifest that has convene again".into()
    };
    let fix = advice![
        restore,
        "otherwise finish the removal, which deletes the marker: docs/remove.md"
    ];
    (view.has_marker == Some(true) && is_inspected && is_plain(view))
        .then(|| Finding::for_stateful_set(view, "", fix))
}

/// Returns the names of Consul's and convene's environment variables that `envFrom` may have set,
/// as read from a running container. `None` if they are unknown.
pub fn env_from_variable_names(view: &View) -> Option<&[String]> {
    if view.objects.container().env_from.iter().flatten().count() == 0 {
        return Some(&[]);
    }
    let disk = view.servers.iter().find_map(|server| server.disk.get())?;
    Some(&disk.container_env_names)
}

/// Returns a server's per-Pod Service, if the server uses it. The Service is unused if it has another
/// purpose, if it selects convene's `REACHABLE` label and the Pod lacks that label, or if a server
/// without convene advertises its Pod IP.
pub fn per_pod_service<'a>(view: &View, server: &'a Server) -> Option<&'a Service> {
    let service = server.service.get()?.as_ref()?;
    if has_other_purpose(view, service) {
        return None;
    }
    let Some(pod) = &server.pod else {
        return Some(service);
    };
    let is_unused = if selects_on_label(service, REACHABLE) {
        !pod.labels().contains_key(REACHABLE)
    } else {
        let advertised = server.addresses.first();
        view.objects.agent().form == Form::Plain
            && server.agent.get().is_some()
            && advertised.is_some_and(|address| addresses(pod).contains(address))
    };
    (!is_unused).then_some(service)
}

/// Whether every server keeps its address across restarts.
pub fn has_stable_addresses(view: &View) -> bool {
    view.servers
        .iter()
        .all(|server| per_pod_service(view, server).is_some())
}

/// Returns the Service whose DNS records the servers need in order to start or find each other.
pub fn required_dns_service(view: &View) -> Option<DiscoveryService> {
    let objects = &view.objects;
    let (agent, services) = (objects.agent(), objects.services.items_or_empty());
    let service = DiscoveryService::find(&agent, &view.name, objects.stateful_set(), services)?;
    let uses_api = checks::discovers_by_api(&agent) && may_have_role(view);
    let needs_dns = !uses_api || checks::may_wait_for_dns(&agent, &service.name);
    (needs_dns && view.servers.len() > 1).then_some(service)
}

/// Finds environment variables that have no effect, because the container bypasses the image's
/// entrypoint.
pub fn variable_ignored(view: &View) -> Option<Finding> {
    let hidden_variables = env_from_variable_names(view).unwrap_or_default();
    let mistake = checks::variable_ignored(&view.objects.agent(), hidden_variables)?;
    // Offer no command, because a rollout with different settings can split the cluster.
    Some(Finding::for_stateful_set(
        view,
        mistake.problem,
        mistake.fix,
    ))
}

/// Finds an agent flag that makes each server bootstrap alone, which `convene init` cannot
/// override.
pub fn bootstrap_forced(view: &View) -> Option<Finding> {
    let mistake = checks::bootstrap_forced(&view.objects.agent(), view.servers.len())?;
    let edit = commands::edit(view, &view.stateful_set_ref());
    Some(Finding::for_stateful_set(
        view,
        "",
        advice![
            format!("{}. Do that in your manifest too", mistake.fix),
            edit
        ],
    ))
}

/// Finds a termination grace period that is shorter than `--grace-period`, which convene uses if it
/// cannot read its own Pod.
pub fn grace_period(view: &View) -> Option<Finding> {
    let objects = &view.objects;
    let actual_secs = u64::try_from(objects.pod_spec().termination_grace_period_seconds?).ok()?;
    let agent = objects.agent();
    let assumed_secs = assumed_grace_period(&agent)?;
    let is_short = actual_secs < assumed_secs.min(DEFAULT_GRACE_PERIOD_S);
    if !is_short
        || convene_can_read_pods(view)
        || !convene_handles_shutdown(&agent)
        || view.servers.len() < 2
    {
        return None;
    }
    let fix = advice![
        format!(
            "extend the grace period with this command. To keep it instead, give convene \
             --grace-period={actual_secs}s"
        ),
        commands::patch_template(
            view,
            &json!({"spec": {"terminationGracePeriodSeconds": assumed_secs}})
        )
    ];
    Some(Finding::for_stateful_set(
        view,
        format!("{actual_secs} s instead of {assumed_secs} s"),
        fix,
    ))
}

/// Whether convene evidently has RBAC permissions for Pods, because it labels Pods or uses them for
/// discovery.
fn convene_can_read_pods(view: &View) -> bool {
    view.pods().any(|pod| pod.labels().contains_key(REACHABLE))
        || view
            .objects
            .agent()
            .sources()
            .iter()
            .any(|source| source.starts_with("k8s:"))
}

/// Returns the `--grace-period` that applies to shutdown, in seconds. `None` if the manifest does
/// not reveal it.
fn assumed_grace_period(agent: &Agent) -> Option<u64> {
    match agent.convene().grace_period {
        Setting::Unset => Some(DEFAULT_GRACE_PERIOD_S),
        Setting::Is(duration) => Some(duration.as_secs()),
        Setting::Unknown => None,
    }
}

/// Whether ACLs deny requests without a token.
pub fn needs_token(view: &View) -> bool {
    view.agents()
        .any(|(server, agent)| agent.needs_token() && !server.settings.has_default_token)
}

/// Whether Consul has ACLs, and convene is known to have no token.
pub fn lacks_token(view: &View) -> bool {
    let manifest = view.objects.agent();
    // In the combined image, convene reads the token of HashiCorp's chart. The Role that `inject`
    // adds does not allow that.
    let reads_charts_token = view.objects.is_hashicorps_chart() && !view.objects.is_injected();
    if manifest.form == Form::Plain || reads_charts_token {
        return false;
    }
    let Some(env_from_names) = env_from_variable_names(view) else {
        return false;
    };
    needs_token(view)
        && !manifest.has_token(env_from_names)
        && !checks::may_get_token_from_script(&manifest)
}

pub fn token_missing(view: &View) -> Option<Finding> {
    if !lacks_token(view) || view.servers.len() < 2 {
        return None;
    }
    let mut details = "without operator:write, a terminating leader cannot transfer leadership, \
                       so it waits for the other terminating servers to leave first, and convene \
                       cannot remove a lost server from the Raft configuration\n\
                       without operator:read, convene cannot check whether a server is a voter\n\
                       without agent:write, convene cannot make a server rejoin its peers"
        .to_owned();
    let mut fix = if view.objects.is_hashicorps_chart() {
        advice![
            "create a token: docs/hashicorp-chart.md#create-a-token-for-convene",
            "then upgrade with this script from convene's repository, which finds the token",
            Advice::example(commands::upgrade_script(view, ""))
        ]
    } else {
        mount_token_commands(view)
    };
    if view.objects.agent().form.exits_before_agent() {
        details += "\n\
                    without agent:write, convene makes a server leave by sending SIGINT to its \
                    agent. That leave can be interrupted, and with init or run --exec, no convene \
                    process remains to complete it. A scale-down can then leave the cluster \
                    without a leader";
        fix.merge(advice![
            "convene run can complete a leave without a token: start the agent as in \
             deploy/examples/entrypoint-dns.yaml"
        ]);
    }
    Some(Finding::for_stateful_set(view, details, fix))
}

/// Returns the commands that mount a token Secret into every container that runs convene.
fn mount_token_commands(view: &View) -> Advice {
    let token_patch_for = |container: &Container| {
        json!([{
            "name": container.name,
            "env": [{"name": "CONSUL_HTTP_TOKEN_FILE", "value": format!("/{TOKEN_SECRET}/token")}],
            "volumeMounts": [
                {"name": TOKEN_SECRET, "mountPath": format!("/{TOKEN_SECRET}"), "readOnly": true},
            ],
        }])
    };
    let mut spec = Map::new();
    spec.insert(
        "containers".into(),
        token_patch_for(view.objects.container()),
    );
    if let Some(init) = view.objects.convene_init() {
        spec.insert("initContainers".into(), token_patch_for(init));
    }
    let volume = json!({"name": TOKEN_SECRET, "secret": {"secretName": TOKEN_SECRET}});
    spec.insert("volumes".into(), json!([volume]));
    let patch = commands::patch_template(view, &json!({ "spec": spec }));
    advice![
        "first create a token with operator:write, and with agent:write and node:read for the \
         server names. Save it in a file named token that only you can read: \
         docs/security.md#tokens",
        commands::create_token_secret(view, TOKEN_SECRET),
        patch.only_if("only once this Secret exists")
    ]
}

#[cfg(test)]
pub(super) mod tests;
