//! Reads Raft log entries from both of Consul's log stores: the segments in `raft/wal` (raft-wal
//! 0.4), and the bbolt database `raft/raft.db`. Reading stops at the first corruption.

use serde::Deserialize;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufReader, Read};
use std::os::unix::fs::FileExt;

/// The magic number and header length of a WAL segment.
const SEGMENT_MAGIC: [u8; 8] = 0x58eb_6b0d_u64.to_le_bytes();
const SEGMENT_HEADER_LEN: usize = 32;
/// WAL frame types. Frames are padded to a multiple of the frame header length.
const ENTRY_FRAME: u8 = 1;
const INDEX_FRAME: u8 = 2;
const COMMIT_FRAME: u8 = 3;
const FRAME_HEADER_LEN: usize = 8;
/// The magic number of a bbolt meta page.
const BOLT_MAGIC: u64 = 0xed0c_daed;
/// The length of a bbolt page header, page element and bucket header, which are all equal.
const BOLT_HEADER_LEN: usize = 16;
/// bbolt's B+tree page types.
const BRANCH_PAGE: u64 = 1;
const LEAF_PAGE: u64 = 2;
/// The maximum plausible size of an entry or page. A larger size indicates corruption.
const MAX_SIZE: usize = 256 << 20;

/// A Raft log entry from either log store.
pub struct LogEntry<'a> {
    pub index: u64,
    pub kind: u64,
    pub data: &'a [u8],
    pub extensions: &'a [u8],
}

/// A log entry as encoded in bbolt.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct BoltEntry<'a> {
    index: u64,
    #[serde(rename = "Type")]
    kind: u64,
    #[serde(borrow)]
    data: Option<&'a [u8]>,
    #[serde(borrow)]
    extensions: Option<&'a [u8]>,
}

/// Calls `visit` for each entry of a WAL segment. Ignores files that are not segments.
pub fn read_segment(file: impl Read, visit: &mut impl FnMut(LogEntry)) -> io::Result<()> {
    match read_frames(BufReader::new(file), visit) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(()),
        result => result,
    }
}

fn read_frames(mut file: impl Read, visit: &mut impl FnMut(LogEntry)) -> io::Result<()> {
    let mut header = [0; SEGMENT_HEADER_LEN];
    file.read_exact(&mut header)?;
    if !header.starts_with(&SEGMENT_MAGIC) {
        return Ok(());
    }
    let (mut frame_header, mut payload) = ([0; FRAME_HEADER_LEN], Vec::new());
    loop {
        file.read_exact(&mut frame_header)?;
        let [kind, _, _, _, length @ ..] = frame_header;
        let length = u32::from_le_bytes(length) as usize;
        match kind {
            // A commit frame has a checksum in place of the length, and no payload.
            COMMIT_FRAME => {}
            ENTRY_FRAME | INDEX_FRAME if length <= MAX_SIZE => {
                payload.resize(length.next_multiple_of(FRAME_HEADER_LEN), 0);
                file.read_exact(&mut payload)?;
                if let Some(entry) = decode_entry(&payload).filter(|_| kind == ENTRY_FRAME) {
                    visit(entry);
                }
            }
            _ => return Ok(()),
        }
    }
}

fn decode_entry(mut payload: &[u8]) -> Option<LogEntry<'_>> {
    let [index, _term, kind] = [(); 3].map(|()| take_varint(&mut payload));
    Some(LogEntry {
        index: index?,
        kind: kind?,
        data: take_bytes(&mut payload)?,
        extensions: take_bytes(&mut payload).unwrap_or_default(),
    })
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

/// Calls `visit` for each log entry, in index order, of the bbolt database at offset `start`.
pub fn read_database(file: &File, start: u64, visit: &mut impl FnMut(LogEntry)) {
    let Some((mut database, root)) = Database::open(file, start) else {
        return;
    };
    let mut logs_bucket = Vec::new();
    database.walk(root, &mut |name, bucket| {
        if name == b"logs" {
            logs_bucket = bucket.to_vec();
        }
    });
    let mut visit_pair = |_: &[u8], value: &[u8]| {
        if let Ok(stored) = rmp_serde::from_slice::<BoltEntry>(value) {
            visit(LogEntry {
                index: stored.index,
                kind: stored.kind,
                data: stored.data.unwrap_or_default(),
                extensions: stored.extensions.unwrap_or_default(),
            });
        }
    };
    // A small bucket is stored inline after its header, and has root page 0.
    match (
        read_le::<8>(&logs_bucket, 0),
        logs_bucket.get(BOLT_HEADER_LEN..),
    ) {
        (Some(0), Some(page)) => _ = visit_leaf(page, &mut visit_pair),
        (Some(root), _) => _ = database.walk(root, &mut visit_pair),
        (None, _) => {}
    }
}

