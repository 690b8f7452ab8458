//! Checks of user-configured node names and node IDs.

use super::check::Finding;
use super::commands;
use super::logs::rejected_server;
use convene_cluster::model::{Server, Settings, View, names};
use convene_consul::log::LogPattern;
use convene_report::{Advice, Reason, advice};

const REMOVE_ID_ADVICE: &str = "remove -node-id or node_id from the Consul configuration";

/// Finds servers that wait to start because their configured node ID differs from the stored one.
pub fn waits_with_new_id(view: &View) -> Option<Finding> {
    let waiting = view.server_names_where(|server| server.is_waiting_for(Reason::NodeIdChanged));
    if waiting.is_empty() {
        return None;
    }
    Some(Finding::for_stateful_set(
        view,
        format!("the data of {} is untouched", waiting.join(", ")),
        format!("{REMOVE_ID_ADVICE}, and then delete the waiting Pods"),
    ))
}

/// Finds servers with data whose log shows that they started with a changed node ID.
pub fn started_with_new_id(view: &View) -> Option<Finding> {
    let reason = Reason::NodeIdChanged.to_string();
    let server_names = view.server_names_where(|server| {
        let mut log = server.log.items_or_empty().iter();
        server.has_data() && log.any(|line| line.text.contains(&reason))
    });
    if server_names.is_empty() {
        return None;
    }
    let fix = format!("{REMOVE_ID_ADVICE}: each server already stores its node ID on its volume");
    Some(Finding::for_stateful_set(
        view,
        server_names.join(", "),
        fix,
    ))
}

pub fn same_node_id(view: &View) -> Option<Finding> {
    let servers_with_same_id = servers_sharing(view, |settings| settings.node_id.as_ref());
    let agent = view.objects.agent();
    let flag = agent.flag("node-id");
    let remove_flag_fix =
        flag.map(|id| commands::replace_flag(view, &format!("-node-id={id}"), &[]));
    if !servers_with_same_id.is_empty() {
        let mut fix: Vec<_> = servers_with_same_id
            .iter()
            .filter_map(|server| remove_id_command(view, server))
            .collect();
        fix.push(remove_flag_fix.unwrap_or(
            format!("{REMOVE_ID_ADVICE}, and restart the servers that are not voters").into(),
        ));
        let details = format!(
            "-node-id or node_id is the same on {}",
            names(servers_with_same_id)
        );
        return Some(Finding::for_stateful_set(
            view,
            details,
            Advice::from_iter(fix),
        ));
    }
    // No two servers have the same configured ID, but the logs may still show a conflict.
    let (name, line) = rejected_server(view, LogPattern::NodeIdConflict)?;
    let fix = remove_flag_fix.unwrap_or_else(|| {
        advice![
            "with -disable-host-node-id=false, servers on the same node get the same ID, so remove \
             that flag first",
            commands::wipe_server(
                view,
                name,
                "only if the other server still has its data: this server then rejoins with an \
                 empty disk"
            )
        ]
    });
    Some(Finding::for_stateful_set(view, line, fix))
}

/// Returns the command that deletes a server's `node-id` file, if the server has never been part of
/// a cluster. convene persists a configured ID in that file, so removing `-node-id` is not enough.
fn remove_id_command(view: &View, server: &Server) -> Option<Advice> {
    let stores_configured_id = server.disk.get()?.node_id == server.settings.node_id;
    let file = format!("{}/node-id", server.settings.data_path());
    (stores_configured_id && server.is_empty())
        .then(|| commands::remove_file(view, &server.name, &file))
}

pub fn same_node_name(view: &View) -> Option<Finding> {
    let servers = servers_sharing(view, |settings| settings.node_name.as_ref());
    if servers.is_empty() {
        return None;
    }
    Some(Finding::for_stateful_set(
        view,
        format!("-node or node_name is the same on {}", names(servers)),
        "remove that setting, so that each server uses its Pod name. Then restart the servers \
         that are not voters",
    ))
}

/// Returns the servers that share the value of `setting` with another server.
fn servers_sharing(view: &View, setting: fn(&Settings) -> Option<&String>) -> Vec<&Server> {
    view.servers_where(|server| {
        let value = setting(&server.settings);
        let mut others = view
            .servers
            .iter()
            .filter(|other| other.name != server.name);
        value.is_some() && others.any(|other| setting(&other.settings) == value)
    })
}

#[cfg(test)]
pub(super) mod tests {
    use crate::checks::fixtures::*;
    use crate::checks::known_cause;

    pub const CASES: &[CheckCase] = &[
        (
            "SameNodeId",
            |view| set_ids(view, ["a", "b", "a"]),
            |view| set_ids(view, ["a", "b", "c"]),
        ),
        (
            "SameNodeName",
            |view| set_names(view, ["a", "b", "a"]),
            |view| set_names(view, ["a", "b", "c"]),
        ),
        (
            "NodeIdChanged",
            |view| set_all_waiting(view, Reason::NodeIdChanged),
            // The Event is stale: the server has since started.
            |view| {
                view.servers[0].warning_events =
                    Known::Is(vec![convene_warning(Reason::NodeIdChanged)])
            },
        ),
        (
            "NodeIdChanged",
            |view| log(view, "reason=NodeIdChanged"),
            |view| log(view, "reason=Ready"),
        ),
    ];

    fn set_ids(view: &mut View, ids: [&str; 3]) {
        for (server, id) in view.servers.iter_mut().zip(ids) {
            server.settings.node_id = Some(id.to_owned());
        }
    }

    fn set_names(view: &mut View, names: [&str; 3]) {
        for (server, name) in view.servers.iter_mut().zip(names) {
            server.settings.node_name = Some(name.to_owned());
        }
    }

    #[test]
    fn changed_node_id_is_a_known_cause() {
        let mut view = example_cluster(3);
        set_all_waiting(&mut view, Reason::NodeIdChanged);
        assert!(known_cause(&view, &view.servers[0]).is_some());
    }

    #[test]
    fn duplicate_id_is_removed_only_from_empty_servers() {
        let mut view = example_cluster(3);
        set_ids(&mut view, ["a"; 3]);
        for number in 0..3 {
            disk(&mut view, number).node_id = Some("a".to_owned());
        }
        agent(&mut view, 2).peers.clear();
        let fix = super::same_node_id(&view).unwrap().fix.to_string();
        assert_eq!(fix.matches(" rm ").count(), 1, "{fix}");
        assert!(fix.contains("exec consul-server-2 "), "{fix}");
    }
}
