//! The operations on recorded changes: `change list`, `change show` and `change resume`.

pub(crate) mod abandon;
pub(crate) mod lock;
pub(crate) mod running;
pub(crate) mod undo;
pub(crate) mod unfinished;

use std::marker::PhantomData;

use etcdsh_backup::point_in_time::open_points_in_time;
use etcdsh_base::args::Kind;
use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_base::report::{ForwardedReport, OperationOutput};
use etcdsh_base::screen::ScreenTable;
use etcdsh_base::units::ClosureId;
use etcdsh_base::value::to_value;
use etcdsh_change::actions::CheckCertificates;
use etcdsh_change::actions::PutFiles;
use etcdsh_change::actions::check_space::SpaceNotFreed;
use etcdsh_change::actions::restart_hook::HookClosures;
use etcdsh_change::unfinished::later_writes::check_no_later_writes;
use etcdsh_change::{ChangeArgs, ChangeOptions, ChangeReport};
use etcdsh_observe::call::context::ResumeState;
use etcdsh_observe::call::operation::{CatalogueEntry, OperationList};
use etcdsh_observe::local_history::runs::{
    RunName, RunRecord, RunState, StepRecord, find_last_resume, find_run, list_runs, list_unreadable,
};
use etcdsh_observe::refusal::RefusalCode;
use etcdsh_observe::view::to_i64;
use itertools::Itertools;

use super::cert::issue::CertIssue;
use super::cert::renew::CertRenew;
use super::prelude::*;
use super::recover::ClusterRecover;
use crate::ops::member::exec::{MemberExec, ProgramNotResumable};
use crate::ops::snapshot::restore::plan::resume_restore;

record! {
    /// A run of a change.
    pub struct ChangeRunRow {
        /// Run ID. `change show` and `change resume` accept it or a unique prefix.
        id: String,
        /// State: running, done, stopped (the run reported an error), interrupted (etcdsh or its host crashed),
        /// resumed (a later run continued it), abandoned, undone, or superseded (a later run replaced its cluster or
        /// member).
        state: RunState,
        /// Number of completed steps.
        done: i64,
        /// Number of planned steps.
        steps: i64,
        /// Operation.
        operation: String,
        /// Start time.
        started: UtcTimestamp,
        /// Cluster ID in hex.
        cluster_id: ClusterId,
    }
}

pub(crate) struct ChangeList;

impl Operation for ChangeList {
    const SPEC: OperationSpec = OperationSpec {
        name: "change list",
        summary: "List changes made from this host, newest first.",
        details: "Every change writes a journal before its first step, and this command lists those journals. \
                  Journals are stored per user and per host, so changes made by other users or from other hosts are \
                  not listed.",
        search: &["audit", "history", "journal", "log", "interrupted", "runs"],
        target: OperationTarget::Nothing,
        row_noun: "changes",
        examples: &[example!("List the changes")],
        ..READS
    };
    type Args = NoArgs;
    type Report = Vec<ChangeRunRow>;

    async fn run(ctx: &CallContext<'_>, NoArgs {}: NoArgs) -> Result<Vec<ChangeRunRow>> {
        let state = &ctx.caller_dirs().state;
        let unreadable = list_unreadable(state);
        if !unreadable.is_empty() {
            ctx.send_event(&OperationEvent::Warning { message: describe_unreadable(&unreadable) });
        }

        Ok(list_runs(state).into_iter().map(build_row).collect())
    }

    fn build_screen(rows: &Vec<ChangeRunRow>, _cluster: &str) -> Option<ResultScreen> {
        const SHOWN: usize = 20;
        let older = rows.get(SHOWN..).filter(|older| !older.is_empty())?;

        let columns = &[("id", "id"), ("state", "state"), ("done", "done"), ("steps", "steps"), ("started", "started")];
        let answer = format!("These are the last {SHOWN} of {} changes; -o wide lists all.", rows.len());
        let screen = ResultScreen::new(answer).with_part(ScreenPart::Table(ScreenTable {
            field: None,
            columns,
            max_rows: SHOWN,
        }));

        let is_open = |row: &&ChangeRunRow| row.state.is_resumable() || row.state == RunState::Running;
        let describe = |row: &ChangeRunRow| {
            ScreenItem::new(&[&row.id, row.state.word()], format!("{} of {} steps are done", row.done, row.steps))
        };
        let open = older.iter().filter(is_open).map(describe).collect_vec();
        Some(if open.is_empty() {
            screen
        } else {
            screen.with_lines(["Older changes that are open:".to_owned()]).with_items(open)
        })
    }
}

