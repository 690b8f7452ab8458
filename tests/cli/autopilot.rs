//! Tests the update of autopilot's configuration against a mock agent.

use convene_consul::AgentClient;
use convene_consul::http::Route;
use serde_json::json;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use support::http::serve;
use support::server::new_ip;
use support::wait::runtime;

#[test]
fn conflicting_check_and_set_is_retried_and_never_counts_as_a_success() {
    for (conflicts, expected) in [(0, Some(true)), (2, Some(true)), (u64::MAX, None)] {
        let (ip, index) = (new_ip(), AtomicU64::new(0));
        serve(SocketAddr::new(ip, 8500), move |request| {
            let current = index.load(Relaxed);
            if request.method == "GET" {
                return Some((
                    200,
                    json!({"CleanupDeadServers": true, "ModifyIndex": current}),
                ));
            }
            index.fetch_add(1, Relaxed);
            let is_set = current == conflicts && request.query == format!("cas={current}");
            Some((200, json!(is_set)))
        });
        let agent = AgentClient::new(Route::Local, false, &ip.to_string(), 8500);
        let result = runtime().block_on(agent.set_dead_server_cleanup(false));
        assert_eq!(result.ok(), expected, "{conflicts}");
    }
}
