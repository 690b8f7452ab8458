//! Validates archives, and distinguishes Consul snapshots from saved Raft directories.

use aws_lc_rs::digest::{self, SHA256};
use convene_consul::raft_files::{ByteRange, Files, Replay};
use data_encoding::HEXLOWER;
use flate2::bufread::MultiGzDecoder;
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;
use std::thread;
use tokio::sync::oneshot;

/// The gzip magic number.
const GZIP_MAGIC: &[u8] = b"\x1f\x8b";
/// The tar block size. Two zero blocks terminate an archive.
const TAR_BLOCK_SIZE: u64 = 512;
/// How many bytes are read at a time.
const BUFFER_SIZE: usize = 64 << 10;
/// The most bytes that are read of a snapshot's `meta.json` and `SHA256SUMS`, which are tiny.
const MAX_TEXT_SIZE: u64 = 1 << 20;

#[derive(Debug, PartialEq, Eq)]
pub enum ArchiveContent {
    /// A Consul snapshot whose checksums match.
    Snapshot(Snapshot),
    /// A server's `raft` directory, as saved by a rescue.
    SavedData,
    Other,
}

/// The description of a verified snapshot file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Snapshot {
    /// The Raft index of the last write that it contains.
    pub index: u64,
    /// The size of the file in bytes.
    pub size: u64,
}

/// What one pass over an archive's entries has found.
#[derive(Default)]
struct Entries {
    has_raft_dir: bool,
    /// The content of `meta.json`.
    meta: Vec<u8>,
    /// The content of `SHA256SUMS`.
    listed_sums: String,
    /// The lines that `SHA256SUMS` must have, for `meta.json` and `state.bin`.
    computed_sums: BTreeSet<String>,
}

/// Identifies the content of a tar archive, which may be gzipped. Fails if it is truncated, or is a
/// snapshot with a wrong checksum.
pub async fn content(file: &Path) -> io::Result<ArchiveContent> {
    let file = File::open(file)?;
    // After Ctrl-C, the runtime would wait for `spawn_blocking` before the process could exit.
    let (sender, receiver) = oneshot::channel();
    thread::Builder::new().spawn(move || sender.send(read_content(file)))?;
    receiver.await.map_err(io::Error::other)?
}

fn read_content(file: File) -> io::Result<ArchiveContent> {
    let size = file.metadata()?.len();
    let mut file = BufReader::with_capacity(BUFFER_SIZE, file);
    let is_compressed = file.fill_buf()?.starts_with(GZIP_MAGIC);
    let entries = if is_compressed {
        let mut archive = tar::Archive::new(MultiGzDecoder::new(file));
        let entries = Entries::read(archive.entries()?)?;
        require_end_marker(archive.into_inner())?;
        entries
    } else {
        // Seeking reads only the headers of saved data.
        let mut archive = tar::Archive::new(file);
        let entries = Entries::read(archive.entries_with_seek()?)?;
        require_end_marker(archive.into_inner())?;
        entries
    };
    Ok(if is_compressed && entries.has_snapshot_files() {
        let index = entries.verified_index()?;
        ArchiveContent::Snapshot(Snapshot { index, size })
    } else if entries.has_raft_dir {
        ArchiveContent::SavedData
    } else {
        ArchiveContent::Other
    })
}

impl Entries {
    fn read(entries: tar::Entries<impl Read>) -> io::Result<Self> {
        let mut this = Self::default();
        for entry in entries {
            let entry = entry?;
            let path = entry.path()?.into_owned();
            match path.to_str() {
                Some(name @ "meta.json") => {
                    entry.take(MAX_TEXT_SIZE).read_to_end(&mut this.meta)?;
                    this.computed_sums.insert(sum_line(name, &*this.meta)?);
                }
                Some(name @ "state.bin") => {
                    this.computed_sums.insert(sum_line(name, entry)?);
                }
                Some("SHA256SUMS") => {
                    this.listed_sums = io::read_to_string(entry.take(MAX_TEXT_SIZE))?;
                }
                _ => this.has_raft_dir |= path.starts_with("raft"),
            }
        }
        Ok(this)
    }

    fn has_snapshot_files(&self) -> bool {
        self.computed_sums.len() == 2 && !self.listed_sums.is_empty()
    }

