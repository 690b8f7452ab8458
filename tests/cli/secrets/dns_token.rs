//! Tests when the token Secrets set `acl.tokens.dns`, which stops Consul before 1.17 from starting.

use convene_consul::config::{AgentConfig, Format};
use support::secrets::{SERVER_TOKEN_SECRET, SecretsHarness};
use support::wait::until;

const CLIENT_TOKEN_SECRET: &str = "secrets/consul-client-acl";

/// Starts `convene secrets` with this script as `consul`, and waits until all Secrets exist.
fn start(cluster: &mut SecretsHarness, consul: &str) {
    cluster.secrets.kill();
    let last_file = cluster.path("tmp/management-token");
    let _ = std::fs::remove_file(&last_file);
    cluster.secrets.fake_agent(consul);
    cluster.start_secrets();
    until("all Secrets", || last_file.exists().then_some(()));
}

/// Returns the sorted names of the settings that hold the Secret's token.
fn settings_with_token(cluster: &SecretsHarness, secret: &str) -> Vec<&'static str> {
    let (hcl, token) = (
        cluster.value(secret, "token.hcl"),
        cluster.value(secret, "token"),
    );
    let mut config = AgentConfig::default();
    config.merge(hcl.as_bytes(), Format::Hcl).unwrap();
    let mut names = vec!["agent", "default", "dns"];
    names.retain(|name| config.text(&format!("acl.tokens.{name}")) == Some(&token));
    names
}

#[test]
fn dns_token_is_omitted_only_for_a_version_that_is_known_to_reject_it() {
    for (consul, expected) in [
        ("echo Consul v1.15.4", &["agent"][..]),
        ("echo Consul v1.16.6+ent", &["agent"]),
        ("echo Consul v1.17.0", &["agent", "dns"]),
        ("echo Consul v2.0.1", &["agent", "dns"]),
        ("echo usage", &["agent", "dns"]),
        ("exit 127", &["agent", "dns"]),
    ] {
        let mut cluster = SecretsHarness::new();
        start(&mut cluster, consul);
        for secret in [SERVER_TOKEN_SECRET, CLIENT_TOKEN_SECRET] {
            assert_eq!(settings_with_token(&cluster, secret), expected, "{consul}");
        }
        // This warning follows the one about the version.
        cluster.secrets.until_logged("NoLeader");
        let warnings = cluster.secrets.count("DnsTokenUnsupported");
        assert_eq!(warnings, usize::from(expected == ["agent"]), "{consul}");
    }
}

#[test]
fn existing_secret_changes_with_the_version_only_if_its_token_is_rotated() {
    let mut cluster = SecretsHarness::new();
    let management = |cluster: &SecretsHarness| {
        let hcl = cluster.value(SERVER_TOKEN_SECRET, "token.hcl");
        hcl.split_once("initial_management").unwrap().1.to_owned()
    };
    start(&mut cluster, "echo Consul v1.16.3");
    let old = cluster.kubernetes.get(SERVER_TOKEN_SECRET);
    let old_management = management(&cluster);
    start(&mut cluster, "echo Consul v1.17.0");
    assert_eq!(cluster.kubernetes.get(SERVER_TOKEN_SECRET), old);

    cluster.kubernetes.delete(SERVER_TOKEN_SECRET);
    start(&mut cluster, "echo Consul v1.17.0");
    let settings = settings_with_token(&cluster, SERVER_TOKEN_SECRET);
    assert_eq!(settings, ["agent", "dns"]);
    assert_eq!(management(&cluster), old_management);

    let new = cluster.kubernetes.get(SERVER_TOKEN_SECRET);
    start(&mut cluster, "echo Consul v1.16.3");
    assert_eq!(cluster.kubernetes.get(SERVER_TOKEN_SECRET), new);
}
