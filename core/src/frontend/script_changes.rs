//! What a script or a block leaves behind if it ends early: its changes, and the members that are still stopped,
//! removed or learners. It is read from the journals of the script's own runs, so no cluster has to respond.

use etcdsh_base::event::OperationEvent;
use etcdsh_base::screen::format_count;
use etcdsh_base::units::{escape_word, quote_argument};
use etcdsh_change::ChangeAction;
use etcdsh_change::actions::MemberSelector;
use etcdsh_change::unfinished::{list_joining, parse_actions};
use etcdsh_observe::call::script::{ScriptRuns, StartedRun};
use etcdsh_observe::local_history::runs::{RunRecord, RunState, StepRecord};
use etcdsh_observe::view::same_urls;
use itertools::Itertools;
use serde::Deserialize;

use crate::catalogue::CATALOGUE;
use crate::printed_command::completion::complete_message;

/// The most changes that are listed, and the most steps of one.
const LISTED_CHANGES: usize = 10;
const LISTED_STEPS: usize = 3;

/// Lists the changes since the last such list, and warns of each member that the script has left out of service.
/// `subject` is "script" or "block".
pub fn list_left_behind(runs: &ScriptRuns, subject: &str) -> Vec<OperationEvent> {
    let (started, listed_before) = runs.take_for_listing();
    let runs: Vec<_> = started.iter().map(ScriptRun::read).collect();

    let changes: Vec<_> = runs.iter().skip(listed_before).flatten().filter_map(ScriptRun::describe).collect();
    if changes.is_empty() {
        return Vec::new();
    }

    let mut lines = vec![format!("The {subject} has ended early, after {}:", format_count(changes.len(), "change"))];
    let omitted = changes.len().saturating_sub(LISTED_CHANGES);
    if omitted > 0 {
        lines.push(format!("  {omitted} earlier ones, which `change list` shows"));
    }
    lines.extend(changes.into_iter().skip(omitted).map(|change| format!("  {change}")));

    let notices = lines.into_iter().map(|message| OperationEvent::Notice { message });
    notices.chain(warn_of_members(runs.iter().flatten(), true)).collect()
}

/// Warns of each member that a script has left out of service although it has reached its end, as after a caught error.
pub fn list_left_members(runs: &ScriptRuns) -> Vec<OperationEvent> {
    let (started, listed_before) = runs.take_for_listing();
    if started.len() == listed_before {
        return Vec::new();
    }

    let runs: Vec<_> = started.iter().filter(|run| !run.members.is_empty()).filter_map(ScriptRun::read).collect();
    warn_of_members(runs.iter(), false)
}

fn warn_of_members<'r>(runs: impl Iterator<Item = &'r ScriptRun<'r>>, is_early: bool) -> Vec<OperationEvent> {
    let mut members = TouchedMembers::default();
    for run in runs {
        members.apply_run(run);
    }

    // A script that has reached its end may exist to add or remove a member, or may have started it with a program.
    members.0.retain(|member| is_early || (member.was_member && member.place != ListPlace::Removed));
    let warnings = members.0.iter().filter_map(|member| member.describe(is_early));
    warnings.map(|message| OperationEvent::Warning { message }).collect()
}

/// A run of the script, with its journal.
struct ScriptRun<'r> {
    started: &'r StartedRun,
    record: RunRecord,
}

impl<'r> ScriptRun<'r> {
    fn read(started: &'r StartedRun) -> Option<Self> {
        Some(ScriptRun { started, record: RunRecord::read_journal(&started.journal)? })
    }

    fn list_steps(&self) -> impl Iterator<Item = (ChangeAction, &StepRecord)> {
        self.record.steps.iter().filter_map(|step| Some((ChangeAction::deserialize(&step.action).ok()?, step)))
    }

