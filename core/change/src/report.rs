//! Reports of changes: real, as a dry run, or in the error of one that stopped early.

pub mod step_words;
pub mod summary;

use std::path::Path;
use std::time::Duration;

use etcdsh_base::error::{CallInterrupted, Error, ErrorInfo, SendState};
use etcdsh_base::event::StepOutcome;
use etcdsh_base::id::{ClusterId, MemberId, Revision};
use etcdsh_base::severity::Severity;
use etcdsh_base::units::{ElapsedTime, quote_argument};
use etcdsh_base::value::{Record, Value, to_value};
use etcdsh_base::{codes, record};
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::diagnosis::describe_wrong_cluster;
use etcdsh_observe::refusal::{RefusalCode, StepRefusal};
use etcdsh_observe::state::MemberState;
use etcdsh_observe::view::{ClusterView, MemberVerdict, MemberView, to_i64};

use crate::actions::ActionTraits;
use crate::{ChangePlan, PlanStep};

etcdsh_base::choice! {
    /// The state of the cluster as a whole.
    pub enum QuorumVerdict {
        /// Every member is healthy.
        Healthy = "healthy",
        /// There is a quorum, but a member is unhealthy, or an alarm belongs to no current member.
        Degraded = "degraded",
        /// Too few voters are healthy for a quorum: no writes, and no linearizable reads.
        NoQuorum = "no_quorum",
    }
}

record! {
    /// The quorum of a cluster, in numbers.
    pub struct QuorumReport {
        /// State of the cluster: healthy, degraded or no_quorum.
        verdict: QuorumVerdict,
        /// Severity, which decides the exit code: warning if only learners are unhealthy, otherwise error; null if the
        /// cluster is healthy.
        #[role(Verdict)]
        severity: Option<Severity>,
        /// Number of voters.
        voters: i64,
        /// Number of voters that serve linearizable reads, or that take part in the quorum but are not reachable from
        /// this host.
        healthy_voters: i64,
        /// Number of voters needed for a quorum.
        quorum: i64,
        /// Number of additional voter failures that the cluster tolerates. Negative if too many have already failed.
        tolerance: i64,
        /// Number of learners.
        learners: i64,
        /// The leader's name.
        leader: Option<String>,
        /// The newest revision of the store.
        revision: Option<Revision>,
        /// The members that have failed or have an alarm, by name, or by ID if they have no name yet.
        down: Vec<String>,
        /// The members that are running with their data and waiting for the others to form a quorum.
        waiting: Vec<String>,
        /// The members that are not reachable from this host, although nothing shows that they have failed.
        not_reached: Vec<String>,
        /// The cluster's ID, in hex.
        cluster_id: ClusterId,
        /// The state of each member that is not healthy, by its name.
        #[role(Detail)]
        states: Value,
        /// True if every member is healthy and no alarm is active.
        #[role(Detail)]
        healthy: bool,
        /// The members that are down, waiting or not reached, as one string; null if there are none.
        #[role(Detail)]
        #[serde(serialize_with = "etcdsh_base::value::serialize_message")]
        reason: Option<String>,
    }
}

