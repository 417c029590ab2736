//! The human-readable result for multiple clusters: the summary, one row for each distinct finding with its clusters,
//! and the other results.

use etcdsh_base::args::{Column, ColumnRole, Kind};
use etcdsh_base::report::{ReportShape, Row};
use etcdsh_base::result_level::ResultLevel;
use etcdsh_base::screen::format_count;
use etcdsh_base::units::escape_word;
use etcdsh_base::value::{Record, Value, to_value};
use etcdsh_observe::call::operation::CatalogueEntry;
use itertools::Itertools;

use super::{
    CLUSTER, ClusterColumns, ClusterResult, ClusterState, find_cell, find_inner_columns, has_verdict, list_rows,
    split_clusters, summarize_clusters,
};

etcdsh_base::choice! {
    /// The severity of a finding, the most severe first.
    pub enum FindingState {
        Error = "error",
        Unreachable = "unreachable",
        Failed = "failed",
        Warning = "warning",
        Skipped = "skipped",
        Info = "info",
        Fine = "fine",
    }
}

etcdsh_base::record! {
    /// A finding with all clusters that have it.
    pub struct JoinedFinding {
        /// The name of the cluster, or the number of clusters if there are several.
        cluster: String,
        #[role(Verdict)]
        state: FindingState,
        code: Option<String>,
        /// The members, if there is one cluster.
        member: Option<String>,
        /// Several clusters, each with its members.
        #[serde(serialize_with = "etcdsh_base::value::serialize_message")]
        clusters: Option<String>,
        #[serde(serialize_with = "etcdsh_base::value::serialize_message")]
        message: Option<String>,
        #[serde(serialize_with = "etcdsh_base::value::serialize_message")]
        remedy: Option<String>,
    }
}

etcdsh_base::record! {
    /// The parts of an overview that all operations have.
    pub struct OverviewHead {
        #[serde(serialize_with = "etcdsh_base::value::serialize_message")]
        summary: String,
        #[role(Verdict)]
        findings: Vec<JoinedFinding>,
    }
}

/// A finding in one cluster.
struct SingleFinding<'r> {
    cluster: &'r str,
    state: FindingState,
    code: Option<String>,
    member: Option<&'r str>,
    message: Option<&'r str>,
    remedy: Option<&'r str>,
}

impl SingleFinding<'_> {
    /// Returns what equal findings share. Their messages may differ in numbers, addresses, and the name of the cluster.
    fn build_key(&self) -> (FindingState, Option<String>, String) {
        let words =
            self.message.unwrap_or_default().split(|letter: char| !letter.is_alphanumeric() && !"-_.".contains(letter));
        let is_fixed = |word: &&str| *word != self.cluster && !word.contains(|letter: char| letter.is_ascii_digit());
        let fixed_words = words.map(|word| word.trim_end_matches('.')).filter(is_fixed).join(" ");
        (self.state, self.code.clone(), fixed_words)
    }
}

/// Returns the overview of a table of multiple clusters, and its columns.
pub fn build_overview(entry: &CatalogueEntry, table: &Value) -> (Value, &'static [Column]) {
    let condense = |result: ClusterResult| ClusterResult { value: (entry.condense)(result.value), ..result };
    let results: Vec<_> = split_clusters(entry, table).into_iter().map(condense).collect();

    let findings = results.iter().flat_map(|result| list_findings(entry, result));
    let head = OverviewHead { summary: summarize_clusters(&results), findings: join_findings(findings) };
    let mut overview = to_value(&head).unwrap_or_default();

    if !has_only_findings(entry)
        && let Some(record) = overview.as_record_mut()
    {
        record.insert("results", Value::List(results.iter().flat_map(list_results).collect()));
        return (overview, build_columns_with_results(entry));
    }
    (overview, OverviewHead::COLUMNS)
}

/// The rows of `health` and `doctor` are their findings.
fn has_only_findings(entry: &CatalogueEntry) -> bool {
    matches!(entry.shape, ReportShape::Table(columns) if has_verdict(columns))
}

