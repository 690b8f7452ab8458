//! Tests against synthetic log stores. `tests/consul/run/restores.rs` reads those of real agents.

use super::*;
use crate::raft_files::tests::{PAGE_SIZE, create_volume, leaf, meta_pages};
use crc::{CRC_32_ISCSI, Crc};
use serde_json::{Value, json};

const SEGMENT_SIZE: usize = 512;
/// The lengths of a segment's header, and of an entry with its commit frame.
const HEADER_LEN: usize = 32;
const BATCH_LEN: usize = 24;

/// Encodes a database with one bucket, whose root is the first of `pages`.
fn database(bucket: &str, pages: &[Vec<u8>]) -> Vec<u8> {
    let header = [3_u64.to_le_bytes(), [0; 8]].concat();
    [
        meta_pages(),
        leaf(&[(bucket.into(), header)]),
        pages.concat(),
    ]
    .concat()
}

/// Encodes a log of (term, index) pairs as a tree with two entries per leaf.
fn bolt_log(log: &[LogPosition]) -> Vec<u8> {
    let count = log.len().div_ceil(2);
    let mut branch = [[0; 8], [1, 0, count as u8, 0, 0, 0, 0, 0]].concat();
    let (mut keys, mut leaves) = (Vec::new(), Vec::new());
    for (number, entries) in log.chunks(2).enumerate() {
        branch.extend(((16 * (count - number) + keys.len()) as u32).to_le_bytes());
        branch.extend(8_u32.to_le_bytes());
        branch.extend((4 + number as u64).to_le_bytes());
        keys.extend(entries[0].1.to_be_bytes());
        let pairs = entries.iter().map(|(term, index)| {
            let entry = json!({"Index": index, "Term": term, "Type": 0, "Data": null});
            let value = rmp_serde::to_vec_named(&entry).unwrap();
            (index.to_be_bytes().to_vec(), value)
        });
        leaves.push(leaf(&pairs.collect::<Vec<_>>()));
    }
    branch.extend(keys);
    branch.resize(PAGE_SIZE, 0);
    database("logs", &[vec![branch], leaves].concat())
}

/// Encodes a segment with one batch for each entry.
fn segment(log: &[LogPosition]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (term, index) in log {
        let start = bytes.len();
        if start == 0 {
            bytes.extend(0x58eb_6b0d_u64.to_le_bytes());
            bytes.resize(HEADER_LEN, 0);
        }
        bytes.extend([1, 0, 0, 0, 5, 0, 0, 0]);
        bytes.extend([*index as u8, *term as u8, 0, 0, 0, 0, 0, 0]);
        let checksum = Crc::<u32>::new(&CRC_32_ISCSI).checksum(&bytes[start..]);
        bytes.extend([[3, 0, 0, 0], checksum.to_le_bytes()].concat());
    }
    bytes.resize(SEGMENT_SIZE, 0);
    bytes
}

/// Creates a WAL. `listed` holds the base, minimum and maximum index of each segment in
/// `wal-meta.db`, and `files` the base index and the content of each segment file.
fn wal(listed: &[[u64; 3]], files: &[(u64, Vec<u8>)]) -> tempfile::TempDir {
    let segments: Value = listed
        .iter()
        .map(|[base, min, max]| {
            json!({
                "ID": 7, "BaseIndex": base, "MinIndex": min, "MaxIndex": max,
                "SizeLimit": SEGMENT_SIZE,
            })
        })
        .collect();
    let meta = json!({"Segments": segments}).to_string();
    let meta = database("wal-meta", &[leaf(&[("m".into(), meta.into())])]);
    let volume = create_volume(&[("wal/wal-meta.db", meta)]);
    for (base, bytes) in files {
        let name = format!("raft/wal/{base:020}-0000000000000007.wal");
        std::fs::write(volume.path().join(name), bytes).unwrap();
    }
    volume
}

#[test]
fn bolt_log_is_searched_and_read_after_its_last_gap() {
    let log = [(1, 2), (1, 3), (2, 4), (2, 300), (3, 301)];
    let volume = create_volume(&[("raft.db", bolt_log(&log))]);
    let store = LogStore::open(volume.path()).unwrap();
    assert_eq!(store.kind, StoreKind::BoltDb);
    let found = [1, 2, 3, 299, 300, 999].map(|index| store.last_entry_up_to(index).unwrap());
    let expected = [log[0], log[1], log[2], log[3], log[4]].map(Some);
    assert_eq!((found[0], &found[1..]), (None, &expected[..]));
    assert_eq!(store.verified_range(), Some(300..=301));
}

#[test]
fn bolt_search_reads_only_one_leaf_but_verification_reads_all() {
    let mut bytes = bolt_log(&[(1, 1), (1, 2), (2, 3)]);
    bytes[4 * PAGE_SIZE..5 * PAGE_SIZE].fill(0xff);
    let volume = create_volume(&[("raft.db", bytes)]);
    let store = LogStore::open(volume.path()).unwrap();
    assert_eq!(store.last_entry_up_to(3).unwrap(), Some((2, 3)));
    assert!(store.last_entry_up_to(2).is_err());
    assert_eq!(store.verified_range(), None);
}

