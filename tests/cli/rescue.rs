//! End-to-end tests of `convene rescue`, `doctor` and `snapshot` against a mock Kubernetes API,
//! mock agents and a scripted `kubectl`. The rules have unit tests of their own.

mod acls;
mod disconnect;
mod external;
mod own_stateful_set;
mod released_volume;
mod resume;
mod snapshot;

use serde_json::{Value, json};
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;
use support::command::{code_and_reasons, run, write_script};
use support::deadline::BoundedOutput;
use support::http::{MockRequest, serve_bytes};
use support::kubernetes::Kubernetes;
use support::server::new_ip;
use tempfile::TempDir;

/// A fake `kubectl`. Each server has a directory with its address and its files. Read-only commands
/// really run there, while mutating commands are only recorded in `calls`.
const KUBECTL: &str = r#"#!/bin/sh
cd "$STATE" || exit 1
echo "$*" >>all-calls
for word; do case $word in consul-[0-9] | other-0) pod=$word;; esac; last=$word; done
case "$*" in
  *' port-forward '*) echo "Forwarding from $(cat "$pod/ip")$last -> $last"; exec sleep 60;;
  *'/dev/tcp/'* | *'config view '* | *--help) exit 1;;
  *' exec '*) [ ! -e no-shell ] || { echo 'sh: executable file not found' >&2; exit 1; };;
esac
case "$last" in
  *'$p/cmdline'*)
    [ ! -e "$pod/enter" ] || exec "$pod/enter" sh -c "$last"
    printf '\0360\036consul\0agent\0-data-dir=%s\0360\036\0360\036' "$(cat "$pod/data-dir" || echo .)"; exit;;
  *' discover '*) exec sh -c "$last";;
  *'df -Pk'*) cd "$pod" && exec sh -c "df() { echo 10%; }; du() { cat ../size; }; command() { [ -e ../has-convene ]; }; $last";;
esac
printf %s "kubectl $*" | tr -d '\n' >>calls; echo >>calls
[ ! -e fail-on ] || case "$*" in *"$(cat fail-on)"*) cat error >&2; exit 1;; esac
case "$*" in
  */consul-1.json) kill -INT "-$PPID";;
  *'tar c '*)
    [ ! -e full ] || exit 1
    # As in a terminal, Ctrl-C reaches the whole process group.
    [ ! -e interrupt ] || { kill -INT "-$PPID"; exec sleep 600; }
    [ ! -e pasted ] || exec tar c -C "$pod" raft
    # A slow connection drops the end of the output, unless the remote command waits for stdin.
    [ ! -e slow ] || {
      tar c -C "$pod" raft >whole; head -c 300 whole
      timeout 0.2 cat || case "$*" in *' -i '*' cat') tail -c +301 whole; cat;; esac; exit
    }
    # The first attempts return no or truncated output, first silently and then with an error.
    echo >>saved
    case $(wc -l <saved) in
      1) ;;
      2) tar c -C "$pod" raft | head -c 300;;
      3) tar c -C "$pod" raft | head -c 300; exit 1;;
      *) tar c -C "$pod" raft;;
    esac;;
  *raft.copy*) [ ! -e copy-killed ] || exit 137; [ ! -e copy-crashes ];;
  *'raft/peers.json'*) [ ! -e interrupt-change ] || kill -INT "-$PPID"; touch led; exit 137;;
esac
"#;

const TOKEN: &str = "5f2f7a3e-1e0b-4c1c-9d53-0b9f5d1c7a11";

/// A mock cluster. Tests control the fake `kubectl` by creating flag files, such as `slow` or
/// `full`. The file `led` means that the cluster has a leader.
pub struct MockCluster {
    directory: TempDir,
    kubernetes: Kubernetes,
}

impl MockCluster {
    /// Returns a cluster in which two of three servers have new, empty PVCs. It becomes healthy
    /// once the first server has a `peers.json`.
    pub fn without_majority() -> Self {
        let ips = [new_ip(), new_ip(), new_ip()];
        let this = Self::of_agents(&ips);
        for number in 0..3 {
            this.serve_agent(number, ips);
        }
        this
    }

