//! Tests that a server keeps the entries which it applies before its HTTP API is up.

use super::cluster::{start_with, three_formed};
use super::{ALONE, agent, fake};
use nix::sys::stat::Mode;
use nix::unistd::mkfifo;
use std::fs;
use std::net::TcpStream;
use support::skip::needs_consul;

#[test]
fn a_server_keeps_the_entries_that_arrive_before_its_api_is_up() {
    let Some(consul) = needs_consul("a_server_keeps_the_entries_that_arrive_before_its_api") else {
        return;
    };
    let ([first, mut second, mut last], options) = three_formed(&consul);
    let state = first.store_whole_state();
    last.assert_has(&state);
    last.kill();

    // Consul opens this file after its server port, and before its API. That waits for a reader.
    let pipe = last.file("pid");
    mkfifo(&pipe, Mode::S_IRWXU).unwrap();
    let pid_file = format!("-pid-file={}", pipe.display());
    start_with(&mut last, &consul, &options, &[&pid_file]);
    // Now each write needs the last server, and tells it that the write before is committed.
    second.kill();
    (0..3).for_each(|_| first.put("later", "x"));
    assert!(TcpStream::connect((last.ip, 8500)).is_err());
    fs::read(&pipe).unwrap();
    last.assert_has(&state);
}

#[test]
fn no_program_of_the_user_inherits_the_address_of_the_stand_in() {
    const USERS: &str = "http://127.0.0.1:1";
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
        server.set("CONSUL_HTTP_ADDR", USERS);
        let mut command = agent(&server);
        command.splice(..0, wrapper.map(str::to_owned));
        command.extend(flag.map(str::to_owned));
        assert_eq!(server.run_to_end(&ALONE, &command), 0);
        let output = server.output();
        let api = output.lines().find_map(|line| line.strip_prefix("API "));
        assert_eq!(
            api.unwrap() == USERS,
            keeps_variable,
            "{wrapper:?} {flag:?}"
        );
    }
}
