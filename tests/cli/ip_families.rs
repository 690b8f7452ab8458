//! Tests which IP family an agent uses.

use super::join::SELECTOR;
use serde_json::{Value, json};
use std::net::SocketAddr;
use support::fake_agent::{agent, agent_with, fake, write_file};
use support::kubernetes::Kubernetes;
use support::server::new_ip;
use support::stateful_set::single_server;
use support::subcommands::init;
use support::wait::in_parallel;

#[test]
fn ipv6_only_client_advertises_its_pod_ip() {
    for (pod_ips, flag, advertise, bind) in [
        ("fd00::5", None, json!("fd00::5"), json!("::")),
        ("fd00::5", Some("-bind=[::]"), json!("fd00::5"), Value::Null),
        // The user's address takes precedence.
        (
            "fd00::5",
            Some("-advertise=fd00::9"),
            Value::Null,
            json!("::"),
        ),
        // Consul finds an IPv4 address itself.
        ("fd00::5,10.0.0.5", None, Value::Null, Value::Null),
        ("10.0.0.5", None, Value::Null, Value::Null),
    ] {
        let mut client = fake("");
        client.in_namespace("demo").set("POD_IPS", pod_ips);
        let mut command = agent(&client);
        command.retain(|word| word != "-server");
        command.extend(flag.map(str::to_owned));
        assert_eq!(init(&mut client, &[], &command), 0);
        let rendered = client.rendered_config();
        let found = (&rendered["advertise_addr"], &rendered["bind_addr"]);
        assert_eq!(found, (&advertise, &bind), "{pod_ips} {flag:?}");
    }
}

#[test]
fn server_advertises_its_service_only_in_the_pods_ip_family() {
    for has_ipv4 in [true, false] {
        let kubernetes = Kubernetes::start(SocketAddr::new(new_ip(), 6443));
        let mut server = fake("");
        kubernetes.create_stateful_set("consul-server", &[server.ip]);
        // In these tests, a Service has the address of its Pod.
        let mut ips = vec!["fd00:96::7".to_owned()];
        ips.extend(has_ipv4.then(|| server.ip.to_string()));
        let service = json!({"spec": {"clusterIPs": ips}});
        kubernetes.apply("services/consul-server-0", service);
        server.in_kubernetes(&kubernetes);
        let command = agent(&server);
        assert_eq!(init(&mut server, &[], &command), 0);
        assert_eq!(server.rendered_config()["advertise_addr"], json!(server.ip));
        assert_eq!(server.json("convene/state.json")["outlives_pod"], has_ipv4);
        let warnings = server.count_mentioning("ServiceUnreachable", "ipFamilyPolicy");
        assert_eq!(warnings, usize::from(!has_ipv4));
    }
}

#[test]
fn server_advertises_its_service_only_if_gossip_admits_that_address() {
    const FLAG: &str = "-serf-lan-allowed-cidrs";
    let in_file = r#"-hcl=serf_lan_allowed_cidrs=["192.0.2.0/24"]"#;
    for (flags, is_admitted) in [
        (String::new(), true),
        (format!("{FLAG}=192.0.2.0/24"), false),
        (in_file.to_owned(), false),
        (format!("{FLAG}=127.96.0.1/12 {FLAG}=192.0.2.0/24"), true),
        (format!("{FLAG}=127.96.0.0/12 {in_file}"), true),
    ] {
        let (kubernetes, mut server) = single_server();
        // A load balancer is not probed at an address that the server has had before.
        let service = json!({
            "spec": {"type": "LoadBalancer"},
            "status": {"loadBalancer": {"ingress": [{"ip": "127.96.0.7"}]}},
        });
        kubernetes.apply("services/consul-server-0", service);
        let state = json!({"advertise": "127.96.0.7", "outlives_pod": true, "in_cluster": true});
        write_file(&server, "convene/state.json", state.to_string());
        write_file(&server, "raft/raft.db", "data");
        let mut command = agent(&server);
        command.extend(flags.split_whitespace().map(str::to_owned));
        assert_eq!(init(&mut server, &[], &command), 0);
        let state = server.json("convene/state.json");
        assert_eq!(state["outlives_pod"], is_admitted, "{flags}");
        let advertised = &server.rendered_config()["advertise_addr"];
        assert_eq!(*advertised == json!(server.ip), !is_admitted, "{flags}");
        assert_eq!(
            server.count("ServiceUnreachable"),
            usize::from(!is_admitted)
        );
    }
}