fn build_row(run: RunRecord) -> ChangeRunRow {
    ChangeRunRow {
        started: parse_journal_time(&run.started),
        done: to_i64(run.count_finished_steps()),
        steps: to_i64(run.planned.len()),
        id: run.id,
        operation: run.operation,
        state: run.state,
        cluster_id: run.cluster_id,
    }
}

/// Returns the warning about journals that cannot be read.
fn describe_unreadable(unreadable: &[String]) -> String {
    let names = unreadable.iter().map(|name| escape_word(name)).join(", ");
    format!("cannot read the journals of these runs: {names}")
}

args! {
    pub struct ChangeShowArgs(
        /// Run ID from `change list`, or a unique prefix.
        id: RunName,
    ) {}
}

record! {
    /// A step that was started or had nothing to do.
    pub struct RecordedStep {
        /// Position in the plan.
        number: i64,
        /// Action.
        step: String,
        /// Outcome; null if the run ended before it was known.
        outcome: Option<String>,
        /// Time at which the step ended, or its start time if it has no outcome.
        time: UtcTimestamp,
        /// Details.
        #[serde(serialize_with = "etcdsh_base::value::serialize_message")]
        detail: String,
        /// Action with all its parameters.
        action: Value,
        /// Results that later steps use.
        result: Value,
    }
}

record! {
    /// A run of a change, read from its journal.
    pub struct RecordedRun {
        /// Run ID.
        id: String,
        /// Start time.
        started: UtcTimestamp,
        /// Operation.
        operation: String,
        /// State: running, done, stopped, interrupted, resumed, abandoned, undone or superseded.
        state: RunState,
        /// Cluster ID in hex.
        cluster_id: ClusterId,
        /// Number of planned steps.
        planned: i64,
        /// Steps that were started or had nothing to do.
        steps: Vec<RecordedStep>,
        /// Refusals that `--allow` overrode.
        allow: Vec<String>,
        /// Arguments that are used if the run is resumed.
        args: Value,
        /// ID of the run that this run resumed.
        resumes: Option<String>,
    }
}

pub(crate) struct ChangeShow;

impl Operation for ChangeShow {
    const SPEC: OperationSpec = OperationSpec {
        name: "change show",
        summary: "Show the steps of a change.",
        details: "The steps are read from the journal of the run.\n\n\
                  A step without an outcome was in progress when etcdsh or its host crashed. Check the cluster to \
                  find out whether that step was applied.",
        search: &["audit", "history", "journal", "log"],
        target: OperationTarget::Nothing,
        examples: &[example!("Show a change by a prefix of its run ID", id = "20261126T031500Z-member-replace")],
        value_names: &[("id", "RUN-ID")],
        ..READS
    };
    type Args = ChangeShowArgs;
    type Report = RecordedRun;

    async fn run(ctx: &CallContext<'_>, ChangeShowArgs { id }: ChangeShowArgs) -> Result<RecordedRun> {
        let run = find_run(&ctx.caller_dirs().state, &id.0)?;

        Ok(RecordedRun {
            id: run.id,
            started: parse_journal_time(&run.started),
            operation: run.operation,
            state: run.state,
            cluster_id: run.cluster_id,
            planned: to_i64(run.planned.len()),
            steps: run.steps.into_iter().map(convert_step).collect(),
            allow: run.allow,
            args: convert_json(serde_json::Value::Object(run.resume_args)),
            resumes: run.resumes,
        })
    }
}

fn convert_step(step: StepRecord) -> RecordedStep {
    let word = step.action.get("action").and_then(serde_json::Value::as_str).unwrap_or_default();
    RecordedStep {
        number: step.number,
        step: word.to_owned(),
        outcome: step.outcome,
        time: parse_journal_time(&step.time),
        detail: step.detail,
        action: convert_json(step.action),
        result: convert_json(step.result),
    }
}

