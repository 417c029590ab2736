//! `backup accept`: records that a cluster was rolled back on purpose.

use etcdsh_backup::acceptance::plan_acceptance;
use etcdsh_backup::identity::EventReader;
use etcdsh_backup::{BackupLocation, BackupRepository};
use etcdsh_client::profile::Profile;
use etcdsh_client::rpc::Cluster;
use etcdsh_observe::revision_samples::{find_last_sample, record_revision};
use etcdsh_observe::snapshot::describe_differing;
use etcdsh_observe::state::rebuilds::{read_lineage, record_return};
use etcdsh_observe::unreachable_cluster::find_other_members;

use super::list::BackupRow;
use super::run::{self, BackupRun};
use crate::ops::prelude::*;

args! {
    /// Parameters of `backup accept`.
    pub struct Args(
        /// Backup location: a directory or s3://BUCKET/PREFIX; by default `backups` of the profile.
        folder: Option<PathBuf>,
    ) {
        /// Show which histories would be given up, without recording it.
        dry_run: bool,
        /// Public keys to encrypt the new backup to, or files with such keys; by default `encrypt_to` of the profile.
        encrypt_to: Vec<String>,
        /// Save it unencrypted, although the location has encrypted backups.
        allow_plaintext: bool,
    }
}

record! {
    /// The result of `backup accept`.
    pub struct BackupAcceptReport {
        /// The result in a few lines.
        #[serde(serialize_with = "etcdsh_base::value::serialize_message")]
        summary: String,
        /// The IDs of the histories that were given up, or would be.
        #[role(Detail)]
        histories: Vec<String>,
        /// True if a loss was accepted; false for a dry run.
        #[role(Detail)]
        changed: bool,
        /// True if this is a dry run that has found something to change.
        #[role(Detail)]
        would_change: bool,
        /// True; a run or a dry run that is refused is an error.
        #[role(Detail)]
        ok: bool,
    }
}

pub(crate) struct BackupAccept;

impl Operation for BackupAccept {
    const SPEC: OperationSpec = OperationSpec {
        name: "backup accept",
        summary: "Accept an intended rollback, so that no loss is reported.",
        details: "If you have restored older data with another tool, such as etcdutl, the backups are ahead of the \
                  cluster, and `backup run`, `doctor` and `cluster recover` report a loss of data. This command ends \
                  those reports: it gives up the histories of backups that the running cluster does not continue. It \
                  saves a backup of the current data first, so that a later loss is reported again.\n\n\
                  Nothing is deleted, and the earlier backups can still be restored by their names. If the cluster has \
                  lost data by accident, run `restore cluster` instead.",
        search: &["acknowledge", "revision_lost", "etcdutl", "warning", "history"],
        examples: &[
            example!("Show which histories would be given up", folder = "/backup/etcd", dry_run = true),
            example!("Accept a restore with etcdutl", folder = "/backup/etcd"),
        ],
        value_names: &[("folder", "LOCATION")],
        ..changes(Capability::Snapshot)
    };
    type Args = Args;
    type Report = BackupAcceptReport;

    async fn run(ctx: &CallContext<'_>, args: Args) -> Result<BackupAcceptReport> {
        let dry_run = args.dry_run;
        ctx.require_cluster()?;
        let location = BackupLocation::choose(ctx, args.folder.clone())?;
        let repository = BackupRepository::open(ctx, &location)?;
        let catalog = ctx.run_cancellable(repository.read_catalog()).await?;

        let seen_before = UtcTimestamp::now();
        let view = ctx.run_cancellable(observe_members(ctx, ObserveDepth::Reads)).await?.require_access()?;
        if let Some(difference) = describe_differing(ctx, &view).await {
            return Err(DataUndecided { difference }.into());
        }

        let reader = if dry_run { EventReader::Check } else { EventReader::Backup };
        let markers = ctx.run_cancellable(Box::pin(plan_acceptance(ctx, &catalog, &view, reader))).await?;
        let verb = if dry_run { "would give up" } else { "gave up" };
        let mut lines = Vec::new();
        for marker in &markers {
            let end = match catalog.find_newest_of(marker.history) {
                Some(newest) => format!(", up to revision {}", newest.revision),
                None => String::new(),
            };
            lines.push(format!("{verb} history {}{end}; its backups are kept", marker.history));
        }

        if let Some((time, seen)) = find_last_sample(ctx.caller_dirs(), view.cluster_id)
            && lines.is_empty()
            && time < seen_before
            && Some(seen) > view.newest_revision()
        {
            lines.push(format!("{verb} revision {seen}, which this host has seen"));
        }

        let successor = read_lineage(ctx.caller_dirs(), vec![view.cluster_id]).find_successor(view.cluster_id);
        if let Some((successor, _)) = &successor {
            lines.push(format!("{verb} cluster {}, which had replaced this one", successor.cluster));
        }

        let would_change = dry_run && !lines.is_empty();
        let changed = !dry_run && !lines.is_empty();
        if changed {
            let saved = save_backup(ctx, view.cluster_id, args)
                .await
                .map_err(|error| error.with_help("nothing was accepted"))?;
            if let Some(row) = saved {
                lines.push(format!("saved the current data to {}", row.path));
            }

            if successor.is_some() {
                record_return(ctx.caller_dirs(), &view, true)?;
            }
            repository.write_markers(&markers).await?;
            record_revision(ctx.caller_dirs(), &view);
        }

        if lines.is_empty() {
            lines.push("there is no loss to accept".to_owned());
        } else if dry_run {
            lines.push("would save a backup of the current data".to_owned());
        }

        let histories = markers.iter().map(|marker| marker.history.to_string()).collect();
        Ok(BackupAcceptReport { summary: lines.join("\n"), histories, changed, would_change, ok: true })
    }
}

/// Without a backup of the accepted data, nothing would show their loss. The run's warnings are about the loss that is
/// being accepted.
async fn save_backup(
    ctx: &CallContext<'_>,
    accepted: ClusterId,
    Args { folder, encrypt_to, allow_plaintext, .. }: Args,
) -> Result<Option<BackupRow>> {
    let args = run::Args {
        folder,
        member: None,
        keep_last: None,
        keep_within: None,
        keep_hourly: None,
        keep_daily: None,
        keep_weekly: None,
        keep_monthly: None,
        dry_run: false,
        also: Vec::new(),
        compress: false,
        encrypt_to,
        allow_plaintext,
    };

    let profile = Profile { chosen_cluster: Some(accepted), ..ctx.require_settings()?.clone() };
    let ctx = &ctx.with_cluster(Arc::new(Cluster::new(profile)?)).with_events(&|_| {});
    find_other_members(ctx).await?;
    Ok(Box::pin(BackupRun::run(ctx, args)).await?.saved)
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("nothing can be accepted while the members differ")]
#[info(code = "data_differs", sent = SendState::Never)]
#[help("{difference}")]
struct DataUndecided {
    difference: String,
}
