//! Finds servers whose restart can give applications wrong answers: see
//! [`convene_pod::read_limit`].

use super::check::Finding;
use super::clients::client_count;
use super::commands;
use super::manifests::cluster_size;
use super::setup::{env_from_variable_names, per_pod_service};
use crate::cluster::{Server, View};
use convene_pod::checks::may_be_convenes_readiness;
use convene_pod::discovery::cluster_ips;
use convene_pod::read_limit::{Obstacle, READ_LIMIT_VAR, keeps_vote};
use convene_pod::{Form, Setting, probes};
use convene_report::advice;
use serde_json::json;

/// The fix for HashiCorp's chart with the combined image.
const MOVE_TO_POST_RENDERER: &str = "keep the per-Pod Services, because deleting them costs the \
    quorum. Move to the post-renderer, which sets the probe and the read limit: \
    docs/hashicorp-chart.md#move-from-per-pod-services-to-the-post-renderer";

/// Finds a readiness probe that lets a Service route to a server that has not caught up.
pub fn early_readiness(view: &View) -> Option<Finding> {
    let agent = view.objects.agent();
    if !is_at_risk(view) || may_be_convenes_readiness(&agent.container.readiness_probe) {
        return None;
    }
    if view.objects.is_hashicorps_chart() {
        return Some(Finding::for_stateful_set(view, "", MOVE_TO_POST_RENDERER));
    }
    let convene = agent.convene();
    let mut probe = match convene.probe_port.get() {
        Some(probe_port) if agent.form == Form::Run && probe_port.ip.is_none() => {
            probes::http_readiness(probe_port.port)
        }
        _ => probes::exec_readiness(convene.program()),
    };
    probe
        .as_object_mut()?
        .insert("$patch".to_owned(), "replace".into());
    let fix = commands::patch_container(view, "readinessProbe", &probe);
    Some(Finding::for_stateful_set(view, "", fix))
}

/// Finds client agents whose servers have no working read limit. Clients ignore readiness.
pub fn no_read_limit(view: &View) -> Option<Finding> {
    let clients = client_count(view).filter(|count| *count > 0 && is_at_risk(view))?;
    let is_on = read_limit_setting(view) == Setting::Is(true);
    let obstacle = obstacle(view, is_on);
    if is_on && obstacle.is_none() || read_limit_setting(view) == Setting::Unknown {
        return None;
    }
    let mut details = format!("clients: {clients}");
    if let Some(obstacle) = obstacle {
        details += &format!(
            "\n--refuse-reads-until-ready cannot prevent that, because {}",
            obstacle.cause()
        );
    }
    let is_combined_image = view.objects.agent().convene().path.is_none();
    if view.objects.is_hashicorps_chart() && is_combined_image {
        return Some(Finding::for_stateful_set(
            view,
            details,
            MOVE_TO_POST_RENDERER,
        ));
    }
    let variable = json!([{"name": READ_LIMIT_VAR, "value": "true"}]);
    let turn_on = commands::patch_container(view, "env", &variable);
    let fix = match obstacle {
        None => advice![
            "applications that connect directly need a Service of the ready servers",
            turn_on
        ],
        Some(obstacle) if is_on => obstacle.way_out().into(),
        Some(obstacle) => turn_on.only_if(format!("first {}", obstacle.way_out())),
    };
    let fix = advice![
        fix,
        format!(
            "to accept the wrong answers instead, set {READ_LIMIT_VAR} to false: \
             docs/limits.md#wrong-answers-from-a-restarted-server"
        )
    ];
    Some(Finding::for_stateful_set(view, details, fix))
}

/// Whether several servers keep their votes under convene, and the user has not accepted that risk.
fn is_at_risk(view: &View) -> bool {
    let agent = view.objects.agent();
    let advertise_services = view.servers.iter().all(|it| advertises_service(view, it));
    agent.form != Form::Plain
        && cluster_size(view) > 1
        && keeps_vote(&agent, view.objects.stateful_set(), advertise_services)
        && read_limit_setting(view) != Setting::Is(false)
}

/// Whether a server has a per-Pod Service, unless its Raft peers show that it has another address.
fn advertises_service(view: &View, server: &Server) -> bool {
    per_pod_service(view, server).is_some_and(|service| {
        let ips = cluster_ips(service);
        ips.is_empty()
            || server
                .agent
                .get()
                .is_none_or(|agent| agent.peers.iter().any(|peer| ips.contains(&peer.ip())))
    })
}

/// Returns `--refuse-reads-until-ready`. A value from `envFrom` is unknown.
fn read_limit_setting(view: &View) -> Setting<bool> {
    let setting = view.objects.agent().convene().refuse_reads_until_ready;
    let may_be_hidden = env_from_variable_names(view)
        .is_none_or(|names| names.iter().any(|name| name == READ_LIMIT_VAR));
    match setting {
        Setting::Unset if may_be_hidden => Setting::Unknown,
        _ => setting,
    }
}

