//! Installs the servers as a Helm release, and runs the guide's commands for the post-renderer.

mod operate;
mod services;
mod upgrade_script;

use super::{MANIFEST, SECRETS, SECURE_CONFIG, add_services_and_role, bootstrap_acls};
use reqwest::Method;
use std::fs;
use std::os::unix::fs::symlink;
use support::agent::{ListedVoter, ids};
use support::command::{repository, variable};
use support::namespace::doc_commands::block;
use support::namespace::{TOKEN, TestNamespace, address, consul_upgrade};
use support::whole_state::{Acls, WholeState};
use support::writer::LIGHT_WRITE_INTERVAL;

const GUIDE: &str = "hashicorp-chart.md";
const OPERATE: &str = "operate-hashicorp-chart.md";
const ADD: &str = "Add convene with a post-renderer";
const COMBINED: &str = "combined-image.md";
const DROP: &str = "Drop the per-Pod Services";
const REMOVE: &str = "Remove the post-renderer";
const SCRIPT: &str = "deploy/hashicorp-chart/upgrade.sh";
/// Helm prefers a directory to the chart of that name in a repository.
const CHART: &str = "hashicorp/consul";
const CHART_VERSION: &str = "1.0.0";

/// The values of the chart. Those under `server` have the names that HashiCorp's chart uses.
const VALUES: &str = r#"
update: first
topologyKey: kubernetes.io/hostname
server: {replicas: 3, storage: 1Gi, extraConfig: '{}', resources: {limits: {cpu: 100m}}}
"#;

/// The replacements that turn [`MANIFEST`] into a template.
const TEMPLATE_EDITS: [(&str, &str); 9] = [
    ("IMAGE", "{{ .Values.server.image }}"),
    // HashiCorp's chart has a checksum of the config, so a change of it restarts the servers.
    (
        "UPDATE",
        "{{ .Values.update }}{{ .Values.server.replicas }}{{ sha1sum .Values.server.extraConfig }}",
    ),
    (
        "  updateStrategy: {rollingUpdate: {partition: PARTITION}}\n",
        "",
    ),
    (
        "limits: {cpu: 100m",
        "limits: {cpu: {{ .Values.server.resources.limits.cpu }}",
    ),
    ("replicas: 3", "replicas: {{ .Values.server.replicas }}"),
    (r#"expect": 3"#, r#"expect": {{ .Values.server.replicas }}"#),
    ("storage: 1Gi", "storage: {{ .Values.server.storage }}"),
    (
        r#"{"log_level": "INFO"}"#,
        "{{ .Values.server.extraConfig }}",
    ),
    ("kubernetes.io/hostname", "{{ .Values.topologyKey }}"),
];

/// Where the servers run.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Addresses {
    Services,
    PodIps,
}

