//! Tests how `convene secrets` issues certificates if a write fails or a name is unusual.

use super::takeover::{NAMES, is_valid};
use std::fs;
use std::net::SocketAddr;
use support::secrets::{CA_BUNDLE, CA_SECRET, SERVER_TLS_SECRET, SecretsHarness};
use support::server::new_ip;

/// Starts `convene secrets`, and waits until it has reconciled all Kubernetes objects.
fn reconcile(cluster: &mut SecretsHarness) {
    cluster.secrets.kill();
    // convene writes this file after all Secrets.
    let token = cluster.path("tmp/management-token");
    let _ = fs::remove_file(&token);
    cluster.start_secrets();
    cluster
        .secrets
        .until("all Secrets", || token.exists().then_some(()));
}

fn trusted_count(cluster: &SecretsHarness) -> usize {
    cluster.value(CA_BUNDLE, "ca.pem").matches("BEGIN").count()
}

#[test]
fn lost_ca_is_replaced_once_while_its_secret_is_rejected() {
    let mut cluster = SecretsHarness::new();
    reconcile(&mut cluster);
    cluster.secrets.kill();
    cluster.kubernetes.delete(CA_SECRET);
    cluster.kubernetes.delete(SERVER_TLS_SECRET);

    // An admission webhook is down.
    cluster.kubernetes.fail("POST", "secrets", 500);
    cluster.start_secrets();
    cluster.secrets.until("three attempts", || {
        (cluster.kubernetes.failed_request_count() >= 3).then_some(())
    });
    assert_eq!(trusted_count(&cluster), 2);

    // A quota is exhausted, so the container exits and restarts.
    cluster.secrets.kill();
    cluster.kubernetes.clear_failures();
    cluster.kubernetes.fail("POST", "secrets", 403);
    cluster.start_secrets();
    assert_eq!(cluster.secrets.wait_for_exit(), 69);
    assert_eq!(trusted_count(&cluster), 2);

    cluster.kubernetes.clear_failures();
    reconcile(&mut cluster);
    assert_eq!(trusted_count(&cluster), 2);
    assert!(is_valid(&cluster, &NAMES, 0));

    // A key that the user deletes does not come back.
    let deleted = cluster.value(CA_SECRET, "tls.key");
    cluster.secrets.kill();
    cluster.kubernetes.delete(CA_SECRET);
    reconcile(&mut cluster);
    assert_ne!(cluster.value(CA_SECRET, "tls.key"), deleted);
    assert_eq!(trusted_count(&cluster), 3);
}

#[test]
fn certificate_is_issued_once_in_a_numeric_namespace() {
    for namespace in ["1234", "0x1f"] {
        let mut cluster = SecretsHarness::new();
        let address = SocketAddr::new(new_ip(), 6443);
        let proxy = cluster
            .kubernetes
            .serve_with_handler(address, move |api, request| {
                let mut request = request.clone();
                request.path = request.path.replace(namespace, "demo");
                Some(api.handle(&request))
            });
        let kubeconfig = proxy.kubeconfig().replace("demo", namespace);
        fs::write(cluster.path("kubeconfig"), kubeconfig).unwrap();
        cluster.secrets.set("POD_NAMESPACE", namespace);
        reconcile(&mut cluster);
        let service = format!("consul.{namespace}.svc");
        assert!(is_valid(&cluster, &["server.dc1.consul", &service], 0));
        let issued = cluster.value(SERVER_TLS_SECRET, "tls.crt");
        reconcile(&mut cluster);
        assert_eq!(cluster.value(SERVER_TLS_SECRET, "tls.crt"), issued);
    }
}

#[test]
fn unverifiable_server_hostname_is_refused_by_name() {
    let mut cluster = SecretsHarness::new();
    cluster.secrets.set("EXTRA_CONFIG", "domain = \"1234\"");
    cluster.start_secrets();
    assert_eq!(cluster.secrets.wait_for_exit(), 78);
    let mentions = cluster
        .secrets
        .count_mentioning("SecretUnusable", "server.dc1.1234");
    assert_eq!(mentions, 1);
    assert!(cluster.kubernetes.get(SERVER_TLS_SECRET).is_null());
}
