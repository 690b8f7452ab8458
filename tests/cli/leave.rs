//! Tests `convene leave`, which shuts a server down in a preStop hook.

use serde_json::{Value, json};
use std::net::SocketAddr;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex};
use support::fake_agent::{SINGLE_SERVER, agent, fake, write_file};
use support::http::serve;
use support::mock_agent::{healthy, serve_agent};
use support::rpc::{serve_peer, serve_peer_until, serve_peer_while};
use support::server::{LocalServer, new_ip};
use support::stateful_set::{api, single_server};
use support::subcommands::init;

/// Starts a mock agent, and returns a live list of the paths of its non-GET requests.
fn serve_recording(address: SocketAddr, responses: Value) -> Arc<Mutex<Vec<String>>> {
    let changes = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&changes);
    serve(address, move |request| {
        if request.method != "GET" {
            seen.lock().unwrap().push(request.path.clone());
        }
        Some((200, responses[&request.path].clone()))
    });
    changes
}

#[test]
fn leave_is_not_sent_to_another_servers_agent() {
    let mut server = LocalServer::new("consul-server-0");
    let address = SocketAddr::new(server.ip, 8500);
    let mut responses = healthy(&server);
    responses["/v1/agent/self"]["Config"]["NodeName"] = json!("consul-server-1");
    let changes = serve_recording(address, responses);
    server.set("CONSUL_HTTP_ADDR", &address.to_string());
    server.spawn(server.convene(["leave", "--leave=always"]));
    assert_eq!(server.wait_for_exit(), 64, "{}", server.output());
    server.until_logged("AgentNotLocal");
    assert!(changes.lock().unwrap().is_empty(), "{changes:?}");
}

#[test]
fn client_leaves_in_its_hook() {
    let mut client = fake("");
    client.in_namespace("demo");
    let args = [
        format!("-data-dir={}", client.data.display()),
        format!("-client={}", client.ip),
    ];
    let command = [&["consul".to_owned(), "agent".to_owned()], &args[..]].concat();
    assert_eq!(init(&mut client, &[], &command), 0);
    let mut responses = healthy(&client);
    responses["/v1/agent/self"]["Config"]["NodeName"] = json!(client.name);
    responses["/v1/agent/self"]["DebugConfig"] = json!({"LeaveOnTerm": true});
    let changes = serve_recording(SocketAddr::new(client.ip, 8500), responses);
    client.spawn(client.convene(["leave"]));
    assert_eq!(client.wait_for_exit(), 0, "{}", client.output());
    assert_eq!(*changes.lock().unwrap(), ["/v1/agent/leave"]);
}

/// Both servers leave at the same time, and the other one is removed first. It can learn that only
/// from this server. Once it has exited, further waiting would only delay the next Pod.
#[test]
fn last_server_waits_only_until_its_peer_has_exited() {
    const ROUNDS: usize = 3;
    let mut server = LocalServer::new("consul-server-0");
    let other = new_ip();
    let [own, others] = [server.ip, other].map(|ip| format!("{ip}:8300"));
    let leave_requested = Arc::new(AtomicBool::new(false));
    let rounds = Arc::new(AtomicUsize::new(0));
    let (is_last, counted) = (Arc::clone(&leave_requested), Arc::clone(&rounds));
    serve_peer_while(
        other,
        json!({"/v1/status/leader": own, "/v1/status/peers": [own]}),
        move || !is_last.load(SeqCst) || counted.fetch_add(1, SeqCst) < ROUNDS,
    );
    let responses = healthy(&server);
    let address = SocketAddr::new(server.ip, 8500);
    serve(address, move |request| match request.path.as_str() {
        "/v1/agent/leave" => {
            leave_requested.store(true, SeqCst);
            Some((200, Value::Null))
        }
        "/v1/status/peers" if !leave_requested.load(SeqCst) => Some((200, json!([own, others]))),
        "/v1/operator/raft/configuration" => Some((403, json!("Permission denied"))),
        path => Some((200, responses[path].clone())),
    });
    server.set("CONSUL_HTTP_ADDR", &address.to_string());
    server.spawn(server.convene(["leave", "--leave=always", "--grace-period=1h"]));
    assert_eq!(server.wait_for_exit(), 0, "{}", server.output());
    server.until_logged("Stopping");
    assert!(rounds.load(SeqCst) > ROUNDS);
}

