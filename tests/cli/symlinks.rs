//! Tests that commands leave the user's files and the targets of symlinks alone.

use std::fs;
use std::os::unix::fs::symlink;
use support::command::run;
use support::fake_agent::{SINGLE_SERVER, agent, fake};
use support::subcommands::init;

#[test]
fn first_start_keeps_a_symlinked_raft_directory() {
    let mut server = fake("");
    let (link, disk) = (server.data.join("raft"), server.file("disk"));
    fs::create_dir(&disk).unwrap();
    symlink(&disk, &link).unwrap();
    let command = agent(&server);
    assert_eq!(init(&mut server, &SINGLE_SERVER, &command), 0);
    assert_eq!(fs::read_link(link).unwrap(), disk);
    assert_eq!(server.count("DataArchived"), 0);
}

#[test]
fn install_does_not_write_through_a_symlink() {
    let server = fake("");
    let other = server.file("other");
    fs::write(&other, "unchanged").unwrap();
    symlink(&other, server.data.join("convene")).unwrap();
    run(server.convene(["install"]).arg(&server.data)).unwrap();
    assert!(fs::read(other).unwrap() == b"unchanged");
    assert!(!server.data.join("convene").is_symlink());
}
