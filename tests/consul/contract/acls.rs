//! What agents report with ACLs enabled.

use super::{client, error, eventually, node_id, ok, rpc, started};
use convene_cluster::model::AgentState;
use convene_cluster::model::DataCounts;
use convene_consul::Error;
use convene_consul::credentials::Secret;
use convene_consul::http::Consistency;
use convene_consul::http::acl::AclBootstrap;
use std::fs;
use support::server::LocalServer;
use support::wait::{DEADLINE, runtime};
use support::whole_state::{Acls, WholeState};

const ACLS: &str = r#"-hcl=acl { enabled = true, default_policy = "deny" }"#;
const TOKEN: &str = "5f2f7a3e-1e0b-4c1c-9d53-0b9f5d1c7a11";
const UNKNOWN_TOKEN: &str = "11111111-1111-1111-1111-111111111111";

/// Returns a leader that knows the management token [`TOKEN`], and lists itself in its catalog.
fn leader_with_acls() -> LocalServer {
    let token = format!(r#"-hcl=acl {{ tokens {{ initial_management = "{TOKEN}" }} }}"#);
    let mut server = started("server", &["-server", "-bootstrap", ACLS, &token]);
    server.token = TOKEN;
    eventually("the server in the catalog", async || {
        let agent = client(&server, Some(TOKEN));
        Ok(agent.lists_as_alive(&server.name).await? == Some(true))
    });
    server
}

#[test]
#[ignore = "needs consul"]
fn acls_deny_some_requests_and_filter_others() {
    let without_acls = started("server", &["-server", "-bootstrap"]);
    let server = &leader_with_acls();
    for (agent, is_enabled) in [(server, true), (&without_acls, false)] {
        let agent_self = ok(async || client(agent, Some(TOKEN)).agent_self().await);
        assert_eq!(agent_self.debug_config.acls_enabled, Some(is_enabled));
    }
    let removal = |token| error(async || client(server, token).remove_raft_peer("none").await);
    assert!(removal(Some(TOKEN)).is_unknown_raft_peer());
    assert!(removal(None).lacks_permission() && !removal(Some(UNKNOWN_TOKEN)).lacks_permission());
    for token in [None, Some(UNKNOWN_TOKEN)] {
        let agent = client(server, token);
        for error in [
            error(async || agent.agent_self().await),
            error(async || agent.raft_configuration().await),
            error(async || agent.transfer_leadership(&node_id(server)).await),
            error(async || agent.set_dead_server_cleanup(false).await),
            error(async || agent.snapshot(Consistency::Stale, DEADLINE).await),
            error(async || agent.leave(DEADLINE).await),
        ] {
            assert!(
                matches!(error, Error::Status { status: 403, .. }),
                "{error}"
            );
            assert_eq!(error.is_unknown_token(), token.is_some(), "{error}");
        }
        assert!(ok(async || agent.leader().await).is_some());
        assert!(!runtime().block_on(agent.leader_has_acls_disabled()));
    }

    // Without a token, lists are empty instead of denied.
    let agent = client(server, None);
    assert!(ok(async || agent.servers().await).is_empty());
    assert_eq!(ok(async || agent.lists_as_alive(&server.name).await), None);
    assert!(ok(async || rpc(server).await?.server_names().await).is_empty());
    assert!(!ok(async || rpc(server)
        .await?
        .is_alive(&server.name)
        .await));
    assert!(error(async || rpc(server).await?.raft_configuration().await).is_denied());
    // These need no token.
    ok(async || agent.reach_leader().await);
    ok(async || rpc(server).await?.read_consistently().await);
    ok(async || rpc(server).await?.data_indexes().await);
    ok(async || rpc(server).await?.cluster_id().await);

    // A client forwards the request as a follower does, but cannot become the leader.
    let join = format!("-retry-join={}", without_acls.ip);
    let node = started("client", &[ACLS, &join]);
    eventually("the leader's response", async || {
        Ok(client(&node, Some(TOKEN)).leader_has_acls_disabled().await)
    });
}

#[test]
#[ignore = "needs consul"]
fn rescue_counts_data_and_resets_the_bootstrap() {
    let without_acls = started("server", &["-server", "-bootstrap"]);
    let server = leader_with_acls();
    let (anonymous, manager) = (client(&server, None), client(&server, Some(TOKEN)));
    for (api, is_denied) in [(&anonymous, true), (&manager, false)] {
        eventually("the result of the test write", async || {
            let state = AgentState::query(api, true).await?;
            Ok(state.commits_writes == Some(true) && state.is_write_denied == is_denied)
        });
    }

    let counts = |api| server.until("the counts", || runtime().block_on(DataCounts::query(api)));
    let unprotected = client(&without_acls, None);
    assert_eq!(counts(&unprotected), DataCounts::default());
    assert_eq!(counts(&manager), DataCounts::default());
    assert_eq!(runtime().block_on(DataCounts::query(&anonymous)), None);
    server.until("the data", || WholeState::store(Acls::On, &server.agent()));
    let DataCounts {
        keys,
        services,
        config_entries,
        queries,
        tokens,
        policies,
    } = counts(&manager);
    let all = [keys, services, config_entries, queries, tokens, policies];
    assert!(!all.contains(&0), "{all:?}");

    let AclBootstrap::ResetIndex(index) = ok(async || anonymous.bootstrap_acls(DEADLINE).await)
    else {
        panic!("ACLs were bootstrapped twice");
    };
    fs::write(server.data.join("acl-bootstrap-reset"), index.to_string()).unwrap();
    let bootstrap = ok(async || anonymous.bootstrap_acls(DEADLINE).await);
    assert!(matches!(bootstrap, AclBootstrap::Token(_)));
}

#[test]
#[ignore = "needs consul"]
fn only_a_new_cluster_asks_for_a_bootstrap_and_accepts_the_callers_token() {
    let server = started("server", &["-server", "-bootstrap", ACLS]);
    let query = |token| ok(async || AgentState::query(&client(&server, Some(token)), true).await);
    server.until("the denial", || {
        query(TOKEN).needs_acl_bootstrap.then_some(())
    });
    let bootstrap = async |token: &str| {
        let token = Secret(token.to_owned());
        client(&server, None).bootstrap_acls_with(&token).await
    };
    ok(async || bootstrap(TOKEN).await);
    server.until("a write", || {
        query(TOKEN).has_committed_write().then_some(())
    });

    let rejected = server.until("the denial", || {
        Some(query(UNKNOWN_TOKEN)).filter(|it| it.is_write_denied)
    });
    assert!(!rejected.needs_acl_bootstrap);
    assert!(error(async || bootstrap(UNKNOWN_TOKEN).await).is_denied());
}
