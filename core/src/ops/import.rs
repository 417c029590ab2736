//! The operation `import`.

use etcdsh_base::key_rows::{KeyRow, RowGroup, RowInput};
use etcdsh_change::PredictedKeys;
use etcdsh_change::actions::edit_keys::{MAX_GUARDS, list_keys};
use etcdsh_change::actions::write_keys::{check_mod_revision, read_revision};
use etcdsh_change::engine::lock::LOCK_KEY;
use etcdsh_change::plan::keys::{
    find_kubernetes_use, find_storage_prefixes, find_use_below, find_use_by_value, refuse_kubernetes_key,
    refuse_unexpected_count,
};
use etcdsh_client::rpc::{KeyComparison, KeyEdit};
use etcdsh_observe::edits::{DifferenceBuilder, EditFile, EditWriter, KeyDifference};
use etcdsh_observe::keys::{KubernetesUse, ObservedKeys, ValueSource, label_key, read_listed_keys, read_stored_keys};
use etcdsh_observe::refusal::{RefusalCode, refusal};

use crate::ops::edit::diff::ShortDiff;
use crate::ops::prelude::*;

/// The number of keys and of bytes of the input that are compared with the cluster at once.
const COMPARED_KEYS: usize = 5_000;
const COMPARED_BYTES: usize = 8 << 20;

args! {
    pub struct Args(
        /// File with the rows of `keys`, in JSON Lines or JSON, or with the output of etcdctl get -w json.
        /// On the command line, - is standard input. Rhai also takes the rows here.
        file: Option<RowInput>,
    ) {
        /// The rows themselves, in a script.
        rows: Option<Vec<RowGroup>>,
        /// Prefix that all keys of the input must have.
        prefix: Option<KeyBytes>,
        /// Write the keys with this prefix in place of `--prefix`.
        to_prefix: Option<KeyBytes>,
        /// Also delete the keys with the prefix that the input lacks. Requires `--prefix` and `--expect`.
        prune: bool,
        /// Expected number of keys that `--prune` deletes; a dry run shows the number.
        expect: Option<i64>,
        /// Write nothing unless each key still has the mod_revision of its row; 0 if it must not exist.
        if_unchanged: bool,
        /// Accept rows with a lease. They are written without one, and never expire.
        without_lease: bool,
        /// Save a snapshot first, so that the old values can be restored even after a compaction.
        snapshot_first: bool,
    }
}

pub(crate) struct ImportInputs {
    args: Args,
    difference: KeyDifference,
    /// The old and new values, for a dry run.
    diff: Option<String>,
}

pub(crate) struct ImportOperation;

impl ClusterChange for ImportOperation {
    const SPEC: OperationSpec = OperationSpec {
        name: "import",
        summary: "Write many keys from a file or a pipeline.",
        details: "The input is the rows that `keys` returns. The whole input is checked and compared with the cluster \
                  before the first write, and keys that already have their value are left alone. A dry run shows a \
                  diff of the values. The keys are written in transactions of up to 128, and the command stops if \
                  another client has changed one of them meanwhile.\n\n\
                  `change undo` reverts the run, also an interrupted one, until etcd compacts its history. A copy of \
                  the input is kept in the state directory while the command runs. If the keys are sorted, as in the \
                  output of `keys`, memory use does not depend on their number.\n\n\
                  Kubernetes objects are refused; create them through the API server.",
        search: &["load", "bulk", "copy", "sync", "migrate", "mirror", "make-mirror", "json", "seed"],
        input: Some(PipedInput::Rows),
        examples: &[
            example!("Show what a file would change", file = "keys.jsonl", dry_run = true),
            example!(
                "Write its keys below another prefix",
                file = "keys.jsonl",
                prefix = "/staging/",
                to_prefix = "/prod/"
            ),
            example!(
                "Make a prefix equal to the file, which deletes 3 keys",
                file = "keys.jsonl",
                prefix = "/config/",
                prune = true,
                expect = 3
            ),
        ],
        ..changes(Capability::Write)
    };
    type Args = Args;
    type Inputs = ImportInputs;

