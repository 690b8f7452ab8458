use super::*;

const SEED: &str = "consul kv get shop/quota || consul kv put shop/quota 10";

fn is_seed(script: &str) -> bool {
    Reader::default().read(script, 0).is_seed()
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
fn other_uses_of_the_kv_store_are_not() {
    for script in [
        "consul kv get a; consul kv get b",
        "consul kv put a 1; consul kv put a 2",
        "consul kv put a 1 && consul kv get a",
        "a=$(curl -X PUT $ADDRESS/v1/kv/a); b=$(curl -X PUT $ADDRESS/v1/kv/b)",
        "URL=$ADDRESS/v1/kv/a; curl -X PUT $URL",
        "seed() { consul kv get a || consul kv put a 1; }",
        "consul kv export >all.json && consul kv put backup/last now",
        "consul kv get a || consul kv put -cas -modify-index=0 a 1",
        "curl -f $ADDRESS/v1/kv/a || curl -X PUT -d 1 \"$ADDRESS/v1/kv/a?dc=one&cas=0\"",
        "curl $ADDRESS/v1/kv/leader; curl -X PUT $ADDRESS/v1/kv/leader?acquire=$SESSION",
        "curl $ADDRESS/v1/kv/a --output a; curl $ADDRESS/v1/kv/a -o $OUTPUT",
        &format!("# {SEED}"),
        &format!("echo '{SEED}'"),
    ] {
        assert!(!is_seed(script), "{script}");
    }
}

#[test]
fn only_a_wait_for_a_read_that_the_limit_refuses_makes_it_safe() {
    #[rustfmt::skip]
    let waits = [
        ("until consul catalog datacenters; do sleep 1; done", true),
        ("while ! consul kv get -recurse >/dev/null\ndo\n  sleep 1\ndone", true),
        ("until curl -sf $ADDRESS/v1/catalog/nodes; do sleep 1; done", true),
        ("until curl -s $ADDRESS/v1/health/service/consul |\n grep -q Node; do :; done", true),
        ("while true; do consul catalog nodes && break; sleep 1; done", true),
        ("for i in $(seq 99); do if consul catalog nodes; then break; fi; done", true),
        ("timeout 300 sh -c 'until consul acl token read -self; do sleep 1; done'", true),
        ("wait_for() { until \"$@\"; do sleep 1; done; }; wait_for consul kv get a", true),
        ("ready() { consul catalog nodes; }; until ready; do sleep 1; done", true),
        ("curl -f --retry 99 $ADDRESS/v1/catalog/nodes", true),
        ("while [ $(curl -w %{http_code} $ADDRESS/v1/kv/a) = 429 ]; do sleep 1; done", true),
        ("curl -f --retry 3 $ADDRESS/v1/kv/a", false),
        ("while consul kv get lock; do sleep 1; done", false),
        ("until curl -s $ADDRESS/v1/catalog/nodes; do sleep 1; done", false),
        ("until curl -sf $ADDRESS/v1/status/leader | grep -q :8300; do sleep 1; done", false),
        ("until consul members; do sleep 1; done", false),
        ("until consul operator raft list-peers; do sleep 1; done", false),
        ("for dc in a b; do consul catalog nodes -datacenter=$dc; done", false),
        ("consul catalog nodes", false),
    ];
    for (wait, is_safe) in waits {
        assert_eq!(is_seed(&format!("{wait}\n{SEED}")), !is_safe, "{wait}");
        assert_eq!(is_seed(&format!("({wait}; {SEED}) &")), !is_safe, "{wait}");
        let function = format!("seed() {{ {SEED}; }}\n{wait}\nseed");
        assert_eq!(is_seed(&function), !is_safe, "{wait}");
        assert!(is_seed(&format!("{SEED}\n{wait}")), "{wait}");
    }
}

#[test]
fn endless_loop_must_wait_in_each_round() {
    let wait = "until consul catalog datacenters; do sleep 1; done";
    assert!(is_seed(&format!("{wait}; while true; do {SEED}; done")));
    assert!(!is_seed(&format!("while true; do {wait}; {SEED}; done")));
}
