//! Tests `convene init`, which prepares the start of an agent that convene does not run itself.

use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs;
use std::io::copy;
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::sync::OnceLock;
use std::time::{Duration, Instant};
use support::fake_agent::{SINGLE_SERVER, agent, agent_with, fake, write_file};
use support::http::accept;
use support::kubernetes::Kubernetes;
use support::mock_agent::healthy;
use support::rpc::serve_peer;
use support::server::{LocalServer, new_ip};
use support::stateful_set::single_server;
use support::subcommands::{init, spawn_init};

/// Returns the files that convene wrote, with their content.
fn written_files(server: &LocalServer) -> BTreeMap<PathBuf, String> {
    let files = fs::read_dir(server.data.join("convene"))
        .unwrap()
        .map(|entry| entry.unwrap().path());
    files
        .map(|file| (file.clone(), fs::read_to_string(file).unwrap()))
        .collect()
}

#[test]
fn init_is_idempotent() {
    let mut server = fake("");
    let command = agent(&server);
    assert_eq!(init(&mut server, &SINGLE_SERVER, &command), 0);
    let first = written_files(&server);
    assert_eq!(server.rendered_config()["bootstrap_expect"], 1);
    assert_eq!(init(&mut server, &SINGLE_SERVER, &command), 0);
    assert_eq!(written_files(&server), first);
}

#[test]
fn unusable_kubernetes_token_is_reported_but_a_missing_one_is_not() {
    for has_token in [true, false] {
        let mut server = fake("");
        let (kubeconfig, token) = (server.file("kubeconfig"), server.file("token"));
        if has_token {
            fs::create_dir(&token).unwrap();
            let content = json!({
                "current-context": "test",
                "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
                "clusters": [{"name": "test", "cluster": {"server": format!("http://{}", server.ip)}}],
                "users": [{"name": "test", "user": {"tokenFile": token}}],
            });
            fs::write(&kubeconfig, content.to_string()).unwrap();
        }
        server
            .in_namespace("demo")
            .set("KUBECONFIG", kubeconfig.to_str().unwrap());
        let command = agent(&server);
        assert_eq!(init(&mut server, &SINGLE_SERVER, &command), 0);
        let warnings = server.count_mentioning("KubernetesUnavailable", token.to_str().unwrap());
        assert_eq!(warnings, usize::from(has_token));
        assert_eq!(server.count("KubernetesUnavailable"), warnings);
    }
}

/// A hostname can end in a number, like the name of a StatefulSet Pod.
#[test]
fn leave_settings_are_untouched_outside_kubernetes() {
    let mut server = fake("");
    let command = agent(&server);
    assert_eq!(init(&mut server, &SINGLE_SERVER, &command), 0);
    let rendered = server.rendered_config();
    for key in [
        "leave_on_terminate",
        "skip_leave_on_interrupt",
        "rejoin_after_leave",
        "autopilot",
    ] {
        assert!(rendered[key].is_null(), "{rendered}");
    }
}

#[test]
fn renamed_server_keeps_its_volume() {
    let mut server = fake("");
    let mut command = agent(&server);
    command.push("-node=consul-1".to_owned());
    server.in_namespace("demo");
    for pod in ["consul-1-5d8f9c7b6d-x2k9p", "consul-1-5d8f9c7b6d-q7w4z"] {
        server.set("POD_NAME", pod);
        assert_eq!(init(&mut server, &SINGLE_SERVER, &command), 0, "{pod}");
    }
    command.push("-node=consul-2".to_owned());
    assert_eq!(init(&mut server, &SINGLE_SERVER, &command), 0);
    // Outside Kubernetes, a container without a fixed hostname gets a new name on each start.
    server.set("POD_NAMESPACE", "");
    command.truncate(command.len() - 2);
    assert_eq!(init(&mut server, &SINGLE_SERVER, &command), 0);
}

#[test]
fn unreadable_volume_is_not_treated_as_empty() {
    let mut server = fake("");
    std::os::unix::fs::symlink("raft", server.data.join("raft")).unwrap();
    let command = agent(&server);
    assert_eq!(init(&mut server, &SINGLE_SERVER, &command), 78);
    server.until_logged("DataDirUnusable");
}

