//! Warns about mistakes that remain in the output: what `convene doctor` would report for it, and
//! what may go wrong once it runs. Each warning starts with the name of its check or reason.

use super::ServerSet;
use crate::typed::TypedObjects;
use crate::values::name;
use convene_consul::config::source::Source;
use convene_pod::discovery::{DiscoveryService, pod_labels};
use convene_pod::{Form, Image, checks};
use serde_json::Value;

impl ServerSet<'_> {
    /// Runs the checks that `convene doctor` runs on a manifest.
    pub(super) fn doctor_warnings(&self, output: &TypedObjects) -> Vec<String> {
        let Some(agent) = &output.agent(self.container_index) else {
            return Vec::new();
        };
        let (spec, replicas) = (&output.spec, self.replicas());
        let discovery = DiscoveryService::find(agent, name(self.set), spec, &output.services)
            .filter(|_| replicas > 1 && !checks::discovers_by_api(agent));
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
            checks::variable_ignored(agent, &[]),
            headless_service,
            discovery.and(checks::host_network_dns(agent.pod)),
            checks::liveness_probe(agent.container, replicas),
            checks::even_servers(replicas),
            checks::claims_deleted(spec),
            (self.own_budget())
                .and_then(|budget| required_healthy(&budget["spec"], replicas))
                .and_then(|count| checks::disruption_budget(replicas, count)),
            checks::cpu_limit(agent.container, replicas),
        ]
        .into_iter()
        .flatten()
        .map(|mistake| self.describe(&mistake))
        .collect()
    }

    fn describe(&self, mistake: &checks::Mistake) -> String {
        let mut text = format!("{}: {mistake}", mistake.check);
        if mistake.check == "DataNotPersistent" && self.is_single_server() {
            text += ". A rollout erases the data of this single server, so save a snapshot before \
                     you apply any change, and restore it afterwards";
        }
        text
    }

    pub(super) fn missing_separator_warning(&self) -> Option<String> {
        let init = self.agent.init();
        let command = &init.as_ref().unwrap_or(&self.agent).command;
        let needs_separator = command.calls_convene("run") || command.runs_init();
        (needs_separator && command.has_word("agent") && !command.has_word("--")).then(|| {
            "InvalidConfiguration: convene will not start: put `--` between its own flags and the \
             agent's command"
                .to_owned()
        })
    }

    /// Warns if discovery has only label selectors that contradict the servers' labels. That is
    /// not a finding of `doctor`, because the selector may be meant for another StatefulSet.
    pub(super) fn selector_warning(&self) -> Option<String> {
        let labels = pod_labels(&self.objects.spec);
        let contradicts = |term: &str| {
            term.split_once('=').is_some_and(|(key, value)| {
                let (key, value) = (key.trim(), value.trim_start_matches('=').trim());
                // Kubernetes and `inject` add further labels, whose keys have these prefixes.
                let is_added = ["statefulset.", "apps.", "controller-", "convene."]
                    .iter()
                    .any(|prefix| key.starts_with(prefix));
                !is_added
                    && !term.contains(['$', '!'])
                    && labels.get(key).is_none_or(|it| it != value)
            })
        };
        let selectors: Vec<String> = (self.agent.option("discover").iter())
            .map(|source| match source.parse() {
                Ok(Source::Pods(selector)) if selector.labels.split(',').any(contradicts) => {
                    Some(selector.labels)
                }
                _ => None,
            })
            .collect::<Option<_>>()?;
        Some(format!(
            "NoServerFound: the selector {} does not match these servers' labels, so a server that \
             loses its disk may never find the others: correct --discover, or remove it",
            selectors.first()?
        ))
    }

    /// Warns about `-advertise` in the init form, where no file of convene can override a flag.
    pub(super) fn advertise_flag_warning(&self) -> Option<String> {
        let has_flag = self.agent.overrides.get("advertise_addr").is_some();
        (self.agent.form == Form::Init && has_flag && self.needs_services()).then(|| {
            "ServiceNotAdvertised: -advertise overrides the address of the per-Pod Service, so \
             each server leaves the cluster when it restarts: remove the flag from both containers"
                .to_owned()
        })
    }

    /// Warns if `convene init` may be unable to read the files that the agent has written.
    pub(super) fn init_user_warning(&self) -> Option<String> {
        let init_user = self.agent.init()?.user().filter(|user| *user != 0)?;
        let agent_user = self.agent.user();
        let user = agent_user.map_or("the agent's user".to_owned(), |user| user.to_string());
        (agent_user != Some(init_user)).then(|| {
            format!(
                "DataDirUnusable: `convene init` runs as user {init_user}, and may be unable to \
                 read the agent's files, since fsGroup has no effect on hostPath and local-path \
                 volumes: set securityContext.runAsUser of the init container to {user}"
            )
        })
    }

    pub(super) fn missing_token_warning(&self) -> Option<String> {
        // `convene init` and the preStop hook run in different containers, and both need the token.
        let init = self.agent.init();
        let mut callers = init.iter().chain([&self.agent]);
        let caller = callers.find(|it| {
            self.may_need_token() && !it.has_token(&[]) && !checks::may_get_token_from_script(it)
        })?;
        let verb = if caller.has_hidden_variables() {
            "may have"
        } else {
            "has"
        };
        Some(format!(
            "TokenMissing: convene {verb} no ACL token in the container {}. With ACLs, writes then \
             pause when the leader restarts: pass --token-secret=NAME, or set \
             CONSUL_HTTP_TOKEN_FILE: docs/statefulset.md#the-acl-token",
            caller.container.name
        ))
    }

    pub(super) fn frozen_image_warning(&self) -> Option<String> {
        (Image::of(self.agent.container).repository == "consul").then(|| {
            "ConsulTooOld: Docker Hub's image consul ended with version 1.15.4, but convene needs \
             1.15.5 or newer: first switch to hashicorp/consul"
                .to_owned()
        })
    }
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