    /// Returns a line with the steps that have changed something, or may have.
    fn describe(&self) -> Option<String> {
        let acted = self.list_steps().filter(|(action, step)| has_acted(step) && !action.traits().is_read_only);
        // A leadership transfer that the plan lacks has the number of the step after it.
        let steps: Vec<_> = acted.map(|(_, step)| step).collect();
        let last_steps = steps.chunk_by(|one, next| one.number == next.number).filter_map(<[_]>::last);
        let titles: Vec<_> = last_steps.filter_map(|step| self.describe_step(step)).collect();

        let steps = match titles.split_at_checked(titles.len().checked_sub(1)?) {
            Some((earlier, [last])) if titles.len() > LISTED_STEPS => format!("{} steps, then {last}", earlier.len()),
            _ => titles.join(", "),
        };
        Some(format!("{} on {}: {steps}", self.record.id, self.started.cluster))
    }

    fn describe_step(&self, step: &StepRecord) -> Option<String> {
        let title = self.started.titles.get(usize::try_from(step.number - 1).ok()?)?;
        Some(match step.outcome.as_deref() {
            Some("done") => title.clone(),
            outcome => format!("{title} ({})", outcome.unwrap_or("unknown")),
        })
    }

    /// Returns the name and the peer URLs of a member. One that has never started has an empty name.
    fn find_member<'s>(&'s self, who: &'s MemberSelector) -> Option<(&'s str, &'s [String])> {
        match who {
            MemberSelector::Id(id) => {
                let member = self.started.members.iter().find(|member| member.id == *id)?;
                Some((&member.name, &member.peer_urls))
            }
            MemberSelector::At { name, peer_urls } => Some((name, peer_urls)),
        }
    }

    /// Returns whether the run was interrupted in a procedure that only its own plan can finish.
    fn needs_resuming(&self) -> bool {
        let planned = parse_actions(&self.record.planned);
        let lets_join = !list_joining(&planned).is_empty() && self.record.operation != "member start";
        self.record.state.is_resumable() && (lets_join || self.record.builds_cluster())
    }
}

fn has_acted(step: &StepRecord) -> bool {
    step.has_intent && !matches!(step.outcome.as_deref(), Some("already" | "skipped"))
}

/// What the script has done to the place of a member in the member list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ListPlace {
    /// It is as before the script, or the member has become a voter.
    Settled,
    Removed,
    Learner,
}

struct TouchedMember<'r> {
    /// The last run that has taken it out of service.
    run: &'r ScriptRun<'r>,
    name: String,
    peer_urls: Vec<String>,
    /// False for a member that the script has added. Removing it again leaves nothing behind.
    was_member: bool,
    place: ListPlace,
    is_stopped: bool,
    /// False if the step that has taken it out of service has no known outcome.
    is_certain: bool,
}

/// The members on which the steps of a script have acted.
#[derive(Default)]
struct TouchedMembers<'r>(Vec<TouchedMember<'r>>);

impl<'r> TouchedMembers<'r> {
    fn apply_run(&mut self, run: &'r ScriptRun<'r>) {
        // Such a run has started its members again by itself.
        if run.record.state == RunState::Undone {
            return;
        }

        for (action, step) in run.list_steps() {
            let outcome = step.outcome.as_deref();
            if has_acted(step) {
                self.take_out_of_service(run, &action, outcome);
            }
            if matches!(outcome, Some("done" | "already" | "unseen")) {
                self.bring_back(run, &action);
            }
        }
    }

    /// Applies a step that has begun. A stop that has failed may still have ended the process.
    fn take_out_of_service(&mut self, run: &'r ScriptRun<'r>, action: &ChangeAction, outcome: Option<&str>) {
        let is_certain = outcome == Some("done");
        for name in action.stopped_members() {
            let stopped = self.take_member(run, name, &[], true);
            self.0.push(TouchedMember { is_stopped: true, is_certain, ..stopped });
        }
        if outcome == Some("failed") {
            return;
        }

        if let ChangeAction::RemoveMember(removal) = action
            && let Some((name, peer_urls)) = run.find_member(&removal.id.into())
        {
            let removed = self.take_member(run, name, peer_urls, !name.is_empty());
            self.0.push(TouchedMember { place: ListPlace::Removed, is_certain, ..removed });
        }
        if let ChangeAction::AddMember(add) = action {
            let added = self.take_member(run, &add.name, &add.peer_urls, false);
            let place = if add.learner { ListPlace::Learner } else { ListPlace::Settled };
            self.0.push(TouchedMember { name: add.name.clone(), place, is_stopped: true, is_certain, ..added });
        }
    }

