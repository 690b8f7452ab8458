//! Tests the generated CA.

use convene_controllers::secrets::ca;
use std::fs;
use std::process::Command;
use std::time::SystemTime;
use support::command::{consul_binary, run};

/// A user may go back to `secure.sh`, or sign certificates with the Consul CLI.
#[test]
#[ignore = "needs consul"]
fn consul_cli_can_sign_with_a_generated_ca() {
    let consul = consul_binary();
    let directory = tempfile::tempdir().unwrap();
    let new = ca::create(SystemTime::now()).unwrap();
    for (name, text) in [("a.pem", &new.certificate), ("a-key.pem", &new.key)] {
        fs::write(directory.path().join(name), text).unwrap();
    }
    let arguments = "tls cert create -server -ca=a.pem -key=a-key.pem";
    let mut command = Command::new(consul);
    run(command.args(arguments.split(' ')).current_dir(&directory)).unwrap();
}
