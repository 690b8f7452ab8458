//! Tests that a server which cannot start reports a changed or duplicate node ID or node name.

use serde_json::json;
use support::command::consul_binary;
use support::fake_agent::{SINGLE_SERVER, agent_with, fake};
use support::local_cluster::{start_with, until_voters};
use support::server::LocalServer;
use support::stateful_set::{MARKER, form, installed, start};

const ID: &str = "-node-id=68af913c-e0bd-dbaf-b45e-1706f3382a69";

const OTHER_ID: &str = "-node-id=11111111-e0bd-dbaf-b45e-1706f3382a69";

#[test]
#[ignore = "needs consul"]
fn data_is_used_again_after_a_changed_node_id_is_reverted() {
    let consul = consul_binary();
    let (kubernetes, mut servers) = installed::<1>("30s");
    form(&mut servers, &consul, &[ID]);
    let [server] = &mut servers;
    server.put("kept", "x");
    server.kill();

    start_with(server, &consul, &[], &[OTHER_ID]);
    server.until_logged("NodeIdChanged");
    assert_eq!(server.count("VolumeOutdated"), 0);
    server.kill();
    start(server, &consul);
    server.until_key("kept");
    server.kill();

    // Data from an earlier cluster is stale regardless of the node ID.
    kubernetes.apply(MARKER, json!({"data": {"id": "another"}}));
    start_with(server, &consul, &[], &[OTHER_ID]);
    server.until_logged("VolumeOutdated");
}

#[test]
#[ignore = "needs consul"]
fn running_server_with_the_same_id_or_name_is_not_a_predecessor() {
    let consul = consul_binary();
    let mut first = LocalServer::new("first");
    first.run(
        &SINGLE_SERVER,
        &first.consul(&consul, &["-server", "-node=a", ID]),
    );
    until_voters(&first, 1);
    let discover = format!("--discover=static:{}", first.ip);
    for (flag, reason) in [(ID, "SameNodeId"), ("-node=a", "SameNodeName")] {
        let mut second = fake("exit 7");
        second.run(&[&discover], &agent_with(&second, &[flag]));
        second.until_logged(reason);
        assert_eq!(second.count("PredecessorListed"), 0);
    }
    assert_eq!(first.voters(), ["a"]);
}
