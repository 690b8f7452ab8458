//! Tests `convene discover` against mock agents, a mock Kubernetes API and a mock nameserver.

use serde_json::{Value, json};
use std::io::{BufRead, BufReader};
use std::net::{SocketAddr, UdpSocket};
use std::process::Command;
use std::sync::mpsc::channel;
use std::time::Duration;
use support::command::convene;
use support::deadline::BoundedOutput;
use support::dns::{
    NXDOMAIN, SERVER_FAILURE, TYPE_A, TYPE_AAAA, serve_names, serve_names_failing,
    serve_names_on_port_53, serve_names_with,
};
use support::fake_agent::{SINGLE_SERVER, agent, fake};
use support::http::{accept, blackhole};
use support::kubernetes::Kubernetes;
use support::mock_agent::healthy;
use support::rpc::{serve_peer, serve_peer_recording};
use support::server::{LocalServer, new_ip};
use support::subcommands::init;
use support::wait::{in_parallel, until};

/// Runs `convene discover`, and returns the exit code and the output.
fn discover(server: &mut LocalServer, options: &[&str]) -> (i32, Value) {
    server.spawn(server.convene(["discover", "--output=json"].iter().chain(options)));
    let code = server.wait_for_exit();
    (
        code,
        serde_json::from_str(&std::fs::read_to_string(server.file("stdout")).unwrap()).unwrap(),
    )
}

#[test]
fn reports_a_status_for_each_server() {
    let [member, empty, intercepted, absent] = ["a", "b", "c", "d"].map(LocalServer::new);
    serve_peer(member.ip, healthy(&member));
    serve_peer(
        empty.ip,
        json!({"/v1/status/peers": [], "/v1/status/leader": ""}),
    );
    // This server is behind a service mesh, whose proxy accepts every connection and then closes it
    // if nothing listens on the port.
    [8300, 8500]
        .into_iter()
        .for_each(|port| accept(SocketAddr::new(intercepted.ip, port), drop));
    let all = [&member, &empty, &intercepted, &absent].map(|server| server.ip.to_string());
    let all = format!("--discover=static:{}", all.join(","));
    // On a busy machine, the proxy may close the connection too late for convene to notice.
    let (code, found) = until("the service mesh hint", || {
        let result = discover(&mut LocalServer::new("e"), &[&all]);
        let message = result.1["peers"][2]["message"].as_str()?;
        message.contains("8301").then_some(result)
    });
    let statuses: Vec<_> = found["peers"]
        .as_array()
        .unwrap()
        .iter()
        .map(|peer| peer["status"].as_str().unwrap())
        .collect();
    assert_eq!(
        (code, statuses),
        (
            0,
            vec!["InCluster", "Uninitialized", "Unknown", "NotRunning"]
        ),
        "{found:#}"
    );
    let message = found["peers"][2]["message"].as_str().unwrap();
    for fact in ["8300", "traffic.sidecar.istio.io/excludeInboundPorts"] {
        assert!(message.contains(fact), "{message}");
    }
}

/// The selector finds a server at its Pod IP, while Raft lists it at its per-Pod Service address.
#[test]
fn table_lists_each_server_once_in_aligned_columns() {
    let kubernetes = Kubernetes::start(SocketAddr::new(new_ip(), 6443));
    let (pod, service) = (new_ip(), new_ip());
    let listed = format!("{service}:8300");
    for ip in [pod, service] {
        serve_peer(
            ip,
            json!({"/v1/status/leader": listed, "/v1/status/peers": [listed]}),
        );
    }
    let names = [0, 1, 2].map(|number| format!("a-long-name-of-consul-servers-{number}"));
    kubernetes.apply(
        "statefulsets/a-long-name-of-consul-servers",
        json!({"spec": {"replicas": 3}}),
    );
    kubernetes.create_or_replace_pod(&names[1], pod);
    kubernetes.apply(
        &format!("services/{}", names[1]),
        json!({"spec": {"clusterIPs": [service]}}),
    );
    kubernetes.apply(&format!("pods/{}", names[2]), json!({}));
    let mut server = LocalServer::new(&names[0]);
    server.in_kubernetes(&kubernetes);
    for sources in [
        "k8s:app=consul",
        "k8s:app=consul;statefulset",
        &format!("static:{pod};statefulset"),
    ] {
        let mut command = server.convene(["discover", "--discover", sources]);
        let table = String::from_utf8(command.bounded_output().unwrap().stdout).unwrap();
        let (second, third) = (
            table.find("ADDRESSES").unwrap(),
            table.find("STATUS").unwrap(),
        );
        let rows: Vec<_> = table
            .lines()
            .map(|line| [line[..second].trim_end(), line[second..third].trim_end()])
            .collect();
        let expected = [
            ["NAME", "ADDRESSES"],
            [&names[1], &format!("{pod},{service}")],
            [&names[2], "<none>"],
        ];
        assert_eq!(rows, expected, "{sources}");
    }
}

