//! The operation `metrics`.

use etcdsh_base::concurrent::join_all;
use etcdsh_observe::diagnosis::facts::metrics_source::read_all_metrics;
use etcdsh_observe::diagnosis::metrics::MemberMetrics;
use etcdsh_observe::members::observe_servers;
use itertools::Itertools;

use super::prelude::*;

args! {
    pub struct Args(
        /// Name of a metric, or else a part of the names, in which * stands for any text.
        pattern: Option<String>,
    ) {
        /// Members whose metrics are read; by default all.
        members: Option<Vec<MemberRef>>,
    }
}

record! {
    /// A sample of a metric.
    pub struct MetricRow {
        /// The member's name.
        member: String,
        /// The name of the metric; empty if the member's metrics were not read.
        name: String,
        /// The value; null if the member's metrics were not read.
        value: Option<f64>,
        /// The labels, by their names.
        labels: Value,
        /// Why the member's metrics were not read; otherwise null.
        #[role(Detail)]
        error: Option<String>,
    }
}

pub(crate) struct MetricsOperation;

impl Operation for MetricsOperation {
    const SPEC: OperationSpec = OperationSpec {
        name: "metrics",
        summary: "Read the Prometheus metrics of the members.",
        details: "The metrics are read where `doctor` reads them: at the metrics URL in the profile, at the \
                  client port, or at the metrics port that the member's host names. No quorum is needed.\n\n\
                  A member whose metrics cannot be read causes a warning, and has one row without a value.",
        search: &["prometheus", "counter", "gauge", "histogram", "scrape", "monitoring"],
        read_only_hosts: HostReading::Always,
        row_noun: "metrics",
        listed_by: &[("pattern", "metrics")],
        examples: &[
            example!("Count the leader changes", pattern = "etcd_server_leader_changes_seen_total"),
            example!("Show the disk syncs of one member", pattern = "wal_fsync", members = &["infra2"]),
        ],
        omitted_by_null: &["pattern"],
        ..READS
    };
    type Args = Args;
    type Report = Vec<MetricRow>;

    async fn run(ctx: &CallContext<'_>, args: Args) -> Result<Vec<MetricRow>> {
        let pattern = args.pattern.unwrap_or_default();
        if let Some(sign) = pattern.chars().find(|sign| !sign.is_ascii_alphanumeric() && !"_:*".contains(*sign)) {
            let problem = format!("has {sign:?}, which is in the name of no metric");
            return Err(BadArgument::invalid("pattern", problem, "use a name or a pattern such as disk*sum").into());
        }

        // A recording has only the metrics that the checks read.
        ctx.require_cluster()?;
        let view = observe_servers(ctx, ObserveDepth::Status).await?;
        let members: Vec<&MemberView> = match &args.members {
            Some(wanted) => wanted.iter().map(|member| view.select_member(member)).try_collect()?,
            None => view.members.iter().collect(),
        };
        let pages = join_all(members.iter().map(|member| read_all_metrics(ctx, member))).await;

        let mut rows = Vec::new();
        for (member, page) in members.iter().zip(pages) {
            let member = member.member.display_name();
            match page {
                Ok(metrics) => rows.extend(select_rows(&member, &metrics, &pattern)),
                Err(error) => {
                    ctx.warn(format!("the metrics of {member} were not read: {error}"));
                    let labels = Value::Record(Record::new());
                    rows.push(MetricRow { member, name: String::new(), value: None, labels, error: Some(error) });
                }
            }
        }

        rows.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(rows)
    }
}

fn select_rows(member: &str, metrics: &MemberMetrics, pattern: &str) -> Vec<MetricRow> {
    let is_name = metrics.names().contains(&pattern);
    let names = metrics.names().filter(|name| if is_name { *name == pattern } else { contains_pattern(name, pattern) });

    let mut rows = Vec::new();
    for name in names {
        for sample in metrics.samples(name) {
            let labels = sample.labels.iter().map(|(label, text)| (label.clone(), Value::from(text.as_str())));
            rows.push(MetricRow {
                member: member.to_owned(),
                name: name.to_owned(),
                value: Some(sample.value),
                labels: Value::Record(labels.collect()),
                error: None,
            });
        }
    }
    rows
}

pub(super) fn contains_pattern(name: &str, pattern: &str) -> bool {
    let mut rest = name;
    for part in pattern.split('*') {
        let Some((_, after)) = rest.split_once(part) else { return false };
        rest = after;
    }
    true
}