    /// Returns the index of the snapshot, if its checksums match.
    fn verified_index(&self) -> io::Result<u64> {
        if self.computed_sums != self.listed_sums.lines().map(str::to_owned).collect() {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let meta: Value = serde_json::from_slice(&self.meta)?;
        let index = meta.get("Index").and_then(Value::as_u64);
        index.ok_or(io::ErrorKind::InvalidData.into())
    }
}

/// Returns the line that `sha256sum` prints for a file.
fn sum_line(name: &str, mut content: impl Read) -> io::Result<String> {
    let (mut hash, mut buffer) = (digest::Context::new(&SHA256), vec![0; BUFFER_SIZE]);
    while let length @ 1.. = content.read(&mut buffer)? {
        hash.update(buffer.split_at(length).0);
    }
    let sum = HEXLOWER.encode(hash.finish().as_ref());
    Ok(format!("{sum}  {name}"))
}

/// Reads the Raft log in a server's saved data, without extracting the archive, and summarizes what
/// Consul would replay from that log.
pub fn replay(file: &Path) -> io::Result<Replay> {
    let mut files = Files::default();
    for entry in tar::Archive::new(File::open(file)?).entries_with_seek()? {
        let entry = entry?;
        let byte_range = ByteRange {
            file: file.to_owned(),
            start: entry.raw_file_position(),
            length: entry.size(),
        };
        files.0.insert(entry.path()?.into_owned(), byte_range);
    }
    Replay::from_files(&files)
}

/// Fails unless `rest` contains the second of the two zero blocks that end an archive. Iterating
/// over the entries consumes only the first. Reading to the end also verifies the gzip checksum.
fn require_end_marker(mut rest: impl Read) -> io::Result<()> {
    if io::copy(&mut rest, &mut io::sink())? < TAR_BLOCK_SIZE {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use flate2::{Compression, read::GzEncoder};
    use futures_util::FutureExt;
    use std::os::fd::AsRawFd;

    const META: &[u8] = br#"{"Index": 7}"#;
    /// A Raft log is mostly zeros, which look like the end of an archive.
    const ZEROS: &[u8] = &[0; 2048];

    fn tar_of(files: &[(&str, &[u8])]) -> Vec<u8> {
        let mut archive = tar::Builder::new(Vec::new());
        for (name, content) in files {
            let mut header = tar::Header::new_ustar();
            header.set_size(content.len() as u64);
            archive.append_data(&mut header, name, *content).unwrap();
        }
        archive.into_inner().unwrap()
    }

    /// Returns an uncompressed snapshot that has the checksums of `META` and `ZEROS`.
    fn snapshot_of(meta: &[u8], state: &[u8]) -> Vec<u8> {
        let sums = [("state.bin", ZEROS), ("meta.json", META)]
            .map(|(name, content)| sum_line(name, content).unwrap() + "\n")
            .concat();
        tar_of(&[
            ("meta.json", meta),
            ("state.bin", state),
            ("SHA256SUMS", sums.as_bytes()),
        ])
    }

    fn compressed(bytes: &[u8]) -> Vec<u8> {
        let mut result = Vec::new();
        let mut encoder = GzEncoder::new(bytes, Compression::fast());
        encoder.read_to_end(&mut result).unwrap();
        result
    }

    fn content_of(bytes: &[u8]) -> Option<ArchiveContent> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, bytes).unwrap();
        read_content(file.reopen().unwrap()).ok()
    }

    #[test]
    fn reads_the_stored_archive_of_a_rescue() {
        let file = Path::new(concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../tests/fixtures/rescue-archive.tar"
        ));
        let content = read_content(File::open(file).unwrap());
        assert_eq!(content.unwrap(), ArchiveContent::SavedData);
        let log = replay(file).unwrap();
        assert!(log.snapshot > 0 && !log.is_damaged, "{log:?}");
        // The intention was written after the snapshot.
        assert_eq!(log.has_droppable(), Some(true), "{log:?}");
    }

    #[test]
    fn identifies_complete_archives_and_rejects_truncated_ones() {
        let saved = tar_of(&[("raft/peers.info", ZEROS), ("raft/wal/1.wal", ZEROS)]);
        let snapshot = compressed(&snapshot_of(META, ZEROS));
        let size = snapshot.len() as u64;
        let without_sums = tar_of(&[("meta.json", META), ("state.bin", ZEROS)]);
        for (bytes, expected) in [
            (
                snapshot,
                ArchiveContent::Snapshot(Snapshot { index: 7, size }),
            ),
            (compressed(&without_sums), ArchiveContent::Other),
            (snapshot_of(META, ZEROS), ArchiveContent::Other),
            (compressed(&saved), ArchiveContent::SavedData),
            (saved, ArchiveContent::SavedData),
        ] {
            assert_eq!(content_of(&bytes), Some(expected));
            for length in (0..bytes.len()).step_by(8) {
                assert_eq!(content_of(&bytes[..length]), None, "{length}");
            }
        }
        assert_eq!(content_of(&compressed(b"[{\"key\": \"a\"}]")), None);
    }

    #[test]
    fn abandoned_check_does_not_delay_the_exit() {
        // Reading this pipe blocks until the writer is dropped.
        let (reader, _writer) = io::pipe().unwrap();
        let file = format!("/dev/fd/{}", reader.as_raw_fd());
        let runtime = tokio::runtime::Builder::new_current_thread().build();
        let abandon = async { content(Path::new(&file)).now_or_never() };
        assert!(runtime.unwrap().block_on(abandon).is_none());
    }

    #[test]
    fn rejects_a_snapshot_with_a_wrong_checksum() {
        for tar in [
            snapshot_of(br#"{"Index": 8}"#, ZEROS),
            snapshot_of(META, b"other"),
        ] {
            assert_eq!(content_of(&compressed(&tar)), None);
        }
    }
}
