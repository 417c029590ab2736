//! The steps of `maintain`. Each calls another operation and records a failure as a problem, so that the next step
//! still runs.

use std::cell::RefCell;

use etcdsh_backup::attempts::record_attempt;
use etcdsh_base::args::{Args, complete_args};
use etcdsh_base::codes::{self, ErrorCode};
use etcdsh_base::event::StepOutcome::{self, Done, Failed, Skipped};
use etcdsh_base::reading::ClusterReading;
use etcdsh_base::severity::Severity;
use etcdsh_base::units::{format_minutes, quote_argument};
use etcdsh_change::ChangeOperation;
use etcdsh_client::rpc::AlarmKind;
use etcdsh_observe::diagnosis::FindingCode;
use etcdsh_observe::diagnosis::facts::{BackupFacts, ClusterFacts, ValidBackup};
use etcdsh_observe::diagnosis::finding::ClusterFinding;

use super::problems::{BackupVerification, FoundProblems, MaintenanceState};
use super::{MaintainRules, MaintainStep};
use crate::ops::backup::list::BackupList;
use crate::ops::backup::run::{BackupRun, BackupVerdict};
use crate::ops::defrag::DefragOperation;
use crate::ops::doctor::{ClusterExamination, examine_cluster};
use crate::ops::prelude::*;
use crate::ops::snapshot::drill::SnapshotDrill;
use crate::ops::snapshot::verify::SnapshotVerify;

/// Errors that defragmentation either fixes or does not affect.
const HARMLESS_FOR_DEFRAG: [FindingCode; 6] = [
    FindingCode::DB_NEAR_QUOTA,
    FindingCode::DB_FULL_SOON,
    FindingCode::SERVER_CERT_EXPIRING,
    FindingCode::PEER_CERT_EXPIRING,
    FindingCode::CLIENT_CERT_EXPIRING,
    FindingCode::AUTHORITY_EXPIRING,
];

/// The outcome of a part, with its detail.
type PartOutcome = (StepOutcome, String);

/// The result of a check of a stored backup, with its description.
enum StoredBackupState {
    Valid(String),
    Corrupt(String),
}

/// One run of `maintain`.
pub(super) struct MaintenanceRun<'r> {
    /// A context with the settings of the cluster.
    ctx: &'r CallContext<'r>,
    is_dry: bool,
    /// The error with which the backup was skipped, because another process held the lock of the backup location.
    lock_error: Option<Error>,
    pub(super) rules: &'r MaintainRules,
    pub(super) steps: Vec<MaintainStep>,
    pub(super) notes: RefCell<Vec<String>>,
    pub(super) found: FoundProblems,
    pub(super) state: MaintenanceState,
    /// The gauges and the reachability that `doctor` found.
    pub(super) reading: ClusterReading,
    /// True once a backup is saved. Nothing is defragmented without one.
    pub(super) changed: bool,
    pub(super) would_change: bool,
}

impl<'r> MaintenanceRun<'r> {
    pub(super) fn new(
        ctx: &'r CallContext<'r>,
        rules: &'r MaintainRules,
        is_dry: bool,
        state: Result<MaintenanceState, String>,
    ) -> Self {
        let (state, notes) = match state {
            Ok(state) => (state, Vec::new()),
            Err(problem) => (MaintenanceState::default(), vec![problem]),
        };
        MaintenanceRun {
            ctx,
            is_dry,
            lock_error: None,
            rules,
            steps: Vec::new(),
            notes: RefCell::new(notes),
            found: FoundProblems::default(),
            state,
            reading: ClusterReading::default(),
            changed: false,
            would_change: false,
        }
    }

    /// Warns that the run holds no lock in the cluster. At worst this causes a duplicate backup: changes have their own
    /// lock.
    pub(super) fn warn_of_missing_lock(&self, reason: &str) {
        self.notes.borrow_mut().push(format!(
            "the maintenance lock was not acquired, so another host may have run at the same time: {reason}"
        ));
    }

