//! The operation `member exec`.

use std::fs::File;
use std::io::{BufRead, BufReader, Cursor};

use etcdsh_base::args::{Kind, Typed};
use etcdsh_base::masking::{mask_command, mask_value};
use etcdsh_base::message::to_prose;
use etcdsh_base::program::{OutputBytes, quote_output_end};
use etcdsh_base::units::escape_text;
use etcdsh_base::value::to_value;
use etcdsh_change::actions::RunProgram;
use etcdsh_change::engine::shared_lock::check_outer_lock;
use etcdsh_change::plan::member_hosts::find_host_name;
use etcdsh_change::{ChangeOptions, PlanKind, PlanSubmission, submit_plan};
use etcdsh_host::ProgramInput;
use etcdsh_observe::call::script::AssumedOutput;
use itertools::Itertools;

use super::host_selection::{HostNotConfigured, describe_unobserved, select_host};
use crate::ops::prelude::*;
use crate::ops::put::InputUnreadable;

/// The exit code for a program that does not exist.
const NOT_FOUND: i64 = 127;

/// A script need not quote the words that its language reads as other types, as in `[sleep 5]`.
#[derive(Debug, Clone, serde::Deserialize)]
#[serde(untagged, expecting = "should be a list of strings")]
pub(crate) enum ProgramWord {
    Text(String),
    Bool(bool),
    Number(i32),
}

impl Typed for ProgramWord {
    const KIND: Kind = Kind::Word;
}

impl ProgramWord {
    fn into_text(self) -> String {
        match self {
            ProgramWord::Text(text) => text,
            ProgramWord::Bool(flag) => flag.to_string(),
            ProgramWord::Number(number) => number.to_string(),
        }
    }
}

args! {
    pub struct Args(
        /// Member on whose host the program runs.
        member: MemberRef,
        /// The program and its arguments.
        words: Vec<ProgramWord>,
    ) {
        /// Pass standard input, or the pipeline in Nushell, to the program. In Rhai, use `--value` or `--file`.
        stdin: bool,
        /// Text or bytes for the program's standard input.
        value: Option<KeyBytes>,
        /// File on this host for the program's standard input.
        file: Option<PathBuf>,
        /// Return the result even if the exit code is not 0.
        no_check: bool,
        /// The program only reads, so it also runs in the dry run of a script.
        read_only: bool,
        /// Time limit for the program; by default there is none.
        wait: Option<ElapsedTime>,
        /// Show the command without running it.
        dry_run: bool,
    }
}

record! {
    /// The result of a program on a member's host.
    pub struct ExecReport {
        /// The member's name.
        member: String,
        /// The exit code; null for a dry run.
        status: Option<i64>,
        /// True if the exit code is 0; null for a dry run.
        success: Option<bool>,
        /// The standard output, or bytes if it is not UTF-8; null for a dry run.
        stdout: Option<OutputBytes>,
        /// The error output; null for a dry run.
        stderr: Option<String>,
        /// Summary of the result.
        #[role(Detail)]
        summary: String,
        /// True if the program has run, whatever it did; false for a dry run, and with `--read-only`.
        #[role(Detail)]
        changed: bool,
        /// True if this is a dry run that has found something to change.
        #[role(Detail)]
        would_change: bool,
        /// True; `success` tells how the program has ended.
        #[role(Detail)]
        ok: bool,
        /// The ID of the run, for `change show`; null for a dry run.
        #[role(Detail)]
        change_id: Option<String>,
    }
}

impl ExecReport {
    /// Returns the report of a program, which has no output in a dry run.
    fn new(member: String, output: Option<(i64, Vec<u8>, String)>) -> Self {
        let status = output.as_ref().map(|(status, ..)| *status);
        let (stdout, stderr) = output.map(|(_, stdout, stderr)| (OutputBytes(stdout), stderr)).unzip();
        ExecReport {
            member,
            status,
            success: status.map(|status| status == 0),
            stdout,
            stderr,
            summary: String::new(),
            changed: status.is_some(),
            would_change: status.is_none(),
            ok: true,
            change_id: None,
        }
    }
}

pub(crate) struct MemberExec;

