//! The metrics of a member, in the text format of Prometheus.

use std::collections::BTreeMap;

/// Families that the checks read.
const FAMILIES: &[&str] = &[
    "etcd_debugging_lease_granted_total",
    "etcd_debugging_lease_revoked_total",
    "etcd_debugging_mvcc_compact_revision",
    "etcd_debugging_mvcc_current_revision",
    "etcd_debugging_mvcc_db_compaction_last",
    "etcd_debugging_mvcc_events_total",
    "etcd_debugging_mvcc_keys_total",
    "etcd_debugging_mvcc_slow_watcher_total",
    "etcd_debugging_mvcc_total_put_size_in_bytes",
    "etcd_debugging_mvcc_watch_stream_total",
    "etcd_debugging_mvcc_watcher_total",
    "etcd_disk_backend_commit_duration_seconds",
    "etcd_disk_wal_fsync_duration_seconds",
    "etcd_mvcc_put_total",
    "etcd_network_active_peers",
    "etcd_network_client_grpc_received_bytes_total",
    "etcd_network_client_grpc_sent_bytes_total",
    DISCONNECTS,
    "etcd_network_peer_received_bytes_total",
    "etcd_network_peer_round_trip_time_seconds",
    "etcd_server_feature_enabled",
    "etcd_server_heartbeat_send_failures_total",
    "etcd_server_id",
    "etcd_server_leader_changes_seen_total",
    "etcd_server_proposals_applied_total",
    "etcd_server_proposals_failed_total",
    "etcd_server_proposals_pending",
    "etcd_server_quota_backend_bytes",
    "etcd_server_slow_apply_total",
    "go_sched_gomaxprocs_threads",
    "grpc_server_handled_total",
    "grpc_server_msg_sent_total",
    "process_cpu_seconds_total",
    "process_max_fds",
    "process_open_fds",
    "process_resident_memory_bytes",
    "process_start_time_seconds",
];

/// The histogram of the probes that a member sends to the others.
pub(crate) const ROUND_TRIP: &str = "etcd_network_peer_round_trip_time_seconds";
/// The counter of the leaders that a member has seen since its start.
pub(crate) const LEADER_CHANGES: &str = "etcd_server_leader_changes_seen_total";
pub(crate) const DISCONNECTS: &str = "etcd_network_disconnected_peers_total";
pub(crate) const LEASES_GRANTED: &str = "etcd_debugging_lease_granted_total";
pub(crate) const LEASES_REVOKED: &str = "etcd_debugging_lease_revoked_total";
pub(crate) const MESSAGES_SENT: &str = "grpc_server_msg_sent_total";

/// Name suffixes of the samples of a histogram.
const HISTOGRAM_PARTS: [&str; 3] = ["_bucket", "_sum", "_count"];

#[derive(Debug, Clone, PartialEq)]
pub struct MetricSample {
    pub labels: Vec<(String, String)>,
    pub value: f64,
}

impl MetricSample {
    /// Returns the value of a label; empty if it has none.
    pub(crate) fn label(&self, name: &str) -> &str {
        self.labels.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str()).unwrap_or_default()
    }
}

/// The metrics of a member at one time.
#[derive(Debug, Clone, PartialEq, Default, serde::Serialize, serde::Deserialize)]
#[serde(from = "Vec<String>", into = "Vec<String>")]
pub struct MemberMetrics(BTreeMap<String, Vec<MetricSample>>);

impl From<Vec<String>> for MemberMetrics {
    fn from(lines: Vec<String>) -> Self {
        MemberMetrics::parse(&lines.join("\n"))
    }
}

/// A recording stores the metrics as lines in the text format.
impl From<MemberMetrics> for Vec<String> {
    fn from(metrics: MemberMetrics) -> Self {
        let format_line = |name: &str, sample: &MetricSample| {
            let labels: Vec<_> = sample.labels.iter().map(|(label, value)| format!("{label}={value:?}")).collect();
            format!("{name}{{{}}} {}", labels.join(","), sample.value)
        };
        metrics.0.iter().flat_map(|(name, samples)| samples.iter().map(|sample| format_line(name, sample))).collect()
    }
}

