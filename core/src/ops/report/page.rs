//! The HTML of a report. The templates escape all markup in the texts that they get.

use etcdsh_base::message::{MessagePart, split_message};
use etcdsh_base::result_level::ResultLevel;
use etcdsh_base::severity::Severity;
use etcdsh_base::units::{ByteSize, ElapsedTime, ShareOfWhole, escape_line, escape_text, format_minutes};
use etcdsh_client::rpc::CertificateFacts;
use etcdsh_observe::call::operation::Operation;
use etcdsh_observe::diagnosis::DoctorRow;
use etcdsh_observe::diagnosis::checks::list_used_cas;
use etcdsh_observe::diagnosis::facts::{ClusterFacts, Fact};
use itertools::Itertools;
use maud::{DOCTYPE, Html, html};

use super::PageContent;
use super::commands::ReportCommands;
use crate::ops::backup::list::BackupRow;
use crate::ops::change::ChangeRunRow;
use crate::ops::snapshot::restore::plan::{RestoreCluster, SnapshotRestorePlan};
use crate::ops::status::{HealthRow, StatusRow};
use crate::ops::usage::UsageRow;

const STYLE: &str = include_str!("page.css");
/// Prevents the browser from loading or running anything, whatever the page contains.
const POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'";
/// The number of prefixes with their own row; `page.css` has a colour for each.
const MAX_PREFIXES: usize = 12;
/// The number of changes, and of backups.
const MAX_ROWS: usize = 10;
/// The number of characters of a prefix that are shown.
const MAX_PREFIX_LENGTH: usize = 120;
const NANOS_PER_DAY: i64 = 86_400_000_000_000;

/// Returns true if a file begins like a report.
pub(super) fn is_own_page(head: &[u8]) -> bool {
    String::from_utf8_lossy(head).contains(&render_generator().into_string())
}

fn render_generator() -> Html {
    html! { meta name="generator" content="etcdsh report"; }
}

/// Returns the page, and the titles of the sections that could not be read.
pub(super) fn render_page(content: &PageContent) -> (String, Vec<String>) {
    let PageContent { name, cluster_id, time, findings, facts, members, prefixes, changes, backups, .. } = content;
    let commands = &content.commands;
    let backup_section = match backups {
        Some(listed) => listed.as_deref().map(|rows| render_backups(rows, content)),
        None => Ok(html! { p.note { "No backup location is configured in the profile." } }),
    };
    let parts = [
        ("Findings", findings.as_deref().map(|rows| render_findings(rows, commands))),
        ("Members", members.as_deref().map(|rows| render_members(rows, commands))),
        ("Space", prefixes.as_deref().map(render_space)),
        ("Growth", facts.as_ref().map(|facts| render_growth(facts, commands))),
        ("Certificates", facts.as_ref().map(render_certificates)),
        ("Changes", changes.as_deref().map(render_changes)),
        ("Backups", backup_section),
    ];

    let (class, state) = describe_state(findings);
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                (render_generator())
                meta http-equiv="Content-Security-Policy" content=(POLICY);
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { "etcd cluster " (name) }
                style { (Html::from_already_escaped_const(STYLE)) }
            }
            body {
                header {
                    h1 { "etcd cluster " (render_name(name)) }
                    p.state.(class) { (state) }
                    @if let Some(cause) = &content.cause { p { (cause) } }
                    p.note {
                        (format_minutes(time.0))
                        @if let Some(id) = cluster_id { " · cluster ID " (id) }
                        " · etcdsh " (env!("CARGO_PKG_VERSION"))
                    }
                }
                @for (title, part) in &parts {
                    section id=(title.to_lowercase()) {
                        h2 { (title) }
                        @match part {
                            Ok(part) => (part),
                            Err(why) => p.unread {
                                strong { "The data for this section could not be read: " }
                                (render_message(why, commands))
                            },
                        }
                    }
                }
            }
        }
    };

    let unread = parts.iter().filter(|(_, part)| part.is_err()).map(|(title, _)| title.to_lowercase());
    // Escapes control and bidirectional characters in all sections at once.
    (escape_text(&page.into_string()) + "\n", unread.collect())
}

