//! Helpers that run `convene run` with a shell script in place of the Consul agent.

use crate::server::LocalServer;
use std::fs;
use std::process::Command;

/// Flags for a single-server cluster, whose agent starts without waiting for peers.
pub const SINGLE_SERVER: [&str; 2] = ["--expect=1", "--discover=static:127.0.0.1"];

/// Returns a server whose agent is this shell script.
pub fn fake(script: &str) -> LocalServer {
    let mut server = LocalServer::new("consul-server-0");
    server.fake_agent(script);
    server
}

/// Returns the command that starts a server's agent.
pub fn agent(server: &LocalServer) -> Vec<String> {
    vec![
        "consul".to_owned(),
        "agent".to_owned(),
        "-server".to_owned(),
        format!("-data-dir={}", server.data.display()),
    ]
}

/// A fake agent that runs until it gets SIGTERM.
pub const RUN_UNTIL_SIGTERM: &str = "trap 'exit 1' TERM; echo up; while :; do sleep 0.05; done";

/// Returns a server whose fake agent installs these signal `traps`, prints `up` and keeps running.
pub fn trapping(traps: &str) -> LocalServer {
    fake(&format!("{traps}; echo up; while :; do sleep 0.05; done"))
}

/// Returns the command that starts a server's agent, with extra flags.
pub fn agent_with(server: &LocalServer, flags: &[&str]) -> Vec<String> {
    let mut command = agent(server);
    command.extend(flags.iter().map(ToString::to_string));
    command
}

/// Starts a server with a fake agent, and waits until that agent has printed `up`.
pub fn run_fake(server: &mut LocalServer, options: &[&str]) {
    server.run(options, &agent(server));
    until_up(server);
}

pub fn until_up(server: &LocalServer) {
    until_printed(server, "up\n");
}

pub fn until_printed(server: &LocalServer, text: &str) {
    server.until(text, || server.output().contains(text).then_some(()));
}

/// Starts `unshare ARGS convene run OPTIONS -- AGENT`.
pub fn run_unshared(server: &mut LocalServer, args: &[&str], options: &[&str], agent: &[String]) {
    let run = server.convene([&["run"], options, &["--"]].concat());
    let variables = run
        .get_envs()
        .filter_map(|(name, value)| Some((name, value?)));
    let mut command = Command::new("unshare");
    command
        .args(args)
        .arg(run.get_program())
        .args(run.get_args())
        .args(agent)
        .env_clear()
        .envs(variables);
    server.spawn(command);
}

/// Writes a file into a server's data directory, creating parent directories as needed.
pub fn write_file(server: &LocalServer, name: &str, content: impl AsRef<[u8]>) {
    let path = server.data.join(name);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, content).unwrap();
}
