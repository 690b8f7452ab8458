//! Lists and verifies the snapshots on a volume.

use super::SnapshotMeta;
use crate::{LogPosition, if_exists};
use crc::{CRC_64_XZ, Crc};
use data_encoding::BASE64;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};

/// The checksum that Go calls `crc64.ECMA`.
static CRC_64: Crc<u64> = Crc::<u64>::new(&CRC_64_XZ);

/// A complete snapshot in `raft/snapshots`.
pub struct Snapshot {
    /// The name of its directory.
    pub name: String,
    /// The position of the last log entry that it covers.
    pub position: LogPosition,
    directory: PathBuf,
    crc: Option<String>,
}

/// Where convene keeps a snapshot that it has moved out of `raft/snapshots`.
pub const MOVED_SNAPSHOT: &str = "convene/moved-snapshot";

/// The snapshot in [`MOVED_SNAPSHOT`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MovedSnapshot {
    /// The name that its directory must have in `raft/snapshots`. It is safe in a shell command.
    name: String,
    pub position: LogPosition,
}

impl MovedSnapshot {
    /// Parses the snapshot's `meta.json`. `None` if Raft could not use the snapshot.
    pub fn parse(meta: &[u8]) -> Option<Self> {
        let meta: SnapshotMeta = serde_json::from_slice(meta).ok()?;
        let is_valid =
            |id: &String| !id.is_empty() && id.bytes().all(|it| it.is_ascii_digit() || it == b'-');
        Some(Self {
            name: meta.id.filter(is_valid)?,
            position: (meta.term, meta.index),
        })
    }

    /// Returns the operator's choices if a recovery from data that ends at `data` would lose the
    /// writes in this snapshot. convene never chooses, because the snapshot may be the backup of an
    /// interrupted restore. `data_dir` is the path to use in the commands.
    pub fn choices_if_newer(&self, data: Option<LogPosition>, data_dir: &str) -> Option<String> {
        let Self {
            name,
            position: (term, index),
        } = self;
        (Some(self.position) > data).then(|| {
            format!(
                "move the snapshot in {MOVED_SNAPSHOT} back, or delete it. It ends at term {term} \
                 and index {index}, so it has writes that the recovery would lose. If it came from \
                 the leader, run in the server's container: mv {data_dir}/{MOVED_SNAPSHOT} \
                 {data_dir}/raft/snapshots/{name}. Only if it is the backup of an interrupted \
                 restore, run: rm -r {data_dir}/{MOVED_SNAPSHOT}"
            )
        })
    }
}

impl Snapshot {
    /// Lists the complete snapshots in the order in which Raft tries to load them, newest first.
    ///
    /// # Errors
    /// Fails if any snapshot's metadata is unreadable, because the order is then unknown.
    pub fn list(data_dir: &Path) -> io::Result<Vec<Self>> {
        let mut snapshots = Vec::new();
        let entries = if_exists(fs::read_dir(data_dir.join("raft/snapshots")))?;
        for entry in entries.into_iter().flatten() {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.ends_with(".tmp") || name == "lost+found" || !entry.file_type()?.is_dir() {
                continue;
            }
            let directory = entry.path();
            // Raft skips a directory without metadata, such as one that it has partly deleted.
            let Some(meta) = if_exists(fs::read(directory.join("meta.json")))? else {
                continue;
            };
            let meta: SnapshotMeta = serde_json::from_slice(&meta)?;
            snapshots.push(Self {
                name,
                position: (meta.term, meta.index),
                directory,
                crc: meta.crc,
            });
        }
        snapshots.sort_by(|a, b| (b.position, &b.name).cmp(&(a.position, &a.name)));
        Ok(snapshots)
    }

    /// Whether the data is readable and matches its checksum. Reads the whole snapshot.
    pub fn is_intact(&self) -> bool {
        self.checksum()
            .is_ok_and(|actual| self.crc.as_ref() == Some(&actual))
    }

    fn checksum(&self) -> io::Result<String> {
        let mut file = BufReader::new(File::open(self.directory.join("state.bin"))?);
        let mut digest = CRC_64.digest();
        loop {
            let buffer = file.fill_buf()?;
            let length = buffer.len();
            if length == 0 {
                return Ok(BASE64.encode(&digest.finalize().to_be_bytes()));
            }
            digest.update(buffer);
            file.consume(length);
        }
    }
}
