//! The operation `edit`.

pub(super) mod diff;
mod merge_patch;

use etcdsh_base::file::{FileWriteError, StagingDir, random_suffix};
use etcdsh_base::units::quote_argument;
use etcdsh_change::actions::write_keys::check_mod_revision;
use etcdsh_change::plan::guard::PlanRefused;
use etcdsh_change::plan::keys::refuse_kubernetes_key;
use etcdsh_change::{ChangeArgs, ChangeOperation, ChangeOptions, ChangeReport};
use etcdsh_change::{PredictedKeys, report_unchecked};
use etcdsh_client::profile::create_private_file;
use serde::de::IgnoredAny;

use super::keys::check_key;
use super::prelude::*;
use super::put::{self, PutOperation};
use merge_patch::{MergePatch, is_json_object};

const BOM: char = '\u{feff}';

args! {
    pub struct Args(
        /// Key to edit.
        key: KeyBytes,
    ) {
        /// JSON merge patch to apply, without an editor. Its fields replace those of the value, and null removes one.
        merge: Option<MergePatch>,
        /// Write only if the key still has this mod_revision.
        mod_revision: Option<i64>,
    }
}

pub(crate) struct EditOperation;

impl Operation for EditOperation {
    const SPEC: OperationSpec = OperationSpec {
        name: "edit",
        summary: "Change a value in an editor, or with a JSON merge patch.",
        details: "The value is written only if no other client has modified the key in between, and the key keeps its \
                  lease. If the write fails, the error names a file with the edited text.\n\n\
                  VISUAL or EDITOR names the editor; the default is vi. A script needs the capability exec to open an \
                  editor.\n\n\
                  `--merge` leaves all other fields exactly as they are written. The result has a diff only in a dry \
                  run or on a terminal.",
        search: &["patch", "modify", "json", "key", "vi"],
        examples: &[
            example!("Edit a value", key = "/config/app"),
            example!("Set one field of a JSON value", key = "/config/app", merge = r#"{"retries": 5}"#),
        ],
        value_names: &[("merge", "JSON")],
        ..changes(Capability::Write)
    };
    type Args = ChangeArgs<Args>;
    type Report = ChangeReport;

    async fn run(ctx: &CallContext<'_>, ChangeArgs { args, options, .. }: Self::Args) -> Result<ChangeReport> {
        let keys = KeySelection::Key(KeyBytes(check_key(args.key.clone())?));
        if ctx.resume_state().is_some() {
            return Err(EditRefused::NotResumable { keys }.into());
        }

        match PredictedKeys::find(ctx).would_exist(&args.key.0) {
            Some(true) => return report_unchecked(ctx, Self::SPEC.name, "the value of the key is not predicted").await,
            Some(false) => return Err(EditRefused::NotFound { keys }.into()),
            None => {}
        }

        let (observed, old) = ctx.run_cancellable(observe_keys(&ctx.for_keys(), &keys)).await?;
        check_mod_revision(&args.key, args.mod_revision, observed.mod_revision)?;
        let Some(old) = old else { return Err(EditRefused::NotFound { keys }.into()) };

        // The plan has this refusal too, but only after the user's work.
        if let Some(refusal) = refuse_kubernetes_key(&keys, &observed, None)?
            && !options.dry_run
            && !options.allow.contains(&refusal.code)
        {
            return Err(PlanRefused { operation: Self::SPEC.name, refusals: vec![refusal] }.into());
        }

        if let Some(patch) = args.merge {
            let Some(new) = patch.apply(str::from_utf8(&old.value).unwrap_or_default())? else {
                return Err(EditRefused::NotAnObject { keys }.into());
            };
            return write_value(ctx, &old, new.as_bytes(), options).await;
        }
        let text = decode_text(&old.value).ok_or(EditRefused::Binary { keys })?;
        edit_text(ctx, &old, text, options).await
    }

    fn build_screen(report: &ChangeReport, _cluster: &str) -> Option<ResultScreen> {
        Some(report.build_screen())
    }

    fn finish_report(report: ChangeReport) -> ChangeReport {
        report.join_summary()
    }
}

/// Lets the user edit a value in a private directory, which also gets the editor's own files, and writes the result.
async fn edit_text(ctx: &CallContext<'_>, old: &KeyValue, text: &str, options: ChangeOptions) -> Result<ChangeReport> {
    let editor = ctx.editor.ok_or(EditRefused::NoEditor)?;
    let directory = StagingDir::create_beside(&ctx.caller_dirs().state.join("input"))?;
    let is_json = is_json_document(text);
    let path = directory.path().join(if is_json { "value.json" } else { "value.txt" });
    create_private_file(&path, text)?.finish()?;

    let ended = tokio::task::block_in_place(|| editor(&path));
    let mut new = std::fs::read(&path).map_err(|source| FileWriteError::from_io("read", &path, source))?;
    // Most editors end the last line by themselves.
    if !text.ends_with('\n') && new.ends_with(b"\n") {
        new.pop();
        new.pop_if(|last| *last == b'\r');
    }

    let write = async {
        ended?;
        if new.is_empty() && !text.is_empty() {
            return Err(EditRefused::Empty.into());
        }
        if is_json && let Some(problem) = find_json_problem(text, &new) {
            confirm_write(ctx, &problem, &options)?;
        }
        write_value(ctx, old, &new, options).await
    };
    match write.await {
        Err(error) if !new.is_empty() && new != old.value => Err(keep_text(ctx, &new, error)),
        done => done,
    }
}

/// Returns a value as text unless it has control characters. It may have invisible ones, which are not safe to print.
fn decode_text(value: &[u8]) -> Option<&str> {
    let text = str::from_utf8(value).ok()?;
    let is_binary = text.lines().flat_map(str::chars).any(|character| character.is_control() && character != '\t');
    if is_binary { None } else { Some(text) }
}

/// Returns true for an object or an array. A value such as `10` is JSON only by accident.
fn is_json_document(text: &str) -> bool {
    let text = text.trim_start_matches(BOM);
    text.trim_start().starts_with(['{', '[']) && serde_json::from_str::<IgnoredAny>(text).is_ok()
}

/// Says why the readers of a JSON document may reject its edited version.
fn find_json_problem(old: &str, new: &[u8]) -> Option<String> {
    let Ok(mut new) = str::from_utf8(new) else { return Some("is not UTF-8".to_owned()) };
    if old.starts_with(BOM) {
        new = new.trim_start_matches(BOM);
    }

    match serde_json::from_str::<IgnoredAny>(new) {
        Err(error) => Some(format!("is not valid JSON: {error}")),
        Ok(_) if is_json_object(old) && !is_json_object(new) => Some("is not a JSON object".to_owned()),
        Ok(_) => None,
    }
}

/// Asks whether to write a text that has a problem. Without a terminal, only `--yes` confirms that.
fn confirm_write(ctx: &CallContext<'_>, problem: &str, options: &ChangeOptions) -> Result<()> {
    let message = format!("unlike the old value, the edited text {problem}");
    if options.dry_run || options.yes {
        ctx.warn(message);
        return Ok(());
    }
    let Some(ask) = ctx.ask else { return Err(EditRefused::Unconfirmed { message }.into()) };

    let answer = ask(&ResultScreen::new(message), "Write it anyway? [y/N]")?;
    if matches!(answer.trim().to_lowercase().as_str(), "y" | "yes") {
        Ok(())
    } else {
        Err(EditRefused::Declined.into())
    }
}

/// Saves the text that could not be written, and names its file in the error.
fn keep_text(ctx: &CallContext<'_>, text: &[u8], error: Error) -> Error {
    let path = ctx.caller_dirs().state.join("edited").join(format!("{}.txt", random_suffix()));
    let saved = create_private_file(&path, "").and_then(|mut file| {
        file.write(text)?;
        file.finish()
    });

    error.with_help(&match saved {
        Ok(()) => format!("the edited text is kept in {}", quote_argument(&path.to_string_lossy())),
        Err(cause) => format!("the edited text is lost: {}", cause.to_single_line()),
    })
}

async fn write_value(
    ctx: &CallContext<'_>,
    old: &KeyValue,
    new: &[u8],
    options: ChangeOptions,
) -> Result<ChangeReport> {
    let is_changed = new != old.value;
    let args = put::Args {
        if_different: false,
        key: KeyBytes(old.key.clone()),
        value: is_changed.then(|| KeyBytes(new.to_vec())),
        file: None,
        stdin: false,
        lease: old.lease,
        ttl: None,
        mod_revision: Some(old.mod_revision.0),
        snapshot_first: false,
    };

    // The diff has the whole value, which may have secrets that do not belong in the log of a job.
    let shows_diff = is_changed && (options.dry_run || ctx.ask.is_some());

    // The journal must not get the patch.
    let given = Record::from_iter([("key", etcdsh_base::value::to_value(&args.key).map_err(Error::internal)?)]);
    let report = Box::pin(ChangeOperation::<EditedWrite>::run(ctx, ChangeArgs { args, given, options })).await?;

    let diff = shows_diff.then(|| diff::format_diff(&old.key, Some(&old.value), Some(new), usize::MAX));
    Ok(ChangeReport { diff, ..report })
}

/// A `put` under the name of `edit`. Without a value, it has nothing to do.
struct EditedWrite;

impl ClusterChange for EditedWrite {
    const SPEC: OperationSpec = EditOperation::SPEC;
    type Args = put::Args;
    type Inputs = Option<put::PutInputs>;

