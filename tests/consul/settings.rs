//! Tests that convene does not guess where the agent listens, which server it is, or whether there
//! is a leader.

use crate::cli::settings::{client_cert_warnings, until_client_cert_warning};
use serde_json::json;
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use support::command::consul_binary;
use support::deadline::BoundedOutput;
use support::fake_agent::{SINGLE_SERVER, agent, fake};
use support::kubernetes::Kubernetes;
use support::local_cluster::{SLOW_ELECTIONS, start, three_servers, until_voters};
use support::server::{LocalServer, new_ip};
use support::subcommands::init;

/// With `auto_encrypt`, only Consul has the client's certificate.
#[test]
#[ignore = "needs consul"]
fn client_with_inaccessible_api_is_not_treated_as_disconnected() {
    let consul = consul_binary();
    let (mut server, mut client) = (
        LocalServer::new("consul-server-0"),
        LocalServer::new("client"),
    );
    let directory = server.file("");
    for args in [["ca", "create"].as_slice(), &["cert", "create", "-server"]] {
        let mut tls = Command::new(&consul);
        let created = tls
            .arg("tls")
            .args(args)
            .current_dir(&directory)
            .bounded_output();
        assert!(created.unwrap().status.success());
    }
    let file = |name: &str| directory.join(name).display().to_string();
    let tls = |more: &str| {
        let ca = file("consul-agent-ca.pem");
        format!(
            "tls {{ defaults {{ ca_file = {ca:?}, verify_incoming = true, verify_outgoing = true {more} }} }}"
        )
    };
    let (cert, key) = (
        file("dc1-server-consul-0.pem"),
        file("dc1-server-consul-0-key.pem"),
    );
    let server_tls = tls(&format!(", cert_file = {cert:?}, key_file = {key:?}"));
    let allow = "auto_encrypt { allow_tls = true }";
    let command = server.consul(&consul, &["-server", "-hcl", &server_tls, "-hcl", allow]);
    server.run(&SINGLE_SERVER, &command);
    server.until_logged("Ready");

    let https = "ports { http = -1, https = 8501 } auto_encrypt { tls = true }";
    let join = format!("-retry-join={}", server.ip);
    let command = client.consul(&consul, &[&join, "-hcl", &tls(""), "-hcl", https]);
    client.run(&[], &command);
    until_client_cert_warning(&client);
    // Rediscovery would start within 25 s and repeat after 5 s.
    std::thread::sleep(Duration::from_secs(6));
    assert_eq!(client_cert_warnings(&client), 1);
    assert!(client.logged("NoServerFound").is_none());
}

/// Returns an address template that only Consul can evaluate. The word `loopback` stops convene
/// from guessing the address on a host with a single network.
fn template(ip: IpAddr) -> String {
    let length = ip.to_string().len();
    format!("{{{{ printf \"%.{length}s\" \"{ip} loopback\" }}}}")
}

#[test]
#[ignore = "needs consul"]
fn templated_address_is_looked_up_from_consul() {
    let consul = consul_binary();
    let (mut servers, options) = three_servers();
    // `POD_IP` is not set outside Kubernetes.
    let options = options.each_ref().map(String::as_str);
    for server in &mut servers {
        server.set("POD_IP", "");
        let template = template(server.ip);
        let addresses = [format!("-bind={template}"), format!("-client={template}")];
        let more = ["-server", SLOW_ELECTIONS, &addresses[0], &addresses[1]];
        let command = server.consul(&consul, &more);
        let given = [
            format!("-bind={}", server.ip),
            format!("-client={}", server.ip),
        ];
        let command: Vec<_> = command
            .into_iter()
            .filter(|word| !given.contains(word))
            .collect();
        server.run(&options, &command);
    }
    servers
        .iter()
        .for_each(|server| _ = server.until_logged("Ready"));
    let ip = servers[0].until_leader();
    let mut servers = servers.iter_mut();
    let leader = servers.find(|server| server.ip == ip).unwrap();
    let output = leader.convene(["check", "ready"]).bounded_output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert_eq!(leader.stop(), 0);
    assert!(leader.output().contains("leadership transferred to"));
}

/// Starts servers on separate loopback addresses, without `POD_IP`.
fn on_one_host(count: usize, consul: &Path) -> Vec<LocalServer> {
    let name = |number| LocalServer::new(&format!("consul-server-{number}"));
    let mut servers: Vec<LocalServer> = (0..count).map(name).collect();
    let ips: Vec<_> = servers.iter().map(|server| server.ip.to_string()).collect();
    let options = [
        format!("--expect={count}"),
        format!("--discover=static:{}", ips.join(",")),
    ];
    for server in &mut servers {
        server.set("POD_IP", "");
        start(server, consul, &options);
    }
    servers
        .iter()
        .for_each(|server| _ = server.until_logged("Ready"));
    servers
}

#[test]
#[ignore = "needs consul"]
fn server_without_pod_ip_leaves() {
    let consul = consul_binary();
    let mut servers = on_one_host(3, &consul);
    let last = &mut servers[2];
    let output = last
        .convene(["leave", "--leave=always", "--grace-period=120s"])
        .bounded_output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    until_voters(&servers[0], 2);
}