/// Returns the class and the words for the state of the cluster.
pub(super) fn describe_state(findings: &Fact<Vec<DoctorRow>>) -> (&'static str, String) {
    let Ok(findings) = findings else { return ("bad", "the cluster could not be checked".to_owned()) };
    let [errors, warnings] = [Severity::Error, Severity::Warning].map(|severity| {
        let count = findings.iter().filter(|finding| finding.severity == severity).count();
        (count > 0).then(|| format!("{count} {severity}{}", if count == 1 { "" } else { "s" }))
    });

    match (errors, warnings) {
        (Some(errors), Some(warnings)) => ("bad", format!("{errors}, {warnings}")),
        (Some(errors), None) => ("bad", errors),
        (None, Some(warnings)) => ("risky", warnings),
        (None, None) => ("good", "no errors or warnings".to_owned()),
    }
}

/// Renders a name so that its direction of writing does not move the text around it.
fn render_name(name: &str) -> Html {
    html! { bdi { (escape_line(name)) } }
}

/// Renders a message of etcdsh, whose commands are in backticks.
fn render_message(text: &str, commands: &ReportCommands) -> Html {
    html! {
        @for part in split_message(text) {
            @match part {
                MessagePart::Prose(prose) => { (prose) },
                MessagePart::Code(line) => { code { (commands.complete(line)) } },
            }
        }
    }
}

fn render_word(word: &str) -> Html {
    let class = match ResultLevel::of_word(word) {
        Some(ResultLevel::Good) => "good",
        Some(ResultLevel::Warning) => "risky",
        Some(ResultLevel::Error) => "bad",
        None => "plain",
    };
    html! { span.word.(class) { (word.replace('_', " ")) } }
}

/// Renders a value that is not broken across lines, or nothing.
fn render_value(value: Option<impl std::fmt::Display>) -> Html {
    html! { @if let Some(value) = value { span.value { (value) } } }
}

/// Renders a table without its empty columns. A narrow screen shows each row as a block, with the titles beside the
/// cells.
fn render_table<const N: usize>(titles: [&str; N], rows: impl Iterator<Item = [Html; N]>) -> Html {
    let rows: Vec<_> = rows.collect();
    let is_filled = |cell: &Html| !cell.clone().into_string().is_empty();
    let is_used = |at: usize| rows.iter().any(|row| row.get(at).is_some_and(is_filled));
    html! {
        table {
            thead {
                tr {
                    @for (at, title) in titles.iter().enumerate() {
                        @if is_used(at) { th scope="col" { (title) } }
                    }
                }
            }
            tbody {
                @for row in &rows {
                    tr {
                        @for (at, (title, cell)) in titles.iter().zip(row).enumerate() {
                            @if is_used(at) { td data-title=(title) { @if is_filled(cell) { div { (cell) } } } }
                        }
                    }
                }
            }
        }
    }
}

fn render_findings(findings: &[DoctorRow], commands: &ReportCommands) -> Html {
    html! {
        @if findings.is_empty() { p.note { "No problems were found." } }
        @for finding in findings {
            article {
                p {
                    (render_word(finding.severity.word())) " " strong { (finding.code) }
                    @if let Some(member) = &finding.member { " · " (render_name(member)) }
                }
                p { (render_message(&finding.message, commands)) }
                p.note { "Remedy: " (render_message(&finding.remedy, commands)) }
            }
        }
    }
}

fn render_member_name(row: &HealthRow) -> Html {
    render_name(&row.name.clone().unwrap_or_else(|| row.member_id.to_string()))
}

fn describe_quota_usage(status: &StatusRow) -> Option<String> {
    let usage = status.quota_usage?;
    let quota = status.db_quota?;
    Some(format!("{:.0} % of {}", usage.0 * 100.0, quota))
}

