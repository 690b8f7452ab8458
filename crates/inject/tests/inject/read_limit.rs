//! Tests when `inject` warns that the servers cannot have the read limit.

use super::*;

const VARIABLE: &str = "CONVENE_REFUSE_READS_UNTIL_READY";
const ACLS: &str = "-hcl=acl { enabled = true }";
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
        with_command("su-exec consul consul agent -server"),
        with_command("/scripts/consul.sh agent -server"),
        with_command("/convene/convene run --exec -- consul agent -server"),
        with_script("exec dumb-init consul agent -server"),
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