#[test]
#[ignore = "needs consul"]
fn exactly_one_survivor_may_recover_without_pod_ip() {
    let consul = consul_binary();
    let mut servers = on_one_host(4, &consul);
    let (remaining, lost) = servers.split_at_mut(2);
    lost.iter_mut().for_each(LocalServer::kill);
    for server in remaining.iter() {
        server.until_no_leader();
    }
    let stopped = format!("--stopped={},{}", lost[0].name, lost[1].name);
    let may_recover = |server: &LocalServer| {
        let output = server
            .convene(["recover", &stopped])
            .bounded_output()
            .unwrap();
        println!("{output:?}");
        output.status.success()
    };
    assert_eq!(
        remaining
            .iter()
            .filter(|server| may_recover(server))
            .count(),
        1
    );
}

/// `TOKEN` is the management token, which a Job of HashiCorp's chart stores in a Secret.
#[test]
#[ignore = "needs consul"]
fn every_command_finds_the_bootstrap_token_of_hashicorps_chart() {
    const TOKEN: &str = "68af913c-e0bd-dbaf-b45e-1706f3382a69";
    const TOKEN_IN_BASE64: &str = "NjhhZjkxM2MtZTBiZC1kYmFmLWI0NWUtMTcwNmYzMzgyYTY5";
    let consul = consul_binary();
    let mut server = LocalServer::new("consul-server-0");
    let kubernetes = Kubernetes::start(SocketAddr::new(new_ip(), 6443));
    kubernetes.create_stateful_set("consul-server", &[server.ip]);
    let secret = json!({"data": {"token": TOKEN_IN_BASE64}});
    kubernetes.apply("secrets/consul-bootstrap-acl-token", secret);
    server.in_kubernetes(&kubernetes);
    let file = server.file("acl.hcl");
    let acl = format!(
        "acl {{ enabled = true, default_policy = \"deny\", tokens {{ initial_management = \"{TOKEN}\" }} }}"
    );
    fs::write(&file, acl).unwrap();
    let file = format!("-config-file={}", file.display());
    let command = server.consul(&consul, &["-server", &file]);
    server.run(&SINGLE_SERVER, &command);
    server.until_logged("Ready");
    // `check` waits only 1 s for the Secret and then continues without a token, and Consul creates
    // the token some time after the election. Only a run with the token can report "a voter".
    for (args, expected) in [
        (&["check", "ready"][..], "ready: a voter"),
        (&["recover"], "AlreadyLed"),
    ] {
        server.until(expected, || {
            let output = server.convene(args).bounded_output().unwrap();
            (output.status.success() && output.stdout.starts_with(expected.as_bytes()))
                .then_some(())
        });
    }
    assert!(
        !server
            .json("convene/state.json")
            .to_string()
            .contains(TOKEN)
    );
}

#[test]
#[ignore = "needs consul"]
fn single_server_skips_rediscovery_during_its_first_election() {
    let consul = consul_binary();
    let mut server = LocalServer::new("consul-server-0");
    // This is Consul's default.
    let slow = ["-server", "-hcl", "performance { raft_multiplier = 5 }"];
    let command = server.consul(&consul, &slow);
    server.run(&SINGLE_SERVER, &command);
    server.until_logged("Ready");
    assert!(server.logged("NoLeader").is_none() && server.logged("NoServerFound").is_none());
}

/// Rarely used HCL syntax that Consul accepts.
const UNUSUAL_HCL: &str = r#"/* a "comment" { */ "server" = [true] # [
limits { rpc_max_burst = 0x10, rpc_rate = .5 }
ports { dns = 020000 server = 0x2080, http = -0x1, https = 8.6e3, }
node_name = <<-END
  server
  END
datacenter = "\x44\103\u0031"
retry_join = ["127.0.0.1", <<A
127.0.0.2
A
,]
node_meta = { "a-b" = "${x("y")} \u007d" c = "" }
service { name = "web" port = 0x50 check { args = ["sh", "-c", "\101 }"], interval = "1m" } }
services = [{ name = "api" }, { name = "db" }]
"#;

#[test]
#[ignore = "needs consul"]
fn unusual_hcl_syntax_is_parsed_like_consul_does() {
    let consul = consul_binary();
    for line_end in ["\n", "\r\n"] {
        let mut server = fake("");
        let file = server.file("unusual.hcl");
        fs::write(&file, UNUSUAL_HCL.replace('\n', line_end)).unwrap();
        // `consul validate` requires a complete configuration.
        let complete = server.file("whole.hcl");
        let more =
            "data_dir = \"/tmp\"\nbind_addr = \"127.0.0.1\"\nenable_local_script_checks = true\n";
        fs::write(&complete, more.to_owned() + UNUSUAL_HCL).unwrap();
        let valid = Command::new(&consul)
            .arg("validate")
            .arg(&complete)
            .bounded_output();
        assert!(valid.as_ref().unwrap().status.success(), "{valid:?}");

        let file = format!("-config-file={}", file.display());
        let command = [agent(&server), vec![file]].concat();
        assert_eq!(init(&mut server, &SINGLE_SERVER, &command), 0);
        assert!(server.logged("ConfigurationUnclear").is_none());
        let state = server.json("convene/state.json");
        assert_eq!(state["node_name"], "server");
        assert_eq!(state["server_port"], 0x2080);
        assert_eq!(state["agent"]["ports"]["https"], 8600.0);
        assert_eq!(state["agent"]["datacenter"], "DC1");
        assert_eq!(
            state["agent"]["retry_join"],
            json!(["127.0.0.1", "127.0.0.2"])
        );
    }
}
