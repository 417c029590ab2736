//! A member's log, by a number of lines or from a point in time. A driver only has to return its last lines.

use chrono::{FixedOffset, Offset, Utc};
use etcdsh_base::caller::CallerContext;
use etcdsh_base::concurrent::spawn_blocking;
use etcdsh_base::error::Result;
use etcdsh_base::units::{UtcTimestamp, escape_word};

use crate::logs::line::LogLine;
use crate::logs::summary::{LogSummarizer, LogSummary, find_first_time};
use crate::{HostError, MemberDriver, MemberSite};

/// The number of lines that are read grows tenfold between these, until they reach back to a point in time.
const FIRST_COUNT: usize = 1_000;
const LAST_COUNT: usize = 100_000;
/// The number of lines that a summary reads first. They show how long the lines are.
const FIRST_SUMMARY_COUNT: usize = 300;

/// The end of a log. It stays text until it is used, because parsed lines take several times the memory.
pub struct LogEnd {
    text: String,
    zone: FixedOffset,
    /// The number of lines that were requested. A driver may return more.
    count: usize,
}

impl LogEnd {
    /// Parses the lines, the oldest first. One without a time, as in a stack trace, gets that of the line before it.
    pub fn parse_lines(&self) -> impl Iterator<Item = LogLine> {
        let surplus = self.text.lines().count().saturating_sub(self.count);
        let mut time = None;

        let lines = self.text.lines().map(move |line| {
            let parsed = LogLine::parse(line, self.zone);
            time = parsed.time.or(time);
            LogLine { time, ..parsed }
        });
        lines.skip(surplus)
    }
}

impl MemberDriver {
    /// Reads the last lines of the log.
    pub async fn read_log_end(&self, ctx: &CallerContext<'_>, count: usize) -> Result<LogEnd> {
        let (text, zone) = tokio::join!(self.read_log_history(ctx, count), self.read_time_zone(ctx));
        let text = text?;

        if text.is_empty() {
            ctx.warn(format!(
                "{} has no log for {}: the log was deleted, or `hosts` needs `log` or `sudo`",
                self.describe_driver(),
                escape_word(self.member_name())
            ));
        }
        Ok(LogEnd { text, zone: zone.unwrap_or(Utc.fix()), count })
    }

    /// Reads enough of the log to have all lines since a point in time. Earlier ones are included.
    pub async fn read_log_back_to(&self, ctx: &CallerContext<'_>, since: UtcTimestamp) -> Result<LogEnd> {
        let mut count = FIRST_COUNT;
        loop {
            let log = self.read_log_end(ctx, count).await?;

            let oldest = log.parse_lines().find_map(|line| line.time);
            if log.text.lines().count() < count || oldest.is_some_and(|time| time < since) {
                return Ok(log);
            }
            if count >= LAST_COUNT {
                let member = escape_word(self.member_name());
                ctx.warn(format!("only the last {count} lines of {member} were read; `--lines` reads more"));
                return Ok(log);
            }
            count *= 10;
        }
    }

    /// Summarizes the log since a point in time, or as much of its end as has about `max_bytes`.
    pub async fn summarize_log(
        &self,
        ctx: &CallerContext<'_>,
        since: UtcTimestamp,
        max_bytes: usize,
    ) -> Result<LogSummary> {
        let mut count = FIRST_SUMMARY_COUNT;
        let (text, zone) = tokio::join!(self.read_log_history(ctx, count), self.read_time_zone(ctx));
        let zone = zone.unwrap_or(Utc.fix());
        let mut text = text?;

        let is_cut_short = loop {
            let lines = text.lines().count();
            if lines < count || find_first_time(text.lines(), zone).is_some_and(|oldest| oldest < since) {
                break false;
            }
            if text.len() > max_bytes / 2 {
                break true;
            }

            count = (lines * 10).min(lines.saturating_mul(max_bytes) / text.len());
            text = self.read_log_history(ctx, count).await?;
        };

        // On this thread, the work would delay requests whose time is measured.
        let summarizing = spawn_blocking(move || {
            let mut summarizer = LogSummarizer::new(Some(since), zone);
            summarizer.add_text(&text);
            summarizer.finish()
        });
        let summary = summarizing.await?;

        if summary.from.is_none() {
            let what = format!("a readable log of {}", escape_word(self.member_name()));
            return Err(HostError::NotFound { what, place: self.machine_name() }.into());
        }
        Ok(LogSummary { to: summary.to.max(Some(UtcTimestamp::now())), is_cut_short, ..summary })
    }

    pub(crate) async fn read_time_zone(&self, ctx: &CallerContext<'_>) -> Option<FixedOffset> {
        let mut machine = self.site().machine.clone();
        machine.sudo = false;
        machine.read_output(ctx, &["date", "+%z"]).await.ok()?.trim().parse().ok()
    }
}

impl MemberSite {
    /// Reads the last lines of a log file.
    pub(crate) async fn read_file_end(&self, ctx: &CallerContext<'_>, file: &str, count: usize) -> Result<String> {
        self.machine.with_long_output().read_output(ctx, &["tail", "-n", &count.to_string(), "--", file]).await
    }
}
