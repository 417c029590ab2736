//! The findings of `doctor --log`. They need neither a cluster nor facts about one.

use std::cmp::Reverse;

use etcdsh_base::id::MemberId;
use etcdsh_base::screen::format_count;
use etcdsh_base::severity::Severity;
use etcdsh_base::units::{UtcTimestamp, format_seconds};
use etcdsh_base::value::Value;
use etcdsh_host::logs::errors::{LogErrors, LoggedError};
use etcdsh_host::logs::signatures::SignatureKind;
use etcdsh_host::logs::summary::{LogSummary, SavedLog};
use itertools::Itertools;

use super::finding::{ClusterFinding, FindingCode};

const PERIOD_NS: i64 = 900_000_000_000;
/// The numbers of events within that period that are a warning. A restart of a peer loses its connection up to three times.
const MANY_ELECTIONS: usize = 4;
const MANY_DISCONNECTS: usize = 20;
/// An election this close to the loss of the old leader's connection is explained by that.
const RESTART_NS: u64 = 30_000_000_000;
/// A connection that has not broken for this long has stopped doing so.
const QUIET_NS: u64 = 120_000_000_000;

/// A finding, and the words for it in the first line of `doctor`.
pub struct LogFinding {
    pub finding: ClusterFinding,
    /// The name of its log.
    pub source: String,
    /// Set if the finding can be the answer.
    pub summary: Option<String>,
}

/// Where lines come from: a file, and the container if the file has several.
#[derive(Clone, Copy)]
struct LogOrigin<'l> {
    file: &'l str,
    container: Option<&'l str>,
}

/// Diagnoses logs, each with the escaped name of its file. Causes come before their consequences.
pub fn diagnose_saved_logs(logs: &[(String, SavedLog)]) -> Vec<LogFinding> {
    let mut sources: Vec<(LogOrigin<'_>, &LogErrors)> = Vec::new();
    for (file, log) in logs {
        let each = log.errors.iter();
        sources.extend(each.map(|(container, errors)| (LogOrigin { file, container: container.as_deref() }, errors)));
    }

    let current = sources.iter().flat_map(|(origin, errors)| errors.current.iter().map(|error| (*origin, error)));
    let ranked = current.sorted_by_cached_key(|(_, error)| error.rank());
    let missing = sources.iter().map(|(_, errors)| errors.missing_server).collect::<Option<Vec<_>>>();
    let place = missing.and_then(|places| places.into_iter().max_by_key(|place| place.is_known()));
    let read_own_log = place.map(|place| format!("pass etcd's own log: {}", place.describe()));

    let mut found = Vec::new();
    for (origin, error) in ranked {
        let mut current = report_current(origin, error);
        let is_effect = error.is_of_client || error.kind().is_none_or(|kind| kind == SignatureKind::Symptom);
        if let Some(remedy) = read_own_log.as_ref().filter(|_| is_effect) {
            current.finding.remedy.clone_from(remedy);
        }
        found.push(current);
    }

    // A member that serves between its crashes has no current error, but it explains what the others log.
    let flapping: Vec<_> = logs.iter().filter_map(|(file, log)| find_flapping_peer(file, log)).collect();
    let earlier = sources.iter().flat_map(|(origin, errors)| errors.earlier.iter().map(|error| (*origin, error)));
    let (exits, faults): (Vec<_>, Vec<_>) = earlier.partition(|(_, error)| error.is_exit);
    for (origin, exit) in exits {
        if flapping.iter().any(|peer| peer.is_explained_by(exit)) {
            found.push(report_current(origin, exit));
        } else {
            found.push(report_error(origin, exit, Severity::Info, "earlier, "));
        }
    }

    found.extend(flapping.iter().map(FlappingPeer::report));
    for (file, log) in logs {
        found.extend(check_elections(LogOrigin { file, container: None }, &log.summary));
    }
    for (origin, errors) in &sources {
        found.extend(errors.stop.iter().map(|stop| report_stop(*origin, stop)));
    }
    found.extend(faults.into_iter().map(|(origin, error)| report_error(origin, error, Severity::Info, "earlier, ")));
    for (origin, errors) in sources {
        found.extend(errors.occasional.iter().map(|error| report_error(origin, error, Severity::Info, "rarely, ")));
    }
    for (file, log) in logs {
        found.extend(report_unread(LogOrigin { file, container: None }, &log.summary));
    }

    if let Some((remedy, (file, _))) = read_own_log.zip(logs.first())
        && found.iter().all(|found| found.summary.is_none())
    {
        found.push(report_missing_server(LogOrigin { file, container: None }, remedy));
    }

    // A warning stays before an error that it can cause.
    found.sort_by_key(|found| Reverse(found.finding.severity != Severity::Info));
    found
}

impl LogOrigin<'_> {
    fn wrap(self, mut finding: ClusterFinding, time: Option<UtcTimestamp>, summary: Option<String>) -> LogFinding {
        finding.member = self.container.map(str::to_owned);
        finding.evidence.insert("file", self.file);
        finding.evidence.insert("time", time.map_or(Value::Null, |time| Value::Time(time.0)));

        let source = self.container.map_or(self.file.to_owned(), |container| format!("{container} in {}", self.file));
        LogFinding { finding, source, summary }
    }

    /// Describes the last line of an error, such as `etcd.log:7 at 2026-01-02 03:04:05 UTC`.
    fn describe_place(self, error: &LoggedError) -> String {
        let time = match (error.last, &error.syslog_time) {
            (Some(time), _) if error.has_own_time => format!(" at {}", format_seconds(time.0)),
            (_, Some(time)) => format!(" at {time}"),
            (Some(time), None) => format!(" after {}", format_seconds(time.0)),
            (None, None) => String::new(),
        };

        let count = if error.count == 1 { String::new() } else { format!("{} times, last in ", error.count) };
        format!("{count}{}:{}{time}", self.file, error.line)
    }
}