args! {
    pub struct ChangeResumeArgs(
        /// Run ID from `change list`, or a unique prefix.
        id: RunName<true>,
        /// Closure that was passed to the run, if any. The journal does not store it.
        closure: Option<ClosureId>,
    ) {
        /// The same hook of a rolling restart, if the run had it.
        before: Option<ClosureId>,
        /// The same hook of a rolling restart, if the run had it.
        while_stopped: Option<ClosureId>,
        /// The same hook of a rolling restart, if the run had it.
        after: Option<ClosureId>,
    }
}

/// `L` lists the operations that a run can have used.
pub(crate) struct ChangeResume<L>(PhantomData<L>);

impl<L: OperationList> Operation for ChangeResume<L> {
    const SPEC: OperationSpec = OperationSpec {
        name: "change resume",
        summary: "Resume an interrupted change.",
        details: "The change is planned again from the current state of the cluster, with its original arguments. \
                  Completed steps are skipped. Steps that leave no trace in the cluster, such as a restart, are looked \
                  up in the journal. Refusals that the original run overrode stay overridden. But if clients have \
                  written since the interruption, a restore or a recovery needs a new `--allow` to discard those \
                  writes.\n\n\
                  The journal exists only on the host that started the change. From any other host, run the original \
                  command again.\n\n\
                  A script needs the capability restore to resume a restore, certificates to resume `cert renew` or \
                  `cert issue`, exec for `member put-file`, and membership for other changes. If the change resets the root password, a script also needs auth, and \
                  root gets the password of this login.",
        search: &["continue", "retry", "crash", "interrupted", "finish", "unfinished"],
        reads_backup: true,
        runs_after_expiry: true,
        examples: &[
            example!("Show the remaining steps", id = "20261126T031500Z-member-replace", dry_run = true),
            example!("Resume a change", id = "20261126T031500Z-member-replace"),
        ],
        value_names: &[("id", "RUN-ID")],
        ..destroys(Capability::Membership)
    };
    type Args = ChangeArgs<ChangeResumeArgs>;
    type Report = ForwardedReport<ChangeReport>;

    /// Resuming a restore or a renewal needs the same capability as starting one.
    fn find_capability(dirs: &CallerDirs, args: &Record) -> Option<Capability> {
        let id = args.get("id")?.as_text()?;
        let run = find_last_resume(&dirs.state, find_run(&dirs.state, id).ok()?);
        let is_check =
            |step: &serde_json::Value| step.get("action").is_some_and(|word| word == CheckCertificates::WORD);
        let writes_files = |step: &serde_json::Value| step.get("action").is_some_and(|word| word == PutFiles::WORD);

        if [CertRenew::SPEC.name, CertIssue::SPEC.name].contains(&&*run.operation) || run.planned.iter().any(is_check) {
            Some(Capability::Certificates)
        } else if run.planned.iter().any(writes_files) {
            Some(Capability::Exec)
        } else if run.is_restore() || run.operation == ClusterRecover::SPEC.name {
            Some(Capability::Restore)
        } else {
            None
        }
    }

    fn find_extra_capability(dirs: &CallerDirs, args: &Record) -> Option<Capability> {
        let run = find_last_resume(&dirs.state, find_run(&dirs.state, args.get("id")?.as_text()?).ok()?);
        let first_args = run.resume_args.into_iter().map(|(name, field)| (name, convert_json(field)));
        etcdsh_change::plan::root_password::find_reset_capability(&first_args.collect())
    }

