//! Reports of changes, real or as a dry run.

use std::path::Path;
use std::time::Duration;

use crate::change::guard::{RefusalCode, StepRefusal};
use crate::change::plan::{ChangePlan, PlanStep};
use crate::change::view::{ClusterView, MemberVerdict, MemberView};
use crate::event::StepOutcome;
use crate::id::{ClusterId, MemberId, Revision};
use crate::record;
use crate::releases::ReleaseSeverity;
use crate::rpc::CLUSTER_MISMATCH;
use crate::units::ElapsedTime;
use crate::value::Value;

crate::choice! {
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
        /// Severity, which decides the exit code: warning if only learners are not healthy, or error; null if all is well.
        #[role(Verdict)]
        severity: Option<ReleaseSeverity>,
        /// Number of voters.
        voters: i64,
        /// Number of voters that serve linearizable reads, or work in the quorum without being reached from here.
        healthy_voters: i64,
        /// Number of voters needed for a quorum.
        quorum: i64,
        /// Number of further voters that may fail. Negative if too many have failed already.
        tolerance: i64,
        /// Number of learners.
        learners: i64,
        /// The leader's name.
        leader: Option<String>,
        /// The newest revision of the store.
        revision: Option<Revision>,
        /// The members that have failed, by name, or by ID if they have no name yet.
        down: Vec<String>,
        /// The members that run with their data, and wait for the others to form a quorum.
        waiting: Vec<String>,
        /// The members that this machine does not reach, although nothing shows that they have failed.
        not_reached: Vec<String>,
        /// The cluster's ID, in hex.
        cluster_id: ClusterId,
        /// True if every member is healthy and no alarm is active.
        #[role(Detail)]
        healthy: bool,
    }
}

impl QuorumReport {
    /// Calculates the quorum of an observed cluster.
    pub fn from_view(view: &ClusterView) -> Self {
        let has_failed = |m: &&MemberView| {
            !matches!(view.judge_member(m), MemberVerdict::Healthy | MemberVerdict::NotReached)
                || view.has_different_data(m.member.id)
                || !view.list_member_alarms(m).is_empty()
        };
        let (waiting, down): (Vec<_>, Vec<_>) =
            view.members.iter().filter(has_failed).partition(|m| view.is_waiting_for_quorum(m));
        let list_names = |members: &[&MemberView]| members.iter().map(|m| m.member.display_name()).collect();
        let (healthy_voters, quorum) = (to_i64(view.working_voters()), to_i64(view.quorum_size()));
        let verdict = if healthy_voters < quorum {
            QuorumVerdict::NoQuorum
        } else if down.is_empty() && view.orphaned_alarms().next().is_none() {
            QuorumVerdict::Healthy
        } else {
            QuorumVerdict::Degraded
        };
        let is_harmless = |m: &&MemberView| {
            m.member.is_learner && !m.has_failed_with(&[CLUSTER_MISMATCH]) && !view.has_different_data(m.member.id)
        };
        let severity = match verdict {
            QuorumVerdict::Healthy => None,
            QuorumVerdict::Degraded if view.alarms.is_empty() && down.iter().all(is_harmless) => {
                Some(ReleaseSeverity::Warning)
            }
            _ => Some(ReleaseSeverity::Error),
        };
        QuorumReport {
            cluster_id: view.cluster_id,
            healthy: verdict == QuorumVerdict::Healthy,
            verdict,
            voters: to_i64(view.voters().count()),
            healthy_voters,
            quorum,
            severity,
            tolerance: healthy_voters + to_i64(waiting.iter().filter(|m| !m.member.is_learner).count()) - quorum,
            learners: to_i64(view.learners().count()),
            leader: view.find_leader().map(|m| m.member.display_name()),
            revision: view.newest_revision(),
            down: list_names(&down),
            waiting: list_names(&waiting),
            not_reached: view.list_not_reached(),
        }
    }
}

pub(crate) fn to_i64(number: usize) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

record! {
    /// A step of a plan.
    pub struct PlannedStep {
        /// Position in the plan, counted from one.
        number: i64,
        /// The action.
        step: String,
        /// The affected member.
        target: String,
        /// The reason.
        #[serde(serialize_with = "crate::value::serialize_message")]
        reason: String,
    }
}

record! {
    /// A step of a run.
    pub struct StepReport {
        /// The action.
        step: String,
        /// The affected member.
        target: String,
        /// The outcome: done, unseen, already, skipped, failed or unknown.
        outcome: StepOutcome,
        /// Duration of the step.
        took: ElapsedTime,
        /// Details.
        #[role(Detail)]
        #[serde(serialize_with = "crate::value::serialize_message")]
        detail: String,
        /// Further values, such as the space that a defragmentation freed; null if there are none.
        #[role(Detail)]
        result: Option<Value>,
    }
}

record! {
    /// The report of a change, or with dry_run its plan.
    pub struct ChangeReport {
        /// The result in a sentence. For an added member that was not started, it has the start settings.
        #[serde(serialize_with = "crate::value::serialize_message")]
        summary: String,
        /// Reasons to refuse the plan now. A change waits for members that only have to catch up.
        refusals: Vec<StepRefusal>,
        /// The executed steps.
        steps: Vec<StepReport>,
        /// The planned steps.
        #[role(Fallback)]
        plan: Vec<PlannedStep>,
        /// True if every step was done or, for a dry run, if the plan is approved.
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
        /// ID of the added or changed member.
        #[role(Detail)]
        member_id: Option<MemberId>,
        /// Start settings of an added member, as environment variables.
        #[role(Detail)]
        start: Option<Value>,
    }
}

