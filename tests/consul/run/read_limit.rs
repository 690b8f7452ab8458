//! Tests `--refuse-reads-until-ready` with real agents.

use super::degraded::{probe, with_probes};
use super::pods::node_id;
use nix::sys::signal::Signal;
use reqwest::Method;
use serde_json::{Value, json};
use std::fs;
use support::command::{consul_binary, write_script};
use support::local_cluster::{
    NO_DEAD_SERVER_CLEANUP, SLOW_ELECTIONS, put_on_all, sort_leader_first, three_servers,
    until_all_ready,
};
use support::server::LocalServer;
use support::subcommands::init;
use support::wait::until;

const LIMIT_FILE: &str = "convene/read-limit/limit.json";
const TOKEN: &str = "11111111-2222-3333-4444-555555555555";
const PROBE_PORT: &str = "CONVENE_PROBE_PORT";

/// Three servers with the flag. The first one is the leader.
struct Cluster {
    servers: [LocalServer; 3],
    options: [String; 2],
    /// The script through which later starts run the agent.
    entrypoint: Option<String>,
}

impl Cluster {
    fn form() -> Self {
        let (servers, options) = three_servers();
        let mut cluster = Self {
            servers,
            options,
            entrypoint: None,
        };
        for number in 0..3 {
            let server = &mut cluster.servers[number];
            server.set("CONVENE_REFUSE_READS_UNTIL_READY", "true");
            with_probes(server);
            cluster.configure(number, &json!({}));
            cluster.start(number);
        }
        until_all_ready(&cluster.servers);
        sort_leader_first(&mut cluster.servers);
        put_on_all(&cluster.servers, "old", "x");
        cluster
    }

    fn configure(&self, number: usize, config: &Value) {
        fs::write(self.servers[number].file("user.json"), config.to_string()).unwrap();
    }

    fn command(&self, number: usize) -> Vec<String> {
        let server = &self.servers[number];
        let file = format!("-config-file={}", server.file("user.json").display());
        let flags = ["-server", NO_DEAD_SERVER_CLEANUP, SLOW_ELECTIONS, &file];
        let command = server.consul(&consul_binary(), &flags);
        self.entrypoint.iter().cloned().chain(command).collect()
    }

    fn start(&mut self, number: usize) {
        let command = self.command(number);
        self.servers[number].run(&self.options.each_ref().map(String::as_str), &command);
    }

    /// Starts a server that has found the leader. On a busy machine, the leader can respond too
    /// late, and the server then rightly starts without the limit, so that start is repeated.
    fn start_behind_leader(&mut self, number: usize) {
        until("a start that finds the leader", || {
            self.servers[number].kill();
            self.start(number);
            let server = &self.servers[number];
            let decision = server.until("a decision on the limit", || {
                server.log_since_start().into_iter().find(|line| {
                    line["read_limit"] == "set"
                        || line["reason"] == "ReadLimitSkipped"
                        || line["reason"] == "ReadLimitNotSet"
                })
            });
            (decision["reason"] != "ReadLimitNotSet").then_some(())
        });
    }

    /// Restarts a server with ACLs. While the leader has none, the server cannot verify convene's
    /// token, so it does not become ready with the limit.
    fn restart_with_acls(&mut self, number: usize, management_token: &str) {
        self.servers[number].stop();
        self.servers[number].set("CONSUL_HTTP_TOKEN", TOKEN);
        let tokens = json!({"initial_management": management_token});
        self.configure(number, &json!({"acl": {"enabled": true, "tokens": tokens}}));
        self.start_behind_leader(number);
    }

    /// Restarts the second server, and returns once it follows the leader and refuses reads.
    fn hold_limit(&mut self, management_token: &str) {
        self.restart_with_acls(1, management_token);
        let server = &self.servers[1];
        server.until("a voter that is not ready", || {
            probe(server, "/ready").filter(|(_, body)| body == "NotCaughtUp")
        });
        until_read_status(server, 429);
    }

    /// Transfers leadership to the second server, and waits until convene has noticed that.
    fn elect_limited_server(&self) {
        let [leader, limited, _] = &self.servers;
        let path = format!("/v1/operator/raft/transfer-leader?id={}", node_id(limited));
        limited.until("leadership", || {
            if triggers(limited) == ["Leader"] {
                return Some(());
            }
            if leader.leader() != Some(limited.ip) {
                leader.agent().send(Method::POST, &path, "");
            }
            None
        });
    }
}

fn until_read_status(server: &LocalServer, status: u16) {
    server.until(&format!("status {status}"), || {
        (server.agent().status("/v1/catalog/datacenters")? == status).then_some(())
    });
}

