//! The operation `txn`.

mod clauses;

use etcdsh_base::concurrent::try_join_all;
use etcdsh_change::ChangeOptions;
use etcdsh_change::actions::{ApplyTransaction, EditKeys};
use etcdsh_change::plan::keys::{find_use_by_value, refuse_kubernetes_key, refuse_unexpected_count};
use etcdsh_client::profile::Profile;
use etcdsh_client::rpc::{KeyEdit, KeyTransaction};
use etcdsh_observe::keys::{NAMED_KEYS, ObservedKeys, PARALLEL_READS, label_key};
use etcdsh_observe::view::to_i64;
use itertools::Itertools;

use self::clauses::{ComparisonFields, PutFields, TxnClause};
use super::prelude::*;
use super::put::check_lease;

/// The default of etcd's `--max-txn-ops`.
const DEFAULT_MAX_OPERATIONS: usize = 128;

args! {
    pub struct Args() {
        /// Comparisons, which must all hold: a text such as value(KEY) = TEXT or mod(KEY) > 7, a record such as
        /// {key, value}, or a row of `get`, whose key must be unchanged.
        compare: Vec<TxnClause<ComparisonFields>>,
        /// Keys to write if the comparisons hold: KEY=VALUE, or a record with key, value and optionally lease.
        put: Vec<TxnClause<PutFields>>,
        /// Keys to delete if the comparisons hold.
        delete: Vec<KeyBytes>,
        /// Keys to write otherwise.
        else_put: Vec<TxnClause<PutFields>>,
        /// Keys to delete otherwise.
        else_delete: Vec<KeyBytes>,
        /// Number of keys in the longer list of deletions. Required for more than 10 keys.
        expect: Option<i64>,
        /// Save a snapshot first, so that the old values can be restored even after a compaction.
        snapshot_first: bool,
    }
}

pub(crate) struct TxnOperation;

impl ClusterChange for TxnOperation {
    const SPEC: OperationSpec = OperationSpec {
        name: "txn",
        summary: "Compare, write and delete keys in one transaction.",
        details: "If a comparison fails and there is no else branch, the exit code is 4. Scripts get no error: the \
                  column `succeeded` tells which branch was applied. On the command line, repeat an option for each \
                  item.\n\n\
                  A comparison has one of the fields value, mod_revision, create_revision and version, and one of the \
                  operators =, !=, < and >; in a record, the operator is the field op. If a key does not exist, its \
                  revisions and its version are 0, and every comparison of its value fails.\n\n\
                  Both branches have the checks of `put` and `delete`. `change undo` reverts the transaction until \
                  etcd compacts its history.",
        search: &["etcdctl", "transaction", "atomic", "cas", "swap", "conditional"],
        examples: &[
            example!("Create a key unless it exists", compare = &["version(/owner) = 0"], put = &["/owner=web1"]),
            example!(
                "Change several keys together",
                compare = &["value(/active) = blue"],
                put = &["/active=green", "/standby=blue"],
                delete = &["/pending"]
            ),
        ],
        value_names: &[("compare", "COMPARISON"), ("put", "KEY=VALUE"), ("else_put", "KEY=VALUE")],
        ..changes(Capability::Write)
    };
    type Args = Args;
    type Inputs = Args;

    async fn prepare_call(ctx: &CallContext<'_>, args: &Args, options: &ChangeOptions) -> Result<Option<Profile>> {
        // The real run gets etcd's own response.
        let keys = (args.put.len() + args.delete.len()).max(args.else_put.len() + args.else_delete.len());
        for (count, what) in [(args.compare.len(), "comparisons"), (keys, "keys in one branch")] {
            if options.dry_run && count > DEFAULT_MAX_OPERATIONS {
                ctx.warn(format!(
                    "the transaction has {count} {what}; etcd rejects more than {DEFAULT_MAX_OPERATIONS} unless its \
                     --max-txn-ops has been raised"
                ));
            }
        }
        Ok(None)
    }

    async fn read_inputs(ctx: &CallContext<'_>, view: &mut ClusterView, args: Args) -> Result<Args> {
        if ctx.resume_state().is_some() {
            return Err(TxnNotResumable.into());
        }

        let transaction = build_transaction(&args)?;
        view.inputs.keys = Some(observe_edited_keys(ctx, &transaction).await?);
        for lease in transaction.edits().filter_map(|edit| edit.lease).dedup() {
            check_lease(ctx, lease).await?;
        }

        let cluster = ctx.require_cluster()?;
        let node = find_reader(cluster, ReadConsistency::Linearizable).await?;
        view.inputs.comparisons_hold = Some(node.test_comparisons(&transaction, cluster.call_deadline()).await?);
        Ok(args)
    }

