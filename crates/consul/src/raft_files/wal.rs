//! Reads the write-ahead log in `raft/wal` (raft-wal 0.4).
//!
//! A segment file has a header, then frames, and then the zeros with which it was preallocated.
//! Each batch of entry frames ends with a commit frame, which holds the batch's checksum.

use super::bolt;
use super::log::{LogEntry, MAX_SIZE};
use crate::LogPosition;
use crc::{CRC_32_ISCSI, Crc};
use serde::Deserialize;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek};
use std::path::Path;

/// The magic number and header length of a segment.
const SEGMENT_MAGIC: [u8; 8] = 0x58eb_6b0d_u64.to_le_bytes();
const SEGMENT_HEADER_LEN: usize = 32;
/// Frame types. Frames are padded to a multiple of the frame header length.
const ENTRY_FRAME: u8 = 1;
const INDEX_FRAME: u8 = 2;
const COMMIT_FRAME: u8 = 3;
const FRAME_HEADER_LEN: usize = 8;
static CRC_32C: Crc<u32> = Crc::<u32>::new(&CRC_32_ISCSI);
static ZEROS: [u8; 8192] = [0; 8192];

/// The state that raft-wal keeps in `wal-meta.db`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Meta {
    segments: Vec<Segment>,
}

/// A segment that is part of the log. Its file can also contain entries that Raft has deleted.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Segment {
    #[serde(rename = "ID")]
    id: u64,
    /// The index of the first entry in the file.
    base_index: u64,
    /// The index of the first entry that is part of the log.
    min_index: u64,
    /// The index of the last entry that is part of the log, or 0 while entries are appended.
    max_index: u64,
    /// The size to which the file was preallocated.
    size_limit: u64,
}

/// Reads the frames of a segment file.
struct Frames<R> {
    file: BufReader<R>,
    /// The bytes that were read last: a frame with its header and padding, or the file's header.
    bytes: Vec<u8>,
}

enum Frame {
    Entry,
    Index,
    Commit {
        checksum: u32,
    },
    /// A frame that is cut off, or whose length is implausible.
    Damaged,
}

/// Whether a file in the WAL's directory is named like a segment.
pub fn is_segment(file: &Path) -> bool {
    file.extension().is_some_and(|extension| extension == "wal")
}

/// Returns the segments that `wal-meta.db` lists, in log order. `None` if that file is corrupt.
pub fn segments(meta: &File) -> Option<Vec<Segment>> {
    let meta: Meta = serde_json::from_slice(&bolt::value(meta, b"wal-meta", b"m")?).ok()?;
    Some(meta.segments)
}

/// Calls `visit` for each entry in a segment file, up to the first corruption. Ignores files that
/// are not segments.
pub fn read_segment(file: impl Read, visit: &mut impl FnMut(LogEntry)) -> io::Result<()> {
    let Some(mut frames) = Frames::open(file)? else {
        return Ok(());
    };
    while frames.skip_to_entry()? {
        if let Some(entry) = frames.entry() {
            visit(entry);
        }
    }
    Ok(())
}

/// Whether a segment file starts with an entry.
pub fn has_entries(file: impl Read) -> io::Result<bool> {
    Frames::open(file)?.map_or(Ok(false), |mut frames| frames.skip_to_entry())
}

/// Returns the length of the batches at the start of a segment file that match their checksums.
pub fn verified_length(file: impl Read) -> io::Result<u64> {
    let Some(mut frames) = Frames::open(file)? else {
        return Ok(0);
    };
    let mut digest = CRC_32C.digest();
    digest.update(&frames.bytes);
    let (mut length, mut verified_length) = (frames.bytes.len(), 0);
    while let Some(frame) = frames.next()? {
        length += frames.bytes.len();
        match frame {
            Frame::Entry | Frame::Index => digest.update(&frames.bytes),
            Frame::Commit { checksum } if digest.clone().finalize() == checksum => {
                (digest, verified_length) = (CRC_32C.digest(), length);
            }
            Frame::Commit { .. } | Frame::Damaged => break,
        }
    }
    Ok(verified_length as u64)
}

/// Counts what looks like a commit frame in a part of a segment file whose frames cannot be
/// followed. The part must start where a frame does.
pub fn count_commits(mut part: impl Read) -> io::Result<usize> {
    let (mut count, mut block) = (0, Vec::new());
    loop {
        block.clear();
        part.by_ref()
            .take(ZEROS.len() as u64)
            .read_to_end(&mut block)?;
        if block.is_empty() {
            return Ok(count);
        }
        if block != ZEROS {
            let words = block.chunks(FRAME_HEADER_LEN);
            count += words
                .filter(|word| word.starts_with(&[COMMIT_FRAME, 0, 0, 0]))
                .count();
        }
    }
}

impl Segment {
    /// Returns the position of this segment's last entry whose index is at most `index`. Reads no
    /// further than that, and verifies no checksums.
    pub fn last_entry_up_to(
        &self,
        directory: &Path,
        index: u64,
    ) -> io::Result<Option<LogPosition>> {
        if index < self.min_index {
            return Ok(None);
        }
        let Some(mut frames) = Frames::open(self.open(directory)?)? else {
            return Ok(None);
        };
        let mut last = None;
        while frames.skip_to_entry()? {
            if let Some(entry) = frames.entry()
                && self.contains(entry.index)
            {
                if entry.index > index {
                    break;
                }
                last = Some(entry.position());
            }
        }
        Ok(last)
    }

