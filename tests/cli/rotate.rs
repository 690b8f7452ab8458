//! Tests the phases and the refusals of `convene rotate` that need no Consul, against a mock API
//! server with the Secrets that `convene secrets` has generated.

use super::rescue::outcome;
use convene_controllers::secrets::ca::{self, CertificateAuthority, is_valid_for};
use serde_json::{Value, json};
use std::fs;
use std::net::SocketAddr;
use std::process::Command;
use std::time::{Duration, SystemTime};
use support::secrets::{
    CA_BUNDLE, CA_SECRET, MANAGEMENT_SECRET, SERVER_TLS_SECRET, SERVER_TOKEN_SECRET, SecretsHarness,
};
use support::server::new_ip;

const STATEFUL_SET: &str = "statefulsets/consul-server";
const SERVER: &str = "pods/consul-server-0";
const NEXT_CA: &str = "secrets/consul-ca-next";
const RECORDS: &str = "configmaps/consul-rotations";
const OUT_OF_ORDER: &str = "78 RotationOutOfOrder";

/// A release with one server. Without `--timeout=0s`, a command would wait for [`Self::restart`].
struct Release(SecretsHarness);

impl Release {
    fn new() -> Self {
        let mut harness = SecretsHarness::new();
        harness.start_secrets();
        harness.until_value("secrets/consul-sync-acl", "token");
        harness.secrets.kill();
        let kubernetes = &harness.kubernetes;
        let volume = json!({"name": "config", "secret": {"secretName": "consul-gossip"}});
        let pod =
            json!({"containers": [{"name": "consul", "image": "consul"}], "volumes": [volume]});
        let spec = json!({"replicas": 1, "selector": {}, "template": {"spec": pod}});
        kubernetes.apply(STATEFUL_SET, json!({"spec": spec}));
        kubernetes.apply("deployments/consul-secure", json!({}));
        // The mock ignores label selectors, and the release has no other Pods.
        let address = SocketAddr::new(new_ip(), 6443);
        let api = kubernetes.serve_with_handler(address, |api, request| {
            if request.query.contains("component") {
                return Some((200, json!({"metadata": {}, "items": []})));
            }
            Some(api.handle(request))
        });
        fs::write(harness.path("operator"), api.kubeconfig()).unwrap();
        let release = Self(harness);
        release.set_ready("True");
        release
    }

    fn set_ready(&self, status: &str) {
        let conditions = json!([{"type": "Ready", "status": status}]);
        self.0
            .kubernetes
            .apply(SERVER, json!({"status": {"conditions": conditions}}));
    }

    /// Gives the server's Pod the annotations of the template, as a rollout does.
    fn restart(&self) {
        let template = self.0.kubernetes.get(STATEFUL_SET)["spec"]["template"].take();
        self.0
            .kubernetes
            .apply(SERVER, json!({"metadata": template["metadata"]}));
    }

    fn run(&self, words: &str) -> String {
        let mut command = Command::new(env!("CARGO_BIN_EXE_convene"));
        command
            .env_clear()
            .env("PATH", "/nonexistent")
            .env("KUBECONFIG", self.0.path("operator"));
        let flags = ["--log-format=json", "--log-level=warn", "--timeout=0s"];
        outcome(command.args(words.split(' ')).args(flags))
    }

    /// Runs a step that restarts the server.
    #[track_caller]
    fn complete(&self, words: &str) {
        assert_eq!(self.run(words), "75 OperationUnfinished");
        self.restart();
        assert_eq!(self.run(words), "0");
    }

    /// Asserts the outcome of a command that must change no credential.
    #[track_caller]
    fn assert_refused(&self, words: &str, expected: &str) {
        let names = [
            STATEFUL_SET,
            CA_BUNDLE,
            CA_SECRET,
            NEXT_CA,
            SERVER_TLS_SECRET,
            MANAGEMENT_SECRET,
        ];
        let objects = || names.map(|name| self.0.kubernetes.get(name));
        let before = objects();
        assert_eq!(self.run(words), expected);
        assert_eq!(objects(), before);
    }

    fn take_over(&self, object: &str) {
        self.0
            .kubernetes
            .apply(object, json!({"metadata": {"labels": null}}));
    }

    fn bundle(&self) -> String {
        self.0.value(CA_BUNDLE, "ca.pem")
    }

