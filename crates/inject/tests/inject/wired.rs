//! Tests `convene inject` on manifests that already use convene, in each of its forms: as the
//! entrypoint (`convene run`), with `convene run --exec`, and as an init container (`convene
//! init`).

use super::*;

pub const ENTRYPOINT: &str = include_str!("../../../../deploy/examples/entrypoint-dns.yaml");
pub const INIT: &str = include_str!("../../../../deploy/examples/init-container-selector.yaml");
const AGENT: &str = "consul agent -server -config-file=/consul/data/convene/agent.json";

fn pod(set: &Value) -> &Value {
    &set["spec"]["template"]["spec"]
}

/// Returns a StatefulSet in the init form that shares convene through the volume `tools`.
fn init_form(change: Value) -> Value {
    let mut container = json!({
        "command": AGENT.split(' ').collect::<Vec<_>>(),
        "volumeMounts": [
            {"name": "data", "mountPath": "/consul/data"},
            {"name": "tools", "mountPath": "/tools"},
        ],
    });
    merge(&mut container, &change);
    let init = json!({
        "name": "prepare",
        "image": "convene:0.0.1",
        "args": ["init", "--install", "/shared", "--", "consul", "agent", "-server"],
        "volumeMounts": [{"name": "tools", "mountPath": "/shared"}],
    });
    let pod = json!({
        "securityContext": {"runAsUser": 100},
        "initContainers": [init],
        "volumes": [{"name": "tools", "emptyDir": {}}],
    });
    with_pod_spec(stateful_set(&container), pod)
}

fn shell(script: &str) -> Value {
    json!({"command": ["sh", "-c", script]})
}

#[test]
fn examples_get_their_role_and_keep_their_form() {
    for example in [ENTRYPOINT, INIT] {
        let given: Vec<Value> = serde_saphyr::from_multiple(example).unwrap();
        let objects = objects(example);
        let role = find(&objects, "Role", "consul-convene");
        assert!(role.to_string().contains("consul-restart"));
        let has_services = objects
            .iter()
            .any(|it| it["metadata"]["name"] == "consul-4");
        assert_eq!(has_services, example == ENTRYPOINT);

        let set = find(&objects, "StatefulSet", "consul");
        let (before, after) = (pod(find(&given, "StatefulSet", "consul")), pod(set));
        let binding = find(&objects, "RoleBinding", "consul-convene");
        assert_eq!(binding["subjects"][0]["name"], after["serviceAccountName"]);
        assert_eq!(after["automountServiceAccountToken"], true);
        assert_eq!(after["terminationGracePeriodSeconds"], 120);
        let template = &set["spec"]["template"];
        check_grace_period(template);
        assert_eq!(
            template["metadata"]["labels"]["convene.dev/reachable"],
            "true"
        );

        let mut init_containers = before["initContainers"].clone();
        init_containers[0]["image"] = json!(IMAGE);
        assert_eq!(after["initContainers"], init_containers);
        for field in [
            "command",
            "args",
            "readinessProbe",
            "lifecycle",
            "volumeMounts",
        ] {
            assert_eq!(
                after["containers"][0][field],
                before["containers"][0][field]
            );
        }
        assert_eq!(warnings(example), [""; 0]);
    }
}

#[test]
fn init_form_gets_the_hook_and_probe_at_the_users_path() {
    let own_probe = json!({"exec": {"command": ["consul", "members"]}});
    let set = injected(&init_form(json!({
        "lifecycle": {"preStop": {"exec": {"command": ["consul", "leave"]}}},
        "readinessProbe": own_probe,
        "livenessProbe": own_probe,
    })));
    let container = &pod(&set)["containers"][0];
    assert_eq!(
        container["lifecycle"]["preStop"]["exec"]["command"],
        json!(["/tools/convene", "leave"])
    );
    assert_eq!(
        container["readinessProbe"]["exec"]["command"],
        json!(["/tools/convene", "check", "ready"])
    );
    assert_eq!(container["livenessProbe"], own_probe);
    assert_eq!(container["command"][0], "consul");
    assert!(!container.to_string().contains("8510"));
    assert_eq!(pod(&set)["initContainers"].as_array().unwrap().len(), 1);
    assert_eq!(set["spec"]["podManagementPolicy"], "Parallel");
}

#[test]
fn init_form_without_install_gets_the_binary() {
    let init = json!({"name": "convene", "args": ["init", "--", "consul", "agent", "-server"]});
    let given = with_pod_spec(
        init_form(json!({})),
        json!({"initContainers": [init], "hostNetwork": true}),
    );
    let set = injected(&given);
    let (init, container) = (&pod(&set)["initContainers"], &pod(&set)["containers"][0]);
    assert_eq!(init[1]["name"], "convene-install");
    assert_eq!(container["volumeMounts"][2]["mountPath"], "/convene");
    assert_eq!(
        container["lifecycle"]["preStop"]["exec"]["command"][0],
        "/convene/convene"
    );
    // With `hostNetwork`, `init` cannot derive the Pod's name from the hostname.
    assert_eq!(init[0]["env"][0]["name"], "POD_NAME");
}

#[test]
fn init_form_needs_the_acl_token_in_both_containers() {
    let acls = json!(["-hcl=acl { default_policy = \"deny\" }"]);
    let token = json!([{"name": "CONSUL_HTTP_TOKEN_FILE", "value": "/token"}]);
    for (lists, warning_count) in [
        (&[][..], 1),
        (&["containers"], 1),
        (&["initContainers"], 1),
        (&["containers", "initContainers"], 0),
    ] {
        let mut set = init_form(json!({"args": acls}));
        for list in lists {
            set["spec"]["template"]["spec"][*list][0]["env"] = token.clone();
        }
        assert_eq!(warnings(&set.to_string()).len(), warning_count, "{lists:?}");
    }
}

