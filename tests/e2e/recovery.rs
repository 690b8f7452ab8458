//! Tests the steps of `docs/recovery.md`: for lost volumes, and for servers that return with old
//! data.

use crate::support::{SERVERS, Servers, Voter};
use reqwest::Method;
use serde_json::{Value, json};
use std::net::SocketAddr;

/// Applies `deploy/recover` for one server. Returns the exit code, and the preconditions that do
/// not hold.
fn recover(servers: &Servers, server: &str, arguments: &[&str]) -> (i64, Vec<String>) {
    let replace = |path: &str, value: Value| json!({"op": "replace", "path": path, "value": value});
    let patch = json!([
        replace(
            "/spec/containers/0/args",
            json!([&["recover"], arguments].concat())
        ),
        replace("/spec/containers/0/env/0/value", json!(server)),
        replace(
            "/spec/volumes/0/persistentVolumeClaim/claimName",
            json!(format!("data-{server}"))
        ),
    ]);
    servers.apply(
        "recover",
        json!([{"target": {"kind": "Pod"}, "patch": patch.to_string()}]),
    );
    let mut code = None;
    servers.wait_for("the recovery", || {
        let pod = servers.get("pod convene-recover").remove(0);
        code = pod["status"]["containerStatuses"][0]["state"]["terminated"]["exitCode"].as_i64();
        code.is_some()
    });
    let log = servers.kubectl("logs convene-recover");
    servers.kubectl("delete pod convene-recover");
    println!("{server} {arguments:?}\n{log}");
    let refused = log
        .lines()
        .filter_map(|line| line.split_once(": NO, ")?.0.split_once(". "));
    (
        code.unwrap(),
        refused.map(|(_, name)| name.to_owned()).collect(),
    )
}

fn scale(servers: &Servers, replicas: usize) {
    servers.kubectl(&format!(
        "scale statefulset consul-server --replicas={replicas}"
    ));
    servers.wait_for("the Pods", || servers.pods(SERVERS).len() == replicas);
}

fn put(servers: &Servers, key: &str) {
    assert_eq!(
        servers.ask_any(Method::PUT, &format!("/v1/kv/{key}"), "x"),
        json!(true)
    );
}

fn keys(servers: &Servers) -> Value {
    servers.ask_any(Method::GET, "/v1/kv/?keys&consistent", "")
}

fn ids(voters: &[Voter]) -> Vec<&str> {
    voters.iter().map(|voter| voter.id.as_str()).collect()
}

/// First, the claims of two servers are deleted, so the cluster returns by itself. Then the same data
/// is lost under claims that still exist, so a person must decide.
#[test]
fn a_server_with_data_leads_when_the_others_lost_theirs() {
    let (servers, before) = Servers::formed_with(&[]);
    put(&servers, "kept");
    let delete =
        || servers.kubectl("delete pod consul-server-1 consul-server-2 --force --grace-period=0");
    let are_whole = || {
        let after = servers.formed(3);
        assert_eq!(after[0], before[0]);
        assert_eq!(keys(&servers), json!(["kept"]));
        after
    };
    servers.kubectl("delete pvc data-consul-server-1 data-consul-server-2 --wait=false");
    delete();
    let after = are_whole();
    let events = servers.get("events --field-selector=reason=DataLost");
    assert!(!events.is_empty());

    for server in &after[1..] {
        servers.wipe(&server.name);
    }
    delete();
    // Only this loss lasts, so that a test can wait for it. Ask Raft for the server's state: a
    // candidate can still name its old leader.
    servers.wait_for("the loss of the leader", || {
        let agent = servers.ask(Method::GET, after[0].ip, "/v1/agent/self", "");
        agent.is_some_and(|agent| agent["Stats"]["raft"]["state"] == "Candidate")
    });
    // The last command can end with an error, since the restart of the container closes the
    // connection.
    servers.wait_for("the last command", || {
        let ended = servers.run_commands("recovery.md", "Recover by hand");
        println!("{ended:?}");
        ended.map_or_else(|error| error.contains(" --yes"), |()| true)
    });
    let last = are_whole();
    assert!(
        ids(&last)[1..].iter().all(|id| !ids(&after).contains(id)),
        "{last:?}"
    );
}

#[test]
fn who_was_given_up_returns_as_an_empty_server_and_a_late_recovery_is_void() {
    let (servers, before) = Servers::formed_with(&[]);
    put(&servers, "before");
    servers.customize("recover", json!([]));
    servers
        .run_commands("recovery.md", "The server's own container does not run")
        .unwrap();
    assert_eq!(servers.formed(3), before);
    scale(&servers, 0);
    assert_eq!(
        recover(&servers, "consul-server-0", &["--yes"]),
        (1, vec!["OthersKnown".to_owned()])
    );
    let stopped = format!("--stopped={},{}", before[1].name, before[2].name);
    assert_eq!(
        recover(&servers, "consul-server-0", &[&stopped, "--yes"]),
        (0, vec![])
    );
    scale(&servers, 1);
    servers.formed(1);
    put(&servers, "after");
    // The two servers that return were a majority of the old cluster. With their old data, they
    // could elect a leader of their own.
    scale(&servers, 3);
    let after = servers.formed(3);
    assert_eq!(after[0], before[0]);
    assert!(
        after[1..]
            .iter()
            .zip(&before[1..])
            .all(|(new, old)| new.id != old.id),
        "{after:?}"
    );
    assert_eq!(keys(&servers), json!(["after", "before"]));

    let alone = json!([{"id": after[2].id, "address": SocketAddr::new(after[2].ip, 8300)}]);
    let write = format!("echo '{alone}' >/consul/data/raft/peers.json");
    servers
        .try_kubectl(&[
            "exec",
            "consul-server-2",
            "-c",
            "consul",
            "--",
            "sh",
            "-c",
            &write,
        ])
        .unwrap();
    servers.kubectl("delete pod consul-server-2");
    assert_eq!(servers.formed(3), after);
    servers.kubectl("exec consul-server-2 -c consul -- ls /consul/data/raft/peers.json.void");
}
