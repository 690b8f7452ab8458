//! The commands that run in a server's Pod.

use super::{convene_command, exec, kubectl_line, quoted_json};
use convene_cluster::kubectl::quoted;
use convene_cluster::model::{Server, View};
use convene_consul::env_var;
use convene_consul::http::HTTP_PORT;
use convene_report::{Advice, to_private_file};
use serde_json::json;

/// Sends the JSON in `$0` to the catalog, for which the CLI has no command. The address is the
/// Pod's own agent, so its certificate need not be verified. As in the CLI, `CONSUL_HTTP_SSL`
/// overrides the address's scheme.
const DEREGISTER: &str = concat!(
    r#"url=${CONSUL_HTTP_ADDR:-127.0.0.1:8500}; "#,
    r#"case $CONSUL_HTTP_SSL in [1tT]*) url=https://${url#*://};; esac; "#,
    r#"sed "s/^/X-Consul-Token: /" "${CONSUL_HTTP_TOKEN_FILE:-/dev/null}" | curl -fsSk -H @- "#,
    r#"${CONSUL_CLIENT_CERT:+--cert $CONSUL_CLIENT_CERT --key $CONSUL_CLIENT_KEY} -X PUT -d "$0" "#,
    r#""$url/v1/catalog/deregister""#,
);

/// Returns the name of the most up-to-date server, or else of any reachable one, or else the
/// placeholder `POD`.
pub fn reachable_server(view: &View) -> &str {
    let server = view.most_current_server().or(view.agents().next());
    server.map_or("POD", |(server, _)| &server.name)
}

/// Returns the command that runs the Consul CLI in the Pod of a reachable server.
fn consul_cli(view: &View, arguments: &str) -> Advice {
    Advice::command(exec_consul(
        view,
        reachable_server(view),
        &format!("consul {arguments}"),
    ))
}

/// Like [`exec`], for a command that calls Consul's API. It gets the agent's address, and with ACLs
/// a management token on its standard input.
fn exec_consul(view: &View, server: &str, command: &str) -> String {
    let token = print_token(view);
    let mut variables = view
        .server(server)
        .map_or_default(|it| address_variables(view, it));
    variables.extend(
        token
            .as_ref()
            .map(|_| "CONSUL_HTTP_TOKEN_FILE=/dev/stdin".to_owned()),
    );
    let command = match variables[..] {
        [] => command.to_owned(),
        _ => format!("env {} {command}", variables.join(" ")),
    };
    match token {
        Some(token) => format!(
            "{token} | {}",
            exec(view, &format!("-i {server}"), &command)
        ),
        None => exec(view, server, &command),
    }
}

/// Returns the command that prints the management token: that of `consul-secure`, or else the
/// user's. `None` if Consul needs no token.
fn print_token(view: &View) -> Option<String> {
    if view.objects.consul_secure_pod.is_some() {
        let get = kubectl_line(
            view,
            "get secret consul-management-acl -o jsonpath='{.data.token}'",
        );
        return Some(format!("{get} | base64 -d"));
    }
    let command = match env_var("CONSUL_HTTP_TOKEN_FILE") {
        Some(file) => format!("cat {}", quoted(&file)),
        None => "printenv CONSUL_HTTP_TOKEN".to_owned(),
    };
    view.agents()
        .any(|(_, agent)| agent.needs_token())
        .then_some(command)
}

/// Returns the environment variables that lead the CLI to an agent with HTTPS or another port,
/// unless its container sets the address.
fn address_variables(view: &View, server: &Server) -> Vec<String> {
    const ADDRESS: &str = "CONSUL_HTTP_ADDR";
    let mut names = server
        .disk
        .get()
        .into_iter()
        .flat_map(|it| &it.container_env_names);
    if names.any(|name| name == ADDRESS) || view.objects.agent().variable(ADDRESS).is_some() {
        return Vec::new();
    }
    let port = server.settings.api_port;
    let Some(tls) = &server.settings.api_tls else {
        return Vec::from_iter((port != HTTP_PORT).then(|| format!("{ADDRESS}=127.0.0.1:{port}")));
    };
    let mut variables = vec![
        format!("{ADDRESS}=https://127.0.0.1:{port}"),
        "CONSUL_HTTP_SSL_VERIFY=false".to_owned(),
    ];
    for (name, file) in [("CERT", &tls.cert_file), ("KEY", &tls.key_file)] {
        variables.extend(
            file.iter()
                .map(|it| format!("CONSUL_CLIENT_{name}={}", quoted(&it.to_string_lossy()))),
        );
    }
    variables
}

