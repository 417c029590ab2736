//! `maintain`: scheduled maintenance of a cluster. This file has its rules, its locks and its report.

mod cronjob;
mod install;
mod node_pod;
mod parts;
mod pod_profile;
mod pod_role;
mod pod_storage;
mod problems;
mod set_claim;
mod set_pod;

use etcdsh_base::args::{Args as _, complete_args};
use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_base::codes;
use etcdsh_base::event::StepOutcome;
use etcdsh_base::reading::{ClusterReading, ReadingGauge, SkippedRun};
use etcdsh_base::severity::Severity;
use etcdsh_change::engine::lock::{LocalLock, MaintenanceLock};
use etcdsh_client::profile::{Profile, ProfileError};
use etcdsh_observe::call::spec::MultiCluster;
use etcdsh_observe::diagnosis::FindingCode;
use etcdsh_observe::diagnosis::finding::Finding;
use etcdsh_observe::refusal::RefusalCode;
use etcdsh_observe::replaced_cluster::check_not_replaced;
use etcdsh_observe::snapshot::choose_compression;
use etcdsh_observe::unreachable_cluster::find_other_members;

use super::verdicts::list_problems;
use crate::ops::defrag::rule::Rule;
use crate::ops::doctor::{check_sample, describe_backup_result, describe_backup_time};
use crate::ops::prelude::*;
use parts::MaintenanceRun;
use problems::{MaintenanceState, ProblemRow, ProblemState, StateFile};

args! {
    pub struct Args() {
        /// The backup location: a directory or an s3:// URL. Defaults to `backups` in the profile.
        backups: Option<PathBuf>,
        /// Compress the backups with zstd; by default `compress` of the profile.
        compress: bool,
        /// Show what would be done, without saving, changing or installing anything.
        dry_run: bool,
        /// Check that the command works unattended, then write systemd units and start their timer. The interval and
        /// the retention are settings of the profile, such as `every` and `keep_daily`.
        install: bool,
        /// With `--install`: print a CronJob for kubeadm or a StatefulSet instead of writing systemd units.
        cronjob: bool,
        /// With `--install`: also run `backup follow` as a service, like the `follow` setting.
        follow: bool,
        /// With `--install`: write the metrics of each run to this file, for the textfile collector of node_exporter.
        metrics_file: Option<PathBuf>,
        /// With `--install`: write the units to this directory without starting them.
        units: Option<PathBuf>,
        /// With `--install`: the local user that the units run as. Defaults to the current user.
        run_as: Option<String>,
        /// With `--cronjob`: the container image; by default etcdsh, tagged with the current version.
        image: Option<String>,
        /// With `--cronjob` for a StatefulSet: an existing volume claim for the backups. By default the manifest has a
        /// new one, unless they go to a bucket.
        claim: Option<String>,
        /// With `--cronjob`: an existing service account whose cloud role has access to the bucket.
        service_account: Option<String>,
        /// With `--cronjob`: an AWS role with access to the bucket, for a new service account.
        role_arn: Option<String>,
    }
}

args! {
    /// The `maintain` table of a profile. `docs/reference/monitoring.md` explains it.
    pub struct MaintainRules() {
        every: ElapsedTime = "1h",
        keep_last: Option<i64>,
        keep_within: Option<ElapsedTime>,
        keep_hourly: Option<i64>,
        keep_daily: Option<i64>,
        keep_weekly: Option<i64>,
        keep_monthly: Option<i64>,
        keep_changes: Option<ElapsedTime>,
        base_every: Option<ElapsedTime>,
        defrag: Option<Rule>,
        defrag_allow: Vec<RefusalCode>,
        quota: Option<ByteSize>,
        drill_every: ElapsedTime = "7d",
        etcd: Option<String>,
        ignore: Vec<FindingCode>,
        sample: ElapsedTime = "4s",
        follow: bool,
    }
}

choice! {
    /// The verdict of `maintain`.
    pub enum MaintainVerdict {
        /// No problem is open.
        Done = "done",
        /// Another run is in progress.
        Busy = "busy",
        /// The most severe open problem is a warning.
        Warning = "warning",
        /// At least one open problem is an error.
        Error = "error",
    }
}