/// The first request can arrive during an election, for example after the leader has lost its
/// lease.
#[test]
fn server_retries_its_removal_while_peers_still_list_it() {
    let mut server = LocalServer::new("consul-server-0");
    let other = new_ip();
    let [own, others] = [server.ip, other].map(|ip| format!("{ip}:8300"));
    let mut responses = healthy(&server);
    responses["/v1/status/leader"] = json!(others);
    responses["/v1/status/peers"] = json!([own, others]);
    responses["/v1/operator/raft/configuration"] = Value::Null;
    // The peer rejects every removal request.
    serve_peer(other, responses.clone());
    let address = SocketAddr::new(server.ip, 8500);
    serve_agent(address, responses);
    server.set("CONSUL_HTTP_ADDR", &address.to_string());
    server.spawn(server.convene(["leave", "--leave=always", "--grace-period=1h"]));
    server.until("a second request", || {
        let log = server.log();
        let refused = log.iter().filter(|line| line["peer"] == others).count();
        (refused > 1).then_some(())
    });
}

/// Stops the leader of three servers and returns the leadership transfer targets in order.
/// `applied_indexes` is the index of the last applied change on each server. The first
/// `failed_elections` targets lose their election.
fn transfer_targets(applied_indexes: [u64; 3], failed_elections: usize) -> Vec<String> {
    transfer_targets_of(
        LocalServer::new("consul-server-0"),
        applied_indexes,
        failed_elections,
    )
}

fn transfer_targets_of(
    mut server: LocalServer,
    applied_indexes: [u64; 3],
    failed_elections: usize,
) -> Vec<String> {
    let ips = [server.ip, new_ip(), new_ip()];
    let addresses = ips.map(|ip| format!("{ip}:8300"));
    let raft = |(number, address): (usize, &String)| json!({"ID": number.to_string(), "Node": format!("consul-server-{number}"), "Address": address, "Leader": number == 0, "Voter": true});
    let configuration: Vec<Value> = addresses.iter().enumerate().map(raft).collect();
    let mut responses = healthy(&server);
    responses["/v1/status/leader"] = json!(addresses[0]);
    responses["/v1/status/peers"] = json!(addresses);
    responses["/v1/operator/raft/configuration"] = json!({"Servers": configuration});
    for (ip, index) in ips.into_iter().zip(applied_indexes) {
        serve_peer(
            ip,
            json!({
                "/v1/status/leader": addresses[0],
                "/v1/agent/self": {"Stats": {"raft": {"last_log_term": "1", "last_log_index": "9"}}},
                "KVS.List": {"Index": index, "Entries": null},
                "Health.NodeChecks": {"Index": 1, "HealthChecks": null},
            }),
        );
    }
    let transfers = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&transfers);
    let new_leader = json!(addresses[1]);
    let address = SocketAddr::new(server.ip, 8500);
    serve(address, move |request| {
        let mut seen = seen.lock().unwrap();
        if request.path.contains("transfer-leader") {
            seen.push(request.query.clone());
        }
        if request.path == "/v1/status/leader" && seen.len() > failed_elections {
            return Some((200, new_leader.clone()));
        }
        Some((200, responses[&request.path].clone()))
    });
    server.set("CONSUL_HTTP_ADDR", &address.to_string());
    server.spawn(server.convene(["leave", "--leave=never"]));
    assert_eq!(server.wait_for_exit(), 0, "{}", server.output());
    transfers.lock().unwrap().clone()
}

#[test]
fn leadership_transfer_is_retried_if_the_target_loses_the_election() {
    assert_eq!(transfer_targets([9, 9, 9], 1), ["id=2", "id=1"]);
}

