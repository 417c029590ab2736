//! The operation `doctor`. It gathers facts about all members at once, and evaluates them with pure functions.

use std::cmp::Reverse;

use etcdsh_backup::status::read_backup_facts;
use etcdsh_backup::{BackupLocation, recorded};
use etcdsh_base::codes;
use etcdsh_base::endpoint::Endpoint;
use etcdsh_base::id::UNKNOWN_CLUSTER;
use etcdsh_base::reading::{ClusterReading, ReadingFinding, ReadingGauge};
use etcdsh_base::severity::Severity;
use etcdsh_client::profile::{DefaultLimit, Profile};
use etcdsh_client::rpc::CertificateFacts;
use etcdsh_observe::diagnosis::checks::upgrade::list_upgrade_obstacles;
use etcdsh_observe::diagnosis::facts::certificates::gather_tls_files;
use etcdsh_observe::diagnosis::facts::{self, BackupFacts, ClusterFacts, SampleFocus};
use etcdsh_observe::diagnosis::finding::{ClusterFinding, build_rows};
use etcdsh_observe::diagnosis::{DoctorRow, FindingCode, checks, samples};
use etcdsh_observe::replay::{Recording, Replay};
use etcdsh_observe::revision_samples::record_revision;
use etcdsh_observe::slow_or_down::is_only_slow;
use etcdsh_observe::state::evidence::is_tls_failure;
use etcdsh_observe::unreachable_cluster::{is_no_response, list_missing_containers, suggest_replicas};
use tokio::time::timeout;

use crate::ops::change::running::{find_change_on_hosts, show_running_change};
use crate::ops::change::unfinished::put_unfinished_first;
use crate::ops::prelude::*;
use crate::ops::saved_log::diagnose_logs;
use crate::ops::space::analyze_space;
use crate::ops::verdicts::{add_profile_step, explain_findings};

args! {
    pub struct Args() {
        /// Codes of the findings to omit.
        ignore: Vec<FindingCode>,
        /// Time between the two samples of each member. A longer time also detects slow disks on clusters with few
        /// writes.
        sample: ElapsedTime = "4s",
        /// Backup location to check; by default the profile's `backups` setting.
        backups: Option<PathBuf>,
        /// Also show advice about etcd's default settings, which applies to nearly every cluster.
        all: bool,
        /// Diagnose these saved logs instead of a cluster. They may be compressed with gzip.
        log: Option<Vec<PathBuf>>,
    }
}

pub(crate) struct DoctorOperation;

/// Timeouts of the first sample. They keep a hanging member from costing more than the time between the samples.
const CALL_TIMEOUT: DefaultLimit = DefaultLimit::from_secs(3);
const CONNECT_TIMEOUT: DefaultLimit = DefaultLimit::from_secs(2);
/// The timeout for an overloaded cluster. `top` expects one, and `doctor` begins again with it if it meets one.
const LOAD_CALL_TIMEOUT: DefaultLimit = DefaultLimit::from_secs(10);
/// Time for reading the current keys of a database near its quota, to tell them from old revisions.
const KEY_SCAN_TIMEOUT: DefaultLimit = DefaultLimit::from_secs(1);
/// Shortest and longest time between the samples.
const SAMPLE_LIMITS: [i64; 2] = [500_000_000, 3_600_000_000_000];

