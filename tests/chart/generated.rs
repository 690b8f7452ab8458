//! Generates the manifests that copy the chart's objects, for users without Helm and for
//! `convene inject`. `UPDATE=1` rewrites them.
//!
//! Helm's output is edited as text, which keeps the templates' comments and layout. An edit fails
//! if it no longer matches.

use super::{DEPLOY, template};
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;
use support::files::assert_up_to_date;

const HEADER: &str =
    "# Generated from deploy/templates by `make reference`, which overwrites any edits.\n";

/// The values that correspond to the kustomize bases, plus components that only add objects.
const BASE_VALUES: &str = "secure=false,podAntiAffinityPreset=hard,client.enabled=true,\
    backup.enabled=true,backup.secret=consul-backup,monitoring.enabled=true,\
    fastFailover.enabled=true";

/// The values for the remaining objects. They also change the objects of [`BASE_VALUES`].
const COMPONENT_VALUES: &str =
    "secure=true,client.enabled=true,sync.enabled=true,sync.namespaces=*,backup.enabled=true";

const SERVER_LABELS: &str =
    "\n  labels:\n    app.kubernetes.io/component: server\n    app.kubernetes.io/name: consul";

const SERVER_SELECTOR: &str = "app.kubernetes.io/name: consul, app.kubernetes.io/component: server";

/// The rule that only servers in HashiCorp's chart need.
const BOOTSTRAP_TOKEN_RULE: &str = r#"  # To transfer leadership using the chart's management token, which has full access to Consul.
  # Without it: every restart of the leader causes an election, unless you provide a token in
  # CONSUL_HTTP_TOKEN_FILE.
  - {apiGroups: [""], resources: [secrets], resourceNames: [consul-bootstrap-acl-token], verbs: [get]}
"#;

/// The YAML of the chart's objects, by kind and name, without what only a Helm release needs.
struct Chart(BTreeMap<String, String>);

impl Chart {
    fn render(values: &str) -> Self {
        let text = template(DEPLOY, &["--namespace=default", "--set", values]).unwrap();
        let text = text.without_lines(&[
            "# Source: ",
            "  namespace: \"default\"",
            "app.kubernetes.io/instance: ",
            "app.kubernetes.io/managed-by: ",
            "helm.sh/chart: ",
            "checksum/config: ",
        ]);
        let mut objects = BTreeMap::new();
        for document in text.split("---\n").filter(|text| text.contains("kind: ")) {
            let object: Value = serde_saphyr::from_str(document).unwrap();
            let (kind, name) = (&object["kind"], &object["metadata"]["name"]);
            let key = format!("{} {}", kind.as_str().unwrap(), name.as_str().unwrap());
            let mut document: String = document
                .lines()
                .filter(|line| !line.trim().is_empty())
                .map(|line| with_short_image(line) + "\n")
                .collect();
            if key != "Service consul" {
                document = document.replace("\n  labels:\n    app.kubernetes.io/name: consul", "");
            }
            objects.insert(key, document.replace(", namespace: \"default\"", ""));
        }
        Self(objects)
    }

    /// Returns the objects with this name and these kinds, in that order.
    fn get(&self, name: &str, kinds: &[&str]) -> String {
        let documents: Vec<&str> = kinds
            .iter()
            .map(|kind| self.0[&format!("{kind} {name}")].as_str())
            .collect();
        documents.join("---\n")
    }

    fn per_pod_services(&self, count: usize) -> String {
        let services: Vec<String> = (0..count)
            .map(|ordinal| self.get(&format!("consul-server-{ordinal}"), &["Service"]))
            .collect();
        services.join("---\n")
    }
}

/// Removes the registry and the tag from an `image:` line. Kustomizations set the tag, and match
/// the image by its short name.
fn with_short_image(line: &str) -> String {
    let Some((indent, image)) = line.split_once("image: \"") else {
        return line.to_owned();
    };
    let (name, _tag) = image.rsplit_once(':').unwrap();
    format!("{indent}image: {}", name.trim_start_matches("docker.io/"))
}

/// Text edits that panic if they match nothing.
trait Edit {
    fn edit(&self, from: &str, to: &str) -> String;
    /// Removes the lines that contain any of the patterns.
    fn without_lines(&self, patterns: &[&str]) -> String;
}

