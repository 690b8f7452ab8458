//! Tests that convene keeps the user's config, and starts the agent unchanged if it cannot read it.

use std::fs;
use support::fake_agent::{
    SINGLE_SERVER, agent, agent_with, fake, trapping, until_printed, until_up, write_file,
};
use support::server::LocalServer;
use support::stateful_set::single_server;

/// Runs an agent with this config file and these flags, and returns the exit code. In the file,
/// `DIR` is a placeholder for the server's directory.
fn run_with(server: &mut LocalServer, file: &str, content: &[u8], flags: &[&str]) -> i32 {
    let dir = server.file("").display().to_string();
    let text: String = content.iter().map(|byte| *byte as char).collect();
    let text: Vec<u8> = text
        .replace("DIR", dir.trim_end_matches('/'))
        .chars()
        .map(|char| char as u8)
        .collect();
    fs::write(server.file(file), text).unwrap();
    let file = format!("-config-file={}", server.file(file).display());
    let command = [&["consul", "agent", &file], flags].concat();
    server.run_to_exit(
        &["--create-data-dir", SINGLE_SERVER[0], SINGLE_SERVER[1]],
        &command,
    )
}

#[test]
fn data_dir_is_found_in_every_config_syntax_and_encoding() {
    for (file, content) in [
        (
            "server.hcl",
            &b"{ \"data_dir\": \"DIR/mine\", \"bind_addr\": \"127.0.0.1\", }"[..],
        ),
        (
            "server.json",
            b"{\"Data_Dir\": \"DIR/mine\", \"SERVER\": true}",
        ),
        (
            "server.json",
            b"{\"node_meta\": {\"city\": \"K\xf6ln\"}, \"data_dir\": \"DIR/mine\"}",
        ),
        (
            "server.json",
            b"{\"node_meta\": {\"city\": \"\xb1\xb1\xbe\xa9\"}, \"data_dir\": [\"DIR/mine\"]}",
        ),
        (
            "server.hcl",
            b"Data_Dir = \"DIR/mine\"\r\nports { http = 8500, https = -1 }\r\n",
        ),
    ] {
        let mut server = fake("exit 7");
        assert_eq!(
            run_with(&mut server, file, content, &["-server"]),
            7,
            "{}",
            server.output()
        );
        assert!(
            server.file("mine/convene/state.json").exists(),
            "{}",
            String::from_utf8_lossy(content)
        );
        assert_eq!(server.logged("ConfigurationUnclear"), None);
    }
}

#[test]
fn agent_starts_unchanged_if_its_config_is_unreadable() {
    let known = b"{\"data_dir\": \"DIR/mine\"}";
    for (file, content, flag) in [
        (
            "server.json",
            &b"\xef\xbb\xbf{\"data_dir\": \"DIR/mine\"}"[..],
            "-server",
        ),
        ("server.json", b"\xff\xfe{\0}\0", "-server"),
        ("server.json", b"{\"data_dir\": \"DIR/mine\",}", "-server"),
        (
            "server.hcl",
            b"data_dir = \"DIR/mine\"\n# K\xf6ln",
            "-server",
        ),
        ("server.JSON", known, "-server"),
        ("server.json", known, "-server=yes"),
        ("server.json", known, "-config-dir=/no/such/directory"),
        ("server.json", known, "-hcl=data_dir = 5"),
    ] {
        let mut server = fake("echo \"words: $*\"; exit 7");
        assert_eq!(
            run_with(&mut server, file, content, &[flag]),
            7,
            "{}",
            server.output()
        );
        let words = format!(
            "words: agent -config-file={} {flag}\n",
            server.file(file).display()
        );
        assert!(server.output().contains(&words), "{}", server.output());
        assert_eq!(server.log().len(), 2, "{flag}: the version and one warning");
        assert!(server.logged("ConfigurationUnclear").is_some() && !server.file("mine").exists());
    }
    // convene execs the command, so its parent can see which signal terminated it.
    for (script, code) in [("kill -9 $$", -9), ("exit 137", 137)] {
        let mut server = fake("");
        assert_eq!(server.run_to_exit(&[], &["sh", "-c", script]), code);
        server.until_logged("ConfigurationUnclear");
    }
}

#[test]
fn passthrough_command_receives_all_signals() {
    use nix::sys::signal::Signal;
    let mut server = trapping("trap 'echo hup' HUP; trap 'exit 9' TERM");
    server.run(&[], &["consul", "agent", "-dev"]);
    until_up(&server);
    server.signal(Signal::SIGHUP);
    until_printed(&server, "hup\n");
    assert_eq!(server.stop(), 9);
}

#[test]
fn user_retry_settings_are_kept() {
    for (flags, interval) in [
        (&[][..], "1s"),
        (&["-retry-max=5"], ""),
        (&["-retry-interval=7s"], ""),
    ] {
        let mut server = fake("exit 7");
        let command = agent_with(&server, flags);
        assert_eq!(server.run_to_exit(&SINGLE_SERVER, &command), 7);
        assert_eq!(
            server.rendered_config()["retry_interval"]
                .as_str()
                .unwrap_or_default(),
            interval,
            "{flags:?}"
        );
    }
}

