//! Writes edited files, and puts the old ones back. Both can be repeated: the checksum of a file tells its state.

use aws_lc_rs::digest::{SHA256, digest};
use etcdsh_base::caller::CallerContext;
use etcdsh_base::error::{ErrorInfo, Result};
use etcdsh_base::file::to_hex;
use etcdsh_base::units::escape_word;
use serde::{Deserialize, Serialize};

use super::diff::format_diff;
use super::text::{FileFormat, SettingsFile, Splice};
use crate::MemberDriver;
use crate::driver::StopAndStart;
use crate::drivers::systemd::DAEMON_RELOAD;
use crate::machine::split_path;

/// The edits of one member's files. It has no other part of their contents, so a journal may store it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingChange {
    files: Vec<FileChange>,
    /// True if the old files are put back.
    is_reversed: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct FileChange {
    path: String,
    is_unit: bool,
    /// The checksum of the old file, or none if there was none.
    before: Option<String>,
    after: String,
    splices: Vec<Splice>,
}

/// A file that does not have its target content yet.
struct PendingFile<'c> {
    change: &'c FileChange,
    /// Where it is now.
    path: String,
    /// The directory for temporary files.
    scratch: String,
    /// Where the copy of the old file goes.
    backup: Option<String>,
    current: Option<Vec<u8>>,
    target: Option<Vec<u8>>,
}

fn compute_checksum(content: &[u8]) -> String {
    to_hex(digest(&SHA256, content).as_ref())
}

impl SettingChange {
    pub(super) fn between(files: &[(&SettingsFile, &SettingsFile)]) -> Self {
        let files = files.iter().map(|(old, new)| {
            let beginning = (!old.exists).then(|| Splice { range: 0..0, text: old.text.clone() });
            FileChange {
                path: old.path.clone(),
                is_unit: old.format == FileFormat::Unit,
                before: old.exists.then(|| compute_checksum(old.text.as_bytes())),
                after: compute_checksum(new.text.as_bytes()),
                splices: beginning.into_iter().chain(new.splices.iter().cloned()).collect(),
            }
        });
        SettingChange { files: files.collect(), is_reversed: false }
    }

    /// Returns true if the files have the values already.
    pub fn is_empty(&self) -> bool {
        self.files.is_empty()
    }

    pub fn list_paths(&self) -> Vec<&str> {
        self.files.iter().map(|file| file.path.as_str()).collect()
    }

    /// Returns the change that puts the old files back from their copies, and removes those that this one creates.
    pub fn reversed(&self) -> SettingChange {
        SettingChange { files: self.files.clone(), is_reversed: !self.is_reversed }
    }

    /// Returns the text that a file gets.
    pub fn edit_text(&self, path: &str, old: &str) -> String {
        let Some(file) = self.files.iter().find(|file| file.path == path) else { return old.to_owned() };
        String::from_utf8_lossy(&file.apply_to(old.as_bytes())).into_owned()
    }

    /// Checks that no file was edited by someone else.
    pub(crate) async fn check_files(&self, driver: &dyn StopAndStart, ctx: &CallerContext<'_>) -> Result<()> {
        self.list_pending(driver, ctx).await.map(drop)
    }

    pub(crate) async fn write_files(&self, driver: &dyn StopAndStart, ctx: &CallerContext<'_>) -> Result<()> {
        let machine = &driver.site().machine;
        for PendingFile { path, backup, current, target, .. } in self.list_pending(driver, ctx).await? {
            match (current, target) {
                (None, Some(content)) => machine.create_file(&path, &content).await?,
                (Some(_), Some(content)) => {
                    let real = machine.resolve_links(ctx, &path).await?;
                    machine.swap_file(ctx, &real, backup.as_deref(), &content).await?;
                }
                (_, None) => {
                    machine.run_action(&["rm", "-f", "--", &path]).await?;
                    machine.sync_paths(&[split_path(&path).0]).await?;
                }
            }
        }

        // An earlier run may have ended between the write and the reload.
        if self.files.iter().any(|file| file.is_unit) {
            machine.run_action(&DAEMON_RELOAD).await?;
        }
        Ok(())
    }