fn report_current(origin: LogOrigin<'_>, error: &LoggedError) -> LogFinding {
    let is_broken = error.kind().is_some_and(|kind| kind <= SignatureKind::PeerNetwork)
        || error.signature.is_some_and(|row| row.code == FindingCode::NO_QUORUM.word());
    let severity = if error.is_exit || (is_broken && !error.is_stale) { Severity::Error } else { Severity::Warning };

    let summary = match error.signature {
        Some(_) => describe_cause(error),
        None => format!("{}: {}", describe_cause(error), error.quote),
    };
    LogFinding { summary: Some(summary), ..report_error(origin, error, severity, "") }
}

fn describe_cause(error: &LoggedError) -> String {
    match (error.signature, error.is_exit) {
        (Some(row), true) => format!("etcd ended: {}", row.cause),
        (Some(row), false) => row.cause.to_owned(),
        (None, true) => "etcd ended with an error".to_owned(),
        (None, false) if error.is_of_client => "a client of etcd logs an error".to_owned(),
        (None, false) => "etcd logs an error".to_owned(),
    }
}

fn report_error(origin: LogOrigin<'_>, error: &LoggedError, severity: Severity, opening: &str) -> LogFinding {
    let code = FindingCode::list_all().find(|code| error.signature.is_some_and(|row| row.code == code.word()));
    let message = format!("{opening}{} ({}): {}", describe_cause(error), origin.describe_place(error), error.quote);
    let remedy = error.remedy().unwrap_or("etcdsh does not know this message; run `doctor` on the cluster");

    let peers = error.peers.iter().map(|peer| Value::Text(peer.to_string())).collect();
    let finding = ClusterFinding::new(severity, code.unwrap_or(FindingCode::MEMBER_UNHEALTHY), message, remedy)
        .with_evidence("line", to_integer(error.line))
        .with_evidence("count", to_integer(error.count))
        .with_evidence("peers", Value::List(peers))
        .with_evidence("quote", error.quote.as_str());
    origin.wrap(finding, error.last, None)
}

fn report_stop(origin: LogOrigin<'_>, stop: &LoggedError) -> LogFinding {
    let summary = "etcd did not end by itself, but was told to stop by a signal";
    let message = format!("the log ends after a signal to stop ({})", origin.describe_place(stop));
    let remedy = "if nobody has stopped it, check its supervisor: on Kubernetes, the probes, and that the kubelet and the \
                  container runtime have the same cgroup driver";

    let finding = ClusterFinding::new(Severity::Info, FindingCode::MEMBER_UNHEALTHY, message, remedy);
    origin.wrap(finding.with_evidence("line", to_integer(stop.line)), stop.last, Some(summary.to_owned()))
}

/// Finds the period with the most events. Returns their number, and the time of the last.
fn find_busiest_period(times: &[UtcTimestamp]) -> Option<(usize, UtcTimestamp)> {
    let count_until = |end: &UtcTimestamp| {
        times.iter().filter(|time| (0..=PERIOD_NS).contains(&end.0.saturating_sub(time.0))).count()
    };
    times.iter().map(|end| (count_until(end), *end)).max()
}