record! {
    /// A step of `maintain`.
    pub struct MaintainStep {
        /// The step: backup, doctor, defrag, and one of drill, verify or checksum. An installation lists its checks and
        /// files instead.
        step: String,
        /// The outcome: done, skipped or failed.
        outcome: StepOutcome,
        /// The result, or the reason why the step was skipped.
        #[serde(serialize_with = "etcdsh_base::value::serialize_message")]
        detail: String,
        /// The duration.
        #[role(Detail)]
        took: ElapsedTime,
    }
}

record! {
    /// The result of `maintain`.
    pub struct MaintainReport {
        /// A one-sentence summary of the result.
        #[serde(serialize_with = "etcdsh_base::value::serialize_message")]
        summary: String,
        /// The verdict: done, busy if another run is in progress, or the severity of the worst open problem (warning or
        /// error).
        #[role(Verdict)]
        verdict: MaintainVerdict,
        /// The steps, in the order in which they ran.
        steps: Vec<MaintainStep>,
        /// The problems that are new, worse or resolved since the last run. Each transition is reported once.
        news: Vec<ProblemRow>,
        /// All unresolved problems.
        #[role(Verdict)]
        open: Vec<ProblemRow>,
        /// The warnings from the steps.
        #[serde(serialize_with = "etcdsh_base::value::serialize_message")]
        notes: Vec<String>,
        /// The YAML for Kubernetes, with `--install --cronjob`.
        #[role(Detail)]
        manifest: Option<String>,
        /// True if a backup was saved, a member was defragmented, or units were written; false for a dry run.
        #[role(Detail)]
        changed: bool,
        /// True if this is a dry run that has found something to change.
        #[role(Detail)]
        would_change: bool,
        /// True if no step has failed, or would fail.
        #[role(Detail)]
        ok: bool,
    }
}

pub(crate) struct MaintainOperation;

impl Operation for MaintainOperation {
    const SPEC: OperationSpec = OperationSpec {
        name: "maintain",
        summary: "Back up, check and defragment a cluster on a schedule.",
        details: "Each run saves a backup, runs `doctor`, and defragments the members that match the defrag rule. Once \
                  a week, a run also restores the new backup to a temporary cluster, or only verifies the backup if \
                  etcd is not installed.\n\n\
                  A failed step does not stop the others. Defragmentation is skipped if the cluster is unhealthy or no \
                  new backup was saved.\n\n\
                  The settings are under [profiles.NAME.maintain] in config.toml, as `profile set maintain.keep_daily=7` \
                  writes them. `every` is the interval between \
                  runs, by default an hour. `keep_last`, `keep_within`, `keep_hourly`, `keep_daily`, `keep_weekly` and \
                  `keep_monthly` are the retention rules. The setting defrag is the condition for defragmenting a member, and \
                  `defrag_allow` and `quota` are its options. `drill_every` is the interval between test restores, and \
                  `etcd` the etcd version for test restores. `ignore` and `sample` apply to `doctor`. `follow`, \
                  `keep_changes` and `base_every` configure the continuous backup. Without settings, no backup is \
                  deleted and no member is defragmented.\n\n\
                  A problem is listed in the column `news` when it appears, gets worse or is resolved, and affects the \
                  verdict until it is resolved. If two runs overlap, even on different hosts, one does the work and \
                  the other returns the verdict busy.",
        multi_cluster: Some(MultiCluster {
            pace: ClusterPace::Limited,
            directories: &["backups"],
            single_switch: Some("install"),
        }),
        search: &[
            "cron",
            "cronjob",
            "timer",
            "systemd",
            "schedule",
            "unattended",
            "upkeep",
            "prometheus",
            "maintenance",
            "automatic",
            "nightly",
            "daily",
            "backup",
        ],
        target: OperationTarget::Settings(&[]),
        discovery: DiscoveryUse::Unless("install"),
        examples: &[
            example!("Show what would be done with the profile's settings", dry_run = true),
            example!("Run the maintenance once"),
            example!(
                "Install a systemd timer that also writes Prometheus metrics",
                install = true,
                metrics_file = "/var/lib/node_exporter/etcdsh.prom"
            ),
            example!("Print a CronJob for a kubeadm cluster or a StatefulSet", install = true, cronjob = true),
        ],
        value_names: &[
            ("units", "DIR"),
            ("run_as", "USER"),
            ("claim", "NAME"),
            ("service_account", "NAME"),
            ("role_arn", "ARN"),
        ],
        ..changes(Capability::Maintain)
    };
    const CONDENSE: fn(Value) -> Value = condense_report;
    type Args = Args;
    type Report = MaintainReport;