    async fn run(ctx: &CallContext<'_>, ChangeArgs { args, options, .. }: Self::Args) -> Result<Self::Report> {
        let state = &ctx.caller_dirs().state;
        let run = find_last_resume(state, find_run(state, &args.id.0)?);
        if let Some(later) = run.superseded_by {
            let is_new_cluster = find_run(state, &later)?.builds_cluster();
            return Err(RunSuperseded { id: run.id, later, is_new_cluster }.into());
        }
        if !run.state.is_resumable() {
            return Err(RunNotOpen { id: run.id, state: run.state }.into());
        }
        // The run had already taken all steps that free space.
        if run.stopped_by.as_deref() == Some(SpaceNotFreed::CODE) {
            return Err(SpaceStillExhausted { id: run.id, operation: run.operation }.into());
        }
        if run.operation == MemberExec::SPEC.name {
            return Err(ProgramNotResumable { id: run.id }.into());
        }

        let entry = match L::find_entry(&run.operation) {
            Some(entry) if entry.is_change() || run.is_restore() => entry,
            _ => return Err(UnknownRunOperation { id: run.id, operation: run.operation }.into()),
        };
        if !entry.spec.runs_after_expiry
            && let Some(cluster) = &ctx.cluster
        {
            cluster.check_not_expired()?;
        }

        let mut record = restore_arguments(entry, &run, args.closure, &options)?;
        let hooks = HookClosures { before: args.before, while_stopped: args.while_stopped, after: args.after };
        restore_hooks(&mut record, hooks)?;

        Box::pin(check_no_later_writes(ctx, &run, &options.allow)).await?;

        let resumed = ctx.with_resume_state(ResumeState::load(state, &run));
        resumed.run_cancellable(Box::pin(open_points_in_time(entry, &resumed, &mut record))).await?;
        if run.is_restore() {
            let report = Box::pin(resume_restore(&resumed, record)).await?;
            ctx.show(report.build_screen());
            return Ok(Self::Report::new(to_value(&report).map_err(Error::internal)?));
        }
        match Box::pin(entry.run(&resumed, record)).await? {
            OperationOutput::Value(report) => Ok(Self::Report::new(report)),
            OperationOutput::Stream(_) => Err(Error::internal("a change returned a stream")),
        }
    }
}

/// Returns the arguments of the first run, with the closure and the options of this one.
pub(crate) fn restore_arguments(
    entry: &CatalogueEntry,
    run: &RunRecord,
    closure: Option<ClosureId>,
    options: &ChangeOptions,
) -> Result<Record> {
    let mut record: Record =
        run.resume_args.clone().into_iter().map(|(name, field)| (name, convert_json(field))).collect();

    if let Some(param) = entry.all_params().find(|param| param.kind == Kind::Closure) {
        if let Some(ClosureId(number)) = closure {
            record.insert(param.name, Value::Closure(usize::try_from(number).map_err(Error::internal)?));
        } else if run.by_closure {
            return Err(MissingRunClosure { id: run.id.clone() }.into());
        }
    }

    let allowed = run.allow.iter().filter_map(|word| RefusalCode::ALL.iter().copied().find(|code| code.word() == word));
    let allow = options.allow.iter().copied().chain(allowed).map(|code| Value::from(code.word())).collect();
    record.insert("allow", Value::List(allow));
    record.insert("dry_run", options.dry_run);

    // The time limit of the first run is the minimum.
    let first_wait = record.get("wait").and_then(etcdsh_base::value::parse_elapsed).unwrap_or_default();
    record.insert("wait", Value::Elapsed(options.wait.0.max(first_wait)));
    Ok(record)
}

/// Puts the hooks of this call in place of those that the first run had. Other hooks would make it another plan.
pub(crate) fn restore_hooks(record: &mut Record, hooks: HookClosures) -> Result<()> {
    for (name, closure) in hooks.by_param() {
        let had_hook = record.get(name) == Some(&Value::Bool(true));
        match closure {
            Some(ClosureId(number)) if had_hook => {
                record.insert(name, Value::Closure(usize::try_from(number).map_err(Error::internal)?));
            }
            Some(_) => return Err(BadArgument::invalid(name, "was not passed to the run", "omit it").into()),
            None if had_hook => return Err(MissingRunHook { name }.into()),
            None => {}
        }
    }
    Ok(())
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the run was started with `--{}`, which is also required to resume it", name.replace('_', "-"))]
#[info(code = "missing_argument", argument = *name)]
#[help("pass the hook again; the journal does not store it")]
struct MissingRunHook {
    name: &'static str,
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error(
    "run {id} is {state}, so it cannot be resumed{} or abandoned", if *state == RunState::Running { ", undone" } else { "" }
)]
#[info(
    code = if *state == RunState::Running { "run_running" } else { "run_over" }, argument = "id",
    sent = SendState::Never
)]
#[help(if *state == RunState::Running, "wait for its end, or stop it with Ctrl-C; `change show {id}` shows its steps")]
#[help("run `change show {id}` to see its steps")]
struct RunNotOpen {
    id: String,
    state: RunState,
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("run {id} is superseded by run {later}, so it cannot be resumed")]
#[info(code = if *is_new_cluster { "cluster_mismatch" } else { "run_over" }, argument = "id", sent = SendState::Never)]
#[help("`change show {later}` shows the later run; if the change is still needed, run its command again")]
struct RunSuperseded {
    id: String,
    later: String,
    is_new_cluster: bool,
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("run {id} completed all steps that free space, but did not free enough")]
#[info(code = "run_over", argument = "id", sent = SendState::Never)]
#[help(
    "delete keys or raise the quota, as with `setting set quota-backend-bytes=8GiB`; then run `{operation}` again, \
     which also compacts the deleted keys"
)]
struct SpaceStillExhausted {
    id: String,
    operation: String,
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("run {id} used the operation {operation:?}, which this version of etcdsh does not support")]
#[info(code = "run_foreign")]
#[help(
    "resume the run with the version of etcdsh that started it, or check the cluster with `health` and \
        `member list`"
)]
struct UnknownRunOperation {
    id: String,
    operation: String,
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("run {id} was started with a closure, which is also required to resume it")]
#[info(code = "missing_argument", argument = "closure")]
#[help("pass the same closure again, after the run ID")]
struct MissingRunClosure {
    id: String,
}

