//! Tests real servers that start empty or with stale data while other servers are down.

use super::pods::TOKEN;
use nix::sys::signal::Signal;
use reqwest::Method;
use serde_json::{Value, json};
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use support::command::{consul_binary, repository, run};
use support::deadline::BoundedOutput;
use support::fake_agent::SINGLE_SERVER;
use support::http::request;
use support::kubernetes::Kubernetes;
use support::local_cluster::{
    create_certificates, put_on_all, sort_leader_first, start_plain, start_with, three_servers,
    until_all_ready, until_ready_again, until_voters,
};
use support::server::{LocalServer, new_ip};
use support::stateful_set::{
    LOCK, MARKER, STATEFUL_SET, delete, delete_all, form, formed, installed, marker_owners, scale,
    set_probe_timeout, start,
};
use support::subcommands::recover;

const GRACE_PERIOD: &str = "60s";

/// Deletes a server's Pod, waits until the server has stopped, and creates a new Pod.
fn replace_pod(kubernetes: &Kubernetes, server: &mut LocalServer) {
    delete(kubernetes, server);
    kubernetes.create_or_replace_pod(&server.name, server.ip);
}

/// Returns the KV keys in a server's local state, using a stale read. Omits the keys written by
/// `store_whole_state`.
fn keys(server: &LocalServer) -> Vec<String> {
    let keys = server.get("/v1/kv/?keys&stale");
    keys.as_array()
        .into_iter()
        .flatten()
        .filter_map(|key| key.as_str().map(str::to_owned))
        .filter(|key| !key.starts_with("whole/"))
        .collect()
}

/// Waits until this is the only key in a server's local state.
fn until_only_key(server: &LocalServer, key: &str) {
    server.until(key, || (keys(server) == [key]).then_some(()));
}

/// Kills a server and replaces its PVC with an empty one.
pub(super) fn lose_volume(kubernetes: &Kubernetes, server: &mut LocalServer) {
    server.kill();
    server.wipe();
    kubernetes.create_pvc(&server.name, &server.data);
}

#[test]
#[ignore = "needs consul"]
fn start_now_restores_the_node_id_of_an_empty_server() {
    let consul = consul_binary();
    let (kubernetes, [first, mut second, mut last]) = formed(&consul, GRACE_PERIOD);
    let state = first.store_whole_state();
    let id = fs::read(second.data.join("node-id")).unwrap();
    last.kill();
    lose_volume(&kubernetes, &mut second);
    first.until_no_leader();
    start(&mut second, &consul);
    second.until_logged("NoLeader");
    fs::write(second.data.join("convene/start-now"), "").unwrap();
    until_ready_again(&second);
    assert_eq!(fs::read(second.data.join("node-id")).unwrap(), id);
    assert!(kubernetes.events().contains(&"DataLost".to_owned()));
    second.assert_has(&state);
}

/// A recovery must assign a new cluster ID even if the Kubernetes API is failing when the server
/// starts. Otherwise the other servers could return with their data and elect their own leader.
#[test]
#[ignore = "needs consul"]
fn recovery_is_recorded_as_soon_as_the_api_responds() {
    let consul = consul_binary();
    let (kubernetes, [mut first, mut others @ ..]) = formed(&consul, GRACE_PERIOD);
    let id = || kubernetes.get(MARKER)["data"]["id"].clone();
    let before = id();
    others.iter_mut().for_each(LocalServer::kill);
    first.until_no_leader();
    let stopped = "--stopped=consul-server-1,consul-server-2";
    assert_eq!(recover(&first, &["--yes", stopped]), (0, vec![]));
    first.kill();
    kubernetes.fail("PUT", "configmaps", 500);
    start(&mut first, &consul);
    until_voters(&first, 1);
    assert_eq!(id(), before);
    kubernetes.clear_failures();
    first.until("the new ID", || (id() != before).then_some(()));
}

