//! The operation `undelete`.

use std::collections::HashSet;

use etcdsh_backup::hints::{EarlierBackups, find_backup, find_earlier_backups};
use etcdsh_backup::point_in_time::describe_point_in_time;
use etcdsh_base::codes;
use etcdsh_change::actions::RestoreKeys;
use etcdsh_change::plan::keys::{add_older_use, find_kubernetes_use, refuse_kubernetes_key, select_keys};
use etcdsh_client::rpc::KeyChange;
use etcdsh_observe::keys::{
    ChangeSink, DeletionSummary, KeyScan, NAMED_KEYS, ObservedKeys, ValueSource, count_missing_keys, read_listed_keys,
};
use etcdsh_observe::revision_samples::resolve_time;
use futures_util::FutureExt;

use crate::ops::change::undo::find_bulk_write;
use crate::ops::keys::check_revision;
use crate::ops::prelude::*;

args! {
    pub struct Args(
        /// Key to restore.
        key: Option<KeyBytes>,
    ) {
        /// Prefix of the keys to restore.
        prefix: Option<KeyBytes>,
        /// Revision to restore from; by default the one before the last deletion.
        revision: Option<i64>,
        /// Restore the keys as of this time; a duration such as 10min means that long ago. The time is resolved with
        /// the change log of `backup follow`, or else with the revisions recorded on this host.
        at: Option<UtcTimestamp>,
        /// Snapshot to restore from; with `--at`, the location of a continuous backup.
        snapshot: Option<PathBuf>,
        /// Also restore keys whose lease no longer exists. They are restored without a lease and never expire.
        without_lease: bool,
    }
}

pub(crate) struct UndeleteInputs {
    pub(crate) args: Args,
    /// Which earlier deletions stay, and how to revert them too.
    pub(crate) left_out: Option<String>,
}

pub(crate) struct UndeleteOperation;

impl ClusterChange for UndeleteOperation {
    const SPEC: OperationSpec = OperationSpec {
        name: "undelete",
        summary: "Restore deleted keys from the history or a backup.",
        details: "The values are read from etcd's history, or from a snapshot if the history has been compacted. With \
                  a snapshot of another cluster, the command copies keys from that cluster. Only keys that do not \
                  exist are written, so no newer value is overwritten. A key keeps its lease if the lease still \
                  exists.\n\n\
                  The keys are written in transactions of up to 128 keys each, and an interrupted run can be \
                  resumed.\n\n\
                  Kubernetes objects are refused; recreate them through the API server.",
        search: &[
            "restore",
            "recover",
            "deleted",
            "undo",
            "history",
            "copy",
            "migrate",
            "mistake",
            "accident",
            "accidentally",
            "removed",
            "lost",
        ],
        reads_backup: true,
        read_at: &["snapshot"],
        examples: &[
            example!("Restore a key that was just deleted", key = "/config/limit"),
            example!("Restore the keys that were last deleted under a prefix", prefix = "/config/"),
            example!(
                "Show which keys existed at revision 42 and have been deleted since",
                prefix = "/config/",
                revision = 42,
                dry_run = true
            ),
            example!("Restore the missing keys from a snapshot", prefix = "/config/", snapshot = "backup.db"),
            example!(
                "Restore a key as it was at 14:05 UTC",
                key = "/config/limit",
                snapshot = "/backup/etcd",
                at = "14:05"
            ),
        ],
        ..changes(Capability::Write)
    };
    type Args = Args;
    type Inputs = UndeleteInputs;

