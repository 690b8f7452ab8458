//! Tests convene's flags and environment variables.

use crate::common::fake_agent::{ALONE, agent, fake};
use convene::cli;
use std::fs::{self, File};
use std::net::SocketAddr;
use support::server::Server;

/// A secret that no output may contain.
const SECRET: &str = "pUqJrVyVRj5jsiYEkM";

#[test]
fn in_a_log_a_usage_error_is_one_line() {
    for words in [
        &["run", "--expct=3", "--", "consul", "agent"][..],
        &["run", "--expect=0", "--", "consul", "agent"],
        &["run", "--discover=statefullset", "--", "consul", "agent"],
        &["run"],
        &["innit"],
        &["check", "redy"],
        &["leave", "--grace-period=soon"],
        &["inject", "--image=convene", "missing.yaml"],
    ] {
        let mut server = Server::new("consul-server-0");
        server.spawn(server.convene(words));
        assert_eq!(
            (server.end(), server.output().lines().count()),
            (64, 1),
            "{words:?}: {}",
            server.output()
        );
    }
}

/// Runs convene as a person does. Returns the exit code and the output.
fn by_hand(words: &[&str]) -> (i32, String) {
    let mut server = Server::new("consul-server-0");
    server.set("CONVENE_LOG_FORMAT", "");
    server.spawn(server.convene(words));
    (server.end(), server.output())
}

#[test]
fn a_mistake_leads_to_what_was_meant_and_to_the_help_of_its_command() {
    for (words, meant) in [
        (&["run", "consul", "agent"][..], "run -- consul agent"),
        (&["init", "consul", "agent"], "init -- consul agent"),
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
        let (code, output) = by_hand(words);
        assert_eq!(code, 64, "{output}");
        let (message, help) = output.trim_end().rsplit_once('\n').unwrap();
        assert!(message.contains(meant), "{output}");
        let expected = format!("convene {} --help", words[0]);
        assert!(help.contains(&expected), "{output}");
    }
}

#[test]
fn a_mistake_repeats_no_secret() {
    let (setting, key) = (format!("secret_access_key={SECRET}"), format!("{SECRET}="));
    for words in [
        &["run", "--discover", &format!("provider=aws {setting}")][..],
        &["run", "--discover", &setting],
        &["run", "--discover", "provider=k8s", &setting],
        &["run", "consul", "agent", "-encrypt", SECRET],
        &["run", &format!("--token={SECRET}")],
        &["run", &format!("-encrypt={SECRET}")],
        &["check", &key],
        &[&setting],
    ] {
        let (code, output) = by_hand(words);
        assert_eq!(code, 64, "{output}");
        assert!(!output.contains(SECRET), "{output}");
    }
}

