use super::*;
use crate::caller_dirs::CallerDirs;

const ID: ChainId = ChainId { cluster_id: ClusterId(0xabc), chain: 1 };

pub(in crate::ops::backup) fn at(seconds: i64) -> UtcTimestamp {
    UtcTimestamp((1_800_000_000 + seconds) * 1_000_000_000)
}

/// A folder with one chain, whose segments have one byte of data.
pub(in crate::ops::backup) struct TestChain {
    home: tempfile::TempDir,
    pub(in crate::ops::backup) names: Vec<SegmentName>,
    lines: Vec<String>,
}

impl TestChain {
    /// Writes segments that end at these seconds and revisions. The chain begins at second 0 and revision 1.
    pub(in crate::ops::backup) fn new(ends: impl IntoIterator<Item = (i64, i64)>) -> Self {
        let mut chain = TestChain { home: tempfile::tempdir().unwrap(), names: Vec::new(), lines: Vec::new() };
        std::fs::create_dir(chain.path("")).unwrap();
        for (second, revision) in ends {
            let (from, after_revision) =
                chain.names.last().map_or((at(0), Revision(1)), |it| (it.to, it.last_revision));
            let note = SegmentMetadata {
                form: CHAIN_FORMAT,
                id: ID,
                from,
                to: at(second),
                after_revision,
                last_revision: Revision(revision),
                size: 1,
                sha256: String::new(),
                encrypted: false,
                previous: chain.lines.last().map_or(NO_HASH.to_owned(), |line| hash_note(line)),
                last_events: None,
                open_leases: Vec::new(),
                pause: None,
            };
            let line = serde_json::to_string(&note).unwrap();
            let name = SegmentName::for_note(&note, &hash_note(&line));
            chain.write_segment(&name, &line);
            chain.names.push(name);
            chain.lines.push(line);
        }
        chain
    }

    fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(CHAIN_FOLDER).join(name)
    }

    fn write_segment(&self, name: &SegmentName, notes: &str) {
        std::fs::write(self.path(&name.data_file()), vec![0; name.size.try_into().unwrap()]).unwrap();
        std::fs::write(self.path(&name.note_file()), notes).unwrap();
    }

    pub(in crate::ops::backup) fn add_base(&self, second: i64, revision: i64) -> ChainBase {
        let backup = format!("abc-{second}.db");
        let base = ChainBase { id: ID, time: at(second), revision: Revision(revision), size: 2, backup };
        std::fs::write(self.home.path().join(&base.backup), "db").unwrap();
        std::fs::write(self.path(&base.marker_file()), "").unwrap();
        base
    }

    pub(in crate::ops::backup) fn remove(&self, name: &str) {
        std::fs::remove_file(self.path(name)).unwrap();
    }

    pub(in crate::ops::backup) async fn list(&self) -> ChainListing {
        let dirs = CallerDirs::from_env("/".into(), |_| None);
        ChainListing::read(&Location::open(self.home.path(), None, &dirs).unwrap()).await.unwrap()
    }

    pub(in crate::ops::backup) async fn describe(&self) -> String {
        self.list().await.describe_spans().unwrap().replace("2027-01-15 ", "")
    }
}

#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "the test macro has its own runtime")]
async fn only_seconds_with_a_base_and_all_segments_are_claimed() {
    let chain = TestChain::new([(0, 1), (10, 5), (20, 9), (30, 12), (40, 20)]);
    assert_eq!(chain.describe().await, "no recovery window: no base snapshot is followed by a change log");
    let first = chain.add_base(2, 3);
    chain.add_base(25, 10);
    assert_eq!(chain.describe().await, "recovery window from 08:00:02 to 08:00:40 UTC, no gaps");
    let head = ChainHead {
        form: CHAIN_FORMAT,
        id: ID,
        hash: hash_note(&chain.lines[4]),
        time: at(99),
        follower: String::new(),
        stopped: false,
    };
    std::fs::write(chain.path("abc.head"), serde_json::to_string(&head).unwrap()).unwrap();
    assert_eq!(chain.describe().await, "recovery window from 08:00:02 to 08:01:39 UTC, no gaps");
    chain.remove(&chain.names[2].note_file());
    let gap = "with a gap from 08:00:10 to 08:00:25 UTC";
    assert_eq!(chain.describe().await, format!("recovery window from 08:00:02 to 08:01:39 UTC, {gap}"));
    let listing = chain.list().await;
    let route = |second| listing.find_route(PastLimit::Time(at(second)), None).map(|route| route.segments.len());
    assert_eq!(
        [1, 2, 10, 11, 24, 25, 99, 100].map(route),
        [None, Some(1), Some(1), None, None, Some(1), Some(2), None]
    );
    let route = |revision| listing.find_route(PastLimit::Revision(revision), None).map(|route| route.base.revision.0);
    assert_eq!([2, 5, 6, 20, 21].map(route), [None, Some(3), None, Some(10), None]);
    std::fs::write(chain.path(&chain.names[4].data_file()), "").unwrap();
    std::fs::write(chain.home.path().join(first.backup), "d").unwrap();
    assert_eq!(chain.describe().await, "recovery window from 08:00:25 to 08:00:30 UTC, no gaps");
    std::fs::write(chain.path(&ChainEnd { id: ID, time: at(27), revision: Revision(11) }.marker_file()), "").unwrap();
    assert_eq!(chain.describe().await, "recovery window from 08:00:25 to 08:00:27 UTC, no gaps");
}

#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "the test macro has its own runtime")]
async fn joined_segment_replaces_its_parts_and_keeps_their_hashes() {
    let chain = TestChain::new([(0, 1), (10, 5), (20, 9), (30, 12)]);
    chain.add_base(0, 1);
    let joined = chain.names[1..3].iter().fold(chain.names[0].clone(), SegmentName::join_with);
    chain.write_segment(&joined, &format!("\u{feff}{}\r\n\r\n", chain.lines[..3].join("\r\n")));
    chain.remove(&chain.names[1].data_file());
    let route = chain.list().await.find_route(PastLimit::End, None).unwrap();
    let names: Vec<_> = route.segments.iter().map(|segment| &segment.name).collect();
    assert_eq!(names, [&joined, &chain.names[3]]);
    assert_eq!(route.segments[0].read_notes().await.unwrap().len(), 3);
    let lines = chain.lines[..3].join("\n");
    for changed in [lines.replacen("\"sha256\":\"\"", "\"sha256\":\"0\"", 1), chain.lines[..2].join("\n")] {
        chain.write_segment(&joined, &changed);
        assert_eq!(route.segments[0].read_notes().await.unwrap_err().code(), "chain_broken");
    }
}
