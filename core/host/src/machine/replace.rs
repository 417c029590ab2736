//! Replaces and creates files. The options of the commands also exist on macOS, where a profile or a sandbox may have
//! its files.

use etcdsh_base::caller::CallerContext;
use etcdsh_base::error::Result;
use etcdsh_base::file::random_suffix;
use etcdsh_base::units::escape_word;
use itertools::Itertools;

use super::{HostMachine, split_path};
use crate::HostError;

impl HostMachine {
    /// Reads a file, or returns none if it does not exist.
    pub(crate) async fn read_if_present(&self, ctx: &CallerContext<'_>, path: &str) -> Result<Option<Vec<u8>>> {
        let words = ["cat", "--", path];
        let done = self.run_query(ctx, &words).await?;
        if done.code != 0 && matches!(self.list_dir(ctx, path).await?, Ok(None)) {
            return Ok(None);
        }
        Ok(Some(self.require_success(&words, done)?.stdout))
    }

    /// Returns the file that a path leads to.
    pub(crate) async fn resolve_links(&self, ctx: &CallerContext<'_>, path: &str) -> Result<String> {
        Ok(self.read_output(ctx, &["readlink", "-f", "--", path]).await?.trim_end_matches('\n').to_owned())
    }

    /// Creates a file and its directory atomically.
    pub(crate) async fn create_file(&self, path: &str, content: &[u8]) -> Result<(), HostError> {
        let part = format!("{path}.part-{}", random_suffix());
        self.run_action(&["mkdir", "-p", "--", split_path(path).0]).await?;
        self.run_action_with_input(&["tee", "--", &part], content).await?;
        self.rename_part(&part, path).await
    }

    /// Writes a file that has its owner and mode before its content. Unlike tee, dd does not print that.
    pub(crate) async fn write_new(&self, path: &str, content: &[u8], mode: &str, owner: Option<&str>) -> Result<()> {
        self.run_action(&format_install(mode, owner, &["--", "/dev/null", path])).await?;
        self.run_action_with_input(&["dd", &format!("of={path}")], content).await?;
        Ok(())
    }

    pub(crate) async fn create_missing_dir(
        &self,
        ctx: &CallerContext<'_>,
        directory: &str,
        mode: &str,
        owner: Option<&str>,
    ) -> Result<()> {
        if self.list_dir(ctx, directory).await??.is_none() {
            self.run_action(&format_install(mode, owner, &["-d", "--", directory])).await?;
            self.sync_paths(&[split_path(directory).0]).await?;
        }
        Ok(())
    }

    /// Replaces the content of a file by a rename. Its owner, mode and labels stay.
    pub(crate) async fn swap_file(
        &self,
        ctx: &CallerContext<'_>,
        path: &str,
        backup: Option<&str>,
        content: &[u8],
    ) -> Result<()> {
        if let Some(backup) = backup {
            self.run_action(&["cp", "-a", "-f", "--", path, backup]).await?;
            self.sync_paths(&[backup]).await?;
        }

        let part = self.stage_file(ctx, path, content).await?;
        Ok(self.rename_part(&part, path).await?)
    }

    async fn rename_part(&self, part: &str, path: &str) -> Result<(), HostError> {
        self.sync_paths(&[part]).await?;
        self.run_action(&["mv", "-f", "--", part, path]).await?;
        self.sync_paths(&[split_path(path).0]).await
    }

    /// Writes a file beside another, with its owner, mode and labels, and returns the path.
    pub(crate) async fn stage_file(&self, ctx: &CallerContext<'_>, path: &str, content: &[u8]) -> Result<String> {
        let part = format!("{path}.part-{}", random_suffix());
        let written = self.write_copy(ctx, path, &part, content).await;
        if written.is_err() {
            // The first error is the one that matters.
            let _ = self.run_action(&["rm", "-f", "--", &part]).await;
        }
        written.map(|()| part)
    }

    /// Writes a file with the owner, mode and labels of the one at `path`.
    pub(crate) async fn write_copy(
        &self,
        ctx: &CallerContext<'_>,
        path: &str,
        copy: &str,
        content: &[u8],
    ) -> Result<()> {
        let access = self.read_access(ctx, path).await?;
        let is_read_only = access.chars().nth(2) != Some('w');

        self.run_action(&["cp", "-a", "--", path, copy]).await?;
        if is_read_only {
            self.run_action(&["chmod", "--", "u+w", copy]).await?;
        }
        self.run_action_with_input(&["tee", "--", copy], content).await?;
        if is_read_only {
            self.run_action(&["chmod", "--", "u-w", copy]).await?;
        }

        // cp does not report that it may not set the owner.
        if self.read_access(ctx, copy).await? != access {
            return Err(HostError::OwnerNotKept { path: escape_word(path), place: self.machine_name() }.into());
        }
        Ok(())
    }

    /// Returns the mode, the owner and the group of a file.
    pub(crate) async fn read_access(&self, ctx: &CallerContext<'_>, path: &str) -> Result<String> {
        let listed = self.read_output(ctx, &["ls", "-ln", "--", path]).await?;
        let mut owners = listed.split_whitespace().skip(2).take(2);
        Ok(format!("{listed:.10} {}", owners.join(":")))
    }
}

fn format_install<'w>(mode: &'w str, owner: Option<&'w str>, rest: &[&'w str]) -> Vec<&'w str> {
    let mut words = vec!["install", "-m", mode];
    if let Some(user) = owner {
        words.extend(["-o", user]);
    }
    words.extend(rest);
    words
}
