//! Copies the database and the WAL of a member to this host, where they are checked and compared.

use std::path::{Path, PathBuf};

use etcdsh_base::caller::CallerContext;
use etcdsh_base::error::Result;
use etcdsh_base::event::OperationEvent;
use etcdsh_base::file::FileWriteError;
use etcdsh_base::units::ByteSize;
use etcdsh_base::wait::PROGRESS_INTERVAL;

use crate::data::dirs::throttle;
use crate::inspect::list_numbered_files;
use crate::{HostError, MemberDriver};

/// What is copied of a member's disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CopiedPart {
    /// The newest WAL files, which the member may be writing.
    LogEnd,
    /// Everything, unless it has more than this number of bytes.
    All(u64),
}

/// The number of files in [`CopiedPart::LogEnd`]. The last one may have just been begun.
const LAST_FILES: usize = 2;

/// A local copy of a member's files.
#[derive(Debug, Default)]
pub struct DiskCopy {
    pub database: Option<PathBuf>,
    /// The newest Raft snapshot, which has the v2 store.
    pub snapshot: Option<PathBuf>,
    /// The directory with the WAL files.
    pub wal: Option<PathBuf>,
    /// The size of the database, if that is in use and was only measured.
    pub live_size: Option<u64>,
}

impl MemberDriver {
    /// Returns true if the profile names no WAL directory, and the default one does not exist.
    pub async fn lacks_default_wal_dir(&self, ctx: &CallerContext<'_>) -> Result<bool> {
        let dirs = self.resolve_dirs(ctx).await?;
        Ok(!self.manages_dirs() && dirs.wal.is_none() && dirs.machine.list_dir(ctx, &dirs.wal_dir()).await??.is_none())
    }

    /// Copies the member's files into a new directory.
    ///
    /// # Errors
    /// A file cannot be read, is too large, or has changed meanwhile.
    pub async fn copy_disk(&self, ctx: &CallerContext<'_>, part: CopiedPart, into: &Path) -> Result<DiskCopy> {
        let dirs = self.resolve_dirs(ctx).await?;
        self.copy_files(ctx, &dirs.member_dir(), &dirs.wal_dir(), part, into).await
    }

    /// Like [`Self::copy_disk`], for one of the member's archives and the WAL that was archived with it.
    pub async fn copy_archive(&self, ctx: &CallerContext<'_>, archive: &str, into: &Path) -> Result<DiskCopy> {
        let dirs = self.resolve_dirs(ctx).await?;
        let wal = match (&dirs.wal, archive.rsplit_once(".aside-")) {
            (Some(wal), Some((_, stamp))) => dirs.name_archive(wal, stamp),
            _ => format!("{archive}/wal"),
        };
        self.copy_files(ctx, archive, &wal, CopiedPart::All(u64::MAX), into).await
    }

    /// Returns the size of the member's database, which may be in use.
    pub async fn read_database_size(&self, ctx: &CallerContext<'_>) -> Result<u64> {
        let dirs = self.resolve_dirs(ctx).await?;
        let path = format!("{}/snap/db", dirs.member_dir());
        let size = dirs.machine.read_output(ctx, &["stat", "-L", "-c", "%s", "--", &path]).await?;
        Ok(size.trim().parse().unwrap_or(0))
    }

    async fn copy_files(
        &self,
        ctx: &CallerContext<'_>,
        member_dir: &str,
        wal: &str,
        part: CopiedPart,
        into: &Path,
    ) -> Result<DiskCopy> {
        let dirs = self.resolve_dirs(ctx).await?;
        let machine = &dirs.machine;
        let snap = format!("{member_dir}/snap");
        let local_wal = into.join("wal");

        let mut segments = list_numbered_files(ctx, machine, wal, ".wal").await?;
        let mut database = None;
        let mut snapshot = None;
        if part == CopiedPart::LogEnd {
            segments.drain(..segments.len().saturating_sub(LAST_FILES));
        } else {
            // A database that the leader has sent replaces the member's own at its next start, if the WAL has its
            // index.
            let names = machine.list_dir(ctx, &snap).await??.unwrap_or_default();
            snapshot = list_numbered_files(ctx, machine, &snap, ".snap").await?.pop();
            let received = snapshot.as_ref().map(|((_, index), _)| format!("{index:016x}.snap.db"));
            database = received.into_iter().chain(["db".to_owned()]).find(|name| names.contains(name));
        }

        let mut copy = DiskCopy::default();
        let mut files = Vec::new();
        if let Some(name) = database {
            files.push((format!("{snap}/{name}"), into.join("db")));
            copy.database = Some(into.join("db"));
        }
        if let Some((_, name)) = snapshot {
            files.push((format!("{snap}/{name}"), into.join("snapshot")));
            copy.snapshot = Some(into.join("snapshot"));
        }
        if !segments.is_empty() {
            files.extend(segments.iter().map(|(_, name)| (format!("{wal}/{name}"), local_wal.join(name))));
            copy.wal = Some(local_wal.clone());
        }
        if files.is_empty() {
            return Ok(copy);
        }

        let mut stat = vec!["stat", "-L", "-c", "%s %i %y", "--"];
        stat.extend(files.iter().map(|(from, _)| from.as_str()));
        let before = machine.read_output(ctx, &stat).await?;
        let size: u64 = before.lines().filter_map(|line| line.split(' ').next()?.parse::<u64>().ok()).sum();

        let path = dirs.data.clone();
        let place = machine.machine_name();
        if matches!(part, CopiedPart::All(limit) if size > limit) {
            return Err(HostError::TooLargeToCheck { path, place, size: ByteSize::new(size) }.into());
        }

        std::fs::create_dir_all(&local_wal).map_err(|source| FileWriteError::from_io("create", &local_wal, source))?;
        let what = format!("reading the disk of {}", self.member_name());
        let report_progress = throttle(PROGRESS_INTERVAL, |bytes| {
            ctx.send_event(&OperationEvent::Progress { what: what.clone(), done: ByteSize::new(bytes), total: None });
        });

        let mut versions = before.lines();
        for (from, to) in &files {
            let version = versions.next().unwrap_or_default();
            ctx.run_cancellable(Box::pin(machine.download_once(ctx, from, version, to, &report_progress))).await?;

            // A copy of a database that was written meanwhile looks corrupt. A WAL only grows, and takes much longer to
            // read.
            if copy.database.as_ref() == Some(to) {
                let after = machine.read_output(ctx, &stat).await?;
                if after.lines().next() != before.lines().next() {
                    return Err(HostError::ChangedWhileRead { path, place }.into());
                }
            }
        }
        Ok(copy)
    }
}
