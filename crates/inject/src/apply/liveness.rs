//! Redirects an existing liveness probe to convene, because a probe of the agent would kill a
//! server that is waiting for its peers.
//!
//! convene's check also fails while the agent is starved of CPU, which a restart does not fix. So a
//! container without a liveness probe gets none, and a redirected probe never fails sooner than it
//! did before.

use crate::values::command_line;
use convene_pod::probes::http_get;
use serde_json::{Value, json};

/// The timing of the probe that replaces the user's.
const PERIOD_S: u64 = 10;
const MIN_TIMEOUT_S: u64 = 5;
const MIN_FAILURE_THRESHOLD: u64 = 6;
/// Kubernetes' defaults for `periodSeconds` and `failureThreshold`.
const DEFAULT_PERIOD_S: u64 = 10;
const DEFAULT_FAILURE_THRESHOLD: u64 = 3;

/// Points the probe at convene's HTTP port, unless it already uses that port.
pub(super) fn use_http(probe: &mut Value, port: u16) {
    if probe.is_null() || probe["httpGet"]["port"] == port {
        return;
    }
    // Keep a TCP probe as TCP: the kernel accepts connections however busy the agent is.
    if let Some(socket) = probe
        .get_mut("tcpSocket")
        .filter(|socket| socket.is_object())
    {
        socket["port"] = json!(port);
        return;
    }
    replace(probe, json!({"httpGet": http_get("/live", port)}));
}

/// Makes the probe run `convene check live`, unless it already runs `convene check`.
pub(super) fn use_exec(probe: &mut Value, binary: &str) {
    if !probe.is_null() && !command_line(&probe["exec"]).calls_convene("check") {
        replace(
            probe,
            json!({"exec": {"command": [binary, "check", "live"]}}),
        );
    }
}

/// Replaces `probe` with `new_probe`, whose timing is set to tolerate failures for at least as long
/// as before.
fn replace(probe: &mut Value, mut new_probe: Value) {
    let old_setting = |field: &str, default| probe[field].as_u64().unwrap_or(default);
    let tolerated_failure_s = old_setting("periodSeconds", DEFAULT_PERIOD_S)
        .saturating_mul(old_setting("failureThreshold", DEFAULT_FAILURE_THRESHOLD));
    new_probe["periodSeconds"] = json!(PERIOD_S);
    new_probe["timeoutSeconds"] = json!(old_setting("timeoutSeconds", 0).max(MIN_TIMEOUT_S));
    new_probe["failureThreshold"] = json!(
        tolerated_failure_s
            .div_ceil(PERIOD_S)
            .max(MIN_FAILURE_THRESHOLD)
    );
    if let Some(delay) = probe.get("initialDelaySeconds") {
        new_probe["initialDelaySeconds"] = delay.clone();
    }
    *probe = new_probe;
}
