//! Tests that the output of `convene inject` can be applied and reverted with the usual tools.

use super::*;

/// The output of an earlier version.
const EARLIER_OUTPUT: &str = include_str!("earlier-output.yaml");
const ARGO_OPTIONS: &str = "argocd.argoproj.io/sync-options";

#[test]
fn objects_that_the_servers_need_outlive_a_revert() {
    let expected = json!({
        "helm.sh/resource-policy": "keep",
        "kustomize.toolkit.fluxcd.io/prune": "disabled",
        ARGO_OPTIONS: "Prune=false",
    });
    for manifest in [&plain().to_string(), EARLIER_OUTPUT] {
        for object in objects(manifest) {
            let is_needed =
                object["kind"] != "StatefulSet" && object["kind"] != "PodDisruptionBudget";
            let mut expected = expected.clone();
            if object["kind"] == "Service" {
                expected["consul.hashicorp.com/service-sync"] = json!("false");
            }
            assert_eq!(
                object["metadata"]["annotations"] == expected,
                is_needed,
                "{object}"
            );
        }
    }
    for (given, expected) in [
        ("", "Prune=false"),
        ("Validate=false", "Validate=false,Prune=false"),
        ("Prune=confirm", "Prune=confirm"),
    ] {
        let mut role = find(&parse(EARLIER_OUTPUT), "Role", "consul-convene").clone();
        role["metadata"]["annotations"][ARGO_OPTIONS] = json!(given);
        let output = objects(&format!("{role}\n---\n{}", plain()));
        assert_eq!(output[0]["metadata"]["annotations"][ARGO_OPTIONS], expected);
    }
}

#[test]
fn injecting_an_earlier_output_changes_nothing() {
    assert_eq!(
        *find(&objects(EARLIER_OUTPUT), "StatefulSet", "consul"),
        *find(&parse(EARLIER_OUTPUT), "StatefulSet", "consul")
    );
}

#[test]
fn services_select_only_labels_that_every_pod_has() {
    let mut set = plain();
    set["spec"]["template"]["metadata"]["labels"]["version"] = json!("2");
    let expected = json!({"app": "consul", "statefulset.kubernetes.io/pod-name": "consul-0", "convene.dev/reachable": "true"});
    assert_eq!(
        find(&objects(&set.to_string()), "Service", "consul-0")["spec"]["selector"],
        expected
    );
}

#[test]
fn role_is_widened_only_if_kustomize_may_rewrite_it() {
    let earlier_role = find(&parse(EARLIER_OUTPUT), "Role", "consul-convene").clone();
    for (volume, kind_in_input, is_widened) in [
        (json!({"configMap": {"name": "consul"}}), "Secret", true),
        (json!({"configMap": {"name": "consul"}}), "ConfigMap", false),
        (json!({"configMap": {"name": "other"}}), "Secret", false),
        (
            json!({"secret": {"secretName": "consul"}}),
            "ConfigMap",
            true,
        ),
        (json!({"secret": {"secretName": "consul"}}), "Secret", false),
    ] {
        let set = with_pod_spec(plain(), json!({"volumes": [volume]}));
        let namesake = json!({"kind": kind_in_input, "metadata": {"name": "consul"}});
        let output = objects(&format!("{earlier_role}\n---\n{namesake}\n---\n{set}"));
        let mut expected = earlier_role["rules"].clone();
        if is_widened {
            expected[3] =
                json!({"apiGroups": ["apps"], "resources": ["statefulsets"], "verbs": ["get"]});
        }
        assert_eq!(output[0]["rules"], expected, "{volume}");
    }
}

#[test]
fn recreation_is_advised_only_if_needed() {
    for (policy, uid, expected) in [
        ("OrderedReady", None, true),
        ("Parallel", None, false),
        ("Parallel", Some("1"), true),
    ] {
        let mut set = plain();
        let metadata = json!({"name": "a b", "namespace": "$(c)", "uid": uid});
        merge(
            &mut set,
            &json!({"metadata": metadata, "spec": {"podManagementPolicy": policy}}),
        );
        let report = inject(&set.to_string()).report.concat();
        assert_eq!(
            report.contains("statefulset 'a b' --cascade=orphan -n '$(c)'"),
            expected,
            "{report}"
        );
    }
}
