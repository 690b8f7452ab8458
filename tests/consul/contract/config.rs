//! Compares convene's reading of a config with what Consul reports in `DebugConfig`.

use convene_consul::config::AgentConfig;
use convene_consul::config::command::{AgentCommand, takes_value};
use serde_json::{Value, json};
use std::ffi::OsString;
use std::fs;
use std::process::Command;
use support::command::consul_binary;
use support::deadline::BoundedOutput;
use support::local_cluster::create_certificates;
use support::server::LocalServer;

const TOKEN: &str = "5f2f7a3e-1e0b-4c1c-9d53-0b9f5d1c7a11";

/// `A` and `B` stand for two directories with certificates, and `SELF` for the agent's address.
const DEPRECATED: &str = r#"
    acl_datacenter = "dc1"
    acl_default_policy = "deny"
    acl_master_token = "TOKEN"
    acl_agent_token = "TOKEN"
    acl_token = "TOKEN"
    ca_file = "A/consul-agent-ca.pem"
    ca_path = "A/"
    cert_file = "A/dc1-server-consul-0.pem"
    key_file = "A/dc1-server-consul-0-key.pem"
    verify_outgoing = true
    verify_server_hostname = true
    start_join = ["SELF:1"]
    start_join_wan = ["SELF:2"]
"#;
const CURRENT: &str = r#"
    acl { enabled = false, default_policy = "allow", tokens { initial_management = "TOKEN" } }
    tls {
        defaults {
            ca_file = "B/consul-agent-ca.pem"
            ca_path = "B/"
            cert_file = "B/dc1-server-consul-0.pem"
            key_file = "B/dc1-server-consul-0-key.pem"
            verify_outgoing = false
        }
        internal_rpc { verify_server_hostname = false }
    }
    retry_join = ["SELF:3"]
    retry_join_wan = ["SELF:4"]
    node_name = "file"
    domain = "file"
    ports { server = 9300, serf_lan = 9301 }
    leave_on_terminate = true
    skip_leave_on_interrupt = false
    disable_remote_exec = false
    encrypt_verify_incoming = false
    encrypt_verify_outgoing = false
"#;
const JSON: &str = r#"{
    "ACL": [{"Enabled": true, "Tokens": {"Master": "TOKEN", "default": "TOKEN", "agent": "TOKEN"}}],
    "CA_File": "A/consul-agent-ca.pem",
    "Verify_Outgoing": true,
    "tls": {"https": {"ca_file": "B/consul-agent-ca.pem"}}
}"#;
const FLAGS: &str = "-join SELF:5 -retry-join=SELF:6 -join-wan=SELF:7 -retry-join-wan SELF:8 \
    --node flag -domain=flag -datacenter=flag -server-port 9400 -serf-lan-port=9401 \
    -https-port=9402 -node-id=TOKEN -allow-write-http-from=127.0.0.0/8 -disable-keyring-file \
    -disable-host-node-id=false -enable-local-script-checks -enable-script-checks=1 -log-json";

