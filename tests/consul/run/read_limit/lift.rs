//! When and how the limit ends.

use super::*;
use crate::consul::run::degraded::{PROBE_PORT, probe};
use crate::consul::run::pods::node_id;
use nix::sys::signal::Signal;
use reqwest::Method;
use std::net::SocketAddr;
use support::deadline::BoundedOutput;
use support::http::request;
use support::local_cluster::{create_certificates, until_ready};
use support::stateful_set::{formed, start};
use support::subcommands::init;

/// Restarts the cluster so that the reloads of the second server fail, and makes that the leader.
fn elect_server_whose_reload_fails(cluster: &mut Cluster) {
    cluster.hold_limit();
    cluster.configure(1, &json!({"no_such_setting": true}));
    cluster.start(0);
    cluster.start(2);
    let (other, limited) = (&cluster.servers[0], &cluster.servers[1]);
    let path = format!("/v1/operator/raft/transfer-leader?id={}", node_id(limited));
    limited.until("a limited leader", || {
        let mut log = limited.log_since_start().into_iter();
        if log.any(|line| line["reason"] == "ReadsRefused") {
            return Some(());
        }
        if other.leader()? != limited.ip {
            other.agent().send(Method::POST, &path, "");
        }
        None
    });
}

fn until_another_server_leads(cluster: &Cluster) {
    let (other, limited) = (&cluster.servers[0], &cluster.servers[1]);
    other.until("another leader", || {
        other.leader().filter(|ip| *ip != limited.ip)
    });
    assert!(other.agent().read("/v1/kv/old").is_some());
}

#[test]
#[ignore = "needs consul"]
fn failed_reload_costs_the_leadership_and_readiness_but_never_restarts_a_follower() {
    let mut cluster = Cluster::form(3, &slow_elections());
    elect_server_whose_reload_fails(&mut cluster);
    until_another_server_leads(&cluster);
    let server = &cluster.servers[1];
    // The first warning is the leader's, and the second one that of a follower.
    server.until("two warnings", || {
        (server.count("ReadsRefused") >= 2).then_some(())
    });
    until_read_status(server, 429);
    assert_eq!(probe(server, "/serving").unwrap().0, 503);
    server.until("a failed check", || {
        let check = server.convene(["check", "ready"]).bounded_output().unwrap();
        assert_eq!(check.status.code(), Some(1));
        check.stdout.starts_with(b"ReadsRefused").then_some(())
    });

    cluster.configure(1, &slow_elections());
    server.until_logged("Ready");
    until_ready(server);
    until_read_status(server, 200);
    assert_eq!(server.count("AgentRestarted"), 0);
}

#[test]
#[ignore = "needs consul"]
fn leader_whose_reload_fails_is_not_restarted_if_it_may_not_transfer_leadership() {
    let mut config = slow_elections();
    config["acl"] = acls();
    let mut cluster = Cluster::form(3, &config);
    elect_server_whose_reload_fails(&mut cluster);
    let server = &cluster.servers[1];
    // The first warning is about the transfer, and the second one follows 20 s after the request.
    server.until("two warnings", || {
        (server.count("ReadsRefused") >= 2).then_some(())
    });
    assert_eq!(server.count("AgentRestarted"), 0);
}

/// The control starts later, so its timeout proves that the other server's would have expired.
#[test]
#[ignore = "needs consul"]
fn limit_times_out_only_if_convene_cannot_tell_the_servers_state() {
    let mut cluster = Cluster::form(3, &json!({}));
    let mut control = Cluster::form(1, &json!({}));
    cluster.hold_limit();
    until_first_query(&cluster.servers[1]);
    control.kill_all();
    let closed_port = format!("{}:8599", control.servers[0].ip);
    control.servers[0].set("CONSUL_HTTP_ADDR", &closed_port);
    control.start(0);
    until_read_status(&control.servers[0], 200);
    assert_eq!(triggers(&control.servers[0]), ["Timeout"]);
    assert_eq!(triggers(&cluster.servers[1]), [""; 0]);

    cluster.start(0);
    until_read_status(&cluster.servers[1], 200);
    assert_eq!(triggers(&cluster.servers[1]), ["Applied"]);
}

#[test]
#[ignore = "needs consul"]
fn limit_times_out_if_convene_cannot_query_the_leaders_index() {
    let directory = tempfile::tempdir().unwrap();
    create_certificates(&consul_binary(), directory.path());
    let file = |name: &str| directory.path().join(name);
    let tls = json!({"tls": {"internal_rpc": {
        "ca_file": file("consul-agent-ca.pem"),
        "cert_file": file("dc1-server-consul-0.pem"),
        "key_file": file("dc1-server-consul-0-key.pem"),
        "verify_incoming": true,
        "verify_outgoing": true,
    }}, "performance": {"raft_multiplier": 5}});
    let mut cluster = Cluster::form(3, &tls);
    // Only the agent gets the certificates.
    cluster.servers[1].kill();
    cluster.configure(1, &slow_elections());
    let hidden = cluster.servers[1].file("tls.json");
    fs::write(&hidden, tls.to_string()).unwrap();
    let script = format!("exec \"$@\" -config-file={}", hidden.display());
    cluster.use_wrapper("start.sh", &script);
    cluster.start(1);
    until_read_status(&cluster.servers[1], 200);
    assert_eq!(triggers(&cluster.servers[1]), ["Timeout"]);
}

#[test]
#[ignore = "needs consul"]
fn wrapper_may_take_longer_than_the_timeout_to_start_the_agent() {
    let mut cluster = Cluster::form(1, &json!({}));
    cluster.kill_all();
    cluster.use_wrapper("wait-for.sh", "sleep 155\nexec \"$@\"");
    cluster.start(0);
    until_read_status(&cluster.servers[0], 200);
    assert_eq!(triggers(&cluster.servers[0]), ["Applied"]);
}

