//! Logs in the layout without a manifest.

use etcdsh_storage::format::changes::PastLimit;

use super::super::legacy::BaseMarker;
use super::super::sealed::{ChainId, NO_HASH, SealedName, SegmentMetadata, hash_line};
use super::super::segment::format_name_time;
use super::super::writer::LogWriter;
use super::*;

const ID: ChainId = ChainId { cluster_id: CLUSTER, chain: 1 };

/// A segment with one byte of data for each line of its metadata.
#[derive(Clone)]
struct LegacySegment {
    name: SealedName,
    lines: String,
    hash: String,
}

impl TestLocation {
    /// Writes segments that end at these seconds and revisions. The chain begins at second 0 and revision 1.
    fn write_line(&self, before: &[LegacySegment], ends: &[(i64, i64)]) -> Vec<LegacySegment> {
        let mut line = before.to_vec();
        for (second, revision) in ends {
            let (after_revision, from) = line.last().map_or((Revision(1), at(0)), |last| last.name.range.end());
            let metadata = SegmentMetadata {
                form: 1,
                id: ID,
                from,
                to: at(*second),
                after_revision,
                last_revision: Revision(*revision),
                size: 1,
                sha256: String::new(),
                encrypted: false,
                previous: line.last().map_or(NO_HASH, |last| &last.hash).to_owned(),
                open_leases: Vec::new(),
                recent: None,
                last_events: Some(format!("{revision:064}")),
                pause: None,
            };
            let lines = to_json_line(&metadata).unwrap();
            let hash = hash_line(&lines);
            line.push(self.write_segment(LegacySegment { name: SealedName::new(&metadata, &hash), lines, hash }));
        }
        line
    }

    fn write_segment(&self, segment: LegacySegment) -> LegacySegment {
        self.write(&segment.name.data_file(), vec![0; segment.name.size.try_into().unwrap()]);
        self.write(&segment.name.metadata_file(), &segment.lines);
        segment
    }

    fn write_merged(&self, parts: &[LegacySegment]) -> LegacySegment {
        let merge = |first: LegacySegment, next: LegacySegment| {
            let range = first.name.range.extend_to(next.name.range);
            let size = first.name.size + 1;
            let name = SealedName { range, size, hash: next.name.hash, ..first.name };
            LegacySegment { name, lines: first.lines + &next.lines, hash: next.hash }
        };
        self.write_segment(parts.iter().cloned().reduce(merge).unwrap())
    }

    fn write_marked_base(&self, second: i64, revision: i64) {
        self.write(&BaseMarker { id: ID, base: self.write_base(second, revision) }.to_name(), "");
    }

    /// Lists the segments that lead to the newest state.
    async fn list_route(&self) -> Vec<String> {
        let route = self.read_log().await.find_route(PastLimit::End, None).unwrap();
        route.segments.into_iter().map(|segment| segment.file.name).collect()
    }
}

fn format_head(last: &LegacySegment, second: i64) -> String {
    let hash = &last.hash;
    let time = etcdsh_base::units::format_rfc3339(at(second).0);
    let head = serde_json::json!({
        "form": 1, "cluster_id": CLUSTER, "chain": 1, "hash": hash, "time": time, "follower": "old", "stopped": true,
    });
    head.to_string()
}

fn list_names<'s>(segments: impl IntoIterator<Item = &'s LegacySegment>) -> Vec<String> {
    segments.into_iter().map(|segment| segment.name.data_file()).collect()
}

#[tokio::test]
async fn a_time_needs_a_base_snapshot_and_all_segments_after_it() {
    let location = TestLocation::new();
    let line = location.write_line(&[], &[(0, 1), (10, 5), (20, 9), (30, 12), (40, 20)]);
    assert_eq!(location.list_spans().await, []);
    location.write_marked_base(2, 3);
    location.write_marked_base(25, 10);
    assert_eq!(location.list_spans().await, [(2, 40)]);
    location.remove(&line[2].name.metadata_file());
    assert_eq!(location.list_spans().await, [(2, 10), (25, 40)]);
    let log = location.read_log().await;
    let find_base = |limit| log.find_route(limit, None).map(|route| route.base.revision.0);
    let by_time = [1, 2, 10, 11, 24, 25, 40, 41].map(|second| find_base(PastLimit::Time(at(second))));
    assert_eq!(by_time, [None, Some(3), Some(3), None, None, Some(10), Some(10), None]);
    let by_revision = [2, 5, 6, 20, 21].map(|revision| find_base(PastLimit::Revision(revision)));
    assert_eq!((by_revision, log.list_missing().len()), ([None, Some(3), None, Some(10), None], 1));
    location.write(&line[4].name.data_file(), "");
    location.write("../abc-2.db", "d");
    assert_eq!(location.list_spans().await, [(25, 30)]);
}

