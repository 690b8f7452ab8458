//! Tests which flags and values `deploy/hashicorp-chart/upgrade.sh` gives to Helm. The releases
//! have no Pods, so each upgrade takes seconds.

use super::{CHART, Release, SCRIPT};
use serde_json::Value;
use support::command::variable;
use support::whole_state::Acls;

const RECORD: &str = "convene.dev/inject-flags";
/// What a parent chart might add to the release.
const OTHER_STATEFUL_SET: &str = "
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: database}
spec:
  replicas: 0
  selector: {matchLabels: {app: database}}
  template:
    metadata: {labels: {app: database}}
    spec: {containers: [{name: database, image: database}]}
";

/// The result of one run of the script.
struct Outcome {
    code: i32,
    stderr: String,
}

impl Release {
    fn without_pods(name: &str) -> Self {
        let release = Self::new(Acls::Off);
        let image = variable("CONSUL_IMAGE");
        release.sh(&format!(
            "helm install {name} {CHART} --set server.image={image},server.replicas=0"
        ));
        release
    }

    fn run(&self, command: &str) -> Outcome {
        let code = self.sh(&format!(
            "set +x; {command} >/dev/null 2>stderr && echo 0 || echo $?"
        ));
        Outcome {
            code: code.trim().parse().unwrap(),
            stderr: self.sh("cat stderr"),
        }
    }

    fn try_upgrade(&self, arguments: &str) -> Outcome {
        self.run(&format!("{SCRIPT} --skip-ready-check {arguments}"))
    }

    /// Returns the flags that the release has afterwards.
    #[track_caller]
    fn upgrade(&self, arguments: &str) -> Value {
        let outcome = self.try_upgrade(arguments);
        assert_eq!(outcome.code, 0, "{}", outcome.stderr);
        self.stateful_set()["metadata"]["annotations"][RECORD].clone()
    }

    fn stateful_set(&self) -> Value {
        self.servers.get("statefulset consul-server").remove(0)
    }

    fn revisions(&self) -> usize {
        self.servers.get("secret --selector=owner=helm").len()
    }
}

#[test]
fn script_keeps_the_recorded_flags_until_an_argument_changes_them() {
    let release = Release::without_pods("consul");
    let first = "--image=a:1 --pod-services=true";
    assert_eq!(release.upgrade(first), first);

    let servers = &release.servers;
    servers.kubectl("create secret generic convene-token --from-literal=token=x");
    servers.kubectl("delete statefulset consul-server");
    // The tests export CONVENE_IMAGE, which must not count.
    let with_token = format!("{first} --token-secret=convene-token:token");
    assert_eq!(release.upgrade(""), with_token);

    let changed = "--image=b:2 --pod-services=true --token-secret=own:id --fast-failover=true";
    let arguments = "--image b:2 --token-secret own:id --fast-failover";
    assert_eq!(release.try_upgrade(arguments).code, 78);
    servers.kubectl("create secret generic own --from-literal=id=x");
    assert_eq!(release.try_upgrade("--token-secret=own").code, 78);
    assert_eq!(release.upgrade(arguments), changed);
    assert_eq!(release.upgrade("--set update=later"), changed);
    assert_eq!(
        release.upgrade("--fast-failover=false --pod-services=false --token-secret="),
        "--image=b:2 --pod-services=false"
    );
    // Helm has kept the Services.
    let stderr = release.try_upgrade("--dry-run").stderr;
    assert!(stderr.contains("#drop-the-per-pod-services"), "{stderr}");
}

#[test]
fn script_stops_without_a_record_and_prints_the_earlier_flags() {
    let release = Release::without_pods("consul");
    for arguments in ["", "--image=a:1", "--pod-services=true"] {
        assert_eq!(release.try_upgrade(arguments).code, 78, "{arguments}");
    }
    assert_eq!(release.revisions(), 1);

    (release.servers).kubectl("create secret generic own --from-literal=id=x");
    // The manifest of an `inject` that did not record its flags yet.
    let flags = "--image=a:1 --pod-services=true --token-secret=own:id --fast-failover=true";
    release.sh(&format!(
        "mkdir -p old/templates && cp {CHART}/Chart.yaml old/ &&
         helm get manifest consul | convene inject {flags} |
           kubectl annotate --local -f - {RECORD}- -o json | jq -j '\"---\\n\", ., \"\\n\"' >old/templates/all.yaml &&
         helm upgrade consul ./old --reuse-values"
    ));
    let outcome = release.try_upgrade("");
    assert_eq!(outcome.code, 78);
    assert!(outcome.stderr.contains(flags), "{}", outcome.stderr);
    let image = variable("CONSUL_IMAGE");
    let fewer = format!(
        "--image=a:1 --pod-services=true --reset-values --set server.image={image},server.replicas=0"
    );
    assert_eq!(release.upgrade(&fewer), flags);

    release.sh(&format!("helm upgrade consul {CHART} --reuse-values"));
    let outcome = release.try_upgrade("");
    assert_eq!(outcome.code, 78);
    assert!(outcome.stderr.contains(flags), "{}", outcome.stderr);
    assert_eq!(release.upgrade("--image=a:1 --pod-services=true"), flags);
}