/// Parses a time in a journal. An invalid time becomes the Unix epoch.
fn parse_journal_time(text: &str) -> UtcTimestamp {
    UtcTimestamp(etcdsh_base::value::parse_time(&Value::from(text)).unwrap_or_default())
}

/// Converts a JSON value of a journal.
fn convert_json(json: serde_json::Value) -> Value {
    use serde_json::Value as Json;
    match json {
        Json::Null => Value::Null,
        Json::Bool(flag) => Value::Bool(flag),
        Json::Number(number) => match number.as_i64() {
            Some(whole) => Value::Int(whole),
            None => Value::Float(number.as_f64().unwrap_or_default()),
        },
        Json::String(text) => Value::Text(text),
        Json::Array(items) => Value::List(items.into_iter().map(convert_json).collect()),
        Json::Object(fields) => {
            Value::Record(fields.into_iter().map(|(name, field)| convert_field(name, field)).collect())
        }
    }
}

/// Converts a JSON field of a journal. Sizes and durations are stored as plain numbers and recognized by the name of
/// the field.
fn convert_field(name: String, json: serde_json::Value) -> (String, Value) {
    let value = match (name.as_str(), convert_json(json)) {
        ("freed" | "size" | "quota" | "db_size_before" | "db_size_after", Value::Int(bytes)) => Value::Size(bytes),
        ("stalled" | "took", Value::Int(span)) => Value::Elapsed(span),
        (_, value) => value,
    };
    (name, value)
}

#[cfg(test)]
mod tests {
    use etcdsh_base::test_errors::summarize_errors;

    use super::describe_unreadable;
    use super::*;

    #[test]
    fn unreadable_journals_are_named() {
        let warning = describe_unreadable(&["20261126T031500Z-defrag-1111".to_owned(), "b".to_owned()]);
        assert!(warning.ends_with(": 20261126T031500Z-defrag-1111, b"), "{warning}");
    }

    #[test]
    fn runs_that_cannot_be_resumed() {
        let id = || "20261126T031500Z-member-replace-87b8".to_owned();
        let errors: [Error; 4] = [
            RunNotOpen { id: id(), state: RunState::Done }.into(),
            RunNotOpen { id: id(), state: RunState::Running }.into(),
            UnknownRunOperation { id: id(), operation: "teleport".to_owned() }.into(),
            MissingRunClosure { id: id() }.into(),
        ];
        insta::assert_snapshot!(summarize_errors(errors), @r#"
        run_over (id): 20261126T031500Z-member-replace-87b8
          help: `change show 20261126T031500Z-member-replace-87b8`
        run_running (id): 20261126T031500Z-member-replace-87b8
          help: `change show 20261126T031500Z-member-replace-87b8`
        run_foreign: "teleport" 20261126T031500Z-member-replace-87b8
          help: `health` `member list`
        missing_argument (closure): 20261126T031500Z-member-replace-87b8
          help:
        "#);
    }
}