/// The kubelet repeats only an init container that has failed.
#[test]
fn unwritable_config_fails_init_unless_the_earlier_file_has_the_same_address() {
    for role in ["-server", "-server=false"] {
        // Consul chooses a client's address.
        let if_moved = if role == "-server" { 73 } else { 0 };
        for (has_run, has_moved, code) in
            [(false, false, 73), (true, true, if_moved), (true, false, 0)]
        {
            let mut server = fake("exit 7");
            write_file(&server, "raft/raft.db", "data");
            let command = agent_with(&server, &[role]);
            if has_run {
                assert_eq!(init(&mut server, &SINGLE_SERVER[1..], &command), 0);
            }
            if has_moved {
                server.set("POD_IP", &new_ip().to_string());
            }
            fs::create_dir_all(server.data.join("convene/agent.json.new")).unwrap();
            // The join list differs, so the file has to be written.
            let discover = [&*format!("--discover=static:{}", new_ip())];
            let case = format!("{role} {has_run} {has_moved}");
            assert_eq!(init(&mut server, &discover, &command), code, "{case}");
            assert_eq!(server.count("VolumeNotWritable"), 1, "{case}");
            let log = server.log_since_start();
            assert!(log.iter().all(|line| line["file"].is_null()), "{case}");
            assert_eq!(server.run_to_exit(&discover, &command), 7, "{case}");
        }
    }
}

#[test]
fn fresh_adoption_archives_what_a_volume_without_a_log_has_left() {
    for (files, archives) in [(&["serf/local.snapshot"][..], 1), (&[], 0)] {
        let (mut server, discover) = empty_server_with_running_leader();
        let state = json!({"node_name": "other-1"});
        write_file(&server, "convene/state.json", state.to_string());
        for file in files {
            write_file(&server, file, "alive: other-0 192.0.2.1:8301\n");
        }
        let (options, command) = ([&*discover, "--adopt-volume=fresh"], agent(&server));
        assert_eq!(init(&mut server, &options, &command), 0);
        assert!(!server.data.join("serf").exists());
        assert_eq!(server.count("DataArchived"), archives);
        assert_eq!(server.data.join("convene/archive").exists(), archives > 0);
    }
}

#[test]
fn missing_volume_is_an_error_in_a_pod() {
    let mut server = fake("");
    fs::remove_dir(&server.data).unwrap();
    let command = agent(&server);
    // Outside Kubernetes, convene creates the missing directory, as Consul does.
    assert_eq!(init(&mut server, &SINGLE_SERVER, &command), 0);
    server.set("POD_NAMESPACE", "demo");
    let missing = [
        "consul",
        "agent",
        "-server",
        "-data-dir=/no-such-volume/data",
    ]
    .map(str::to_owned);
    assert_eq!(init(&mut server, &SINGLE_SERVER, &missing), 78);
    server.until_logged("DataDirUnusable");
}

/// Returns the second server of a StatefulSet whose first server is the leader, and its
/// `--discover` flag.
fn empty_server_with_running_leader() -> (LocalServer, String) {
    let first = LocalServer::new("consul-server-0");
    serve_peer(first.ip, healthy(&first));
    let mut second = LocalServer::new("consul-server-1");
    second.in_namespace("demo");
    (second, format!("--discover=static:{}", first.ip))
}

#[test]
fn empty_server_waits_if_a_flag_would_bootstrap_a_second_cluster() {
    for flag in [
        "-bootstrap",
        "-bootstrap-expect=1",
        "-hcl=bootstrap_expect = 1",
    ] {
        let (mut server, discover) = empty_server_with_running_leader();
        let command = [agent(&server), vec![flag.to_owned()]].concat();
        spawn_init(&mut server, &[&discover], &command);
        server.until_logged("BootstrapForced");
        assert!(server.rendered_config().is_null(), "{flag}");
    }
}

#[test]
fn bootstrap_flag_is_detected_in_the_agent_containers_command() {
    let kubernetes = Kubernetes::start(SocketAddr::new(new_ip(), 6443));
    let (mut server, discover) = empty_server_with_running_leader();
    let command = [
        "consul",
        "agent",
        "-bootstrap",
        "-config-file=/data/convene/agent.json",
    ];
    let container = json!({"name": "consul", "command": command});
    kubernetes.apply(
        "pods/consul-server-1",
        json!({"spec": {"containers": [container]}}),
    );
    server.in_kubernetes(&kubernetes);
    let command = agent(&server);
    spawn_init(&mut server, &[&discover], &command);
    server.until_logged("BootstrapForced");
}

