//! Clients that burden the cluster: large reads, hot keys, and leaked watchers or leases.

use etcdsh_base::screen::format_count;
use etcdsh_base::severity::Severity::{Info, Warning};
use etcdsh_base::units::{ByteSize, KeyBytes, escape_word};
use etcdsh_host::log_summary::SlowRequests;

use super::load::{find_lasting_value, has_many_slow_requests};
use crate::diagnosis::cause::{CauseKind, SlowdownCause};
use crate::diagnosis::facts::{ClusterFacts, MemberFacts, to_integer};
use crate::diagnosis::finding::{ClusterFinding, FindingCode, finding_codes};
use crate::diagnosis::metrics::{LEASES_GRANTED, LEASES_REVOKED, MESSAGES_SENT, MemberMetrics};
use crate::view::MemberView;
use crate::write_sample::{PrefixWrites, WriteSample};

finding_codes! {
    235 KEYS_HOT,
    263 READS_LARGE,
    630 MANY_WATCHERS_OR_LEASES,
}

pub(super) fn check_subject(facts: &ClusterFacts, found: &mut Vec<ClusterFinding>) {
    for (member, known) in facts.each_member() {
        let reads = check_reads(facts, member, known).or_else(|| check_logged_reads(facts, member, known));
        let findings = [reads, check_watchers(facts, member, known)];
        found.extend(findings.into_iter().flatten().map(|finding| finding.for_member(member)));
    }

    found.extend(check_leases(facts));
    found.extend(check_hot_keys(facts));
    explain_growth(facts, found);
}

/// Escapes a client's text for a message, in which backticks would make it a command.
pub(super) fn quote_in_message(text: &str) -> String {
    escape_word(text).replace('`', "\\x60")
}

fn format_rate(bytes: f64) -> String {
    format!("{}/s", ByteSize(to_integer(bytes)))
}

/// Bytes per second that are too much: if requests are slow, if the same data are read again and again, and always.
const MAX_READ_RATES: [f64; 3] = [5e6, 10e6, 50e6];
/// The least mean size of the responses. Many small ones are what etcd is made for.
const LARGE_MEAN_RESPONSE: f64 = 50e3;
const LARGE_RESPONSE: u64 = 1_000_000;
/// Number of large reads in the log that shows a habit, and the bytes that are too much even between two bursts.
const REPEATED_READS: u64 = 5;
const MAX_LOGGED_BYTES: u64 = 1_000_000_000;
const SNAPSHOT_MESSAGE_BYTES: f64 = 32.0 * 1024.0;
/// The age up to which slow requests in the log describe the present.
const CURRENT_NS: i64 = 120_000_000_000;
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

/// Lists the kinds of slow requests that a member has logged lately, the heaviest first.
pub(super) fn list_current_requests<'f>(facts: &ClusterFacts, known: &'f MemberFacts) -> Vec<&'f SlowRequests> {
    let all = known.log_summary().into_iter().flat_map(|log| &log.requests);
    all.filter(|requests| requests.last.is_some_and(|last| facts.now.0.saturating_sub(last.0) <= CURRENT_NS)).collect()
}

fn find_logged_reads<'f>(facts: &ClusterFacts, known: &'f MemberFacts) -> Option<&'f SlowRequests> {
    list_current_requests(facts, known).into_iter().find(|requests| requests.largest_response >= LARGE_RESPONSE)
}

/// Lists the addresses that receive most of these bytes per second. Sockets miss the clients that connect only briefly.
fn list_readers(known: &MemberFacts, rate: f64) -> Vec<&str> {
    let clients = known.host_load.iter().flat_map(|load| &load.clients).flatten();
    let readers = clients.filter(|client| client.sent_per_second as f64 >= rate / 10.0);
    readers.map(|client| client.address.as_str()).collect()
}