    /// Runs all parts. The backup comes first: nothing delays it, and `doctor` then checks it too.
    ///
    /// # Errors
    /// The call was interrupted.
    pub(super) async fn run_parts(&mut self, cluster: Result<(Arc<Cluster>, ClusterView)>) -> Result<()> {
        let start = self.begin_step()?;
        let begun = UtcTimestamp::now();
        let (outcome, saved) = match &cluster {
            Ok((cluster, view)) => self.save_backup(cluster, view).await,
            Err(error) => (self.fail_backup(error), None),
        };
        let is_backup_planned = self.is_dry && outcome.0 != Failed;
        self.add_step("backup", outcome, start);

        let start = self.begin_step()?;
        let mut exam = self.examine_cluster().await;
        let newest = find_newest_backup(&exam);
        self.check_skipped_backup(newest, begun);
        // A backup also counts if only its copy has failed.
        let saved = saved.or_else(|| newest.filter(|newest| newest.time >= begun).cloned());
        self.changed = !self.is_dry && saved.is_some();
        self.would_change = is_backup_planned;
        let doctor_took = start.elapsed().into();

        let start = self.begin_step()?;
        let has_backup = saved.is_some() || is_backup_planned;
        let defrag = self.defragment(cluster.ok().map(|(cluster, _)| cluster), &exam, has_backup).await;
        if defrag.0 == Done {
            exam = self.examine_cluster().await;
        }

        // The findings are added only now, because the defragmentation may have resolved some.
        let (outcome, detail) = self.add_findings(exam, is_backup_planned);
        self.steps.push(MaintainStep { step: "doctor".to_owned(), outcome, detail, took: doctor_took });
        self.add_step("defrag", defrag, start);

        let start = self.begin_step()?;
        let (method, outcome) = self.verify_backup(saved.as_ref()).await;
        self.add_step(method, outcome, start);
        self.ctx.check_cancelled()
    }

    /// Records that no snapshot could be requested from the cluster.
    fn fail_backup(&mut self, error: &Error) -> PartOutcome {
        if !self.is_dry
            && let Ok(profile) = self.ctx.require_settings()
            && let Some(location) = &profile.backups
        {
            record_attempt(self.ctx.caller_dirs(), location, Some(error));
        }
        self.fail_part(Severity::Error, ErrorCode::BACKUP_FAILED, "no backup was saved", error)
    }

    /// Reports a backup that was skipped because of a lock, unless the location has a recent backup. The holder of the
    /// lock may be stalled. Half an interval is added, so that a single overlap with a manual backup is not an error.
    fn check_skipped_backup(&mut self, newest: Option<&ValidBackup>, begun: UtcTimestamp) {
        let Some(error) = self.lock_error.take() else { return };
        let max_age = self.rules.every.0.saturating_add(self.rules.every.0 / 2);
        if self.is_dry || newest.is_some_and(|newest| begun.0.saturating_sub(newest.time.0) <= max_age) {
            return;
        }

        self.found.add_problem(
            Severity::Error,
            ErrorCode::BACKUP_FAILED,
            format!("no backup was saved, and the backup location has no recent one: {}", error.to_single_line()),
            "look for a stalled `backup run` or `backup follow` that uses this backup location, and stop it",
        );
        if let Some(step) = self.steps.first_mut() {
            step.outcome = Failed;
        }
    }

    fn begin_step(&self) -> Result<Instant> {
        self.ctx.check_cancelled()?;
        Ok(Instant::now())
    }

    fn add_step(&mut self, step: &str, (outcome, detail): PartOutcome, start: Instant) {
        self.steps.push(MaintainStep::new(step, outcome, detail, start));
    }

    fn fail_part(&mut self, severity: Severity, code: ErrorCode, effect: &str, error: &Error) -> PartOutcome {
        let cause = error.to_single_line();
        let remedy = error.help().unwrap_or_else(|| "run `maintain` manually to see the cause".to_owned());
        self.found.add_problem(severity, code, format!("{effect}: {cause}"), remedy);
        (Failed, cause)
    }

