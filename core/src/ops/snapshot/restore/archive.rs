//! An archive on a member's host as the source of a restore.

use std::fs::File;

use etcdsh_base::concurrent::join_all;
use etcdsh_base::file::{FileWriteError, StagingDir};
use etcdsh_host::{DiskCopy, MemberDriver};
use etcdsh_storage::format::archive::DatabaseFile;
use etcdsh_storage::format::snap::SnapFile;

use super::hosts::list_hosts;
use crate::ops::prelude::*;

/// Copies an archive from the host that has it, and lets the call read that copy under the same path. Returns false for
/// any other path.
pub(crate) async fn fetch_archive(ctx: &CallContext<'_>, path: &Path) -> Result<bool> {
    if !path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("member.aside-")) {
        return Ok(false);
    }
    if ctx.unpacked.find_stand_in(path).is_some() {
        return Ok(true);
    }
    let Some((host, archive)) = find_archive(ctx, path).await? else { return Ok(false) };

    let staging = StagingDir::create_beside(&ctx.caller_dirs().state.join("stored"))?;
    let files = host.copy_archive(ctx, &archive, staging.path()).await?;
    if files.database.is_none() {
        let problem = format!("is an archive of {} without a database", escape_word(host.member_name()));
        return Err(BadArgument::invalid("file", problem, "pass the archive of another member, or a backup").into());
    }

    let database = staging.path().join("snap/db");
    let opened =
        arrange_files(&files, &database).map_err(|source| FileWriteError::from_io("create", &database, source))?;
    ctx.unpacked.add_stand_in(DatabaseFile::from_copy(path, database, opened), staging);
    Ok(true)
}

/// The time in the name of an archive has microseconds, so the path tells the host.
async fn find_archive(ctx: &CallContext<'_>, path: &Path) -> Result<Option<(MemberDriver, String)>> {
    let hosts = list_hosts(ctx)?;
    let list = async |host: &MemberDriver| {
        // The restore stops all pods.
        ctx.hosts.open_disks.insert(host.member_name());
        host.list_archive_times(ctx).await
    };
    let listings = join_all(hosts.iter().map(list)).await;

    let mut failure = None;
    for (host, listing) in hosts.into_iter().zip(listings) {
        match listing {
            Ok(archives) => {
                if let Some((_, archive)) = archives.into_iter().find(|(_, archive)| Path::new(archive) == path) {
                    return Ok(Some((host, archive)));
                }
            }
            Err(error) => failure = Some(error),
        }
    }

    // The operator may have copied it to this host.
    match failure {
        Some(error) if !path.exists() => Err(error.mark_not_sent()),
        _ => Ok(None),
    }
}

/// Gives the files the names that they have in a member's directory, and opens the database.
fn arrange_files(files: &DiskCopy, database: &Path) -> std::io::Result<File> {
    std::fs::create_dir_all(database.with_file_name(""))?;
    if let Some(copy) = &files.database {
        std::fs::rename(copy, database)?;
    }
    if let Some(copy) = &files.snapshot
        && let Ok(snapshot) = SnapFile::read(copy)
    {
        std::fs::rename(copy, database.with_file_name(snapshot.file_name()))?;
    }
    File::open(database)
}
