//! The operation `top requests`.

use std::cmp::Reverse;

use etcdsh_base::concurrent::join_all;
use etcdsh_base::units::{ShareOfWhole, format_minutes};
use etcdsh_host::logs::summary::{LogSummary, SlowRequests, summarize_log_file};
use etcdsh_observe::diagnosis::facts::host_load::find_log_period_start;
use itertools::Itertools;

use crate::ops::member::host_selection::list_hosts;
use crate::ops::prelude::*;
use crate::ops::saved_log::read_log_file;

/// About the most bytes that are read of the logs of all members together.
const LOG_BYTES: usize = 18 << 20;

args! {
    pub struct Args() {
        /// Read this saved log of a member, without a cluster. It may be compressed with gzip.
        log: Option<PathBuf>,
        /// Count the requests from this time on; a duration such as 1hr means that long ago. The default is 15min, or
        /// the whole file of `--log`.
        since: Option<UtcTimestamp>,
        /// Return at most this many rows.
        limit: i64 = 20,
    }
}

record! {
    /// The slow requests of a member with one operation and key prefix.
    pub struct TopRequestRow {
        /// The operation, such as range, put, delete, txn or lease_grant.
        operation: String,
        /// The prefix of the keys, or of the first key of a transaction; null if there is none, or the log lacks it.
        prefix: Option<String>,
        /// The member's name; null for a saved log.
        member: Option<String>,
        /// The number of requests.
        count: i64,
        /// The time since the last one.
        age: Option<ElapsedTime>,
        /// The duration of the slowest one.
        longest: ElapsedTime,
        /// The size of the largest response; null if the log lacks it.
        response: Option<ByteSize>,
        /// The most frequent client. From 3.5 on, etcd logs it for requests of over 300 ms.
        client: Option<String>,
        /// The share of their time in which they waited for Raft. If it is high, something else has delayed them.
        raft_wait: Option<ShareOfWhole>,
        /// The most frequent user. etcd logs it only for writes.
        user: Option<String>,
        /// The size of the largest request; null if the log lacks it.
        request: Option<ByteSize>,
        /// The time of the last one.
        last: Option<UtcTimestamp>,
    }
}

pub(crate) struct TopRequests;

impl Operation for TopRequests {
    const SPEC: OperationSpec = OperationSpec {
        name: "top requests",
        summary: "List the slow requests in the members' logs.",
        details: "etcd logs requests that take over 100 ms. The command groups them by operation and key prefix. \
                  Requests of the last two minutes are listed before older ones. Both parts are ordered by bytes, \
                  because small requests have usually waited for something else. The logs are read through `hosts` in \
                  the profile, and the cluster needs no quorum. A saved log may have any size, and its lines may have \
                  the prefixes of journalctl or a container runtime; times without a zone are taken as UTC. No value \
                  is shown.",
        search: &["slowlog", "expensive", "latency", "took", "long", "queries"],
        target: OperationTarget::ClusterUnless(&["log"]),
        examines_hosts: true,
        read_only_hosts: HostReading::Always,
        runs_after_expiry: true,
        value_names: &[("log", "FILE")],
        row_noun: "slow requests",
        examples: &[
            example!("Show what was slow in the last hour", since = "1hr"),
            example!("Read a saved log", log = "etcd.log"),
        ],
        ..READS
    };
    type Args = Args;
    type Report = Vec<TopRequestRow>;

    async fn run(ctx: &CallContext<'_>, args: Args) -> Result<Vec<TopRequestRow>> {
        let limit = check_row_limit(args.limit)?;

        if let Some(path) = &args.log {
            let summary = read_saved_log(ctx, path, args.since).await?;
            let name = escape_word(&path.file_name().unwrap_or_default().to_string_lossy());
            warn_of_truncated_lines(ctx, &name, &summary);
            if summary.unread_lines > 0 {
                let lines = format_count(summary.unread_lines, "line");
                ctx.warn(format!("skipped {lines} of {name} in an unknown format"));
            }

            let mut screen = describe_logs(&name, &[&summary], limit);
            if summary.has_exit {
                screen.next = Some("etcd has ended with an error; `doctor --log FILE` explains it".to_owned());
            }
            ctx.show(screen);
            return Ok(rank_requests(summary.requests.iter().map(|group| (None, group)), UtcTimestamp::now(), limit));
        }

        let logs = read_member_logs(ctx, args.since.unwrap_or_else(find_log_period_start)).await?;
        let members: Vec<_> = logs.iter().map(|(member, summary)| (member.as_str(), summary)).collect();
        let summaries: Vec<_> = logs.iter().map(|(_, summary)| summary).collect();
        ctx.show(describe_logs(&ctx.name_source(), &summaries, limit));
        Ok(list_request_rows(&members, UtcTimestamp::now(), limit))
    }
}

pub(super) fn check_row_limit(limit: i64) -> Result<usize, BadArgument> {
    let positive = usize::try_from(limit).ok().filter(|limit| *limit > 0);
    positive.ok_or_else(|| BadArgument::invalid("limit", "is not positive", "pass a number such as 100"))
}

async fn read_saved_log(ctx: &CallContext<'_>, path: &Path, since: Option<UtcTimestamp>) -> Result<LogSummary> {
    let summary = read_log_file(ctx, path, move |input, proceed| summarize_log_file(input, since, proceed)).await?;
    if since.is_some() && summary.from.is_none() {
        let help = "omit it, or save the log with `journalctl -o short-iso`";
        return Err(BadArgument::invalid("since", "needs a log with full dates", help).into());
    }
    Ok(summary)
}

