//! The result of a call on multiple clusters: one table with the rows of all, and a column `cluster`. `data_source`
//! selects the clusters, and `blocking` runs the call on each.

pub mod overview;

use std::collections::BTreeMap;

use etcdsh_base::args::{Column, ColumnRole, Kind};
use etcdsh_base::report::{ReportShape, Row};
use etcdsh_base::result_level::ResultLevel;
use etcdsh_base::value::{Record, Value};
use etcdsh_observe::call::data_source::ClusterFailure;
use etcdsh_observe::call::operation::CatalogueEntry;
use parking_lot::Mutex;

etcdsh_base::choice! {
    /// The state of one of multiple clusters.
    pub enum ClusterState {
        /// The result shows no problem.
        Fine = "fine",
        /// The result has a warning.
        Warning = "warning",
        /// The result has an error.
        Error = "error",
        /// No member responds.
        Unreachable = "unreachable",
        /// The command failed for another reason, such as an invalid profile.
        Failed = "failed",
        /// The command ended before it reached this cluster.
        Skipped = "skipped",
    }
}

etcdsh_base::record! {
    /// The additional columns of a result for multiple clusters.
    pub struct ClusterColumns {
        /// Name of the profile.
        cluster: String,
        /// State of the whole cluster: fine, warning, error, unreachable, failed or skipped.
        cluster_state: ClusterState,
        /// The reason why the command failed for this cluster.
        #[serde(serialize_with = "etcdsh_base::value::serialize_message")]
        error: Option<String>,
        /// Code of that error; null if the cluster has a result.
        error_code: Option<String>,
    }
}

const CLUSTER: &str = "cluster";
const STATE: &str = "cluster_state";
const ERROR: &str = "error";
const ERROR_CODE: &str = "error_code";

/// The part of one cluster in a result.
#[derive(Debug, Clone, PartialEq)]
pub struct ClusterResult {
    /// Name of the profile.
    pub name: String,
    pub state: ClusterState,
    /// The result in the operation's own columns; null if there is none.
    pub value: Value,
    /// The error of the call, if it failed.
    pub failure: Option<ClusterFailure>,
}

impl ClusterResult {
    /// Derives the state from the result of a call that succeeded. `is_unreachable` is that of the call's reading.
    pub(crate) fn from_value(name: &str, columns: &[Column], value: Value, is_unreachable: bool) -> Self {
        let level = ResultLevel::of_result(columns, &value);
        let is_error = level == Some(ResultLevel::Error);
        // A result without a verdict, such as that of `status`, names its problems only in this column.
        let has_error_cell = list_rows(&value).any(|row| find_cell(row, ERROR).is_some());

        let state = if has_only_unreachable_members(&value) || (is_error && is_unreachable) {
            ClusterState::Unreachable
        } else if is_error {
            ClusterState::Error
        } else if level == Some(ResultLevel::Warning) || has_error_cell {
            ClusterState::Warning
        } else {
            ClusterState::Fine
        };

        ClusterResult { name: name.to_owned(), state, value, failure: None }
    }

    /// Returns the result of a cluster whose call did not start.
    pub(crate) fn for_skipped(name: &str) -> Self {
        ClusterResult { name: name.to_owned(), state: ClusterState::Skipped, value: Value::Null, failure: None }
    }
}

fn has_only_unreachable_members(value: &Value) -> bool {
    let is_unreachable = |row: &Record| row.get("reachable") == Some(&Value::Bool(false));
    list_rows(value).next().is_some() && list_rows(value).all(is_unreachable)
}

/// Returns the rows of a table, or the only one of a record.
fn list_rows(value: &Value) -> impl Iterator<Item = &Record> {
    value.as_list().unwrap_or(std::slice::from_ref(value)).iter().filter_map(Value::as_record)
}

fn find_cell<'r>(row: &'r Record, name: &str) -> Option<&'r Value> {
    row.get(name).filter(|cell| **cell != Value::Null)
}

fn find_text(row: &Record, name: &str) -> Option<String> {
    row.get(name)?.as_text().map(str::to_owned)
}

/// Returns the shape of the result, for one or multiple clusters.
pub fn choose_shape(entry: &CatalogueEntry, is_multi_cluster: bool) -> ReportShape {
    // A shape needs static columns, so those of each operation are built and leaked once.
    static BUILT: Mutex<BTreeMap<&str, &[Column]>> = Mutex::new(BTreeMap::new());

    if !is_multi_cluster || entry.spec.multi_cluster.is_none() {
        return entry.shape;
    }

    let mut built = BUILT.lock();
    ReportShape::Table(built.entry(entry.spec.name).or_insert_with(|| build_columns(entry.shape.columns()).leak()))
}

/// Puts the name and state of the cluster before an operation's own columns, and its error after them.
fn build_columns(own: &[Column]) -> Vec<Column> {
    let (mut columns, error_columns): (Vec<Column>, Vec<Column>) =
        ClusterColumns::COLUMNS.iter().partition(|column| !column.optional);

    // The row of a cluster without a result has null in these.
    for column in own.iter().filter(|column| column.name != CLUSTER) {
        columns.push(Column { optional: true, ..*column });
    }

    for added in error_columns {
        if own.iter().all(|column| column.name != added.name) {
            columns.push(added);
        }
    }
    columns
}

