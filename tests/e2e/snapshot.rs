//! The steps with which other tests run `convene snapshot` on their servers.

use reqwest::Method;
use support::namespace::TestNamespace;
use support::namespace::doc_commands::block;
use support::whole_state::{Acls, WholeState};

pub const HEADING: &str = "Save or restore a snapshot manually";

/// Returns the guide's command for `save` or `restore`.
pub fn command(verb: &str) -> String {
    block("backups.md", HEADING, &format!("convene snapshot {verb}"))
}

/// Saves a snapshot, writes a key, and asserts that a restore undoes only that write, and that the
/// printed command brings it back. With ACLs, it gets the token as the error message advises.
pub fn save_and_restore(servers: &TestNamespace, state: &WholeState, acls: Acls) {
    let export = match acls {
        Acls::On => advised_export(servers),
        Acls::Off => String::new(),
    };
    servers.sh(&format!("{export}\n{}", command("save")));
    servers.sh("consul snapshot inspect backup.snap");
    servers.request_any(Method::PUT, "/v1/kv/after-snapshot", "x");

    let preview = command("restore").replace(" --yes", "");
    servers.sh(&format!("{export}\n{} || [ $? = 1 ]", preview.trim()));
    servers.request_any(Method::GET, "/v1/kv/after-snapshot", "");

    let output = servers.sh(&format!("{export}\n{}", command("restore")));
    let undo = output.lines().find(|line| line.contains(" --yes")).unwrap();
    servers.sh(&format!("{export}\n{undo}"));
    servers.request_any(Method::GET, "/v1/kv/after-snapshot?consistent", "");
    servers.wait_for_cluster(3);

    servers.sh(&format!("{export}\n{}", command("restore")));
    for agent in servers.agents() {
        servers.wait_for("the restored data", || {
            agent.status("/v1/kv/after-snapshot?stale") == Some(404)
        });
    }
    servers.wait_for_cluster(3);
    servers.assert_whole_state(state);
}

/// Saves without a token, and returns the command in the error message that exports one.
fn advised_export(servers: &TestNamespace) -> String {
    let error = servers.run_script(&command("save"), &[]).unwrap_err();
    let export = error.split('`').find(|code| code.starts_with("export "));
    export.expect(&error).to_owned()
}
