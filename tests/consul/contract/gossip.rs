//! What agents report about their gossip pools, and about agents that cannot join.

use super::{begin_put, client, error, eventually, node_id, ok, rpc, rpc_address, started};
use crate::consul::run::pods::FAILED;
use convene_cluster::model::AgentState;
use convene_consul::gossip::{Encryption, MemberState, exchange};
use convene_consul::log::LogPattern;
use convene_consul::serf_snapshot::{SERF_SNAPSHOT_FILE, parse_serf_snapshot};
use convene_consul::{Error, Member};
use nix::sys::signal::Signal::{SIGINT, SIGTERM};
use std::fs;
use support::command::consul_binary;
use support::local_cluster::create_certificates;
use support::server::LocalServer;
use tokio::net::TcpStream;

#[test]
#[ignore = "needs consul"]
fn members_report_joins_failures_and_leaves() {
    // The long drain keeps the server running after it has left.
    let settings = r#"-hcl=ports { serf_wan = 8302 } performance { leave_drain_time = "1h" }"#;
    let server = started("server", &["-server", "-bootstrap", settings]);
    let mut node = started("client", &[]);
    for (agent, is_server) in [(&server, true), (&node, false)] {
        let agent_self = ok(async || client(agent, None).agent_self().await);
        assert_eq!(agent_self.config.node_name, agent.name);
        assert_eq!(agent_self.config.node_id, node_id(agent));
        assert_eq!(agent_self.config.server, is_server);
        assert_eq!(agent_self.leaves_on(SIGINT), !is_server);
        assert_eq!(agent_self.leaves_on(SIGTERM), !is_server);
        assert_eq!(agent_self.rpc_bind_address(), Some(rpc_address(agent)));
        let member = agent_self.member.unwrap();
        assert!(member.is_alive() && member.ip() == Some(agent.ip));
    }
    assert_client_joins(&node, &server);
    node.kill();
    assert_client_fails(&node, &server);
    assert_server_leaves(&server);
}

fn assert_client_joins(node: &LocalServer, server: &LocalServer) {
    let agent = client(node, None);
    let no_server = error(async || agent.leader().await);
    assert!(matches!(no_server, Error::Status { status: 500, .. }));
    assert!(ok(async || agent.servers().await).is_empty());
    assert!(ok(async || agent.wan_members().await).is_empty());

    ok(async || agent.join(&server.ip.to_string()).await);
    let [member] = ok(async || agent.servers().await).try_into().unwrap();
    assert_eq!(member.tags["id"], node_id(server));
    let (version, _) = member.tags["build"].split_once(':').unwrap();
    assert!(server.output().contains(&format!("Version: '{version}")));
    eventually("the client in the catalog", async || {
        Ok(agent.lists_as_alive(&node.name).await? == Some(true)
            && rpc(server).await?.is_alive(&node.name).await?)
    });
    // Serf flushes this file only when it appends to it, so only the first member is certain.
    server.until("the server in Serf's snapshot", || {
        let text = fs::read_to_string(server.data.join(SERF_SNAPSHOT_FILE)).ok()?;
        let addresses = parse_serf_snapshot(&text).remove(&server.name)?;
        addresses.contains(&server.ip).then_some(())
    });
}

fn assert_client_fails(node: &LocalServer, server: &LocalServer) {
    let agent = client(server, None);
    let member = || {
        let members = serde_json::from_value::<Vec<Member>>(server.get("/v1/agent/members"));
        members.ok()?.into_iter().find(|it| it.name == node.name)
    };
    let failed = server.until("the failure", || member().filter(|it| it.status == FAILED));
    assert!(!failed.is_alive() && !failed.has_left());
    eventually("the failure in the catalog", async || {
        Ok(agent.lists_as_alive(&node.name).await? == Some(false)
            && !rpc(server).await?.is_alive(&node.name).await?)
    });
    ok(async || agent.force_leave(&node.name).await);
    server.until("the forced leave", || member().filter(Member::has_left));
}

fn assert_server_leaves(server: &LocalServer) {
    let agent = client(server, None);
    let until_wan_entry_is = |state: MemberState| {
        eventually("the WAN entry", async || {
            let stream = TcpStream::connect((server.ip, 8302)).await.unwrap();
            let gossiped = exchange(stream, &Encryption::default(), &[]).await;
            let [listed] = agent.wan_members().await?.try_into().unwrap();
            Ok(gossiped.is_ok_and(|it| it.members[0].state == state)
                && listed.has_left() == (state == MemberState::Left))
        });
    };
    let until_commits_writes = |commits: bool| {
        eventually("the result of the test write", async || {
            let state = AgentState::query(&client(server, None), true).await?;
            Ok(state.leader.is_some() && state.commits_writes == Some(commits))
        });
    };
    until_wan_entry_is(MemberState::Alive);
    until_commits_writes(true);

    let _leave = begin_put(server, "/v1/agent/leave", 0, &[]);
    until_wan_entry_is(MemberState::Left);
    eventually("the leave", async || {
        Ok(agent.agent_self().await?.member.unwrap().has_left())
    });
    assert!(error(async || agent.join(&server.ip.to_string()).await).is_serf_shut_down());
    until_commits_writes(false);
}

#[test]
#[ignore = "needs consul"]
fn rejected_agents_report_the_cause() {
    const KEY: &str = "-encrypt=b2xkb2xkb2xkb2xkb2xkMQ==";
    const OTHER_KEY: &str = "-encrypt=bmV3bmV3bmV3bmV3bmV3MQ==";
    let directories = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let [ours, foreign] = directories.each_ref().map(|directory| {
        create_certificates(&consul_binary(), directory.path());
        let (ca, own) = (directories[0].path().display(), directory.path().display());
        format!(
            r#"-hcl=tls {{ internal_rpc {{ verify_incoming = true, verify_outgoing = true,
               ca_file = "{ca}/consul-agent-ca.pem", cert_file = "{own}/dc1-server-consul-0.pem",
               key_file = "{own}/dc1-server-consul-0-key.pem" }} }}"#
        )
    });
    let server = started("server", &["-server", KEY, &ours]);
    let address = server.ip.to_string();
    let has_logged = |pattern: LogPattern| server.output().lines().any(|it| pattern.matches(it));
    for (flags, pattern) in [
        (&[][..], LogPattern::GossipKeyMissing),
        (&[OTHER_KEY], LogPattern::GossipKeyMismatch),
        (&[KEY, "-datacenter=other"], LogPattern::WrongDatacenter),
    ] {
        assert!(!has_logged(pattern), "{pattern:?}");
        let node = started("rejected", flags);
        let error = error(async || client(&node, None).join(&address).await);
        assert_eq!(
            (
                error.is_gossip_key_mismatch(),
                error.is_gossip_key_missing()
            ),
            (
                pattern != LogPattern::WrongDatacenter,
                pattern == LogPattern::GossipKeyMissing
            ),
            "{error}"
        );
        assert!(!error.is_serf_shut_down());
        server.until("the log line", || has_logged(pattern).then_some(()));
    }

    let node = started("client", &[KEY, &foreign]);
    let agent = client(&node, None);
    assert!(!error(async || agent.leader().await).is_closed_by_servers());
    ok(async || agent.join(&address).await);
    eventually("a closed connection", async || {
        Ok(agent
            .leader()
            .await
            .is_err_and(|it| it.is_closed_by_servers()))
    });
}
