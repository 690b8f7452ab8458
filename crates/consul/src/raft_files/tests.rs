//! Tests against synthetic logs and snapshots in Consul's on-disk formats.

use super::*;
use crc::{CRC_32_ISCSI, Crc};
use proptest::prelude::*;
use serde_json::{Value, json};
use std::fs;

const KV_COMMAND: u8 = 2;
pub const PAGE_SIZE: usize = 4096;

/// An entry's index, type and data.
type TestEntry = (u8, u64, Vec<u8>);

/// Serializes as MessagePack binary data instead of as an array of integers.
struct Bytes<'a>(&'a [u8]);

impl serde::Serialize for Bytes<'_> {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self.0)
    }
}

fn msgpack(value: &Value) -> Vec<u8> {
    rmp_serde::to_vec_named(value).unwrap()
}

/// Returns a Raft configuration with one voter, whose node ID is `id`.
fn raft_configuration(id: &str) -> Value {
    json!({"Servers": [{"Suffrage": 0, "ID": id, "Address": "10.0.0.1:8300"}]})
}

/// Encodes a KV command. Its `ClusterID` field is a decoy for a reader that ignores the type byte.
fn kv_write(value: &[u8]) -> Vec<u8> {
    let entry = BTreeMap::from([("ClusterID", Bytes(value)), ("Value", Bytes(value))]);
    [vec![KV_COMMAND], rmp_serde::to_vec(&entry).unwrap()].concat()
}

/// Returns a cluster's log, whose last entry writes `value` to the KV store. `cluster` serves as
/// both the cluster ID and the node ID in the latest Raft configuration.
fn log_of(cluster: &str, value: &[u8]) -> Vec<TestEntry> {
    let config = msgpack(&json!({"Op": "set-config", "Config": {"ClusterID": cluster}}));
    vec![
        (1, CONFIGURATION, msgpack(&raft_configuration("first"))),
        (2, COMMAND, [vec![CA_COMMAND], config].concat()),
        (3, CONFIGURATION, msgpack(&raft_configuration(cluster))),
        (4, COMMAND, kv_write(value)),
    ]
}

/// Encodes a log as a WAL segment.
fn segment(log: &[TestEntry]) -> Vec<u8> {
    segment_from_payloads(log.iter().map(|(index, kind, data)| {
        let length = [0, 7, 14].map(|shift| (data.len() >> shift) as u8 | 0x80);
        [&[*index, 1, *kind as u8], &length[..], &[0], data].concat()
    }))
}

/// Builds a WAL segment with an entry frame and a commit frame for each payload.
fn segment_from_payloads(payloads: impl Iterator<Item = Vec<u8>>) -> Vec<u8> {
    let mut bytes = 0x58eb_6b0d_u64.to_le_bytes().to_vec();
    bytes.resize(32, 0);
    let mut batch_start = 0;
    for payload in payloads {
        bytes.extend([1, 0, 0, 0]);
        bytes.extend((payload.len() as u32).to_le_bytes());
        bytes.extend(payload);
        bytes.resize(bytes.len().next_multiple_of(8), 0);
        let checksum = Crc::<u32>::new(&CRC_32_ISCSI).checksum(&bytes[batch_start..]);
        bytes.extend([[3, 0, 0, 0], checksum.to_le_bytes()].concat());
        batch_start = bytes.len();
    }
    bytes.extend([0; 64]);
    bytes
}

/// Encodes key-value pairs as a bbolt leaf page.
pub fn leaf(pairs: &[(Vec<u8>, Vec<u8>)]) -> Vec<u8> {
    let mut page = [[0; 8], [2, 0, pairs.len() as u8, 0, 0, 0, 0, 0]].concat();
    let mut data = Vec::new();
    for (position, (key, value)) in pairs.iter().enumerate() {
        let key_offset = 16 * (pairs.len() - position) + data.len();
        for number in [0, key_offset, key.len(), value.len()] {
            page.extend((number as u32).to_le_bytes());
        }
        data.extend([&key[..], value].concat());
    }
    page.extend(data);
    page.resize(page.len().next_multiple_of(PAGE_SIZE), 0);
    page[12] = (page.len() / PAGE_SIZE - 1) as u8;
    page
}

/// Returns the first two pages of a bbolt database whose root is the third page.
pub fn meta_pages() -> Vec<u8> {
    let mut page = vec![0; PAGE_SIZE];
    page[16..20].copy_from_slice(&0xed0c_daed_u32.to_le_bytes());
    (page[25], page[32]) = ((PAGE_SIZE >> 8) as u8, 2);
    let checksum = bolt::meta_checksum(&page[16..72]);
    page[72..80].copy_from_slice(&checksum.to_le_bytes());
    page.repeat(2)
}

