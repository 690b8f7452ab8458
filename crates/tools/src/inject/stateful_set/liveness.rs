//! The liveness probe. `/live` also fails while an agent is short of CPU, and a restart does not
//! help then. So servers without such a probe get none, and no probe fails sooner than before.

use serde_json::{Value, json};

const PERIOD_S: u64 = 10;
const TIMEOUT_S: u64 = 5;
const FAILURES: u64 = 6;
/// What Kubernetes takes if a probe does not say it.
const DEFAULT_PERIOD_S: u64 = 10;
const DEFAULT_FAILURES: u64 = 3;

/// Turns a probe of the agent into one of convene's `port`. The old probe would end a server that
/// waits for the others.
pub(super) fn replace(probe: &mut Value, port: &Value) {
    if probe.is_null() || probe["httpGet"]["port"] == *port {
        return;
    }
    // The kernel accepts a connection however busy the agent is.
    if let Some(socket) = probe.get_mut("tcpSocket").filter(|it| it.is_object()) {
        socket["port"] = port.clone();
        return;
    }
    let number = |field: &str, default| probe[field].as_u64().unwrap_or(default);
    let tolerated_s = number("periodSeconds", DEFAULT_PERIOD_S)
        .saturating_mul(number("failureThreshold", DEFAULT_FAILURES));
    let mut new = json!({
        "httpGet": {"path": "/live", "port": port},
        "periodSeconds": PERIOD_S,
        "timeoutSeconds": number("timeoutSeconds", 0).max(TIMEOUT_S),
        "failureThreshold": tolerated_s.div_ceil(PERIOD_S).max(FAILURES),
    });
    if let Some(delay) = probe.get("initialDelaySeconds") {
        new["initialDelaySeconds"] = delay.clone();
    }
    *probe = new;
}