    async fn read_inputs(ctx: &CallContext<'_>, view: &mut ClusterView, mut args: Args) -> Result<ImportInputs> {
        // The input may have changed, so neither `--expect` nor one undo would cover both runs.
        if ctx.resume_state().is_some() {
            return Err(ImportNotResumable.into());
        }

        let pruned = check_options(&args)?;
        let input = match (args.file.take(), args.rows.take()) {
            (Some(input), None) => input,
            (None, Some(rows)) => RowInput::Rows(rows),
            (file, _) => {
                let problem = if file.is_some() { "cannot be combined with `--rows`" } else { "is missing" };
                return Err(BadArgument::invalid("file", problem, "pass either a file or rows").into());
            }
        };

        let is_file = !matches!(input, RowInput::Rows(_));
        let (wanted, first_key) = read_input(ctx, input, &args)?;
        if first_key.is_empty() && is_file {
            ctx.warn("the input has no rows".to_owned());
        }

        let keys = pruned.clone().unwrap_or(KeySelection::List(first_key));
        let mut comparison = Comparison::begin(ctx, &keys, args.if_unchanged).await?;
        match &pruned {
            Some(prefix) => comparison.compare_prefix(ctx, &wanted, prefix).await?,
            None => comparison.compare_rows(ctx, &wanted).await?,
        }
        comparison.finish(ctx, view, args)
    }

    fn plan(view: &ClusterView, ImportInputs { args, difference, diff }: ImportInputs) -> Result<ChangePlan> {
        let observed = view.inputs.keys.as_ref().ok_or_else(|| Error::internal("the keys were not compared"))?;

        // Values are not stored in the journal.
        let mut plan = ChangePlan::new(Self::SPEC.name, view)
            .with_resume_argument("rows", Value::Null)
            .with_resume_argument("file", Value::Null);

        let keys = match observed.first.as_slice() {
            [only] if observed.count == 1 => KeySelection::Key(only.clone()),
            first => KeySelection::List(first.to_vec()),
        };
        plan.refusals.extend(refuse_kubernetes_key(&keys, observed, None)?);

        let deleted = &difference.deleted;
        if args.prune && args.expect.is_none() {
            let what = if deleted.count == 0 { "no keys".to_owned() } else { deleted.describe() };
            let remedy = format!(
                "an input that was cut off looks complete, so confirm the number with `--expect {}`",
                deleted.count
            );
            plan.refusals.push(refusal(RefusalCode::UnexpectedCount, format!("`--prune` would delete {what}"), remedy));
        } else {
            plan.refusals.extend(refuse_unexpected_count(deleted, args.expect));
        }

        if args.snapshot_first && observed.count > 0 {
            plan = plan.with_step(
                SaveSnapshot { path: None, except: None },
                "keep a copy of the old values that survives a compaction",
            );
        }
        Ok(ChangePlan { diff, ..plan.with_difference(&difference, "") })
    }
}

/// Returns the keys among which `--prune` deletes.
fn check_options(args: &Args) -> Result<Option<KeySelection>> {
    let target = args.to_prefix.as_ref().or(args.prefix.as_ref()).filter(|prefix| !prefix.0.is_empty());
    let refuse = |argument, problem, help| Err(BadArgument::invalid(argument, problem, help).into());

    if args.to_prefix.is_some() && args.prefix.is_none() {
        return refuse("to_prefix", "requires `--prefix`", "pass the prefix that it replaces");
    }
    if args.to_prefix.as_ref().is_some_and(|prefix| prefix.0.is_empty()) {
        return refuse(
            "to_prefix",
            "is empty",
            "pass the new prefix; to write keys without one, remove it from the rows",
        );
    }
    if args.if_unchanged && args.to_prefix.is_some() {
        return refuse(
            "if_unchanged",
            "cannot be combined with `--to-prefix`",
            "omit it: the revisions are those of other keys",
        );
    }
    if args.prune && target.is_none() {
        return refuse("prune", "requires a prefix that is not empty", "pass `--prefix`");
    }
    if args.expect.is_some() && !args.prune {
        return refuse("expect", "requires `--prune`", "omit it: without that, no key is deleted");
    }

    if args.prune { Ok(target.cloned().map(KeySelection::Prefix)) } else { Ok(None) }
}

