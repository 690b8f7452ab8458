//! A mock of the Consul HTTP API that returns fixed responses.

use crate::http::serve;
use crate::server::LocalServer;
use serde_json::{Value, json};
use std::net::SocketAddr;

/// Returns the responses of a healthy server agent, as a JSON object keyed by HTTP API path.
pub fn healthy(server: &LocalServer) -> Value {
    let address = format!("{}:8300", server.ip);
    let raft_server =
        json!({"ID": "id", "Node": server.name, "Address": address, "Leader": true, "Voter": true});
    json!({
        "/v1/status/leader": address,
        "/v1/status/peers": [address],
        "/v1/agent/members": [{"Name": server.name, "Addr": server.ip, "Status": 1, "Tags": {"role": "consul"}}],
        "/v1/agent/self": {
            "Config": {"NodeName": server.name, "NodeID": "id", "Server": true},
            "Stats": {"raft": {"commit_index": "9"}},
        },
        "/v1/operator/raft/configuration": {"Servers": [raft_server]},
    })
}

/// Starts a mock agent at `address` that serves `responses`, a JSON object keyed by path. Other
/// paths return 404.
pub fn serve_agent(address: SocketAddr, responses: Value) {
    serve(address, move |request| match responses.get(&request.path) {
        Some(response) => Some((200, response.clone())),
        None => Some((404, Value::Null)),
    });
}
