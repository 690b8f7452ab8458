//! Installs the servers as a Helm release, and runs the guide's commands for the post-renderer.

mod operate;

use super::{MANIFEST, SECRETS, SECURE_CONFIG, add_services_and_role, bootstrap_acls};
use std::fs;
use support::agent::{ListedVoter, ids};
use support::command::{repository, variable};
use support::namespace::doc_commands::block;
use support::namespace::{TOKEN, TestNamespace, consul_upgrade};
use support::whole_state::{Acls, WholeState};
use support::writer::LIGHT_WRITE_INTERVAL;

const GUIDE: &str = "hashicorp-chart.md";
const OPERATE: &str = "operate-hashicorp-chart.md";
const ADD: &str = "Add convene with a post-renderer";
const MOVE: &str = "Move from per-Pod Services to the post-renderer";
const REMOVE: &str = "Remove the post-renderer";

/// The values of the chart. Those under `server` have the names that HashiCorp's chart uses.
const VALUES: &str = r#"
update: first
topologyKey: kubernetes.io/hostname
server: {replicas: 3, storage: 1Gi, extraConfig: '{"log_level": "INFO"}'}
"#;

/// The replacements that turn [`MANIFEST`] into a template.
const TEMPLATE_EDITS: [(&str, &str); 8] = [
    ("IMAGE", "{{ .Values.server.image }}"),
    // HashiCorp's chart has a checksum of the config, so scaling restarts the servers.
    (
        "UPDATE",
        "{{ .Values.update }}{{ .Values.server.replicas }}",
    ),
    ("PARTITION", "0"),
    ("replicas: 3", "replicas: {{ .Values.server.replicas }}"),
    (r#"expect": 3"#, r#"expect": {{ .Values.server.replicas }}"#),
    ("storage: 1Gi", "storage: {{ .Values.server.storage }}"),
    (
        r#"{"log_level": "INFO"}"#,
        "{{ .Values.server.extraConfig }}",
    ),
    ("kubernetes.io/hostname", "{{ .Values.topologyKey }}"),
];

/// Fills in the placeholders for the chart and convene's image, as a reader of the docs would.
fn fill_placeholders(script: &str) -> String {
    script
        .replace("hashicorp/consul --version=CHART-VERSION", "./chart")
        .replace("REGISTRY/convene:0.1.0", &variable("CONVENE_IMAGE"))
}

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
        let mut template = MANIFEST.replace("NAMESPACE", &servers.namespace);
        for (text, replacement) in TEMPLATE_EDITS {
            assert!(template.contains(text), "{text}");
            template = template.replace(text, replacement);
        }
        servers.write_file("chart/templates/servers.yaml", &template);
        servers.write_file("chart/values.yaml", VALUES);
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

    /// Installs the release with this image, creates convene's token, and stores test data.
    fn install(&self, image: &str) -> WholeState {
        self.install_empty(image, TOKEN);
        if self.acls == Acls::On {
            self.sh_with_token(&block(GUIDE, ADD, "acl policy create"));
        }
        self.servers.store_whole_state(self.acls)
    }

    fn install_empty(&self, image: &str, management_token: &str) {
        self.sh(&format!(
            "helm install consul ./chart --set server.image={image}"
        ));
        if self.acls == Acls::On {
            bootstrap_acls(&self.servers, management_token);
        }
        self.servers.wait_for_cluster(3);
    }

    fn sh(&self, script: &str) {
        let home = self.servers.directory.path().join("helm");
        let home = home.to_str().unwrap();
        let variables = [
            ("HELM_DATA_HOME", home),
            ("HELM_PLUGINS", &format!("{home}/plugins")),
        ];
        self.servers.run_script(script, &variables).unwrap();
    }

    /// With ACLs, first exports the management token as the guide does.
    fn sh_with_token(&self, script: &str) {
        let export = match self.acls {
            Acls::On => block(GUIDE, ADD, "consul-bootstrap-acl-token"),
            Acls::Off => String::new(),
        };
        self.sh(&format!("{export}{script}"));
    }

    /// Writes `upgrade.sh`, with further flags for Helm.
    fn save_upgrade_command(&self, flags: &str) {
        let script = block(OPERATE, "Save the upgrade command", "helm upgrade")
            .replace("--reuse-values", &format!("{flags} --reuse-values"));
        self.servers
            .write_file("upgrade.sh", &fill_placeholders(&script));
    }

    /// Runs a script under write load, and waits for `count` voters, which it returns. Asserts that
    /// no write is lost and that there are always at least two voters.
    fn change(&self, count: usize, script: &str) -> Vec<ListedVoter> {
        let (writes, voters) = self.servers.disturb(count, || self.sh(script));
        writes.assert_none_lost();
        assert!(writes.fewest_voters() >= 2);
        voters
    }

    /// Follows the guide from its preview to the first rollout, and returns the voters.
    fn add_convene(&self) -> Vec<ListedVoter> {
        let before = self.servers.wait_for_voters(3);
        self.servers.take_raft_snapshots();
        self.sh(&block(GUIDE, ADD, "helm get manifest"));
        self.sh_with_token(&block(GUIDE, ADD, "snapshot save"));
        self.sh("consul snapshot inspect backup.snap");
        self.save_upgrade_command("");
        let after = self.change(3, &block(GUIDE, ADD, "upgrade.sh"));
        assert_eq!(ids(&after), ids(&before));
        let generated = "get service --selector=convene.dev/stateful-set --output=name";
        assert_eq!(self.servers.kubectl(generated), "");
        after
    }

    /// Follows the guide back to plain Consul.
    fn remove_convene(&self, before: &[ListedVoter], state: &WholeState) {
        let servers = &self.servers;
        servers.take_raft_snapshots();
        let after = self.change(3, &fill_placeholders(&block(GUIDE, REMOVE, "helm upgrade")));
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

#[test]
fn post_renderer_adds_and_removes_convene() {
    let (old, new) = consul_upgrade();
    let release = Release::new(Acls::Off);
    let state = release.install(&old);
    let voters = release.add_convene();
    assert_eq!(ids(&operate::upgrade_consul(&release, &new)), ids(&voters));
    release.servers.assert_only_finding("CpuLimit", TOKEN);
    operate::upgrade_chart(&release);
    release.remove_convene(&voters, &state);
}

#[test]
fn post_renderer_adds_and_removes_convene_with_acls_and_tls() {
    let release = Release::new(Acls::On);
    let state = release.install(&variable("CONSUL_IMAGE"));
    let voters = release.add_convene();
    // Without its token, convene would have the finding `TokenMissing` too.
    release.servers.assert_only_finding("CpuLimit", TOKEN);
    assert_eq!(ids(&operate::change_setting(&release)), ids(&voters));
    assert_eq!(ids(&operate::scale_up_and_down(&release)), ids(&voters));
    operate::move_leader(&release);
    operate::grow_disks(&release);
    let voters = operate::replace_disk(&release);
    operate::save_and_restore(&release);
    release.remove_convene(&voters, &state);
}

#[test]
fn snapshot_and_tokens_restore_a_reinstalled_release() {
    let image = variable("CONSUL_IMAGE");
    let (old, new) = (Release::new(Acls::On), Release::new(Acls::On));
    let state = old.install(&image);
    let step = |text| block(OPERATE, "Save and restore a snapshot", text);
    old.sh_with_token(&step("snapshot save"));
    old.sh(&step("kubectl get secret"));
    let destination = new.servers.directory.path().display();
    old.sh(&format!("mv backup.snap tokens.yaml '{destination}'"));
    old.servers.remove();

    new.install_empty(&image, &TOKEN.replace('5', "6"));
    new.sh_with_token(&step("kubectl replace"));
    new.servers.use_token(TOKEN);
    new.servers.take_raft_snapshots();
    new.save_upgrade_command("");
    new.change(3, &step("upgrade.sh"));
    let management_token = new.servers.secret("consul-bootstrap-acl-token", "token");
    assert_eq!(management_token.as_deref(), Some(TOKEN));
    new.servers.assert_only_finding("CpuLimit", TOKEN);
    new.servers.assert_whole_state(&state);
}

#[test]
fn post_renderer_takes_over_the_per_pod_services() {
    let release = Release::new(Acls::On);
    let servers = &release.servers;
    add_services_and_role(servers);
    let state = release.install(&variable("CONSUL_CONVENE_IMAGE"));
    let before = servers.wait_for_voters(3);
    release.save_upgrade_command("--post-renderer-args=--pod-services=true");
    let take_over = block(GUIDE, MOVE, "upgrade.sh");
    let take_over = format!("IMAGE={}\n{take_over}", variable("CONSUL_IMAGE"));
    for script in [take_over.as_str(), "sh upgrade.sh --set update=later"] {
        let (writes, after) = servers.disturb(3, || release.sh(script));
        writes.assert_none_lost();
        assert_eq!(writes.fewest_voters(), 3);
        // The voters include their addresses, which are the ClusterIPs.
        assert_eq!(after, before);
    }
    servers.assert_only_finding("CpuLimit", TOKEN);
    release.remove_convene(&before, &state);
}