fn render_member_row(row: &HealthRow, status: Option<&StatusRow>) -> [Html; 9] {
    [
        render_member_name(row),
        render_word(row.verdict.word()),
        render_value(Some(row.role)),
        render_value(status.and_then(|status| status.version.as_ref())),
        render_value(status.and_then(|status| status.db_size)),
        render_value(status.and_then(|status| status.db_free)),
        render_value(status.and_then(describe_quota_usage)),
        render_value(status.and_then(|status| status.lag)),
        html! { @if let Some(endpoint) = &row.endpoint { (endpoint) } },
    ]
}

fn render_members(members: &[(HealthRow, Option<StatusRow>)], commands: &ReportCommands) -> Html {
    let rows = members.iter().map(|(row, status)| render_member_row(row, status.as_ref()));
    let titles = ["Member", "Health", "Role", "Version", "Database", "Free", "Quota", "Lag", "Endpoint"];
    html! {
        (render_table(titles, rows))
        @for (row, _) in members {
            @if let Some(error) = &row.error {
                p.note { (render_member_name(row)) ": " (render_message(error, commands)) }
            }
        }
    }
}

fn render_prefix(row: &UsageRow) -> Html {
    let Some(prefix) = &row.prefix else { return html! { "other prefixes" } };
    let text = std::str::from_utf8(&prefix.0).map_or_else(|_| prefix.0.escape_ascii().to_string(), str::to_owned);
    let shown: String = text.chars().take(MAX_PREFIX_LENGTH).collect();
    html! {
        @if text.is_empty() { "no prefix" } @else { code { (render_name(&shown)) } }
        @if shown.len() < text.len() { "…" }
    }
}

fn format_change(bytes: i64) -> String {
    format!("{}{}", if bytes > 0 { "+" } else { "" }, ByteSize(bytes))
}

/// The keys, the size and the growth of some prefixes.
struct PrefixSums {
    keys: i64,
    size: i64,
    growth: Option<i64>,
}

fn sum_prefixes(rows: &[UsageRow]) -> PrefixSums {
    PrefixSums {
        keys: rows.iter().map(|row| row.keys).sum(),
        size: rows.iter().map(|row| row.size.0).sum(),
        growth: rows.iter().filter_map(|row| row.growth).map(|growth| growth.0).reduce(i64::saturating_add),
    }
}

fn to_percent(part: i64, whole: i64) -> f64 {
    ShareOfWhole::of(part, whole).map_or(0.0, |share| share.0 * 100.0)
}

/// Returns the label and the sums of each row of the table. The smallest prefixes share a row, if there are several.
fn group_prefixes(prefixes: &[UsageRow]) -> Vec<(Html, PrefixSums)> {
    let shown = if prefixes.len() > MAX_PREFIXES + 1 { MAX_PREFIXES } else { prefixes.len() };
    let (large, small) = prefixes.split_at(shown);
    let mut groups: Vec<_> =
        large.iter().map(|row| (render_prefix(row), sum_prefixes(std::slice::from_ref(row)))).collect();
    if !small.is_empty() {
        groups.push((html! { (small.len()) " others" }, sum_prefixes(small)));
    }
    groups
}

fn render_space(prefixes: &[UsageRow]) -> Html {
    let PrefixSums { keys, size: total, .. } = sum_prefixes(prefixes);
    let groups = group_prefixes(prefixes);

    // Each group has a bar and a row, whose colour is that of the CSS class with its number.
    let mut bars = Vec::new();
    let mut rows = Vec::new();
    let mut start = 0;
    for (number, (label, sums)) in groups.iter().enumerate() {
        let left = format!("{:.2}%", to_percent(start, total));
        let width = format!("{:.2}%", to_percent(sums.size, total));
        bars.push(html! { rect class={ "c" (number) } x=(left) width=(width) height="100%" {} });
        start += sums.size;

        rows.push([
            html! { span class={ "swatch c" (number) } {} (label) },
            render_value(Some(ByteSize(sums.size))),
            render_value(Some(format!("{:.1} %", to_percent(sums.size, total)))),
            render_value(Some(sums.keys)),
            render_value(sums.growth.map(format_change)),
        ]);
    }

    html! {
        p { "Keys: " (keys) ". Total size of their latest revisions: " (ByteSize(total)) "." }
        @if !groups.is_empty() {
            svg.shares role="img" aria-label="The share of each prefix, as in the table below" {
                @for bar in &bars { (bar) }
            }
            (render_table(["Prefix", "Size", "Share", "Keys", "Growth"], rows.into_iter()))
        }
        @if let Some(since) = prefixes.iter().find_map(|row| row.growth_since) {
            p.note { "Growth is measured since " (format_minutes(since.0)) "." }
        }
    }
}

