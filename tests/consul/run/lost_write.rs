//! A sequence of failures in which plain Consul loses an acknowledged write. With convene, the
//! write is kept.
//!
//! 1. Servers A and B acknowledge the write X while C is down.
//! 2. B loses its disk or its log, and A stops.
//! 3. C returns with its disk, and B returns at its old address with an empty disk.
//!
//! Plain Consul elects C with B's vote. The cluster has then lost X, and A discards X too when it
//! returns. With convene, B does not start until A is back, so no server without X can become the
//! leader.

use support::command::consul_binary;
use support::fake_agent::write_file;
use support::local_cluster::{
    retry_joins, sort_leader_first, start, start_plain, three_servers, until_voters,
};
use support::server::LocalServer;

/// A function that starts a server, with convene or without it.
type StartServer<'a> = &'a dyn Fn(&mut LocalServer);

/// Injects the failures up to the point just before B returns: A is down, C is running, and B has
/// suffered `damage`.
fn fail_until_b_is_empty(
    mut servers: [LocalServer; 3],
    start: StartServer<'_>,
    damage: fn(&LocalServer),
) -> [LocalServer; 3] {
    servers.iter_mut().for_each(start);
    servers.iter().for_each(|server| until_voters(server, 3));
    sort_leader_first(&mut servers);
    let [a, b, c] = &mut servers;
    c.kill();
    a.put("x", "acknowledged");
    b.kill();
    damage(b);
    a.kill();
    start(c);
    c.until("its data", || {
        (c.get("/v1/status/peers").as_array()?.len() == 3).then_some(())
    });
    servers
}

/// Waits until A and C agree on whether X exists, and returns the result.
fn keeps_x(a: &LocalServer, c: &LocalServer) -> bool {
    let has_x = |server: &LocalServer| server.agent().read("/v1/kv/x?consistent").is_some();
    a.until("an agreement on X", || {
        Some(has_x(a)).filter(|has| has_x(c) == *has)
    })
}

#[test]
#[ignore = "needs consul"]
fn plain_consul_loses_an_acknowledged_write() {
    let consul = consul_binary();
    let (servers, _) = three_servers();
    let joins = retry_joins(&servers);
    let plain = |server: &mut LocalServer| {
        let mut flags = joins.clone();
        flags.retain(|flag| *flag != format!("-retry-join={}", server.ip));
        // This keeps autopilot from removing a failed server.
        flags.push("-hcl=autopilot { min_quorum = 3 }".to_owned());
        start_plain(server, &consul, &flags);
    };
    let [mut a, mut b, c] = fail_until_b_is_empty(servers, &plain, LocalServer::wipe);
    let elections = || c.output().matches("election won").count();
    let before = elections();
    plain(&mut b);
    c.until("its election", || (elections() > before).then_some(()));
    plain(&mut a);
    assert!(!keeps_x(&a, &c));
}

#[test]
#[ignore = "needs consul"]
fn with_convene_no_acknowledged_write_is_lost() {
    assert_convene_keeps_x(LocalServer::wipe);
}

/// Consul initializes an empty `raft.db`, and ignores any WAL beside it.
#[test]
#[ignore = "needs consul"]
fn server_with_a_log_of_zero_bytes_does_not_vote() {
    assert_convene_keeps_x(|server| write_file(server, "raft/raft.db", ""));
}

fn assert_convene_keeps_x(damage: fn(&LocalServer)) {
    let consul = consul_binary();
    let (servers, options) = three_servers();
    let convene = |server: &mut LocalServer| start(server, &consul, &options);
    let [mut a, mut b, c] = fail_until_b_is_empty(servers, &convene, damage);
    convene(&mut b);
    b.until_logged("NoLeader");
    let failed_elections = || c.output().matches("Election timeout reached").count();
    let before = failed_elections();
    c.until("two more failed elections", || {
        (failed_elections() >= before + 2).then_some(())
    });
    assert!(c.leader().is_none() && b.get("/v1/agent/self").is_null());
    convene(&mut a);
    assert!(keeps_x(&a, &c));
    // The leader removes B's old Raft peer. Then B joins and receives X.
    b.until("X", || (!b.get("/v1/kv/x?stale").is_null()).then_some(()));
}
