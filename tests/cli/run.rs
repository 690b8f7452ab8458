//! Tests `convene run` with a fake agent: signals, exit codes and child processes.

mod blocked_start;
mod configuration;
mod failover;
pub mod kubernetes;
mod manifests;
mod missing_server_flag;
mod open_query;
mod refutation;
mod stand_in;
mod stateful_sets;
mod versions;

use nix::sys::signal::{Signal, killpg};
use serde_json::{Value, json};
use std::fs::{self, Permissions};
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use support::fake_agent::{
    RUN_UNTIL_SIGTERM, SINGLE_SERVER, agent, agent_with, fake, run_fake, run_unshared, trapping,
    until_printed, until_up, write_file,
};
use support::http::{blackhole, serve};
use support::mock_agent::healthy;
use support::server::{LocalServer, descendants, has_exited, new_ip};

#[test]
fn exits_with_the_agents_exit_code() {
    for (script, code) in [
        ("exit 0", 0),
        ("exit 7", 7),
        ("kill -9 $$", 137),
        // A real-time signal.
        ("kill -40 $$", 168),
    ] {
        let mut server = fake(script);
        assert_eq!(
            server.run_to_exit(&SINGLE_SERVER, &agent(&server)),
            code,
            "{script}"
        );
    }
}

#[test]
fn signals_are_forwarded_and_sigterm_exits_with_0() {
    let mut server = trapping("trap 'echo hup' HUP; trap 'echo term; exit 1' TERM");
    run_fake(&mut server, &SINGLE_SERVER);
    server.signal(Signal::SIGHUP);
    until_printed(&server, "\nhup\n");
    server.signal(Signal::SIGTERM);
    until_printed(&server, "\nterm\n");
    assert_eq!(server.wait_for_exit(), 0);
}

#[test]
fn agent_that_ignores_sigterm_is_killed() {
    let mut server = trapping("trap '' TERM");
    run_fake(&mut server, &SINGLE_SERVER);
    assert_eq!(server.stop(), 0);
    server.until_logged("AgentKilled");
}

/// The entrypoint of Consul's image runs under `dumb-init`.
#[test]
#[ignore = "needs dumb-init"]
fn agent_under_dumb_init_is_killed_too() {
    let mut server = fake("trap '' TERM; echo up; for _ in $(seq 600); do sleep 1; done");
    server.run(
        &SINGLE_SERVER,
        &[vec!["dumb-init".to_owned()], agent(&server)].concat(),
    );
    until_up(&server);
    let processes = descendants(server.pid());
    assert!(processes.len() > 2, "{processes:?}");
    assert_eq!(server.stop(), 0);
    server.until("all processes to exit", || {
        processes.iter().all(|pid| has_exited(*pid)).then_some(())
    });
}

/// With the usual stop timeout, convene would kill this agent after 3 s.
#[test]
fn agent_with_leave_on_terminate_gets_time_to_leave() {
    let mut server = trapping("trap 'sleep 4; echo left; exit 0' TERM");
    let command = agent_with(&server, &["-hcl=leave_on_terminate = true"]);
    server.run(&SINGLE_SERVER, &command);
    until_up(&server);
    assert_eq!(server.stop(), 0);
    assert!(server.output().contains("left\n"));
}

/// A Consul client leaves on SIGTERM, but not on SIGINT if `skip_leave_on_interrupt` is set.
#[test]
fn client_receives_the_same_signal_as_convene() {
    let mut client = trapping("trap 'echo interrupted; exit 0' INT");
    let command = format!("-data-dir={}", client.data.display());
    client.run(&[], &["consul", "agent", &command]);
    until_up(&client);
    client.signal(Signal::SIGINT);
    assert_eq!(client.wait_for_exit(), 0);
    assert!(client.output().contains("interrupted\n"));
}

