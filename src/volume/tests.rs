use super::*;
use std::os::unix::fs::symlink;

#[test]
fn archive_keeps_the_state_file_in_place() {
    let directory = tempfile::tempdir().unwrap();
    let data = DataDir::open(directory.path()).unwrap();
    assert!(!data.has_raft_log().unwrap());
    for (file, text) in [("raft/raft.db", "data"), ("node-id", "ID\n"), (STATE, "{}")] {
        data.write(file, text).unwrap();
    }
    assert!(data.has_raft_log().unwrap());
    assert_eq!(data.node_id().unwrap().as_deref(), Some("id"));
    let archive = data.archive(&ALL_STATE).unwrap();
    assert!(archive.join("raft/raft.db").is_file() && archive.join("node-id").is_file());
    assert!(!data.has_raft_log().unwrap() && data.node_id().unwrap().is_none());
    assert!(data.state().unwrap().is_some());
}

#[test]
fn repeated_archive_overwrites_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let data = DataDir::open(directory.path()).unwrap();
    let archives = ["a", "b", "c"].map(|id| {
        data.write(NODE_ID, id).unwrap();
        data.archive(&ALL_STATE).unwrap()
    });
    let ids = archives.map(|archive| fs::read_to_string(archive.join(NODE_ID)).unwrap());
    assert_eq!(ids, ["a", "b", "c"]);
}

#[test]
fn files_inherit_write_permissions_of_the_data_directory() {
    let directory = tempfile::tempdir().unwrap();
    let data = DataDir::open(directory.path()).unwrap();
    for (data_dir_mode, directory_mode, file_mode) in
        [(0o2775, 0o2775, 0o664), (0o700, 0o755, 0o644)]
    {
        fs::set_permissions(directory.path(), Permissions::from_mode(data_dir_mode)).unwrap();
        data.write("convene/archive/file", &data_dir_mode.to_string())
            .unwrap();
        let mode_of =
            |name: &str| fs::metadata(directory.path().join(name)).unwrap().mode() & 0o7777;
        let modes = ["convene", "convene/archive", "convene/archive/file"].map(mode_of);
        assert_eq!(modes, [directory_mode, directory_mode, file_mode]);
        fs::remove_dir_all(directory.path().join("convene")).unwrap();
    }
}

#[test]
fn lock_is_exclusive() {
    let directory = tempfile::tempdir().unwrap();
    let data = DataDir::open(directory.path()).unwrap();
    let lock = data.try_lock().unwrap();
    assert!(lock.is_some() && data.try_lock().unwrap().is_none());
    drop(lock);
    assert!(data.try_lock().unwrap().is_some());
}

#[test]
fn missing_data_directory_is_an_error_until_created() {
    let path = tempfile::tempdir().unwrap().path().join("missing");
    assert!(DataDir::open(&path).is_err());
    create(&path, false).unwrap();
    assert!(DataDir::open(&path).unwrap().state().unwrap().is_none());
}

#[test]
fn archive_moves_consul_files_and_leaves_user_files() {
    let directory = tempfile::tempdir().unwrap();
    let data = DataDir::open(directory.path()).unwrap();
    let consul_files = [
        "raft/peers.info",
        "node-id",
        "serf/local.keyring",
        "services/configs/a",
        "checks/state/a",
        "acl-tokens.json",
        "auto-config.json",
        "server_metadata.json",
        "checkpoint-signature",
    ];
    let user_files = [
        "config/a.json",
        "tls/ca.pem",
        "backup.snap",
        "raft.old/raft.db",
    ];
    for name in consul_files.iter().chain(&user_files) {
        data.write(name, "content").unwrap();
    }
    let archive = data.archive(&ALL_STATE).unwrap();
    let exists_in_data_and_archive =
        |name: &str| (data.path.join(name).exists(), archive.join(name).exists());
    for name in consul_files {
        assert_eq!(exists_in_data_and_archive(name), (false, true), "{name}");
    }
    for name in user_files {
        assert_eq!(exists_in_data_and_archive(name), (true, false), "{name}");
    }
}

/// The path, content, mode, owner and modification time of everything below `path`.
fn list_tree(path: &Path) -> Vec<String> {
    let metadata = fs::metadata(path).unwrap();
    let details = (
        metadata.mode(),
        metadata.uid(),
        metadata.modified().unwrap(),
    );
    let mut lines = vec![format!("{path:?} {details:?} {:?}", fs::read(path).ok())];
    for entry in fs::read_dir(path).into_iter().flatten() {
        lines.extend(list_tree(&entry.unwrap().path()));
    }
    lines.sort();
    lines
}

