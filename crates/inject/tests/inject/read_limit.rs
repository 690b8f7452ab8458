//! Tests when `inject` turns on `--refuse-reads-until-ready`.

use super::*;

const VARIABLE: &str = "CONVENE_REFUSE_READS_UNTIL_READY";
const ACLS: &str = "-hcl=acl { enabled = true }";
const PERSISTENCE: &str = "-hcl=acl { enable_token_persistence = true }";

/// Returns the variable's value in the output, and whether the report warns of wrong answers.
/// Asserts that a second run has the same outcome.
#[track_caller]
fn outcome(manifest: &str, options: &Options) -> (Value, bool) {
    let first = try_inject(manifest, IMAGE, options).unwrap();
    let second = inject(&first.manifest);
    assert_eq!(second.manifest, first.manifest);
    let warns = |output: &Injected| output.report.concat().contains("WrongAnswers");
    assert_eq!(warns(&second), warns(&first), "{manifest}");
    let objects = without_lists(parse(&first.manifest));
    let set = objects.iter().find(|it| it["kind"] == "StatefulSet");
    let env = &set.unwrap()["spec"]["template"]["spec"]["containers"][0]["env"];
    let mut variables = env.as_array().unwrap().iter();
    let variable = variables.find(|it| it["name"] == VARIABLE);
    (json!(variable.map(|it| &it["value"])), warns(&first))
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

fn with_request_limits(limits: Value) -> Value {
    let config = json!({"limits": {"request_limits": limits}});
    with_variable("CONSUL_LOCAL_CONFIG", &config.to_string())
}

fn with_token() -> Options {
    Options {
        token_secret: "convene-token".parse().ok(),
        ..Options::default()
    }
}

#[test]
fn limit_is_set_for_servers_that_keep_their_votes() {
    let unseen = with_config_map(plain(), "settings", "/consul/config");
    let own_address = stateful_set(&json!({
        "args": ["agent", "-server", "-advertise=10.96.0.7"],
        "env": [{"name": "CONVENE_LEAVE", "value": "never"}],
    }));
    for set in [
        plain(),
        unseen,
        own_address,
        with_command("consul agent -server"),
        with_command("docker-entrypoint.sh consul agent -server"),
        with_command("tini -- /convene/convene run -- consul agent -server"),
        with_script("A=1 exec docker-entrypoint.sh consul agent -server"),
        with_request_limits(json!({"mode": "disabled", "read_rate": -1})),
        with_request_limits(json!({"read_rate": 100})),
        with_flags(&[ACLS, PERSISTENCE]),
    ] {
        let actual = outcome(&set.to_string(), &Options::default());
        assert_eq!(actual, (json!("true"), false), "{set}");
    }
    let set = with_flags(&[ACLS, PERSISTENCE]).to_string();
    assert_eq!(outcome(&set, &with_token()), (json!("true"), false));
}

#[test]
fn limit_is_not_needed_for_one_server_or_for_servers_that_leave() {
    let mut single = with_flags(&[ACLS]);
    single["spec"]["replicas"] = json!(1);
    let mut annotated = plain();
    annotated["spec"]["template"]["metadata"]["annotations"] =
        json!({"convene.dev/leave": "always"});
    for set in [
        single,
        annotated,
        with_variable("CONVENE_LEAVE", "always"),
        with_flags(&["-advertise=10.96.0.7"]),
        with_flags(&["-retry-join-wan=other"]),
        with_pod_spec(plain(), json!({"hostNetwork": true})),
    ] {
        let actual = outcome(&set.to_string(), &Options::default());
        assert_eq!(actual, (Value::Null, false), "{set}");
    }
    let options = Options {
        pod_services: Some(false),
        ..Options::default()
    };
    let actual = outcome(&with_flags(&[ACLS]).to_string(), &options);
    assert_eq!(actual, (Value::Null, false));
}

#[test]
fn obstacle_gets_a_warning_instead_of_the_limit() {
    let hook = json!({"exec": {"command": ["sh", "-c", "consul acl set-agent-token agent $T"]}});
    let sets_token = json!({"args": ["agent", "-server"], "lifecycle": {"postStart": hook}});
    for set in [
        with_command("su-exec consul consul agent -server"),
        with_command("/scripts/consul.sh agent -server"),
        with_command("/convene/convene run --exec -- consul agent -server"),
        with_script("exec dumb-init consul agent -server"),
        with_flags(&["-enable-local-script-checks"]),
        with_flags(&[r#"-hcl=watches = [{ type = "nodes" args = ["true"] }]"#]),
        with_flags(&["-hcl=disable_remote_exec = false"]),
        with_flags(&[r#"-hcl=limits { request_limits { mode = "disabled" } }"#]),
        with_request_limits(json!({"mode": "permissive"})),
        with_request_limits(json!({"mode": "enforcing"})),
        with_flags(&[ACLS]),
        with_script(
            "echo 'acl { enabled = true }' >/tmp/a.hcl; consul agent -server -config-dir=/tmp",
        ),
        with_variable("CONSUL_HTTP_TOKEN_FILE", "/token"),
        stateful_set(&sets_token),
    ] {
        let actual = outcome(&set.to_string(), &Options::default());
        assert_eq!(actual, (Value::Null, true), "{set}");
    }
    let as_init_container = Options {
        init_container: true,
        ..Options::default()
    };
    for options in [as_init_container, with_token()] {
        let actual = outcome(&plain().to_string(), &options);
        assert_eq!(actual, (Value::Null, true), "{options:?}");
    }
}

#[test]
fn users_choice_stays() {
    let default = Options::default();
    for value in ["true", "false"] {
        let set = with_variable(VARIABLE, value).to_string();
        assert_eq!(outcome(&set, &default), (json!(value), false));
        assert_eq!(outcome(&set, &with_token()), (json!(value), false));
    }
    let flag = "/convene/convene run --refuse-reads-until-ready -- consul agent -server";
    let actual = outcome(&with_command(flag).to_string(), &default);
    assert_eq!(actual, (Value::Null, false));
    let from_map =
        json!({"args": ["agent", "-server"], "envFrom": [{"configMapRef": {"name": "env"}}]});
    let map =
        json!({"kind": "ConfigMap", "metadata": {"name": "env"}, "data": {VARIABLE: "false"}});
    let manifest = format!("{map}\n---\n{}", stateful_set(&from_map));
    assert_eq!(outcome(&manifest, &default), (Value::Null, false));
}

#[test]
fn acls_that_are_added_later_get_a_warning_unless_tokens_persist() {
    for (flags, count) in [(&[ACLS][..], 1), (&[ACLS, PERSISTENCE], 0)] {
        let mut set = with_flags(flags);
        set["spec"]["template"]["spec"]["containers"][0]["env"] =
            json!([{"name": VARIABLE, "value": "true"}]);
        assert_eq!(warnings(&set.to_string()).len(), count, "{flags:?}");
    }
}

#[test]
fn service_of_unready_servers_is_named_only_with_the_limit() {
    for (value, publishes, is_named) in [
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
