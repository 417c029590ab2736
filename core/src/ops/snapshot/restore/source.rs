//! Opens and checks the source of a cluster's restore.

use etcdsh_base::severity::Severity;
use etcdsh_observe::access::ROOT;
use etcdsh_storage::format::check::{FileCheckReport, check_file};
use etcdsh_storage::restore::{RestoreError, check_has_hash};

use super::archive::fetch_archive;
use super::hosts::{RestoreRefusal, list_hosts};
use super::plan::{Args, RestoreRefusalCode};
use super::revision::TokenInputs;
use super::wal::WalReplay;
use crate::ops::prelude::*;

pub(super) struct OpenedSource {
    /// The data that are restored.
    pub(super) checked: FileCheckReport,
    /// The database on this host. A member's WAL is beside it.
    pub(super) database: PathBuf,
    /// What identifies the data in a token. Applying a WAL twice gives the same keys, but not the same bytes.
    pub(super) content_id: String,
    /// The index of the last entry, if a WAL was applied.
    pub(super) wal_end: Option<u64>,
}

/// Opens a snapshot, a data directory or an archive. The rest of the call reads the result under the same path.
pub(super) async fn open_source(ctx: &CallContext<'_>, args: &mut Args) -> Result<OpenedSource> {
    // A member's database never has a SHA-256.
    if args.hosts && Box::pin(fetch_archive(ctx, &args.file)).await? {
        args.skip_hash_check = true;
    }

    let mut checked = check_snapshot(ctx, args).await?;
    let mut content_id = checked.stats.sha256.clone();
    let database = file_source::locate_database(ctx, "file", &args.file).await?.data_path().to_owned();

    let mut wal_end = None;
    if needs_wal(args, &checked) {
        let hosts = if args.hosts { list_hosts(ctx)? } else { Vec::new() };
        // The token of a resumed run refuses other data than the first run has had.
        let allows_loss = args.allow.contains(&RestoreRefusalCode::WritesMissing) || ctx.resume_state().is_some();
        let replay = WalReplay { path: &args.file, hosts: &hosts, allows_loss };
        wal_end = Box::pin(replay.apply(ctx)).await?;
    }
    if let Some(last_index) = wal_end {
        checked = check_snapshot(ctx, args).await?;
        content_id = format!("{content_id}+{last_index}");
    }

    if args.reset_root_password && checked.records.users.iter().all(|user| user.name != ROOT) {
        return Err(RestoreError::NoRootUser.into());
    }
    if args.scrub_auth {
        checked.records.auth_enabled = None;
    }
    check_corruption(ctx, args, &checked)?;
    Ok(OpenedSource { checked, database, content_id, wal_end })
}

fn needs_wal(args: &Args, database: &FileCheckReport) -> bool {
    if !args.hosts {
        // The steps for k3s and RKE2 begin with `data-dir repair`, and their servers have no etcd binary.
        return database.stats.rancher.is_none() || args.data_dirs.is_some() || !args.initial_cluster.is_empty();
    }

    // If the interrupted run has restored some members without the WAL, the others need the same data.
    let without_wal = TokenInputs::new(args, &database.stats.sha256);
    args.initial_cluster_token.as_ref().is_none_or(|token| without_wal.find_bump(token, None).is_none())
}

async fn check_snapshot(ctx: &CallContext<'_>, args: &Args) -> Result<FileCheckReport> {
    let skip = args.skip_hash_check;
    let check = move |image: &BoltFile| {
        check_has_hash(image, skip)?;
        Ok(check_file(image)?)
    };
    file_source::create_from_file(ctx, "file", &args.file, check).await
}

/// Refuses a corrupt snapshot, or with `--skip-hash-check` warns of its first error. Also warns of lost revisions.
fn check_corruption(ctx: &CallContext<'_>, args: &Args, checked: &FileCheckReport) -> Result<()> {
    if let Some(warning) = checked.describe_lost_revisions("the member that sent the snapshot") {
        ctx.warn(warning);
    }

    let Some(first) = checked.findings.iter().find(|finding| finding.severity == Severity::Error) else {
        return Ok(());
    };
    if !args.skip_hash_check {
        return Err(RestoreRefusal::SnapshotCorrupt { path: args.file.clone() }.into());
    }
    ctx.warn(format!(
        "the snapshot is corrupt, so the restore may fail or give wrong data; `snapshot verify` lists all errors. The first is: {}",
        first.problem
    ));
    Ok(())
}