fn until_first_query(server: &LocalServer) {
    server.until("convene's first query", || {
        probe(server, "/ready").filter(|(_, reason)| reason == "NoLeader")
    });
}

#[test]
#[ignore = "needs consul"]
fn shutdown_keeps_the_limit_until_the_log_is_applied() {
    let consul = consul_binary();
    let (kubernetes, mut servers) = formed(&consul, "600s");
    servers.iter_mut().for_each(LocalServer::kill);
    let [stopping, peer, _] = &mut servers;
    with_probes(stopping.set("CONVENE_LEAVE", "always"));
    start(stopping, &consul);
    until_first_query(stopping);
    // The shutdown retries a throttled request for most of the grace period.
    kubernetes.fail("GET", "pods", 429);
    stopping.signal(Signal::SIGTERM);
    stopping.until("the shutdown", || {
        let address = SocketAddr::new(stopping.ip, PROBE_PORT);
        let (_, metrics) = request(address, "GET", "/metrics", "")?;
        metrics.contains(r#"phase="stopping"} 1"#).then_some(())
    });
    assert_eq!(triggers(stopping), [""; 0]);

    peer.run_plain(&consul, &["-server", &format!("-node={}", peer.name)]);
    until_read_status(stopping, 200);
    assert_eq!(triggers(stopping), ["Applied"]);
}

/// The server elects itself and applies its log while its leave is draining.
#[test]
#[ignore = "needs consul"]
fn agent_that_was_told_to_leave_gets_no_reload() {
    let mut cluster = Cluster::form(1, &json!({}));
    cluster.kill_all();
    let performance = json!({"raft_multiplier": 10, "leave_drain_time": "600s"});
    let config = json!({"leave_on_terminate": true, "performance": performance});
    cluster.configure(0, &config);
    cluster.servers[0].set("CONVENE_GRACE_PERIOD", "600s");
    cluster.start(0);
    let server = &cluster.servers[0];
    until_first_query(server);
    server.signal(Signal::SIGTERM);
    // A lift first deletes the file, so the second deletion shows that the first lift has ended.
    let file = server.data.join(LIMIT_FILE);
    for _ in 0..2 {
        fs::write(&file, "{}").unwrap();
        server.until("a lift", || (!file.exists()).then_some(()));
        assert_eq!(triggers(server), [""; 0]);
    }
}

#[test]
#[ignore = "needs consul"]
fn limit_of_a_killed_agent_is_deleted() {
    let mut cluster = Cluster::form(3, &json!({}));
    cluster.hold_limit();
    cluster.servers[1].kill();
    assert!(cluster.servers[1].data.join(LIMIT_FILE).exists());
    let (options, command) = (cluster.options(), cluster.command(1));
    let options = options.each_ref().map(String::as_str);
    let server = &mut cluster.servers[1];
    assert_eq!(init(server, &options, &command), 0);
    assert!(!server.data.join(LIMIT_FILE).exists());
}

#[test]
#[ignore = "needs consul"]
fn rollout_that_enables_acls_waits_for_no_timeout() {
    let mut cluster = Cluster::form(3, &json!({}));
    for number in [1, 2, 0] {
        cluster.servers[number].stop();
        cluster.servers[number].set("CONSUL_HTTP_TOKEN", TOKEN);
        let acl = json!({"enabled": true, "tokens": {"initial_management": TOKEN}});
        cluster.configure(number, &json!({"acl": acl}));
        cluster.start(number);
        cluster.servers[number].until_logged("Ready");
        assert_eq!(triggers(&cluster.servers[number]), ["Applied"]);
    }
}

#[test]
#[ignore = "needs consul"]
fn users_request_limits_apply_again_and_an_enforced_write_rate_throughout() {
    let mut cluster = Cluster::form(3, &json!({}));
    let in_effect = |server: &LocalServer| {
        let agent_self = server.until("its config", || server.agent().get("/v1/agent/self"));
        ["Mode", "ReadRate", "WriteRate"].map(|name| {
            let value = &agent_self["DebugConfig"][format!("RequestLimits{name}")];
            value.to_string().trim_matches('"').to_owned()
        })
    };
    for mode in ["enforcing", "permissive"] {
        let limits = json!({"mode": mode, "read_rate": 5000, "write_rate": 700});
        cluster.configure(1, &json!({"limits": {"request_limits": limits}}));
        cluster.hold_limit();
        let [limited_mode, read_rate, write_rate] = in_effect(&cluster.servers[1]);
        assert_eq!(read_rate, "0");
        assert_eq!(write_rate == "700", mode == "enforcing");
        cluster.start(0);
        let server = &cluster.servers[1];
        until_ready(server);
        let restored = server.until("the user's limits", || {
            Some(in_effect(server)).filter(|it| it[1..] == ["5000", "700"])
        });
        assert_eq!(restored[0] == limited_mode, mode == "enforcing");
    }
}

#[test]
#[ignore = "needs consul"]
fn server_becomes_ready_although_convene_cannot_use_its_rpc_port() {
    let mut cluster = Cluster::form(1, &json!({}));
    cluster.kill_all();
    // convene does not see this flag, so it queries a closed port.
    cluster.use_entrypoint("exec \"$@\" -server-port=8333");
    cluster.start(0);
    let server = &cluster.servers[0];
    until_read_status(server, 200);
    server.until("readiness", || {
        probe(server, "/ready").filter(|(status, _)| *status == 200)
    });
    assert_eq!(triggers(server), ["Applied"]);
}