impl Edit for str {
    fn edit(&self, from: &str, to: &str) -> String {
        assert!(self.contains(from), "no {from:?} in:\n{self}");
        self.replace(from, to)
    }

    fn without_lines(&self, patterns: &[&str]) -> String {
        for pattern in patterns {
            assert!(self.contains(pattern), "no {pattern:?} in:\n{self}");
        }
        self.split_inclusive('\n')
            .filter(|line| !patterns.iter().any(|pattern| line.contains(pattern)))
            .collect()
    }
}

fn inject_objects(chart: &Chart) -> String {
    let kinds = [
        "ServiceAccount",
        "Role",
        "RoleBinding",
        "PodDisruptionBudget",
    ];
    [
        chart.get("consul-server", &kinds),
        chart.get("consul-server-failover", &["Role", "RoleBinding"]),
        chart.per_pod_services(1),
    ]
    .join("---\n")
}

fn server_access(chart: &Chart) -> String {
    let comment = "# convene's RBAC permissions, for up to five servers. To run convene without any, add\n\
                   # components/no-kubernetes-api.\n";
    comment.to_owned() + &chart.get("consul-server", &["ServiceAccount", "Role", "RoleBinding"])
}

fn server_services(chart: &Chart) -> String {
    [
        chart.get("consul-server", &["Service"]),
        chart.get("consul", &["Service"]),
        chart.per_pod_services(5),
    ]
    .join("---\n")
}

fn backup_jobs(chart: &Chart) -> String {
    ["consul-backup", "consul-restore", "consul-restore-preview"]
        .map(|name| chart.get(name, &["CronJob"]))
        .join("---\n")
        .edit("secretName: \"consul-backup\"", "secretName: consul-backup")
}

fn sync_access(chart: &Chart) -> String {
    [
        chart.get("consul-sync", &["ServiceAccount"]),
        chart.get(
            "consul-sync-default",
            &["ClusterRole", "ClusterRoleBinding"],
        ),
    ]
    .join("---\n")
    .edit(
        "name: consul-sync}]",
        "name: consul-sync, namespace: default}]",
    )
    .edit("consul-sync-default", "consul-sync")
}

fn hashicorp_chart_access(chart: &Chart) -> String {
    let role = chart
        .get("consul-server", &["Role"])
        .without_lines(&["resourceNames: [data-"])
        .edit(
            "deleted PVCs.\n",
            "deleted PVCs.\n  # Their names depend on the namespace.\n",
        );
    let binding = chart.get("consul-server", &["RoleBinding"]);
    format!(
        "# convene's RBAC permissions, granted to the chart's existing ServiceAccount.\n\
         {role}{BOOTSTRAP_TOKEN_RULE}---\n{binding}"
    )
    .edit("  name: consul-server\n", "  name: consul-server-convene\n")
    .edit(
        "Role, name: consul-server",
        "Role, name: consul-server-convene",
    )
}

fn hashicorp_chart_services(chart: &Chart) -> String {
    chart
        .per_pod_services(5)
        .edit(SERVER_LABELS, "")
        // The labels of these Pods depend on the release.
        .edit(&format!("{SERVER_SELECTOR}, "), "")
        .without_lines(&["name: grpc-tls"])
}

/// A rule of a Role.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Rule {
    api_groups: Vec<String>,
    resources: Vec<String>,
    #[serde(default)]
    resource_names: Vec<String>,
    verbs: Vec<String>,
}

/// Merges rules that differ only in their verbs, or only in their resources if they name no object.
/// Rules that name objects come first.
fn compact(mut rules: Vec<Rule>) -> Vec<Rule> {
    rules.sort_by_key(|rule| rule.resource_names.is_empty());
    let mut merged: Vec<Rule> = Vec::new();
    for rule in rules {
        let similar = merged.iter_mut().find(|other| {
            other.api_groups == rule.api_groups
                && other.resource_names == rule.resource_names
                && (other.resources == rule.resources
                    || other.verbs == rule.verbs && rule.resource_names.is_empty())
        });
        match similar {
            Some(other) if other.resources == rule.resources => other.verbs.extend(rule.verbs),
            Some(other) => other.resources.extend(rule.resources),
            None => merged.push(rule),
        }
    }
    merged
}

