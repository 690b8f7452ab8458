//! Validates downloaded archives, and distinguishes Consul snapshots from saved Raft directories.

use convene_consul::raft_files::{ByteRange, Files, Replay};
use flate2::bufread::MultiGzDecoder;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::{Path, PathBuf};

/// The gzip magic number.
const GZIP_MAGIC: &[u8] = b"\x1f\x8b";
/// The files in an archive written by `consul snapshot save`.
const SNAPSHOT_FILES: [&str; 3] = ["meta.json", "state.bin", "SHA256SUMS"];
/// The tar block size. Two zero blocks terminate an archive.
const TAR_BLOCK_SIZE: u64 = 512;

#[derive(Debug, PartialEq, Eq)]
pub enum ArchiveContent {
    Snapshot,
    /// A server's `raft` directory, as saved by a rescue.
    SavedData,
    Other,
}

/// Identifies the content of a tar archive, which may be gzipped. Fails if it is truncated.
pub fn content(file: &Path) -> io::Result<ArchiveContent> {
    let mut file = BufReader::new(File::open(file)?);
    let is_compressed = file.fill_buf()?.starts_with(GZIP_MAGIC);
    let paths = if is_compressed {
        let mut archive = tar::Archive::new(MultiGzDecoder::new(file));
        let paths = entry_paths(archive.entries()?)?;
        require_end_marker(archive.into_inner())?;
        paths
    } else {
        // Seeking reads only the headers.
        let mut archive = tar::Archive::new(file);
        let paths = entry_paths(archive.entries_with_seek()?)?;
        require_end_marker(archive.into_inner())?;
        paths
    };
    let is_snapshot = SNAPSHOT_FILES
        .iter()
        .all(|name| paths.contains(&name.into()));
    Ok(if is_compressed && is_snapshot {
        ArchiveContent::Snapshot
    } else if paths.iter().any(|path| path.starts_with("raft")) {
        ArchiveContent::SavedData
    } else {
        ArchiveContent::Other
    })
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

fn entry_paths(entries: tar::Entries<impl Read>) -> io::Result<Vec<PathBuf>> {
    entries
        .map(|entry| Ok(entry?.path()?.into_owned()))
        .collect()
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

    fn tar_of(names: &[&str]) -> Vec<u8> {
        let mut archive = tar::Builder::new(Vec::new());
        for name in names {
            let mut header = tar::Header::new_ustar();
            // A Raft log is mostly zeros, which look like the end of an archive.
            header.set_size(2048);
            archive
                .append_data(&mut header, name, &[0; 2048][..])
                .unwrap();
        }
        archive.into_inner().unwrap()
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
        content(file.path()).ok()
    }

    #[test]
    fn reads_the_stored_archive_of_a_rescue() {
        let file = Path::new(concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../tests/fixtures/rescue-archive.tar"
        ));
        assert_eq!(content(file).unwrap(), ArchiveContent::SavedData);
        let log = replay(file).unwrap();
        assert!(log.snapshot > 0 && !log.is_damaged, "{log:?}");
        // The intention was written after the snapshot.
        assert_eq!(log.has_droppable(), Some(true), "{log:?}");
    }

    #[test]
    fn identifies_complete_archives_and_rejects_truncated_ones() {
        let saved = tar_of(&["raft/peers.info", "raft/wal/1.wal"]);
        for (bytes, expected) in [
            (
                compressed(&tar_of(&SNAPSHOT_FILES)),
                ArchiveContent::Snapshot,
            ),
            (
                compressed(&tar_of(&SNAPSHOT_FILES[..2])),
                ArchiveContent::Other,
            ),
            (tar_of(&SNAPSHOT_FILES), ArchiveContent::Other),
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
}
