//! Tests the scripts that start temporary agents: those in `deploy/recover`, and the one of `convene
//! rescue`. None of them may affect another Consul.

use reqwest::Method;
use serde_json::{Value, json};
use std::fs;
use std::io::Read;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::process::{Command, Output};
use std::sync::mpsc;
use support::agent::AgentApi;
use support::command::{consul_binary, repository, run, write_script};
use support::deadline::BoundedOutput;
use support::http::accept;
use support::markdown::Markdown;
use support::server::{LocalServer, REQUEST_TIMEOUT, new_ip};

const CONVERT: &str = "deploy/recover/archive-to-snapshot.sh archive.tar";
const ELECT: &str = "deploy/recover/archive-to-snapshot-by-election.sh archive.tar";
const EXTRACT: &str = "deploy/recover/extract-config-entries.sh backup.snap";
/// The first byte of a connection to the server RPC port that continues with TLS.
const RPC_TLS: u8 = 3;

/// Starts a server without convene that has the KV entry `app/old`.
fn started(flags: &[&str]) -> LocalServer {
    let mut server = LocalServer::new("source");
    let flags = [&["-server", "-bootstrap", "-node=source"], flags].concat();
    server.run_plain(&consul_binary(), &flags);
    server.put("app/old", "x");
    server
}

/// Stops a server, and leaves its data in `backup.snap` and `archive.tar` in its directory.
fn save(mut server: LocalServer) -> LocalServer {
    let snapshot = server.until("a snapshot", || {
        let response = server.agent().send(Method::GET, "/v1/snapshot", "")?;
        (response.0 == 200).then_some(response.1)
    });
    fs::write(server.file("backup.snap"), snapshot).unwrap();
    server.put("app/only-in-the-log", "x");
    server.kill();
    link_programs(&server);
    succeeds(&server, "tar cf archive.tar -C data raft");
    server
}

/// Makes the scripts and Consul available in a server's directory.
fn link_programs(server: &LocalServer) {
    symlink(repository().join("deploy"), server.file("deploy")).unwrap();
    symlink(consul_binary(), server.file("consul")).unwrap();
}

/// Runs a command in the directory of `source`, with temporary agents on `ip`.
fn shell(source: &LocalServer, ip: IpAddr, script: &str) -> Output {
    // The path of a socket in this directory would be too long.
    let temporary = source.file(&"long".repeat(30));
    fs::create_dir_all(&temporary).unwrap();
    Command::new("bash")
        .args(["-ec", &format!("PATH=.:$PATH\n{script}")])
        .current_dir(source.file(""))
        .env("TMPDIR", temporary)
        .env("LOCAL_ADDRESS", ip.to_string())
        .env("CONSUL_HTTP_ADDR", format!("{ip}:18500"))
        .bounded_output()
        .unwrap()
}

#[track_caller]
fn succeeds(source: &LocalServer, script: &str) {
    let output = shell(source, new_ip(), script);
    assert!(output.status.success(), "{script}: {output:?}");
}

/// Returns the command on a page of the docs that loads a snapshot into a temporary agent.
fn documented(page: &str) -> String {
    let page = Markdown::parse(&fs::read_to_string(repository().join(page)).unwrap());
    let mut blocks = page.blocks.into_iter().map(|block| block.code);
    blocks.find(|code| code.contains("load_snapshot")).unwrap()
}

/// Returns the KV keys in the file `saved.snap`, which it reads as the docs do.
fn saved_keys(source: &LocalServer) -> Vec<String> {
    succeeds(source, &documented("docs/recovery.md"));
    let keys: Vec<Value> =
        serde_json::from_slice(&fs::read(source.file("keys.json")).unwrap()).unwrap();
    let key = |entry: &Value| entry["key"].as_str().unwrap().to_owned();
    keys.iter().map(key).collect()
}

/// Starts a Consul whose API is on the scripts' HTTP port, as with a port-forward, and writes to it.
fn bystander(flags: &[&str]) -> (LocalServer, AgentApi) {
    let mut live = LocalServer::new("live");
    let flags = [&["-server", "-bootstrap", "-http-port=18500"], flags].concat();
    live.run_plain(&consul_binary(), &flags);
    let api = AgentApi::new(live.ip, 18500, REQUEST_TIMEOUT);
    live.until("a write", || api.put("app/live", "x").then_some(()));
    (live, api)
}

