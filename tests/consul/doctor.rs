//! Tests that the recovery that `convene doctor` recommends works on servers without convene.

use crate::common::cluster::until_voters;
use crate::common::commands::recover;
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use support::command::consul_binary;
use support::kubernetes::Kubernetes;
use support::server::{LocalServer, new_ip};

/// Starts Consul without convene, under a parent process that stands in for the image's dumb-init.
fn start(server: &mut LocalServer, consul: &Path, join: &[String]) {
    let name = format!("-node={}", server.name);
    let mut options = vec!["-server", "-bootstrap-expect=3", &name];
    options.extend(join.iter().map(String::as_str));
    let mut command = Command::new("sh");
    command.args(["-c", r#""$@"; exit 3"#, "init"]);
    command.args(server.consul(consul, &options));
    server.spawn(command);
}

/// Users who don't run convene copy the binary into the container for the recovery.
#[test]
#[ignore = "needs consul"]
fn recover_works_on_servers_without_convene() {
    let consul = consul_binary();
    let kubernetes = Kubernetes::start(SocketAddr::new(new_ip(), 6443));
    // Such servers have no RBAC permissions.
    ["GET", "POST", "PUT", "PATCH"]
        .into_iter()
        .for_each(|method| kubernetes.fail(method, "", 403));
    let mut servers = [0, 1, 2].map(|number| LocalServer::new(&format!("consul-server-{number}")));
    let join = servers
        .each_ref()
        .map(|server| format!("-retry-join={}", server.ip));
    for server in &mut servers {
        server.in_kubernetes(&kubernetes);
        start(server, &consul, &join);
    }
    until_voters(&servers[0], 3);
    let [first, lost @ ..] = &mut servers;
    first.put("before", "x");
    for server in lost.iter_mut() {
        server.kill();
        server.wipe();
    }
    first.until_no_leader();
    let names = "--stopped=consul-server-1,consul-server-2";
    assert_eq!(recover(first, &["--yes", names]), (0, vec![]));
    assert_eq!(
        first.wait_for_exit(),
        3,
        "recover must have terminated the agent"
    );
    assert_eq!(
        recover(first, &["--yes", names]),
        (0, vec![]),
        "recover is idempotent"
    );

    // Without the agent and convene's state, only the Raft files show that this volume has data.
    fs::remove_file(first.data.join("raft/peers.json")).unwrap();
    fs::remove_dir_all(first.data.join("convene")).unwrap();
    let addresses = format!("--stopped={},{}", lost[0].ip, lost[1].ip);
    assert_eq!(recover(first, &["--yes", &addresses]), (0, vec![]));
    start(first, &consul, &join);
    lost.iter_mut()
        .for_each(|server| start(server, &consul, &join));
    until_voters(first, 3);
    first.until_key("before");
}
