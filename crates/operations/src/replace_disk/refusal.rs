//! Decides whether a server's disk may be replaced.
//!
//! The server's own state is no reason to refuse: it may be the leader, `Pending` or crashing. Nor
//! is a deleted PVC of another running server, which has its data until its Pod stops.

use convene_cluster::invocation::{convene_command, rescue_command};
use convene_cluster::model::{PodState, Server, Storage, View, Voter, WriteAvailability, names};
use convene_consul::quorum::is_majority;
use convene_pod::Form;
use convene_report::{Failure, Reason};
use std::collections::BTreeSet;

const RUNBOOK: &str = "docs/runbook.md#a-disk-or-node-is-permanently-lost";

#[derive(Debug, PartialEq, Eq)]
pub enum Refusal {
    NoSuchServer,
    /// Plain Consul would vote with an empty disk under its old Raft peer.
    WithoutConvene,
    /// The data is not on a PVC that the StatefulSet would create again.
    NoClaim,
    ClaimShared,
    /// The Pod of this name also refers to the PVC.
    ClaimInUse(String),
    NodeUnreachable,
    NoLeader,
    NoMajority {
        caught_up: usize,
        voters: usize,
    },
}

/// Returns the server, and the names of the PVCs that hold only its data.
pub fn own_claims<'a>(
    view: &'a View,
    pod: &str,
) -> Result<(&'a Server, BTreeSet<String>), Refusal> {
    let server =
        (view.servers.iter().find(|server| server.name == pod)).ok_or(Refusal::NoSuchServer)?;
    if !starts_with_convene(view) {
        return Err(Refusal::WithoutConvene);
    }
    if view.objects.shares_claim(pod) {
        return Err(Refusal::ClaimShared);
    }
    let volumes = view.objects.data_volumes();
    let claims: BTreeSet<_> = volumes
        .all()
        .filter_map(|it| view.objects.own_claim(it, pod))
        .collect();
    let from_templates: BTreeSet<_> = (view.objects.claim_templates())
        .map(|it| format!("{it}-{pod}"))
        .collect();
    let is_on_claim = matches!(
        server.storage,
        Storage::Claim(_) | Storage::ClaimGone | Storage::Unknown
    );
    if !is_on_claim || claims.is_empty() || !claims.is_subset(&from_templates) {
        return Err(Refusal::NoClaim);
    }
    if server.state == PodState::NodeUnreachable {
        return Err(Refusal::NodeUnreachable);
    }
    Ok((server, claims))
}

/// Whether a new Pod will run convene. With the combined image, only a running Pod shows that.
fn starts_with_convene(view: &View) -> bool {
    view.objects.agent().form != Form::Plain
        || (view.servers.iter()).any(|it| it.uses_convene() && it.revision == view.rollout.newest)
}

/// Requires a leader, and a majority of all voters that have `index` and do not include `pod`.
pub fn check_quorum(view: &View, pod: &str, index: u64) -> Result<(), Refusal> {
    if view.reported_writes() != WriteAvailability::Accepted {
        return Err(Refusal::NoLeader);
    }
    let voters = view.voters();
    let own = view.servers_where(|it| it.name != pod && view.votes(it) && is_caught_up(it, index));
    let external = voters
        .iter()
        .filter(|voter| view.server_of(voter).is_none());
    let caught_up = own.len()
        + external
            .filter(|it| autopilot_index(view, it) >= Some(index))
            .count();
    if !is_majority(caught_up, voters.len()) {
        return Err(Refusal::NoMajority {
            caught_up,
            voters: voters.len(),
        });
    }
    Ok(())
}

/// If the last log index is hidden, the readiness probe is the only evidence.
fn is_caught_up(server: &Server, index: u64) -> bool {
    server.state == PodState::Running
        && server.is_ready
        && !server.is_not_persisting()
        && server.lost_service_address().is_none()
        && server.last_log().is_none_or(|(_, last)| last >= index)
}

fn autopilot_index(view: &View, voter: &Voter) -> Option<u64> {
    let mut servers = view
        .most_current_server()?
        .1
        .autopilot_health
        .iter()
        .flatten();
    Some(
        servers
            .find(|it| Some(&it.id) == voter.id.as_ref())?
            .last_index,
    )
}