fn check_reads(facts: &ClusterFacts, member: &MemberView, known: &MemberFacts) -> Option<ClusterFinding> {
    let bytes = estimate_read_bytes(known)?;
    let rate = bytes / facts.seconds_of(known);
    let reads = known.count_new_requests(&["Range", "RangeStream", "Txn"])?;
    let logged = find_logged_reads(facts, known);
    let is_habit = logged.is_some_and(|requests| requests.count >= REPEATED_READS);

    let [while_slow, while_repeated, always] = MAX_READ_RATES;
    let limit = if is_habit || has_many_slow_requests(known) {
        while_slow
    } else if to_integer(bytes) / 2 >= member.known_status()?.db_in_use {
        while_repeated
    } else {
        always
    };
    let are_large = is_habit || (reads > 0.0 && bytes / reads >= LARGE_MEAN_RESPONSE);
    if rate < limit || !are_large {
        return None;
    }

    let mut readers = list_readers(known, rate);
    if readers.is_empty() {
        readers.extend(logged.and_then(|requests| requests.client.as_deref()));
    }
    let subject = match readers.as_slice() {
        [] => "clients read".to_owned(),
        [only] => format!("{} reads", quote_in_message(only)),
        [first, rest @ ..] => format!("{} and {} read", quote_in_message(first), format_count(rest.len(), "other")),
    };
    let prefix = logged.and_then(|requests| requests.prefix.as_deref());
    let keys = prefix.map(|prefix| format!(", probably {}", quote_in_message(prefix))).unwrap_or_default();

    let summary = format!("is slow: {subject} {} from {}{keys}", format_rate(rate), member.member.display_name());
    let message = format!("{subject} {} in large ranges{keys}", format_rate(rate));
    let remedy = if known.host_load.is_some() {
        READ_LESS.to_owned()
    } else {
        format!("{READ_LESS}; `top requests --log FILE` finds the keys in the member's log")
    };

    let mut finding = ClusterFinding::new(Warning, FindingCode::READS_LARGE, message, remedy);
    for (name, text) in [("client", readers.first().copied()), ("prefix", prefix)] {
        if let Some(text) = text {
            finding.evidence.insert(name, text);
        }
    }
    Some(finding.with_evidence("bytes_per_second", to_integer(rate)).with_cause(CauseKind::LargeReads, summary))
}

/// Reports large reads that the metrics do not show, such as bursts outside of the sample.
fn check_logged_reads(facts: &ClusterFacts, member: &MemberView, known: &MemberFacts) -> Option<ClusterFinding> {
    let reads = find_logged_reads(facts, known)?;
    let is_harmful = reads.response_bytes >= MAX_LOGGED_BYTES || (has_many_slow_requests(known) && !is_victim(reads));
    if reads.count < REPEATED_READS || !is_harmful {
        return None;
    }

    let client = quote_in_message(reads.client.as_deref().unwrap_or("a client"));
    let keys = quote_in_message(reads.prefix.as_deref().unwrap_or("keys"));
    let size = ByteSize::new(reads.largest_response);
    let summary = format!("is slow: {client} keeps reading {size} of {keys} from {}", member.member.display_name());
    let message = format!("{client} has read up to {size} of {keys} {} times in the last 15 min", reads.count);

    let finding = ClusterFinding::new(Warning, FindingCode::READS_LARGE, message, READ_LESS);
    Some(finding.with_evidence("largest", size.0).with_cause(CauseKind::LoggedReads, summary))
}

/// Returns whether requests were slow because they waited for Raft.
pub(super) fn is_victim(requests: &SlowRequests) -> bool {
    requests.raft_wait.is_some_and(|share| share >= 0.5)
}

/// Bytes that a revision takes besides its key and value.
const REVISION_OVERHEAD: f64 = 64.0;
/// Writes per second from which a key is hot: if the writes fill the database, and always. Heartbeats are rarer.
const HOT_KEY_RATES: [f64; 2] = [1.5, 100.0];
/// Writes that are spread over more keys are ordinary load.
const MAX_HOT_KEYS: u64 = 50;
/// Seconds within which hot keys must not fill the quota: if their values change, and if not.
const FILL_TIMES: [f64; 2] = [3_600.0, 21_600.0];
const DEFAULT_QUOTA: i64 = 2 << 30;

