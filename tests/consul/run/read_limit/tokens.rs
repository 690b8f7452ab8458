//! The limit with ACLs, and with an agent that runs as another user.

use super::*;
use convene_consul::config::command::PERSIST_TOKENS;
use reqwest::Method;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::process::Command;
use support::agent::{AgentApi, SharedToken};

const RECOVERY_TOKEN: &str = "99999999-2222-3333-4444-555555555555";
const TOKENS: &str = "acl-tokens.json";
const RECORD: &str = "convene/forced-token-persistence";
const NOBODY: u32 = 65534;

fn with_token(server: &LocalServer, token: &str) -> AgentApi {
    AgentApi {
        token: SharedToken::new(token),
        ..server.agent()
    }
}

#[test]
#[ignore = "needs consul"]
fn token_of_a_hook_survives_the_reload_but_a_restart_only_with_persistence() {
    let mut cluster = Cluster::form(3, &json!({"acl": acls()}));
    // Whether a request without a token gets the agent's default token.
    let start_and_test = |cluster: &mut Cluster| {
        cluster.start(0);
        let server = &cluster.servers[1];
        server.until_logged("Ready");
        assert_eq!(triggers(server), ["Applied"]);
        with_token(server, "").read("/v1/kv/old").is_some()
    };
    for persists in [false, true] {
        let mut acl = acls();
        acl["enable_token_persistence"] = persists.into();
        acl["tokens"]["agent_recovery"] = RECOVERY_TOKEN.into();
        cluster.configure(1, &json!({"acl": acl}));
        cluster.hold_limit();
        let server = &cluster.servers[1];
        assert_eq!(server.json(LIMIT_FILE)["acl"], Value::Null);
        let body = json!({"Token": TOKEN}).to_string();
        let hook = with_token(server, RECOVERY_TOKEN);
        let response = hook.send(Method::PUT, "/v1/agent/token/default", &body);
        assert_eq!(response.unwrap().0, 200);
        assert!(start_and_test(&mut cluster));

        cluster.hold_limit();
        assert_eq!(start_and_test(&mut cluster), persists);
    }
}

fn set_default_token(server: &LocalServer) {
    let body = json!({"Token": TOKEN}).to_string();
    server.until("a default token", || {
        let agent = server.agent();
        let response = agent.send(Method::PUT, "/v1/agent/token/default", &body)?;
        (response.0 == 200).then_some(())
    });
}

fn has_default_token(server: &LocalServer) -> bool {
    server.until_key("old");
    with_token(server, "").read("/v1/kv/old").is_some()
}

fn until_file(server: &LocalServer, name: &str, exists: bool) {
    server.until(name, || {
        (server.data.join(name).exists() == exists).then_some(())
    });
}

fn restart(cluster: &mut Cluster) -> &LocalServer {
    cluster.kill_all();
    cluster.start(0);
    cluster.servers[0].until_logged("Ready");
    &cluster.servers[0]
}

#[test]
#[ignore = "needs consul"]
fn forced_persistence_ends_with_the_limit_unless_the_user_turns_it_on() {
    let mut cluster = Cluster::form(1, &json!({"acl": acls()}));
    let server = restart(&mut cluster);
    until_file(server, RECORD, true);
    for _ in 0..2 {
        set_default_token(server);
        until_file(server, TOKENS, false);
    }
    assert!(has_default_token(server));
    let response = server.agent().send(Method::PUT, "/v1/agent/reload", "");
    assert_eq!(response.unwrap().0, 200);
    assert!(!has_default_token(server));

    let mut acl = acls();
    acl["enable_token_persistence"] = true.into();
    cluster.configure(0, &json!({"acl": acl}));
    set_default_token(&cluster.servers[0]);
    until_file(&cluster.servers[0], RECORD, false);
    assert!(has_default_token(restart(&mut cluster)));
}

#[test]
#[ignore = "needs consul"]
fn file_from_before_the_start_does_not_override_the_config() {
    let mut acl = acls();
    acl["tokens"]["default"] = TOKEN.into();
    let mut cluster = Cluster::form(1, &json!({"acl": acl}));
    let revoked = json!({"default": RECOVERY_TOKEN}).to_string();
    fs::write(cluster.servers[0].data.join(TOKENS), revoked).unwrap();
    assert!(has_default_token(restart(&mut cluster)));
}

