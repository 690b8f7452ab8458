//! Tries the checks on Pods that Kubernetes is still working on.

use super::*;

const ATTACHES: &str = "AttachVolume.Attach failed for volume \"pv-1\"";

/// Replaces a server's Pod by one that was created at this time, and whose container waits.
fn replace(view: &mut ClusterView, number: usize, created: &str, reason: &str, said: &str) {
    let ready = json!({"type": "Ready", "status": "False", "lastTransitionTime": created});
    let container = json!({"name": "consul", "state": {"waiting": {"reason": reason}}});
    let change = json!({
        "metadata": {"creationTimestamp": created},
        "status": {"phase": "Pending", "conditions": [ready], "containerStatuses": [container]},
    });
    pod(view, number, change);
    let mut event = warning(said);
    event.reason = Some("Failed".to_owned());
    let server = &mut view.servers[number];
    (server.events, server.agent) = (Known::Is(vec![event]), Known::default());
}

fn advises(view: &ClusterView, words: &str) -> bool {
    (findings(view).iter()).any(|(_, finding)| finding.fix.contains(words))
}

#[test]
fn only_a_new_pod_in_which_nothing_has_failed_is_slow() {
    let own = "failed for volume \"a\" : secret \"own\" not found";
    let of_secure = "failed for volume \"a\" : secret \"consul-gossip\" not found";
    for (created, reason, said, is_slow) in [
        (JUST_NOW, "ContainerCreating", ATTACHES, true),
        (TWO_MINUTES_AGO, "ContainerCreating", ATTACHES, true),
        (TWO_MINUTES_AGO, "PodInitializing", of_secure, true),
        (LONG_AGO, "ContainerCreating", ATTACHES, false),
        (TWO_MINUTES_AGO, "ContainerCreating", own, false),
        (JUST_NOW, "ImagePullBackOff", "", false),
        (JUST_NOW, "CreateContainerConfigError", "", false),
    ] {
        let mut view = deploy_server(3);
        secure(&mut view);
        replace(&mut view, 1, created, reason, said);
        let found = view.is_slow(&view.servers[1]);
        assert_eq!(found, is_slow, "{created} {reason} {said}");
    }
}

#[test]
fn an_init_container_is_slow_unless_it_crashes_or_runs_convene() {
    for (restarts, runs_convene, is_slow) in [(0, false, true), (1, false, false), (0, true, false)]
    {
        let mut view = deploy_server(3);
        replace(&mut view, 1, TWO_MINUTES_AGO, "PodInitializing", "");
        let init = json!({"name": "a", "restartCount": restarts, "state": {"running": {}}});
        let change = json!({"status": {"initContainerStatuses": [init]}});
        pod(&mut view, 1, change);
        view.servers[1].init = Some(crate::cluster::InitContainer {
            runs_convene,
            ..Default::default()
        });
        assert_eq!(view.is_slow(&view.servers[1]), is_slow);
    }
}

#[test]
fn for_ten_minutes_kubernetes_is_quoted_and_no_rescue_is_advised() {
    for (created, is_advised) in [
        (JUST_NOW, false),
        (TWO_MINUTES_AGO, false),
        (LONG_AGO, true),
    ] {
        let mut view = deploy_server(3);
        lose_leader(&mut view);
        for number in 1..3 {
            replace(&mut view, number, created, "ContainerCreating", ATTACHES);
        }
        assert_eq!(reasons(&view)[0], "QuorumLost");
        assert_eq!(advises(&view, RESCUE), is_advised, "{created}");
        assert!(show::report(&view, &examine(&view)).contains("AttachVolume"));
    }
}

#[test]
fn a_volume_is_given_up_only_after_ten_minutes_without_a_node() {
    for (created, is_advised) in [(TWO_MINUTES_AGO, false), (LONG_AGO, true)] {
        let mut view = deploy_server(3);
        replace(&mut view, 1, created, "ContainerCreating", "");
        unscheduled(&mut view, "1 node(s) had volume node affinity conflict");
        assert_eq!(reasons(&view), ["PodNotRunning"]);
        assert_eq!(advises(&view, "pvc/"), is_advised);
    }
}

#[test]
fn nobody_is_told_to_create_what_consul_secure_creates() {
    let mut view = deploy_server(3);
    let said = "failed for volume \"config\" : configmap \"consul-ca\" not found";
    replace(&mut view, 1, TWO_MINUTES_AGO, "PodInitializing", said);
    assert!(!advises(&view, "component=secure"));
    secure(&mut view);
    assert!(advises(&view, "component=secure"));
}