/// After a restart, a server with a long log cannot accept writes for several seconds.
#[test]
fn leadership_transfer_prefers_a_server_that_has_applied_its_log() {
    assert_eq!(transfer_targets([9, 9, 5], 0), ["id=1"]);
    assert_eq!(transfer_targets([9, 5, 9], 0), ["id=2"]);
}

#[test]
fn leadership_transfer_avoids_a_recently_restarted_server() {
    for (second, third, expected) in [(2001, 2999, "id=1"), (2001, 2002, "id=2")] {
        let kubernetes = api();
        let mut server = LocalServer::new("consul-server-0");
        kubernetes.create_stateful_set("consul-server", &[server.ip; 3]);
        for (number, year) in [(0, 2000), (1, second), (2, third)] {
            let state = json!({"running": {"startedAt": format!("{year}-01-01T00:00:00Z")}});
            let status = json!({"containerStatuses": [{"name": "consul", "state": state}]});
            kubernetes.apply(
                &format!("pods/consul-server-{number}"),
                json!({"status": status}),
            );
        }
        kubernetes.terminate(&server.name);
        let state = json!({"server": true, "outlives_pod": true}).to_string();
        write_file(&server, "convene/state.json", state);
        server.in_kubernetes(&kubernetes);
        assert_eq!(transfer_targets_of(server, [9, 9, 9], 0), [expected]);
    }
}

#[test]
fn manual_leave_logs_how_to_force_it() {
    let (kubernetes, mut server) = single_server();
    let address = SocketAddr::new(server.ip, 8500);
    let leader = json!(format!("{}:8300", new_ip()));
    serve(address, move |_| Some((200, leader.clone())));
    server.set("CONSUL_HTTP_ADDR", &address.to_string());
    server.spawn(server.convene(["leave"]));
    assert_eq!(server.wait_for_exit(), 0, "{}", server.output());
    let log = server.log();
    let fix = log.iter().find_map(|line| line["fix"].as_str());
    assert_eq!(fix, Some("convene leave --leave=always"));
    // The command had no effect.
    assert!(kubernetes.events().is_empty());
}

#[test]
fn leave_annotation_is_case_insensitive_and_validated() {
    for (value, plan, warnings) in [
        ("Never", "Restart", 0),
        (" never\n", "Restart", 0),
        ("auto", "Leave", 0),
        ("no", "Leave", 1),
    ] {
        let (kubernetes, mut server) = single_server();
        let annotations = json!({"metadata": {"annotations": {"convene.dev/leave": value}}});
        kubernetes.apply("pods/consul-server-0", annotations);
        kubernetes.terminate(&server.name);
        server.spawn(server.convene(["leave"]));
        server.wait_for_exit();
        let log = server.log();
        let found = log.iter().find_map(|line| line["plan"].as_str());
        assert_eq!(found, Some(plan), "{value:?}");
        assert_eq!(server.count("AnnotationInvalid"), warnings, "{value:?}");
    }
}

#[test]
fn flags_and_environment_variables_are_case_insensitive() {
    let mut server = fake("exit 7");
    server
        .set("CONVENE_LEAVE", "Never")
        .set("CONVENE_LOG_FORMAT", "JSON");
    let options = [SINGLE_SERVER[1], "--expect=Auto", "--adopt-volume=Fresh"];
    assert_eq!(server.run_to_exit(&options, &agent(&server)), 7);
    server.spawn(server.convene(["leave"]));
    server.wait_for_exit();
    let log = server.log();
    assert_eq!(
        log.iter().find_map(|line| line["plan"].as_str()),
        Some("Restart")
    );
}

#[test]
fn missing_permissions_are_logged_when_a_server_leaves() {
    let mut server = LocalServer::new("consul-server-0");
    server.in_namespace("demo");
    server.spawn(server.convene(["leave"]));
    server.wait_for_exit();
    assert_eq!(server.count("KubernetesForbidden"), 1);
}

