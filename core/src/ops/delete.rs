//! The operation `delete`.

use etcdsh_base::key_rows::{KeyRow, RowGroup, RowInput};
use etcdsh_base::text_file::decode_text;
use etcdsh_change::actions::DeleteKeys;
use etcdsh_change::actions::write_keys::check_mod_revision;
use etcdsh_change::plan::keys::{
    mark_events, observe_list, refuse_kubernetes_key, refuse_unexpected_count, select_keys,
};
use etcdsh_observe::call::context::ResumeState;
use etcdsh_observe::keys::{ObservedKeys, label_key};
use serde::Deserialize;

use crate::ops::prelude::*;
use crate::ops::put::read_input;

/// The largest size of keys and values that are deleted at once. The members load them into memory to compare their
/// revisions.
const MAX_DELETED_BYTES: i64 = 1 << 30;

args! {
    pub struct Args(
        /// Key to delete.
        key: Option<KeyBytes>,
    ) {
        /// Prefix of the keys to delete.
        prefix: Option<KeyBytes>,
        /// List of keys to delete. On the command line, repeat the option for each key; a comma is treated as part of
        /// the key.
        keys: Option<Vec<KeyBytes>>,
        /// Text file with the keys to delete, one per line.
        file: Option<PathBuf>,
        /// Read the keys from standard input, one per line. Not available in Rhai.
        stdin: bool,
        /// Delete the key only if it still has this mod_revision.
        mod_revision: Option<i64>,
        /// Rows of `keys` to delete, in a script. Nothing is deleted unless each key still has the mod_revision of its
        /// row.
        rows: Option<Vec<RowGroup>>,
        /// File with such rows, in JSON or JSON Lines.
        rows_file: Option<PathBuf>,
        /// Expected number of keys to delete. Required for more than 10 keys; a dry run shows the number.
        expect: Option<i64>,
        /// Save a snapshot first, so that the keys can be restored even after a compaction.
        snapshot_first: bool,
    }
}

pub(crate) struct DeleteOperation;

impl ClusterChange for DeleteOperation {
    const SPEC: OperationSpec = OperationSpec {
        name: "delete",
        summary: "Delete a key, a list of keys, or all keys with a prefix.",
        details: "The keys are deleted in one transaction. If another client writes one of them after they were \
                  counted, nothing is deleted. A dry run shows the number of keys and lists the first few. A list of \
                  keys is deleted in transactions of 128 keys each, and the command stops at the first transaction \
                  that fails.\n\n\
                  `change undo` or `undelete` can restore the keys until etcd compacts its history.\n\n\
                  Kubernetes objects are refused; delete them through the API server. `--allow kubernetes_key` \
                  overrides the refusal for one object, or for any number of events.",
        search: &["etcdctl", "remove", "rm", "prefix", "erase", "purge"],
        input: Some(PipedInput::Keys),
        examples: &[
            example!("Delete a key", key = "/config/limit"),
            example!("Show what would be deleted", prefix = "/sessions/", dry_run = true),
            example!("Delete the 1,200 keys with a prefix", prefix = "/sessions/", expect = 1200),
            example!("Delete the 300 keys listed in a file", file = "orphans.txt", expect = 300),
        ],
        ..destroys(Capability::Write)
    };
    type Args = Args;
    type Inputs = Args;

    async fn read_inputs(ctx: &CallContext<'_>, view: &mut ClusterView, args: Args) -> Result<Args> {
        if args.mod_revision.is_some() && args.key.is_none() {
            let help = "for several keys, pass their rows with `--rows-file`";
            return Err(BadArgument::invalid("mod_revision", "applies only to a single key", help).into());
        }
        if args.keys.is_some() || args.file.is_some() || args.stdin || args.rows.is_some() || args.rows_file.is_some() {
            return match ctx.resume_state() {
                Some(state) => resume_list(ctx, view, args, state).await,
                None => prepare_list(ctx, view, args).await,
            };
        }

        let keys = select_keys(args.key.clone(), args.prefix.clone())?;
        let (mut observed, _) = observe_keys(ctx, &keys).await?;
        mark_events(ctx, &keys, &mut observed).await?;

        // The interrupted run has deleted them.
        let is_already_deleted = ctx.resume_state().is_some() && observed.count == 0;
        if !is_already_deleted && let Some(key) = &args.key {
            check_mod_revision(key, args.mod_revision, observed.mod_revision)?;
        }
        check_deleted_size(ctx, view, &keys, observed.revision).await?;
        let expect = if is_already_deleted { None } else { args.expect };

        view.inputs.keys = Some(observed);
        Ok(Args { expect, ..args })
    }

