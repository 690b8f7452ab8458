//! The limit with ACLs, and with an agent that runs as another user.

use super::*;
use reqwest::Method;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::process::Command;
use support::agent::{AgentApi, SharedToken};

const RECOVERY_TOKEN: &str = "99999999-2222-3333-4444-555555555555";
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

/// Starts the only server as root without `CAP_KILL`.
fn start_without_cap_kill(cluster: &mut Cluster) {
    cluster.kill_all();
    let server = &cluster.servers[0];
    let consul = server.file("consul").display().to_string();
    let mut agent = cluster.command(0);
    agent[1] = consul;
    let run = server.convene(["run", "--expect=1", "--"]);
    let variables = run.get_envs().map(|(name, value)| (name, value.unwrap()));
    let mut command = Command::new("setpriv");
    command.args(["--bounding-set=-kill", "--inh-caps=-kill"]);
    command.arg(run.get_program()).args(run.get_args());
    command.args(agent).env_clear().envs(variables);
    cluster.servers[0].spawn(command);
}

#[test]
#[ignore = "needs consul, root, setpriv"]
fn temporary_token_is_private_lifts_the_limit_without_a_signal_and_then_ends() {
    let mut cluster = Cluster::form(1, &json!({"acl": acls()}));
    cluster.kill_all();
    let server = &cluster.servers[0];
    // The other user may be unable to reach the original.
    fs::copy(consul_binary(), server.file("consul")).unwrap();
    let (data, copy) = (server.data.clone(), server.file("limit-copy"));
    let mut chown = Command::new("chown");
    support::command::run(chown.args(["-R", &NOBODY.to_string()]).arg(&data)).unwrap();
    cluster.use_entrypoint(&format!(
        "cp -p {} {}\nexec setpriv --reuid={NOBODY} --regid={NOBODY} --clear-groups \"$@\"",
        data.join(LIMIT_FILE).display(),
        copy.display()
    ));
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
