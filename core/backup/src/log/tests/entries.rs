//! Manifest entries that are corrupt, newer or saved by an editor, and foreign files beside them.

use std::sync::atomic::{AtomicI64, Ordering};

use etcdsh_storage::format::encryption::Recipients;

use super::super::manifest::{ChainPoint, LogChain, format_entry_name};
use super::super::proof::TimeSpan;
use super::super::segment::{SegmentName, SegmentPart, SegmentRange};
use super::super::spool::SegmentSpool;
use super::super::writer::{LogWriter, SendMode};
use super::*;

fn build_entry_path(number: u64) -> String {
    format!("{HISTORY}/manifest/{}", format_entry_name(number))
}

/// Writes a log whose entry 2 is proven up to second 10, and entry 3 up to second 20.
async fn write_log() -> (TestLocation, LogWriter) {
    let location = TestLocation::new();
    let entry = ManifestEntry { number: 0, modified: at(0), manifest: LogManifest::new(HISTORY, CLUSTER) };
    let writer = LogWriter::claim(&location.repository, entry, "first").await.unwrap();
    for second in [10, 20] {
        let chain = LogChain {
            bases: vec![location.write_base(0, 1)],
            proven: vec![TimeSpan { from: at(0), to: at(second) }],
            ..LogChain::new(ChainPoint { chain: 1, time: at(0), revision: Revision(1) })
        };
        writer.commit(|manifest| manifest.chains = vec![chain]).await.unwrap();
    }
    (location, writer)
}

async fn count_logs_and_problems(location: &TestLocation) -> (usize, usize) {
    let logs = location.repository.list_logs().await.unwrap();
    (logs.logs.len(), logs.problems.len())
}

#[tokio::test]
async fn an_entry_may_be_saved_by_an_editor() {
    let (location, writer) = write_log().await;
    for bytes in list_encodings(&serde_json::to_string_pretty(&writer.last_entry().await.manifest).unwrap()) {
        location.write(&build_entry_path(3), bytes);
        assert_eq!((location.list_spans().await, count_logs_and_problems(&location).await), (vec![(0, 20)], (1, 0)));
    }
}

#[tokio::test]
async fn the_entry_before_a_corrupt_one_takes_its_place() {
    let other = to_json_line(&LogManifest::new(HistoryId(ClusterId(1)), CLUSTER)).unwrap();
    for bytes in [&b""[..], b"{\"form\":1", b"{\"form\":1}", b"\xff\x00\xfe", other.as_bytes()] {
        let (location, writer) = write_log().await;
        location.write(&build_entry_path(3), bytes);
        assert_eq!((location.list_spans().await, count_logs_and_problems(&location).await), (vec![(0, 10)], (1, 1)));
        writer.release().await.unwrap();
        assert_eq!((location.list_spans().await, count_logs_and_problems(&location).await), (vec![(0, 20)], (1, 0)));
    }
}

#[tokio::test]
async fn a_writer_goes_on_after_a_corrupt_file_with_its_next_number() {
    let (location, writer) = write_log().await;
    location.write(&build_entry_path(4), "");
    assert_eq!(writer.release().await.unwrap_err().code(), codes::CHAIN_CHANGED);
    writer.release().await.unwrap();
    assert_eq!((location.read_log().await.entry.0, location.list_spans().await), (5, vec![(0, 20)]));
}

#[tokio::test]
async fn an_entry_of_a_newer_format_hides_the_log_and_replaces_its_writer() {
    let (location, writer) = write_log().await;
    location.write(&build_entry_path(4), r#"{"form":2}"#);
    assert_eq!(count_logs_and_problems(&location).await, (0, 1));
    assert_eq!(writer.read_log().await.err().map(|error| error.code()), Some(codes::WRITER_REPLACED));
    assert_eq!(writer.release().await.unwrap_err().code(), codes::WRITER_REPLACED);
}

#[tokio::test]
async fn a_segment_counts_only_for_the_session_that_committed_its_number() {
    let (location, writer) = write_log().await;
    let range = SegmentRange { from: at(0), to: at(5), after_revision: Revision(1), last_revision: Revision(2) };
    for (number, session) in [(1, "replaced"), (1, "writer"), (2, "writer")] {
        let part = SegmentPart { range, size: 0, sha256: String::new(), has_open_leases: false, pause: None };
        let name = SegmentName { number, session: session.to_owned(), chain: 1, part, is_encrypted: false };
        location.write(&format!("abc/segments/{name}"), "");
    }
    writer.commit(|manifest| assert_eq!(manifest.add_segment("writer"), 1)).await.unwrap();
    let files = location.read_log().await.files;
    assert!(matches!(&*files, [file] if file.name.starts_with("000000000001-writer-")));
}

#[tokio::test]
async fn foreign_files_are_ignored() {
    let (location, writer) = write_log().await;
    let names = ["README", ".DS_Store", "9.json", "999999999990.json.part", "999999999990 (1).json", "a-b-c.pb.gz"];
    for directory in [".", "abc", "abc/manifest", "abc/segments", "abc/merged", "lost+found", "0abc/manifest"] {
        names.iter().for_each(|name| location.write(&format!("{directory}/{name}"), "foreign"));
    }
    // More than one listing of them sorts before the newest entry.
    (0..20).for_each(|number| location.write(&format!("abc/manifest/90{number}.txt"), "foreign"));
    assert_eq!((location.list_spans().await, count_logs_and_problems(&location).await), (vec![(0, 20)], (1, 0)));
    assert!(writer.read_log().await.unwrap().files.is_empty());
    writer.release().await.unwrap();
}

#[tokio::test]
async fn the_entry_of_a_merge_does_not_postpone_the_heartbeat() {
    static SECONDS: AtomicI64 = AtomicI64::new(0);
    let mut location = TestLocation::new();
    location.repository.clock = Arc::new(|| at(SECONDS.load(Ordering::Relaxed)));
    let entry = ManifestEntry { number: 0, modified: at(0), manifest: LogManifest::new(HISTORY, CLUSTER) };
    let writer = LogWriter::claim(&location.repository, entry, "first").await.unwrap();
    let spool = SegmentSpool::acquire(&location.home.path().join("spool")).unwrap().unwrap();
    SECONDS.store(location.repository.location.heartbeat_interval() / SECOND, Ordering::Relaxed);
    writer.commit(|manifest| manifest.is_encrypted = true).await.unwrap();
    let before = writer.last_entry().await.number;
    for _ in 0..2 {
        writer.send_spool(&spool, &Recipients::default(), SendMode::Heartbeat).await.unwrap();
        assert_eq!(writer.last_entry().await.number, before + 1);
    }
}
