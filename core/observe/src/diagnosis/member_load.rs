//! The load of a member, from two samples of its metrics.

use std::time::{Duration, Instant};

use etcdsh_base::wait::sleep;

use super::facts::metrics_source::read_all_metrics;
use super::facts::{Fact, MemberFacts};
use super::samples::WrittenFile;
use crate::call::context::CallContext;
use crate::view::MemberView;

const READ_METHODS: &[&str] = &["Range", "RangeStream"];
const WRITE_METHODS: &[&str] = &["Put", "DeleteRange", "Txn"];

/// Requests and bytes are per second. A figure is none if its metric is missing, or nothing was measured.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct MemberLoad {
    pub reads: Option<f64>,
    pub writes: Option<f64>,
    pub sent: Option<f64>,
    pub received: Option<f64>,
    pub slow_share: Option<f64>,
    /// The upper bound of the bucket, or the highest finite bound.
    pub fsync_p99: Option<Duration>,
    /// The number of CPUs in use.
    pub cpu: Option<f64>,
    pub memory: Option<f64>,
    pub watchers: Option<f64>,
}

impl MemberLoad {
    /// Reads the metrics of a member twice, and nothing else.
    pub async fn sample(ctx: &CallContext<'_>, member: &MemberView, duration: Duration) -> Fact<Self> {
        let first = read_all_metrics(ctx, member).await?;
        let start = Instant::now();
        sleep(duration).await;

        let metrics = [Ok(first), read_all_metrics(ctx, member).await];
        Self::measure(&MemberFacts { metrics, ..MemberFacts::unknown(member.member.id, "") }, start.elapsed())
    }

    pub fn measure(facts: &MemberFacts, window: Duration) -> Fact<Self> {
        let (first, later) = match &facts.metrics {
            [Ok(first), Ok(later)] => (first, later),
            [Err(why), _] | [_, Err(why)] => return Err(why.clone()),
        };
        if later.value("process_start_time_seconds").is_none() {
            return Err("the metrics do not describe the process".to_owned());
        }
        if !later.is_same_process(first) {
            return Err("the member restarted during the sample".to_owned());
        }

        let to_rate = |count: f64| if window.is_zero() { None } else { Some(count / window.as_secs_f64()) };
        let request_rate = |methods: &[&str]| to_rate(facts.count_new_requests(methods)?);
        let counter_rate = |name: &str| to_rate(facts.growth(name)?);
        let slow_share = match facts.slow_requests() {
            Some((slow, all)) if all > 0.0 => Some((slow / all).min(1.0)),
            _ => None,
        };

        Ok(MemberLoad {
            reads: request_rate(READ_METHODS),
            writes: request_rate(WRITE_METHODS),
            sent: counter_rate("etcd_network_client_grpc_sent_bytes_total"),
            received: counter_rate("etcd_network_client_grpc_received_bytes_total"),
            slow_share,
            fsync_p99: find_fsync_bound(facts),
            cpu: counter_rate("process_cpu_seconds_total"),
            memory: later.value("process_resident_memory_bytes"),
            watchers: later.value("etcd_debugging_mvcc_watcher_total"),
        })
    }
}

fn find_fsync_bound(facts: &MemberFacts) -> Option<Duration> {
    let syncs = facts.recent_syncs(WrittenFile::Wal)?;
    let (highest, _) = syncs.buckets().iter().rfind(|(bound, _)| bound.is_finite())?;
    Duration::try_from_secs_f64(syncs.quantile_bound(0.99)?.min(*highest)).ok()
}

#[cfg(test)]
mod tests {
    use etcdsh_base::id::MemberId;

    use super::*;
    use crate::diagnosis::metrics::MemberMetrics;

    const FSYNC: &str = "etcd_disk_wal_fsync_duration_seconds";

    /// Each sample has the start of the process, and one number for all counters.
    fn measure(samples: [(u32, u32); 2]) -> Fact<MemberLoad> {
        let metrics = samples.map(|(start, count)| {
            Ok(MemberMetrics::parse(&format!(
                "process_start_time_seconds {start}\nprocess_cpu_seconds_total {count}\n\
                 grpc_server_handled_total{{grpc_code=\"OK\",grpc_method=\"Put\"}} {count}\n\
                 grpc_server_handled_total{{grpc_code=\"OK\",grpc_method=\"Txn\"}} {count}\n\
                 {FSYNC}_bucket{{le=\"8\"}} 1\n{FSYNC}_bucket{{le=\"+Inf\"}} {count}"
            )))
        });
        MemberLoad::measure(&MemberFacts { metrics, ..MemberFacts::unknown(MemberId(1), "") }, Duration::from_secs(4))
    }

    #[test]
    fn rates_need_two_samples_of_one_process() {
        let load = measure([(1, 10), (1, 12)]).unwrap();
        assert_eq!([load.reads, load.writes, load.cpu, load.sent], [Some(0.0), Some(1.0), Some(0.5), None]);
        assert_eq!(load.fsync_p99, Some(Duration::from_secs(8)));

        assert_eq!(measure([(1, 10), (1, 10)]).unwrap().fsync_p99, None);
        assert!(measure([(1, 10), (2, 12)]).is_err());
    }
}