/// All servers are uninstalled and reinstalled with some volumes missing, so every per-Pod Service
/// has a new address.
#[test]
#[ignore = "needs consul"]
fn servers_with_lost_data_are_recognized_behind_new_services() {
    let consul = consul_binary();
    let (kubernetes, mut servers) = formed(&consul, GRACE_PERIOD);
    let names = servers.each_ref().map(|server| server.name.clone());
    servers[0].put("kept", "x");
    for lost in [1, 2] {
        servers.iter_mut().for_each(LocalServer::kill);
        for server in &mut servers[3 - lost..] {
            lose_volume(&kubernetes, server);
        }
        for server in &mut servers {
            server.ip = new_ip();
            let service = format!("services/{}", server.name);
            kubernetes.apply(&service, json!({"spec": {"clusterIPs": [server.ip]}}));
            kubernetes.create_or_replace_pod(&server.name, server.ip);
            start(server, &consul);
        }
        if lost == 2 {
            servers[1].until_logged("QuorumLost");
            fs::write(servers[1].data.join("convene/start-now"), "").unwrap();
        }
        for server in &servers {
            server.until_logged("Ready");
            server.until("all voters", || (server.voters() == names).then_some(()));
            until_only_key(server, "kept");
        }
    }
}

/// A stored state file can name the PVC at the data directory, even if the Raft log has its own.
#[test]
#[ignore = "needs consul"]
fn servers_with_a_pvc_for_the_raft_log_are_no_copies_after_an_upgrade() {
    let consul = consul_binary();
    let (kubernetes, mut servers) = formed(&consul, GRACE_PERIOD);
    put_on_all(&servers, "kept", "x");
    let recorded_pvc =
        |server: &LocalServer| server.json("convene/state.json")["claim_uid"].clone();
    let before = servers.each_ref().map(recorded_pvc);
    assert!(before.iter().all(Value::is_string), "{before:?}");
    servers.iter_mut().for_each(LocalServer::kill);

    let mut mounts = Vec::new();
    for server in &servers {
        mounts.push(json!({"name": "raft", "mountPath": server.data.join("raft")}));
        mounts.push(json!({"name": "data", "mountPath": server.data}));
        let claim = format!("persistentvolumeclaims/raft-{}", server.name);
        kubernetes.apply(&claim, json!({"metadata": {"uid": claim}}));
    }
    let pods = json!({"spec": {"containers": [{"name": "consul", "volumeMounts": mounts}]}});
    let templates = json!([{"metadata": {"name": "raft"}}, {"metadata": {"name": "data"}}]);
    let spec = json!({"template": pods, "volumeClaimTemplates": templates});
    kubernetes.apply(STATEFUL_SET, json!({"spec": spec}));
    servers.iter_mut().for_each(|server| start(server, &consul));
    until_all_ready(&servers);
    assert_eq!(servers.each_ref().map(recorded_pvc), before);
    for server in &servers {
        until_only_key(server, "kept");
        assert_eq!(server.logged("DataNotPersistent"), None);
    }
}

#[test]
#[ignore = "needs consul"]
fn volumes_moved_to_new_pvcs_elect_a_leader() {
    let consul = consul_binary();
    let (kubernetes, mut servers) = formed(&consul, GRACE_PERIOD);
    let state = servers[0].store_whole_state();
    put_on_all(&servers, "kept", "x");
    // Each server must have recorded its peers' PVCs.
    for server in &servers {
        server.until("all PVCs", || {
            let claims = server.json("convene/state.json")["claims"].clone();
            (claims.as_object()?.len() == 3).then_some(())
        });
    }
    servers.iter_mut().for_each(LocalServer::kill);
    // Two volumes move to new PVCs. They could also be stale copies, so the operator must decide.
    for server in &servers[1..] {
        kubernetes.create_pvc(&server.name, &server.data);
    }
    servers.iter_mut().for_each(|server| start(server, &consul));
    for server in &servers[1..] {
        server.until_logged("VolumeOutdated");
    }
    servers[0].until("the agent to start", || {
        (!servers[0].get("/v1/agent/self").is_null()).then_some(())
    });
    let others = format!("--stopped={},{}", servers[1].name, servers[2].name);
    assert_eq!(recover(&servers[0], &[&others]), (0, vec![]));
    for server in &servers[1..] {
        assert_eq!(recover(server, &["--moved", "--yes"]), (0, vec![]));
    }
    until_all_ready(&servers);
    servers.iter_mut().for_each(LocalServer::kill);

    // The volume claim template is renamed. The old PVCs remain, but are unused.
    let mounts: Vec<Value> = servers
        .iter()
        .map(|server| json!({"name": "storage", "mountPath": server.data}))
        .collect();
    let pods = json!({"spec": {"containers": [{"name": "consul", "volumeMounts": mounts}]}});
    let templates = json!([{"metadata": {"name": "storage"}}]);
    let spec = json!({"template": pods, "volumeClaimTemplates": templates});
    kubernetes.apply(STATEFUL_SET, json!({"spec": spec}));
    for server in &servers {
        let claim = format!("persistentvolumeclaims/storage-{}", server.name);
        kubernetes.apply(&claim, json!({"metadata": {"uid": claim}}));
    }
    servers.iter_mut().for_each(|server| start(server, &consul));
    for server in &servers {
        until_voters(server, 3);
        until_only_key(server, "kept");
        server.assert_has(&state);
        assert!(!server.data.join("convene/archive").exists());
    }
}

