//! Tests how `convene snapshot` handles failures that a real agent cannot produce on demand.

use super::{MockCluster, TOKEN, agent, outcome};
use nix::sys::signal::Signal;
use serde_json::json;
use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::sync::{Arc, Mutex};
use support::deadline::BoundedOutput;
use support::http::{MockRequest, accept, serve_bytes};
use support::server::{LocalServer, new_ip};

const SAVE: [&str; 2] = ["save", "saved.snap"];
const RESTORE: [&str; 3] = ["restore", "backup.snap", "--yes"];
const EARLIER: &str = "an earlier snapshot";
/// More than the socket buffers can hold.
const LARGE: usize = 20_000_000;

type Response = (u16, Vec<u8>);
type Requests = Arc<Mutex<Vec<MockRequest>>>;

/// Returns one healthy server, and the writes and snapshot requests that it receives. `respond`
/// gets the number of each snapshot request, from 1, and the content of `backup.snap`.
fn one_server(
    respond: impl Fn(usize, Vec<u8>) -> Response + Send + Sync + 'static,
) -> (MockCluster, Requests) {
    let ip = new_ip();
    let (cluster, requests) = (MockCluster::of_agents(&[ip]), Requests::default());
    cluster.create_snapshot(100);
    fs::write(cluster.path("saved.snap"), EARLIER).unwrap();
    let (file, received) = (cluster.path("backup.snap"), Arc::clone(&requests));
    serve_bytes(SocketAddr::new(ip, 8500), move |request| {
        let mut received = received.lock().unwrap();
        if is_snapshot(request) || request.method != "GET" {
            received.push(request.clone());
        }
        if is_snapshot(request) {
            let number = received.iter().filter(|it| is_snapshot(it)).count();
            return Some(respond(number, fs::read(&file).unwrap()));
        }
        let (status, body) = agent(request, [ip; 3], true, true);
        Some((status, body.to_string().into()))
    });
    (cluster, requests)
}

fn is_snapshot(request: &MockRequest) -> bool {
    request.path == "/v1/snapshot"
}

fn methods(requests: &Requests) -> Vec<String> {
    let requests = requests.lock().unwrap();
    requests.iter().map(|it| it.method.clone()).collect()
}

/// Returns one healthy server that stalls in the middle of a snapshot's transfer, and then creates
/// the file `stalled`.
fn stalling_server() -> MockCluster {
    let (ip, backend) = (new_ip(), SocketAddr::new(new_ip(), 8500));
    serve_bytes(backend, move |request| {
        let (status, body) = agent(request, [ip; 3], true, true);
        Some((status, body.to_string().into()))
    });
    let cluster = MockCluster::of_agents(&[ip]);
    let stalled = cluster.path("stalled");
    accept(SocketAddr::new(ip, 8500), move |mut client| {
        let mut head = [0; 4096];
        let length = client.read(&mut head).unwrap_or(0);
        if head[3..].starts_with(b" /v1/snapshot") {
            if head.starts_with(b"GET") {
                let _ = client.write_all(b"HTTP/1.1 200 OK\r\n\r\npartial");
            }
            fs::write(&stalled, "").unwrap();
            return std::thread::sleep(support::wait::DEADLINE);
        }
        let mut backend = TcpStream::connect(backend).unwrap();
        let _ = backend.write_all(&head[..length]);
        let _ = std::io::copy(&mut backend, &mut client);
    });
    cluster
}

/// Runs a command until `file` exists, presses Ctrl-C, and returns the exit code and the reason.
fn interrupted(cluster: &MockCluster, arguments: &[&str], file: &str) -> String {
    let mut command = LocalServer::new("snapshot");
    command.spawn(cluster.snapshot(arguments));
    command.until(file, || cluster.path(file).exists().then_some(()));
    command.signal(Signal::SIGINT);
    let code = command.wait_for_exit();
    format!("{code} {}", command.log()[0]["reason"].as_str().unwrap())
}

