//! What is known about the backups of a cluster, and the times to which they can restore it.

use etcdsh_base::id::Revision;
use etcdsh_base::units::UtcTimestamp;

#[derive(Debug, Clone, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BackupFacts {
    #[serde(rename = "no_folder")]
    NoLocation,
    Unreadable(String),
    /// The valid backups of this cluster in the backup location, the newest first.
    Listed {
        #[serde(rename = "folder")]
        location: String,
        #[serde(rename = "sound")]
        valid: Vec<ValidBackup>,
        /// None if `backup follow` has not written there.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        restorable: Option<RecoveryWindow>,
        #[serde(default)]
        status: Box<BackupStatus>,
    },
}

/// What is wrong with the backups, besides their age.
#[derive(Debug, Clone, Default, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct BackupStatus {
    /// The time of the last `backup run` on this host, if it failed.
    pub last_failure: Option<UtcTimestamp>,
    /// The locations of `backups_also` that lack a current copy, each with the reason.
    pub missing_copies: Vec<(String, String)>,
    /// What is not encrypted, although the profile has `encrypt_to`.
    pub unencrypted: Vec<String>,
    /// True if the backups are encrypted, and the profile has no `encrypt_to`.
    pub needs_recipients: bool,
    /// Files that are missing or unreadable.
    pub damage: Vec<String>,
    /// Describes the backups that lack revisions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gaps: Option<String>,
    /// The last state of the history with the highest revision, including its change log.
    pub fullest: Option<ValidBackup>,
    /// True if that state is ahead of the cluster, which continues no change log.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_log_ahead: bool,
    /// The last states of the earlier histories that the cluster is not shown to continue, the oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub abandoned: Vec<ValidBackup>,
    /// If a backup lacks revisions, the newest complete state of each history, the newest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub complete: Vec<ValidBackup>,
    /// The snapshot of another tool that is newer than all valid backups, if those are missing or old.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub foreign: Option<ForeignBackup>,
}

/// A snapshot of another tool, such as k3s, that counts as a backup.
#[derive(Debug, Clone, serde::Serialize, serde::Deserialize)]
pub struct ForeignBackup {
    pub path: String,
    /// The time of its file.
    pub time: UtcTimestamp,
    /// True if it was read, and is a valid snapshot of this cluster.
    pub is_verified: bool,
}

/// A backup that was verified when it was saved.
#[derive(Debug, Clone, serde::Serialize, serde::Deserialize)]
pub struct ValidBackup {
    pub path: String,
    pub time: UtcTimestamp,
    pub revision: Revision,
    /// The time at which the snapshot was requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started: Option<UtcTimestamp>,
    /// True if the snapshot, or the base snapshot of this state, has a gap in its revisions.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lacks_revisions: bool,
}

/// The points in time to which the change log of `backup follow` can restore a cluster.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct RecoveryWindow {
    /// The first and last time of each span, oldest first. Between two of them is a gap.
    pub spans: Vec<(UtcTimestamp, UtcTimestamp)>,
    /// `backup follow` was stopped on purpose.
    pub was_stopped: bool,
    /// The time of the listing.
    pub listed: UtcTimestamp,
}

impl BackupFacts {
    /// The age in nanoseconds from which a backup is old.
    pub const OLD_AGE: i64 = 24 * 60 * RecoveryWindow::MINUTE;

    pub fn find_foreign(&self) -> Option<&ForeignBackup> {
        if let BackupFacts::Listed { status, .. } = self { status.foreign.as_ref() } else { None }
    }

    /// Returns the time of the newest backup of any tool.
    pub fn find_newest_time(&self) -> Option<UtcTimestamp> {
        let BackupFacts::Listed { valid, .. } = self else { return None };
        valid.first().map(|backup| backup.time).max(self.find_foreign().map(|backup| backup.time))
    }

    pub fn find_recovery_window(&self) -> Option<&RecoveryWindow> {
        if let BackupFacts::Listed { restorable, .. } = self { restorable.as_ref() } else { None }
    }
}

impl RecoveryWindow {
    const SECOND: i64 = 1_000_000_000;
    const MINUTE: i64 = 60 * Self::SECOND;
    /// The length of a gap that a leader election or a restart can cause.
    pub(crate) const SHORT_GAP: i64 = 10_000_000_000;

    /// Returns the newest span. One that ends in the future is from a wrong clock, and must not hide that
    /// `backup follow` has stopped.
    pub fn current_span(&self) -> Option<(UtcTimestamp, UtcTimestamp)> {
        self.spans.iter().rfind(|(_, to)| to.0 <= self.listed.0.saturating_add(Self::MINUTE)).copied()
    }

    /// Returns true if the recovery window ends at most a minute ago.
    pub fn is_current(&self) -> bool {
        self.current_span().is_some_and(|(_, to)| self.listed.0 - to.0 <= Self::MINUTE)
    }

    /// Lists the last restorable time before each gap, and the first one after it.
    pub fn list_gaps(&self) -> Vec<(UtcTimestamp, UtcTimestamp)> {
        self.spans.iter().zip(self.spans.iter().skip(1)).map(|(before, after)| (before.1, after.0)).collect()
    }

    /// Describes a span in whole seconds, in UTC. The start is rounded up, so that `--at` accepts both ends.
    fn describe_span(from: UtcTimestamp, to: UtcTimestamp) -> String {
        let first = from.0.saturating_add(Self::SECOND - 1);
        if first / Self::SECOND <= to.0 / Self::SECOND {
            Self::format_times(first, to.0, "%T")
        } else {
            Self::describe_exactly(from, to)
        }
    }

    /// Describes a gap by the whole seconds around it, so that `--at` accepts both. A short one has milliseconds.
    pub fn describe_gap((before, after): (UtcTimestamp, UtcTimestamp)) -> String {
        if after.0 - before.0 < Self::SHORT_GAP {
            Self::describe_exactly(before, after)
        } else {
            Self::format_times(before.0, after.0.saturating_add(Self::SECOND - 1), "%T")
        }
    }

    fn describe_exactly(from: UtcTimestamp, to: UtcTimestamp) -> String {
        Self::format_times(from.0, to.0, "%T%.3f")
    }

    fn format_times(from: i64, to: i64, time: &str) -> String {
        let [first, last] = [from, to].map(chrono::DateTime::from_timestamp_nanos);
        let day = if first.date_naive() == last.date_naive() { String::new() } else { last.format("%F ").to_string() };
        format!("from {} {} to {day}{} UTC", first.format("%F"), first.format(time), last.format(time))
    }
}

impl std::fmt::Display for RecoveryWindow {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (Some(&(start, first_end)), Some(&(_, end))) = (self.spans.first(), self.spans.last()) else {
            return f.write_str("no recovery window: no base snapshot is followed by a change log");
        };

        // A first span without a whole second would seem to begin after its end.
        let has_second = start.0.saturating_add(Self::SECOND - 1) / Self::SECOND <= first_end.0 / Self::SECOND;
        let span = if has_second { Self::describe_span(start, end) } else { Self::describe_exactly(start, end) };
        write!(f, "recovery window {span}, ")?;

        match self.list_gaps().as_slice() {
            [] => f.write_str("no gaps"),
            [gap] => write!(f, "with a gap {}", Self::describe_gap(*gap)),
            gaps @ [.., gap] => write!(f, "with {} gaps, the last {}", gaps.len(), Self::describe_gap(*gap)),
        }
    }
}
