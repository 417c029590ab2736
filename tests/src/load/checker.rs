//! Checks that a cluster has lost no acknowledged write.

use std::collections::{BTreeMap, HashMap};
use std::fmt::Write as _;
use std::time::Duration;

use etcd_client::Client;

use super::client::{CallFailure, EtcdConnector, with_time_limit};
use super::history::{CurrentKey, WriteHistory, read_current_keys, read_history};
use super::writer::{WriteLog, WriteOutcome, WriteRecord};
use crate::background::block_on;
use crate::cluster::TestCluster;
use crate::wait::wait_until;

/// The time limit for the answer of a member.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// The numbers of checked writes and members.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WriteCheckSummary {
    /// Acknowledged writes. The cluster has all of them.
    pub acknowledged: usize,
    /// Writes whose outcome is unknown.
    pub maybe: usize,
    /// Members with the same data hash.
    pub members: usize,
}

/// Checks that a cluster has all acknowledged writes, except those overwritten by later ones. Also checks that
/// revisions follow the order of time, that all members have the same data, and that no alarm was raised.
///
/// # Errors
/// The failed checks, one per line.
///
/// # Panics
/// The cluster does not respond.
pub fn check_writes(cluster: &TestCluster, log: &WriteLog) -> Result<WriteCheckSummary, String> {
    let mut errors = find_out_of_order(&log.writes);
    let dial = EtcdConnector::from_profile(&cluster.profile());
    let urls: Vec<String> = cluster.profile().endpoints.iter().map(ToString::to_string).collect();
    let revisions = || log.acknowledged_writes().filter_map(WriteRecord::revision);
    let (first, last) = revisions().min().zip(revisions().max()).unwrap_or_default();
    let (now, then, members) = request_any(&dial, &urls, "the store is read", async |mut client| {
        let now = read_current_keys(&mut client, &log.prefix).await?;
        // The watch never delivers missing revisions, so do not wait for revisions after the last one that is there.
        let to = now.values().map(|current| current.revision).max().unwrap_or_default().min(last);
        let then = if to >= first && to > 0 {
            read_history(&mut client, &log.prefix, first, to).await?
        } else {
            WriteHistory::empty()
        };
        let members = with_time_limit(ANSWER_TIMEOUT, client.member_list()).await?;
        let voters = members.members().iter().filter(|member| !member.is_learner());
        Ok((now, then, voters.filter_map(|m| Some((m.name().to_owned(), m.client_urls().first()?.clone()))).collect()))
    });
    errors.append(&mut find_lost_writes(log, &now));
    errors.append(&mut find_history_errors(log, &then));
    let members: Vec<(String, String)> = members;
    if let Err(different) = check_same_hash(&dial, &members, last) {
        errors.push(different);
    }
    let alarms = cluster.run_etcdctl(&["alarm", "list"]);
    if alarms != log.alarms {
        errors.push(format!("the alarms were {:?} and are {alarms:?}", log.alarms));
    }
    if errors.is_empty() {
        let maybe = log.writes.iter().filter(|write| matches!(write.outcome, WriteOutcome::Maybe(_))).count();
        return Ok(WriteCheckSummary {
            acknowledged: log.acknowledged_writes().count(),
            maybe,
            members: members.len(),
        });
    }
    let count = errors.len();
    let rest = errors.len().saturating_sub(20);
    errors.truncate(20);
    let mut text = format!("{count} errors:\n{}\n", errors.join("\n"));
    if rest > 0 {
        let _ = writeln!(text, "and {rest} more");
    }
    Err(text)
}

/// Sends a request to one endpoint after the other until one succeeds.
fn request_any<T>(
    dial: &EtcdConnector,
    urls: &[String],
    what: &str,
    ask: impl AsyncFn(Client) -> Result<T, CallFailure>,
) -> T {
    let mut next = urls.iter().cycle();
    wait_until(what, || {
        let url = next.next().expect("a cluster has endpoints");
        block_on(async { ask(dial.create_client(url).await?).await })
            .map_err(|failure| format!("{url}: {}", failure.message))
    })
}

/// Finds writes that violate the order of time. A write that began after another was acknowledged must have a later
/// revision.
fn find_out_of_order(writes: &[WriteRecord]) -> Vec<String> {
    let mut by_start: Vec<&WriteRecord> = writes.iter().filter(|write| write.revision().is_some()).collect();
    let mut ended = by_start.clone();
    by_start.sort_by_key(|write| write.invoked);
    ended.sort_by_key(|write| write.returned);
    let mut ended = ended.into_iter().peekable();
    let mut newest = None::<&WriteRecord>;
    let mut errors = Vec::new();
    for write in by_start {
        while let Some(before) = ended.next_if(|before| before.returned < write.invoked) {
            if before.revision() > newest.and_then(WriteRecord::revision) {
                newest = Some(before);
            }
        }
        if let Some(newest) = newest.filter(|newest| newest.revision() >= write.revision()) {
            errors.push(format!(
                "{:?} has revision {:?}, but {:?} was acknowledged earlier at revision {:?}",
                write.value,
                write.revision().unwrap_or_default(),
                newest.value,
                newest.revision().unwrap_or_default()
            ));
        }
    }
    errors
}

