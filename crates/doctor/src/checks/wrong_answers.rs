//! Finds servers whose restart can give applications wrong answers: see
//! [`convene_pod::read_limit`].

use super::check::Finding;
use super::clients::client_count;
use super::commands;
use super::manifests::cluster_size;
use super::setup::{env_from_variable_names, per_pod_service};
use convene_cluster::model::{Server, View};
use convene_pod::discovery::cluster_ips;
use convene_pod::read_limit::{Obstacle, READ_LIMIT_VAR, is_declined, keeps_vote};
use convene_pod::{Form, Setting, probes};
use convene_report::advice;

/// The fix for HashiCorp's chart with the combined image.
const MOVE_TO_POST_RENDERER: &str = "keep the per-Pod Services, because deleting them costs the \
    quorum. Move to the post-renderer, which sets the probe: \
    docs/combined-image.md#move-to-the-post-renderer";

/// Finds a readiness probe that lets a Service route to a server that has not caught up.
pub fn early_readiness(view: &View) -> Option<Finding> {
    let agent = view.objects.agent();
    if !is_at_risk(view) || agent.readiness().may_be_ready() {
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

/// Finds client agents whose servers cannot have the read limit. Clients ignore readiness.
pub fn no_read_limit(view: &View) -> Option<Finding> {
    let clients = client_count(view).filter(|count| *count > 0 && is_at_risk(view))?;
    let agent = view.objects.agent();
    let mut settings = view.servers.iter().map(|it| &it.settings);
    let obstacle = Obstacle::in_manifest(&agent, agent.form)
        .or_else(|| settings.find_map(|it| it.read_limit_obstacle))
        .filter(|_| !may_be_declined(view))?;
    let details = format!("clients: {clients}\n{}", obstacle.cause());
    let fix = advice![
        obstacle.way_out(),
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
        && !is_declined(&agent)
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

/// Whether a value that the manifest does not show, as from `envFrom`, may turn the limit off.
fn may_be_declined(view: &View) -> bool {
    match view.objects.agent().convene().refuse_reads_until_ready {
        Setting::Is(is_on) => !is_on,
        Setting::Unknown => true,
        Setting::Unset => env_from_variable_names(view)
            .is_none_or(|names| names.iter().any(|name| name == READ_LIMIT_VAR)),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::READ_LIMIT_VAR;
    use crate::checks::fixtures::*;
    use convene_cluster::model::Settings;

    pub const CASES: &[CheckCase] = &[
        ("WrongAnswers", add_client_and_obstacle, |view| {
            add_gossip_member(view);
            configure(
                view,
                r#"enable_local_script_checks = true
                watches = [{ type = "key" }]
                acl { enabled = true }
                limits { request_limits { mode = "enforcing" } }"#,
            );
        }),
        (
            "ReadinessProbe",
            |view| set_readiness(view, "consul operator raft list-peers"),
            |view| set_readiness(view, "/convene/convene check ready"),
        ),
    ];

    fn add_client_and_obstacle(view: &mut View) {
        add_gossip_member(view);
        add_obstacle(view);
    }

    fn add_obstacle(view: &mut View) {
        configure(view, r#"watches = [{ type = "event" }]"#);
    }

    fn configure(view: &mut View, config: &str) {
        view.servers[0].settings = Settings::read(["agent"], [config]);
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
            add_client_and_obstacle(&mut view);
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
            let mut view = changed(example_cluster(3), add_obstacle);
            add_former_server(&mut view, status);
            assert!(super::no_read_limit(&view).is_none());
            add_gossip_member(&mut view);
            assert!(super::no_read_limit(&view).is_some());
        }
    }

    #[test]
    fn variable_from_env_from_is_unknown() {
        let mut view = changed(example_cluster(3), add_client_and_obstacle);
        view.edit_container(|it| it.env_from = typed(json!([{"secretRef": {"name": "settings"}}])));
        assert!(super::no_read_limit(&view).is_some());
        disk(&mut view, 0).container_env_names = vec![READ_LIMIT_VAR.to_owned()];
        assert!(super::no_read_limit(&view).is_none());
    }
}