impl MemberMetrics {
    /// Parses the families that the checks read. Lines that are not samples are ignored.
    pub(crate) fn parse(page: &str) -> Self {
        // etcd lists each method with each code, though few occur.
        let is_unused = |line: &str| line.starts_with("grpc_server_") && line.ends_with(" 0");
        Self::from_samples(page.lines().filter(|line| !is_unused(line) && is_checked(line)).filter_map(parse_line))
    }

    pub(crate) fn parse_all(page: &str) -> Self {
        Self::from_samples(page.lines().filter(|line| !line.starts_with('#')).filter_map(parse_line))
    }

    fn from_samples<'p>(parsed: impl Iterator<Item = (&'p str, MetricSample)>) -> Self {
        let mut samples: BTreeMap<String, Vec<MetricSample>> = BTreeMap::new();
        for (name, sample) in parsed {
            samples.entry(name.to_owned()).or_default().push(sample);
        }
        MemberMetrics(samples)
    }

    /// Adds an open link to a member, for a replay in which that member has started.
    pub fn add_link(&mut self, to: etcdsh_base::id::MemberId) {
        let link = MetricSample { labels: vec![("Remote".to_owned(), to.to_string())], value: 1.0 };
        self.0.entry("etcd_network_active_peers".to_owned()).or_default().push(link);
    }

    pub(crate) fn has_link(&self, to: etcdsh_base::id::MemberId) -> bool {
        self.samples("etcd_network_active_peers")
            .iter()
            .any(|link| link.label("Remote").parse() == Ok(to) && link.value > 0.0)
    }

    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    /// Returns all samples of a family.
    pub fn samples(&self, name: &str) -> &[MetricSample] {
        self.0.get(name).map(Vec::as_slice).unwrap_or_default()
    }

    /// Returns the value of a family without labels.
    pub(crate) fn value(&self, name: &str) -> Option<f64> {
        self.samples(name).first().map(|sample| sample.value)
    }

    /// Adds up the samples of a gRPC family that belong to these methods.
    pub(crate) fn sum_of_methods(&self, name: &str, methods: &[&str]) -> f64 {
        let samples = self.samples(name).iter().filter(|sample| methods.contains(&sample.label("grpc_method")));
        samples.fold(0.0, |sum, sample| sum + sample.value)
    }

    /// Returns the number of finished calls of these gRPC methods.
    pub(crate) fn count_requests(&self, methods: &[&str]) -> f64 {
        self.sum_of_methods("grpc_server_handled_total", methods)
    }

    /// Returns a histogram without further labels.
    pub(crate) fn histogram(&self, name: &str) -> Option<LatencyHistogram> {
        self.histogram_where(name, |_| true)
    }

    /// Returns the histogram whose samples meet a condition.
    pub(crate) fn histogram_where(
        &self,
        name: &str,
        is_wanted: impl Fn(&MetricSample) -> bool,
    ) -> Option<LatencyHistogram> {
        let read_bucket = |sample: &MetricSample| Some((sample.label("le").parse().ok()?, sample.value));
        let samples = self.samples(&format!("{name}_bucket"));
        let mut buckets: Vec<(f64, f64)> =
            samples.iter().filter(|sample| is_wanted(sample)).filter_map(read_bucket).collect();
        buckets.sort_by(|(a, _), (b, _)| a.total_cmp(b));
        if buckets.is_empty() { None } else { Some(LatencyHistogram { buckets }) }
    }

    /// Returns the total seconds and the number of the probes to each other member, by ID.
    pub(crate) fn list_round_trips(&self) -> BTreeMap<String, (f64, f64)> {
        let counts = self.samples(&format!("{ROUND_TRIP}_count"));
        let add_count = |sum: &MetricSample| {
            let count = counts.iter().find(|count| count.labels == sum.labels)?;
            Some((sum.label("To").to_owned(), (sum.value, count.value)))
        };
        self.samples(&format!("{ROUND_TRIP}_sum")).iter().filter_map(add_count).collect()
    }

    /// Returns the time since the process started, in seconds.
    pub(crate) fn uptime(&self, now_seconds: f64) -> Option<f64> {
        self.value("process_start_time_seconds").map(|start| (now_seconds - start).max(0.0))
    }

    /// Returns whether both samples are of the same process. Counters begin at 0 when a process starts.
    pub(crate) fn is_same_process(&self, earlier: &MemberMetrics) -> bool {
        let read_start = |metrics: &MemberMetrics| metrics.value("process_start_time_seconds").map(f64::to_bits);
        read_start(self).is_some() && read_start(self) == read_start(earlier)
    }

    /// Returns by how much a counter has grown since an earlier sample of the same process.
    pub(crate) fn growth(&self, earlier: &MemberMetrics, name: &str) -> Option<f64> {
        if !self.is_same_process(earlier) {
            return None;
        }
        Some(self.value(name)? - earlier.value(name)?)
    }
}