fn name_keys(prefix: &PrefixWrites) -> String {
    let KeyBytes(name) = match &prefix.busiest_key {
        Some(key) if prefix.busiest_writes > prefix.counts.writes / 2 || prefix.prefix.0.len() <= 1 => key,
        _ => &prefix.prefix,
    };
    if name.is_empty() { "some keys".to_owned() } else { quote_in_message(&String::from_utf8_lossy(name)) }
}

fn is_unchanged(prefix: &PrefixWrites) -> bool {
    prefix.counts.unchanged_share().is_some_and(|share| share >= 0.5)
}

fn is_hot(sample: &WriteSample, prefix: &PrefixWrites, quota: i64) -> bool {
    let counts = prefix.counts;
    let [filling, always] = HOT_KEY_RATES;
    let key_rate = sample.rate(prefix.busiest_writes);
    let has_few_keys = counts.rewrites > counts.writes / 2 && prefix.busiest_writes >= counts.writes / MAX_HOT_KEYS;

    let [changed, unchanged] = FILL_TIMES;
    let time = if is_unchanged(prefix) { unchanged } else { changed };
    let growth = sample.rate(counts.bytes) + sample.rate(counts.writes) * REVISION_OVERHEAD;
    key_rate >= always || (has_few_keys && key_rate >= filling && to_integer(growth * time) >= quota)
}

fn check_hot_keys(facts: &ClusterFacts) -> Option<ClusterFinding> {
    let sample = facts.writes.as_ref()?.as_ref().ok()?;
    let sizes = facts.each_member().filter_map(|(member, known)| facts.size_and_quota(member, known));
    let quota = sizes.map(|(_, quota)| quota).min().unwrap_or(DEFAULT_QUOTA);
    let hot = sample
        .prefixes
        .iter()
        .filter(|prefix| is_hot(sample, prefix, quota))
        .max_by_key(|prefix| prefix.counts.bytes)?;

    let keys = name_keys(hot);
    let writes = to_integer(sample.rate(hot.counts.writes));
    let bytes = sample.rate(hot.counts.bytes);
    let writer = quote_in_message(hot.manager.as_deref().unwrap_or("a client"));
    let (manner, remedy) = if is_unchanged(hot) {
        (" unchanged", "make the client write only values that have changed; `top keys` shows the keys")
    } else {
        ("", "make the client write less often; `top keys` shows the keys")
    };

    let summary = format!("has hot keys: {writer} rewrites {keys}{manner} {writes} times/s");
    let message = format!(
        "{writer} rewrites {keys}{manner} {writes} times a second, which adds {} of revisions",
        format_rate(bytes)
    );
    let finding = ClusterFinding::new(Warning, FindingCode::KEYS_HOT, message, remedy)
        .with_evidence("prefix", keys)
        .with_evidence("writes_per_second", writes)
        .with_evidence("bytes_per_second", to_integer(bytes));
    Some(finding.with_cause(CauseKind::HotKeys, summary))
}

/// Names the keys that fill a database, if one prefix gets most of the written bytes.
fn explain_growth(facts: &ClusterFacts, found: &mut [ClusterFinding]) {
    let Some(Ok(sample)) = &facts.writes else { return };
    let Some(largest) = sample.prefixes.iter().find(|prefix| prefix.counts.bytes > sample.total.bytes / 2) else {
        return;
    };

    let writer = quote_in_message(largest.manager.as_deref().unwrap_or("a client"));
    let rate = format_rate(sample.rate(largest.counts.bytes));
    let summary = format!("is filling up: {writer} writes {rate} to {}", name_keys(largest));
    for finding in found.iter_mut().filter(|finding| finding.code == FindingCode::DB_FULL_SOON) {
        finding.cause = Some(SlowdownCause { kind: CauseKind::Growth, summary: summary.clone() });
    }
}

