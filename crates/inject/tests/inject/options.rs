//! Tests `--init-container`, `--token-secret` and `--pod-services`.

use super::wired::{ENTRYPOINT, INIT};
use super::*;

const LOAD: &str = "-config-file=/consul/data/convene/agent.json";

fn init_container() -> Options {
    Options {
        init_container: true,
        ..Options::default()
    }
}

fn token(secret: &str) -> Options {
    Options {
        token_secret: Some(secret.parse().unwrap()),
        ..Options::default()
    }
}

fn pod_services(is_on: bool) -> Options {
    Options {
        pod_services: Some(is_on),
        ..Options::default()
    }
}

/// Returns the output, and asserts that another run keeps it, with or without the options.
#[track_caller]
fn output(manifest: &str, options: &Options) -> Result<String, Reason> {
    let first = try_inject(manifest, IMAGE, options).map_err(|failure| failure.reason)?;
    for options in [options, &Options::default()] {
        let second = inject_with_options(&first.manifest, IMAGE, options).unwrap();
        assert_eq!(second.manifest, first.manifest);
    }
    Ok(first.manifest)
}

/// Returns the first init container and the agent's container.
#[track_caller]
fn containers(manifest: &str, options: &Options) -> (Value, Value) {
    let objects =
        without_lists(serde_saphyr::from_multiple(&output(manifest, options).unwrap()).unwrap());
    let pod = &find(&objects, "StatefulSet", "consul")["spec"]["template"]["spec"];
    (
        pod["initContainers"][0].clone(),
        pod["containers"][0].clone(),
    )
}

fn words(text: &str) -> Value {
    text.split_whitespace().collect()
}