/// Consul aborts a signal-triggered leave as soon as another signal arrives, such as the SIGPIPE
/// from a broken TLS connection.
#[test]
fn client_leaves_through_the_api_before_it_is_signalled() {
    for (status, settings, signal, expected) in [
        (200, json!({"LeaveOnTerm": true}), Signal::SIGTERM, 1),
        (403, json!({"LeaveOnTerm": true}), Signal::SIGTERM, 1),
        (200, json!({"LeaveOnTerm": false}), Signal::SIGTERM, 0),
        (200, json!({"SkipLeaveOnInt": false}), Signal::SIGINT, 1),
        (200, json!({"SkipLeaveOnInt": true}), Signal::SIGINT, 0),
    ] {
        let mut client = trapping("trap 'echo signal; exit 0' TERM INT");
        let left = Arc::new(AtomicUsize::new(0));
        let mut responses = healthy(&client);
        responses["/v1/agent/self"]["Config"]["NodeName"] = json!(client.name);
        responses["/v1/agent/self"]["DebugConfig"] = settings.clone();
        let (count, output) = (Arc::clone(&left), client.file("stdout"));
        serve(SocketAddr::new(client.ip, 8500), move |request| {
            if request.path != "/v1/agent/leave" {
                return Some((200, responses[&request.path].clone()));
            }
            let printed = fs::read_to_string(&output).unwrap();
            assert!(request.method == "PUT" && !printed.contains("signal"));
            count.fetch_add(1, Ordering::Relaxed);
            Some((status, Value::Null))
        });
        let data = format!("-data-dir={}", client.data.display());
        let api = format!("-client={}", client.ip);
        client.run(&[], &["consul", "agent", &data, &api]);
        until_up(&client);
        client.signal(signal);
        assert_eq!(client.wait_for_exit(), 0);
        assert!(client.output().contains("signal\n"));
        assert_eq!(left.load(Ordering::Relaxed), expected, "{settings}");
    }
}

/// An agent that is leaving through the HTTP API has not received any signal yet.
#[test]
fn second_signal_stops_a_leaving_agent() {
    // Consul starts to leave on the first signal and exits on the second.
    let mut server = trapping("trap 'n=$((n + 1)); [ $n = 1 ] || exit 0' TERM INT");
    let mut responses = healthy(&server);
    responses["/v1/agent/self"]["Config"]["NodeName"] = json!(server.name);
    responses["/v1/agent/self"]["DebugConfig"] = json!({"LeaveOnTerm": true});
    let (sender, leaves) = mpsc::channel();
    serve(SocketAddr::new(server.ip, 8500), move |request| {
        if request.path == "/v1/agent/leave" {
            sender.send(()).unwrap();
            std::thread::park();
        }
        Some((200, responses[&request.path].clone()))
    });
    let client = format!("-client={}", server.ip);
    let command = agent_with(&server, &["-hcl=leave_on_terminate = true", &client]);
    server.set("CONVENE_GRACE_PERIOD", "600s");
    server.run(&SINGLE_SERVER, &command);
    until_up(&server);
    server.signal(Signal::SIGTERM);
    server.until("a leave request", || leaves.try_recv().ok());
    server.signal(Signal::SIGINT);
    assert_eq!(server.wait_for_exit(), 0);
}

/// The agent may run as another user, who can write to a parent directory such as /tmp.
#[test]
fn new_data_directory_inherits_its_parents_permissions() {
    let mut server = fake("exit 7");
    let parent = server.file("above");
    fs::create_dir(&parent).unwrap();
    fs::set_permissions(&parent, Permissions::from_mode(0o1777)).unwrap();
    server.data = parent.join("consul/data");
    let command = [vec!["env".to_owned()], agent(&server)].concat();
    assert_eq!(server.run_to_exit(&SINGLE_SERVER, &command), 7);
    for directory in [parent.join("consul"), server.data.clone()] {
        assert_eq!(
            fs::metadata(&directory).unwrap().permissions().mode() & 0o7777,
            0o1777
        );
    }
}