#[test]
fn script_does_not_guess_after_a_failed_upgrade() {
    let release = Release::without_pods("consul");
    let flags = "--image=a:1 --pod-services=true";
    release.upgrade(flags);
    // The size of the volumes is immutable.
    assert_eq!(release.try_upgrade("--set server.storage=2Gi").code, 1);
    assert_eq!(release.upgrade(""), flags);

    let failing = "--image=typo:1 --set server.storage=2Gi";
    assert_eq!(release.try_upgrade(failing).code, 1);
    assert_eq!(release.try_upgrade("").code, 78);
    assert_eq!(release.upgrade("--image=a:1"), flags);

    release.sh(&format!(
        "cp -r {CHART} newer && sed -i s/1.0.0/1.1.0/ newer/Chart.yaml"
    ));
    let failing = "--chart=./newer --version=1.1.0 --set server.storage=2Gi";
    assert_eq!(release.try_upgrade(failing).code, 1);
    assert_eq!(release.try_upgrade("").code, 78);
    assert_eq!(release.upgrade("--version=1.0.0"), flags);
}

#[test]
fn script_passes_values_and_the_namespace_on() {
    let release = Release::without_pods("other");
    let namespace = &release.servers.namespace;
    let neighbor = format!("{CHART}/templates/neighbor.yaml");
    release.servers.write_file(&neighbor, OTHER_STATEFUL_SET);
    release.sh("kubectl config set-context --current --namespace=default");
    let common = format!("--release other -n {namespace}");
    release.upgrade(&format!("{common} --image=a:1 --pod-services=false"));
    for (update, values) in [
        ("piped", "-f <(echo 'update: piped')"),
        ("stdin", "--values=- <<<'update: stdin'"),
        ("a b *", "--set-literal 'update=a b *'"),
    ] {
        release.upgrade(&format!("{common} {values}"));
        let set = release.stateful_set();
        let annotation = set["spec"]["template"]["metadata"]["annotations"]["update"].to_string();
        assert!(annotation.contains(update), "{annotation}");
        assert_eq!(set["spec"]["replicas"], 0);
    }
}

#[test]
fn script_warns_about_the_new_manifest_and_changes_nothing_if_it_stops() {
    let release = Release::without_pods("consul");
    release.upgrade("--image=a:1 --pod-services=true");
    let peering = r#"--set-literal 'server.extraConfig={"peering": {"enabled": true}}'"#;
    for (arguments, warns) in [(peering, true), ("", false)] {
        let outcome = release.try_upgrade(&format!("--dry-run {arguments}"));
        assert_eq!(outcome.code, 0, "{}", outcome.stderr);
        assert_eq!(outcome.stderr.contains("peering.enabled"), warns);
    }
    for (arguments, code) in [
        ("--set server.image=hashicorp/consul:1.9.0", 1),
        ("--pod-services=maybe", 64),
        ("--image", 64),
        ("--namespace=", 64),
        ("--post-renderer-args=--fast-failover", 64),
        ("--kube-apiserver=https://127.0.0.1:1", 64),
        ("--set-file update=<(echo a)", 64),
        ("-f <(echo '{}') -f <(echo '{}')", 64),
    ] {
        let outcome = release.try_upgrade(arguments);
        assert_eq!(outcome.code, code, "{arguments}: {}", outcome.stderr);
    }
    release.sh("mkdir old && ln -s $(type -P true) old/convene");
    let with_old_cli = format!("PATH=$PWD/old:$PATH {SCRIPT} --skip-ready-check");
    assert_eq!(release.run(&with_old_cli).code, 64);
    // No server is Ready.
    assert_eq!(release.run(SCRIPT).code, 75);
    assert_eq!(release.revisions(), 2);
}
