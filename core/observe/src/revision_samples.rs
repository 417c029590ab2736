//! Revision samples: the revision that a cluster had at a certain time. etcd does not store this, and a compaction by
//! age needs it. So every change records a sample.
//!
//! A result may be too old, but never too new, because compacted history is lost. So a sample that contradicts its
//! neighbours is ignored: a clock may be wrong until it is set, and a cluster may be recreated under the same ID.
//!
//! A line holds the time, the revision, the raft term, the system's boot id and the nanoseconds since boot, separated
//! by blanks.

use std::collections::BTreeSet;
use std::time::Duration;

use etcdsh_base::args::BadArgument;
use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_base::error::{ErrorInfo, Result};
use etcdsh_base::id::{ClusterId, Revision};
use etcdsh_base::units::{UtcTimestamp, format_minutes, format_rfc3339};
use etcdsh_base::value::{Value, parse_time};

use crate::call::context::CallContext;
use crate::local_history::line_file::LineFile;
use crate::view::ClusterView;

/// The shortest time between two samples, in nanoseconds.
const SAMPLE_INTERVAL_NS: i64 = 10_000_000_000;
/// The number of samples at which the older half is deleted.
const MAX_SAMPLES: usize = 20_000;

/// The revision of a cluster at one time.
#[derive(Debug, Clone, PartialEq, Eq)]
struct RevisionSample {
    time: i64,
    revision: i64,
    term: i64,
    uptime: Option<SystemUptime>,
}

/// The time since a boot of this host. Setting the clock does not change it.
#[derive(Debug, Clone, PartialEq, Eq)]
struct SystemUptime {
    boot_id: String,
    nanoseconds: i64,
}

impl RevisionSample {
    /// Samples the current revision, if a quorum confirms it.
    fn take_sample(view: &ClusterView) -> Option<Self> {
        if !view.confirmed {
            return None;
        }

        let term = view.statuses().map(|status| status.raft_term).max()?;
        let revision = view.newest_revision()?;
        Some(RevisionSample { time: UtcTimestamp::now().0, revision: revision.0, term, uptime: read_uptime() })
    }

    fn format_line(&self) -> String {
        let RevisionSample { time, revision, term, uptime } = self;
        let uptime = match uptime {
            Some(SystemUptime { boot_id, nanoseconds }) => format!(" {boot_id} {nanoseconds}"),
            None => String::new(),
        };
        format!("{} {revision} {term}{uptime}", format_rfc3339(*time))
    }

    /// Parses a line. Older versions wrote only time and revision.
    fn parse_line(line: &str) -> Option<Self> {
        let words: Vec<&str> = line.split(' ').collect();
        let number = |at: usize| words.get(at)?.parse::<i64>().ok();
        let uptime = match (words.get(3), number(4)) {
            (Some(&boot_id), Some(nanoseconds)) => Some(SystemUptime { boot_id: boot_id.to_owned(), nanoseconds }),
            _ => None,
        };
        let time = parse_time(&Value::from(*words.first()?))?;
        Some(RevisionSample { time, revision: number(1)?, term: number(2).unwrap_or(0), uptime })
    }

    /// Returns whether this sample can be a later state of the same cluster as `earlier`.
    fn can_follow(&self, earlier: &RevisionSample) -> bool {
        earlier.revision <= self.revision && earlier.term <= self.term
    }
}

/// Returns the uptime, if the system reports it.
fn read_uptime() -> Option<SystemUptime> {
    let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    let uptime = std::fs::read_to_string("/proc/uptime").ok()?;
    let seconds: f64 = uptime.split(' ').next()?.parse().ok()?;
    let span = Duration::try_from_secs_f64(seconds).ok()?;
    let nanoseconds = i64::try_from(span.as_nanos()).ok()?;
    Some(SystemUptime { boot_id: boot.trim().to_owned(), nanoseconds })
}

fn samples_file(dirs: &CallerDirs, cluster: ClusterId) -> LineFile {
    LineFile::new(dirs, &format!("{cluster}.txt"))
}