impl Addresses {
    /// Adapts a command of the guide, as its reader would.
    fn apply_to(self, script: &str) -> String {
        match self {
            Self::Services => script.replace("--pod-services=false", "--pod-services=true"),
            Self::PodIps => script.to_owned(),
        }
    }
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
        let directory = servers.directory.path();
        fs::create_dir_all(directory.join(CHART).join("templates")).unwrap();
        fs::create_dir_all(directory.join(SCRIPT).parent().unwrap()).unwrap();
        symlink(repository().join(SCRIPT), directory.join(SCRIPT)).unwrap();
        let mut template = MANIFEST.replace("NAMESPACE", &servers.namespace);
        for (text, replacement) in TEMPLATE_EDITS {
            assert!(template.contains(text), "{text}");
            template = template.replace(text, replacement);
        }
        let metadata = format!("{{apiVersion: v2, name: consul, version: {CHART_VERSION}}}");
        for (file, content) in [
            ("templates/servers.yaml", template.as_str()),
            ("templates/NOTES.txt", "Thank you: for installing"),
            ("values.yaml", VALUES),
            ("Chart.yaml", &metadata),
        ] {
            servers.write_file(&format!("{CHART}/{file}"), content);
        }
        if acls == Acls::On {
            servers.sh(SECRETS);
            servers.sh(&format!(
                "{SECURE_CONFIG} --dry-run=client -o yaml >{CHART}/templates/secure.yaml"
            ));
        }
        let release = Self { servers, acls };
        let plugin = repository().join("deploy/helm-plugin");
        if !release.sh("helm version --short").starts_with("v3.") {
            release.sh(&format!("helm plugin install '{}'", plugin.display()));
        }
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
            "helm install consul {CHART} --set server.image={image}"
        ));
        if self.acls == Acls::On {
            bootstrap_acls(&self.servers, management_token);
        }
        self.servers.wait_for_cluster(3);
    }

    #[track_caller]
    fn sh(&self, script: &str) -> String {
        let home = self.servers.directory.path().join("helm");
        let home = home.to_str().unwrap();
        let variables = [
            ("HELM_DATA_HOME", home),
            ("HELM_PLUGINS", &format!("{home}/plugins")),
        ];
        let script = script.replace("CHART-VERSION", CHART_VERSION);
        self.servers
            .run_script(&script, &variables)
            .unwrap_or_else(|error| panic!("{error}"))
    }

    /// With ACLs, first exports the management token as the guide does.
    fn sh_with_token(&self, script: &str) {
        let export = match self.acls {
            Acls::On => block(GUIDE, ADD, "consul-bootstrap-acl-token"),
            Acls::Off => String::new(),
        };
        self.sh(&format!("{export}{script}"));
    }

    /// Runs a script under write load, and waits for `count` voters, which it returns. Asserts that
    /// no write is lost and that there are always at least two voters.
    fn change(&self, count: usize, script: &str) -> Vec<ListedVoter> {
        let (writes, voters) = self.servers.disturb(count, || drop(self.sh(script)));
        writes.assert_none_lost();
        assert!(writes.fewest_voters() >= 2);
        voters
    }

    /// Runs a script under write load. Asserts that no write is lost, and that all three servers
    /// keep their votes and their addresses.
    fn change_with_all_voters(&self, script: &str) {
        let before = self.servers.wait_for_voters(3);
        let (writes, after) = self.servers.disturb(3, || drop(self.sh(script)));
        writes.assert_none_lost();
        assert_eq!(writes.fewest_voters(), 3);
        assert_eq!(after, before);
    }

    fn assert_addresses(&self, expected: Addresses) {
        let servers = &self.servers;
        let advertised = Vec::from_iter(servers.wait_for_voters(3).iter().map(|it| it.ip));
        let services = servers.get("service --selector=convene.dev/stateful-set");
        match expected {
            Addresses::Services => {
                let cluster_ips = Vec::from_iter(services.iter().filter_map(address));
                assert_eq!(advertised, cluster_ips[..3]);
            }
            Addresses::PodIps => {
                assert_eq!(advertised, servers.addresses());
                assert!(services.is_empty());
            }
        }
    }

    fn cleans_up_dead_servers(&self) -> bool {
        let path = "/v1/operator/autopilot/configuration";
        self.servers.request_any(Method::GET, path, "")["CleanupDeadServers"] == true
    }

    /// Follows the guide from its preview to the first rollout, and returns the voters.
    fn add_convene(&self, addresses: Addresses) -> Vec<ListedVoter> {
        let before = self.servers.wait_for_voters(3);
        self.servers.take_raft_snapshots();
        self.sh(&addresses.apply_to(&block(GUIDE, ADD, "helm get manifest")));
        self.sh_with_token(&block(GUIDE, ADD, "snapshot save"));
        self.sh("consul snapshot inspect backup.snap");
        let after = self.change(3, &addresses.apply_to(&block(GUIDE, ADD, "upgrade.sh")));
        assert_eq!(ids(&after), ids(&before));
        self.assert_addresses(addresses);
        after
    }

    /// Follows the guide back to plain Consul.
    fn remove_convene(&self, before: &[ListedVoter], state: &WholeState) {
        let servers = &self.servers;
        servers.take_raft_snapshots();
        let after = self.change(3, &block(GUIDE, REMOVE, "helm upgrade"));
        servers.wait_for_finding("ConveneRemoved", TOKEN);
        assert_eq!(ids(&after), ids(before));
        self.delete_leftovers();
        self.turn_cleanup_on();
        self.assert_addresses(Addresses::PodIps);
        servers.assert_whole_state(state);
    }

    fn delete_leftovers(&self) {
        self.sh(&block(GUIDE, REMOVE, "kubectl delete"));
        let remaining = "get role,rolebinding,lease --output=name";
        assert_eq!(self.servers.kubectl(remaining), "");
    }

    fn turn_cleanup_on(&self) {
        self.sh_with_token(&block(GUIDE, DROP, "autopilot"));
        assert!(self.cleans_up_dead_servers());
    }
}