#[test]
#[ignore = "needs consul"]
fn record_does_not_outweigh_a_config_that_turns_persistence_on() {
    let mut acl = acls();
    acl["enable_token_persistence"] = true.into();
    let mut cluster = Cluster::form(1, &json!({"acl": acl}));
    set_default_token(&cluster.servers[0]);
    fs::write(cluster.servers[0].data.join(RECORD), "").unwrap();
    assert!(has_default_token(restart(&mut cluster)));
}

#[test]
#[ignore = "needs consul"]
fn tokens_stay_if_a_wrapper_turns_persistence_on() {
    let mut cluster = Cluster::form(1, &json!({"acl": acls()}));
    let file = cluster.servers[0].file("rendered").display().to_string();
    let setting = "acl { enable_token_persistence = true }";
    let render = format!("echo '{setting}' >{file}.hcl\nexec \"$@\" -config-file={file}.hcl");
    for script in [render, format!("exec \"$@\" '{PERSIST_TOKENS}'")] {
        cluster.use_entrypoint(&script);
        let server = restart(&mut cluster);
        set_default_token(server);
        let found = server.until("the check", || logged_values(server, "persistence").pop());
        assert_eq!(found, "Configured");
        assert!(!server.data.join(RECORD).exists());
        assert!(has_default_token(restart(&mut cluster)), "{script}");
        fs::remove_file(cluster.servers[0].data.join(TOKENS)).unwrap();
    }
}

#[test]
#[ignore = "needs consul"]
fn tokens_survive_a_start_without_acls_behind_a_wrapper() {
    let mut acl = acls();
    acl["enable_token_persistence"] = true.into();
    let config = json!({"acl": acl});
    let mut cluster = Cluster::form(1, &config);
    set_default_token(&cluster.servers[0]);
    cluster.use_wrapper("start.sh", "exec \"$@\"");
    cluster.configure(0, &json!({}));
    let server = restart(&mut cluster);
    assert!(server.data.join(TOKENS).exists());
    server.until("the check", || logged_values(server, "persistence").pop());
    assert!(!server.data.join(RECORD).exists());
    cluster.configure(0, &config);
    assert!(has_default_token(restart(&mut cluster)));
}

#[test]
#[ignore = "needs consul"]
fn tokens_stay_if_a_file_of_the_agent_is_unreadable() {
    let config = json!({"acl": acls()});
    let mut cluster = Cluster::form(1, &config);
    let server = restart(&mut cluster);
    until_file(server, RECORD, true);
    fs::write(server.file("user.json"), "{").unwrap();
    set_default_token(server);
    until_file(server, RECORD, false);
    assert_eq!(logged_values(server, "persistence"), ["Unknown"]);
    cluster.configure(0, &config);
    cluster.servers[0].set(VARIABLE, "false");
    assert!(restart(&mut cluster).data.join(TOKENS).exists());
}

#[test]
#[ignore = "needs consul"]
fn token_of_a_hook_survives_the_reload_if_only_a_wrapper_turns_acls_on() {
    let mut acl = acls();
    acl["tokens"]["agent_recovery"] = RECOVERY_TOKEN.into();
    let config = json!({"acl": acl});
    let mut cluster = Cluster::form(2, &config);
    let hidden = cluster.servers[1].file("acl.json");
    fs::write(&hidden, config.to_string()).unwrap();
    cluster.configure(1, &json!({}));
    let script = format!("exec \"$@\" -config-file={}", hidden.display());
    cluster.use_wrapper("start.sh", &script);
    // The hook replaces a file that an earlier version has left behind.
    fs::write(cluster.servers[1].data.join(TOKENS), "{}").unwrap();
    cluster.hold_limit();
    cluster.servers[1].token = RECOVERY_TOKEN;
    set_default_token(&cluster.servers[1]);
    cluster.servers[1].token = TOKEN;
    cluster.start(0);
    assert!(has_default_token(&cluster.servers[1]));
}

#[test]
#[ignore = "needs consul, strace"]
fn volume_that_refuses_chown_gets_the_limit() {
    let mut cluster = Cluster::form(1, &json!({"acl": acls()}));
    let strace = "strace -D -f -b execve -o /dev/null -e trace=fchown -e inject=fchown:error=EPERM";
    let agent = cluster.command(0);
    start_through(&mut cluster, strace, agent);
    cluster.servers[0].until_logged("Ready");
    assert_eq!(triggers(&cluster.servers[0]), ["Applied"]);
}