impl Operation for MemberExec {
    const SPEC: OperationSpec = OperationSpec {
        name: "member exec",
        summary: "Run a program on the host of a member.",
        details: "The program runs with the ssh, sudo or kubectl of the profile, without a terminal. No shell \
                  interprets its words. The member may be stopped, and the cluster needs no quorum. The command fails \
                  if the program does. On the command line, -o raw prints exactly the bytes of the output. Piped input \
                  needs `--stdin`; to give the program none, add < /dev/null.\n\n\
                  No safety check applies to the program, so to stop a member, use `member stop`. The journal has the \
                  words and the exit code, but neither the input nor the output.",
        search: &["ssh", "shell", "execute", "command", "node"],
        examines_hosts: true,
        input: Some(PipedInput::Stream),
        value_names: &[("value", "TEXT")],
        raw_column: Some("stdout"),
        real_run_columns: &["status", "success", "stdout", "stderr"],
        examples: &[
            example!("Show the free disk space", member = "infra2", words = &["df", "-h"]),
            example!("Copy a file to the host", member = "infra2", words = &["tee", "notes.txt"], file = "notes.txt"),
            example!(
                "Ask whether the host needs a reboot",
                member = "infra2",
                words = &["test", "-e", "/run/reboot-required"],
                no_check = true,
                read_only = true
            ),
        ],
        ..changes(Capability::Exec)
    };
    type Args = Args;
    type Report = ExecReport;

    async fn run(ctx: &CallContext<'_>, args: Args) -> Result<ExecReport> {
        let words: Vec<String> = args.words.iter().cloned().map(ProgramWord::into_text).collect();
        if words.first().is_none_or(String::is_empty) {
            let help = "pass the program and its arguments, as in `member exec MEMBER -- df -h`";
            return Err(BadArgument::invalid("words", "names no program", help).into());
        }

        check_no_unread_input(ctx, &args).await?;

        let command = escape_word(&mask_command(&words));
        let (name, view) = find_target(ctx, &args.member).await?;
        let place = format!("{} of {}", escape_word(&name), ctx.name_source());

        let mut report = match ctx.simulated_runs {
            Some(programs) if !args.dry_run => {
                let mut call = Record::new();
                call.insert("member", name.as_str());
                call.insert("words", Value::List(words.into_iter().map(Value::Text).collect()));

                let AssumedOutput { status, stdout, stderr } = programs.simulate_program(&Self::SPEC, &call);
                ExecReport::new(name, Some((status, stdout.into_bytes(), stderr)))
            }
            _ => {
                let input = open_input(ctx, &args)?;
                let action = RunProgram { name, words, input, time_limit: args.wait, output: Arc::default() };
                run_program(ctx, &view, action, &command, args.dry_run).await?
            }
        };

        report.changed &= !args.read_only;
        report.summary = match report.status {
            Some(status) => format!("Exit code {status} on {place}: {command}"),
            None => format!("Dry run: {place} would run: {command}"),
        };

        if let Some(status) = report.status.filter(|status| *status != 0 && !args.no_check) {
            // Only text can be masked.
            report.stdout = report.stdout.map(|stdout| OutputBytes(stdout.to_text().as_bytes().to_vec()));
            return Err(HostProgramFailed { command, member: escape_word(&report.member), status, report }.into());
        }
        Ok(report)
    }

    fn build_screen(report: &ExecReport, _cluster: &str) -> Option<ResultScreen> {
        let bytes = report.stdout.as_ref().map_or(&[][..], |stdout| &stdout.0);
        let stderr = report.stderr.as_deref().unwrap_or_default();
        let notice = format!("({} bytes that are not text; -o raw prints them)", bytes.len());
        let output = str::from_utf8(bytes).unwrap_or(&notice).lines().chain(stderr.lines()).join("\n");
        Some(ResultScreen::new(&report.summary).with_part(ScreenPart::Verbatim(output)))
    }
}

/// Opens the input before the program starts, which might otherwise empty a file.
fn open_input(ctx: &CallContext<'_>, args: &Args) -> Result<Option<ProgramInput>> {
    let refuse = |problem: &str, help: &str| BadArgument::invalid("stdin", problem, help);

    let input = match (args.stdin, &args.value, &args.file) {
        (false, None, None) => return Ok(None),
        (false, Some(value), None) => ProgramInput::new(Cursor::new(value.0.clone())),
        // The dry run of a script has not written its files.
        (false, None, Some(_)) if args.dry_run && ctx.predicts_result => return Ok(None),
        (false, None, Some(path)) => {
            let origin = path.display().to_string();
            open_file(path).map_err(|source| InputUnreadable { argument: "file", what: "input", origin, source })?
        }
        (true, None, None) => {
            let Some(input) = ctx.standard_input() else {
                return Err(refuse(
                    "is only available on the command line and in Nushell",
                    "use `--value` or `--file`",
                )
                .into());
            };
            let stream = input.take_stream();
            ProgramInput::new(stream.map_err(|cause| refuse(&format!("is set, but {cause}"), "pipe in text or bytes"))?)
        }
        _ => {
            let help = "pass only one of `--stdin`, `--value` and `--file`";
            let argument = if args.file.is_some() { "file" } else { "value" };
            return Err(BadArgument::invalid(argument, "is a second input", help).into());
        }
    };
    Ok(Some(input))
}

