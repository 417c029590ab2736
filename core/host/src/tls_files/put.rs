//! Writes several files that belong together, such as a certificate and its key. The options of the commands also exist
//! on macOS.

use aws_lc_rs::digest::{SHA256, digest};
use etcdsh_base::caller::CallerContext;
use etcdsh_base::error::Result;
use etcdsh_base::file::to_hex;
use etcdsh_base::units::escape_word;
use itertools::Itertools;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::TlsHost;
use super::write::ReplacementError;
use crate::machine::split_path;

/// The content of a file. It may be a private key, so it can be neither printed nor serialized.
#[derive(Clone, PartialEq, Eq)]
pub struct FileContent(pub Zeroizing<Vec<u8>>);

impl FileContent {
    pub fn new(bytes: impl Into<Vec<u8>>) -> Self {
        FileContent(Zeroizing::new(bytes.into()))
    }

    pub fn checksum(&self) -> String {
        to_hex(digest(&SHA256, &self.0).as_ref())
    }

    pub fn to_text(&self) -> std::borrow::Cow<'_, str> {
        String::from_utf8_lossy(&self.0)
    }
}

impl std::fmt::Debug for FileContent {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("FileContent")
    }
}

/// The write of one file. A journal stores only the checksums of its contents.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileWrite {
    /// Its path without symbolic links.
    pub path: String,
    /// None if there is no such file yet.
    pub before: Option<String>,
    /// None if the file is removed.
    pub after: Option<String>,
    /// The mode and the owner, which count only for a new file.
    pub mode: u32,
    pub owner: Option<String>,
    /// True if they also count for a file that exists.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub resets_access: bool,
    #[serde(skip)]
    pub content: Option<FileContent>,
}

impl FileWrite {
    /// Returns where the old file is kept. It is hidden, because programs such as the kubelet read all other files of a
    /// directory.
    pub fn find_backup(&self) -> Option<String> {
        let (directory, name) = split_path(&self.path);
        self.before.as_ref().map(|checksum| format!("{directory}/.{name}.before-{checksum:.12}"))
    }

    fn directory(&self) -> &str {
        split_path(&self.path).0
    }
}

impl TlsHost {
    pub async fn read_content(&self, ctx: &CallerContext<'_>, path: &str) -> Result<Option<FileContent>> {
        Ok(self.0.read_if_present(ctx, path).await?.map(FileContent::new))
    }

    /// Returns the file that a path leads to. It need not exist.
    pub async fn resolve_path(&self, ctx: &CallerContext<'_>, path: &str) -> Result<String> {
        let real = self.query(ctx, &["readlink", "-m", "--", path]).await?;
        Ok(real.strip_suffix('\n').unwrap_or(path).to_owned())
    }

    /// Returns whether a file exists, and all users may read it.
    pub async fn is_public(&self, ctx: &CallerContext<'_>, path: &str) -> Result<bool> {
        Ok(self.query(ctx, &["ls", "-ldn", "--", path]).await?.chars().nth(7) == Some('r'))
    }

    /// Returns the owner of a file, or of the directory of a new one. Only root can give a file to another user, so
    /// there is none for the others.
    pub async fn find_usual_owner(&self, ctx: &CallerContext<'_>, file: &FileWrite) -> Result<Option<String>> {
        let path = if file.before.is_some() { &file.path } else { &format!("{}/.", file.directory()) };
        let listed = self.query(ctx, &["ls", "-ldn", "--", path]).await?;
        let Some(owner) = listed.split_whitespace().nth(2).filter(|owner| *owner != "0") else { return Ok(None) };

        let is_root = self.query(ctx, &["id", "-u"]).await?.trim() == "0";
        Ok(is_root.then(|| owner.to_owned()))
    }

    /// Tries all of [`Self::put_files`] but the renames, with empty files.
    pub async fn precheck_files(&self, ctx: &CallerContext<'_>, files: &[FileWrite]) -> Result<()> {
        for file in files {
            let exists = file.before.is_some() && self.0.is_true(ctx, &["test", "-e", &file.path]).await?;
            let write = async |scratch: &str| self.stage(ctx, file, exists, &format!("{scratch}/a"), b"a").await;
            self.0.run_in_scratch(ctx, file.directory(), write).await?;
        }
        Ok(())
    }

    /// Writes all files completely and copies the old ones, before the first is renamed. A file may have its content
    /// already, if two members share it.
    pub async fn put_files(&self, ctx: &CallerContext<'_>, planned: &[FileWrite]) -> Result<()> {
        let mut files = Vec::new();
        for file in planned {
            let current = self.read_content(ctx, &file.path).await?.map(|content| content.checksum());
            if current == file.before {
                files.push(file.clone());
            } else if current != file.after {
                let path = escape_word(&file.path);
                return Err(ReplacementError::Changed { path, place: self.machine_name() }.into());
            }
        }
        if files.is_empty() {
            return Ok(());
        }

        let directories = files.iter().map(FileWrite::directory).unique().collect_vec();
        let name = format!(".etcdsh-part-{}", etcdsh_base::file::random_suffix());
        let stages = directories.iter().map(|directory| format!("{directory}/{name}")).collect_vec();
        let stages = stages.iter().map(String::as_str).collect_vec();

        let written = self.stage_and_rename(ctx, &files, &directories, &name).await;
        let removed = self.0.run_action(&[&["rm", "-rf", "--"], &stages[..]].concat()).await;
        written?;
        removed?;
        Ok(self.0.sync_paths(&directories).await?)
    }

    async fn stage_and_rename(
        &self,
        ctx: &CallerContext<'_>,
        files: &[FileWrite],
        directories: &[&str],
        stage_name: &str,
    ) -> Result<()> {
        let machine = &self.0;
        for directory in directories {
            machine.create_missing_dir(ctx, directory, "755", None).await?;
            machine.run_action(&["mkdir", "-m", "700", "--", &format!("{directory}/{stage_name}")]).await?;
        }

        let mut parts = Vec::new();
        for file in files {
            if let Some(backup) = file.find_backup() {
                machine.run_action(&["cp", "-a", "-f", "--", &file.path, &backup]).await?;
                machine.sync_paths(&[&backup]).await?;
            }
            let Some(content) = &file.content else { continue };

            let part = format!("{}/{stage_name}/{}", file.directory(), split_path(&file.path).1);
            self.stage(ctx, file, file.before.is_some(), &part, &content.0).await?;
            machine.sync_paths(&[&part]).await?;
            parts.push((file.directory(), part));
        }

        // One program renames all files of a directory, so a lost connection cannot part a key from its certificate.
        for directory in directories {
            let own = parts.iter().filter(|(of, _)| of == directory).map(|(_, part)| part.as_str()).collect_vec();
            if !own.is_empty() {
                machine.run_action(&[&["mv", "-f", "--"], &own[..], &[&format!("{directory}/")]].concat()).await?;
            }
        }
        for file in files.iter().filter(|file| file.after.is_none()) {
            machine.run_action(&["rm", "-f", "--", &file.path]).await?;
        }
        Ok(())
    }

    async fn stage(
        &self,
        ctx: &CallerContext<'_>,
        file: &FileWrite,
        exists: bool,
        part: &str,
        content: &[u8],
    ) -> Result<()> {
        if exists && !file.resets_access {
            self.0.write_copy(ctx, &file.path, part, content).await
        } else {
            self.0.write_new(part, content, &format!("{:o}", file.mode), file.owner.as_deref()).await
        }
    }
}