fn is_checked(line: &str) -> bool {
    let name = line.split(['{', ' ']).next().unwrap_or_default();
    let family = HISTOGRAM_PARTS.iter().find_map(|part| name.strip_suffix(part)).unwrap_or(name);
    FAMILIES.contains(&family) || FAMILIES.contains(&name)
}

/// Parses a line such as `name{label="value"} 1.5`.
fn parse_line(line: &str) -> Option<(&str, MetricSample)> {
    let end = line.find(['{', ' '])?;
    let (name, rest) = line.split_at_checked(end)?;
    let (labels, value) = match rest.strip_prefix('{') {
        Some(rest) => parse_labels(rest)?,
        None => (Vec::new(), rest),
    };

    // A timestamp may follow the value.
    let value = value.split_whitespace().next()?.parse().ok()?;
    Some((name, MetricSample { labels, value }))
}

/// Parses labels up to the closing brace, and returns the rest of the line.
fn parse_labels(mut rest: &str) -> Option<(Vec<(String, String)>, &str)> {
    let mut labels = Vec::new();
    loop {
        rest = rest.trim_start_matches([',', ' ']);
        if let Some(rest) = rest.strip_prefix('}') {
            return Some((labels, rest));
        }

        let (name, quoted) = rest.split_once("=\"")?;
        let mut value = String::new();
        let mut is_escaped = false;
        let mut end = None;
        for (at, character) in quoted.char_indices() {
            if is_escaped {
                value.push(if character == 'n' { '\n' } else { character });
                is_escaped = false;
            } else if character == '\\' {
                is_escaped = true;
            } else if character == '"' {
                end = Some(at);
                break;
            } else {
                value.push(character);
            }
        }

        labels.push((name.to_owned(), value));
        rest = quoted.get(end? + 1..)?;
    }
}

/// Durations, counted in buckets. A bucket has all observations up to its upper bound.
#[derive(Debug, Clone, PartialEq, Default)]
pub(crate) struct LatencyHistogram {
    /// Upper bound in seconds, and count.
    buckets: Vec<(f64, f64)>,
}

impl LatencyHistogram {
    pub(crate) fn restore(buckets: Vec<(f64, f64)>) -> Self {
        LatencyHistogram { buckets }
    }

    /// Returns the upper bound of each bucket, with its count.
    pub(crate) fn buckets(&self) -> &[(f64, f64)] {
        &self.buckets
    }

    pub(crate) fn count(&self) -> f64 {
        self.buckets.iter().map(|(_, count)| *count).fold(0.0, f64::max)
    }

