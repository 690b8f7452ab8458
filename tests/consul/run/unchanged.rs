//! Tests that an agent started by `convene run --` has the same config as without convene, except
//! for the settings listed in `docs/reference/agent.md`. The test compares both agents' responses
//! to `/v1/agent/self`.

use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread::scope;
use support::command::consul_binary;
use support::local_cluster::create_certificates;
use support::server::LocalServer;

/// An agent command with its files and environment variables. `IP` is a placeholder for the
/// server's address, and `DIR` for its directory.
struct AgentInvocation {
    name: &'static str,
    command_line: &'static str,
    files: &'static [(&'static str, &'static [u8])],
    variables: &'static [(&'static str, &'static str)],
}

const CASES: [AgentInvocation; 12] = [
    AgentInvocation {
        name: "a server configured by flags",
        command_line: "consul agent -server -bind=IP -client IP -data-dir=DIR/data -bootstrap-expect=1 -node=one -datacenter=EU1 -domain=example",
        files: &[],
        variables: &[],
    },
    AgentInvocation {
        name: "join addresses and retries",
        command_line: "consul agent -server -bind=IP -client=IP -data-dir=DIR/data -bootstrap-expect=3 -retry-join=127.0.0.250 -join=127.0.0.251 \
                -retry-max=50 -node-id=68AF913C-e0bd-dbaf-b45e-1706f3382a69",
        files: &[],
        variables: &[],
    },
    AgentInvocation {
        name: "ports and another address",
        command_line: "consul agent -server -bind=IP -client=IP -advertise=127.0.0.9 -data-dir=DIR/data -bootstrap -serf-lan-port=9301 -server-port=9300 \
                -dns-port=9600 -grpc-port 9502 -retry-interval=7s -rejoin=false",
        files: &[],
        variables: &[],
    },
    AgentInvocation {
        name: "several directories with HCL and JSON",
        command_line: "consul agent -config-dir=DIR/a -config-file=DIR/last.json -config-dir DIR/b",
        files: &[
            ("a/1.json", br#"{"server": true, "bootstrap_expect": 1, "data_dir": "DIR/data", "Datacenter": "one", "leave_on_terminate": true}"#),
            ("a/2.hcl", b"datacenter = \"two\"\nbind_addr = \"IP\"\nclient_addr = \"IP\"\nports { http = 8500, https = -1 }"),
            ("a/3.txt", b"no configuration"),
            ("b/1.hcl", b"node_meta { city = \"Cologne\" }\nautopilot { min_quorum = 3 }"),
            ("last.json", br#"{"node_name": "last", "performance": {"raft_multiplier": 2}, "skip_leave_on_interrupt": true}"#),
        ],
        variables: &[],
    },
    AgentInvocation {
        name: "another file extension and -config-format",
        command_line: "consul agent -config-format=hcl -config-file=DIR/consul.conf -server",
        files: &[("consul.conf", b"{\"data_dir\": \"DIR/data\", \"bind_addr\": \"IP\", \"client_addr\": \"IP\", \"bootstrap_expect\": 1, }")],
        variables: &[],
    },
    AgentInvocation {
        name: "Latin-1 encoding",
        command_line: "consul agent -server -config-file=DIR/server.json",
        files: &[(
            "server.json",
            b"{\"Data_Dir\": \"DIR/data\", \"Bind_Addr\": \"IP\", \"client_addr\": [\"IP\"], \"bootstrap_expect\": 1.0, \"node_meta\": {\"a\": \"K\xf6ln\"}}",
        )],
        variables: &[],
    },
    AgentInvocation {
        name: "-hcl fragments",
        command_line: "consul agent -server -bind=IP -client=IP -hcl=data_dir=\"DIR/data\" -hcl=bootstrap_expect=1 -hcl=node_name=\"hcl\"",
        files: &[],
        variables: &[],
    },
    AgentInvocation {
        name: "TLS",
        command_line: "consul agent -server -bind=IP -client=IP -data-dir=DIR/data -bootstrap-expect=1 -https-port=8501 -config-file=DIR/tls.hcl",
        files: &[(
            "tls.hcl",
            b"tls { defaults { ca_file = \"DIR/consul-agent-ca.pem\", cert_file = \"DIR/dc1-server-consul-0.pem\", key_file = \
              \"DIR/dc1-server-consul-0-key.pem\", verify_outgoing = true } }",
        )],
        variables: &[],
    },
    AgentInvocation {
        name: "the image's entrypoint",
        command_line: "docker-entrypoint.sh agent -server -bootstrap-expect=1 -client=IP",
        files: &[("config/empty.json", b"")],
        variables: &[
            ("CONSUL_DATA_DIR", "DIR/data"),
            ("CONSUL_CONFIG_DIR", "DIR/config"),
            ("CONSUL_BIND", "-bind=IP"),
            ("CONSUL_LOCAL_CONFIG", r#"{"datacenter": "eu1"}"#),
        ],
    },
    AgentInvocation {
        name: "a client",
        command_line: "consul agent -bind=IP -client=IP -data-dir=DIR/data -retry-join=127.0.0.250 -node=client",
        files: &[],
        variables: &[],
    },
    AgentInvocation {
        name: "a client configured by files",
        command_line: "consul agent -config-dir=DIR/a",
        files: &[(
            "a/client.json",
            br#"{"server": false, "data_dir": "DIR/data", "bind_addr": "IP", "client_addr": "IP", "retry_join": ["127.0.0.250"], "retry_interval": "9s",
                 "advertise_reconnect_timeout": "2h", "leave_on_terminate": false}"#,
        )],
        variables: &[],
    },
    AgentInvocation { name: "dev mode", command_line: "consul agent -dev -bind=IP -client=IP", files: &[], variables: &[] },
];

/// The settings that convene may change. Each entry has the name in `docs/reference/agent.md`, the
/// paths in `/v1/agent/self`, and the Consul flags and config keys with which the user prevents the
/// change.
const SETTINGS: [(&str, &[&str], &[&str]); 13] = [
    ("retry_join", &["DebugConfig/RetryJoinLAN"], &[]),
    ("server", &["DebugConfig/ServerMode"], &[]),
    ("bootstrap", &["DebugConfig/Bootstrap"], &[]),
    ("bootstrap_expect", &["DebugConfig/BootstrapExpect"], &[]),
    (
        "advertise_addr",
        &[
            "DebugConfig/AdvertiseAddrLAN",
            "DebugConfig/AdvertiseAddrWAN",
        ],
        &["-advertise", "-bind", "bind_addr"],
    ),
    // convene never changes these two outside Kubernetes, which is where this test runs.
    ("leave_on_terminate", &[], &[]),
    ("skip_leave_on_interrupt", &[], &[]),
    (
        "retry_interval",
        &["DebugConfig/RetryJoinIntervalLAN"],
        &["-retry-interval", "retry_interval", "-retry-max"],
    ),
    (
        "node_name",
        &["DebugConfig/NodeName"],
        &["-node", "node_name"],
    ),
    (
        "data_dir",
        &["DebugConfig/DataDir"],
        &["-data-dir", "data_dir"],
    ),
    (
        "bind_addr",
        &["DebugConfig/BindAddr"],
        &["-bind", "bind_addr"],
    ),
    (
        "advertise_reconnect_timeout",
        &["DebugConfig/AdvertiseReconnectTimeout", "Member/Tags/rc_tm"],
        &["advertise_reconnect_timeout"],
    ),
    // Set only for a volume with data, so nothing may differ here.
    ("raft_logstore.backend", &[], &[]),
];

/// Returns the settings in the first column of the table in `docs/reference/agent.md`.
fn documented_settings() -> BTreeSet<String> {
    let page = fs::read_to_string(concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/docs/reference/agent.md"
    ))
    .unwrap();
    let (_, section) = page.split_once("\n## The agent's configuration\n").unwrap();
    let rows = section
        .split("\n## ")
        .next()
        .unwrap()
        .lines()
        .filter_map(|line| line.strip_prefix("| `"));
    rows.flat_map(|row| row.split(" | ").next().unwrap().split('`').step_by(2))
        .map(str::to_owned)
        .collect()
}

impl AgentInvocation {
    /// Starts the command, and returns the agent's `/v1/agent/self` response, flattened by JSON
    /// path.
    fn run(&self, consul: &Path, with_convene: bool) -> BTreeMap<String, Value> {
        let mut server = LocalServer::new("unchanged");
        let (ip, dir) = (server.ip.to_string(), server.file("").display().to_string());
        let dir = dir.trim_end_matches('/');
        let fill = |text: &[u8]| {
            let text = text.iter().map(|byte| *byte as char).collect::<String>();
            text.replace("IP", &ip)
                .replace("DIR", dir)
                .chars()
                .map(|char| char as u8)
                .collect::<Vec<u8>>()
        };
        let fill_text = |text: &str| String::from_utf8(fill(text.as_bytes())).unwrap();
        for (name, content) in self.files {
            let file = server.file(name);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, fill(content)).unwrap();
        }
        if self.name == "TLS" {
            create_certificates(consul, Path::new(dir));
        }
        // Emulates the image's entrypoint, since the real one needs root and Alpine.
        let entrypoint = "shift; echo \"$CONSUL_LOCAL_CONFIG\" >\"$CONSUL_CONFIG_DIR/local.json\"; \
                          exec \"$CONSUL\" agent -data-dir=\"$CONSUL_DATA_DIR\" -config-dir=\"$CONSUL_CONFIG_DIR\" $CONSUL_BIND \"$@\"";
        server
            .fake_agent(entrypoint)
            .set("CONSUL", &consul.display().to_string());
        for (name, value) in self.variables {
            server.set(name, &fill_text(value));
        }
        let program = if self.command_line.starts_with("consul ") {
            consul.display().to_string()
        } else {
            "docker-entrypoint.sh".to_owned()
        };
        let command_line = fill_text(self.command_line);
        let common = ["-config-file", &format!("{dir}/tuning.hcl")].map(str::to_owned);
        let command_line = [program]
            .into_iter()
            .chain(command_line.split_whitespace().skip(1).map(str::to_owned))
            .chain(common);
        let command_line: Vec<String> = command_line.collect();
        let mut command = server.convene(["run", "--"]);
        command.args(&command_line).env_remove("POD_NAME");
        if !with_convene {
            let environment = server.convene([""; 0]);
            command = Command::new(&command_line[0]);
            command
                .args(&command_line[1..])
                .stdin(Stdio::null())
                .env_clear();
            command.envs(
                environment
                    .get_envs()
                    .filter_map(|(name, value)| Some((name, value?))),
            );
        }
        server.spawn(command);
        let response = server.until(self.name, || {
            Some(server.get("/v1/agent/self")).filter(|response| !response.is_null())
        });
        let text = response.to_string().replace(&ip, "IP").replace(dir, "DIR");
        let mut found = BTreeMap::new();
        flatten("", &serde_json::from_str(&text).unwrap(), &mut found);
        found
    }

    /// Returns the differences between the agent with and without convene, except those allowed for
    /// this command.
    fn differences(&self, consul: &Path) -> Vec<String> {
        let (plain, wrapped) = scope(|scope| {
            let plain = scope.spawn(|| self.run(consul, false));
            let wrapped = self.run(consul, true);
            (plain.join().unwrap(), wrapped)
        });
        let texts = self
            .files
            .iter()
            .map(|(_, text)| String::from_utf8_lossy(text).to_lowercase());
        let given = texts
            .chain([self.command_line.to_owned()])
            .collect::<String>();
        let may_set = SETTINGS
            .iter()
            .filter(|(.., overrides)| !overrides.iter().any(|word| given.contains(word)));
        let mut may_differ: Vec<String> = may_set
            .flat_map(|(_, names, _)| names.iter().map(|name| format!("/{name}")))
            .collect();
        // Ports appear under /xDS/ only once they are open, so the responses can differ by timing.
        // DebugConfig covers the same ports.
        may_differ.extend(["/Stats/", "/Coord/", "/xDS/"].map(str::to_owned));
        if !given.contains("-node-id") {
            may_differ.extend(
                ["/Config/NodeID", "/DebugConfig/NodeID", "/Member/Tags/id"].map(str::to_owned),
            );
        }
        let joins = [&plain, &wrapped].map(|found| {
            found["/DebugConfig/RetryJoinLAN"]
                .as_array()
                .cloned()
                .unwrap_or_default()
        });
        assert!(joins[1].starts_with(&joins[0]), "{}: {joins:?}", self.name);
        let paths: BTreeSet<&String> = plain.keys().chain(wrapped.keys()).collect();
        let differ = paths
            .into_iter()
            .filter(|path| plain.get(*path) != wrapped.get(*path));
        differ
            .filter(|path| !may_differ.iter().any(|prefix| path.starts_with(prefix)))
            .map(|path| {
                format!(
                    "{}: {path} is {:?} instead of {:?}",
                    self.name,
                    wrapped.get(path),
                    plain.get(path)
                )
            })
            .collect()
    }
}

/// Collects all values of a JSON object by their paths, such as `/Config/NodeName`.
fn flatten(path: &str, value: &Value, found: &mut BTreeMap<String, Value>) {
    match value {
        Value::Object(map) => map
            .iter()
            .for_each(|(key, value)| flatten(&format!("{path}/{key}"), value, found)),
        value => _ = found.insert(path.to_owned(), value.clone()),
    }
}

#[test]
#[ignore = "needs consul"]
fn convene_changes_only_the_listed_settings() {
    let consul = consul_binary();
    let settings: BTreeSet<String> = SETTINGS
        .iter()
        .map(|(setting, ..)| (*setting).to_owned())
        .collect();
    assert_eq!(documented_settings(), settings);
    let mut differences: Vec<String> = Vec::new();
    // Each case starts two agents. Running all cases concurrently would overload a small machine.
    for cases in CASES.chunks(3) {
        scope(|scope| {
            let runs: Vec<_> = cases
                .iter()
                .map(|case| scope.spawn(|| case.differences(&consul)))
                .collect();
            differences.extend(runs.into_iter().flat_map(|run| run.join().unwrap()));
        });
    }
    assert!(differences.is_empty(), "{differences:#?}");
}