#[track_caller]
fn assert_earlier_file_is_untouched(cluster: &MockCluster) {
    assert_eq!(cluster.read("saved.snap"), EARLIER);
    let mut files = fs::read_dir(cluster.path("")).unwrap().flatten();
    assert!(!files.any(|it| it.path().extension() == Some("incomplete".as_ref())));
}

fn is_same(one: &Path, other: &Path) -> bool {
    fs::read(one).unwrap() == fs::read(other).unwrap()
}

#[test]
fn save_writes_a_private_file_and_passes_the_token_only_in_a_header() {
    let (cluster, requests) = one_server(|_, snapshot| (200, snapshot));
    fs::write(cluster.path("token"), format!("{TOKEN}\n")).unwrap();
    let mut save = cluster.snapshot(&SAVE);
    // An empty variable counts as unset, also for a nested subcommand.
    save.envs([
        ("CONSUL_HTTP_TOKEN_FILE", "token"),
        ("CONVENE_KUBECONFIG", ""),
    ]);
    assert_eq!(outcome(&mut save), "0");

    let file = cluster.path("saved.snap");
    assert!(is_same(&file, &cluster.path("backup.snap")));
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    let request = requests.lock().unwrap().pop().unwrap();
    assert_eq!(
        (&*request.query, request.token.as_deref()),
        ("", Some(TOKEN))
    );
    assert!(!cluster.read("all-calls").contains(TOKEN));
    assert_eq!(cluster.read("calls"), "");
}

#[test]
fn save_retries_after_another_test_write() {
    let (cluster, requests) = one_server(|number, snapshot| match number {
        1 => (500, "cannot take snapshot now".into()),
        2 => (200, snapshot[..100].into()),
        _ => (200, snapshot),
    });
    assert_eq!(outcome(&mut cluster.snapshot(&SAVE)), "0");
    assert_eq!(methods(&requests), ["DELETE", "GET"].repeat(3));
    assert!(is_same(
        &cluster.path("saved.snap"),
        &cluster.path("backup.snap")
    ));
}

#[test]
fn failed_save_leaves_the_earlier_file() {
    type Respond = fn(usize, Vec<u8>) -> Response;
    #[rustfmt::skip]
    let cases: [(Respond, _); 5] = [
        (|_, snapshot| (200, snapshot[..snapshot.len() - 1].into()), "75 SnapshotInterrupted"),
        (|_, _| (403, "Permission denied".into()), "78 SnapshotDenied"),
        (|_, _| (500, "write /tmp/snapshot12: no space left".into()), "78 SnapshotTempDirUnusable"),
        (|_, _| (500, "write /data/raft/snapshots/2-7.tmp: no space left".into()), "69 SnapshotFailed"),
        (|_, _| (500, "cannot take snapshot now".into()), "69 SnapshotFailed"),
    ];
    for (respond, expected) in cases {
        let (cluster, _) = one_server(respond);
        assert_eq!(outcome(&mut cluster.snapshot(&SAVE)), expected);
        assert_earlier_file_is_untouched(&cluster);
    }
}

#[test]
fn save_to_a_full_disk_or_a_missing_directory_leaves_the_earlier_file() {
    let (cluster, _) = one_server(|_, _| (200, vec![0; LARGE]));
    // A limit on the file size fails a write as a full disk does, and needs no root.
    let script = r#"trap '' XFSZ; ulimit -f 1000; exec "$0" --log-format=json snapshot "$@""#;
    let mut limited = cluster.program("sh");
    limited.args(["-c", script, env!("CARGO_BIN_EXE_convene")]);
    assert_eq!(outcome(limited.args(SAVE)), "73 SnapshotNotWritten");
    let mut save = cluster.snapshot(&["save", "missing/saved.snap"]);
    assert_eq!(outcome(&mut save), "73 SnapshotNotWritten");
    assert_earlier_file_is_untouched(&cluster);
}

