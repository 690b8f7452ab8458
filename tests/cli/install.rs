//! Tests `convene install`, which copies the binary into a directory.

use std::fs;
use support::server::LocalServer;

#[test]
fn installs_a_working_binary() {
    let mut server = LocalServer::new("init");
    fs::write(server.data.join("convene"), "an older version").unwrap();
    server.spawn(server.convene(["install", &server.data.display().to_string()]));
    assert_eq!(server.wait_for_exit(), 0);
    server.spawn({
        let mut copy = std::process::Command::new(server.data.join("convene"));
        copy.arg("--version");
        copy
    });
    assert_eq!(server.wait_for_exit(), 0);
    assert_eq!(fs::read_dir(&server.data).unwrap().count(), 1);
}

#[test]
fn install_into_a_missing_directory_fails() {
    let mut server = LocalServer::new("init");
    server.spawn(server.convene(["install", "/does/not/exist"]));
    assert_eq!(server.wait_for_exit(), 73);
    server.until_logged("VolumeNotWritable");
}