fn read_samples(dirs: &CallerDirs, cluster: ClusterId) -> Vec<RevisionSample> {
    samples_file(dirs, cluster).read_lines(RevisionSample::parse_line)
}

/// Records the cluster's current revision. Write errors are ignored, because no change depends on it.
pub fn record_revision(dirs: &CallerDirs, view: &ClusterView) {
    let Some(now) = RevisionSample::take_sample(view) else { return };
    let written = read_samples(dirs, view.cluster_id);
    let current_samples = find_current_samples(&written, &now);
    if filter_plausible(current_samples, &now).last().is_some_and(|last| now.time - last.time < SAMPLE_INTERVAL_NS) {
        return;
    }

    let file = samples_file(dirs, view.cluster_id);
    // A break between the samples of two origins may come from a second cluster, and not from a recreated one.
    if current_samples.len() < written.len() && !file.is_in_doubt() {
        file.keep_last(current_samples.len().min(MAX_SAMPLES / 2));
    } else if written.len() > MAX_SAMPLES {
        file.keep_last(MAX_SAMPLES / 2);
    }
    file.append_line(&now.format_line());
}

/// Returns the samples of the current cluster. A lower revision or term means that the cluster was recreated, so older
/// samples belong to its predecessor.
fn find_current_samples<'w>(written: &'w [RevisionSample], now: &RevisionSample) -> &'w [RevisionSample] {
    let pairs = written.iter().zip(written.iter().skip(1).chain([now])).enumerate();
    let breaks = pairs.filter(|(_, (earlier, later))| !later.can_follow(earlier)).map(|(at, _)| at + 1);
    written.get(breaks.last().unwrap_or(0)..).unwrap_or_default()
}

/// Returns the time of a sample by the clock of the last sample of its boot, because the clock may have been set since.
fn correct_time(sample: &RevisionSample, current_samples: &[RevisionSample], now: &RevisionSample) -> i64 {
    let Some(uptime) = &sample.uptime else { return sample.time };

    for last in current_samples.iter().chain([now]).rev() {
        if let Some(last_uptime) = &last.uptime
            && last_uptime.boot_id == uptime.boot_id
        {
            let boot_time = last.time - last_uptime.nanoseconds;
            return boot_time + uptime.nanoseconds;
        }
    }
    sample.time
}

/// Returns the samples with plausible times, in the order in which they were written.
fn filter_plausible(current_samples: &[RevisionSample], now: &RevisionSample) -> Vec<RevisionSample> {
    let mut latest = i64::MIN;
    let mut plausible = Vec::new();
    for sample in current_samples {
        let time = correct_time(sample, current_samples, now);
        // Samples from a clock that was ahead lie after the current time, those from one that was behind lie before an
        // earlier sample.
        if latest <= time && time <= now.time {
            latest = time;
            plausible.push(RevisionSample { time, ..sample.clone() });
        }
    }
    plausible
}

/// Returns the newest revision that is at least this old.
pub fn find_revision_older_than(dirs: &CallerDirs, view: &ClusterView, age: Duration) -> Option<Revision> {
    let now = RevisionSample::take_sample(view)?;
    let until = now.time.saturating_sub(i64::try_from(age.as_nanos()).unwrap_or(i64::MAX));
    let written = read_samples(dirs, view.cluster_id);
    let known = filter_plausible(find_current_samples(&written, &now), &now);
    known.into_iter().rev().find(|sample| sample.time <= until).map(|sample| Revision(sample.revision))
}

/// Returns the last recorded revision of a cluster, with its time. The lower one of another origin does not hide that
/// of this origin, because it may be from a second cluster.
pub fn find_last_sample(dirs: &CallerDirs, cluster: ClusterId) -> Option<(UtcTimestamp, Revision)> {
    let own = samples_file(dirs, cluster).read_last_own().and_then(|line| RevisionSample::parse_line(&line));
    let last = own.into_iter().chain(read_samples(dirs, cluster).pop()).max_by_key(|sample| sample.revision)?;
    Some((UtcTimestamp(last.time), Revision(last.revision)))
}

