//! The starts that must not get the limit.

use super::*;
use support::subcommands::recover;

/// Waits until the agent accepts reads, and asserts that it has never had the limit.
#[track_caller]
fn assert_unlimited(server: &LocalServer) {
    until_read_status(server, 200);
    assert_eq!(logged_values(server, "read_limit"), [""; 0]);
}

#[test]
#[ignore = "needs consul"]
fn new_cluster_client_and_opt_out_get_neither_the_limit_nor_a_warning() {
    let mut cluster = Cluster::form(1, &json!({}));
    assert_unlimited(&cluster.servers[0]);

    let mut client = LocalServer::new("client");
    let join = format!("-retry-join={}", cluster.servers[0].ip);
    let command = client.consul(&consul_binary(), &[&join]);
    client.run(&[], &command);
    assert_unlimited(&client);

    cluster.kill_all();
    cluster.servers[0].set(VARIABLE, "false");
    cluster.start(0);
    assert_unlimited(&cluster.servers[0]);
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
    let entrypoint = |directory: &str, version: &str| {
        let text = format!("if [ \"$2\" = version ]; then {version}; else exec \"$@\"; fi");
        script(&format!("{directory}/docker-entrypoint.sh"), &text)
    };
    let consul_script = script("consul.sh", &format!("exec {} \"$@\"", consul[0]));
    let through_script = [&consul_script, &consul[1..]].concat();
    let after = |first: Vec<String>, command: &[String]| [&first, command].concat();
    let with_flag = |flag: &str| [&consul[..], &[flag.to_owned()]].concat();
    let cases = [
        ("Wrapper", through_script.clone()),
        ("Wrapper", after(vec!["env".to_owned()], &consul)),
        ("Wrapper", after(entrypoint("a", "\"$@\""), &through_script)),
        (
            "Version",
            after(entrypoint("b", "echo Consul v1.14.9"), &consul),
        ),
        ("Version", after(entrypoint("c", "exit 1"), &consul)),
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
fn server_starts_without_the_limit_if_its_file_cannot_be_written() {
    let mut cluster = Cluster::form(1, &json!({}));
    cluster.kill_all();
    fs::write(cluster.servers[0].data.join("convene/read-limit"), "").unwrap();
    cluster.start(0);
    assert_unlimited(&cluster.servers[0]);
    assert_eq!(cluster.servers[0].count("ReadLimitSkipped"), 1);
}
