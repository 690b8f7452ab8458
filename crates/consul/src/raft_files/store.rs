//! The log store of a stopped server, read as Raft would see it.
//!
//! [`Files`](super::Files) salvages every entry that it can find. This module instead reads only
//! the entries that are part of the log, and can prove that none of them is damaged or missing.

use super::files::{BOLT_DB, WAL, in_file};
use super::log::LogEntry;
use super::{bolt, wal};
use crate::{LogPosition, if_exists};
use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

/// Which of its log stores Consul uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoreKind {
    /// `raft/wal`, whose indexes cannot have gaps.
    Wal,
    /// `raft/raft.db`.
    BoltDb,
}

impl StoreKind {
    /// Returns the store that holds the log in `data_dir`, if there is one. If `raft.db` exists,
    /// Consul ignores the WAL regardless of its config (Consul 1.22.6). A database of zero bytes
    /// has neither entries nor votes, so it is no log. Neither is a WAL whose segments were all
    /// deleted or emptied, which Consul would silently continue without its entries.
    pub fn of(data_dir: &Path) -> io::Result<Option<Self>> {
        for kind in [Self::BoltDb, Self::Wal] {
            let metadata = if_exists(data_dir.join(kind.database()).metadata());
            if let Some(metadata) = metadata.map_err(in_file(kind.database()))? {
                let is_log = metadata.len() > 0 && (kind == Self::BoltDb || has_wal(data_dir)?);
                return Ok(is_log.then_some(kind));
            }
        }
        Ok(None)
    }

    /// The store's bbolt file, relative to the data directory.
    pub fn database(self) -> &'static str {
        match self {
            Self::Wal => "raft/wal/wal-meta.db",
            Self::BoltDb => BOLT_DB,
        }
    }

    /// Opens the store's bbolt file with a shared lock. Fails with `WouldBlock` if an agent uses it.
    fn lock(self, data_dir: &Path) -> io::Result<File> {
        let database = File::open(data_dir.join(self.database()));
        let database = database.map_err(in_file(self.database()))?;
        // bbolt holds an exclusive lock on its file for as long as the agent runs.
        database.try_lock_shared().map_err(|error| match error {
            TryLockError::WouldBlock => {
                io::Error::new(ErrorKind::WouldBlock, "another agent holds the log's lock")
            }
            TryLockError::Error(error) => error,
        })?;
        Ok(database)
    }
}

/// Whether the WAL has a segment, or an agent uses it.
fn has_wal(data_dir: &Path) -> io::Result<bool> {
    if has_segment(data_dir).map_err(in_file(WAL))? {
        return Ok(true);
    }
    // A running agent replaces its segments, so only a listing under the lock proves their absence.
    match StoreKind::Wal.lock(data_dir) {
        Ok(_lock) => has_segment(data_dir).map_err(in_file(WAL)),
        Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(true),
        Err(error) => Err(error),
    }
}

/// Whether the WAL has a segment file of more than zero bytes. It need not have entries, because
/// raft-wal preallocates a segment with zeros.
fn has_segment(data_dir: &Path) -> io::Result<bool> {
    for entry in fs::read_dir(data_dir.join(WAL))? {
        let file = entry?.path();
        if wal::is_segment(&file) && if_exists(file.metadata())?.is_some_and(|it| it.len() > 0) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// A log store that no agent uses. An agent that starts meanwhile waits until this is dropped.
pub struct LogStore {
    pub kind: StoreKind,
    /// `raft.db` or `wal-meta.db`, with a shared lock.
    database: File,
    wal_directory: PathBuf,
}

impl LogStore {
    /// Opens the log store that Consul would use. Fails with `NotFound` if there is none, and with
    /// `WouldBlock` if an agent uses it.
    pub fn open(data_dir: &Path) -> io::Result<Self> {
        let kind = StoreKind::of(data_dir)?.ok_or(ErrorKind::NotFound)?;
        Ok(Self {
            kind,
            database: kind.lock(data_dir)?,
            wal_directory: data_dir.join(WAL),
        })
    }

    /// Returns the position of the last entry whose index is at most `index`, if there is one.
    ///
    /// This reads a few pages or one segment, however long the log is. A damaged log can yield a
    /// wrong result, so call [`Self::verified_range`] before you act on it.
    pub fn last_entry_up_to(&self, index: u64) -> io::Result<Option<LogPosition>> {
        let unreadable =
            || io::Error::other(format!("{} is unreadable or damaged", self.kind.database()));
        if self.kind == StoreKind::BoltDb {
            let mut last = None;
            let mut visit = |entry: LogEntry| last = Some(entry.position());
            bolt::read_last_entry_up_to(&self.database, index, &mut visit)
                .ok_or_else(unreadable)?;
            return Ok(last);
        }
        let segments = wal::segments(&self.database).ok_or_else(unreadable)?;
        for segment in segments.iter().rev() {
            let entry = segment.last_entry_up_to(&self.wal_directory, index);
            if let Some(entry) = entry.map_err(in_file(WAL))? {
                return Ok(Some(entry));
            }
        }
        Ok(None)
    }

    /// Reads the whole log, and returns the indexes of the entries after its last gap. `None` if
    /// the log is empty, unreadable or damaged.
    pub fn verified_range(&self) -> Option<RangeInclusive<u64>> {
        let mut range: Option<RangeInclusive<u64>> = None;
        let mut extend = |entry: LogEntry| {
            let first = match &range {
                Some(range) if range.end().checked_add(1) == Some(entry.index) => *range.start(),
                _ => entry.index,
            };
            range = Some(first..=entry.index);
        };
        match self.kind {
            StoreKind::BoltDb => bolt::read_log(&self.database, 0, &mut extend)?,
            StoreKind::Wal => {
                for segment in wal::segments(&self.database)? {
                    segment.read_verified(&self.wal_directory, &mut extend)?;
                }
            }
        }
        range
    }
}

#[cfg(test)]
mod tests;