/// Returns the raft terms of the recorded samples with their times, the oldest first.
pub(crate) fn list_terms(dirs: &CallerDirs, view: &ClusterView) -> Vec<(i64, i64)> {
    let Some(now) = RevisionSample::take_sample(view) else { return Vec::new() };
    let written = read_samples(dirs, view.cluster_id);
    let known = filter_plausible(find_current_samples(&written, &now), &now);
    known.into_iter().filter(|sample| sample.term > 0).map(|sample| (sample.time, sample.term)).collect()
}

/// The recorded revisions between which a cluster was at a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecordedRevision {
    /// The last one before that time.
    pub revision: Revision,
    /// The first one after it.
    pub(crate) next: Revision,
    pub(crate) at: UtcTimestamp,
}

/// Returns the newest revision that was recorded up to a time.
///
/// # Errors
/// The oldest known time, if any, which is later.
fn find_revision_at(
    dirs: &CallerDirs,
    view: &ClusterView,
    at: UtcTimestamp,
) -> Result<RecordedRevision, Option<UtcTimestamp>> {
    let now = RevisionSample::take_sample(view).ok_or(None)?;
    let written = read_samples(dirs, view.cluster_id);
    let known = filter_plausible(find_current_samples(&written, &now), &now);

    let later = known.iter().position(|sample| sample.time > at.0).unwrap_or(known.len());
    let found = later.checked_sub(1).and_then(|last| known.get(last));
    let found = found.ok_or_else(|| known.first().map(|oldest| UtcTimestamp(oldest.time)))?;

    let next = known.get(later).unwrap_or(&now);
    Ok(RecordedRevision { revision: Revision(found.revision), next: Revision(next.revision), at })
}

/// Returns the recorded revisions of a cluster that is now at `newest`, with their times, the oldest first.
pub fn list_revision_times(dirs: &CallerDirs, cluster: ClusterId, newest: Revision) -> Vec<(Revision, UtcTimestamp)> {
    let now = RevisionSample { time: UtcTimestamp::now().0, revision: newest.0, term: i64::MAX, uptime: read_uptime() };
    let written = read_samples(dirs, cluster);
    let known = filter_plausible(find_current_samples(&written, &now), &now);
    known.into_iter().map(|sample| (Revision(sample.revision), UtcTimestamp(sample.time))).collect()
}

/// Returns the time at which a cluster had reached a revision, if that is recorded.
pub fn find_time_of(dirs: &CallerDirs, cluster: ClusterId, revision: Revision) -> Option<UtcTimestamp> {
    let samples = read_samples(dirs, cluster);
    samples
        .iter()
        .rev()
        .take_while(|sample| sample.revision >= revision.0)
        .last()
        .map(|sample| UtcTimestamp(sample.time))
}

/// Returns the newest recorded revision, and its time, of these clusters and of all clusters restored from them on this
/// host. A source is named as in [`record_restore`].
pub fn find_newest_revision(dirs: &CallerDirs, of: Vec<String>) -> Option<(UtcTimestamp, Revision)> {
    let mut recorded = Vec::new();
    for source in descendants(dirs, of) {
        // A source that is a snapshot has no samples.
        if let Ok(cluster) = source.parse() {
            recorded.extend(read_samples(dirs, cluster).into_iter().map(|sample| (sample.revision, sample.time)));
        }
        recorded.extend(read_restores(dirs, &source).into_iter().map(|restore| (restore.first_revision, restore.time)));
    }

    let (revision, time) = recorded.into_iter().max()?;
    Some((UtcTimestamp(time), Revision(revision)))
}

/// Returns the first revision of a cluster that was restored on this host from one of these sources or their
/// descendants.
pub fn find_first_revision(dirs: &CallerDirs, of: Vec<String>, cluster: ClusterId) -> Option<Revision> {
    let restores = descendants(dirs, of).into_iter().flat_map(|source| read_restores(dirs, &source));
    restores.filter(|restore| restore.cluster == cluster).map(|restore| Revision(restore.first_revision)).max()
}

