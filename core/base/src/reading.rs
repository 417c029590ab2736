//! The findings and metrics of a cluster, for monitoring systems.

use serde::Serialize;

use crate::severity::Severity;
use crate::units::UtcTimestamp;

/// The findings and metrics of one run on one cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct ClusterReading {
    /// The name of the profile, or else the first endpoint.
    pub cluster: String,
    /// The errors and warnings, the most severe first.
    pub findings: Vec<ReadingFinding>,
    pub gauges: Vec<ReadingGauge>,
    /// Set if the work was left to another run. The findings and gauges are then those of the last run here.
    pub skip: Option<SkippedRun>,
    /// True if no member responded. The code of the finding does not tell: members that respond may lack a quorum too.
    pub is_unreachable: bool,
}

/// A run that has left its work to another one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct SkippedRun {
    pub reason: String,
    /// The end of the last run that did the work on this host.
    pub last_run: Option<UtcTimestamp>,
}

/// An error or a warning.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ReadingFinding {
    pub severity: Severity,
    pub code: String,
    pub member: Option<String>,
    pub message: String,
}

/// A metric. Times are exported as timestamps, never as ages, because an age in a stale file would still look recent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ReadingGauge {
    /// The name without `etcdsh_`. The name of a timestamp ends with `_timestamp_seconds`.
    pub name: &'static str,
    pub help: &'static str,
    pub labels: Vec<(&'static str, String)>,
    pub value: i64,
}

impl ReadingGauge {
    pub fn new(name: &'static str, help: &'static str, value: impl TryInto<i64>) -> Self {
        ReadingGauge { name, help, labels: Vec::new(), value: value.try_into().unwrap_or(i64::MAX) }
    }

    /// Creates a gauge with a time in seconds since 1970, or with 0 for never.
    pub fn from_time(name: &'static str, help: &'static str, time: Option<UtcTimestamp>) -> Self {
        ReadingGauge::new(name, help, time.map_or(0, |time| time.0 / 1_000_000_000))
    }

    #[must_use]
    pub fn with_label(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.labels.push((name, value.into()));
        self
    }
}