impl QuorumReport {
    /// Calculates the quorum of an observed cluster.
    pub fn from_view(view: &ClusterView) -> Self {
        let failed = view.members.iter().filter(|member| has_failed(view, member));
        let (waiting, down): (Vec<_>, Vec<_>) = failed.partition(|member| view.is_waiting_for_quorum(member));
        let healthy_voters = to_i64(view.working_voters());
        let quorum = to_i64(view.quorum_size());
        let wrong = view.members.iter().find_map(|listed| {
            Some(format!("{}: {}", listed.member.display_name(), describe_wrong_cluster(view, listed)?))
        });

        let verdict = if healthy_voters < quorum {
            QuorumVerdict::NoQuorum
        } else if down.is_empty() && wrong.is_none() && view.orphaned_alarms().next().is_none() {
            QuorumVerdict::Healthy
        } else {
            QuorumVerdict::Degraded
        };

        let are_harmless = down.iter().all(|listed| is_harmless_failure(view, listed));
        let severity = match verdict {
            QuorumVerdict::Healthy => None,
            QuorumVerdict::Degraded if view.alarms.is_empty() && wrong.is_none() && are_harmless => {
                Some(Severity::Warning)
            }
            _ => Some(Severity::Error),
        };

        let voting_waiters = to_i64(waiting.iter().filter(|listed| !listed.member.is_learner).count());
        QuorumReport {
            states: list_states(view),
            reason: describe_unhealthy(view, &down, &waiting, wrong),
            cluster_id: view.cluster_id,
            healthy: verdict == QuorumVerdict::Healthy,
            verdict,
            voters: to_i64(view.voters().count()),
            healthy_voters,
            quorum,
            severity,
            tolerance: healthy_voters + voting_waiters - quorum,
            learners: to_i64(view.learners().count()),
            leader: view.leader().map(|leader| leader.member.display_name()),
            revision: view.newest_revision(),
            down: list_names(&down),
            waiting: list_names(&waiting),
            not_reached: view.list_not_reached(),
        }
    }
}

fn has_failed(view: &ClusterView, member: &MemberView) -> bool {
    !matches!(view.assess_member(member), MemberVerdict::Healthy | MemberVerdict::NotReached)
        || view.has_different_data(member.member.id)
        || view.member_state(member) == MemberState::Diverged
        || !view.list_member_alarms(member).is_empty()
}

/// Returns true if a failed member is a learner that has neither another cluster nor different data.
fn is_harmless_failure(view: &ClusterView, listed: &MemberView) -> bool {
    listed.member.is_learner
        && !listed.has_failed_with(&[codes::CLUSTER_MISMATCH])
        && !view.has_different_data(listed.member.id)
}

fn list_names(members: &[&MemberView]) -> Vec<String> {
    members.iter().map(|listed| listed.member.display_name()).collect()
}

/// Returns the state of each member that is not healthy, by its name.
fn list_states(view: &ClusterView) -> Value {
    let mut states = Vec::new();
    for member in &view.members {
        let state = view.member_state(member);
        if state != MemberState::Healthy && (view.diagnosis.is_some() || has_failed(view, member)) {
            states.push((member.member.display_name(), Value::from(state.word())));
        }
    }
    Value::Record(states.into_iter().collect())
}

/// Names the members that are not healthy, grouped by their problem.
fn describe_unhealthy(
    view: &ClusterView,
    down: &[&MemberView],
    waiting: &[&MemberView],
    wrong_cluster: Option<String>,
) -> Option<String> {
    let (alarmed, failed): (Vec<_>, Vec<_>) =
        down.iter().copied().partition(|member| member.is_serving() && !view.list_member_alarms(member).is_empty());
    let groups = [
        ("down", list_names(&failed)),
        ("with an alarm", list_names(&alarmed)),
        ("waiting", list_names(waiting)),
        ("not reached", view.list_not_reached()),
    ];

    let mut parts = Vec::new();
    for (state, names) in groups {
        if !names.is_empty() {
            parts.push(format!("{state}: {}", names.join(", ")));
        }
    }
    parts.extend(wrong_cluster);

    if parts.is_empty() { None } else { Some(parts.join("; ")) }
}

record! {
    /// A step of a plan.
    pub struct PlannedStep {
        /// Position in the plan, counted from one.
        number: i64,
        /// Name of the action.
        step: String,
        /// The affected member.
        target: String,
        /// Why the step is needed.
        #[serde(serialize_with = "etcdsh_base::value::serialize_message")]
        reason: String,
    }
}