    fn set_bundle(&self, bundle: &str) {
        self.0
            .kubernetes
            .apply(CA_BUNDLE, json!({"data": {"ca.pem": bundle}}));
    }

    fn store(&self, secret: &str, pair: &ca::CertificateWithKey) {
        self.0.write(secret, "tls.crt", &pair.certificate);
        self.0.write(secret, "tls.key", &pair.key);
    }

    fn is_issued_by(&self, ca: &str) -> bool {
        let names = ["server.dc1.consul", "consul.demo.svc", "localhost"].map(str::to_owned);
        is_valid_for(
            &self.0.value(SERVER_TLS_SECRET, "tls.crt"),
            ca,
            &names,
            SystemTime::now(),
        )
    }
}

fn server_certificate(ca: &ca::CertificateWithKey) -> ca::CertificateWithKey {
    let names = ["server.dc1.consul", "consul.demo.svc"].map(str::to_owned);
    let authority = CertificateAuthority::read(&ca.certificate, &ca.key).unwrap();
    authority.sign(&names, SystemTime::now()).unwrap()
}

#[test]
fn each_phase_of_the_ca_refuses_before_its_predecessor() {
    let release = Release::new();
    let (old, other) = (
        release.bundle(),
        ca::create(SystemTime::now()).unwrap().certificate,
    );
    release.set_bundle(&format!("{old}{other}"));
    for phase in ["issue", "retire"] {
        release.assert_refused(&format!("rotate ca {phase} --yes --force"), OUT_OF_ORDER);
    }

    assert_eq!(release.run("rotate ca trust"), "75 OperationUnfinished");
    release.assert_refused("rotate ca issue --yes --force", OUT_OF_ORDER);
    release.complete("rotate ca trust");
    let new = release.0.value(NEXT_CA, "tls.crt");
    assert_eq!(release.bundle(), format!("{old}{other}{new}"));
    assert_eq!(release.0.value(CA_SECRET, "tls.crt"), old);
    release.assert_refused("rotate ca retire --yes --force", OUT_OF_ORDER);

    release.assert_refused("rotate ca issue", "1");
    assert_eq!(
        release.run("rotate ca issue --yes"),
        "75 OperationUnfinished"
    );
    release.assert_refused("rotate ca retire --yes --force", OUT_OF_ORDER);
    release.complete("rotate ca issue --yes");
    assert!(release.is_issued_by(&new));
    assert_eq!(release.0.value(CA_SECRET, "tls.crt"), new);
    assert_eq!(release.0.kubernetes.get(NEXT_CA), Value::Null);
    release.assert_refused("rotate ca trust", "0");
    let record = release.0.value(RECORDS, "consul-ca");
    let mut record: Value = serde_json::from_str(&record).unwrap();
    record["added_at"] = json!("2026-01-01T00:00:00Z");
    let data = json!({"data": {"consul-ca": record.to_string()}});
    release.0.kubernetes.apply(RECORDS, data);
    release.assert_refused("rotate ca trust", OUT_OF_ORDER);
    // The export of the Secrets selects by label.
    assert_eq!(
        release.0.kubernetes.get(RECORDS)["metadata"]["labels"],
        Value::Null
    );

    release.assert_refused("rotate ca retire", "1");
    release.complete("rotate ca retire --yes");
    assert_eq!(release.bundle(), new);
    assert_eq!(release.0.kubernetes.get(RECORDS), Value::Null);
    release.assert_refused("rotate ca retire --yes", "0");
}

#[test]
fn unready_server_stops_every_rotation_but_not_the_wait_for_its_restart() {
    let release = Release::new();
    release.set_ready("False");
    for words in ["gossip-key", "management-token", "token client"] {
        release.assert_refused(&format!("rotate {words}"), "75 ServersNotReady");
        release.assert_refused(
            &format!("rotate {words} --retire --yes"),
            "75 ServersNotReady",
        );
    }
    release.assert_refused("rotate ca trust", "75 ServersNotReady");
    assert_eq!(
        release.run("rotate ca trust --force"),
        "75 OperationUnfinished"
    );
    release.restart();
    release.assert_refused("rotate ca trust", "75 OperationUnfinished");
    release.set_ready("True");
    assert_eq!(release.run("rotate ca trust"), "0");
    release.set_ready("False");
    release.assert_refused("rotate ca issue --yes", "75 ServersNotReady");
}

