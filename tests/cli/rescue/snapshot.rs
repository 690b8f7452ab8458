//! Tests how `convene snapshot` handles failures that a real agent cannot produce on demand.

use super::{MockCluster, TOKEN, agent, outcome};
use nix::sys::signal::Signal;
use serde_json::json;
use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use support::deadline::BoundedOutput;
use support::fake_agent::until_printed;
use support::http::{MockRequest, accept, serve_bytes};
use support::server::{LocalServer, new_ip};

const SAVE: [&str; 2] = ["save", "saved.snap"];
const RESTORE: [&str; 3] = ["restore", "backup.snap", "--yes"];
const ONLY_RESTORE: [&str; 4] = ["restore", "backup.snap", "--yes", "--skip-save"];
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
        if is_snapshot(request) || request.method == "DELETE" {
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

/// Returns three servers, of which the first leads. `respond` gets a server's ordinal and each
/// request, and can replace the response of a healthy server. The file `snapshots` records the
/// ordinal and the query of each snapshot request.
fn three_servers(respond: fn(usize, &MockRequest) -> Option<Response>) -> MockCluster {
    let ips = [new_ip(), new_ip(), new_ip()];
    let cluster = MockCluster::of_agents(&ips);
    cluster.create_snapshot(100);
    for (ordinal, ip) in ips.into_iter().enumerate() {
        let (file, record) = (cluster.path("backup.snap"), cluster.path("snapshots"));
        serve_bytes(SocketAddr::new(ip, 8500), move |request| {
            let (status, body) = agent(request, ips, true, true);
            let mut healthy = (status, body.to_string().into());
            if is_snapshot(request) {
                let earlier = fs::read_to_string(&record).unwrap_or_default();
                fs::write(&record, format!("{earlier}{ordinal}?{} ", request.query)).unwrap();
                healthy = (200, fs::read(&file).unwrap());
            }
            Some(respond(ordinal, request).unwrap_or(healthy))
        });
    }
    cluster
}

fn stderr(command: &mut Command) -> String {
    String::from_utf8(command.bounded_output().unwrap().stderr).unwrap()
}

fn is_snapshot(request: &MockRequest) -> bool {
    request.path == "/v1/snapshot"
}

fn methods(requests: &Requests) -> Vec<String> {
    let requests = requests.lock().unwrap();
    requests.iter().map(|it| it.method.clone()).collect()
}

/// Returns one healthy server that passes the connection and the first bytes of each snapshot
/// request to `handle`, with the path of the file `stalled`.
fn raw_server(handle: fn(TcpStream, &[u8], &Path)) -> MockCluster {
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
            return handle(client, &head, &stalled);
        }
        let mut backend = TcpStream::connect(backend).unwrap();
        let _ = backend.write_all(&head[..length]);
        let _ = std::io::copy(&mut backend, &mut client);
    });
    cluster
}