#[test]
fn client_in_the_init_form_is_left_alone() {
    let client = init_form(json!({})).to_string().replace(",\"-server\"", "");
    assert_eq!(inject(&client).manifest, client);
}

#[test]
fn exec_form_gets_no_http_probes() {
    let changed = container(&stateful_set(&json!({
        "command": ["convene", "run", "--exec", "--", "consul", "agent", "-server"],
        "livenessProbe": {"tcpSocket": {"port": 8300}},
    })));
    for (action, command) in [
        (
            &changed["lifecycle"]["preStop"],
            json!(["convene", "leave"]),
        ),
        (
            &changed["readinessProbe"],
            json!(["convene", "check", "ready"]),
        ),
        (
            &changed["livenessProbe"],
            json!(["convene", "check", "live"]),
        ),
    ] {
        assert_eq!(action["exec"]["command"], command);
    }
    assert!(!changed.to_string().contains("8510"));
}

#[test]
fn entrypoint_keeps_its_binary_and_probe_port() {
    let with_port = |port: &str| {
        injected(&stateful_set(&json!({
            "command": ["/usr/local/bin/convene", "run", "--probe-port", port, "--"],
            "args": ["consul", "agent", "-server"],
        })))
    };
    let set = with_port("9000");
    assert_eq!(pod(&set)["initContainers"], Value::Null);
    assert_eq!(
        pod(&set)["containers"][0]["readinessProbe"]["httpGet"]["port"],
        9000
    );
    // The kubelet cannot connect to the Pod's loopback address.
    let set = with_port("127.0.0.1:9000");
    assert!(pod(&set)["containers"][0]["readinessProbe"]["exec"].is_object());
}

#[test]
fn wiring_that_cannot_be_corrected_is_reported() {
    let hook = |command: Value| json!({"lifecycle": {"preStop": {"exec": {"command": command}}}});
    for (change, expected) in [
        (json!({}), None),
        (
            json!({"command": ["/scripts/start.sh"]}),
            Some("HeadlessService"),
        ),
        (
            hook(json!(["/tools/convene", "leave", "--grace-period=2m"])),
            None,
        ),
        (
            json!({"command": ["consul", "agent", "-server"]}),
            Some("-config-file"),
        ),
        (hook(json!(["/scripts/stop.sh"])), Some("/scripts/stop.sh")),
        (
            hook(json!(["/tools/convene", "leave", "--grace-period=30s"])),
            Some("--grace-period=30s"),
        ),
    ] {
        let manifest = init_form(change.clone()).to_string();
        find(&objects(&manifest), "Role", "consul-convene");
        let warnings = warnings(&manifest);
        assert_eq!(warnings.len(), expected.iter().count(), "{warnings:?}");
        assert!(
            warnings.concat().contains(expected.unwrap_or_default()),
            "{change}"
        );
    }
}

#[test]
fn scripts_that_would_swallow_sigterm_are_refused_in_every_form() {
    for script in [
        "cat config | AGENT",
        "cat config | exec AGENT",
        "cat config |\n  # the agent\n  exec AGENT",
        "cat config | \\\n  exec AGENT",
        "cat config |& AGENT",
        "exec AGENT | tee log",
        "exec AGENT 2>&1 | tee log",
        "{ exec AGENT; } 2>&1 | tee log",
        "(AGENT)",
        "(\n  exec AGENT\n)",
        "output=$(AGENT)",
        "exec AGENT &",
        "AGENT & wait",
        "AGENT || sleep 5",
        "while true; do AGENT; done",
    ] {
        let script = script.replace("AGENT", AGENT);
        let wrapped = script.replace(AGENT, &format!("/convene/convene run -- {AGENT}"));
        for set in [
            stateful_set(&shell(&script)),
            stateful_set(&shell(&wrapped)),
            init_form(shell(&script)),
        ] {
            let result = inject_with(&set.to_string(), IMAGE).map_err(|failure| failure.reason);
            assert_eq!(result.err(), Some(Reason::CommandUnclear), "{set}");
        }
    }
}

#[test]
fn scripts_get_exec_only_where_it_is_missing() {
    let run = format!("/convene/convene run -- {AGENT}");
    for (given, expected, is_wrappable) in [
        ("AGENT", "exec AGENT", true),
        ("test -f a || AGENT", "test -f a || exec AGENT", true),
        ("a | b\nAGENT # c | d", "a | b\nexec AGENT # c | d", true),
        ("A=$(a | b) AGENT", "A=$(a | b) exec AGENT", true),
        ("a && \\\n  exec AGENT", "a && \\\n  exec AGENT", true),
        ("AGENT -node=`a | b`", "exec AGENT -node=`a | b`", true),
        ("if a; then exec AGENT; else exec AGENT; fi", "", false),
        ("trap 'kill $!' TERM; AGENT & wait", "", false),
    ] {
        let expected = if is_wrappable { expected } else { given };
        let mut cases = vec![
            (
                stateful_set(&shell(&given.replace("AGENT", &run))),
                run.as_str(),
            ),
            (init_form(shell(&given.replace("AGENT", AGENT))), AGENT),
        ];
        if is_wrappable {
            cases.push((stateful_set(&shell(&given.replace("AGENT", AGENT))), &run));
        }
        for (set, command) in cases {
            assert_eq!(
                container(&set)["command"][2],
                expected.replace("AGENT", command)
            );
        }
    }
    let variable = container(&stateful_set(&shell("exec ${BIN}/consul agent -server")));
    assert_eq!(
        variable["command"][2],
        "exec /convene/convene run -- ${BIN}/consul agent -server"
    );
}