    async fn read_inputs(ctx: &CallContext<'_>, view: &mut ClusterView, mut args: Args) -> Result<UndeleteInputs> {
        let keys = select_keys(args.key.clone(), args.prefix.clone())?;
        check_revision(args.revision)?;
        let sources = [args.revision.is_some(), args.at.is_some(), args.snapshot.is_some()];
        if sources.into_iter().filter(|given| *given).count() > 1 {
            let help = "omit `--revision`, or omit `--at` and `--snapshot`; only a backup location can be combined with a revision";
            return Err(BadArgument::invalid("revision", "cannot be combined with `--at` or `--snapshot`", help).into());
        }

        let (observed, _) = observe_keys(ctx, &keys).await?;
        // Checked first, because searching the history can take a long time.
        refuse_kubernetes_key(&keys, &observed, Some("--revision REVISION".to_owned()))?;

        let mut left_out = None;
        if let Some(at) = args.at.take() {
            args.revision = Some(resolve_time(ctx, view, "at", at)?.require_exact(ctx, &keys, &|_| true).await?.0);
        } else if let Some(file) = &args.snapshot {
            warn_of_other_cluster(ctx, view, file).await;
        } else if args.revision.is_none() {
            let revision;
            (revision, left_out) = find_state_before_deletion(ctx, view, &keys, observed.revision).await?;
            args.revision = Some(revision.0);
        }

        let source = choose_source(&args)?;
        let mut kubernetes = observed.kubernetes;
        let check = |key: &[u8]| kubernetes = kubernetes.or_else(|| find_kubernetes_use(key));
        let missing = match count_missing_keys(ctx, &keys, &source, NAMED_KEYS, check).await {
            Ok(missing) => missing,
            Err(error) if error.code() == codes::COMPACTED => {
                let last = args.revision.map_or(observed.revision, Revision);
                let backups = find_earlier_backups(ctx, view.cluster_id, last, None).await;
                return Err(HistoryCompacted { keys, backups }.into());
            }
            Err(error) => return Err(etcdsh_client::rpc::name_revision_argument(error)),
        };

        if missing.count == 0 && observed.count == 0 {
            return Err(KeysNotInState { keys }.into());
        }
        if missing.count == 0 && args.snapshot.is_some() && ctx.resume_state().is_none() {
            ctx.warn(format!(
                "the chosen state has no key that the cluster lacks; if keys are missing, choose a state from before their deletion. {}",
                suggest_earlier_state(&keys)
            ));
        }

        view.inputs.keys = Some(ObservedKeys {
            revision: find_planned_start(ctx).unwrap_or(observed.revision),
            count: missing.count,
            first: missing.first.into_iter().map(KeyBytes).collect(),
            mod_revision: None,
            kubernetes: add_older_use(ctx, &keys, &source, kubernetes).await?,
        });
        Ok(UndeleteInputs { args, left_out })
    }

    fn plan(view: &ClusterView, UndeleteInputs { args, left_out }: UndeleteInputs) -> Result<ChangePlan> {
        let observed = view.inputs.keys.as_ref().ok_or_else(|| Error::internal("the keys were not counted"))?;
        let source = choose_source(&args)?;
        let keys = select_keys(args.key, args.prefix)?;

        let mut plan = ChangePlan::new(Self::SPEC.name, view)
            .with_resume_argument("revision", args.revision.map_or(Value::Null, Value::Int))
            .with_resume_argument("at", Value::Null);
        plan.left_out.extend(left_out);
        plan.refusals.extend(refuse_kubernetes_key(&keys, observed, Some(source.to_arguments()))?);
        if observed.count == 0 {
            return Ok(plan);
        }

        let origin = match &source {
            ValueSource::Revision(revision) => format!("revision {revision}"),
            ValueSource::Snapshot(path) => describe_point_in_time(path).unwrap_or_else(|| path.display().to_string()),
        };
        let reason = format!("{}; from {origin}", observed.describe());
        let action = RestoreKeys {
            keys,
            source,
            since: observed.revision,
            count: observed.count,
            without_lease: args.without_lease,
        };
        Ok(plan.with_step(action, reason))
    }
}

fn choose_source(args: &Args) -> Result<ValueSource> {
    match (&args.snapshot, args.revision) {
        (Some(path), _) => Ok(ValueSource::Snapshot(path.clone())),
        (None, Some(revision)) => Ok(ValueSource::Revision(Revision(revision))),
        (None, None) => Err(Error::internal("the revision was not determined")),
    }
}

/// Returns the revision at which the interrupted run was planned. Keys that were deleted since stay deleted.
fn find_planned_start(ctx: &CallContext<'_>) -> Option<Revision> {
    let planned = ctx.resume_state()?.planned.iter();
    planned.filter_map(|step| step.get("since")?.as_i64()).map(Revision).next()
}

/// The number of revisions that are searched first for the last deletion.
const FIRST_SEARCH: i64 = 100;
/// The factor by which the next, older part of the history is longer.
const SEARCH_GROWTH: i64 = 8;

