//! Runs an active and a standby Vault on this host, with Consul as their storage.

use crate::client::{Requests, send_during};
use reqwest::Method;
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;
use std::{env, fs};
use support::agent::AgentApi;
use support::server::{LocalServer, REQUEST_TIMEOUT};
use support::unique_number;
use support::wait::within;

/// How long to wait for an active instance. A client agent that lost all servers never recovers.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
const PORT: u16 = 8200;
const WRITE_INTERVAL: Duration = Duration::from_millis(250);

/// Two unsealed instances. Dropping this kills them.
pub struct Vault {
    instances: [LocalServer; 2],
    root_token: String,
}

/// What happened to Vault during a disturbance.
#[derive(Clone, Copy)]
pub struct VaultImpact {
    pub step_downs: usize,
    pub requests: Requests,
}

pub fn is_installed() -> bool {
    env::split_paths(&env::var_os("PATH").unwrap_or_default())
        .any(|directory| directory.join("vault").is_file())
}

impl Vault {
    pub fn start(consul: SocketAddr) -> Self {
        let path = format!("vault-{}/", unique_number());
        let instances = [(); 2].map(|()| start_instance(consul, &path));
        let keys = put(
            &instances[0],
            "/v1/sys/init",
            &json!({"secret_shares": 1, "secret_threshold": 1}),
        );
        let vault = Self {
            instances,
            root_token: keys["root_token"].as_str().unwrap().to_owned(),
        };
        for instance in &vault.instances {
            put(instance, "/v1/sys/unseal", &json!({"key": keys["keys"][0]}));
            assert!(vault.becomes_active());
        }
        vault
    }

    /// Writes a secret until `disturb` has returned and an instance is active. After a failure, the
    /// client switches to the other instance.
    pub fn observe(&self, disturb: impl FnOnce()) -> VaultImpact {
        let earlier_step_downs = self.step_downs();
        let requests = send_during(
            WRITE_INTERVAL,
            |client, failures| {
                let ip = self.instances[failures % 2].ip;
                client
                    .put(format!("http://{ip}:{PORT}/v1/cubbyhole/example"))
                    .header("X-Vault-Token", &self.root_token)
                    .body(r#"{"key": "value"}"#)
            },
            || {
                disturb();
                self.becomes_active();
            },
        );
        VaultImpact {
            step_downs: self.step_downs() - earlier_step_downs,
            requests,
        }
    }

    fn step_downs(&self) -> usize {
        self.instances
            .iter()
            .map(|instance| instance.output().matches("leadership lost").count())
            .sum()
    }

    fn becomes_active(&self) -> bool {
        within(RECOVERY_TIMEOUT, WRITE_INTERVAL, || {
            self.instances
                .iter()
                .find_map(|instance| api(instance).get("/v1/sys/health"))
        })
        .is_some()
    }
}

fn start_instance(consul: SocketAddr, path: &str) -> LocalServer {
    let mut instance = LocalServer::new("vault");
    let address = SocketAddr::new(instance.ip, PORT);
    let config = json!({
        "storage": {"consul": {"address": consul, "path": path, "disable_registration": "true"}},
        "listener": {"tcp": {"address": address, "tls_disable": true}},
        "api_addr": format!("http://{address}"),
        "disable_mlock": true,
    });
    let file = instance.file("vault.json");
    fs::write(&file, config.to_string()).unwrap();
    let mut command = Command::new("vault");
    command
        .args(["server", "-config"])
        .arg(file)
        .env_clear()
        .env("PATH", env::var_os("PATH").unwrap())
        .env("HOME", instance.file(""))
        // Keep Vault's libraries from looking for a cloud or starting a message bus.
        .env("AWS_EC2_METADATA_DISABLED", "true")
        .env("SNOWFLAKE_DISABLE_PLATFORM_DETECTION", "true")
        .env("DBUS_SESSION_BUS_ADDRESS", "disabled:");
    instance.spawn(command);
    instance
}

fn api(instance: &LocalServer) -> AgentApi {
    AgentApi::new(instance.ip, PORT, REQUEST_TIMEOUT)
}

fn put(instance: &LocalServer, path: &str, body: &Value) -> Value {
    instance.until(path, || {
        api(instance).request_json(Method::PUT, path, &body.to_string())
    })
}