impl Operation for DoctorOperation {
    const SPEC: OperationSpec = OperationSpec {
        name: "doctor",
        summary: "Check the cluster for current and upcoming problems.",
        details: "The command checks health, quorum, revisions, alarms, space, certificates, disks, network, \
                  clocks, versions, settings and backups. The most severe findings are listed first. If the cluster is \
                  slow, the first line names the cause.\n\n\
                  An error means that something is broken now, or will break at the next restart or within a week. A \
                  warning is a risk that needs a decision. Checks that could not be run are listed as not_checked. \
                  That usually includes the members' data, which `hash` compares.\n\n\
                  All members are queried in parallel, and again after the time given by `--sample`. Nothing is \
                  written to the cluster. A few counters are saved on this host, so that the next run can report how \
                  fast the database is growing.\n\n\
                  With `--log`, the command reads saved logs, and needs neither a cluster nor a profile. It says why \
                  etcd has exited, and reports failing peers, elections, slow disks and alarms, each with its file and \
                  time.",
        multi_cluster: on_multiple_clusters(ClusterPace::Concurrent, &["backups"]),
        search: &[
            "check",
            "diagnose",
            "audit",
            "monitor",
            "certificates",
            "expiry",
            "problems",
            "morning",
            "crash",
            "panic",
            "troubleshoot",
            "wrong",
            "why",
            "unstable",
            "elections",
            "leader",
            "changes",
            "flapping",
            "full",
            "clock",
        ],
        target: OperationTarget::Settings(&["log"]),
        read_only_hosts: HostReading::Always,
        value_names: &[("log", "FILE")],
        row_noun: "problems",
        examples: &[
            example!("Check the whole cluster"),
            example!("Ignore known findings", ignore = &["backup_old", "traffic_unencrypted"]),
            example!("Measure the disks for a minute", sample = "1min"),
            example!("Find the cause in saved logs", log = &["etcd1.log", "etcd2.log.gz"]),
        ],
        ..READS
    };
    type Args = Args;
    type Report = Vec<DoctorRow>;

    async fn run(ctx: &CallContext<'_>, Args { ignore, sample, backups, all, log }: Args) -> Result<Vec<DoctorRow>> {
        if let Some(paths) = log {
            if backups.is_some() {
                let help = "pass only one of the two options";
                return Err(BadArgument::invalid("backups", "cannot be combined with `--log`", help).into());
            }
            return diagnose_logs(ctx, &paths, &ignore).await;
        }

        let ClusterExamination { mut findings, facts, mut reading } =
            examine_cluster(ctx, check_sample(sample)?, backups).await?;

        // A certificate cannot be ignored if it prevents all other checks.
        if facts.is_some() || reading.is_unreachable {
            findings.retain(|found| !ignore.contains(&found.code));
        }
        if !all {
            findings.retain(|found| found.code != FindingCode::CORRUPTION_CHECKS_OFF);
        }
        findings.sort_by_key(|found| (Reverse(found.severity), found.code));

        let mut screen = explain_findings(&escape_word(&reading.cluster), facts.as_ref(), &findings, all);
        if let Some(facts) = &facts {
            put_unfinished_first(ctx, &facts.view, &mut screen);
            if let Some(holder) = find_change_on_hosts(ctx, &facts.view).await {
                show_running_change(ctx, &holder, &mut screen);
            }
        }
        let screen = add_profile_step(ctx, facts.as_ref(), screen);
        let next = screen.next.clone();
        ctx.show(screen);
        if let Some(facts) = &facts
            && let Some(times) = facts.backups.find_recovery_window()
        {
            ctx.send_event(&OperationEvent::Summary { message: times.to_string() });
        }

        let name = escape_word(&reading.cluster);
        let members = facts.map_or(0, |facts| facts.members.len());
        reading.findings = findings.iter().filter_map(convert_finding).collect();
        if reading.findings.is_empty() && members > 0 {
            let message = match members {
                1 => format!("no problems found in the only member of {name}"),
                _ => format!("no problems found in the {members} members of {name}"),
            };
            ctx.send_event(&OperationEvent::Summary { message });
        }
        ctx.send_event(&OperationEvent::Reading(reading));

        let mut rows = build_rows(findings, members);
        if let Some(first) = rows.first_mut() {
            first.next = next;
        }
        Ok(rows)
    }
}

/// The results of examining a cluster.
pub(super) struct ClusterExamination {
    pub(super) findings: Vec<ClusterFinding>,
    /// None if no member could be queried.
    pub(super) facts: Option<ClusterFacts>,
    /// The name and the gauges of the cluster, without findings.
    pub(super) reading: ClusterReading,
}

