//! A member's own files as the source of a restore. The database lacks the last writes of a member that has crashed, so
//! the WAL is applied to a copy of it, as in `data-dir repair`.

use std::fs::File;

use etcdsh_base::file::{FileWriteError, StagingDir};
use etcdsh_base::units::quote_argument;
use etcdsh_change::recovery::repair::{
    APPLY_TIMEOUT, CompleteBase, LaterEntries, SnapshotParts, save_with_later_entries, survey_disk,
};
use etcdsh_host::{DiskCopy, EtcdProgram, MemberDriver};
use etcdsh_storage::format::archive::DatabaseFile;
use etcdsh_storage::format::repair::RepairMethod;
use etcdsh_storage::format::snap::SnapFile;
use itertools::Itertools;

use crate::ops::prelude::*;

/// The source of a restore, which may be a data directory, an archive, or the database in one of them.
pub(crate) struct WalReplay<'r> {
    pub(crate) path: &'r Path,
    /// Their etcd applies the WAL if this host has none.
    pub(crate) hosts: &'r [MemberDriver],
    /// True with `--allow writes_missing`.
    pub(crate) allows_loss: bool,
}

impl WalReplay<'_> {
    /// Lets the rest of the call read the source with the writes of its WAL. Returns the index of the last entry that
    /// was applied; none if the source is read as it is.
    ///
    /// # Errors
    /// The source cannot be opened, or writes may be missing and that was not allowed.
    pub(crate) async fn apply(&self, ctx: &CallContext<'_>) -> Result<Option<u64>> {
        let Some(files) = self.find_member_files(ctx).await? else { return Ok(None) };

        let (base, staging) = match find_base(ctx, &files).await {
            Ok(found) => found,
            Err(error) => return self.accept_loss(ctx, &error).map(|()| None),
        };
        if base.is_truncated {
            self.accept_loss(ctx, &WalObstacle::EndLost.into())?;
        }
        if base.writes == 0 && base.method == RepairMethod::Database {
            return Ok(None);
        }

        let snapshot = staging.path().join("applied.db");
        let revision = match Box::pin(self.save_snapshot(ctx, &files, &base, &snapshot)).await {
            Ok(revision) => revision,
            Err(error) => return self.accept_loss(ctx, &error).map(|()| None),
        };
        if revision < base.seen_revision {
            self.accept_loss(ctx, &WalObstacle::EndLost.into())?;
        }

        let source = self.path.display();
        if base.method != RepairMethod::Database {
            ctx.warn(format!("the database of {source} is damaged, and was repaired with the method {}", base.method));
        }
        let writes = format_count(usize::try_from(base.writes).unwrap_or(usize::MAX), "later write");
        ctx.inform(format!("reading {source} with the {writes} in its WAL: revision {revision}"));

        let opened = File::open(&snapshot).map_err(|source| FileWriteError::from_io("read", &snapshot, source))?;
        ctx.unpacked.add_stand_in(DatabaseFile::from_copy(self.path, snapshot, opened), staging);
        Ok(Some(*base.indexes.end()))
    }

    /// Returns none for a snapshot, and for a database that was copied out of its directory.
    async fn find_member_files(&self, ctx: &CallContext<'_>) -> Result<Option<DiskCopy>> {
        let database = file_source::locate_database(ctx, "file", self.path).await?.data_path().to_owned();
        let wal = file_source::find_wal(&database);
        if wal.is_none() && !self.path.is_dir() && !database.ends_with("snap/db") {
            return Ok(None);
        }

        // This also refuses a database that is in use.
        let has_hash =
            file_source::read_file(ctx, "file", self.path, |image| Ok(image.hash_offset().is_some())).await?;
        if has_hash && wal.is_none() {
            return Ok(None);
        }

        let (newest, _) = SnapFile::find_newest(&database.with_file_name(""));
        let snapshot = newest.map(|snapshot| database.with_file_name(snapshot.file_name()));
        Ok(Some(DiskCopy { database: Some(database), snapshot, wal, live_size: None }))
    }

    /// Saves a database with the later writes of the WAL, and returns its revision.
    async fn save_snapshot(
        &self,
        ctx: &CallContext<'_>,
        files: &DiskCopy,
        base: &CompleteBase,
        file: &Path,
    ) -> Result<i64> {
        let mut later = None;
        if base.writes > 0
            && let Some(wal) = &files.wal
        {
            let programs = self.find_programs(ctx, base.identity.version).await?;
            later = Some(LaterEntries { wal, indexes: base.indexes.clone(), programs, timeout: APPLY_TIMEOUT });
        }

        let identity = Some(base.identity.clone());
        let parts = SnapshotParts { base: &base.database, is_temporary: false, later, identity };
        Ok(save_with_later_entries(ctx, parts, file).await?.revision)
    }

    async fn find_programs(&self, ctx: &CallContext<'_>, version: Option<Version>) -> Result<Vec<EtcdProgram>> {
        if let Some(local) = EtcdProgram::find_local(ctx, None, version).await? {
            return Ok(vec![local]);
        }

        for host in self.hosts {
            // The etcd of a pod runs on its volume.
            ctx.hosts.open_disks.insert(host.member_name());
            if let Ok(found) = host.find_programs(ctx, None, version).await {
                return Ok(found);
            }
        }

        let version = version.map_or_else(|| "3".to_owned(), |version| format!("{}.{}", version.major, version.minor));
        Err(WalObstacle::NoProgram { version }.into())
    }

    fn accept_loss(&self, ctx: &CallContext<'_>, cause: &Error) -> Result<()> {
        ctx.check_cancelled()?;

        let loss = WalNotApplied { path: self.path.to_owned(), cause: cause.to_single_line() };
        if !self.allows_loss {
            return Err(loss.into());
        }
        ctx.warn(loss.to_string());
        Ok(())
    }
}

async fn find_base(ctx: &CallContext<'_>, files: &DiskCopy) -> Result<(CompleteBase, StagingDir)> {
    if files.wal.is_none() {
        return Err(WalObstacle::Missing.into());
    }

    // A container may have no writable home.
    let staging = StagingDir::create_beside(&ctx.caller_dirs().state.join("stored"))
        .or_else(|error| StagingDir::create_beside(&std::env::temp_dir().join("etcdsh")).map_err(|_| error))?;
    match survey_disk(ctx, files, staging.path()).await? {
        Ok(base) => Ok((base, staging)),
        Err(damage) => Err(WalObstacle::Damaged { damage: damage.into_iter().take(3).join("; ") }.into()),
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[info(code = "writes_missing")]
enum WalObstacle {
    #[error("the WAL is not in that directory")]
    Missing,
    #[error("{damage}")]
    Damaged { damage: String },
    #[error("the WAL has lost its end")]
    EndLost,
    #[error("no etcd {version} binary was found that could apply them")]
    NoProgram { version: String },
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("a restore from {} may lack writes that only its WAL has: {cause}", path.display())]
#[info(code = "writes_missing", sent = SendState::Never)]
#[help(suggest_repair(path))]
struct WalNotApplied {
    path: PathBuf,
    cause: String,
}

fn suggest_repair(path: &Path) -> String {
    let directory = match path.ancestors().nth(2) {
        Some(member) if path.is_file() => member,
        _ => path,
    };
    format!(
        "on the host with these files, `data-dir repair {} FILE` saves what can be kept as a snapshot, with `--wal-dir` for a \
         separate WAL and `--etcd` for a binary. To restore without those writes, add `--allow writes_missing`",
        quote_argument(&directory.to_string_lossy())
    )
}