/// A read-only view of a bbolt database. A page starts with a header: its ID (8 bytes), type (2),
/// element count (2) and number of overflow pages (4). Fixed-size elements follow.
struct Database<'a> {
    file: &'a File,
    start: u64,
    page_size: usize,
    /// The pages read so far, to detect cycles in a corrupt file.
    visited_pages: BTreeSet<u64>,
}

impl<'a> Database<'a> {
    /// Returns the database and its root page ID. bbolt alternates between two meta pages, and the
    /// one with the higher transaction ID is current.
    fn open(file: &'a File, start: u64) -> Option<(Self, u64)> {
        // Returns the transaction ID, root page ID and page size.
        let read_meta = |at: u64| {
            let mut page = [0; 80];
            file.read_exact_at(&mut page, start + at).ok()?;
            read_le::<4>(&page, 16).filter(|magic| *magic == BOLT_MAGIC)?;
            Some([
                read_le::<8>(&page, 64)?,
                read_le::<8>(&page, 32)?,
                read_le::<4>(&page, 24)?,
            ])
        };
        let first_meta @ [_, _, page_size] = read_meta(0)?;
        // The arrays are compared by their first element, the transaction ID.
        let [_, root, _] =
            read_meta(page_size).map_or(first_meta, |second_meta| first_meta.max(second_meta));
        let database = Self {
            file,
            start,
            page_size: page_size.try_into().ok()?,
            visited_pages: BTreeSet::new(),
        };
        Some((database, root))
    }

    /// Visits each key and value in the tree at `root`. Returns `None` if a page is corrupt.
    fn walk(&mut self, root: u64, visit: &mut impl FnMut(&[u8], &[u8])) -> Option<()> {
        let mut stack = vec![root];
        while let Some(id) = stack.pop() {
            let page = self.page(id)?;
            match read_le::<2>(&page, 8)? {
                LEAF_PAGE => visit_leaf(&page, visit)?,
                BRANCH_PAGE => {
                    for element in element_offsets(&page)?.rev() {
                        // The child's page ID is the second half of a branch element.
                        stack.push(read_le::<8>(&page, element + 8)?);
                    }
                }
                _ => return None,
            }
        }
        Some(())
    }

    /// Reads a page, including its overflow pages.
    fn page(&mut self, id: u64) -> Option<Vec<u8>> {
        let at = id
            .checked_mul(self.page_size as u64)?
            .checked_add(self.start)?;
        let mut header = [0; BOLT_HEADER_LEN];
        self.file.read_exact_at(&mut header, at).ok()?;
        let length = (read_size(&header, 12)? + 1).checked_mul(self.page_size)?;
        if length > MAX_SIZE || !self.visited_pages.insert(id) {
            return None;
        }
        let mut page = vec![0; length];
        self.file.read_exact_at(&mut page, at).ok()?;
        Some(page)
    }
}

/// Visits each key and value of a leaf page. A leaf element has four 4-byte fields: flags, the
/// key's offset from the element, the key's length and the value's length.
fn visit_leaf(page: &[u8], visit: &mut impl FnMut(&[u8], &[u8])) -> Option<()> {
    for element in element_offsets(page)? {
        let key_start = element + read_size(page, element + 4)?;
        let value_start = key_start + read_size(page, element + 8)?;
        let value_end = value_start + read_size(page, element + 12)?;
        visit(
            page.get(key_start..value_start)?,
            page.get(value_start..value_end)?,
        );
    }
    Some(())
}

/// Returns the offsets of a page's elements.
fn element_offsets(page: &[u8]) -> Option<impl DoubleEndedIterator<Item = usize> + use<>> {
    let count = usize::try_from(read_le::<2>(page, 10)?).ok()?;
    Some((1..=count).map(|position| position * BOLT_HEADER_LEN))
}

/// Reads a 4-byte length, count or offset that is stored at offset `at`.
fn read_size(bytes: &[u8], at: usize) -> Option<usize> {
    read_le::<4>(bytes, at)?.try_into().ok()
}

/// Reads a little-endian integer of `N` bytes at offset `at`.
fn read_le<const N: usize>(bytes: &[u8], at: usize) -> Option<u64> {
    let number_bytes = bytes.get(at..)?.first_chunk::<N>()?.iter();
    Some(number_bytes.rfold(0, |value, byte| value << 8 | u64::from(*byte)))
}
