//! Clients that keep reading large ranges. Metrics show the volume, sockets the client, and the log the keys.

use etcdsh_base::screen::format_count;
use etcdsh_base::severity::Severity::Warning;
use etcdsh_base::units::{ByteSize, escape_word};
use etcdsh_host::logs::summary::SlowRequests;

use super::readers::{KeyReader, list_readers, suggest_for_reader};
use super::{REVISION_OVERHEAD, format_rate, is_victim, list_current_requests};
use crate::diagnosis::cause::CauseKind;
use crate::diagnosis::checks::load::has_many_slow_requests;
use crate::diagnosis::facts::{ClusterFacts, MemberFacts, to_integer};
use crate::diagnosis::finding::{ClusterFinding, FindingCode};
use crate::diagnosis::metrics::{MESSAGES_SENT, MemberMetrics};
use crate::view::MemberView;

/// Bytes per second that are too much while requests are slow.
const MAX_RATE_WHILE_SLOW: f64 = 5e6;
/// Bytes per second that are too much if the same data are read again and again.
const MAX_REPEATED_RATE: f64 = 10e6;
const MAX_RATE: f64 = 50e6;
/// The least mean size of the responses. Many small ones are what etcd is made for.
const LARGE_MEAN_RESPONSE: f64 = 50e3;
const LARGE_RESPONSE: u64 = 1_000_000;
/// Number of large reads in the log that shows a habit, and the bytes that are too much even between two bursts.
const REPEATED_READS: u64 = 5;
const MAX_LOGGED_BYTES: u64 = 1_000_000_000;
const SNAPSHOT_MESSAGE_BYTES: f64 = 32.0 * 1024.0;
const READ_LESS: &str = "make the client read in pages, or watch the keys instead of listing them again";

/// Estimates the bytes of the responses to reads. etcd counts them together with watch events and snapshots.
fn estimate_read_bytes(known: &MemberFacts) -> Option<f64> {
    const PUT_BYTES: &str = "etcd_debugging_mvcc_total_put_size_in_bytes";
    const PUTS: &str = "etcd_mvcc_put_total";
    let (first, later) = known.both_metrics()?;

    let divide = |bytes: Option<f64>, puts: Option<f64>| bytes.unwrap_or(0.0) / puts.unwrap_or(0.0).max(1.0);
    let put_size =
        divide(known.growth(PUT_BYTES), known.growth(PUTS)).max(divide(later.value(PUT_BYTES), later.value(PUTS)));
    // An event may carry the previous value too.
    let events = known.growth("etcd_debugging_mvcc_events_total").unwrap_or(0.0) * (put_size + REVISION_OVERHEAD) * 2.0;

    let count_chunks = |metrics: &MemberMetrics| metrics.sum_of_methods(MESSAGES_SENT, &["Snapshot"]);
    let snapshots = (count_chunks(later) - count_chunks(first)) * SNAPSHOT_MESSAGE_BYTES;
    Some(known.growth("etcd_network_client_grpc_sent_bytes_total")? - events - snapshots)
}

fn find_logged_reads<'f>(facts: &ClusterFacts, known: &'f MemberFacts) -> Option<&'f SlowRequests> {
    list_current_requests(facts, known).into_iter().find(|requests| requests.largest_response >= LARGE_RESPONSE)
}

/// The large reads that a member has served in the sample.
pub(super) struct LargeReads<'f> {
    bytes: f64,
    /// Bytes per second.
    pub(super) rate: f64,
    is_habit: bool,
    readers: Vec<KeyReader<'f>>,
    prefix: Option<&'f str>,
}

impl LargeReads<'_> {
    /// Says who reads how much. `detail` follows the rate.
    pub(super) fn describe(&self, detail: &str) -> String {
        let subject = match self.readers.as_slice() {
            [] => "clients read".to_owned(),
            [only] => format!("{} reads", only.describe()),
            [first, rest @ ..] => format!("{} and {} read", first.describe(), format_count(rest.len(), "other")),
        };
        let keys = self.prefix.map(|prefix| format!(", probably {}", escape_word(prefix))).unwrap_or_default();
        format!("{subject} {}{detail}{keys}", format_rate(self.rate))
    }
}