record! {
    /// A step of a run.
    pub struct StepReport {
        /// Name of the action.
        step: String,
        /// The affected member.
        target: String,
        /// The outcome: done, unseen, already, skipped, failed or unknown.
        outcome: StepOutcome,
        /// Duration of the step.
        took: ElapsedTime,
        /// Details of the outcome.
        #[role(Detail)]
        #[serde(serialize_with = "etcdsh_base::value::serialize_message")]
        detail: String,
        /// Additional values, such as the space that a defragmentation freed; null if there are none.
        #[role(Detail)]
        result: Option<Value>,
    }
}

impl StepReport {
    pub(crate) fn new(step: &PlanStep, view: &ClusterView, outcome: StepOutcome, took: Duration) -> Self {
        StepReport {
            step: step.action.word().to_owned(),
            target: step.action.target_label(view),
            outcome,
            took: took.into(),
            detail: String::new(),
            result: None,
        }
    }
}

record! {
    /// The report of a change, or its plan for a dry run.
    pub struct ChangeReport {
        /// Summary of the result.
        #[serde(serialize_with = "etcdsh_base::value::serialize_message")]
        summary: String,
        /// Reasons why the plan would currently be refused. A real run waits for a lagging member instead of refusing.
        refusals: Vec<StepRefusal>,
        /// The executed steps.
        steps: Vec<StepReport>,
        /// The planned steps. A dry run omits those that are already satisfied.
        #[role(Fallback)]
        plan: Vec<PlannedStep>,
        /// True if every step was done or, for a dry run, if the change would not be refused.
        #[role(Verdict)]
        ok: bool,
        /// False for a dry run.
        #[role(Detail)]
        executed: bool,
        /// The operation's name.
        #[role(Detail)]
        operation: String,
        /// The cluster's ID, in hex.
        #[role(Detail)]
        cluster_id: ClusterId,
        /// The quorum before the change.
        #[role(Detail)]
        before: QuorumReport,
        /// The quorum after the change; predicted for a dry run.
        #[role(Detail)]
        after: QuorumReport,
        /// Path of the journal.
        #[role(Detail)]
        journal: Option<String>,
        /// For membership commands, the ID of the added or changed member.
        #[role(Detail)]
        member_id: Option<MemberId>,
        /// For membership commands, the start settings of an added member, as environment variables.
        #[role(Detail)]
        start: Option<Value>,
        /// For `lease grant` and `put --ttl`, the ID of the lease.
        #[role(Detail)]
        lease_id: Option<etcdsh_base::id::LeaseId>,
        /// A unified diff of the values, for `edit` on a terminal and the dry runs of `edit`, `import` and `setting set`.
        diff: Option<String>,
        /// True if a step has changed the cluster, or may have. False for a dry run, and if there was nothing to do.
        #[role(Detail)]
        changed: bool,
        /// True if this is a dry run that has found something to change.
        #[role(Detail)]
        would_change: bool,
        /// The ID of the run, for `change show` and `change undo`; null for a dry run.
        #[role(Detail)]
        change_id: Option<String>,
        /// For `txn`, true if its comparisons held or, for a dry run, hold now.
        #[role(Detail)]
        succeeded: Option<bool>,
        /// The revision of the last write to keys; null if there was none.
        #[role(Detail)]
        revision: Option<Revision>,
        /// Warning if a part of the job is left out; error if a comparison of `txn` fails without an else branch.
        #[role(Verdict)]
        severity: Option<Severity>,
    }
    internal {
        /// The parts of the job that are left out, each with its reason.
        left_out: Vec<String>,
        /// True if the summary has the settings with which the user starts a new member.
        shows_start_settings: bool,
        /// Why a dry run has omitted a step.
        done_reason: Option<String>,
    }
}

