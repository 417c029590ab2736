//! The regular file that takes the place of the directory `member` while a member has no data. No etcd can start there,
//! whatever starts it, and whatever its settings are.

use etcdsh_base::caller::CallerContext;
use etcdsh_base::error::Result;

use super::{ArchivedData, MemberDirs, StagedData, choose_staged_path};
use crate::DataOwner;

/// The beginning of the file, by which later versions recognise it.
const GUARD_MARK: &str = "etcdsh is replacing this member.";
const GUARD_ADVICE: &str = "This file keeps etcd from bootstrapping a new cluster in the meantime.\n\
                            Run `etcdsh change resume` to continue the replacement and remove this file.\n";

impl MemberDirs {
    pub(crate) async fn has_guard(&self, ctx: &CallerContext<'_>) -> Result<bool> {
        Ok(self.machine.read_head(ctx, &self.member_dir()).await?.starts_with(GUARD_MARK))
    }

    /// Archives the data, and moves the guard into its place in the same command.
    pub(crate) async fn replace_by_guard(&self, ctx: &CallerContext<'_>) -> Result<Option<ArchivedData>> {
        if self.has_guard(ctx).await? {
            return self.archive_data(ctx, None).await;
        }

        let part = choose_staged_path(&self.member_dir());
        self.machine.write_text(&part, &format!("{GUARD_MARK} {GUARD_ADVICE}")).await?;
        let guard = StagedData { machine: self.machine.clone(), parts: vec![(part, self.member_dir())] };

        let archive = async {
            let archived = self.archive_data(ctx, Some(&guard)).await?;
            guard.move_into_place().await?;
            Ok(archived)
        };
        let archived = archive.await;
        guard.delete_staged().await;
        archived
    }

    /// Archives the data, and leaves the new data or else the guard in its place.
    pub(crate) async fn archive_or_guard(
        &self,
        ctx: &CallerContext<'_>,
        new: Option<&StagedData>,
    ) -> Result<Option<ArchivedData>> {
        if new.is_some() {
            return self.archive_data(ctx, new).await;
        }

        self.replace_by_guard(ctx).await
    }

    /// Sets the guard if the data are lost already.
    pub(crate) async fn guard_if_empty(&self, ctx: &CallerContext<'_>) -> Result<()> {
        if self.read_owner(ctx).await? == DataOwner::None
            && !self.machine.is_true(ctx, &["test", "-e", &self.member_dir()]).await?
        {
            self.archive_or_guard(ctx, None).await?;
        }
        Ok(())
    }

    pub(crate) async fn remove_guard(&self, ctx: &CallerContext<'_>) -> Result<()> {
        if self.has_guard(ctx).await? {
            self.machine.run_action(&["rm", "-f", "--", &self.member_dir()]).await?;
        }
        Ok(())
    }

    /// Installs new data. The guard stays until a separate WAL directory is in place, and one command swaps it for
    /// `member`.
    pub(super) async fn install_over_guard(&self, new: &StagedData) -> Result<()> {
        let member = self.member_dir();
        let parts = new.parts.iter().filter(|(_, to)| *to != member).cloned().collect();
        StagedData { machine: new.machine.clone(), parts }.move_into_place().await?;

        let Some(part) = new.staged_path(&member) else { return Ok(()) };
        let delete = ["find", &member, "-maxdepth", "0", "-type", "f", "-delete"];
        let rename = ["-exec", "mv", "-n", "-T", "--", part, &member, ";"];
        self.machine.run_action(&[&delete[..], &rename].concat()).await?;
        Ok(self.machine.sync_paths(&[&self.data]).await?)
    }
}