#[test]
fn agent_exits_when_convene_is_killed() {
    let mut server = fake(RUN_UNTIL_SIGTERM);
    run_fake(&mut server, &SINGLE_SERVER);
    let agent = descendants(server.pid())[1];
    server.signal(Signal::SIGKILL);
    assert_eq!(server.wait_for_exit(), -9);
    server.until("the agent to exit", || has_exited(agent).then_some(()));
}

#[test]
#[ignore = "needs root, unshare"]
fn reaps_orphans_as_pid_1() {
    // The subshell exits before `sleep`, so PID 1 inherits `sleep` and must reap it. Otherwise
    // `/proc/$orphan` would remain and the loop would never finish.
    let mut server = fake(
        "orphan=$( (sleep 0.1 >/dev/null & echo $!) ); while [ -e /proc/$orphan ]; do sleep 0.05; done; exit $((9 + PPID))",
    );
    let command = agent(&server);
    run_unshared(
        &mut server,
        &["-pf", "--mount-proc"],
        &SINGLE_SERVER,
        &command,
    );
    // The agent exits with 9 plus its parent's PID, which is 1.
    assert_eq!(server.wait_for_exit(), 10);
}

#[test]
fn unusable_command_is_reported_before_anything_is_written() {
    let mut server = fake("");
    let data = format!("-data-dir={}", server.data.display());
    assert_eq!(
        server.run_to_exit(
            &SINGLE_SERVER,
            &["no-such-wrapper", "consul", "agent", "-server", &data]
        ),
        127
    );
    server.until_logged("CommandNotFound");
    let file = server.file("tuning.hcl").display().to_string();
    assert_eq!(
        server.run_to_exit(
            &SINGLE_SERVER,
            &[&file, "consul", "agent", "-server", &data]
        ),
        126
    );
    server.until_logged("CommandNotExecutable");
    assert_eq!(fs::read_dir(&server.data).unwrap().count(), 0);
}

#[test]
fn server_without_expect_only_joins() {
    let mut server = fake("exit 7");
    assert_eq!(
        server.run_to_exit(&["--discover=static:127.0.0.1"], &agent(&server)),
        7
    );
    server.until_logged("ExpectUnknown");
    assert_eq!(server.rendered_config()["bootstrap_expect"], 0);
}

/// The kernel clears the parent-death signal when it executes a binary with file capabilities.
/// `setpriv` simulates that.
#[test]
fn agent_without_a_parent_death_signal_does_not_outlive_convene() {
    assert_all_exit_with_convene(["setpriv", "--pdeathsig=clear"]);
}

#[test]
fn agent_behind_a_wrapper_that_forks_does_not_outlive_convene() {
    assert_all_exit_with_convene(["timeout", "600"]);
}

fn assert_all_exit_with_convene(wrapper: [&str; 2]) {
    let mut server = fake("echo up; while :; do sleep 0.05; done");
    let command = [wrapper.map(str::to_owned).to_vec(), agent(&server)].concat();
    server.run(&SINGLE_SERVER, &command);
    until_up(&server);
    let all = descendants(server.pid());
    assert!(all.len() > 1, "{all:?}");
    server.signal(Signal::SIGKILL);
    server.until("all processes to exit", || {
        all.iter().all(|pid| has_exited(*pid)).then_some(())
    });
}

/// Ctrl-C and supervisord's `stopasgroup` send a signal to the whole process group.
#[test]
fn script_receives_process_group_signals() {
    let mut server = LocalServer::new("consul-server-0");
    // The outer shell is already waiting for the inner one, so neither misses the signal.
    let script = "sh -c 'echo up; exec sleep 1000'; true";
    let mut command = server.convene(["run", "--", "sh", "-c", script]);
    command.process_group(0);
    server.spawn(command);
    until_up(&server);
    let group = server.pid();
    killpg(group, Signal::SIGINT).unwrap();
    server.wait_for_exit();
    server.until("the process group to exit", || {
        killpg(group, None).is_err().then_some(())
    });
}

