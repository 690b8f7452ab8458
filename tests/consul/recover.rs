//! Tests `convene recover` with real Consul servers, after a permanent loss of quorum and on a
//! restored volume.

mod damaged_log;
mod entries;
mod large_value;
mod scripts;

use serde_json::json;
use std::fs;
use std::net::SocketAddr;
use std::process::Command;
use support::command::{consul_binary, run};
use support::kubernetes::Kubernetes;
use support::local_cluster::{
    NO_DEAD_SERVER_CLEANUP, SLOW_ELECTIONS, put_on_all, start_with, three_servers, until_all_ready,
    until_voters,
};
use support::server::{LocalServer, new_ip};
use support::subcommands::{recover, refused};

/// Writes a `peers.json` that lists only this server, as in HashiCorp's outage recovery guide.
fn write_peers_json(server: &LocalServer) {
    let id = fs::read_to_string(server.data.join("node-id")).unwrap();
    let single_peer = json!([{"id": id, "address": format!("{}:8300", server.ip)}]);
    fs::write(server.data.join("raft/peers.json"), single_peer.to_string()).unwrap();
}

#[test]
#[ignore = "needs consul"]
fn last_server_with_data_recovers_and_empty_servers_join() {
    let consul = consul_binary();
    let (mut servers, options) = three_servers();
    // The last `recover` must not coincide with an election.
    let start = |server: &mut LocalServer| start_with(server, &consul, &options, &[SLOW_ELECTIONS]);
    servers.iter_mut().for_each(start);
    until_all_ready(&servers);
    let state = servers[0].store_whole_state();
    for lost in &mut servers[1..] {
        lost.kill();
        lost.wipe();
    }
    // One lost server comes back with an empty volume. Its address may have belonged to another
    // server before, so convene cannot tell whose data is lost and must refuse.
    servers[0].until_no_leader();
    start(&mut servers[1]);
    servers[1].until_logged("NoLeader");
    let stopped = format!("--stopped={},{}", servers[1].ip, servers[2].ip);

    assert_eq!(recover(&servers[0], &["--yes"]), refused(&["OthersKnown"]));
    assert_eq!(recover(&servers[0], &[&stopped]), (0, vec![]));
    assert!(
        !servers[0].data.join("raft/peers.json").exists(),
        "a dry run must change nothing"
    );
    assert_eq!(
        recover(&servers[1], &["--yes", &stopped]),
        refused(&["ClusterData"])
    );
    assert_eq!(recover(&servers[0], &["--yes", &stopped]), (0, vec![]));
    let snapshots = fs::read_dir(&servers[0].data).unwrap().flatten();
    assert!(
        snapshots
            .into_iter()
            .any(|file| file.path().extension().is_some_and(|end| end == "snap"))
    );

    // Restart the agent manually: `convene recover` can only restart an agent in a container.
    servers[0].kill();
    start(&mut servers[0]);
    start(&mut servers[2]);
    until_voters(&servers[0], 3);
    servers.iter().for_each(|server| server.assert_has(&state));
    assert_eq!(
        recover(&servers[0], &["--yes", &stopped]),
        (0, vec![]),
        "recover is idempotent"
    );
}

#[test]
#[ignore = "needs consul"]
fn server_with_configured_node_id_recovers_with_or_without_a_running_agent() {
    let consul = consul_binary();
    let (mut servers, options) = three_servers();
    let options = options.each_ref().map(String::as_str);
    let id = |number: usize| format!("68af913c-e0bd-dbaf-b45e-1706f3382a6{number}");
    let commands: Vec<_> = (0..3)
        .map(|number| {
            servers[number].consul(&consul, &["-server", &format!("-node-id={}", id(number))])
        })
        .collect();
    servers
        .iter_mut()
        .zip(&commands)
        .for_each(|(server, command)| server.run(&options, command));
    servers
        .iter()
        .for_each(|server| _ = server.until_logged("Ready"));
    let [first, second, third] = &mut servers;
    let stopped = format!("--stopped={},{}", second.ip, third.ip);
    second.kill();
    third.kill();
    first.until_no_leader();
    for _ in ["with", "without"] {
        let _ = fs::remove_file(first.data.join("raft/peers.json"));
        assert_eq!(recover(first, &["--yes", &stopped]), (0, vec![]));
        assert_eq!(first.json("raft/peers.json")[0]["id"], id(0));
        first.kill();
    }
    first.run(&options, &commands[0]);
    until_voters(first, 1);
}

