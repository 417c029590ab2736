//! What a change tells people: its summary and its screen. Both come from the report alone.

use std::time::Duration;

use etcdsh_base::event::StepOutcome;
use etcdsh_base::screen::{ResultScreen, ScreenItem, ScreenPart, format_count, join_with_and};
use etcdsh_base::units::{ByteSize, ElapsedTime};
use etcdsh_base::value::Value;
use etcdsh_observe::refusal::StepRefusal;
use itertools::Itertools;

use crate::ChangePlan;
use crate::actions::host_maintenance::HostMaintenance;
use crate::actions::restart_hook::SKIPS_MEMBER;
use crate::actions::restart_member::NOT_RESTARTED;
use crate::actions::{
    AddMember, ArchiveData, CompactHistory, DeleteKeys, DisableAtBoot, EditKeys, GrantLease, MoveLeader, PutKey,
    RemoveMember, ReplaceCertificate, RestoreKeys, SaveSnapshot, StartMember, StopMember, VacateHost,
};
use crate::report::step_words::{describe_step, find_words, shorten_target};
use crate::report::{ChangeReport, StepReport};

/// The width within which the sentence about a single key names it.
const LINE_WIDTH: usize = 80;

impl StepReport {
    pub(crate) fn find_result(&self, name: &str) -> Option<&Value> {
        self.result.as_ref()?.as_record()?.get(name)
    }

    pub(crate) fn find_number(&self, name: &str) -> Option<i64> {
        if let Value::Int(number) | Value::Size(number) = self.find_result(name)? { Some(*number) } else { None }
    }
}

/// Runs that have finished.
impl ChangeReport {
    /// Adds the summary of a run that finished, with what its actions advise.
    pub(crate) fn with_result(self, cluster: &str, took: Duration, advice: Option<String>) -> Self {
        let answer = self.describe_result(cluster, took);
        let lines: Vec<_> = [answer].into_iter().chain(self.list_kept_files()).chain(advice).collect();
        ChangeReport { summary: lines.join("\n"), ..self }
    }

    fn describe_result(&self, cluster: &str, took: Duration) -> String {
        if let Some(sentence) = self.describe_transaction(cluster) {
            return sentence;
        }
        let Some(mut effects) = self.describe_effects() else { return self.describe_without_effects(cluster) };
        if let Some(sentence) = self.describe_write(cluster) {
            return sentence;
        }

        if let Some(initial) = effects.get_mut(..1) {
            initial.make_ascii_uppercase();
        }
        let is_long = self.plan.len() > 1 || took.as_secs() > 0;
        let time = if is_long { format!(" in {}", ElapsedTime::from(took).to_words()) } else { String::new() };
        end_sentence(format!("{effects} on {cluster}{time}"), &self.list_figures())
    }

    fn describe_without_effects(&self, cluster: &str) -> String {
        if !self.list_omissions().is_empty() {
            return end_sentence(format!("Restarted no member of {cluster}"), &self.list_figures());
        }
        if self.list_done().next().is_some() {
            return format!("Finished {} on {cluster}: {}.", self.operation, self.describe_voters());
        }

        let reason = self.steps.last().map(|step| step.detail.clone());
        end_sentence(format!("On {cluster}, there is nothing to do"), reason.as_slice())
    }

    fn list_done(&self) -> impl Iterator<Item = &StepReport> {
        self.steps.iter().filter(|step| step.outcome == StepOutcome::Done && step.find_result(NOT_RESTARTED).is_none())
    }

    /// Names the members that a rolling restart has passed without a restart.
    fn list_omissions(&self) -> Vec<String> {
        let mut omissions = Vec::new();
        for (field, words) in [(SKIPS_MEMBER, "skipped"), (NOT_RESTARTED, "saw no downtime of")] {
            let steps = self.steps.iter().filter(|step| step.find_result(field).is_some());
            let names = steps.map(|step| shorten_target(&step.target)).join(", ");
            if !names.is_empty() {
                omissions.push(format!("{words} {names}"));
            }
        }
        omissions
    }

    /// Says what the steps have done, as in "removed infra1 and replaced infra2".
    pub fn describe_effects(&self) -> Option<String> {
        let mut effects: Vec<(&str, Vec<String>)> = Vec::new();
        let certificates = self.list_done().filter(|step| step.step == ReplaceCertificate::WORD).count();
        if certificates > 0 {
            let words = if self.operation == "change undo" { "restored {}" } else { "renewed {}" };
            effects.push((words, vec![format_count(certificates, "certificate")]));
        }

        for step in self.list_done() {
            let target = shorten_target(&step.target);
            let Some(words) = self.find_effect_words(&step.step, target) else { continue };
            match effects.iter_mut().find(|(known, _)| *known == words) {
                Some((_, targets)) if targets.iter().any(|known| known == target) => {}
                Some((_, targets)) => targets.push(target.to_owned()),
                None => effects.push((words, vec![target.to_owned()])),
            }
        }

        let phrases: Vec<_> = effects.iter().map(|(words, targets)| words.replace("{}", &targets.join(", "))).collect();
        if phrases.is_empty() { None } else { Some(join_with_and(&phrases)) }
    }

