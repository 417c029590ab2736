//! Results for monitoring systems: the text format of Prometheus, and the line and exit code of a Nagios plugin.
//!
//! An operation may send a [`ClusterReading`]. For the others, the findings are the rows with a bad verdict.

use std::collections::BTreeMap;
use std::fmt::Write;

use etcdsh_base::args::{Column, ColumnRole};
use etcdsh_base::codes;
use etcdsh_base::reading::{ClusterReading, ReadingFinding, ReadingGauge};
use etcdsh_base::result_level::ResultLevel;
use etcdsh_base::severity::Severity;
use etcdsh_base::units::{UtcTimestamp, escape_line};
use etcdsh_base::value::{Record, Value};
use etcdsh_observe::call::operation::CatalogueEntry;
use etcdsh_observe::unreachable_cluster::NO_RESPONSE_CODES;
use itertools::Itertools;

use crate::output::multi_cluster::{ClusterResult, ClusterState, split_clusters};

/// The name of a cluster whose settings name neither a profile nor an endpoint.
pub const UNNAMED_CLUSTER: &str = "default";
/// The number of problems in the line for Nagios, and the characters of each. NRPE cuts lines at 1,024 bytes.
const SHOWN_PROBLEMS: usize = 3;
const PROBLEM_LENGTH: usize = 200;

/// The state of a Nagios check, from good to bad.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum NagiosState {
    Ok,
    Warning,
    /// The check itself has failed.
    Unknown,
    Critical,
}

impl NagiosState {
    pub fn exit_code(self) -> i32 {
        match self {
            NagiosState::Ok => 0,
            NagiosState::Warning => 1,
            NagiosState::Critical => 2,
            NagiosState::Unknown => 3,
        }
    }

    /// Returns the line of a check. A pipe character would start the performance data.
    pub fn format_line(self, text: &str) -> String {
        format!("ETCD {} - {}", format!("{self:?}").to_uppercase(), escape_line(text).replace('|', "/"))
    }
}

/// The outcome of a call on one cluster.
struct ClusterOutcome {
    reading: ClusterReading,
    /// The code and message of its error.
    failure: Option<(String, String)>,
}

/// Something that is wrong, in the terms of Nagios.
struct NagiosProblem {
    state: NagiosState,
    /// A failure has no level, because no threshold may hide it.
    level: Option<ResultLevel>,
    text: String,
}

impl NagiosProblem {
    fn reaches(&self, lowest: Option<ResultLevel>) -> bool {
        let Some(level) = self.level else { return true };
        lowest.is_some_and(|lowest| level >= lowest)
    }
}

/// The outcomes of a call on one or more clusters.
pub struct MonitorReport {
    entry: &'static CatalogueEntry,
    now: UtcTimestamp,
    readings: Vec<ClusterReading>,
    outcomes: Vec<ClusterOutcome>,
}

impl MonitorReport {
    /// Begins a report with the readings that the call has sent.
    pub fn new(entry: &'static CatalogueEntry, readings: Vec<ClusterReading>, now: UtcTimestamp) -> Self {
        MonitorReport { entry, now, readings, outcomes: Vec::new() }
    }

    pub fn add_result(&mut self, cluster: &str, result: &Value) {
        let sent = self.readings.iter().position(|reading| reading.cluster == cluster);
        let reading = if let Some(at) = sent {
            self.readings.swap_remove(at)
        } else {
            let rows = result.as_list().unwrap_or(std::slice::from_ref(result)).iter().filter_map(Value::as_record);
            let findings = rows.filter_map(|row| assess_row(self.entry.shape.columns(), row)).collect();
            ClusterReading { cluster: cluster.to_owned(), findings, ..ClusterReading::default() }
        };
        self.outcomes.push(ClusterOutcome { reading, failure: None });
    }

    /// Adds the result of a call on multiple clusters.
    pub fn add_clusters(&mut self, table: &Value) {
        for ClusterResult { name, state, value, failure } in split_clusters(self.entry, table) {
            match failure {
                Some(failure) => self.add_failure(&name, &failure.code, &failure.message),
                None if state == ClusterState::Skipped => {
                    self.add_failure(&name, state.word(), "the cluster was skipped")
                }
                None => self.add_result(&name, &value),
            }
        }
    }

