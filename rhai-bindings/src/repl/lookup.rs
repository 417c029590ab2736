//! Values from the cluster for completion. A thread requests them, so that typing never waits long for the network.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use etcdsh_core::caller_dirs::CallerDirs;
use etcdsh_core::catalogue::find_entry;
use etcdsh_core::data_source::DataSource;
use etcdsh_core::frontend::blocking::OperationCall;
use etcdsh_core::frontend::suggestions::find_row_name;
use etcdsh_core::report::OperationOutput;
use etcdsh_core::rpc::list_next_level;
use etcdsh_core::value::{Record, Value};
use parking_lot::{Condvar, Mutex};

use crate::script::cluster::Cluster;

/// Lifetime of a cached response.
const RESPONSE_TTL: Duration = Duration::from_secs(3);
/// How long the editor blocks while it waits for a response.
const BLOCKING_TIME: Duration = Duration::from_millis(80);
/// Time for reading the keys of a level. Keys not read by then are omitted.
const KEY_LISTING_TIME: Duration = Duration::from_millis(60);
/// Time after which a response is no longer shown automatically. The first request includes connecting and logging in.
const LATE_RESPONSE_TIME: Duration = Duration::from_secs(2);
const MAX_NAMES: usize = 500;

/// A query to a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) enum LookupQuery {
    Members,
    /// The first column of this operation.
    Listed(&'static str),
    /// The next level of the keys with this prefix.
    Keys(Vec<u8>),
}

/// Values with their descriptions.
#[derive(Debug, Clone, Default)]
pub(super) struct FoundNames {
    pub(super) names: Vec<(Vec<u8>, String)>,
    /// True if there are more. Then no part of the known ones may be inserted as if it were certain.
    pub(super) is_partial: bool,
}

/// A cluster for a query: the variable that holds it, and the options of the command.
pub(super) struct LookupTarget<'t> {
    pub(super) variable: &'t str,
    pub(super) cluster: Cluster,
    pub(super) options: Record,
}

/// The responses since the last input.
#[derive(Default)]
pub(super) struct ClusterLookup {
    state: Mutex<LookupState>,
    responded: Condvar,
}

#[derive(Default)]
struct LookupState {
    responses: HashMap<(String, LookupQuery), (Instant, FoundNames)>,
    /// Start of the open request. There is only one, so that a slow cluster gets no request for each key.
    requested_at: Option<Instant>,
}

impl ClusterLookup {
    /// Returns the response to a query, or `None` while it is pending.
    pub(super) fn find_response(self: &Arc<Self>, target: LookupTarget<'_>, query: LookupQuery) -> Option<FoundNames> {
        let key = (format!("{} {:?}", target.variable, target.options), query);
        let mut state = self.state.lock();
        state.responses.retain(|_, (time, _)| time.elapsed() < RESPONSE_TTL);

        if !state.responses.contains_key(&key) && state.requested_at.is_none() {
            let lookup = Arc::clone(self);
            let key = key.clone();
            let LookupTarget { cluster, options, .. } = target;
            let ask = move || {
                // If the cluster does not respond, nothing is suggested. The user sees the error when the line runs.
                let found = query_cluster(&cluster, options, &key.1).unwrap_or_default();
                let mut state = lookup.state.lock();
                state.requested_at = None;
                state.responses.insert(key, (Instant::now(), found));
                lookup.responded.notify_all();
            };

            if std::thread::Builder::new().name("completion".to_owned()).spawn(ask).is_ok() {
                state.requested_at = Some(Instant::now());
            }
            self.responded.wait_while_for(&mut state, |state| state.requested_at.is_some(), BLOCKING_TIME);
        }

        match state.responses.get(&key) {
            Some((_, found)) => Some(found.clone()),
            None if state.is_waiting() => None,
            None => Some(FoundNames::default()),
        }
    }

    /// Reports whether a recent request is still open.
    pub(super) fn is_waiting(&self) -> bool {
        self.state.lock().is_waiting()
    }
}

impl LookupState {
    fn is_waiting(&self) -> bool {
        self.requested_at.is_some_and(|time| time.elapsed() < LATE_RESPONSE_TIME)
    }
}

fn query_cluster(cluster: &Cluster, options: Record, query: &LookupQuery) -> Option<FoundNames> {
    let source = cluster.resolve_with_options(options).ok()?;
    let mut found = match query {
        LookupQuery::Keys(begun) => list_keys(cluster, source, begun)?,
        LookupQuery::Members => list_rows(cluster, source, "member list", describe_member)?,
        LookupQuery::Listed(operation) => {
            let describe = |row: &Record| Some((find_row_name(row)?.to_owned(), String::new()));
            let mut found = list_rows(cluster, source, operation, describe)?;
            found.names.sort();
            found.names.dedup();
            found
        }
    };

    if matches!(query, LookupQuery::Keys(_)) && found.names.len() > MAX_NAMES {
        found.names.truncate(MAX_NAMES);
        found.is_partial = true;
    }
    Some(found)
}

fn list_keys(handle: &Cluster, source: DataSource, begun: &[u8]) -> Option<FoundNames> {
    let DataSource::Cluster(profile) = source else { return None };
    let driver = handle.session().driver().ok()?;
    let cluster = driver.get_or_connect(profile).ok()?;

    let start = Instant::now();
    let (keys, is_partial) =
        driver.block_on(list_next_level(&cluster, begun, start + KEY_LISTING_TIME, start + LATE_RESPONSE_TIME));
    Some(FoundNames { names: keys.into_iter().map(|key| (key, String::new())).collect(), is_partial })
}

fn list_rows(
    cluster: &Cluster,
    source: DataSource,
    operation: &str,
    describe: fn(&Record) -> Option<(String, String)>,
) -> Option<FoundNames> {
    let session = cluster.session();
    // A login must not prompt while the user types.
    let dirs = CallerDirs { terminal_group: None, ..session.setup.dirs.clone() };

    let result = session.driver().ok()?.run_call(OperationCall {
        source: Some(source.without_discovery()),
        ..OperationCall::new(find_entry(operation)?, Record::new(), &dirs)
    });
    let Ok(OperationOutput::Value(Value::List(rows))) = result else { return None };

    let names = rows.iter().filter_map(Value::as_record).filter_map(describe);
    Some(FoundNames { names: names.map(|(name, about)| (name.into_bytes(), about)).collect(), is_partial: false })
}

fn describe_member(row: &Record) -> Option<(String, String)> {
    let text = |column| row.get(column).and_then(Value::as_text).map(str::to_owned);
    let id = text("member_id")?;
    let status = text("status").unwrap_or_default();
    Some(match text("name") {
        Some(name) => (name, format!("{id} {status}")),
        None => (id, status),
    })
}

#[cfg(test)]
mod tests {
    use etcdsh_core::catalogue::CATALOGUE;

    use crate::repl::input::find_readable;

    #[test]
    fn specs_name_their_own_parameters_and_operations_that_only_read() {
        let pairs: Vec<_> =
            CATALOGUE.iter().flat_map(|entry| entry.spec.listed_by.iter().map(move |pair| (entry, pair))).collect();
        assert!(pairs.iter().any(|(entry, _)| entry.spec.name == "role delete"));
        for (entry, (name, operation)) in pairs {
            assert!(
                entry.all_params().any(|param| param.name == *name) && find_readable(operation).is_some(),
                "{}",
                entry.spec.name
            );
        }
    }
}