#[tokio::test]
async fn the_head_extends_the_segment_that_it_names() {
    let location = TestLocation::new();
    let line = location.write_line(&[], &[(10, 5), (20, 9)]);
    location.write_marked_base(0, 1);
    for head in list_encodings(&format_head(&line[1], 99)) {
        location.write("abc.head", head);
        assert_eq!(location.list_spans().await, [(0, 99)]);
    }
    for head in [format_head(&line[0], 15), "{".to_owned()] {
        location.write("abc.head", head);
        assert_eq!(location.list_spans().await, [(0, 20)]);
    }
    location.write("abc.head", format_head(&line[1], 99));
    location.remove(&line[1].name.data_file());
    assert_eq!(location.list_spans().await, [(0, 10)]);
}

#[tokio::test]
async fn an_end_marker_withdraws_what_follows_it() {
    let location = TestLocation::new();
    location.write_line(&[], &[(10, 5), (20, 9), (30, 12)]);
    location.write_marked_base(0, 1);
    location.write_marked_base(25, 10);
    location.write(&format!("{ID}-{}-7.end", format_name_time(at(15))), "");
    assert_eq!(location.list_spans().await, [(0, 15)]);
    let log = location.read_log().await;
    assert_eq!(log.find_route(PastLimit::End, None).unwrap().revision, Revision(7));
    assert!(!log.manifest.chains[0].is_open_to("any"));
}

#[tokio::test]
async fn of_two_branches_the_one_that_ends_last_counts() {
    let location = TestLocation::new();
    let first = location.write_line(&[], &[(10, 5), (20, 9), (30, 12)]);
    let second = location.write_line(&first[..1], &[(22, 8), (28, 12)]);
    location.write_marked_base(0, 1);
    assert_eq!(location.list_route().await, list_names(&first));
    location.write("abc.head", format_head(&second[2], 99));
    assert_eq!((location.list_route().await, location.list_spans().await), (list_names(&second), vec![(0, 99)]));
    // Once a manifest has the chain, a writer of the earlier version cannot change it.
    LogWriter::claim(&location.repository, location.read_log().await.to_entry(), "new").await.unwrap();
    location.write_line(&first, &[(120, 15)]);
    assert_eq!((location.list_route().await, location.list_spans().await), (list_names(&second), vec![(0, 99)]));
}

#[tokio::test]
async fn a_missing_segment_is_not_replaced_by_another_branch() {
    let location = TestLocation::new();
    let first = location.write_line(&[], &[(10, 5), (20, 9), (30, 12)]);
    location.write_line(&first[..1], &[(22, 9)]);
    location.write_marked_base(0, 1);
    location.remove(&first[1].name.data_file());
    assert_eq!(location.list_spans().await, [(0, 10)]);
}

#[tokio::test]
async fn a_merged_segment_replaces_its_parts_and_keeps_their_hashes() {
    let location = TestLocation::new();
    let line = location.write_line(&[], &[(0, 1), (10, 5), (20, 9), (30, 12)]);
    location.write_marked_base(0, 1);
    let merged = location.write_merged(&line[..3]);
    location.remove(&line[1].name.data_file());
    assert_eq!(location.list_route().await, list_names([&merged, &line[3]]));
    let segment = location.read_log().await.find_route(PastLimit::End, None).unwrap().segments.remove(0);
    for bytes in list_encodings(&merged.lines) {
        location.write(&merged.name.metadata_file(), bytes);
        assert_eq!(segment.read_sealed(&merged.name).await.unwrap().len(), 3);
    }
    for changed in [merged.lines.replacen(r#""sha256":"""#, r#""sha256":"0""#, 1), line[0].lines.clone()] {
        location.write(&merged.name.metadata_file(), changed);
        assert_eq!(segment.read_sealed(&merged.name).await.unwrap_err().code(), codes::CHAIN_BROKEN);
    }
}

#[tokio::test]
async fn the_loss_of_the_last_segment_is_reported() {
    for lose_metadata in [false, true] {
        let location = TestLocation::new();
        let line = location.write_line(&[], &[(10, 5), (20, 9)]);
        location.write_marked_base(0, 1);
        assert_eq!(location.read_log().await.list_missing(), [""; 0]);
        location.remove(&if lose_metadata { line[1].name.metadata_file() } else { line[1].name.data_file() });
        let log = location.read_log().await;
        assert_eq!((log.list_missing().len(), log.list_lacking_in(Some(&log))), (1, vec![(Revision(6), Revision(9))]));
    }
}
