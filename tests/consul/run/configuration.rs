//! Tests that convene keeps the user's config, and starts the agent unchanged if it cannot read it.

use std::fs;
use support::command::consul_binary;
use support::fake_agent::{SINGLE_SERVER, run_unshared};
use support::local_cluster::until_voters;
use support::server::LocalServer;

#[test]
#[ignore = "needs consul, root, unshare"]
fn retry_join_name_is_resolved_through_the_hosts_file() {
    let consul = consul_binary();
    let (mut old, mut new) = (LocalServer::new("old"), LocalServer::new("new"));
    old.run(&SINGLE_SERVER, &old.consul(&consul, &["-server"]));
    until_voters(&old, 1);
    fs::write(
        new.file("hosts"),
        format!("127.0.0.1 localhost\n{} old-consul\n", old.ip),
    )
    .unwrap();
    let script = format!(
        r#"mount --bind {} /etc/hosts && exec "$@""#,
        new.file("hosts").display()
    );
    let flags = ["-server", "-bootstrap-expect=1", "-retry-join=old-consul"];
    let command = new.consul(&consul, &flags);
    run_unshared(&mut new, &["-m", "sh", "-c", &script, "sh"], &[], &command);
    until_voters(&old, 2);
}
