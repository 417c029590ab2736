//! Judges a member by the runs in its log. In a restart loop, a process exists at one moment and not at the next, and
//! the log of the newest one does not have its error yet.

use std::time::{Duration, Instant};

use chrono::{FixedOffset, Offset, Utc};
use etcdsh_base::caller::CallerContext;
use etcdsh_base::error::Result;
use etcdsh_base::id::MemberId;
use etcdsh_base::units::{ElapsedTime, UtcTimestamp};
use etcdsh_base::wait::sleep_cancellable;
use serde_json::Value as Json;

use crate::logs::errors::{LoggedError, list_errors};
use crate::logs::last_messages::{find_exit_message, has_stop_message};
use crate::logs::line::split_log_prefix;
use crate::logs::signatures::{READY_MESSAGES, START_MESSAGES, SignatureKind};
use crate::logs::summary::find_first_time;
use crate::process::find_exit_cause;
use crate::process::supervisor::STEADY_TIME;
use crate::{ExitCause, FailedStart, MemberDriver, ProcessEnding, SupervisorReport};

/// Enough for several runs that end with a stack trace.
const RECENT_LINES: usize = 1_000;
/// etcd logs this once it has read its database and its WAL.
const LOADED_MESSAGE: &str = "newRaft ";

/// A failure is over once a process has run for twice as long as the failed one, plus this time. It is also the longest
/// time for which a process is watched.
const WATCH_TIME: Duration = Duration::from_secs(8);
/// The age up to which a process is watched if no earlier run is known, as with a log that each start overwrites.
const BLIND_WATCH_TIME: Duration = Duration::from_secs(3);
const WATCH_PAUSE: Duration = Duration::from_millis(300);

/// The end of a member's log, with the lines of earlier processes.
#[derive(Debug)]
pub struct RecentLog {
    lines: Vec<String>,
    zone: FixedOffset,
}

/// The last run that has finished, if it has failed and no later one has served.
#[derive(Debug, Default, PartialEq, Eq)]
struct FailedRun {
    cause: Option<(ExitCause, String)>,
    /// True if the run before it has failed too.
    is_repeated: bool,
    /// The time that a repeated failure takes to come; zero if that is unknown.
    lifetime: Duration,
}

impl FailedRun {
    /// A supervisor also sees a start script fail. Probes and time limits stop a member that only waits for the others,
    /// so they do not count.
    fn from_supervisor(report: &SupervisorReport) -> Option<Self> {
        let exit = report.restart_loop()?;
        if !exit.is_crash() && exit.ending != ProcessEnding::OutOfMemory {
            return None;
        }
        Some(FailedRun { cause: None, is_repeated: true, lifetime: exit.times?.lifetime })
    }

    fn is_outlived_by(&self, age: Duration) -> bool {
        age >= 2 * self.lifetime + WATCH_TIME
    }
}

fn is_start(line: &str) -> bool {
    START_MESSAGES.iter().any(|mark| line.contains(mark))
}

fn has_message(run: &[String], message: &str) -> bool {
    run.iter().any(|line| line.contains(message))
}

fn has_served(run: &[String]) -> bool {
    READY_MESSAGES.iter().any(|message| has_message(run, message))
}

/// Removes what the journal or a container runtime has put around the lines of a run.
fn unwrap_lines(run: &[String]) -> Vec<String> {
    let unwrap = |line: &String| {
        let entry: Json = serde_json::from_str(line).unwrap_or_default();
        entry.get("MESSAGE").and_then(Json::as_str).unwrap_or(split_log_prefix(line).1).to_owned()
    };
    run.iter().map(unwrap).collect()
}

fn has_crashed(run: &[String]) -> bool {
    find_exit_message(&unwrap_lines(run)).is_some()
}

/// Returns true for a run that has neither served nor been told to stop.
fn is_unfinished_start(run: &[String]) -> bool {
    run.first().is_some_and(|line| is_start(line)) && !has_served(run) && !has_stop_message(run)
}

impl RecentLog {
    /// Lists the runs, the newest first. The oldest may lack its beginning.
    fn list_runs(&self) -> Vec<&[String]> {
        self.lines.chunk_by(|_, next| !is_start(next)).rev().collect()
    }

    /// Measures the time from the start of a run to its last line.
    fn measure(&self, run: &[String]) -> Duration {
        if !run.first().is_some_and(|line| is_start(line)) {
            return Duration::ZERO;
        }

        let lines = || run.iter().map(String::as_str);
        match (find_first_time(lines(), self.zone), find_first_time(lines().rev(), self.zone)) {
            (Some(start), Some(end)) if end > start => ElapsedTime(end.0 - start.0).to_duration(),
            _ => Duration::ZERO,
        }
    }