    /// Applies a step that has finished.
    fn bring_back(&mut self, run: &ScriptRun<'_>, action: &ChangeAction) {
        let promoted = if let ChangeAction::PromoteMember(step) = action { run.find_member(&step.who) } else { None };

        for touched in &mut self.0 {
            if touched.is(run, &touched.name, &[]) && action.starts_member(&touched.name) {
                touched.is_stopped = false;
            }
            // A program of the script may have started it.
            if promoted.is_some_and(|(name, peer_urls)| touched.is(run, name, peer_urls)) {
                touched.place = ListPlace::Settled;
                touched.is_stopped = false;
            }
        }
    }

    /// Takes a member out of the list for a step of this run, or describes one that no step has touched yet.
    fn take_member(
        &mut self,
        run: &'r ScriptRun<'r>,
        name: &str,
        peer_urls: &[String],
        was_member: bool,
    ) -> TouchedMember<'r> {
        let mut touched = match self.0.iter().position(|known| known.is(run, name, peer_urls)) {
            Some(at) => TouchedMember { run, ..self.0.remove(at) },
            None => TouchedMember {
                run,
                name: name.to_owned(),
                peer_urls: Vec::new(),
                was_member,
                place: ListPlace::Settled,
                is_stopped: false,
                is_certain: true,
            },
        };
        if !peer_urls.is_empty() {
            touched.peer_urls = peer_urls.to_vec();
        }
        touched
    }
}

impl TouchedMember<'_> {
    /// Returns whether a step of a run means this member.
    fn is(&self, run: &ScriptRun<'_>, name: &str, peer_urls: &[String]) -> bool {
        let has_urls = !peer_urls.is_empty() && same_urls(&self.peer_urls, peer_urls);
        self.run.started.cluster == run.started.cluster && (self.name == name || has_urls)
    }

    /// Says how the script has left the member, and what brings it back.
    fn describe(&self, is_certain: bool) -> Option<String> {
        let name = quote_argument(&self.name);
        let start = format!("`member start {name}`");
        let promote = format!("`member promote {name}`");

        let (state, commands) = match (self.place, self.is_stopped) {
            (ListPlace::Removed, _) if self.was_member => ("removed", vec![self.suggest_joining()]),
            (ListPlace::Learner, true) => ("a learner that was not started", vec![start, promote]),
            (ListPlace::Learner, false) => ("a learner", vec![promote]),
            (ListPlace::Settled, true) => ("stopped", vec![start]),
            (ListPlace::Removed | ListPlace::Settled, _) => return None,
        };

        let ScriptRun { started, record } = self.run;
        let remedy = if self.run.needs_resuming() {
            format!("`change resume {}`", record.id)
        } else {
            commands.into_iter().join(", and then ")
        };
        let verb = if is_certain && self.is_certain { "is still" } else { "may still be" };
        let text = format!("{} of {} {verb} {state}; run {remedy}", escape_word(&self.name), started.cluster);

        let options = record.selection.as_ref().map(|selection| selection.settings.clone()).unwrap_or_default();
        Some(complete_message(CATALOGUE, &text, &options))
    }

    fn suggest_joining(&self) -> String {
        let peer_urls = self.peer_urls.join(",");
        let [name, peer_urls] = [&self.name, &peer_urls].map(|word| quote_argument(word));

        if self.run.started.has_hosts && !self.run.record.retires_host() {
            format!("`member replace {name} --peer-urls {peer_urls}`")
        } else {
            format!("`member add {name} --peer-urls {peer_urls}`")
        }
    }
}
