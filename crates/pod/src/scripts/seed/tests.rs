use super::*;
use k8s_openapi::api::core::v1::PodSpec;
use serde_json::{Value, from_value, json};

const SEED: &str = "consul kv get shop/quota || consul kv put shop/quota 10";
const WAIT: &str = "until consul catalog datacenters; do sleep 1; done";

fn is_seed(script: &str) -> bool {
    super::is_seed(&all_commands(&["sh", "-c", script]))
}

fn has_seed(containers: &Value) -> bool {
    let mut pod: PodSpec = from_value(json!({ "containers": containers })).unwrap();
    let agent = json!({"name": "consul", "args": ["agent", "-server"]});
    pod.containers.insert(0, from_value(agent).unwrap());
    let agent = Agent::read(&pod, &pod.containers[0], &[]);
    container_with_seed_script(&agent, Form::Run).is_some()
}

#[test]
fn read_and_then_a_write_is_found() {
    for script in [
        SEED,
        "if ! consul kv get -token $T \"a/$B\" >/dev/null 2>&1; then\n  consul kv put a/${B} 1\nfi",
        "value=$(consul kv get a)\n[ -n \"$value\" ] || /bin/consul kv put \\\n  -flags=1 a 1",
        "[ -z \"`$CONSUL kv get a`\" ] && $CONSUL kv put a 1",
        "seed() { consul kv get \"$1\" || consul kv put \"$1\" \"$2\"; }\nseed a 1",
        "consul kv get -keys shop/ | grep -q . || consul kv put shop/quota 10",
        "consul kv get seeded || consul kv import @defaults.json",
        "consul kv get seeded || consul snapshot restore seed.snap",
        "consul config read -kind mesh -name mesh || consul config write mesh.hcl",
        "curl -sf 'localhost:8500/v1/kv/a?raw' || curl -XPUT -d 1 localhost:8500/v1/kv/a",
        "URL=$ADDRESS/v1/kv/a\nwget -qO- \"$URL?raw\" || curl --request PUT --data 1 ${URL}",
        "curl -sf $ADDRESS/v1/kv/a || consul kv put a 1",
        "if ! consul kv get initialized; then consul kv put quota 10; fi",
        "curl -H \"T: $(cat t)\" $(hostname -i):8500/v1/kv/a || curl -X PUT -d \"$(cat d)\" $API/kv/a",
        "consul kv put a \"$(consul kv get a)0\"",
        "put() { consul kv put \"$@\"; }\nconsul kv get a>/dev/null || put a 1",
        "function put {\n consul kv put \"$@\"\n}\nconsul kv get a || put a 1",
        &format!("timeout 9 sh -c '{SEED}'"),
        &format!("sh <<EOF\n{SEED}\nEOF"),
        "until consul kv get a; do consul kv put a 1; done",
        "for key in a b; do consul kv get $key || consul kv put $key 1; done",
    ] {
        assert!(is_seed(script), "{script}");
    }
}

#[test]
fn order_and_control_flow_do_not_matter() {
    for script in [
        "for i in 1 2 3; do a=$(consul kv get a) && break; sleep 1; done\n[ \"$a\" ] || consul kv put a 1",
        "consul kv put a 1 && consul kv get a",
        "seed() { consul kv get a || consul kv put a 1; }",
        "wait_for consul kv get a; consul kv put a 1",
    ] {
        assert!(is_seed(script), "{script}");
    }
}

#[test]
fn each_read_needs_a_write_and_each_write_a_read() {
    let reads = [
        "consul kv get a",
        "consul kv export a/",
        "a=`consul kv export`",
        "consul config read -kind mesh -name mesh",
        "diff <(consul kv get a) a",
        "read a <<<\"$(consul kv get a)\"",
        "echo \"${A:-$(consul kv get a)}\"",
        "curl -sf -H \"X-Consul-Token: $(cat t | tr -d x)\" ${ADDRESS}/v1/kv/a -o $OUTPUT",
        "curl -s -m $TIMEOUT -u $AUTH $ADDRESS/v1/kv/health",
        "consul kv export >$DIR/kv/a.json; gzip $DIR/kv/a.json; aws s3 cp a $BUCKET/kv/a",
        "curl -X GET $(hostname -i):8500/v1/config/mesh/mesh",
        "/usr/bin/wget -T 5 -qO- localhost:8500/v1/kv?recurse",
    ];
    let writes = [
        "consul kv put a 1",
        "consul kv put -cas=false a 1",
        "consul kv import @a.json",
        "consul config write mesh.hcl",
        "consul snapshot restore a.snap",
        "sh <<<'consul kv put a 1'",
        "su consul -c 'consul kv put a 1'",
        "curl -sXPUT -d 1 $ADDRESS/v1/kv/a",
        "curl -fsX PUT -d \"$VALUE\" $ADDRESS/v1/kv/cas",
        "curl $ADDRESS/v1/config --request PUT --data @mesh.json",
        "curl -sT a.snap $ADDRESS/v1/snapshot",
        "curl --upload-file a $ADDRESS/v1/kv/a",
        "wget --method=PUT --body-data=1 $ADDRESS/v1/kv/a",
    ];
    assert!(!is_seed(&reads.join("\n")));
    assert!(!is_seed(&writes.join("\n")));
    for read in reads {
        for write in writes {
            assert!(is_seed(&format!("{read} || {write}")), "{read} || {write}");
        }
    }
}