    async fn read_inputs(ctx: &CallContext<'_>, view: &mut ClusterView, args: put::Args) -> Result<Self::Inputs> {
        if args.value.is_none() {
            return Ok(None);
        }
        PutOperation::read_inputs(ctx, view, args).await.map(Some)
    }

    fn plan(view: &ClusterView, inputs: Self::Inputs) -> Result<ChangePlan> {
        let Some(inputs) = inputs else { return Ok(ChangePlan::new(Self::SPEC.name, view)) };
        Ok(ChangePlan { operation: Self::SPEC.name, resume_args: Record::new(), ..PutOperation::plan(view, inputs)? })
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[info(code = "not_editable", sent = SendState::Never)]
enum EditRefused {
    #[error("the key {} does not exist", keys.label())]
    #[info(code = "key_not_found", argument = "key")]
    #[help("create it with `put {} VALUE`", keys.to_arguments())]
    NotFound { keys: KeySelection },
    #[error("the value of {} is not a JSON object", keys.label())]
    #[help("omit `--merge`, or replace the value with `put`")]
    NotAnObject { keys: KeySelection },
    #[error("the value of {} is not text", keys.label())]
    #[help("replace it with `put {} --file FILE`", keys.to_arguments())]
    Binary { keys: KeySelection },
    #[error("no editor can be opened in a test")]
    #[info(code = "editor_failed")]
    #[help("pass `--merge`")]
    NoEditor,
    #[error("the edited text is empty")]
    #[info(code = "editor_failed")]
    #[help("to write an empty value, use `put`")]
    Empty,
    #[error("the edit was not confirmed")]
    #[info(code = "not_confirmed")]
    #[help("correct the text, and write it with `put KEY --file FILE`")]
    Declined,
    #[error("{message}")]
    #[info(code = "not_confirmed")]
    #[help("correct the text, and write it with `put KEY --file FILE`; `--yes` writes it as it is")]
    Unconfirmed { message: String },
    #[error("the edit of {} cannot be resumed: the value is not stored in the journal", keys.label())]
    #[info(code = "not_resumable")]
    #[help("run `edit {}` again", keys.to_arguments())]
    NotResumable { keys: KeySelection },
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case("{}", "{,}", true)]
    #[case("[1]", "[1", true)]
    #[case("{}", "[]", true)]
    #[case("{}", "\u{feff}{}", true)]
    #[case("\u{feff}{}", "\u{feff}{", true)]
    #[case("\u{feff}{}", "\u{feff}{ }", false)]
    #[case("\u{feff}{}", "{}", false)]
    #[case("10", "ten", false)]
    #[case("[section]", "[other]", false)]
    fn only_json_that_the_edit_breaks_is_a_problem(#[case] old: &str, #[case] new: &str, #[case] expected: bool) {
        assert_eq!(is_json_document(old) && find_json_problem(old, new.as_bytes()).is_some(), expected);
    }
}
