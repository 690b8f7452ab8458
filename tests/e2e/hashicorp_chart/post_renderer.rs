//! Installs the servers as a Helm release, and runs the guide's commands for the post-renderer.

use super::{MANIFEST, SECRETS, SECURE_CONFIG, add_services_and_role, bootstrap_acls};
use crate::snapshot;
use std::fs;
use support::agent::{ListedVoter, ids};
use support::command::{repository, variable};
use support::namespace::doc_commands::block;
use support::namespace::{TOKEN, TestNamespace};
use support::whole_state::{Acls, WholeState};
use support::writer::LIGHT_WRITE_INTERVAL;

const GUIDE: &str = "hashicorp-chart.md";
const ADD: &str = "Add convene with a post-renderer";
const MOVE: &str = "Move from per-Pod Services to the post-renderer";
const REMOVE: &str = "Remove the post-renderer";

struct Release {
    servers: TestNamespace,
    acls: Acls,
}

impl Release {
    fn new(acls: Acls) -> Self {
        let mut servers = TestNamespace::new(match acls {
            Acls::On => &["tls"],
            Acls::Off => &[],
        });
        servers.write_interval = LIGHT_WRITE_INTERVAL;
        fs::create_dir_all(servers.directory.path().join("chart/templates")).unwrap();
        let template = MANIFEST
            .replace("NAMESPACE", &servers.namespace)
            .replace("IMAGE", "{{ .Values.server.image }}")
            .replace("UPDATE", "{{ .Values.update }}")
            .replace("PARTITION", "0");
        servers.write_file("chart/templates/servers.yaml", &template);
        servers.write_file("chart/values.yaml", "update: first");
        servers.write_file(
            "chart/Chart.yaml",
            "{apiVersion: v2, name: consul, version: 1.0.0}",
        );
        if acls == Acls::On {
            servers.sh(SECRETS);
            servers.sh(&format!(
                "{SECURE_CONFIG} --dry-run=client -o yaml >chart/templates/secure.yaml"
            ));
        }
        let release = Self { servers, acls };
        let plugin = repository().join("deploy/helm-plugin");
        release.sh(&format!("helm plugin install '{}'", plugin.display()));
        release
    }

    /// Installs the release with the image in this environment variable, and stores test data.
    fn install(&self, image: &str) -> WholeState {
        let servers = &self.servers;
        let image = variable(image);
        self.sh(&format!(
            "helm install consul ./chart --set server.image={image}"
        ));
        if self.acls == Acls::On {
            bootstrap_acls(servers);
        }
        servers.wait_for_cluster(3);
        if self.acls == Acls::On {
            let variables = [("CONSUL_HTTP_TOKEN", TOKEN)];
            servers.run_block(GUIDE, ADD, "acl policy create", &variables);
        }
        servers.store_whole_state(self.acls)
    }

    fn sh(&self, script: &str) {
        let home = self.servers.directory.path().join("helm");
        let home = home.to_str().unwrap();
        let variables = [
            ("CHART", "./chart"),
            ("CHART_VERSION", "1.0.0"),
            ("HELM_DATA_HOME", home),
            ("HELM_PLUGINS", &format!("{home}/plugins")),
        ];
        self.servers.run_script(script, &variables).unwrap();
    }

    /// Runs the guide's `helm upgrade` with further flags, under write load. Asserts that no write
    /// is lost, and returns the fewest voters and the final ones.
    fn upgrade(&self, heading: &str, flags: &str) -> (usize, Vec<ListedVoter>) {
        let script = block(GUIDE, heading, "helm upgrade")
            .replace("--reuse-values", &format!("--reuse-values {flags}"));
        let (writes, voters) = self.servers.disturb(3, || self.sh(&script));
        writes.assert_none_lost();
        (writes.fewest_voters(), voters)
    }

    /// Follows the guide back to plain Consul.
    fn remove_convene(&self, before: &[ListedVoter], state: &WholeState) {
        let servers = &self.servers;
        servers.take_raft_snapshots();
        let (fewest_voters, after) = self.upgrade(REMOVE, "");
        assert!(fewest_voters >= 2);
        servers.wait_for_finding("ConveneRemoved", TOKEN);
        servers.run_block(GUIDE, REMOVE, "kubectl delete", &[]);
        assert_eq!(
            servers.kubectl("get role,rolebinding,lease --output=name"),
            ""
        );
        assert_eq!(ids(&after), ids(before));
        assert_eq!(
            Vec::from_iter(after.iter().map(|it| it.ip)),
            servers.addresses()
        );
        servers.assert_whole_state(state);
    }
}

fn add_restart_and_remove(acls: Acls) {
    let release = Release::new(acls);
    let state = release.install("CONSUL_IMAGE");
    let before = release.servers.wait_for_voters(3);
    if acls == Acls::On {
        // In a real release, the chart creates this Secret.
        release.servers.kubectl(&format!(
            "create secret generic consul-bootstrap-acl-token --from-literal=token={TOKEN}"
        ));
        snapshot::save_and_restore(&release.servers, &state, acls);
    }
    release.servers.take_raft_snapshots();
    release.sh(&block(GUIDE, ADD, "helm get manifest"));
    let token = if acls == Acls::On { TOKEN } else { "" };
    let variables = [("CONSUL_HTTP_TOKEN", token)];
    release
        .servers
        .run_block(GUIDE, ADD, "snapshot save", &variables);
    release.sh("consul snapshot inspect backup.snap");
    for flags in ["", "--set update=later"] {
        let (fewest_voters, after) = release.upgrade(ADD, flags);
        assert!(fewest_voters >= 2);
        assert_eq!(ids(&after), ids(&before));
    }
    // Without its token, convene would have the finding `TokenMissing` too.
    release.servers.assert_only_finding("CpuLimit", TOKEN);
    let generated = "get service --selector=convene.dev/stateful-set --output=name";
    assert_eq!(release.servers.kubectl(generated), "");
    release.remove_convene(&before, &state);
}

#[test]
fn post_renderer_adds_and_removes_convene() {
    add_restart_and_remove(Acls::Off);
}

#[test]
fn post_renderer_adds_and_removes_convene_with_acls_and_tls() {
    add_restart_and_remove(Acls::On);
}

#[test]
fn post_renderer_takes_over_the_per_pod_services() {
    let release = Release::new(Acls::On);
    add_services_and_role(&release.servers);
    let state = release.install("CONSUL_CONVENE_IMAGE");
    let before = release.servers.wait_for_voters(3);
    for flags in ["", "--set update=later"] {
        // The voters include their addresses, which are the ClusterIPs.
        assert_eq!(release.upgrade(MOVE, flags), (3, before.clone()));
    }
    release.servers.assert_only_finding("CpuLimit", TOKEN);
    release.remove_convene(&before, &state);
}
