//! Tests when `inject` warns that the servers cannot have the read limit.

use super::*;

const VARIABLE: &str = "CONVENE_REFUSE_READS_UNTIL_READY";
const ACLS: &str = "-hcl=acl { enabled = true }";
const SEED: &str = "consul kv get quota || consul kv put quota 10";
const EVENT_WATCH: &str = r#"-hcl=watches = [{ type = "event" args = ["true"] }]"#;

/// Returns whether the report warns of wrong answers. Asserts that a second run has the same
/// outcome, and that `inject` does not add the variable.
#[track_caller]
fn warns(manifest: &str, options: &Options) -> bool {
    let first = try_inject(manifest, IMAGE, options).unwrap();
    let second = inject(&first.manifest);
    assert_eq!(second.manifest, first.manifest);
    assert_eq!(
        first.manifest.contains(VARIABLE),
        manifest.contains(VARIABLE)
    );
    let warns = |output: &Injected| output.report.concat().contains("WrongAnswers");
    assert_eq!(warns(&second), warns(&first), "{manifest}");
    warns(&first)
}

fn with_services() -> Options {
    Options {
        pod_services: Some(true),
        ..Options::default()
    }
}

fn with_flags(flags: &[&str]) -> Value {
    stateful_set(&json!({"args": ([&["agent", "-server"], flags].concat())}))
}

fn with_command(command: &str) -> Value {
    stateful_set(&json!({"command": Vec::from_iter(command.split(' '))}))
}

fn with_script(script: &str) -> Value {
    stateful_set(&json!({"command": ["sh", "-ec", script]}))
}

fn with_variable(name: &str, value: &str) -> Value {
    stateful_set(&json!({"args": ["agent", "-server"], "env": [{"name": name, "value": value}]}))
}

