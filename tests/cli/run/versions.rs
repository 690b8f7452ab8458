//! Tests what keeps convene safe on older versions of Consul.

use serde_json::{Value, json};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use support::fake_agent::{
    RUN_UNTIL_SIGTERM, SINGLE_SERVER, agent, agent_with, fake, run_fake, write_file,
};
use support::http::{accept, serve};
use support::mock_agent::{healthy, serve_agent};
use support::server::{LocalServer, new_ip};
use support::stateful_set::single_server;
use support::subcommands::init;
use support::wait::{in_parallel, runtime};

const WAL: [&str; 2] = ["raft/wal/wal-meta.db", "raft/wal/1.wal"];
const BOLT: &str = "raft/raft.db";
const SELECT_BOLT: &str = r#"raft_logstore { backend = "boltdb" }"#;

/// Writes a config file that selects BoltDB, and returns the flag that loads it.
fn bolt_config_file(server: &LocalServer) -> String {
    let file = server.file("bolt.hcl");
    std::fs::write(&file, SELECT_BOLT).unwrap();
    format!("-config-file={}", file.display())
}

#[test]
fn wal_is_selected_if_it_is_the_only_log() {
    let files = LocalServer::new("files");
    let bolt = &*bolt_config_file(&files);
    let wal = r#"-hcl=raft_logstore { backend = "wal" }"#;
    let tuning = "-hcl=raft_logstore { wal { segment_size_mb = 8 } }";
    let both = &[WAL[0], WAL[1], BOLT][..];
    for (files, flags, is_selected, warnings) in [
        (&WAL[..], &[][..], true, 0),
        (&WAL, &[tuning], true, 0),
        (&WAL, &["-config-file=/in/another/container.hcl"], true, 0),
        (&WAL, &[wal], false, 0),
        (&WAL, &[bolt], true, 1),
        (both, &[], false, 0),
        (both, &[bolt], false, 0),
        (&[BOLT], &[], false, 0),
        (&[], &[], false, 0),
        (&[], &[bolt], false, 0),
        // Without its segments, this is not a log, so the start archives it.
        (&WAL[..1], &[bolt], false, 0),
    ] {
        let mut server = fake("");
        for file in files {
            write_file(&server, file, "log");
        }
        let command = agent_with(&server, flags);
        // The second run must not mistake the first one's config for the user's.
        for _ in 0..2 {
            assert_eq!(init(&mut server, &SINGLE_SERVER, &command), 0);
            let expected = json!(is_selected.then_some(json!({"backend": "wal"})));
            let rendered = server.rendered_config();
            assert_eq!(rendered["raft_logstore"], expected, "{files:?} {flags:?}");
        }
        assert_eq!(server.count("RaftLogIgnored"), 2 * warnings, "{flags:?}");
    }
}

#[test]
fn init_fails_if_a_flag_would_make_consul_ignore_the_wal() {
    let flag = &*format!("-hcl={SELECT_BOLT}");
    for (init_flags, files, code) in [
        (&[flag][..], &WAL[..], 64),
        (&[], &WAL, 64),
        (&[flag], &[BOLT], 0),
        (&[flag], &[], 0),
    ] {
        let (kubernetes, mut server) = single_server();
        let rendered = "-config-file=/data/convene/agent.json";
        let container = json!({"name": "consul", "command": ["consul", "agent", flag, rendered]});
        let pod = json!({"spec": {"containers": [container]}});
        kubernetes.apply("pods/consul-server-0", pod);
        for file in files {
            write_file(&server, file, "log");
        }
        let command = agent_with(&server, init_flags);
        assert_eq!(init(&mut server, &[], &command), code, "{files:?}");
        let advice = server.count_mentioning("SettingOverridden", "raft_logstore");
        assert_eq!(advice, usize::from(code != 0), "{files:?}");
    }
}

#[test]
fn init_fails_if_a_later_file_would_make_consul_ignore_the_wal() {
    // The order of the config flags in the init container and in the agent's container.
    for (init_order, agent_order, files, code) in [
        ("rendered bolt", "", &WAL[..], 64),
        ("rendered directory", "", &WAL, 64),
        ("bolt rendered directory", "", &WAL, 64),
        ("rendered bolt other", "", &WAL, 64),
        ("bolt", "rendered bolt", &WAL, 64),
        ("bolt rendered", "rendered bolt", &WAL, 64),
        ("rendered bolt", "bolt rendered", &WAL, 0),
        ("bolt rendered other", "", &WAL, 0),
        ("rendered bolt rendered", "", &WAL, 0),
        ("rendered bolt wal", "", &WAL, 0),
        ("rendered bolt", "", &[BOLT], 0),
        ("rendered bolt", "", &[], 0),
    ] {
        let (kubernetes, mut server) = single_server();
        let select_wal = SELECT_BOLT.replace("boltdb", "wal");
        write_file(&server, "bolt.hcl", SELECT_BOLT);
        write_file(&server, "config/bolt.hcl", SELECT_BOLT);
        write_file(&server, "wal.hcl", select_wal);
        write_file(&server, "other.hcl", "disable_update_check = true");
        let command_with = |order: &str| {
            let data = server.data.display();
            let flags = order.split_whitespace().map(|name| match name {
                "rendered" => format!("-config-file={data}/convene/agent.json"),
                "directory" => format!("-config-dir={data}/config"),
                _ => format!("-config-file={data}/{name}.hcl"),
            });
            Vec::from_iter(agent(&server).into_iter().chain(flags))
        };
        let container = json!({"name": "consul", "command": command_with(agent_order)});
        let pod = json!({"spec": {"containers": [container]}});
        kubernetes.apply("pods/consul-server-0", pod);
        for file in files {
            write_file(&server, file, "log");
        }
        let command = command_with(init_order);
        let actual = init(&mut server, &[], &command);
        assert_eq!(actual, code, "{init_order}; {agent_order}; {files:?}");
    }
}

