//! Tests `convene check` with a real agent.

use std::process::Command;
use support::command::consul_binary;
use support::server::LocalServer;

/// `kubectl exec POD -- convene check live` runs without any of the agent's flags.
#[test]
#[ignore = "needs consul, root, unshare"]
fn finds_the_agent_in_the_same_container() {
    let consul = consul_binary();
    let convene = env!("CARGO_BIN_EXE_convene");
    for start in ["", "$CONVENE run --expect=1 --discover=static:127.0.0.1 --"] {
        let mut server = LocalServer::new("consul-server-0");
        let command = server.consul(
            &consul,
            &["-server", "-bootstrap-expect=1", "-http-port=9500"],
        );
        let script = format!(
            "{start} {} >/dev/null 2>&1 & until $CONVENE check joined; do sleep 0.1; done",
            command.join(" ")
        );
        let mut unshare = Command::new("unshare");
        unshare
            .args(["-pf", "--mount-proc", "--kill-child", "sh", "-c", &script])
            .env("CONVENE", convene)
            .env_remove("CONVENE_DATA_DIR");
        server.spawn(unshare);
        assert_eq!(server.wait_for_exit(), 0, "{start}");
    }
}