    fn find_capability(_dirs: &CallerDirs, args: &Record) -> Option<Capability> {
        (args.get("install") == Some(&Value::Bool(true))).then_some(Capability::Exec)
    }

    async fn run(ctx: &CallContext<'_>, args: Args) -> Result<MaintainReport> {
        let profile = ctx.require_settings()?;
        let profile = Profile {
            backups: args.backups.clone().or_else(|| profile.backups.clone()),
            compress: choose_compression(ctx, args.compress),
            ..profile.clone()
        };
        let rules = read_rules(&profile)?;
        install::check_options(&args)?;
        if args.install {
            return Box::pin(install::install_schedule(ctx, &args, profile, &rules)).await;
        }

        let name = profile.display_name();
        let dirs = ctx.caller_dirs();
        let file = StateFile::new(dirs, &name);

        // One lock excludes other runs on this host, and one in the cluster those on other hosts. A dry run takes none.
        let machine_lock = if args.dry_run { None } else { LocalLock::for_maintenance(&dirs.state, &file.lock_name()) };
        if machine_lock.is_none() && !args.dry_run {
            return Ok(skip_run(ctx, &name, &rules, &file, "another run is in progress on this host"));
        }

        let settings = CallContext { settings: Some(Arc::new(profile.clone())), ..ctx.for_part() };
        let mut run = MaintenanceRun::new(&settings, &rules, args.dry_run, file.read_state());
        let cluster = ctx.run_cancellable(connect_cluster(ctx, profile)).await;

        let mut cluster_lock = None;
        if !args.dry_run
            && let Ok((cluster, view)) = &cluster
        {
            if view.accepts_writes() {
                match MaintenanceLock::acquire(&ctx.with_cluster(Arc::clone(cluster)), view).await {
                    Ok(Some(lock)) => cluster_lock = Some(lock),
                    Ok(None) => return Ok(skip_run(ctx, &name, &rules, &file, "another run is in progress")),
                    Err(error) => run.warn_of_missing_lock(&error.to_single_line()),
                }
            } else {
                run.warn_of_missing_lock("the cluster has no quorum");
            }
        }

        let outcome = Box::pin(run.run_parts(cluster)).await;
        if let Some(lock) = cluster_lock {
            lock.release().await;
        }
        outcome?;

        let saved_to = if args.dry_run { None } else { Some(&file) };
        Ok(finish_run(ctx, &name, run, saved_to))
    }

    fn build_screen(report: &MaintainReport, _cluster: &str) -> Option<ResultScreen> {
        if let Some(manifest) = &report.manifest {
            return Some(ResultScreen::default().with_part(ScreenPart::Verbatim(manifest.clone())));
        }

        let steps = report.steps.iter().map(|step| ScreenItem::new(&[&step.step, step.outcome.word()], &step.detail));
        let news = report.news.iter().map(|problem| Finding {
            member: problem.member.clone(),
            ..Finding::new(problem.severity, problem.code.as_str(), &problem.message, &problem.remedy)
        });

        let screen = ResultScreen::from_summary(&report.summary).with_problems(list_problems(news));
        Some(screen.with_items(steps).with_lines(report.notes.clone()))
    }
}

/// Reads and checks the rules of a profile.
pub(super) fn read_rules(profile: &Profile) -> Result<MaintainRules> {
    parse_rules(&profile.maintain).map_err(|source| {
        let place = format!("the maintain table of {}", escape_word(&profile.display_name()));
        ProfileError::InvalidLayer { origin: place, source }.into()
    })
}

