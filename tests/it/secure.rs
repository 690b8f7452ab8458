//! Tests `convene secrets` with a real Consul and a simulated Kubernetes API.

mod authorities;
mod takeover;

use k8s_openapi::ByteString;
use serde_json::{Value, json};
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use support::command::run;
use support::http::request;
use support::kubernetes::Kubernetes;
use support::server::{Server, new_ip};
use support::skip::needs_consul;
use support::wait::until;

const DEPLOY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/deploy");
const MANAGEMENT: &str = "secrets/consul-management-acl";
const CERTIFICATE: &str = "secrets/consul-server-tls";
const AUTHORITY: &str = "secrets/consul-ca-key";
const TRUSTED: &str = "configmaps/consul-ca";
const SERVER: &str = "secrets/consul-server-acl";

/// `convene secrets` as it runs in its Pod, and a server that mounts the Secrets.
struct Cluster {
    kubernetes: Kubernetes,
    secrets: Server,
    server: Server,
    /// Whether the server's API demands a certificate of its callers.
    verifies_callers: bool,
}

impl Cluster {
    fn new() -> Self {
        let kubernetes = Kubernetes::start(SocketAddr::new(new_ip(), 80));
        let (mut secrets, server) = (Server::new("secrets"), Server::new("server"));
        for name in ["config", "tmp"] {
            fs::create_dir(secrets.file(name)).unwrap();
        }
        secrets
            .in_kubernetes(&kubernetes)
            .set("CONSUL_HTTP_ADDR", &format!("https://{}:8501", server.ip));
        Self {
            kubernetes,
            secrets,
            server,
            verifies_callers: false,
        }
    }

    /// Starts convene, and then the server with the Secrets that convene has created.
    fn start(&mut self, consul: &Path) {
        self.secure();
        self.restart(consul);
    }

    /// Returns the path of a file that convene reads or writes.
    fn path(&self, name: &str) -> PathBuf {
        self.secrets.file(name)
    }

    /// Starts convene with an empty log. If it runs, restarts it.
    fn secure(&mut self) {
        self.secrets.kill();
        fs::write(self.path("stderr"), "").unwrap();
        let option = |name: &str, path: &Path| format!("--{name}={}", path.display());
        self.secrets.spawn(self.secrets.convene([
            "secrets",
            "--interval=200ms",
            &option("config-dir", &self.path("config")),
            &option("policies", &Path::new(DEPLOY).join("policies")),
            &option("files", &self.path("tmp")),
        ]));
    }

    /// Waits until a whole round has begun and ended.
    fn round(&self) {
        for _ in 0..2 {
            let _ = fs::remove_file(self.path("tmp/complete"));
            until("a round", || {
                self.path("tmp/complete").exists().then_some(())
            });
        }
    }

    /// Returns a value of a Secret or ConfigMap, or an empty text.
    fn value(&self, name: &str, key: &str) -> String {
        let object = self.kubernetes.get(name);
        let value = object["data"][key].clone();
        if value.is_null() || name.starts_with("configmaps/") {
            return value.as_str().unwrap_or_default().to_owned();
        }
        let ByteString(bytes) = serde_json::from_value(value).unwrap();
        String::from_utf8(bytes).unwrap()
    }

    /// Waits until a Secret or ConfigMap has a value, and returns that value.
    fn until_value(&self, name: &str, key: &str) -> String {
        until(key, || {
            Some(self.value(name, key)).filter(|text| !text.is_empty())
        })
    }

    /// Creates or changes a Secret, as a person would.
    fn write(&self, name: &str, key: &str, text: &str) {
        let value = ByteString(text.into());
        self.kubernetes.apply(name, json!({"data": {key: value}}));
    }

    /// Starts the server with the present Secrets. If it runs, restarts it.
    fn restart(&mut self, consul: &Path) {
        self.server.kill();
        let mounted = self.server.file("config");
        fs::create_dir_all(&mounted).unwrap();
        for (name, key) in [
            (TRUSTED, "ca.pem"),
            (CERTIFICATE, "tls.crt"),
            (CERTIFICATE, "tls.key"),
            (SERVER, "token.hcl"),
        ] {
            fs::write(mounted.join(key), self.until_value(name, key)).unwrap();
        }
        let file = |key: &str| mounted.join(key).display().to_string();
        let settings = format!(
            "ports {{ https = 8501 }} acl {{ enabled = true, default_policy = \"deny\" }} \
             tls {{ defaults {{ ca_file = {:?}, cert_file = {:?}, key_file = {:?} }} \
             https {{ verify_incoming = {} }} }}",
            file("ca.pem"),
            file("tls.crt"),
            file("tls.key"),
            self.verifies_callers,
        );
        fs::write(mounted.join("settings.hcl"), settings).unwrap();
        let directory = format!("-config-dir={}", mounted.display());
        let more = ["-server", "-node=server", "-bootstrap", &directory];
        self.server.run_plain(consul, &more);
    }

    /// Sends a request to Consul with a token, until Consul has a leader. Returns the answer, or
    /// `None` if Consul refuses the token.
    fn ask(&self, method: &str, path: &str, token: &str) -> Option<Value> {
        let url = format!("/v1/acl/token/{path}?token={token}");
        let address = SocketAddr::new(self.server.ip, 8500);
        until("an answer", || match request(address, method, &url, "")? {
            (200, body) => Some(serde_json::from_str(&body).ok()),
            (403, _) => Some(None),
            _ => None,
        })
    }

    /// Returns the accessor ID of a token, or `None` if Consul does not know the token.
    fn id(&self, token: &str) -> Option<String> {
        let own = self.ask("GET", "self", token)?;
        Some(own["AccessorID"].as_str().unwrap().to_owned())
    }