impl Refusal {
    pub fn failure(&self, view: &View, pod: &str) -> Failure {
        let why = match self {
            Self::NoSuchServer => {
                let message = format!(
                    "{} has no Pod {pod}. Pass one of: {}",
                    view.stateful_set_ref(),
                    names(&view.servers)
                );
                return Failure::new(Reason::InvalidConfiguration, message);
            }
            Self::WithoutConvene => {
                "the servers run without convene, so an empty server could vote \
                before it has the data. Add convene first: see docs/migrate.md"
                    .to_owned()
            }
            Self::NoClaim => format!(
                "the data of {pod} is not on a PVC from the StatefulSet's volumeClaimTemplates. \
                 While the other servers are Ready, empty its data directory and delete its Pod \
                 instead"
            ),
            Self::ClaimShared => format!(
                "the PVC of {pod} can have the data of other servers too. While they are Ready, \
                 move only its data directory aside and delete its Pod instead"
            ),
            Self::ClaimInUse(user) => {
                format!("the Pod {user} also refers to the PVC of {pod}. Delete that Pod first")
            }
            Self::NodeUnreachable => format!(
                "the node of {pod} is unreachable or cannot stop it, so the old server may still \
                 be running. Power that node off and delete it first: see {RUNBOOK}"
            ),
            Self::NoLeader => format!(
                "Consul has no leader that is known to accept writes, so this disk may have the \
                 newest data. To find out why, run `{}`",
                rescue_command(view)
            ),
            Self::NoMajority { caught_up, voters } => format!(
                "without {pod}, only {caught_up} of {voters} voters are known to be Ready and \
                 caught up, which is no majority. Repair or add servers first: `{}` shows their \
                 problems. Voters outside the StatefulSet count only with a token in \
                 CONSUL_HTTP_TOKEN",
                convene_command(view, "doctor")
            ),
        };
        let reason = match self {
            Self::WithoutConvene | Self::NoClaim => Reason::SetupUnsupported,
            _ => Reason::DiskReplacementRefused,
        };
        Failure::new(reason, format!("nothing was deleted, because {why}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::*;
    use convene_cluster::model::Known;
    use serde_json::json;

    type Case = (fn(&mut View), Option<Refusal>);

    fn refusal(size: usize, change: fn(&mut View)) -> Option<Refusal> {
        let mut view = healthy(size);
        for number in 0..size {
            disk(&mut view, number).has_convene = true;
        }
        change(&mut view);
        let claims = own_claims(&view, "consul-0").map(drop);
        claims
            .and_then(|()| check_quorum(&view, "consul-0", 100))
            .err()
    }

    fn stop(view: &mut View, number: usize, state: PodState) {
        let server = &mut view.servers[number];
        (server.state, server.is_ready, server.agent) = (state, false, Known::default());
    }

    fn no_majority(caught_up: usize, voters: usize) -> Option<Refusal> {
        Some(Refusal::NoMajority { caught_up, voters })
    }

    /// Turns the last of three servers into a voter outside the StatefulSet.
    fn move_outside(view: &mut View, last_index: u64) {
        view.servers.pop();
        agent(view, 0).autopilot_health = typed(json!([{"ID": id(2), "LastIndex": last_index}]));
    }

    #[test]
    fn the_other_voters_must_be_a_caught_up_majority() {
        let cases: [Case; 11] = [
            (|_| {}, None),
            (|view| stop(view, 0, PodState::Down(String::new())), None),
            (
                |view| stop(view, 0, PodState::Unscheduled(String::new())),
                None,
            ),
            (|view| agent(view, 1).last_log = None, None),
            (|view| move_outside(view, 100), None),
            (|view| move_outside(view, 99), no_majority(1, 3)),
            (|view| stop(view, 1, PodState::Missing), no_majority(1, 3)),
            (
                |view| agent(view, 1).last_log = Some((2, 99)),
                no_majority(1, 3),
            ),
            (|view| view.servers[1].is_ready = false, no_majority(1, 3)),
            (
                |view| view.servers[1].disk_wait_seconds = Some(60),
                no_majority(1, 3),
            ),
            (
                |view| view.servers[1].state = PodState::Transitioning(String::new()),
                no_majority(1, 3),
            ),
        ];
        for (number, (change, expected)) in cases.into_iter().enumerate() {
            assert_eq!(refusal(3, change), expected, "case {number}");
        }
        assert_eq!(refusal(1, |_| {}), no_majority(0, 1));
        assert_eq!(refusal(2, |_| {}), no_majority(1, 2));
        assert_eq!(refusal(5, |view| stop(view, 1, PodState::Missing)), None);
        let without_leader = |view: &mut View| {
            for number in 0..3 {
                agent(view, number).commits_writes = Some(false);
            }
        };
        assert_eq!(refusal(3, without_leader), Some(Refusal::NoLeader));
    }

    fn use_volume(view: &mut View, volume: serde_json::Value) {
        view.edit_spec(|spec| spec.volume_claim_templates = None);
        view.edit_pod_spec(|pod| pod.volumes = typed(json!([volume])));
    }

    #[test]
    fn the_server_needs_convene_its_own_pvc_and_a_reachable_node() {
        let cases: [Case; 7] = [
            (|view| view.servers[0].storage = Storage::ClaimGone, None),
            (
                |view| view.servers[0].name = "other".into(),
                Some(Refusal::NoSuchServer),
            ),
            // convene is being removed, so the new Pod would lack it.
            (
                |view| view.rollout.newest = Some("plain".into()),
                Some(Refusal::WithoutConvene),
            ),
            (
                |view| use_volume(view, json!({"name": "data", "emptyDir": {}})),
                Some(Refusal::NoClaim),
            ),
            (
                |view| {
                    use_volume(
                        view,
                        json!({"name": "data", "persistentVolumeClaim": {"claimName": "data-consul-0"}}),
                    )
                },
                Some(Refusal::ClaimShared),
            ),
            (
                |view| {
                    use_volume(
                        view,
                        json!({"name": "data", "persistentVolumeClaim": {"claimName": "data-consul-0"}}),
                    );
                    view.edit_spec(|spec| spec.replicas = Some(1));
                },
                Some(Refusal::NoClaim),
            ),
            (
                |view| stop(view, 0, PodState::NodeUnreachable),
                Some(Refusal::NodeUnreachable),
            ),
        ];
        for (number, (change, expected)) in cases.into_iter().enumerate() {
            assert_eq!(refusal(3, change), expected, "case {number}");
        }
    }
}