    /// Returns a StatefulSet whose Pods lead to the agents that the caller runs at `ips`.
    pub fn of_agents(ips: &[IpAddr]) -> Self {
        let kubernetes = Kubernetes::start(SocketAddr::new(new_ip(), 6443));
        let directory = tempfile::tempdir().unwrap();
        let this = Self {
            directory,
            kubernetes,
        };
        fs::write(this.path("kubeconfig"), this.kubernetes.kubeconfig()).unwrap();
        write_script(&this.path("kubectl"), KUBECTL);
        let mounts = json!([{"name": "data", "mountPath": "."}]);
        let container = json!({"name": "consul", "image": "consul:1.22.6", "args": ["agent"], "volumeMounts": mounts});
        let spec = json!({
            "replicas": ips.len(), "selector": {}, "template": {"spec": {"containers": [container]}},
            "volumeClaimTemplates": [{"metadata": {"name": "data"}}],
        });
        this.kubernetes
            .apply("statefulsets/consul", json!({ "spec": spec }));
        for (number, ip) in ips.iter().enumerate() {
            this.add_pod(number, *ip, &container);
        }
        this
    }

    fn healthy() -> Self {
        let this = Self::without_majority();
        this.touch("led");
        this
    }

    fn add_pod(&self, number: usize, ip: IpAddr, container: &Value) {
        let (name, created) = (format!("consul-{number}"), "2026-01-01T00:00:00Z");
        let (claim, metadata) = (
            format!("data-{name}"),
            json!({"creationTimestamp": created}),
        );
        self.kubernetes.apply(
            &format!("persistentvolumeclaims/{claim}"),
            json!({ "metadata": metadata }),
        );
        let status = json!({
            "name": "consul", "ready": true, "restartCount": 0, "image": "", "imageID": "",
            "state": {"running": {"startedAt": created}},
        });
        let volume = json!({"name": "data", "persistentVolumeClaim": {"claimName": claim}});
        let pod = json!({
            "metadata": metadata,
            "spec": {"containers": [container], "volumes": [volume]},
            "status": {
                "podIPs": [{"ip": ip}], "containerStatuses": [status],
                "conditions": [{"type": "Ready", "status": "True"}],
            },
        });
        self.kubernetes.apply(&format!("pods/{name}"), pod);
        fs::create_dir_all(self.path(&name).join("raft")).unwrap();
        fs::write(self.path(&name).join("ip"), ip.to_string()).unwrap();
        fs::write(self.path(&name).join("node-id"), format!("id-{number}")).unwrap();
    }