fn open_file(path: &Path) -> std::io::Result<ProgramInput> {
    let mut file = BufReader::new(File::open(path)?);
    // A directory can be opened, but not read.
    file.fill_buf()?;
    Ok(ProgramInput::new(file))
}

/// Without its input, a program may empty a file. But the input may also belong to a loop around the command.
async fn check_no_unread_input(ctx: &CallContext<'_>, args: &Args) -> Result<()> {
    let has_input = args.stdin || args.value.is_some() || args.file.is_some();
    if !has_input
        && let Some(input) = ctx.standard_input()
        && (input.may_arrive().await || input.is_waiting())
    {
        return Err(InputNotPassed.into());
    }
    Ok(())
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the command has piped or redirected input, which the program would not get")]
#[info(code = "invalid_input", sent = SendState::Never)]
#[help(
    "to pass the input on, add `--stdin`; to run the program without it, add < /dev/null, or in Nushell put `null |` \
     before the command"
)]
struct InputNotPassed;

async fn run_program(
    ctx: &CallContext<'_>,
    view: &ClusterView,
    action: RunProgram,
    command: &str,
    dry_run: bool,
) -> Result<ExecReport> {
    if !dry_run {
        Box::pin(check_outer_lock(ctx)).await?;
    }

    let member = action.name.clone();
    let output = Arc::clone(&action.output);
    let plan = ChangePlan::new(MemberExec::SPEC.name, view).with_step(action, command.to_owned());
    let options = ChangeOptions { dry_run, allow: Vec::new(), wait: ElapsedTime(0), yes: false };
    let run = submit_plan(ctx, plan, view, PlanSubmission::new(PlanKind::Program, &options)).await?;

    let output = run.executed.then(|| output.get().cloned().unwrap_or_default());
    let report = ExecReport::new(member, output.map(|output| (output.code.into(), output.stdout, output.stderr)));
    Ok(ExecReport { change_id: run.change_id, ..report })
}

/// Returns the name of the member, and the cluster as far as the journal needs it.
async fn find_target(ctx: &CallContext<'_>, wanted: &MemberRef) -> Result<(String, ClusterView)> {
    if let Some(replay) = ctx.replay() {
        let view = replay.lock().to_view();
        let member = find_host_name(ctx, &view, wanted).await?;
        if view.hosting.find_host(&member).is_none() {
            return Err(HostNotConfigured { member }.into());
        }
        return Ok((member, view));
    }

    let host = select_host(ctx, wanted).await?;
    Ok((host.member_name().to_owned(), describe_unobserved(ctx.require_cluster()?)))
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("on the host of {member}, {command} failed with exit code {status}{}", self.quote_output())]
#[info(code = "command_failed", member, report = to_value(report).ok().map(|value| mask_value("", value)))]
#[help(
    if *status == NOT_FOUND,
    "install the program, and pass each argument as a word of its own; a line for a shell needs sh -c"
)]
#[help("with `--no-check`, the result has the exit code and the whole output")]
struct HostProgramFailed {
    command: String,
    member: String,
    status: i64,
    report: ExecReport,
}

impl HostProgramFailed {
    fn quote_output(&self) -> String {
        let stdout = self.report.stdout.as_ref().map(OutputBytes::to_text).unwrap_or_default();
        let outputs = [self.report.stderr.as_deref().unwrap_or_default().trim(), stdout.trim()];
        let Some(output) = outputs.into_iter().find(|output| !output.is_empty()) else { return String::new() };

        format!(": {}", to_prose(&escape_text(quote_output_end(output))))
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("run {id} cannot be resumed: nothing shows how far its program got")]
#[info(code = "not_resumable", sent = SendState::Never)]
#[help("`change show {id}` shows the program; check the host, and run `member exec` again")]
pub(crate) struct ProgramNotResumable {
    pub(crate) id: String,
}
