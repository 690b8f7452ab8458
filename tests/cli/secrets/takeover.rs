//! Tests how `convene secrets` adopts existing state: Secrets created by the earlier `secure.sh`
//! script or by the user, and Consul's configuration.

use convene_controllers::secrets::ca::is_valid_for;
use k8s_openapi::jiff::Timestamp;
use serde_json::{Map, Value};
use std::fs;
use std::time::{Duration, SystemTime};
use support::secrets::{
    CA_BUNDLE, CA_SECRET, SERVER_TLS_SECRET, SERVER_TOKEN_SECRET, SecretsHarness,
};
use support::wait::until;

// The CAs of both samples expire in December 2036, so their tests need new samples a year earlier.

/// The Secrets of a cluster that was set up by `secure.sh`.
pub const SCRIPT_SECRETS: &str = include_str!("../../fixtures/secrets-of-script.json");
/// The Secrets that `convene secrets` wrote with ring, in the namespace `default`.
pub const FORMAT_3_SECRETS: &str = include_str!("../../fixtures/format-3/secrets.json");

/// The SANs of a server certificate with Consul's default datacenter and domain.
pub const NAMES: [&str; 5] = [
    "server.dc1.consul",
    "consul",
    "consul.demo",
    "consul.demo.svc",
    "consul.demo.svc.cluster.local",
];

/// Whether a client that trusts the ConfigMap `consul-ca` accepts the servers' certificate for
/// these names, `days` from now.
pub fn is_valid(cluster: &SecretsHarness, names: &[&str], days: u64) -> bool {
    is_valid_at(
        cluster,
        names,
        SystemTime::now() + Duration::from_secs(days * 86400),
    )
}

fn is_valid_at(cluster: &SecretsHarness, names: &[&str], time: SystemTime) -> bool {
    let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
    let certificate = cluster.value(SERVER_TLS_SECRET, "tls.crt");
    is_valid_for(
        &certificate,
        &cluster.value(CA_BUNDLE, "ca.pem"),
        &names,
        time,
    )
}

/// convene renews a certificate that fails this check.
#[test]
fn certificate_of_the_script_is_accepted_until_it_expires() {
    let cluster = SecretsHarness::new();
    let objects: Value = serde_json::from_str(SCRIPT_SECRETS).unwrap();
    for name in [SERVER_TLS_SECRET, CA_BUNDLE] {
        cluster.kubernetes.apply(name, objects[name].clone());
    }
    for (time, expected) in [
        ("2027-12-22T00:00:00Z", true),
        ("2027-12-23T00:00:00Z", false),
    ] {
        let time: Timestamp = time.parse().unwrap();
        assert_eq!(
            is_valid_at(&cluster, &NAMES, time.into()),
            expected,
            "{time}"
        );
    }
}

/// After a rollback, ring must read these keys. It accepts only PKCS#8 with the public key.
#[test]
fn new_keys_have_the_encoding_of_format_3() {
    // These characters encode the structure's lengths, version and algorithm, up to the secret.
    let header = |key: String| key.get(..76).map(str::to_owned);
    let (old, mut new) = (SecretsHarness::new(), SecretsHarness::new());
    let objects: Value = serde_json::from_str(FORMAT_3_SECRETS).unwrap();
    new.start_secrets();
    for name in [CA_SECRET, SERVER_TLS_SECRET] {
        old.kubernetes.apply(name, objects[name].clone());
        let actual = until(name, || header(new.value(name, "tls.key")));
        assert_eq!(Some(actual), header(old.value(name, "tls.key")));
    }
}

#[test]
fn unreadable_ca_key_is_never_replaced() {
    for key in [
        "",
        "no key",
        "-----BEGIN EC PRIVATE KEY-----\nAAAA\n-----END EC PRIVATE KEY-----\n",
    ] {
        let mut cluster = SecretsHarness::new();
        let objects: Map<String, Value> = serde_json::from_str(SCRIPT_SECRETS).unwrap();
        for name in [CA_SECRET, CA_BUNDLE] {
            cluster.kubernetes.apply(name, objects[name].clone());
        }
        cluster.write(CA_SECRET, "tls.key", key);
        let before = [CA_SECRET, CA_BUNDLE].map(|name| cluster.kubernetes.get(name));
        cluster.start_secrets();
        assert_eq!(cluster.secrets.wait_for_exit(), 78, "{key}");
        assert!(cluster.secrets.logged("SecretUnusable").is_some());
        assert_eq!(
            [CA_SECRET, CA_BUNDLE].map(|name| cluster.kubernetes.get(name)),
            before
        );
        assert_eq!(cluster.kubernetes.get(SERVER_TLS_SECRET), Value::Null);
    }
}

