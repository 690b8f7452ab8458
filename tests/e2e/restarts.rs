//! Tests that the cluster keeps working, for every reason that Kubernetes has to stop a server.

use crate::support::{SERVERS, Servers, Voter, Writes, is_ready};
use serde_json::{Value, json};
use std::process::Command;

/// Disturbs the servers while a client writes. Asserts that the same servers vote afterwards.
fn disturb(
    servers: &Servers,
    before: &[Voter],
    what: &str,
    disturb: impl Fn(&Servers) + Sync,
) -> Writes {
    eprintln!("{what}");
    let mut after = Vec::new();
    let writes = servers.under_writes(|| {
        disturb(servers);
        after = servers.formed(3);
    });
    assert_eq!(after, before, "{what}");
    writes
}

/// Evicts two servers. Kubernetes allows the second eviction only when the first server has
/// returned.
fn drain(servers: &Servers) {
    let evict = |name: &str| {
        let file = servers.directory.path().join(name);
        let eviction =
            json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}});
        std::fs::write(&file, eviction.to_string()).unwrap();
        let path = format!(
            "/api/v1/namespaces/{}/pods/{name}/eviction",
            servers.namespace
        );
        servers.try_kubectl(&["create", "--raw", &path, "-f", file.to_str().unwrap()])
    };
    let first = || servers.get("pod consul-server-0").remove(0);
    let before = first();
    // Kubernetes counts the server that became ready last only after a moment.
    servers.wait_for("the first eviction", || evict("consul-server-0").is_ok());
    // On a slow machine, the first server may be back already.
    if let Err(refused) = evict("consul-server-1") {
        assert!(refused.contains("disruption budget"), "{refused}");
        servers.wait_for("the second eviction", || evict("consul-server-1").is_ok());
    }
    let after = first();
    assert_ne!(after["metadata"]["uid"], before["metadata"]["uid"]);
    assert!(is_ready(&after), "{after}");
}

/// Kills all agents at once, and waits until Kubernetes has restarted their containers.
fn kill_agents(servers: &Servers) {
    let kill = |number: u8| {
        let pod = format!("consul-server-{number}");
        let mut kubectl = Command::new("kubectl");
        kubectl.args(["-n", &servers.namespace, "exec", &pod, "-c", "consul"]);
        kubectl
            .args(["--", "killall", "-9", "consul"])
            .spawn()
            .unwrap()
    };
    let killed: Vec<_> = (0..3).map(kill).collect();
    killed.into_iter().for_each(|mut killed| _ = killed.wait());
    servers.wait_for("restarted containers", || {
        let pods = servers.pods(SERVERS);
        pods.iter()
            .all(|pod| pod["status"]["containerStatuses"][0]["restartCount"] == 1)
    });
}

/// Stops the servers of one cluster for every reason that Kubernetes has. A planned stop must not
/// be noticed. After a crash, nothing may be lost.
#[test]
fn whatever_stops_the_servers_they_stay_one_cluster() {
    let (servers, before) = Servers::formed_with(&[]);
    let delete = format!("delete pod -l {SERVERS}");
    disturb(&servers, &before, "a rollout", |servers| {
        servers.kubectl("rollout restart statefulset/consul-server");
    })
    .assert_steady();
    disturb(&servers, &before, "all Pods deleted", |servers| {
        servers.kubectl(&delete);
    })
    .assert_steady();
    disturb(&servers, &before, "a drain", drain).assert_steady();
    disturb(&servers, &before, "all agents killed", kill_agents).assert_kept();
    disturb(&servers, &before, "all Pods deleted by force", |servers| {
        servers.kubectl(&format!("{delete} --force --grace-period=0"));
    })
    .assert_kept();
}

#[test]
fn replicas_alone_scale_a_cluster() {
    // Five servers run on three nodes here, so they need the component `one-node`.
    let (servers, three) = Servers::formed_with(&["one-node"]);
    let writes = servers.under_writes(|| {
        for count in [5, 3, 1, 3] {
            servers.kubectl(&format!(
                "scale statefulset consul-server --replicas={count}"
            ));
            let voters = servers.formed(count);
            let same = count.min(3);
            assert_eq!(voters[..same], three[..same]);
            let pods = servers.pods(SERVERS);
            let on_node = |node: &Value| {
                pods.iter()
                    .filter(|pod| pod["spec"]["nodeName"] == *node)
                    .count()
            };
            assert!(
                count < 5
                    || pods
                        .iter()
                        .all(|pod| on_node(&pod["spec"]["nodeName"]) <= 2)
            );
        }
    });
    writes.assert_kept();
    let events = servers.get("events --field-selector reason=Left");
    let mut left: Vec<&str> = events
        .iter()
        .filter_map(|event| event["involvedObject"]["name"].as_str())
        .collect();
    left.sort_unstable();
    assert_eq!(
        left,
        [
            "consul-server-1",
            "consul-server-2",
            "consul-server-3",
            "consul-server-4"
        ]
    );
}
