//! Reads the entries of a Raft log, in both of Consul's formats: the segments in `raft/wal`
//! (raft-wal 0.4), and the database `raft/raft.db` (bbolt). Reading ends where a file is damaged.

use serde::Deserialize;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufReader, Read};
use std::os::unix::fs::FileExt;

/// The first eight bytes of a segment, and the length of its header.
const SEGMENT: [u8; 8] = 0x58eb_6b0d_u64.to_le_bytes();
const SEGMENT_HEADER: usize = 32;
/// The types of frames in a segment. A frame is padded to a multiple of its header's length.
const ENTRY_FRAME: u8 = 1;
const INDEX_FRAME: u8 = 2;
const COMMIT_FRAME: u8 = 3;
const FRAME_HEADER: usize = 8;
/// The number with which a database's description begins.
const DATABASE: u64 = 0xed0c_daed;
/// The length of a page's header, of an element in it, and of a bucket's header.
const HEADER: usize = 16;
/// The types of pages that form a tree.
const BRANCH: u64 = 1;
const LEAF: u64 = 2;
/// No entry or page is larger. A higher number is damage.
const MAX_SIZE: usize = 256 << 20;

pub struct Entry<'a> {
    pub index: u64,
    pub kind: u64,
    pub data: &'a [u8],
    pub extensions: &'a [u8],
}

/// An entry in the database.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Stored<'a> {
    index: u64,
    #[serde(rename = "Type")]
    kind: u64,
    #[serde(borrow)]
    data: Option<&'a [u8]>,
    #[serde(borrow)]
    extensions: Option<&'a [u8]>,
}

/// Passes on each entry of a segment. Ignores a file that is no segment.
pub fn read_segment(file: impl Read, note: &mut impl FnMut(Entry)) -> io::Result<()> {
    match read_frames(BufReader::new(file), note) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(()),
        read => read,
    }
}

fn read_frames(mut file: impl Read, note: &mut impl FnMut(Entry)) -> io::Result<()> {
    let mut header = [0; SEGMENT_HEADER];
    file.read_exact(&mut header)?;
    if !header.starts_with(&SEGMENT) {
        return Ok(());
    }
    let (mut frame, mut payload) = ([0; FRAME_HEADER], Vec::new());
    loop {
        file.read_exact(&mut frame)?;
        let [kind, _, _, _, length @ ..] = frame;
        let length = u32::from_le_bytes(length) as usize;
        match kind {
            // Its number is a checksum.
            COMMIT_FRAME => {}
            ENTRY_FRAME | INDEX_FRAME if length <= MAX_SIZE => {
                payload.resize(length.next_multiple_of(FRAME_HEADER), 0);
                file.read_exact(&mut payload)?;
                if let Some(entry) = entry(&payload).filter(|_| kind == ENTRY_FRAME) {
                    note(entry);
                }
            }
            _ => return Ok(()),
        }
    }
}

fn entry(mut payload: &[u8]) -> Option<Entry<'_>> {
    let [index, _term, kind] = [(); 3].map(|()| varint(&mut payload));
    Some(Entry {
        index: index?,
        kind: kind?,
        data: field(&mut payload)?,
        extensions: field(&mut payload).unwrap_or_default(),
    })
}

/// Takes a length, and then so many bytes.
fn field<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = usize::try_from(varint(bytes)?).ok()?;
    bytes.split_off(..length)
}