fn check_elections(origin: LogOrigin<'_>, log: &LogSummary) -> Option<LogFinding> {
    // A third member cannot tell a transfer from an election, but it sees the old leader leave.
    let has_left = |leader: MemberId, time: UtcTimestamp| {
        log.disconnects.iter().any(|lost| lost.peer == leader && lost.time.0.abs_diff(time.0) <= RESTART_NS)
    };

    let mut times = Vec::new();
    let mut old_leader = None;
    for election in &log.elections {
        let is_restart = old_leader.is_some_and(|leader| has_left(leader, election.time));
        if !election.is_at_start && !election.is_transfer && !is_restart {
            times.push(election.time);
        }
        old_leader = Some(election.leader);
    }

    let (count, last) = find_busiest_period(&times)?;
    let is_unstable = count >= MANY_ELECTIONS;
    let message = format!(
        "{} within 15 min that no restart explains (last in {} at {})",
        format_count(count, "election"),
        origin.file,
        format_seconds(last.0)
    );
    let remedy = "read the logs of the previous leaders for a slow disk, and check the network between the members";

    let severity = if is_unstable { Severity::Warning } else { Severity::Info };
    let finding = ClusterFinding::new(severity, FindingCode::LEADER_UNSTABLE, message, remedy);
    let summary = is_unstable.then(|| "the leader keeps changing".to_owned());
    Some(origin.wrap(finding.with_evidence("count", to_integer(count)), Some(last), summary))
}

/// A peer whose connection has broken many times.
struct FlappingPeer<'l> {
    file: &'l str,
    peer: MemberId,
    count: usize,
    last: UtcTimestamp,
    /// True if the peer was removed, or the log goes on without another break.
    is_over: bool,
}

fn find_flapping_peer<'l>(file: &'l str, log: &SavedLog) -> Option<FlappingPeer<'l>> {
    let mut found = Vec::new();
    for (peer, times) in log.summary.disconnects.iter().map(|lost| (lost.peer, lost.time)).into_group_map() {
        let Some((count, last)) = find_busiest_period(&times) else { continue };
        if count < MANY_DISCONNECTS {
            continue;
        }

        let is_removed = log.errors.iter().any(|(_, errors)| errors.removed_peers.contains(&peer));
        let is_quiet = log.summary.to.is_some_and(|end| times.iter().all(|time| end.0.abs_diff(time.0) > QUIET_NS));
        found.push(FlappingPeer { file, peer, count, last, is_over: is_removed || is_quiet });
    }
    found.into_iter().max_by_key(|found| (!found.is_over, found.count, found.peer))
}

impl FlappingPeer<'_> {
    fn is_explained_by(&self, exit: &LoggedError) -> bool {
        let is_simultaneous = exit.last.is_some_and(|time| time.0 >= self.last.0.saturating_sub_unsigned(QUIET_NS));
        !self.is_over && exit.count > 1 && is_simultaneous
    }

    fn report(&self) -> LogFinding {
        let FlappingPeer { file, peer, count, last, is_over } = *self;
        let (severity, summary) = if is_over {
            (Severity::Info, format!("earlier, its connection to the peer {peer} kept breaking"))
        } else {
            (Severity::Warning, format!("its connection to the peer {peer} keeps breaking"))
        };
        let message = format!("{summary} ({count} times within 15 min, last in {file} at {})", format_seconds(last.0));
        let remedy = "read the log of that peer, and check the network between them";

        let finding = ClusterFinding::new(severity, FindingCode::PEER_LINK_DOWN, message, remedy)
            .with_evidence("count", to_integer(count));
        LogOrigin { file, container: None }.wrap(finding, Some(last), (!is_over).then_some(summary))
    }
}

fn report_missing_server(origin: LogOrigin<'_>, remedy: String) -> LogFinding {
    let summary = "no line is from an etcd server, so its state is unknown";
    let finding = ClusterFinding::new(Severity::Warning, FindingCode::NOT_CHECKED, "etcd's own log is missing", remedy);
    origin.wrap(finding, None, Some(summary.to_owned()))
}

fn report_unread(origin: LogOrigin<'_>, log: &LogSummary) -> Option<LogFinding> {
    let count = log.unread_lines + log.truncated_lines;
    if count == 0 {
        return None;
    }

    let message = format!(
        "{} of {} could not be read, because of an unknown format or a missing end; only known messages were looked for there",
        format_count(count, "line"),
        origin.file
    );
    let remedy = "save the lines as etcd wrote them, without a pager";

    let finding = ClusterFinding::new(Severity::Info, FindingCode::NOT_CHECKED, message, remedy);
    Some(origin.wrap(finding.with_evidence("count", to_integer(count)), None, None))
}