/// Returns the RBAC objects for three servers named `consul`, with the rules merged.
fn own_stateful_set_access(chart: &Chart) -> String {
    let role = chart.get("consul-server", &["Role"]);
    let (metadata, rules) = role.split_once("rules:\n").unwrap();
    let mut role = format!("{metadata}rules:\n");
    for mut rule in compact(serde_saphyr::from_str(rules).unwrap()) {
        rule.resource_names.truncate(3);
        let names = match rule.resource_names.join(", ") {
            names if names.is_empty() => names,
            names => format!(" resourceNames: [{names}],"),
        };
        role += &format!(
            "  - {{apiGroups: {:?}, resources: [{}],{names} verbs: [{}]}}\n",
            rule.api_groups,
            rule.resources.join(", "),
            rule.verbs.join(", "),
        );
    }
    let account = chart
        .get("consul-server", &["ServiceAccount"])
        .without_lines(&["automountServiceAccountToken"]);
    let binding = chart.get("consul-server", &["RoleBinding"]);
    format!(
        "# convene's RBAC permissions. deploy/server/access.yaml explains each rule.\n\
         {account}---\n{role}---\n{binding}"
    )
    .edit("consul-server", "consul")
}

fn own_stateful_set_services(chart: &Chart) -> String {
    let applications = chart
        .get("consul", &["Service"])
        .edit("  name: consul\n", "  name: consul-http\n")
        .edit(SERVER_SELECTOR, "app: consul")
        .without_lines(&["labels:", "app.kubernetes.io/name", "name: dns-"]);
    let per_pod = chart
        .per_pod_services(3)
        .edit(SERVER_LABELS, "")
        // Users replace consul.yaml with their own StatefulSet, whose labels are unknown.
        .edit(&format!("{SERVER_SELECTOR}, "), "")
        .without_lines(&["name: serf-wan", "name: https", "name: grpc"])
        .edit("consul-server", "consul");
    format!("{applications}---\n{per_pod}")
}

#[test]
#[ignore = "needs helm"]
fn manifests_are_up_to_date() {
    let base = Chart::render(BASE_VALUES);
    let components = Chart::render(COMPONENT_VALUES);
    let files = [
        ("crates/inject/src/objects.yaml", inject_objects(&base)),
        (
            "deploy/client/daemonset.yaml",
            // These clients can run in another namespace, or with servers that lack these Services.
            base.get("consul-client", &["DaemonSet"])
                .without_lines(&["-retry-join=consul-server-"]),
        ),
        ("deploy/components/backup/jobs.yaml", backup_jobs(&base)),
        (
            "deploy/components/backup-volume/volume.yaml",
            components.get("consul-backup", &["PersistentVolumeClaim"]),
        ),
        (
            "deploy/components/fast-failover/access.yaml",
            base.get("consul-server-failover", &["Role", "RoleBinding"]),
        ),
        (
            "deploy/components/monitoring/pod-monitor.yaml",
            base.get("consul-server", &["PodMonitor"]),
        ),
        (
            "deploy/components/secure/access.yaml",
            components.get("consul-secure", &["ServiceAccount", "Role", "RoleBinding"]),
        ),
        (
            "deploy/components/secure/deployment.yaml",
            components.get("consul-secure", &["Deployment"]),
        ),
        (
            "deploy/hashicorp-chart/access.yaml",
            hashicorp_chart_access(&base),
        ),
        (
            "deploy/hashicorp-chart/services.yaml",
            hashicorp_chart_services(&base),
        ),
        (
            "deploy/migrate/own-statefulset/access.yaml",
            own_stateful_set_access(&base),
        ),
        (
            "deploy/migrate/own-statefulset/services.yaml",
            own_stateful_set_services(&base),
        ),
        ("deploy/server/access.yaml", server_access(&base)),
        (
            "deploy/server/pod-disruption-budget.yaml",
            base.get("consul-server", &["PodDisruptionBudget"]),
        ),
        ("deploy/server/services.yaml", server_services(&base)),
        (
            "deploy/server/statefulset.yaml",
            base.get("consul-server", &["StatefulSet"]),
        ),
        ("deploy/sync/access/access.yaml", sync_access(&components)),
    ];
    for (file, text) in files {
        assert_up_to_date(file, &format!("{HEADER}{text}"));
    }
}