/// The first server has the latest write. Its volume is not mounted, so it looks empty too.
#[test]
#[ignore = "needs consul"]
fn late_mounted_volume_keeps_its_writes() {
    let consul = consul_binary();
    let (kubernetes, [mut first, mut second, mut last]) = formed(&consul, GRACE_PERIOD);
    last.kill();
    first.put("latest", "x");
    first.kill();
    lose_volume(&kubernetes, &mut second);
    // Only one PVC owns the marker, as when the marker is restored from a backup.
    let owners = kubernetes.get(MARKER)["metadata"]["ownerReferences"].clone();
    let single_owner = json!({"metadata": {"ownerReferences": [owners[2]]}});
    kubernetes.apply(MARKER, single_owner);
    fs::rename(&first.data, first.file("disk")).unwrap();
    fs::create_dir(&first.data).unwrap();
    for server in [&mut last, &mut second, &mut first] {
        start(server, &consul);
    }
    for server in [&second, &first] {
        server.until("two QuorumLost warnings", || {
            (server.count("QuorumLost") >= 2).then_some(())
        });
    }
    assert!(last.leader().is_none());
    first.kill();
    fs::remove_dir_all(&first.data).unwrap();
    fs::rename(first.file("disk"), &first.data).unwrap();
    start(&mut first, &consul);
    until_voters(&first, 3);
    until_only_key(&last, "latest");
}

#[test]
#[ignore = "needs consul"]
fn volume_of_an_earlier_cluster_is_archived() {
    let consul = consul_binary();
    let (kubernetes, [mut first, mut second, mut last]) = formed(&consul, GRACE_PERIOD);
    (0..20).for_each(|number| first.put(&format!("old-{number}"), "x"));
    scale(&kubernetes, 2);
    replace_pod(&kubernetes, &mut last);
    assert_eq!(
        marker_owners(&kubernetes),
        ["data-consul-server-0", "data-consul-server-1"]
    );
    for server in [&mut first, &mut second] {
        lose_volume(&kubernetes, server);
    }
    kubernetes.delete(MARKER);
    [&mut first, &mut second]
        .into_iter()
        .for_each(|server| start(server, &consul));
    for server in [&first, &second] {
        until_ready_again(server);
    }
    first.put("new", "x");
    scale(&kubernetes, 3);
    start(&mut last, &consul);
    until_voters(&first, 3);
    until_only_key(&last, "new");
}

#[test]
#[ignore = "needs consul"]
fn empty_server_waits_while_the_api_server_starts() {
    let consul = consul_binary();
    let (kubernetes, mut servers) = formed(&consul, GRACE_PERIOD);
    sort_leader_first(&mut servers);
    let [a, b, c] = &mut servers;
    c.kill();
    a.put("acknowledged", "x");
    [&mut *a, &mut *b].into_iter().for_each(LocalServer::kill);
    b.wipe();
    kubernetes.simulate_startup();
    start(b, &consul);
    b.until("the first API request", || {
        (kubernetes.failed_request_count() > 0).then_some(())
    });
    kubernetes.clear_failures();
    start(c, &consul);
    b.until("the server to wait", || {
        b.logged("ClusterMarkerExists")
            .or_else(|| b.logged("NoLeader"))
    });
    assert!(
        b.get("/v1/status/peers").is_null(),
        "the agent must not be running"
    );
    start(a, &consul);
    until_voters(a, 3);
    until_only_key(c, "acknowledged");
}

