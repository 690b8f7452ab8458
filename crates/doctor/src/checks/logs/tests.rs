//! Tests the checks that read the servers' logs.

use crate::checks::fixtures::*;

const UNKNOWN_TOKEN_LINE: &str =
    "agent.anti_entropy: failed to sync remote state: error=\"ACL not found\"";

pub const CASES: &[CheckCase] = &[
    (
        "WrongDatacenter",
        |view| log_wrong_datacenter(view, "consul-server-2"),
        |view| log_wrong_datacenter(view, "client"),
    ),
    (
        "GossipKeyDiffers",
        |view| log(view, &decrypt_error_line("10.244.0.2")),
        // The errors stopped two minutes ago, so the key has been corrected.
        |view| {
            log_at(
                view,
                &[LONG_AGO, TWO_MINUTES_AGO],
                &decrypt_error_line("10.244.0.2"),
            )
        },
    ),
    (
        "TokenUnknown",
        |view| log(view, UNKNOWN_TOKEN_LINE),
        // Consul has accepted the new token.
        |view| {
            log(view, UNKNOWN_TOKEN_LINE);
            let (time, text) = (NOW.parse().unwrap(), "agent: Synced node info".to_owned());
            known(&mut view.servers[1].log).push(LogLine { time, text });
        },
    ),
    (
        "GossipKeyDiffers",
        // Consul 2 starts its log messages in lowercase.
        |view| log(view, &decrypt_error_line("[fd00::9]").to_lowercase()),
        // A single error may be transient.
        |view| log_at(view, &[JUST_NOW], &decrypt_error_line("[fd00::9]")),
    ),
    (
        "TokenUnknown",
        |view| log(view, UNKNOWN_TOKEN_LINE),
        // Each server of a new cluster with ACLs logs this once or twice, before its token exists.
        |view| {
            log_at(
                view,
                &["2026-01-01T11:58:59Z", "2026-01-01T11:59:01Z"],
                UNKNOWN_TOKEN_LINE,
            )
        },
    ),
    (
        "TokenUnknown",
        |view| {
            log(
                view,
                "agent.anti_entropy: failed to sync remote state: error=\"rpc error making call: ACL not found\"",
            )
        },
        // This error is about the token of an application, not of a server.
        |view| {
            log(
                view,
                "agent.http: Request error: method=GET url=/v1/kv/a error=\"ACL not found\"",
            )
        },
    ),
    (
        "SameNodeId",
        |view| log_id_conflict(view, "consul-server-2"),
        |view| log_id_conflict(view, "client"),
    ),
];

pub const FIXES: &[FixCase] = &[
    (
        add_client_with_wrong_key,
        "kubectl -n clients delete pod consul-client-1",
    ),
    (
        |view| {
            add_consul_secure(view);
            add_client_with_wrong_key(view);
        },
        "| kubectl -n clients apply --server-side --force-conflicts -f -",
    ),
    (|view| log(view, &decrypt_error_line("10.244.0.2")), RESCUE),
    (
        |view| log(view, UNKNOWN_TOKEN_LINE),
        "a token that Consul knows",
    ),
    (
        |view| {
            let variable =
                json!({"name": "CONSUL_HTTP_TOKEN_FILE", "value": "/consul/config/token"});
            view.edit_container(|it| it.env = Some(vec![typed(variable)]));
            log(view, UNKNOWN_TOKEN_LINE);
        },
        r#"-secret="$(cat "$file")""#,
    ),
    (
        |view| {
            add_consul_secure(view);
            log(view, UNKNOWN_TOKEN_LINE);
        },
        "rollout restart statefulset/consul-server",
    ),
    (
        |view| {
            set_args(view, &["agent", "-node-id=a"]);
            log_id_conflict(view, "consul-server-2");
            set_all_waiting(view, Reason::NoLeader);
        },
        "delete pod consul-server-0 consul-server-1 consul-server-2",
    ),
];

/// Adds a client in the namespace `clients`, whose gossip messages server 1 cannot decrypt.
fn add_client_with_wrong_key(view: &mut View) {
    let container = json!({"name": "consul", "args": ["consul", "agent"]});
    let pod = json!({
        "metadata": {"name": "consul-client-1", "namespace": "clients"},
        "spec": {"containers": [container], "volumes": [{"name": "key", "secret": {}}]},
        "status": {"podIPs": [{"ip": "10.244.9.9"}]},
    });
    known(&mut view.objects.all_pods).push(typed(pod));
    log(view, &decrypt_error_line("10.244.9.9"));
}

