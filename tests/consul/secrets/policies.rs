//! Tests how `convene secrets` repairs a token whose policy was deleted.

use serde_json::{Value, json};
use std::net::SocketAddr;
use support::command::consul_binary;
use support::http::request;
use support::secrets::{MANAGEMENT_SECRET, SecretsHarness};

#[test]
#[ignore = "needs consul"]
fn recreated_policy_is_attached_only_to_our_token_without_permissions() {
    let mut cluster = SecretsHarness::new();
    cluster.start(&consul_binary());
    cluster.until_reconciled();
    let management = cluster.value(MANAGEMENT_SECRET, "token");
    let call = |method: &str, path: &str, body: Value| -> Value {
        let address = SocketAddr::new(cluster.server.ip, 8500);
        let url = format!("/v1/acl/{path}?token={management}");
        let (status, body) = request(address, method, &url, &body.to_string()).unwrap();
        assert_eq!(status, 200, "{path}: {body}");
        serde_json::from_str(&body).unwrap()
    };
    let secret = cluster.value("secrets/consul-sync-acl", "token");
    let token = || cluster.token_request("GET", "self", &secret).unwrap();

    let before = token();
    let policy_id = before["Policies"][0]["ID"].as_str().unwrap();
    call("DELETE", &format!("policy/{policy_id}"), Value::Null);
    cluster.until_reconciled();
    let after = token();
    assert_eq!(after["Policies"][0]["Name"], "consul-sync");
    assert_eq!(after["Description"], before["Description"]);

    call("PUT", "policy", json!({"Name": "own"}));
    call("PUT", "role", json!({"Name": "own"}));
    let path = format!("token/{}", before["AccessorID"].as_str().unwrap());
    for (field, value) in [
        ("Policies", json!([{"Name": "own"}])),
        ("Roles", json!([{"Name": "own"}])),
        ("ServiceIdentities", json!([{"ServiceName": "web"}])),
        (
            "NodeIdentities",
            json!([{"NodeName": "a", "Datacenter": "dc1"}]),
        ),
        ("Description", json!("the user's token")),
    ] {
        let mut change = json!({"Description": before["Description"]});
        change[field] = value;
        let changed = call("PUT", &path, change);
        cluster.until_reconciled();
        assert_eq!(token()["ModifyIndex"], changed["ModifyIndex"], "{field}");
    }
}