#[test]
fn other_ways_to_set_bootstrap_expect_still_work() {
    let (mut server, discover) = empty_server_with_running_leader();
    let command = [agent(&server), vec!["-bootstrap-expect=3".to_owned()]].concat();
    assert_eq!(init(&mut server, &[&discover], &command), 0);
    assert_eq!(
        server.logged("SettingOverridden").unwrap()["setting"],
        "bootstrap_expect"
    );

    // convene's config file overrides the user's.
    let (mut server, discover) = empty_server_with_running_leader();
    let file = server.file("one.hcl");
    fs::write(&file, "bootstrap_expect = 1").unwrap();
    let command = [
        agent(&server),
        vec![format!("-config-file={}", file.display())],
    ]
    .concat();
    assert_eq!(init(&mut server, &[&discover], &command), 0);
    assert_eq!(server.rendered_config()["bootstrap_expect"], 0);

    let mut alone = fake("");
    alone.in_namespace("demo");
    let command = [agent(&alone), vec!["-bootstrap-expect=1".to_owned()]].concat();
    assert_eq!(init(&mut alone, &SINGLE_SERVER[1..], &command), 0);
    assert_eq!(alone.logged("SettingOverridden"), None);
}

#[test]
fn server_that_advertises_its_pod_ip_has_no_stable_address() {
    let kubernetes = Kubernetes::start(SocketAddr::new(new_ip(), 6443));
    let mut server = fake("");
    kubernetes.apply(
        "services/consul-server-0",
        json!({"spec": {"clusterIPs": [new_ip()]}}),
    );
    server.in_kubernetes(&kubernetes);
    let command = [agent(&server), vec![format!("-advertise={}", server.ip)]].concat();
    assert_eq!(init(&mut server, &SINGLE_SERVER, &command), 0);
    assert_eq!(
        server.logged("SettingOverridden").unwrap()["setting"],
        "advertise_addr"
    );
    assert_eq!(server.json("convene/state.json")["outlives_pod"], false);
}

/// After `convene inject`, a server that used to advertise its Pod IP has a new per-Pod Service.
#[test]
fn server_waits_for_a_new_service_that_is_slow_to_route() {
    let ((kubernetes, mut server), service) = (single_server(), new_ip());
    let command = agent(&server);
    kubernetes.delete("services/consul-server-0");
    assert_eq!(init(&mut server, &SINGLE_SERVER, &command), 0);
    assert_eq!(server.json("convene/state.json")["outlives_pod"], false);

    let spec = json!({"spec": {"clusterIPs": [service]}});
    kubernetes.apply("services/consul-server-0", spec);
    // The Service routes to the Pod 6 s after the first connection attempt.
    let (pod, first_attempt) = ((server.ip, 8300), OnceLock::new());
    accept(SocketAddr::new(service, 8300), move |mut client| {
        if first_attempt.get_or_init(Instant::now).elapsed() >= Duration::from_secs(6) {
            let _ = TcpStream::connect(pod).and_then(|mut pod| copy(&mut pod, &mut client));
        }
    });
    assert_eq!(init(&mut server, &SINGLE_SERVER, &command), 0);
    assert_eq!(server.rendered_config()["advertise_addr"], json!(service));
    assert_eq!(server.json("convene/state.json")["outlives_pod"], true);
}

#[test]
fn datacenter_in_an_unreadable_file_is_not_guessed() {
    let first = LocalServer::new("consul-server-0");
    let mut responses = healthy(&first);
    responses["/v1/catalog/datacenters"] = json!(["eu1"]);
    serve_peer(first.ip, responses);
    let mut server = LocalServer::new("consul-server-1");
    let command = [agent(&server), vec!["-config-dir=/missing".to_owned()]].concat();
    let discover = format!("--discover=static:{}", first.ip);
    assert_eq!(init(&mut server, &[&discover], &command), 0);
    assert_eq!(
        server.rendered_config()["retry_join"],
        json!([format!("{}:8301", first.ip)])
    );
}

/// A selector requires the Kubernetes API, so this wait has no timeout.
#[test]
fn wait_for_an_unreachable_api_suggests_fixes() {
    let kubernetes = Kubernetes::start(SocketAddr::new(new_ip(), 6443));
    kubernetes.fail("GET", "", 500);
    let mut server = fake("");
    server.in_namespace("demo").in_kubernetes(&kubernetes);
    let command = agent(&server);
    spawn_init(
        &mut server,
        &["--expect=3", "--discover=k8s:app=consul"],
        &command,
    );
    let wait = server.until_logged("ClusterMarkerUnreadable");
    let message = wait["message"].as_str().unwrap();
    for change in ["--discover=dns:", "convene run"] {
        assert!(message.contains(change), "{change}: {message}");
    }
    assert!(!message.contains("60 s"), "{message}");
    assert!(!message.contains("start-now"), "{message}");
}