/// Restarts the only server, with `prefix` in front of convene.
fn start_through(cluster: &mut Cluster, prefix: &str, agent: Vec<String>) {
    cluster.kill_all();
    let run = cluster.servers[0].convene(["run", "--expect=1", "--"]);
    let variables = run.get_envs().map(|(name, value)| (name, value.unwrap()));
    let mut words = prefix.split(' ');
    let mut command = Command::new(words.next().unwrap());
    command
        .args(words)
        .arg(run.get_program())
        .args(run.get_args());
    command.args(agent).env_clear().envs(variables);
    cluster.servers[0].spawn(command);
}

/// Starts the only server as root without `CAP_KILL`.
fn start_without_cap_kill(cluster: &mut Cluster) {
    let mut agent = cluster.command(0);
    agent[1] = cluster.servers[0].file("consul").display().to_string();
    start_through(
        cluster,
        "setpriv --bounding-set=-kill --inh-caps=-kill",
        agent,
    );
}

#[test]
#[ignore = "needs consul, root, setpriv"]
fn temporary_token_is_private_lifts_the_limit_without_a_signal_and_then_ends() {
    for wrapper in ["docker-entrypoint.sh", "su-exec"] {
        switch_user_through(wrapper);
    }
}

fn switch_user_through(wrapper: &str) {
    let mut cluster = Cluster::form(1, &json!({"acl": acls()}));
    cluster.kill_all();
    let server = &cluster.servers[0];
    // The other user may be unable to reach the original.
    fs::copy(consul_binary(), server.file("consul")).unwrap();
    let (data, copy) = (server.data.clone(), server.file("limit-copy"));
    let mut chown = Command::new("chown");
    support::command::run(chown.args(["-R", &NOBODY.to_string()]).arg(&data)).unwrap();
    cluster.use_wrapper(
        wrapper,
        &format!(
            "cp -p {} {}\nexec setpriv --reuid={NOBODY} --regid={NOBODY} --clear-groups \"$@\"",
            data.join(LIMIT_FILE).display(),
            copy.display()
        ),
    );
    start_without_cap_kill(&mut cluster);
    let server = &cluster.servers[0];
    server.until_logged("Ready");
    assert_eq!(triggers(server), ["Applied"]);
    let metadata = fs::metadata(&copy).unwrap();
    assert_eq!((metadata.mode() & 0o777, metadata.uid()), (0o600, NOBODY));
    let limit: Value = serde_json::from_slice(&fs::read(&copy).unwrap()).unwrap();
    let token = limit["acl"]["tokens"]["agent_recovery"].as_str().unwrap();
    let status = with_token(server, token).status("/v1/agent/self");
    assert_eq!(status, Some(403));
    assert!(!server.output().contains(token));

    // Anyone may write to `raft/` now, so its owner may not be the agent's user.
    fs::set_permissions(data.join("raft"), PermissionsExt::from_mode(0o777)).unwrap();
    std::os::unix::fs::chown(data.join("raft"), Some(0), None).unwrap();
    start_without_cap_kill(&mut cluster);
    let server = &cluster.servers[0];
    server.until_logged("Ready");
    assert_eq!(logged_values(server, "obstacle"), ["NoReload"]);

    // With a signal the limit needs no token, but convene cannot read the applied index.
    cluster.kill_all();
    let mut command = cluster.command(0);
    command[1] = cluster.servers[0].file("consul").display().to_string();
    cluster.run(0, &command);
    cluster.servers[0].until_logged("Ready");
    assert_eq!(triggers(&cluster.servers[0]), ["Leader"]);
    assert!(
        !fs::read_to_string(&copy)
            .unwrap()
            .contains("agent_recovery")
    );
}

#[test]
#[ignore = "needs consul, root, setpriv"]
fn wrapper_that_now_drops_root_starts_on_a_volume_with_an_fs_group() {
    let mut cluster = Cluster::form(1, &json!({"acl": acls()}));
    cluster.kill_all();
    let server = &cluster.servers[0];
    let consul = server.file("consul");
    fs::copy(consul_binary(), &consul).unwrap();
    for (program, change) in [("chgrp", &*NOBODY.to_string()), ("chmod", "g+rwX")] {
        support::command::run(Command::new(program).args(["-R", change]).arg(&server.data))
            .unwrap();
    }
    let script = format!("exec setpriv --reuid={NOBODY} --regid={NOBODY} --clear-groups \"$@\"");
    cluster.use_wrapper("su-exec", &script);
    let mut command = cluster.command(0);
    command[1] = consul.display().to_string();
    cluster.run(0, &command);
    cluster.servers[0].until_logged("Ready");
    assert_eq!(triggers(&cluster.servers[0]), ["Leader"]);
}