    fn serve_agent(&self, number: usize, ips: [IpAddr; 3]) {
        let (led, candidate) = (self.path("led"), self.path("candidate"));
        let (deadlocked, overloaded) = (self.path("deadlocked"), self.path("overloaded"));
        let directory = self.path("");
        serve_bytes(SocketAddr::new(ips[number], 8500), move |request| {
            if let Some(response) = acls::handle_new_acls(request, &directory) {
                return Some(response);
            }
            if request.path == "/v1/snapshot" && directory.join("backup.snap").exists() {
                return Some((200, resume::handle_snapshot(request, &directory)));
            }
            if deadlocked.exists() && request.method == "DELETE" {
                std::thread::sleep(support::wait::DEADLINE);
                return None;
            }
            let (status, body) = if overloaded.exists() && request.path.starts_with("/v1/catalog/")
            {
                (500, json!("rpc error"))
            } else if number == 0 && candidate.exists() && !led.exists() {
                candidate_with_old_leader(request, ips)
            } else {
                agent(request, ips, number == 0, led.exists())
            };
            Some((status, body.to_string().into()))
        });
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn touch(&self, name: &str) {
        fs::write(self.path(name), "").unwrap();
    }

    pub fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    /// Writes `backup.snap`, a valid snapshot with the index 7 and `size` random bytes.
    fn create_snapshot(&self, size: usize) {
        let script = r#"echo "{\"Index\": 7, \"Size\": $0}" >meta.json; head -c "$0" /dev/urandom >state.bin
            sha256sum meta.json state.bin >SHA256SUMS
            tar -czb 1 -f backup.snap meta.json state.bin SHA256SUMS"#;
        run(self.program("sh").args(["-ec", script, &size.to_string()])).unwrap();
    }

    /// Lists the files in `directory` that restores have saved the replaced data to.
    pub fn copies_in(&self, directory: &str) -> Vec<PathBuf> {
        let files = fs::read_dir(self.path(directory)).unwrap().flatten();
        files
            .filter(|it| {
                it.file_name()
                    .to_string_lossy()
                    .starts_with("before-restore-")
            })
            .map(|it| it.path())
            .collect()
    }

    /// Builds a `convene snapshot` command that logs JSON, for [`outcome`].
    pub fn snapshot(&self, arguments: &[&str]) -> Command {
        let mut command = self.convene(&["snapshot", "--log-format=json"]);
        command.args(arguments);
        command
    }

    fn convene(&self, arguments: &[&str]) -> Command {
        let mut command = self.program(env!("CARGO_BIN_EXE_convene"));
        command.args(arguments);
        command
    }

    /// Builds a command that runs on the operator's workstation.
    pub fn program(&self, program: &str) -> Command {
        let path = format!(
            "{}:{}",
            self.directory.path().display(),
            std::env::var("PATH").unwrap()
        );
        let mut command = Command::new(program);
        command
            .env_clear()
            .env("PATH", path)
            .env("KUBECONFIG", self.path("kubeconfig"))
            .env("STATE", self.directory.path())
            .current_dir(self.directory.path())
            .process_group(0);
        command
    }

    #[track_caller]
    pub fn rescue(&self, arguments: &[&str], code: i32) -> String {
        stdout_with_exit_code(self.convene(&["rescue"]).args(arguments), code)
    }

    /// Returns the report of `convene doctor`.
    fn doctor(&self) -> Value {
        let output = self
            .convene(&["doctor", "-o", "json"])
            .bounded_output()
            .unwrap();
        serde_json::from_slice(&output.stdout).unwrap()
    }

    /// Asserts that nothing was changed or saved, and that the rescue annotation equals
    /// `annotation`.
    #[track_caller]
    fn assert_untouched(&self, annotation: &Value) {
        assert_eq!(self.read("calls"), "");
        assert_eq!(self.annotation(), *annotation);
    }

    pub fn annotation(&self) -> Value {
        let annotation = &self.kubernetes.get("statefulsets/consul")["metadata"]["annotations"]["convene.dev/rescue"];
        serde_json::from_str(annotation.as_str().unwrap_or("null")).unwrap()
    }

    /// Lists the rescue's backup directory, and asserts that only the owner can read its files.
    fn saved(&self) -> Option<Vec<String>> {
        let mut entries = fs::read_dir(self.directory.path()).unwrap().flatten();
        let directory = entries.find(|it| {
            it.file_name()
                .to_string_lossy()
                .starts_with("consul-rescue-")
        })?;
        let files = fs::read_dir(directory.path())
            .unwrap()
            .flatten()
            .map(|file| {
                assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
                file.file_name().into_string().unwrap()
            });
        Some(files.collect())
    }
}

/// Returns a mock agent's response. It denies most requests, as an agent with ACLs does.
fn agent(
    request: &MockRequest,
    ips: [IpAddr; 3],
    has_data: bool,
    has_leader: bool,
) -> (u16, Value) {
    let peers = ips.map(|ip| format!("{ip}:8300"));
    match request.path.as_str() {
        "/v1/status/leader" => (200, json!(if has_leader { &peers[0] } else { "" })),
        "/v1/status/peers" => (
            200,
            json!(if has_data || has_leader {
                &peers[..]
            } else {
                &[]
            }),
        ),
        _ if request.method == "DELETE" => (200, json!(true)),
        _ => (403, json!("Permission denied")),
    }
}

/// Responds as the first server, after the second one failed while transferring leadership to it.
fn candidate_with_old_leader(request: &MockRequest, ips: [IpAddr; 3]) -> (u16, Value) {
    match request.path.as_str() {
        "/v1/status/leader" => (200, json!(format!("{}:8300", ips[1]))),
        "/v1/agent/self" => {
            let config = json!({"NodeName": "consul-0", "NodeID": "id-0", "Server": true});
            let stats = json!({"raft": {"state": "Candidate"}});
            (200, json!({"Config": config, "Stats": stats}))
        }
        _ if request.method == "DELETE" => (500, json!("rpc error: connection refused")),
        _ => agent(request, ips, true, false),
    }
}

#[track_caller]
fn stdout_with_exit_code(command: &mut Command, code: i32) -> String {
    let output = command.bounded_output().unwrap();
    assert_eq!(output.status.code(), Some(code), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Runs a command that logs JSON, and returns its exit code and its reasons, as in `75 NoLeader`.
#[track_caller]
pub fn outcome(command: &mut Command) -> String {
    let output = command.bounded_output().unwrap();
    eprintln!("{output:?}");
    code_and_reasons(&output)
}

#[test]
fn rescue_without_yes_is_a_dry_run() {
    let cluster = MockCluster::without_majority();
    cluster.rescue(&[], 1);
    cluster.assert_untouched(&Value::Null);
    assert_eq!(cluster.saved(), None);
}

#[test]
fn plan_uses_convene_recover_only_if_the_binary_is_present() {
    let cluster = MockCluster::without_majority();
    fs::create_dir(cluster.path("consul-0/convene")).unwrap();
    let plan = cluster.rescue(&[], 1);
    assert!(
        plan.contains("raft/peers.json") && !plan.contains("convene recover"),
        "{plan}"
    );
    cluster.touch("has-convene");
    let plan = cluster.rescue(&[], 1);
    assert!(plan.contains(" -- convene recover --yes "), "{plan}");
}

#[test]
fn runs_only_the_printed_commands_and_saves_the_data_first() {
    let cluster = MockCluster::without_majority();
    let stdout = cluster.rescue(&["--yes"], 0);
    let calls = cluster.read("calls");
    let position = |text: &str| calls.find(text).expect(text);
    assert!(position("tar c ") < position("raft/peers.json"), "{calls}");
    let without_quoting = |text: &str| text.replace(['\'', '\\', ' ', '\n'], "");
    for call in calls.lines() {
        assert!(
            without_quoting(&stdout).contains(&without_quoting(call)),
            "{call}\n{stdout}"
        );
    }
    assert_eq!(cluster.saved().unwrap(), ["consul-0.tar"]);
    assert_eq!(cluster.annotation(), Value::Null);
}

/// Raft logs contain user data, which can look like another cluster's log.
#[test]
fn log_contents_do_not_affect_findings_or_the_plan() {
    let cluster = MockCluster::without_majority();
    let findings_and_plan = || {
        let plan = cluster.rescue(&[], 1);
        // The name of the backup directory contains a timestamp.
        let plan = Vec::from_iter(plan.lines().filter(|line| !line.contains("consul-rescue-")));
        (cluster.doctor(), plan.join("\n"))
    };
    let (before, mut random) = (findings_and_plan(), fastrand::Rng::with_seed(1));
    let other = include_bytes!("../fixtures/format-1/volume/raft/raft.db");
    let id = br#"{"ClusterID": "0b7e2a52-7c1e-4f0e-9d43-5a1f6c3e8b21"}"#;
    for value in [&other[..], id] {
        let mut noise = vec![0; 64];
        random.fill(&mut noise);
        fs::write(
            cluster.path("consul-0/raft/raft.db"),
            [&noise, value].concat(),
        )
        .unwrap();
        assert_eq!(findings_and_plan(), before);
    }
}

#[test]
fn slow_connection_does_not_truncate_the_saved_data() {
    let cluster = MockCluster::without_majority();
    cluster.touch("slow");
    cluster.rescue(&["--yes"], 0);
    assert_eq!(cluster.read("calls").matches("tar c ").count(), 1);
}

#[test]
fn no_flag_forces_recovery_after_it_crashed_on_a_copy() {
    let cluster = MockCluster::without_majority();
    cluster.touch("copy-crashes");
    cluster.rescue(&["--yes", "--lose-writes"], 78);
    assert!(!cluster.path("led").exists());
}

#[test]
fn command_that_is_killed_with_its_container_has_failed() {
    let cluster = MockCluster::without_majority();
    cluster.touch("copy-killed");
    cluster.rescue(&["--yes"], 78);
    assert!(!cluster.path("led").exists());
}

#[test]
fn candidate_that_reports_its_old_leader_is_rescued() {
    let cluster = MockCluster::without_majority();
    cluster.touch("candidate");
    cluster.rescue(&["--yes"], 0);
    assert!(cluster.path("led").exists());
}

#[test]
fn failed_save_changes_nothing() {
    let cluster = MockCluster::without_majority();
    cluster.touch("full");
    cluster.rescue(&["--yes"], 78);
    assert!(
        cluster.read("calls").contains("tar c ") && !cluster.read("calls").contains("peers.json")
    );
}

#[test]
fn failed_save_releases_the_lock_and_the_printed_script_stops_on_errors() {
    let cluster = MockCluster::without_majority();
    cluster.touch("full");
    let stdout = cluster.rescue(&["--yes"], 78);
    assert_eq!(cluster.annotation(), Value::Null);
    let block = &stdout[stdout.rfind("   mkdir ").unwrap()..];
    let block: Vec<_> = block.lines().take_while(|it| it.starts_with(' ')).collect();
    let paste = || {
        let elsewhere = tempfile::tempdir().unwrap();
        let mut shell = cluster.program("sh");
        shell.args(["-c", &block.join("\n")]);
        shell
            .current_dir(elsewhere.path())
            .bounded_output()
            .unwrap();
        cluster.path("led").exists()
    };
    assert!(!paste(), "the save fails");
    fs::remove_file(cluster.path("full")).unwrap();
    fs::write(cluster.path("saved"), "\n").unwrap();
    assert!(!paste(), "the archive is truncated");
    cluster.touch("pasted");
    assert!(paste());
}

#[test]
fn insufficient_local_space_leaves_the_commands_to_the_operator() {
    let cluster = MockCluster::without_majority();
    fs::write(cluster.path("size"), (1_u64 << 50).to_string()).unwrap();
    assert!(cluster.rescue(&["--yes"], 78).contains("raft/peers.json"));
    assert_eq!(cluster.read("calls"), "");
}

#[test]
fn concurrent_rescue_is_refused() {
    let cluster = MockCluster::without_majority();
    let now = k8s_openapi::jiff::Timestamp::now();
    let annotation = json!({"by": "somebody@else", "at": now, "done": [], "strategy": null});
    let annotations = json!({"convene.dev/rescue": annotation.to_string()});
    cluster.kubernetes.apply(
        "statefulsets/consul",
        json!({"metadata": {"annotations": annotations}}),
    );
    let refusal = cluster.rescue(&["--yes"], 75);
    let expiry = now + std::time::Duration::from_mins(10);
    assert!(refusal.contains(&format!("{expiry:.0}")), "{refusal}");
    cluster.assert_untouched(&annotation);
}

#[test]
fn ctrl_c_aborts_a_save_immediately_and_cleans_up() {
    let cluster = MockCluster::without_majority();
    cluster.touch("interrupt");
    cluster.rescue(&["--yes"], 75);
    assert!(!cluster.read("calls").contains("peers.json"));
    assert_eq!(cluster.saved().unwrap(), [""; 0]);
    assert_eq!(cluster.annotation(), Value::Null);
}

#[test]
fn recorded_update_strategy_keeps_unknown_fields() {
    let cluster = MockCluster::without_majority();
    let strategy = json!({"type": "RollingUpdate", "rollingUpdate": {"futureField": 1}});
    cluster.kubernetes.apply(
        "statefulsets/consul",
        json!({"spec": {"updateStrategy": strategy}}),
    );
    cluster.touch("interrupt-change");
    cluster.rescue(&["--yes"], 75);
    assert_eq!(cluster.annotation()["strategy"], strategy);
}

#[test]
fn ctrl_c_waits_for_a_change_in_progress() {
    let cluster = MockCluster::without_majority();
    cluster.touch("interrupt-change");
    cluster.rescue(&["--yes"], 75);
    assert!(cluster.path("led").exists());
    assert_eq!(cluster.annotation()["done"], json!(["Lead"]));
    assert_eq!(cluster.saved().unwrap(), ["consul-0.tar"]);
}

#[test]
fn corrupt_snapshot_or_unknown_server_name_changes_nothing() {
    let cluster = MockCluster::without_majority();
    fs::write(cluster.path("backup.snap"), b"\x1f\x8b\x08").unwrap();
    cluster.rescue(&["--yes", "--restore=backup.snap"], 78);
    let mut tar = Command::new("tar");
    tar.args(["czf", "saved.tar.gz", "-C", "consul-0", "raft"]);
    run(tar.current_dir(cluster.path(""))).unwrap();
    let refusal = cluster.rescue(&["--yes", "--restore=saved.tar.gz"], 78);
    assert!(refusal.contains("#use-saved-data"));
    cluster.rescue(&["--yes", "--lost=consul-7"], 64);
    cluster.assert_untouched(&Value::Null);
}

#[test]
fn unreadable_pvcs_are_not_treated_as_lost() {
    for (status, code) in [(403, 78), (500, 69)] {
        let cluster = MockCluster::without_majority();
        cluster
            .kubernetes
            .fail("GET", "persistentvolumeclaims", status);
        cluster.rescue(&["--yes"], code);
        assert_eq!(cluster.read("calls"), "");
    }
}

#[test]
fn pvc_of_a_former_server_is_ignored_unless_it_owns_the_marker() {
    let cluster = MockCluster::without_majority();
    cluster.touch("has-convene");
    fs::create_dir(cluster.path("consul-0/convene")).unwrap();
    // The PVC is newer than the survivor's data.
    let metadata = json!({"uid": "pvc-3", "creationTimestamp": "2999-01-01T00:00:00Z"});
    let api = &cluster.kubernetes;
    api.apply(
        "persistentvolumeclaims/data-consul-3",
        json!({"metadata": metadata}),
    );
    let data = json!({"format": "3", "formed": "true", "claims": "consul-3=data-consul-3/pvc-3"});
    for (uid, code) in [("pvc-0", 1), ("pvc-3", 78)] {
        let owner =
            json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "name": "", "uid": uid});
        let marker = json!({"metadata": {"ownerReferences": [owner]}, "data": data});
        api.apply("configmaps/consul-cluster", marker);
        cluster.rescue(&[], code);
    }
}

#[test]
fn environment_variable_does_not_confirm_a_rescue() {
    let cluster = MockCluster::without_majority();
    let mut rescue = cluster.convene(&["rescue"]);
    stdout_with_exit_code(rescue.env("CONVENE_YES", "true"), 1);
    assert!(!cluster.read("all-calls").contains("peers.json"));
    cluster.rescue(&["--yes"], 0);
    assert!(cluster.read("all-calls").contains("peers.json"));
}

#[test]
fn token_is_never_passed_as_an_argument() {
    let cluster = MockCluster::without_majority();
    let mut rescue = cluster.convene(&["rescue", "--yes"]);
    assert!(!stdout_with_exit_code(rescue.env("CONSUL_HTTP_TOKEN", TOKEN), 0).contains(TOKEN));
    let calls = cluster.read("all-calls");
    assert!(calls.contains(" exec ") && !calls.contains(TOKEN));
}

#[test]
fn doctor_reports_voters_for_an_image_without_a_shell() {
    let cluster = MockCluster::healthy();
    cluster.touch("no-shell");
    let report = cluster.doctor();
    assert_eq!(report["leader"], "consul-0");
    let servers = report["look"]["servers"].as_array().unwrap();
    let roles = Vec::from_iter(servers.iter().map(|server| &server["role"]));
    assert_eq!(roles, ["Leader", "Voter", "Voter"]);
}

#[test]
fn doctor_and_rescue_choose_the_same_cluster() {
    let cluster = MockCluster::healthy();
    // The API server of the current context is unreachable.
    let mut config: Value = serde_json::from_str(&cluster.kubernetes.kubeconfig()).unwrap();
    let other =
        json!({"name": "other", "cluster": {"server": format!("http://{}:6443", new_ip())}});
    config["clusters"].as_array_mut().unwrap().push(other);
    let context = json!({"name": "other", "context": {"cluster": "other", "user": "test"}});
    config["contexts"].as_array_mut().unwrap().push(context);
    config["current-context"] = json!("other");
    fs::rename(cluster.path("kubeconfig"), cluster.path("right")).unwrap();
    fs::write(cluster.path("kubeconfig"), config.to_string()).unwrap();
    // `doctor` has findings for this manifest.
    for (tool, code) in [("doctor", 1), ("rescue", 0)] {
        stdout_with_exit_code(&mut cluster.convene(&[tool]), 69);
        stdout_with_exit_code(
            cluster.convene(&[tool]).env("CONVENE_CONTEXT", "test"),
            code,
        );
        for flags in [
            ["--context=test", "consul"],
            ["--kubeconfig=right", "--stateful-set=consul"],
        ] {
            stdout_with_exit_code(cluster.convene(&[tool]).args(flags), code);
        }
    }
    let calls = cluster.read("all-calls");
    assert!(calls.lines().all(|call| !call.starts_with("--namespace")));
    assert!(calls.contains("--kubeconfig=right --context=test "));
}

#[test]
fn doctor_reports_objects_with_the_name_of_the_marker_or_the_lock() {
    let cluster = MockCluster::healthy();
    // The name is harmless for servers without convene.
    let config_map = json!({"data": {"server.hcl": ""}});
    cluster
        .kubernetes
        .apply("configmaps/consul-cluster", config_map);
    assert!(!cluster.doctor().to_string().contains("NameCollision"));
    cluster.kubernetes.delete("configmaps/consul-cluster");

    cluster.touch("has-convene");
    fs::create_dir(cluster.path("consul-0/convene")).unwrap();
    for (key, object, expected) in [
        (
            "configmaps/consul-cluster",
            json!({"data": {"formed": "true"}}),
            false,
        ),
        (
            "configmaps/consul-cluster",
            json!({"data": {"server.hcl": ""}}),
            true,
        ),
        (
            "leases/consul-restart",
            json!({"spec": {"leaseDurationSeconds": 15}}),
            true,
        ),
    ] {
        cluster.kubernetes.apply(key, object);
        let report = cluster.doctor().to_string();
        assert_eq!(report.contains("NameCollision"), expected, "{report}");
        cluster.kubernetes.delete(key);
    }
}

#[test]
#[ignore = "slow: two test writes time out"]
fn doctor_reports_a_leader_that_completes_no_write() {
    let cluster = MockCluster::healthy();
    cluster.touch("deadlocked");
    let report = cluster.doctor();
    let finding = &report["findings"][0];
    assert_eq!(
        [&finding["reason"], &finding["object"]],
        ["WritesHang", "pod/consul-0"]
    );
    assert_eq!(report["look"]["accepts_writes"], Value::Null);
}

#[test]
fn doctor_lists_a_failed_query_as_not_checked_but_not_a_denied_one() {
    let cluster = MockCluster::healthy();
    let count = |text: &str| {
        cluster.doctor()["not_checked"]
            .to_string()
            .matches(text)
            .count()
    };
    assert_eq!(count("/v1/catalog/"), 0);
    cluster.touch("overloaded");
    assert_eq!(count("/v1/catalog/"), 1);
}
