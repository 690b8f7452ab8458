use super::*;
use serde_json::{Value, json};

/// Returns a StatefulSet with a Pod for each letter: `R` is ready, `n` is not ready, `t`
/// terminates, `o` is ready and outdated, and `-` does not exist.
pub fn servers(letters: &str) -> Failover {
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
    Failover {
        replicas: Replicas {
            count: letters.len(),
            stateful_set: serde_json::from_value(stateful_set).unwrap(),
            pods: serde_json::from_value(pods.collect::<Value>()).unwrap(),
        },
        silent: BTreeMap::new(),
    }
}

fn address(number: usize) -> IpAddr {
    format!("10.0.0.{number}").parse().unwrap()
}

/// Plays rounds, and returns the Pods that were marked. Each entry says how often a round repeats,
/// and which Pods are silent in it. A kubelet makes each marked Pod ready again at once.
fn marked(servers: &Failover, rounds: &[(u32, &[usize])]) -> String {
    let (mut servers, mut marked) = (servers.clone(), String::new());
    for (times, numbers) in rounds {
        let addresses = servers.addresses().into_iter();
        let answers: Vec<_> = addresses
            .map(|ip| (ip, numbers.iter().all(|number| address(*number) != ip)))
            .collect();
        for _ in 0..*times {
            servers.count(&answers);
            if let Some((pod, address)) = servers.to_mark() {
                marked += pod.name_any().trim_start_matches("consul-");
                servers.set_marked(address);
            }
        }
    }
    marked
}

#[test]
fn a_silent_server_is_marked_only_while_a_majority_stays_ready() {
    for (case, pods, silent, expected) in [
        ("all answer", "RRR", &[][..], ""),
        ("one of three", "RRR", &[2], "2"),
        ("two of five", "RRRRR", &[1, 4], "14"),
        ("this server is cut off", "RRR", &[1, 2], ""),
        ("three of five", "RRRRR", &[0, 1, 2], ""),
        ("one of two", "RR", &[1], ""),
        ("the only server", "R", &[0], ""),
        ("Kubernetes was faster", "RRn", &[2], ""),
        ("it terminates", "RRt", &[2], ""),
        ("another one is not ready", "RnR", &[2], ""),
        ("another one terminates", "RtR", &[2], ""),
        ("another one does not exist", "R-R", &[2], ""),
        ("one of five is not ready", "RnRRR", &[2], "2"),
        ("one of five is not ready, two silent", "RnRRR", &[2, 3], ""),
        ("a rollout will replace it", "RRo", &[2], ""),
        ("a rollout has replaced it", "oRR", &[2], "2"),
        ("a rollout will replace one of two", "RRRoR", &[3, 4], "4"),
    ] {
        let found = marked(&servers(pods), &[(20, silent)]);
        assert_eq!(found, expected, "{case}");
    }
}

#[test]
fn a_server_is_marked_once_for_each_silence_of_six_rounds() {
    let (none, one, two): (&[usize], &[usize], &[usize]) = (&[], &[2], &[1, 2]);
    for (case, rounds, expected) in [
        ("too short", &[(5, one)][..], ""),
        ("long enough", &[(6, one)], "2"),
        ("a cut between two nodes", &[(500, one)], "2"),
        ("lost packets", &[(5, one), (1, none), (5, one)], ""),
        ("silent twice", &[(6, one), (1, none), (6, one)], "22"),
        ("no majority before", &[(50, two), (5, one)], ""),
        ("no majority between", &[(3, one), (9, two), (3, one)], "2"),
        ("no majority after", &[(6, one), (9, two), (9, one)], "2"),
    ] {
        assert_eq!(marked(&servers("RRR"), rounds), expected, "{case}");
    }
}

#[test]
fn a_change_that_kubernetes_has_not_seen_may_be_a_rollout() {
    let mut servers = servers("RRR");
    servers.replicas.stateful_set.metadata.generation = Some(2);
    assert_eq!(marked(&servers, &[(20, &[2])]), "");
}

#[test]
fn an_outdated_server_is_marked_if_kubernetes_would_not_replace_it() {
    let partition = |first| json!({"type": "RollingUpdate", "rollingUpdate": {"partition": first}});
    for (policy, strategy, expected) in [
        ("Parallel", partition(0), ""),
        ("Parallel", partition(1), ""),
        ("Parallel", partition(2), "1"),
        ("Parallel", json!({"type": "OnDelete"}), "1"),
        ("OrderedReady", partition(0), "1"),
    ] {
        let mut servers = servers("ooo");
        let spec = servers.replicas.stateful_set.spec.as_mut().unwrap();
        spec.pod_management_policy = Some(policy.to_owned());
        spec.update_strategy = serde_json::from_value(strategy.clone()).unwrap();
        let found = marked(&servers, &[(20, &[1])]);
        assert_eq!(found, expected, "{policy} {strategy}");
    }
}

#[test]
fn a_partition_counts_from_the_first_ordinal() {
    let mut servers = servers("-ooo");
    servers.replicas.count = 3;
    let spec = json!({
        "replicas": 3,
        "ordinals": {"start": 1},
        "podManagementPolicy": "Parallel",
        "updateStrategy": {"rollingUpdate": {"partition": 1}},
    });
    servers.replicas.stateful_set.spec = serde_json::from_value(spec).unwrap();
    assert_eq!(marked(&servers, &[(20, &[1]), (20, &[2])]), "1");
}