/// Fails only if no log can be read.
async fn read_member_logs(ctx: &CallContext<'_>, since: UtcTimestamp) -> Result<Vec<(String, LogSummary)>> {
    let hosts = list_hosts(ctx)?;
    let results = join_all(hosts.iter().map(|host| host.summarize_log(ctx, since, LOG_BYTES / hosts.len()))).await;
    let has_log = results.iter().any(Result::is_ok);

    let mut logs = Vec::new();
    for (host, result) in hosts.iter().zip(results) {
        let member = escape_word(host.member_name());
        match result {
            Ok(summary) => {
                if summary.is_cut_short
                    && let Some(from) = summary.from
                {
                    ctx.warn(format!(
                        "the log of {member} is long, and was only read from {} on; `--log` reads all of a saved one",
                        format_minutes(from.0)
                    ));
                }
                warn_of_truncated_lines(ctx, &format!("the log of {member}"), &summary);
                logs.push((host.member_name().to_owned(), summary));
            }
            Err(error) if has_log => ctx.warn(format!("the log of {member} was not read: {}", error.to_single_line())),
            Err(error) => return Err(error),
        }
    }
    Ok(logs)
}

fn warn_of_truncated_lines(ctx: &CallContext<'_>, source: &str, log: &LogSummary) {
    if log.truncated_lines > 0 {
        let lines = format_count(log.truncated_lines, "truncated line");
        ctx.warn(format!("skipped {lines} of {source}, so slow requests may be missing"));
    }
}

pub(super) fn list_request_rows(
    members: &[(&str, &LogSummary)],
    now: UtcTimestamp,
    limit: usize,
) -> Vec<TopRequestRow> {
    let all = members.iter().flat_map(|(member, log)| log.requests.iter().map(move |group| (Some(*member), group)));
    rank_requests(all, now, limit)
}

/// Lists the current requests before the old ones, and the heaviest of each first.
fn rank_requests<'l>(
    groups: impl Iterator<Item = (Option<&'l str>, &'l SlowRequests)>,
    now: UtcTimestamp,
    limit: usize,
) -> Vec<TopRequestRow> {
    let ranked = groups.sorted_by_key(|(_, group)| Reverse((group.is_current(now), group.weight())));
    ranked.take(limit).map(|(member, group)| TopRequestRow::new(member, group, now)).collect()
}

impl TopRequestRow {
    fn new(member: Option<&str>, group: &SlowRequests, now: UtcTimestamp) -> Self {
        let to_size = |bytes: u64| (bytes > 0).then(|| ByteSize::new(bytes));

        TopRequestRow {
            operation: group.operation.clone(),
            prefix: group.prefix.clone(),
            member: member.map(str::to_owned),
            count: i64::try_from(group.count).unwrap_or(i64::MAX),
            age: group.age(now).map(|age| Duration::from_secs(age.as_secs()).into()),
            longest: group.longest.into(),
            response: to_size(group.largest_response),
            client: group.client.clone(),
            raft_wait: group.raft_wait.map(ShareOfWhole),
            user: group.user.clone(),
            request: to_size(group.largest_request),
            last: group.last,
        }
    }
}

fn describe_logs(source: &str, logs: &[&LogSummary], limit: usize) -> ResultScreen {
    let count: u64 = logs.iter().map(|log| log.slow_count).sum();
    if count == 0 && logs.iter().any(|log| log.truncated_lines > 0) {
        let screen = ResultScreen::new(format!("It is unknown whether {source} has slow requests."));
        let next = "save the log with whole lines, without a pager".to_owned();
        return screen.with_lines(describe_stalls(logs)).with_lines(describe_elections(logs)).with_next(Some(next));
    }

    let requests = if count == 0 { "no slow requests".to_owned() } else { format_count(count, "slow request") };
    let mut screen =
        ResultScreen::new(format!("{source} has {requests}{}.", describe_period(logs).unwrap_or_default()));

    let groups: usize = logs.iter().map(|log| log.requests.len()).sum();
    if groups > 0 {
        screen = screen.with_part(ScreenPart::Columns(&[]));
    }
    if groups > limit {
        screen = screen.with_lines([format!("These are {limit} of {groups} rows; `--limit` shows more.")]);
    }
    screen.with_lines(describe_stalls(logs)).with_lines(describe_elections(logs))
}

fn describe_period(logs: &[&LogSummary]) -> Option<String> {
    let from = logs.iter().filter_map(|log| log.from).min()?;
    let to = logs.iter().filter_map(|log| log.to).max()?;
    let seconds = (to.0.saturating_sub(from.0) / 1_000_000_000).max(1);
    Some(format!(" in the {} from {}", ElapsedTime(seconds * 1_000_000_000).to_words(), format_minutes(from.0)))
}

fn describe_stalls(logs: &[&LogSummary]) -> Option<String> {
    let count: u64 = logs.iter().map(|log| log.stall_count).sum();
    if count == 0 {
        return None;
    }

    let mut line = format_count(count, "disk stall");
    if let Some(last) = logs.iter().flat_map(|log| &log.stalls).max_by_key(|stall| stall.time) {
        line +=
            &format!("; the last took {} at {}", ElapsedTime::from(last.took).to_words(), format_minutes(last.time.0));
    }
    Some(line + ".")
}

fn describe_elections(logs: &[&LogSummary]) -> Option<String> {
    let elections = logs.iter().flat_map(|log| &log.elections).filter(|election| !election.is_at_start);
    let last = elections.map(|election| election.time).max()?;
    Some(format!("The last election was at {}.", format_minutes(last.0)))
}