#[test]
#[ignore = "needs consul"]
fn server_removed_while_down_does_not_vote() {
    let consul = consul_binary();
    let (kubernetes, [first, mut second, mut last]) = formed(&consul, GRACE_PERIOD);
    last.kill();
    scale(&kubernetes, 1);
    replace_pod(&kubernetes, &mut second);
    until_voters(&first, 1);
    (0..200).for_each(|number| first.put(&number.to_string(), "x"));
    scale(&kubernetes, 3);
    // convene decides that the second server joins, then runs this wrapper, which holds the agent
    // back until the file `open` exists.
    let gate = "touch \"$0/waits\"; until [ -e \"$0/open\" ]; do sleep 0.05; done; exec \"$@\"";
    let directory = second.file("");
    let wrapper = ["sh", "-c", gate, directory.to_str().unwrap()]
        .map(str::to_owned)
        .to_vec();
    let command = [wrapper, second.consul(&consul, &["-server"])].concat();
    second.run(&[], &command);
    second.until("the server to start", || {
        second.file("waits").exists().then_some(())
    });
    first.signal_all(Signal::SIGSTOP);
    start(&mut last, &consul);
    let log = || {
        last.logged("VolumeOutdated").or_else(|| {
            last.log()
                .into_iter()
                .find(|line| line["rule"] == "Data" && last.leader().is_none())
        })
    };
    last.until("the start decision", log);
    fs::write(second.file("open"), "").unwrap();
    // An election takes two seconds. If the second and the last server could elect a leader without
    // the first one, they would do so now.
    std::thread::sleep(std::time::Duration::from_secs(4));
    first.signal_all(Signal::SIGCONT);
    until_voters(&first, 3);
    assert_eq!(keys(&first).len(), 200);
}

#[test]
#[ignore = "needs consul"]
fn servers_that_never_joined_form_a_cluster_under_convene() {
    let consul = consul_binary();
    let (mut servers, options) = three_servers();
    for server in &mut servers {
        start_plain(server, &consul, &[]);
        server.until("the agent to start", || {
            (server.get("/v1/status/peers") == json!([])).then_some(())
        });
        server.kill();
    }
    servers
        .iter_mut()
        .for_each(|server| support::local_cluster::start(server, &consul, &options));
    servers.iter().for_each(|server| until_voters(server, 3));
}

#[test]
#[ignore = "needs consul"]
fn stale_or_corrupt_server_metadata_does_not_block_the_start() {
    let consul = consul_binary();
    let mut server = LocalServer::new("consul-server-0");
    for metadata in ["", r#"{"last_seen_unix": 1}"#, ""] {
        support::local_cluster::start(&mut server, &consul, &SINGLE_SERVER.map(str::to_owned));
        server.until_logged("Ready");
        server.kill();
        fs::write(server.data.join("server_metadata.json"), metadata).unwrap();
    }
}

#[test]
#[ignore = "needs consul"]
fn ready_servers_disable_dead_server_cleanup_and_remove_scaled_down_voters() {
    let consul = consul_binary();
    let (kubernetes, [first, second, mut last]) = formed(&consul, GRACE_PERIOD);
    last.kill();
    // Turn on `CleanupDeadServers`, as a restored snapshot can do.
    let (path, address) = (
        "/v1/operator/autopilot/configuration",
        SocketAddr::new(first.ip, 8500),
    );
    let mut autopilot = first.until("a leader", || {
        Some(first.get(path)).filter(|found| found["CleanupDeadServers"] == false)
    });
    autopilot["CleanupDeadServers"] = json!(true);
    autopilot["MinQuorum"] = json!(3);
    first.until("the new setting", || {
        request(address, "PUT", path, &autopilot.to_string()).filter(|(status, _)| *status == 200)
    });

    // One of three servers is permanently lost, and a fourth one joins.
    let mut fourth = LocalServer::new("consul-server-3");
    kubernetes.create_or_replace_pod(&fourth.name, fourth.ip);
    kubernetes.apply(
        "services/consul-server-3",
        json!({"spec": {"clusterIPs": [fourth.ip]}}),
    );
    kubernetes.create_pvc(&fourth.name, &fourth.data);
    scale(&kubernetes, 4);
    start(fourth.in_kubernetes(&kubernetes), &consul);
    fourth.until_logged("Ready");
    first.until("the old setting", || {
        (first.get(path)["CleanupDeadServers"] == false).then_some(())
    });

    // Autopilot may not have removed the lost server yet. Two dead voters out of four would lose
    // quorum.
    let path = "/v1/agent/force-leave/consul-server-2";
    first.until("three voters", || {
        request(address, "PUT", path, "")?;
        (first.voters() == ["consul-server-0", "consul-server-1", "consul-server-3"]).then_some(())
    });

    // Scale down a server that is not running and so cannot leave.
    fourth.kill();
    scale(&kubernetes, 2);
    second.until("the removal of dead voters", || {
        (second.voters() == ["consul-server-0", "consul-server-1"]).then_some(())
    });
}

