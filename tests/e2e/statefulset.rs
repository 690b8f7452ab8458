//! Tests both forms that `docs/statefulset.md` describes, with ACLs enabled, and the steps that add
//! volumes.

use crate::migration::parallel_manifest;
use crate::snapshot;
use reqwest::Method;
use std::net::{IpAddr, SocketAddr};
use support::agent::ids;
use support::namespace::doc_commands::block;
use support::namespace::{TOKEN, TestNamespace};
use support::whole_state::Acls;

const PAGE: &str = "statefulset.md";
const REFERENCE: &str = "reference/inject.md";

fn assert_discovery_commands_find_the_servers(servers: &TestNamespace) {
    let addresses = servers.addresses();
    let lists_all = |table: &str, addresses: &[IpAddr]| {
        let is_listed = |ip: &IpAddr| table.split([' ', ',']).any(|cell| cell == ip.to_string());
        addresses.iter().all(is_listed)
    };
    let table = servers.sh(&block(REFERENCE, "Discovery", "--discover=k8s:"));
    assert!(lists_all(&table, &addresses), "{table}");
    // CoreDNS caches the response to the first Pod's query for 30 s, and the cluster can form
    // sooner. That response lists only the Pods that had an IP at the time.
    let in_first_pod = block(REFERENCE, "Discovery", "--discover=dns:");
    servers.wait_for("DNS to return the other servers", || {
        let table = servers.run_script(&in_first_pod, &[]);
        table.is_ok_and(|table| lists_all(&table, &addresses[1..]))
    });
}

