//! Stores and verifies one object of each kind that Consul persists. Checking only KV entries would
//! miss a recovery that drops intentions.

use crate::agent::AgentApi;
use crate::wait::until;
use reqwest::Method;
use serde_json::{Value, json};

/// The catalog node for the services and the session. No agent has this name, so anti-entropy never
/// touches them.
const NODE: &str = "outside";
const TOKEN_ID: &str = "7d1f0c52-3b8e-4a57-9e26-c4a0b6f1d893";

/// Whether ACLs are enabled, in which case tokens, policies and roles are stored too.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Acls {
    Off,
    On,
}

/// The test data: one object of each kind, with the value that was read back after storing it.
#[derive(Debug, Clone, Default)]
pub struct WholeState(Vec<(ObjectKind, Value)>);

/// The HTTP requests that write and read one kind of object.
#[derive(Debug, Clone)]
struct ObjectKind {
    name: &'static str,
    method: Method,
    write_path: String,
    body: Value,
    read_path: String,
}

impl WholeState {
    /// Stores each kind that is missing. Returns `None` if a request fails; it is safe to retry.
    pub fn store(acls: Acls, agent: &AgentApi) -> Option<Self> {
        Self::default().store_kinds(kinds(acls), agent)
    }

    /// Also stores the largest KV value that Consul accepts, which becomes a chunked log entry.
    /// Consul crashes if a `peers.json` recovery replays such an entry. Once this value is stored,
    /// a server can be recovered only if it has applied the entry and can take a snapshot that
    /// covers it.
    pub fn with_large_value(self, agent: &AgentApi) -> Self {
        // The JSON quotes add two bytes.
        let value = json!("x".repeat((512 << 10) - 2));
        let kind = put_kind("large value", "kv/whole/large", value, "kv/whole/large");
        until(kind.name, || {
            self.clone().store_kinds(vec![kind.clone()], agent)
        })
    }

    fn store_kinds(self, kinds: Vec<ObjectKind>, agent: &AgentApi) -> Option<Self> {
        let mut stored = self.0;
        for mut kind in kinds {
            // The lock's path ends in `?acquire=`, and needs the ID of the session stored before
            // it.
            if kind.name == "lock" {
                let (_, sessions) = stored.iter().find(|(kind, _)| kind.name == "session")?;
                kind.write_path += sessions[0]["ID"].as_str()?;
            }
            let path = format!("{}?consistent", kind.read_path);
            let read = || agent.get(&path).filter(|response| *response != json!([]));
            if read().is_none() {
                agent.request_json(
                    kind.method.clone(),
                    &kind.write_path,
                    &kind.body.to_string(),
                )?;
            }
            stored.push((kind, read()?));
        }
        Some(Self(stored))
    }

    /// Waits for each server to catch up, then asserts that its local state contains every object.
    #[track_caller]
    pub fn assert_on(&self, agents: &[AgentApi]) {
        assert!(!agents.is_empty());
        for agent in agents {
            agent.catch_up();
            assert_eq!(self.missing_kinds(agent), [""; 0], "{}", agent.address);
        }
    }

    /// Returns the kinds that are missing or differ in one server's local state.
    fn missing_kinds(&self, agent: &AgentApi) -> Vec<&'static str> {
        let mut missing_kinds = Vec::new();
        for (kind, stored) in &self.0 {
            let actual = agent.read(&format!("{}?stale", kind.read_path));
            if !actual.is_some_and(|actual| contains(&actual, stored)) {
                missing_kinds.push(kind.name);
            }
        }
        missing_kinds
    }
}

/// Whether `actual` is a superset of `stored`. Hashes are ignored, because they change if a newer
/// Consul adds fields. Raft indexes are ignored, because a manually restored entry gets new ones.
fn contains(actual: &Value, stored: &Value) -> bool {
    match (actual, stored) {
        (Value::Object(actual), Value::Object(stored)) => stored
            .iter()
            .filter(|(key, _)| !["Hash", "CreateIndex", "ModifyIndex"].contains(&key.as_str()))
            .all(|(key, stored)| {
                actual
                    .get(key)
                    .is_some_and(|actual| contains(actual, stored))
            }),
        (Value::Array(actual), Value::Array(stored)) => {
            actual.len() == stored.len() && actual.iter().zip(stored).all(|(a, b)| contains(a, b))
        }
        _ => actual == stored,
    }
}

