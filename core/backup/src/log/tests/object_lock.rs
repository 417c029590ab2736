//! The cost of a pass while an object lock refuses every deletion.

use std::sync::atomic::{AtomicUsize, Ordering};

use etcdsh_observe::call::context::CancelToken;
use futures_util::FutureExt;

use super::super::manifest::{ChainPoint, LogChain};
use super::super::proof::TimeSpan;
use super::super::segment::{SegmentName, SegmentPart, SegmentRange};
use super::super::writer::LogWriter;
use super::*;

/// The seconds of a segment. Each has one revision, and one manifest entry.
const SEGMENT_TIME: i64 = 12;
const SEGMENTS_PER_HOUR: i64 = 3600 / SEGMENT_TIME;

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the object is locked")]
#[info(code = "object_locked")]
struct ObjectLocked;

fn build_range(after: i64, last: i64) -> SegmentRange {
    let from = at(after * SEGMENT_TIME);
    let to = at(last * SEGMENT_TIME);
    SegmentRange { from, to, after_revision: Revision(after), last_revision: Revision(last) }
}

/// Writes a log whose segments are all merged, and none deleted. Old entries are deleted by their numbers, so they need
/// no files.
fn write_log(location: &TestLocation, hours: i64) -> ManifestEntry {
    let last = hours * SEGMENTS_PER_HOUR;
    for hour in 0..hours {
        let range = build_range(hour * SEGMENTS_PER_HOUR, (hour + 1) * SEGMENTS_PER_HOUR);
        ["pb.gz", "json"].iter().for_each(|end| location.write(&format!("abc/merged/1-{range}-0-hash.{end}"), ""));
    }
    for (number, revision) in (1..).zip(1..=last) {
        let range = build_range(revision - 1, revision);
        let part = SegmentPart { range, size: 0, sha256: String::new(), has_open_leases: false, pause: None };
        let name = SegmentName { number, session: "old".to_owned(), chain: 1, part, is_encrypted: false };
        location.write(&format!("abc/segments/{name}"), "");
    }
    let number = last.unsigned_abs();
    let end = at(last * SEGMENT_TIME);
    let chain = LogChain {
        bases: vec![
            location.write_base(0, 0),
            location.write_base(last * SEGMENT_TIME - 600, last - 600 / SEGMENT_TIME),
        ],
        proven: vec![TimeSpan { from: at(0), to: end }],
        ..LogChain::new(ChainPoint { chain: 1, time: end, revision: Revision(last) })
    };
    let mut manifest = LogManifest::new(HISTORY, CLUSTER);
    (manifest.chains, manifest.last_segment, manifest.merged_until) = (vec![chain], number, number);
    ManifestEntry { number, modified: end, manifest }
}

/// Counts the requests of a pass that keeps all changes, and of one after most have expired.
async fn count_requests(hours: i64) -> [usize; 2] {
    let location = TestLocation::new();
    let requests = Arc::new(AtomicUsize::new(0));
    let entry = write_log(&location, hours);
    let counter = Arc::clone(&requests);
    let files = location.repository.files.clone().with_request_hook(Arc::new(move |request, _| {
        counter.fetch_add(1, Ordering::Relaxed);
        std::future::ready(if request == "delete" { Err(ObjectLocked.into()) } else { Ok(()) }).boxed()
    }));
    let now = entry.modified;
    let repository = BackupRepository { files, ..location.repository.clone() };
    let writer = LogWriter::claim(&repository, entry, "new").await.unwrap();
    let ctx = CallContext::without_cluster(&location.dirs, &|_| {}, &CancelToken::new());
    let mut counts = [0; 2];
    for (count, keep) in counts.iter_mut().zip([1000 * HOUR, 60 * SECOND]) {
        requests.store(0, Ordering::Relaxed);
        let log = writer.read_log().await.unwrap();
        let expiry = log.plan_expiry(ElapsedTime(keep), now);
        writer.expire(&ctx, &expiry).await.unwrap();
        writer.delete_merged(&ctx, &log, &expiry).await.unwrap();
        *count = requests.load(Ordering::Relaxed);
    }
    counts
}

#[tokio::test]
async fn a_pass_over_a_locked_week_costs_no_more_than_over_an_hour() {
    let hour = count_requests(1).await;
    let week = count_requests(7 * 24).await;
    assert!(week[0] <= hour[0] && hour[0] <= 10, "{hour:?} {week:?}");
    // No merged file of the hour has expired. Of the others, three batches are tried, so that a legal hold blocks only
    // one.
    assert!(week[1] <= hour[1] + 3, "{hour:?} {week:?}");
}
