//! Validates archives, and distinguishes Consul snapshots from saved Raft directories.

use super::packaging::Packaging;
use super::snapshot_files::{BUFFER_SIZE, NAMES, Snapshot, SnapshotFiles};
use convene_consul::raft_files::{ByteRange, Files, Replay};
use flate2::bufread::MultiGzDecoder;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;
use std::thread;
use tokio::sync::oneshot;

/// The gzip magic number.
const GZIP_MAGIC: &[u8] = b"\x1f\x8b";
/// The tar block size. Two zero blocks terminate an archive.
const TAR_BLOCK_SIZE: usize = 512;

#[derive(Debug, PartialEq, Eq)]
pub enum ArchiveContent {
    /// A snapshot that Consul's reader accepts: a gzipped tar archive of exactly its three files,
    /// with matching checksums and nothing after the end marker. As in Consul, the order of the
    /// files, the tar format, the number of gzip members and a missing end marker don't matter.
    /// Only Consul also reads a tar archive that ends in the middle of its last entry's block.
    Snapshot(Snapshot),
    /// A snapshot that Consul rejects only for the way it is packed.
    Mispacked(Packaging),
    /// A server's `raft` directory, as saved by a rescue.
    SavedData,
    Other,
}

/// What one pass over an archive's entries has found.
#[derive(Default)]
struct Entries {
    has_raft_dir: bool,
    snapshot_files: SnapshotFiles,
    /// Whether any entry has a name that Consul rejects.
    has_unexpected_name: bool,
    /// The names of the entries that are themselves snapshots.
    nested_snapshots: Vec<String>,
}

/// What follows an archive's entries and the first of the two zero blocks that end it.
#[derive(PartialEq, Eq)]
enum Ending {
    Missing,
    /// Exactly the second zero block.
    Marker,
    /// A block or more of anything else, such as the padding of GNU tar.
    Padding,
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
    let (entries, ending) = if is_compressed {
        let mut decompressed = BufReader::new(MultiGzDecoder::new(file));
        if decompressed.fill_buf()?.starts_with(GZIP_MAGIC) && starts_as_snapshot(&mut decompressed)
        {
            return Ok(ArchiveContent::Mispacked(Packaging::CompressedTwice));
        }
        let mut archive = tar::Archive::new(decompressed);
        let entries = Entries::read(archive.entries()?)?;
        (entries, Ending::read(archive.into_inner())?)
    } else {
        // Seeking reads only the headers of saved data.
        let mut archive = tar::Archive::new(file);
        let entries = Entries::read(archive.entries_with_seek()?)?;
        (entries, Ending::read(archive.into_inner())?)
    };
    // A snapshot's checksums prove that it is complete. Other archives need their end marker.
    let is_snapshot = entries.snapshot_files.is_complete();
    if ending == Ending::Missing && !(is_snapshot && is_compressed) {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    if !is_snapshot {
        return Ok(entries.other_content(is_compressed));
    }
    let snapshot = entries.snapshot_files.verify(size)?;
    Ok(
        if entries.has_unexpected_name || ending == Ending::Padding {
            ArchiveContent::Mispacked(Packaging::Repacked { is_compressed })
        } else if is_compressed {
            ArchiveContent::Snapshot(snapshot)
        } else {
            ArchiveContent::Mispacked(Packaging::Decompressed)
        },
    )
}

impl Entries {
    fn read(entries: tar::Entries<impl Read>) -> io::Result<Self> {
        let mut this = Self::default();
        for entry in entries {
            let entry = entry?;
            let path = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
            this.has_unexpected_name |= !NAMES.contains(&path.as_str());
            let name = path.trim_start_matches("./");
            if NAMES.contains(&name) {
                this.snapshot_files.read(name, entry)?;
            } else if Path::new(&path).starts_with("raft") {
                this.has_raft_dir = true;
            } else if starts_as_snapshot(BufReader::new(entry)) {
                this.nested_snapshots.push(path);
            }
        }
        Ok(this)
    }

    /// Identifies an archive that lacks a snapshot's files.
    fn other_content(&self, is_compressed: bool) -> ArchiveContent {
        if self.has_raft_dir {
            return ArchiveContent::SavedData;
        }
        let Some(first) = self.nested_snapshots.first() else {
            return ArchiveContent::Other;
        };
        ArchiveContent::Mispacked(Packaging::InTarball {
            is_compressed,
            entry: first.clone(),
            count: self.nested_snapshots.len(),
        })
    }
}

impl Ending {
    /// Fails if `rest` ends within its first block. Reading to the end also verifies the gzip
    /// checksum.
    fn read(mut rest: impl Read) -> io::Result<Self> {
        let mut block = Vec::new();
        (rest.by_ref().take(TAR_BLOCK_SIZE as u64)).read_to_end(&mut block)?;
        let padding = io::copy(&mut rest, &mut io::sink())?;
        match block.len() {
            0 => Ok(Self::Missing),
            1..TAR_BLOCK_SIZE => Err(io::ErrorKind::UnexpectedEof.into()),
            _ if padding == 0 && block == [0; TAR_BLOCK_SIZE] => Ok(Self::Marker),
            _ => Ok(Self::Padding),
        }
    }
}

/// Whether `content` is a gzipped tar archive whose first entry is one of a snapshot's files. The
/// rest is verified once the operator has unpacked it.
fn starts_as_snapshot(content: impl BufRead) -> bool {
    let mut archive = tar::Archive::new(MultiGzDecoder::new(content));
    let first = archive.entries().ok().and_then(|mut all| all.next()?.ok());
    first.is_some_and(|entry| NAMES.map(str::as_bytes).contains(&&*entry.path_bytes()))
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

#[cfg(test)]
mod tests;
