//! Tests what helper Pods mount, and when leftover ones are deleted.

use crate::fixtures::*;

fn delete_helper(number: usize) -> Action {
    Action::DeleteHelper(name(number))
}

#[test]
fn leftover_helper_is_deleted_before_its_server_starts() {
    let mut view = changed(leaderless(3), |view| scale(view, 1));
    view.outside_replica_range[0].has_rescue_helper = true;
    let mut rescue = TestRescue::of(&view);
    for action in [save(&[0]), save_stopped(1), save_stopped(2)] {
        rescue.succeeded(action);
    }
    assert_eq!(
        rescue.outcome(),
        Ok(vec![delete_helper(1), Action::Scale(3)])
    );
    assert_eq!(
        rescue.exhausted(delete_helper(1)).outcome(),
        Ok(vec![Action::Scale(3)])
    );
}

#[test]
fn leftover_helper_is_the_only_step_if_it_may_keep_its_server_from_starting() {
    let [.., creating] = slow_states();
    let mut view = two_slow_pods(&creating, 60);
    view.servers[1].has_rescue_helper = true;
    assert_eq!(outcome(&view), Ok(vec![delete_helper(1)]));

    let view = changed(healthy(3), |view| view.servers[1].has_rescue_helper = true);
    assert_eq!(outcome(&view), Ok(vec![]));
}

/// Mounts the data at `consul/$(DIR)` in the template and in all Pods. `source` defines the variable
/// `POD`, which `DIR` refers to.
fn set_sub_path_expr(view: &mut View, source: &Value) {
    view.edit_json(|json| {
        let container = &mut json["template"]["spec"]["containers"][0];
        container["volumeMounts"][0]["subPathExpr"] = json!("consul/$(DIR)");
        container["env"] = json!([
            {"name": "POD", "valueFrom": source}, {"name": "DIR", "value": "$(POD)"},
        ]);
    });
    for number in 0..view.servers.len() {
        view.servers[number].pod = Some(view.new_pod(&view.servers[number]));
    }
}

fn field(path: &str) -> Value {
    json!({"fieldRef": {"fieldPath": path}})
}

#[test]
fn helper_mounts_the_directory_of_the_servers_pod() {
    for (path, expected) in [
        ("metadata.name", "consul/consul-2"),
        ("metadata.namespace", "consul/consul"),
        (
            "metadata.labels['apps.kubernetes.io/pod-index']",
            "consul/2",
        ),
    ] {
        let mut view = changed(healthy(3), |view| set_sub_path_expr(view, &field(path)));
        let without_pod = changed(view.clone(), |view| view.servers[2].pod = None);
        crash(&mut view, 2, "");
        // The Pod counts, not a template that has changed since.
        view.edit_container(|it| it.env = None);
        for pod in [
            created_pod(&view, &move_aside(2)),
            created_pod(&without_pod, &save_stopped(2)),
        ] {
            assert_eq!(
                pod["spec"]["containers"][0]["volumeMounts"],
                json!([{"name": "data", "mountPath": "/consul/data", "subPath": expected}])
            );
        }
    }
}

#[test]
fn unresolved_sub_path_blocks_only_the_steps_that_need_a_helper() {
    let secret = json!({"secretKeyRef": {"name": "a", "key": "b"}});
    for source in [secret, field("metadata.labels['missing']")] {
        let view = changed(healthy(3), |view| set_sub_path_expr(view, &source));
        let crashed = changed(view.clone(), |view| crash(view, 2, ""));
        assert_eq!(outcome_of(&crashed, &lost(&[2])), Err(Needs::Operator));

        let running = changed(view, |view| make_unresponsive(view, 2));
        let actions = outcome_of(&running, &lost(&[2])).unwrap();
        assert_eq!(actions.last(), Some(&move_aside(2)));
    }
}
