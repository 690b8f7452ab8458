//! Tests `convene secrets` with a real Consul and a mock Kubernetes API.

mod ca;
mod policies;
mod takeover;

use serde_json::json;
use std::fs;
use std::process::Command;
use support::command::{consul_binary, run};
use support::secrets::{
    CA_BUNDLE, CA_SECRET, MANAGEMENT_SECRET, SERVER_TLS_SECRET, SERVER_TOKEN_SECRET, SecretsHarness,
};
use support::wait::until;

#[test]
#[ignore = "needs consul"]
fn rotated_management_token_stays_deleted() {
    let consul = consul_binary();
    let mut cluster = SecretsHarness::new();
    cluster.start(&consul);
    let first = cluster.until_token_rotated("");

    cluster.kubernetes.delete(MANAGEMENT_SECRET);
    let second = cluster.until_token_rotated(&first);

    // The servers' Secret may be user-provided, so its other settings must be preserved.
    let user_config = |token: &str| {
        format!(
            "# initial_management = \"example\"\nacl {{\n  tokens {{\n    initial_management = \"{token}\"\n    agent = \"a\"\n  }}\n}}\n"
        )
    };
    cluster.write(SERVER_TOKEN_SECRET, "token.hcl", &user_config(&second));
    let third = "6b1e3c2a-0000-4000-8000-00000000000a";
    cluster.write(MANAGEMENT_SECRET, "token", &format!("{third}\n"));
    assert_eq!(cluster.until_token_rotated(&second), third);
    assert_eq!(
        cluster.value(SERVER_TOKEN_SECRET, "token.hcl"),
        user_config(third)
    );

    // The log contains the accessor IDs of the old tokens.
    let ids = [&first, &second].map(|token| cluster.id(token).unwrap());
    until("both IDs in the log", || {
        let log = cluster.secrets.output();
        ids.iter().all(|id| log.contains(id)).then_some(())
    });
    // Consul briefly rejects all tokens after it starts.
    let restart = |cluster: &mut SecretsHarness| {
        cluster.restart(&consul);
        until("the new token", || cluster.id(third));
    };
    restart(&mut cluster);
    for id in ids {
        assert_eq!(
            cluster.token_request("DELETE", &id, third),
            Some(json!(true))
        );
    }
    restart(&mut cluster);
    assert_eq!((cluster.id(&first), cluster.id(&second)), (None, None));
}

#[test]
#[ignore = "needs consul"]
fn agents_trust_the_old_and_new_ca_after_all_secrets_are_lost() {
    let consul = consul_binary();
    let mut cluster = SecretsHarness::new();
    cluster.start(&consul);
    let token = cluster.until_token_rotated("");
    let ca = |cluster: &SecretsHarness| cluster.value(CA_BUNDLE, "ca.pem");
    let before = ca(&cluster);
    cluster.secrets.kill();
    for name in [
        "ca-key",
        "gossip",
        "management-acl",
        "server-acl",
        "server-tls",
    ] {
        cluster.kubernetes.delete(&format!("secrets/consul-{name}"));
    }
    cluster.start_secrets();
    // The server gets a certificate signed by the new CA.
    cluster.restart(&consul);
    cluster.until_token_rotated(&token);
    let after = ca(&cluster);
    assert!(after.starts_with(&before));
    assert_eq!(after.matches("BEGIN CERTIFICATE").count(), 2);
}

#[test]
#[ignore = "needs consul, openssl"]
fn existing_secrets_are_kept_and_a_certificate_with_missing_sans_is_reissued_once() {
    let consul = consul_binary();
    let mut cluster = SecretsHarness::new();
    let user_config = "acl { tokens { agent = \"a\", initial_management = \"m\" } }";
    cluster.write(SERVER_TOKEN_SECRET, "token.hcl", user_config);
    for arguments in [
        "ca create",
        "cert create -server -additional-dnsname=consul",
    ] {
        let mut command = Command::new(&consul);
        command.arg("tls").args(arguments.split(' '));
        run(command.current_dir(cluster.path(""))).unwrap();
    }
    let read = |name: &str| fs::read_to_string(cluster.path(name)).unwrap();
    let ca = read("consul-agent-ca.pem");
    let old = read("dc1-server-consul-0.pem");
    cluster.write(CA_SECRET, "tls.crt", &ca);
    cluster.write(CA_SECRET, "tls.key", &read("consul-agent-ca-key.pem"));
    cluster.write(SERVER_TLS_SECRET, "tls.crt", &old);
    cluster.write(
        SERVER_TLS_SECRET,
        "tls.key",
        &read("dc1-server-consul-0-key.pem"),
    );
    let labels = json!({"app.kubernetes.io/managed-by": "consul-secure"});
    cluster
        .kubernetes
        .apply(SERVER_TLS_SECRET, json!({"metadata": {"labels": labels}}));
    cluster
        .kubernetes
        .apply(CA_BUNDLE, json!({"data": {"ca.pem": ca}}));

    // convene writes this file after all Secrets.
    let token = cluster.path("tmp/management-token");
    let mut certificates = Vec::new();
    for _ in 0..2 {
        cluster.start_secrets();
        until("all Secrets", || {
            fs::read_to_string(&token).ok().filter(|text| text == "m")
        });
        fs::remove_file(&token).unwrap();
        certificates.push(cluster.value(SERVER_TLS_SECRET, "tls.crt"));
    }
    assert_ne!(certificates[0], old);
    assert_eq!(certificates[0], certificates[1]);
    assert_eq!(cluster.value(SERVER_TOKEN_SECRET, "token.hcl"), user_config);
    let file = cluster.path("certificate");
    fs::write(&file, &certificates[0]).unwrap();
    for name in ["server.dc1.consul", "consul.demo.svc.cluster.local"] {
        let check = ["x509", "-noout", "-checkhost", name, "-in"];
        let output = run(Command::new("openssl").args(check).arg(&file)).unwrap();
        assert!(output.contains("does match"), "{output}");
    }
}