/// Returns these sources and the IDs of all clusters restored from them, directly or indirectly.
pub fn descendants(dirs: &CallerDirs, of: Vec<String>) -> Vec<String> {
    let mut pending = of;
    let mut visited = Vec::new();
    while let Some(source) = pending.pop() {
        if !visited.contains(&source) {
            pending.extend(read_restores(dirs, &source).into_iter().map(|restore| restore.cluster.to_string()));
            visited.push(source);
        }
    }
    visited
}

/// Returns true if a cluster is `origin`, or was restored from it on this host, directly or indirectly.
pub fn descends_from(dirs: &CallerDirs, cluster: ClusterId, origin: ClusterId) -> bool {
    descendants(dirs, vec![origin.to_string()]).contains(&cluster.to_string())
}

/// Records that a cluster was restored, and its first revision. A source is a snapshot, named by its SHA-256, or the
/// data of another cluster, named by its ID. Clients of the old cluster may use the new one, so a later restore has to
/// begin above this revision.
pub fn record_restore(
    dirs: &CallerDirs,
    sources: impl IntoIterator<Item = String>,
    restored: ClusterId,
    revision: Revision,
) -> Result<()> {
    let line = format!("{} {revision} {restored}", format_rfc3339(UtcTimestamp::now().0));
    // A resumed restore may find the new cluster itself at the endpoints.
    let sources: BTreeSet<_> = sources.into_iter().filter(|source| *source != restored.to_string()).collect();
    sources.iter().try_for_each(|source| restored_clusters_file(dirs, source).append_durably(&[&line]))
}

/// Records that a restored cluster is started. From then on its members hold more than the restored data.
pub fn record_cluster_start(dirs: &CallerDirs, cluster: ClusterId) -> Result<()> {
    samples_file(dirs, cluster).append_durably(&[])
}

/// Returns whether a cluster is known to have run.
pub fn has_run(dirs: &CallerDirs, cluster: ClusterId) -> bool {
    samples_file(dirs, cluster).path.exists()
}

fn restored_clusters_file(dirs: &CallerDirs, source: &str) -> LineFile {
    LineFile::new(dirs, &format!("{source}.heirs.txt"))
}

/// A line that [`record_restore`] has written.
struct RecordedRestore {
    time: i64,
    first_revision: i64,
    cluster: ClusterId,
}

impl RecordedRestore {
    fn parse_line(line: &str) -> Option<Self> {
        let mut words = line.split(' ');
        let time = parse_time(&Value::from(words.next()?))?;
        let first_revision = words.next()?.parse().ok()?;
        let cluster = words.next()?.parse().ok()?;
        Some(RecordedRestore { time, first_revision, cluster })
    }
}

fn read_restores(dirs: &CallerDirs, source: &str) -> Vec<RecordedRestore> {
    restored_clusters_file(dirs, source).read_lines(RecordedRestore::parse_line)
}

/// Returns the recorded revisions around a time. `argument` is the name of the parameter.
///
/// # Errors
/// The time is in the future, or no revision of that time is known.
pub fn resolve_time(
    ctx: &CallContext<'_>,
    view: &ClusterView,
    argument: &'static str,
    at: UtcTimestamp,
) -> Result<RecordedRevision> {
    // A recording has no revisions of earlier times.
    if ctx.replay().is_some() {
        ctx.require_cluster()?;
    }
    if at > UtcTimestamp::now() {
        return Err(BadArgument::invalid(argument, "is in the future", "use a time in the past").into());
    }

    record_revision(ctx.caller_dirs(), view);
    find_revision_at(ctx.caller_dirs(), view, at)
        .map_err(|oldest| RevisionTimeUnknown { argument, at, oldest, cluster: view.cluster_id }.into())
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("this host has no record of the revision that cluster {cluster} had at {}{}", format_minutes(at.0), self.describe_oldest())]
#[info(code = "time_unknown", argument = *argument)]
#[help(
    "etcdsh records the revision each time it modifies the cluster; use a later time, or pass a revision: `history KEY` \
     lists the revisions of a key"
)]
struct RevisionTimeUnknown {
    argument: &'static str,
    at: UtcTimestamp,
    oldest: Option<UtcTimestamp>,
    cluster: ClusterId,
}

