//! A digest of a store's history. It shows whether a later snapshot continues that history, when the store itself
//! cannot be read.
//!
//! The rows are divided into spans of revisions, with a count and a hash for each. A later store of the same history
//! has the same rows in each span, or fewer after a compaction. Spans are short at both ends: the oldest rows tend to
//! survive compactions, and the newest ones are compacted last. A hash covers many rows, so that no single key or value
//! can be guessed from it.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use aws_lc_rs::digest::{Context as Digest, SHA256};
use serde::{Deserialize, Serialize};

use super::bolt::BoltFile;
use super::mvcc::{StoreRevisionRange, StoredKeyValue, for_each_row};
use super::snapshot_stats::{read_applied_state, read_revision_range};
use super::storage_error::Result;
use crate::file::to_hex;

/// The fewest rows of a span, unless the whole store has fewer.
const MIN_SPAN_ROWS: u64 = 16;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryDigest {
    /// The compacted revision, or 0.
    compacted: i64,
    /// The spans in order, each as `LAST_REVISION:ROWS:HASH`.
    spans: Vec<String>,
    /// The oldest keys, each as `CREATE_REVISION:HASH`. Updates and compactions do not change them. Missing in early
    /// digests.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    oldest_keys: Option<Vec<String>>,
}

/// The number of keys in [`HistoryDigest::oldest_keys`], unless the store has fewer.
const OLDEST_KEYS: usize = 32;

/// The evidence that a store continues the history of a digest, from none to the strongest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HistoryMatch {
    /// The store lacks a revision of the history, or contradicts it.
    Differs,
    /// Compactions have removed everything that could be compared.
    NoEvidence,
    /// Keys were created at the same revisions.
    SameKeys,
    /// An earlier span has the same rows.
    SomeRows,
    /// The last span has the same rows.
    SameRows,
}

/// Identifies a key together with its creation. Older keys sort first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct KeyCreation {
    revision: i64,
    /// It is short, so that it says little about the name.
    name_hash: u32,
}

/// The oldest keys of a store.
#[derive(Default)]
struct OldestKeys {
    keys: BTreeSet<KeyCreation>,
    /// The store had no other key that was created before this revision.
    complete_before: i64,
}

fn hash_creation(pair: &StoredKeyValue<'_>) -> KeyCreation {
    KeyCreation { revision: pair.created, name_hash: crc32c::crc32c(pair.key) >> 16 }
}

/// Adds a key to the oldest ones, if it is among them.
fn track_oldest_key(oldest: &mut BTreeSet<KeyCreation>, pair: &StoredKeyValue<'_>) {
    let is_among_oldest = oldest.len() < OLDEST_KEYS || oldest.last().is_some_and(|last| pair.created < last.revision);
    if pair.created > 0 && is_among_oldest {
        oldest.insert(hash_creation(pair));
        if oldest.len() > OLDEST_KEYS {
            oldest.pop_last();
        }
    }
}

/// The rows of a span. Tombstones are omitted, because servers differ in which of them a compaction keeps.
#[derive(Clone)]
struct RowSpan {
    last: i64,
    rows: u64,
    hash: Digest,
}

impl RowSpan {
    fn new(last: i64) -> Self {
        RowSpan { last, rows: 0, hash: Digest::new(&SHA256) }
    }

    fn add_row(&mut self, revision: i64, sum: u32) {
        self.rows += 1;
        self.hash.update(&revision.to_be_bytes());
        self.hash.update(&sum.to_be_bytes());
    }

    fn to_text(&self) -> String {
        let hash = to_hex(self.hash.clone().finish().as_ref().get(..6).unwrap_or_default());
        format!("{}:{}:{}", self.last, self.rows, hash)
    }
}

fn read_range(image: &BoltFile) -> Result<StoreRevisionRange> {
    read_revision_range(image, &read_applied_state(image)?)
}