/// Takes a number that has seven bits in each byte, the lowest first.
fn varint(bytes: &mut &[u8]) -> Option<u64> {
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

/// Passes on each entry of the database that begins at `start`, in the order of their indexes.
pub fn read_database(file: &File, start: u64, note: &mut impl FnMut(Entry)) {
    let Some((mut database, root)) = Database::open(file, start) else {
        return;
    };
    let mut logs = Vec::new();
    database.walk(root, &mut |name, bucket| {
        if name == b"logs" {
            logs = bucket.to_vec();
        }
    });
    let mut visit = |_: &[u8], value: &[u8]| {
        if let Ok(stored) = rmp_serde::from_slice::<Stored>(value) {
            note(Entry {
                index: stored.index,
                kind: stored.kind,
                data: stored.data.unwrap_or_default(),
                extensions: stored.extensions.unwrap_or_default(),
            });
        }
    };
    // A small bucket has no page of its own, but follows its header.
    match (number::<8>(&logs, 0), logs.get(HEADER..)) {
        (Some(0), Some(page)) => _ = leaf(page, &mut visit),
        (Some(root), _) => _ = database.walk(root, &mut visit),
        (None, _) => {}
    }
}

struct Database<'a> {
    file: &'a File,
    start: u64,
    page_size: usize,
    /// In a damaged file, pages could name each other for ever.
    seen: BTreeSet<u64>,
}

impl<'a> Database<'a> {
    /// Returns the database and its root page. The first two pages describe it in turn.
    fn open(file: &'a File, start: u64) -> Option<(Self, u64)> {
        // The transaction, the root page, and the size of a page.
        let describe = |at: u64| {
            let mut page = [0; 80];
            file.read_exact_at(&mut page, start + at).ok()?;
            number::<4>(&page, 16).filter(|magic| *magic == DATABASE)?;
            Some([
                number::<8>(&page, 64)?,
                number::<8>(&page, 32)?,
                number::<4>(&page, 24)?,
            ])
        };
        let first @ [_, _, page_size] = describe(0)?;
        let [_, root, _] = describe(page_size).map_or(first, |second| first.max(second));
        let database = Self {
            file,
            start,
            page_size: page_size.try_into().ok()?,
            seen: BTreeSet::new(),
        };
        Some((database, root))
    }

    /// Visits each key and value below a page. `None` if a page is damaged.
    fn walk(&mut self, root: u64, visit: &mut impl FnMut(&[u8], &[u8])) -> Option<()> {
        let mut waiting = vec![root];
        while let Some(id) = waiting.pop() {
            let page = self.page(id)?;
            match number::<2>(&page, 8)? {
                LEAF => leaf(&page, visit)?,
                BRANCH => {
                    for element in elements(&page)?.rev() {
                        waiting.push(number::<8>(&page, element + 8)?);
                    }
                }
                _ => return None,
            }
        }
        Some(())
    }

    /// Reads a page, with the pages into which it overflows.
    fn page(&mut self, id: u64) -> Option<Vec<u8>> {
        let at = id
            .checked_mul(self.page_size as u64)?
            .checked_add(self.start)?;
        let mut header = [0; HEADER];
        self.file.read_exact_at(&mut header, at).ok()?;
        let length = (size(&header, 12)? + 1).checked_mul(self.page_size)?;
        if length > MAX_SIZE || !self.seen.insert(id) {
            return None;
        }
        let mut page = vec![0; length];
        self.file.read_exact_at(&mut page, at).ok()?;
        Some(page)
    }
}

fn leaf(page: &[u8], visit: &mut impl FnMut(&[u8], &[u8])) -> Option<()> {
    for element in elements(page)? {
        let key = element + size(page, element + 4)?;
        let value = key + size(page, element + 8)?;
        let end = value + size(page, element + 12)?;
        visit(page.get(key..value)?, page.get(value..end)?);
    }
    Some(())
}

/// Returns where the elements of a page begin.
fn elements(page: &[u8]) -> Option<impl DoubleEndedIterator<Item = usize> + use<>> {
    let count = usize::try_from(number::<2>(page, 10)?).ok()?;
    Some((1..=count).map(|position| position * HEADER))
}

fn size(bytes: &[u8], at: usize) -> Option<usize> {
    number::<4>(bytes, at)?.try_into().ok()
}

/// Reads a number of `N` bytes, the lowest first.
fn number<const N: usize>(bytes: &[u8], at: usize) -> Option<u64> {
    let digits = bytes.get(at..)?.first_chunk::<N>()?.iter();
    Some(digits.rfold(0, |number, byte| number << 8 | u64::from(*byte)))
}
