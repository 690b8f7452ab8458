//! Helpers that start Consul servers and wait for them to form a cluster.

use crate::agent::ids;
use crate::deadline::BoundedOutput;
use crate::server::LocalServer;
use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

/// Long election timeouts. Any test that depends on who the leader is needs them, because with the
/// usual ones a busy machine can cause an election at any time.
pub const SLOW_ELECTIONS: &str = "-hcl=performance { raft_multiplier = 5 }";

/// Disables dead server cleanup. On a busy machine, autopilot would eventually remove a server that
/// is temporarily down.
pub const NO_DEAD_SERVER_CLEANUP: &str = "-hcl=autopilot { cleanup_dead_servers = false }";

/// Returns three servers that are not started yet, and the flags they need to discover each other.
pub fn three_servers() -> ([LocalServer; 3], [String; 2]) {
    let servers = [0, 1, 2].map(|number| LocalServer::new(&format!("consul-server-{number}")));
    let ips: Vec<String> = servers.iter().map(|server| server.ip.to_string()).collect();
    (
        servers,
        [
            "--expect=3".to_owned(),
            format!("--discover=static:{}", ips.join(",")),
        ],
    )
}

/// Starts a server with a real agent.
pub fn start(server: &mut LocalServer, consul: &Path, options: &[String]) {
    start_with(server, consul, options, &[]);
}

/// Starts a server with a real agent and extra agent flags.
pub fn start_with(server: &mut LocalServer, consul: &Path, options: &[String], flags: &[&str]) {
    let options: Vec<&str> = options.iter().map(String::as_str).collect();
    let command = server.consul(consul, &[&["-server"], flags].concat());
    server.run(&options, &command);
}

/// Starts one of three servers without convene.
pub fn start_plain(server: &mut LocalServer, consul: &Path, flags: &[String]) {
    let node = format!("-node={}", server.name);
    let args = server.consul(consul, &["-server", "-bootstrap-expect=3", &node]);
    let mut command = Command::new(consul);
    command.args(&args[1..]).args(flags);
    server.spawn(command);
}

/// Returns a `-retry-join` flag for each of these servers.
pub fn retry_joins(servers: &[LocalServer]) -> Vec<String> {
    let flags = servers.iter().map(|it| format!("-retry-join={}", it.ip));
    flags.collect()
}

/// Rotates the servers so that the leader comes first.
pub fn sort_leader_first(servers: &mut [LocalServer]) {
    let leader = servers[0].until_leader();
    let at = servers.iter().position(|server| server.ip == leader);
    servers.rotate_left(at.unwrap());
}

/// Waits until each server has logged that it is ready since its latest start.
pub fn until_all_ready(servers: &[LocalServer]) {
    for server in servers {
        server.until_logged("Ready");
    }
}

/// Waits until a server is ready for the second time.
pub fn until_ready_again(server: &LocalServer) {
    server.until("a second Ready", || {
        (server.count("Ready") >= 2).then_some(())
    });
}

/// Forms a cluster of three servers with real agents. Returns the servers and their discovery
/// flags.
pub fn form_three_servers(consul: &Path) -> ([LocalServer; 3], [String; 2]) {
    let (mut servers, options) = three_servers();
    servers
        .iter_mut()
        .for_each(|server| start(server, consul, &options));
    until_all_ready(&servers);
    (servers, options)
}

/// Waits until the leader lists exactly this many voters, and this server has that configuration
/// too. A new server reports a leader before it has received any of the log.
#[track_caller]
pub fn until_voters(server: &LocalServer, voters: usize) {
    let agent = server.agent();
    server.until(&format!("{voters} voters"), || {
        agent.leader()?;
        let (listed, local) = (agent.voters()?, agent.local_voters()?);
        let is_same = BTreeSet::from_iter(ids(&listed)) == BTreeSet::from_iter(ids(&local));
        (listed.len() == voters && is_same).then_some(())
    });
}

/// Writes a KV entry, and waits until all of these servers have it.
#[track_caller]
pub fn put_on_all(servers: &[LocalServer], key: &str, value: &str) {
    servers[0].put(key, value);
    for server in servers {
        server.until(key, || server.agent().has_value(key, value).then_some(()));
    }
}

/// Waits until `convene check ready` succeeds.
pub fn until_ready(server: &LocalServer) {
    until_probe(server, "ready");
}

/// Waits until `convene check PROBE` succeeds.
pub fn until_probe(server: &LocalServer, probe: &str) {
    server.until(probe, || {
        let output = server.convene(["check", probe]).bounded_output().unwrap();
        output.status.success().then_some(())
    });
}

/// Creates a CA and a server certificate in `directory`.
pub fn create_certificates(consul: &Path, directory: &Path) {
    for args in [&["ca", "create"][..], &["cert", "create", "-server"]] {
        let created = Command::new(consul)
            .arg("tls")
            .args(args)
            .current_dir(directory)
            .bounded_output()
            .unwrap();
        assert!(created.status.success(), "{created:?}");
    }
}