impl ChangeReport {
    /// Returns the report of a plan before its first step. Only a dry run has no journal.
    pub(super) fn new(plan: &ChangePlan, before: &ClusterView, journal: Option<&Path>) -> Self {
        ChangeReport {
            summary: String::new(),
            operation: plan.operation.to_owned(),
            cluster_id: plan.cluster_id,
            executed: journal.is_some(),
            ok: false,
            plan: build_plan_table(plan, before),
            refusals: Vec::new(),
            steps: Vec::new(),
            before: QuorumReport::from_view(before),
            after: QuorumReport::from_view(before),
            journal: journal.map(|path| path.to_string_lossy().into_owned()),
            member_id: None,
            start: None,
        }
    }
}

impl ChangeReport {
    /// Adds the summary, which needs all other fields and the refusals that the user has overridden.
    pub(crate) fn with_summary(mut self, allowed: &[RefusalCode]) -> Self {
        self.summary = self.summarize(allowed);
        self
    }

    fn summarize(&self, allowed: &[RefusalCode]) -> String {
        let (operation, planned) = (&self.operation, self.plan.len());
        match (self.executed, self.ok) {
            _ if planned == 0 => format!("{operation}: there is nothing to do"),
            (false, true) => format!(
                "dry run of {operation}: no check refuses it, and nothing was changed{}",
                self.describe_new_quorum()
            ),
            (false, false) => {
                format!(
                    "dry run of {operation}: {} would refuse it, and nothing was changed",
                    count_checks(&self.refusals)
                )
            }
            (true, false) => {
                let is_done = |step: &&StepReport| matches!(step.outcome, StepOutcome::Done | StepOutcome::Already);
                format!("{operation} stopped after {} of {planned} steps", self.steps.iter().filter(is_done).count())
            }
            (true, true) => {
                // The members of a stopped cluster start at the same time.
                let is_parallel = self.steps.iter().all(|step| step.step == "start_member");
                let times = self.steps.iter().map(|step| step.took.to_duration());
                let took: Duration = if is_parallel { times.max().unwrap_or_default() } else { times.sum() };
                let QuorumReport { healthy_voters, voters, .. } = &self.after;
                let took = ElapsedTime::from(took).to_words();
                if let Some(writes) = self.describe_writes(allowed) {
                    return format!("{operation} finished in {took}: {writes}");
                }
                let result = format!("{operation} finished in {took}: {healthy_voters} of {voters} voters are healthy");
                self.describe_start().map_or_else(|| result.clone(), |start| format!("{result}\n{start}"))
            }
        }
    }

    /// Describes the predicted quorum, if the number of voters changes.
    fn describe_new_quorum(&self) -> String {
        let voters =
            if self.after.voters == 1 { "1 voter".to_owned() } else { format!("{} voters", self.after.voters) };
        match self.after.tolerance {
            _ if self.after.voters == self.before.voters => String::new(),
            ..0 => format!("; afterwards: {voters}, and no quorum"),
            0 => format!("; afterwards: {voters}, none may fail"),
            tolerance => format!("; afterwards: {voters}, {tolerance} may fail"),
        }
    }

    /// Describes the keys that were written or deleted, and how to revert it.
    fn describe_writes(&self, allowed: &[RefusalCode]) -> Option<String> {
        let is_write = |step: &&StepReport| ["put_key", "delete_keys", "restore_keys"].contains(&step.step.as_str());
        let write = self.steps.iter().find(is_write)?;
        // Nobody wants a damaged object back.
        if let Some(check) = self.steps.iter().find(|step| step.step == "check_object") {
            return Some(format!("{}. {}", write.detail, check.detail));
        }
        let revision = write.result.as_ref()?.as_record()?.get("revision");
        let (Some(Value::Int(revision)), false) = (revision, write.step == "restore_keys") else {
            return Some(write.detail.clone());
        };
        let run = Path::new(self.journal.as_ref()?).file_stem()?.to_string_lossy();
        let until = if self.steps.iter().any(|step| step.step == "save_snapshot") {
            "as long as its snapshot exists".to_owned()
        } else {
            format!("until etcd compacts its history up to revision {revision}")
        };
        let allow = if allowed.contains(&RefusalCode::KubernetesKey) { " --allow kubernetes_key" } else { "" };
        Some(format!("{}. `change undo {run}{allow}` reverts it, {until}", write.detail))
    }

    /// Returns the start settings of an added member that the change did not start.
    fn describe_start(&self) -> Option<String> {
        let settings = self.start.as_ref()?.as_record()?;
        if self.steps.iter().any(|step| step.step == "start_member") {
            return None;
        }
        let line = |(name, value): (&str, &Value)| Some(format!("{name}={}", shell_words::quote(value.as_text()?)));
        let lines: Vec<_> = settings.iter().filter_map(line).collect();
        Some(format!("Start the new member with these settings:\n{}", lines.join("\n")))
    }
}

fn count_checks(refusals: &[StepRefusal]) -> String {
    match refusals.len() {
        1 => "a check".to_owned(),
        count => format!("{count} checks"),
    }
}

/// Builds the table of a plan.
pub fn build_plan_table(plan: &ChangePlan, view: &ClusterView) -> Vec<PlannedStep> {
    let row = |(number, step): (usize, &PlanStep)| PlannedStep {
        number: to_i64(number) + 1,
        step: step.action.word().to_owned(),
        target: step.action.target_label(view),
        reason: step.reason.clone(),
    };
    plan.steps.iter().enumerate().map(row).collect()
}
