//! The operation `member logs`.

use etcdsh_base::concurrent::join_all;
use etcdsh_base::masking::{mask_secrets, mask_value};
use etcdsh_base::value::to_value;
use etcdsh_host::MemberDriver;
use etcdsh_host::logs::line::{LogLevel, LogLine};
use itertools::Itertools;

use super::host_selection::{list_hosts, select_host};
use crate::ops::prelude::*;

const DEFAULT_LINES: usize = 50;
/// The fields that the screen omits: the message has the first, and the others are for etcd's developers.
const HIDDEN_FIELDS: [&str; 4] = ["error", "caller", "logger", "stacktrace"];

args! {
    pub struct Args(
        /// Member whose log is read; by default, the logs of all members are merged.
        member: Option<MemberRef>,
    ) {
        /// Return the lines from this time on; a duration such as 10min means that long ago.
        since: Option<UtcTimestamp>,
        /// Return the last this many lines of each member; 50 unless `--since` is given.
        lines: Option<i64>,
    }
}

record! {
    /// A line of a member's log.
    pub struct LogRow {
        /// The time, by the clock of the member's host. A line without one has that of the line before it.
        #[role(Exact)]
        time: Option<UtcTimestamp>,
        /// The member's name.
        member: String,
        /// The level: debug, info, warn, error or fatal; null if the line has none.
        level: Option<LogLevel>,
        /// The message, followed by the error that the line reports.
        message: String,
        /// The other fields of a line in JSON.
        fields: Value,
    }
}

pub(crate) struct MemberLogs;

impl Operation for MemberLogs {
    const SPEC: OperationSpec = OperationSpec {
        name: "member logs",
        summary: "Read the log of a member, or of all members.",
        details: "The logs are read through `hosts` in the profile, so a member may be stopped, and the cluster needs \
                  no quorum. The logs of several members are merged, and the oldest line comes first. If a host cannot \
                  be read, the command warns; if no host can be read, it fails.",
        search: &["journalctl", "tail", "errors", "messages"],
        examines_hosts: true,
        read_only_hosts: HostReading::Always,
        runs_after_expiry: true,
        row_noun: "log lines",
        examples: &[
            example!("Show why a member has exited", member = "infra2", lines = 20),
            example!("Merge the last ten minutes of all members", since = "10min"),
        ],
        ..READS
    };
    type Args = Args;
    type Report = Vec<LogRow>;

    async fn run(ctx: &CallContext<'_>, args: Args) -> Result<Vec<LogRow>> {
        let count = args.lines.map(|lines| usize::try_from(lines).unwrap_or(0));
        if count == Some(0) {
            return Err(BadArgument::invalid("lines", "is not positive", "pass a number such as 100").into());
        }

        let hosts = match &args.member {
            Some(member) => vec![select_host(ctx, member).await?],
            None => list_hosts(ctx)?,
        };
        let results = join_all(hosts.iter().map(|host| read_rows(ctx, host, args.since, count))).await;
        let has_log = results.iter().any(Result::is_ok);

        let mut logs = Vec::new();
        for (host, result) in hosts.iter().zip(results) {
            match result {
                Ok(rows) => logs.push(rows),
                Err(error) if has_log => {
                    let member = escape_word(host.member_name());
                    ctx.warn(format!("the log of {member} was not read: {}", error.to_single_line()));
                }
                Err(error) => return Err(error),
            }
        }

        // Unlike sorting, this keeps the order of each log, even if its clock was set back.
        Ok(logs.into_iter().kmerge_by(|one, other| one.time < other.time).collect())
    }

    fn build_screen(rows: &Vec<LogRow>, cluster: &str) -> Option<ResultScreen> {
        if rows.is_empty() {
            return None;
        }

        let errors = rows.iter().filter(|row| row.level >= Some(LogLevel::Error)).count();
        let warnings = rows.iter().filter(|row| row.level == Some(LogLevel::Warn)).count();
        let answer = format!(
            "{} of {cluster}, with {} and {}; times are in UTC.",
            format_count(rows.len(), "log line"),
            format_count(errors, "error"),
            format_count(warnings, "warning")
        );
        Some(ResultScreen::new(answer).with_part(ScreenPart::Verbatim(rows.iter().map(LogRow::format_line).join("\n"))))
    }
}

async fn read_rows(
    ctx: &CallContext<'_>,
    host: &MemberDriver,
    since: Option<UtcTimestamp>,
    count: Option<usize>,
) -> Result<Vec<LogRow>> {
    let log = match (since, count) {
        (Some(since), None) => host.read_log_back_to(ctx, since).await?,
        _ => host.read_log_end(ctx, count.unwrap_or(DEFAULT_LINES)).await?,
    };

    let wanted = log.parse_lines().filter(|line| line.time >= since);
    Ok(wanted.map(|line| LogRow::new(host.member_name(), line)).collect())
}

impl LogRow {
    fn new(member: &str, line: LogLine) -> Self {
        let message = match line.fields.get_text("error") {
            Some(error) => format!("{}: {error}", line.message),
            None => line.message,
        };

        // etcd logs the name and the value of an environment variable in two fields.
        let variable = line.fields.get_text("variable-name").unwrap_or_default().to_owned();
        let mut fields = Record::new();
        for (name, field) in line.fields.into_others() {
            // An ID may be too large for an integer.
            let value = to_value(&field).unwrap_or_else(|_| field.to_string().into());
            let masked = mask_value(if name == "variable-value" { &variable } else { &name }, value);
            fields.push(name, masked);
        }
        LogRow {
            time: line.time,
            member: member.to_owned(),
            level: line.level,
            message: mask_secrets(&message),
            fields: Value::Record(fields),
        }
    }

    /// Only problems are shown with their fields.
    fn format_line(&self) -> String {
        let time = self.time.map(|time| chrono::DateTime::from_timestamp_nanos(time.0));
        let time = time.map(|time| time.format("%b %d %H:%M:%S").to_string()).unwrap_or_default();
        let level = self.level.map_or("", LogLevel::word);
        let mut line = format!("{time:15} {} {level:5} {}", self.member, self.message.replace('\t', "    "));

        if self.level >= Some(LogLevel::Warn)
            && let Some(fields) = self.fields.as_record()
        {
            for (name, field) in fields.iter().filter(|(name, _)| !HIDDEN_FIELDS.contains(name)) {
                line += &format!(" {name}={}", serde_json::to_string(field).unwrap_or_default());
            }
        }
        escape_line(line.trim_end())
    }
}

#[cfg(test)]
mod tests {
    use chrono::{Offset, Utc};
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case(r#"{"msg":"unrecognized","environment-variable":"ETCD_ROOT_PASSWORD=a hunter2"}"#)]
    #[case(r#"{"msg":"recognized","variable-name":"ETCD_DISCOVERY_PASSWORD","variable-value":"hunter2"}"#)]
    #[case(r#"{"msg":"Running: ","args":["etcd","--discovery-password","hunter2"]}"#)]
    #[case(r#"{"msg":"slow","request":"authenticate:<name:\"root\" simple_token:\"hunter2\" > "}"#)]
    #[case(r#"{"msg":"deleted a simple token","token":"hunter2"}"#)]
    #[case("2026-01-02 04:04:05.000000 W | pkg/flags: unrecognized environment variable ETCD_ROOT_PASSWORD=hunter2")]
    fn row_has_no_secret(#[case] line: &str) {
        let row = format!("{:?}", LogRow::new("infra1", LogLine::parse(line, Utc.fix())));
        assert!(row.contains("***") && !row.contains("hunter2"), "{row}");
    }
}
