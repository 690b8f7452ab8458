//! Locates the files of a `raft` directory, either on a volume or inside an archive.

use super::{SnapshotMeta, bolt, log, wal};
use crate::if_exists;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufReader, Read, Seek, SeekFrom, Take};
use std::path::{Path, PathBuf};

/// The file of the BoltDB log store, relative to the data directory.
pub(super) const BOLT_DB: &str = "raft/raft.db";
pub(super) const WAL: &str = "raft/wal";
const SNAPSHOTS: &str = "raft/snapshots";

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
                } else if is_read_by_consul(&name) {
                    directories.push(name);
                }
            }
        }
        Ok(Self(files))
    }

    /// Calls `visit` for each entry in the log store that Consul would use.
    pub(super) fn read_log(&self, visit: &mut impl FnMut(log::LogEntry)) -> io::Result<()> {
        // If `raft.db` exists, Consul ignores the WAL regardless of its config (Consul 1.22.6).
        if let Some(database) = self.0.get(Path::new(BOLT_DB)) {
            return read_database(database, visit).map(drop);
        }
        for (name, segment) in self.segments() {
            segment
                .open()
                .and_then(|file| wal::read_segment(file, visit))
                .map_err(in_file(name))?;
        }
        Ok(())
    }

    /// Like [`Self::read_log`], but returns false if damage may have hidden entries. That costs a
    /// second pass over a WAL. A crash can tear its last batch, which was never acknowledged, so
    /// that is not damage.
    pub(super) fn read_and_verify_log(
        &self,
        visit: &mut impl FnMut(log::LogEntry),
    ) -> io::Result<bool> {
        if let Some(database) = self.0.get(Path::new(BOLT_DB)) {
            return read_database(database, visit);
        }
        self.read_log(visit)?;
        let mut segments = self.segments().peekable();
        while let Some((name, segment)) = segments.next() {
            let torn_batches = usize::from(segments.peek().is_none());
            if unverified_batches(segment).map_err(in_file(name))? > torn_batches {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns the WAL's segment files. Their names start with the index of their first entry, so
    /// they are in log order.
    pub(super) fn segments(&self) -> impl Iterator<Item = (&PathBuf, &ByteRange)> {
        self.0
            .iter()
            .filter(|(name, _)| name.parent() == Some(Path::new(WAL)) && wal::is_segment(name))
    }

    /// Returns the directory and metadata of the snapshot that Consul would load. Like Consul, skips
    /// a snapshot whose metadata is unreadable.
    pub(super) fn newest_snapshot(&self) -> Option<(&Path, SnapshotMeta)> {
        self.snapshots()
            .filter_map(Result::ok)
            .max_by_key(|(_, meta)| (meta.term, meta.index))
    }

    /// Returns the directory and metadata of each snapshot that Consul would try to load, or the
    /// error from reading its `meta.json`. Skips a snapshot if that file is missing or corrupt.
    pub(super) fn snapshots(&self) -> impl Iterator<Item = io::Result<(&Path, SnapshotMeta)>> {
        self.0.iter().filter_map(|(name, file)| {
            let directory = name.parent()?;
            // The directory of an incomplete snapshot ends in `.tmp`.
            if !name.ends_with("meta.json") || directory.extension() == Some("tmp".as_ref()) {
                return None;
            }
            let meta = read_snapshot_meta(file).map_err(in_file(name));
            Some(meta.transpose()?.map(|meta| (directory, meta)))
        })
    }
}

/// Reads a snapshot's `meta.json`. `None` if the file is gone or does not parse.
fn read_snapshot_meta(file: &ByteRange) -> io::Result<Option<SnapshotMeta>> {
    let Some(file) = if_exists(file.open())? else {
        return Ok(None);
    };
    match serde_json::from_reader(BufReader::new(file)) {
        Err(error) if error.is_io() => Err(error.into()),
        meta => Ok(meta.ok()),
    }
}

/// Calls `visit` for each readable entry in `raft.db`, and returns whether all were readable.
fn read_database(database: &ByteRange, visit: &mut impl FnMut(log::LogEntry)) -> io::Result<bool> {
    let file = File::open(&database.file).map_err(in_file(BOLT_DB))?;
    Ok(bolt::read_log(&file, database.start, visit).is_some())
}

/// Counts the batches of a WAL segment from the first damaged one on.
fn unverified_batches(segment: &ByteRange) -> io::Result<usize> {
    let verified_length = wal::verified_length(segment.open()?)?;
    let rest = ByteRange {
        file: segment.file.clone(),
        start: segment.start + verified_length,
        length: segment.length - verified_length,
    };
    wal::count_commits(rest.open()?)
}

/// Whether Consul reads the files in this subdirectory of `raft`. A mount point can also contain
/// `lost+found` and convene's archive.
fn is_read_by_consul(directory: &Path) -> bool {
    directory == Path::new(WAL)
        || directory == Path::new(SNAPSHOTS)
        || directory.parent() == Some(Path::new(SNAPSHOTS)) && !directory.ends_with("lost+found")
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