#[test]
fn server_rejoin_age_max_applies_only_if_the_user_sets_it() {
    for setting in [None, Some(r#"-hcl=server_rejoin_age_max = "24h""#)] {
        let mut server = fake("exit 7");
        let file = server.data.join("server_metadata.json");
        fs::write(&file, r#"{"last_seen_unix": 1}"#).unwrap();
        let mut command = agent(&server);
        command.extend(setting.map(str::to_owned));
        assert_eq!(server.run_to_exit(&SINGLE_SERVER, &command), 7);
        assert_eq!(file.exists(), setting.is_some());
    }
}

#[test]
fn server_with_cloud_auto_join_leaves_discovery_to_consul() {
    for (flags, expect) in [(&[][..], 0), (&["-bootstrap-expect=3"], 3)] {
        let mut server = fake("exit 7");
        let join = [
            "-retry-join=provider=aws tag_key=consul",
            "-retry-join=127.0.0.250",
        ];
        let command = agent_with(&server, &[&join, flags].concat());
        assert_eq!(server.run_to_exit(&[], &command), 7);
        assert_eq!(server.rendered_config()["bootstrap_expect"], expect);
    }
}

#[test]
fn configured_node_id_is_written_to_the_volume() {
    let mut server = fake("exit 7");
    let id = "68AF913C-e0bd-dbaf-b45e-1706f3382a69";
    for (flag, written) in [
        (format!("-node-id={id}"), true),
        ("-node-id=none".to_owned(), false),
    ] {
        let _ = fs::remove_file(server.data.join("node-id"));
        assert_eq!(
            server.run_to_exit(&SINGLE_SERVER, &agent_with(&server, &[&flag])),
            7
        );
        let found = fs::read_to_string(server.data.join("node-id")).ok();
        assert_eq!(found, written.then(|| id.to_lowercase()));
    }
}

#[test]
fn last_flag_without_its_value_is_rejected() {
    for (flags, code) in [
        (&["-pid-file"][..], 64),
        (&["--retry-join"], 64),
        (&["-pid-file", ""], 7),
        (&["-pid-file", "-node"], 7),
        (&["-pid-file="], 7),
        (&["-ui"], 7),
        (&["-flag-of-a-later-consul"], 7),
    ] {
        let mut server = fake("exit 7");
        let command = agent_with(&server, flags);
        assert_eq!(
            server.run_to_exit(&SINGLE_SERVER, &command),
            code,
            "{flags:?}"
        );
    }
}

#[test]
fn only_a_server_outside_kubernetes_warns_that_it_leaves_on_a_signal() {
    const LEAVES: &str = "-hcl=leave_on_terminate=true";
    let (_kubernetes, in_pod) = single_server();
    for (mut server, flags, warnings) in [
        (fake("exit 7"), &[LEAVES][..], 1),
        (fake("exit 7"), &["-hcl=skip_leave_on_interrupt=false"], 1),
        (fake("exit 7"), &[], 0),
        (fake("exit 7"), &[LEAVES, "-server=false"], 0),
        (in_pod, &[LEAVES], 0),
    ] {
        let command = agent_with(&server, flags);
        assert_eq!(server.run_to_exit(&SINGLE_SERVER, &command), 7);
        assert_eq!(server.count("ShutdownBypassed"), warnings, "{flags:?}");
    }
}

#[test]
fn final_separator_is_dropped_unless_it_is_the_value_of_a_flag() {
    for (flags, expected) in [
        (["-ui", "--"], "-ui -hcl="),
        (["-pid-file", "--"], "-pid-file -- -hcl="),
    ] {
        let mut server = fake(r#"echo "$*""#);
        let command = agent_with(&server, &flags);
        assert_eq!(server.run_to_exit(&SINGLE_SERVER, &command), 0);
        assert!(server.output().contains(expected), "{flags:?}");
    }
}

#[test]
fn keyring_that_lacks_the_configured_key_is_reported_and_kept() {
    const KEYRING: &str = "serf/local.keyring";
    for (flag, keys, warnings) in [
        ("-encrypt=bmV3", r#"["b2xk"]"#, 1),
        ("-encrypt=bmV3", r#"["b2xk", "bmV3"]"#, 0),
        ("-encrypt=", r#"["b2xk"]"#, 0),
        ("-ui", r#"["b2xk"]"#, 0),
    ] {
        let mut server = fake("true");
        write_file(&server, KEYRING, keys);
        let command = agent_with(&server, &[flag]);
        assert_eq!(server.run_to_exit(&SINGLE_SERVER, &command), 0);
        assert_eq!(server.count("GossipKeyDiffers"), warnings, "{keys}");
        assert_eq!(fs::read_to_string(server.data.join(KEYRING)).unwrap(), keys);
    }
}