/// Returns the edit for a row, with the revision at which the row was read.
fn check_row(row: KeyRow, args: &Args) -> Result<KeyEdit> {
    let from = args.prefix.as_ref().map_or(&[][..], |prefix| &prefix.0);
    let to = args.to_prefix.as_ref().map_or(from, |prefix| &prefix.0);
    let refuse = |problem, help| Err(RowRefused { key: label_key(&row.key.0), problem, help }.into());

    if row.is_ambiguous {
        return refuse(
            "may be in base64: its row has the fields of etcdctl",
            "pass the whole output of etcdctl, not only kvs; to write the rows as they are, remove the field version",
        );
    }
    let Some(rest) = row.key.0.strip_prefix(from) else {
        return refuse("does not have the prefix", "pass the prefix of the input as `--prefix`");
    };
    let key = [to, rest].concat();
    if key.is_empty() || key == LOCK_KEY.as_bytes() {
        return refuse("cannot be written", "remove the row");
    }

    if row.value.is_none() {
        return refuse("has no value", "read the rows with their values, without `--keys-only`");
    }
    if row.has_lease && !args.without_lease {
        return refuse("has a lease", "remove such rows, or pass `--without-lease` to write keys that never expire");
    }
    if args.if_unchanged && row.mod_revision.is_none_or(i64::is_negative) {
        return refuse("has no valid mod_revision", "keep that column, and set it to 0 for a new key");
    }

    let unchanged = Revision(row.mod_revision.unwrap_or(0));
    Ok(KeyEdit { key, value: row.value.map(|value| value.0), lease: None, unchanged })
}

/// Checks all rows, and returns them sorted, with the first key if there is one.
fn read_input(ctx: &CallContext<'_>, input: RowInput, args: &Args) -> Result<(EditFile, Vec<KeyBytes>)> {
    let mut writer = EditWriter::create_temporary(ctx)?;
    let mut last = Vec::new();
    let mut is_sorted = true;
    input.read_rows(&mut |row| {
        ctx.check_cancelled()?;
        let edit = check_row(row, args)?;
        is_sorted &= last < edit.key;
        last.clone_from(&edit.key);
        writer.add_edit(&edit)
    })?;

    let mut wanted = writer.finish(false)?;
    if !is_sorted {
        wanted = wanted.sort_edits(EditWriter::create_temporary(ctx)?)?;
        check_no_duplicates(&wanted)?;
    }

    let first_edit = wanted.read_edits()?.read_edit()?;
    Ok((wanted, list_keys(first_edit.as_slice())))
}

fn check_no_duplicates(sorted: &EditFile) -> Result<()> {
    let mut reader = sorted.read_edits()?;
    let mut last = Vec::new();
    while let Some(KeyEdit { key, .. }) = reader.read_edit()? {
        if key == last {
            let key = label_key(&key);
            return Err(RowRefused { key, problem: "is in the input twice", help: "keep one row for each key" }.into());
        }
        last = key;
    }
    Ok(())
}