#[test]
#[ignore = "needs consul"]
fn recovery_is_cancelled_once_another_server_is_leader() {
    // The two remaining servers must report a leader when the first one restarts. With short
    // election timeouts, they keep losing it on a busy machine. Autopilot must not remove the
    // stopped server either.
    const FLAGS: [&str; 2] = [
        "-hcl=performance { raft_multiplier = 10 }",
        NO_DEAD_SERVER_CLEANUP,
    ];
    let consul = consul_binary();
    let (mut servers, options) = three_servers();
    for server in &mut servers {
        start_with(server, &consul, &options, &FLAGS);
    }
    until_all_ready(&servers);
    let [first, second, _] = &mut servers;
    // If the agent responds slowly, convene saves the Raft peers only some time after `Ready`.
    first.until("saved Raft peers", || {
        let state = first.json("convene/state.json");
        (state["raft_peers"].as_array()?.len() == 3).then_some(())
    });
    first.kill();
    second.until("another leader", || {
        second.leader().filter(|leader| *leader != first.ip)
    });
    // Every attempt must be refused, although the reason differs if a peer times out.
    first.until("a refusal because of the leader", || {
        let (code, names) = recover(first, &["--yes"]);
        assert_eq!(code, 1, "{names:?}");
        names.contains(&"NoLeader".to_owned()).then_some(())
    });
    write_peers_json(first);
    start_with(first, &consul, &options, &FLAGS);
    first.until("one leader for all", || {
        first
            .leader()
            .filter(|leader| second.leader() == Some(*leader))
    });
    assert!(first.data.join("raft/peers.json.void").exists());
    assert_eq!(second.voters().len(), 3);
}

/// The agent is not restarted after `convene recover --yes`, and then the lost servers return. The
/// pending recovery must not take effect at a later start.
#[test]
#[ignore = "needs consul"]
fn pending_recovery_is_cancelled_once_the_agent_reports_a_leader() {
    let consul = consul_binary();
    let (mut servers, options) = three_servers();
    // Autopilot could remove the second server to return.
    let start =
        |server: &mut LocalServer| start_with(server, &consul, &options, &[NO_DEAD_SERVER_CLEANUP]);
    servers.iter_mut().for_each(start);
    until_all_ready(&servers);
    let [first, others @ ..] = &mut servers;
    others.iter_mut().for_each(LocalServer::kill);
    first.until_no_leader();
    let stopped = format!("--stopped={},{}", others[0].ip, others[1].ip);
    assert_eq!(recover(first, &["--yes", &stopped]), (0, vec![]));
    let prepared = fs::read(first.data.join("raft/peers.json")).unwrap();
    // The recovery stays pending as long as there is no leader.
    let discovery_attempts = || {
        let log = first.log();
        log.iter().filter(|line| line["waited_s"].is_u64()).count()
    };
    let before = discovery_attempts();
    first.until("a discovery attempt", || {
        (discovery_attempts() > before).then_some(())
    });
    assert!(first.data.join("raft/peers.json").exists());
    others.iter_mut().for_each(start);
    first.until_logged("RecoveryVoid");
    let cancelled = fs::read(first.data.join("raft/peers.json.void")).unwrap();
    assert_eq!(cancelled, prepared);
    assert!(!first.data.join("raft/peers.json").exists());
    first.until("the recovery to be cleared", || {
        first.json("convene/state.json")["recovery"]
            .is_null()
            .then_some(())
    });
    assert_eq!(first.voters().len(), 3);
}

#[test]
#[ignore = "needs consul"]
fn adopted_copy_leads_alone_and_never_contacts_the_original() {
    let consul = consul_binary();
    let (mut original, options) = three_servers();
    let options = options.each_ref().map(String::as_str);
    // With the other tests' short election timeouts, a busy machine can cause spurious elections.
    let slow_elections = "-hcl=performance { raft_multiplier = 10 }";
    let start = |server: &mut LocalServer| {
        server.run(
            &options,
            &server.consul(&consul, &["-server", slow_elections]),
        );
    };
    original.iter_mut().for_each(start);
    original
        .iter()
        .for_each(|server| _ = server.until_logged("Ready"));
    let state = original[0].store_without_large_value();
    let mut copy = LocalServer::new("drill-0");
    let kubernetes = Kubernetes::start(SocketAddr::new(new_ip(), 6443));
    kubernetes.create_stateful_set("drill", &[copy.ip]);
    copy.in_kubernetes(&kubernetes);
    original[0].kill();
    run(Command::new("cp")
        .arg("-r")
        .arg(original[0].data.join("."))
        .arg(&copy.data))
    .unwrap();
    start(&mut original[0]);
    original[0].until_logged("Ready");
    // A server that has applied a new write is in the leader's term.
    put_on_all(&original, "restarted", "x");
    let terms = || {
        original
            .each_ref()
            .map(|server| server.get("/v1/agent/self")["Stats"]["raft"]["term"].clone())
    };
    let before = terms();

    let command = copy.consul(&consul, &["-server"]);
    assert_eq!(
        copy.run_to_exit(&["--expect=1"], &command),
        78,
        "another server's volume is refused"
    );
    assert_eq!(recover(&copy, &["--adopt"]), (0, vec![]));
    assert!(
        copy.data.join("serf").exists(),
        "a dry run must change nothing"
    );
    assert_eq!(recover(&copy, &["--adopt", "--yes"]), (0, vec![]));
    assert_eq!(
        recover(&copy, &["--adopt", "--yes"]),
        (0, vec![]),
        "recover is idempotent"
    );
    copy.run(&["--expect=3"], &command);
    until_voters(&copy, 1);
    copy.assert_has(&state);
    let members = |server: &LocalServer| server.get("/v1/agent/members").as_array().unwrap().len();
    assert_eq!(
        (members(&copy), original.each_ref().map(members)),
        (1, [3, 3, 3])
    );
    assert_eq!(terms(), before, "the original held an election");
    assert!(
        original
            .iter()
            .all(|server| !server.output().contains(&copy.ip.to_string())),
        "the copy contacted an original server"
    );
}
