//! Tests when a starting server looks for the servers that may suspect it after a withdrawal.

use std::net::SocketAddr;
use std::sync::mpsc;
use support::fake_agent::{RUN_UNTIL_SIGTERM, SINGLE_SERVER, agent_with, fake};
use support::http::serve;
use support::mock_agent::healthy;
use support::wait::in_parallel;

const ACLS: &str = r#"-hcl=acl { enabled = true, default_policy = "deny" }"#;

#[test]
fn server_polls_its_members_only_if_it_has_a_token() {
    in_parallel(["token", ""], |token| {
        let mut server = fake(RUN_UNTIL_SIGTERM);
        let (sender, paths) = mpsc::channel();
        let responses = healthy(&server);
        serve(SocketAddr::new(server.ip, 8500), move |request| {
            sender.send(request.path.clone()).ok()?;
            Some((200, responses[&request.path].clone()))
        });
        server
            .set("CONVENE_WITHDRAW", "true")
            .set("CONSUL_HTTP_TOKEN", token);
        let command = agent_with(&server, &[ACLS, &format!("-client={}", server.ip)]);
        server.run(&SINGLE_SERVER, &command);
        let mut requested = Vec::new();
        server.until("the monitor's third poll", || {
            requested.extend(paths.try_iter());
            let polls = requested.iter().filter(|it| *it == "/v1/status/leader");
            (polls.count() >= 3).then_some(())
        });
        let polls_members = requested.iter().any(|it| it == "/v1/agent/members");
        assert_eq!(polls_members, !token.is_empty(), "{requested:?}");
    });
}