fn forms_a_cluster_and_uses_the_token(flags: &str) {
    let mut servers = TestNamespace::new(&[]);
    servers.allow_root();
    servers.stateful_set = "consul".to_owned();
    servers.selector = "app=consul".to_owned();
    servers.use_token(TOKEN);
    let tokens = format!(r#"tokens {{ initial_management = "{TOKEN}", agent = "{TOKEN}" }}"#);
    let acls = format!(r#"-hcl=acl {{ enabled = true, default_policy = "deny", {tokens} }}"#);
    // With `OnDelete`, only the Pod that the test deletes gets the token.
    let manifest = parallel_manifest()
        .replace("RollingUpdate", "OnDelete")
        .replace(
            "-server,",
            &format!("-server, -hcl=disable_update_check=true, '{acls}',"),
        );
    servers.write_file("plain.yaml", &manifest);
    servers.sh(&format!(
        "convene inject {flags} plain.yaml >consul.yaml && kubectl apply -f consul.yaml"
    ));
    servers.wait_for_cluster(3);
    assert_discovery_commands_find_the_servers(&servers);

    let address = SocketAddr::new(servers.addresses()[0], 8500).to_string();
    let management = [
        ("CONSUL_HTTP_ADDR", &*address),
        ("CONSUL_HTTP_TOKEN", TOKEN),
    ];
    servers.run_block(PAGE, "Before you start", "consul acl", &management);
    servers.sh("convene inject --token-secret=convene-token consul.yaml | kubectl apply -f -");
    servers.kubectl("wait statefulset/consul --for=jsonpath={.status.observedGeneration}=2");
    servers.delete(&[2]);
    // Reading the Raft configuration needs the token, which only the new Pod has.
    let list_peers = "consul operator raft list-peers";
    assert!(servers.exec("consul-0", list_peers).is_err());
    servers.wait_for("the new Pod to use the token", || {
        servers.exec("consul-2", list_peers).is_ok()
    });
    servers.wait_for_voters(3);

    // Consul cannot take a snapshot while the last log entry is a configuration change.
    servers.request_any(Method::PUT, "/v1/kv/a", "x");
    let variables = [management[1], ("POD", "consul-0")];
    let run = |text| servers.run_block("backups.md", snapshot::HEADING, text, &variables);
    run("save -stale");
    servers.request_any(Method::PUT, "/v1/kv/a-later", "x");
    run("cat - backup.snap");
    let keys = servers.request_any(Method::GET, "/v1/kv/a?keys&consistent", "");
    assert_eq!(keys, serde_json::json!(["a"]));
}

#[test]
fn the_entrypoint_manifest_works() {
    forms_a_cluster_and_uses_the_token("");
}

#[test]
fn the_init_container_manifest_works() {
    forms_a_cluster_and_uses_the_token("--init-container");
}

#[test]
fn fast_failover_may_patch_only_the_status_of_the_servers_own_pods() {
    let servers = TestNamespace::new(&[]);
    servers.allow_root();
    // The Pods stay unscheduled, because only their names and their ServiceAccount matter.
    let manifest = parallel_manifest().replace(
        "      containers:",
        "      schedulerName: none\n      containers:",
    );
    servers.write_file("consul.yaml", &manifest);
    servers.run_commands(PAGE, "1. Inject").unwrap();
    servers.sh("kubectl apply -f consul.yaml");
    servers.kubectl("run other-0 --image=none --overrides={\"spec\":{\"schedulerName\":\"none\"}}");
    servers.wait_for("the Pods", || servers.get("pods").len() == 4);
    let account = &servers.get("pod consul-0")[0]["spec"]["serviceAccountName"];
    let user = format!(
        "--as=system:serviceaccount:{}:{}",
        servers.namespace,
        account.as_str().unwrap()
    );
    // `kubectl patch` would first read the status, which the Role does not allow.
    let may_patch = |pod: &str| {
        let query = format!("kubectl auth can-i patch pods/{pod} --subresource=status {user}");
        servers.sh(&format!("{query} || true")).trim().to_owned()
    };
    for pod in ["consul-0", "consul-1", "consul-2"] {
        servers.wait_for("the permission", || may_patch(pod) == "yes");
    }
    assert_eq!(may_patch("other-0"), "no");

    let report = servers.sh("convene inject --fast-failover=false consul.yaml 2>&1 >/dev/null");
    let (_, deletion) = report.split_once("kubectl delete role").unwrap();
    servers.sh(&format!("kubectl delete role{deletion}"));
    servers.wait_for("the revocation", || may_patch("consul-0") == "no");
}

#[test]
fn servers_get_their_first_volumes_under_writes() {
    const PAGE: &str = "storage.md";
    const HEADING: &str = "Add volumes";
    let mut servers = TestNamespace::new(&[]);
    servers.allow_root();
    servers.stateful_set = "consul".to_owned();
    let manifest = parallel_manifest();
    let (without_volumes, _) = manifest.split_once("          volumeMounts").unwrap();
    servers.write_file("plain.yaml", without_volumes);
    servers.write_file("consul.yaml", &manifest);
    servers.sh("convene inject plain.yaml >previous.yaml && kubectl apply -f previous.yaml");
    servers.wait_for_cluster(3);
    let state = servers.store_whole_state(Acls::Off);
    servers.assert_whole_state(&state);

    let (writes, _) = servers.disturb(3, || {
        // The first attempt loses a Pod after one server has its volume, and takes the way back.
        servers.run_block(PAGE, HEADING, "--cascade=orphan", &[]);
        servers.sh(&block(PAGE, HEADING, "delete pod").replace(" consul-1 consul-2;", ";"));
        let objects =
            servers.sh(r#"convene doctor -o json | jq -r '.findings[] | "\(.reason) \(.object)"'"#);
        assert!(
            objects.contains("DataNotPersistent pod/consul-1 pod/consul-2"),
            "{objects}"
        );
        servers.kill(&[2]);
        servers.sh("kubectl delete statefulset consul --cascade=orphan");
        servers.sh("kubectl apply -f previous.yaml");
        servers.wait_for_cluster(3);
        servers.kubectl("delete pvc --all");

        servers.run_commands(PAGE, HEADING).unwrap();
    });
    writes.assert_none_lost();
    servers.assert_whole_state(&state);
    let claims = servers.kubectl("get pods -o jsonpath={..claimName}");
    assert_eq!(claims, "data-consul-0 data-consul-1 data-consul-2");
}

#[test]
fn single_server_gets_its_first_volume_through_a_snapshot() {
    let mut servers = TestNamespace::new(&[]);
    servers.allow_root();
    servers.stateful_set = "consul".to_owned();
    let manifest = parallel_manifest()
        .replace("replicas: 3", "replicas: 1")
        .replace("-bootstrap-expect=3", "-bootstrap-expect=1");
    let (without_volume, _) = manifest.split_once("          volumeMounts").unwrap();
    servers.write_file("consul.yaml", without_volume);
    servers.sh("kubectl apply -f consul.yaml");
    servers.wait_for_cluster(1);
    let state = servers.store_whole_state(Acls::Off);
    let refusal = servers.run_script("convene inject consul.yaml", &[]);
    assert!(refusal.unwrap_err().contains("--lose-data"));

    servers.sh(&snapshot::command("save"));
    servers.write_file("consul.yaml", &manifest);
    servers
        .run_commands("storage.md", "Add volumes to one or two servers")
        .unwrap();
    servers.sh(&snapshot::command("restore"));
    servers.delete(&[0]);
    servers.wait_for_cluster(1);
    servers.assert_whole_state(&state);
}

#[test]
fn per_pod_services_can_be_restored_and_dropped_under_writes() {
    let mut servers = TestNamespace::new(&[]);
    servers.allow_root();
    servers.stateful_set = "consul".to_owned();
    servers.write_file("plain.yaml", &parallel_manifest());
    servers.sh("convene inject plain.yaml >with.yaml && kubectl apply -f with.yaml");
    let before = servers.wait_for_cluster(3);
    let state = servers.store_whole_state(Acls::Off);

    servers.kubectl("delete service consul-1");
    servers.wait_for_finding("ServerService", "");
    servers.sh(&format!(
        r#"convene inject --pod-services=true plain.yaml | kubectl create --dry-run=client -o json -f - |
           jq 'select(.metadata.name == "consul-1") | .spec.clusterIP = "{}"' | kubectl apply -f -"#,
        before[1].ip
    ));
    assert_eq!(servers.wait_for_cluster(3), before);

    servers.sh(r#"kubectl create --dry-run=client -o json -f with.yaml |
        jq -s '{kind: "List", apiVersion: "v1",
                items: map(select(.spec.selector["convene.dev/reachable"] | not))}' >consul.yaml"#);
    let (writes, after) = servers.disturb(3, || {
        servers
            .run_commands(REFERENCE, "Drop the per-Pod Services")
            .unwrap();
    });
    writes.assert_none_lost();
    assert!(writes.fewest_voters() >= 2);
    assert_eq!(ids(&after), ids(&before));
    assert_eq!(
        Vec::from_iter(after.iter().map(|it| it.ip)),
        servers.addresses()
    );
    assert_eq!(servers.kubectl("get service -o name"), "service/consul\n");
    let autopilot = servers.request_any(Method::GET, "/v1/operator/autopilot/configuration", "");
    assert_eq!(autopilot["CleanupDeadServers"], true);
    servers.assert_whole_state(&state);
}