#[test]
fn wal_omits_the_entries_that_raft_has_deleted() {
    // Entry 1 was compacted, and a new leader has replaced entry 4. The last segment is empty.
    let volume = wal(
        &[[1, 2, 3], [4, 4, 5], [6, 6, 0]],
        &[
            (1, segment(&[(1, 1), (1, 2), (1, 3), (1, 4)])),
            (4, segment(&[(2, 4), (2, 5)])),
            (6, segment(&[])),
        ],
    );
    let store = LogStore::open(volume.path()).unwrap();
    assert_eq!(store.kind, StoreKind::Wal);
    assert_eq!(
        [1, 3, 4, 9].map(|index| store.last_entry_up_to(index).unwrap()),
        [None, Some((1, 3)), Some((2, 4)), Some((2, 5))]
    );
    assert_eq!(store.verified_range(), Some(2..=5));
}

#[test]
fn unlisted_segments_are_not_part_of_the_wal() {
    let files = [(1, segment(&[(1, 1), (1, 2)])), (3, segment(&[]))];
    let volume = wal(&[[3, 3, 0]], &files);
    let store = LogStore::open(volume.path()).unwrap();
    assert_eq!(store.last_entry_up_to(9).unwrap(), None);
    assert_eq!(store.verified_range(), None);
}

#[test]
fn wal_search_reads_only_one_segment_but_verification_reads_all() {
    let volume = wal(&[[1, 1, 2], [3, 3, 0]], &[(3, segment(&[(2, 3)]))]);
    let store = LogStore::open(volume.path()).unwrap();
    assert_eq!(store.last_entry_up_to(3).unwrap(), Some((2, 3)));
    assert!(store.last_entry_up_to(2).is_err());
    assert_eq!(store.verified_range(), None);
}

/// A damaged WAL can seem to end early, like that of an interrupted restore.
#[test]
fn any_damage_fails_the_verification_of_a_wal() {
    let intact = segment(&[(1, 1), (1, 2), (1, 3)]);
    let verify = |bytes: Vec<u8>, max_index: u64| {
        let volume = wal(&[[1, 1, max_index]], &[(1, bytes)]);
        LogStore::open(volume.path()).ok()?.verified_range()
    };
    assert_eq!(verify(intact.clone(), 0), Some(1..=3));
    assert_eq!(verify(intact.clone(), 4), None);
    let end = HEADER_LEN + 3 * BATCH_LEN;
    for at in 0..end + 8 {
        assert_eq!(verify(intact[..at].to_vec(), 0), None, "cut at {at}");
        // The three bytes after the type of a commit frame are unused.
        let is_unused = at >= HEADER_LEN && (17..20).contains(&((at - HEADER_LEN) % BATCH_LEN));
        let mut flipped = intact.clone();
        flipped[at] ^= 1;
        assert_eq!(verify(flipped, 0).is_some(), is_unused, "flip at {at}");
    }
    let mut with_hole = intact.clone();
    with_hole[HEADER_LEN + BATCH_LEN..][..BATCH_LEN].fill(0);
    assert_eq!(verify(with_hole, 0), None);
    let mut uncommitted = intact;
    uncommitted[end - 8..end].fill(0);
    assert_eq!(verify(uncommitted, 0), None);
}

#[test]
fn store_that_an_agent_has_locked_is_not_opened() {
    let volume = create_volume(&[("raft.db", bolt_log(&[(1, 1)]))]);
    let agent = File::open(volume.path().join("raft/raft.db")).unwrap();
    agent.lock().unwrap();
    let error = LogStore::open(volume.path()).err().unwrap();
    assert_eq!(error.kind(), io::ErrorKind::WouldBlock);
    agent.unlock().unwrap();
    assert!(LogStore::open(volume.path()).is_ok());
}

#[test]
fn database_of_zero_bytes_is_no_log() {
    const META: &str = "wal/wal-meta.db";
    for (files, expected) in [
        (&[("raft.db", "")][..], None),
        (&[(META, ""), ("wal/1.wal", "log")], None),
        (
            &[("raft.db", ""), (META, "log"), ("wal/1.wal", "log")],
            None,
        ),
        (&[("raft.db", "log"), (META, "")], Some(StoreKind::BoltDb)),
    ] {
        let files = Vec::from_iter(files.iter().map(|(name, text)| (*name, Vec::from(*text))));
        let kind = StoreKind::of(create_volume(&files).path()).unwrap();
        assert_eq!(kind, expected, "{files:?}");
    }
}

#[test]
fn wal_without_a_segment_is_no_log() {
    let (entries, rotated) = (segment(&[(1, 1)]), [[1, 1, 1], [2, 2, 0]]);
    #[rustfmt::skip]
    let cases = [
        ("all were deleted", vec![], None),
        ("all were emptied", vec![(1, vec![]), (2, vec![])], None),
        ("one is preallocated", vec![(2, segment(&[]))], Some(StoreKind::Wal)),
        ("a crash preceded the next one", vec![(1, entries.clone())], Some(StoreKind::Wal)),
        ("a crash left the next one empty", vec![(1, entries), (2, vec![])], Some(StoreKind::Wal)),
    ];
    for (case, files, expected) in cases {
        let kind = StoreKind::of(wal(&rotated, &files).path()).unwrap();
        assert_eq!(kind, expected, "{case}");
    }
}

#[test]
fn wal_of_a_running_agent_is_a_log_even_between_two_segments() {
    let volume = wal(&[[1, 1, 0]], &[]);
    let agent = File::open(volume.path().join("raft/wal/wal-meta.db")).unwrap();
    agent.lock().unwrap();
    assert_eq!(StoreKind::of(volume.path()).unwrap(), Some(StoreKind::Wal));
}
