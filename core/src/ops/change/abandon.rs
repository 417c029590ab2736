//! The operation `change abandon`, which closes a run without finishing it.

use etcdsh_change::actions::ArchiveData;
use etcdsh_change::actions::restore_cluster::{NEWEST_ARCHIVE, RestoreStep, suggest_way_back};
use etcdsh_change::engine::journal::{JournalEntry, RunJournal};
use etcdsh_change::engine::safety_snapshots::encrypt_closed_snapshots;
use etcdsh_change::plan::resume::list_begun;
use etcdsh_change::unfinished::{RunProgress, describe_members, list_joining, parse_actions};
use etcdsh_observe::call::context::ResumeState;
use etcdsh_observe::local_history::runs::{RunName, RunRecord, find_last_resume, find_run};
use etcdsh_observe::local_history::snapshots::find_final_path;
use itertools::Itertools;

use super::RunNotOpen;
use crate::ops::prelude::*;

args! {
    pub struct Args(
        /// Run ID from `change list`, or a unique prefix.
        id: RunName<true>,
    ) {
        /// Show what the run leaves, and keep it open.
        dry_run: bool,
    }
}

record! {
    /// A run that was given up.
    pub struct AbandonedRun {
        /// Run ID; that of the last attempt if the run was resumed.
        id: String,
        /// Operation.
        operation: String,
        /// True if the run could be closed.
        #[role(Verdict)]
        ok: bool,
        /// True if the run was closed; false for a dry run.
        changed: bool,
        /// True if this is a dry run that has found something to change.
        #[role(Detail)]
        would_change: bool,
        /// What the run leaves behind, according to its journal.
        #[serde(serialize_with = "etcdsh_base::value::serialize_message")]
        leaves: Vec<String>,
    }
}

pub(crate) struct ChangeAbandon;

impl Operation for ChangeAbandon {
    const SPEC: OperationSpec = OperationSpec {
        name: "change abandon",
        summary: "Close an interrupted change without finishing it.",
        details: "Nothing is undone. The result names what the run leaves behind, such as a stopped member or a \
                  learner. If its profile had `encrypt_to`, its snapshot in the state directory is encrypted.\n\n\
                  Afterwards the run cannot be resumed, and `health` and `doctor` no longer mention it. If a restore \
                  has already installed its data, the members keep them; the result says how to go back.",
        search: &["cancel", "abort", "discard", "interrupted", "unfinished"],
        target: OperationTarget::Nothing,
        examples: &[
            example!("Show what a change would leave", id = "20261126T031500Z-member-replace", dry_run = true),
            example!("Give up a change", id = "20261126T031500Z-member-replace"),
        ],
        value_names: &[("id", "RUN-ID")],
        ..changes(Capability::Membership)
    };
    type Args = Args;
    type Report = AbandonedRun;

    async fn run(ctx: &CallContext<'_>, Args { id, dry_run }: Args) -> Result<AbandonedRun> {
        let state = &ctx.caller_dirs().state;
        let run = find_last_resume(state, find_run(state, &id.0)?);
        if !run.state.is_resumable() {
            return Err(RunNotOpen { id: run.id, state: run.state }.into());
        }

        if !dry_run {
            RunJournal::close(&run, JournalEntry::Abandoned)?;
            Box::pin(encrypt_closed_snapshots(ctx, &run.id)).await;
        }

        let leaves = list_left(state, &run);
        Ok(AbandonedRun {
            id: run.id,
            operation: run.operation,
            ok: true,
            changed: !dry_run,
            would_change: dry_run,
            leaves,
        })
    }

    fn build_screen(report: &AbandonedRun, _cluster: &str) -> Option<ResultScreen> {
        let verb = if report.changed { "Abandoned" } else { "Dry run: would abandon" };
        let id = escape_word(&report.id);
        if report.leaves.is_empty() {
            return Some(ResultScreen::new(format!("{verb} run {id}, which leaves nothing behind.")));
        }

        let screen = ResultScreen::new(format!("{verb} run {id}. According to its journal, it leaves this behind:"));
        let next = "`cluster recover --dry-run` shows what the cluster still needs".to_owned();
        Some(screen.with_lines(report.leaves.clone()).with_next(Some(next)))
    }
}

fn list_left(state: &Path, run: &RunRecord) -> Vec<String> {
    let mut left = describe_members(&RunProgress::load(state, run).list_left());

    let resumed = ResumeState::load(state, run);
    left.extend(list_begun(&resumed).filter_map(|(action, outcome)| describe_files(run, &action, outcome)).unique());

    if run.builds_cluster() || !list_joining(&parse_actions(&run.planned)).is_empty() {
        let guards = "its hosts may keep temporary start settings, such as the drop-ins ~etcdsh-*.conf of a unit, until \
                      the next change there";
        left.push(guards.to_owned());
    }

    let remaining = parse_actions(run.planned.get(run.count_finished_steps()..).unwrap_or_default());
    let describe_step = |action: &ChangeAction| match action.host_name() {
        Some(name) => format!("{} {}", action.word(), escape_word(name)),
        None => action.word().to_owned(),
    };
    if !remaining.is_empty() {
        left.push(format!("these steps were not completed: {}", remaining.iter().map(describe_step).join(", ")));
    }
    left
}

fn describe_files(run: &RunRecord, action: &ChangeAction, outcome: Option<&str>) -> Option<String> {
    match action {
        ChangeAction::Settings(step) if !step.edit().files.is_empty() => {
            let name = escape_word(&step.edit().restart.name);
            let verb = if outcome == Some("done") { "were" } else { "may have been" };
            Some(format!("the settings of {name} {verb} edited; `change undo {}` takes that back", run.id))
        }
        ChangeAction::ArchiveData(ArchiveData { name, .. }) => {
            Some(format!("the old data of {} are archived on its host", escape_word(name)))
        }
        ChangeAction::Restore(RestoreStep::CopyDataDirs { .. }) => Some(
            "copies of the snapshot's data may lie in .member.etcdsh-* beside the members' data until the next restore"
                .to_owned(),
        ),
        // The run may have ended before it renamed anything, and the old cluster may serve again.
        ChangeAction::Restore(RestoreStep::InstallDataDirs { .. }) if outcome != Some("done") => Some(
            "members that are still stopped may have the new data; if a start would complete the change, \
             `cluster recover --dry-run` says so"
                .to_owned(),
        ),
        ChangeAction::Restore(RestoreStep::InstallDataDirs { .. }) => {
            let installed = "the members have the new data, and starting them completes the change";
            let archive = run.steps.iter().find_map(|step| step.result.get(NEWEST_ARCHIVE)?.as_str());
            Some(match archive {
                Some(archive) => format!("{installed}; their old data are archived: {}", suggest_way_back(archive)),
                None => format!("{installed}; `doctor` lists the archives of their old data"),
            })
        }
        _ => {
            let file = action.saved_snapshot().map(find_final_path).filter(|file| file.exists())?;
            Some(format!("a snapshot is in {}", file.display()))
        }
    }
}