/// Passes the revision, the checksum and the content of each put to `take`.
fn for_each_put(image: &BoltFile, mut take: impl FnMut(i64, u32, &StoredKeyValue<'_>)) -> Result<()> {
    for_each_row(image, None, |row, change, pair| {
        if !change.is_tombstone {
            take(change.rev.main, crc32c::crc32c_append(crc32c::crc32c(row.key), row.value), &pair);
        }
        true
    })
}

impl HistoryDigest {
    /// Reads the digest of a store. It has at most about 110 spans.
    ///
    /// # Errors
    /// The file is corrupt.
    pub fn read(image: &BoltFile) -> Result<Self> {
        let range = read_range(image)?;
        let newest = range.newest_revision();

        let mut spans = Vec::<RowSpan>::new();
        let mut earlier_rows = 0;
        // `joined` continues the span before `open`, and replaces both if `open` stays too short.
        let mut open = RowSpan::new(0);
        let mut joined = RowSpan::new(0);
        let mut oldest = BTreeSet::<KeyCreation>::new();
        for_each_put(image, |revision, sum, pair| {
            track_oldest_key(&mut oldest, pair);

            // Spans grow with the rows before them, and shrink again towards the newest revision.
            let width = open.last - spans.last().map_or(0, |span| span.last);
            let has_grown_enough = open.rows * 2 >= earlier_rows;
            let is_near_end = width >= newest - open.last;
            let is_full = open.rows >= MIN_SPAN_ROWS && (has_grown_enough || is_near_end);
            if is_full && revision > open.last {
                earlier_rows += open.rows;
                joined = std::mem::replace(&mut open, RowSpan::new(0));
                spans.push(joined.clone());
            }

            open.last = revision;
            open.add_row(revision, sum);
            if !spans.is_empty() && open.rows < MIN_SPAN_ROWS {
                joined.add_row(revision, sum);
            }
        })?;

        if open.rows < MIN_SPAN_ROWS && !spans.is_empty() {
            spans.pop();
            open = joined;
        }
        spans.push(RowSpan { last: newest, ..open });

        let compacted = range.compacted_revision().unwrap_or(0);
        let oldest_keys = Some(oldest.iter().map(|key| format!("{}:{}", key.revision, key.name_hash)).collect());
        Ok(HistoryDigest { compacted, spans: spans.iter().map(RowSpan::to_text).collect(), oldest_keys })
    }

    fn list_oldest_keys(&self) -> OldestKeys {
        let Some(texts) = &self.oldest_keys else { return OldestKeys::default() };
        let pairs = texts.iter().filter_map(|text| parse_pair::<u32>(text));
        let keys: BTreeSet<_> = pairs.map(|(revision, name_hash)| KeyCreation { revision, name_hash }).collect();

        // A list that is not full has all keys up to the newest revision.
        let complete_before = if keys.len() >= OLDEST_KEYS
            && let Some(last) = keys.last()
        {
            last.revision
        } else {
            let last_span = self.spans.last().and_then(|text| parse_pair::<u64>(text));
            last_span.map_or(0, |(last, _)| last.saturating_add(1))
        };
        OldestKeys { keys, complete_before }
    }

    /// Returns true if the digest of a later store shows that it has another history. This finds less than
    /// [`Self::compare_with`].
    #[must_use]
    pub fn is_contradicted_by(&self, later: &HistoryDigest) -> bool {
        let oldest = self.list_oldest_keys();
        let later_keys = later.list_oldest_keys().keys;
        let has_unknown_key = later_keys.difference(&oldest.keys).any(|key| key.revision < oldest.complete_before);
        if has_unknown_key && later.compacted >= self.compacted {
            return true;
        }

        // Without a compaction, the first span is the same in all digests that have a second one.
        let has_first_span = |digest: &HistoryDigest| digest.compacted == 0 && digest.spans.len() > 1;
        has_first_span(self) && has_first_span(later) && self.spans.first() != later.spans.first()
    }

    /// Compares a later store with this history. A digest that cannot be parsed matches no store.
    ///
    /// # Errors
    /// The file is corrupt.
    pub fn compare_with(&self, image: &BoltFile) -> Result<HistoryMatch> {
        Ok(Self::compare_all(std::slice::from_ref(self), image)?.pop().unwrap_or(HistoryMatch::Differs))
    }

    /// Does the same for many histories, and reads the store only once.
    ///
    /// # Errors
    /// The file is corrupt.
    pub fn compare_all(digests: &[HistoryDigest], image: &BoltFile) -> Result<Vec<HistoryMatch>> {
        let range = read_range(image)?;
        let mut comparisons: Vec<_> = digests.iter().map(|digest| DigestComparison::start(digest, &range)).collect();

        // A key that was created after the end of a history says nothing about it.
        let mut by_end: Vec<_> = comparisons.iter_mut().flatten().collect();
        by_end.sort_by_key(|comparison| Reverse(comparison.end()));
        if !by_end.is_empty() {
            for_each_put(image, |revision, sum, pair| {
                let first = pair.created.min(revision);
                for comparison in by_end.iter_mut().take_while(|comparison| first <= comparison.end()) {
                    comparison.add_put(revision, sum, pair);
                }
            })?;
        }

        let finish = |started: Option<DigestComparison<'_>>| Some(started?.finish(&range));
        Ok(comparisons.into_iter().map(|started| finish(started).unwrap_or(HistoryMatch::Differs)).collect())
    }
}

/// Divides the rows of a later store into the spans of a digest, and looks up its oldest keys.
struct DigestComparison<'d> {
    digest: &'d HistoryDigest,
    /// The last revision and the number of rows of each span.
    own_spans: Vec<(i64, u64)>,
    newest: i64,
    oldest: OldestKeys,
    /// In one history, the store that is compacted further has only rows that the other has too. Neither has that
    /// while a member has not finished the same compaction.
    is_subset: bool,
    later_spans: Vec<RowSpan>,
    same_keys: BTreeSet<KeyCreation>,
    is_contradicted: bool,
}

