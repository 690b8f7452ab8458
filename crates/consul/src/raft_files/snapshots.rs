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
