//! Tests the command `convene inject`, and its output together with other programs. The tests of
//! the output itself are in `crates/inject/tests`.

use serde_json::{Value, json};
use std::fs;
use std::io::Write;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};
use support::command::run;
use support::deadline::BoundedOutput;
use support::kubernetes::Kubernetes;
use support::manifests::{stateful_set, without_lists};
use support::server::{LocalServer, new_ip};

const IMAGE: &str = "registry.example/convene:0.1.0";

/// Returns a manifest of servers without convene, whose agents get these arguments.
fn manifest(args: &[&str]) -> String {
    serde_saphyr::to_string(&stateful_set(&json!({"args": args}))).unwrap()
}

/// Returns the library's output.
fn injected(manifest: &str) -> String {
    convene_inject::inject(manifest, IMAGE).unwrap().manifest
}

fn parse(manifest: &str) -> Vec<Value> {
    without_lists(serde_saphyr::from_multiple(manifest).unwrap())
}

/// Runs the binary with a manifest on stdin. Returns the exit code and stdout.
fn run_inject(manifest: &[u8]) -> (i32, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_convene"));
    command.env_clear().args(["inject", "--image", IMAGE]);
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null());
    let mut child = command.spawn().unwrap();
    child.stdin.take().unwrap().write_all(manifest).unwrap();
    let output = child.bounded_output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    (output.status.code().unwrap(), text)
}

#[test]
fn command_prints_the_whole_manifest_or_nothing() {
    let manifest = manifest(&["agent", "-server"]);
    let expected = (0, injected(&manifest));
    // PowerShell writes UTF-16, or UTF-8 with a byte order mark.
    let marked = format!("\u{feff}{manifest}");
    assert_eq!(run_inject(marked.as_bytes()), expected);
    for to_bytes in [u16::to_le_bytes, u16::to_be_bytes] {
        let utf16: Vec<u8> = marked.encode_utf16().flat_map(to_bytes).collect();
        assert_eq!(run_inject(&utf16), expected);
        assert_eq!(
            run_inject(&[&utf16[..], b"#"].concat()),
            (64, String::new())
        );
    }
    let concatenated = format!("# first\n---\n{marked}");
    assert_eq!(run_inject(concatenated.as_bytes()).0, 0);
    let latin1 = [b"# caf\xe9\n", manifest.as_bytes()].concat();
    assert_eq!(run_inject(&latin1), (64, String::new()));
    let refused = manifest.replace(":1.22.6", ":1.8");
    assert_eq!(run_inject(refused.as_bytes()), (1, String::new()));
    // The shell truncates the input file if the output is redirected to it.
    assert_eq!(run_inject(b""), (64, String::new()));
}

#[test]
fn only_the_flag_accepts_the_loss_of_a_single_server() {
    let mut set = stateful_set(&json!({"args": ["agent", "-server"], "volumeMounts": []}));
    set["spec"]["replicas"] = json!(1);
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, set.to_string()).unwrap();
    for (flags, code) in [(&[][..], 1), (&["--lose-data"], 0)] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_convene"));
        command.env("CONVENE_LOSE_DATA", "true");
        command.args(["inject", "--image", IMAGE]).args(flags);
        let output = command.arg(file.path()).bounded_output().unwrap();
        assert_eq!(output.status.code(), Some(code));
        assert_eq!(output.stdout.is_empty(), code != 0);
    }
}

/// Runs `convene doctor` against agents that are reachable only through convene's port, and returns
/// the leader that it reports. Also asserts that `not_checked` has one entry for data hidden by
/// ACLs, and one for the missing `kubectl`.
fn leader_for_doctor(set: &Value) -> Value {
    const LEADER: &str = "10.0.0.1:8300";
    let ip = new_ip();
    let kubernetes = Kubernetes::start(SocketAddr::new(ip, 6443));
    kubernetes.apply("statefulsets/consul", set.clone());
    (0..3).for_each(|number| kubernetes.create_or_replace_pod(&format!("consul-{number}"), ip));
    let proxy = kubernetes.serve_with_handler(SocketAddr::new(ip, 6444), |api, request| {
        Some(match request.path.split_once(":8510/proxy/v1/") {
            Some((_, "status/leader")) => (200, json!(LEADER)),
            Some((_, "status/peers")) => (200, json!([LEADER])),
            // With ACLs, all other endpoints require a token.
            Some(_) => (403, json!("Permission denied")),
            None if request.path.ends_with("/log") => (200, json!("")),
            None => api.handle(request),
        })
    });
    let mut machine = LocalServer::new("doctor");
    machine.in_kubernetes(&proxy);
    let mut doctor = machine.convene(["doctor", "--stateful-set=consul", "--output=json"]);
    let output = doctor.bounded_output().unwrap();
    let found: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(found["not_checked"].as_array().unwrap().len(), 2, "{found}");
    found["leader"].clone()
}

