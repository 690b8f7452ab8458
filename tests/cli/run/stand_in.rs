//! Tests when convene points the agent's `CONSUL_HTTP_ADDR` at its stand-in API, a temporary
//! substitute for the agent's HTTP API during startup.

use support::fake_agent::{SINGLE_SERVER, agent, fake};

#[test]
fn user_programs_do_not_inherit_the_stand_in_address() {
    const USER_ADDRESS: &str = "http://127.0.0.1:1";
    for (wrapper, flag, keeps_variable) in [
        (None, None, false),
        (Some("docker-entrypoint.sh"), None, false),
        (Some("env"), None, true),
        (None, Some("-enable-script-checks"), true),
        (None, Some("-enable-local-script-checks"), true),
        (None, Some("-hcl=disable_remote_exec = false"), true),
        (
            None,
            Some(r#"-hcl=watches = [{type = "nodes", args = ["true"]}]"#),
            true,
        ),
        (None, Some("-config-file=/missing.hcl"), true),
    ] {
        let mut server = fake(r#"echo "API $CONSUL_HTTP_ADDR""#);
        server.set("CONSUL_HTTP_ADDR", USER_ADDRESS);
        let mut command = agent(&server);
        command.splice(..0, wrapper.map(str::to_owned));
        command.extend(flag.map(str::to_owned));
        assert_eq!(server.run_to_exit(&SINGLE_SERVER, &command), 0);
        let output = server.output();
        let api = output.lines().find_map(|line| line.strip_prefix("API "));
        assert_eq!(
            api.unwrap() == USER_ADDRESS,
            keeps_variable,
            "{wrapper:?} {flag:?}"
        );
    }
}
