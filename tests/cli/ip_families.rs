//! Tests which IP family an agent uses.

use serde_json::{Value, json};
use std::net::SocketAddr;
use support::fake_agent::{agent, fake};
use support::kubernetes::Kubernetes;
use support::server::new_ip;
use support::stateful_set::single_server;
use support::subcommands::init;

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
fn dual_stack_server_advertises_its_service_or_else_the_address_that_it_binds() {
    for (has_service, flags, is_ipv6) in [
        (false, &["-bind=::1"][..], true),
        (false, &["-bind=::"], false),
        (false, &["-bind=::1", "-advertise=POD_IP"], false),
        (true, &["-bind=::1"], false),
    ] {
        let (kubernetes, mut server) = single_server();
        if !has_service {
            kubernetes.delete("services/consul-server-0");
        }
        let ipv4 = server.ip.to_string();
        server.set("POD_IPS", &format!("{ipv4},::1"));
        let mut command = agent(&server);
        command.extend(flags.iter().map(|flag| flag.replace("POD_IP", &ipv4)));
        assert_eq!(init(&mut server, &[], &command), 0);
        let expected = if is_ipv6 { "::1" } else { &ipv4 };
        assert_eq!(
            server.rendered_config()["advertise_addr"],
            expected,
            "{flags:?}"
        );
    }
}