    /// Returns the time for which the newest run has gone on without an exit, as far as its lines show.
    fn measure_unfinished_run(&self) -> Duration {
        match self.list_runs().first() {
            Some(run) if !has_crashed(run) => self.measure(run),
            _ => Duration::ZERO,
        }
    }

    /// Describes the last finished run if it has failed, however long the next one has lasted.
    fn describe_failure(&self) -> Option<FailedRun> {
        let runs = self.list_runs();
        let (newest, earlier) = runs.split_first()?;
        let finished = if has_crashed(newest) {
            &runs[..]
        } else if has_served(newest) {
            return None;
        } else {
            earlier
        };

        let (last, before) = finished.split_first()?;
        let is_repeated = before.first().is_some_and(|run| has_crashed(run));
        if !has_crashed(last) {
            let is_killed_again =
                is_unfinished_start(last) && before.first().is_some_and(|run| is_unfinished_start(run));
            return is_killed_again.then(|| FailedRun { is_repeated: true, ..FailedRun::default() });
        }

        // The length of a run that has served or waited for long says nothing about the next start.
        let lifetime = self.measure(last);
        let is_typical = is_repeated && lifetime < STEADY_TIME && !has_served(last);
        let lifetime = if is_typical { lifetime } else { Duration::ZERO };
        Some(FailedRun { cause: find_exit_cause(&unwrap_lines(last)), is_repeated, lifetime })
    }

    fn find_failed_run(&self) -> Option<FailedRun> {
        self.describe_failure().filter(|failed| !failed.is_outlived_by(self.measure_unfinished_run()))
    }

    /// Returns true if the last two runs have failed, and no later one has got further.
    pub fn has_repeated_failure(&self) -> bool {
        self.find_failed_run().is_some_and(|failed| failed.is_repeated)
    }

    /// Returns the time at which the newest run has ended, if it was told to stop and has not crashed.
    pub fn find_clean_stop(&self) -> Option<UtcTimestamp> {
        let run = *self.list_runs().first()?;
        if !has_stop_message(run) || has_crashed(run) {
            return None;
        }
        find_first_time(run.iter().rev().map(String::as_str), self.zone)
    }

    /// Returns true if the newest run has begun, and has not read its data yet.
    pub fn is_loading(&self) -> bool {
        let Some(&run) = self.list_runs().first() else { return false };
        is_unfinished_start(run) && !has_crashed(run) && !has_message(run, LOADED_MESSAGE)
    }

    /// Finds the error that explains why a member does not serve. `uptime` is the age of its process, if it has one.
    pub(crate) fn find_current_error(&self, uptime: Option<Duration>) -> Option<LoggedError> {
        let survived = self.measure_unfinished_run().max(uptime.unwrap_or_default());
        let is_exit_over = self.describe_failure().unwrap_or_default().is_outlived_by(survived);
        let was_stopped = uptime.is_none() && has_stop_message(&self.lines);

        list_errors(&self.lines, self.zone).into_iter().find(|error| {
            if error.is_exit {
                return !is_exit_over && (!was_stopped || error.count > 1 || has_crashed(&self.lines));
            }
            match error.kind() {
                Some(SignatureKind::Client) => false,
                Some(kind) if is_about_others(kind) => uptime.is_some(),
                _ => !was_stopped,
            }
        })
    }

    /// Finds the cause outside its data with which a member without a process has last ended. `exit` is the result of
    /// `read_exit_cause`, which knows only etcd's own fatal lines.
    pub fn find_failed_start(&self, exit: Option<&(ExitCause, String)>) -> Option<FailedStart> {
        let error = self.find_current_error(None).filter(|error| error.is_exit);
        let time = error.as_ref().and_then(|error| error.last);
        if let Some((cause, quote)) = exit {
            return Some(FailedStart { time, ..FailedStart::from_cause(*cause, quote.clone())? });
        }

        let error = error?;
        let signature = error.signature.filter(|row| row.is_obstacle())?;
        let quote = format!("{}; {}", error.quote, error.describe_count(Some(UtcTimestamp::now())));
        Some(FailedStart { signature, quote, time })
    }

    /// Returns true if any of its runs has been a part of a quorum.
    pub fn has_served(&self) -> bool {
        has_served(&self.lines)
    }

    /// Finds the decisive error of a running member about its peers, except one that is only about those that are down.
    pub fn find_peer_error(&self, down: &[MemberId]) -> Option<LoggedError> {
        list_errors(&self.lines, self.zone).into_iter().find(|error| {
            let is_about_peers =
                matches!(error.kind(), Some(SignatureKind::PeerCertificate | SignatureKind::PeerNetwork));
            let is_expected = !error.peers.is_empty() && error.peers.iter().all(|peer| down.contains(peer));
            is_about_peers && !is_expected && !error.is_exit && !error.is_stale
        })
    }