    /// Returns the observations since an earlier state of the same counter.
    pub(crate) fn since(&self, earlier: &LatencyHistogram) -> LatencyHistogram {
        let count_before = |bound: f64| {
            earlier
                .buckets
                .iter()
                .find(|(known, _)| known.to_bits() == bound.to_bits())
                .map_or(0.0, |(_, count)| *count)
        };
        LatencyHistogram {
            buckets: self.buckets.iter().map(|(bound, count)| (*bound, count - count_before(*bound))).collect(),
        }
    }

    /// Drops the bucket without an upper bound. Earlier runs do not store it, so all of its observations seem new.
    pub(crate) fn without_last_bucket(mut self) -> Self {
        self.buckets.retain(|(bound, _)| bound.is_finite());
        self
    }

    /// Returns the bound that this share of the observations does not exceed, in seconds.
    pub(crate) fn quantile_bound(&self, share: f64) -> Option<f64> {
        let wanted = self.count() * share;
        self.buckets.iter().find(|(_, count)| wanted > 0.0 && *count >= wanted).map(|(bound, _)| *bound)
    }

    /// Returns the number of observations above a bound.
    pub(crate) fn count_above(&self, seconds: f64) -> f64 {
        // The bounds are decimal numbers, so they are compared with some tolerance.
        let at = self.buckets.iter().find(|(bound, _)| *bound >= seconds * 0.999).map_or(0.0, |(_, count)| *count);
        self.count() - at
    }

    /// Returns the range of the observations above a bound, in seconds. The upper end is infinite for the last bucket.
    pub(crate) fn range_above(&self, seconds: f64) -> Option<(f64, f64)> {
        let mut below = 0.0;
        let mut lower = 0.0;
        let mut range = None;
        for (bound, count) in &self.buckets {
            if *count > below && *bound > seconds * 1.001 {
                range = Some((range.map_or(lower, |(from, _)| from), *bound));
            }
            below = *count;
            lower = *bound;
        }
        range
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = r#"# HELP process_open_fds Number of open file descriptors.
# TYPE process_open_fds gauge
process_open_fds 12
process_start_time_seconds 1.7978018e+09
some_other{le="1"} 5
etcd_network_active_peers{Local="a",Remote="b \"x\" \\ }"} 1 1797801894000
etcd_disk_wal_fsync_duration_seconds_bucket{le="0.256"} 2
etcd_disk_wal_fsync_duration_seconds_bucket{le="0.512"} 16
etcd_disk_wal_fsync_duration_seconds_bucket{le="+Inf"} 16
etcd_disk_wal_fsync_duration_seconds_sum 4.5
nonsense
"#;

    #[test]
    fn samples_are_parsed_with_their_labels() {
        let metrics = MemberMetrics::parse(PAGE);
        assert_eq!(metrics.value("process_open_fds"), Some(12.0));
        assert_eq!(metrics.samples("some_other"), []);
        assert_eq!(metrics.samples("etcd_network_active_peers")[0].label("Remote"), "b \"x\" \\ }");
        assert_eq!(metrics.uptime(1_797_801_810.0), Some(10.0));
        assert!(metrics.is_same_process(&metrics.clone()) && !metrics.is_same_process(&MemberMetrics::default()));
    }

    #[test]
    fn slow_observations_have_a_range_of_buckets() {
        let histogram = MemberMetrics::parse(PAGE).histogram("etcd_disk_wal_fsync_duration_seconds").unwrap();
        assert_eq!((histogram.count(), histogram.count_above(0.256), histogram.count_above(0.512)), (16.0, 14.0, 0.0));
        assert_eq!([0.1, 0.5].map(|share| histogram.quantile_bound(share)), [Some(0.256), Some(0.512)]);
        assert_eq!((histogram.range_above(0.256), histogram.range_above(0.512)), (Some((0.256, 0.512)), None));
        let earlier = LatencyHistogram::restore(vec![(0.256, 2.0), (0.512, 10.0), (f64::INFINITY, 10.0)]);
        assert_eq!(histogram.since(&earlier).count(), 6.0);
    }
}