/// Returns the values of a field in convene's log.
fn logged_values(server: &LocalServer, field: &str) -> Vec<String> {
    let log = server.log();
    let values = log.iter().filter_map(|line| line[field].as_str());
    values.map(str::to_owned).collect()
}

/// Returns why each limit of this server was lifted.
fn triggers(server: &LocalServer) -> Vec<String> {
    let log = server.log();
    let lifts = log.iter().filter(|line| line["read_limit"] == "lifting");
    lifts
        .map(|line| line["trigger"].as_str().unwrap().to_owned())
        .collect()
}

#[test]
#[ignore = "needs consul"]
fn restarted_server_never_denies_an_old_entry_and_accepts_reads_once_ready() {
    let mut cluster = Cluster::form();
    cluster.servers[1].stop();
    cluster.start_behind_leader(1);
    let server = &cluster.servers[1];
    server.until("readiness", || {
        let is_ready = probe(server, "/ready").is_some_and(|(status, _)| status == 200);
        let status = server.agent().status("/v1/kv/old?stale");
        assert_ne!(status, Some(404));
        assert!(!is_ready || status != Some(429));
        is_ready.then_some(())
    });
    assert_eq!(triggers(server), ["Ready"]);
    assert!(!server.data.join(LIMIT_FILE).exists());
}

/// The config is that of HashiCorp's chart. The entrypoint does not `exec`, so a SIGHUP would kill
/// it, and convene would exit.
#[test]
#[ignore = "needs consul"]
fn client_gets_no_wrong_answer_from_a_server_behind_the_entrypoint() {
    let mut cluster = Cluster::form();
    let mut client = LocalServer::new("client");
    let join = format!("-retry-join={}", cluster.servers[0].ip);
    client.run_plain(&consul_binary(), &[&join]);
    client.until_key("old");

    let entrypoint = cluster.servers[1].file("docker-entrypoint.sh");
    write_script(&entrypoint, "#!/bin/sh\n\"$@\"\nexit $?\n");
    cluster.entrypoint = Some(entrypoint.display().to_string());
    let limits = json!({"mode": "disabled", "read_rate": -1, "write_rate": -1});
    cluster.servers[1].stop();
    // After these failures, the leader waits for seconds before it retries the server.
    cluster.servers[0].until("a long backoff", || {
        let failures = cluster.servers[0]
            .output()
            .matches("failed to appendEntries")
            .count();
        (failures >= 10).then_some(())
    });
    cluster.configure(1, &json!({"limits": {"request_limits": limits}}));
    cluster.start_behind_leader(1);
    let server = &cluster.servers[1];
    server.until("readiness", || {
        for _ in &cluster.servers {
            // A failed request moves the client to its next server.
            client.agent().status("/v1/catalog/nodes?dc=nowhere");
            assert_ne!(client.agent().status("/v1/kv/old?stale"), Some(404));
        }
        probe(server, "/ready").filter(|(status, _)| *status == 200)
    });
    assert_eq!(triggers(server), ["Ready"]);
    until_read_status(server, 200);
    assert_eq!(server.count("AgentRestarted"), 0);
}

#[test]
#[ignore = "needs consul"]
fn elected_server_accepts_reads() {
    let mut cluster = Cluster::form();
    cluster.hold_limit(TOKEN);
    cluster.elect_limited_server();
    cluster.servers[1].until_logged("Ready");
    until_read_status(&cluster.servers[1], 200);
}

#[test]
#[ignore = "needs consul"]
fn server_accepts_reads_while_its_shutdown_waits() {
    let mut cluster = Cluster::form();
    cluster.hold_limit(TOKEN);
    cluster.servers[2].kill();
    let server = &cluster.servers[1];
    server.signal(Signal::SIGTERM);
    until_read_status(server, 200);
    assert_eq!(triggers(server), ["Shutdown"]);
}

#[test]
#[ignore = "needs consul"]
fn rollout_that_enables_acls_completes() {
    let mut cluster = Cluster::form();
    for number in [1, 2, 0] {
        cluster.restart_with_acls(number, TOKEN);
        cluster.servers[number].until_logged("Ready");
        until_read_status(&cluster.servers[number], 200);
    }
    assert_eq!(triggers(&cluster.servers[1]), ["Timeout"]);
}