/// Encodes a log as a bbolt database.
fn database(log: &[TestEntry]) -> Vec<u8> {
    let bucket = [3_u64.to_le_bytes(), [0; 8]].concat();
    let entries = Vec::from_iter(log.iter().map(|(index, kind, data)| {
        let data = rmp_serde::to_vec(&Bytes(data)).unwrap();
        let index_and_type = [b"\xa5Index", &[*index][..], b"\xa4Type", &[*kind as u8]].concat();
        (
            vec![*index],
            [b"\x84\xa4Term\x01\xa4Data", &data[..], &index_and_type].concat(),
        )
    }));
    [
        meta_pages(),
        leaf(&[(b"logs".into(), bucket)]),
        leaf(&entries),
    ]
    .concat()
}

/// Encodes a snapshot's `state.bin`.
fn snapshot_state(cluster: &str, value: &[u8]) -> Vec<u8> {
    let config = msgpack(&json!({ "ClusterID": cluster }));
    let header = msgpack(&json!({"LastIndex": 9}));
    [
        header,
        kv_write(value),
        vec![CA_RECORD],
        config,
        kv_write(value),
    ]
    .concat()
}

/// Returns a cluster's files in each storage layout: WAL, bbolt, and snapshot.
fn layouts(cluster: &str, value: &[u8]) -> [Vec<(&'static str, Vec<u8>)>; 3] {
    let meta = json!({"Term": 2, "Index": 9, "Configuration": raft_configuration(cluster)});
    [
        vec![("wal/1.wal", segment(&log_of(cluster, value)))],
        vec![("raft.db", database(&log_of(cluster, value)))],
        vec![
            ("snapshots/2-9/meta.json", meta.to_string().into()),
            ("snapshots/2-9/state.bin", snapshot_state(cluster, value)),
            // A stale log from before the snapshot was restored.
            ("raft.db", database(&log_of("earlier", value))),
        ],
    ]
}

/// Creates a temporary data directory with `files` in its `raft` directory.
pub fn create_volume(files: &[(&str, Vec<u8>)]) -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    for (name, bytes) in files {
        let path = directory.path().join("raft").join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, bytes).unwrap();
    }
    directory
}

/// Writes `files` to a new volume, and returns the peers' node IDs and the cluster ID read from it.
fn read_membership(files: &[(&str, Vec<u8>)]) -> (Vec<String>, Option<String>) {
    let raft_files = RaftFiles::read(create_volume(files).path()).unwrap();
    let ids = raft_files.peers.into_iter().map(|peer| peer.id);
    (ids.collect(), raft_files.cluster_id)
}

fn noise() -> impl Strategy<Value = Vec<u8>> {
    prop::collection::vec(any::<u8>(), 0..40)
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 48,
        rng_seed: prop::test_runner::RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn kv_values_do_not_affect_membership(before in noise(), layout in 0..3_usize, after in noise()) {
        let other_cluster = layouts("68af913c-e0bd-dbaf-b45e-1706f3382a60", b"");
        let foreign_files = other_cluster[layout].iter().flat_map(|(_, bytes)| bytes.clone()).collect();
        for files in layouts("own", &[before, foreign_files, after].concat()) {
            prop_assert_eq!(read_membership(&files), (vec!["own".to_owned()], Some("own".to_owned())));
        }
    }

    #[test]
    fn corrupt_files_do_not_panic(at in 0..300_usize, page in 0..4_usize, noise in noise()) {
        for mut files in layouts("own", b"") {
            for (_, bytes) in &mut files {
                let at = (page * PAGE_SIZE + at) % bytes.len();
                bytes.splice(at..bytes.len().min(at + noise.len()), noise.clone());
            }
            prop_assert!(read_membership(&files).0.len() <= 1);
        }
    }
}

#[test]
fn ignores_entries_superseded_by_later_segment() {
    assert_eq!(read_membership(&[]), (Vec::new(), None));
    let later_segment = segment(&[(3, COMMAND, kv_write(b""))]);
    let files = [
        ("wal/1.wal", segment(&log_of("own", b""))),
        ("wal/3.wal", later_segment),
    ];
    assert_eq!(read_membership(&files).0, ["first"]);
}

#[test]
fn reads_database_written_by_consul() {
    let volume = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/fixtures/format-1/volume");
    let raft_files = RaftFiles::read(&volume).unwrap();
    let id = fs::read_to_string(volume.join("node-id")).unwrap();
    assert!(
        raft_files
            .peers
            .iter()
            .any(|peer| peer.id == id && peer.voter)
    );
}