#[test]
fn datacenter_is_taken_from_the_local_agent() {
    let peer = LocalServer::new("a");
    let mut responses = healthy(&peer);
    responses["/v1/catalog/datacenters"] = json!(["eu-west"]);
    serve_peer(peer.ip, responses);
    let mut server = fake("exit 7");
    let command = [agent(&server), vec!["-datacenter=eu-west".to_owned()]].concat();
    assert_eq!(server.run_to_exit(&SINGLE_SERVER, &command), 7);
    let (_, found) = discover(&mut server, &[&format!("--discover=static:{}", peer.ip)]);
    assert_eq!(found["peers"][0]["status"], "InCluster", "{found:#}");
}

#[test]
fn no_datacenter_is_foreign_without_a_local_agent() {
    let peer = LocalServer::new("a");
    let mut responses = healthy(&peer);
    responses["/v1/catalog/datacenters"] = json!(["eu-west"]);
    serve_peer(peer.ip, responses);
    let source = format!("--discover=static:{}", peer.ip);
    let (_, found) = discover(&mut LocalServer::new("workstation"), &[&source]);
    assert_eq!(found["peers"][0]["status"], "InCluster", "{found:#}");
}

#[test]
fn unusable_kubeconfig_is_named_and_only_a_pod_is_told_to_mount_a_token() {
    for (namespace, is_in_pod) in [("", false), ("demo", true)] {
        let mut server = LocalServer::new("a");
        let missing = server.file("missing-kubeconfig").display().to_string();
        server.in_namespace(namespace).set("KUBECONFIG", &missing);
        let (_, found) = discover(&mut server, &["--discover=k8s:app=consul"]);
        let failure = found["failures"][0].as_str().unwrap();
        assert!(failure.contains(&missing), "{failure}");
        assert_eq!(
            failure.contains("automountServiceAccountToken"),
            is_in_pod,
            "{failure}"
        );
    }
}

#[test]
fn service_without_the_server_port_is_reported_as_not_running() {
    let peer = new_ip();
    // Connections time out, as they do for a Service that lacks the port.
    let _blackhole = blackhole(peer, 8300);
    for serf_responds in [false, true] {
        if serf_responds {
            accept(SocketAddr::new(peer, 8301), drop);
        }
        let (_, found) = discover(
            &mut LocalServer::new("a"),
            &[&format!("--discover=static:{peer}")],
        );
        assert_eq!(found["peers"][0]["status"], "NotRunning", "{found:#}");
    }
}

#[test]
fn host_port_is_used_on_the_host_network() {
    let kubernetes = Kubernetes::start(SocketAddr::new(new_ip(), 6443));
    let node = new_ip();
    kubernetes.create_or_replace_pod("consul-abcde", node);
    let ports = json!([{"name": "serflan", "containerPort": 8301, "hostPort": 9301}]);
    kubernetes.apply(
        "pods/consul-abcde",
        json!({
            "metadata": {"annotations": {"consul.hashicorp.com/auto-join-port": "serflan"}},
            "spec": {"containers": [{"name": "consul", "ports": ports}]},
        }),
    );
    let mut client = LocalServer::new("client");
    client.in_kubernetes(&kubernetes).fake_agent("exit 7");
    let data = format!("-data-dir={}", client.data.display());
    let join = "-retry-join=provider=k8s label_selector=\"app=consul\" host_network=true";
    assert_eq!(
        client.run_to_exit(&[], &["consul", "agent", join, &data]),
        7
    );
    assert_eq!(
        client.rendered_config()["retry_join"],
        json!([format!("{node}:9301")])
    );
}