pub(super) async fn examine_cluster(
    ctx: &CallContext<'_>,
    sample: Duration,
    backups: Option<PathBuf>,
) -> Result<ClusterExamination> {
    Box::pin(examine_with_focus(ctx, sample, backups, SampleFocus::Health, CALL_TIMEOUT)).await
}

/// Examines a cluster with its writes, and without its backups. It stores no sample on this host.
pub(super) async fn examine_load(ctx: &CallContext<'_>, sample: Duration) -> Result<ClusterExamination> {
    Box::pin(examine_with_focus(ctx, sample, None, SampleFocus::Load, LOAD_CALL_TIMEOUT)).await
}

/// The large futures below this one are boxed, because each of several clusters has a thread with a stack of its own.
async fn examine_with_focus(
    ctx: &CallContext<'_>,
    sample: Duration,
    backups: Option<PathBuf>,
    focus: SampleFocus,
    timeout: DefaultLimit,
) -> Result<ClusterExamination> {
    if let Some(replay) = ctx.replay() {
        return Box::pin(examine_recording(ctx, replay, backups)).await;
    }

    let mut reading = ClusterReading { cluster: ctx.require_settings()?.display_name(), ..ClusterReading::default() };
    let settings = limit_settings(ctx.require_settings()?, backups.clone(), timeout).await?;
    if let Some(own) = settings.tls.read_own_certificates().first() {
        reading.gauges.extend(describe_certificate("client", "", own));
    }

    let unconnected = ctx;
    let ctx = &match Cluster::new(settings.clone()) {
        Ok(cluster) => ctx.with_cluster(Arc::new(cluster)),
        Err(error) if error.code() != codes::TLS_FILE_EXPIRED => return Err(error),
        Err(error) => {
            let findings = explain_expiry(ctx, &settings, &error).await?;
            return Ok(ClusterExamination { findings, facts: None, reading });
        }
    };
    etcdsh_observe::unreachable_cluster::find_other_members(ctx).await?;

    let location = if focus == SampleFocus::Health { settings.backups.as_deref() } else { None };
    let read_own_backups = async |view: &ClusterView| read_backups(ctx, location, view).await;
    let gathered = etcdsh_change::plan::cluster_facts::gather_facts(ctx, sample, focus, read_own_backups).await;

    let cluster = ctx.require_cluster()?;
    let is_slow = Box::pin(is_only_slow(cluster, &gathered)).await;
    if is_slow && settings.limits.explicit_or(LOAD_CALL_TIMEOUT) > settings.limits.for_request() {
        return Box::pin(examine_with_focus(unconnected, sample, backups, focus, LOAD_CALL_TIMEOUT)).await;
    }

    let findings = match gathered {
        Ok(facts) if !is_slow || facts.view.statuses().next().is_some() => {
            return Box::pin(examine_facts(ctx, facts, focus, reading.cluster)).await;
        }
        Err(error) if !is_no_response(&error) => Box::pin(explain_refusal(ctx, cluster, error)).await?,
        Err(error) if !is_slow => {
            reading.is_unreachable = true;
            vec![Box::pin(explain_silence(ctx, cluster, &error)).await]
        }
        _ => {
            reading.is_unreachable = true;
            vec![checks::diagnose_overload(&settings)]
        }
    };
    Box::pin(examine_failure(ctx, findings, location, reading)).await
}

async fn examine_recording(
    ctx: &CallContext<'_>,
    replay: &Replay,
    backups: Option<PathBuf>,
) -> Result<ClusterExamination> {
    if let Some(directory) = backups {
        recorded::choose_backup_dir(replay, Some(&directory))?;
    }

    let facts = replay.lock().facts.clone();
    Box::pin(examine_facts(ctx, facts, SampleFocus::Health, "the recording".to_owned())).await
}