#[test]
fn ctrl_c_during_a_transfer_changes_nothing() {
    let cluster = stalling_server();
    fs::write(cluster.path("saved.snap"), EARLIER).unwrap();
    cluster.create_snapshot(LARGE);
    for arguments in [&SAVE[..], &RESTORE] {
        assert_eq!(
            interrupted(&cluster, arguments, "stalled"),
            "75 SnapshotInterrupted"
        );
        assert_earlier_file_is_untouched(&cluster);
        fs::remove_file(cluster.path("stalled")).unwrap();
    }
}

#[test]
fn ctrl_c_after_the_upload_reports_an_unknown_result() {
    let cluster = MockCluster::healthy();
    cluster.create_snapshot(100);
    assert_eq!(
        interrupted(&cluster, &RESTORE, "restoring"),
        "78 RestoreUnconfirmed"
    );
    cluster.touch("restored");
}

#[test]
fn failed_restore_is_not_retried() {
    let (cluster, requests) = one_server(|_, _| (500, "leadership lost".into()));
    assert_eq!(
        outcome(&mut cluster.snapshot(&RESTORE)),
        "78 RestoreUnconfirmed"
    );
    assert_eq!(methods(&requests), ["DELETE", "PUT"]);
}

#[test]
fn unusable_file_is_rejected_before_any_request() {
    let (cluster, _) = one_server(|_, _| (200, Vec::new()));
    symlink("saved.snap", cluster.path("link")).unwrap();
    let damage = "echo >>state.bin; tar czf damaged.snap meta.json state.bin SHA256SUMS";
    support::command::run(cluster.program("sh").args(["-ec", damage])).unwrap();
    for (arguments, expected) in [
        (&["save", "link"][..], "64 InvalidConfiguration"),
        (&["save", "consul-0"], "64 InvalidConfiguration"),
        (&["save", "-"], "64 InvalidConfiguration"),
        (&["restore", "--yes", "consul-0"], "64 InvalidConfiguration"),
        (&["restore", "--yes", "missing"], "64 InvalidConfiguration"),
        (&["restore", "--yes", "saved.snap"], "78 SnapshotInvalid"),
        (&["restore", "--yes", "damaged.snap"], "78 SnapshotInvalid"),
    ] {
        assert_eq!(outcome(&mut cluster.snapshot(arguments)), expected);
    }
    assert_eq!(cluster.read("all-calls"), "");
}

#[test]
fn without_a_leader_save_warns_and_restore_points_to_rescue() {
    let cluster = MockCluster::without_majority();
    cluster.create_snapshot(100);
    cluster.touch("restored");
    assert_eq!(outcome(&mut cluster.snapshot(&SAVE)), "0 SnapshotStale");
    assert_eq!(
        outcome(&mut cluster.snapshot(&RESTORE)),
        "78 RestoreNeedsLeader"
    );
    assert!(!cluster.path("restoring").exists());
}

#[test]
fn denial_names_the_secret_of_the_chart() {
    let (cluster, _) = one_server(|_, _| (403, "Permission denied".into()));
    let mut stateful_set = cluster.kubernetes.get("statefulsets/consul");
    stateful_set["metadata"] = json!({"labels": {"chart": "consul-helm"}});
    let mut pod = cluster.kubernetes.get("pods/consul-0");
    pod["metadata"] = json!({});
    cluster
        .kubernetes
        .apply("statefulsets/shop-server", stateful_set);
    cluster.kubernetes.apply("pods/shop-server-0", pod);
    // The fake `kubectl` then finds no Pod name among its arguments.
    let mut save = cluster.snapshot(&["save", "saved.snap", "shop-server"]);
    let output = save.env("pod", "consul-0").bounded_output().unwrap();
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert!(
        stderr.contains(" get secret shop-bootstrap-acl-token "),
        "{stderr}"
    );
}