#[test]
fn kubernetes_api_is_reached_through_https_proxy() {
    let mut server = LocalServer::new("consul-server-0");
    server.in_kubernetes(&Kubernetes::start(SocketAddr::new(new_ip(), 6443)));
    let config = std::fs::read_to_string(server.file("kubeconfig")).unwrap();
    let (prefix, _) = config.split_once("http://").unwrap();
    let end = config.split_once(":6443").unwrap().1;
    std::fs::write(
        server.file("kubeconfig"),
        format!("{prefix}https://kubernetes.example:6443{end}"),
    )
    .unwrap();
    let (proxy, (sender, receiver)) = (SocketAddr::new(new_ip(), 3128), channel());
    accept(proxy, move |stream| {
        let mut line = String::new();
        let _ = BufReader::new(stream).read_line(&mut line);
        let _ = sender.send(line);
    });
    server
        .set("HTTPS_PROXY", &format!("http://{proxy}"))
        .set("NO_PROXY", ".internal,10.0.0.0/8");
    discover(&mut server, &["--discover=k8s:app=consul"]);
    assert!(
        until("a request to the proxy", || receiver.try_recv().ok())
            .starts_with("CONNECT kubernetes.example:6443 ")
    );
}

#[test]
fn nxdomain_for_every_name_is_a_failure_not_an_empty_result() {
    let nameserver = UdpSocket::bind(SocketAddr::new(new_ip(), 0)).unwrap();
    let address = nameserver.local_addr().unwrap();
    std::thread::spawn(move || {
        let mut message = [0; 512];
        while let Ok((length, from)) = nameserver.recv_from(&mut message) {
            // Respond to every query with NXDOMAIN.
            (message[2], message[3]) = (message[2] | 0x80, 0x83);
            let _ = nameserver.send_to(&message[..length], from);
        }
    });
    let mut server = LocalServer::new("consul-server-0");
    server.set("POD_NAMESPACE", "demo").fake_agent("exit 7");
    let data = format!("-data-dir={}", server.data.display());
    server.run(
        &[&format!("--nameserver={address}"), "--expect=3"],
        &["consul", "agent", "-server", &data],
    );
    let line = server.until_logged("DiscoveryFailed");
    assert!(
        line["message"]
            .as_str()
            .unwrap()
            .contains("ClusterFirstWithHostNet"),
        "{line}"
    );
    assert_eq!(server.stop(), 143);
}

#[test]
#[ignore = "slow: waits for servers to appear"]
fn empty_result_names_the_source() {
    let kubernetes = Kubernetes::start(SocketAddr::new(new_ip(), 6443));
    let nameserver = format!("--nameserver={}", serve_names(&[("consull.test", &[])]));
    let cases = [
        ("--discover=dns:consull.test", "consull.test"),
        ("--discover=srv:consull.test", "consull.test"),
        ("--discover=k8s:app=consull", "app=consull"),
    ];
    in_parallel(cases, |(source, name)| {
        let mut server = LocalServer::new("consul-server-0");
        server.in_kubernetes(&kubernetes);
        let (code, found) = discover(&mut server, &[source, &nameserver]);
        assert_eq!((code, &found["failures"]), (1, &json!([])), "{found}");
        let hint = found["hints"][0].as_str().unwrap();
        assert!(hint.contains(name), "{hint}");
        let table = server
            .convene(["discover", source, &nameserver])
            .bounded_output()
            .unwrap();
        assert_eq!(String::from_utf8(table.stdout).unwrap().trim(), hint);

        let command = agent(&server);
        assert_eq!(
            init(&mut server, &["--expect=3", source, &nameserver], &command),
            0
        );
        assert_eq!(server.count_mentioning("NoServerFound", name), 1);
    });
}

