//! Tests convene's flags and environment variables.

use convene::cli;
use std::fs::{self, File};
use std::net::SocketAddr;
use support::deadline::BoundedOutput;
use support::fake_agent::{SINGLE_SERVER, agent, fake};
use support::server::LocalServer;

/// A secret that no output may contain.
const SECRET: &str = "pUqJrVyVRj5jsiYEkM";

#[test]
fn usage_error_is_a_single_log_line() {
    for args in [
        &["run", "--expct=3", "--", "consul", "agent"][..],
        &["run", "--expect=0", "--", "consul", "agent"],
        &["run", "--discover=statefullset", "--", "consul", "agent"],
        &["run"],
        &["innit"],
        &["check", "redy"],
        &["leave", "--grace-period=soon"],
        &["inject", "--image=convene", "missing.yaml"],
    ] {
        let mut server = LocalServer::new("consul-server-0");
        server.spawn(server.convene(args));
        assert_eq!(
            (server.wait_for_exit(), server.output().lines().count()),
            (64, 1),
            "{args:?}: {}",
            server.output()
        );
    }
}

/// Runs convene as a user would in a terminal. Returns the exit code and the output.
fn run_interactively(args: &[&str]) -> (i32, String) {
    let mut server = LocalServer::new("consul-server-0");
    server.set("CONVENE_LOG_FORMAT", "");
    server.spawn(server.convene(args));
    (server.wait_for_exit(), server.output())
}

#[test]
fn usage_error_suggests_a_fix_and_the_subcommands_help() {
    for (args, suggestion) in [
        (&["run", "consul", "agent"][..], "run -- consul agent"),
        (&["init", "consul", "agent"], "init -- consul agent"),
        (&["check"], "ready|live|joined"),
        (&["leave", "--grace-period=soon"], "30s"),
        (&["run", "--expct=3", "--", "consul"], "--expect"),
        (
            &["run", "--bootstrap-expect=3", "--", "consul"],
            "--expect=3",
        ),
        (
            &["init", "--retry-join", "a", "--", "consul"],
            "--discover=dns:",
        ),
        (&["discover", "--discover", "app=consul"], "k8s:"),
        (&["discover", "--discover", "consul.prod.svc"], "dns:"),
        (&["inject", "--image=a", "-f", "a", "b"], "--filename"),
    ] {
        let (code, output) = run_interactively(args);
        assert_eq!(code, 64, "{output}");
        let (message, help) = output.trim_end().rsplit_once('\n').unwrap();
        assert!(message.contains(suggestion), "{output}");
        let expected = format!("convene {} --help", args[0]);
        assert!(help.contains(&expected), "{output}");
    }
}

#[test]
fn usage_error_does_not_echo_secrets() {
    let (setting, key) = (format!("secret_access_key={SECRET}"), format!("{SECRET}="));
    for args in [
        &["run", "--discover", &format!("provider=aws {setting}")][..],
        &["run", "--discover", &setting],
        &["run", "--discover", "provider=k8s", &setting],
        &["run", "consul", "agent", "-encrypt", SECRET],
        &["run", &format!("--token={SECRET}")],
        &["run", &format!("-encrypt={SECRET}")],
        &["check", &key],
        &[&setting],
    ] {
        let (code, output) = run_interactively(args);
        assert_eq!(code, 64, "{output}");
        assert!(!output.contains(SECRET), "{output}");
    }
}

#[test]
fn aliases_are_equivalent() {
    assert_eq!(
        run_interactively(&["version"]),
        run_interactively(&["--version"])
    );
    let missing = run_interactively(&["inject", "--image=a", "missing.yaml"]);
    assert_eq!(
        run_interactively(&["inject", "--image=a", "-f", "missing.yaml"]),
        missing
    );
    let parsed = |flag: &str| {
        format!(
            "{:?}",
            cli::parse(["convene", "recover", flag].map(Into::into)).unwrap()
        )
    };
    assert_eq!(parsed("--lost=a,b"), parsed("--stopped=a,b"));
}

#[test]
fn prints_help_without_a_subcommand() {
    let mut server = LocalServer::new("consul-server-0");
    server.spawn(server.convene::<&str>([]));
    assert_eq!(server.wait_for_exit(), 64);
    assert!(server.output().contains("doctor"), "{}", server.output());
}

#[test]
fn cli_error_is_plain_text() {
    let mut server = LocalServer::new("consul-server-0");
    server.set("CONVENE_LOG_FORMAT", "");
    server.spawn(server.convene(["inject", "--image=convene", "missing.yaml"]));
    assert_eq!(server.wait_for_exit(), 64);
    assert!(
        server.output().starts_with("error: missing.yaml"),
        "{}",
        server.output()
    );
}