/// Number of watchers on a member, or of leases, from which they may be leaked.
const MANY: i64 = 10_000;
/// New watchers or leases per second that suggest a leak.
const LEAK_RATE: f64 = 20.0;
const MAX_WATCHERS_PER_CONNECTION: f64 = 50.0;
const MAX_WATCHERS_PER_STREAM: f64 = 1_000.0;
const WATCHERS: &str = "etcd_debugging_mvcc_watcher_total";
const KEYS: &str = "etcd_debugging_mvcc_keys_total";

/// Many watchers are normal for many clients, or for many keys.
fn has_excess_watchers(metrics: &MemberMetrics, watchers: f64) -> bool {
    let exceeds = |name, factor: f64| metrics.value(name).is_some_and(|count| watchers > count * factor);
    exceeds("process_open_fds", MAX_WATCHERS_PER_CONNECTION)
        && (exceeds(KEYS, 1.0) || exceeds("etcd_debugging_mvcc_watch_stream_total", MAX_WATCHERS_PER_STREAM))
}

fn check_watchers(facts: &ClusterFacts, member: &MemberView, known: &MemberFacts) -> Option<ClusterFinding> {
    let metrics = known.newest_metrics()?;
    let count = metrics.value(WATCHERS)?;
    let watchers = to_integer(count);
    let growth = facts.rate_of(known, WATCHERS).unwrap_or(0.0);

    let (severity, message) = if watchers >= MANY && growth >= LEAK_RATE {
        (Warning, format!("the member has {watchers} watchers, and gains {growth:.0} a second"))
    } else if watchers >= MANY && has_excess_watchers(metrics, count) {
        (
            Warning,
            format!("the member has {watchers} watchers on few connections, which cost memory and slow down writes"),
        )
    } else if let Some(slow @ 1..) = find_lasting_value(known, "etcd_debugging_mvcc_slow_watcher_total") {
        (Info, format!("{slow} of {watchers} watchers are lagging behind"))
    } else if watchers >= MANY {
        (Info, format!("the member has {watchers} watchers, which use a lot of memory"))
    } else {
        return None;
    };

    let summary = format!("has {watchers} watchers on {}: a client probably leaks them", member.member.display_name());
    let remedy =
        "etcd does not record their owner; check that the clients in `top clients` read and close their watches";
    let finding = ClusterFinding::new(severity, FindingCode::MANY_WATCHERS_OR_LEASES, message, remedy);
    Some(finding.with_evidence("watchers", watchers).with_cause(CauseKind::Leak, summary))
}

fn check_leases(facts: &ClusterFacts) -> Option<ClusterFinding> {
    let leases = facts.leases.filter(|leases| *leases >= MANY)?;
    let keys = facts.members.iter().find_map(|known| known.newest_metrics()?.value(KEYS)).map(to_integer);
    let rates = facts
        .members
        .iter()
        .find_map(|known| facts.rate_of(known, LEASES_GRANTED).zip(facts.rate_of(known, LEASES_REVOKED)));
    let (granted, revoked) = rates.unwrap_or_default();

    // A key has at most one lease.
    let unused = keys.map_or(0, |keys| leases.saturating_sub(keys));
    let (severity, detail) = if unused >= leases / 2 {
        (Warning, format!("of which at least {unused} have no key"))
    } else if granted >= LEAK_RATE.max(revoked * 2.0) {
        (Warning, format!("and gains {:.0} a second", granted - revoked))
    } else {
        (Info, "which use a lot of memory".to_owned())
    };

    let message = format!("the cluster has {leases} leases, {detail}");
    let remedy = "make the clients reuse or revoke their leases; `lease list` shows the TTLs, which may identify them";
    let finding = ClusterFinding::new(severity, FindingCode::MANY_WATCHERS_OR_LEASES, message, remedy);
    let summary = format!("has {leases} leases: a client probably leaks them");
    Some(finding.with_evidence("leases", leases).with_cause(CauseKind::Leak, summary))
}
