//! Tells whether a member has written since its data were read, and puts archived data back in their place.

use etcdsh_base::caller::CallerContext;
use etcdsh_base::error::Result;
use etcdsh_storage::format::wal::parse_name;

use super::{ArchivedData, MemberDirs, StagedData};
use crate::MemberDriver;

/// The state of a WAL, which every write changes. It takes no copy of the files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WalChecksum {
    NoFiles,
    Unreadable,
    /// The name of the newest file, and what `cksum` prints for it.
    Newest(String, String),
}

impl MemberDirs {
    async fn read_wal_checksum(&self, ctx: &CallerContext<'_>, directory: &str) -> Result<WalChecksum> {
        let Ok(names) = self.machine.list_dir(ctx, directory).await? else { return Ok(WalChecksum::Unreadable) };
        let segments = names.into_iter().flatten().filter(|name| parse_name(name, ".wal").is_some());
        let Some(newest) = segments.max() else { return Ok(WalChecksum::NoFiles) };

        // sudo may have a rule for `find`, and none for `cksum`.
        let path = format!("{directory}/{newest}");
        let done = self.machine.run_query(ctx, &["find", &path, "-exec", "cksum", "{}", "+"]).await?;
        Ok(match done.stdout_text().split_whitespace().next() {
            Some(checksum) if done.code == 0 => WalChecksum::Newest(newest, checksum.to_owned()),
            _ => WalChecksum::Unreadable,
        })
    }
}

impl MemberDriver {
    /// # Errors
    /// The host cannot be queried. A disk that cannot be read is no error.
    pub async fn read_wal_checksum(&self, ctx: &CallerContext<'_>) -> Result<WalChecksum> {
        let dirs = self.resolve_dirs(ctx).await?;
        dirs.read_wal_checksum(ctx, &dirs.wal_dir()).await
    }

    /// Like [`Self::read_wal_checksum`], for the WAL in an archive.
    pub async fn read_archived_checksum(&self, ctx: &CallerContext<'_>, archive: &ArchivedData) -> Result<WalChecksum> {
        let dirs = self.resolve_dirs(ctx).await?;
        let wal = dirs.wal_dir();

        for (archived, original) in list_renamed(dirs, archive) {
            if let Some(rest) = format!("{wal}/").strip_prefix(&format!("{original}/")) {
                return dirs.read_wal_checksum(ctx, format!("{archived}/{rest}").trim_end_matches('/')).await;
            }
        }
        Ok(WalChecksum::NoFiles)
    }

    /// Takes the installation of new data back: the member gets its archive again, or has no data if it had none. The
    /// new data are deleted, so the caller must have checked that they have no writes.
    pub async fn put_back(&self, ctx: &CallerContext<'_>, archive: Option<&ArchivedData>) -> Result<()> {
        let dirs = self.resolve_dirs(ctx).await?;
        let as_staged = |archive| StagedData { machine: dirs.machine.clone(), parts: list_renamed(dirs, archive) };

        let old = archive.map(as_staged);
        let unused = self.archive_data(ctx, old.as_ref()).await?;
        if let Some(old) = &old {
            old.move_into_place().await?;
        }

        // As the newest archive, they would look like the data that the cluster had last.
        if let Some(unused) = &unused {
            as_staged(unused).delete_staged().await;
        }
        Ok(())
    }
}

/// Lists the directories of an archive, each with the path that it had before.
fn list_renamed(dirs: &MemberDirs, archive: &ArchivedData) -> Vec<(String, String)> {
    let Some((_, stamp)) = archive.data.rsplit_once(".aside-") else { return Vec::new() };

    // A sandbox archives the whole data directory.
    let originals = [Some(dirs.member_dir()), Some(dirs.data.clone()), dirs.wal.clone()].into_iter().flatten();
    let pairs = originals.map(|original| (dirs.name_archive(&original, stamp), original));
    pairs.filter(|(archived, _)| *archived == archive.data || Some(archived) == archive.wal.as_ref()).collect()
}
