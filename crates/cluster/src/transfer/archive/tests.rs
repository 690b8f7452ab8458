use super::*;
use aws_lc_rs::digest::{SHA256, digest};
use data_encoding::HEXLOWER;
use flate2::{Compression, read::GzEncoder};
use futures_util::FutureExt;
use std::os::fd::AsRawFd;

const META: &[u8] = br#"{"ID": "2-7-1800000000000", "Index": 7, "Size": 2048,
    "Configuration": {"Servers": [{"ID": "a"}, {"ID": "b"}]}}"#;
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
        .map(|(name, content)| {
            format!(
                "{}  {name}\n",
                HEXLOWER.encode(digest(&SHA256, content).as_ref())
            )
        })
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
            ArchiveContent::Snapshot(Snapshot {
                index: 7,
                size,
                taken: "2027-01-15T08:00:00Z".parse().ok(),
                node_ids: ["a".into(), "b".into()].into(),
            }),
        ),
        (compressed(&without_sums), ArchiveContent::Other),
        (
            snapshot_of(META, ZEROS),
            ArchiveContent::Mispacked(Packaging::Decompressed),
        ),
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
        snapshot_of(br#"{"Index": 8, "Size": 2048}"#, ZEROS),
        snapshot_of(META, &[1; 2048]),
    ] {
        assert_eq!(content_of(&compressed(&tar)), None);
    }
}

#[test]
fn identifies_how_a_snapshot_is_mispacked() {
    let tar = snapshot_of(META, ZEROS);
    let (snapshot, padded) = (compressed(&tar), [&tar, ZEROS].concat());
    let other = compressed(&tar_of(&[("notes", b"x")]));
    let tarball = tar_of(&[("a.tgz", &other), ("b", &snapshot), ("c", &snapshot)]);
    let in_tarball = |is_compressed| Packaging::InTarball {
        is_compressed,
        entry: "b".to_owned(),
        count: 2,
    };
    let repacked = |is_compressed| Packaging::Repacked { is_compressed };
    for (bytes, expected) in [
        (compressed(&snapshot), Packaging::CompressedTwice),
        (compressed(&tarball), in_tarball(true)),
        (tarball, in_tarball(false)),
        (compressed(&padded), repacked(true)),
        (padded, repacked(false)),
    ] {
        assert_eq!(
            content_of(&bytes),
            Some(ArchiveContent::Mispacked(expected))
        );
    }
    assert_eq!(content_of(&other), Some(ArchiveContent::Other));
    assert_eq!(content_of(&compressed(&other)), None);
}