    /// Forwards progress events, and keeps warnings for the report. Otherwise cron would mail every warning on every
    /// run.
    fn keep_event(&self, event: &OperationEvent) {
        match event {
            OperationEvent::Warning { message } if !self.notes.borrow().contains(message) => {
                self.notes.borrow_mut().push(message.clone());
            }
            OperationEvent::Warning { .. } | OperationEvent::Summary { .. } | OperationEvent::Screen(_) => {}
            _ => self.ctx.send_event(event),
        }
    }

    /// Runs an operation with the defaults of all arguments that are not given.
    async fn call_operation<O: Operation>(&self, cluster: Option<&Arc<Cluster>>, given: Record) -> Result<O::Report> {
        let keep_event = |event: &OperationEvent| self.keep_event(event);
        let ctx = CallContext { cluster: cluster.cloned(), ..self.ctx.for_part().with_events(&keep_event) };
        if O::SPEC.checks_backup {
            ctx.bypass_cache();
        }

        let params = [O::Args::PARAMS, O::Args::SHARED_PARAMS];
        let args = O::Args::read(complete_args(&params, given, &|path| ctx.caller_dirs().absolute_path(path))?)?;
        let work = Box::pin(O::run(&ctx, args));
        if O::SPEC.effect == etcdsh_observe::call::spec::OperationEffect::Reads {
            ctx.run_cancellable(work).await
        } else {
            work.await
        }
    }

    /// Returns the arguments for `backup run`.
    fn build_backup_args(&self, cluster: &Cluster, view: &ClusterView) -> Record {
        let mut args: Record =
            [("dry_run", self.is_dry.into()), ("compress", cluster.profile().compress.into())].into_iter().collect();

        // A member without a quorum may be behind the others, so no older backup is deleted.
        if let Some(member) = find_member_without_quorum(view) {
            args.insert("member", member.to_string());
        } else {
            for (name, count) in self.rules.list_keep_rules() {
                args.insert(name, count);
            }
            if let Some(span) = self.rules.keep_within {
                args.insert("keep_within", Value::Elapsed(span.0));
            }
        }
        args
    }

    async fn save_backup(&mut self, cluster: &Arc<Cluster>, view: &ClusterView) -> (PartOutcome, Option<ValidBackup>) {
        if cluster.profile().backups.is_none() {
            let remedy = "set `backups` in the profile, or pass `--backups`";
            let cause = "no backup location is configured";
            self.found.add_problem(
                Severity::Error,
                ErrorCode::BACKUP_FAILED,
                format!("no backup was saved: {cause}"),
                remedy,
            );
            return ((Failed, cause.to_owned()), None);
        }
        if self.is_dry
            && let Some(refusal) = find_missing_rights(cluster, view).await
        {
            return (self.fail_backup(&refusal), None);
        }

        let args = self.build_backup_args(cluster, view);
        let earlier_notes = self.notes.borrow().len();
        let report = match self.call_operation::<BackupRun>(Some(cluster), args).await {
            Ok(report) => report,
            Err(error) if error.code() == codes::BACKUP_IN_PROGRESS => {
                let detail = error.to_single_line();
                self.lock_error = Some(error);
                return ((Skipped, detail), None);
            }
            Err(error) => {
                return (self.fail_part(Severity::Error, ErrorCode::BACKUP_FAILED, "the backup failed", &error), None);
            }
        };

        let kept = report.kept.iter().filter(|row| row.error.is_none()).count();
        let removed = report.removed.len();
        let Some(saved) = report.saved else {
            return ((Skipped, format!("would save a backup and delete {removed} old ones")), None);
        };

        self.found.checked.extend([codes::BACKUP_FAILED, codes::BACKUP_WARNING]);
        // The earlier backups are gone, as with a share that is no longer mounted.
        let is_only_backup = self.state.last_backup.is_some() && kept + removed == 1;
        let has_warned = self.notes.borrow().len() > earlier_notes;
        let has_lost_backups = is_only_backup && has_warned;
        if report.verdict != BackupVerdict::Done || has_lost_backups {
            let message = self.notes.borrow().get(earlier_notes..).unwrap_or_default().join("; ");
            self.found.add_problem(
                Severity::Warning,
                ErrorCode::BACKUP_WARNING,
                message,
                "check the backups with `backup list`",
            );
        }

        self.state.last_backup = saved.time;
        let backup = match (saved.time, saved.revision) {
            (Some(time), Some(revision)) => Some(ValidBackup {
                lacks_revisions: saved.lacks_revisions,
                started: None,
                path: saved.path.clone(),
                time,
                revision,
            }),
            _ => None,
        };
        let rule = if self.rules.has_keep_rule() { "" } else { " (no retention rule is set)" };
        ((Done, format!("saved {}; {kept} kept, {removed} deleted{rule}", saved.path)), backup)
    }

