//! Tests the checks for the root causes of an outage.

use crate::checks::fixtures::*;

pub const CASES: &[CheckCase] = &[
    (
        "NotStoring",
        |view| view.servers[2].is_stalled = true,
        |view| {
            view.servers[2].is_stalled = true;
            view.servers[2].started = JUST_NOW.parse().ok();
        },
    ),
    (
        "NotStoring",
        |view| {
            view.servers[0].disk_wait_seconds = Some(10);
            (0..3).for_each(|number| agent(view, number).commits_writes = None);
        },
        |view| view.servers[0].disk_wait_seconds = Some(2),
    ),
    (
        "CertificateRejected",
        |view| {
            log(
                view,
                "agent: error getting server health from server: error=\"x509: certificate has expired\"",
            )
        },
        |view| {
            log(
                view,
                "agent: Failed to check for updates: error=\"x509: certificate signed by unknown authority\"",
            )
        },
    ),
    (
        "DiskFull",
        |view| {
            log(
                view,
                "failed to commit logs: error=\"write /consul/data/raft/raft.db: no space left on device\"",
            )
        },
        |view| log_at(view, &[TWO_MINUTES_AGO], "no space left on device"),
    ),
    (
        "DiskFull",
        |view| disk(view, 1).used_percent = Some(100),
        |view| disk(view, 1).used_percent = None,
    ),
    (
        "DiskFull",
        |view| {
            log(view, "failed to append to logs: segment is sealed");
            disk(view, 1).free = Some(20_000_000);
        },
        |view| disk(view, 1).free = Some(20_000_000),
    ),
    (
        "LogSealed",
        |view| {
            log(view, "failed to append to logs: segment is sealed");
            disk(view, 1).free = Some(80_000_000);
        },
        |view| log(view, "segment is sealed\n==> Starting Consul agent..."),
    ),
    (
        "DiskNearlyFull",
        |view| disk(view, 1).used_percent = Some(90),
        |view| disk(view, 1).used_percent = Some(89),
    ),
    (
        "CertificateRejected",
        |view| disk(view, 1).certificate_expiry = JUST_NOW.parse().ok(),
        |view| disk(view, 1).certificate_expiry = "2026-01-02T00:00:00Z".parse().ok(),
    ),
    (
        "CertificateEnds",
        |view| set_certificate(view, "312h", "8760h"),
        |view| set_certificate(view, "360h", "8760h"),
    ),
    (
        "CertificateEnds",
        |view| set_certificate(view, "9m", "10m"),
        |view| set_certificate(view, "8h", "24h"),
    ),
    (
        "AuthorityEnds",
        |view| disk(view, 1).ca_expiry = "2026-03-31T00:00:00Z".parse().ok(),
        |view| disk(view, 1).ca_expiry = "2026-04-02T00:00:00Z".parse().ok(),
    ),
    (
        "DataNotReadable",
        |view| crash(view, "open /consul/data/node-id: permission denied"),
        // A healthy agent logs this about a file that it does not need.
        |view| {
            log(
                view,
                "open /consul/data/checkpoint-signature: permission denied",
            )
        },
    ),
    (
        "ProbeKillsServers",
        |view| record_probe_failures(view, JUST_NOW),
        // The server hung, and has been healthy since its restart.
        |view| record_probe_failures(view, "2026-01-01T11:57:50Z"),
    ),
    (
        "ProbeKillsServers",
        |view| record_probe_failures(view, JUST_NOW),
        // One probe has failed during a restart.
        |view| {
            record_probe_failures(view, JUST_NOW);
            known(&mut view.servers[1].warning_events)[0].count = Some(1);
        },
    ),
    (
        "VolumesOnOneNode",
        |view| bind_volume_to(view, "node0"),
        |_| (),
    ),
    (
        "DataDiverged",
        |view| agent(view, 1).last_log = Some((2, 145)),
        |view| agent(view, 1).last_log = Some((2, 55)),
    ),
    (
        "DataDiverged",
        |view| _ = agent(view, 1).raft.as_mut().unwrap().pop(),
        // This server only lacks the latest Raft configuration change.
        |view| {
            agent(view, 1).raft.as_mut().unwrap().pop();
            agent(view, 1).last_log = Some((2, 99));
        },
    ),
];

pub const FIXES: &[FixCase] = &[
    (
        |view| crash(view, "open /consul/data/node-id: permission denied"),
        r#"["chown","-R","100","/consul/data"]"#,
    ),
    (
        |view| crash(view, "open /consul/tls/key.pem: permission denied"),
        "chown -R 100",
    ),
    (
        |view| {
            add_claim(view, json!({}));
            let size = json!({"spec": {"resources": {"requests": {"storage": "10Gi"}}}});
            merge(&mut known(&mut view.objects.claims)[0], &size);
            let name = "data-consul-server-0".to_owned();
            view.servers[0].storage = Storage::Claim(Claim {
                name,
                ..Claim::default()
            });
            disk(view, 0).used_percent = Some(100);
        },
        r#""storage":"20Gi""#,
    ),
];