/// Consul would block that read until there is a leader, and the election may need the server that
/// sends the query.
#[test]
fn raft_configuration_is_not_queried_from_a_server_without_leader_contact() {
    for (contact, expects_query) in [("never", false), ("1m3s", true)] {
        let other = LocalServer::new("a");
        let mut responses = healthy(&other);
        responses["/v1/status/leader"] = json!("");
        responses["Status.RaftStats"] = json!({"LastContact": contact});
        let calls = serve_peer_recording(other.ip, responses);
        let source = format!("--discover=static:{}", other.ip);
        let (_, found) = discover(&mut LocalServer::new("b"), &[&source]);
        assert_eq!(found["peers"][0]["status"], "InCluster");
        let was_queried = calls
            .try_iter()
            .any(|call| call == "Operator.RaftGetConfiguration");
        assert_eq!(was_queried, expects_query, "{contact}");
    }
}

#[test]
fn log_position_is_read_from_a_server_that_refuses_reads() {
    let other = LocalServer::new("a");
    let mut responses = healthy(&other);
    responses["/v1/catalog/datacenters"] = json!(support::rpc::RATE_LIMITED);
    let calls = serve_peer_recording(other.ip, responses);
    let source = format!("--discover=static:{}", other.ip);
    let mut server = LocalServer::new("b");
    let command = server.consul("consul".as_ref(), &["-server"]);
    assert_eq!(
        support::subcommands::init(&mut server, &[&source], &command),
        0
    );
    let mut later_calls = calls
        .try_iter()
        .skip_while(|call| call != "Catalog.ListDatacenters");
    assert!(later_calls.any(|call| call == "Status.RaftStats"));
}

/// The servers have swapped their IPs, so the survivor lists its own node ID under the lost server's
/// name. Only its catalog could correct that.
#[test]
fn empty_server_inherits_no_node_id_from_a_survivor_that_refuses_reads() {
    let [survivor, mut lost] = ["survivor", "lost"].map(LocalServer::new);
    let addresses = [&lost, &survivor].map(|server| format!("{}:8300", server.ip));
    let voters = [0, 1].map(|number| {
        json!({
            "ID": format!("00000000-0000-0000-0000-00000000000{number}"),
            "Node": (["lost", "survivor"][number]),
            "Address": addresses[number], "Voter": true, "Leader": false,
        })
    });
    let responses = json!({
        "/v1/status/leader": "",
        "/v1/status/peers": addresses,
        "/v1/catalog/datacenters": support::rpc::RATE_LIMITED,
        "Catalog.ServiceNodes": support::rpc::RATE_LIMITED,
        "Status.RaftStats": {"LastContact": "5s", "LastTerm": 2, "LastIndex": 30},
        "Operator.RaftGetConfiguration": {"Servers": voters},
    });
    serve_peer(survivor.ip, responses);
    let source = format!("--discover=static:{}", survivor.ip);
    let command = agent(&lost);
    assert_eq!(init(&mut lost, &["--expect=2", &source], &command), 0);
    assert!(lost.log().iter().any(|line| line["rule"] == "Vote"));
    assert!(!lost.data.join("node-id").exists());
}

#[test]
fn nameservers_are_queried_in_order() {
    let peer = LocalServer::new("a");
    serve_peer(peer.ip, healthy(&peer));
    let knows = |delay_ms| {
        let names = [("consul.test", &[peer.ip][..])];
        serve_names_with(&names, NXDOMAIN, Duration::from_millis(delay_ms))
    };
    let responds_with = |code| serve_names_with(&[], code, Duration::ZERO);
    let unresponsive = UdpSocket::bind((new_ip(), 0)).unwrap();
    for (case, first, second, expected_peers) in [
        ("slower", knows(200), responds_with(NXDOMAIN), 1),
        ("slow link", knows(2200), responds_with(NXDOMAIN), 1),
        ("fails", responds_with(SERVER_FAILURE), knows(0), 1),
        ("is dead", unresponsive.local_addr().unwrap(), knows(0), 1),
        ("denies", responds_with(NXDOMAIN), knows(0), 0),
    ] {
        let [first, second] = [first, second].map(|address| format!("--nameserver={address}"));
        let options = ["--discover=dns:consul.test", &first, &second];
        let (_, found) = discover(&mut LocalServer::new("b"), &options);
        let peers = found["peers"].as_array().unwrap();
        assert_eq!(peers.len(), expected_peers, "{case}: {found}");
    }
}

