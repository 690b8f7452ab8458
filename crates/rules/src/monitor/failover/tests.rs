//! Tests for when fast failover marks a Pod as not ready.

use super::*;
use serde_json::{Value, json};

/// Builds a StatefulSet with one Pod per letter: `R` is ready, `n` is not ready, `t` is
/// terminating, `o` is ready but outdated, and `-` does not exist.
pub fn replicas_with_pods(letters: &str) -> Replicas {
    let pods = letters.chars().enumerate();
    let pods = pods.filter(|(_, letter)| *letter != '-');
    let pods = pods.map(|(number, letter)| {
        let revision = if letter == 'o' { "old" } else { "new" };
        let ready = if letter == 'n' { "False" } else { "True" };
        json!({
            "metadata": {
                "name": format!("consul-{number}"),
                "labels": {"controller-revision-hash": revision},
                "deletionTimestamp": (letter == 't').then_some("2026-01-01T00:00:00Z"),
            },
            "status": {
                "podIPs": [{"ip": address(number)}],
                "conditions": [{"type": "Ready", "status": ready}],
            },
        })
    });
    let stateful_set = json!({
        "metadata": {"generation": 1},
        "spec": {"replicas": letters.len(), "podManagementPolicy": "Parallel"},
        "status": {"observedGeneration": 1, "updateRevision": "new"},
    });
    Replicas {
        count: letters.len(),
        stateful_set: serde_json::from_value(stateful_set).unwrap(),
        pods: serde_json::from_value(pods.collect::<Value>()).unwrap(),
    }
}

pub fn failover_with_pods(letters: &str) -> Failover {
    Failover {
        replicas: replicas_with_pods(letters),
        unreachable: BTreeMap::new(),
    }
}

fn address(number: usize) -> IpAddr {
    format!("10.0.0.{number}").parse().unwrap()
}

/// Simulates rounds, and returns the ordinals of the marked Pods as a string of digits. Each entry
/// of `rounds` gives a repeat count and the ordinals of the unreachable Pods. A marked Pod becomes
/// ready again immediately, as if its kubelet were alive.
fn marked_ordinals(failover: &Failover, rounds: &[(u32, &[usize])]) -> String {
    let (mut failover, mut ordinals) = (failover.clone(), String::new());
    for (repeat_count, unreachable) in rounds {
        let addresses = failover.addresses().into_iter();
        let results: Vec<_> = addresses
            .map(|ip| (ip, unreachable.iter().all(|number| address(*number) != ip)))
            .collect();
        for _ in 0..*repeat_count {
            failover.record_round(&results);
            if let Some((pod, address)) = failover.pod_to_mark() {
                ordinals += pod
                    .metadata
                    .name
                    .clone()
                    .unwrap()
                    .trim_start_matches("consul-");
                failover.record_marked(address);
            }
        }
    }
    ordinals
}

#[test]
fn unreachable_pod_is_marked_only_while_a_majority_stays_ready() {
    for (case, pods, unreachable, expected) in [
        ("all reachable", "RRR", &[][..], ""),
        ("one of three", "RRR", &[2], "2"),
        ("two of five", "RRRRR", &[1, 4], "14"),
        ("this server is partitioned", "RRR", &[1, 2], ""),
        ("three of five", "RRRRR", &[0, 1, 2], ""),
        ("one of two", "RR", &[1], ""),
        ("the only server", "R", &[0], ""),
        ("the unreachable Pod is already not ready", "RRn", &[2], ""),
        ("the unreachable Pod is terminating", "RRt", &[2], ""),
        ("another Pod is not ready", "RnR", &[2], ""),
        ("another Pod is terminating", "RtR", &[2], ""),
        ("another Pod does not exist", "R-R", &[2], ""),
        ("one of five is not ready", "RnRRR", &[2], "2"),
        (
            "one of five is not ready, two unreachable",
            "RnRRR",
            &[2, 3],
            "",
        ),
        ("a rollout will replace the Pod", "RRo", &[2], ""),
        ("a rollout has replaced the Pod", "oRR", &[2], "2"),
        (
            "a rollout will replace one of two unreachable Pods",
            "RRRoR",
            &[3, 4],
            "4",
        ),
    ] {
        let marked = marked_ordinals(&failover_with_pods(pods), &[(20, unreachable)]);
        assert_eq!(marked, expected, "{case}");
    }
}

#[test]
fn pod_is_marked_once_per_outage_of_six_rounds() {
    let (all_up, one_down, two_down): (&[usize], &[usize], &[usize]) = (&[], &[2], &[1, 2]);
    for (case, rounds, expected) in [
        ("too short", &[(5, one_down)][..], ""),
        ("long enough", &[(6, one_down)], "2"),
        ("a partition between two nodes", &[(500, one_down)], "2"),
        (
            "lost packets",
            &[(5, one_down), (1, all_up), (5, one_down)],
            "",
        ),
        (
            "unreachable twice",
            &[(6, one_down), (1, all_up), (6, one_down)],
            "22",
        ),
        (
            "rounds without a majority do not count",
            &[(50, two_down), (5, one_down)],
            "",
        ),
        (
            "losing the majority does not reset the count",
            &[(3, one_down), (9, two_down), (3, one_down)],
            "2",
        ),
        (
            "regaining the majority does not mark the Pod again",
            &[(6, one_down), (9, two_down), (9, one_down)],
            "2",
        ),
    ] {
        assert_eq!(
            marked_ordinals(&failover_with_pods("RRR"), rounds),
            expected,
            "{case}"
        );
    }
}

#[test]
fn unobserved_generation_is_treated_as_a_rollout() {
    let mut failover = failover_with_pods("RRR");
    failover.replicas.stateful_set.metadata.generation = Some(2);
    assert_eq!(marked_ordinals(&failover, &[(20, &[2])]), "");
}

#[test]
fn outdated_pod_is_marked_if_kubernetes_would_not_replace_it() {
    let partition =
        |ordinal| json!({"type": "RollingUpdate", "rollingUpdate": {"partition": ordinal}});
    for (policy, strategy, expected) in [
        ("Parallel", partition(0), ""),
        ("Parallel", partition(1), ""),
        ("Parallel", partition(2), "1"),
        ("Parallel", json!({"type": "OnDelete"}), "1"),
        ("OrderedReady", partition(0), "1"),
    ] {
        let mut failover = failover_with_pods("ooo");
        let spec = failover.replicas.stateful_set.spec.as_mut().unwrap();
        spec.pod_management_policy = Some(policy.to_owned());
        spec.update_strategy = serde_json::from_value(strategy.clone()).unwrap();
        let marked = marked_ordinals(&failover, &[(20, &[1])]);
        assert_eq!(marked, expected, "{policy} {strategy}");
    }
}

#[test]
fn partition_is_relative_to_the_first_ordinal() {
    let mut failover = failover_with_pods("-ooo");
    failover.replicas.count = 3;
    let spec = json!({
        "replicas": 3,
        "ordinals": {"start": 1},
        "podManagementPolicy": "Parallel",
        "updateStrategy": {"rollingUpdate": {"partition": 1}},
    });
    failover.replicas.stateful_set.spec = serde_json::from_value(spec).unwrap();
    assert_eq!(marked_ordinals(&failover, &[(20, &[1]), (20, &[2])]), "1");
}
