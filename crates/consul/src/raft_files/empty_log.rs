//! Builds a `raft.db` that has a current term, but no entries.
//!
//! Raft keeps its term with the log, so a server that has lost the log starts again at term 1. Raft
//! orders snapshots by term first, and keeps two. It would therefore prefer the old snapshots to
//! every new one, and delete the new ones, while it still compacts the log. At the next restart
//! after that, Consul crashes with "log not found", and all writes since the old snapshot are lost.
//!
//! Consul uses an existing `raft.db`, whichever log store its config selects.

use super::bolt::{self, BOLT_HEADER_LEN, BOLT_MAGIC, LEAF_PAGE, LOG_BUCKET};

const BOLT_VERSION: u32 = 2;
/// bbolt reads the page size from the file, so this need not be the system's.
const PAGE_SIZE: u32 = 4096;
/// The types of the pages outside the B+tree.
const META_PAGE: u64 = 4;
const FREELIST_PAGE: u64 = 0x10;
/// The IDs of the pages after the two meta pages.
const FREELIST: u64 = 2;
const ROOT: u64 = 3;
/// The flag of a leaf element whose value is a bucket.
const BUCKET_ELEMENT: u32 = 1;

/// Returns the content of a `raft.db` with which Raft continues after `term`.
pub fn empty_log(term: u64) -> Vec<u8> {
    let settings = inline_bucket(&[(b"CurrentTerm", &term.to_be_bytes())]);
    let buckets: [(&[u8], &[u8]); 2] = [(b"conf", &settings), (LOG_BUCKET, &inline_bucket(&[]))];
    let mut pages = [
        meta_page(0),
        meta_page(1),
        page_header(FREELIST, FREELIST_PAGE, 0),
        leaf_page(ROOT, BUCKET_ELEMENT, &buckets),
    ];
    for page in &mut pages {
        page.resize(PAGE_SIZE as usize, 0);
    }
    pages.concat()
}

fn page_header(id: u64, kind: u64, element_count: usize) -> Vec<u8> {
    let kind_and_count = kind | (element_count as u64) << 16;
    [id.to_le_bytes(), kind_and_count.to_le_bytes()].concat()
}

/// Returns a meta page, whose transaction ID is its page ID.
fn meta_page(id: u64) -> Vec<u8> {
    let (flags, sequence, page_count) = (0, 0, ROOT + 1);
    let mut meta = [BOLT_MAGIC, BOLT_VERSION, PAGE_SIZE, flags]
        .map(u32::to_le_bytes)
        .concat();
    meta.extend(
        [ROOT, sequence, FREELIST, page_count, id]
            .map(u64::to_le_bytes)
            .concat(),
    );
    meta.extend(bolt::meta_checksum(&meta).to_le_bytes());
    [page_header(id, META_PAGE, 0), meta].concat()
}

/// Returns a bucket that is stored in its parent's page.
fn inline_bucket(pairs: &[(&[u8], &[u8])]) -> Vec<u8> {
    [vec![0; BOLT_HEADER_LEN], leaf_page(0, 0, pairs)].concat()
}

/// Returns a leaf page with these keys and values, which must be sorted by key.
fn leaf_page(id: u64, flags: u32, pairs: &[(&[u8], &[u8])]) -> Vec<u8> {
    let mut page = page_header(id, LEAF_PAGE, pairs.len());
    let mut data = Vec::new();
    for (position, (key, value)) in pairs.iter().enumerate() {
        let key_offset = (pairs.len() - position) * BOLT_HEADER_LEN + data.len();
        page.extend(flags.to_le_bytes());
        for size in [key_offset, key.len(), value.len()] {
            page.extend((size as u32).to_le_bytes());
        }
        data.extend([*key, *value].concat());
    }
    [page, data].concat()
}