    async fn list_pending(&self, driver: &dyn StopAndStart, ctx: &CallerContext<'_>) -> Result<Vec<PendingFile<'_>>> {
        let machine = &driver.site().machine;
        let place = machine.machine_name();

        let mut pending = Vec::new();
        for change in &self.files {
            let (path, beside) = driver.locate_setting_file(ctx, &change.path).await?;
            let backup = change.before.as_ref().map(|checksum| format!("{beside}.before-{checksum:.12}"));
            let old = change.before.as_deref();
            let new = Some(change.after.as_str());
            let (from, to) = if self.is_reversed { (new, old) } else { (old, new) };

            let current = machine.read_if_present(ctx, &path).await?;
            let found = current.as_deref().map(compute_checksum);
            if found.as_deref() == to {
                continue;
            }
            if found.as_deref() != from {
                return Err(FileError::Edited { path: escape_word(&path), place }.into());
            }

            let target = match &backup {
                _ if !self.is_reversed => Some(change.apply_to(current.as_deref().unwrap_or_default())),
                Some(backup) => machine.read_if_present(ctx, backup).await?,
                None => None,
            };
            if target.as_deref().map(compute_checksum).as_deref() != to {
                let copy = escape_word(&backup.unwrap_or_default());
                return Err(FileError::NoCopy { path: escape_word(&path), copy, place }.into());
            }

            let scratch = split_path(&beside).0.to_owned();
            let backup = backup.filter(|_| !self.is_reversed);
            pending.push(PendingFile { change, path, scratch, backup, current, target });
        }
        Ok(pending)
    }
}

impl FileChange {
    fn apply_to(&self, old: &[u8]) -> Vec<u8> {
        let mut text = String::from_utf8_lossy(old).into_owned();
        for splice in &self.splices {
            splice.apply_to(&mut text);
        }
        text.into_bytes()
    }
}

impl MemberDriver {
    /// Returns whether all files have their target content.
    ///
    /// # Errors
    /// A file has neither that nor its earlier content.
    pub async fn is_setting_change_written(&self, ctx: &CallerContext<'_>, change: &SettingChange) -> Result<bool> {
        Ok(change.list_pending(&*self.0, ctx).await?.is_empty())
    }

    /// Returns the diff from the files as they are to their target content.
    pub async fn preview_setting_change(&self, ctx: &CallerContext<'_>, change: &SettingChange) -> Result<String> {
        let mut diff = String::new();
        for PendingFile { change, current, target, .. } in change.list_pending(&*self.0, ctx).await? {
            let [old, new] = [current, target].map(Option::unwrap_or_default);
            diff += &format_diff(&change.path, &String::from_utf8_lossy(&old), &String::from_utf8_lossy(&new));
        }
        Ok(diff)
    }

    /// Checks that no file was edited, and tries the commands that replace them.
    pub async fn precheck_setting_change(&self, ctx: &CallerContext<'_>, change: &SettingChange) -> Result<()> {
        let machine = &self.site().machine;
        for PendingFile { change, path, scratch, current, .. } in change.list_pending(&*self.0, ctx).await? {
            if change.is_unit {
                machine.check_sudo_rule(ctx, &DAEMON_RELOAD).await?;
            }

            let real = if current.is_some() { machine.resolve_links(ctx, &path).await? } else { path.clone() };
            let replace_copy = async |scratch: &str| {
                let copy = format!("{scratch}/a");
                if current.is_none() {
                    return Ok(machine.create_file(&copy, b"").await?);
                }
                machine.write_copy(ctx, &real, &copy, b"").await
            };
            let directory = if real == path { scratch.as_str() } else { split_path(&real).0 };
            machine.run_in_scratch(ctx, directory, replace_copy).await?;
        }
        Ok(())
    }

    /// Writes the files of a stopped member, and does not start it.
    pub async fn write_stopped_settings(&self, ctx: &CallerContext<'_>, change: &SettingChange) -> Result<()> {
        if self.is_running(ctx).await? {
            return Err(self.site().running_error("so its settings were not changed"));
        }
        change.write_files(&*self.0, ctx).await
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[info(code = "disk_changed")]
enum FileError {
    #[error("{path} on {place} was edited after the change was planned")]
    #[help("check the file, then use `setting set` or `setting unset` for the values that you want")]
    Edited { path: String, place: String },
    #[error("{path} on {place} cannot be put back: its copy {copy} is missing or was edited")]
    #[help("use `setting set` or `setting unset` for the values that you want")]
    NoCopy { path: String, copy: String, place: String },
}
