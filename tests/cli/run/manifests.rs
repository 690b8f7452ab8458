//! Tests `convene run` with command lines and environment variables from users' manifests.

use nix::unistd::{Gid, Uid, chown};
use serde_json::{Value, json};
use std::fs::{self, Permissions};
use std::net::SocketAddr;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use support::fake_agent::{SINGLE_SERVER, agent, agent_with, fake, run_unshared, write_file};
use support::http::{accept, serve};
use support::mock_agent::healthy;
use support::rpc::serve_peer;
use support::server::{LocalServer, new_ip};
use support::stateful_set::api;

#[test]
#[ignore = "needs root"]
fn agent_that_drops_root_can_read_convenes_files() {
    let mut server =
        fake("cat \"$DATA\"/convene/*.json >/dev/null && touch \"$DATA/ok\" && exit 7");
    // A volume gets this owner and mode if the Pod has `fsGroup: 1000`.
    chown(
        &server.data,
        Some(Uid::from_raw(0)),
        Some(Gid::from_raw(1000)),
    )
    .unwrap();
    fs::set_permissions(&server.data, Permissions::from_mode(0o2775)).unwrap();
    server.set("DATA", &server.data.display().to_string());
    let command = [
        vec!["su-exec".to_owned(), "100:1000".to_owned()],
        agent(&server),
    ]
    .concat();
    assert_eq!(server.run_to_exit(&SINGLE_SERVER, &command), 7);
    // Change the volume's owner to `consul`, as the image's entrypoint does. convene must change
    // the owner of its own files too, since a later convene may run as `consul`.
    chown(&server.data, Some(Uid::from_raw(100)), None).unwrap();
    assert_eq!(server.run_to_exit(&SINGLE_SERVER, &command), 7);
    assert_eq!(
        fs::metadata(server.data.join("convene")).unwrap().uid(),
        100
    );
}

#[test]
fn command_may_start_with_the_agent_subcommand() {
    let mut server = fake("test \"$1\" = agent && exit 7");
    let command = agent(&server);
    assert_eq!(server.run_to_exit(&SINGLE_SERVER, &command[1..]), 7);
}

#[test]
fn server_in_a_deployment_keeps_its_node_name() {
    let kubernetes = api();
    let mut server = fake("exit 7");
    server.in_kubernetes(&kubernetes);
    for pod in ["consul-5d8f9c7b6d-x2k9p", "consul-5d8f9c7b6d-q7w4z"] {
        server.set("POD_NAME", pod);
        assert_eq!(server.run_to_exit(&SINGLE_SERVER, &agent(&server)), 7);
        assert_eq!(
            server.rendered_config()["node_name"],
            "consul-5d8f9c7b6d-x2k9p"
        );
        // If this server lost its volume, it would return under another name. Autopilot must then
        // remove the old one, so convene leaves dead server cleanup enabled.
        assert_eq!(server.rendered_config()["autopilot"], Value::Null);
    }
}

#[test]
fn service_mesh_that_intercepts_a_peer_is_reported() {
    let peer = new_ip();
    accept(SocketAddr::new(peer, 8300), drop);
    serve(SocketAddr::new(peer, 8500), |_| Some((503, Value::Null)));
    let mut server = fake("exit 7");
    // Outside Kubernetes, the wait for the peer would end after 2 s.
    server.in_namespace("demo");
    server.run(
        &["--expect=2", &format!("--discover=static:{peer}")],
        &agent(&server),
    );
    server.until("the service mesh hint", || {
        let hint = "traffic.sidecar.istio.io/excludeInboundPorts";
        (server.count_mentioning("PeerUnknown", hint) > 0).then_some(())
    });
    assert_eq!(server.stop(), 143);
}

#[test]
fn ipv6_addresses_may_be_bracketed() {
    for (pod_ip, discover, extra_flags) in [
        ("::1", "static:::1", ["-bind=[::]", "-client=[::]"]),
        ("[::1]", "static:[::1]", ["-advertise=[::1]", "-client=::"]),
        ("::1", "static:[::1]:8301", ["-bind=[::1]", "-client=[::1]"]),
    ] {
        let mut server = fake("exit 7");
        server
            .set("POD_IP", pod_ip)
            .set("CONSUL_HTTP_ADDR", "[::1]:8500");
        let command = agent_with(&server, &extra_flags);
        let options = [
            "--expect=1",
            &format!("--discover={discover}"),
            "--nameserver=[::1]:53",
        ];
        assert_eq!(
            server.run_to_exit(&options, &command),
            7,
            "{extra_flags:?}: {}",
            server.output()
        );
        assert_eq!(
            server.rendered_config()["advertise_addr"],
            "::1",
            "{extra_flags:?}"
        );
    }
}