/// Returns the revision before the last deletion, and a remark if earlier ones stay. A server reads the whole history
/// from the first revision of a scan on, so the search begins with the newest part. It stops when the next older part
/// has no deletion.
async fn find_state_before_deletion(
    ctx: &CallContext<'_>,
    view: &ClusterView,
    keys: &KeySelection,
    newest: Revision,
) -> Result<(Revision, Option<String>)> {
    let cluster = ctx.require_cluster()?;
    let node = find_reader(cluster, ReadConsistency::Linearizable).await?;
    let compacted = node.compacted_revision(keys.first_key(), cluster.call_deadline()).await?;

    let mut deletions = DeletionSummary::default();
    let oldest = compacted.unwrap_or(Revision(1));
    let mut upto = newest;
    let mut length = FIRST_SEARCH;
    while upto >= oldest {
        let known = deletions.revisions;
        let from = oldest.max(Revision(upto.0.saturating_sub(length) + 1));
        KeyScan::new(cluster, keys, from, upto).with_deletions_only().read_changes(&mut deletions).await?;
        if deletions.revisions.is_some_and(|(first, last)| first == last || known == Some((first, last))) {
            break;
        }
        upto = Revision(from.0 - 1);
        length = length.saturating_mul(SEARCH_GROWTH);
    }

    // The state before a deletion at the compacted revision is gone.
    let readable = deletions.revisions.filter(|(_, last)| compacted.is_none_or(|compacted| *last > compacted));
    let Some((first, last)) = readable else {
        let backups = find_earlier_backups(ctx, view.cluster_id, Revision(oldest.0 - 1), None).await;
        return Err(NoDeletionFound { keys: keys.clone(), compacted, backups }.into());
    };

    let KeySelection::Prefix(prefix) = keys else { return Ok((Revision(last.0 - 1), None)) };

    // A long list of keys is deleted in several transactions.
    let run = find_bulk_write(ctx.caller_dirs(), view.cluster_id, last, &prefix.0);
    let revision = Revision(run.as_ref().map_or(last, |run| run.first_revision).0 - 1);
    if revision < first.max(oldest) || run.is_some_and(|run| run.is_whole_job) {
        return Ok((revision, None));
    }

    // Nothing shows whether the earlier deletions belong to the last one.
    let mut earlier = StillDeleted { cluster, node: &node, revision, first: None };
    KeyScan::new(cluster, keys, first, revision).with_deletions_only().read_changes(&mut earlier).await?;
    let left_out = earlier.first.map(|deleted| {
        let before = oldest.max(Revision(deleted.0 - 1));
        format!(
            "only the last deletion is reverted, and other keys with this prefix have been deleted since revision \
             {deleted}; to restore those too, pass `--revision {before}`, and to restore only the last ones, \
             `--revision {revision}`"
        )
    });
    Ok((revision, left_out))
}

/// Finds the first deletion whose key does not exist again at a later revision.
struct StillDeleted<'c> {
    cluster: &'c Cluster,
    node: &'c Node,
    revision: Revision,
    first: Option<Revision>,
}

impl ChangeSink for StillDeleted<'_> {
    async fn accept_changes(&mut self, changes: Vec<KeyChange>) -> Result<()> {
        if self.first.is_some() {
            return Ok(());
        }

        let keys: Vec<_> = changes.iter().map(|change| KeyBytes(change.key.clone())).collect();
        let keys_only = true;
        let existing = read_listed_keys(self.cluster, self.node, &keys, self.revision, keys_only).boxed().await?;
        let existing: HashSet<_> = existing.into_iter().map(|item| item.key).collect();
        self.first = changes.iter().find(|change| !existing.contains(&change.key)).map(|change| change.revision);
        Ok(())
    }
}

