//! The starts that must not get the limit.

use super::*;
use support::stateful_set::{installed, start};
use support::subcommands::recover;

/// Waits until the agent accepts reads, and asserts that it has never had the limit.
#[track_caller]
fn assert_unlimited(server: &LocalServer) {
    until_read_status(server, 200);
    assert_eq!(logged_values(server, "read_limit"), [""; 0]);
}

#[test]
#[ignore = "needs consul"]
fn new_cluster_client_opt_out_and_host_get_neither_the_limit_nor_a_warning() {
    let mut cluster = Cluster::form(1, &json!({}));
    assert_unlimited(&cluster.servers[0]);

    let mut client = LocalServer::new("client");
    let join = format!("-retry-join={}", cluster.servers[0].ip);
    let command = client
        .set(VARIABLE, "true")
        .consul(&consul_binary(), &[&join]);
    client.run(&[], &command);
    assert_unlimited(&client);

    // An empty variable counts as unset, and this server runs outside Kubernetes.
    for value in ["", "false"] {
        cluster.kill_all();
        cluster.servers[0].set(VARIABLE, value);
        cluster.start(0);
        assert_unlimited(&cluster.servers[0]);
    }
    for agent in [&cluster.servers[0], &client] {
        assert_eq!(agent.count("ReadLimitSkipped"), 0);
    }

    // The flag needs no value, and overrides the variable.
    cluster.kill_all();
    let command = cluster.command(0);
    let server = &mut cluster.servers[0];
    server.run(&["--refuse-reads-until-ready"], &command);
    server.until_logged("Ready");
    assert_eq!(triggers(server), ["Applied"]);
}

#[test]
#[ignore = "needs consul"]
fn limited_server_can_be_recovered_and_applies_peers_json_without_the_limit() {
    let mut cluster = Cluster::form(3, &json!({}));
    cluster.hold_limit();
    let lost = format!("--lost={},{}", cluster.servers[0].ip, cluster.servers[2].ip);
    assert_eq!(recover(&cluster.servers[1], &["--yes", &lost]), (0, vec![]));
    cluster.servers[1].kill();
    cluster.start(1);
    assert_unlimited(&cluster.servers[1]);
    cluster.servers[1].until_key("old");
}

