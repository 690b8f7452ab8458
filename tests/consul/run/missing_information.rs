//! Tests that convene makes no assumptions about whether a server has left or how many servers a
//! cluster has.

use support::command::consul_binary;
use support::deadline::BoundedOutput;
use support::local_cluster::{retry_joins, start, start_plain, three_servers, until_voters};
use support::server::LocalServer;
use support::stateful_set::{delete, delete_all, form, formed, installed, marker_owners, scale};

/// Server 0 is lost with its disk. The operator then scales to 1, which stops both servers that
/// have data. Their PVCs must remain owners of the marker. Otherwise it is garbage-collected with
/// the lost PVC, and the next start bootstraps a new cluster.
#[test]
#[ignore = "needs consul"]
fn servers_that_failed_to_leave_remain_marker_owners() {
    let consul = consul_binary();
    let (kubernetes, mut servers) = formed(&consul, "20s");
    let [lost, others @ ..] = &mut servers;
    lost.kill();
    scale(&kubernetes, 1);
    delete_all(&kubernetes, others);
    for server in others {
        server.until_logged("NotLeft");
    }
    let owners = marker_owners(&kubernetes);
    for server in ["consul-server-1", "consul-server-2"] {
        assert!(owners.contains(&format!("data-{server}")), "{owners:?}");
    }
}

/// One of two voters leaves, but its gossip message is lost. If it stayed a voter, the other server
/// would have no quorum.
#[test]
#[ignore = "needs consul"]
fn server_leaves_even_if_its_gossip_message_is_lost() {
    let consul = consul_binary();
    let (kubernetes, mut servers) = installed("30s");
    // Joining servers still learn about each other over TCP.
    let no_gossip = r#"-hcl=gossip_lan { gossip_interval = "1h", probe_interval = "1h" }"#;
    form(&mut servers, &consul, &[no_gossip]);
    scale(&kubernetes, 1);
    let [first, last] = &mut servers;
    delete(&kubernetes, last);
    last.until_logged("Left");
    until_voters(first, 1);
}

/// Two of three plain Consul servers are lost. convene is added only afterwards, so it has no
/// record of the other servers.
#[test]
#[ignore = "needs consul"]
fn server_that_was_never_ready_under_convene_recovers() {
    let consul = consul_binary();
    let (mut servers, options) = three_servers();
    let joins = retry_joins(&servers);
    for server in &mut servers {
        start_plain(server, &consul, &joins);
    }
    until_voters(&servers[0], 3);
    servers[0].put("kept", "x");
    servers.iter_mut().for_each(LocalServer::kill);

    let [first, second, last] = &mut servers;
    start(first, &consul, &options);
    first.until("the agent to start", || {
        let peers = first.get("/v1/status/peers");
        (peers.as_array()?.len() == 3).then_some(())
    });
    let lost = format!("--stopped={},{}", second.ip, last.ip);
    let recovered = first
        .convene(["recover", "--yes", &lost])
        .bounded_output()
        .unwrap();
    assert!(recovered.status.success(), "{recovered:?}");
    first.kill();
    start(first, &consul, &options);
    until_voters(first, 1);
    first.until_key("kept");
    assert_eq!(first.count("RecoveryVoid"), 0);
}