/// `discover` omits the local agent from the servers. On a host that runs the Pods itself, as with
/// kind, a Pod's agent must not be mistaken for the local one.
#[test]
#[ignore = "needs root, unshare"]
fn agent_in_another_container_is_not_the_local_agent() {
    const CONTAINER: &str = "unshare --pid --fork";
    // The fake agent is a shell named `consul` that runs a script named `agent`.
    let script = r#"
        mkfifo up
        ln -s "$(command -v bash)" consul
        echo 'echo >up; while :; do sleep 1; done' >agent
        $WRAPPER ./consul agent -server -advertise="$IP" -data-dir="$DATA" &
        read -r _ <up
        exec "$0" discover --output=json --discover="static:$IP"
    "#;
    for (wrapper, data_dir, is_listed) in [
        (CONTAINER, "missing", true),
        // The container's data directory is mounted from the host.
        (CONTAINER, ".", false),
        // `kubectl debug --target` shares the agent's processes, but not its volumes.
        ("", "missing", false),
    ] {
        let directory = tempfile::tempdir().unwrap();
        // The outer namespace hides the agents of other tests, and kills this one at the end.
        let output = Command::new("unshare")
            .args(["--pid", "--fork", "--mount-proc", "sh", "-ec", script])
            .arg(convene())
            .current_dir(&directory)
            .env("WRAPPER", wrapper)
            .env("IP", new_ip().to_string())
            .env("DATA", directory.path().join(data_dir))
            .bounded_output()
            .unwrap();
        let found: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(
            found["peers"].as_array().unwrap().len(),
            usize::from(is_listed),
            "{wrapper:?}, {data_dir}: {output:?}"
        );
    }
}

#[test]
#[ignore = "needs root, unshare"]
fn failure_of_the_cluster_zone_is_not_an_empty_result() {
    // The listed names have no records, and all others get SERVFAIL.
    for (source, listed, fails) in [
        ("dns:consul", &["consul", "consul.corp"][..], true),
        (
            "dns:consul.shop",
            &["consul.shop", "consul.shop.corp"],
            true,
        ),
        (
            "srv:_a._tcp.consul",
            &["_a._tcp.consul", "_a._tcp.consul.corp"],
            true,
        ),
        (
            "dns:consul",
            &["consul", "consul.corp", "consul.shop.svc.cluster.local"],
            false,
        ),
        // The cluster has no upstream DNS.
        ("dns:consul", &["consul.shop.svc.cluster.local"], false),
        ("dns:consul.corp.", &["consul.corp"], false),
    ] {
        let server = LocalServer::new("client");
        let resolv_conf = server.file("resolv.conf");
        let settings = "nameserver 127.0.0.1\nsearch shop.svc.cluster.local corp\n";
        std::fs::write(&resolv_conf, settings).unwrap();
        let names: Vec<_> = listed.iter().map(|name| (*name, &[][..])).collect();
        let output = Command::new("unshare")
            .args([
                "-m",
                "sh",
                "-c",
                r#"mount --bind "$0" /etc/resolv.conf && exec "$@""#,
            ])
            .arg(resolv_conf)
            .arg(convene())
            .args(["discover", "--output=json", "--discover", source])
            .arg(format!("--nameserver={}", serve_names(&names)))
            .env("CONVENE_DATA_DIR", &server.data)
            .env("KUBECONFIG", server.file("missing"))
            .bounded_output()
            .unwrap();
        let report: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(
            report["failures"] != json!([]),
            fails,
            "{source} {listed:?}: {report}"
        );
    }
}