#[test]
fn server_advertises_the_interface_it_binds() {
    let mut server = fake("exit 7");
    let command = agent_with(&server, &[r#"-bind={{ GetInterfaceIP "lo" }}"#]);
    assert_eq!(server.run_to_exit(&SINGLE_SERVER, &command), 7);
    assert_eq!(server.rendered_config()["advertise_addr"], "127.0.0.1");

    let mut server = fake("exit 7");
    let data = server.data.display().to_string();
    server
        .set("CONSUL_BIND_INTERFACE", "lo")
        .set("CONSUL_DATA_DIR", &data)
        .set("CONSUL_CONFIG_DIR", &data);
    assert_eq!(server.run_to_exit(&SINGLE_SERVER, &["agent", "-server"]), 7);
    assert_eq!(server.rendered_config()["advertise_addr"], "127.0.0.1");

    let mut server = fake("exit 7");
    let bind = r#"-bind={{ GetAllInterfaces | include "flags" "loopback" | attr "address" }}"#;
    let command = agent_with(&server, &[bind]);
    assert_eq!(server.run_to_exit(&SINGLE_SERVER, &command), 7);
    assert!(
        server.until_logged("ConfigurationUnclear")["message"]
            .as_str()
            .unwrap()
            .contains("-advertise=")
    );
}

#[test]
fn entrypoint_environment_variables_are_taken_into_account() {
    let peer = LocalServer::new("consul-server-1");
    let mut responses = healthy(&peer);
    responses["/v1/catalog/datacenters"] = json!(["eu1"]);
    serve_peer(peer.ip, responses);
    // The entrypoint writes the variable to local.json only when it starts the agent. Consul reads
    // the files in a config directory in lexical order.
    for (variable, later_file, has_named_file) in [("eu1", "us1", true), ("us1", "eu1", false)] {
        let mut server = fake("exit 7");
        let directory = server.file("config").display().to_string();
        fs::create_dir(&directory).unwrap();
        let later_file = json!({"datacenter": later_file}).to_string();
        fs::write(format!("{directory}/z.json"), later_file).unwrap();
        let variable = json!({"datacenter": variable}).to_string();
        server
            .set("CONSUL_LOCAL_CONFIG", &variable)
            .set("CONSUL_CONFIG_DIR", &directory);
        let mut command = [vec!["docker-entrypoint.sh".to_owned()], agent(&server)].concat();
        command.push(format!("-config-dir={directory}"));
        if has_named_file {
            command.push(format!("-config-file={directory}/local.json"));
        }
        // If convene used the wrong datacenter, it would wait for the other server and never start
        // the agent.
        let options = ["--expect=2", &format!("--discover=static:{}", peer.ip)];
        assert_eq!(server.run_to_exit(&options, &command), 7);
        assert_eq!(server.rendered_config()["bootstrap_expect"], 0);
    }
}

#[test]
fn peer_is_queried_at_its_advertised_address() {
    let peer = LocalServer::new("consul-server-1");
    let advertised = SocketAddr::new(new_ip(), 8300);
    let mut responses = healthy(&peer);
    responses["/v1/status/leader"] = json!(advertised);
    responses["/v1/status/peers"] = json!([advertised]);
    serve_peer(peer.ip, responses.clone());
    serve_peer(advertised.ip(), responses);
    let mut server = fake("exit 7");
    assert_eq!(
        server.run_to_exit(
            &["--expect=2", &format!("--discover=static:{}", peer.ip)],
            &agent(&server)
        ),
        7
    );
    assert_eq!(server.rendered_config()["bootstrap_expect"], 0);
}

#[test]
#[ignore = "needs root, unshare"]
fn read_only_volume_does_not_block_a_server_with_data() {
    for (has_data, code, script) in [
        (true, 7, "case \"$*\" in *-hcl=*) exit 7; esac"),
        (false, 73, "exit 7"),
    ] {
        let mut server = fake(script);
        if has_data {
            write_file(&server, "raft/raft.db", "data");
        }
        let mount = "mount --bind \"$0\" \"$0\" && mount -o remount,bind,ro \"$0\" && exec \"$@\"";
        let (data, command) = (server.data.display().to_string(), agent(&server));
        run_unshared(
            &mut server,
            &["-m", "sh", "-c", mount, &data],
            &SINGLE_SERVER,
            &command,
        );
        assert_eq!(server.wait_for_exit(), code, "{}", server.output());
        let line = server.until_logged("VolumeNotWritable");
        assert!(line.to_string().contains("readOnly"), "{line}");
    }
}