#[test]
fn empty_environment_variable_counts_as_unset() {
    let mut server = fake("exit 7");
    for name in [
        "CONVENE_EXPECT",
        "CONVENE_ADOPT_VOLUME",
        "CONVENE_GRACE_PERIOD",
        "CONVENE_EXEC",
        "CONSUL_HTTP_ADDR",
        "POD_IPS",
        "KUBECONFIG",
    ] {
        server.set(name, "");
    }
    server.set("CONVENE_DISCOVER", "static:127.0.0.1");
    assert_eq!(server.run_to_exit(&["--expect=1"], &agent(&server)), 7);
}

#[test]
fn invalid_variable_that_the_agent_ignores_does_not_block_the_start() {
    // If a manifest references an undefined variable, Kubernetes leaves `$(HOST_IP)` unexpanded.
    for name in ["CONSUL_HTTP_ADDR", "POD_IP", "POD_IPS"] {
        let mut server = fake("exit 7");
        server.set(name, "$(HOST_IP):8500");
        assert_eq!(server.run_to_exit(&SINGLE_SERVER, &agent(&server)), 7);
        assert!(
            server.until_logged("ConfigurationUnclear")["message"]
                .as_str()
                .unwrap()
                .contains(name)
        );
    }
}

#[test]
fn misspelled_environment_variable_is_reported() {
    let mut server = fake("exit 7");
    server
        .set("CONVENE_EXPCT", "3")
        .set("CONVENE_SERVICE_HOST", "10.0.0.1");
    assert_eq!(server.run_to_exit(&SINGLE_SERVER, &agent(&server)), 7);
    let unclear: Vec<_> = server
        .log()
        .into_iter()
        .filter(|line| line["reason"] == "ConfigurationUnclear")
        .collect();
    assert_eq!(unclear.len(), 1, "{unclear:?}");
    assert!(
        unclear[0]["message"]
            .as_str()
            .unwrap()
            .contains("CONVENE_EXPCT")
    );
}

#[test]
fn secrets_appear_in_no_output_or_file() {
    let mut server = fake("exit 7");
    server
        .set("CONSUL_HTTP_TOKEN", SECRET)
        .set("CONSUL_HTTP_AUTH", &format!("user:{SECRET}"))
        .set("CONVENE_LOG_LEVEL", "trace");
    let mut command = agent(&server);
    command.extend([
        format!("-encrypt={SECRET}"),
        format!("-hcl=acl {{ tokens {{ agent = \"{SECRET}\" }} }}"),
    ]);
    assert_eq!(server.run_to_exit(&SINGLE_SERVER, &command), 7);
    let files =
        ["convene/agent.json", "convene/state.json"].map(|file| server.json(file).to_string());
    assert!(files.iter().all(|file| file != "null"));
    // This setting has a syntax error. convene must warn about it without printing the secret.
    command.push(format!("-hcl=node_name = {SECRET}"));
    assert_eq!(server.run_to_exit(&SINGLE_SERVER, &command), 7);
    server.until_logged("ConfigurationUnclear");
    assert!(
        !files.concat().contains(SECRET) && !server.output().contains(SECRET),
        "{}",
        server.output()
    );
}

#[test]
fn flag_and_value_in_one_argument_is_rejected_without_echoing_the_value() {
    let mut server = fake("exit 7");
    let mut command = agent(&server);
    command.push(format!("-encrypt {SECRET}"));
    assert_eq!(server.run_to_exit(&SINGLE_SERVER, &command), 64);
    server.until_logged("InvalidConfiguration");
    assert!(!server.output().contains(SECRET));
}

#[test]
fn rejected_value_with_a_secret_is_not_echoed() {
    let mut server = fake("exit 7");
    let source = format!("--discover=provider=aws secret_access_key={SECRET}");
    assert_eq!(server.run_to_exit(&[&source], &agent(&server)), 64);
    assert!(server.output().contains("--discover"));
    assert!(!server.output().contains(SECRET));
}

#[test]
fn log_format_follows_the_agents() {
    for (flag, is_json) in [("-log-json", true), ("-log-json=false", false)] {
        let mut server = fake("exit 7");
        server.set("CONVENE_LOG_FORMAT", "");
        let command = [agent(&server), vec![flag.to_owned()]].concat();
        assert_eq!(server.run_to_exit(&SINGLE_SERVER, &command), 7);
        assert_eq!(server.log().is_empty(), !is_json, "{}", server.output());
        assert!(!server.output().is_empty());
    }
}