#[test]
fn expired_ca_is_replaced_without_a_first_restart() {
    let release = Release::new();
    let expired = ca::create(SystemTime::now() - Duration::from_hours(24 * 3651)).unwrap();
    release.store(CA_SECRET, &expired);
    release.store(SERVER_TLS_SECRET, &server_certificate(&expired));
    release.set_bundle(&expired.certificate);
    let stateful_set = release.0.kubernetes.get(STATEFUL_SET);
    assert_eq!(release.run("rotate ca trust"), "0");
    assert_eq!(release.0.kubernetes.get(STATEFUL_SET), stateful_set);
    let new = release.0.value(NEXT_CA, "tls.crt");
    release.complete("rotate ca issue --yes");
    assert!(release.is_issued_by(&new));
}

#[test]
fn the_users_own_ca_or_certificate_is_rolled_out_but_not_changed() {
    for own_secret in [CA_SECRET, SERVER_TLS_SECRET] {
        let release = Release::new();
        release.take_over(own_secret);
        release.take_over(CA_BUNDLE);
        let new = ca::create(SystemTime::now()).unwrap();
        release.assert_refused("rotate ca trust", "78 CredentialNeeded");
        release.set_bundle(&(release.bundle() + &new.certificate));
        release.complete("rotate ca trust");

        release.assert_refused("rotate ca issue --yes", "78 CredentialNeeded");
        let certificate = server_certificate(&new);
        release.store(
            own_secret,
            if own_secret == CA_SECRET {
                &new
            } else {
                &certificate
            },
        );
        release.complete("rotate ca issue --yes");
        assert!(release.is_issued_by(&new.certificate));

        release.assert_refused("rotate ca retire --yes", "78 CredentialNeeded");
        release.set_bundle(&new.certificate);
        release.complete("rotate ca retire --yes");
    }
}

#[test]
fn a_new_ca_may_be_in_the_bundle_already() {
    let new = ca::create(SystemTime::now()).unwrap();
    // The user has added their own, or copied it from the first datacenter.
    for is_own in [true, false] {
        let release = Release::new();
        let both = release.bundle() + &new.certificate;
        release.set_bundle(&both);
        if is_own {
            release.take_over(CA_SECRET);
        } else {
            release.store(NEXT_CA, &new);
        }
        release.complete("rotate ca trust");
        assert_eq!(release.bundle(), both);
        if is_own {
            release.store(CA_SECRET, &new);
        }
        release.complete("rotate ca issue --yes");
        release.complete("rotate ca retire --yes");
        assert_eq!(release.bundle(), new.certificate);
    }
}

#[test]
fn management_token_is_replaced_once_and_retired_only_after_the_restart() {
    let release = Release::new();
    let token = || release.0.value(MANAGEMENT_SECRET, "token");
    let old = token();
    assert_eq!(
        release.run("rotate management-token"),
        "75 OperationUnfinished"
    );
    assert_ne!(token(), old);
    release.assert_refused("rotate management-token", "75 OperationUnfinished");
    release.assert_refused(
        "rotate management-token --retire --yes --force",
        OUT_OF_ORDER,
    );
}

#[test]
fn management_token_is_kept_if_it_is_the_users_or_nothing_could_create_another() {
    let release = Release::new();
    release.take_over(MANAGEMENT_SECRET);
    release.assert_refused("rotate management-token", "78 CredentialNeeded");
    release.assert_refused("rotate management-token --retire --yes", OUT_OF_ORDER);

    let release = Release::new();
    release.0.write(SERVER_TOKEN_SECRET, "token.hcl", "");
    release.assert_refused("rotate management-token", "78 SecretUnusable");
}

#[test]
fn other_setups_are_unsupported() {
    const UNSUPPORTED: &str = "64 SetupUnsupported";
    let release = Release::new();
    for words in [
        "backup now",
        "backup list",
        "backup restore",
        "replace-disk consul-server-0",
    ] {
        release.assert_refused(words, UNSUPPORTED);
    }
    release.0.kubernetes.delete("deployments/consul-secure");
    for words in ["management-token", "token client", "ca trust"] {
        release.assert_refused(&format!("rotate {words}"), UNSUPPORTED);
    }
    let labels =
        json!({"app": "consul", "chart": "consul-helm", "component": "server", "heritage": "Helm"});
    release
        .0
        .kubernetes
        .apply(STATEFUL_SET, json!({"metadata": {"labels": labels}}));
    release.assert_refused("rotate gossip-key", UNSUPPORTED);
}