#[test]
#[ignore = "needs root, unshare"]
fn unresponsive_nameserver_is_reported_before_doctor_gives_up() {
    let server = LocalServer::new("client");
    let nameserver = UdpSocket::bind((new_ip(), 0)).unwrap();
    // A timeout for each of these search domains would add up to more than two minutes.
    let domains: Vec<_> = (0..25).map(|number| format!("d{number}.test")).collect();
    let resolv_conf = server.file("resolv.conf");
    let settings = format!("nameserver {}\nsearch {}\n", server.ip, domains.join(" "));
    std::fs::write(&resolv_conf, settings).unwrap();
    let script = r#"mount --bind "$0" /etc/resolv.conf && exec timeout 60 "$@""#;
    let output = Command::new("unshare")
        .args(["-m", "sh", "-c", script])
        .arg(resolv_conf)
        .arg(convene())
        .args(["discover", "--output=json", "--discover=dns:consul"])
        .arg(format!("--nameserver={}", nameserver.local_addr().unwrap()))
        .env("CONVENE_DATA_DIR", &server.data)
        .env("KUBECONFIG", server.file("missing"))
        .bounded_output()
        .unwrap();
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(report["failures"].as_array().unwrap().len(), 1, "{report}");
}

#[test]
fn selector_finds_a_terminating_server_until_its_pod_has_terminated() {
    let kubernetes = Kubernetes::start(SocketAddr::new(new_ip(), 6443));
    for name in ["consul-1", "consul-2"] {
        let peer = LocalServer::new(name);
        serve_peer(peer.ip, healthy(&peer));
        kubernetes.create_or_replace_pod(name, peer.ip);
        kubernetes.terminate(name);
    }
    kubernetes.apply("pods/consul-2", json!({"status": {"phase": "Succeeded"}}));
    let mut server = LocalServer::new("consul-0");
    server.in_kubernetes(&kubernetes);
    let (_, report) = discover(&mut server, &["--discover=k8s:app=consul"]);
    let peers = report["peers"].as_array().unwrap();
    let names: Vec<_> = peers.iter().map(|peer| &peer["name"]).collect();
    assert_eq!(names, ["consul-1"]);
}

#[test]
fn failed_a_query_is_a_failure_but_a_failed_aaaa_query_is_harmless() {
    for (record_type, expected) in [(TYPE_A, [0, 1]), (TYPE_AAAA, [1, 0])] {
        let nameserver = serve_names_failing(&[("consul.test", &[new_ip()])], record_type);
        let options = [
            "--discover=dns:consul.test.",
            &format!("--nameserver={nameserver}"),
        ];
        let (_, report) = discover(&mut LocalServer::new("client"), &options);
        let counts = ["peers", "failures"].map(|key| report[key].as_array().unwrap().len());
        assert_eq!(counts, expected, "{report}");
    }
}

#[test]
#[ignore = "needs root, unshare"]
fn domain_of_the_hostname_is_searched_only_without_a_search_list() {
    let (listed, in_own_domain) = (new_ip(), new_ip());
    let nameserver = serve_names_on_port_53(&[
        ("consul.listed.test", &[listed]),
        ("consul.own.test", &[in_own_domain]),
    ]);
    for (search, expected) in [("search listed.test", listed), ("", in_own_domain)] {
        let server = LocalServer::new("client");
        let resolv_conf = server.file("resolv.conf");
        std::fs::write(&resolv_conf, format!("nameserver {nameserver}\n{search}\n")).unwrap();
        let script = r#"mount --bind "$0" /etc/resolv.conf && hostname node.own.test && exec "$@""#;
        let output = Command::new("unshare")
            .args(["--mount", "--uts", "sh", "-c", script])
            .arg(resolv_conf)
            .arg(convene())
            .args(["discover", "--output=json", "--discover=dns:consul"])
            .env("CONVENE_DATA_DIR", &server.data)
            .env("KUBECONFIG", server.file("missing"))
            .bounded_output()
            .unwrap();
        let report: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(report["peers"][0]["name"], format!("{expected} (consul)"));
    }
}