    pub fn add_failure(&mut self, cluster: &str, code: &str, message: &str) {
        let reading = ClusterReading { cluster: cluster.to_owned(), ..ClusterReading::default() };
        self.outcomes.push(ClusterOutcome { reading, failure: Some((code.to_owned(), message.to_owned())) });
    }

    /// Returns the text for Prometheus. Its series name the operation, so that the files of several operations can
    /// share a directory.
    pub fn format_prometheus(&self) -> String {
        let mut families: BTreeMap<(&str, &str), BTreeMap<String, i64>> = BTreeMap::new();
        for outcome in &self.outcomes {
            for gauge in outcome.list_gauges(self.now) {
                let shared = [("cluster", outcome.reading.cluster.as_str()), ("operation", self.entry.spec.name)];
                let labels = shared.into_iter().chain(gauge.labels.iter().map(|(name, value)| (*name, value.as_str())));
                let series = labels.map(|(name, value)| format!("{name}=\"{}\"", escape_label(value))).join(",");
                // node_exporter refuses a series that occurs twice.
                families.entry((gauge.name, gauge.help)).or_default().entry(series).or_insert(gauge.value);
            }
        }

        let mut text = String::new();
        for ((name, help), series) in families {
            let _ = writeln!(text, "# HELP etcdsh_{name} {help}\n# TYPE etcdsh_{name} gauge");
            text.extend(series.iter().map(|(labels, value)| format!("etcdsh_{name}{{{labels}}} {value}\n")));
        }
        text
    }

    /// Returns the state and the line for Nagios. Findings below `lowest` leave the state as it is; without it, all do.
    pub fn format_nagios(&self, lowest: Option<ResultLevel>) -> (NagiosState, String) {
        let mut problems: Vec<_> = self.outcomes.iter().flat_map(ClusterOutcome::list_problems).collect();
        problems.sort_by_key(|problem| std::cmp::Reverse(problem.state));
        let counted = problems.iter().filter(|problem| problem.reaches(lowest));
        let state = counted.map(|problem| problem.state).max().unwrap_or(NagiosState::Ok);

        let shown = problems.iter().take(SHOWN_PROBLEMS);
        let mut parts: Vec<String> = shown.map(|problem| problem.text.chars().take(PROBLEM_LENGTH).collect()).collect();
        if problems.len() > SHOWN_PROBLEMS {
            parts.push(format!("{} more", problems.len() - SHOWN_PROBLEMS));
        }

        let warnings = problems.iter().filter(|problem| problem.state == NagiosState::Warning).count();
        let mut perf_data = vec![format!("errors={}", problems.len() - warnings), format!("warnings={warnings}")];
        if let [ClusterOutcome { reading, .. }] = self.outcomes.as_slice() {
            if parts.is_empty() {
                let reason = reading.skip.as_ref().map_or("no problems found", |skip| &skip.reason);
                parts.push(format!("{}: {reason}", reading.cluster));
            }
            perf_data.extend(list_perf_data(&reading.gauges, self.now));
        } else {
            let all = self.outcomes.len();
            let fine = self.outcomes.iter().filter(|outcome| outcome.list_problems().is_empty()).count();
            parts.insert(0, format!("{fine} of {all} clusters are fine"));
            perf_data.extend([format!("clusters={all}"), format!("fine={fine}")]);
        }

        (state, format!("{} | {}\n", state.format_line(&parts.join("; ")), perf_data.join(" ")))
    }
}