/// Compares the input with the cluster at one revision.
struct Comparison {
    node: Arc<Node>,
    revision: Revision,
    storage_prefixes: std::collections::BTreeSet<Vec<u8>>,
    builder: DifferenceBuilder,
    predicted: PredictedKeys,
    /// The first key of Kubernetes that would change.
    kubernetes: Option<(Vec<u8>, KubernetesUse)>,
    /// True if the cluster may have a key between the first and the last one of the input.
    has_met_keys: bool,
    /// The number of keys that lose their lease.
    detached: usize,
    /// True if each key must have the mod_revision of its row.
    is_conditional: bool,
    /// The conditions of the rows that keep their value, up to the first one that is too many.
    guards: Vec<KeyComparison>,
    diff: ShortDiff,
}

impl Comparison {
    async fn begin(ctx: &CallContext<'_>, keys: &KeySelection, is_conditional: bool) -> Result<Self> {
        let cluster = ctx.require_cluster()?;
        let node = find_reader(cluster, ReadConsistency::Linearizable).await?;
        let revision =
            if keys.first_key().is_empty() { Revision(0) } else { read_revision(cluster, &node, keys).await? };
        let storage_prefixes = find_storage_prefixes(cluster).await?;
        let builder = DifferenceBuilder::new(ctx, revision)?;

        Ok(Comparison {
            node,
            revision,
            storage_prefixes,
            builder,
            predicted: PredictedKeys::find(ctx),
            kubernetes: None,
            has_met_keys: false,
            detached: 0,
            is_conditional,
            guards: Vec::new(),
            diff: ShortDiff::default(),
        })
    }

    /// Ends the comparison with its warnings.
    fn finish(self, ctx: &CallContext<'_>, view: &mut ClusterView, args: Args) -> Result<ImportInputs> {
        if self.detached > 0 {
            ctx.warn(format!("keys that lose their lease with the import, and then never expire: {}", self.detached));
        }

        let mut difference = self.builder.finish(!self.has_met_keys)?;
        if self.guards.len() <= MAX_GUARDS {
            difference.guards = self.guards;
        } else if difference.count() > 0 {
            ctx.warn(format!(
                "the rows that keep their value are compared only before the first write, because a transaction \
                 has room for only {MAX_GUARDS} of them"
            ));
        }

        let (first, kubernetes) = match self.kubernetes {
            Some((key, kind)) => (vec![KeyBytes(key)], Some(kind)),
            None => (Vec::new(), None),
        };
        let count = difference.count();
        view.inputs.keys = Some(ObservedKeys { revision: self.revision, count, first, mod_revision: None, kubernetes });
        Ok(ImportInputs { args, difference, diff: self.diff.finish() })
    }

    fn add_row(&mut self, row: KeyEdit, old: Option<&KeyValue>) -> Result<()> {
        if self.is_conditional {
            check_mod_revision(&KeyBytes(row.key.clone()), Some(row.unchanged.0), old.map(|old| old.mod_revision))?;
            if is_stored(row.value.as_deref(), old) && self.guards.len() <= MAX_GUARDS {
                self.guards.push(KeyComparison::for_unchanged(row.key.clone(), row.unchanged));
            }
        }
        self.add_key(row.key, row.value, old)
    }

    /// Adds the edit that gives a key its new value, or deletes it, unless nothing would change.
    fn add_key(&mut self, key: Vec<u8>, value: Option<Vec<u8>>, old: Option<&KeyValue>) -> Result<()> {
        // The dry run of a script knows which keys its earlier steps have written, but not their values.
        let predicted = self.predicted.would_exist(&key);
        let old = if predicted == Some(false) { None } else { old };
        let is_unchanged = predicted != Some(true) && is_stored(value.as_deref(), old);
        if is_unchanged || key == LOCK_KEY.as_bytes() {
            return Ok(());
        }

        let has_lease = old.is_some_and(|old| old.lease.is_some());
        if has_lease && value.is_some() {
            self.detached += 1;
        }

        let by_name = find_kubernetes_use(&key)
            .or_else(|| self.storage_prefixes.iter().find_map(|prefix| find_use_below(prefix, &key)));
        let by_value = value.iter().chain(old.map(|old| &old.value)).find_map(|value| find_use_by_value(value));
        if self.kubernetes.is_none()
            && let Some(kind) = by_name.max(by_value)
        {
            self.kubernetes = Some((key.clone(), kind));
        }

        self.diff.add_key(&key, old.map(|old| old.value.as_slice()), value.as_deref());
        self.builder.add_edit(&KeyEdit {
            key,
            value,
            lease: None,
            unchanged: old.map_or(Revision(0), |old| old.mod_revision),
        })
    }