fn render_growth(facts: &ClusterFacts, commands: &ReportCommands) -> Html {
    // Each point is a time, and the largest size in use among the members.
    let mut points: Vec<(i64, i64)> = Vec::new();
    for run in facts.earlier_runs.iter() {
        if let Some(size) = run.members.values().map(|member| member.db_in_use).max() {
            points.push((run.time, size));
        }
    }
    let statuses = facts.view.members.iter().filter_map(|member| member.known_status());
    if let Some(size) = statuses.map(|status| status.db_in_use).max() {
        points.push((facts.now.0, size));
    }

    let [(start, first), .., (end, last)] = points.as_slice() else {
        let note = "No earlier database size is recorded on this host. Each report and each run of `doctor` records \
                    the size, at most once an hour.";
        return html! { p.note { (render_message(note, commands)) } };
    };

    let highest = points.iter().map(|(_, size)| *size).max().unwrap_or_default();
    // The y axis of SVG points down.
    let format_point = |(time, size): &(i64, i64)| {
        format!("{:.2},{:.2}", to_percent(time - start, end - start), 100.0 - to_percent(*size, highest))
    };
    let line = points.iter().map(format_point).join(" ");

    html! {
        p { (describe_growth(*first, *last, ElapsedTime(end - start))) }
        p.note { (ByteSize(highest)) }
        svg.curve role="img" aria-label="The size in use over time" viewBox="0 0 100 100" preserveAspectRatio="none" {
            polygon points={ "0,100 " (line) " 100,100" } {}
            polyline points=(line) {}
        }
        p.note.axis { span { (format_minutes(*start)) } span { (format_minutes(*end)) } }
    }
}

fn describe_growth(first: i64, last: i64, elapsed: ElapsedTime) -> String {
    let from = ByteSize(first).to_string();
    let to = ByteSize(last).to_string();
    let elapsed = elapsed.to_words();
    if from == to {
        return format!("The database size in use is {to}, about the same as {elapsed} earlier.");
    }
    format!("The database size in use changed from {from} to {to} in {elapsed}: {}.", format_change(last - first))
}

/// Lists the certificates with who uses them, in the order in which they expire.
fn list_certificates(facts: &ClusterFacts) -> Vec<(Html, &CertificateFacts)> {
    let mut all: Vec<(Html, &CertificateFacts)> = Vec::new();
    for (member, known) in facts.each_member() {
        let name = render_name(&member.member.display_name());
        let ports = [("client", known.client_port.iter().flatten().next()), ("peer", known.peer_certificates())];
        for (port, presented) in ports {
            if let Some(presented) = presented
                && let Some(leaf) = presented.chain.first()
            {
                all.push((html! { (name) ", " (port) " port" }, leaf));
            }
        }
    }

    if let Some(own) = facts.own_certificates.first() {
        all.push((html! { "this client" }, own));
    }
    for authority in facts.authorities.iter().filter(|authority| list_used_cas(facts).contains(authority)) {
        all.push((html! { "CA" }, authority));
    }
    all.sort_by_key(|(_, certificate)| certificate.not_after);
    all
}

fn render_certificate_row(owner: &Html, certificate: &CertificateFacts, facts: &ClusterFacts) -> [Html; 5] {
    let days_left = if certificate.not_after < facts.now {
        html! { span.word.bad { "expired" } }
    } else {
        render_value(Some(certificate.not_after.0.saturating_sub(facts.now.0) / NANOS_PER_DAY))
    };
    let end = render_value(Some(format_minutes(certificate.not_after.0)));
    [owner.clone(), render_name(&certificate.subject), render_name(&certificate.issuer), end, days_left]
}

