//! Replaces a certificate in a file. The options of the commands also exist on macOS, where a profile may have its
//! files.

use etcdsh_base::caller::CallerContext;
use etcdsh_base::error::{ErrorInfo, Result};
use etcdsh_base::file::random_suffix;
use etcdsh_base::units::escape_word;
use etcdsh_client::rpc::CertificateFacts;
use etcdsh_client::signing::replace_in_pem;
use itertools::Itertools;
use zeroize::Zeroizing;

use super::TlsHost;
use crate::machine::split_path;

impl TlsHost {
    /// Tries all of a replacement but the rename.
    pub async fn precheck_replacement(&self, ctx: &CallerContext<'_>, path: &str) -> Result<()> {
        let part = self.stage_file(ctx, path, b"").await?;
        self.0.run_action(&["rm", "-f", "--", &part]).await?;
        Ok(())
    }

    /// Replaces the certificate with the fingerprint `old` by a rename, and keeps a copy of the file. Returns false if
    /// the file has the new certificate already.
    pub async fn replace_certificate(
        &self,
        ctx: &CallerContext<'_>,
        path: &str,
        backup: &str,
        old: &str,
        new: &CertificateFacts,
    ) -> Result<bool> {
        let before = self.read_bytes(ctx, path).await?;
        let Some(after) = replace_in_pem(&before, old, new).map(Zeroizing::new) else {
            if CertificateFacts::parse_pem(&String::from_utf8_lossy(&before)).contains(new) {
                return Ok(false);
            }
            return Err(ReplacementError::Changed { path: escape_word(path), place: self.machine_name() }.into());
        };

        self.0.run_action(&["cp", "-a", "--", path, backup]).await?;
        let part = self.stage_file(ctx, path, &after).await?;
        self.0.sync_paths(&[backup, &part]).await?;

        self.0.run_action(&["mv", "-f", "--", &part, path]).await?;
        self.0.sync_paths(&[split_path(path).0]).await?;
        Ok(true)
    }

    /// Lists all hard links of a file, itself included. Those that are not found below its top directory or `/etc` are
    /// none.
    pub async fn list_hard_links(&self, ctx: &CallerContext<'_>, path: &str) -> Result<Vec<Option<String>>> {
        let listed = self.0.read_output(ctx, &["ls", "-ln", "--", path]).await?;
        let count = listed.split_whitespace().nth(1).and_then(|count| count.parse().ok()).unwrap_or(1_u16).into();

        let mut links = vec![Some(path.to_owned())];
        let above = std::path::Path::new(path)
            .ancestors()
            .skip(1)
            .filter_map(|directory| directory.to_str())
            .filter(|directory| *directory != "/");
        for directory in above.chain(["/etc"]) {
            if links.len() >= count {
                break;
            }

            let found = self.query(ctx, &["find", directory, "-xdev", "-samefile", path]).await.unwrap_or_default();
            links.extend(found.lines().map(|link| Some(link.to_owned())));
            links.sort();
            links.dedup();
        }

        links.resize(count, None);
        Ok(links)
    }

    /// Writes a file beside another, with its owner, mode and labels, and returns the path.
    async fn stage_file(&self, ctx: &CallerContext<'_>, path: &str, content: &[u8]) -> Result<String> {
        let part = format!("{path}.part-{}", random_suffix());
        let write = async {
            let access = self.read_access(ctx, path).await?;
            let is_read_only = access.chars().nth(2) != Some('w');

            self.0.run_action(&["cp", "-a", "--", path, &part]).await?;
            if is_read_only {
                self.0.run_action(&["chmod", "--", "u+w", &part]).await?;
            }
            self.0.run_action_with_input(&["tee", "--", &part], content).await?;
            if is_read_only {
                self.0.run_action(&["chmod", "--", "u-w", &part]).await?;
            }

            // cp does not report that it may not set the owner.
            if self.read_access(ctx, &part).await? != access {
                return Err(ReplacementError::Owner { path: escape_word(path), place: self.machine_name() }.into());
            }
            Ok(())
        };

        let written: Result<()> = write.await;
        if written.is_err() {
            // The first error is the one that matters.
            let _ = self.0.run_action(&["rm", "-f", "--", &part]).await;
        }
        written.map(|()| part)
    }

    /// Returns the mode, the owner and the group of a file.
    async fn read_access(&self, ctx: &CallerContext<'_>, path: &str) -> Result<String> {
        let listed = self.0.read_output(ctx, &["ls", "-ln", "--", path]).await?;
        let mut owners = listed.split_whitespace().skip(2).take(2);
        Ok(format!("{listed:.10} {}", owners.join(":")))
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
enum ReplacementError {
    #[error("{path} on {place} was changed after the plan was made")]
    #[info(code = "disk_changed")]
    #[help("run the command again")]
    Changed { path: String, place: String },
    #[error("a new file cannot get the owner and mode of {path} on {place}")]
    #[info(code = "host_failed")]
    #[help("connect as root, or set `sudo = true` under `hosts`")]
    Owner { path: String, place: String },
}