#[test]
#[ignore = "needs consul"]
fn every_spelling_is_read_as_consul_reads_it() {
    let consul = consul_binary();
    let [a, b] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    create_certificates(&consul, a.path());
    create_certificates(&consul, b.path());
    let both = [CURRENT, DEPRECATED].concat();
    for (case, files, flags) in [
        ("deprecated", &[DEPRECATED][..], ""),
        ("deprecated last", &[CURRENT, DEPRECATED], ""),
        ("deprecated first", &[DEPRECATED, CURRENT], ""),
        ("both in one file", &[&both], ""),
        ("JSON", &[JSON], ""),
        ("flags", &[CURRENT], FLAGS),
    ] {
        let mut server = LocalServer::new(case);
        let expand = |text: &str| {
            text.replace("TOKEN", TOKEN)
                .replace("SELF", &server.ip.to_string())
                .replace("\"A/", &format!("\"{}/", a.path().display()))
                .replace("\"B/", &format!("\"{}/", b.path().display()))
        };
        let mut flags: Vec<_> = flags.split_whitespace().map(expand).collect();
        for (number, text) in files.iter().enumerate() {
            let extension = if *text == JSON { "json" } else { "hcl" };
            let file = server.file(&format!("{number}.{extension}"));
            fs::write(&file, expand(text)).unwrap();
            flags.push(format!("-config-file={}", file.display()));
        }
        let mut flags: Vec<_> = flags.iter().map(String::as_str).collect();
        flags.extend(["-server", "-bootstrap", "-serf-wan-port=8302"]);
        let words = server.consul(&consul, &flags);
        let command = AgentCommand::read(words.iter().map(OsString::from).collect()).unwrap();

        server.token = TOKEN;
        server.run_plain(&consul, &flags);
        let agent_self = server.until("the agent's config", || {
            assert!(server.is_running());
            server.agent().get("/v1/agent/self")
        });
        let actual = &agent_self["DebugConfig"];
        assert_eq!(
            our_answers(&command.config),
            consuls_answers(actual),
            "{case}"
        );
        if command.config.acls_enabled() == Some(true) {
            assert_same_tokens(&command.config, &mut server);
        }
        if case == "flags" {
            assert_same_values(&command.config, actual);
        }
    }
}