fn render_certificates(facts: &ClusterFacts) -> Html {
    let all = list_certificates(facts);
    let rows = all.iter().map(|(owner, certificate)| render_certificate_row(owner, certificate, facts));

    let mut unread = Vec::new();
    for (member, known) in facts.each_member() {
        let has_tls = member.member.client_urls.iter().any(|url| url.starts_with("https"));
        if has_tls && !matches!(known.client_port, Some(Ok(_))) {
            unread.push(render_name(&member.member.display_name()));
        }
    }

    html! {
        @if all.is_empty() && unread.is_empty() { p.note { "No certificates were found." } }
        @if !all.is_empty() {
            (render_table(["Used by", "Subject", "Issuer", "Valid until", "Days left"], rows))
        }
        @for name in unread { p.note { "The certificate on the client port of " (name) " could not be read." } }
    }
}

/// Returns the name under which a change is listed. A restore plan has a journal only if it was carried out on the
/// hosts.
fn name_change(operation: &str) -> &str {
    if operation == SnapshotRestorePlan::SPEC.name { RestoreCluster::SPEC.name } else { operation }
}

fn render_changes(runs: &[ChangeRunRow]) -> Html {
    let render_row = |run: &ChangeRunRow| {
        [
            render_value(Some(format_minutes(run.started.0))),
            render_name(name_change(&run.operation)),
            render_word(run.state.word()),
            render_value(Some(format!("{} of {}", run.done, run.steps))),
            html! { code { (run.id) } },
        ]
    };
    html! {
        p.note { "Changes made to this cluster with etcdsh by this user on this host: " (runs.len()) "." }
        @if !runs.is_empty() {
            (render_table(["Started", "Command", "State", "Steps", "Run"], runs.iter().take(MAX_ROWS).map(render_row)))
        }
    }
}

fn render_backups(backups: &[BackupRow], content: &PageContent) -> Html {
    let commands = &content.commands;
    let now = content.time;
    let hint =
        format!("The files were not read. To check them, run `backup list {} --check`.", content.backup_location);
    let is_valid = |backup: &&BackupRow| backup.verified && backup.error.is_none();
    let valid = || backups.iter().filter(is_valid);

    let render_row = |backup: &BackupRow| {
        let state = match &backup.error {
            Some(error) => html! { span.word.bad { "unusable" } " " (render_message(error, commands)) },
            None if backup.lacks_revisions => html! { span.word.bad { "lacks revisions" } },
            None if backup.verified => html! { span.word.good { "valid when saved" } },
            None => render_word("corrupt"),
        };
        let time = render_value(backup.time.map(|time| format_minutes(time.0)));
        [time, state, render_value(backup.revision), render_value(backup.size), html! { code { (backup.path) } }]
    };

    html! {
        @match valid().find_map(|backup| backup.time) {
            Some(time) => p {
                "Backups that were valid when saved: " (valid().count()) " of " (backups.len()) ". The newest is "
                (ElapsedTime(now.0.saturating_sub(time.0).max(0)).to_words()) " old. " (render_message(&hint, commands))
            },
            None => p { "The backup location has no valid backup of this cluster." },
        }
        @for note in content.backup_notes.iter().rev().take(MAX_ROWS) { p { (render_message(note, commands)) } }
        @if !backups.is_empty() {
            (render_table(["Time", "State", "Revision", "Size", "File"], backups.iter().take(MAX_ROWS).map(render_row)))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_that_look_the_same_are_not_a_change() {
        let describe = |last| describe_growth(3_300_000, last, ElapsedTime(3_600_000_000_000));
        assert_eq!([3_300_000, 3_304_096].map(|last| describe(last).matches("3.3 MB").count()), [1, 1]);
        assert!(describe(5_000_000).contains("from 3.3 MB to 5.0 MB"));
    }

    #[test]
    fn restore_is_not_listed_as_a_plan() {
        assert_eq!(["snapshot restore plan", "defrag"].map(name_change), ["restore cluster", "defrag"]);
    }
}
