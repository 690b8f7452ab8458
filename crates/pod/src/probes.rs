//! Builds convene's probes, which `convene inject` sets and `convene doctor` suggests.
//!
//! Both readiness probes tolerate 30 s without a leader. Otherwise an election during a rollout
//! could restart all servers together.

use serde_json::{Value, json};

/// Returns the action of an HTTP probe. It states the default scheme, because Terraform's
/// `kubernetes_manifest` fails if the API server fills that in when a probe changes its type.
pub fn http_get(path: &str, port: u16) -> Value {
    json!({"path": path, "port": port, "scheme": "HTTP"})
}

/// Returns the readiness probe of a server whose `convene run` serves probes on `port`.
pub fn http_readiness(port: u16) -> Value {
    json!({
        "httpGet": http_get("/serving", port),
        "periodSeconds": 1,
        "timeoutSeconds": 30,
        "failureThreshold": 2,
    })
}

/// Returns the readiness probe that runs `check ready` with the convene binary at this path.
pub fn exec_readiness(binary: &str) -> Value {
    json!({
        "exec": {"command": [binary, "check", "ready"]},
        "periodSeconds": 2,
        "timeoutSeconds": 5,
        "failureThreshold": 15,
    })
}