    async fn examine_cluster(&self) -> Result<ClusterExamination> {
        let keep_event = |event: &OperationEvent| self.keep_event(event);
        let ctx = self.ctx.for_part().with_events(&keep_event);
        ctx.run_cancellable(Box::pin(examine_cluster(&ctx, self.rules.sample.to_duration(), None))).await
    }

    fn add_findings(&mut self, exam: Result<ClusterExamination>, is_backup_planned: bool) -> PartOutcome {
        let ClusterExamination { mut findings, facts, reading } = match exam {
            Ok(exam) => exam,
            Err(error) => {
                return self.fail_part(
                    Severity::Error,
                    ErrorCode::DOCTOR_FAILED,
                    "the cluster was not checked",
                    &error,
                );
            }
        };

        // The findings about an unreachable cluster cannot be ignored.
        let is_ignored = |code| facts.is_some() && self.rules.ignore.contains(&code);
        findings.retain(|found| found.severity != Severity::Info && !is_ignored(found.code));
        // The run reports the failure of its own backup.
        findings.retain(|found| found.code != FindingCode::LAST_BACKUP_FAILED);
        if is_backup_planned {
            findings.retain(|found| !is_about_backups(found.code));
        }

        let errors = findings.iter().filter(|found| found.severity == Severity::Error).count();
        let detail = format!("errors: {errors}, warnings: {}", findings.len() - errors);
        self.found.checked.push(codes::DOCTOR_FAILED);
        self.found.add_findings(findings, facts.as_ref());
        self.reading = reading;
        (Done, detail)
    }

    /// Defragments the members that match the rule, if the cluster is healthy and has a new backup.
    async fn defragment(
        &mut self,
        cluster: Option<Arc<Cluster>>,
        exam: &Result<ClusterExamination>,
        has_backup: bool,
    ) -> PartOutcome {
        let Some(rule) = &self.rules.defrag else {
            self.found.checked.push(codes::DEFRAG_FAILED);
            return (Skipped, "the profile has no defrag rule".to_owned());
        };
        let (Some(cluster), Ok(ClusterExamination { findings, facts: Some(facts), .. })) = (&cluster, exam) else {
            return (Skipped, "the cluster could not be checked".to_owned());
        };

        if let Some(found) = findings.iter().filter(|found| blocks_defrag(found)).min_by_key(|found| found.code) {
            return (Skipped, format!("the cluster is unhealthy: {}", found.code));
        }
        if !has_backup {
            return (Skipped, "no new backup was saved".to_owned());
        }

        let mut args: Record = [("rule", rule.to_string().into())].into_iter().collect();
        args.insert("allow", Value::List(self.rules.defrag_allow.iter().map(|code| code.word().into()).collect()));
        let quota = self.rules.quota.map(|quota| quota.0).or_else(|| find_quota(facts));
        args.insert("quota", quota.map_or(Value::Null, Value::Size));

        match self.run_defrag(cluster, args).await {
            Ok(outcome) => {
                self.found.checked.push(codes::DEFRAG_FAILED);
                outcome
            }
            Err(error) if error.code() == codes::CHANGE_UNDER_WAY => (Skipped, error.to_single_line()),
            Err(error) => {
                let error = error.with_help(
                    "in the profile's maintain table, set defrag_allow instead of `--allow`, and quota instead of \
                     `--quota`",
                );
                self.fail_part(Severity::Warning, ErrorCode::DEFRAG_FAILED, "the defragmentation failed", &error)
            }
        }
    }