#[test]
fn url_with_an_unclear_method_is_both() {
    for script in [
        "curl -X \"$1\" $ADDRESS/v1/kv/$2",
        "curl -sX$METHOD $ADDRESS/v1/kv/a",
        "curl \"$@\" $ADDRESS/v1/kv/a",
        "curl -K options $ADDRESS/v1/kv/a",
        "api /v1/config/mesh/mesh",
        "URL=$ADDRESS/v1/kv/a",
        "URL=$API/kv/a",
        "python3 -c 'seed(\"http://localhost:8500/v1/kv/a\", 1)'",
    ] {
        assert!(is_seed(script), "{script}");
    }
}

#[test]
fn conditional_writes_and_other_text_do_not_count() {
    for other in [
        "consul kv put -cas -modify-index=0 a 1",
        "consul kv put -acquire -session=$SESSION a",
        "consul config write -cas -modify-index=0 mesh.hcl",
        "curl -X PUT -d 1 \"$ADDRESS/v1/kv/a?dc=one&cas=0\"",
        "curl -X PUT $ADDRESS/v1/kv/leader?acquire=$SESSION",
        "api PUT /v1/kv/leader?release=$SESSION",
        "consul snapshot save a.snap; curl $ADDRESS/v1/snapshot",
        "curl -X PUT $ADDRESS/v1/agent/service/register",
        "kubectl get --raw /api/v1/configmaps",
        "consul agent -data-dir=$ROOT/kv/data",
        &format!("# {SEED}"),
        &format!("echo '{SEED}'"),
    ] {
        assert!(!is_seed(&format!("consul kv get a\n{other}")), "{other}");
    }
}

#[test]
fn only_the_documented_wait_exempts_a_script() {
    for script in [
        format!("{WAIT}\n{SEED}"),
        format!("({WAIT}; {SEED}) >/dev/null 2>&1 &"),
        format!("seed() {{ {SEED}; }}\n{WAIT}\nseed"),
        format!("while true; do {WAIT}; {SEED}; done"),
        format!("timeout 300 sh -c '{WAIT}' && {SEED}"),
        format!("until /bin/consul catalog datacenters >/dev/null\ndo sleep 1; done; {SEED}"),
    ] {
        assert!(!is_seed(&script), "{script}");
    }
    for wait in [
        "curl -f --retry 3 $ADDRESS/v1/kv/a",
        "while consul kv get lock; do sleep 1; done",
        "until curl -s $ADDRESS/v1/catalog/nodes; do sleep 1; done",
        "until curl -sf $ADDRESS/v1/status/leader | grep -q :8300; do sleep 1; done",
        "until consul members; do sleep 1; done",
        "until consul operator raft list-peers; do sleep 1; done",
        "for dc in a b; do consul catalog nodes -datacenter=$dc; done",
        "consul catalog nodes",
        "consul catalog datacenters",
        "until ! consul catalog datacenters; do sleep 1; done",
    ] {
        assert!(is_seed(&format!("{wait}\n{SEED}")), "{wait}");
        assert!(is_seed(&format!("({wait}; {SEED}) &")), "{wait}");
        assert!(is_seed(&format!("{SEED}\n{wait}")), "{wait}");
    }
    assert!(is_seed(&format!("# {WAIT}\necho '{WAIT}'\n{SEED}")));
}

#[test]
fn scripts_of_one_container_count_together() {
    let (read, write) = (["consul", "kv", "get", "a"], ["consul", "kv", "put", "a"]);
    let hook = json!({"postStart": {"exec": {"command": write}}});
    assert!(has_seed(
        &json!([{"name": "a", "command": read, "lifecycle": hook}])
    ));
    assert!(!has_seed(
        &json!([{"name": "a", "command": read}, {"name": "b", "command": write}])
    ));
    assert!(has_seed(&json!([
        {"name": "a", "command": ["sh", "-c", WAIT]},
        {"name": "b", "command": ["sh", "-c", SEED]},
    ])));
}

#[test]
fn environment_variable_counts_only_if_a_script_uses_it() {
    let env = json!([
        {"name": "STORE", "value": "localhost:8500/v1/kv"},
        {"name": "URL", "value": "$(STORE)/a"},
    ]);
    for (script, expected) in [("curl -f $URL || curl -T a $URL", true), ("sleep 9", false)] {
        let containers = json!([{"name": "a", "command": ["sh", "-c", script], "env": env}]);
        assert_eq!(has_seed(&containers), expected, "{script}");
    }
}
