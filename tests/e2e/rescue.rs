//! Tests `convene rescue` on servers that run without convene.

use crate::support::Servers;
use reqwest::Method;
use serde_json::json;
use std::process::Command;

const MANIFEST: &str = include_str!("plain.yaml");

/// Starts the servers, and writes a key.
fn start() -> Servers {
    let servers = Servers::new(&[]);
    let image = std::env::var("CONSUL_IMAGE").unwrap();
    let file = servers.directory.path().join("consul.yaml");
    std::fs::write(&file, MANIFEST.replace("CONSUL_IMAGE", &image)).unwrap();
    servers.kubectl(&format!("apply -f {}", file.display()));
    servers.formed(3);
    servers.ask_any(Method::PUT, "/v1/kv/before", "x");
    servers
}

/// Waits until no server has a leader, and then rescues the cluster.
fn rescue(servers: &Servers) {
    servers.wait_for("the loss of the leader", || {
        let leader = |ip| servers.ask(Method::GET, ip, "/v1/status/leader", "");
        let leaders: Vec<_> = servers.addresses().into_iter().map(leader).collect();
        !leaders.is_empty() && leaders.iter().all(|leader| *leader == Some(json!("")))
    });
    let rescued = Command::new(env!("CARGO_BIN_EXE_convene"))
        .args(["rescue", "--yes", "--namespace", &servers.namespace])
        .current_dir(servers.directory.path())
        .output()
        .unwrap();
    assert!(rescued.status.success(), "{rescued:?}");
    servers.all_vote(3);
    let key = servers.ask_any(Method::GET, "/v1/kv/before", "");
    assert_eq!(key[0]["Key"], "before");
}

#[test]
fn after_the_loss_of_two_disks_the_third_one_leads_and_its_archive_fills_a_new_cluster() {
    let servers = start();
    servers.kubectl("delete pvc data-consul-1 data-consul-2 --wait=false");
    servers.kubectl("delete pod consul-1 consul-2 --force --grace-period=0");
    rescue(&servers);

    servers.kubectl("delete pvc --all --wait=false");
    servers.kubectl("delete pod --all --force --grace-period=0");
    servers.formed(3);
    servers.ask_any(Method::PUT, "/v1/kv/new", "x");
    assert_eq!(
        servers.ask_any(Method::GET, "/v1/kv/?keys", ""),
        json!(["new"])
    );
    let directory = servers.directory.path();
    let mut files = std::fs::read_dir(directory).unwrap().flatten();
    let archive = files
        .find_map(|it| Some(it.path().join("consul-0.tar")).filter(|file| file.exists()))
        .unwrap();
    std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_convene"), directory.join("convene")).unwrap();
    let variables = [("ARCHIVE", archive.to_str().unwrap())];
    servers
        .run_commands_with("runbook.md", "Use saved data", &variables)
        .unwrap();
    assert_eq!(
        servers.ask_any(Method::GET, "/v1/kv/?keys", ""),
        json!(["before"])
    );
}

#[test]
fn servers_that_were_scaled_away_long_ago_return_with_their_data() {
    let servers = start();
    // After a week, Consul refuses to start, and advises to delete the data.
    let old = r#"echo '{"last_seen_unix":1700000000}' >/consul/data/server_metadata.json"#;
    for server in ["consul-1", "consul-2"] {
        servers
            .try_kubectl(&["exec", server, "--", "sh", "-c", old])
            .unwrap();
    }
    servers.kubectl("scale statefulset/consul --replicas=1");
    rescue(&servers);
}