#[test]
fn leave_outside_kubernetes_reports_no_permission_signal_or_stop() {
    let mut server = LocalServer::new("consul-server-0");
    server.set("CONSUL_HTTP_ADDR", &format!("{}:8500", server.ip));
    write_file(
        &server,
        "convene/state.json",
        r#"{"server": true, "outlives_pod": true}"#,
    );
    server.spawn(server.convene(["leave"]));
    assert_eq!(server.wait_for_exit(), 0);
    assert_eq!(server.count("KubernetesForbidden"), 0);
    assert!(!server.output().contains("signal"));
    // Only the report of a shutdown has a duration.
    assert_eq!(server.logged("Restarting").unwrap()["took_ms"], Value::Null);
}

/// `kubectl delete -k` deletes the Role and the Services before the StatefulSet.
#[test]
fn server_does_not_wait_once_its_role_and_service_are_deleted() {
    for (has_service, reason) in [(false, "Stopping"), (true, "Restarting")] {
        let ((kubernetes, mut server), service) = (single_server(), new_ip());
        let state =
            json!({"server": true, "outlives_pod": true, "advertise": service, "marker_id": "a"});
        write_file(&server, "convene/state.json", state.to_string());
        let mut responses = healthy(&server);
        responses["/v1/status/peers"] =
            json!([service, new_ip(), new_ip()].map(|ip| format!("{ip}:8300")));
        if has_service {
            serve_peer(service, responses.clone());
        }
        let address = SocketAddr::new(server.ip, 8500);
        serve_agent(address, responses);
        server.set("CONSUL_HTTP_ADDR", &address.to_string());
        kubernetes.fail("GET", "", 403);
        server.spawn(server.convene(["leave", "--grace-period=12s"]));
        assert_eq!((server.wait_for_exit(), server.count(reason)), (0, 1));
    }
}

/// During an uninstall, the other servers stop at the same time.
#[test]
fn leader_waits_for_the_election_only_while_another_voter_is_running() {
    /// How many times the agent reports no leader before it reports the successor.
    const LEADERLESS_RESPONSES: usize = 6;
    for (stop, waits) in [
        ([false, false], true),
        ([true, false], true),
        ([false, true], true),
        ([true, true], false),
    ] {
        let (mut server, others) = (LocalServer::new("consul-server-0"), [new_ip(), new_ip()]);
        write_file(
            &server,
            "convene/state.json",
            json!({"server": true, "advertise": server.ip}).to_string(),
        );
        let mut responses = healthy(&server);
        let peers = [server.ip, others[0], others[1]].map(|ip| format!("{ip}:8300"));
        responses["/v1/status/peers"] = json!(peers);
        responses["/v1/operator/raft/configuration"]["Servers"] = peers.iter().map(|at| {
            json!({"ID": at, "Node": at, "Address": at, "Leader": *at == peers[0], "Voter": true})
        }).collect();
        // The number of leader queries since the transfer, or `None` before it.
        let queries = Arc::new(Mutex::new(None));
        for (ip, stops) in others.into_iter().zip(stop) {
            let seen = Arc::clone(&queries);
            serve_peer_until(ip, responses.clone(), move || {
                stops && seen.lock().unwrap().is_some()
            });
        }
        let (address, seen) = (SocketAddr::new(server.ip, 8500), Arc::clone(&queries));
        serve(address, move |request| {
            let response = match (request.path.as_str(), &mut *seen.lock().unwrap()) {
                ("/v1/operator/raft/transfer-leader", count) => {
                    *count = Some(0);
                    json!({"Success": true})
                }
                ("/v1/status/leader", Some(count)) => {
                    *count += 1;
                    json!(if *count > LEADERLESS_RESPONSES {
                        &peers[1]
                    } else {
                        ""
                    })
                }
                (path, _) => responses[path].clone(),
            };
            Some((200, response))
        });
        server.set("CONSUL_HTTP_ADDR", &address.to_string());
        server.spawn(server.convene(["leave", "--leave=never"]));
        assert_eq!(server.wait_for_exit(), 0);
        let has_waited = queries.lock().unwrap().unwrap() > LEADERLESS_RESPONSES;
        assert_eq!(has_waited, waits, "{stop:?}");
    }
}