impl ChangeReport {
    /// Returns the report of a plan before its first step. Only a dry run has no journal.
    pub(crate) fn new(plan: &ChangePlan, before: &ClusterView, journal: Option<&Path>) -> Self {
        let mut report = ChangeReport {
            severity: None,
            left_out: Vec::new(),
            summary: String::new(),
            operation: plan.operation.to_owned(),
            cluster_id: plan.cluster_id,
            executed: journal.is_some(),
            ok: false,
            changed: false,
            would_change: false,
            done_reason: None,
            change_id: journal.and_then(Path::file_stem).map(|id| id.to_string_lossy().into_owned()),
            revision: None,
            succeeded: before.inputs.comparisons_hold,
            plan: build_plan_table(&plan.steps, before),
            refusals: Vec::new(),
            steps: Vec::new(),
            before: QuorumReport::from_view(before),
            after: QuorumReport::from_view(before),
            journal: journal.map(|path| path.to_string_lossy().into_owned()),
            member_id: None,
            start: None,
            shows_start_settings: false,
            diff: None,
            lease_id: plan.actions().find_map(|action| match action {
                crate::ChangeAction::GrantLease(grant) => Some(grant.id),
                _ => None,
            }),
        };

        for part in &plan.left_out {
            report.leave_out(part.clone());
        }
        for action in plan.actions() {
            if let crate::ChangeAction::ApplyTransaction(apply) = action {
                report.severity = apply.assess_outcome(report.succeeded);
            }
        }
        report
    }

    /// Records a part of the job that the change does not do.
    pub(crate) fn leave_out(&mut self, part: String) {
        self.left_out.push(part);
        self.severity = Some(Severity::Warning);
    }

    /// Checks that a run has done its whole job, or that a step of a script would. The command line shows the report
    /// in spite of the error.
    ///
    /// # Errors
    /// A part was left out.
    pub fn check_complete(&self, ctx: &CallContext<'_>) -> Result<(), Error> {
        let has_effect = self.executed || (self.ok && ctx.is_predicted_step());
        if !has_effect || self.left_out.is_empty() {
            return Ok(());
        }

        let report = to_value(self).map_err(Error::internal)?;
        let error = PartlyDone {
            operation: self.operation.clone(),
            left_out: self.left_out.join("; "),
            summary: self.summary.clone(),
            report: report.clone(),
        };
        Err(Error::from(error).with_refused_plan(Some(report)))
    }

    /// Adds a step that has ended.
    pub(crate) fn add_step(&mut self, step: StepReport, traits: ActionTraits) {
        self.changed |= !traits.is_read_only && !matches!(step.outcome, StepOutcome::Already | StepOutcome::Skipped);
        if traits.writes_keys
            && let Some(written) = step.find_number("last_revision").or(step.find_number("revision"))
            && written > 0
        {
            self.revision = Some(Revision(written));
        }
        self.steps.push(step);
    }

    pub(crate) fn count_done(&self) -> usize {
        self.steps.iter().filter(|step| matches!(step.outcome, StepOutcome::Done | StepOutcome::Already)).count()
    }

    pub(crate) fn find_step(&self, word: &str) -> Option<&StepReport> {
        self.steps.iter().find(|step| step.step == word)
    }
}

pub(crate) fn build_plan_table(steps: &[PlanStep], view: &ClusterView) -> Vec<PlannedStep> {
    let build_row = |(number, step): (usize, &PlanStep)| PlannedStep {
        number: to_i64(number) + 1,
        step: step.action.word().to_owned(),
        target: step.action.target_label(view),
        reason: step.reason.clone(),
    };
    steps.iter().enumerate().map(build_row).collect()
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{operation} is incomplete: {left_out}")]
#[info(code = "partly_done", outcome = Some(summary.clone()), report = report.clone())]
struct PartlyDone {
    operation: String,
    left_out: String,
    summary: String,
    report: Value,
}

/// Follows the command that resumes a run. The CLI replaces it with the command line of the call.
pub const SAME_CLOSURE: &str = " with the same closure";

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{operation} stopped with {done} of {of} steps finished")]
#[info(
    code = source.code(), argument = source.argument_name(), member = source.member(), endpoint = source.endpoint(),
    sent = source.send_state(), retryable = source.is_retryable(), outcome = report.as_ref().and_then(describe_report),
    report = report.clone()
)]
#[help(self.suggest_resume())]
pub struct ChangeStopped {
    pub operation: String,
    pub done: usize,
    pub of: usize,
    /// Set if a closure acts on the hosts.
    pub by_closure: bool,
    /// The profile of the cluster.
    pub profile: Option<String>,
    pub report: Option<Value>,
    pub source: Error,
}

