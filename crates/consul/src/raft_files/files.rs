//! Locates the files of a `raft` directory, either on a volume or inside an archive.

use super::{SnapshotMeta, bolt, log, wal};
use crate::if_exists;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufReader, Read, Seek, SeekFrom, Take};
use std::path::{Path, PathBuf};

/// The file of the BoltDB log store, relative to the data directory.
pub(super) const BOLT_DB: &str = "raft/raft.db";

/// The Raft files, keyed by their path relative to the data directory, such as `raft/raft.db`.
#[derive(Debug, Default)]
pub struct Files(pub BTreeMap<PathBuf, ByteRange>);

/// A byte range on disk: either a whole file, or one entry of an archive.
#[derive(Debug)]
pub struct ByteRange {
    pub file: PathBuf,
    pub start: u64,
    pub length: u64,
}

impl Files {
    /// Lists the Raft files in `data_dir`.
    pub fn in_data_dir(data_dir: &Path) -> io::Result<Self> {
        let mut files = BTreeMap::new();
        let mut directories = vec![PathBuf::from("raft")];
        while let Some(directory) = directories.pop() {
            let entries = if_exists(fs::read_dir(data_dir.join(&directory)));
            let entries = entries.map_err(in_file(&directory))?;
            for entry in entries.into_iter().flatten() {
                let name = directory.join(entry?.file_name());
                let file = data_dir.join(&name);
                // Skip a file that a running agent has deleted since the directory was listed.
                let Some(metadata) = if_exists(fs::metadata(&file)).map_err(in_file(&name))? else {
                    continue;
                };
                if metadata.is_file() {
                    let range = ByteRange {
                        file,
                        start: 0,
                        length: metadata.len(),
                    };
                    files.insert(name, range);
                } else if name.starts_with("raft/wal") || name.starts_with("raft/snapshots") {
                    directories.push(name);
                }
            }
        }
        Ok(Self(files))
    }

    /// Calls `visit` for each entry in the log store that Consul would use.
    pub(super) fn read_log(&self, visit: &mut impl FnMut(log::LogEntry)) -> io::Result<()> {
        // If `raft.db` exists, Consul ignores the WAL regardless of its config (Consul 1.22.6).
        let name = Path::new(BOLT_DB);
        if let Some(database) = self.0.get(name) {
            let file = File::open(&database.file).map_err(in_file(name))?;
            bolt::read_log(&file, database.start, visit);
            return Ok(());
        }
        // Segment names start with the index of their first entry, so this iterates in log order.
        for (name, segment) in &self.0 {
            if name.starts_with("raft/wal") {
                segment
                    .open()
                    .and_then(|file| wal::read_segment(file, visit))
                    .map_err(in_file(name))?;
            }
        }
        Ok(())
    }

    /// Returns the directory and metadata of the snapshot that Consul would load.
    pub(super) fn newest_snapshot(&self) -> Option<(&Path, SnapshotMeta)> {
        self.0
            .iter()
            .filter(|(name, _)| name.ends_with("meta.json"))
            .filter_map(|(name, file)| {
                let meta = serde_json::from_reader(BufReader::new(file.open().ok()?)).ok()?;
                Some((name.parent()?, meta))
            })
            // Skip incomplete snapshots, whose directories end in `.tmp`.
            .filter(|(directory, _)| {
                directory
                    .extension()
                    .is_none_or(|extension| extension != "tmp")
            })
            .max_by_key(|(_, meta): &(_, SnapshotMeta)| (meta.term, meta.index))
    }
}

impl ByteRange {
    pub(super) fn open(&self) -> io::Result<Take<File>> {
        let mut file = File::open(&self.file)?;
        file.seek(SeekFrom::Start(self.start))?;
        Ok(file.take(self.length))
    }
}

/// Returns a closure for `map_err` that adds a file's name to an error, and keeps its kind.
pub(super) fn in_file(name: impl AsRef<Path>) -> impl FnOnce(io::Error) -> io::Error {
    move |error| {
        io::Error::new(
            error.kind(),
            format!("{}: {error}", name.as_ref().display()),
        )
    }
}