impl RevisionTimeUnknown {
    fn describe_oldest(&self) -> String {
        self.oldest
            .map(|time| format!("; the earliest recorded time is {}", format_minutes(time.0)))
            .unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use etcdsh_base::test_errors::summarize_errors;

    use super::*;
    use crate::fixtures::{TestMemberState, build_member, build_view};

    const HOUR: i64 = 3_600_000_000_000;

    /// A cluster at this revision and term.
    fn view(revision: i64, term: i64) -> ClusterView {
        let mut only = build_member(1, TestMemberState::Healthy, false, Some(1), 0);
        if let Some(Ok(status)) = &mut only.status {
            (status.revision, status.raft_term) = (Revision(revision), term);
        }
        ClusterView { cluster_id: ClusterId(0xabc), ..build_view(vec![only]) }
    }

    /// Returns the newest revision that is older than this many minutes.
    fn found(lines: &[String], view: &ClusterView, minutes: u64) -> Option<i64> {
        let directory = tempfile::tempdir().unwrap();
        let dirs = CallerDirs::from_env(directory.path().to_owned(), |_| None);
        let file = samples_file(&dirs, view.cluster_id).path;
        std::fs::create_dir_all(file.parent().unwrap()).unwrap();
        std::fs::write(&file, lines.concat()).unwrap();
        find_revision_older_than(&dirs, view, Duration::from_secs(minutes * 60)).map(|revision| revision.0)
    }

    fn at(hours: i64) -> i64 {
        UtcTimestamp::now().0 + hours * HOUR
    }

    fn line(hours: i64, revision: i64, ran: Option<(&str, i64)>) -> String {
        let ran = ran.map(|(boot, hours)| SystemUptime { boot_id: boot.to_owned(), nanoseconds: hours * HOUR });
        RevisionSample { time: at(hours), revision, term: 2, uptime: ran }.format_line() + "\n"
    }

    #[test]
    fn restored_clusters_count_as_their_source() {
        let home = tempfile::tempdir().unwrap();
        let dirs = CallerDirs::from_env(home.path().to_owned(), |_| None);
        let newest = |of: &[&str]| {
            find_newest_revision(&dirs, of.iter().map(|of| (*of).to_owned()).collect()).map(|(_, rev)| rev.0)
        };
        assert_eq!(newest(&["abc", "5ad"]), None);
        record_revision(&dirs, &view(50, 2));
        assert_eq!((newest(&["abc"]), newest(&["5ad"])), (Some(50), None));
        let record = |of: &str, cluster, revision| {
            record_restore(&dirs, [of.to_owned()], ClusterId(cluster), Revision(revision)).unwrap()
        };
        record("abc", 0xd, 1000);
        record("5ad", 0xd, 900);
        // Two clusters that are restored from each other do not loop.
        record("d", 0xe, 4000);
        record("e", 0xabc, 20);
        assert_eq!((newest(&["abc"]), newest(&["5ad"]), newest(&["f", "d"])), (Some(4000), Some(4000), Some(4000)));
        let first = |of: &str, id| find_first_revision(&dirs, vec![of.to_owned()], ClusterId(id)).map(|rev| rev.0);
        assert_eq!([first("5ad", 0xd), first("5ad", 0xe), first("f", 0xd)], [Some(1000), Some(4000), None]);
    }

    #[test]
    fn newest_revision_of_sufficient_age_is_found() {
        let old = |hours: i64, revision: i64| format!("{} {revision}\n", format_rfc3339(at(hours)));
        let lines = [old(-3, 10), "nonsense\n".to_owned(), line(-2, 20, None), line(0, 30, None)];
        let found = |minutes| found(&lines, &view(30, 2), minutes);
        assert_eq!((found(90), found(150), found(200)), (Some(20), Some(10), None));
    }

    #[test]
    fn revision_at_a_time_is_the_last_one_before_it() {
        let directory = tempfile::tempdir().unwrap();
        let dirs = CallerDirs::from_env(directory.path().to_owned(), |_| None);
        let now = view(30, 2);
        let file = samples_file(&dirs, now.cluster_id).path;
        std::fs::create_dir_all(file.parent().unwrap()).unwrap();
        std::fs::write(&file, [line(-3, 10, None), line(-2, 20, None), line(-1, 20, None)].concat()).unwrap();
        let found = |minutes: i64| {
            let found = find_revision_at(&dirs, &now, UtcTimestamp(at(0) - minutes * 60_000_000_000));
            found.map(|found| (found.revision.0, found.next.0)).map_err(|oldest| oldest.is_some())
        };
        // The cluster wrote between the first two samples, and after the last one.
        assert_eq!(
            [found(150), found(90), found(30), found(240)],
            [Ok((10, 20)), Ok((20, 20)), Ok((20, 30)), Err(true)]
        );
        let time =
            |revision| find_time_of(&dirs, now.cluster_id, Revision(revision)).map(|time| (time.0 - at(0)) / HOUR);
        assert_eq!([time(15), time(10), time(25)], [Some(-2), Some(-3), None]);
    }

    #[test]
    fn wrong_clock_does_not_make_revisions_older() {
        let now = view(50, 2);
        // The clock was set one hour after boot; before, it was years behind.
        let behind = [line(-40_000, 40, Some(("boot", 1))), line(-1, 45, Some(("boot", 2)))];
        assert_eq!(
            (found(&behind, &now, 90), found(&behind, &now, 30), found(&behind, &now, 180)),
            (Some(40), Some(45), None)
        );
        // The clock was behind once, on a system that reports no uptime.
        let between = [line(-2, 10, None), line(-40_000, 20, None), line(0, 30, None)];
        assert_eq!((found(&between, &now, 60), found(&between, &now, 180)), (Some(10), None));
        // The clock was ahead once.
        let ahead = [line(-2, 10, None), line(40_000, 20, None)];
        assert_eq!(found(&ahead, &now, 60), Some(10));
    }

    #[test]
    fn samples_of_a_recreated_cluster_are_ignored() {
        let lines = [line(-3, 10, None), line(-2, 90, None)];
        assert_eq!(found(&lines, &view(20, 2), 60), None);
        assert_eq!(found(&lines, &view(95, 1), 60), None);
        let recreated = [line(-3, 10, None), line(-2, 90, None), line(-1, 15, None)];
        assert_eq!((found(&recreated, &view(95, 2), 30), found(&recreated, &view(95, 2), 90)), (Some(15), None));
    }

    #[test]
    fn sampling_continues_after_a_clock_that_was_ahead() {
        let directory = tempfile::tempdir().unwrap();
        let dirs = CallerDirs::from_env(directory.path().to_owned(), |_| None);
        let file = samples_file(&dirs, ClusterId(0xabc)).path;
        std::fs::create_dir_all(file.parent().unwrap()).unwrap();
        std::fs::write(&file, line(40_000, 5, None)).unwrap();
        for revision in [7, 8, 3] {
            record_revision(&dirs, &view(revision, 2));
        }
        let revisions: Vec<_> = read_samples(&dirs, ClusterId(0xabc)).iter().map(|sample| sample.revision).collect();
        // The second sample came too soon after the first, and the third belongs to a recreated cluster.
        assert_eq!(revisions, [3]);
    }

    #[test]
    fn unknown_time_names_the_oldest_known_one() {
        let error = |oldest| RevisionTimeUnknown { argument: "at", at: UtcTimestamp(0), oldest, cluster: ClusterId(1) };
        let errors = [error(None), error(Some(UtcTimestamp(1_790_000_000_000_000_000)))].map(Into::into);
        insta::assert_snapshot!(summarize_errors(errors), @"
        time_unknown (at): 00:00 1 1970-01-01
          help: `history KEY`
        time_unknown (at): 00:00 1 14:13 1970-01-01 2026-09-21
          help: `history KEY`
        ");
    }
}
