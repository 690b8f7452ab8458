//! Tests the tools on servers that don't run convene as the chart does.

use super::MockCluster;
use serde_json::json;
use std::fs;
use std::process::Command;
use support::command::{convene, write_script};
use support::deadline::BoundedOutput;
use support::fake_agent::{RUN_UNTIL_SIGTERM, SINGLE_SERVER, fake, run_fake, run_unshared};
use support::server::BIN;

/// Returns a cluster whose first Pod starts convene from a script. The template no longer does.
fn with_start_script() -> MockCluster {
    let cluster = MockCluster::without_majority();
    let script = "exec /tools/convene run --probe-port=9000 -- consul agent -server";
    let container = json!({"name": "consul", "command": ["sh", "-ec", script]});
    cluster.kubernetes.apply(
        "pods/consul-0",
        json!({"spec": {"containers": [container]}}),
    );
    fs::create_dir(cluster.path("consul-0/convene")).unwrap();
    cluster.touch("has-convene");
    cluster
}

#[test]
fn rescue_runs_the_pods_binary_on_its_data_directory() {
    let cluster = with_start_script();
    let data_dir = cluster.path("consul-0").display().to_string();
    let mounts = json!([{"name": "data", "mountPath": data_dir}]);
    let container =
        json!({"name": "consul", "image": "consul", "args": ["agent"], "volumeMounts": mounts});
    cluster.kubernetes.apply(
        "statefulsets/consul",
        json!({"spec": {"template": {"spec": {"containers": [container]}}}}),
    );
    fs::write(cluster.path("consul-0/data-dir"), &data_dir).unwrap();
    let plan = cluster.rescue(&[], 1).replace('\\', "");
    let plan = Vec::from_iter(plan.split_whitespace()).join(" ");
    let command = format!(" -- /tools/convene recover --data-dir={data_dir} --yes ");
    assert!(plan.contains(&command), "{plan}");
}

#[test]
fn doctor_reports_a_failed_discover_as_not_checked() {
    let cluster = with_start_script();
    cluster.touch("led");
    let not_checked = cluster.doctor()["not_checked"].to_string();
    assert!(
        not_checked.contains("/tools/convene discover"),
        "{not_checked}"
    );
}

#[test]
fn doctor_requests_the_metrics_at_the_port_of_the_flag() {
    let cluster = with_start_script();
    cluster.touch("led");
    cluster.kubernetes.fail("GET", "pods/consul-0:9000", 500);
    cluster.doctor();
    assert!(cluster.kubernetes.failed_request_count() > 0);
}

#[test]
fn doctor_prefers_the_agent_in_the_servers_container() {
    for (server_cgroup, expected) in [("0::/", "/server"), ("0::/other", "/client")] {
        let cluster = MockCluster::healthy();
        let proc = cluster.path("proc");
        for (pid, cgroup, command) in [
            ("self", "0::/", "sh "),
            ("6", "0::/", "consul snapshot agent "),
            ("7", "0::/../sidecar", "consul agent -data-dir=/client "),
            ("8", server_cgroup, "consul agent -data-dir=/server "),
        ] {
            let process = proc.join(pid);
            fs::create_dir_all(&process).unwrap();
            fs::write(process.join("comm"), command.split(' ').next().unwrap()).unwrap();
            fs::write(process.join("cmdline"), command.replace(' ', "\0")).unwrap();
            fs::write(process.join("cgroup"), cgroup).unwrap();
        }
        let redirect = format!("sed 's|/proc/|{}/|g'", proc.display());
        write_script(
            &cluster.path("consul-0/enter"),
            &format!("#!/bin/sh\nexec sh -c \"$(printf %s \"$3\" | {redirect})\""),
        );
        cluster.doctor();
        let calls = cluster.read("all-calls");
        assert!(calls.contains(&format!("cd {expected} ")), "{calls}");
    }
}

/// `run` proves which directory it uses by waiting for that directory's lock.
#[test]
#[ignore = "needs root, unshare, nsenter"]
fn tools_find_the_data_directory_of_a_waiting_convene_that_is_not_pid_1() {
    const ENTRYPOINT: &str = "docker-entrypoint.sh consul agent -config-dir=CONFIG";
    const LOCAL_CONFIG: &str = "{\n\"data_dir\": \"DATA\"}";
    let mut holder = fake(RUN_UNTIL_SIGTERM);
    run_fake(&mut holder, &SINGLE_SERVER);
    let data = holder.data.display().to_string();
    for (command, in_file, variable) in [
        (
            "consul agent -data-dir DATA -config-dir=CONFIG",
            "OTHER",
            ("CONSUL_DATA_DIR", "OTHER"),
        ),
        (
            "consul agent -config-dir CONFIG/",
            "DATA",
            ("CONSUL_DATA_DIR", "OTHER"),
        ),
        ("agent", "OTHER", ("CONSUL_DATA_DIR", "DATA")),
        (
            "agent -data-dir=DATA",
            "OTHER",
            ("CONSUL_DATA_DIR", "OTHER"),
        ),
        (ENTRYPOINT, "DATA", ("CONSUL_DATA_DIR", "OTHER")),
        (ENTRYPOINT, "OTHER", ("CONSUL_LOCAL_CONFIG", LOCAL_CONFIG)),
    ] {
        let mut server = fake("exit 7");
        let (config, other) = (server.file("config"), server.file("other"));
        let expand = |text: &str| {
            text.replace("DATA", &data)
                .replace("OTHER", other.to_str().unwrap())
                .replace("CONFIG", config.to_str().unwrap())
        };
        fs::create_dir(&config).unwrap();
        fs::write(
            config.join("a.json"),
            json!({"data_dir": expand(in_file)}).to_string(),
        )
        .unwrap();
        server
            .set("CONSUL_CONFIG_DIR", &expand("CONFIG"))
            .set(variable.0, &expand(variable.1));
        let agent: Vec<_> = command.split(' ').chain(["-server"]).map(expand).collect();
        let pause = r#""$0" "$@" & exec sleep 600"#;
        run_unshared(
            &mut server,
            &["--pid", "--fork", "--mount-proc", "sh", "-c", pause],
            &SINGLE_SERVER,
            &agent,
        );
        server.until_logged("VolumeInUse");

        let cluster = MockCluster::healthy();
        let (enter, pid) = (cluster.path("consul-0/enter"), server.pid());
        let namespaces =
            format!("--pid=/proc/{pid}/ns/pid_for_children --mount=/proc/{pid}/ns/mnt");
        write_script(
            &enter,
            &format!("#!/bin/sh\nPATH={BIN}:$PATH exec nsenter {namespaces} \"$@\""),
        );
        cluster.doctor();
        assert!(
            cluster.read("all-calls").contains(&format!("cd {data} ")),
            "{command}"
        );
        // For any other directory, which does not exist, the exit code is 78.
        let output = Command::new(enter)
            .arg(convene())
            .args(["recover", "--moved"])
            .env("KUBECONFIG", cluster.path("kubeconfig"))
            .bounded_output()
            .unwrap();
        assert_eq!(output.status.code(), Some(1), "{command}: {output:?}");
    }
}