#[test]
fn sigint_causes_a_leave_only_if_convene_may_need_it() {
    let skips_leave = |flag: &str, object: &str, change: Value| {
        let (kubernetes, mut server) = single_server();
        kubernetes.apply(&format!("{object}/{}", server.name), change);
        let command = agent_with(&server, &[flag]);
        assert_eq!(init(&mut server, &[], &command), 0, "{flag}");
        server.rendered_config()["skip_leave_on_interrupt"].clone()
    };
    for (flag, expected) in [
        ("-hcl=acl { enabled = false }", true),
        (
            r#"-hcl=limits { request_limits { mode = "disabled" } }"#,
            true,
        ),
        (
            r#"-hcl=limits { request_limits { mode = "enforcing" } }"#,
            false,
        ),
        ("-hcl=limits { http_max_conns_per_client = 5 }", false),
        ("-hcl=acl { enabled = true }", false),
        (
            r#"-hcl=http_config { block_endpoints = ["/v1/agent"] }"#,
            false,
        ),
        ("-http-port=-1", false),
        ("-https-port=8501", false),
        ("-config-file=/missing.hcl", false),
    ] {
        assert_eq!(skips_leave(flag, "pods", json!({})), expected, "{flag}");
    }
    let headless = json!({"spec": {"clusterIPs": ["None"]}});
    assert_eq!(skips_leave("-ui", "services", headless), false);
    for (init_volume, expected) in [("config", true), ("other", false)] {
        let mounting =
            |name| json!([{"name": name, "volumeMounts": [{"name": name, "mountPath": "/a"}]}]);
        let spec =
            json!({"initContainers": mounting(init_volume), "containers": mounting("config")});
        assert_eq!(
            skips_leave("-ui", "pods", json!({ "spec": spec })),
            expected
        );
    }
}

/// The fallback for a rejected leave request is SIGINT.
#[test]
fn every_way_to_restrict_the_api_keeps_the_fallback_for_a_leave() {
    for (flag, has_fallback) in [
        ("-ui", false),
        ("-hcl=acl { enabled = true }", true),
        (r#"-hcl=acl_datacenter = "dc1""#, true),
        ("-allow-write-http-from=10.0.0.0/8", true),
    ] {
        let (_kubernetes, mut server) = single_server();
        let command = agent_with(&server, &[flag]);
        assert_eq!(init(&mut server, &SINGLE_SERVER, &command), 0);
        assert_eq!(
            server.rendered_config()["skip_leave_on_interrupt"],
            !has_fallback,
            "{flag}"
        );
    }
}

#[test]
fn empty_node_id_is_deleted_only_without_data() {
    const ID: &str = "68af913c-e0bd-dbaf-b45e-1706f3382a69";
    let configured = format!("-node-id={ID}");
    for (content, has_data, flag, code, remains) in [
        ("", false, "-ui", 0, None),
        ("\0\0\0", false, "-ui", 0, None),
        ("\n", false, "-server=false", 0, None),
        (ID, false, "-ui", 0, Some(ID)),
        ("", true, "-ui", 78, Some("")),
        ("", true, "-config-dir=/missing", 0, Some("")),
        ("", true, &configured, 0, Some(ID)),
    ] {
        let mut server = fake("");
        write_file(&server, "node-id", content);
        if has_data {
            write_file(&server, "raft/raft.db", "data");
        }
        let command = agent_with(&server, &[flag]);
        server.set("CONVENE_EXPECT", "1");
        assert_eq!(
            init(&mut server, &SINGLE_SERVER[1..], &command),
            code,
            "{flag}"
        );
        let file = fs::read_to_string(server.data.join("node-id")).ok();
        assert_eq!(file.as_deref(), remains, "{content:?} {flag}");
        assert_eq!(server.logged("NodeIdEmpty").is_some(), remains == Some(""));
    }
}

#[test]
fn node_id_that_is_not_utf_8_is_an_invalid_id() {
    const ID: &str = "68af913c-e0bd-dbaf-b45e-1706f3382a69";
    let configured = format!("-node-id={ID}");
    for (flag, warnings) in [("-ui", 1), (&configured, 0)] {
        let mut server = fake("");
        write_file(&server, "node-id", [b"\xb6", &ID.as_bytes()[1..]].concat());
        write_file(&server, "raft/raft.db", "data");
        let command = agent_with(&server, &[flag]);
        assert_eq!(init(&mut server, &SINGLE_SERVER, &command), 0, "{flag}");
        assert_eq!(server.count("NodeIdLost"), warnings, "{flag}");
    }
}

#[test]
fn data_dir_may_end_in_white_space() {
    let mut server = fake("");
    server.data = server.file("data ");
    write_file(&server, "raft/raft.db", "data");
    let command = agent(&server);
    assert_eq!(init(&mut server, &SINGLE_SERVER, &command), 0);
    assert!(server.log().iter().any(|line| line["rule"] == "Data"));
}