impl ClusterOutcome {
    fn list_gauges(&self, now: UtcTimestamp) -> Vec<ReadingGauge> {
        let ClusterReading { findings, gauges, skip, .. } = &self.reading;
        let mut all = gauges.clone();
        if skip.is_some() {
            let help = "Time of the last run that was skipped because another run was in progress.";
            all.push(ReadingGauge::from_time("last_skip_timestamp_seconds", help, Some(now)));
        }

        // A skipped run must not hide that the other one hangs.
        let last_run = match skip {
            Some(skip) => skip.last_run,
            None => Some(now),
        };
        if let Some(time) = last_run {
            all.push(ReadingGauge::from_time(
                "last_run_timestamp_seconds",
                "Time at which the last run ended.",
                Some(time),
            ));
            let help = "1 if the last run produced a result, and 0 if it failed.";
            all.push(ReadingGauge::new("last_run_success", help, self.failure.is_none()));
        }

        if self.failure.is_some() {
            return all;
        }
        for severity in [Severity::Error, Severity::Warning] {
            let found = findings.iter().filter(|finding| finding.severity == severity);
            let number = ReadingGauge::new("findings", "Number of findings.", found.clone().count());
            all.push(number.with_label("severity", severity.word()));
            all.extend(found.map(|finding| {
                ReadingGauge::new("finding", "1 for each error and warning.", 1)
                    .with_label("member", finding.member.clone().unwrap_or_default())
                    .with_label("code", &finding.code)
                    .with_label("severity", severity.word())
            }));
        }
        all
    }

    fn list_problems(&self) -> Vec<NagiosProblem> {
        let cluster = &self.reading.cluster;
        if let Some((code, message)) = &self.failure {
            let state =
                if NO_RESPONSE_CODES.contains(&code.as_str()) { NagiosState::Critical } else { NagiosState::Unknown };
            return vec![NagiosProblem { state, level: None, text: format!("{cluster}: {message}") }];
        }
        if self.reading.skip.is_some() {
            return Vec::new();
        }

        let mut problems = Vec::new();
        for ReadingFinding { severity, code, member, message } in &self.reading.findings {
            let member = member.as_ref().map(|member| format!(" {member}")).unwrap_or_default();
            let text = format!("{cluster}{member}: {code}: {message}").trim_end_matches([':', ' ']).to_owned();
            problems.push(if *severity == Severity::Error {
                NagiosProblem { state: NagiosState::Critical, level: Some(ResultLevel::Error), text }
            } else {
                NagiosProblem { state: NagiosState::Warning, level: Some(ResultLevel::Warning), text }
            });
        }
        problems
    }
}

/// Turns a row with a bad verdict into a finding.
fn assess_row(columns: &[Column], row: &Record) -> Option<ReadingFinding> {
    let verdicts = columns.iter().filter(|column| column.role == ColumnRole::Verdict);
    let worst = verdicts.filter_map(|column| ResultLevel::of_cell(column, row.get(column.name)?)).max()?;
    if worst == ResultLevel::Good {
        return None;
    }

    let find_text = |names: &[&str]| names.iter().find_map(|name| Some(row.get(name)?.as_text()?.to_owned()));
    Some(ReadingFinding {
        severity: if worst == ResultLevel::Error { Severity::Error } else { Severity::Warning },
        code: find_text(&["code", "verdict"]).unwrap_or_else(|| codes::NOT_OK.to_owned()),
        member: find_text(&["member", "name"]),
        message: find_text(&["message", "error", "reason", "summary"]).unwrap_or_default(),
    })
}

/// Returns the gauges as performance data. Nagios calls the check itself, so it gets ages in place of times.
fn list_perf_data(gauges: &[ReadingGauge], now: UtcTimestamp) -> Vec<String> {
    let now = now.0 / 1_000_000_000;
    let mut lowest: BTreeMap<(String, &str), i64> = BTreeMap::new();
    let mut keep_lowest = |name: String, unit: &'static str, value: i64| {
        lowest.entry((name, unit)).and_modify(|known| *known = value.min(*known)).or_insert(value);
    };

    for ReadingGauge { name, value, .. } in gauges {
        if let Some(stem) = name.strip_suffix("_last_success_timestamp_seconds") {
            if *value > 0 {
                keep_lowest(format!("{stem}_age"), "s", now - value);
            }
        } else if let Some(stem) = name.strip_suffix("_expiry_timestamp_seconds") {
            keep_lowest(format!("{stem}_left"), "s", value - now);
        } else if !name.ends_with("_timestamp_seconds") {
            keep_lowest((*name).to_owned(), "", *value);
        }
    }

    lowest.into_iter().map(|((name, unit), value)| format!("{name}={value}{unit}")).collect()
}