#[test]
fn init_fails_if_it_cannot_write_the_config_that_keeps_the_wal() {
    let mut server = fake("");
    let command = agent(&server);
    assert_eq!(init(&mut server, &SINGLE_SERVER, &command), 0);
    for file in WAL {
        write_file(&server, file, "log");
    }
    std::fs::create_dir(server.data.join("convene/agent.json.new")).unwrap();
    assert_eq!(init(&mut server, &SINGLE_SERVER, &command), 0);
    let command = agent_with(&server, &[&bolt_config_file(&server)]);
    assert_eq!(init(&mut server, &SINGLE_SERVER, &command), 73);
}

#[test]
fn archived_wal_is_not_selected() {
    let mut server = fake("");
    // Without its database, this is not a log, so the start archives it.
    write_file(
        &server,
        "raft/wal/00000000000000000001-0000000000000000.wal",
        "log",
    );
    let command = agent(&server);
    assert_eq!(init(&mut server, &SINGLE_SERVER, &command), 0);
    assert_eq!(server.count("DataArchived"), 1);
    assert_eq!(server.rendered_config()["raft_logstore"], Value::Null);
}

/// Without pre-vote, an agent that starts before its Service routes to it deposes the leader.
#[test]
fn restart_waits_for_a_known_cluster_ip_and_keeps_it_if_it_never_routes() {
    let cases = [
        ("routes late", true, 0),
        ("never routes", true, 1),
        ("load balancer", false, 0),
        ("API fails", false, 0),
    ];
    in_parallel(cases, |(case, waits, timeouts)| {
        let (kubernetes, mut server) = single_server();
        let (service, connections) = (new_ip(), Arc::new(AtomicUsize::new(0)));
        let mut change = json!({"spec": {"clusterIPs": [service]}});
        if case == "load balancer" {
            change = json!({
                "spec": {"type": "LoadBalancer"},
                "status": {"loadBalancer": {"ingress": [{"ip": service}]}},
            });
        }
        kubernetes.apply("services/consul-server-0", change);
        // The Service routes at the first start. At the restart, at least one connection fails.
        let count = connections.clone();
        accept(SocketAddr::new(service, 8300), move |mut stream| {
            let number = count.fetch_add(1, Relaxed);
            if number == 0 || number > 1 && case == "routes late" {
                let _ = std::io::Write::write_all(&mut stream, b"convene prepares\n");
            }
        });
        let command = agent(&server);
        assert_eq!(init(&mut server, &[], &command), 0);
        assert_eq!(connections.load(Relaxed), 1);

        if case == "API fails" {
            kubernetes.fail("GET", "services", 500);
            let name = "consul-server-0.demo.svc.cluster.local";
            let dns = support::dns::serve_names(&[(name, &[service])]);
            server.set("CONVENE_NAMESERVER", &dns.to_string());
        }
        assert_eq!(init(&mut server, &[], &command), 0);
        assert_eq!(server.rendered_config()["advertise_addr"], json!(service));
        assert_eq!(connections.load(Relaxed) > 1, waits, "{case}");
        assert_eq!(server.count("ServiceSlow"), timeouts, "{case}");
    });
}

#[test]
fn clients_are_filtered_out_if_the_agent_ignores_the_filter() {
    let member = |role| json!({"Name": role, "Addr": "::1", "Status": 1, "Tags": {"role": role}});
    let address = SocketAddr::new(new_ip(), 8500);
    let members = [member("node"), member("consul")];
    serve_agent(address, json!({"/v1/agent/members": members}));
    convene_network::tls::install_provider();
    let client = convene_consul::AgentClient::through_tunnel(address, false, None, None).unwrap();
    let servers = runtime().block_on(client.servers()).unwrap();
    assert_eq!(
        Vec::from_iter(servers.iter().map(|it| &it.name)),
        ["consul"]
    );
}

#[test]
fn run_warns_once_about_a_version_below_the_floor_and_keeps_the_agent_running() {
    let cases = [("1.7.3", 1), ("1.15.3", 1), ("1.15.4", 0), ("unknown", 0)];
    in_parallel(cases, |(version, warnings)| {
        let mut server = fake(RUN_UNTIL_SIGTERM);
        let (mut responses, queries) = (healthy(&server), Arc::new(AtomicUsize::new(0)));
        responses["/v1/agent/self"]["Config"]["Version"] = json!(version);
        // Without a leader, nothing but the version check queries the agent's config.
        responses["/v1/status/leader"] = json!("");
        let (address, count) = (SocketAddr::new(server.ip, 8500), queries.clone());
        serve(address, move |request| {
            let has_version = count.load(Relaxed) > 0;
            if request.path == "/v1/agent/self" || has_version {
                count.fetch_add(1, Relaxed);
            }
            Some((200, responses[&request.path].clone()))
        });
        server.set("CONSUL_HTTP_ADDR", &address.to_string());
        run_fake(&mut server, &SINGLE_SERVER);
        server.until("requests after the version", || {
            (queries.load(Relaxed) > 2).then_some(())
        });
        assert!(server.is_running());
        assert_eq!(server.stop(), 0);
        assert_eq!(server.count("ConsulTooOld"), warnings, "{version}");
    });
}