#[test]
#[ignore = "needs consul"]
fn failed_reload_costs_the_leadership_but_never_restarts_a_follower() {
    let mut cluster = Cluster::form();
    cluster.hold_limit(TOKEN);
    let config = fs::read(cluster.servers[1].file("user.json")).unwrap();
    cluster.configure(1, &json!({"no_such_setting": true}));
    cluster.elect_limited_server();
    let [other, server, _] = &cluster.servers;
    // The first warning is the leader's, and the second one that of a follower.
    server.until("two warnings", || {
        (server.count("ReadsRefused") >= 2).then_some(())
    });
    other.until("another leader", || {
        other.leader().filter(|ip| *ip != server.ip)
    });
    assert!(other.agent().read("/v1/kv/old").is_some());
    until_read_status(server, 429);
    assert_eq!(probe(server, "/serving").unwrap().0, 503);

    fs::write(server.file("user.json"), config).unwrap();
    server.until_logged("Ready");
    until_read_status(server, 200);
    assert_eq!(server.count("AgentRestarted"), 0);
}

#[test]
#[ignore = "needs consul"]
fn leader_whose_reload_fails_is_restarted_if_it_may_not_transfer_leadership() {
    let mut cluster = Cluster::form();
    cluster.hold_limit("99999999-2222-3333-4444-555555555555");
    cluster.configure(1, &json!({"no_such_setting": true}));
    cluster.elect_limited_server();
    cluster.servers[1].until_logged("AgentRestarted");
    assert!(cluster.servers[0].agent().read("/v1/kv/old").is_some());
}

#[test]
#[ignore = "needs consul"]
fn limit_of_a_killed_agent_is_deleted() {
    let mut cluster = Cluster::form();
    cluster.hold_limit(TOKEN);
    cluster.servers[1].kill();
    assert!(cluster.servers[1].data.join(LIMIT_FILE).exists());
    let command = cluster.command(1);
    let options = cluster.options.each_ref().map(String::as_str);
    let server = &mut cluster.servers[1];
    assert_eq!(init(server, &options, &command), 0);
    assert!(!server.data.join(LIMIT_FILE).exists());
}

#[test]
#[ignore = "needs consul"]
fn limit_is_not_set_if_it_could_do_harm() {
    let mut cluster = Cluster::form();
    let consul = cluster.command(1);
    let script = cluster.servers[1].file("consul.sh");
    write_script(&script, &format!("#!/bin/sh\nexec {} \"$@\"\n", consul[0]));
    let entrypoint = cluster.servers[1].file("docker-entrypoint.sh");
    write_script(&entrypoint, "#!/bin/sh\nexec \"$@\"\n");
    let through_script = [&[script.display().to_string()], &consul[1..]].concat();
    let through_env = [&["env".to_owned()], &consul[..]].concat();
    let behind_entrypoint = [&[entrypoint.display().to_string()], &through_script[..]].concat();
    let limits_flag = r#"-hcl=limits { request_limits { mode = "disabled" } }"#.to_owned();
    let with_limits_flag = [&consul[..], &[limits_flag]].concat();
    let own_limits = json!({"limits": {"request_limits": {"mode": "permissive"}}});
    let script_checks = json!({"enable_local_script_checks": true});
    let cases = [
        ("RequestLimits", own_limits, &consul, None),
        ("RequestLimits", json!({}), &with_limits_flag, None),
        ("OtherPrograms", script_checks, &consul, None),
        ("Wrapper", json!({}), &through_script, None),
        ("Wrapper", json!({}), &through_env, None),
        ("Wrapper", json!({}), &behind_entrypoint, None),
        ("NoProbePort", json!({}), &consul, Some((PROBE_PORT, ""))),
        ("Exec", json!({}), &consul, Some(("CONVENE_EXEC", "true"))),
    ];
    let mut expected = Vec::new();
    for (obstacle, config, command, variable) in cases {
        cluster.configure(1, &config);
        let server = &mut cluster.servers[1];
        server.kill();
        if let Some((name, value)) = variable {
            server.set(name, value);
        }
        server.run(&cluster.options.each_ref().map(String::as_str), command);
        until_read_status(server, 200);
        expected.push(obstacle);
        assert_eq!(logged_values(server, "obstacle"), expected);
    }
    // No other server led while the cluster formed, so no start has had the limit.
    assert_eq!(logged_values(&cluster.servers[1], "read_limit"), [""; 0]);
    assert_eq!(cluster.servers[1].count("ReadLimitNotSet"), 1);
}

#[test]
#[ignore = "needs consul"]
fn server_starts_without_the_limit_if_its_file_cannot_be_written() {
    let mut cluster = Cluster::form();
    cluster.servers[1].stop();
    fs::write(cluster.servers[1].data.join("convene/read-limit"), "").unwrap();
    cluster.start_behind_leader(1);
    cluster.servers[1].until_logged("Ready");
    assert_eq!(cluster.servers[1].count("ReadLimitSkipped"), 1);
    until_read_status(&cluster.servers[1], 200);
}