    fn plan(view: &ClusterView, args: Args) -> Result<ChangePlan> {
        let observed = view.inputs.keys.as_ref().ok_or_else(|| Error::internal("the keys were not counted"))?;
        if args.expect.is_some_and(|count| count < 0) {
            return Err(BadArgument::invalid("expect", "is negative", "pass the number of keys to delete").into());
        }

        let keys = match args.keys {
            Some(keys) => KeySelection::List(keys),
            None => select_keys(args.key, args.prefix)?,
        };
        let mut plan = ChangePlan::new(Self::SPEC.name, view);
        if let KeySelection::List(_) = keys {
            // A resumed run finds the keys in the step.
            plan = plan.with_resume_argument("keys", Value::List(Vec::new())).with_resume_argument("rows", Value::Null);
        }
        plan.refusals.extend(refuse_kubernetes_key(&keys, observed, None)?);
        plan.refusals.extend(refuse_unexpected_count(observed, args.expect));
        if observed.count == 0 {
            return Ok(plan);
        }

        if args.snapshot_first {
            let action = SaveSnapshot { path: None, except: None };
            plan = plan.with_step(action, "keep a copy of the deleted keys that survives a compaction");
        }
        Ok(plan.with_step(DeleteKeys { keys, revision: observed.revision }, observed.describe()))
    }
}

/// Reads a list, and leaves its existing keys in the arguments.
async fn prepare_list(ctx: &CallContext<'_>, view: &mut ClusterView, args: Args) -> Result<Args> {
    let revisions = read_revisions(&args)?;
    let listed = read_list(ctx, &args, &revisions)?;
    let (mut observed, found) = observe_list(ctx, &listed).await?;
    mark_events(ctx, &KeySelection::List(listed.clone()), &mut observed).await?;
    for (key, expected) in &revisions {
        check_mod_revision(key, Some(*expected), found.get(key).copied())?;
    }

    let existing: Vec<_> = found.into_keys().collect();
    if let Some(first) = listed.iter().find(|key| existing.binary_search(key).is_err()) {
        let missing = listed.len() - existing.len();
        let first = label_key(&first.0);
        let message = format!(
            "the cluster does not contain {missing} of the {} listed keys, for example \"{first}\"",
            listed.len()
        );
        ctx.send_event(&OperationEvent::Warning { message });
    }

    view.inputs.keys = Some(observed);
    Ok(Args { keys: Some(existing), ..args })
}

/// The remaining keys are deleted only if they still have the values that they had when the plan was approved.
async fn resume_list(ctx: &CallContext<'_>, view: &mut ClusterView, args: Args, state: &ResumeState) -> Result<Args> {
    let planned = state.planned.iter().find_map(|step| match ChangeAction::deserialize(step) {
        Ok(ChangeAction::DeleteKeys(DeleteKeys { keys: KeySelection::List(keys), revision })) => Some((keys, revision)),
        _ => None,
    });
    let (listed, revision) = planned.unwrap_or((Vec::new(), Revision(0)));

    let (mut observed, existing) = observe_list(ctx, &listed).await?;
    mark_events(ctx, &KeySelection::List(listed), &mut observed).await?;

    let expect = Some(observed.count);
    view.inputs.keys = Some(ObservedKeys { revision, ..observed });
    Ok(Args { keys: Some(existing.into_keys().collect()), expect, ..args })
}

/// Returns the mod_revision of each row.
fn read_revisions(args: &Args) -> Result<BTreeMap<KeyBytes, i64>> {
    let mut revisions = BTreeMap::new();
    let input = match (&args.rows, &args.rows_file) {
        (Some(rows), _) => RowInput::Rows(rows.clone()),
        (None, Some(file)) => RowInput::File(file.clone()),
        (None, None) => return Ok(revisions),
    };

    input.read_rows(&mut |KeyRow { key, mod_revision, .. }| {
        let Some(revision) = mod_revision else {
            let problem = format!("has no mod_revision for {}", label_key(&key.0));
            return Err(BadArgument::invalid("rows", problem, "keep that column, or pass only the keys").into());
        };

        // Of two readings of a key, the older one decides.
        revisions.entry(key).and_modify(|known: &mut i64| *known = revision.min(*known)).or_insert(revision);
        Ok(())
    })?;
    Ok(revisions)
}

/// Returns the listed keys, sorted and deduplicated. Spaces are part of a key, and empty lines are skipped.
fn read_list(ctx: &CallContext<'_>, args: &Args, rows: &BTreeMap<KeyBytes, i64>) -> Result<Vec<KeyBytes>> {
    let argument = if args.stdin {
        "stdin"
    } else if args.file.is_some() {
        "file"
    } else {
        "keys"
    };

    let given = [
        args.key.is_some(),
        args.prefix.is_some(),
        args.keys.is_some(),
        args.file.is_some(),
        args.stdin,
        args.rows.is_some(),
        args.rows_file.is_some(),
    ];
    if given.into_iter().filter(|given| *given).count() > 1 {
        let help = "pass only one of a key, `--prefix`, `--keys`, `--file`, `--stdin` and rows";
        return Err(BadArgument::invalid(argument, "cannot be combined with another way to select keys", help).into());
    }

    let mut keys = if let Some(keys) = &args.keys {
        keys.clone()
    } else if args.rows.is_some() || args.rows_file.is_some() {
        rows.keys().cloned().collect()
    } else {
        read_key_lines(ctx, args.file.as_deref(), argument)?
    };

    keys.retain(|key| !key.0.is_empty());
    keys.sort();
    keys.dedup();
    Ok(keys)
}

