//! Tests `convene install`, which copies the binary into a directory.

use std::fs;
use support::server::Server;

#[test]
fn the_program_is_copied_and_runs() {
    let mut server = Server::new("init");
    fs::write(server.data.join("convene"), "an older version").unwrap();
    server.spawn(server.convene(["install", &server.data.display().to_string()]));
    assert_eq!(server.end(), 0);
    server.spawn({
        let mut copy = std::process::Command::new(server.data.join("convene"));
        copy.arg("--version");
        copy
    });
    assert_eq!(server.end(), 0);
    assert_eq!(fs::read_dir(&server.data).unwrap().count(), 1);
}

#[test]
fn nothing_can_be_installed_into_a_missing_directory() {
    let mut server = Server::new("init");
    server.spawn(server.convene(["install", "/does/not/exist"]));
    assert_eq!(server.end(), 73);
    server.until_logged("VolumeNotWritable");
}