    fn plan(view: &ClusterView, args: Args) -> Result<ChangePlan> {
        let observed = view.inputs.keys.as_ref().ok_or_else(|| Error::internal("the keys were not read"))?;
        let transaction = build_transaction(&args)?;

        // Values are not stored in the journal.
        let mut plan = ChangePlan::new(Self::SPEC.name, view)
            .with_resume_argument("compare", Value::Null)
            .with_resume_argument("put", Value::Null)
            .with_resume_argument("else_put", Value::Null);

        let keys = match observed.first.as_slice() {
            [only] => KeySelection::Key(only.clone()),
            first => KeySelection::List(first.to_vec()),
        };
        let deleted = std::cmp::max_by_key(&args.delete, &args.else_delete, |keys| keys.len());
        plan.refusals.extend(refuse_kubernetes_key(&keys, observed, None)?);
        plan.refusals.extend(refuse_unexpected_count(&summarize_keys(deleted), args.expect));

        if args.snapshot_first {
            let action = SaveSnapshot { path: None, except: None };
            plan = plan.with_step(action, "keep a copy of the old values that survives a compaction");
        }

        let reason = format!(
            "if the comparisons hold, {}; otherwise {}; at present {}",
            describe_branch(&transaction.on_success),
            describe_branch(&transaction.on_failure),
            if view.inputs.comparisons_hold == Some(true) { "they hold" } else { "one fails" }
        );
        let edits = EditKeys::new(view.cluster_id, observed.revision, observed.count);
        Ok(plan.with_step(ApplyTransaction { edits, transaction }, reason))
    }
}

fn build_transaction(args: &Args) -> Result<KeyTransaction> {
    let transaction = KeyTransaction {
        comparisons: args.compare.iter().map(|clause| clause.fields.to_comparisons()).flatten_ok().try_collect()?,
        on_success: build_branch(("put", &args.put), ("delete", &args.delete))?,
        on_failure: build_branch(("else_put", &args.else_put), ("else_delete", &args.else_delete))?,
    };

    if transaction == KeyTransaction::default() {
        let help = "pass the transaction as options, as in `txn --compare 'value(/a) = 1' --put /a=2`; unlike etcdctl, \
                    the command reads no input";
        return Err(BadArgument::invalid("put", "is missing", help).into());
    }
    Ok(transaction)
}

/// Returns the edits of two arguments, sorted by key.
fn build_branch(
    (put_name, puts): (&str, &[TxnClause<PutFields>]),
    (delete_name, deletions): (&str, &[KeyBytes]),
) -> Result<Vec<KeyEdit>> {
    let puts =
        puts.iter().map(|TxnClause { fields: put, .. }| (put_name, &put.key, Some(put.value.0.clone()), put.lease));
    let deletions = deletions.iter().map(|key| (delete_name, key, None, None));

    let mut edits = BTreeMap::new();
    for (argument, key, value, lease) in puts.chain(deletions) {
        if key.0.is_empty() {
            return Err(BadArgument::invalid(argument, "has an empty key", "pass a key that is not empty").into());
        }

        let edit = KeyEdit { key: key.0.clone(), value, lease, unchanged: Revision(0) };
        if edits.insert(key, edit).is_some() {
            let problem = format!("repeats the key {}", label_key(&key.0));
            return Err(BadArgument::invalid(argument, problem, "change each key only once in a branch").into());
        }
    }
    Ok(edits.into_values().collect())
}

/// Observes each key of both branches as `put` and `delete` would.
async fn observe_edited_keys(ctx: &CallContext<'_>, transaction: &KeyTransaction) -> Result<ObservedKeys> {
    let keys: Vec<_> = transaction.edits().map(|edit| KeyBytes(edit.key.clone())).sorted().dedup().collect();
    let mut all = summarize_keys(&keys);
    all.kubernetes = transaction.edits().find_map(|edit| find_use_by_value(edit.value.as_ref()?));

    let selections: Vec<_> = keys.into_iter().map(KeySelection::Key).collect();
    for part in selections.chunks(PARALLEL_READS) {
        for (observed, _) in try_join_all(part.iter().map(|key| observe_keys(ctx, key))).await? {
            all.revision = all.revision.max(observed.revision);
            all.kubernetes = all.kubernetes.max(observed.kubernetes);
        }
    }
    Ok(all)
}

fn summarize_keys(keys: &[KeyBytes]) -> ObservedKeys {
    let first = keys.iter().take(NAMED_KEYS).cloned().collect();
    ObservedKeys { revision: Revision(0), count: to_i64(keys.len()), first, mod_revision: None, kubernetes: None }
}

fn describe_branch(edits: &[KeyEdit]) -> String {
    if edits.is_empty() {
        return "do nothing".to_owned();
    }

    let describe = |edit: &KeyEdit| {
        let verb = if edit.value.is_some() { "write" } else { "delete" };
        format!("{verb} {}", label_key(&edit.key))
    };
    edits.iter().map(describe).join(", ")
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the transaction cannot be resumed: its values are not stored in the journal")]
#[info(code = "not_resumable", sent = SendState::Never)]
#[help("the transaction was applied completely or not at all; if `history KEY` does not show it, run `txn` again")]
struct TxnNotResumable;