#[track_caller]
fn assert_unchanged(api: &AgentApi) {
    assert_eq!(Vec::from_iter(api.keys("app/")), ["app/live"]);
    let members = api.read("/v1/agent/members").unwrap();
    assert_eq!(members.as_array().unwrap().len(), 1);
}

#[test]
#[ignore = "needs consul"]
fn scripts_refuse_the_ports_of_another_consul_and_leave_it_unchanged() {
    let source = save(started(&[]));
    let (live, api) = bystander(&["-serf-lan-port=18400", "-server-port=18300"]);
    for script in [CONVERT, ELECT, EXTRACT, &documented("docs/upgrade.md")] {
        let output = shell(&source, live.ip, script);
        assert_unchanged(&api);
        assert_eq!(output.status.code(), Some(1), "{script}: {output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains("LOCAL_ADDRESS"));
        assert!(!source.file("saved.snap").exists() && !source.file("entries").exists());
    }
}

#[test]
#[ignore = "needs consul"]
fn port_forward_is_never_mistaken_for_a_temporary_agent() {
    let source = save(started(&[]));
    let (live, api) = bystander(&[]);
    // Only the first script needs that port.
    let upgrade = documented("docs/upgrade.md");
    for (script, code) in [(CONVERT, 1), (ELECT, 0), (EXTRACT, 0), (&upgrade, 0)] {
        let output = shell(&source, live.ip, script);
        assert_unchanged(&api);
        assert_eq!(output.status.code(), Some(code), "{script}: {output:?}");
    }
    assert_eq!(saved_keys(&source), ["app/old", "app/only-in-the-log"]);
}

#[test]
#[ignore = "needs consul"]
fn wal_without_its_database_is_saved_completely_or_not_at_all() {
    const WAL: &str = r#"-hcl=raft_logstore { backend = "wal", wal { segment_size_mb = 1 } }"#;
    const DAMAGE: &str = "rm data/raft/wal/wal-meta.db; tar cf archive.tar -C data raft";
    let source = save(started(&[WAL]));
    // The empty file must not hide the WAL either.
    succeeds(
        &source,
        &format!("touch data/raft/raft.db; {DAMAGE}; {CONVERT}"),
    );
    assert_eq!(saved_keys(&source), ["app/old", "app/only-in-the-log"]);

    let source = started(&[WAL]);
    // These fill the first segment.
    for _ in 0..3 {
        source.put("large", &"x".repeat(400_000));
    }
    let source = save(source);
    let output = shell(&source, new_ip(), &format!("{DAMAGE}; {CONVERT}"));
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("wal-meta.db"));
    assert!(!source.file("saved.snap").exists());
}

/// The script's addresses are fixed, so it gets a network namespace of its own.
#[test]
#[ignore = "needs consul, root, unshare, ip"]
fn rescue_snapshots_the_log_only_with_its_own_helper() {
    let source = save(started(&[]));
    let script = repository().join("crates/rescue/src/snapshot-log.sh");
    let peers = json!([{"id": "6b1e3c2a-0000-4000-8000-00000000000a", "address": "127.0.0.1:1"}]);
    let other_consul =
        "consul agent -dev -http-port=18500 -hcl=disable_update_check=true >/dev/null &
        until consul kv put -http-addr=127.0.0.1:18500 live x; do sleep 0.1; done";
    for (setup, code) in [(other_consul, 69), ("", 0)] {
        let steps = format!(
            "export PATH=$PWD:$PATH; ip link set lo up\n{setup}
            cd data && sh -c \"$(cat '{}')\" '{peers}'",
            script.display()
        );
        fs::write(source.file("steps"), steps).unwrap();
        let isolated = "unshare --net --pid --fork --kill-child sh steps";
        let output = shell(&source, new_ip(), isolated);
        assert_eq!(output.status.code(), Some(code), "{output:?}");
        assert_eq!(source.data.join("raft.snapshot").exists(), code == 0);
    }
}