impl ChangeStopped {
    /// Returns the ID of the run, for resuming it.
    pub fn run_id(&self) -> Option<String> {
        let journal = self.report.as_ref()?.as_record()?.get("journal")?.as_text()?;
        Some(std::path::Path::new(journal).file_stem()?.to_string_lossy().into_owned())
    }

    fn suggest_resume(&self) -> Option<String> {
        let mut help = self.source.help();
        if self.source.code() == CallInterrupted::CODE {
            let advice = self.source.help_before("; ");
            help =
                Some(format!("{advice}run the command again to create a plan from the current state of the cluster"));
        }

        // After keys were deleted the cluster has to be compacted again, so resuming does not help.
        let is_full = self.source.code() == RefusalCode::SpaceNotFree.word();
        let is_resumable = !is_full && !matches!(&*self.operation, "import" | "txn" | "member exec");
        let is_help_enough = self.of <= 1 && !self.by_closure && help.is_some();
        if !is_resumable || is_help_enough {
            return help;
        }
        let Some(run) = self.run_id() else { return help };

        let closure = if self.by_closure { SAME_CLOSURE } else { "" };
        let profile =
            self.profile.as_ref().map(|name| format!(" --profile {}", quote_argument(name))).unwrap_or_default();
        let resume = format!("`change resume {run}{profile}`{closure}");
        match help {
            Some(help) => Some(format!("{help}. To resume the change, run {resume}")),
            None => Some(format!("to resume the change, run {resume}")),
        }
    }
}

/// Ctrl-C was pressed after the last step. An interrupted shell shows no result, so this error carries the report.
#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("interrupted, but {operation} had already finished")]
#[info(code = CallInterrupted::CODE, outcome = describe_report(report), report = report.clone())]
struct InterruptedTooLate {
    operation: &'static str,
    report: Value,
}

/// Builds the error for Ctrl-C after an operation has finished. A dry run has changed nothing.
pub fn interrupted_after_end(operation: &'static str, report: Value) -> Error {
    let is_dry_run = matches!(&report, Value::Record(report) if report.get("executed") == Some(&Value::Bool(false)));
    if is_dry_run { CallInterrupted.into() } else { InterruptedTooLate { operation, report }.into() }
}

/// Describes the result of a change: a line for each step, and the path of the journal. A report without these is shown
/// as its scalar fields.
fn describe_report(report: &Value) -> Option<String> {
    let Value::Record(report) = report else { return None };

    let mut lines = Vec::new();
    if let Some(Value::List(steps)) = report.get("steps") {
        lines.extend(steps.iter().filter_map(describe_step_row));
    }
    let path = text_field(report, "journal");
    if !path.is_empty() {
        lines.push(format!("journal: {path}"));
    }

    if lines.is_empty() {
        let describe_field = |(name, value): (&str, &Value)| match value {
            Value::Bool(fact) => Some(format!("{name}: {fact}")),
            Value::Int(fact) => Some(format!("{name}: {fact}")),
            Value::Text(fact) | Value::Message(fact) => Some(format!("{name}: {fact}")),
            _ => None,
        };
        lines = report.iter().filter_map(describe_field).collect();
    }
    if lines.is_empty() { None } else { Some(lines.join("\n")) }
}