#[test]
fn no_write_or_delete_follows_a_symlink() {
    type Operation = fn(&DataDir) -> bool;
    // The operation's name, the symlink in the data directory, its target in a directory outside
    // (empty for that directory itself), the operation, and whether it succeeds.
    #[rustfmt::skip]
    let cases: &[(&str, &str, &str, Operation, bool)] = &[
        ("lock", LOCK, "file", |data| matches!(data.try_lock(), Ok(Some(_))), true),
        ("lock", LOCK, "missing", |data| matches!(data.try_lock(), Ok(Some(_))), true),
        ("check the disk", DISK_CHECK, "file", |data| data.check_disk().is_ok(), true),
        ("write without fsync", LOG_APPLIED, "file", |data| data.write_without_fsync(LOG_APPLIED, "a").is_ok(), true),
        ("write", "node-id", "file", |data| data.write(NODE_ID, "a").is_ok(), true),
        ("write", "node-id.new", "file", |data| data.write(NODE_ID, "a").is_ok(), true),
        ("create", "a.snap", "file", |data| data.create_private("a.snap").is_ok(), true),
        ("touch", STATE, "file", |data| { data.touch_state(); true }, true),
        ("delete a directory", "serf", "", |data| data.delete_directory("serf").is_ok(), true),
        ("archive", "serf", "", |data| data.archive(&ALL_STATE).is_ok(), true),
        ("copy the log", LOG_COPY, "", |data| data.copy_raft_data(LOG_COPY).is_ok(), true),
        ("archive", ARCHIVE, "", |data| data.archive(&ALL_STATE).is_ok(), false),
        ("copy to the archive", ARCHIVE, "", |data| data.copy_raft_to_archive().is_ok(), false),
        ("lock", DIRECTORY, "", |data| data.try_lock().is_ok(), false),
        ("write", DIRECTORY, "", |data| data.write(STATE, "a").is_ok(), false),
        ("check the disk", DIRECTORY, "", |data| data.check_disk().is_ok(), false),
        ("delete a file", DIRECTORY, "", |data| data.delete_file("convene/file").is_ok(), false),
        ("delete a directory", DIRECTORY, "", |data| data.delete_directory("convene/directory").is_ok(), false),
        ("rename", DIRECTORY, "", |data| data.rename("convene/file", "file").is_ok(), false),
    ];
    for (name, link, target, operation, succeeds) in cases {
        let case = format!("{name}, with {link} linked to outside/{target}");
        let (inside, outside) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        fs::create_dir(outside.path().join("directory")).unwrap();
        let file = File::create(outside.path().join("file")).unwrap();
        file.set_permissions(Permissions::from_mode(0o600)).unwrap();
        file.set_modified(UNIX_EPOCH).unwrap();
        let data = DataDir::open(inside.path()).unwrap();
        data.write("raft/raft.db", "log").unwrap();
        let link = data.path.join(link);
        fs::create_dir_all(link.parent().unwrap()).unwrap();
        symlink(outside.path().join(target), link).unwrap();

        let before = list_tree(outside.path());
        assert_eq!(operation(&data), *succeeds, "{case}");
        assert_eq!(list_tree(outside.path()), before, "{case}");
    }
}

#[test]
fn data_directory_and_raft_directory_may_be_symlinks() {
    let root = tempfile::tempdir().unwrap();
    let [real_data_dir, link, raft_disk] =
        ["real", "link", "disk"].map(|name| root.path().join(name));
    fs::create_dir(&real_data_dir).unwrap();
    fs::create_dir(&raft_disk).unwrap();
    fs::set_permissions(&raft_disk, Permissions::from_mode(0o700)).unwrap();
    symlink(&real_data_dir, &link).unwrap();
    symlink(&raft_disk, real_data_dir.join("raft")).unwrap();
    let data = DataDir::open(&link).unwrap();
    assert!(!data.has_nonempty_raft_dir().unwrap());

    data.write(PEERS_JSON, "peers").unwrap();
    data.rename(PEERS_JSON, CANCELLED_PEERS_JSON).unwrap();
    assert!(raft_disk.join("peers.json.void").is_file() && data.has_nonempty_raft_dir().unwrap());
    let copy = data.copy_raft_to_archive().unwrap();
    assert!(!copy.join("raft").is_symlink() && copy.join(CANCELLED_PEERS_JSON).is_file());
    assert!(data.delete_file(CANCELLED_PEERS_JSON).unwrap());
    assert_eq!(fs::metadata(&raft_disk).unwrap().mode() & 0o777, 0o700);
}

#[test]
fn each_fix_follows_only_its_own_error() {
    use std::io::ErrorKind::{PermissionDenied, ReadOnlyFilesystem, StorageFull};
    for kind in [PermissionDenied, ReadOnlyFilesystem, StorageFull] {
        let failure = Failure::from(Error {
            action: "read",
            path: "node-id".into(),
            cause: kind.into(),
        });
        assert_eq!(failure.reason, Reason::DataDirUnusable);
        assert_eq!(
            failure.message.contains("runAsUser"),
            kind == PermissionDenied
        );
        assert_eq!(
            failure.message.contains("readOnly"),
            kind == ReadOnlyFilesystem
        );
    }
}

/// A symlink loop is unreadable even for root.
#[test]
fn unreadable_raft_file_is_named_with_the_user() {
    use convene_consul::raft_files::{LogStore, RaftFiles, Replay};
    for name in ["raft/raft.db", "raft/wal/wal-meta.db"] {
        let directory = tempfile::tempdir().unwrap();
        let data = DataDir::open(directory.path()).unwrap();
        data.create_directory("raft/wal").unwrap();
        std::os::unix::fs::symlink(data.path.join(name), data.path.join(name)).unwrap();
        for error in [
            data.read_raft(Replay::read).err(),
            data.read_raft(RaftFiles::read).err(),
            data.read_raft(LogStore::open).err(),
            data.copy_raft_data(LOG_COPY).err(),
        ] {
            let message = Failure::from(error.unwrap()).message;
            let user = format!("user {}", geteuid());
            assert!(
                message.contains(name) && message.contains(&user),
                "{message}"
            );
        }
    }
}

#[test]
fn empty_log_is_readable_only_by_those_who_may_write_the_raft_directory() {
    for (directory_mode, expected) in [(0o755, 0o600), (0o2775, 0o660)] {
        let directory = tempfile::tempdir().unwrap();
        let data = DataDir::open(directory.path()).unwrap();
        let raft = data.path.join("raft");
        fs::create_dir(&raft).unwrap();
        fs::set_permissions(&raft, Permissions::from_mode(directory_mode)).unwrap();
        data.create_empty_log(1).unwrap();
        let mode = fs::metadata(raft.join("raft.db")).unwrap().mode();
        assert_eq!(mode & 0o7777, expected);
    }
}