#[test]
fn ordinary_setups_get_no_warning() {
    let limits = json!({"limits": {"request_limits": {"mode": "enforcing", "read_rate": 100}}});
    for set in [
        plain(),
        with_config_map(plain(), "settings", "/consul/config"),
        with_command("consul agent -server"),
        with_command("su-exec consul consul agent -server"),
        with_command("/scripts/consul.sh agent -server"),
        with_script("exec dumb-init consul agent -server"),
        with_command("docker-entrypoint.sh consul agent -server"),
        with_command("tini -- /convene/convene run -- consul agent -server"),
        with_script("A=1 exec docker-entrypoint.sh consul agent -server"),
        with_variable("CONSUL_LOCAL_CONFIG", &limits.to_string()),
        with_flags(&[ACLS]),
        with_flags(&["-enable-local-script-checks"]),
        with_flags(&[r#"-hcl=watches = [{ type = "nodes" args = ["true"] }]"#]),
        with_flags(&["-hcl=disable_remote_exec = false"]),
        with_flags(&["-http-port=-1", "-https-port=8501"]),
    ] {
        assert!(!warns(&set.to_string(), &with_services()), "{set}");
    }
}

#[test]
fn obstacle_gets_a_warning_only_with_per_pod_services() {
    for set in [
        with_command("/convene/convene run --exec -- consul agent -server"),
        with_flags(&[EVENT_WATCH, r#"-hcl=watches = [{ type = "nodes" }]"#]),
        with_flags(&[r#"-hcl=limits { request_limits { mode = "disabled" } }"#]),
    ] {
        assert!(warns(&set.to_string(), &with_services()), "{set}");
        assert!(!warns(&set.to_string(), &Options::default()), "{set}");
    }
    let as_init_container = Options {
        init_container: true,
        ..with_services()
    };
    assert!(warns(&plain().to_string(), &as_init_container));
}

#[test]
fn obstacle_gets_no_warning_for_one_server_servers_that_leave_or_an_opt_out() {
    let mut single = plain();
    single["spec"]["replicas"] = json!(1);
    let mut annotated = plain();
    annotated["spec"]["template"]["metadata"]["annotations"] =
        json!({"convene.dev/leave": "always"});
    for mut set in [
        single,
        annotated,
        with_variable("CONVENE_LEAVE", "always"),
        with_flags(&["-advertise=10.96.0.7"]),
        with_flags(&["-retry-join-wan=other"]),
        with_pod_spec(plain(), json!({"hostNetwork": true})),
        with_variable(VARIABLE, "false"),
    ] {
        let arguments = &mut set["spec"]["template"]["spec"]["containers"][0]["args"];
        arguments.as_array_mut().unwrap().push(EVENT_WATCH.into());
        assert!(!warns(&set.to_string(), &with_services()), "{set}");
    }
    let options = Options {
        pod_services: Some(false),
        ..Options::default()
    };
    assert!(!warns(&with_flags(&[EVENT_WATCH]).to_string(), &options));
}

#[test]
fn annotation_auto_defers_to_the_leave_flag() {
    for (annotation, expected) in [("auto", true), ("typo", true), (" Always", false)] {
        let mut set = with_variable("CONVENE_LEAVE", "never");
        let template = &mut set["spec"]["template"];
        template["metadata"]["annotations"] = json!({"convene.dev/leave": annotation});
        template["spec"]["containers"][0]["args"] = json!(["agent", "-server", EVENT_WATCH]);
        let options = Options {
            pod_services: Some(false),
            ..Options::default()
        };
        assert_eq!(warns(&set.to_string(), &options), expected, "{annotation}");
    }
}

fn with_seed_sidecar(mut set: Value) -> Value {
    let containers = &mut set["spec"]["template"]["spec"]["containers"];
    let sidecar = json!({"name": "defaults", "command": ["sh", "-c", SEED]});
    containers.as_array_mut().unwrap().push(sidecar);
    set
}

/// Returns the variable's value, whether there are per-Pod Services, and whether the report warns.
/// Asserts that a second run has the same outcome.
#[track_caller]
fn outcome(manifest: &str, options: &Options) -> (Value, bool, bool) {
    let first = try_inject(manifest, IMAGE, options).unwrap();
    let second = inject(&first.manifest);
    assert_eq!(second.manifest, first.manifest);
    let warns = |output: &Injected| output.report.concat().contains("WrongAnswers");
    assert_eq!(warns(&second), warns(&first), "{manifest}");
    let objects = without_lists(parse(&first.manifest));
    let pod = &find(&objects, "StatefulSet", "consul")["spec"]["template"]["spec"];
    let mut variables = pod["containers"][0]["env"].as_array().unwrap().iter();
    let variable = variables.find(|it| it["name"] == VARIABLE);
    (
        variable.map_or(Value::Null, |it| it["value"].clone()),
        objects.iter().any(|it| it["kind"] == "Service"),
        warns(&first),
    )
}

#[test]
fn seed_script_turns_the_limit_off_and_rules_the_services_out() {
    let hook = |script: &str| {
        let hook = json!({"postStart": {"exec": {"command": ["sh", "-c", script]}}});
        stateful_set(&json!({"args": ["agent", "-server"], "lifecycle": hook}))
    };
    let data = json!({"seed.sh": SEED});
    let map = json!({"kind": "ConfigMap", "metadata": {"name": "scripts"}, "data": data});
    let in_file = |script| {
        let set = with_config_map(hook(script), "scripts", "/scripts");
        format!("{map}\n---\n{set}")
    };
    for manifest in [
        with_seed_sidecar(plain()).to_string(),
        hook(SEED).to_string(),
        with_script(&format!("(sleep 9; {SEED}) &\nexec consul agent -server")).to_string(),
        in_file("/scripts/seed.sh"),
    ] {
        let by_default = outcome(&manifest, &Options::default());
        assert_eq!(by_default, (json!("false"), false, false), "{manifest}");
        let on_request = outcome(&manifest, &with_services());
        assert_eq!(on_request, (json!("false"), true, true), "{manifest}");
    }
    let waits = in_file("until consul catalog datacenters; do sleep 1; done; /scripts/seed.sh");
    assert_eq!(
        outcome(&waits, &Options::default()),
        (Value::Null, true, false)
    );
}

#[test]
fn seed_script_changes_neither_an_explicit_value_nor_existing_services() {
    for (value, warns) in [("true", false), ("false", true)] {
        let manifest = with_seed_sidecar(with_variable(VARIABLE, value)).to_string();
        assert_eq!(
            outcome(&manifest, &Options::default()),
            (json!(value), true, warns)
        );
    }
    let mut items = objects(&plain().to_string());
    let set = items
        .iter_mut()
        .find(|it| it["kind"] == "StatefulSet")
        .unwrap();
    *set = with_seed_sidecar(set.take());
    let manifest = json!({"kind": "List", "items": items}).to_string();
    assert_eq!(
        outcome(&manifest, &Options::default()),
        (json!("false"), true, true)
    );
}

#[test]
fn explicit_true_keeps_the_limit_and_the_services_despite_a_false_alarm() {
    let script = "consul kv export >all.json && consul kv put backup/last now";
    for (mut set, expected) in [
        (plain(), (json!("false"), false, false)),
        (
            with_variable(VARIABLE, "true"),
            (json!("true"), true, false),
        ),
    ] {
        let containers = &mut set["spec"]["template"]["spec"]["containers"];
        let sidecar = json!({"name": "backup", "command": ["sh", "-c", script]});
        containers.as_array_mut().unwrap().push(sidecar);
        assert_eq!(outcome(&set.to_string(), &Options::default()), expected);
    }
}

#[test]
fn service_of_unready_servers_is_named_unless_the_limit_is_off() {
    for (value, publishes, is_named) in [
        ("", true, true),
        ("true", true, true),
        ("true", false, false),
        ("false", true, false),
    ] {
        let set = with_variable(VARIABLE, value);
        let service = json!({
            "apiVersion": "v1", "kind": "Service", "metadata": {"name": "every-server"},
            "spec": {
                "clusterIP": "None", "publishNotReadyAddresses": publishes,
                "selector": set["spec"]["template"]["metadata"]["labels"],
            },
        });
        let report = inject(&format!("{service}\n---\n{set}")).report.concat();
        assert_eq!(report.contains("every-server"), is_named, "{report}");
    }
}