    /// Returns the words for a finished step, if the summary names it. The steps of one replacement share their words.
    fn find_effect_words(&self, action: &str, target: &str) -> Option<&'static str> {
        let has_step =
            |word: &str| self.steps.iter().any(|step| step.step == word && shorten_target(&step.target) == target);

        if action == MoveLeader::WORD && self.steps.len() > 1 {
            return None;
        }
        if action == ArchiveData::WORD && self.steps.len() == 1 {
            return Some("archived the data of {}");
        }
        if action == EditKeys::WORD {
            return Some(if self.operation == "change undo" { "reverted {}" } else { "imported {}" });
        }
        if has_step(DisableAtBoot::WORD) {
            return Some("retired {}");
        }

        let (_, done) = find_words(action)?;
        let has_joined = has_step(AddMember::WORD) && has_step(StartMember::WORD);
        if done.is_empty() {
            None
        } else if has_joined && has_step(RemoveMember::WORD) {
            Some("replaced {}")
        } else if has_joined {
            Some("added and started {}")
        } else {
            Some(done)
        }
    }

    /// Describes the one write or deletion of a change.
    fn describe_write(&self, cluster: &str) -> Option<String> {
        let step = self.list_done().find(|step| [PutKey::WORD, DeleteKeys::WORD].contains(&&*step.step))?;
        let verb = if step.step == PutKey::WORD { "Wrote" } else { "Deleted" };
        let count = step.find_number("keys")?;
        let revision = step.find_number("revision")?;
        let lease = self.lease_id.map(|id| format!(", lease {id}")).unwrap_or_default();

        let describe = |keys: &str| format!("{verb} {keys} on {cluster} at revision {revision}{lease}.");
        let named = describe(&step.target);
        let is_named = count == 1 && !step.target.ends_with(['*', '…']) && named.chars().count() <= LINE_WIDTH;
        Some(if is_named { named } else { describe(&format_count(count, "key")) })
    }

    fn list_figures(&self) -> Vec<String> {
        let mut figures = self.list_omissions();
        for step in self.list_done() {
            let is_lone_compaction = step.step == CompactHistory::WORD && self.plan.len() == 1;
            if [EditKeys::WORD, RestoreKeys::WORD].contains(&&*step.step) || is_lone_compaction {
                figures.push(step.detail.clone());
            }
        }

        // Only the plan says which role, which keys or how long.
        let is_grant =
            |word: &str| word == GrantLease::WORD || word.ends_with("_permission") || word.ends_with("_user_role");
        figures.extend(self.plan.iter().filter(|step| is_grant(&step.step)).map(|step| step.reason.clone()));

        let sum = |name| self.steps.iter().filter_map(|step| step.find_number(name)).reduce(i64::saturating_add);
        if let Some(before) = sum("db_size_before")
            && let Some(after) = sum("db_size_after")
        {
            figures.push(format!(
                "{} → {} ({} freed)",
                ByteSize(before),
                ByteSize(after),
                ByteSize((before - after).max(0))
            ));
        }

        if self.after.voters != self.before.voters
            || self.steps.iter().any(|step| step.step.ends_with(StartMember::WORD) || step.step == StopMember::WORD)
            || self.steps.iter().any(|step| HostMaintenance::WORDS.contains(&step.step.as_str()))
        {
            figures.push(self.describe_voters());
        }
        figures
    }

    /// Names the snapshots and the archives that the steps have left.
    pub fn list_kept_files(&self) -> Vec<String> {
        let describe = |step: &StepReport| match &*step.step {
            SaveSnapshot::WORD => Some(format!("Snapshot from before: {}", step.find_result("path")?.as_text()?)),
            crate::actions::PrepareHost::WORD => Some(format!("Settings of {}: {}", step.target, step.detail)),
            ArchiveData::WORD | VacateHost::WORD => {
                Some(format!("Old data of {}: {}", step.target, step.find_result("data_dir_aside")?.as_text()?))
            }
            _ => None,
        };
        self.steps.iter().filter_map(describe).collect()
    }

    pub fn describe_voters(&self) -> String {
        let caution = if self.after.tolerance == 0 && self.after.voters > 1 {
            ", and one failure would stop all writes"
        } else {
            ""
        };
        format!("{} of {} voters are healthy{caution}", self.after.healthy_voters, self.after.voters)
    }
}