    /// Calls `visit` for each entry that is part of the log. Returns `None` if the file is
    /// unreadable or damaged in any way, even by an incomplete last write.
    pub fn read_verified(&self, directory: &Path, visit: &mut impl FnMut(LogEntry)) -> Option<()> {
        let mut file = self.open(directory).ok()?;
        if self.max_index == 0 && file.metadata().ok()?.len() < self.size_limit {
            return None;
        }
        // raft-wal writes the header together with the first entry.
        if self.max_index == 0 && has_only_zeros(BufReader::new(&file))? {
            return Some(());
        }
        file.rewind().ok()?;
        let mut frames = Frames::open(file).ok()??;
        let (mut digest, mut is_committed) = (CRC_32C.digest(), false);
        digest.update(&frames.bytes);
        let mut next_index = self.base_index;
        while let Some(frame) = frames.next().ok()? {
            is_committed = matches!(frame, Frame::Commit { .. });
            match frame {
                Frame::Commit { checksum } => {
                    if std::mem::replace(&mut digest, CRC_32C.digest()).finalize() != checksum {
                        return None;
                    }
                }
                Frame::Damaged => return None,
                Frame::Index => digest.update(&frames.bytes),
                Frame::Entry => {
                    digest.update(&frames.bytes);
                    let entry = frames.entry().filter(|entry| entry.index == next_index)?;
                    next_index += 1;
                    if self.contains(entry.index) {
                        visit(entry);
                    }
                }
            }
        }
        let is_complete = is_committed && next_index > self.max_index;
        (is_complete && has_only_zeros(frames.file)?).then_some(())
    }

    /// Whether the entry with this index in the segment's file is part of the log.
    fn contains(&self, index: u64) -> bool {
        index >= self.min_index && (self.max_index == 0 || index <= self.max_index)
    }

    fn open(&self, directory: &Path) -> io::Result<File> {
        File::open(directory.join(format!("{:020}-{:016x}.wal", self.base_index, self.id)))
    }
}

impl<R: Read> Frames<R> {
    /// Reads the file's header. Returns `None` if it has none.
    fn open(file: R) -> io::Result<Option<Self>> {
        let mut frames = Self {
            file: BufReader::new(file),
            bytes: Vec::new(),
        };
        let has_header =
            frames.read_more(SEGMENT_HEADER_LEN)? && frames.bytes.starts_with(&SEGMENT_MAGIC);
        Ok(has_header.then_some(frames))
    }

    /// Reads the next frame. Returns `None` if no frame follows.
    fn next(&mut self) -> io::Result<Option<Frame>> {
        // Only peek at the type, so that `file` stays at whatever follows the last frame.
        let Some(&kind @ (ENTRY_FRAME | INDEX_FRAME | COMMIT_FRAME)) =
            self.file.fill_buf()?.first()
        else {
            return Ok(None);
        };
        self.bytes.clear();
        self.read_more(FRAME_HEADER_LEN)?;
        let [_, _, _, _, a, b, c, d] = self.bytes[..] else {
            return Ok(Some(Frame::Damaged));
        };
        // A commit frame has a checksum in place of the length, and no payload.
        let number = u32::from_le_bytes([a, b, c, d]);
        if kind == COMMIT_FRAME {
            return Ok(Some(Frame::Commit { checksum: number }));
        }
        let length = number as usize;
        if length > MAX_SIZE || !self.read_more(length.next_multiple_of(FRAME_HEADER_LEN))? {
            return Ok(Some(Frame::Damaged));
        }
        Ok(Some(if kind == ENTRY_FRAME {
            Frame::Entry
        } else {
            Frame::Index
        }))
    }

    /// Reads up to the next entry frame. Returns false at the end, or at a damaged frame.
    fn skip_to_entry(&mut self) -> io::Result<bool> {
        loop {
            match self.next()? {
                Some(Frame::Entry) => return Ok(true),
                Some(Frame::Index | Frame::Commit { .. }) => {}
                Some(Frame::Damaged) | None => return Ok(false),
            }
        }
    }

    /// Decodes the entry frame that was read last.
    fn entry(&self) -> Option<LogEntry<'_>> {
        let mut payload = self.bytes.get(FRAME_HEADER_LEN..)?;
        Some(LogEntry {
            index: take_varint(&mut payload)?,
            term: take_varint(&mut payload)?,
            kind: take_varint(&mut payload)?,
            data: take_bytes(&mut payload)?,
            extensions: take_bytes(&mut payload).unwrap_or_default(),
        })
    }

    /// Appends `length` bytes of the file to `bytes`. Returns false if the file ends first.
    fn read_more(&mut self, length: usize) -> io::Result<bool> {
        let mut part = self.file.by_ref().take(length as u64);
        Ok(part.read_to_end(&mut self.bytes)? == length)
    }
}

/// Whether the rest of a file contains only zeros. `None` if it is unreadable.
fn has_only_zeros(mut file: impl BufRead) -> Option<bool> {
    loop {
        let buffer = file.fill_buf().ok()?;
        let length = buffer.len().min(ZEROS.len());
        if length == 0 {
            return Some(true);
        }
        if buffer.get(..length) != ZEROS.get(..length) {
            return Some(false);
        }
        file.consume(length);
    }
}

/// Consumes a length-prefixed byte string.
fn take_bytes<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = usize::try_from(take_varint(bytes)?).ok()?;
    bytes.split_off(..length)
}

/// Consumes an unsigned LEB128 varint.
fn take_varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let byte = *bytes.split_off_first()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}