/// Returns all kinds in dependency order.
fn kinds(acls: Acls) -> Vec<ObjectKind> {
    let non_acl_kinds = [catalog_kinds(), config_entry_kinds(), other_kinds()].concat();
    match acls {
        Acls::Off => non_acl_kinds,
        Acls::On => [non_acl_kinds, acl_kinds()].concat(),
    }
}

/// Returns a kind that is written with PUT. Both paths are relative to `/v1/`.
fn put_kind(name: &'static str, write_path: &str, body: Value, read_path: &str) -> ObjectKind {
    ObjectKind {
        name,
        method: Method::PUT,
        write_path: format!("/v1/{write_path}"),
        body,
        read_path: format!("/v1/{read_path}"),
    }
}

fn catalog_kinds() -> Vec<ObjectKind> {
    let register = |name, key: &str, object: Value, read_path: &str| {
        let body = json!({"Node": NODE, "Address": "192.0.2.1", key: object});
        put_kind(name, "catalog/register", body, read_path)
    };
    let service = |name, service: Value| {
        let read_path = format!("catalog/service/{}", service["Service"].as_str().unwrap());
        register(name, "Service", service, &read_path)
    };
    let proxy = json!({
        "Kind": "connect-proxy", "Service": "web-proxy", "Port": 21000,
        "Proxy": {"DestinationServiceName": "web"},
    });
    let native = json!({"Service": "native", "Port": 80, "Connect": {"Native": true}});
    let check = json!({"CheckID": "db", "Name": "db", "ServiceID": "db", "Status": "warning"});
    vec![
        service("service", json!({"Service": "db", "Port": 5432})),
        service("proxy", proxy),
        service("native service", native),
        register("check", "Check", check, "health/checks/db"),
    ]
}

fn config_entry_kinds() -> Vec<ObjectKind> {
    let entry = |kind: &'static str, name: &str, mut entry: Value| {
        (entry["Kind"], entry["Name"]) = (json!(kind), json!(name));
        put_kind(kind, "config", entry, &format!("config/{kind}/{name}"))
    };
    let route =
        json!({"Match": {"HTTP": {"PathPrefix": "/old"}}, "Destination": {"NumRetries": 2}});
    let listener = json!({"Port": 8080, "Protocol": "http", "Services": [{"Name": "web"}]});
    let deny = json!({"Sources": [{"Name": "web", "Action": "deny"}]});
    let mesh = json!({"Kind": "mesh", "TransparentProxy": {"MeshDestinationsOnly": true}});
    vec![
        entry("proxy-defaults", "global", json!({"Mode": "direct"})),
        put_kind("mesh", "config", mesh, "config/mesh/mesh"),
        entry("service-defaults", "web", json!({"Protocol": "http"})),
        entry("service-resolver", "web", json!({"ConnectTimeout": "3s"})),
        entry(
            "service-splitter",
            "web",
            json!({"Splits": [{"Weight": 100}]}),
        ),
        entry("service-router", "web", json!({"Routes": [route]})),
        entry("service-intentions", "db", deny),
        entry("ingress-gateway", "in", json!({"Listeners": [listener]})),
        entry(
            "terminating-gateway",
            "out",
            json!({"Services": [{"Name": "db"}]}),
        ),
    ]
}

fn other_kinds() -> Vec<ObjectKind> {
    let session = json!({"Node": NODE, "NodeChecks": []});
    let query = json!({"Name": "db", "Service": {"Service": "db"}});
    vec![
        put_kind("key", "kv/whole/key", json!("value"), "kv/whole/key"),
        put_kind(
            "session",
            "session/create",
            session,
            &format!("session/node/{NODE}"),
        ),
        put_kind(
            "lock",
            "kv/whole/lock?acquire=",
            json!("held"),
            "kv/whole/lock",
        ),
        ObjectKind {
            method: Method::POST,
            ..put_kind("prepared query", "query", query, "query")
        },
    ]
}

fn acl_kinds() -> Vec<ObjectKind> {
    let policy = json!({"Name": "app", "Rules": r#"key_prefix "app/" { policy = "read" }"#});
    let role = json!({"Name": "app", "Policies": [{"Name": "app"}]});
    let token = json!({"AccessorID": TOKEN_ID, "Roles": [{"Name": "app"}]});
    vec![
        put_kind("policy", "acl/policy", policy, "acl/policy/name/app"),
        put_kind("role", "acl/role", role, "acl/role/name/app"),
        put_kind(
            "token",
            "acl/token",
            token,
            &format!("acl/token/{TOKEN_ID}"),
        ),
    ]
}