/// After a dropped connection, the earlier script still runs, and its agent has the ports.
#[test]
#[ignore = "needs consul, root, unshare, ip"]
fn rescue_ends_its_leftover_script_but_no_other_agent() {
    let source = save(started(&[]));
    let script = repository().join("crates/rescue/src/snapshot-log.sh");
    let peers = json!([{"id": "6b1e3c2a-0000-4000-8000-00000000000a", "address": "127.0.0.1:1"}]);
    let steps = format!(
        r#"export PATH=$PWD:$PATH; ip link set lo up; script=$(cat '{}'); cd data
        consul agent -dev -hcl=disable_update_check=true >/dev/null &
        sh -c "cp() {{ sleep 600; }}; $script" '{peers}' >/dev/null 2>&1 &
        for port in 8500 18500; do
          until consul members -http-addr=127.0.0.1:$port; do sleep 0.1; done
        done
        sh -c "$script" '{peers}' || exit
        wait $!; [ $? = 137 ] && consul members -http-addr=127.0.0.1:8500"#,
        script.display()
    );
    fs::write(source.file("steps"), steps).unwrap();
    succeeds(
        &source,
        "unshare --net --pid --fork --mount-proc --kill-child sh steps",
    );
    assert!(source.data.join("raft.snapshot").exists());
}

#[test]
#[ignore = "needs consul"]
fn conversion_ignores_an_archived_snapshot_from_a_clock_that_is_ahead() {
    let source = save(started(&[]));
    let archive = "touch -t 209901010000 data/raft/snapshots/*; tar cf archive.tar -C data raft";
    succeeds(&source, &format!("{archive}; {CONVERT}"));
    assert_eq!(saved_keys(&source), ["app/old", "app/only-in-the-log"]);
}

/// A server without TLS would accept a vote request or a log entry from a copy of its peer.
#[test]
#[ignore = "needs consul"]
fn election_dials_the_original_servers_only_with_tls() {
    let source = started(&[]);
    let mut peer = LocalServer::new("peer");
    let join = format!("-retry-join={}", source.ip);
    peer.run_plain(&consul_binary(), &["-server", "-node=peer", &join]);
    support::local_cluster::until_voters(&source, 2);
    let source = save(source);
    peer.kill();

    let (sender, first_bytes) = mpsc::channel();
    for ip in [source.ip, peer.ip] {
        let sender = sender.clone();
        accept(SocketAddr::new(ip, 8300), move |mut stream| {
            let mut byte = [0];
            if stream.read_exact(&mut byte).is_ok() {
                let _ = sender.send(byte[0]);
            }
        });
    }
    // The second agent starts only once the first has had to dial the addresses in its log.
    fs::remove_file(source.file("consul")).unwrap();
    let delayed = format!(
        "#!/bin/sh
        case $* in *data-1*) until grep -q 'requestVote' agent-0.log; do sleep 0.1; done; esac
        exec '{}' \"$@\"",
        consul_binary().display()
    );
    write_script(&source.file("consul"), &delayed);
    succeeds(&source, ELECT);
    let bytes: Vec<u8> = first_bytes.try_iter().collect();
    assert!(!bytes.is_empty() && bytes.iter().all(|byte| *byte == RPC_TLS));
}

