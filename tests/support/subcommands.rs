//! Helpers that run `convene init` and `convene recover`.

use crate::deadline::BoundedOutput;
use crate::server::LocalServer;
use std::process::Command;

/// Starts `convene init OPTIONS -- AGENT`.
pub fn spawn_init(server: &mut LocalServer, options: &[&str], agent: &[String]) {
    server.spawn(
        server.convene(
            ["init"]
                .iter()
                .chain(options)
                .copied()
                .chain(["--"])
                .chain(agent.iter().map(String::as_str)),
        ),
    );
}

/// Runs `convene init OPTIONS -- AGENT` to completion and returns the exit code.
pub fn init(server: &mut LocalServer, options: &[&str], agent: &[String]) -> i32 {
    spawn_init(server, options, agent);
    server.wait_for_exit()
}

/// Starts an agent with the config file that `convene init` rendered, as the agent container does.
pub fn start_agent(server: &mut LocalServer, agent: &[String]) {
    let rendered = server.data.join("convene/agent.json");
    let mut command = Command::new(&agent[0]);
    command
        .args(&agent[1..])
        .arg(format!("-config-file={}", rendered.display()));
    server.spawn(command);
}

/// Runs `convene recover`. Returns the exit code and the names of the failed preconditions.
pub fn recover(server: &LocalServer, arguments: &[&str]) -> (i32, Vec<String>) {
    let output = server
        .convene(["recover"].iter().chain(arguments))
        .bounded_output()
        .unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    println!(
        "{} {arguments:?}\n{text}{}",
        server.name,
        String::from_utf8_lossy(&output.stderr)
    );
    let refused = text
        .lines()
        .filter_map(|line| line.split_once(": NO, ")?.0.split_once(". "));
    (
        output.status.code().unwrap(),
        refused.map(|(_, name)| name.to_owned()).collect(),
    )
}

/// Returns the result that [`recover`] has when exactly these preconditions fail.
pub fn refused(names: &[&str]) -> (i32, Vec<String>) {
    (1, names.iter().map(|name| (*name).to_owned()).collect())
}
