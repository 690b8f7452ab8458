use crate::checks::Problem;
use crate::checks::{config_not_loaded, init_mismatch};
use crate::*;
use k8s_openapi::api::core::v1::{ConfigMap, PodSpec};
use serde_json::{Value, json};

/// Returns a Pod with one container from Consul's image, to which `fields` are added.
fn pod(fields: Value, volumes: Value) -> PodSpec {
    let mut container = json!({"name": "consul", "image": "hashicorp/consul:1.22.6"});
    let fields = fields.as_object().unwrap().clone();
    container.as_object_mut().unwrap().extend(fields);
    let pod = json!({"containers": [container], "volumes": volumes});
    serde_json::from_str(&pod.to_string()).unwrap()
}

fn script(text: &str) -> Value {
    json!({"command": ["sh", "-ec", text]})
}

#[test]
fn only_the_files_that_the_agent_loads_are_read() {
    use Role::{Client, Server, Unknown};
    let data = json!({
        "client.hcl": "retry_join = [\"a\"]",
        "server.hcl": "server = true",
        "server": "server = true",
    });
    let map = json!({"metadata": {"name": "consul"}, "data": data});
    let maps: [ConfigMap; 1] = [serde_json::from_str(&map.to_string()).unwrap()];
    let whole = json!({"configMap": {"name": "consul"}});
    let item =
        |key, path| json!({"configMap": {"name": "consul", "items": [{"key": key, "path": path}]}});
    let client = item("client.hcl", "client.hcl");
    let with_secret = |secret| json!({"projected": {"sources": [client, {"secret": secret}]}});
    let certificate = json!({"name": "tls", "items": [{"key": "a", "path": "ca.pem"}]});
    const DIRECTORY: &str = "-config-dir=/etc/consul/";
    // The volume, the mount's path and subPath, the agent's flags, and its role.
    for (mut volume, (path, sub_path), flags, role) in [
        (whole.clone(), ("/etc/consul", ""), DIRECTORY, Server),
        (whole.clone(), ("/consul/config", ""), "-ui", Server),
        (whole.clone(), ("/etc/consul", ""), "-ui", Client),
        (
            whole.clone(),
            ("/etc/consul", ""),
            "-config-file /etc/consul/client.hcl",
            Client,
        ),
        (
            whole.clone(),
            ("/consul/config", ""),
            "-hcl=server=false",
            Client,
        ),
        (
            whole.clone(),
            ("/etc/consul/a.hcl", "client.hcl"),
            DIRECTORY,
            Client,
        ),
        (
            whole.clone(),
            ("/etc/consul/a.hcl", "server"),
            DIRECTORY,
            Server,
        ),
        (client.clone(), ("/etc/consul", ""), DIRECTORY, Client),
        (
            item("server", "a.conf"),
            ("/etc/consul", ""),
            DIRECTORY,
            Client,
        ),
        (
            item("server", "a.conf"),
            ("/etc/consul", ""),
            "-config-format=hcl -config-dir=/etc/consul",
            Server,
        ),
        (
            item("server", "a.hcl"),
            ("/etc/consul", ""),
            "-config-format= -config-dir=/etc/consul",
            Server,
        ),
        (
            item("server", "sub/a.hcl"),
            ("/etc/consul", ""),
            DIRECTORY,
            Client,
        ),
        (
            with_secret(certificate),
            ("/etc/consul", ""),
            DIRECTORY,
            Client,
        ),
        (
            with_secret(json!({"name": "gossip"})),
            ("/etc/consul", ""),
            DIRECTORY,
            Unknown,
        ),
        (
            json!({"configMap": {"name": "elsewhere"}}),
            ("/etc/consul", ""),
            DIRECTORY,
            Unknown,
        ),
        (
            json!({"emptyDir": {}}),
            ("/etc/consul", ""),
            DIRECTORY,
            Unknown,
        ),
        (whole, ("/other", ""), DIRECTORY, Unknown),
    ] {
        volume["name"] = json!("config");
        let args: Vec<_> = ["agent"].into_iter().chain(flags.split(' ')).collect();
        let mounts = json!([{"name": "config", "mountPath": path, "subPath": sub_path}]);
        let pod = pod(
            json!({"args": args, "volumeMounts": mounts}),
            json!([volume]),
        );
        let agent = Agent::read(&pod, &pod.containers[0], &maps);
        assert_eq!(agent.role(), role, "{volume} {mounts} {flags}");
    }
}