/// Consul before 1.20 ignores a WAL unless it is selected.
#[test]
#[ignore = "needs consul"]
fn archive_of_either_log_store_is_converted_completely() {
    for backend in ["wal", "boltdb"] {
        let store = format!(r#"-hcl=raft_logstore {{ backend = "{backend}" }}"#);
        let source = save(started(&[&store]));
        for script in [CONVERT, ELECT] {
            succeeds(&source, script);
            let keys = saved_keys(&source);
            assert_eq!(
                keys,
                ["app/old", "app/only-in-the-log"],
                "{backend} {script}"
            );
        }
    }
}

/// The other script is left out, because it would dial the addresses in the archive.
#[test]
#[ignore = "needs consul"]
fn stored_archive_of_a_rescue_is_converted_completely() {
    let source = LocalServer::new("source");
    link_programs(&source);
    let archive = repository().join("tests/fixtures/rescue-archive.tar");
    fs::copy(archive, source.file("archive.tar")).unwrap();
    succeeds(&source, CONVERT);
    assert_eq!(saved_keys(&source), ["app/old", "app/only-in-the-log"]);
    succeeds(
        &source,
        "deploy/recover/extract-config-entries.sh saved.snap
        cp entries/*-service-intentions-*.json intention.json",
    );
    let intention = source.file("intention.json");
    let intention: Value = serde_json::from_slice(&fs::read(intention).unwrap()).unwrap();
    assert_eq!(intention["Name"], "db");
    assert_eq!(intention["Sources"][0]["Action"], "deny");
}

#[test]
#[ignore = "needs consul"]
fn archive_with_a_link_to_live_data_is_refused() {
    let source = save(started(&[]));
    succeeds(&source, "ln -s $PWD/data/raft; tar cf archive.tar raft");
    let files = || run(Command::new("ls").arg("-R").arg(&source.data)).unwrap();
    let before = files();
    for script in [CONVERT, ELECT] {
        assert_eq!(shell(&source, new_ip(), script).status.code(), Some(1));
        assert_eq!(files(), before);
    }
}

/// Entries that depend on each other, in an order in which they can be written.
fn dependent_entries() -> Vec<Value> {
    let listener = json!({"Name": "web", "Port": 8080, "Protocol": "http"});
    let redirect = json!({"Service": "web", "ServiceSubset": "v1"});
    let to_web = json!({"Services": [{"Name": "web"}]});
    vec![
        json!({"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}}),
        json!({"Kind": "mesh", "TransparentProxy": {"MeshDestinationsOnly": true}}),
        json!({"Kind": "service-resolver", "Name": "web", "Subsets": {"v1": {"OnlyPassing": true}}}),
        json!({"Kind": "service-resolver", "Name": "alias", "Redirect": redirect}),
        json!({"Kind": "service-router", "Name": "front", "Routes": [{"Destination": redirect}]}),
        json!({"Kind": "service-intentions", "Name": "*", "Sources": [{"Name": "a", "Action": "deny"}]}),
        json!({"Kind": "api-gateway", "Name": "gateway", "Listeners": [listener]}),
        json!({"Kind": "http-route", "Name": "route", "Parents": [{"Name": "gateway"}], "Rules": [to_web]}),
    ]
}

#[test]
#[ignore = "needs consul"]
fn all_config_entries_are_extracted_in_an_order_that_can_be_applied() {
    let (source, mut entries) = (started(&[]), dependent_entries());
    for entry in &entries {
        source.until(&entry.to_string(), || {
            let api = source.agent();
            api.request_json(Method::PUT, "/v1/config", &entry.to_string())
        });
    }
    let intention = json!({
        "SourceName": "web", "DestinationName": "api", "Action": "deny", "Meta": {"owner": "}"},
    });
    source.until("an intention with metadata", || {
        source.agent().request_json(
            Method::POST,
            "/v1/connect/intentions",
            &intention.to_string(),
        );
        source.agent().get("/v1/config/service-intentions/api")
    });
    entries.push(json!({"Kind": "service-intentions", "Name": "api"}));
    source.until("the generated entry", || {
        source.agent().get("/v1/config/bound-api-gateway/gateway")
    });
    let source = save(source);
    let count = || fs::read_dir(source.file("entries")).unwrap().count();
    succeeds(&source, EXTRACT);
    assert_eq!(count(), entries.len());
    let mode = fs::metadata(source.file("entries")).unwrap().permissions();
    assert_eq!(mode.mode() & 0o777, 0o700);

    let empty = started(&[]);
    let write = format!(
        "for file in entries/*.json; do consul config write -http-addr={}:8500 - <$file; done",
        empty.ip
    );
    succeeds(&source, &write);
    for entry in &entries {
        let kind = entry["Kind"].as_str().unwrap();
        let name = entry["Name"].as_str().unwrap_or(kind);
        let written = empty.agent().read(&format!("/v1/config/{kind}/{name}"));
        assert!(written.is_some(), "{entry}");
    }

    // A newer Consul can have a kind that the script does not know.
    let without_mesh = "rm -r entries; mkdir old; cp deploy/recover/*.sh old
        sed -i 's/ mesh sameness/ sameness/' old/extract-config-entries.sh
        old/extract-config-entries.sh backup.snap";
    let output = shell(&source, new_ip(), without_mesh);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert_eq!(count(), entries.len() - 1);
}