/// Makes the cluster lose its leader, and logs a vote request for server 2 that timed out while
/// dialing `dialed_ip`. All servers started long ago.
fn log_failed_vote_request(view: &mut ClusterState, dialed_ip: &str) {
    lose_leader(view);
    view.servers
        .iter_mut()
        .for_each(|server| server.started = LONG_AGO.parse().ok());
    let target = address(2);
    let line = format!(
        "[ERROR] agent.server.raft: failed to make requestVote RPC: target=\"{{Voter a {target}}}\" \
         error=\"dial tcp 10.244.0.1:0->{dialed_ip}:8300: i/o timeout\""
    );
    log_at(view, &[JUST_NOW], &line);
}

/// Records repeated liveness probe failures for server 1, the last one at `time`.
fn record_probe_failures(view: &mut ClusterState, time: &str) {
    let server = &mut view.servers[1];
    (server.start_count, server.started) = (3, TWO_MINUTES_AGO.parse().ok());
    let mut event = warning("Liveness probe failed: connection refused");
    (event.last_timestamp, event.count) = (Some(typed(json!(time))), Some(9));
    server.warning_events = Known::Is(vec![event]);
}

#[test]
fn certificate_fix_restarts_one_pod_of_a_healthy_cluster() {
    let deleted_pods = |view: &ClusterState| {
        let fix = findings(view).remove(0).1.fix;
        fix.split_once("delete pod ").unwrap().1.to_owned()
    };
    let mut view = example_cluster(3);
    log(
        &mut view,
        "error getting server health: x509: unknown authority",
    );
    assert_eq!(deleted_pods(&view), "consul-server-1");
    for server in &mut view.servers {
        server.settings.rpc_tls = Some(convene_consul::credentials::Tls {
            cert_file: Some(format!("/{}.pem", server.name).into()),
            ..Default::default()
        });
    }
    (
        agent(&mut view, 2).leader,
        agent(&mut view, 2).commits_writes,
    ) = (None, Some(false));
    assert_eq!(deleted_pods(&view), "consul-server-2");
    let fix = findings(&view).remove(0).1.fix;
    assert!(fix.contains("/consul-server-2.pem") && !fix.contains("/consul-server-0.pem"));
}

#[test]
fn server_that_is_not_persisting_reduces_failure_tolerance() {
    let changes: [ViewMutation; 2] = [
        |view| view.servers[2].is_stalled = true,
        |view| view.servers[2].disk_wait_seconds = Some(10),
    ];
    for change in changes {
        let mut view = example_cluster(3);
        assert_eq!(view.failure_tolerance(), Some(1));
        change(&mut view);
        assert_eq!(view.failure_tolerance(), Some(0));
    }
}

#[test]
fn closed_port_is_reported_only_for_a_current_address() {
    let mut view = example_cluster(3);
    // No server has this address. The address of server 2, 10.244.0.2, is only a prefix of it.
    log_failed_vote_request(&mut view, "10.244.0.22");
    assert_eq!(reported_checks(&view), ["NoLeader"]);
    assert!(findings(&view)[0].1.message.contains("10.244.0.22:8300"));
    log_failed_vote_request(&mut view, "10.244.0.2");
    assert_eq!(reported_checks(&view), ["ServerPortClosed", "NoLeader"]);
    for (name, selector) in [
        ("all", json!({})),
        ("web", json!({"matchLabels": {"app": "web"}})),
    ] {
        let policy = json!({"metadata": {"name": name}, "spec": {"podSelector": selector, "ingress": [{"ports": [{"port": 80}]}]}});
        known(&mut view.objects.policies).push(typed(policy));
    }
    let fix = findings(&view).remove(0).1.fix;
    assert!(
        fix.contains("patch networkpolicy/all ") && !fix.contains("web"),
        "{fix}"
    );
    assert!(
        fix.contains(r#""ingress":[{"ports":[{"port":80}]},{"from":"#),
        "{fix}"
    );
    // The error is expected if the target server had only just started.
    view.servers[2].started = JUST_NOW.parse().ok();
    assert_eq!(reported_checks(&view), ["NoLeader"]);
}

#[test]
fn leader_dependent_probe_is_a_root_cause_only_if_acls_deny_its_request() {
    let mut view = example_cluster(3);
    set_liveness_command(&mut view, &["consul", "operator", "raft", "list-peers"]);
    record_probe_failures(&mut view, JUST_NOW);
    assert_eq!(reported_checks(&view), ["LivenessProbe"]);
    let message = "Liveness probe failed: Unexpected response code: 403 (Permission denied)";
    known(&mut view.servers[1].warning_events)[0].message = Some(message.to_owned());
    assert_eq!(
        reported_checks(&view),
        ["ProbeKillsServers", "LivenessProbe"]
    );
    assert!(findings(&view)[0].1.fix.contains("consul acl bootstrap"));
}

/// Gives server 1 a certificate that expires after `remaining`, out of a total `lifetime`.
fn set_certificate(view: &mut ClusterState, remaining: &str, lifetime: &str) {
    let remaining: k8s_openapi::jiff::SignedDuration = remaining.parse().unwrap();
    disk(view, 1).certificate_expiry = Some(view.now + remaining);
    disk(view, 1).certificate_lifetime = lifetime.parse().ok();
}
