//! Tests that `convene inject` binds its Role only to a ServiceAccount of the servers.

use super::*;

fn servers(account: &str) -> Value {
    with_pod_spec(plain(), json!({"serviceAccountName": account}))
}

fn workload(kind: &str, account: &str, metadata: Value) -> Value {
    let pod = json!({"serviceAccountName": account, "containers": [{"name": "a", "image": "a"}]});
    let spec = match kind {
        "Pod" => pod,
        "CronJob" => json!({"jobTemplate": {"spec": {"template": {"spec": pod}}}}),
        _ => json!({"template": {"spec": pod}}),
    };
    let mut object = json!({"kind": kind, "metadata": {"name": "other"}, "spec": spec});
    merge(&mut object["metadata"], &metadata);
    object
}

#[test]
fn account_of_another_workload_is_refused() {
    let hook = json!({"annotations": {"helm.sh/hook": "test"}});
    let mut second_servers = servers("shared");
    second_servers["metadata"]["name"] = json!("second");
    let mut own = servers("shared");
    own["metadata"]["namespace"] = json!("a");
    for (other, is_refused) in [
        (workload("DaemonSet", "shared", json!({})), true),
        (workload("StatefulSet", "shared", json!({})), true),
        (workload("CronJob", "shared", json!({})), true),
        (workload("Job", "shared", json!({"namespace": "a"})), true),
        (workload("Pod", "shared", json!({})), true),
        (workload("Deployment", "shared", hook.clone()), true),
        (workload("Job", "shared", hook.clone()), false),
        (workload("Pod", "shared", hook), false),
        (workload("Pod", "shared", json!({"namespace": "b"})), false),
        (workload("DaemonSet", "another", json!({})), false),
        (second_servers, false),
    ] {
        let result = inject_with(&format!("{own}\n---\n{other}"), IMAGE);
        assert_eq!(
            result.err().map(|failure| failure.reason),
            is_refused.then_some(Reason::ServiceAccountShared),
            "{other}"
        );
    }
}

#[test]
fn default_account_is_replaced() {
    let other = workload("DaemonSet", "default", json!({}));
    let output = objects(&format!("{}\n---\n{other}", servers("default")));
    let binding = find(&output, "RoleBinding", "consul-convene");
    assert_eq!(binding["subjects"][0]["name"], "consul-convene");
}

#[test]
fn advised_account_moves_the_binding_of_an_earlier_run() {
    let mut earlier = objects(&servers("shared").to_string());
    earlier.push(workload("DaemonSet", "shared", json!({})));
    let list = |items: &[Value]| json!({"kind": "List", "items": items}).to_string();
    assert_eq!(refused(&list(&earlier)), Reason::ServiceAccountShared);
    let set = earlier.iter_mut().find(|it| it["kind"] == "StatefulSet");
    set.unwrap()["spec"]["template"]["spec"]["serviceAccountName"] = json!("consul-convene");
    let output = objects(&list(&earlier));
    find(&output, "ServiceAccount", "consul-convene");
    let subjects = &find(&output, "RoleBinding", "consul-convene")["subjects"];
    assert_eq!(subjects.as_array().unwrap().len(), 1);
    assert_eq!(subjects[0]["name"], "consul-convene");
}