#[test]
fn two_spellings_mean_the_same() {
    assert_eq!(by_hand(&["version"]), by_hand(&["--version"]));
    let missing = by_hand(&["inject", "--image=a", "missing.yaml"]);
    assert_eq!(
        by_hand(&["inject", "--image=a", "-f", "missing.yaml"]),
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
fn without_a_subcommand_convene_prints_its_help() {
    let mut server = Server::new("consul-server-0");
    server.spawn(server.convene::<&str>([]));
    assert_eq!(server.end(), 64);
    assert!(server.output().contains("doctor"), "{}", server.output());
}

#[test]
fn a_persons_mistake_is_no_log_line() {
    let mut server = Server::new("consul-server-0");
    server.set("CONVENE_LOG_FORMAT", "");
    server.spawn(server.convene(["inject", "--image=convene", "missing.yaml"]));
    assert_eq!(server.end(), 64);
    assert!(
        server.output().starts_with("error: missing.yaml"),
        "{}",
        server.output()
    );
}

#[test]
fn an_empty_variable_counts_as_not_set() {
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
    assert_eq!(server.run_to_end(&["--expect=1"], &agent(&server)), 7);
}

#[test]
fn a_variable_that_consuls_agent_does_not_read_keeps_it_from_nothing() {
    // If a manifest refers to a variable that does not exist, Kubernetes leaves the text
    // `$(HOST_IP)` as it is.
    for name in ["CONSUL_HTTP_ADDR", "POD_IP", "POD_IPS"] {
        let mut server = fake("exit 7");
        server.set(name, "$(HOST_IP):8500");
        assert_eq!(server.run_to_end(&ALONE, &agent(&server)), 7);
        assert!(
            server.until_logged("ConfigurationUnclear")["message"]
                .as_str()
                .unwrap()
                .contains(name)
        );
    }
}

#[test]
fn a_misspelt_variable_is_named() {
    let mut server = fake("exit 7");
    server
        .set("CONVENE_EXPCT", "3")
        .set("CONVENE_SERVICE_HOST", "10.0.0.1");
    assert_eq!(server.run_to_end(&ALONE, &agent(&server)), 7);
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
fn no_output_and_no_file_has_a_secret() {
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
    assert_eq!(server.run_to_end(&ALONE, &command), 7);
    let files =
        ["convene/agent.json", "convene/state.json"].map(|file| server.json(file).to_string());
    assert!(files.iter().all(|file| file != "null"));
    // This setting has a syntax error. convene must warn about the setting, but must not print the
    // secret.
    command.push(format!("-hcl=node_name = {SECRET}"));
    assert_eq!(server.run_to_end(&ALONE, &command), 7);
    server.until_logged("ConfigurationUnclear");
    assert!(
        !files.concat().contains(SECRET) && !server.output().contains(SECRET),
        "{}",
        server.output()
    );
}

#[test]
fn a_flag_and_its_value_in_one_word_are_refused_without_the_value() {
    let mut server = fake("exit 7");
    let mut command = agent(&server);
    command.push(format!("-encrypt {SECRET}"));
    assert_eq!(server.run_to_end(&ALONE, &command), 64);
    server.until_logged("InvalidConfiguration");
    assert!(!server.output().contains(SECRET));
}

#[test]
fn a_refused_value_with_a_secret_is_not_repeated() {
    let mut server = fake("exit 7");
    let source = format!("--discover=provider=aws secret_access_key={SECRET}");
    assert_eq!(server.run_to_end(&[&source], &agent(&server)), 64);
    assert!(server.output().contains("--discover"));
    assert!(!server.output().contains(SECRET));
}

#[test]
fn convene_writes_its_log_as_the_agent_does() {
    for (flag, is_json) in [("-log-json", true), ("-log-json=false", false)] {
        let mut server = fake("exit 7");
        server.set("CONVENE_LOG_FORMAT", "");
        let command = [agent(&server), vec![flag.to_owned()]].concat();
        assert_eq!(server.run_to_end(&ALONE, &command), 7);
        assert_eq!(server.log().is_empty(), !is_json, "{}", server.output());
        assert!(!server.output().is_empty());
    }
}

#[test]
fn a_person_reads_which_kubernetes_api_was_asked() {
    let mut server = Server::new("consul-server-0");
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
    assert_eq!(server.end(), 69);
    let output = server.output();
    assert!(server.log().is_empty(), "{output}");
    assert!(
        output.contains(&format!("http://{api} (context prod)")),
        "{output}"
    );
}

#[test]
fn values_may_be_written_as_in_a_manifest() {
    let mut server = fake("exit 7");
    server.set("CONVENE_CREATE_DATA_DIR", "1");
    server.set("CONVENE_EXEC", "0");
    assert_eq!(server.run_to_end(&ALONE, &agent(&server)), 7);

    let words = "convene run --grace-period=45 --nameserver=10.0.0.1 --nameserver=[::1] \
                 --nameserver=10.0.0.2:5353 -- consul";
    let parsed = cli::parse(words.split_whitespace().map(Into::into)).unwrap();
    let cli::Command::Run(run) = parsed.command else {
        panic!("{parsed:?}")
    };
    assert_eq!(run.shutdown.grace_period.as_secs(), 45);
    let nameservers = ["10.0.0.1:53", "[::1]:53", "10.0.0.2:5353"];
    let nameservers = nameservers.map(|address| address.parse::<SocketAddr>().unwrap());
    assert_eq!(run.start.discovery.nameserver, nameservers);
}

#[test]
fn only_the_subcommand_says_who_reads_the_output() {
    use cli::Audience::{self, Container, Person};
    for (words, expected) in [
        ("convene doctor sync", Person),
        ("convene rescue -n secrets", Person),
        ("convene --log-level debug sync", Container),
        ("convene run --wrong -- doctor", Container),
    ] {
        let arguments: Vec<_> = words.split(' ').map(Into::into).collect();
        assert_eq!(Audience::of(&arguments), expected, "{words}");
    }
}

#[test]
fn a_duration_that_would_overflow_is_refused() {
    let server = Server::new("consul-server-0");
    for flag in ["--grace-period", "--disk-timeout"] {
        let mut run = server.convene(["run", flag, &u64::MAX.to_string(), "--", "true"]);
        // The exit code does not depend on whether the message can be written.
        run.stderr(File::create("/dev/full").unwrap());
        assert_eq!(run.status().unwrap().code(), Some(64), "{flag}");
    }
}