fn parse_rules(table: &Record) -> Result<MaintainRules, BadArgument> {
    let completed = complete_args(&[MaintainRules::PARAMS], table.clone(), &|path| path.into())?;
    let rules = MaintainRules::read(completed)?;

    if let Some((name, _)) = rules.list_keep_rules().into_iter().find(|(_, count)| *count < 0) {
        return Err(BadArgument::invalid(name, "is negative", "use 0 or more"));
    }
    if rules.every.to_duration() < Duration::from_secs(60) {
        return Err(BadArgument::invalid("every", "is less than one minute", "use a duration such as \"1h\""));
    }
    for (name, time) in [("keep_changes", rules.keep_changes), ("base_every", rules.base_every)] {
        if time.is_some_and(|time| time.to_duration() < Duration::from_secs(1)) {
            return Err(BadArgument::invalid(name, "is less than one second", "use a duration such as \"1d\""));
        }
    }
    etcdsh_backup::retention::RetentionRules::default().with_period(rules.keep_within)?;
    check_sample(rules.sample)?;
    Ok(rules)
}

impl MaintainRules {
    fn has_keep_rule(&self) -> bool {
        !self.list_keep_rules().is_empty() || self.keep_within.is_some()
    }

    /// Lists the counts for `backup run` that are set.
    fn list_keep_rules(&self) -> Vec<(&'static str, i64)> {
        let all = [
            ("keep_last", self.keep_last),
            ("keep_hourly", self.keep_hourly),
            ("keep_daily", self.keep_daily),
            ("keep_weekly", self.keep_weekly),
            ("keep_monthly", self.keep_monthly),
        ];
        all.into_iter().filter_map(|(name, count)| Some((name, count?))).collect()
    }
}

async fn connect_cluster(ctx: &CallContext<'_>, profile: Profile) -> Result<(Arc<Cluster>, ClusterView)> {
    let profile = etcdsh_host::prepare_with_hosts(profile).await?;
    let cluster = Arc::new(Cluster::new(profile)?);
    // `doctor` reports unreachable endpoints.
    let ctx = &ctx.with_cluster(Arc::clone(&cluster)).with_events(&|_| {});
    find_other_members(ctx).await?;

    let view = observe_members(ctx, ObserveDepth::Reads).await?.require_access()?;
    check_not_replaced(&cluster, &view)?;
    Ok((cluster, view))
}

/// Skips this run because another is in progress. Monitoring gets the findings of the last run on this host.
fn skip_run(
    ctx: &CallContext<'_>,
    name: &str,
    rules: &MaintainRules,
    file: &StateFile,
    reason: &str,
) -> MaintainReport {
    let state = file.read_state().unwrap_or_default();
    let mut reading = build_reading(name, rules, &state, ClusterReading::default());
    if let Some(time) = state.last_backup {
        reading.gauges.push(describe_backup_time(Some(time)));
    }
    reading.skip = Some(SkippedRun { reason: reason.to_owned(), last_run: state.last_run });
    ctx.send_event(&OperationEvent::Reading(reading));

    let summary = format!("{}: {reason}, so this run was skipped", escape_word(name));
    MaintainReport { verdict: MaintainVerdict::Busy, ..MaintainReport::from_steps(summary, Vec::new()) }
}

/// Compares the problems with those of the last run, saves them, and builds the report.
fn finish_run(ctx: &CallContext<'_>, name: &str, run: MaintenanceRun<'_>, file: Option<&StateFile>) -> MaintainReport {
    let MaintenanceRun { rules, steps, notes, found, mut state, reading, changed, would_change, .. } = run;
    let mut news = state.update_problems(&found, UtcTimestamp::now());
    if let Some(file) = file
        && let Err(error) = file.write_state(&state)
    {
        news.extend(state.add_write_failure(&error));
    }
    ctx.send_event(&OperationEvent::Reading(build_reading(name, rules, &state, reading)));

    let verdict = match state.problems.iter().map(|problem| problem.severity).max() {
        Some(Severity::Error) => MaintainVerdict::Error,
        Some(_) => MaintainVerdict::Warning,
        None => MaintainVerdict::Done,
    };
    let dry = if file.is_some() { "" } else { "dry run on " };
    let summary = format!("{dry}{}: {}", escape_word(name), summarize_problems(&state.problems, &news));
    MaintainReport {
        verdict,
        news,
        open: state.problems,
        notes: notes.into_inner(),
        changed,
        would_change,
        ..MaintainReport::from_steps(summary, steps)
    }
}