/// Warns if a snapshot is the backup of another cluster.
async fn warn_of_other_cluster(ctx: &CallContext<'_>, view: &ClusterView, file: &Path) {
    if let Some(backup) = find_backup(ctx, file).await
        && backup.cluster_id != view.cluster_id
    {
        let other = backup.cluster_id;
        let message = format!("{} is a backup of cluster {other}, not of cluster {}", file.display(), view.cluster_id);
        ctx.send_event(&OperationEvent::Warning { message });
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the history contains no deletion of {}{}", keys.label(), self.describe_start())]
#[info(code = "nothing_deleted", sent = SendState::Never)]
#[help(if compacted.is_some(), suggest_snapshot(keys, backups))]
#[help("check the key name; `history KEY` shows all events of a key")]
struct NoDeletionFound {
    keys: KeySelection,
    compacted: Option<Revision>,
    backups: EarlierBackups,
}

impl NoDeletionFound {
    fn describe_start(&self) -> String {
        self.compacted.map(|revision| format!("; the history begins at revision {revision}")).unwrap_or_default()
    }
}

/// Returns the command that restores keys from a backup.
fn suggest_snapshot(keys: &KeySelection, backups: &EarlierBackups) -> String {
    let keys = keys.to_arguments();
    let file = backups.quote_state();
    let from_snapshot = format!(
        "try a backup: `undelete {keys} --snapshot {file}`. That has the values of \
         its own time; if the keys were deleted earlier, choose an older one from `backup list`"
    );

    let Some(location) = &backups.log else { return from_snapshot };
    let location = location.to_argument();
    format!(
        "find the deletion with `history {keys} --deleted --db {location}`, and pass the revision before it to \
         `undelete {keys} --snapshot {location} --revision REVISION`. If the change log lacks it, {from_snapshot}"
    )
}

fn suggest_earlier_state(keys: &KeySelection) -> String {
    format!(
        "`backup list` shows the snapshots. With a continuous backup, `history {} --deleted` shows the deletion, and \
         `--revision` takes the revision before it",
        keys.to_arguments()
    )
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("neither the cluster nor the chosen state has {}", keys.label())]
#[info(code = "key_not_found", sent = SendState::Never)]
#[help("check the name, and choose a state from before the deletion. {}", suggest_earlier_state(keys))]
struct KeysNotInState {
    keys: KeySelection,
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the old values of {} have been compacted", keys.label())]
#[info(code = "compacted", argument = "revision", sent = SendState::Never)]
#[help(suggest_snapshot(keys, backups))]
struct HistoryCompacted {
    keys: KeySelection,
    backups: EarlierBackups,
}

#[cfg(test)]
mod tests {
    use etcdsh_base::test_errors::summarize_errors;
    use etcdsh_observe::fixtures::{build_view, build_voters};

    use super::*;

    #[test]
    fn plan_restores_the_missing_keys_only() {
        let mut view = build_view(build_voters(3));
        let plan = |view: &ClusterView| {
            let key = Some(KeyBytes(b"/a".to_vec()));
            let revision = Some(7);
            let args = Args { key, prefix: None, revision, at: None, snapshot: None, without_lease: false };
            UndeleteOperation::plan(view, UndeleteInputs { args, left_out: None }).unwrap()
        };
        let first = vec![KeyBytes(b"/a".to_vec())];
        let observed = ObservedKeys { revision: Revision(9), count: 1, first, mod_revision: None, kubernetes: None };
        view.inputs.keys = Some(observed.clone());
        let planned = plan(&view);
        assert_eq!(planned.steps[0].reason, "1 key: /a; from revision 7");
        assert!(matches!(planned.steps[0].action, ChangeAction::RestoreKeys(RestoreKeys { since: Revision(9), .. })));
        view.inputs.keys = Some(ObservedKeys { count: 0, ..observed });
        assert!(plan(&view).steps.is_empty());
    }

    #[test]
    fn compacted_history_leads_to_a_snapshot() {
        let keys = KeySelection::Prefix(KeyBytes(b"/a b/".to_vec()));
        let errors: [Error; 3] = [
            NoDeletionFound { keys: keys.clone(), compacted: None, backups: EarlierBackups::default() }.into(),
            NoDeletionFound { keys: keys.clone(), compacted: Some(Revision(5)), backups: EarlierBackups::default() }
                .into(),
            HistoryCompacted { keys, backups: EarlierBackups { state: Some("/backups/a.db".into()), log: None } }
                .into(),
        ];
        insta::assert_snapshot!(summarize_errors(errors), @"
        nothing_deleted: /a b/*
          help: `history KEY`
        nothing_deleted: /a 5 b/*
          help: `backup list` `undelete --prefix '/a b/' --snapshot FILE`
        compacted (revision): /a b/*
          help: `backup list` `undelete --prefix '/a b/' --snapshot /backups/a.db`
        ");
    }
}
