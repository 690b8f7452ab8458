//! Tries the checks for the Secrets, ports and tools that people bring.

use super::*;
use crate::cluster::KeyId;
use crate::problems::causes;

/// `consul-secure` is ready, and has warned at this time.
pub fn secure_warns(view: &mut ClusterView, time: &str) {
    let ready = json!({"status": {"conditions": [{"type": "Ready", "status": "True"}]}});
    view.objects.secure = Some(typed(ready));
    view.objects.secure_log = vec![LogLine {
        time: time.parse().unwrap(),
        text: format!("WARN text reason={}", Reason::SecretUnusable),
    }];
}

/// Servers that mount the gossip key `new`, and have these keyrings.
fn with_keyrings(keyrings: [&[&str]; 3]) -> ClusterView {
    let mut view = deploy_server(3);
    secure(&mut view);
    let volumes = json!({"spec": {"volumes": view.objects.pod_spec.volumes}});
    for (number, keys) in keyrings.into_iter().enumerate() {
        pod(&mut view, number, volumes.clone());
        view.servers[number].settings.gossip_key = Some(KeyId::of("new"));
        disk(&mut view, number).keyring = keys.iter().map(|key| KeyId::of(key)).collect();
    }
    view
}

#[test]
fn a_secret_without_a_key_is_found() {
    let mut view = with_keyrings([&[]; 3]);
    assert_eq!(reasons(&view), [""; 0]);
    for server in &mut view.servers {
        server.settings.gossip_key = None;
    }
    assert_eq!(reasons(&view), ["SecretUnusable"]);
    // The rollout that brings the Secret has not reached this server.
    pod(&mut view, 0, json!({"spec": {"volumes": []}}));
    assert_eq!(reasons(&view), [""; 0]);
}

#[test]
fn an_old_key_on_the_volumes_is_found_before_it_shuts_a_server_out() {
    assert_eq!(reasons(&with_keyrings([&["new", "old"]; 3])), [""; 0]);
    for (keyrings, is_cause) in [
        ([&["old"][..], &["old"], &["old"]], false),
        ([&["old"], &["old"], &["new"]], true),
        // A rescue has shared the keys, so the server is about to join.
        ([&["old", "new"], &["old", "new"], &["new", "old"]], false),
    ] {
        let mut view = with_keyrings(keyrings);
        agent(&mut view, 2).leader = None;
        assert_eq!(reasons(&view), ["GossipKeyDiffers"], "{keyrings:?}");
        assert_eq!(!causes(&view).is_empty(), is_cause, "{keyrings:?}");
        assert!(findings(&view)[0].1.fix.contains("keyring -install"));
    }
}

#[test]
fn a_sidecar_without_any_secret_is_found_at_once_and_not_restarted() {
    let mut view = deploy_server(3);
    secure(&mut view);
    let sidecar = json!({"name": "consul", "args": ["consul", "agent"]});
    known(&mut view.objects.all_pods).push(typed(json!({
        "metadata": {"name": "app", "namespace": "default"},
        "spec": {"initContainers": [sidecar], "containers": []},
        "status": {"podIPs": [{"ip": "10.244.9.9"}]},
    })));
    log_at(&mut view, &[JUST_NOW], &refused("10.244.9.9"));
    assert_eq!(reasons(&view), ["GossipKeyDiffers"]);
    let (_, finding) = &findings(&view)[0];
    assert_eq!(finding.object, "pod/app");
    assert!(!finding.fix.contains("delete pod"));
}

#[test]
fn a_service_must_follow_a_port_that_has_moved() {
    let mut view = deploy_server(3);
    for server in &mut view.servers {
        server.settings.moved_ports = [(8600, 8653)].into();
    }
    assert_eq!(reasons(&view), ["ServerService"]);
    let ports = json!({"spec": {"ports": [{"port": 8600, "targetPort": 8653}]}});
    let mut services = known(&mut view.objects.services).iter_mut();
    let for_applications = services.find(|it| it.metadata.name.as_deref() == Some("consul"));
    merge(for_applications.unwrap(), &ports);
    assert_eq!(reasons(&view), [""; 0]);
}

#[test]
fn a_low_port_is_not_taken_for_a_file() {
    let mut view = deploy_server(3);
    crash(&mut view, "listen udp 0.0.0.0:53: bind: permission denied");
    assert_eq!(reasons(&view), ["PodNotRunning"]);
    assert!(findings(&view)[0].1.fix.contains("ip_unprivileged_port"));
}

#[test]
fn backups_that_kubectl_can_prune_need_a_volume_that_stays() {
    for (policy, expected) in [("Delete", &["ClaimsDeleted"][..]), ("Retain", &[])] {
        let mut view = deploy_server(3);
        let volume = json!({"spec": {"persistentVolumeReclaimPolicy": policy}});
        view.objects.prunable = Some(typed(volume));
        assert_eq!(reasons(&view), expected);
    }
}