impl<'d> DigestComparison<'d> {
    /// Returns none if the store cannot have the history.
    fn start(digest: &'d HistoryDigest, range: &StoreRevisionRange) -> Option<Self> {
        let own_spans: Vec<(i64, u64)> = digest.spans.iter().map(|text| parse_pair(text)).collect::<Option<_>>()?;
        let &(newest, _) = own_spans.last().filter(|(newest, _)| *newest <= range.newest_revision())?;

        Some(DigestComparison {
            digest,
            newest,
            oldest: digest.list_oldest_keys(),
            is_subset: range.finished.unwrap_or(0) >= digest.compacted,
            later_spans: own_spans.iter().map(|(last, _)| RowSpan::new(*last)).collect(),
            own_spans,
            same_keys: BTreeSet::new(),
            is_contradicted: false,
        })
    }

    /// Returns the last revision about which the digest says something.
    fn end(&self) -> i64 {
        self.newest.max(self.oldest.complete_before)
    }

    fn add_put(&mut self, revision: i64, sum: u32, pair: &StoredKeyValue<'_>) {
        let at = self.later_spans.partition_point(|span| span.last < revision);
        if let Some(span) = self.later_spans.get_mut(at) {
            span.add_row(revision, sum);
        }

        let complete_before = self.oldest.complete_before;
        if (1..=complete_before).contains(&pair.created) {
            let creation = hash_creation(pair);
            if self.oldest.keys.contains(&creation) {
                self.same_keys.insert(creation);
            } else if pair.created < complete_before && (self.is_subset || revision > self.digest.compacted) {
                // The digest would list this key, if it were of the same history.
                self.is_contradicted = true;
            }
        }
    }

    fn finish(self, range: &StoreRevisionRange) -> HistoryMatch {
        let DigestComparison { digest, own_spans, later_spans, same_keys, .. } = &self;
        let compacted = range.compacted_revision().unwrap_or(0);
        let is_superset = compacted < digest.compacted;
        let mut is_contradicted = self.is_contradicted || (is_superset && same_keys.len() < self.oldest.keys.len());

        let firsts = std::iter::once(1).chain(own_spans.iter().map(|(last, _)| last.saturating_add(1)));
        let mut found = if same_keys.is_empty() { HistoryMatch::NoEvidence } else { HistoryMatch::SameKeys };
        for (first, (last, rows), span, text) in itertools::izip!(firsts, own_spans, later_spans, &digest.spans) {
            if span.to_text() != *text {
                // Only a compaction of one of the stores can explain a different span.
                let may_have_more_rows = !self.is_subset && first <= digest.compacted;
                let lost_rows_to_compaction = first <= compacted && span.rows < *rows;
                is_contradicted |= !may_have_more_rows && !lost_rows_to_compaction;
                is_contradicted |= is_superset && span.rows <= *rows;
            } else if *rows > 0 {
                found = if *last == self.newest { HistoryMatch::SameRows } else { HistoryMatch::SomeRows };
            }
        }

        if is_contradicted { HistoryMatch::Differs } else { found }
    }
}