fn describe_step_row(step: &Value) -> Option<String> {
    let Value::Record(step) = step else { return None };
    let what = text_field(step, "step");
    let target = text_field(step, "target");
    let outcome = text_field(step, "outcome");
    let detail = match text_field(step, "detail") {
        "" => String::new(),
        detail => format!(" ({detail})"),
    };

    let space = if target.is_empty() { "" } else { " " };
    Some(format!("{what}{space}{target}: {outcome}{detail}"))
}

fn text_field<'r>(record: &'r Record, name: &str) -> &'r str {
    record.get(name).and_then(Value::as_text).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use etcdsh_base::test_errors::extract_data;

    use super::*;
    use crate::engine::NoHealthyVoter;

    fn record<const N: usize>(fields: [(&'static str, Value); N]) -> Value {
        Value::Record(fields.into_iter().collect())
    }

    fn step(outcome: &str, detail: &str) -> Value {
        let text = |text: &str| Value::from(text);
        let what = text("remove_member");
        let target = text("infra2 (b)");
        record([("step", what), ("target", target), ("outcome", text(outcome)), ("detail", text(detail))])
    }

    #[test]
    fn interrupt_after_the_end_reports_the_steps() {
        let steps = Value::List(vec![step("done", "2 of 2 voters healthy"), step("skipped", "")]);
        let report =
            record([("executed", Value::Bool(true)), ("steps", steps), ("journal", Value::from("/changes/a.jsonl"))]);
        let error = interrupted_after_end("member remove", report.clone());
        let told = "remove_member infra2 (b): done (2 of 2 voters healthy)\nremove_member infra2 (b): skipped\n\
                    journal: /changes/a.jsonl";
        assert_eq!((error.code(), error.outcome_text().as_deref()), ("interrupted", Some(told)));
        assert_eq!(error.partial_report(), Some(report));
        assert!(error.to_string().contains("member remove"), "{error}");
    }

    #[test]
    fn interrupt_after_the_end_reports_values_without_steps() {
        let report = record([
            ("executed", Value::Bool(true)),
            ("revision", Value::Int(7)),
            ("token", Value::from("again")),
            ("journal", Value::Null),
            ("members", Value::List(Vec::new())),
        ]);
        let told = interrupted_after_end("snapshot restore plan", report).outcome_text();
        assert_eq!(told.as_deref(), Some("executed: true\nrevision: 7\ntoken: again"));
    }

    #[test]
    fn stopped_change_names_the_command_that_resumes_it() {
        let stopped = |of: usize| {
            let report = record([("journal", Value::from("/changes/20261126T031500Z-defrag-87b8.jsonl"))]);
            let source = NoHealthyVoter.into();
            Error::from(ChangeStopped {
                operation: "defrag".to_owned(),
                done: 1,
                of,
                by_closure: of == 3,
                profile: (of == 3).then(|| "prod".to_owned()),
                report: Some(report),
                source,
            })
        };
        let [several, single] = [stopped(3), stopped(1)].map(|error| error.help().unwrap_or_default());
        let resume = "`change resume 20261126T031500Z-defrag-87b8 --profile prod`";
        assert_eq!(extract_data(&several), format!("{resume} `health`"));
        assert_eq!(extract_data(&single), "`health`");
        assert!(several.contains("closure"), "{several}");
    }

    #[test]
    fn interrupted_dry_run_reports_nothing() {
        let error = interrupted_after_end(
            "member remove",
            record([("executed", Value::Bool(false)), ("journal", Value::Null)]),
        );
        assert_eq!((error.to_string().as_str(), error.outcome_text()), ("interrupted", None));
    }

    #[test]
    fn interrupt_after_an_operation_without_steps_has_no_outcome() {
        let rows = Value::List(vec![record([("name", Value::from("infra1"))])]);
        let error = interrupted_after_end("sandbox start", rows);
        assert_eq!(error.outcome_text(), None);
        assert!(error.to_string().contains("sandbox start"), "{error}");
    }
}
