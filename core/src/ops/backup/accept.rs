//! `backup accept`: records that a cluster went back on purpose.

use etcdsh_backup::acceptance::plan_acceptance;
use etcdsh_backup::identity::EventReader;
use etcdsh_backup::{BackupLocation, BackupRepository};
use etcdsh_observe::revision_samples::{find_last_sample, record_revision};
use etcdsh_observe::snapshot::describe_differing;
use etcdsh_observe::state::rebuilds::record_accepted;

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
        /// True; a run or a dry run that is refused is an error.
        #[role(Detail)]
        ok: bool,
    }
}

pub(crate) struct BackupAccept;

impl Operation for BackupAccept {
    const SPEC: OperationSpec = OperationSpec {
        name: "backup accept",
        summary: "Accept that the cluster went back on purpose, and keep its earlier backups.",
        details: "A restore by another tool looks like a loss of data. This command gives up the histories that the running \
                  cluster does not continue, so that `backup run`, `doctor` and `cluster recover` no longer report them. \
                  If the current data have no backup, it saves one first, so that a later loss is reported again.\n\n\
                  Nothing is deleted, and the earlier backups can still be restored by their names. If the cluster has \
                  lost data by accident, restore it instead.",
        search: &["acknowledge", "revision_lost", "etcdutl"],
        examples: &[
            example!("Show which histories would be given up", folder = "/backup/etcd", dry_run = true),
            example!("Accept a restore with etcdutl", folder = "/backup/etcd"),
        ],
        value_names: &[("folder", "LOCATION")],
        ..changes(Capability::Snapshot)
    };
    type Args = Args;
    type Report = BackupAcceptReport;

    async fn run(ctx: &CallContext<'_>, Args { folder, dry_run }: Args) -> Result<BackupAcceptReport> {
        ctx.require_cluster()?;
        let location = BackupLocation::choose(ctx, folder.clone())?;
        let repository = BackupRepository::open(ctx, &location)?;
        let catalog = ctx.run_cancellable(repository.read_catalog()).await?;
        let seen_before = UtcTimestamp::now();
        let view = ctx.run_cancellable(observe_members(ctx, ObserveDepth::Reads)).await?.require_access()?;
        if let Some(difference) = describe_differing(ctx, &view).await {
            return Err(DataUndecided { difference }.into());
        }
        let reader = if dry_run { EventReader::Check } else { EventReader::Backup };
        let plan = ctx.run_cancellable(Box::pin(plan_acceptance(ctx, &catalog, &view, reader))).await?;
        let verb = if dry_run { "would give up" } else { "gave up" };
        let mut lines = Vec::new();
        for marker in &plan.markers {
            let end = catalog.find_newest_of(marker.history).map(|end| format!(", up to revision {}", end.revision));
            lines.push(format!("{verb} history {}{}; its backups are kept", marker.history, end.unwrap_or_default()));
        }
        if let Some((time, seen)) = find_last_sample(ctx.caller_dirs(), view.cluster_id)
            && lines.is_empty()
            && time < seen_before
            && Some(seen) > view.newest_revision()
        {
            lines.push(format!("{verb} revision {seen}, which this host has seen"));
        }
        let changed = !dry_run && !lines.is_empty();
        if changed && !plan.has_backup {
            let help = format!("nothing was accepted; run `backup run {}` first", location.to_argument());
            let saved = save_backup(ctx, folder).await.map_err(|error| error.with_help(&help))?;
            lines.extend(saved.map(|row| format!("saved the current data to {}", row.path)));
        }
        if changed {
            record_accepted(ctx.caller_dirs(), &view)?;
            repository.write_markers(&plan.markers).await?;
            record_revision(ctx.caller_dirs(), &view);
        }
        if lines.is_empty() {
            lines.push("there is no loss to accept".to_owned());
        }
        if !changed && !plan.has_backup {
            lines.push(format!("the current data have no backup yet: run `backup run {}`", location.to_argument()));
        }
        let histories = plan.markers.iter().map(|marker| marker.history.to_string()).collect();
        Ok(BackupAcceptReport { summary: lines.join("\n"), histories, changed, ok: true })
    }
}

/// Without a backup of the accepted data, nothing would show their loss. The run's warnings are about the loss that is being accepted.
async fn save_backup(ctx: &CallContext<'_>, folder: Option<PathBuf>) -> Result<Option<BackupRow>> {
    let args = run::Args {
        folder,
        member: None,
        keep_last: None,
        keep_hourly: None,
        keep_daily: None,
        keep_weekly: None,
        keep_monthly: None,
        dry_run: false,
        also: Vec::new(),
        compress: false,
        encrypt_to: Vec::new(),
        allow_plaintext: false,
    };
    Ok(Box::pin(BackupRun::run(&ctx.for_part().with_events(&|_| {}), args)).await?.saved)
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("nothing can be accepted while the members differ")]
#[info(code = "data_differs", sent = SendState::Never)]
#[help("{difference}")]
struct DataUndecided {
    difference: String,
}
