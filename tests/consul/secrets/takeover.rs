//! Tests how `convene secrets` adopts existing state: Secrets created by the earlier `secure.sh`
//! script or by the user, and Consul's configuration.

use crate::cli::secrets::takeover::{FORMAT_3_SECRETS, NAMES, SCRIPT_SECRETS, is_valid};
use serde_json::{Map, Value};
use support::command::{consul_binary, consul_version};
use support::secrets::{
    CA_BUNDLE, CA_SECRET, SERVER_TLS_SECRET, SERVER_TOKEN_SECRET, SecretsHarness,
};
use support::wait::until;

#[test]
#[ignore = "needs consul"]
fn secrets_created_by_the_script_are_kept() {
    let consul = consul_binary();
    let mut cluster = SecretsHarness::new();
    let mut objects: Map<String, Value> = serde_json::from_str(SCRIPT_SECRETS).unwrap();
    for (name, object) in &objects {
        cluster.kubernetes.apply(name, object.clone());
    }
    // The script always wrote `acl.tokens.dns`, with which an older agent does not start.
    if !consul_version().has_dns_token() {
        let token = cluster.value(SERVER_TOKEN_SECRET, "token");
        cluster.hidden_from_server = format!(", dns = {:?}", token.trim());
    }
    // Whether convene renews the sample's certificate depends on the date.
    objects.remove(SERVER_TLS_SECRET);
    let all = |cluster: &SecretsHarness| -> Vec<Value> {
        objects
            .keys()
            .map(|name| cluster.kubernetes.get(name))
            .collect()
    };
    let before = all(&cluster);
    cluster.start_secrets();
    until("a valid certificate", || {
        is_valid(&cluster, &NAMES, 1).then_some(())
    });
    cluster.start(&consul);
    cluster.until_reconciled();
    assert_eq!(all(&cluster), before);

    // The script's CA signs the next certificate.
    let old = cluster.value(SERVER_TLS_SECRET, "tls.crt");
    cluster.kubernetes.delete(SERVER_TLS_SECRET);
    until("a new certificate", || {
        let new = cluster.value(SERVER_TLS_SECRET, "tls.crt");
        (!new.is_empty() && new != old).then_some(())
    });
    assert!(is_valid(&cluster, &NAMES, 364) && !is_valid(&cluster, &NAMES, 366));
    let ca = &objects[CA_BUNDLE]["data"]["ca.pem"];
    assert_eq!(cluster.kubernetes.get(CA_BUNDLE)["data"]["ca.pem"], *ca);
}

#[test]
#[ignore = "needs consul"]
fn secrets_of_format_3_are_kept_and_their_ca_signs() {
    let mut cluster = SecretsHarness::new();
    let mut objects: Map<String, Value> = serde_json::from_str(FORMAT_3_SECRETS).unwrap();
    for (name, object) in &objects {
        cluster.kubernetes.apply(name, object.clone());
    }
    // The sample's certificate is for another namespace, so convene replaces it.
    cluster.start_secrets();
    until("a new certificate", || {
        is_valid(&cluster, &NAMES, 0).then_some(())
    });
    objects.remove(SERVER_TLS_SECRET);
    cluster.start(&consul_binary());
    cluster.until_reconciled();
    for (name, object) in &objects {
        // From Consul 1.17 on, the token files also get a DNS token.
        let entries = object["data"].as_object().unwrap();
        for (key, value) in entries.iter().filter(|(key, _)| *key != "token.hcl") {
            assert_eq!(cluster.kubernetes.get(name)["data"][key], *value, "{name}");
        }
    }
}

#[test]
#[ignore = "needs consul"]
fn user_provided_secret_causes_no_extra_tokens() {
    let consul = consul_binary();
    let management = "6b1e3c2a-0000-4000-8000-00000000000a";
    let agent = "6b1e3c2a-0000-4000-8000-00000000000b";
    for (settings, tokens) in [("", 5), (&*format!(", agent = {agent:?}"), 6)] {
        let mut cluster = SecretsHarness::new();
        let user_config =
            format!("acl {{ tokens {{ initial_management = {management:?}{settings} }} }}");
        cluster.write(SERVER_TOKEN_SECRET, "token.hcl", &user_config);
        cluster.start(&consul);
        for _ in 0..3 {
            cluster.until_reconciled();
            let path = format!("/v1/acl/tokens?token={management}");
            let all = cluster.server.get(&path);
            // Consul itself creates the anonymous token.
            assert_eq!(all.as_array().unwrap().len(), tokens, "{all:#}");
        }
        assert_eq!(cluster.value(SERVER_TOKEN_SECRET, "token.hcl"), user_config);
    }
}

#[test]
#[ignore = "needs consul"]
fn client_certificate_is_presented_if_the_api_requires_one() {
    let consul = consul_binary();
    let mut cluster = SecretsHarness::new();
    cluster.requires_client_cert = true;
    cluster.start(&consul);
    cluster.until_reconciled();
    assert_eq!(cluster.secrets.logged("SecretUnusable"), None);

    // With Secrets from another CA, convene does not trust the running server.
    cluster.secrets.kill();
    for name in [CA_SECRET, CA_BUNDLE, SERVER_TLS_SECRET] {
        cluster.kubernetes.delete(name);
    }
    cluster.start_secrets();
    cluster.secrets.until_logged("SecretUnusable");
}