/// Consul derives the IP family of virtual IPs from `bind_addr`.
#[test]
fn server_with_data_keeps_the_family_of_its_virtual_ips() {
    for (was_created_by_convene, bind) in [(true, json!("::")), (false, Value::Null)] {
        let mut server = fake("");
        server.set("POD_IP", "::1");
        let mut command = agent(&server);
        command.push("-advertise=::1".to_owned());
        if was_created_by_convene {
            assert_eq!(init(&mut server, &["--expect=1"], &command), 0);
        }
        std::fs::create_dir(server.data.join("raft")).unwrap();
        std::fs::write(server.data.join("raft/raft.db"), "data").unwrap();
        for _ in 0..2 {
            assert_eq!(init(&mut server, &["--expect=1"], &command), 0);
            assert_eq!(server.rendered_config()["bind_addr"], bind);
        }
    }
}

#[test]
fn dual_stack_server_advertises_the_family_that_it_binds() {
    // A Service has the addresses of its Pod. `last` is the address at the last start, and
    // whether the server was in a cluster with it.
    #[rustfmt::skip]
    let cases = [
        ("", "-bind=::1", None, "::1"),
        ("", "-bind=::", None, "V4"),
        ("", "-bind=::1 -advertise=V4", None, "V4"),
        ("V4", "-bind=::1", None, "::1"),
        ("V4", "-bind=::1", Some(("V4", false)), "::1"),
        ("V4", "-bind=::1", Some(("V4", true)), "::1"),
        ("V4 ::1", "-bind=::1", Some(("::1", false)), "::1"),
        ("V4 ::1", "-bind=::1", Some(("V4", true)), "::1"),
        ("::1 V4", "-bind=::", None, "V4"),
        ("::1 V4", "-bind=V4", None, "V4"),
    ];
    in_parallel(cases, |(service, flags, last, expected)| {
        let (kubernetes, mut server) = single_server();
        let ipv4 = server.ip.to_string();
        let expand = |text: &str| text.replace("V4", &ipv4);
        let ips = Vec::from_iter(service.split_whitespace().map(expand));
        let change = json!({"spec": {"clusterIPs": ips}});
        kubernetes.apply("services/consul-server-0", change);
        if let Some((ip, in_cluster)) = last {
            let state =
                json!({"advertise": expand(ip), "outlives_pod": true, "in_cluster": in_cluster});
            write_file(&server, "convene/state.json", state.to_string());
            write_file(&server, "raft/raft.db", "data");
        }
        server.set("POD_IPS", &format!("{ipv4},::1"));
        let mut command = agent(&server);
        command.extend(flags.split(' ').map(expand));
        assert_eq!(init(&mut server, &[], &command), 0);
        assert_eq!(
            server.rendered_config()["advertise_addr"],
            expand(expected),
            "{service}; {flags}; {last:?}"
        );
    });
}

#[test]
fn agent_joins_the_ipv6_address_of_a_dual_stack_pod_only_if_it_binds_one() {
    let ipv4 = new_ip();
    let ipv6 = format!("::ffff:{}", new_ip());
    for role in ["-server", "-server=false"] {
        for (bind, expected) in [
            ("-bind=::1", format!("[{ipv6}]:8301")),
            ("-bind=::", format!("{ipv4}:8301")),
        ] {
            let (kubernetes, mut server) = single_server();
            let status = json!({"podIPs": [{"ip": ipv4}, {"ip": ipv6}]});
            kubernetes.apply("pods/other", json!({"status": status}));
            write_file(&server, "raft/raft.db", "data");
            write_file(&server, "convene/state.json", r#"{"in_cluster": true}"#);
            server.set("POD_IP", "::1");
            let command = agent_with(&server, &[role, bind]);
            assert_eq!(init(&mut server, &[SELECTOR], &command), 0);
            let joins = &server.rendered_config()["retry_join"];
            assert_eq!(joins[0], expected, "{role} {bind}");
        }
    }
}