/// Dry runs, and runs that have stopped.
impl ChangeReport {
    /// Adds the summary of any run that has not finished, which needs all other fields.
    #[must_use]
    pub fn with_summary(self, cluster: &str) -> Self {
        if self.executed && self.ok {
            return self;
        }

        let change = format!("{} on {cluster}", self.operation);
        let steps = format_count(self.plan.len(), "step");
        let answer = if self.executed {
            format!("{change} stopped with {} of {steps} finished.", self.count_done())
        } else if !self.ok {
            format!("Dry run: {change} would be refused.")
        } else if self.plan.is_empty() {
            end_sentence(format!("Dry run: there is nothing to do on {cluster}"), self.done_reason.as_slice())
        } else {
            format!("Dry run: {change} would take {steps}{}.", self.describe_new_quorum())
        };
        let left_out = self.left_out.iter().map(|part| format!("Incomplete: {part}")).collect();
        ChangeReport { summary: [vec![answer], left_out, self.abridge_tables()].concat().join("\n"), ..self }
    }

    /// Returns the first refusal and the plan of a dry run as lines of the summary, for those who see no nested tables.
    fn abridge_tables(&self) -> Vec<String> {
        let mut lines = Vec::new();
        if let Some(refusal) = self.refusals.first() {
            lines.push(format!("Cause: {}", refusal.message.replace('\n', " ")));
        }
        if !self.executed && !self.plan.is_empty() {
            let mut steps =
                self.plan.iter().map(|step| format!("{}. {}", step.number, describe_step(&step.step, &step.target)));
            lines.push(format!("Plan: {}", steps.join("; ")));
        }
        lines
    }

    /// Describes the predicted quorum, if the number of voters changes.
    fn describe_new_quorum(&self) -> String {
        if self.after.voters == self.before.voters {
            return String::new();
        }

        let voters = format_count(self.after.voters, "voter");
        match self.after.tolerance {
            ..0 => format!("; the cluster would have {voters} and no quorum"),
            0 => format!("; the cluster would have {voters} and tolerate no failures"),
            tolerance => {
                format!("; the cluster would have {voters} and tolerate {}", format_count(tolerance, "failure"))
            }
        }
    }
}

/// Screens.
impl ChangeReport {
    pub fn build_screen(&self) -> ResultScreen {
        let mut screen = ResultScreen::from_summary(&self.summary);
        screen.has_logged_lines = self.find_step(crate::actions::UpdateProfile::WORD).is_some();

        let abridged = self.abridge_tables();
        screen.parts.retain(|part| !matches!(part, ScreenPart::Line(line) if abridged.contains(line)));

        screen = screen.with_problems(list_refusals(&self.refusals));
        if !self.executed {
            screen = screen.with_items(self.list_planned());
        }
        screen.with_part(ScreenPart::Verbatim(self.diff.clone().unwrap_or_default()))
    }

    /// Joins the lines of the summary, which scripts log as one. The start settings of a member keep their lines.
    #[must_use]
    pub fn join_summary(self) -> Self {
        if self.shows_start_settings {
            return self;
        }
        ChangeReport { summary: self.summary.replace(".\n", "\n").replace('\n', ". "), ..self }
    }

    /// Returns the screen above the question whether to go on. The report is that of a dry run.
    pub(crate) fn build_question(&self, cluster: &str) -> ResultScreen {
        let answer = format!("This is the plan of {} on {cluster}{}:", self.operation, self.describe_new_quorum());
        ResultScreen::new(answer).with_items(self.list_planned())
    }

    /// Lists the planned steps. A reason is given once, and not at all beside a refusal.
    fn list_planned(&self) -> Vec<ScreenItem> {
        let mut given = vec![ChangePlan::REQUESTED];
        let mut items = Vec::new();
        for step in &self.plan {
            let mut text = describe_step(&step.step, &step.target);
            let reasons: Vec<_> = step.reason.split("; ").filter(|reason| !given.contains(reason)).collect();
            if self.refusals.is_empty() && !reasons.is_empty() {
                text += &format!(": {}", reasons.join("; "));
            }
            given.extend(reasons);
            items.push(ScreenItem::new(&[&format!("{}.", step.number)], text));
        }
        items
    }
}

/// Lists refusals as the problems of a screen.
pub fn list_refusals(refusals: &[StepRefusal]) -> Vec<(ScreenItem, String)> {
    refusals
        .iter()
        .map(|refusal| (ScreenItem::new(&[refusal.code.word()], &refusal.message), refusal.remedy.clone()))
        .collect()
}

fn end_sentence(start: String, details: &[String]) -> String {
    let details: Vec<_> = details.iter().map(String::as_str).filter(|detail| !detail.is_empty()).collect();
    if details.is_empty() { start + "." } else { format!("{start}: {}.", details.join("; ")) }
}