/// Counts the news, and names the problems that earlier runs have reported.
fn summarize_problems(open: &[ProblemRow], news: &[ProblemRow]) -> String {
    let mut parts = Vec::new();
    if open.is_empty() {
        parts.push("no problems found".to_owned());
    }

    let mut counts = Vec::new();
    for state in [ProblemState::New, ProblemState::Worse, ProblemState::Ended] {
        let count = news.iter().filter(|row| row.state == state).count();
        if count > 0 {
            counts.push(format!("{count} {state}"));
        }
    }
    if !counts.is_empty() {
        parts.push(format!("problems: {}", counts.join(", ")));
    }

    let old: Vec<_> =
        open.iter().filter(|row| row.state == ProblemState::Open).map(ProblemRow::describe_subject).collect();
    if !old.is_empty() {
        parts.push(format!("still open: {}", old.join(", ")));
    }
    parts.join("; ")
}

fn build_reading(
    name: &str,
    rules: &MaintainRules,
    state: &MaintenanceState,
    of_doctor: ClusterReading,
) -> ClusterReading {
    let result = describe_backup_result(!state.problems.iter().any(|problem| problem.code == codes::BACKUP_FAILED));
    let mut gauges: Vec<_> = of_doctor.gauges.into_iter().filter(|gauge| gauge.name != result.name).collect();
    if state.last_run.is_some() {
        gauges.push(result);
    }

    gauges.push(ReadingGauge::new(
        "run_interval_seconds",
        "Time between two runs.",
        rules.every.to_duration().as_secs(),
    ));
    if let Some(verification) = &state.last_proof {
        let help = "Time of the last successful restore drill, or of the check that replaced it.";
        let time = ReadingGauge::from_time("drill_last_success_timestamp_seconds", help, Some(verification.time));
        gauges.push(time.with_label("method", &verification.method));
    }

    let findings = state.problems.iter().map(ProblemRow::to_finding).collect();
    ClusterReading { cluster: name.to_owned(), findings, gauges, skip: None, is_unreachable: of_doctor.is_unreachable }
}

impl MaintainReport {
    fn from_steps(summary: String, steps: Vec<MaintainStep>) -> Self {
        let ok = steps.iter().all(|step| step.outcome != StepOutcome::Failed);
        MaintainReport {
            summary,
            verdict: MaintainVerdict::Done,
            steps,
            news: Vec::new(),
            open: Vec::new(),
            notes: Vec::new(),
            manifest: None,
            changed: false,
            would_change: false,
            ok,
        }
    }
}

impl MaintainStep {
    fn new(step: &str, outcome: StepOutcome, detail: impl Into<String>, start: Instant) -> Self {
        MaintainStep { step: step.to_owned(), outcome, detail: detail.into(), took: start.elapsed().into() }
    }
}

/// Omits what earlier runs have reported from the overview of multiple clusters.
fn condense_report(mut report: Value) -> Value {
    if let Some(record) = report.as_record_mut() {
        record.remove("open");
    }
    report
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_rules_name_the_table_and_a_remedy() {
        for (name, value, expected) in [
            ("keep_dayly", Value::Int(7), "did you mean keep_daily?"),
            ("keep_last", Value::Int(-1), "0 or more"),
            ("every", "5s".into(), "\"1h\""),
            ("drill_every", "weekly".into(), "drill_every"),
            ("defrag", "db_fre > 1MB".into(), "db_free"),
            ("ignore", Value::List(vec!["disk_slo".into()]), "did you mean disk_slow?"),
            ("sample", "1ms".into(), "500ms"),
            ("keep_changes", "0s".into(), "\"1d\""),
            ("base_every", "daily".into(), "base_every"),
        ] {
            let maintain = [(name, value)].into_iter().collect();
            let error =
                read_rules(&Profile { name: Some("prod".to_owned()), maintain, ..Profile::default() }).unwrap_err();
            let text = format!("{} {}", error.to_single_line(), error.help().unwrap_or_default());
            assert_eq!(error.code(), "invalid_config");
            assert!(text.contains("maintain table of prod") && text.contains(expected), "{text}");
        }
    }
}