#[test]
fn database_takes_precedence_over_wal() {
    let files = [
        ("raft.db", database(&log_of("own", b""))),
        ("wal/1.wal", segment(&log_of("ignored", b""))),
    ];
    assert_eq!(
        read_membership(&files),
        (vec!["own".into()], Some("own".into()))
    );
}

#[test]
fn replay_only_considers_live_entries_after_snapshot() {
    let checkpoint = 0xafd1_f9d6_0392_a503_u64.to_le_bytes();
    let register = |service: Value| [vec![0], msgpack(&json!({ "Service": service }))].concat();
    let proxy = register(json!({"Kind": "connect-proxy"}));
    let native = register(json!({"Connect": {"Native": true}}));
    let chunk = |index| (index, vec![22], &[8, 1][..]);
    let unchunked = |index, data| (index, data, &[][..]);
    // The snapshot's last index is 9. Command type 22 is a config entry, and 169 a WAL checkpoint.
    // `expected` holds the results of `would_crash` and `has_droppable`.
    for (log, expected) in [
        (vec![], (false, None)),
        (vec![chunk(9), chunk(10)], (true, Some(false))),
        (vec![unchunked(8, vec![22]), chunk(9)], (false, Some(false))),
        (
            vec![chunk(11), unchunked(10, kv_write(b""))],
            (false, Some(false)),
        ),
        (vec![(10, vec![169], &checkpoint[..])], (false, Some(false))),
        (vec![unchunked(10, vec![22])], (false, Some(true))),
        (vec![unchunked(10, proxy)], (false, Some(true))),
        (vec![unchunked(10, native)], (false, Some(true))),
        (
            vec![unchunked(10, register(json!({})))],
            (false, Some(false)),
        ),
        (
            vec![unchunked(10, register(json!(null)))],
            (false, Some(false)),
        ),
    ] {
        let payloads = log.iter().map(|(index, data, extensions)| {
            let header = [*index, 1, COMMAND as u8, data.len() as u8];
            [&header[..], data, &[extensions.len() as u8], extensions].concat()
        });
        let meta = json!({"Term": 1, "Index": 9, "Configuration": raft_configuration("own")});
        let directory = create_volume(&[
            ("wal/1.wal", segment_from_payloads(payloads)),
            ("snapshots/1-9-1/meta.json", meta.to_string().into()),
        ]);
        let replay = Replay::read(directory.path()).unwrap();
        assert_eq!(
            (replay.would_crash(), replay.has_droppable()),
            expected,
            "{log:?}"
        );
    }
}

#[test]
fn only_complete_snapshots_and_segments_with_entries_are_leftovers() {
    let snapshot = |directory: &str, index: u64, state: &str| {
        let peers = raft_configuration("own");
        let meta = json!({"Term": 2, "Index": index, "Size": 4, "Configuration": peers});
        vec![
            (format!("{directory}/meta.json"), meta.to_string().into()),
            (format!("{directory}/state.bin"), state.into()),
        ]
    };
    let file = |name: &str, bytes: Vec<u8>| vec![(name.to_owned(), bytes)];
    let entries = segment(&log_of("own", b""));
    let older = snapshot("snapshots/2-9-1", 9, "data");
    // `expected` holds the snapshot's index, and whether the WAL has entries.
    #[rustfmt::skip]
    let cases = [
        ("a snapshot", older.clone(), Some((Some(9), false))),
        ("two snapshots", [snapshot("snapshots/2-10-2", 10, "data"), older.clone()].concat(), Some((Some(10), false))),
        ("a truncated newer one", [snapshot("snapshots/2-10-2", 10, "da"), older.clone()].concat(), Some((Some(9), false))),
        ("no state.bin", older[..1].to_vec(), None),
        ("no meta.json", older[1..].to_vec(), None),
        ("a corrupt meta.json", [file("snapshots/2-9-1/meta.json", "{".into()), older[1..].to_vec()].concat(), None),
        ("an unfinished snapshot", snapshot("snapshots/2-9-1.tmp", 9, "data"), None),
        ("an archived snapshot", snapshot("snapshots/convene-archive/1/2-9-1", 9, "data"), None),
        ("a segment", file("wal/1.wal", entries.clone()), Some((None, true))),
        ("a preallocated segment", file("wal/1.wal", vec![0; 512]), None),
        ("a preallocated tail", [file("wal/1.wal", entries.clone()), file("wal/5.wal", vec![0; 512])].concat(), Some((None, true))),
        ("an archived segment", file("wal/convene-archive/1/1.wal", entries), None),
    ];
    for (case, files, expected) in cases {
        let files = Vec::from_iter(files.iter().map(|(name, bytes)| (&**name, bytes.clone())));
        let leftovers = Leftovers::read(create_volume(&files).path()).unwrap();
        let actual = leftovers.map(|it| (it.snapshot.map(|it| it.position.1), it.wal.is_some()));
        assert_eq!(actual, expected, "{case}");
    }
}