fn server(flags: &str) -> Value {
    let field = |name, path| json!({"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}});
    stateful_set(&json!({
        "command": ["consul"],
        "args": words(&format!("agent -server -data-dir=/consul/data {flags}")),
        "env": [field("IP", "status.podIP"), field("HOST", "status.hostIP"), {"name": "N", "value": "3"}],
    }))
}

#[test]
fn init_container_takes_over_the_flags_that_would_override_it() {
    for (given, own_flags, kept) in [
        ("-bootstrap-expect=3 -ui", "--expect=3", "-ui"),
        ("--bootstrap-expect 5 -advertise $(IP)", "--expect=5", ""),
        (
            "-bootstrap-expect=5 -bootstrap-expect=$(N)",
            "--expect=$(N)",
            "",
        ),
        (
            "-bootstrap-expect=0 -bootstrap=false",
            "",
            "-bootstrap=false",
        ),
        (
            "-advertise=$(IP) -advertise-wan=$(IP)",
            "",
            "-advertise-wan=$(IP)",
        ),
    ] {
        let manifest = server(given).to_string();
        let (init, agent) = containers(&manifest, &init_container());
        let args = format!("agent -server -data-dir=/consul/data {kept}");
        assert_eq!(agent["args"], words(&format!("{args} {LOAD}")));
        assert_eq!(
            init["args"],
            words(&format!(
                "init {own_flags} --install=/convene-install -- consul {args}"
            ))
        );
        assert_eq!(
            agent["lifecycle"]["preStop"]["exec"]["command"],
            words("/convene/convene leave")
        );
        assert_eq!(
            warnings(&output(&manifest, &init_container()).unwrap()),
            [""; 0]
        );
    }
}

#[test]
fn init_container_follows_later_changes_of_the_agent() {
    let given = with_pod_spec(plain(), json!({"hostNetwork": true}));
    let first = objects(&output(&given.to_string(), &init_container()).unwrap());
    let mut set = find(&first, "StatefulSet", "consul").clone();
    let pod = &mut set["spec"]["template"]["spec"];
    assert_eq!(
        pod["initContainers"][0]["volumeMounts"][2]["mountPath"],
        "/consul/config"
    );
    let own_flags = pod["initContainers"][0]["args"].as_array_mut().unwrap();
    own_flags.insert(1, json!("--discover=dns:a"));
    let change = json!({
        "args": ["agent", "-server", LOAD, "-ui"],
        "envFrom": [{"secretRef": {"name": "keys"}}],
        "workingDir": "/consul",
    });
    merge(&mut pod["containers"][0], &change);
    let set = with_config_map(set, "settings", "/consul/config");

    let (init, agent) = containers(&set.to_string(), &Options::default());
    assert_eq!(agent["args"], json!(["agent", "-server", "-ui", LOAD]));
    let command = "docker-entrypoint.sh agent -server -ui";
    assert_eq!(
        init["args"],
        words(&format!(
            "init --discover=dns:a --install=/convene-install -- {command}"
        ))
    );
    assert_eq!(init["volumeMounts"][2]["name"], "config");
    assert_eq!(init["envFrom"], change["envFrom"]);
    assert_eq!(init["workingDir"], change["workingDir"]);
}

#[test]
fn init_container_runs_as_the_agents_user() {
    let command = words("consul agent -server -data-dir=/consul/data");
    let custom_image = stateful_set(&json!({"command": command, "image": "team/kv:2"}));
    for (set, pod_context, user, warns) in [
        (server(""), json!({}), json!(0), false),
        (server(""), json!({"runAsUser": 7}), Value::Null, false),
        (plain(), json!({"fsGroup": 1000}), Value::Null, false),
        (plain(), json!({}), Value::Null, true),
        (custom_image, json!({}), Value::Null, true),
    ] {
        let manifest = with_pod_spec(set, json!({"securityContext": pod_context})).to_string();
        let (init, _) = containers(&manifest, &init_container());
        assert_eq!(init["securityContext"]["runAsUser"], user, "{manifest}");
        let warnings = warnings(&output(&manifest, &init_container()).unwrap());
        assert_eq!(warnings.len(), usize::from(warns), "{warnings:?}");
        assert_eq!(
            warnings.concat().contains("DataDirUnusable"),
            warns,
            "{manifest}"
        );
    }
}

#[test]
fn init_container_is_refused_if_it_could_not_control_the_agent() {
    for flags in [
        "-bootstrap",
        "-bootstrap-expect=1",
        "-hcl=bootstrap_expect=3",
        "-hcl=leave_on_terminate=true",
        "-advertise=$(HOST)",
        "-config-dir=/in/the/image",
        "-data-dir=/not/mounted",
    ] {
        let with_services = Options {
            init_container: true,
            ..pod_services(true)
        };
        let result = output(&server(flags).to_string(), &with_services);
        assert_eq!(result, Err(Reason::FlagConflict), "{flags}");
    }
    assert_eq!(
        output(ENTRYPOINT, &init_container()),
        Err(Reason::FlagConflict)
    );
    for container in [
        json!({"command": ["sh", "-c", "exec consul agent -server -data-dir=/consul/data"]}),
        json!({"args": ["agent", "-server", "$(FLAGS)"]}),
        json!({"args": ["agent", "-server", "-data-dir=$(DIR)"]}),
        json!({"args": ["agent", "-server", "-data-dir=/consul/data"], "image": "team/kv:2"}),
        json!({"image": "bitnami/consul:1.21.4"}),
    ] {
        let result = output(&stateful_set(&container).to_string(), &init_container());
        assert_eq!(result, Err(Reason::CommandUnclear), "{container}");
    }
    let without_services = Options {
        init_container: true,
        ..pod_services(false)
    };
    output(&server("-advertise=$(HOST)").to_string(), &without_services).unwrap();
    assert_eq!(output(INIT, &init_container()), Ok(inject(INIT).manifest));
}

#[test]
fn token_goes_to_each_container_that_calls_consul() {
    let acls = server("-hcl=acl{enabled=true,default_policy=\"deny\"}").to_string();
    let both = Options {
        init_container: true,
        ..token("acl")
    };
    for (manifest, options, key, expected) in [
        (&*acls, token("acl"), "token", [false, true]),
        (&*acls, both, "token", [true, true]),
        (INIT, token("acl:Secret_ID"), "Secret_ID", [true, true]),
    ] {
        let source = json!({"secretKeyRef": {"name": "acl", "key": key}});
        let variable = json!({"name": "CONSUL_HTTP_TOKEN", "valueFrom": source});
        let (init, agent) = containers(manifest, &options);
        let has_token = [init, agent].map(|it| {
            it["env"]
                .as_array()
                .is_some_and(|env| env.contains(&variable))
        });
        assert_eq!(has_token, expected);
        let injected = output(manifest, &options).unwrap();
        assert_eq!(warnings(&injected), [""; 0]);
        assert_eq!(
            output(&injected, &token("other")),
            Err(Reason::FlagConflict)
        );
    }
    for invalid in ["", ":key", "name:", "Name", "a:b:c", "a b", "-a", "a..b"] {
        assert!(
            invalid.parse::<convene_inject::SecretKey>().is_err(),
            "{invalid}"
        );
    }
}

#[test]
fn services_can_be_declined_only_before_they_exist() {
    let manifest = server("-retry-join=provider=aws").to_string();
    let declined = output(&manifest, &pod_services(false)).unwrap();
    assert_eq!(warnings(&declined), [""; 0]);
    let (without, with) = (objects(&declined), objects(&manifest));
    assert!(without.iter().all(|object| object["kind"] != "Service"));
    let spec = |objects| &find(objects, "StatefulSet", "consul")["spec"];
    assert_eq!(spec(&without), spec(&with));

    let accepted = output(&declined, &pod_services(true)).unwrap();
    let accepted_objects = objects(&accepted);
    assert!(with.iter().all(|object| accepted_objects.contains(object)));
    assert_eq!(
        output(&accepted, &pod_services(false)),
        Err(Reason::FlagConflict)
    );
}

#[test]
fn config_file_does_not_follow_a_final_separator() {
    let (_, agent) = containers(&server("--").to_string(), &init_container());
    let expected = format!("agent -server -data-dir=/consul/data {LOAD}");
    assert_eq!(agent["args"], words(&expected));
}

#[test]
fn post_start_hook_is_noted_only_if_the_agent_starts_later() {
    let mut with_hook = server("");
    with_hook["spec"]["template"]["spec"]["containers"][0]["lifecycle"] =
        json!({"postStart": {"exec": {"command": ["sh", "-c", "sleep 5; consul kv put a b"]}}});
    for (set, options, is_noted) in [
        (&with_hook, Options::default(), true),
        (&with_hook, init_container(), false),
        (&server(""), Options::default(), false),
    ] {
        let report = try_inject(&set.to_string(), IMAGE, &options)
            .unwrap()
            .report;
        assert_eq!(
            report.concat().contains("postStart"),
            is_noted,
            "{report:?}"
        );
    }
}
