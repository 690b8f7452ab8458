//! Helpers that start Consul servers and wait for them to form a cluster.

use std::path::Path;
use std::process::Command;
use support::server::LocalServer;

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
    let leader = servers[0].until("a leader", || servers[0].leader());
    let at = servers.iter().position(|server| server.ip == leader);
    servers.rotate_left(at.unwrap());
}

/// Waits until each server has logged that it is ready.
pub fn until_all_ready(servers: &[LocalServer]) {
    for server in servers {
        server.until_logged("Ready");
    }
}

/// Waits until a server is ready for the second time.
pub fn until_ready_again(server: &LocalServer) {
    server.until("a second Ready", || {
        (server.count("Ready") == 2).then_some(())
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

/// Waits until a server reports a leader and exactly this many voters.
pub fn until_voters(server: &LocalServer, voters: usize) {
    server.until(&format!("{voters} voters"), || {
        (server.leader().is_some() && server.voters().len() == voters).then_some(())
    });
}

/// Waits until `convene check ready` succeeds.
pub fn until_ready(server: &LocalServer) {
    until_probe(server, "ready");
}

/// Waits until `convene check PROBE` succeeds.
pub fn until_probe(server: &LocalServer, probe: &str) {
    server.until(probe, || {
        let output = server.convene(["check", probe]).output().unwrap();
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
            .output()
            .unwrap();
        assert!(created.status.success(), "{created:?}");
    }
}