fn to_integer(count: impl TryInto<i64>) -> i64 {
    count.try_into().unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use etcdsh_host::logs::summary::read_saved_log;
    use rstest::rstest;
    use serde_json::json;

    use super::*;

    const CRASHES: u32 = 25;
    const SECONDS_PER_RUN: u32 = 10;

    /// Returns a log with the same lines for each run of a peer, and one more line some seconds after the last.
    fn build_log(file: &str, run: &[(&str, &str)], (delay, end): (u32, &str)) -> (String, SavedLog) {
        let format_line = |second: u32, level: &str, message: &str| {
            let time = 1_767_323_045 + second;
            json!({ "level": level, "ts": time, "msg": message, "peer-id": "a442", "removed-remote-peer-id": "a442" })
        };

        let mut lines = Vec::new();
        for number in 0..CRASHES {
            lines.extend(run.iter().map(|(level, message)| format_line(number * SECONDS_PER_RUN, level, message)));
        }
        lines.push(format_line(CRASHES * SECONDS_PER_RUN + delay, "info", end));

        let text = lines.iter().join("\n");
        (file.to_owned(), read_saved_log(&mut text.as_bytes(), &|_| true).unwrap().unwrap())
    }

    const CLIENT: &str = r#"{"level":"warn","ts":1767323045,"logger":"etcd-client","caller":"v3@v3.5.9/retry_interceptor.go:62","msg":"retrying of unary invoker failed","error":"connection refused"}"#;
    const ELECTION: &str =
        r#"{"level":"info","ts":1767323045,"logger":"raft","msg":"a442 is starting a new election at term 7"}"#;
    const RKE2: &str = "Jan  2 03:04:05 a rke2[7]:";

    #[rstest]
    #[case::silent_supervisor(&[RKE2, r#" level=error msg="Failed to pull an image""#], "no line is from an etcd", "/var/log/pods")]
    #[case::waiting_supervisor(&[RKE2, r#" level=info msg="Pod for etcd not synced""#], "its supervisor gets no", "/var/log/pods")]
    #[case::client(&[RKE2, " ", CLIENT], "a client of etcd", "/var/log/pods")]
    #[case::etcdctl(&[CLIENT, "\nError: context deadline exceeded"], "a client of etcd", "journalctl")]
    #[case::client_comes_last(&[ELECTION, "\n", CLIENT], "it has no leader", "other members")]
    #[case::talos(&["10.0.0.1: user: warning: [2026-01-02T03:04:05Z]: [talos] service[cri](Running): Started"], "no line", "talosctl logs")]
    #[case::talos_etcd(&["10.0.0.1: ", ELECTION], "it has no leader", "other members")]
    #[case::new_address(&[r#"level=info msg="Failed to test data store connection: this server is a not a member of the etcd cluster""#], "k3s or RKE2 has another address", "node-ip")]
    #[case::reinstalled(&["FATA[0002] etcd cluster join failed: duplicate node name found"], "etcd ended: k3s or RKE2 cannot join", "delete node")]
    #[case::removed(&["INFO[0002] This node has been removed from the cluster - please restart"], "etcd ended: k3s or RKE2 has stopped", "restart")]
    #[case::reset_again(&[r#"level=fatal msg="cluster-reset was successfully performed""#], "etcd ended: k3s or RKE2 was started", "normally")]
    #[case::panic(&["panic: odd\n\ngoroutine 1 [running]:\ngo.etcd.io/bbolt.(*node).put(0x1)\ngo.etcd.io/etcd/server/v3/mvcc.f()"], "etcd ended: it panics in its database", "cluster recover")]
    fn answer_depends_on_the_writer(#[case] parts: &[&str], #[case] answer: &str, #[case] next: &str) {
        let log = read_saved_log(&mut parts.concat().as_bytes(), &|_| true).unwrap().unwrap();
        let found = diagnose_saved_logs(&[("log".to_owned(), log)]).remove(0);

        let (summary, remedy) = (found.summary.unwrap(), found.finding.remedy);
        assert!(summary.starts_with(answer) && remedy.contains(next), "{summary}; {remedy}");
        assert_ne!(found.finding.severity, Severity::Info);
    }

    #[rstest]
    #[case::goes_on((0, "saved snapshot"), Severity::Error, Severity::Warning)]
    #[case::removed((0, "removed remote peer"), Severity::Info, Severity::Info)]
    #[case::quiet((200, "saved snapshot"), Severity::Info, Severity::Info)]
    fn crashes_come_before_the_connections_that_they_break(
        #[case] end: (u32, &str),
        #[case] of_crashes: Severity,
        #[case] of_connection: Severity,
    ) {
        let ready = "ready to serve client requests";
        let lost = [("warn", "peer became inactive (message send to peer failed)"), ("info", "peer became active")];
        let crash = [("info", "starting an etcd server"), ("info", ready), ("panic", "odd failure")];
        let logs = [build_log("witness", &lost, end), build_log("peer", &crash, (0, ready))];

        let found = diagnose_saved_logs(&logs);
        let found: Vec<_> = found.iter().map(|found| (found.source.as_str(), found.finding.severity)).collect();
        assert_eq!(found, [("peer", of_crashes), ("witness", of_connection)]);
    }
}
