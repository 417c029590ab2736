//! The few counters that `doctor` stores for each run, so that later runs can compare over hours and days. They are
//! stored next to the revision samples, one JSON object per line.

use std::collections::BTreeMap;

use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_base::id::{ClusterId, MemberId};
use etcdsh_base::units::format_rfc3339;
use etcdsh_base::value::{Value, parse_time};
use serde::{Deserialize, Serialize};

use super::facts::{ClusterFacts, MemberFacts};
use super::metrics::{LatencyHistogram, MemberMetrics};
use crate::local_history::line_file::LineFile;
use crate::view::MemberView;

/// The format version of a line.
const SAMPLE_FORMAT: u32 = 1;
/// The shortest time between two stored samples.
const SAMPLE_INTERVAL_NS: i64 = 3_600_000_000_000;
/// The number of stored samples, which cover more than a week.
const MAX_SAMPLES: usize = 200;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct DoctorSample {
    pub(crate) form: u32,
    #[serde(serialize_with = "write_time", deserialize_with = "read_time")]
    pub time: i64,
    pub(crate) revision: i64,
    pub(crate) term: i64,
    /// The members by ID.
    pub members: BTreeMap<String, SampledMember>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SampledMember {
    /// The part of its database that is in use.
    pub db_in_use: i64,
    /// The start of its process in seconds since 1970.
    pub(crate) started: Option<f64>,
    /// Durations of writes to its WAL: upper bound in seconds, and count.
    #[serde(default)]
    pub(crate) fsync: Vec<(f64, f64)>,
    /// Durations of writes to its database.
    #[serde(default)]
    pub(crate) commit: Vec<(f64, f64)>,
    /// Its probes to the other members, by ID: total seconds, and count.
    #[serde(default)]
    pub(crate) round_trips: BTreeMap<String, (f64, f64)>,
}

impl SampledMember {
    /// Returns the stored durations, if the member still runs the same process.
    pub(crate) fn histogram_of(&self, metrics: &MemberMetrics, file: WrittenFile) -> Option<LatencyHistogram> {
        let is_same = self.started.is_some() && self.started == metrics.value("process_start_time_seconds");
        let buckets = match file {
            WrittenFile::Wal => &self.fsync,
            WrittenFile::Database => &self.commit,
        };
        if !is_same || buckets.is_empty() {
            return None;
        }

        let total = buckets.iter().map(|(_, count)| *count).fold(0.0, f64::max);
        // JSON has no infinity, so the last bucket is omitted. Observations that fall only into it are rare, and count
        // as new.
        Some(LatencyHistogram::restore(buckets.iter().copied().chain([(f64::INFINITY, total)]).collect()))
    }
}

/// The name of the histogram of writes to the WAL.
pub(crate) const FSYNC: &str = "etcd_disk_wal_fsync_duration_seconds";
/// The name of the histogram of writes to the database.
const COMMIT: &str = "etcd_disk_backend_commit_duration_seconds";

/// A file for which etcd measures the duration of writes.
#[derive(Clone, Copy)]
pub(crate) enum WrittenFile {
    Wal,
    Database,
}

impl WrittenFile {
    pub(crate) fn histogram_name(self) -> &'static str {
        match self {
            WrittenFile::Wal => FSYNC,
            WrittenFile::Database => COMMIT,
        }
    }
}

/// The values that only grow during the life of a cluster.
pub(crate) struct ClusterCounters {
    pub(crate) time: i64,
    pub(crate) revision: i64,
    pub(crate) term: i64,
}

fn locate_samples_file(dirs: &CallerDirs, cluster: ClusterId) -> LineFile {
    LineFile::new(dirs, &format!("{cluster}.visits.jsonl"))
}

/// Reads the samples of earlier runs, the oldest first. Samples from before the cluster was recreated with the same ID
/// are skipped, as are those with a time in the future.
pub(crate) fn read_doctor_samples(dirs: &CallerDirs, cluster: ClusterId, now: ClusterCounters) -> Vec<DoctorSample> {
    let ClusterCounters { time, revision, term } = now;
    let is_earlier = |sample: &DoctorSample| {
        sample.form <= SAMPLE_FORMAT && sample.time < time && sample.revision <= revision && sample.term <= term
    };
    locate_samples_file(dirs, cluster).read_lines(|line| serde_json::from_str(line).ok().filter(is_earlier))
}

/// Stores the counters of this run, unless the last sample is recent. Write errors are ignored, because the findings do
/// not depend on it.
pub fn record_doctor_sample(dirs: &CallerDirs, facts: &ClusterFacts) {
    let is_recent = facts.earlier_runs.last().is_some_and(|last| facts.now.0 - last.time < SAMPLE_INTERVAL_NS);
    if is_recent {
        return;
    }
    let Some(sample) = build_doctor_sample(facts) else { return };
    let Ok(line) = serde_json::to_string(&sample) else { return };

    let file = locate_samples_file(dirs, facts.view.cluster_id);
    if facts.earlier_runs.len() >= MAX_SAMPLES {
        file.keep_last(MAX_SAMPLES / 2);
    }
    file.append_line(&line);
}

fn build_doctor_sample(facts: &ClusterFacts) -> Option<DoctorSample> {
    let view = facts.newest_view();
    let term = view.members.iter().filter_map(MemberView::known_status).map(|status| status.raft_term).max()?;
    let revision = view.newest_revision()?.0;
    let members = facts.each_member().filter_map(|(member, facts)| sample_member(member, facts)).collect();
    Some(DoctorSample { form: SAMPLE_FORMAT, time: facts.now.0, revision, term, members })
}

fn sample_member(member: &MemberView, facts: &MemberFacts) -> Option<(String, SampledMember)> {
    let db_in_use = member.known_status()?.db_in_use;
    let metrics = facts.newest_metrics();
    let list_buckets = |name: &str| {
        let histogram = metrics.and_then(|metrics| metrics.histogram(name)).unwrap_or_default();
        histogram.buckets().iter().copied().filter(|(bound, _)| bound.is_finite()).collect()
    };

    let started = metrics.and_then(|metrics| metrics.value("process_start_time_seconds"));
    let round_trips = metrics.map(MemberMetrics::list_round_trips).unwrap_or_default();
    let id: MemberId = member.member.id;
    Some((
        id.to_string(),
        SampledMember { db_in_use, started, fsync: list_buckets(FSYNC), commit: list_buckets(COMMIT), round_trips },
    ))
}

fn write_time<S: serde::Serializer>(time: &i64, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&format_rfc3339(*time))
}

fn read_time<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<i64, D::Error> {
    let text = String::deserialize(deserializer)?;
    parse_time(&Value::Text(text)).ok_or_else(|| serde::de::Error::custom("not a time"))
}