/// Joins the results to one table. Every cluster has at least one row.
pub(crate) fn join_clusters(entry: &CatalogueEntry, results: &[ClusterResult]) -> Value {
    let columns = choose_shape(entry, true).columns();
    let empty = Record::new();

    let mut rows = Vec::new();
    for ClusterResult { name, state, value, failure } in results {
        let mut own_rows: Vec<_> = list_rows(value).collect();
        if own_rows.is_empty() {
            own_rows.push(&empty);
        }

        for own in own_rows {
            let fill = |column: &Column| match (column.name, failure) {
                (CLUSTER, _) => name.as_str().into(),
                (STATE, _) => state.word().into(),
                (ERROR, Some(failure)) => Value::Message(failure.message.clone()),
                (ERROR_CODE, Some(failure)) => failure.code.as_str().into(),
                (name, _) => own.get(name).cloned().unwrap_or_default(),
            };
            rows.push(Value::Record(columns.iter().map(|column| (column.name, fill(column))).collect()));
        }
    }
    Value::List(rows)
}

/// Splits a table into the results of its clusters, in the order of their names.
pub fn split_clusters(entry: &CatalogueEntry, table: &Value) -> Vec<ClusterResult> {
    let mut groups: BTreeMap<String, Vec<&Record>> = BTreeMap::new();
    for row in list_rows(table) {
        groups.entry(find_text(row, CLUSTER).unwrap_or_default()).or_default().push(row);
    }

    groups.into_iter().filter_map(|(name, rows)| restore_result(entry, name, &rows)).collect()
}

fn restore_result(entry: &CatalogueEntry, name: String, rows: &[&Record]) -> Option<ClusterResult> {
    let first = rows.first()?;
    let state = *ClusterState::ALL.iter().find(|state| first.get(STATE) == Some(&state.word().into()))?;
    let failure = find_text(first, ERROR_CODE)
        .map(|code| ClusterFailure { code, message: find_text(first, ERROR).unwrap_or_default() });

    let mut own = rows.iter().filter_map(|row| restore_row(entry, row));
    let value = match entry.shape {
        ReportShape::Table(_) if failure.is_none() && state != ClusterState::Skipped => Value::List(own.collect()),
        _ => own.next().unwrap_or_default(),
    };
    Some(ClusterResult { name, state, value, failure })
}

/// Returns a row in the operation's own columns, unless it only stands for its cluster.
fn restore_row(entry: &CatalogueEntry, row: &Record) -> Option<Value> {
    let mut cells = Vec::new();
    for column in entry.shape.columns() {
        if let Some(cell) = row.get(column.name) {
            cells.push((column.name, cell.clone()));
        }
    }
    let own: Record = cells.into_iter().collect();

    // An operation may have columns of these names too, which `join_clusters` has overwritten.
    let has_failed = find_cell(row, ERROR_CODE).is_some();
    let overwritten: &[&str] = if has_failed { &[CLUSTER, ERROR] } else { &[CLUSTER] };
    let is_own = |name: &str| !overwritten.contains(&name);
    let has_content = own.iter().any(|(name, cell)| is_own(name) && *cell != Value::Null);
    if has_content { Some(Value::Record(own)) } else { None }
}

/// Returns true if the call failed for one of the clusters in a table.
pub fn has_failure(table: &Value) -> bool {
    list_rows(table).any(|row| find_cell(row, ERROR_CODE).is_some())
}

/// Returns a message and a code for a row of multiple clusters, unless its cluster is fine.
pub fn describe_cluster_row(row: &Value) -> Option<(String, String)> {
    let find_first = |names: &[&str]| names.iter().find_map(|name| find_text(row.as_record()?, name));
    let state = find_first(&[STATE]).filter(|state| state != ClusterState::Fine.word())?;

    let cause = find_first(&[ERROR, "message", "reason", "summary", "verdict", STATE])?;
    Some((format!("{}: {cause}", find_first(&[CLUSTER])?), find_first(&[ERROR_CODE, "code"]).unwrap_or(state)))
}

/// Counts the clusters by their state: "41 clusters: 38 fine, 2 warnings, 1 unreachable".
pub fn summarize_clusters(results: &[ClusterResult]) -> String {
    let mut counts = Vec::new();
    for state in ClusterState::ALL {
        let count = results.iter().filter(|result| result.state == *state).count();
        if count > 0 {
            let is_plural = count > 1 && matches!(state, ClusterState::Warning | ClusterState::Error);
            counts.push(format!("{count} {state}{}", if is_plural { "s" } else { "" }));
        }
    }

    format!("{} cluster{}: {}", results.len(), if results.len() == 1 { "" } else { "s" }, counts.join(", "))
}

/// Returns the columns of the rows of a table inside a result.
fn find_inner_columns(column: &Column) -> Option<&'static [Column]> {
    match column.kind {
        Kind::List(&Kind::Record(inner)) => Some(inner),
        _ => None,
    }
}

pub(crate) fn has_verdict(columns: &[Column]) -> bool {
    columns.iter().any(|column| column.role == ColumnRole::Verdict)
}