/// Parses the first two numbers of a text with colons.
fn parse_pair<T: std::str::FromStr>(text: &str) -> Option<(i64, T)> {
    let mut parts = text.split(':');
    let first = parts.next()?.parse().ok()?;
    let second = parts.next()?.parse().ok()?;
    Some((first, second))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{row_key, row_value, write_temp_database};
    use crate::format::bolt::fixture;

    /// Runs work on a store with a put at each of these revisions. From `fork` on, they have another value.
    fn with_store<T>(revisions: &[i64], fork: i64, compacted: i64, work: impl Fn(&BoltFile) -> Result<T>) -> T {
        let row = |main: &i64| {
            let key = main.to_string();
            let value = if *main < fork { b"a" } else { b"b" };
            let pair =
                StoredKeyValue { key: key.as_bytes(), created: *main, modified: *main, version: 1, value, lease: 0 };
            (row_key(*main, 0, false), row_value(&pair))
        };
        let meta = (compacted > 0).then(|| (b"finishedCompactRev".to_vec(), row_key(compacted, 0, false)));
        let rows = [("key", revisions.iter().map(row).collect()), ("meta", meta.into_iter().collect())];
        work(&BoltFile::open(&write_temp_database(&fixture::database_file(&rows)).path).unwrap()).unwrap()
    }

    impl HistoryDigest {
        fn is_continued_by(&self, image: &BoltFile) -> Result<bool> {
            Ok(self.compare_with(image)? != HistoryMatch::Differs)
        }
    }

    /// Compares two stores that each have one key, as (name, create revision, last revision). Both are compacted.
    fn compare_compacted(old: (&str, i64, i64), new: (&str, i64, i64)) -> HistoryMatch {
        let write = |(key, created, modified): (&str, i64, i64)| {
            let pair = StoredKeyValue { key: key.as_bytes(), created, modified, version: 9, value: b"v", lease: 0 };
            let meta = vec![(b"finishedCompactRev".to_vec(), row_key(modified, 0, false))];
            write_temp_database(&fixture::database_file(&[
                ("key", vec![(row_key(modified, 0, false), row_value(&pair))]),
                ("meta", meta),
            ]))
        };
        let old = write(old);
        let new = write(new);
        let digest = HistoryDigest::read(&BoltFile::open(&old.path).unwrap()).unwrap();
        digest.compare_with(&BoltFile::open(&new.path).unwrap()).unwrap()
    }

    #[test]
    fn keys_are_compared_when_compactions_have_removed_all_common_rows() {
        assert_eq!(compare_compacted(("a", 2, 20), ("a", 2, 20)), HistoryMatch::SameRows);
        assert_eq!(compare_compacted(("a", 2, 20), ("a", 2, 40)), HistoryMatch::SameKeys);
        assert_eq!(compare_compacted(("a", 2, 20), ("b", 30, 40)), HistoryMatch::NoEvidence);
        assert_eq!(compare_compacted(("a", 2, 20), ("b", 2, 40)), HistoryMatch::Differs);
        assert_eq!(compare_compacted(("a", 2, 20), ("a", 3, 40)), HistoryMatch::Differs);
    }

    /// Runs work on a store that has made seeded puts and deletions up to a revision, and was compacted. Its first key
    /// is never deleted.
    fn with_random_store<T>(
        (prefix, mut seed): (&str, u64),
        (last, compacted): (i64, i64),
        work: impl Fn(&BoltFile) -> Result<T>,
    ) -> T {
        let keys = 1 + seed * 13 % 50;
        let mut live = std::collections::BTreeMap::new();
        let mut rows = Vec::new();
        for main in 2..=last {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            let key = if main == 2 { 0 } else { (seed >> 33) % keys };
            let is_deletion = key > 0 && seed >> 62 == 0 && live.remove(&key).is_some();
            let created = if is_deletion { 0 } else { *live.entry(key).or_insert(main) };
            rows.retain(|(other, _, _)| *other != key || main > compacted);
            rows.extend((!is_deletion || main > compacted).then_some((key, main, created)));
        }
        let encode = |(key, modified, created): (u64, i64, i64)| {
            let key = format!("{prefix}{key}");
            let pair = StoredKeyValue { key: key.as_bytes(), created, modified, version: 1, value: b"v", lease: 0 };
            (row_key(modified, 0, created == 0), row_value(&pair))
        };
        let meta = (compacted > 0).then(|| (b"finishedCompactRev".to_vec(), row_key(compacted, 0, false)));
        let buckets = [("key", rows.into_iter().map(encode).collect()), ("meta", meta.into_iter().collect())];
        work(&BoltFile::open(&write_temp_database(&fixture::database_file(&buckets)).path).unwrap()).unwrap()
    }

    #[test]
    fn no_compaction_hides_other_keys_or_splits_a_history() {
        for (seed, last) in (0..20).zip([7, 12, 40, 101].into_iter().cycle()) {
            let compactions = |last: i64| [0, last / 2, last - last / 10 - 1, last];
            for old in compactions(last) {
                let digest = with_random_store(("a", seed), (last, old), HistoryDigest::read);
                for new in compactions(last).into_iter().chain([last + 30]) {
                    let is_continued =
                        |writes| with_random_store(writes, (last + 30, new), |store| digest.is_continued_by(store));
                    assert!(is_continued(("a", seed)), "{seed}: {last}, compacted at {old} and {new}");
                    assert!(!is_continued(("b", seed * 7)), "{seed}: {last}, compacted at {old} and {new}");
                }
            }
        }
    }

    #[test]
    fn oldest_keys_of_one_transaction_are_compared() {
        let row = |main: i64, sub: i64, key: &str| {
            let pair = StoredKeyValue {
                key: key.as_bytes(),
                created: main,
                modified: main,
                version: 1,
                value: b"v",
                lease: 0,
            };
            (row_key(main, sub, false), row_value(&pair))
        };
        let meta = vec![(b"finishedCompactRev".to_vec(), row_key(60, 0, false))];
        let rows = (0..40).map(|sub| row(2, sub, &format!("old{sub}"))).collect();
        let old = write_temp_database(&fixture::database_file(&[("key", rows), ("meta", meta)]));
        let digest = HistoryDigest::read(&BoltFile::open(&old.path).unwrap()).unwrap();
        assert!(!with_store(&list_until(70), 0, 0, |new| digest.is_continued_by(new)));
    }

    fn list_until(last: i64) -> Vec<i64> {
        (2..=last).collect()
    }

    #[test]
    fn any_changed_revision_is_found_and_spans_hide_single_rows() {
        for last in [2, 17, 18, 33, 34, 150] {
            let old = with_store(&list_until(last), i64::MAX, 0, HistoryDigest::read);
            let counts: Vec<i64> =
                old.spans.iter().map(|span| span.split(':').nth(1).unwrap().parse().unwrap()).collect();
            assert!(counts.iter().sum::<i64>() == last - 1 && counts.iter().all(|rows| *rows >= 16.min(last - 1)));
            let is_continued = |upto, fork| with_store(&list_until(upto), fork, 0, |new| old.is_continued_by(new));
            assert!(is_continued(last, i64::MAX) && is_continued(last + 9, last + 1), "{old:?}");
            assert!(!is_continued(last - 1, i64::MAX) && (2..=last).all(|fork| !is_continued(last + 9, fork)));
        }
    }

    #[test]
    fn digests_alone_show_other_first_rows_and_other_keys() {
        let read = |revisions: &[i64], fork| with_store(revisions, fork, 0, HistoryDigest::read);
        for last in [2, 17, 33, 34, 150] {
            let old = read(&list_until(last), i64::MAX);
            assert!(!old.is_contradicted_by(&read(&list_until(last + 90), last + 1)));
            assert_eq!(old.is_contradicted_by(&read(&list_until(last + 90), 2)), last >= 33);
        }
        let compact = |revisions: &[i64]| with_store(revisions, i64::MAX, 4, HistoryDigest::read);
        assert!(compact(&[2, 4]).is_contradicted_by(&compact(&[2, 3, 4, 5])));
        assert!(!compact(&[2, 4]).is_contradicted_by(&compact(&[4, 5])));
    }

    #[test]
    fn compacted_store_continues_the_history() {
        let compact = |last, upto| list_until(last).into_iter().filter(|main| *main < 40 || *main > upto).collect();
        let store = |last, upto| -> (Vec<i64>, i64) { (compact(last, upto), upto) };
        let old = with_store(&store(150, 60).0, i64::MAX, 60, HistoryDigest::read);
        let is_continued =
            |(rows, upto): (Vec<i64>, i64), fork| with_store(&rows, fork, upto, |new| old.is_continued_by(new));
        assert!([0, 50, 60, 100, 190].iter().all(|upto| is_continued(store(200, *upto), i64::MAX)));
        assert!(!is_continued(store(200, 190), 2) && !is_continued(store(200, 100), 145));
        // The same compaction kept rows that the old store lacks.
        assert!(!is_continued((list_until(200), 60), i64::MAX));
        let unreadable = HistoryDigest { compacted: 0, spans: vec!["x".to_owned()], oldest_keys: None };
        assert!(!with_store(&list_until(9), 0, 0, |new| unreadable.is_continued_by(new)));
    }

    #[test]
    fn each_of_many_histories_gets_its_own_result() {
        let read = |last: i64, fork| with_store(&Vec::from_iter(2..=last), fork, 0, HistoryDigest::read);
        let digests = [read(40, i64::MAX), read(300, i64::MAX), read(90, 80), read(150, i64::MAX)];

        let compare = |image: &BoltFile| HistoryDigest::compare_all(&digests, image);
        let [same, differs] = [HistoryMatch::SameRows, HistoryMatch::Differs];
        assert_eq!(with_store(&Vec::from_iter(2..=200), i64::MAX, 0, compare), [same, differs, differs, same]);
    }
}