/// The line that a server logs when it cannot decrypt a gossip message.
fn decrypt_error_line(address: &str) -> String {
    format!(
        "memberlist: failed to receive: No installed keys could decrypt the message from={address}:35278"
    )
}

/// Makes server 1 reject a member of another datacenter.
fn log_wrong_datacenter(view: &mut View, member: &str) {
    let error = format!("Member '{member}' part of wrong datacenter 'dc1'");
    log(view, &format!("couldn't join: error={error:?}"));
}

/// Makes server 1 reject a member with a conflicting node ID.
fn log_id_conflict(view: &mut View, member: &str) {
    let error = format!("Member '{member}' has conflicting node ID 'a' with this agent's ID");
    log(view, &format!("Failed push/pull merge: {error}"));
}

#[test]
fn join_error_explains_unready_server() {
    let reasons_with = |not_ready_since: &str| {
        let mut view = example_cluster(3);
        log_at(
            &mut view,
            &[TWO_MINUTES_AGO],
            &decrypt_error_line("10.244.0.2"),
        );
        set_waiting(&mut view.servers[2], not_ready_since, Reason::NoLeader);
        reported_checks(&view)
    };
    assert_eq!(reasons_with(LONG_AGO), ["GossipKeyDiffers", "PodNotReady"]);
    assert_eq!(
        reasons_with(JUST_NOW),
        [""; 0],
        "the error was logged before the server became unready"
    );
}

#[test]
fn unknown_token_is_ignored_without_a_leader() {
    let mut view = example_cluster(3);
    log(&mut view, UNKNOWN_TOKEN_LINE);
    assert_eq!(reported_checks(&view), ["TokenUnknown"]);
    agent(&mut view, 1).leader = None;
    assert_eq!(reported_checks(&view), [""; 0]);
}

#[test]
fn errors_resolved_before_leader_loss_are_ignored() {
    let reasons_with = |last_line: &str| {
        let mut view = example_cluster(3);
        let lines = format!("{}\n{last_line}", decrypt_error_line("10.244.0.2"));
        log_at(&mut view, &[LONG_AGO], &lines);
        agent(&mut view, 1).leader = None;
        reported_checks(&view)
    };
    assert_eq!(reasons_with("agent: something else"), ["GossipKeyDiffers"]);
    assert_eq!(reasons_with("agent: Synced node info"), [""; 0]);
}

#[test]
fn reports_crash_looping_client_with_wrong_key() {
    let mut view = example_cluster(3);
    add_client_with_wrong_key(&mut view);
    log_at(
        &mut view,
        &[TWO_MINUTES_AGO],
        &decrypt_error_line("10.244.9.9"),
    );
    assert_eq!(reported_checks(&view), [""; 0]);
    let ready = json!({"type": "Ready", "status": "False", "lastTransitionTime": LONG_AGO});
    merge(
        &mut known(&mut view.objects.all_pods)[0],
        &json!({"status": {"conditions": [ready]}}),
    );
    assert_eq!(reported_checks(&view), ["GossipKeyDiffers"]);
}

#[test]
fn sidecar_without_secret_is_reported_immediately_and_not_restarted() {
    let mut view = example_cluster(3);
    add_consul_secure(&mut view);
    let sidecar = json!({"name": "consul", "args": ["consul", "agent"]});
    known(&mut view.objects.all_pods).push(typed(json!({
        "metadata": {"name": "app", "namespace": "default"},
        "spec": {"initContainers": [sidecar], "containers": []},
        "status": {"podIPs": [{"ip": "10.244.9.9"}]},
    })));
    log_at(&mut view, &[JUST_NOW], &decrypt_error_line("10.244.9.9"));
    assert_eq!(reported_checks(&view), ["GossipKeyDiffers"]);
    let (_, finding) = &findings(&view)[0];
    assert_eq!(finding.object, "pod/app");
    assert!(!finding.fix.to_string().contains("delete pod"));
}