async fn examine_facts(
    ctx: &CallContext<'_>,
    facts: ClusterFacts,
    focus: SampleFocus,
    cluster: String,
) -> Result<ClusterExamination> {
    let (findings, facts) = match focus {
        SampleFocus::Health => Box::pin(assess_and_record(ctx, facts)).await?,
        SampleFocus::Load => (checks::run_checks(&facts), facts),
    };

    let reading = ClusterReading { cluster, gauges: list_gauges(&facts), ..ClusterReading::default() };
    Ok(ClusterExamination { findings, facts: Some(facts), reading })
}

/// Completes the examination of a cluster of which no member could be queried.
async fn examine_failure(
    ctx: &CallContext<'_>,
    findings: Vec<ClusterFinding>,
    backups: Option<&std::path::Path>,
    mut reading: ClusterReading,
) -> Result<ClusterExamination> {
    let cluster = ctx.require_cluster()?;

    // The backups matter most while the cluster is unreachable.
    if let Some(id) = cluster.profile().cluster_id.or_else(|| Some(cluster.remembered_members()?.cluster_id)) {
        let found = read_backups(ctx, backups, &ClusterView::unconfirmed(id, Vec::new())).await;
        reading.gauges.extend(describe_backups(&found));
    }
    Ok(ClusterExamination { findings, facts: None, reading })
}

/// Returns the findings for a TLS file of this client that has expired.
async fn explain_expiry(ctx: &CallContext<'_>, settings: &Profile, error: &Error) -> Result<Vec<ClusterFinding>> {
    let ctx = ctx.with_cluster(Arc::new(Cluster::new_after_expiry(settings.clone())?));
    Ok(examine_tls_files(&ctx).await.unwrap_or_else(|| vec![explain_expired_file(error)]))
}

/// Returns the findings that explain why the members refuse this client, or else the error.
async fn explain_refusal(ctx: &CallContext<'_>, cluster: &Cluster, error: Error) -> Result<Vec<ClusterFinding>> {
    if is_handshake_failure(&error)
        && let Some(findings) = examine_tls_files(ctx).await
    {
        return Ok(findings);
    }

    let findings = checks::check_endpoints(&facts::read_endpoints(cluster).await);
    if findings.is_empty() { Err(error) } else { Ok(findings) }
}

async fn explain_silence(ctx: &CallContext<'_>, cluster: &Cluster, error: &Error) -> ClusterFinding {
    let mut finding = checks::diagnose_no_response(error, has_queried_all_members(cluster), cluster.profile());
    if let Some(remedy) = suggest_replicas(cluster) {
        finding.remedy = remedy;
    }

    let missing = list_missing_containers(ctx, cluster.profile()).await;
    if let Some(remedy) = missing.first().and_then(Error::help) {
        let causes: Vec<_> = missing.iter().map(Error::to_string).collect();
        finding.message = format!("no member responds: {}", causes.join("; "));
        finding.remedy = remedy;
    }
    finding
}

/// Converts an error or a warning to the format for monitoring systems.
fn convert_finding(found: &ClusterFinding) -> Option<ReadingFinding> {
    if found.severity == Severity::Info {
        return None;
    }

    Some(ReadingFinding {
        severity: found.severity,
        code: found.code.to_string(),
        member: found.member.clone(),
        message: found.message.clone(),
    })
}

/// Lists the metrics for monitoring systems. `docs/reference/monitoring.md` has a row for each.
fn list_gauges(facts: &ClusterFacts) -> Vec<ReadingGauge> {
    let serving = facts.view.members.iter().filter(|member| facts.is_serving(member)).count();
    let mut gauges = vec![
        ReadingGauge::new("members", "Number of members.", facts.members.len()),
        ReadingGauge::new("members_serving", "Number of members that serve requests from this host.", serving),
    ];
    gauges.extend(describe_backups(&facts.backups));

    for (member, known) in facts.each_member() {
        let server = known.client_port.iter().flatten().next();
        for (kind, presented) in [("server", server), ("peer", known.peer_certificates())] {
            if let Some(presented) = presented
                && let Some(leaf) = presented.chain.first()
            {
                gauges.extend(describe_certificate(kind, &member.member.display_name(), leaf));
            }
        }
    }

    if let Some(own) = facts.own_certificates.first() {
        gauges.extend(describe_certificate("client", "", own));
    }
    for authority in checks::list_used_cas(facts) {
        gauges.extend(describe_certificate("authority", "", authority));
    }
    gauges
}