/// Finds acknowledged writes that are neither in the store nor overwritten.
fn find_lost_writes(log: &WriteLog, now: &HashMap<String, CurrentKey>) -> Vec<String> {
    let mut of_keys: BTreeMap<&str, Vec<&WriteRecord>> = BTreeMap::new();
    for write in &log.writes {
        of_keys.entry(&write.key).or_default().push(write);
    }
    let mut errors = Vec::new();
    for (key, writes) in of_keys {
        let acknowledged = writes.iter().filter(|write| write.revision().is_some());
        let Some(last) = acknowledged.clone().max_by_key(|write| write.revision()) else { continue };
        let Some(current) = now.get(key) else {
            errors.push(format!("{key} is missing; {:?} was acknowledged", last.value));
            continue;
        };
        let revision = last.revision().unwrap_or_default();
        let by = writes.iter().find(|write| write.value == current.value);
        let right = match by.map(|write| &write.outcome) {
            Some(WriteOutcome::Ok { revision: of }) => *of == current.revision && *of == revision,
            // It was applied at an unknown time after the last acknowledged write.
            Some(WriteOutcome::Maybe(_)) => current.revision > revision,
            Some(WriteOutcome::Fail(_)) | None => false,
        };
        if !right {
            errors.push(format!(
                "{key} is {:?} at revision {}, {}; {:?} was acknowledged at {revision}",
                current.value,
                current.revision,
                by.map_or("which the writer never sent".to_owned(), |write| format!("{:?}", write.outcome)),
                last.value
            ));
        }
        // The version of a key also counts compacted writes.
        let maybe = writes.iter().filter(|write| matches!(write.outcome, WriteOutcome::Maybe(_))).count();
        let least = acknowledged.count();
        let count = usize::try_from(current.version).unwrap_or_default();
        if !(least..=least + maybe).contains(&count) {
            errors.push(format!(
                "{key} was written {count} times; {least} writes were acknowledged, {maybe} have an unknown outcome"
            ));
        }
    }
    errors
}

/// Finds acknowledged writes that the history lacks at their revision, and refused writes that it has.
fn find_history_errors(log: &WriteLog, then: &WriteHistory) -> Vec<String> {
    let mut errors = Vec::new();
    for write in log.acknowledged_writes() {
        let revision = write.revision().unwrap_or_default();
        let found = then.written.get(&revision);
        if revision >= then.from && found.is_none_or(|(key, value)| (key, value) != (&write.key, &write.value)) {
            errors.push(format!("{:?} was acknowledged at revision {revision}, which holds {found:?}", write.value));
        }
    }
    let failed: HashMap<&str, &str> = log
        .writes
        .iter()
        .filter_map(|write| match &write.outcome {
            WriteOutcome::Fail(why) => Some((write.value.as_str(), why.as_str())),
            _ => None,
        })
        .collect();
    for (revision, (_, value)) in &then.written {
        if let Some(why) = failed.get(value.as_str()) {
            errors.push(format!("{value:?} was refused ({why}), but is in the store at revision {revision}"));
        }
    }
    errors
}

/// Waits until all members have a revision, and compares the hashes of their data up to it.
fn check_same_hash(dial: &EtcdConnector, members: &[(String, String)], revision: i64) -> Result<(), String> {
    let hash = |url: &str| {
        block_on(async {
            let mut client = dial.create_client(url).await?;
            let answer = with_time_limit(ANSWER_TIMEOUT, client.hash_kv(revision)).await?;
            Ok((answer.hash(), answer.compact_version()))
        })
        .map_err(|failure: CallFailure| failure.message)
    };
    let mut last = String::new();
    let mut look = || {
        let mut hashes = BTreeMap::new();
        last = format!("at revision {revision}");
        for (name, url) in members {
            // A member that lags returns an error. A member that has not compacted yet has a different hash until then.
            let found = hash(url)?;
            let _ = write!(last, ", {name} has {found:?}");
            hashes.insert(name, found);
        }
        let first = hashes.values().next();
        Ok::<_, String>(hashes.values().all(|hash| Some(hash) == first))
    };
    let start = std::time::Instant::now();
    wait_until("every member returns its hash", || match look() {
        Ok(same) if same || start.elapsed() > Duration::from_secs(20) => Ok(same),
        Ok(_) => Err("the hashes differ".to_owned()),
        Err(problem) => Err(problem),
    })
    .then_some(())
    .ok_or_else(|| format!("the members' data differs: {last}"))
}