/// Names each cluster of a table that has failed, or whose result has at least this level, with the cause.
pub(crate) fn describe_problems(entry: &CatalogueEntry, table: &Value, lowest: ResultLevel) -> String {
    let results = split_clusters(entry, table);
    let has_problem = |result: &&ClusterResult| {
        result.failure.is_some() || ResultLevel::of_result(entry.shape.columns(), &result.value) >= Some(lowest)
    };

    let describe = |result: &ClusterResult| format!("{}: {}", escape_word(&result.name), find_cause(entry, result));
    let problems: Vec<_> = results.iter().filter(has_problem).map(describe).collect();
    let clusters = format_count(results.len(), "cluster");
    format!("{} has a problem on {} of {clusters}. {}", entry.spec.name, problems.len(), problems.join(". "))
}

/// Returns the most severe finding of a cluster, or else what its result says of itself.
fn find_cause(entry: &CatalogueEntry, result: &ClusterResult) -> String {
    let findings = list_findings(entry, result).into_iter().filter(|finding| finding.state <= FindingState::Warning);
    let worst = findings.min_by_key(|finding| finding.state).and_then(|finding| {
        let member = finding.member.map(|member| format!("{member}: ")).unwrap_or_default();
        Some(member + finding.message.or(finding.code.as_deref())?)
    });

    let read_own = |name| Some(find_cell(list_rows(&result.value).next()?, name)?.as_text()?.to_owned());
    let cause = worst.or_else(|| ["error", "reason", "summary", "verdict"].into_iter().find_map(read_own));
    cause.as_deref().unwrap_or(result.state.word()).trim_end_matches('.').replace('\n', "; ")
}

fn build_columns_with_results(entry: &CatalogueEntry) -> &'static [Column] {
    let is_flat = |column: &&Column| find_inner_columns(column).is_none() && !matches!(column.kind, Kind::Record(_));
    let own = entry.shape.columns().iter().filter(is_flat).filter(|column| column.name != CLUSTER);

    // Columns are static. An overview leaks a few, once.
    let inner: Vec<Column> = ClusterColumns::COLUMNS.iter().take(1).chain(own).copied().collect();
    let kind = Kind::List(Box::leak(Box::new(Kind::Record(inner.leak()))));
    let column = Column { name: "results", doc: "", kind, optional: false, role: ColumnRole::Verdict };
    [OverviewHead::COLUMNS, &[column]].concat().leak()
}

/// Returns the rows of a cluster for the human-readable table. A cluster without any has an empty one.
fn list_results(result: &ClusterResult) -> Vec<Value> {
    if result.value == Value::Null {
        return Vec::new();
    }

    let mut rows: Vec<Record> = list_rows(&result.value).cloned().collect();
    if rows.is_empty() {
        rows.push(Record::new());
    }

    for row in &mut rows {
        row.insert(CLUSTER, result.name.as_str());
        if let Some(Value::Message(summary)) = row.get_mut("summary") {
            *summary = summary.replace('\n', "; ");
        }
    }
    rows.into_iter().map(Value::Record).collect()
}

fn list_findings<'r>(entry: &CatalogueEntry, result: &'r ClusterResult) -> Vec<SingleFinding<'r>> {
    let has_only_findings = has_only_findings(entry);
    let columns = entry.shape.columns();
    let mut findings = Vec::new();
    if has_only_findings {
        findings.extend(list_rows(&result.value).filter_map(|row| read_finding(result, columns, row)));
    }

    if let Some(record) = result.value.as_record() {
        for column in columns {
            if let Some(inner) = find_inner_columns(column)
                && has_verdict(inner)
                && let Some(table) = record.get(column.name)
            {
                findings.extend(list_rows(table).filter_map(|row| read_finding(result, inner, row)));
            }
        }
    }

    let cluster = result.name.as_str();
    let about_cluster = |state| SingleFinding { cluster, state, code: None, member: None, message: None, remedy: None };
    if let Some(failure) = &result.failure {
        let is_unreachable = result.state == ClusterState::Unreachable;
        let state = if is_unreachable { FindingState::Unreachable } else { FindingState::Failed };
        findings.push(SingleFinding {
            code: Some(failure.code.clone()),
            message: Some(&failure.message),
            ..about_cluster(state)
        });
    } else if result.state == ClusterState::Skipped {
        findings.push(about_cluster(FindingState::Skipped));
    } else if result.state == ClusterState::Fine && has_only_findings {
        findings.push(about_cluster(FindingState::Fine));
    }
    findings
}