/// Returns the agent flag that enables ACLs. Only the management token has any permissions.
fn acls() -> String {
    format!(
        r#"-hcl=acl {{ enabled = true, default_policy = "deny", tokens {{ initial_management = "{TOKEN}" }} }}"#
    )
}

#[test]
#[ignore = "needs consul"]
fn autopilot_removes_dead_servers_where_convene_cannot() {
    let consul = consul_binary();
    let user_setting = "-hcl=autopilot { cleanup_dead_servers = true }";
    for (has_acls, has_token, has_tls, extra_flag, expected) in [
        (false, false, false, None, false),
        (false, false, false, Some(user_setting), true),
        (true, false, false, None, true),
        // convene sends its token to other servers only over TLS.
        (true, true, false, None, true),
        (true, true, true, None, false),
    ] {
        let (kubernetes, [mut server]) = installed(GRACE_PERIOD);
        // On a busy machine, the default of 4 s is not enough to record readiness.
        set_probe_timeout(&kubernetes, &server, 120);
        server.token = TOKEN;
        let mut command = server.consul(&consul, &["-server"]);
        command.extend(extra_flag.map(str::to_owned));
        command.extend(has_acls.then(acls));
        if has_token {
            server.set("CONSUL_HTTP_TOKEN", TOKEN);
        }
        if has_tls {
            create_certificates(&consul, &server.file(""));
            command.push(format!(
                r#"-hcl=tls {{ internal_rpc {{ verify_server_hostname = true, ca_file = "{0}/consul-agent-ca.pem", cert_file = "{0}/dc1-server-consul-0.pem", key_file = "{0}/dc1-server-consul-0-key.pem" }} }}"#,
                server.file("").display()
            ));
        }
        // Without `convene run`, the readiness probe changes the setting.
        for options in [&[][..], &["--exec"]] {
            server.run(options, &command);
            server.until("its readiness", || {
                let checked = server.convene(["check", "ready"]).bounded_output().unwrap();
                let is_recorded = server.json("convene/state.json")["restarting"] == false;
                (checked.status.success() && is_recorded).then_some(())
            });
            let case = (has_acls, has_token, has_tls, extra_flag, options);
            // Consul rejects every token for a moment after the election.
            server.until(&format!("{case:?}"), || {
                let autopilot = server.get("/v1/operator/autopilot/configuration");
                (autopilot["CleanupDeadServers"] == expected).then_some(())
            });
            server.kill();
        }
    }
}

#[test]
#[ignore = "needs consul"]
fn server_with_a_lost_disk_votes_again_with_acls_and_no_token() {
    let consul = consul_binary();
    let (kubernetes, mut servers) = installed::<3>(GRACE_PERIOD);
    form(&mut servers, &consul, &[&acls()]);
    let [.., last] = &mut servers;
    lose_volume(&kubernetes, last);
    start_with(last, &consul, &[], &[&acls()]);
    until_ready_again(last);
}

/// Copies a file or a directory tree.
pub fn copy(from: &Path, to: &Path) {
    run(Command::new("cp").arg("-a").args([from, to])).unwrap();
}

#[test]
#[ignore = "needs consul"]
fn restored_volumes_elect_a_leader() {
    let consul = consul_binary();
    let (kubernetes, mut servers) = formed(&consul, GRACE_PERIOD);
    let state = servers[0].store_whole_state();
    put_on_all(&servers, "saved", "x");
    servers.iter_mut().for_each(LocalServer::kill);
    for server in &servers {
        copy(&server.data, &server.file("backup"));
    }
    for has_new_claims in [false, true] {
        servers.iter_mut().for_each(|server| start(server, &consul));
        until_all_ready(&servers);
        put_on_all(&servers, "later", "x");
        servers.iter_mut().for_each(LocalServer::kill);
        for server in &servers {
            fs::remove_dir_all(&server.data).unwrap();
            copy(&server.file("backup"), &server.data);
            if has_new_claims {
                kubernetes.create_pvc(&server.name, &server.data);
            }
        }
        servers.iter_mut().for_each(|server| start(server, &consul));
        until_all_ready(&servers);
        for server in &servers {
            until_voters(server, 3);
            until_only_key(server, "saved");
            server.assert_has(&state);
        }
        servers.iter_mut().for_each(LocalServer::kill);
    }
}