fn describe_certificate(kind: &str, member: &str, certificate: &CertificateFacts) -> [ReadingGauge; 2] {
    let start = Some(certificate.not_before);
    let end = Some(certificate.not_after);
    let times = [
        ReadingGauge::from_time("certificate_start_timestamp_seconds", "Start of a certificate's validity.", start),
        ReadingGauge::from_time("certificate_expiry_timestamp_seconds", "End of a certificate's validity.", end),
    ];
    times.map(|time| {
        time.with_label("kind", kind).with_label("member", member).with_label("subject", &certificate.subject)
    })
}

/// The gauge that tells whether the last attempt to save a backup succeeded.
pub(super) fn describe_backup_result(is_saved: bool) -> ReadingGauge {
    ReadingGauge::new(
        "backup_last_result",
        "1 if the last backup was saved and verified, and 0 if it failed.",
        is_saved,
    )
}

/// The gauge with the time of the newest valid backup.
pub(super) fn describe_backup_time(time: Option<UtcTimestamp>) -> ReadingGauge {
    ReadingGauge::from_time("backup_last_success_timestamp_seconds", "Time of the newest valid backup, or 0.", time)
}

fn describe_backups(backups: &BackupFacts) -> Vec<ReadingGauge> {
    let BackupFacts::Listed { valid, restorable, status, .. } = backups else { return Vec::new() };
    let newest = backups.find_newest_time();
    let is_saved = match status.last_failure {
        // Another host may have saved a backup since the failure.
        Some(failure) => valid.first().is_some_and(|backup| backup.time > failure),
        None => newest.is_some(),
    };
    let mut gauges = vec![describe_backup_time(newest), describe_backup_result(is_saved)];

    if let Some(times) = restorable {
        let (from, to) = times.current_span().unzip();
        // Rounded up to a whole second, so that the time lies within the window.
        let from = from.map(|from| UtcTimestamp(from.0.saturating_add(999_999_999)));
        gauges.extend([
            ReadingGauge::from_time(
                "restorable_from_timestamp_seconds",
                "Start of the recovery window after the last gap, or 0.",
                from,
            ),
            ReadingGauge::from_time("restorable_to_timestamp_seconds", "End of the recovery window, or 0.", to),
            ReadingGauge::new("restorable_gaps", "Number of gaps in the recovery window.", times.list_gaps().len()),
        ]);
    }
    gauges
}

pub(super) fn check_sample(sample: ElapsedTime) -> Result<Duration, BadArgument> {
    let [shortest, longest] = SAMPLE_LIMITS;
    if !(shortest..=longest).contains(&sample.0) {
        return Err(BadArgument::invalid("sample", "is out of range", "use a duration from 500ms to 1hr"));
    }
    Ok(sample.to_duration())
}

/// Returns all findings in a recording that was just made.
pub(super) async fn assess_recording(ctx: &CallContext<'_>, recording: Recording) -> Result<Vec<DoctorRow>> {
    let facts = recording.facts.clone();
    let replay = Replay::new(recording);
    let (findings, facts) = assess_and_record(&ctx.with_replay(&replay), facts).await?;
    Ok(build_rows(findings, facts.members.len()))
}

