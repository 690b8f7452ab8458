//! The files of a directory `raft`, on a volume or within an archive.

use super::{Snapshot, log};
use crate::if_exists;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufReader, Read, Seek, SeekFrom, Take};
use std::path::{Path, PathBuf};

/// Each file by its path below the data directory, such as `raft/raft.db`.
#[derive(Debug, Default)]
pub struct Files(pub BTreeMap<PathBuf, Extent>);

/// Where the bytes of a file are.
#[derive(Debug)]
pub struct Extent {
    pub file: PathBuf,
    pub start: u64,
    pub length: u64,
}

impl Files {
    pub fn below(data_dir: &Path) -> io::Result<Self> {
        let mut files = BTreeMap::new();
        let mut directories = vec![PathBuf::from("raft")];
        while let Some(directory) = directories.pop() {
            let entries = if_exists(fs::read_dir(data_dir.join(&directory)))?;
            for entry in entries.into_iter().flatten() {
                let name = directory.join(entry?.file_name());
                let file = data_dir.join(&name);
                // A running agent deletes old files.
                let Some(metadata) = if_exists(fs::metadata(&file))? else {
                    continue;
                };
                if metadata.is_file() {
                    let extent = Extent {
                        file,
                        start: 0,
                        length: metadata.len(),
                    };
                    files.insert(name, extent);
                } else if name.starts_with("raft/wal") || name.starts_with("raft/snapshots") {
                    directories.push(name);
                }
            }
        }
        Ok(Self(files))
    }

    /// Passes on each entry of the log that Consul uses.
    pub(super) fn read_log(&self, note: &mut impl FnMut(log::Entry)) -> io::Result<()> {
        // Consul ignores a WAL beside `raft.db`, whatever its settings say (1.22.6).
        if let Some(database) = self.0.get(Path::new("raft/raft.db")) {
            log::read_database(&File::open(&database.file)?, database.start, note);
            return Ok(());
        }
        // The names of the segments begin with the index of their first entry.
        for (name, segment) in &self.0 {
            if name.starts_with("raft/wal") {
                log::read_segment(segment.open()?, note)?;
            }
        }
        Ok(())
    }

    /// Returns the snapshot that Consul loads, and its directory.
    pub(super) fn newest_snapshot(&self) -> Option<(&Path, Snapshot)> {
        self.0
            .iter()
            .filter(|(name, _)| name.ends_with("meta.json"))
            .filter_map(|(name, file)| {
                let meta = serde_json::from_reader(BufReader::new(file.open().ok()?)).ok()?;
                Some((name.parent()?, meta))
            })
            // Raft has not finished these.
            .filter(|(directory, _)| directory.extension().is_none_or(|end| end != "tmp"))
            .max_by_key(|(_, meta): &(_, Snapshot)| (meta.term, meta.index))
    }
}

impl Extent {
    pub(super) fn open(&self) -> io::Result<Take<File>> {
        let mut file = File::open(&self.file)?;
        file.seek(SeekFrom::Start(self.start))?;
        Ok(file.take(self.length))
    }
}