#[test]
#[ignore = "needs consul"]
fn limit_is_not_set_if_it_could_do_harm() {
    let mut cluster = Cluster::form(1, &json!({}));
    let consul = cluster.command(0);
    let script = |name: &str, text: &str| {
        let path = cluster.servers[0].file(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        write_script(&path, &format!("#!/bin/sh\n{text}\n"));
        vec![path.display().to_string()]
    };
    let consul_script = script("consul.sh", &format!("exec {} \"$@\"", consul[0]));
    let through_script = [&consul_script, &consul[1..]].concat();
    let after = |first: Vec<String>, command: &[String]| [&first, command].concat();
    let with_flag = |flag: &str| [&consul[..], &[flag.to_owned()]].concat();
    let cases = [
        ("Wrapper", through_script.clone()),
        ("Wrapper", after(vec!["env".to_owned()], &through_script)),
        (
            "RequestLimits",
            with_flag(r#"-hcl=limits { request_limits { mode = "disabled" } }"#),
        ),
        (
            "EventWatch",
            with_flag(
                r#"-hcl=watches { type = "event" args = ["true"] }
                watches { type = "nodes" args = ["true"] }"#,
            ),
        ),
    ];
    for (obstacle, command) in cases {
        cluster.kill_all();
        cluster.run(0, &command);
        assert_unlimited(&cluster.servers[0]);
        assert_eq!(logged_values(&cluster.servers[0], "obstacle"), [obstacle]);
    }

    cluster.kill_all();
    cluster.run(0, &with_flag("-http-port=-1"));
    let line = cluster.servers[0].until_logged("ReadLimitSkipped");
    assert_eq!(line["obstacle"], "NoApi");

    // Consul ignores this file, but convene cannot know that.
    cluster.kill_all();
    let unread = cluster.servers[0].file("settings.txt");
    fs::write(&unread, "").unwrap();
    cluster.run(0, &with_flag(&format!("-config-file={}", unread.display())));
    cluster.servers[0].until_logged("ConfigurationUnclear");
    assert!(!cluster.servers[0].data.join(LIMIT_FILE).exists());

    cluster.kill_all();
    cluster.servers[0].set("CONVENE_PROBE_PORT", "");
    cluster.servers[0].set("CONVENE_EXEC", "true");
    cluster.start(0);
    assert_unlimited(&cluster.servers[0]);
    let obstacles = logged_values(&cluster.servers[0], "obstacle");
    assert_eq!(obstacles, ["NotSupervised"]);
}

#[test]
#[ignore = "needs consul"]
fn only_a_version_that_is_known_to_be_too_old_rules_the_limit_out() {
    let mut cluster = Cluster::form(1, &json!({}));
    let mut command = cluster.command(0);
    cluster.use_entrypoint(&format!("exec {} \"$@\"", command[0]));
    command[0] = cluster.entrypoint.clone().unwrap();
    // convene asks the `consul` on its PATH, which the real entrypoint would run.
    let server = &mut cluster.servers[0];
    let (on_path, path) = (server.file("consul"), std::env::var("PATH").unwrap());
    let config_dir = server.file("scratch").display().to_string();
    server.set("CONSUL_CONFIG_DIR", &config_dir);
    server.set("PATH", &format!("{}:{path}", server.file("").display()));
    for (script, obstacles) in [("echo Consul v1.14.9", &["Version"][..]), ("exit 1", &[])] {
        cluster.kill_all();
        write_script(&on_path, &format!("#!/bin/sh\n{script}\n"));
        cluster.run(0, &command);
        let server = &cluster.servers[0];
        until_read_status(server, 200);
        assert_eq!(logged_values(server, "obstacle"), obstacles);
        assert_eq!(triggers(server).is_empty(), !obstacles.is_empty());
    }
}

#[test]
#[ignore = "needs consul"]
fn seed_script_in_the_pod_rules_out_only_the_default() {
    const SEED: &str = "consul kv get quota || consul kv put quota 10";
    const FALSE_ALARM: &str = "consul kv export >all.json && consul kv put backup/last now";
    let (kubernetes, [mut server]) = installed("30s");
    start(&mut server, &consul_binary());
    server.until_logged("Ready");
    let key = format!("pods/{}", server.name);
    let agent = json!({"name": "consul", "image": "hashicorp/consul"});
    for (script, setting, is_limited) in [
        ("consul kv get quota", "", true),
        (SEED, "", false),
        (FALSE_ALARM, "", false),
        (FALSE_ALARM, "true", true),
    ] {
        server.kill();
        let sidecar = json!({"name": "defaults", "command": ["sh", "-c", script]});
        kubernetes.apply(&key, json!({"spec": {"containers": [agent, sidecar]}}));
        start(server.set(VARIABLE, setting), &consul_binary());
        until_read_status(&server, 200);
        assert_eq!(triggers(&server) == ["Applied"], is_limited, "{script}");
        let obstacles = logged_values(&server, "obstacle");
        assert_eq!(obstacles == ["SeedScript"], !is_limited, "{script}");
    }
}

#[test]
#[ignore = "needs consul"]
fn server_starts_without_the_limit_if_its_file_cannot_be_written() {
    let mut cluster = Cluster::form(1, &json!({}));
    cluster.kill_all();
    fs::write(cluster.servers[0].data.join("convene/read-limit"), "").unwrap();
    cluster.start(0);
    assert_unlimited(&cluster.servers[0]);
    assert_eq!(cluster.servers[0].count("ReadLimitSkipped"), 1);
}