    /// Plans first, because each real run leaves a journal.
    async fn run_defrag(&self, cluster: &Arc<Cluster>, args: Record) -> Result<PartOutcome> {
        let mut dry = args.clone();
        dry.insert("dry_run", true);
        let plan = self.call_operation::<ChangeOperation<DefragOperation>>(Some(cluster), dry).await?;
        if plan.plan.is_empty() {
            return Ok((Skipped, "no member matches the defrag rule".to_owned()));
        }
        if self.is_dry {
            return Ok((Skipped, plan.summary));
        }
        Ok((Done, self.call_operation::<ChangeOperation<DefragOperation>>(Some(cluster), args).await?.summary))
    }

    /// Checks the new backup as it is stored, with the most thorough method available on this host. Also returns the
    /// method.
    async fn verify_backup(&mut self, saved: Option<&ValidBackup>) -> (&'static str, PartOutcome) {
        let now = UtcTimestamp::now();
        let has_failed = self.state.problems.iter().any(|problem| problem.code == codes::DRILL_FAILED);
        // A time in the future comes from a wrong clock, and must not postpone drills.
        let is_recent = |time: UtcTimestamp| (0..self.rules.drill_every.0).contains(&now.0.saturating_sub(time.0));
        if !has_failed
            && let Some(last) = &self.state.last_proof
            && is_recent(last.time)
        {
            let detail = format!("not due; the last {} was on {}", last.method, format_minutes(last.time.0));
            return ("drill", (Skipped, detail));
        }
        let Some(saved) = saved else {
            let detail = if self.is_dry { "a drill is due" } else { "no new backup was saved" };
            return ("drill", (Skipped, detail.to_owned()));
        };

        let (method, checked) = self.check_stored_backup(saved).await;
        let outcome = match checked {
            Ok(StoredBackupState::Valid(detail)) => {
                self.found.checked.push(codes::DRILL_FAILED);
                self.state.last_proof = Some(BackupVerification { time: now, method: method.to_owned() });
                (Done, detail)
            }
            Ok(StoredBackupState::Corrupt(corruption)) => {
                let remedy = format!(
                    "run `snapshot verify {}` for details, and check the disk that holds the backups",
                    quote_argument(&saved.path)
                );
                self.found.add_problem(
                    Severity::Error,
                    ErrorCode::DRILL_FAILED,
                    format!("{}: {corruption}", saved.path),
                    remedy,
                );
                (Failed, corruption)
            }
            Err(error) => {
                self.fail_part(Severity::Error, ErrorCode::DRILL_FAILED, "the backup could not be verified", &error)
            }
        };
        (method, outcome)
    }

    /// Runs a drill. Without the private key, it compares the checksum instead, and without etcd it verifies the file.
    /// Returns the method and its result.
    async fn check_stored_backup(&self, saved: &ValidBackup) -> (&'static str, Result<StoredBackupState>) {
        let file: Record = [("file", saved.path.as_str().into())].into_iter().collect();
        let mut args = file.clone();
        args.insert("etcd", self.rules.etcd.clone().map_or(Value::Null, Value::Text));

        match self.run_drill(args).await {
            Err(error) if self.lacks_private_key(&error) => ("checksum", self.compare_checksum(saved).await),
            Err(error) if error.code() == codes::ETCD_NOT_FOUND && self.rules.etcd.is_none() => {
                ("verify", self.verify_without_drill(file, &error).await)
            }
            drilled => ("drill", drilled),
        }
    }

    /// Returns true if an error means that no private key is configured for a backup.
    fn lacks_private_key(&self, error: &Error) -> bool {
        // The identities of other profiles are tried too.
        let has_identity = self.ctx.require_settings().is_ok_and(|profile| profile.identity.is_some());
        let has_only_other_keys = error.code() == codes::IDENTITY_WRONG && !has_identity;
        error.code() == codes::IDENTITY_MISSING || has_only_other_keys
    }

