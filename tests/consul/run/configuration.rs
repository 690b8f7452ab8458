//! Tests that convene keeps the user's config, and starts the agent unchanged if it cannot read it.

use convene_consul::config::command::RENDERED_CONFIG;
use serde_json::json;
use std::fs;
use std::process::Command;
use support::command::consul_binary;
use support::deadline::BoundedOutput;
use support::fake_agent::{SINGLE_SERVER, run_unshared};
use support::local_cluster::until_voters;
use support::server::LocalServer;

#[test]
#[ignore = "needs consul, root, unshare"]
fn retry_join_name_is_resolved_through_the_hosts_file() {
    let consul = consul_binary();
    let (mut old, mut new) = (LocalServer::new("old"), LocalServer::new("new"));
    old.run(&SINGLE_SERVER, &old.consul(&consul, &["-server"]));
    until_voters(&old, 1);
    fs::write(
        new.file("hosts"),
        format!("127.0.0.1 localhost\n{} old-consul\n", old.ip),
    )
    .unwrap();
    let script = format!(
        r#"mount --bind {} /etc/hosts && exec "$@""#,
        new.file("hosts").display()
    );
    let flags = ["-server", "-bootstrap-expect=1", "-retry-join=old-consul"];
    let command = new.consul(&consul, &flags);
    run_unshared(&mut new, &["-m", "sh", "-c", &script, "sh"], &[], &command);
    until_voters(&old, 2);
}

/// `consul validate` rejects an IPv6 address in `advertise_addr_ipv4`, and so shows the family.
#[test]
#[ignore = "needs consul, root, unshare, ip"]
fn bind_template_is_evaluated_exactly_if_consul_selects_ipv4() {
    const SCRIPT: &str = r#"set -e
        ip link set lo up; ip link add eth0 type veth peer name other
        ip link set eth0 up; ip link set other addrgenmode none up
        ip address add "$POD_IP/24" dev eth0; ip address add "$1/64" dev eth0 nodad
        ip route add default dev eth0
        "$2" init -- consul agent -server -bootstrap-expect=1 -data-dir=data -config-file=bind.json
        "$3" validate bind.json || exit 42"#;
    const PRIVATE: [&str; 2] = ["10.75.0.2", "fd75::2"];
    let first =
        |steps: &str| format!(r#"GetPrivateInterfaces | {steps} | limit 1 | attr "address""#);
    #[rustfmt::skip]
    let cases = [
        (PRIVATE, "GetPrivateIP".to_owned(), true),
        (PRIVATE, r#"GetInterfaceIP "eth0""#.to_owned(), true),
        (PRIVATE, first(r#"include "type" "IPv4" | sort "-type""#), true),
        (PRIVATE, first(r#"exclude "type" "IPv6""#), true),
        (PRIVATE, first(r#"include "network" "10.0.0.0/8""#), true),
        (PRIVATE, first(r#"exclude "network" "fd00::/8""#), true),
        (PRIVATE, first(r#"include "name" "eth0""#), true),
        (PRIVATE, first(r#"include "type" "IPv6""#), false),
        (PRIVATE, first("exclude `type` `ipv4`"), false),
        (PRIVATE, first(r#"include "network" "fd00::/8""#), false),
        (PRIVATE, first(r#"include "rfc" "4193""#), false),
        (PRIVATE, first(r#"exclude "rfc" "1918""#), false),
        (PRIVATE, first(r#"sort "-type""#), false),
        (PRIVATE, first("offset 1"), false),
        (["100.64.0.2", "2600::2"], "GetPrivateIP".to_owned(), true),
        (["100.64.0.2", "2600::2"], "GetPublicIP".to_owned(), false),
        (["11.0.0.2", "fd75::2"], "GetPublicIP".to_owned(), true),
        (["11.0.0.2", "fd75::2"], "GetPrivateIP".to_owned(), false),
    ];
    for ([ipv4, ipv6], template, is_ipv4) in cases {
        let directory = tempfile::tempdir().unwrap();
        let address = format!("{{{{ {template} }}}}");
        let config =
            json!({"bind_addr": address, "advertise_addr_ipv4": address, "data_dir": "data"});
        fs::write(directory.path().join("bind.json"), config.to_string()).unwrap();
        let output = Command::new("unshare")
            .args([
                "--net",
                "sh",
                "-c",
                SCRIPT,
                "sh",
                ipv6,
                env!("CARGO_BIN_EXE_convene"),
            ])
            .arg(consul_binary())
            .env("POD_IP", ipv4)
            .current_dir(&directory)
            .bounded_output()
            .unwrap();
        let expected_code = if is_ipv4 { 0 } else { 42 };
        assert_eq!(
            output.status.code(),
            Some(expected_code),
            "{template}: {output:?}"
        );
        let rendered = fs::read_to_string(directory.path().join("data").join(RENDERED_CONFIG));
        assert_eq!(rendered.unwrap().contains(ipv4), is_ipv4, "{template}");
    }
}
