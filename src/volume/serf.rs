//! Serf's snapshot, the file in which an agent records the members that it has known.

use super::{DataDir, Error};
use convene_consul::serf_snapshot::{KnownMembers, SERF_SNAPSHOT_FILE, parse_serf_snapshot};
use std::fs;
use std::io;
use std::net::IpAddr;
use std::os::unix::fs::{MetadataExt, fchown};

const COPY: &str = "serf/local.snapshot.new";

impl DataDir {
    /// The members in the snapshot. Empty if it cannot be read.
    pub fn known_members(&self) -> KnownMembers {
        let content = fs::read(self.path.join(SERF_SNAPSHOT_FILE)).unwrap_or_default();
        parse_serf_snapshot(&String::from_utf8_lossy(&content))
    }

    /// The last address that the snapshot shows for this node. Unlike the state file, the snapshot
    /// is also updated while Consul runs without convene.
    pub fn last_gossip_address(&self, node_name: &str) -> Option<IpAddr> {
        self.known_members().get(node_name)?.last().copied()
    }

    /// Replaces the snapshot with a copy, so that the running agent's further writes go to the
    /// unlinked original. After a failure, the original is still in place.
    pub fn detach_serf_snapshot(&self) -> Result<(), Error> {
        let replace = || -> io::Result<()> {
            let (entry, copy_entry) = (self.resolve(SERF_SNAPSHOT_FILE)?, self.resolve(COPY)?);
            let mut original = entry.open_read_only()?;
            let mut copy = copy_entry.create()?;
            io::copy(&mut original, &mut copy)?;
            // Consul does not start unless it can write the file. The mode comes first, because
            // changing it takes another capability once the file belongs to someone else.
            let metadata = original.metadata()?;
            copy.set_permissions(metadata.permissions())?;
            fchown(&copy, Some(metadata.uid()), Some(metadata.gid()))?;
            copy.sync_all()?;
            copy_entry.rename(&entry)
        };
        replace()
            .inspect_err(|_| drop(self.delete_file(COPY)))
            .map_err(self.error("replace", SERF_SNAPSHOT_FILE))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::{File, Permissions};
    use std::io::Write;
    use std::os::unix::fs::{PermissionsExt, chown, symlink};

    const MEMBERS: &str = "alive: a 10.0.0.1:8301\nalive: a [fd00::2]:8301\n";

    fn with_snapshot() -> (tempfile::TempDir, DataDir) {
        let directory = tempfile::tempdir().unwrap();
        let data = DataDir::open(directory.path()).unwrap();
        data.write(SERF_SNAPSHOT_FILE, MEMBERS).unwrap();
        (directory, data)
    }

    #[test]
    fn last_address_is_that_of_the_last_line() {
        let (_directory, data) = with_snapshot();
        assert_eq!(data.last_gossip_address("a"), "fd00::2".parse().ok());
        assert_eq!(data.last_gossip_address("b"), None);
    }

    #[test]
    fn detached_snapshot_keeps_its_content_owner_and_mode() {
        let (_directory, data) = with_snapshot();
        let path = data.path.join(SERF_SNAPSHOT_FILE);
        fs::set_permissions(&path, Permissions::from_mode(0o640)).unwrap();
        if fs::metadata(&path).unwrap().uid() == 0 {
            chown(&path, Some(100), Some(1000)).unwrap();
        }
        let access = || fs::metadata(&path).map(|it| (it.uid(), it.gid(), it.mode()));
        let before = access().unwrap();
        let mut agents_file = File::options().append(true).open(&path).unwrap();
        data.detach_serf_snapshot().unwrap();
        agents_file.write_all(b"leave\n").unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), MEMBERS);
        assert_eq!(access().unwrap(), before);
    }

    #[test]
    fn failure_leaves_the_original_in_place() {
        let (_directory, data) = with_snapshot();
        let path = data.path.join(SERF_SNAPSHOT_FILE);
        let inode = fs::metadata(&path).unwrap().ino();
        fs::create_dir(data.path.join(COPY)).unwrap();
        assert!(data.detach_serf_snapshot().is_err());
        assert_eq!(fs::metadata(&path).unwrap().ino(), inode);

        fs::remove_dir(data.path.join(COPY)).unwrap();
        fs::rename(&path, data.path.join("target")).unwrap();
        symlink("../target", &path).unwrap();
        assert!(data.detach_serf_snapshot().is_err());
        assert!(path.is_symlink());
        assert_eq!(data.entries("serf").unwrap(), ["local.snapshot"]);
    }
}