/// A Kubernetes node can have the same search domains as a Pod.
#[test]
#[ignore = "needs root, unshare"]
fn search_domains_alone_do_not_indicate_a_pod() {
    for (variable, namespace) in [
        ("OTHER", Value::Null),
        ("KUBERNETES_SERVICE_HOST", json!("shop")),
    ] {
        let mut server = fake("exit 7");
        let (resolv, hosts) = (server.file("resolv.conf"), server.file("hosts"));
        fs::write(
            &resolv,
            "nameserver 127.0.0.1\nsearch shop.svc.cluster.local\n",
        )
        .unwrap();
        fs::write(&hosts, "127.0.0.1 localhost\n").unwrap();
        server.set(variable, "10.96.0.1");
        let script = format!(
            "mount --bind {} /etc/resolv.conf && mount --bind {} /etc/hosts && exec \"$@\"",
            resolv.display(),
            hosts.display()
        );
        let command = agent(&server);
        run_unshared(
            &mut server,
            &["-m", "sh", "-c", &script, "sh"],
            &SINGLE_SERVER,
            &command,
        );
        assert_eq!(server.wait_for_exit(), 7, "{}", server.output());
        assert_eq!(server.json("convene/state.json")["namespace"], namespace);
    }
}

#[test]
fn unresponsive_address_does_not_block_other_joins() {
    let mut server = fake("exec sleep 600");
    let (unresponsive, other) = (new_ip(), new_ip());
    let _blackhole = blackhole(unresponsive, 8301);
    let (sender, joins) = mpsc::channel();
    serve(SocketAddr::new(server.ip, 8500), move |request| {
        if let Some(address) = request.path.strip_prefix("/v1/agent/join/") {
            let _ = sender.send(address.to_owned());
        }
        // The agent reports no leader.
        Some((200, json!("")))
    });
    let command = agent_with(&server, &[&format!("-client={}", server.ip)]);
    server.run(
        &[&format!("--discover=static:{unresponsive},{other}")],
        &command,
    );
    for _ in 0..2 {
        let joined = server.until("a join", || joins.try_recv().ok());
        assert_eq!(joined, format!("{other}:8301"));
    }
}

/// systemd ignores a notification that the agent sends to it directly.
#[test]
fn agent_after_a_recovery_notifies_systemd_through_convene() {
    // The first agent applies `peers.json`, and the second one prints its socket.
    let mut server = fake(
        r#"rm "$CONVENE_DATA_DIR/raft/peers.json" && exec sleep 600; echo "to $NOTIFY_SOCKET"; exit 7"#,
    );
    write_file(&server, "raft/raft.db", "data");
    write_file(&server, "raft/peers.json", "[]");
    let socket = server.file("notify").display().to_string();
    server.set("NOTIFY_SOCKET", &socket);
    assert_eq!(server.run_to_exit(&SINGLE_SERVER, &agent(&server)), 7);
    assert!(!server.data.join("raft/peers.json").exists());
    assert!(server.output().contains("to @convene-"));
}

#[test]
#[ignore = "needs root, unshare"]
fn mount_point_is_archived_in_place() {
    for mount_point in ["raft", "raft/snapshots"] {
        let mut server = fake(r#"cd "$CONVENE_DATA_DIR" && find . -name state.bin; exit 7"#);
        let script = format!(
            "cd {} && mkdir -p {mount_point} && mount -t tmpfs none {mount_point} && \
             mkdir -p raft/snapshots/1 && touch raft/snapshots/1/state.bin && exec \"$@\"",
            server.data.display()
        );
        let command = agent(&server);
        let unshare = ["-m", "sh", "-c", &script, "sh"];
        run_unshared(&mut server, &unshare, &SINGLE_SERVER, &command);
        assert_eq!(server.wait_for_exit(), 7);
        let found = fs::read_to_string(server.file("stdout")).unwrap();
        assert_eq!(found.lines().count(), 1, "{found}");
        let archive = format!("./{mount_point}/convene-archive/");
        assert!(found.starts_with(&archive), "{found}");
    }
}
