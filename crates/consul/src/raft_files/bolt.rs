//! Reads bbolt databases: the log store `raft/raft.db`, and the WAL's `wal-meta.db`.

use super::log::{LogEntry, MAX_SIZE};
use serde::Deserialize;
use std::collections::BTreeSet;
use std::fs::File;
use std::os::unix::fs::FileExt;

/// The magic number of a bbolt meta page.
pub const BOLT_MAGIC: u32 = 0xed0c_daed;
/// The length of a bbolt page header, page element and bucket header, which are all equal.
pub const BOLT_HEADER_LEN: usize = 16;
/// bbolt's B+tree page types.
const BRANCH_PAGE: u64 = 1;
pub const LEAF_PAGE: u64 = 2;
/// The bucket with the Raft log. Its keys are big-endian indexes.
pub const LOG_BUCKET: &[u8] = b"logs";

/// A log entry as encoded in bbolt.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct BoltEntry<'a> {
    index: u64,
    term: u64,
    #[serde(rename = "Type")]
    kind: u64,
    #[serde(borrow)]
    data: Option<&'a [u8]>,
    #[serde(borrow)]
    extensions: Option<&'a [u8]>,
}

/// Calls `visit` for each log entry, in index order, of the database at offset `start`. Skips
/// corrupt entries and stops at a corrupt page, and returns `None` in both cases.
pub fn read_log(file: &File, start: u64, visit: &mut impl FnMut(LogEntry)) -> Option<()> {
    let (mut database, root) = Database::open_bucket(file, start, LOG_BUCKET)?;
    let mut is_intact = true;
    database.walk(root, &mut |_, value| match decode_entry(value) {
        Some(entry) => visit(entry),
        None => is_intact = false,
    })?;
    is_intact.then_some(())
}

/// Calls `visit` for the last log entry whose index is at most `index`, if there is one. Reads one
/// page for each level of the tree. Returns `None` if one of them or the entry is corrupt.
pub fn read_last_entry_up_to(
    file: &File,
    index: u64,
    visit: &mut impl FnMut(LogEntry),
) -> Option<()> {
    let (mut database, mut page) = Database::open_bucket(file, 0, LOG_BUCKET)?;
    let limit = index.to_be_bytes();
    while read_le::<2>(&page, 8)? == BRANCH_PAGE {
        let mut children = children(&page)?.into_iter();
        let Some((_, child)) = children.rfind(|(first_key, _)| *first_key <= &limit[..]) else {
            return Some(());
        };
        page = database.page(child)?;
    }
    let mut last = None;
    database.walk(page, &mut |key, value| {
        if key <= &limit[..] {
            last = Some(value.to_vec());
        }
    })?;
    if let Some(value) = last {
        visit(decode_entry(&value)?);
    }
    Some(())
}

/// Returns the value of a key in a top-level bucket.
pub fn value(file: &File, bucket: &[u8], key: &[u8]) -> Option<Vec<u8>> {
    let (mut database, root) = Database::open_bucket(file, 0, bucket)?;
    database.find(root, key)
}

/// Returns the checksum that follows these fields in a meta page, which is their 64-bit FNV-1a.
pub fn meta_checksum(fields: &[u8]) -> u64 {
    fields.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

fn decode_entry(value: &[u8]) -> Option<LogEntry<'_>> {
    let stored: BoltEntry = rmp_serde::from_slice(value).ok()?;
    Some(LogEntry {
        index: stored.index,
        term: stored.term,
        kind: stored.kind,
        data: stored.data.unwrap_or_default(),
        extensions: stored.extensions.unwrap_or_default(),
    })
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

/// The fields of a meta page that a reader needs.
struct Meta {
    page_size: u64,
    root: u64,
    transaction: u64,
}

impl Meta {
    /// Reads the meta page at this offset. `None` if it is damaged.
    fn read(file: &File, at: u64) -> Option<Self> {
        let mut page = [0; 80];
        file.read_exact_at(&mut page, at).ok()?;
        let is_intact = read_le::<4>(&page, 16)? == u64::from(BOLT_MAGIC)
            && read_le::<8>(&page, 72)? == meta_checksum(page.get(BOLT_HEADER_LEN..72)?);
        is_intact.then_some(Self {
            page_size: read_le::<4>(&page, 24)?,
            root: read_le::<8>(&page, 32)?,
            transaction: read_le::<8>(&page, 64)?,
        })
    }
}

impl<'a> Database<'a> {
    /// Returns the database and its root page ID. bbolt alternates between two meta pages, and uses
    /// the intact one with the higher transaction ID.
    fn open(file: &'a File, start: u64) -> Option<(Self, u64)> {
        let first = Meta::read(file, start);
        let second = match &first {
            Some(first) => Meta::read(file, start + first.page_size),
            // Like bbolt, try each possible page size.
            None => (10..=24).find_map(|power| Meta::read(file, start + (1 << power))),
        };
        let metas = first.into_iter().chain(second);
        let Meta {
            root, page_size, ..
        } = metas.max_by_key(|meta| meta.transaction)?;
        let database = Self {
            file,
            start,
            page_size: page_size.try_into().ok()?,
            visited_pages: BTreeSet::new(),
        };
        Some((database, root))
    }

    /// Returns the database and the root page of one of its top-level buckets.
    fn open_bucket(file: &'a File, start: u64, name: &[u8]) -> Option<(Self, Vec<u8>)> {
        let (mut database, root) = Self::open(file, start)?;
        let root = database.page(root)?;
        let bucket = database.find(root, name)?;
        // A small bucket is stored inline after its header, and has root page 0.
        let page = match read_le::<8>(&bucket, 0)? {
            0 => bucket.get(BOLT_HEADER_LEN..)?.to_vec(),
            id => database.page(id)?,
        };
        Some((database, page))
    }

    /// Returns the value of a key in a small tree.
    fn find(&mut self, root: Vec<u8>, wanted: &[u8]) -> Option<Vec<u8>> {
        let mut found = None;
        // A corrupt page after the key does not matter.
        self.walk(root, &mut |key, value| {
            if key == wanted {
                found = Some(value.to_vec());
            }
        });
        found
    }

    /// Visits each key and value in the tree below a page. Returns `None` if a page is corrupt.
    fn walk(&mut self, mut page: Vec<u8>, visit: &mut impl FnMut(&[u8], &[u8])) -> Option<()> {
        let mut stack = Vec::new();
        loop {
            match read_le::<2>(&page, 8)? {
                LEAF_PAGE => visit_leaf(&page, visit)?,
                BRANCH_PAGE => stack.extend(children(&page)?.iter().rev().map(|(_, id)| *id)),
                _ => return None,
            }
            let Some(id) = stack.pop() else {
                return Some(());
            };
            page = self.page(id)?;
        }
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

/// Returns the first key and the page ID of each child of a branch page. A branch element has the
/// key's offset from the element (4 bytes), the key's length (4) and the page ID (8).
fn children(page: &[u8]) -> Option<Vec<(&[u8], u64)>> {
    element_offsets(page)?
        .map(|element| {
            let key_start = element + read_size(page, element)?;
            let key_end = key_start + read_size(page, element + 4)?;
            Some((
                page.get(key_start..key_end)?,
                read_le::<8>(page, element + 8)?,
            ))
        })
        .collect()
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
fn element_offsets(page: &[u8]) -> Option<impl Iterator<Item = usize> + use<>> {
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
