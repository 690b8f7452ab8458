//! Harness for `convene secrets`.

use crate::http::request;
use crate::kubernetes::Kubernetes;
use crate::server::{LocalServer, new_ip};
use crate::wait::until;
use k8s_openapi::ByteString;
use serde_json::{Value, json};
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

const DEPLOY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy");

pub const MANAGEMENT_SECRET: &str = "secrets/consul-management-acl";

pub const SERVER_TLS_SECRET: &str = "secrets/consul-server-tls";

pub const CA_SECRET: &str = "secrets/consul-ca-key";

pub const CA_BUNDLE: &str = "configmaps/consul-ca";

pub const SERVER_TOKEN_SECRET: &str = "secrets/consul-server-acl";

/// `convene secrets` as it runs in its Pod, and a server that mounts the Secrets.
pub struct SecretsHarness {
    pub kubernetes: Kubernetes,
    pub secrets: LocalServer,
    pub server: LocalServer,
    /// Whether the server's HTTPS API requires a client certificate.
    pub requires_client_cert: bool,
    /// Text to remove from the server's copy of its `token.hcl`. The Secret itself keeps it.
    pub hidden_from_server: String,
}

impl Default for SecretsHarness {
    fn default() -> Self {
        Self::new()
    }
}

impl SecretsHarness {
    pub fn new() -> Self {
        let kubernetes = Kubernetes::start(SocketAddr::new(new_ip(), 6443));
        let (mut secrets, server) = (LocalServer::new("secrets"), LocalServer::new("server"));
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
            requires_client_cert: false,
            hidden_from_server: String::new(),
        }
    }

    /// Starts convene, and then the server with the Secrets that convene has created.
    pub fn start(&mut self, consul: &Path) {
        // As in its Pod, convene finds the servers' Consul on its PATH.
        let directory = self.path("bin");
        fs::create_dir(&directory).unwrap();
        std::os::unix::fs::symlink(consul, directory.join("consul")).unwrap();
        self.secrets.set("PATH", directory.to_str().unwrap());
        self.start_secrets();
        self.restart(consul);
    }

    /// Returns the path of a file that convene reads or writes.
    pub fn path(&self, name: &str) -> PathBuf {
        self.secrets.file(name)
    }

    /// Starts or restarts `convene secrets` with an empty log.
    pub fn start_secrets(&mut self) {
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

    /// Waits until a full reconciliation has run from start to finish.
    pub fn until_reconciled(&self) {
        // The first reconciliation to finish may have started before this call.
        for _ in 0..2 {
            let _ = fs::remove_file(self.path("tmp/complete"));
            self.secrets.until("a reconciliation", || {
                self.path("tmp/complete").exists().then_some(())
            });
        }
    }

    /// Returns a value of a Secret or ConfigMap, or an empty string if it is missing.
    pub fn value(&self, name: &str, key: &str) -> String {
        let object = self.kubernetes.get(name);
        let value = object["data"][key].clone();
        if value.is_null() || name.starts_with("configmaps/") {
            return value.as_str().unwrap_or_default().to_owned();
        }
        let ByteString(bytes) = serde_json::from_value(value).unwrap();
        String::from_utf8(bytes).unwrap()
    }

    /// Waits until a Secret or ConfigMap has a value, and returns that value.
    pub fn until_value(&self, name: &str, key: &str) -> String {
        self.secrets.until(key, || {
            Some(self.value(name, key)).filter(|text| !text.is_empty())
        })
    }

    /// Creates or updates a Secret, as an operator would.
    pub fn write(&self, name: &str, key: &str, text: &str) {
        let value = ByteString(text.into());
        self.kubernetes.apply(name, json!({"data": {key: value}}));
    }

    /// Starts or restarts the server with the current Secrets.
    pub fn restart(&mut self, consul: &Path) {
        self.server.kill();
        let mounted = self.server.file("config");
        fs::create_dir_all(&mounted).unwrap();
        for (name, key) in [
            (CA_BUNDLE, "ca.pem"),
            (SERVER_TLS_SECRET, "tls.crt"),
            (SERVER_TLS_SECRET, "tls.key"),
            (SERVER_TOKEN_SECRET, "token.hcl"),
        ] {
            let text = self.until_value(name, key);
            let text = text.replace(&self.hidden_from_server, "");
            fs::write(mounted.join(key), text).unwrap();
        }
        let file = |key: &str| mounted.join(key).display().to_string();
        let settings = format!(
            "ports {{ https = 8501 }} acl {{ enabled = true, default_policy = \"deny\" }} \
             tls {{ defaults {{ ca_file = {:?}, cert_file = {:?}, key_file = {:?} }} \
             https {{ verify_incoming = {} }} }}",
            file("ca.pem"),
            file("tls.crt"),
            file("tls.key"),
            self.requires_client_cert,
        );
        fs::write(mounted.join("settings.hcl"), settings).unwrap();
        let directory = format!("-config-dir={}", mounted.display());
        let flags = ["-server", "-node=server", "-bootstrap", &directory];
        self.server.run_plain(consul, &flags);
    }

    /// Sends a request to the ACL token API, retrying until Consul has a leader. Returns the
    /// response, or `None` if Consul rejects the token.
    pub fn token_request(&self, method: &str, path: &str, token: &str) -> Option<Value> {
        let url = format!("/v1/acl/token/{path}?token={token}");
        let address = SocketAddr::new(self.server.ip, 8500);
        until("a response", || match request(address, method, &url, "")? {
            (200, body) => Some(serde_json::from_str(&body).ok()),
            (403, _) => Some(None),
            _ => None,
        })
    }

    /// Returns the accessor ID of a token, or `None` if the token does not exist.
    pub fn id(&self, token: &str) -> Option<String> {
        let info = self.token_request("GET", "self", token)?;
        Some(info["AccessorID"].as_str().unwrap().to_owned())
    }

    /// Waits until the management token is rotated in both Consul and the servers' Secret. Returns
    /// the new token.
    pub fn until_token_rotated(&self, old: &str) -> String {
        until("a new management token", || {
            let token = self.value(MANAGEMENT_SECRET, "token").trim().to_owned();
            let is_everywhere = self
                .value(SERVER_TOKEN_SECRET, "token.hcl")
                .contains(&token);
            (token.len() == 36 && token != old && is_everywhere && self.id(&token).is_some())
                .then_some(token)
        })
    }
}
