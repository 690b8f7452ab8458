//! Files that only the agent may read.

use super::{DataDir, Error};
use nix::unistd::{Uid, geteuid};
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};

impl DataDir {
    /// Atomically writes a file that only `user` can read.
    pub fn write_for_user(&self, name: &str, text: &str, user: Uid) -> Result<(), Error> {
        self.create_parent(name)?;
        self.replace(name, text.as_bytes(), |file, _| {
            file.set_permissions(Permissions::from_mode(0o600))?;
            // Some volumes, such as an EFS access point, refuse every `chown`.
            if user == geteuid() {
                return Ok(());
            }
            fchown(file, Some(user.as_raw()), None)
        })
    }

    /// Returns the user that the agent runs as, judging by the owner of `raft/`. If others may write
    /// there too, as with `fsGroup`, that can be an earlier user. It must then also own the data
    /// directory, which the entrypoint of Consul's image gives to the agent's user. That proves
    /// nothing for root, which owns every new volume.
    pub fn raft_user(&self) -> Option<Uid> {
        let raft = fs::metadata(self.path.join("raft")).ok()?;
        let is_shared = raft.mode() & 0o022 != 0;
        let is_proven =
            !is_shared || raft.uid() != 0 && fs::metadata(&self.path).ok()?.uid() == raft.uid();
        is_proven.then(|| Uid::from_raw(raft.uid()))
    }
}