pub(super) fn measure_reads<'f>(facts: &ClusterFacts, known: &'f MemberFacts) -> Option<LargeReads<'f>> {
    let bytes = estimate_read_bytes(known)?;
    let reads = known.count_new_requests(&["Range", "RangeStream", "Txn"])?;
    let logged = find_logged_reads(facts, known);
    let is_habit = logged.is_some_and(|requests| requests.count >= REPEATED_READS);

    let are_large = is_habit || (reads > 0.0 && bytes / reads >= LARGE_MEAN_RESPONSE);
    if !are_large {
        return None;
    }

    let rate = bytes / facts.seconds_of(known);
    let prefix = logged.and_then(|requests| requests.prefix.as_deref());
    let mut readers = list_readers(known, rate, prefix);
    if readers.is_empty() {
        readers.extend(logged.and_then(KeyReader::from_requests));
    }
    Some(LargeReads { bytes, rate, is_habit, readers, prefix })
}

pub(super) fn check_reads(facts: &ClusterFacts, member: &MemberView, known: &MemberFacts) -> Option<ClusterFinding> {
    let reads = measure_reads(facts, known)?;
    let limit = if reads.is_habit || has_many_slow_requests(known) {
        MAX_RATE_WHILE_SLOW
    } else if to_integer(reads.bytes) / 2 >= member.known_status()?.db_in_use {
        MAX_REPEATED_RATE
    } else {
        MAX_RATE
    };
    if reads.rate < limit {
        return None;
    }

    let summary = format!("is slow: {}", reads.describe(&format!(" from {}", member.member.display_name())));
    let message = reads.describe(" in large ranges");
    let remedy = if known.host_load.is_some() {
        suggest_for_reader(reads.readers.first(), READ_LESS).to_owned()
    } else {
        format!("{READ_LESS}; `top requests --log FILE` finds the keys in the member's log")
    };

    let mut finding = ClusterFinding::new(Warning, FindingCode::READS_LARGE, message, remedy);
    for (name, text) in [("client", reads.readers.first().map(|reader| reader.address)), ("prefix", reads.prefix)] {
        if let Some(text) = text {
            finding.evidence.insert(name, text);
        }
    }
    Some(finding.with_evidence("bytes_per_second", to_integer(reads.rate)).with_cause(CauseKind::LargeReads, summary))
}

/// Reports large reads that the metrics do not show, such as bursts outside of the sample.
pub(super) fn check_logged_reads(
    facts: &ClusterFacts,
    member: &MemberView,
    known: &MemberFacts,
) -> Option<ClusterFinding> {
    let reads = find_logged_reads(facts, known)?;
    let is_harmful = reads.response_bytes >= MAX_LOGGED_BYTES || (has_many_slow_requests(known) && !is_victim(reads));
    if reads.count < REPEATED_READS || !is_harmful {
        return None;
    }

    let reader = KeyReader::from_requests(reads);
    let client = reader.as_ref().map_or_else(|| "a client".to_owned(), KeyReader::describe);
    let keys = escape_word(reads.prefix.as_deref().unwrap_or("keys"));
    let size = ByteSize::new(reads.largest_response);
    let summary = format!("is slow: {client} keeps reading {size} of {keys} from {}", member.member.display_name());
    let message = format!("{client} has read up to {size} of {keys} {} times in the last 15 min", reads.count);

    let remedy = suggest_for_reader(reader.as_ref(), READ_LESS);
    let finding = ClusterFinding::new(Warning, FindingCode::READS_LARGE, message, remedy);
    Some(finding.with_evidence("largest", size.0).with_cause(CauseKind::LoggedReads, summary))
}
