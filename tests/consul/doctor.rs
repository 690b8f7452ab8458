//! Tests what `convene doctor` relies on: the recovery that it recommends, and convene's diagnoses.

use nix::sys::signal::Signal;
use reqwest::Method;
use serde_json::{Value, json};
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use support::command::consul_binary;
use support::deadline::BoundedOutput;
use support::fake_agent::SINGLE_SERVER;
use support::kubernetes::Kubernetes;
use support::local_cluster::{
    create_certificates, start_with, three_servers, until_all_ready, until_voters,
};
use support::server::{LocalServer, new_ip};
use support::subcommands::recover;

/// Starts Consul without convene, under a parent process that stands in for the image's dumb-init.
fn start(server: &mut LocalServer, consul: &Path, join: &[String]) {
    let name = format!("-node={}", server.name);
    let mut options = vec!["-server", "-bootstrap-expect=3", &name];
    options.extend(join.iter().map(String::as_str));
    let mut command = Command::new("sh");
    command.args(["-c", r#""$@"; exit 3"#, "init"]);
    command.args(server.consul(consul, &options));
    server.spawn(command);
}

/// Users who don't run convene copy the binary into the container for the recovery.
#[test]
#[ignore = "needs consul"]
fn recover_works_on_servers_without_convene() {
    let consul = consul_binary();
    let kubernetes = Kubernetes::start(SocketAddr::new(new_ip(), 6443));
    // Such servers have no RBAC permissions.
    ["GET", "POST", "PUT", "PATCH"]
        .into_iter()
        .for_each(|method| kubernetes.fail(method, "", 403));
    let mut servers = [0, 1, 2].map(|number| LocalServer::new(&format!("consul-server-{number}")));
    let join = servers
        .each_ref()
        .map(|server| format!("-retry-join={}", server.ip));
    for server in &mut servers {
        server.in_kubernetes(&kubernetes);
        start(server, &consul, &join);
    }
    until_voters(&servers[0], 3);
    let [first, lost @ ..] = &mut servers;
    first.put("before", "x");
    for server in lost.iter_mut() {
        server.kill();
        server.wipe();
    }
    first.until_no_leader();
    let names = "--stopped=consul-server-1,consul-server-2";
    assert_eq!(recover(first, &["--yes", names]), (0, vec![]));
    assert_eq!(
        first.wait_for_exit(),
        3,
        "recover must have terminated the agent"
    );
    assert_eq!(
        recover(first, &["--yes", names]),
        (0, vec![]),
        "recover is idempotent"
    );

    // Without the agent and convene's state, only the Raft files show that this volume has data.
    fs::remove_file(first.data.join("raft/peers.json")).unwrap();
    fs::remove_dir_all(first.data.join("convene")).unwrap();
    let addresses = format!("--stopped={},{}", lost[0].ip, lost[1].ip);
    assert_eq!(recover(first, &["--yes", &addresses]), (0, vec![]));
    start(first, &consul, &join);
    lost.iter_mut()
        .for_each(|server| start(server, &consul, &join));
    until_voters(first, 3);
    first.until_key("before");
}

/// Creates a token with these rules, and returns its SecretID.
pub fn create_token(server: &LocalServer, rules: &str) -> String {
    let put = |path, body: Value| {
        server
            .agent()
            .request_json(Method::PUT, path, &body.to_string())
    };
    server.until("a token", || {
        let name = format!("policy-{}", support::unique_number());
        let policy = put("/v1/acl/policy", json!({"Name": name, "Rules": rules}))?;
        let token = put("/v1/acl/token", json!({"Policies": [{"ID": policy["ID"]}]}))?;
        Some(token["SecretID"].as_str()?.to_owned())
    })
}

/// Runs `convene discover`, and returns the reasons of its problems.
fn problems(discover: &mut Command) -> Value {
    let output = discover.arg("--output=json").bounded_output().unwrap();
    let output: Value = serde_json::from_slice(&output.stdout).unwrap();
    let problems = output["problems"].as_array().unwrap().iter();
    Value::from_iter(problems.map(|problem| problem["reason"].clone()))
}

/// The agent keeps working with the files that it has loaded, until it restarts.
#[test]
#[ignore = "needs consul"]
fn discover_reports_tls_files_that_would_not_survive_a_restart() {
    const FILES: [&str; 3] = [
        "consul-agent-ca.pem",
        "dc1-server-consul-0.pem",
        "dc1-server-consul-0-key.pem",
    ];
    let consul = consul_binary();
    let [good, foreign] = [(); 2].map(|()| {
        let directory = tempfile::tempdir().unwrap();
        create_certificates(&consul, directory.path());
        directory
    });
    let install = |server: &LocalServer, from: &Path, names: &[&str]| {
        for name in names {
            fs::copy(from.join(name), server.file(name)).unwrap();
        }
    };
    let (mut servers, options) = three_servers();
    for server in &mut servers {
        install(server, good.path(), &FILES);
        let [ca, cert, key] = FILES.map(|name| server.file(name));
        let tls = format!(
            "-hcl=tls {{ internal_rpc {{ ca_file = {ca:?}, cert_file = {cert:?}, \
             key_file = {key:?}, verify_incoming = true, verify_server_hostname = true }} }}"
        );
        start_with(server, &consul, &options, &[&tls]);
    }
    until_all_ready(&servers);
    let server = &servers[0];
    let until_problems = |expected: Value| {
        server.until(&expected.to_string(), || {
            (problems(&mut server.convene(["discover"])) == expected).then_some(())
        });
    };
    // Another CA, another certificate, a key that does not match, and all of them together.
    for names in [&FILES[..1], &FILES[1..], &FILES[2..], &FILES[..]] {
        install(server, foreign.path(), names);
        until_problems(json!(["CertificateUnusable"]));
        install(server, good.path(), &FILES);
        until_problems(json!([]));
    }
    fs::remove_file(server.file(FILES[1])).unwrap();
    until_problems(json!(["CertificateUnusable"]));

    // If only one peer fails the handshake, the fault is that peer's.
    install(server, good.path(), &FILES);
    install(&servers[2], foreign.path(), &FILES);
    servers[2].signal(Signal::SIGHUP);
    server.until("the peer's new certificate", || {
        let output = server.convene(["discover"]).bounded_output().unwrap();
        let table = String::from_utf8_lossy(&output.stdout);
        table.contains("peer certificate").then_some(())
    });
    server.until_leader();
    assert_eq!(problems(&mut server.convene(["discover"])), json!([]));
}

/// `doctor` relays the problems that `convene discover` reports in each Pod.
#[test]
#[ignore = "needs consul"]
fn discover_reports_a_token_that_does_not_work() {
    const MANAGEMENT: &str = "7f3c1d52-0a51-4c0e-9d55-1b2f3a4c5d6e";
    const UNKNOWN: &str = "11111111-2222-4333-8444-555555555555";
    let mut server = LocalServer::new("consul-server-0");
    let acls = format!(
        r#"-hcl=acl {{ enabled = true, default_policy = "deny", tokens {{ initial_management = "{MANAGEMENT}" }} }}"#
    );
    let command = server.consul(&consul_binary(), &["-server", &acls]);
    server.run(&SINGLE_SERVER, &command);
    server.until_logged("Ready");
    server.token = MANAGEMENT;
    let [sufficient, read_only, wrong_prefix] = [
        ("consul-", "write"),
        ("consul-", "read"),
        ("other-", "write"),
    ]
    .map(|(prefix, operator)| {
        let rules =
            format!(r#"agent_prefix "{prefix}" {{ policy = "write" }} operator = "{operator}""#);
        create_token(&server, &rules)
    });
    let missing_file = server.file("token").display().to_string();
    for (variable, value, expected) in [
        ("CONSUL_HTTP_TOKEN", "", json!(["TokenMissing"])),
        (
            "CONSUL_HTTP_TOKEN_FILE",
            &missing_file,
            json!(["TokenMissing"]),
        ),
        ("CONSUL_HTTP_TOKEN", UNKNOWN, json!(["TokenUnknown"])),
        ("CONSUL_HTTP_TOKEN", MANAGEMENT, json!([])),
        ("CONSUL_HTTP_TOKEN", &sufficient, json!([])),
        ("CONSUL_HTTP_TOKEN", &read_only, json!(["TokenMissing"])),
        ("CONSUL_HTTP_TOKEN", &wrong_prefix, json!(["TokenMissing"])),
        // This token exists, but has no permissions.
        ("CONSUL_HTTP_TOKEN", "anonymous", json!(["TokenMissing"])),
    ] {
        // The leader creates the built-in tokens just after its election.
        server.until(&format!("{expected} for {variable}={value}"), || {
            (problems(server.convene(["discover"]).env(variable, value)) == expected).then_some(())
        });
    }
}