#[test]
fn role_and_data_directory_are_unknown_unless_the_command_shows_them() {
    use Role::{Client, Server, Unknown};
    let local = json!([{"name": "CONSUL_LOCAL_CONFIG", "value": r#"{"server": true}"#}]);
    let directory = json!([{"name": "DIRECTORY", "value": "/d"}]);
    let image_dir = Some("/consul/data");
    for (container, role, data_dir) in [
        (json!({"args": ["agent"], "env": local}), Server, image_dir),
        (
            json!({"command": ["consul", "agent"], "env": local}),
            Client,
            None,
        ),
        (
            json!({"args": ["agent"], "envFrom": [{"secretRef": {"name": "a"}}]}),
            Unknown,
            image_dir,
        ),
        (
            json!({"args": ["agent", "-data-dir=$(DIRECTORY)"], "env": directory}),
            Client,
            Some("/d"),
        ),
        (
            json!({"args": ["agent", "-server", "$(FLAGS)"]}),
            Server,
            None,
        ),
        (
            json!({"args": ["agent", "-hcl", "data_dir = \"/d\"", "-data-dir=/e"]}),
            Client,
            Some("/d"),
        ),
        (
            json!({"args": ["agent", "-hcl=$(SETTINGS)"]}),
            Unknown,
            image_dir,
        ),
        (json!({"image": "example.org/consul"}), Unknown, None),
        (json!({"image": "bitnami/consul"}), Server, None),
        (json!({"command": ["/start.sh"]}), Unknown, None),
        (
            script("exec consul agent \\\n -data-dir '/d' -server 2>&1"),
            Server,
            Some("/d"),
        ),
        (
            script("# consul agent -server\necho consul agent -server\nconsul agent"),
            Client,
            None,
        ),
        (
            script("cat <<EOF >/a\nit's\nEOF\nconsul agent -server"),
            Server,
            None,
        ),
        (
            script("consul agent -bootstrap-expect=$(a | b) -data-dir=${D}"),
            Server,
            None,
        ),
        (script("consul agent -ui $FLAGS"), Unknown, None),
        (
            script("if a; then consul agent -server; else consul agent -ui; fi"),
            Unknown,
            None,
        ),
    ] {
        let pod = pod(container.clone(), json!([]));
        let agent = Agent::read(&pod, &pod.containers[0], &[]);
        assert_eq!(
            (agent.role(), agent.data_dir.as_deref()),
            (role, data_dir),
            "{container}"
        );
    }
}

#[test]
fn variables_are_expanded_as_by_the_kubelet() {
    for (value, expected) in [
        ("$(EARLIER)/data", "/a/data"),
        ("$(LATER)", "$(LATER)"),
        ("$$(EARLIER)", "$(EARLIER)"),
        ("$$$(EARLIER)", "$/a"),
        ("$(SECRET)", "$(SECRET)"),
        ("$EARLIER $(EARLIER $", "$EARLIER $(EARLIER $"),
    ] {
        let env = json!([
            {"name": "EARLIER", "value": "/a"},
            {"name": "SECRET", "valueFrom": {"secretKeyRef": {"name": "a", "key": "a"}}},
            {"name": "A", "value": value},
            {"name": "LATER", "value": "/b"},
        ]);
        let pod = pod(
            json!({"args": ["agent", "-node=$(A)"], "env": env}),
            json!([]),
        );
        let agent = Agent::read(&pod, &pod.containers[0], &[]);
        assert_eq!(agent.variable("A").as_deref(), Some(expected));
        assert_eq!(agent.flag("node"), Some(expected));
    }
}

#[test]
fn nesting_exhausts_neither_stack_nor_memory() {
    let mut container = script(&"\"$(${".repeat(50_000));
    container["env"] = json!(vec![json!({"name": "A", "value": "$(A)$(A)"}); 64]);
    let pod = pod(container, json!([]));
    assert_eq!(
        Agent::read(&pod, &pod.containers[0], &[]).role(),
        Role::Unknown
    );
}

#[test]
fn native_sidecar_can_run_the_agent() {
    for (policy, expected) in [(Some("Always"), "consul"), (None, "app")] {
        let agent = pod(
            json!({"args": ["agent"], "restartPolicy": policy}),
            json!([]),
        );
        let mut pod = pod(json!({"name": "app", "image": "app"}), json!([]));
        pod.init_containers = Some(agent.containers);
        assert_eq!(agent_container(&pod, &[]).unwrap().name, expected);
    }
}

#[test]
fn user_depends_on_whether_the_entrypoint_runs() {
    for (container, user) in [
        (json!({"args": ["agent"]}), Some(100)),
        (json!({"command": ["consul", "agent"]}), Some(0)),
        (
            json!({"command": ["consul", "agent"], "securityContext": {"runAsUser": 7}}),
            Some(7),
        ),
        (
            json!({"command": ["consul", "agent"], "image": "example.org/consul"}),
            None,
        ),
    ] {
        let pod = pod(container.clone(), json!([]));
        assert_eq!(
            Agent::read(&pod, &pod.containers[0], &[]).user(),
            user,
            "{container}"
        );
    }
}

#[test]
fn init_container_and_agent_must_agree() {
    const SERVER: &str = "-server -data-dir=/data";
    const NOT_LOADED: Option<Problem> = Some(Problem::ConfigNotLoaded);
    const MISMATCH: Option<Problem> = Some(Problem::InitMismatch);
    let container = |command: &str, mount_path: &str| {
        json!({
            "name": "a",
            "image": "hashicorp/consul",
            "args": command.split(' ').collect::<Vec<_>>(),
            "volumeMounts": [{"name": "data", "mountPath": mount_path}],
        })
    };
    let correct = &*format!("consul agent {SERVER} -config-file=/data/convene/agent.json");
    for (init_flags, init_mount, agent, expected) in [
        (SERVER, "/data", correct, None),
        (SERVER, "/data", "consul agent", NOT_LOADED),
        (
            SERVER,
            "/data",
            "agent -config-dir=/data/convene",
            NOT_LOADED,
        ),
        (
            SERVER,
            "/data",
            "consul agent -config-file=/var/convene/agent.json",
            NOT_LOADED,
        ),
        (
            SERVER,
            "/data",
            &correct.replace("/data/convene", "/data/a/convene"),
            NOT_LOADED,
        ),
        ("-data-dir=/data", "/data", correct, MISMATCH),
        ("-server -data-dir=/data/consul", "/data", correct, MISMATCH),
        // The same directory at another mount path.
        ("-server -data-dir=/mnt", "/mnt", correct, None),
        // The manifest alone does not reveal whether the commands match.
        ("-data-dir=/data -config-dir=/etc", "/data", correct, None),
        (SERVER, "/data", "consul agent $(FLAGS)", None),
        (SERVER, "/data", "consul agent -config-file=$(FILE)", None),
        (SERVER, "/data", "/start.sh", None),
    ] {
        let init = container(&format!("init -- consul agent {init_flags}"), init_mount);
        let mut containers = ["vault agent", "consul snapshot agent"]
            .map(|it| container(it, "/x"))
            .to_vec();
        containers.push(container(agent, "/data"));
        containers[2]["name"] = json!("consul");
        let pod = json!({"initContainers": [init], "containers": containers});
        let pod: PodSpec = serde_json::from_str(&pod.to_string()).unwrap();
        let read = Agent::read(&pod, agent_container(&pod, &[]).unwrap(), &[]);
        let mistake = config_not_loaded(&read).or(init_mismatch(&read));
        assert_eq!(
            mistake.map(|it| it.check),
            expected,
            "{init_flags} | {agent}"
        );
    }
}

#[test]
fn empty_list_of_hosts_is_not_a_source() {
    for (discover, expected) in [
        ("static:$(PEERS)", "joined"),
        ("static: ,", "joined"),
        ("static:;dns:a", "dns:a"),
        ("static:$UNKNOWN", "static:$UNKNOWN"),
    ] {
        let flag = format!("--discover={discover}");
        let command = [
            "convene",
            "run",
            &flag,
            "--",
            "consul",
            "agent",
            "-retry-join=joined",
        ];
        let fields = json!({"command": command, "env": [{"name": "PEERS"}]});
        let pod = pod(fields, json!([]));
        let agent = Agent::read(&pod, &pod.containers[0], &[]);
        assert_eq!(agent.sources(), [expected], "{discover}");
    }
}