/// Returns why the read limit has no effect, or should not be turned on yet.
fn obstacle(view: &View, is_on: bool) -> Option<Obstacle> {
    let agent = view.objects.agent();
    let lacks_probe_port =
        agent.convene().probe_port == Setting::Unset && !agent.has_hidden_variables();
    // The config of a server that is not ready may include convene's own limit.
    let settings = || (view.servers.iter().filter(|it| it.is_ready)).map(|it| &it.settings);
    let drops_tokens = !is_on && settings().any(|it| it.drops_tokens_on_reload);
    Obstacle::in_manifest(&agent, agent.form)
        .or(lacks_probe_port.then_some(Obstacle::NoProbePort))
        .or_else(|| settings().find_map(|it| it.read_limit_obstacle))
        .or(drops_tokens.then_some(Obstacle::UnpersistedTokens))
}

#[cfg(test)]
pub(super) mod tests {
    use super::{Obstacle, READ_LIMIT_VAR};
    use crate::agent::settings::Settings;
    use crate::checks::fixtures::*;

    pub const CASES: &[CheckCase] = &[
        ("WrongAnswers", add_gossip_member, |view| {
            add_client_and_limit(view, "true")
        }),
        (
            "WrongAnswers",
            |view| {
                add_client_and_limit(view, "true");
                configure(view, "enable_local_script_checks = true");
            },
            |view| {
                add_client_and_limit(view, "true");
                configure(view, r#"limits { request_limits { mode = "disabled" } }"#);
            },
        ),
        (
            "WrongAnswers",
            |view| set_readiness(view, "consul operator raft list-peers"),
            |view| set_readiness(view, "/convene/convene check ready"),
        ),
    ];

    fn add_client_and_limit(view: &mut View, value: &str) {
        add_gossip_member(view);
        add_env_var(view, READ_LIMIT_VAR, value);
    }

    fn configure(view: &mut View, config: &str) {
        view.servers[1].settings = Settings::read(["agent"], [config]);
    }

    fn set_readiness(view: &mut View, command: &str) {
        let probe = json!({"exec": {"command": ["sh", "-c", command]}});
        view.edit_container(|it| it.readiness_probe = typed(probe));
    }

    /// Adds a member that is a server, but no Raft peer.
    fn add_former_server(view: &mut View, status: u8) {
        add_gossip_member(view);
        let member = json!({"Name": "old", "Addr": "10.244.9.9", "Status": status});
        for agent in agents(view) {
            agent.members.as_mut().unwrap().push(typed(member.clone()));
        }
    }

    #[test]
    fn neither_cause_is_reported_without_a_risk() {
        #[rustfmt::skip]
        let cases: [(&str, u32, ViewMutation, bool); 7] = [
            ("three servers that keep their votes", 3, |_| (), true),
            ("a single server", 1, |_| (), false),
            ("the user has declined", 3, |view| add_env_var(view, READ_LIMIT_VAR, "false"), false),
            ("the servers always leave", 3, |view| add_env_var(view, "CONVENE_LEAVE", "always"), false),
            ("no per-Pod Services", 3, remove_services, false),
            ("the servers never leave", 3, |view| {
                remove_services(view);
                add_env_var(view, "CONVENE_LEAVE", "never");
            }, true),
            ("plain Consul", 3, |view| {
                set_args(view, &["agent", "-server"]);
                view.edit_container(|it| it.env = None);
            }, false),
        ];
        for (case, replicas, change, is_reported) in cases {
            let mut view = changed(example_cluster(replicas), change);
            add_gossip_member(&mut view);
            set_readiness(&mut view, "true");
            assert_eq!(
                super::early_readiness(&view).is_some(),
                is_reported,
                "{case}"
            );
            assert_eq!(super::no_read_limit(&view).is_some(), is_reported, "{case}");
        }
    }

    fn remove_services(view: &mut View) {
        for server in &mut view.servers {
            server.service = Known::Is(None);
        }
    }

    #[test]
    fn former_server_is_not_a_client() {
        for status in [1, 2] {
            let mut view = example_cluster(3);
            add_former_server(&mut view, status);
            assert!(super::no_read_limit(&view).is_none());
            add_gossip_member(&mut view);
            assert!(super::no_read_limit(&view).is_some());
        }
    }

    #[test]
    fn limit_is_not_turned_on_by_a_paste_if_it_would_drop_tokens() {
        for (persists, obstacle) in [(false, Some(Obstacle::UnpersistedTokens)), (true, None)] {
            let mut view = changed(example_cluster(3), add_gossip_member);
            let config = format!("acl {{ enabled = true enable_token_persistence = {persists} }}");
            configure(&mut view, &config);
            assert_eq!(super::obstacle(&view, false), obstacle);
            let fix = super::no_read_limit(&view).unwrap().fix.to_string();
            assert_eq!(fix.lines().any(|it| it.starts_with("kubectl")), persists);
            add_env_var(&mut view, READ_LIMIT_VAR, "true");
            assert!(super::no_read_limit(&view).is_none());
        }
    }

    #[test]
    fn variable_from_env_from_is_unknown() {
        let mut view = changed(example_cluster(3), add_gossip_member);
        view.edit_container(|it| it.env_from = typed(json!([{"secretRef": {"name": "settings"}}])));
        assert!(super::no_read_limit(&view).is_some());
        disk(&mut view, 0).container_env_names = vec![READ_LIMIT_VAR.to_owned()];
        assert!(super::no_read_limit(&view).is_none());
    }
}