#[test]
fn connection_error_names_the_api_server_and_context() {
    let mut server = LocalServer::new("consul-server-0");
    let api = SocketAddr::new(server.ip, 6443);
    let kubeconfig = server.file("kubeconfig");
    let context = r#"{"name": "prod", "context": {"cluster": "prod", "user": "prod"}}"#;
    let config = format!(
        r#"{{"current-context": "prod", "contexts": [{context}], "users": [{{"name": "prod", "user": {{}}}}],
            "clusters": [{{"name": "prod", "cluster": {{"server": "http://{api}"}}}}]}}"#
    );
    fs::write(&kubeconfig, config).unwrap();
    server
        .set("KUBECONFIG", &kubeconfig.display().to_string())
        .set("CONVENE_LOG_FORMAT", "");
    server.spawn(server.convene(["doctor"]));
    assert_eq!(server.wait_for_exit(), 69);
    let output = server.output();
    assert!(server.log().is_empty(), "{output}");
    assert!(
        output.contains(&format!("http://{api} (context prod)")),
        "{output}"
    );
}

#[test]
fn accepts_value_formats_common_in_manifests() {
    let mut server = fake("exit 7");
    server.set("CONVENE_CREATE_DATA_DIR", "1");
    server.set("CONVENE_EXEC", "0");
    assert_eq!(server.run_to_exit(&SINGLE_SERVER, &agent(&server)), 7);

    let args = "convene run --grace-period=45 --nameserver=10.0.0.1 --nameserver=[::1] \
                 --nameserver=10.0.0.2:5353 -- consul";
    let parsed = cli::parse(args.split_whitespace().map(Into::into)).unwrap();
    let cli::Command::Run(run) = parsed.command else {
        panic!("{parsed:?}")
    };
    assert_eq!(run.shutdown.grace_period.as_secs(), 45);
    let nameservers = ["10.0.0.1:53", "[::1]:53", "10.0.0.2:5353"];
    let nameservers = nameservers.map(|address| address.parse::<SocketAddr>().unwrap());
    assert_eq!(run.start.discovery.nameserver, nameservers);
}

#[test]
fn audience_depends_only_on_the_subcommand() {
    use cli::Audience::{self, Container, User};
    for (args, expected) in [
        ("convene doctor sync", User),
        ("convene rescue -n secrets", User),
        ("convene --log-level debug sync", Container),
        ("convene run --wrong -- doctor", Container),
    ] {
        let arguments: Vec<_> = args.split(' ').map(Into::into).collect();
        assert_eq!(Audience::of(&arguments), expected, "{args}");
    }
}

#[test]
fn overflowing_duration_is_rejected() {
    let server = LocalServer::new("consul-server-0");
    for flag in ["--grace-period", "--disk-timeout"] {
        let mut run = server.convene(["run", flag, &u64::MAX.to_string(), "--", "true"]);
        // The exit code does not depend on whether the message can be written.
        run.stderr(File::create("/dev/full").unwrap());
        let output = run.spawn().unwrap().bounded_output().unwrap();
        assert_eq!(output.status.code(), Some(64), "{flag}");
    }
}

#[test]
fn false_variable_conflicts_with_no_flag() {
    for (value, expected) in [("false", 0), ("No", 0), ("yes", 64), ("maybe", 64)] {
        let mut server = LocalServer::new("consul-server-0");
        let port = format!("--probe-port={}:8510", server.ip);
        server.set("CONVENE_EXEC", value);
        assert_eq!(server.run_to_exit(&[&port], &["true"]), expected, "{value}");
    }
}

#[test]
fn snapshot_without_a_subcommand_lists_its_own() {
    let server = LocalServer::new("workstation");
    let output = server.convene(["snapshot"]).bounded_output().unwrap();
    assert_eq!(output.status.code(), Some(64));
    assert!(String::from_utf8_lossy(&output.stderr).contains("restore"));
}

#[test]
fn rescue_and_recover_take_only_their_target_from_the_environment() {
    let command = convene::cli::command();
    let mut variables: Vec<_> = ["rescue", "recover"]
        .into_iter()
        .flat_map(|name| command.find_subcommand(name).unwrap().get_arguments())
        .filter_map(|argument| argument.get_env())
        .collect();
    variables.sort();
    let targets = [
        "CONVENE_CONTEXT",
        "CONVENE_DATA_DIR",
        "CONVENE_KUBECONFIG",
        "CONVENE_NAMESPACE",
        "CONVENE_STATEFUL_SET",
    ];
    assert_eq!(variables, targets);
}