/// Makes a server's own agent leave the cluster and exit.
pub fn leave(view: &View, server: &str) -> Advice {
    Advice::command(exec_consul(view, server, "consul leave"))
}

pub fn force_leave(view: &View, node_name: &str) -> Advice {
    consul_cli(view, &format!("force-leave {}", quoted(node_name)))
}

pub fn remove_peer(view: &View, id: &str) -> Advice {
    consul_cli(
        view,
        &format!("operator raft remove-peer -id={}", quoted(id)),
    )
}

pub fn set_autopilot_cleanup(view: &View, is_enabled: bool) -> Advice {
    consul_cli(
        view,
        &format!("operator autopilot set-config -cleanup-dead-servers={is_enabled}"),
    )
}

pub fn bootstrap_acls(view: &View) -> Advice {
    consul_cli(view, "acl bootstrap")
}

/// Deletes a node from the catalog. A running agent then registers again.
pub fn deregister(view: &View, node_name: &str) -> Advice {
    let body = quoted_json(&json!({"Node": node_name}));
    Advice::command(exec_consul(
        view,
        reachable_server(view),
        &format!("sh -c '{DEREGISTER}' {body}"),
    ))
}

/// Downloads a server's own copy of the KV store.
pub fn export_keys(view: &View, server: &str) -> Advice {
    let export = exec_consul(view, server, "consul kv export -stale");
    Advice::command(to_private_file(&export, &format!("{server}-keys.json")))
}

/// Downloads a server's Raft directory, and verifies that the archive is complete.
pub fn download_raft_data(view: &View, server: &str) -> Advice {
    let tar = format!("tar c -h -C {} raft", quoted(&view.objects.data_path()));
    Advice::command(format!(
        "{} && tar tf {server}.tar >/dev/null",
        to_private_file(&exec(view, server, &tar), &format!("{server}.tar"))
    ))
}

pub fn remove_file(view: &View, server: &str, path: &str) -> Advice {
    Advice::command(exec(view, server, &format!("rm {}", quoted(path))))
}

/// Makes an agent read its config and certificates again. Unlike `consul reload`, the signal needs
/// neither a token nor a valid certificate.
pub fn reload(view: &View, server: &str) -> Advice {
    Advice::command(exec(view, server, "sh -c 'kill -HUP $(pidof consul)'"))
}

/// Creates the token in the Pod's token file again, after prompting for a management token.
pub fn recreate_server_token(view: &View) -> Advice {
    let create = "read -rsp \"management token: \" CONSUL_HTTP_TOKEN; export CONSUL_HTTP_TOKEN; \
                  file=$CONSUL_HTTP_TOKEN_FILE; unset CONSUL_HTTP_TOKEN_FILE; consul acl token \
                  create -policy-name=consul-server -secret=\"$(cat \"$file\")\" >/dev/null";
    Advice::command(exec(
        view,
        &format!("-it {}", reachable_server(view)),
        &format!("sh -c '{create}'"),
    ))
}

/// Renames a server's keyring files. Its next start creates new ones from the configured key.
pub fn move_keyring_aside(view: &View, server: &Server) -> Advice {
    let script = r#"for file in "$0"/serf/*.keyring; do mv "$file" "$file.old"; done"#;
    let data_dir = quoted(server.settings.data_path());
    Advice::command(exec(
        view,
        &server.name,
        &format!("sh -ec '{script}' {data_dir}"),
    ))
}

/// Makes all agents use the gossip key in the chart's Secret.
pub fn use_stored_gossip_key(view: &View) -> Advice {
    // A stale key can be what keeps a server unready.
    Advice::command(convene_command(
        view,
        "rotate gossip-key --from-secret --force",
    ))
}

#[cfg(test)]
mod tests {
    use super::DEREGISTER;
    use std::process::Command;

    #[test]
    fn deregistration_uses_the_scheme_of_the_cli() {
        for (address, ssl, expected) in [
            ("", "", "127.0.0.1:8500"),
            ("localhost:8501", "true", "https://localhost:8501"),
            ("http://localhost:8501", "1", "https://localhost:8501"),
            ("https://localhost:8501", "false", "https://localhost:8501"),
            ("localhost:8500", "false", "localhost:8500"),
        ] {
            let script = format!(r#"curl() {{ for url; do :; done; echo "$url"; }}; {DEREGISTER}"#);
            let output = Command::new("sh")
                .args(["-c", &script])
                .envs([("CONSUL_HTTP_ADDR", address), ("CONSUL_HTTP_SSL", ssl)])
                .output();
            let url = String::from_utf8(output.unwrap().stdout).unwrap();
            assert_eq!(url, format!("{expected}/v1/catalog/deregister\n"));
        }
    }
}