#[test]
fn wal_counts_as_hidden_only_with_its_database() {
    for (meta, expected) in [
        (Some("meta"), LeftoverWal::Hidden),
        (Some(""), LeftoverWal::WithoutMeta),
        (None, LeftoverWal::WithoutMeta),
    ] {
        let entries = segment(&log_of("own", b""));
        let mut files = vec![("raft.db", Vec::new()), ("wal/1.wal", entries)];
        files.extend(meta.map(|text| ("wal/wal-meta.db", text.into())));
        let leftovers = Leftovers::read(create_volume(&files).path()).unwrap();
        assert_eq!(leftovers.unwrap().wal, Some(expected), "{meta:?}");
    }
}

/// Consul skips such a snapshot too.
#[test]
fn unreadable_old_snapshot_does_not_prevent_a_recovery() {
    let meta = json!({"Term": 2, "Index": 9, "Configuration": raft_configuration("own")});
    let volume = create_volume(&[("snapshots/2-9-2/meta.json", meta.to_string().into())]);
    let mut files = Files::in_data_dir(volume.path()).unwrap();
    // A directory can be opened, but not read.
    let unreadable = ByteRange {
        file: volume.path().to_owned(),
        start: 0,
        length: 100,
    };
    let name = "raft/snapshots/2-5-1/meta.json";
    files.0.insert(name.into(), unreadable);
    assert_eq!(files.snapshots().filter(Result::is_err).count(), 1);
    assert_eq!(Replay::from_files(&files).unwrap().snapshot, 9);
}

fn replay_of(files: &[(&str, Vec<u8>)]) -> Replay {
    Replay::read(create_volume(files).path()).unwrap()
}

#[test]
fn either_meta_page_is_enough_to_read_a_database() {
    let intact = database(&[(1, COMMAND, vec![22])]);
    let expected = replay_of(&[("raft.db", intact.clone())]);
    assert_eq!(
        (expected.last_droppable, expected.is_damaged),
        (Some(1), false)
    );
    for at in 0..80 {
        for page in [0, PAGE_SIZE] {
            let mut bytes = intact.clone();
            bytes[page + at] ^= 1;
            assert_eq!(replay_of(&[("raft.db", bytes)]), expected, "{}", page + at);
        }
    }
}

#[test]
fn damaged_page_of_a_database_is_reported() {
    for pages in [0..2, 2..3, 3..4] {
        let mut bytes = database(&log_of("own", b""));
        bytes[pages.start * PAGE_SIZE..pages.end * PAGE_SIZE].fill(0);
        assert!(replay_of(&[("raft.db", bytes)]).is_damaged, "{pages:?}");
    }
}

#[test]
fn damage_to_a_wal_is_reported_unless_a_crash_can_have_torn_its_tail() {
    const BATCH_LEN: usize = 24;
    let intact = segment(&[1, 2, 3, 4].map(|index| (index, COMMAND, vec![KV_COMMAND])));
    let (last_batch, end) = (32 + 3 * BATCH_LEN, 32 + 4 * BATCH_LEN);
    let is_damaged = |bytes: Vec<u8>| replay_of(&[("wal/1.wal", bytes)]).is_damaged;
    let flipped = |at: usize| {
        let mut bytes = intact.clone();
        bytes[at] ^= 0x10;
        bytes
    };
    for at in 0..last_batch - BATCH_LEN {
        // The three bytes after the type of a commit frame are unused.
        let is_unused = at >= 32 && (17..20).contains(&((at - 32) % BATCH_LEN));
        assert_eq!(is_damaged(flipped(at)), !is_unused, "flip at {at}");
    }
    for at in last_batch..=end {
        let (mut without_end, mut without_start) = (intact.clone(), intact.clone());
        without_end[at..].fill(0);
        without_start[last_batch..at].fill(0);
        assert!(
            !is_damaged(without_end) && !is_damaged(without_start),
            "torn at {at}"
        );
    }
    // A segment is complete before the next one begins.
    for (first, expected) in [(intact.clone(), false), (flipped(last_batch), true)] {
        let files = [("wal/1.wal", first), ("wal/5.wal", vec![0; 512])];
        assert_eq!(replay_of(&files).is_damaged, expected);
    }
}