    async fn run_drill(&self, args: Record) -> Result<StoredBackupState> {
        let report = self.call_operation::<SnapshotDrill>(None, args).await?;
        if let Some(check) = report.checks.iter().find(|check| check.ok != Some(true)) {
            return Ok(StoredBackupState::Corrupt(format!("the restored cluster failed the {} check", check.check)));
        }

        let detail = format!("etcd {} served the restored data after {}", report.etcd, report.recovery.to_words());
        Ok(StoredBackupState::Valid(detail))
    }

    /// Runs `snapshot verify` in place of a drill that this error has prevented.
    async fn verify_without_drill(&self, args: Record, error: &Error) -> Result<StoredBackupState> {
        let report = self.call_operation::<SnapshotVerify>(None, args).await?;
        if let Some(corruption) = report.findings.into_iter().find(|finding| finding.severity == Severity::Error) {
            return Ok(StoredBackupState::Corrupt(corruption.message));
        }
        Ok(StoredBackupState::Valid(format!("`snapshot verify` found no corruption; the drill was skipped: {error}")))
    }

    /// Verifies the checksum of a backup that this host cannot decrypt.
    async fn compare_checksum(&self, saved: &ValidBackup) -> Result<StoredBackupState> {
        let args = [("check", true.into()), ("at", Value::Time(saved.time.0))];
        let rows = self.call_operation::<BackupList>(None, args.into_iter().collect()).await?;
        if !rows.iter().any(|row| row.path == saved.path && row.error.is_none()) {
            let detail = "the checksum of the stored file does not match the one recorded when it was saved";
            return Ok(StoredBackupState::Corrupt(detail.to_owned()));
        }

        let detail = "the checksum of the stored file matches; the backup was not decrypted or restored, because this \
                      host has no private key for it";
        Ok(StoredBackupState::Valid(detail.to_owned()))
    }
}

fn find_newest_backup(exam: &Result<ClusterExamination>) -> Option<&ValidBackup> {
    match &exam.as_ref().ok()?.facts.as_ref()?.backups {
        BackupFacts::Listed { valid, .. } => valid.first(),
        _ => None,
    }
}

/// Returns whether a finding makes the cluster too unhealthy for a defragmentation.
fn blocks_defrag(finding: &ClusterFinding) -> bool {
    finding.severity == Severity::Error
        && !HARMLESS_FOR_DEFRAG.contains(&finding.code)
        && !is_about_backups(finding.code)
}

/// Returns whether a new backup resolves a finding.
fn is_about_backups(code: FindingCode) -> bool {
    use FindingCode as Code;
    [Code::BACKUP_OLD, Code::BACKUP_FOLDER_MISSING, Code::BACKUP_COPY_MISSING].contains(&code)
}

/// Returns the voter with the newest data, if no voter is healthy. `backup run` accepts such a member only by name.
fn find_member_without_quorum(view: &ClusterView) -> Option<MemberId> {
    if !view.list_serving_voters().is_empty() {
        return None;
    }

    let intact = view.voters().filter(|member| !view.has_alarm(member.member.id, AlarmKind::Corrupt));
    let newest = intact.filter_map(|member| Some((member.known_status()?.revision, member.member.id))).max();
    newest.map(|(_, id)| id)
}

/// Returns the refusal that a request for a snapshot would get. The list of users needs the same role, and costs
/// nothing.
pub(super) async fn find_missing_rights(cluster: &Arc<Cluster>, view: &ClusterView) -> Option<Error> {
    let node = cluster.node(view.list_serving_voters().first()?.endpoint.as_ref()?).ok()?;
    node.user_names(cluster.call_deadline()).await.err().filter(|error| error.code() == codes::PERMISSION_DENIED)
}

/// Returns the quota for a rule, if the members report it only in their metrics.
fn find_quota(facts: &ClusterFacts) -> Option<i64> {
    let lacks_quota = |member: &MemberView| member.known_status().is_some_and(|status| status.db_quota.is_none());
    let without_quota = facts.each_member().filter(|(member, _)| lacks_quota(member));
    without_quota.filter_map(|(member, known)| Some(facts.size_and_quota(member, known)?.1)).min()
}