#[test]
fn doctor_reaches_loopback_only_agents_through_convene() {
    let objects = parse(&injected(&manifest(&[
        "agent",
        "-server",
        "-client=127.0.0.1",
    ])));
    let mut set = objects
        .into_iter()
        .find(|object| object["kind"] == "StatefulSet")
        .unwrap();
    assert_eq!(leader_for_doctor(&set), "10.0.0.1:8300");
    // A manifest that was wired by hand may declare no port.
    set["spec"]["template"]["spec"]["containers"][0]["ports"] = json!([]);
    assert_eq!(leader_for_doctor(&set), "10.0.0.1:8300");
}

#[test]
#[ignore = "needs helm"]
fn inject_is_a_helm_post_renderer() {
    let home = tempfile::tempdir().unwrap();
    let chart = home.path().join("chart");
    fs::create_dir_all(chart.join("templates")).unwrap();
    fs::write(
        chart.join("Chart.yaml"),
        "{apiVersion: v2, name: a, version: 1.0.0}",
    )
    .unwrap();
    let manifest = manifest(&["agent", "-server"]);
    fs::write(chart.join("templates/servers.yaml"), &manifest).unwrap();
    let binaries = Path::new(env!("CARGO_BIN_EXE_convene")).parent().unwrap();
    let path = format!("{}:{}", binaries.display(), std::env::var("PATH").unwrap());
    let helm = |arguments: &[&str]| {
        run(Command::new("helm")
            .args(arguments)
            .current_dir(&home)
            .env("PATH", &path)
            .env("KUBECONFIG", "/dev/null")
            .env("HELM_DATA_HOME", home.path())
            .env("HELM_PLUGINS", home.path().join("plugins")))
        .unwrap()
    };
    if !helm(&["version", "--short"]).starts_with("v3") {
        helm(&[
            "plugin",
            "install",
            concat!(env!("CARGO_MANIFEST_DIR"), "/deploy/helm-plugin"),
        ]);
    }
    let rendered = parse(&helm(&[
        "template",
        "./chart",
        "--post-renderer=convene",
        "--post-renderer-args=inject",
        &format!("--post-renderer-args=--image={IMAGE}"),
    ]));
    for object in parse(&injected(&manifest)) {
        assert!(rendered.contains(&object), "{object}");
    }
}

/// The kubelet neither deletes a Pod nor serves its log while its postStart hook runs.
#[test]
fn recommended_post_start_hook_exits_before_consul_is_up_and_runs_its_command_later() {
    let hook = json!({"postStart": {"exec": {"command": ["true"]}}});
    let set = stateful_set(&json!({"args": ["agent", "-server"], "lifecycle": hook}));
    let report = convene_inject::inject(&set.to_string(), IMAGE)
        .unwrap()
        .report;
    let report = report.concat();
    let (_, note) = report.split_once("postStart").unwrap();
    let script = note.split('`').nth(1).unwrap();

    let pod = LocalServer::new("consul-0");
    // The loop also ends once the test has deleted its directory.
    let consul = r#"consul() { [ -e up ] || [ ! -e "$PWD" ]; }"#;
    let script = format!("{consul}; {}", script.replace("COMMAND", "touch done"));
    run(Command::new("sh")
        .args(["-c", &script])
        .current_dir(pod.file("")))
    .unwrap();
    assert!(!pod.file("done").exists());
    fs::write(pod.file("up"), "").unwrap();
    pod.until("the command", || pod.file("done").exists().then_some(()));
}

#[test]
#[ignore = "needs script"]
fn report_fits_a_terminal_and_is_not_wrapped_for_a_pipe() {
    let directory = tempfile::tempdir().unwrap();
    let set = stateful_set(&json!({"args": ["agent", "-server"]}));
    fs::write(directory.path().join("in.json"), set.to_string()).unwrap();
    let widest = |columns: usize, pipe: &str| {
        let inject = format!("\"$BINARY\" inject in.json --image={IMAGE} 2>&1 >out.json");
        let screen = run(Command::new("script")
            .args([
                "-qec",
                &format!("stty cols {columns} rows 24; {inject} {pipe}"),
            ])
            .arg("/dev/null")
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap())
            .env("NO_COLOR", "1")
            .env("BINARY", support::command::convene())
            .current_dir(directory.path()))
        .unwrap();
        screen.lines().map(str::len).max().unwrap()
    };
    assert!(widest(60, "") <= 60);
    assert!((61..=100).contains(&widest(160, "")));
    assert!(widest(60, "| cat") > 100);
}

#[test]
fn endless_input_is_refused() {
    let mut command = Command::new("sh");
    let script = r#"ulimit -v 1000000 && exec "$0" inject --image=a /dev/zero"#;
    command.args(["-c", script, env!("CARGO_BIN_EXE_convene")]);
    let output = command.bounded_output().unwrap();
    assert_eq!(output.status.code(), Some(64));
    assert!(String::from_utf8_lossy(&output.stderr).contains("256 MB"));
}
