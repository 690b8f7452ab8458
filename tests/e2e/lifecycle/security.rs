//! Enables security on an insecure cluster, changes and rolls back values, replaces a disk,
//! reinstalls, and finally removes convene.

use super::{Disruption, Lifecycle};
use serde_json::json;
use support::namespace::SERVERS;
use support::namespace::doc_commands::block;
use support::whole_state::Acls;

#[test]
fn data_survives_enabling_security_and_reconfiguration() {
    let mut life = Lifecycle::new(json!({"secure": false}));
    life.step(
        "install insecure servers",
        Disruption::DataLoss,
        Lifecycle::install,
    );
    life.state = life.servers.store_whole_state(Acls::Off);

    turn_on_security(&mut life);
    change_and_roll_back(&mut life);

    life.step("a lost disk", Disruption::BriefPause, |life| {
        let lost = [("LOST", "consul-server-1")];
        let heading = "A disk or node is permanently lost";
        life.servers
            .run_block("runbook.md", heading, "replace-disk", &lost);
    });
    life.step(
        "uninstall, and install again",
        Disruption::LongPause,
        |life| {
            life.servers.sh("helm uninstall consul --wait");
            life.servers.wait_for("the Pods to terminate", || {
                life.servers.pods(SERVERS).is_empty()
            });
            life.install();
        },
    );

    remove_convene(&mut life);
}

fn turn_on_security(life: &mut Lifecycle) {
    life.values = json!({"components": ["secure/step-1"]});
    life.step(
        "security, step 1",
        Disruption::BriefPause,
        Lifecycle::apply_values,
    );
    life.values = json!({"components": ["secure/step-2"]});
    life.step(
        "security, step 2",
        Disruption::BriefPause,
        Lifecycle::apply_values,
    );
    // Applications switch to tokens and port 8501 before step 3.
    life.servers.components = &["secure"];
    life.state = life.servers.store_whole_state(Acls::On);
    life.values = json!({"components": []});
    life.step(
        "security, step 3",
        Disruption::BriefPause,
        Lifecycle::apply_values,
    );
    life.step(
        "unauthenticated access is rejected",
        Disruption::BriefPause,
        assert_rejects_unauthenticated,
    );
}

fn assert_rejects_unauthenticated(life: &Lifecycle) {
    let servers = &life.servers;
    for ip in servers.addresses() {
        assert_eq!(servers.status(ip, "/v1/kv/whole/key", ""), 403);
        assert!(!servers.has_plain_http(ip));
    }
    let console = "kubectl exec deployment/consul-secure --";
    let write = format!("{console} env -u CONSUL_HTTP_TOKEN_FILE consul kv put a b");
    let refusal = servers.run_script(&write, &[]).unwrap_err();
    assert!(refusal.contains("403"), "{refusal}");
    let join = format!(
        "{console} sh -c 'consul agent -data-dir=/tmp/stranger -advertise=192.0.2.1 \
         -retry-join=consul-server -retry-interval=1s -retry-max=1 >&2'"
    );
    let refusal = servers.run_script(&join, &[]).unwrap_err();
    assert!(
        refusal.contains("encryption is not configured"),
        "{refusal}"
    );
    servers.run_block("security.md", "Secrets", "consul members", &[]);
}

fn change_and_roll_back(life: &mut Lifecycle) {
    let log_levels = |life: &Lifecycle| {
        life.servers
            .agent_self_values("/DebugConfig/Logging/LogLevel")
    };
    let before = log_levels(life);
    life.values = json!({"extraConfig": {"log_level": "warn"}});
    life.step(
        "change a value",
        Disruption::BriefPause,
        Lifecycle::apply_values,
    );
    assert_eq!(log_levels(life), ["warn"; 3]);

    life.values = json!({"replicaCount": 5, "extraConfig": {"log_level": "error"}});
    life.step(
        "five servers, and another value",
        Disruption::BriefPause,
        |life| {
            life.write_values();
            life.servers
                .sh("helm upgrade consul deploy -f my-values.yaml");
            mark_old_pods_unready(life);
        },
    );
    assert_eq!(log_levels(life), ["error"; 5]);

    life.values = json!({"components": []});
    life.step(
        "roll back to three servers",
        Disruption::BriefPause,
        |life| {
            // The Helm revision that security step 3 created.
            let revision = [("REVISION", "4")];
            life.servers
                .run_block("runbook.md", "A bad rollout", "helm rollback", &revision);
        },
    );
    assert_eq!(log_levels(life), before);
}

/// Marks the old Pods as unready. During a rollout, Kubernetes 1.37 deletes all unready old Pods at
/// once, for example after their nodes became NotReady. The servers must still restart one at a
/// time.
fn mark_old_pods_unready(life: &Lifecycle) {
    let servers = &life.servers;
    servers.wait_for("five Pods", || servers.pods(SERVERS).len() == 5);
    let status = json!({"status": {"conditions": [{"type": "Ready", "status": "False"}]}});
    for number in 0..3 {
        servers.kubectl(&format!(
            "patch pod consul-server-{number} --subresource=status --patch={status}"
        ));
    }
}

fn remove_convene(life: &mut Lifecycle) {
    let section = |text| block("runbook.md", "Start without convene", text);
    life.servers.take_raft_snapshots();
    life.run_and_check_writes(Disruption::LongPause, |life| {
        life.servers.sh(&section("kubectl patch"));
    });
    life.servers.assert_whole_state(&life.state);
    let token = life.servers.secret("consul-management-acl", "token");
    life.servers
        .wait_for_finding("ConveneRemoved", &token.unwrap_or_default());
    let pods = life.servers.pods(SERVERS);
    assert!(
        pods.iter()
            .all(|pod| pod["spec"]["initContainers"].is_null())
    );
    life.step("go back to convene", Disruption::LongPause, |life| {
        life.servers.sh(&section("--cascade=orphan"));
        life.servers
            .sh("helm upgrade consul deploy -f my-values.yaml");
    });
}