#[test]
#[ignore = "needs consul"]
fn session_without_a_node_check_survives_a_killed_server() {
    let consul = consul_binary();
    let (_kubernetes, [first, _second, mut last]) = formed(&consul, GRACE_PERIOD);
    // Consul rejects a session with a node check until the leader has registered that check.
    let create = |body: &str| {
        let session = last.until("a session", || {
            last.agent()
                .request_json(Method::PUT, "/v1/session/create", body)
        });
        session["ID"].clone()
    };
    let (kept, lost) = (create(r#"{"NodeChecks": [], "TTL": "600s"}"#), create("{}"));
    last.kill();
    let remaining = first.until("the other session's invalidation", || {
        // Without a consistent read, a new leader could respond before it has applied its whole
        // log.
        let sessions = first.get("/v1/session/list?consistent");
        let ids = Vec::from_iter(
            sessions
                .as_array()?
                .iter()
                .map(|session| session["ID"].clone()),
        );
        (!ids.contains(&lost)).then_some(ids)
    });
    assert!(remaining.contains(&kept), "{remaining:?}");
}

/// convene must still read the state written by earlier versions. Each `format-…` fixture holds one
/// version's volume, cluster marker and restart lock.
#[test]
#[ignore = "needs consul"]
fn earlier_state_formats_load_without_loss() {
    let consul = consul_binary();
    for format in ["format-1", "format-2", "format-3"] {
        assert_format_loads(&consul, format);
    }
}

/// The sample marker was written after the sample volume had run on, so that volume is reverted.
#[test]
#[ignore = "needs consul"]
fn stored_log_position_is_read() {
    let (kubernetes, mut server) = install_sample("format-3", "marker-with-logs.json");
    start(&mut server, &consul_binary());
    server.until_logged("Ready");
    assert_eq!(
        (keys(&server), server.count("DataLost")),
        (vec!["kept".to_owned()], 1)
    );
    assert!(kubernetes.events().contains(&"DataLost".to_owned()));
}

fn sample(format: &str, name: &str) -> PathBuf {
    repository().join("tests/fixtures").join(format).join(name)
}

fn sample_json(format: &str, name: &str) -> Value {
    serde_json::from_slice(&fs::read(sample(format, name)).unwrap()).unwrap()
}

/// Returns a stopped server with the volume and the lock of a sample, and this marker.
fn install_sample(format: &str, marker: &str) -> (Kubernetes, LocalServer) {
    let (kubernetes, [server]) = installed(GRACE_PERIOD);
    copy(&sample(format, "volume/."), &server.data);
    kubernetes.apply(
        "persistentvolumeclaims/data-consul-server-0",
        json!({"metadata": {"uid": server.json("convene/state.json")["claim_uid"]}}),
    );
    kubernetes.apply(MARKER, sample_json(format, marker));
    kubernetes.apply(LOCK, sample_json(format, "lease.json"));
    (kubernetes, server)
}

fn assert_format_loads(consul: &Path, format: &str) {
    let json = |name: &str| sample_json(format, name);
    let (kubernetes, mut server) = install_sample(format, "marker.json");
    let old = server.json("convene/state.json");
    start(&mut server, consul);
    server.until_logged("Ready");
    assert_eq!(keys(&server), ["kept"], "{format}");
    assert!(!server.data.join("convene/archive").exists());
    let marker = kubernetes.get(MARKER);
    assert_eq!(marker["data"]["formed"], "true", "{format}");
    assert_eq!(
        marker["metadata"]["ownerReferences"],
        json("marker.json")["metadata"]["ownerReferences"]
    );
    // The last release reads these fields after a rollback.
    for field in ["id", "generations", "claims", "node_ids"] {
        let before = &json("marker.json")["data"][field];
        assert!(
            before.is_null() || marker["data"][field] == *before,
            "{field}"
        );
    }
    assert_eq!(
        kubernetes.get(LOCK)["spec"],
        json("lease.json")["spec"],
        "another server holds the lock"
    );
    for field in ["node_name", "claim_uid", "in_cluster"] {
        assert!(!old[field].is_null(), "{field}");
        assert_eq!(
            server.json("convene/state.json")[field],
            old[field],
            "{field}"
        );
    }
}

#[test]
#[ignore = "needs consul"]
fn scale_to_one_during_a_full_restart_keeps_a_leader() {
    let consul = consul_binary();
    let (kubernetes, mut servers) = formed(&consul, GRACE_PERIOD);
    servers[0].put("a", "x");
    // Scale to one server and replace all Pods at the same time, as a single `kubectl apply` can.
    scale(&kubernetes, 1);
    delete_all(&kubernetes, &mut servers);
    let [first, ..] = &mut servers;
    kubernetes.create_or_replace_pod(&first.name, first.ip);
    start(first, &consul);
    until_voters(first, 1);
    until_only_key(first, "a");
}

/// Returns three servers at their Pod IPs that have the key `a`.
fn formed_without_services() -> (Kubernetes, [LocalServer; 3]) {
    let (kubernetes, mut servers) = installed::<3>("120s");
    for server in &servers {
        kubernetes.delete(&format!("services/{}", server.name));
    }
    form(&mut servers, &consul_binary(), &[]);
    put_on_all(&servers, "a", "x");
    (kubernetes, servers)
}

#[test]
#[ignore = "needs consul"]
fn server_at_its_pod_ip_outlasts_those_that_the_same_update_scales_down() {
    let (kubernetes, [mut first, mut others @ ..]) = formed_without_services();
    scale(&kubernetes, 1);
    kubernetes.terminate(&first.name);
    first.signal(Signal::SIGTERM);
    assert_eq!(
        first.until_logged("ShutdownDelayed")["waiting_for"],
        "OtherLeave"
    );
    delete_all(&kubernetes, &mut others);
    assert_eq!((first.wait_for_exit(), first.count("Left")), (0, 0));
    first.ip = new_ip();
    kubernetes.create_or_replace_pod(&first.name, first.ip);
    start(&mut first, &consul_binary());
    until_voters(&first, 1);
    until_only_key(&first, "a");
}

#[test]
#[ignore = "needs consul"]
fn server_without_a_token_finds_the_scaled_down_ones_in_gossip() {
    let (kubernetes, mut servers) = installed::<2>("120s");
    for server in &servers {
        kubernetes.delete(&format!("services/{}", server.name));
    }
    let acls = r#"-hcl=acl { enabled = true, default_policy = "deny" }"#;
    form(&mut servers, &consul_binary(), &[acls]);
    scale(&kubernetes, 1);
    kubernetes.terminate(&servers[0].name);
    servers[0].signal(Signal::SIGTERM);
    assert_eq!(
        servers[0].until_logged("ShutdownDelayed")["waiting_for"],
        "OtherLeave"
    );
    delete(&kubernetes, &mut servers[1]);
    assert_eq!(servers[0].wait_for_exit(), 0);
    assert_eq!(servers.each_ref().map(|it| it.count("Left")), [0, 1]);
}

#[test]
#[ignore = "needs consul"]
fn scaled_down_last_voter_waits_for_a_server_that_was_drained() {
    let (kubernetes, [mut first, mut second, mut last]) = formed_without_services();
    delete(&kubernetes, &mut first);
    // The others would otherwise wait a minute for the lock of the drained server.
    kubernetes.delete(LOCK);
    scale(&kubernetes, 1);
    delete(&kubernetes, &mut last);
    kubernetes.terminate(&second.name);
    second.signal(Signal::SIGTERM);
    assert_eq!(
        second.until_logged("ShutdownDelayed")["waiting_for"],
        "RemainingServer"
    );
    kubernetes.create_or_replace_pod(&first.name, first.ip);
    start(&mut first, &consul_binary());
    assert_eq!((second.wait_for_exit(), second.count("Left")), (0, 1));
    until_voters(&first, 1);
    until_only_key(&first, "a");
}

/// If all servers left at the same time, the last voters could not be removed from the cluster, yet
/// they would consider their own data stale.
#[test]
#[ignore = "needs consul"]
fn servers_without_services_elect_a_leader_after_a_simultaneous_restart() {
    let consul = consul_binary();
    // The grace period is too short for sequential restarts.
    let (kubernetes, mut servers) = installed::<3>("20s");
    for server in &servers {
        kubernetes.delete(&format!("services/{}", server.name));
    }
    form(&mut servers, &consul, &[]);
    servers[0].put("a", "x");
    std::thread::scope(|scope| {
        for server in &mut servers {
            scope.spawn(|| {
                replace_pod(&kubernetes, server);
                start(server, &consul);
            });
        }
    });
    for server in &servers {
        until_voters(server, 3);
        until_only_key(server, "a");
    }
}
