//! Tests servers that advertise an address other than their Pod's, or span several StatefulSets.

use super::*;

fn advertising(address: &str) -> Value {
    stateful_set(&json!({"args": ["agent", "-server", format!("-advertise={address}")]}))
}

fn warning_count(manifest: &str) -> usize {
    let warnings = warnings(manifest).into_iter();
    warnings
        .filter(|it| it.starts_with("ServerService:"))
        .count()
}

#[test]
fn only_the_advertised_service_routes_to_unready_servers() {
    const IP: &str = "10.96.0.7";
    let by_name = json!({"app": null, "statefulset.kubernetes.io/pod-name": "consul-0"});
    #[rustfmt::skip]
    let cases = [
        (IP, json!({}), true),
        (IP, json!({"spec": {"selector": by_name}}), true),
        (IP, json!({"spec": {"publishNotReadyAddresses": false}}), true),
        ("fd00:0::7", json!({"spec": {"clusterIPs": [IP, "fd00::7"]}}), true),
        ("10.96.0.8", json!({}), false),
        (IP, json!({"spec": {"selector": {"app": "proxy"}}}), false),
        (IP, json!({"spec": {"selector": {"app": null}}}), false),
        (IP, json!({"metadata": {"namespace": "other"}}), false),
    ];
    for (address, patch, is_advertised) in cases {
        let mut service = json!({
            "apiVersion": "v1", "kind": "Service", "metadata": {"name": "own"},
            "spec": {"clusterIP": IP, "selector": {"app": "consul"}},
        });
        merge(&mut service, &patch);
        let mut set = advertising(address);
        set["metadata"]["namespace"] = json!("kv");
        let manifest = format!("{service}\n---\n{set}");
        if is_advertised {
            service["spec"]["publishNotReadyAddresses"] = json!(true);
        }
        assert_eq!(find(&objects(&manifest), "Service", "own"), &service);
        assert_eq!(
            warning_count(&manifest),
            usize::from(!is_advertised),
            "{patch}"
        );
    }
}

#[test]
fn warns_only_about_an_address_that_is_evidently_not_the_pods() {
    for (address, count) in [
        ("192.0.2.7", 1),
        ("[2001:db8::7]", 1),
        ("$(STORE_SERVICE_HOST)", 1),
        ("$(POD_IP)", 0),
        ("{{ GetPrivateIP }}", 0),
        ("127.0.0.1", 0),
        ("0.0.0.0", 0),
    ] {
        let mut set = advertising(address);
        set["spec"]["replicas"] = json!(1);
        assert_eq!(warning_count(&set.to_string()), count, "{address}");
    }
}

#[test]
fn names_the_stateful_sets_that_may_restart_as_one_cluster() {
    let set = |name: &str, flag: &str| {
        let mut set = stateful_set(&json!({"args": ["agent", "-server", flag]}));
        set["metadata"]["name"] = json!(name);
        set.to_string()
    };
    let named_sets = |sets: &[String]| {
        let report = inject(&sets.join("\n---\n")).report;
        let step = report
            .last()
            .unwrap()
            .lines()
            .find(|line| line.contains("#4-apply"));
        let names = ["east", "north", "west"].into_iter();
        Vec::from_iter(names.filter(|name| step.is_some_and(|it| it.contains(name))))
    };
    for (flags, expected) in [
        (
            ["-ui", "-datacenter=DC1", "-datacenter=b"],
            &["east", "north"][..],
        ),
        (["-ui", "-datacenter=a", "-datacenter=b"], &[]),
        (
            ["-datacenter=$(DC)", "-datacenter=a", "-datacenter=b"],
            &["east", "north", "west"],
        ),
        (
            ["-config-dir=/unseen", "-datacenter=a", "-datacenter=b"],
            &["east", "north", "west"],
        ),
    ] {
        let sets = [
            set("east", flags[0]),
            set("north", flags[1]),
            set("west", flags[2]),
        ];
        assert_eq!(named_sets(&sets), expected, "{flags:?}");
    }
    // A StatefulSet that already has convene does not restart.
    let adopted = inject(&set("east", "-ui")).manifest;
    assert_eq!(named_sets(&[adopted, set("west", "-ui")]), [""; 0]);
}

#[test]
fn notes_that_a_server_with_its_own_address_leaves_unless_it_is_alone() {
    for (address, expect, is_noted) in [
        ("$(STORE_SERVICE_HOST)", 3, true),
        ("192.0.2.7", 3, true),
        ("192.0.2.7", 1, false),
        ("$(POD_IP)", 3, false),
    ] {
        let flags = [
            format!("-advertise={address}"),
            format!("-bootstrap-expect={expect}"),
        ];
        let mut set = stateful_set(&json!({"args": ["agent", "-server", flags[0], flags[1]]}));
        set["spec"]["replicas"] = json!(1);
        let report = report(&set.to_string());
        assert_eq!(report.contains("#your-own-services"), is_noted, "{flags:?}");
    }
}

#[test]
fn mentions_a_partition_that_leaves_servers_without_convene() {
    for (partition, is_mentioned) in [(json!(3), true), (json!(0), false), (json!(null), false)] {
        let mut set = plain();
        set["spec"]["updateStrategy"] = json!({"rollingUpdate": {"partition": partition}});
        assert_eq!(report(&set.to_string()).contains("partition"), is_mentioned);
    }
}

fn report(manifest: &str) -> String {
    inject(manifest).report.concat()
}
