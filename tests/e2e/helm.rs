//! Installs the Helm chart in `deploy/` as a user would.

use convene_network::dns::Dns;
use std::net::{IpAddr, SocketAddr};
use std::process::Command;
use support::agent::ids;
use support::command::run;
use support::kustomize::{self, image_values};
use support::namespace::TestNamespace;
use support::wait::runtime;

const DEPLOY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/deploy");

/// Enables backups, but schedules them for February 29. An hourly backup could start at any point
/// of a test. It would add a Job, and `doctor` would report its failure if Consul was not up yet.
const BACKUPS: &str = "backup.enabled=true,backup.schedule=0 0 29 2 *";

/// Runs `helm` in the test's namespace.
fn helm(servers: &TestNamespace, arguments: &[&str]) -> Result<String, String> {
    let namespace = ["--namespace", &servers.namespace];
    run(Command::new("helm").args(arguments).args(namespace))
}

/// Installs or upgrades a release with backups enabled and the test cluster's images.
fn apply(
    servers: &TestNamespace,
    command: &str,
    release: &str,
    values: &str,
) -> Result<String, String> {
    let images = image_values("CONVENE_IMAGE");
    let values = format!("{BACKUPS},{values}");
    helm(
        servers,
        &[
            command,
            release,
            DEPLOY,
            "--set-string",
            &images,
            "--set",
            &values,
            "--wait",
            "--timeout=5m",
        ],
    )
}

#[test]
fn helm_installs_secure_servers_and_refuses_what_would_break_them() {
    let servers = TestNamespace::new(&["secure"]);
    let notes = apply(&servers, "install", "first", "").unwrap();
    // The notes contain the commands for the token and for the UI.
    let commands: Vec<&str> = notes
        .lines()
        .filter_map(|line| line.strip_prefix("  kubectl "))
        .collect();
    let [token, ui] = commands[..] else {
        panic!("{notes}")
    };
    let token = run(Command::new("bash").args(["-c", &format!("kubectl {token}")])).unwrap();
    let expected = servers.secret("consul-management-acl", "token").unwrap();
    assert_eq!(token.lines().last(), Some(&*expected));
    assert!(ui.ends_with("port-forward service/consul 8501"), "{ui}");
    let voters = servers.wait_for_cluster(3);
    helm(&servers, &["test", "first"]).unwrap();
    // On kind, `doctor` would report that the backups are deleted with their PVC.
    servers.set_reclaim_policy("consul-backup", "Retain");
    for token in ["", &expected] {
        servers.assert_no_findings(token);
    }
    check_dns(&servers);

    for (values, expected_hint) in [
        ("secure=false", "secure=true"),
        ("persistence.size=2Gi", "persistence.size=1Gi"),
        ("backup.size=1Gi", "backup.size=5Gi"),
    ] {
        let refused = apply(&servers, "upgrade", "first", values).expect_err(values);
        assert!(refused.contains(expected_hint), "{refused}");
    }

    let old_containers = servers.containers();
    apply(&servers, "upgrade", "first", "extraConfig.log_level=warn").unwrap();
    assert_eq!(servers.wait_for_cluster(3), voters);
    let containers = servers.containers();
    assert!(containers.iter().all(|id| !old_containers.contains(id)));

    // The servers' data and the backup volume are kept for the next release.
    let backup_pvc_uid = || servers.get("pvc consul-backup")[0]["metadata"]["uid"].clone();
    let old = backup_pvc_uid();
    helm(&servers, &["uninstall", "first", "--wait"]).unwrap();
    let refused = apply(&servers, "install", "second", "").unwrap_err();
    let (_, command) = refused.split_once("  kubectl ").expect(&refused);
    servers.kubectl(command);
    apply(&servers, "install", "second", "").unwrap();
    assert_eq!(backup_pvc_uid(), old);
    assert_eq!(ids(&servers.wait_for_cluster(3)), ids(&voters));
}

/// Resolves a service through the Service `consul`. Before Consul 1.17, that takes the documented
/// commands.
fn check_dns(servers: &TestNamespace) {
    let service = &servers.get("service consul")[0];
    let ip: IpAddr = service["spec"]["clusterIP"]
        .as_str()
        .unwrap()
        .parse()
        .unwrap();
    let until_resolved = |expected: usize| {
        servers.wait_for(&format!("{expected} addresses in DNS"), || {
            let dns = Dns::new(&[SocketAddr::new(ip, 8600)]);
            let found = runtime().block_on(dns.addresses("consul.service.consul."));
            found.is_ok_and(|found| found.len() == expected)
        });
    };
    let without_policy = if kustomize::has_dns_token() { 3 } else { 0 };
    until_resolved(without_policy);
    // The commands can be repeated.
    for _ in 0..2 {
        servers.run_block("applications.md", "DNS", "policy create", &[]);
        until_resolved(3);
    }
    servers.run_block("applications.md", "DNS", "policy delete", &[]);
    until_resolved(without_policy);
}

/// Installs the servers as Argo CD does.
#[test]
fn a_template_that_is_applied_twice_changes_nothing() {
    for (components, secure) in [(&["secure"][..], true), (&[], false)] {
        let servers = TestNamespace::new(components);
        let apply = format!(
            "helm template consul '{DEPLOY}' --skip-tests --set-string={} \
             --set='{BACKUPS},secure={secure}' >all.yaml; kubectl apply -f all.yaml",
            image_values("CONVENE_IMAGE")
        );
        let generations = || {
            let objects = servers
                .get("statefulsets,deployments,cronjobs,jobs")
                .into_iter();
            objects
                .map(|object| ["uid", "generation"].map(|key| object["metadata"][key].clone()))
                .collect::<Vec<_>>()
        };
        servers.sh(&apply);
        servers.wait_for_cluster(3);
        let before = (generations(), servers.containers());
        servers.sh(&apply);
        servers.wait_for_cluster(3);
        assert_eq!((generations(), servers.containers()), before);
    }
}
