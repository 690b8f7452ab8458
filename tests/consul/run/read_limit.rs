//! Tests the read limit with real agents.

mod answers;
mod lift;
mod peers;
mod skips;
mod tokens;

use super::degraded::with_probes;
use serde_json::{Value, json};
use std::fs;
use support::command::{consul_binary, write_script};
use support::local_cluster::{
    NO_DEAD_SERVER_CLEANUP, put_on_all, sort_leader_first, until_all_ready,
};
use support::server::LocalServer;

const LIMIT_FILE: &str = "convene/read-limit/limit.json";
const VARIABLE: &str = "CONVENE_REFUSE_READS_UNTIL_READY";
const TOKEN: &str = "11111111-2222-3333-4444-555555555555";

/// Servers outside Kubernetes that have turned the limit on, and the KV entry `old`. The first one is
/// the leader.
struct Cluster {
    servers: Vec<LocalServer>,
    /// The script through which later starts run the agent.
    entrypoint: Option<String>,
}

impl Cluster {
    fn form(size: usize, config: &Value) -> Self {
        let server = |number| LocalServer::new(&format!("consul-server-{number}"));
        let mut cluster = Self {
            servers: (0..size).map(server).collect(),
            entrypoint: None,
        };
        for number in 0..size {
            with_probes(cluster.servers[number].set(VARIABLE, "true"));
            if !config["acl"].is_null() {
                cluster.servers[number].token = TOKEN;
            }
            cluster.configure(number, config);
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
        let flags = ["-server", NO_DEAD_SERVER_CLEANUP, &file];
        let command = server.consul(&consul_binary(), &flags);
        self.entrypoint.iter().cloned().chain(command).collect()
    }

    fn options(&self) -> [String; 2] {
        let ips: Vec<_> = self.servers.iter().map(|it| it.ip.to_string()).collect();
        [
            format!("--expect={}", ips.len()),
            format!("--discover=static:{}", ips.join(",")),
        ]
    }

    fn start(&mut self, number: usize) {
        self.run(number, &self.command(number));
    }

    fn run(&mut self, number: usize, command: &[String]) {
        let options = self.options();
        self.servers[number].run(&options.each_ref().map(String::as_str), command);
    }

    fn kill_all(&mut self) {
        self.servers.iter_mut().for_each(LocalServer::kill);
    }

    /// Makes later starts go through a `docker-entrypoint.sh` with these commands.
    fn use_entrypoint(&mut self, script: &str) {
        self.use_wrapper("docker-entrypoint.sh", script);
    }

    fn use_wrapper(&mut self, name: &str, script: &str) {
        let entrypoint = self.servers[0].file(name);
        write_script(&entrypoint, &format!("#!/bin/sh\n{script}\n"));
        self.entrypoint = Some(entrypoint.display().to_string());
    }

    /// Kills all servers, and starts only the second one. Without a leader it keeps the limit.
    fn hold_limit(&mut self) {
        self.kill_all();
        self.start(1);
        until_read_status(&self.servers[1], 429);
    }
}

/// ACLs that deny by default. convene gets no token.
fn acls() -> Value {
    json!({"enabled": true, "default_policy": "deny", "tokens": {"initial_management": TOKEN}})
}

/// With the usual timing, a busy machine can cause an election at any time.
fn slow_elections() -> Value {
    json!({"performance": {"raft_multiplier": 5}})
}

fn until_read_status(server: &LocalServer, status: u16) {
    server.until(&format!("status {status}"), || {
        (server.agent().status("/v1/catalog/datacenters")? == status).then_some(())
    });
}

/// Returns the values of a field in convene's log of the latest start.
fn logged_values(server: &LocalServer, field: &str) -> Vec<String> {
    let log = server.log_since_start();
    let values = log.iter().filter_map(|line| line[field].as_str());
    values.map(str::to_owned).collect()
}

/// Returns why the limit of the latest start was lifted.
fn triggers(server: &LocalServer) -> Vec<String> {
    let log = server.log_since_start();
    let lifts = log.iter().filter(|line| line["read_limit"] == "lifting");
    lifts
        .map(|line| line["trigger"].as_str().unwrap().to_owned())
        .collect()
}