    /// Waits until Consul knows a new management token, and the servers' Secret has it too.
    /// Returns the new token.
    fn replaced(&self, old: &str) -> String {
        until("a new management token", || {
            let token = self.value(MANAGEMENT, "token").trim().to_owned();
            let is_everywhere = self.value(SERVER, "token.hcl").contains(&token);
            (token.len() == 36 && token != old && is_everywhere && self.id(&token).is_some())
                .then_some(token)
        })
    }
}

#[test]
fn a_replaced_management_token_stays_deleted() {
    let Some(consul) = needs_consul("a_replaced_management_token_stays_deleted") else {
        return;
    };
    let mut cluster = Cluster::new();
    cluster.start(&consul);
    let first = cluster.replaced("");

    cluster.kubernetes.delete(MANAGEMENT);
    let second = cluster.replaced(&first);

    // The servers' Secret can be somebody's own, and keeps its other settings.
    let own = |token: &str| {
        format!(
            "# initial_management = \"example\"\nacl {{\n  tokens {{\n    initial_management = \"{token}\"\n    agent = \"a\"\n  }}\n}}\n"
        )
    };
    cluster.write(SERVER, "token.hcl", &own(&second));
    let third = "6b1e3c2a-0000-4000-8000-00000000000a";
    cluster.write(MANAGEMENT, "token", &format!("{third}\n"));
    assert_eq!(cluster.replaced(&second), third);
    assert_eq!(cluster.value(SERVER, "token.hcl"), own(third));

    // The log has the IDs of the old tokens.
    let ids = [&first, &second].map(|token| cluster.id(token).unwrap());
    until("both IDs in the log", || {
        let log = cluster.secrets.output();
        ids.iter().all(|id| log.contains(id)).then_some(())
    });
    // For a moment after its start, Consul knows no token.
    let restart = |cluster: &mut Cluster| {
        cluster.restart(&consul);
        until("the new token", || cluster.id(third));
    };
    restart(&mut cluster);
    for id in ids {
        assert_eq!(cluster.ask("DELETE", &id, third), Some(json!(true)));
    }
    restart(&mut cluster);
    assert_eq!((cluster.id(&first), cluster.id(&second)), (None, None));
}

#[test]
fn after_the_loss_of_all_secrets_agents_trust_the_old_and_the_new_authority() {
    let Some(consul) = needs_consul("after_the_loss_of_all_secrets") else {
        return;
    };
    let mut cluster = Cluster::new();
    cluster.start(&consul);
    let token = cluster.replaced("");
    let authority = |cluster: &Cluster| cluster.value(TRUSTED, "ca.pem");
    let before = authority(&cluster);
    for name in [
        "ca-key",
        "gossip",
        "management-acl",
        "server-acl",
        "server-tls",
    ] {
        cluster.kubernetes.delete(&format!("secrets/consul-{name}"));
    }
    cluster.secure();
    // The server gets a certificate of the new authority.
    cluster.restart(&consul);
    cluster.replaced(&token);
    let after = authority(&cluster);
    assert!(after.starts_with(&before));
    assert_eq!(after.matches("BEGIN CERTIFICATE").count(), 2);
}

#[test]
fn secrets_that_exist_are_used_and_an_old_certificate_gets_all_names_once() {
    let Some(consul) = needs_consul("secrets_that_exist_are_used") else {
        return;
    };
    let mut cluster = Cluster::new();
    let own = "acl { tokens { agent = \"a\", initial_management = \"m\" } }";
    cluster.write(SERVER, "token.hcl", own);
    for arguments in [
        "ca create",
        "cert create -server -additional-dnsname=consul",
    ] {
        let mut command = Command::new(&consul);
        command.arg("tls").args(arguments.split(' '));
        run(command.current_dir(cluster.path(""))).unwrap();
    }
    let read = |name: &str| fs::read_to_string(cluster.path(name)).unwrap();
    let authority = read("consul-agent-ca.pem");
    let old = read("dc1-server-consul-0.pem");
    cluster.write(AUTHORITY, "tls.crt", &authority);
    cluster.write(AUTHORITY, "tls.key", &read("consul-agent-ca-key.pem"));
    cluster.write(CERTIFICATE, "tls.crt", &old);
    cluster.write(CERTIFICATE, "tls.key", &read("dc1-server-consul-0-key.pem"));
    let labels = json!({"app.kubernetes.io/managed-by": "consul-secure"});
    cluster
        .kubernetes
        .apply(CERTIFICATE, json!({"metadata": {"labels": labels}}));
    cluster
        .kubernetes
        .apply(TRUSTED, json!({"data": {"ca.pem": authority}}));

    // convene writes this file after all Secrets.
    let token = cluster.path("tmp/management-token");
    let mut certificates = Vec::new();
    for _ in 0..2 {
        cluster.secure();
        until("all Secrets", || {
            fs::read_to_string(&token).ok().filter(|text| text == "m")
        });
        fs::remove_file(&token).unwrap();
        certificates.push(cluster.value(CERTIFICATE, "tls.crt"));
    }
    assert_ne!(certificates[0], old);
    assert_eq!(certificates[0], certificates[1]);
    assert_eq!(cluster.value(SERVER, "token.hcl"), own);
    let file = cluster.path("certificate");
    fs::write(&file, &certificates[0]).unwrap();
    for name in ["server.dc1.consul", "consul.demo.svc.cluster.local"] {
        let check = ["x509", "-noout", "-checkhost", name, "-in"];
        let answer = run(Command::new("openssl").args(check).arg(&file)).unwrap();
        assert!(answer.contains("does match"), "{answer}");
    }
}