#[test]
#[ignore = "needs consul"]
fn empty_values_and_white_space_are_read_as_consul_reads_them() {
    const WATCH: &str = r#"{"watches": [{"type": "nodes", "args": ["true"]}]}"#;
    const NO_WATCH: &str = r#"{"watches": []}"#;
    let consul = consul_binary();
    for (files, flags) in [
        (&[NO_WATCH][..], &[][..]),
        (&[WATCH, NO_WATCH], &[]),
        (&[NO_WATCH, WATCH], &["-hcl=watches = []"]),
        (&[WATCH], &["-config-format=yaml", "-config-format="]),
        (&[r#"{"http_config": {"block_endpoints": []}}"#], &[]),
    ] {
        let mut server = LocalServer::new("server");
        server.data = server.file("data ");
        let mut flags: Vec<_> = flags.iter().map(ToString::to_string).collect();
        for (number, text) in files.iter().enumerate() {
            let file = server.file(&format!("{number}.json"));
            fs::write(&file, text).unwrap();
            flags.push(format!("-config-file={}", file.display()));
        }
        let mut flags: Vec<_> = flags.iter().map(String::as_str).collect();
        flags.extend(["-server", "-bootstrap"]);
        let words = server.consul(&consul, &flags);
        let command = AgentCommand::read(words.iter().map(OsString::from).collect()).unwrap();
        assert_eq!(command.read_errors, [""; 0], "{flags:?}");

        server.run_plain(&consul, &flags);
        let agent_self = server.until("the agent's config", || {
            assert!(server.is_running());
            server.agent().get("/v1/agent/self")
        });
        let actual = &agent_self["DebugConfig"];
        assert_eq!(command.config.path("data_dir"), actual["DataDir"].as_str());
        assert_eq!(our_answers(&command.config), consuls_answers(actual));
        let has_watches = actual["Watches"] != json!([]);
        assert_eq!(command.runs_other_programs(), has_watches, "{files:?}");
    }
}

#[test]
#[ignore = "needs consul"]
fn flags_take_a_value_as_in_consuls_help() {
    let output = Command::new(consul_binary())
        .args(["agent", "-help"])
        .bounded_output()
        .unwrap();
    let help = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    let flags: Vec<_> = help
        .lines()
        .filter_map(|line| line.strip_prefix("  -"))
        .collect();
    assert!(flags.len() > 50, "{help}");
    for flag in flags {
        let name = flag.split('=').next().unwrap();
        assert_eq!(takes_value(name), flag.contains('='), "{flag}");
    }
}

fn our_answers(config: &AgentConfig) -> Value {
    let files = ["https", "internal_rpc"].map(|protocol| {
        let tls = config.tls(protocol);
        let paths = [tls.ca_file, tls.ca_path, tls.cert_file].map(Option::unwrap_or_default);
        json!([paths, tls.key_file.is_some()])
    });
    json!({
        "acls": config.acls_enabled() == Some(true),
        "denies": config.denies_by_default(),
        "may reject leave": config.may_reject_leave_request(),
        "files": files,
        "RPC uses TLS": config.rpc_tls().is_some(),
        "RPC is verified": config.rpc_tls().is_some_and(|tls| !tls.unverified),
        "joins": sorted(&json!(config.joins())),
        "WAN joins": sorted(&json!(config.get("retry_join_wan"))),
    })
}

fn consuls_answers(config: &Value) -> Value {
    let files = ["HTTPS", "InternalRPC"].map(|protocol| {
        let tls = &config["TLS"][protocol];
        json!([
            [tls["CAFile"], tls["CAPath"], tls["CertFile"]],
            tls["CertFile"] != ""
        ])
    });
    json!({
        "acls": config["ACLsEnabled"],
        "denies": config["ACLResolverSettings"]["ACLDefaultPolicy"] == "deny",
        "may reject leave": config["ACLsEnabled"] == true || config["AllowWriteHTTPFrom"] != json!([]),
        "files": files,
        "RPC uses TLS": config["TLS"]["InternalRPC"]["VerifyOutgoing"],
        "RPC is verified": config["TLS"]["InternalRPC"]["VerifyServerHostname"],
        "joins": sorted(&config["RetryJoinLAN"]),
        "WAN joins": sorted(&config["RetryJoinWAN"]),
    })
}

/// `DebugConfig` hides tokens, so this looks up the token that a request without one gets.
fn assert_same_tokens(config: &AgentConfig, server: &mut LocalServer) {
    server.token = "";
    let token = server.until("the default token", || {
        server.agent().get("/v1/acl/token/self")
    });
    assert!(config.has_default_token());
    for name in ["agent", "default", "initial_management"] {
        assert_eq!(
            config.text(&format!("acl.tokens.{name}")),
            token["SecretID"].as_str(),
            "{name}"
        );
    }
}

/// Compares the settings that have no deprecated name. Each of them must be set.
fn assert_same_values(config: &AgentConfig, actual: &Value) {
    for (path, field) in [
        ("bind_addr", "/BindAddr"),
        ("bootstrap", "/Bootstrap"),
        ("client_addr", "/ClientAddrs/0"),
        ("data_dir", "/DataDir"),
        ("datacenter", "/Datacenter"),
        ("disable_host_node_id", "/DisableHostNodeID"),
        ("disable_keyring_file", "/DisableKeyringFile"),
        ("disable_remote_exec", "/DisableRemoteExec"),
        ("domain", "/DNSDomain"),
        ("enable_local_script_checks", "/EnableLocalScriptChecks"),
        ("enable_script_checks", "/EnableRemoteScriptChecks"),
        (
            "encrypt_verify_incoming",
            "/StaticRuntimeConfig/EncryptVerifyIncoming",
        ),
        (
            "encrypt_verify_outgoing",
            "/StaticRuntimeConfig/EncryptVerifyOutgoing",
        ),
        ("http_config.allow_write_http_from", "/AllowWriteHTTPFrom/0"),
        ("leave_on_terminate", "/LeaveOnTerm"),
        ("log_json", "/Logging/LogJSON"),
        ("node_id", "/NodeID"),
        ("node_name", "/NodeName"),
        ("ports.https", "/HTTPSPort"),
        ("ports.serf_lan", "/SerfPortLAN"),
        ("ports.serf_wan", "/SerfPortWAN"),
        ("ports.server", "/ServerPort"),
        ("server", "/ServerMode"),
        ("skip_leave_on_interrupt", "/SkipLeaveOnInt"),
    ] {
        let expected = actual.pointer(field).expect(field);
        let value = match expected {
            Value::Bool(_) => json!(config.boolean(path)),
            Value::Number(_) => json!(config.number(path)),
            _ => json!(config.text(path)),
        };
        assert_eq!(value, *expected, "{path}");
    }
}

fn sorted(list: &Value) -> Vec<String> {
    let mut items: Vec<_> = list
        .as_array()
        .into_iter()
        .flatten()
        .map(Value::to_string)
        .collect();
    items.sort();
    items
}