    /// Says how often the process has exited with its last error, and when.
    fn describe_exit_count(&self) -> Option<String> {
        let exit = list_errors(&self.lines, self.zone).into_iter().find(|error| error.is_exit)?;
        Some(exit.describe_count(Some(UtcTimestamp::now())))
    }
}

/// Returns true for the errors that every member logs while others are down or slow. They end no process.
pub(crate) fn is_about_others(kind: SignatureKind) -> bool {
    matches!(kind, SignatureKind::PeerNetwork | SignatureKind::SlowDisk | SignatureKind::Clock | SignatureKind::Symptom)
}

impl MemberDriver {
    pub async fn read_recent_log(&self, ctx: &CallerContext<'_>) -> Result<RecentLog> {
        let (history, zone) = tokio::join!(self.read_log_history(ctx, RECENT_LINES), self.read_time_zone(ctx));
        let lines = match history {
            Ok(text) => text.lines().map(str::to_owned).collect(),
            // A rule of sudo may allow only this command.
            Err(_) => self.read_log(ctx).await?,
        };
        Ok(RecentLog { lines, zone: zone.unwrap_or(Utc.fix()) })
    }

    /// Returns true if a member that seems to run is only between two failures. A young process whose predecessor has
    /// failed is watched until it ends too, or has outlived that one, so that a repaired or slow member is left alone.
    pub async fn watch_for_restart(&self, ctx: &CallerContext<'_>, supervisor: &SupervisorReport) -> bool {
        let Ok(process) = self.find_process(ctx).await else { return false };
        let start = Instant::now();

        loop {
            // The process is known to have lived only until it was last seen, however long its log takes to read.
            let watched = start.elapsed();
            let Ok(log) = self.read_recent_log(ctx).await else { return false };
            let failed = FailedRun::from_supervisor(supervisor).or_else(|| log.find_failed_run());
            // The process that was seen has just ended, or is a script or a container engine around etcd.
            let Some(process) = &process else { return failed.is_some() };

            let age = process.age + watched;
            let is_in_doubt = match &failed {
                Some(failed) => !failed.is_outlived_by(age),
                None => age < BLIND_WATCH_TIME && log.list_runs().len() <= 2 && !has_served(&log.lines),
            };
            if !is_in_doubt {
                return false;
            }
            if watched >= WATCH_TIME {
                return failed.is_some_and(|failed| age < 2 * failed.lifetime);
            }

            if sleep_cancellable(ctx, WATCH_PAUSE).await.is_err() {
                return false;
            }
            if self.find_process(ctx).await.is_ok_and(|now| now.is_none_or(|now| now.pid != process.pid)) {
                return true;
            }
        }
    }

    /// Reads why the last finished run of a member has ended, with the words of its log. A run that was stopped at its
    /// very start does not hide a repeated failure.
    pub async fn read_exit_cause(
        &self,
        ctx: &CallerContext<'_>,
        recent: &RecentLog,
        is_restarting: bool,
    ) -> Option<(ExitCause, String)> {
        let newest = self.read_log(ctx).await.ok()?;
        let (cause, quote) = find_exit_cause(&newest).or_else(|| {
            let failed = recent.find_failed_run()?;
            // A pod that is held has no log, and may have got other data since its last run.
            if is_restarting || (failed.is_repeated && !newest.is_empty()) { failed.cause } else { None }
        })?;

        match recent.describe_exit_count() {
            Some(count) => Some((cause, format!("{quote}; {count}"))),
            None => Some((cause, quote)),
        }
    }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;
    use serde_json::json;

    use super::*;

    const START: (&str, &str) = ("info", "starting an etcd server");
    const LOADED: (&str, &str) = ("info", "newRaft 1 [peers: [], term: 2]");
    const READY: (&str, &str) = ("info", READY_MESSAGES[0]);
    const STOP: (&str, &str) = ("info", "received signal; shutting down");
    const PANIC: (&str, &str) = ("panic", "tocommit(29) is out of range [lastIndex(9)]. Was the raft log corrupted?");
    const NO_HOST: (&str, &str) = ("warn", "prober detected unhealthy status: lookup m2: no such host");

    type Event = (u32, (&'static str, &'static str));

    fn format_line((second, (level, message)): Event) -> String {
        let time = format!("2026-01-01T00:{:02}:{:02}.000Z", second / 60, second % 60);
        json!({ "level": level, "ts": time, "msg": message }).to_string()
    }