#[test]
fn post_renderer_adds_and_removes_convene() {
    let (old, new) = consul_upgrade();
    let release = Release::new(Acls::Off);
    let state = release.install(&old);
    let voters = release.add_convene(Addresses::PodIps);
    assert_eq!(ids(&operate::upgrade_consul(&release, &new)), ids(&voters));
    release.servers.assert_no_findings(TOKEN);
    operate::upgrade_chart(&release);
    release.remove_convene(&voters, &state);
}

#[test]
fn post_renderer_adds_and_removes_convene_with_acls_and_tls() {
    let release = Release::new(Acls::On);
    let state = release.install(&variable("CONSUL_IMAGE"));
    let voters = release.add_convene(Addresses::Services);
    // Without its token, convene would have the finding `TokenMissing` too.
    release.servers.assert_no_findings(TOKEN);
    operate::change_setting(&release);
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
    new.change(3, &Addresses::Services.apply_to(&step("upgrade.sh")));
    let management_token = new.servers.secret("consul-bootstrap-acl-token", "token");
    assert_eq!(management_token.as_deref(), Some(TOKEN));
    new.servers.assert_no_findings(TOKEN);
    new.servers.assert_whole_state(&state);
}

#[test]
fn plain_reinstall_keeps_the_data_of_a_release_with_services() {
    let image = variable("CONSUL_IMAGE");
    let release = Release::new(Acls::Off);
    let state = release.install(&image);
    let voters = release.add_convene(Addresses::Services);
    let servers = &release.servers;
    servers.wait_for("the cleanup to be off", || {
        !release.cleans_up_dead_servers()
    });
    servers.take_raft_snapshots();
    release.sh("helm uninstall consul");
    servers.wait_for("the Pods to be gone", || servers.get("pods").is_empty());
    release.delete_leftovers();
    release.install_empty(&image, TOKEN);
    assert!(!release.cleans_up_dead_servers());
    release.turn_cleanup_on();
    release.assert_addresses(Addresses::PodIps);
    assert_eq!(ids(&servers.wait_for_voters(3)), ids(&voters));
    servers.assert_whole_state(&state);
}

#[test]
fn post_renderer_takes_over_the_per_pod_services() {
    let release = Release::new(Acls::On);
    let servers = &release.servers;
    add_services_and_role(servers);
    let state = release.install(&variable("CONSUL_CONVENE_IMAGE"));
    let before = servers.wait_for_voters(3);
    servers.wait_for("the cleanup to be off", || {
        !release.cleans_up_dead_servers()
    });
    release.change_with_all_voters(&block(COMBINED, "Upgrade the release", "helm upgrade"));
    let take_over = block(COMBINED, "Move to the post-renderer", "upgrade.sh");
    release.change_with_all_voters(&format!("IMAGE={}\n{take_over}", variable("CONSUL_IMAGE")));
    release.change_with_all_voters(&format!("{SCRIPT} --set update=later"));
    servers.assert_no_findings(TOKEN);
    release.remove_convene(&before, &state);
}
