//! Runs every check with each input hidden, to verify the `needs` in the table.

use super::faulty_views;
use crate::checks::fixtures::*;
use crate::checks::hidden_servers::tests::hidden_servers;
use crate::checks::released_volumes::tests::with_released_volume;
use crate::checks::secrets::tests::cluster_with_keyrings;
use crate::checks::server_port::tests::log_failed_vote_request;
use crate::checks::wiring::tests::{DIAGNOSED_IN_POD, never_bootstrapped};
use crate::checks::{CHECKS, CheckOutcome};
use std::collections::BTreeSet;

/// Each input, and what the collector leaves unknown if it cannot read that input.
const INPUTS: [(&str, ViewMutation); 15] = [
    ("Agents", make_all_unreachable),
    ("Token", |view| {
        for agent in agents(view) {
            (agent.raft, agent.members, agent.runtime_config) = (None, None, None);
            (agent.cleanup_dead_servers, agent.autopilot_health) = (None, None);
            agent.catalog = None;
            agent.why_incomplete = Some("denied".to_owned());
        }
    }),
    ("ContainerFiles", |view| {
        view.objects.data_dir = None;
        for server in &mut view.servers {
            (server.disk, server.diagnoses, server.settings) = Default::default();
        }
    }),
    ("Logs", |view| {
        view.objects.consul_secure_log.clear();
        for server in &mut view.servers {
            server.log = Known::default();
        }
    }),
    ("Events", |view| {
        view.objects.warning_events = Known::default();
        for server in &mut view.servers {
            server.warning_events = Known::default();
        }
    }),
    ("Services", |view| {
        (view.objects.services, view.objects.headless) = Default::default();
        for server in &mut view.servers {
            server.service = Known::default();
        }
    }),
    ("Ingresses", |view| {
        view.objects.ingresses = Known::default()
    }),
    ("DisruptionBudgets", |view| {
        view.objects.budgets = Known::default()
    }),
    ("Roles", |view| view.objects.roles = Known::default()),
    ("Claims", |view| {
        (view.objects.claims, view.objects.backup_volumes) = Default::default();
        for server in &mut view.servers {
            server.storage = Storage::Unknown;
        }
    }),
    ("VolumeNodeAffinity", |view| {
        for server in &mut view.servers {
            if let Storage::Claim(claim) = &mut server.storage {
                claim.nodes = Known::default();
            }
        }
    }),
    ("Nodes", |view| view.objects.nodes = Known::default()),
    ("AllPods", |view| view.objects.all_pods = Known::default()),
    ("CronJobs", |view| view.objects.backups = Known::default()),
    ("Marker", |view| {
        (view.has_marker, view.objects.marker_ownership) = (None, None);
        view.objects.log_claims.clear();
    }),
];

/// Returns faults for the rows that `CASES` does not reach, mostly because they cause several
/// findings.
pub(super) fn further_faults() -> Vec<View> {
    let mut views = Vec::new();
    for reason in DIAGNOSED_IN_POD
        .into_iter()
        .chain(["TokenMissing", "TokenUnknown"])
    {
        let mut view = example_cluster(3);
        for server in &mut view.servers {
            server.created = LONG_AGO.parse().ok();
        }
        set_diagnosis(&mut view, reason);
        views.extend([view.clone(), never_bootstrapped(view, LONG_AGO)]);
    }
    let mut deadlocked = never_bootstrapped(example_cluster(3), LONG_AGO);
    deadlocked.edit_spec(|it| it.pod_management_policy = None);
    deadlocked.servers[2].pod = None;
    views.push(deadlocked);
    let mut moved = example_cluster(3);
    moved.servers[0].settings.overridden_ports = [(8600, 8653)].into();
    moved.objects.data_dir = Some("/tmp".to_owned());
    views.push(moved);
    views.extend([
        hidden_servers(),
        with_released_volume(),
        changed(example_cluster(3), |view| {
            log_failed_vote_request(view, "10.244.0.2")
        }),
        changed(example_cluster(3), |view| {
            let spec = json!({"persistentVolumeReclaimPolicy": "Delete"});
            view.objects.backup_volumes = vec![typed(json!({ "spec": spec }))];
            let spec = json!({
                "type": "LoadBalancer", "loadBalancerSourceRanges": ["10.0.0.0/8"],
                "ports": [{"port": 8500}],
            });
            known(&mut view.objects.services).push(typed(json!({ "spec": spec })));
        }),
        cluster_with_keyrings([&["old"]; 3]),
        cluster_with_keyrings([&["new"], &["new"], &["old"]]),
        changed(
            cluster_with_keyrings([&["old"], &["old"], &["new"]]),
            lose_leader,
        ),
        changed(cluster_with_keyrings([&[]; 3]), |view| {
            for server in &mut view.servers {
                server.settings.gossip_key = None;
            }
        }),
    ]);
    views
}

#[test]
fn hidden_input_never_turns_a_finding_into_a_pass() {
    let mut untested: BTreeSet<_> = CHECKS.iter().map(|check| check.description).collect();
    let mut omissions = BTreeSet::new();
    for view in faulty_views().chain(further_faults()) {
        for check in CHECKS.iter().filter(|check| check.finding(&view).is_some()) {
            untested.remove(check.description);
            for (input, hide) in INPUTS {
                if matches!(check.run(&changed(view.clone(), hide)), CheckOutcome::No) {
                    omissions.insert((check.reason, input, check.description));
                }
            }
        }
    }
    assert!(
        omissions.is_empty() && untested.is_empty(),
        "missing from `needs`: {omissions:?}\nrows without a fault: {untested:?}"
    );
}

#[test]
fn hidden_input_causes_no_finding_and_at_most_one_note() {
    for (input, hide) in INPUTS {
        let report = examine(&changed(example_cluster(3), hide));
        assert!(report.findings.is_empty(), "{input}: {report:?}");
        // The affinity of a volume only matters for an unscheduled Pod.
        let expected = usize::from(input != "VolumeNodeAffinity");
        assert_eq!(report.not_checked.len(), expected, "{input}: {report:?}");
    }
}