/// Returns one healthy server that stalls in the middle of a snapshot's transfer, and then creates
/// the file `stalled`.
fn stalling_server() -> MockCluster {
    raw_server(|mut client, head, stalled| {
        if head.starts_with(b"GET") {
            let _ = client.write_all(b"HTTP/1.1 200 OK\r\n\r\npartial");
        }
        fs::write(stalled, "").unwrap();
        std::thread::sleep(support::wait::DEADLINE);
    })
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
fn save_tries_the_other_servers_unless_it_is_denied() {
    type Respond = fn(usize, &MockRequest) -> Option<Response>;
    fn fail(condition: bool, status: u16, body: &str) -> Option<Response> {
        condition.then(|| (status, body.into()))
    }
    #[rustfmt::skip]
    let cases: [(Respond, _, _); 6] = [
        (|_, _| None, "0", "0? "),
        (|n, it| fail(is_snapshot(it) && n == 0, 500, "open /tmp/snapshot1"), "0 SnapshotStale", "0? 2?stale "),
        (|n, it| fail(is_snapshot(it) && n != 1, 200, "truncated"), "0 SnapshotStale", "0? 2?stale 1?stale "),
        (|n, _| fail(n == 0, 500, "unreachable"), "0 SnapshotStale", "2?stale "),
        (|_, it| fail(is_snapshot(it), 500, "open /tmp/snapshot1"), "78 SnapshotTempDirUnusable", "0? 2?stale 1?stale "),
        (|_, it| fail(is_snapshot(it), 403, "Permission denied"), "78 SnapshotDenied", "0? "),
    ];
    for (respond, expected, requests) in cases {
        let cluster = three_servers(respond);
        assert_eq!(outcome(&mut cluster.snapshot(&SAVE)), expected);
        assert_eq!(cluster.read("snapshots"), requests);
    }
}

#[test]
fn failed_test_write_is_not_reported_as_a_missing_leader() {
    let cluster = three_servers(|_, it| (it.method == "DELETE").then(|| (500, "slow disk".into())));
    let mut restore = cluster.snapshot(&RESTORE);
    assert_eq!(outcome(&mut restore), "69 SnapshotFailed");
    assert_eq!(cluster.read("snapshots"), "");
    assert!(stderr(&mut restore).contains("slow disk"));
    let mut save = cluster.snapshot(&SAVE);
    assert_eq!(outcome(&mut save), "0 SnapshotStale");
    assert!(stderr(&mut save).contains("slow disk"));
}

#[test]
fn unreachable_api_points_to_the_commands_without_the_cli() {
    let cluster = three_servers(|_, _| Some((500, Vec::new())));
    let error = stderr(&mut cluster.snapshot(&SAVE));
    assert!(error.contains("#without-the-convene-cli"), "{error}");
}

#[test]
fn restore_under_nohup_survives_a_hangup() {
    let cluster = MockCluster::healthy();
    cluster.create_snapshot(100);
    let (mut nohup, mut restore) = (cluster.program("nohup"), LocalServer::new("snapshot"));
    nohup.args([env!("CARGO_BIN_EXE_convene"), "snapshot"]);
    nohup.args(RESTORE);
    restore.spawn(nohup);
    restore.until("the upload", || {
        cluster.path("restoring").exists().then_some(())
    });
    restore.signal(Signal::SIGHUP);
    cluster.touch("restored");
    assert_eq!(restore.wait_for_exit(), 0);
}

#[test]
fn partial_file_is_named_after_its_target() {
    let (cluster, mut save) = (stalling_server(), LocalServer::new("snapshot"));
    save.spawn(cluster.snapshot(&SAVE));
    save.until("the download", || {
        cluster.path("stalled").exists().then_some(())
    });
    let mut files = fs::read_dir(cluster.path("")).unwrap().flatten();
    assert!(files.any(|it| it.file_name().to_string_lossy().starts_with("saved.snap.")));
    assert_eq!(save.stop(), 75);
}

#[test]
fn broken_transfer_names_its_cause() {
    let cluster = raw_server(|mut client, _, _| {
        let _ = client.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 99\r\n\r\npartial");
    });
    let error = stderr(&mut cluster.snapshot(&SAVE));
    assert!(error.contains("broke off"), "{error}");

    let cluster = raw_server(|_, _, _| {});
    cluster.create_snapshot(LARGE);
    let error = stderr(&mut cluster.snapshot(&ONLY_RESTORE));
    assert!(
        error.contains("SnapshotInterrupted") && error.contains(" /tmp "),
        "{error}"
    );
}

#[test]
fn rescue_names_the_snapshot_that_it_cannot_save() {
    let cluster = three_servers(|_, it| is_snapshot(it).then(|| (200, "truncated".into())));
    cluster.touch("pasted");
    let mut rescue = cluster.convene(&["rescue", "--yes", "--restore=backup.snap"]);
    let output = format!("{:?}", rescue.bounded_output().unwrap());
    assert!(output.contains(".snap: the download "), "{output}");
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
    for arguments in [&SAVE[..], &RESTORE, &ONLY_RESTORE] {
        assert_eq!(
            interrupted(&cluster, arguments, "stalled"),
            "75 SnapshotInterrupted"
        );
        assert_earlier_file_is_untouched(&cluster);
        assert!(cluster.copies_in("").is_empty());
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
fn failed_restore_is_not_retried_and_only_a_read_error_proves_that_nothing_changed() {
    #[rustfmt::skip]
    let cases = [
        ("failed to read snapshot file: failed reading snapshot: unexpected EOF", "78 RestoreRejected"),
        ("failed to decompress snapshot: gzip: invalid header", "78 RestoreRejected"),
        ("512 unread uncompressed bytes remain", "78 RestoreRejected"),
        ("Raft error when restoring snapshot: leadership lost", "78 RestoreUnconfirmed"),
        ("failed to decode response: EOF", "78 RestoreUnconfirmed"),
        ("leadership lost", "78 RestoreUnconfirmed"),
    ];
    for (error, expected) in cases {
        let (cluster, requests) = one_server(move |number, snapshot| match number {
            1 => (200, snapshot),
            _ => (500, error.into()),
        });
        assert_eq!(outcome(&mut cluster.snapshot(&RESTORE)), expected);
        assert_eq!(methods(&requests), ["DELETE", "GET", "PUT"]);
        assert_eq!(cluster.copies_in("").len(), 1);
    }
}

#[test]
fn rescue_points_to_the_interrupted_restore_only_if_the_data_may_have_changed() {
    type Respond = fn(usize, &MockRequest) -> Option<Response>;
    fn fail(request: &MockRequest, error: &str) -> Option<Response> {
        (is_snapshot(request) && request.method == "PUT").then(|| (500, error.into()))
    }
    let cases: [(Respond, _); 2] = [
        (|_, it| fail(it, "failed to read snapshot file: EOF"), false),
        (|_, it| fail(it, "Raft error when restoring snapshot"), true),
    ];
    for (respond, expected) in cases {
        let cluster = three_servers(respond);
        cluster.touch("pasted");
        let output = cluster.rescue(&["--yes", "--restore=backup.snap"], 78);
        let has_link = output.contains("#if-a-restore-is-interrupted");
        assert_eq!(has_link, expected, "{output}");
    }
}

#[test]
fn restore_stops_after_one_failed_attempt_to_save() {
    for (status, expected) in [
        (200, "78 RestoreSaveFailed"),
        (500, "78 RestoreSaveFailed"),
        (403, "78 SnapshotDenied"),
    ] {
        let (cluster, requests) = one_server(move |_, _| (status, "no snapshot".into()));
        assert_eq!(outcome(&mut cluster.snapshot(&RESTORE)), expected);
        assert_eq!(methods(&requests), ["DELETE", "GET"]);
        assert!(cluster.copies_in("").is_empty());
        assert!(stderr(&mut cluster.snapshot(&RESTORE)).contains("--skip-save"));
    }
}

#[test]
fn restore_saves_to_a_new_private_file_unless_told_not_to() {
    let (cluster, requests) = one_server(|_, snapshot| (200, snapshot));
    assert_eq!(outcome(&mut cluster.snapshot(&RESTORE[..2])), "1");
    assert_eq!(outcome(&mut cluster.snapshot(&ONLY_RESTORE)), "0");
    assert_eq!(methods(&requests), ["DELETE", "DELETE", "PUT"]);
    for count in 1..=2 {
        assert_eq!(outcome(&mut cluster.snapshot(&RESTORE)), "0");
        assert_eq!(cluster.copies_in("").len(), count);
    }
    for copy in cluster.copies_in("") {
        assert!(is_same(&copy, &cluster.path("backup.snap")));
        assert_eq!(copy.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    }
    assert!(
        requests
            .lock()
            .unwrap()
            .iter()
            .all(|it| it.query.is_empty())
    );
}

#[test]
fn restore_in_a_read_only_directory_saves_to_the_temporary_one() {
    let (cluster, _) = one_server(|_, snapshot| (200, snapshot));
    let file = cluster.path("backup.snap");
    let mut restore = cluster.snapshot(&["restore", "--yes", file.to_str().unwrap()]);
    // Not even root can create a file in /proc.
    restore.current_dir("/proc");
    restore.env("TMPDIR", cluster.path("scratch"));
    assert_eq!(outcome(&mut restore), "78 RestoreSaveFailed");
    fs::create_dir(cluster.path("scratch")).unwrap();
    assert_eq!(outcome(&mut restore), "0");
    assert_eq!(cluster.copies_in("scratch").len(), 1);
}

#[test]
fn long_transfer_prints_lines_without_a_terminal() {
    let (cluster, mut save) = (stalling_server(), LocalServer::new("snapshot"));
    save.spawn(cluster.snapshot(&SAVE));
    until_printed(&save, "0 MB");
    assert_eq!(save.stop(), 75);
}

#[test]
#[ignore = "slow: the transfers break after 30 s"]
fn transfer_that_breaks_late_names_consuls_timeouts() {
    std::thread::scope(|scope| {
        for arguments in [&RESTORE[..], &ONLY_RESTORE] {
            scope.spawn(move || {
                let cluster = raw_server(|mut client, head, _| {
                    for part in ["HTTP/1.1 200 OK\r\n\r\n", "partial"] {
                        std::thread::sleep(Duration::from_secs(15));
                        if head.starts_with(b"GET") {
                            let _ = client.write_all(part.as_bytes());
                        }
                    }
                });
                cluster.create_snapshot(100);
                let error = stderr(&mut cluster.snapshot(arguments));
                assert!(error.contains("http_config.write_timeout"), "{error}");
                assert!(error.contains("#without-the-convene-cli"), "{error}");
            });
        }
    });
}

#[test]
fn unusable_file_is_rejected_before_any_request() {
    let (cluster, _) = one_server(|_, _| (200, Vec::new()));
    symlink("saved.snap", cluster.path("link")).unwrap();
    let damage = "echo >>state.bin; tar -czb 1 -f damaged.snap meta.json state.bin SHA256SUMS";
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
    let stderr = stderr(save.env("pod", "consul-0"));
    assert!(
        stderr.contains("export CONSUL_HTTP_TOKEN_FILE= "),
        "{stderr}"
    );
    assert!(
        stderr.contains(" get secret shop-bootstrap-acl-token "),
        "{stderr}"
    );
}