/// Reads one key from each line of a file, or of standard input. Errors name `argument`.
fn read_key_lines(ctx: &CallContext<'_>, file: Option<&Path>, argument: &str) -> Result<Vec<KeyBytes>> {
    let Some(bytes) = read_input(ctx, file, "keys")? else {
        return Err(BadArgument::invalid(argument, "is too large", "split the list into smaller ones").into());
    };

    let help = "pass binary keys with `--keys`";
    let text = decode_text(&bytes)
        .map_err(|error| BadArgument::invalid(argument, format!("is not a list of keys: {error}"), help))?;
    Ok(text.lines().map(|line| KeyBytes(line.into())).collect())
}

/// Checks that the members can load all keys to delete. Small databases need no check.
async fn check_deleted_size(
    ctx: &CallContext<'_>,
    view: &ClusterView,
    keys: &KeySelection,
    revision: Revision,
) -> Result<()> {
    let mut statuses = view.members.iter().filter_map(MemberView::known_status);
    let is_small = statuses.all(|status| !status.is_bare() && status.db_in_use <= MAX_DELETED_BYTES);
    if is_small || matches!(keys, KeySelection::Key(_)) {
        return Ok(());
    }

    let mut size = SizeCounter(0);
    match read_keys(ctx.require_cluster()?, keys.to_query(revision, false), None, &mut size).await {
        Err(_) if size.0 > MAX_DELETED_BYTES => Err(TooMuchAtOnce { keys: keys.clone() }.into()),
        done => done.map(drop),
    }
}

/// Adds up the sizes of keys and values, and stops at the limit.
struct SizeCounter(i64);

impl KeySink for SizeCounter {
    async fn accept_keys(&mut self, items: Vec<KeyValue>) -> Result<()> {
        let size: usize = items.iter().map(|item| item.key.len() + item.value.len()).sum();
        self.0 = self.0.saturating_add(i64::try_from(size).unwrap_or(i64::MAX));
        if self.0 > MAX_DELETED_BYTES { Err(Error::internal("the keys are too large")) } else { Ok(()) }
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the keys {} are too large to delete in one transaction: their total size exceeds {}", keys.label(), ByteSize(MAX_DELETED_BYTES))]
#[info(code = "too_large", argument = "prefix", sent = SendState::Never)]
#[help(
    "the members would have to load all these keys into memory; delete them in parts by longer prefixes, which \
        `usage` lists"
)]
struct TooMuchAtOnce {
    keys: KeySelection,
}

#[cfg(test)]
mod tests {
    use etcdsh_change::plan::guard::approve_plan;
    use etcdsh_observe::fixtures::{build_view, build_voters};
    use etcdsh_observe::refusal::RefusalCode;

    use super::*;

    fn plan(count: i64, expect: Option<i64>) -> Result<ChangePlan> {
        let mut view = build_view(build_voters(3));
        let first = (1..=count.min(5)).map(|number| KeyBytes(format!("/app/{number}").into_bytes())).collect();
        let observed = ObservedKeys { revision: Revision(9), count, first, mod_revision: None, kubernetes: None };
        view.inputs.keys = Some(observed);
        let prefix = Some(KeyBytes(b"/app/".to_vec()));
        let plan = DeleteOperation::plan(
            &view,
            Args {
                key: None,
                prefix,
                keys: None,
                file: None,
                stdin: false,
                mod_revision: None,
                rows: None,
                rows_file: None,
                expect,
                snapshot_first: false,
            },
        )?;
        Ok(approve_plan(plan, &view, &[]).map_err(Error::from)?.plan().clone())
    }

    #[test]
    fn plan_names_the_number_and_the_first_keys() {
        let plan = plan(12, Some(12)).unwrap();
        assert_eq!(plan.steps[0].reason, "12 keys: /app/1, /app/2, /app/3, /app/4, /app/5, …");
        assert!(matches!(plan.steps[0].action, ChangeAction::DeleteKeys(DeleteKeys { revision: Revision(9), .. })));
    }

    #[test]
    fn large_deletion_requires_the_expected_count() {
        assert_eq!(plan(12, None).unwrap_err().code(), RefusalCode::UnexpectedCount.word());
        assert_eq!(plan(12, Some(-1)).unwrap_err().code(), "invalid_argument");
        assert_eq!((plan(10, None).unwrap().steps.len(), plan(0, None).unwrap().steps.len()), (1, 0));
        assert_eq!(plan(0, Some(12)).unwrap_err().code(), RefusalCode::UnexpectedCount.word());
    }
}
