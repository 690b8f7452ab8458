//! Servers with data of several clusters may never meet: the leader with the newer term would take
//! the others as followers, and cut their logs. So one cluster stays, and the others get a copy of
//! its data.

use super::situation::{Advice, Situation, owned};
use crate::tools::cluster::{RaftRole, Server, Storage, names};
use crate::tools::rescue::action::{Action, Loss, Needs, Obstacle};
use std::cmp::Reverse;

pub fn adopt(now: &Situation) -> Advice {
    let view = now.view;
    let mut clusters = view.clusters().map_err(|server| {
        let what = format!(
            "it is unknown whether {} has data of the same cluster as the others",
            server.name
        );
        Obstacle::person(what, "Set CONSUL_HTTP_TOKEN to a token with operator:read.")
            .after(30, Needs::Person)
    })?;
    if clusters.len() < 2 {
        return Ok(Vec::new());
    }
    let groups: Vec<_> = clusters
        .iter()
        .map(|cluster| names(cluster.iter().copied()))
        .collect();
    let what = format!(
        "the servers have data of several clusters ({})",
        groups.join("; ")
    );
    if view.all().any(Server::uses_convene) {
        return Err(Obstacle::person(
            what,
            "They run with convene: see docs/runbook.md#restored-volumes",
        ));
    }
    now.require_known(
        view.servers
            .iter()
            .filter(|server| server.agent.get().is_none()),
    )?;
    let Some(main) = choose(now, &mut clusters) else {
        let advice = "It is unclear which data you need. Name the servers whose data you give up: \
            --lost=SERVER";
        return Err(Obstacle::person(what, advice));
    };
    let foreign = clusters.concat();
    foreign
        .iter()
        .try_for_each(|server| require_restartable(server))?;
    let leader = main
        .iter()
        .find(|server| view.role(server) == RaftRole::Leader);
    let source = leader.map_or_else(|| now.newest(&main), |leader| Ok(*leader))?;
    let reason = format!(
        "{what}. The others get a copy of the data of {}, and keep their own in a directory beside it",
        source.name
    );
    let (servers, source) = (owned(foreign), source.name.clone());
    let loss = Loss::Cluster(servers.clone());
    Ok(vec![
        Action::Adopt { servers, source }
            .because(reason)
            .loses(loss),
    ])
}

/// Takes out the cluster that stays: the only one that the person has not given up, or else the one
/// with the most keys. After a recovery, two clusters have the same ID, and the keys say nothing.
fn choose<'a>(now: &Situation, clusters: &mut Vec<Vec<&'a Server>>) -> Option<Vec<&'a Server>> {
    let is_kept = |cluster: &[&Server]| cluster.iter().any(|server| !now.is_named(server));
    let keys = |cluster: &[&Server]| {
        cluster
            .iter()
            .filter_map(|server| server.agent.get()?.keys)
            .max()
    };
    let id = |cluster: &[&'a Server]| {
        cluster
            .iter()
            .find_map(|server| server.agent.get()?.cluster_id.as_ref())
    };
    clusters.sort_by_key(|cluster| Reverse((is_kept(cluster), keys(cluster))));
    let main = clusters.remove(0);
    let is_clear = clusters
        .iter()
        .filter(|cluster| is_kept(cluster))
        .all(|other| {
            let has_same_id = id(other).is_some() && id(other) == id(&main);
            keys(other).is_some() && keys(other) < keys(&main) && !has_same_id
        });
    (is_clear && is_kept(&main)).then_some(main)
}

/// Fails unless the server's data survives a restart of its container.
pub fn require_restartable(server: &Server) -> Result<(), Obstacle> {
    if server.storage != Storage::Container && server.disk.get().is_some() {
        return Ok(());
    }
    Err(match server.disk.why_unknown() {
        Some(why) => Obstacle::person(
            format!("the files of {} cannot be reached: {why}", server.name),
            "",
        )
        .after(30, Needs::Access),
        None => Obstacle::person(
            format!(
                "the data of {} would not survive a restart of its container",
                server.name
            ),
            "Save it with `consul snapshot save -stale`, and then give the StatefulSet a volume.",
        ),
    })
}
