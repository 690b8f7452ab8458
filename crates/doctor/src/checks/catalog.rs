//! Compares the catalog with the running servers.

use super::check::Finding;
use super::commands;
use convene_cluster::model::View;
use convene_report::advice;

/// Finds servers whose name the leader's catalog lists with another node ID. Consul never replaces
/// such an entry while its last health check was passing. A server that has just started may still
/// replace it, and a missing entry proves nothing, because ACLs filter the catalog.
pub fn stale_entries(view: &View) -> Option<Finding> {
    let catalog = view.leader()?.agent.get()?.catalog.as_ref()?;
    Finding::per_server(view, "pod", |server| {
        let id = server.agent.get()?.node_id.as_ref()?;
        let entry = catalog.iter().find(|it| it.node == server.node_name)?;
        if entry.id.is_empty() || entry.id == *id || view.has_changed_recently(server) {
            return None;
        }
        let fix = advice![
            "each server registers again within two minutes",
            commands::deregister(view, &entry.node)
        ];
        Some((
            format!("listed at {} with the node ID {}", entry.address, entry.id),
            fix,
        ))
    })
}

#[cfg(test)]
pub(super) mod tests {
    use crate::checks::fixtures::*;

    pub const CASES: &[CheckCase] = &[
        (
            "CatalogStale",
            |view| list(view, "consul-server-1", "earlier"),
            |view| list(view, "consul-server-1", "current"),
        ),
        (
            "CatalogStale",
            |view| list(view, "consul-server-1", "earlier"),
            |view| list(view, "another-server", "earlier"),
        ),
    ];

    /// Makes the catalog list only this node. Server 1 has the ID `current`.
    fn list(view: &mut View, name: &str, id: &str) {
        agent(view, 1).node_id = Some("current".to_owned());
        let entry = json!({"ID": id, "Node": name, "Address": "10.0.0.9"});
        agent(view, 0).catalog = Some(vec![typed(entry)]);
    }

    #[test]
    fn fix_deregisters_only_the_stale_name_and_passes_a_token_on_stdin() {
        let mut view = example_cluster(3);
        list(&mut view, "consul-server-1", "earlier");
        let fix = |view: &View| super::stale_entries(view).unwrap().fix.to_string();
        assert_eq!(fix(&view).matches("/catalog/deregister").count(), 1);
        assert!(fix(&view).ends_with(r#"'{"Node":"consul-server-1"}'"#));
        assert!(!fix(&view).contains("/dev/stdin"));
        enable_acls(&mut view);
        assert!(fix(&view).contains("/dev/stdin"));
    }
}