/// Completes the facts and records a sample for the next run. Returns the findings and the facts.
async fn assess_and_record(
    ctx: &CallContext<'_>,
    mut facts: ClusterFacts,
) -> Result<(Vec<ClusterFinding>, ClusterFacts)> {
    facts.upgrade_obstacles = list_upgrade_obstacles(&facts.view);
    let has_finding = |facts: &ClusterFacts, code| checks::run_checks(facts).iter().any(|found| found.code == code);

    if has_finding(&facts, FindingCode::DB_NEAR_QUOTA)
        && let Ok(space) = timeout(ctx.limits().at_least(KEY_SCAN_TIMEOUT), analyze_space(ctx, &facts.view)).await
    {
        facts.view.inputs.live = space?.and_then(|space| space.current_size);
    }

    // A lower revision would replace the revision sample that shows the loss.
    if ctx.replay().is_none() && !has_finding(&facts, FindingCode::REVISION_LOST) {
        record_revision(ctx.caller_dirs(), facts.newest_view());
    }
    if ctx.replay().is_none() {
        samples::record_doctor_sample(ctx.caller_dirs(), &facts);
    }

    let mut findings = checks::run_checks(&facts);
    findings.extend(checks::report_uncompared_data(&facts));
    Ok((findings, facts))
}

pub(super) async fn read_backups(
    ctx: &CallContext<'_>,
    directory: Option<&std::path::Path>,
    view: &ClusterView,
) -> BackupFacts {
    match directory {
        Some(directory) if view.cluster_id != UNKNOWN_CLUSTER => {
            read_backup_facts(ctx, &BackupLocation::parse(directory), view).await
        }
        _ => BackupFacts::NoLocation,
    }
}

/// Resolves the endpoints, and sets the default timeouts.
async fn limit_settings(profile: &Profile, backups: Option<PathBuf>, timeout: DefaultLimit) -> Result<Profile> {
    let profile = Box::pin(etcdsh_host::prepare_with_hosts(profile.clone().enable_read_only_hosts())).await?;
    Ok(Profile {
        limits: profile.limits.with_defaults(timeout, CONNECT_TIMEOUT),
        backups: backups.or_else(|| profile.backups.clone()),
        ..profile
    })
}

/// etcd ends the handshake without a reason if it cannot load its own certificate.
pub(super) fn is_handshake_failure(error: &Error) -> bool {
    is_tls_failure(error.code()) || error.code() == codes::TLS
}

/// Checks the files on the hosts while TLS keeps this client out. Returns none unless they can explain that.
pub(super) async fn examine_tls_files(ctx: &CallContext<'_>) -> Option<Vec<ClusterFinding>> {
    if !ctx.require_settings().is_ok_and(|settings| settings.hosts.is_some()) {
        return None;
    }

    let facts = Box::pin(gather_tls_files(ctx)).await.ok()?;
    let findings = checks::check_tls(&facts);
    let has_error = findings.iter().any(|found| found.severity == Severity::Error);
    if has_error { Some(findings) } else { None }
}

/// Turns an error about an expired file of the profile into a finding.
fn explain_expired_file(error: &Error) -> ClusterFinding {
    let message = format!("cannot query any member: {}", error.to_single_line());
    if error.argument_name() == Some("cacert") {
        return ClusterFinding::new(
            Severity::Error,
            FindingCode::AUTHORITY_EXPIRING,
            message,
            error.help().unwrap_or_default(),
        );
    }
    ClusterFinding::new(Severity::Error, FindingCode::CLIENT_CERT_EXPIRING, message, checks::RENEW_WITHOUT_HOSTS)
}

/// Returns whether the endpoints are those of the members, and not a load balancer in front of them.
fn has_queried_all_members(cluster: &Cluster) -> bool {
    let is_seed = |url: &String| Endpoint::parse(url, false).is_ok_and(|url| cluster.seed_endpoints().contains(&url));
    let members = cluster.remembered_members().map(|list| list.members).unwrap_or_default();
    cluster.seed_endpoints().len() > 1 || members.iter().flat_map(|member| &member.client_urls).any(is_seed)
}