/// Reads a row as a finding, unless its verdict is good.
fn read_finding<'r>(result: &'r ClusterResult, columns: &[Column], row: &'r Record) -> Option<SingleFinding<'r>> {
    let find_text = |names: &[&str]| names.iter().find_map(|name| find_cell(row, name)?.as_text());
    let state = match ResultLevel::of_record(columns, row) {
        Some(ResultLevel::Good) => return None,
        Some(ResultLevel::Error) if result.state == ClusterState::Unreachable => FindingState::Unreachable,
        Some(ResultLevel::Error) => FindingState::Error,
        Some(ResultLevel::Warning) => FindingState::Warning,
        None => FindingState::Info,
    };

    // A problem of `maintain` is new, worse or ended.
    let change = find_text(&["state"]).map(|change| format!(" ({change})")).unwrap_or_default();
    Some(SingleFinding {
        cluster: &result.name,
        state,
        code: find_text(&["code", "verdict"]).map(|code| format!("{code}{change}")),
        member: find_text(&["member", "name"]),
        message: find_text(&["message", "error"]),
        remedy: find_text(&["remedy"]).filter(|remedy| !remedy.is_empty()),
    })
}

fn join_findings<'r>(findings: impl Iterator<Item = SingleFinding<'r>>) -> Vec<JoinedFinding> {
    let mut groups: Vec<(_, Vec<SingleFinding<'_>>)> = Vec::new();
    for finding in findings {
        let key = finding.build_key();
        match groups.iter_mut().find(|(known, _)| *known == key) {
            Some((_, equal)) => equal.push(finding),
            None => groups.push((key, vec![finding])),
        }
    }

    groups.sort_by_key(|((state, ..), _)| *state);
    groups.iter().filter_map(|(_, equal)| join_equal(equal)).collect()
}

fn join_equal(equal: &[SingleFinding<'_>]) -> Option<JoinedFinding> {
    let first = equal.first()?;
    let by_cluster: Vec<_> = equal.chunk_by(|one, next| one.cluster == next.cluster).collect();
    let is_alone = by_cluster.len() == 1;

    let example = name_cluster(std::slice::from_ref(first))?;

    Some(JoinedFinding {
        cluster: if is_alone { first.cluster.to_owned() } else { format!("{} clusters", by_cluster.len()) },
        state: first.state,
        code: first.code.clone(),
        member: if is_alone { list_members(equal) } else { None },
        clusters: if is_alone { None } else { Some(by_cluster.into_iter().filter_map(name_cluster).join(", ")) },
        message: choose_text(equal.iter().map(|finding| finding.message), &example),
        remedy: choose_text(equal.iter().map(|finding| finding.remedy), &example),
    })
}

/// Returns the first text. If the others differ, it names its cluster, so that it is not mistaken for that of all.
fn choose_text<'t>(mut texts: impl Iterator<Item = Option<&'t str>>, example: &str) -> Option<String> {
    let text = texts.next().flatten()?;
    let is_shared = texts.all(|other| other == Some(text));
    Some(if is_shared { text.to_owned() } else { format!("for example, {example}: {text}") })
}

fn list_members(findings: &[SingleFinding<'_>]) -> Option<String> {
    let members: Vec<&str> = findings.iter().filter_map(|finding| finding.member).collect();
    if members.is_empty() { None } else { Some(members.join(", ")) }
}

/// Names the one cluster of these findings, with their members.
fn name_cluster(findings: &[SingleFinding<'_>]) -> Option<String> {
    let members = list_members(findings).map(|members| format!(" ({members})")).unwrap_or_default();
    Some(format!("{}{members}", findings.first()?.cluster))
}
