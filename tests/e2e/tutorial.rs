//! Follows `docs/tutorial.md`.

use reqwest::Method;
use serde_json::{Value, json};
use support::namespace::TestNamespace;

#[test]
fn the_key_of_the_tutorial_survives_a_restart_and_the_loss_of_two_disks() {
    let servers = TestNamespace::new(&["one-node"]);
    // Equivalent to the "Prepare" section, but with the test cluster's images.
    servers.customize("server", servers.components, json!([]));
    let run = |heading: &str| servers.run_commands("tutorial.md", heading).unwrap();
    run("Install three servers");
    run("Write a key");
    let voters = servers.wait_for_cluster(3);

    run("Restart the servers");
    assert_eq!(servers.wait_for_cluster(3), voters);

    run("Delete one disk");
    assert_ne!(servers.wait_for_cluster(3)[2].id, voters[2].id);

    run("Delete two disks");
    assert_eq!(servers.wait_for_cluster(3)[0], voters[0]);

    run("Read the key");
    let key = servers.request_any(Method::GET, "/v1/kv/greeting", "");
    // "hello" in Base64.
    assert_eq!(key[0]["Value"], "aGVsbG8=");

    run("Clean up");
    assert_eq!(servers.get("statefulsets,pvc"), [Value::Null; 0]);
}
