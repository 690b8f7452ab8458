//! Applies the manifests of `docs/statefulset.md` as they are printed, with ACLs enabled.

use std::net::{IpAddr, SocketAddr};
use support::command::variable;
use support::markdown::Markdown;
use support::namespace::doc_commands::block;
use support::namespace::{TOKEN, TestNamespace};

const PAGE: &str = "statefulset.md";

/// Returns the YAML blocks under a heading of the page, with the test cluster's images.
fn manifests(heading: &str) -> Vec<String> {
    Markdown::parse(include_str!("../../docs/statefulset.md"))
        .blocks_with_language("yaml")
        .filter(|block| block.section == heading)
        .map(|block| {
            block
                .code
                .replace("convene:0.1.0", &variable("CONVENE_IMAGE"))
                .replace("hashicorp/consul:1.22.6", &variable("CONSUL_IMAGE"))
        })
        .collect()
}

fn assert_discovery_commands_find_the_servers(servers: &TestNamespace) {
    let addresses = servers.addresses();
    let lists_all = |table: &str, addresses: &[IpAddr]| {
        let is_listed = |ip: &IpAddr| table.split_whitespace().any(|cell| cell == ip.to_string());
        addresses.iter().all(is_listed)
    };
    let table = servers.sh(&block(PAGE, "Discovery", "--discover=k8s:"));
    assert!(lists_all(&table, &addresses), "{table}");
    // CoreDNS caches the response to the first Pod's query for 30 s, and the cluster can form
    // sooner. That response lists only the Pods that had an IP at the time.
    let in_first_pod = block(PAGE, "Discovery", "--discover=dns:");
    servers.wait_for("DNS to return the other servers", || {
        let table = servers.run_script(&in_first_pod, &[]);
        table.is_ok_and(|table| lists_all(&table, &addresses[1..]))
    });
}

fn forms_a_cluster_and_uses_the_token(form: &str) {
    let mut servers = TestNamespace::new(&[]);
    servers.allow_root();
    servers.stateful_set = "consul".to_owned();
    servers.selector = "app=consul".to_owned();
    servers.use_token(TOKEN);
    let [service, config_map] = manifests("Wire it by hand").try_into().unwrap();
    let [stateful_set] = manifests(form).try_into().unwrap();
    let config_map = format!(
        r#"{config_map}  acl.hcl: |
    disable_update_check = true
    acl {{
      enabled        = true
      default_policy = "deny"
      tokens {{ initial_management = "{TOKEN}", agent = "{TOKEN}" }}
    }}
"#
    );
    servers.apply_manifest(&[service, config_map, stateful_set].join("---\n"));
    servers.wait_for_cluster(3);
    assert_discovery_commands_find_the_servers(&servers);

    let address = SocketAddr::new(servers.addresses()[0], 8500).to_string();
    let management = [
        ("CONSUL_HTTP_ADDR", &*address),
        ("CONSUL_HTTP_TOKEN", TOKEN),
    ];
    servers
        .run_commands_with(PAGE, "2. Create an ACL token", &management)
        .unwrap();
    servers.delete(&[2]);
    servers.wait_for_cluster(3);
    // Reading the Raft configuration needs the token, which only the new Pod has.
    let list_peers = "consul operator raft list-peers";
    assert!(servers.exec("consul-0", list_peers).is_err());
    servers.exec("consul-2", list_peers).unwrap();
}

#[test]
fn the_entrypoint_manifest_works() {
    forms_a_cluster_and_uses_the_token("Entrypoint");
}

#[test]
fn the_init_container_manifest_works() {
    forms_a_cluster_and_uses_the_token("Init container");
}