#[test]
fn certificate_sans_follow_consuls_config() {
    for (file, text, name) in [
        (
            "server.hcl",
            "# datacenter = \"dc-old\"\nserver = true",
            "server.dc1.consul",
        ),
        (
            "server.hcl",
            "datacenter = \"a\"\n// domain = \"c\"\ndomain = \"b.example.\" # domain = \"d\"",
            "server.a.b.example",
        ),
        (
            "server.hcl",
            "server = true, datacenter = \"a_1\", domain = \"b\", ports { http = -1 }",
            "server.a_1.b",
        ),
        (
            "server.hcl",
            "{\"datacenter\":\"a\",\"domain\":\"b\"}",
            "server.a.b",
        ),
        (
            "server.json",
            "{\"Datacenter\": \"A\", \"service\": {\"datacenter\": \"c\"}}",
            "server.a.consul",
        ),
        (
            "server.hcl",
            "/* datacenter = \"c\" */ service { meta { datacenter = \"d\" } }",
            "server.dc1.consul",
        ),
        (
            "server.hcl",
            "datacenter = \"a\"\ndatacenter = \"b\"",
            "server.b.consul",
        ),
    ] {
        let mut cluster = SecretsHarness::new();
        fs::write(cluster.path("config").join(file), text).unwrap();
        cluster.start_secrets();
        cluster.until_value(SERVER_TLS_SECRET, "tls.crt");
        assert!(is_valid(&cluster, &[name, "localhost"], 0), "{text}");
        assert!(!is_valid(&cluster, &["server.c.consul"], 0));
        // The Helm chart passes more config in an environment variable.
        cluster
            .secrets
            .set("EXTRA_CONFIG", "{\"datacenter\":\"helm\",\"domain\":\"x\"}");
        cluster.start_secrets();
        until("the chart's names", || {
            is_valid(&cluster, &["server.helm.x"], 0).then_some(())
        });
    }
    let mut cluster = SecretsHarness::new();
    fs::write(cluster.path("config/server.hcl"), "datacenter = {").unwrap();
    cluster.start_secrets();
    assert_eq!(cluster.secrets.wait_for_exit(), 64);
}

#[test]
fn gossip_secret_without_a_key_blocks_only_a_new_cluster() {
    let mut cluster = SecretsHarness::new();
    cluster.write("secrets/consul-gossip", "key", "a2V5");
    cluster.start_secrets();
    assert_eq!(cluster.secrets.wait_for_exit(), 78);
    assert_eq!(cluster.kubernetes.get(SERVER_TOKEN_SECRET), Value::Null);

    cluster.write(SERVER_TOKEN_SECRET, "token.hcl", "");
    cluster.start_secrets();
    cluster.until_value(SERVER_TLS_SECRET, "tls.crt");
    cluster.secrets.until_logged("SecretUnusable");
}

#[test]
fn certificate_covers_all_service_and_pod_names() {
    let mut cluster = SecretsHarness::new();
    cluster.start_secrets();
    cluster.until_value(SERVER_TLS_SECRET, "tls.crt");
    let names = [
        "consul-server.demo.svc",
        "consul-server-4.demo",
        "consul-server-0.consul-server",
        "consul-server-0.consul-server.demo.svc.cluster.local",
        "consul.service.consul",
        "consul.service.dc1.consul",
    ];
    assert!(is_valid(&cluster, &names, 0));
}

#[test]
#[ignore = "needs openssl"]
fn ca_with_name_constraints_still_signs() {
    let mut cluster = SecretsHarness::new();
    let script = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 999 \
        -keyout tls.key -out tls.crt -subj /CN=own -addext 'nameConstraints=excluded;DNS:service.consul'";
    let mut shell = std::process::Command::new("sh");
    support::command::run(shell.args(["-c", script]).current_dir(cluster.path(""))).unwrap();
    for file in ["tls.crt", "tls.key"] {
        cluster.write(
            CA_SECRET,
            file,
            &fs::read_to_string(cluster.path(file)).unwrap(),
        );
    }
    cluster.start_secrets();
    cluster.until_value(SERVER_TLS_SECRET, "tls.crt");
    assert!(is_valid(&cluster, &NAMES, 0));
}

#[test]
fn bundle_of_an_existing_ca_ends_with_a_newline() {
    let mut cluster = SecretsHarness::new();
    let objects: Map<String, Value> = serde_json::from_str(SCRIPT_SECRETS).unwrap();
    cluster
        .kubernetes
        .apply(CA_SECRET, objects[CA_SECRET].clone());
    cluster.start_secrets();
    let bundle = until("the ConfigMap", || {
        Some(
            cluster.kubernetes.get(CA_BUNDLE)["data"]["ca.pem"]
                .as_str()?
                .to_owned(),
        )
    });
    assert!(bundle.ends_with("-----END CERTIFICATE-----\n"), "{bundle}");
}