fn escape_label(value: &str) -> String {
    escape_line(value).replace('\\', "\\\\").replace('"', "\\\"")
}

/// Returns whether a result has something in its column `news`; none if it has no such column. Its entries are reported
/// only once.
pub fn has_news(result: &Value) -> Option<bool> {
    match result {
        Value::List(rows) => rows.iter().filter_map(has_news).max(),
        Value::Record(row) => {
            row.get("news").map(|news| *news != Value::Null && news.as_list().is_none_or(|news| !news.is_empty()))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use etcdsh_base::reading::SkippedRun;

    use super::*;

    const NOW: UtcTimestamp = UtcTimestamp(2_000_000_000_000);

    fn build_report(readings: Vec<ClusterReading>) -> MonitorReport {
        let names: Vec<_> = readings.iter().map(|reading| reading.cluster.clone()).collect();
        let mut report = MonitorReport::new(crate::catalogue::find_entry("doctor").unwrap(), readings, NOW);
        names.iter().for_each(|name| report.add_result(name, &Value::Null));
        report
    }

    fn build_reading(cluster: &str, errors: &[bool]) -> ClusterReading {
        let finding = |is_error: &bool| ReadingFinding {
            severity: if *is_error { Severity::Error } else { Severity::Warning },
            code: "disk_slow".to_owned(),
            member: Some("a\"} 1\n\\".to_owned()),
            message: "a|b\nc".to_owned(),
        };
        let findings = errors.iter().map(finding).collect();
        ClusterReading { cluster: cluster.to_owned(), findings, ..ClusterReading::default() }
    }

    #[test]
    fn labels_are_escaped_and_no_series_occurs_twice() {
        let report = build_report(vec![build_reading("prod", &[true, true])]);
        let text = report.format_prometheus();
        let series: Vec<_> = text.lines().filter(|line| line.starts_with("etcdsh_finding{")).collect();
        assert_eq!(series.len(), 1, "{text}");
        assert!(series[0].contains(r#"member="a\"} 1\\n\\",code="disk_slow""#), "{text}");
        let (_, line) = report.format_nagios(Some(ResultLevel::Warning));
        assert_eq!((line.lines().count(), line.matches('|').count()), (1, 1), "{line}");
    }

    #[test]
    fn worst_cluster_decides_the_state() {
        let exit_code = |errors: &[bool], failure: Option<&str>, lowest| {
            let mut report = build_report(vec![build_reading("a", &[]), build_reading("b", errors)]);
            failure.iter().for_each(|code| report.add_failure("c", code, "it failed"));
            report.format_nagios(lowest).0.exit_code()
        };
        let all = Some(ResultLevel::Warning);
        assert_eq!(
            [exit_code(&[], None, all), exit_code(&[false], None, all), exit_code(&[false, true], None, all)],
            [0, 1, 2]
        );
        assert_eq!(
            [exit_code(&[false], Some("invalid_config"), all), exit_code(&[true], Some("invalid_config"), all)],
            [3, 2]
        );
        assert_eq!([exit_code(&[false], None, Some(ResultLevel::Error)), exit_code(&[true], None, None)], [0, 0]);
        assert_eq!(exit_code(&[], Some("unreachable"), None), 2);
    }

    #[test]
    fn skipped_run_does_not_count_as_a_run() {
        let find_time = |last_run| {
            let skip = Some(SkippedRun { reason: "busy".to_owned(), last_run });
            let report = build_report(vec![ClusterReading { skip, ..build_reading("a", &[true]) }]);
            assert_eq!(report.format_nagios(Some(ResultLevel::Warning)).0, NagiosState::Ok);
            let text = report.format_prometheus();
            let line = text.lines().find(|line| line.starts_with("etcdsh_last_run_timestamp_seconds"));
            line.map(|line| line.rsplit(' ').next().unwrap().to_owned())
        };
        assert_eq!([find_time(None), find_time(Some(UtcTimestamp(7_000_000_000)))], [None, Some("7".to_owned())]);
    }
}