    /// Merges the input with all keys that have a prefix; both are sorted. A key that the input lacks is deleted.
    async fn compare_prefix(&mut self, ctx: &CallContext<'_>, wanted: &EditFile, prefix: &KeySelection) -> Result<()> {
        let mut reader = wanted.read_edits()?;
        let source = ValueSource::Revision(self.revision);
        let mut next = reader.read_edit()?;

        let merge = async |page: Vec<KeyValue>| {
            for old in page {
                self.has_met_keys = true;
                let mut is_listed = false;
                while let Some(row) = next.take_if(|row| row.key <= old.key) {
                    is_listed = row.key == old.key;
                    self.add_row(row, if is_listed { Some(&old) } else { None })?;
                    next = reader.read_edit()?;
                }
                if !is_listed {
                    self.add_key(old.key.clone(), None, Some(&old))?;
                }
            }
            Ok(())
        };
        read_stored_keys(ctx, prefix, &source, false, merge).await?;

        while let Some(row) = next {
            self.add_row(row, None)?;
            next = reader.read_edit()?;
        }
        Ok(())
    }

    /// Looks up the keys of the input: by their range, unless that has many others, or the user may not read it.
    async fn compare_rows(&mut self, ctx: &CallContext<'_>, wanted: &EditFile) -> Result<()> {
        let cluster = ctx.require_cluster()?;
        let mut reader = wanted.read_edits()?;
        loop {
            let rows = reader.read_batch(COMPARED_KEYS, COMPARED_BYTES)?;
            if rows.is_empty() {
                return Ok(());
            }

            let keys = list_keys(&rows);
            let range = KeySelection::List(keys.clone()).to_query(self.revision, false);
            let count_query = RangeQuery { count_only: true, ..range.clone() };
            let counted = self.node.read_if_permitted(&count_query, cluster.call_deadline()).await?;
            let count = counted.and_then(|page| usize::try_from(page.count).ok());

            let mut found = FoundKeys(Vec::new());
            match count {
                Some(0) => {}
                Some(count) if count <= 2 * rows.len() => {
                    read_keys(cluster, range, None, &mut found).await?;
                }
                _ => found.0 = read_listed_keys(cluster, &self.node, &keys, self.revision, false).await?,
            }
            self.has_met_keys |= count != Some(0);

            for row in rows {
                let old = found.0.binary_search_by(|old| old.key.cmp(&row.key)).ok().and_then(|at| found.0.get(at));
                self.add_row(row, old)?;
            }
        }
    }
}

/// Returns true if a key is already as the import would leave it.
fn is_stored(value: Option<&[u8]>, old: Option<&KeyValue>) -> bool {
    value == old.map(|old| old.value.as_slice()) && old.is_none_or(|old| old.lease.is_none())
}

struct FoundKeys(Vec<KeyValue>);

impl KeySink for FoundKeys {
    async fn accept_keys(&mut self, items: Vec<KeyValue>) -> Result<()> {
        self.0.extend(items);
        Ok(())
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("nothing was imported, because the key {key} {problem}")]
#[info(code = "invalid_row", sent = SendState::Never)]
#[help("{help}")]
struct RowRefused {
    key: String,
    problem: &'static str,
    help: &'static str,
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the import cannot be resumed: its rows are not stored in the journal")]
#[info(code = "not_resumable", sent = SendState::Never)]
#[help("run `import` again with the same input; keys that already have their value are left alone")]
struct ImportNotResumable;
