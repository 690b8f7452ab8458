//! Finds a Service that can keep a new cluster from forming, if the cluster has servers outside this
//! StatefulSet. They cannot join through a Service of the ready servers, and none becomes ready
//! without them.

use super::check::Finding;
use super::commands;
use super::services::headless_service;
use super::wiring::has_not_formed;
use convene_cluster::model::{PodState, Server, View};
use convene_consul::config::ports::SERF_PORT;
use convene_pod::discovery::{is_headless, publishes_not_ready, service_selects};
use convene_report::{Advice, advice};
use k8s_openapi::api::core::v1::Service;
use kube::ResourceExt;

/// Reports the Services that hide the servers while they wait for more servers than the StatefulSet
/// has replicas.
pub fn hiding_service(view: &View) -> Option<Finding> {
    let is_waiting = |server: &Server| server.state == PodState::Running && !server.is_ready;
    if !view.servers.iter().all(is_waiting)
        || !has_not_formed(view)
        || !view.settling_servers().is_empty()
    {
        return None;
    }
    let replicas = view.servers.len();
    let expect = expected_servers(view).filter(|expect| *expect > replicas)?;
    let reported = headless_service(view).map(|finding| finding.object);
    let services: Vec<String> = (view.objects.services.items_or_empty().iter())
        .filter(|service| !publishes_not_ready(service))
        .filter(|service| (view.servers.iter()).any(|it| can_join_through(view, it, service)))
        .map(|service| format!("service/{}", service.name_any()))
        .filter(|object| reported.as_ref() != Some(object))
        .collect();
    let command = match &services[..] {
        [] => return None,
        [only] => commands::publish_not_ready(view, only),
        _ => Advice::example(commands::publish_not_ready(view, "service/NAME").to_string()),
    };
    let fix = advice![
        "if the other servers join through such a Service, let it publish unready servers, here and \
         in your manifest. If applications use it, first create a separate one for them",
        command
    ];
    let details =
        format!("a new cluster needs {expect} servers, and this StatefulSet has {replicas}");
    Some(Finding::new(services.join(" "), details, fix))
}

/// The number of servers that a new cluster needs. convene's `--expect` overrides Consul's setting.
fn expected_servers(view: &View) -> Option<usize> {
    let manifest = view.objects.agent();
    let in_files = || (view.servers.iter()).find_map(|it| it.settings.bootstrap_expect);
    let expect = (manifest.convene().expect.map(i64::from))
        .or_else(|| manifest.config.number("bootstrap_expect"))
        .or_else(in_files)?;
    expect.try_into().ok()
}

/// Whether a Service would lead to this server's gossip port. With a headless one, callers choose
/// the port themselves.
fn can_join_through(view: &View, server: &Server, service: &Service) -> bool {
    let gossip_port = (server.settings.overridden_ports.get(&SERF_PORT)).unwrap_or(&SERF_PORT);
    let mut ports = service.spec.iter().flat_map(|it| &it.ports).flatten();
    (server.pod.iter()).any(|pod| service_selects(service, pod.labels()))
        && (is_headless(service)
            || ports.any(|it| view.objects.target_port(it) == Some(*gossip_port)))
}

#[cfg(test)]
pub(super) mod tests {
    use super::hiding_service;
    use crate::checks::fixtures::*;
    use crate::checks::wiring::tests::never_bootstrapped;
    use convene_cluster::model::Settings;

    /// Returns three servers that wait for five, behind the ClusterIP Service `seed`.
    pub fn hidden_servers() -> View {
        let mut view = never_bootstrapped(example_cluster(3), LONG_AGO);
        expect(&mut view, "--expect=5");
        add_service(&mut view, "seed");
        view
    }

    fn expect(view: &mut View, flag: &str) {
        let (before, after) = if flag.starts_with("--") {
            (flag, "")
        } else {
            ("", flag)
        };
        let script = format!("exec /convene/convene run {before} -- consul agent -server {after}");
        set_args(view, &["sh", "-c", &script]);
    }

    fn add_service(view: &mut View, name: &str) {
        let selector = view.objects.pod_labels();
        let spec =
            json!({"clusterIP": "10.96.0.7", "selector": selector, "ports": [{"port": 8301}]});
        let service = typed(json!({"metadata": {"name": name}, "spec": spec}));
        known(&mut view.objects.services).push(service);
    }

    fn patch_seed(view: &mut View, spec: Value) {
        let seed = known(&mut view.objects.services).last_mut().unwrap();
        merge(seed, &json!({ "spec": spec }));
    }

    #[test]
    fn service_is_named_only_while_it_can_keep_a_cluster_from_forming() {
        #[rustfmt::skip]
        let cases: [(&str, ViewMutation, bool); 14] = [
            ("--expect", |_| (), true),
            ("Consul's flag", |view| expect(view, "-bootstrap-expect=5"), true),
            ("a config file", |view| {
                expect(view, "");
                view.servers[0].settings = Settings::read([], ["bootstrap_expect = 5"]);
            }, true),
            ("no agent has started", |view| {
                make_all_unreachable(view);
                for number in 0..3 {
                    (disk(view, number).has_raft_dir, disk(view, number).has_convene) = (false, true);
                }
            }, true),
            ("headless", |view| patch_seed(view, json!({"clusterIP": "None", "ports": null})), true),
            ("the fix", |view| patch_seed(view, json!({"publishNotReadyAddresses": true})), false),
            ("only the API", |view| patch_seed(view, json!({"ports": [{"port": 8500}]})), false),
            ("other Pods", |view| patch_seed(view, json!({"selector": {"a": "b"}})), false),
            ("enough replicas", |view| expect(view, "--expect=3"), false),
            ("unknown number", |view| expect(view, ""), false),
            ("a ready server", |view| view.servers[0].is_ready = true, false),
            ("a Pod is down", |view| view.servers[0].state = PodState::Down(String::new()), false),
            ("new Pods", |view| *view = never_bootstrapped(view.clone(), JUST_NOW), false),
            ("a lost quorum", |view| {
                view.servers[0].agent = example_cluster(3).servers[0].agent.clone();
                lose_leader(view);
            }, false),
        ];
        for (case, change, is_named) in cases {
            let object = hiding_service(&changed(hidden_servers(), change)).map(|it| it.object);
            assert_eq!(
                object.as_deref(),
                is_named.then_some("service/seed"),
                "{case}"
            );
        }
    }

    #[test]
    fn finding_comes_first_and_patches_a_service_only_if_there_is_no_choice() {
        let mut view = hidden_servers();
        assert_eq!(reported_checks(&view)[0], "HeadlessService");
        assert!(advises(&view, "patch service/seed "));
        add_service(&mut view, "other");
        let finding = hiding_service(&view).unwrap();
        assert_eq!(finding.object, "service/seed service/other");
        let fix = finding.fix.to_string();
        assert!(fix.lines().all(|line| line.starts_with('#')), "{fix}");
    }

    #[test]
    fn service_of_the_servers_own_discovery_is_reported_once() {
        let mut view = hidden_servers();
        expect(&mut view, "--expect=5 --discover=dns:seed");
        let checks = reported_checks(&view).into_iter();
        assert_eq!(checks.filter(|it| *it == "HeadlessService").count(), 1);
    }
}