    fn build_log(events: &[Event]) -> RecentLog {
        RecentLog { lines: events.iter().copied().map(format_line).collect(), zone: Utc.fix() }
    }

    #[rstest]
    #[case::stopped(&[(0, START), (1, READY), (9, STOP)], Some(9))]
    #[case::stopped_again(&[(0, START), (9, STOP), (20, START), (30, STOP)], Some(30))]
    #[case::killed_since(&[(0, START), (9, STOP), (20, START), (21, READY)], None)]
    #[case::crashed_while_stopping(&[(0, START), (9, STOP), (9, PANIC)], None)]
    #[case::no_log(&[], None)]
    fn only_the_newest_run_can_be_a_clean_stop(#[case] events: &[Event], #[case] second: Option<i64>) {
        let stop = build_log(events).find_clean_stop();
        assert_eq!(stop.map(|time| time.0 / 1_000_000_000 % 3600), second);
    }

    #[rstest]
    #[case::one_crash(&[(0, START), (2, PANIC)], Some((false, 0)))]
    #[case::next_run_has_begun(&[(0, START), (2, PANIC), (3, START), (5, PANIC), (6, START)], Some((true, 2)))]
    #[case::slow_loop(&[(0, START), (40, PANIC), (41, START), (81, PANIC), (82, START), (120, LOADED)], Some((true, 40)))]
    #[case::crashes_after_serving(&[(0, START), (2, PANIC), (3, START), (4, READY), (300, PANIC)], Some((true, 0)))]
    #[case::killed_twice(&[(0, START), (3, START), (6, START)], Some((true, 0)))]
    #[case::killed_once(&[(0, START), (3, START)], None)]
    #[case::stopped_twice(&[(0, START), (1, STOP), (3, START), (4, STOP), (6, START)], None)]
    #[case::serves_again(&[(0, START), (2, PANIC), (3, START), (5, PANIC), (6, START), (7, READY)], None)]
    #[case::outlived(&[(0, START), (2, PANIC), (3, START), (5, PANIC), (6, START), (20, NO_HOST)], None)]
    fn last_finished_run_decides(#[case] events: &[Event], #[case] expected: Option<(bool, u64)>) {
        let failed = build_log(events).find_failed_run();
        assert_eq!(failed.map(|failed| (failed.is_repeated, failed.lifetime.as_secs())), expected);
    }

    #[test]
    fn cause_is_found_in_an_earlier_invocation_of_a_unit() {
        let entry = |event: Event| {
            let microseconds = (1_767_225_600_000_000 + u64::from(event.0) * 1_000_000).to_string();
            json!({ "__REALTIME_TIMESTAMP": microseconds, "MESSAGE": format_line(event) }).to_string()
        };
        let lines = [(0, START), (2, PANIC), (17, START), (19, PANIC), (34, START)].map(entry).to_vec();

        let failed = RecentLog { lines, zone: Utc.fix() }.find_failed_run().unwrap();
        assert_eq!(failed.cause.unwrap().0, ExitCause::LostEntries(9));
        assert_eq!(failed.lifetime, Duration::from_secs(2));
    }

    #[rstest]
    #[case::young_process(&[(0, START), (2, PANIC), (3, START), (4, NO_HOST)], Some(1), Some("tocommit"))]
    #[case::repaired(&[(0, START), (2, PANIC), (3, START), (4, NO_HOST)], Some(60), Some("no such host"))]
    #[case::repaired_and_stopped(&[(0, START), (2, PANIC), (3, START), (60, STOP)], None, None)]
    #[case::killed_beside_a_dead_peer(&[(0, START), (1, READY), (4, NO_HOST)], None, None)]
    #[case::unknown(&[(0, START), (1, ("error", "odd failure")), (2, LOADED)], Some(60), Some("odd failure"))]
    fn only_a_current_error_is_quoted(
        #[case] events: &[Event],
        #[case] uptime: Option<u64>,
        #[case] expected: Option<&str>,
    ) {
        let quote = build_log(events).find_current_error(uptime.map(Duration::from_secs)).map(|error| error.quote);
        assert_eq!(quote.is_some(), expected.is_some(), "{quote:?}");
        assert!(quote.unwrap_or_default().contains(expected.unwrap_or_default()));
    }

    #[rstest]
    #[case(&[(0, START)], true)]
    #[case(&[(0, START), (90, LOADED)], false)]
    #[case(&[(0, NO_HOST)], false)]
    fn member_loads_until_raft_starts(#[case] events: &[Event], #[case] is_loading: bool) {
        assert_eq!(build_log(events).is_loading(), is_loading);
    }
}
